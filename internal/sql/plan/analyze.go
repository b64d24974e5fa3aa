package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxRelations limits the number of tables in one statement, because the co-location check is
// quadratic. The server allows 61 tables per join.
const maxRelations = 500

// analysis records the tables of a statement and the equalities between their columns.
type analysis struct {
	b         *builder
	relations []*relation
	top       *block       // outermost SELECT; nil for a set operation
	scope     *scope       // scope of the outermost SELECT
	expanding []*parse.CTE // CTEs being expanded; a reference to one is recursive
}

// arm is one SELECT of a set operation.
type arm struct {
	sel   *parse.SelectStmt
	block *block
	scope *scope
}

// query analyzes a query. The equalities of parent, which may be nil, also apply inside the query.
func (a *analysis) query(q parse.Query, sc *scope, parent *block, location string) (*arm, error) {
	if len(a.relations) > maxRelations {
		return nil, errcode.New(errcode.StatementLimit, "tables", maxRelations)
	}
	switch x := q.(type) {
	case *parse.SelectStmt:
		return a.selectStmt(x, sc, parent, location)
	case *parse.ParenQuery:
		sc = withCTEs(sc, x.With)
		return a.query(x.Query, sc, parent, location)
	case *parse.SetOpStmt:
		sc = withCTEs(sc, x.With)
		for _, side := range []parse.Query{x.Left, x.Right} {
			if _, err := a.query(side, sc, parent, location); err != nil {
				return nil, err
			}
		}
		return nil, nil
	case *parse.TableStmt:
		blk := &block{parent: parent, location: location, sub: true}
		return nil, a.tableExpr(&parse.TableRef{Span: x.Table.Span, Table: x.Table}, &scope{parent: sc}, blk)
	case *parse.ValuesStmt:
		blk := &block{parent: parent, location: location, sub: true}
		for _, row := range x.Rows {
			for _, e := range row {
				if err := a.expr(e, sc, blk); err != nil {
					return nil, err
				}
			}
		}
	}
	return nil, nil
}

// withCTEs opens a scope for the tables of a WITH clause.
func withCTEs(sc *scope, w *parse.With) *scope {
	if w == nil {
		return sc
	}
	out := &scope{parent: sc, ctes: map[string]*parse.CTE{}}
	for i := range w.CTEs {
		out.ctes[strings.ToLower(w.CTEs[i].Name.Name)] = &w.CTEs[i]
	}
	return out
}

// cte finds a common table expression by name.
func (s *scope) cte(name string) *parse.CTE {
	for ; s != nil; s = s.parent {
		if c := s.ctes[strings.ToLower(name)]; c != nil {
			return c
		}
	}
	return nil
}

// selectStmt analyzes one SELECT block.
func (a *analysis) selectStmt(sel *parse.SelectStmt, sc *scope, parent *block, location string) (*arm, error) {
	blk := &block{parent: parent, location: location, sub: location != ""}
	inner := &scope{parent: withCTEs(sc, sel.With)}
	if len(sel.GroupBy) > 0 {
		if a.b.scopes == nil {
			a.b.scopes = map[*parse.SelectStmt]*scope{}
		}
		a.b.scopes[sel] = inner
	}
	if err := a.from(sel.From, inner, blk); err != nil {
		return nil, err
	}
	if err := a.where(sel.Where, inner, blk); err != nil {
		return nil, err
	}
	exprs := []parse.Expr{sel.Having}
	for _, it := range sel.Items {
		exprs = append(exprs, it.Expr)
	}
	for _, list := range [][]parse.OrderItem{sel.GroupBy, sel.OrderBy} {
		for _, o := range list {
			exprs = append(exprs, o.Expr)
		}
	}
	for _, e := range exprs {
		if err := a.expr(e, inner, blk); err != nil {
			return nil, err
		}
	}
	return &arm{sel: sel, block: blk, scope: inner}, nil
}

func (a *analysis) from(list []parse.TableExpr, sc *scope, blk *block) error {
	for _, t := range list {
		if err := a.tableExpr(t, sc, blk); err != nil {
			return err
		}
	}
	return nil
}

// add adds a relation to the scope and the block.
func (a *analysis) add(i *relation, sc *scope, blk *block) {
	i.block = blk
	sc.relations = append(sc.relations, i)
	blk.relations = append(blk.relations, i)
	a.relations = append(a.relations, i)
}

// tableExpr analyzes an item of a FROM clause.
func (a *analysis) tableExpr(t parse.TableExpr, sc *scope, blk *block) error {
	switch x := t.(type) {
	case *parse.TableRef:
		if x.Table.Schema.Name == "" {
			if c := sc.cte(x.Table.Name.Name); c != nil {
				return a.cteRef(x, c, sc, blk)
			}
		}
		i, err := a.b.newRelation(x)
		if err != nil {
			return err
		}
		a.add(i, sc, blk)
		return nil
	case *parse.ParenTable:
		return a.from(x.List, sc, blk)
	case *parse.JoinExpr:
		return a.join(x, sc, blk)
	case *parse.Derived:
		outer := sc.parent
		if x.Lateral {
			outer = sc
		}
		return a.derived(x.Query, x.Alias.Name, x.Columns, outer, sc, blk)
	case *parse.TableFunc:
		a.add(&relation{name: x.Alias.Name, kind: relSystem}, sc, blk)
		for _, e := range x.Args {
			if err := a.expr(e, sc, blk); err != nil {
				return err
			}
		}
	}
	return nil
}

// cteRef analyzes one reference to a common table expression as a separate derived table.
func (a *analysis) cteRef(ref *parse.TableRef, c *parse.CTE, sc *scope, blk *block) error {
	name := ref.Alias.Name
	if name == "" {
		name = ref.Table.Name.Name
	}
	for _, b := range a.expanding {
		if b == c {
			a.add(&relation{name: name, kind: relOpaque}, sc, blk)
			return nil
		}
	}
	a.expanding = append(a.expanding, c)
	defer func() { a.expanding = a.expanding[:len(a.expanding)-1] }()
	return a.derived(c.Query, name, c.Columns, sc.parent, sc, blk)
}

// join analyzes both sides of a join. The nullable side of an outer join gets its own block.
func (a *analysis) join(j *parse.JoinExpr, sc *scope, blk *block) error {
	left, right, on := blk, blk, blk
	switch {
	case strings.HasSuffix(j.Kind, "LEFT"):
		right = &block{parent: blk, location: blk.location}
		on = right
	case strings.HasSuffix(j.Kind, "RIGHT"):
		left = &block{parent: blk, location: blk.location}
		on = left
	}
	first := len(sc.relations)
	if err := a.tableExpr(j.Left, sc, left); err != nil {
		return err
	}
	mid := len(sc.relations)
	if err := a.tableExpr(j.Right, sc, right); err != nil {
		return err
	}
	for _, u := range j.Using {
		c := &parse.ColumnRef{Name: u}
		l := (&scope{relations: sc.relations[first:mid]}).owner(c)
		r := (&scope{relations: sc.relations[mid:]}).owner(c)
		if l != nil && r != nil {
			on.eqs = append(on.eqs, [2]colKey{l.column(u.Name), r.column(u.Name)})
		}
	}
	return a.where(j.On, sc, on)
}

// derived analyzes a derived table. If each of its rows comes from a single shard, its vindex
// columns are exposed to the outer query.
func (a *analysis) derived(q parse.Query, name string, columns []parse.Ident, outer, sc *scope, blk *block) error {
	x := &relation{name: name, kind: relOpaque}
	first := len(a.relations)
	db := &block{parent: blk, location: name, sub: true}
	if !decomposable(q) {
		db = nil
	}
	in, err := a.query(q, outer, db, "named "+name)
	if err != nil {
		return err
	}
	if !hasShardSpecificRows(a.relations[first:]) {
		x.kind = relReference
		for _, i := range a.relations[first:] {
			if i.kind == relReference {
				x.table = i.table
			}
		}
	} else if in != nil && db != nil && hasShardedRelation(in.block) && a.isShardLocal(in) {
		x.kind = relDerived
		a.export(x, in, columns, db)
	} else if db != nil {
		db.parent = nil
	}
	a.add(x, sc, blk)
	return nil
}

// hasShardSpecificRows reports whether any of the relations has rows that are not present on every
// shard.
func hasShardSpecificRows(relations []*relation) bool {
	for _, i := range relations {
		if i.kind != relReference && i.kind != relSystem {
			return true
		}
	}
	return false
}

func hasShardedRelation(b *block) bool {
	for _, i := range b.relations {
		if i.kind == relSharded || i.kind == relDerived || i.kind == relPinned {
			return true
		}
	}
	return false
}

// decomposable reports whether q is a candidate for running on each shard independently and
// concatenating the results.
func decomposable(q parse.Query) bool {
	sel, ok := unparen(q).(*parse.SelectStmt)
	return ok && sel.Limit == nil && !sel.Rollup && sel.Into == nil && len(sel.Windows) == 0 && !hasWindow(sel)
}

// isShardLocal reports whether each result row of the SELECT depends on only one shard. That is
// true if it has no grouping, or groups by the columns of a unique vindex.
func (a *analysis) isShardLocal(in *arm) bool {
	sel := in.sel
	if sel.Distinct {
		var list []parse.Expr
		for _, it := range sel.Items {
			list = append(list, it.Expr)
		}
		if !a.coversVindex(list, in) {
			return false
		}
	}
	if len(sel.GroupBy) == 0 {
		return !hasAggregate(sel)
	}
	var list []parse.Expr
	for _, g := range sel.GroupBy {
		list = append(list, a.b.groupExpr(sel, g.Expr))
	}
	return a.coversVindex(list, in)
}

// coversVindex reports whether the expressions include all columns of a unique vindex of one of the
// SELECT's tables.
func (a *analysis) coversVindex(list []parse.Expr, in *arm) bool {
	have := map[colKey]bool{}
	e := in.block.equalities()
	for _, x := range list {
		if c, ok := x.(*parse.ColumnRef); ok {
			if k, ok := in.scope.find(c); ok {
				have[e.root(k)] = true
			}
		}
	}
	for _, i := range in.block.relations {
		for _, v := range i.vindexes {
			all := true
			for _, c := range v.columns {
				all = all && have[e.root(colKey{i, c})]
			}
			if all {
				return true
			}
		}
	}
	return false
}

// export maps the columns of a derived table to the underlying columns. The derived table inherits
// each vindex whose columns it exposes completely.
func (a *analysis) export(x *relation, in *arm, columns []parse.Ident, db *block) {
	x.exports = map[string]colKey{}
	for n, it := range in.sel.Items {
		if it.Star {
			if len(in.scope.relations) == 1 && len(in.sel.Items) == 1 && len(columns) == 0 {
				x.starSource = in.scope.relations[0]
			}
			continue
		}
		c, ok := it.Expr.(*parse.ColumnRef)
		if !ok {
			continue
		}
		k, ok := in.scope.find(c)
		if !ok {
			continue
		}
		name := c.Name.Name
		if it.Alias.Name != "" {
			name = it.Alias.Name
		}
		if len(columns) > n {
			name = columns[n].Name
		}
		x.exports[strings.ToLower(name)] = k
		in.block.eqs = append(in.block.eqs, [2]colKey{x.column(name), k})
	}
	if x.starSource != nil {
		for _, v := range x.starSource.vindexes {
			x.vindexes = append(x.vindexes, v)
			for _, c := range v.columns {
				in.block.eqs = append(in.block.eqs, [2]colKey{{x, c}, {x.starSource, c}})
			}
		}
		return
	}
	e := in.block.equalities()
	for _, i := range in.block.relations {
		for _, v := range i.vindexes {
			names := make([]string, 0, len(v.columns))
			for _, c := range v.columns {
				for name := range sortedKeys(x.exports) {
					if e.root(colKey{x, name}) == e.root(colKey{i, c}) {
						names = append(names, name)
						break
					}
				}
			}
			if len(names) == len(v.columns) {
				x.vindexes = append(x.vindexes, vindexColumns{vindex: v.vindex, columns: names})
			}
		}
	}
}

// where records the conjuncts of a condition that is true for all rows of the block.
func (a *analysis) where(e parse.Expr, sc *scope, blk *block) error {
	switch x := e.(type) {
	case nil:
		return nil
	case *parse.Paren:
		return a.where(x.Expr, sc, blk)
	case *parse.Binary:
		switch x.Op {
		case "AND":
			if err := a.where(x.Left, sc, blk); err != nil {
				return err
			}
			return a.where(x.Right, sc, blk)
		case "=":
			a.equal(x.Left, x.Right, sc, blk)
		case "<=>":
			a.nullSafe(x, sc, blk)
		}
	case *parse.InExpr:
		if !x.Not && x.Query == nil {
			a.in(x, sc, blk)
		}
		if !x.Not && x.Query != nil {
			return a.inQuery(x, sc, blk)
		}
	}
	return a.expr(e, sc, blk)
}

// equal records an equality between two columns, or between a column and a constant.
func (a *analysis) equal(l, r parse.Expr, sc *scope, blk *block) {
	l, r = unparenExpr(l), unparenExpr(r)
	if tl, ok := l.(*parse.Tuple); ok {
		if tr, ok := r.(*parse.Tuple); ok && len(tl.Items) == len(tr.Items) {
			for i := range tl.Items {
				a.equal(tl.Items[i], tr.Items[i], sc, blk)
			}
		}
		return
	}
	cl, okL := l.(*parse.ColumnRef)
	cr, okR := r.(*parse.ColumnRef)
	switch {
	case okL && okR:
		kl, ok1 := sc.find(cl)
		kr, ok2 := sc.find(cr)
		if ok1 && ok2 {
			blk.eqs = append(blk.eqs, [2]colKey{kl, kr})
		}
	case okL:
		a.constant(cl, r, sc, blk)
	case okR:
		a.constant(cr, l, sc, blk)
	}
}

func (a *analysis) constant(c *parse.ColumnRef, e parse.Expr, sc *scope, blk *block) {
	v, ok := a.b.valueOf(e)
	if !ok || a.b.env.Unbound {
		return
	}
	if k, ok := sc.find(c); ok {
		blk.consts = append(blk.consts, constraint{col: k, values: []ValueRef{v}})
	}
}

// nullSafe treats <=> like = when one side is a literal that cannot be NULL.
func (a *analysis) nullSafe(x *parse.Binary, sc *scope, blk *block) {
	for _, e := range []parse.Expr{x.Left, x.Right} {
		if v, ok := a.b.valueOf(e); ok && v.Const == nil && v.Param < 0 {
			a.equal(x.Left, x.Right, sc, blk)
		}
	}
}

// in records col IN (constants).
func (a *analysis) in(x *parse.InExpr, sc *scope, blk *block) {
	c, ok := unparenExpr(x.Expr).(*parse.ColumnRef)
	if !ok || a.b.env.Unbound {
		return
	}
	values := make([]ValueRef, 0, len(x.List))
	for _, e := range x.List {
		v, ok := a.b.valueOf(e)
		if !ok {
			return
		}
		values = append(values, v)
	}
	if k, ok := sc.find(c); ok {
		con := constraint{col: k, values: values}
		if len(values) > 1 {
			con.in = x
		}
		blk.consts = append(blk.consts, con)
	}
}

// inQuery records col IN (SELECT col2 ...) as the equality col = col2 inside the subquery, if that
// preserves the subquery's semantics.
func (a *analysis) inQuery(x *parse.InExpr, sc *scope, blk *block) error {
	if err := a.expr(x.Expr, sc, blk); err != nil {
		return err
	}
	var sub *block
	if decomposable(x.Query) {
		sub = &block{parent: blk, location: "in an IN condition", sub: true}
	} else {
		sub = blk
	}
	in, err := a.query(x.Query, sc, sub, "in an IN condition")
	if err != nil || in == nil || sub == blk || !a.isShardLocal(in) || len(in.sel.Items) != 1 {
		return err
	}
	outer, ok1 := unparenExpr(x.Expr).(*parse.ColumnRef)
	inner, ok2 := in.sel.Items[0].Expr.(*parse.ColumnRef)
	if ok1 && ok2 {
		ko, ok1 := sc.find(outer)
		ki, ok2 := in.scope.find(inner)
		if ok1 && ok2 {
			in.block.eqs = append(in.block.eqs, [2]colKey{ko, ki})
		}
	}
	return nil
}

// expr analyzes the subqueries in an expression.
func (a *analysis) expr(e parse.Expr, sc *scope, blk *block) error {
	if e == nil {
		return nil
	}
	var failed error
	parse.Walk(e, func(n parse.Node) bool {
		if failed != nil {
			return false
		}
		if q, ok := n.(parse.Query); ok {
			_, failed = a.query(q, sc, blk, "in an expression")
			return false
		}
		return true
	})
	return failed
}

func unparen(q parse.Query) parse.Query {
	for {
		p, ok := q.(*parse.ParenQuery)
		if !ok || p.With != nil || p.Limit != nil || len(p.OrderBy) > 0 {
			return q
		}
		q = p.Query
	}
}

func unparenExpr(e parse.Expr) parse.Expr {
	for {
		p, ok := e.(*parse.Paren)
		if !ok {
			return e
		}
		e = p.Expr
	}
}
