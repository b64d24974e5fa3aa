package semantics

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// binder holds the state for binding one statement.
type binder struct {
	*Statement
	env Env
	err error // the first failure
}

// Bind binds stmt, which was parsed from src. It fails with an errcode error if a table or view
// cannot be resolved, or if the statement has too many tables.
func Bind(src []byte, stmt parse.Statement, env Env) (*Statement, error) {
	b := &binder{env: env, Statement: &Statement{Unit: newUnit(src, nil), Unresolved: map[string]bool{}}}
	sc := &scope{unit: b.Unit}
	if q, ok := stmt.(parse.Query); ok {
		b.Root = b.query(q, sc, nil)
	} else {
		b.Root = b.statement(stmt, sc)
	}
	return b.Statement, b.err
}

func newUnit(src []byte, view *Source) *Unit {
	return &Unit{
		Src: src, View: view, Refs: map[*parse.ColumnRef]Ref{}, Tables: map[parse.Node]*Source{},
		Queries: map[parse.Query]*Query{}, Aggregates: map[*parse.FuncCall]*Block{}, Uses: map[*parse.CTE][]*Source{},
	}
}

func (b *binder) fail(err error) { b.err = cmp.Or(b.err, err) }

// ClausesOf returns the clauses that surround the body of q.
func ClausesOf(q parse.Query) Clauses {
	switch x := q.(type) {
	case *parse.SelectStmt:
		return Clauses{x.With, x.OrderBy, x.Limit, x.Lock, x.Into}
	case *parse.SetOpStmt:
		return Clauses{x.With, x.OrderBy, x.Limit, x.Lock, x.Into}
	case *parse.ParenQuery:
		return Clauses{x.With, x.OrderBy, x.Limit, x.Lock, x.Into}
	case *parse.TableStmt:
		return Clauses{x.With, x.OrderBy, x.Limit, x.Lock, x.Into}
	case *parse.ValuesStmt:
		return Clauses{With: x.With, OrderBy: x.OrderBy, Limit: x.Limit}
	}
	return Clauses{}
}

// query binds a query. lock is the locking clause that it inherits, or nil.
func (b *binder) query(node parse.Query, outer *scope, lock *parse.LockClause) *Query {
	q := &Query{Unit: outer.unit, Node: node, Clauses: ClausesOf(node)}
	q.Queries[node] = q
	outer, lock = outer.with(q.With), cmp.Or(q.Lock, lock)
	switch x := node.(type) {
	case *parse.SelectStmt:
		b.selectBlock(x, b.newBlock(q, outer, lock))
	case *parse.TableStmt:
		sc := b.newBlock(q, outer, lock)
		sc.from = b.leaf(b.named(&parse.TableRef{Span: x.Table.Span, Table: x.Table}, sc), x, sc)
		q.Block.From = sc.from
		b.star(nil, sc)
		q.Block.Order = b.terms(q.OrderBy, sc.in(inOrder))
	case *parse.ValuesStmt:
		sc := b.newBlock(q, outer, lock)
		q.Open = true // the flavors name the columns differently
		for _, row := range x.Rows {
			b.exprs(sc, row...)
		}
		b.resultOrder(q, outer)
	case *parse.ParenQuery:
		q.Arms = []*Query{b.query(x.Query, outer, lock)}
		q.Outputs, q.Open = q.Arms[0].Outputs, q.Arms[0].Open
		b.resultOrder(q, outer)
	case *parse.SetOpStmt:
		q.Arms = []*Query{b.query(x.Left, outer, nil), b.query(x.Right, outer, lock)}
		for _, o := range q.Arms[0].Outputs {
			q.Outputs = append(q.Outputs, &Output{Name: o.Name})
		}
		q.Open = q.Arms[0].Open
		b.resultOrder(q, outer)
	}
	return q
}

// resultOrder binds an ORDER BY that follows a set operation or parentheses. A server may move it
// into the parentheses, where it can see more columns, so doubtful names stay unresolved.
func (b *binder) resultOrder(q *Query, outer *scope) {
	sc := &scope{parent: outer, unit: q.Unit, result: q}
	for _, o := range q.OrderBy {
		b.expr(o.Expr, sc)
	}
}

func (b *binder) newBlock(q *Query, outer *scope, lock *parse.LockClause) *scope {
	q.Block = &Block{Query: q, Locking: lock}
	for s := outer; s != nil && q.Block.Parent == nil; s = s.parent {
		q.Block.Parent = s.block
	}
	b.Blocks = append(b.Blocks, q.Block)
	return &scope{parent: outer, unit: q.Unit, block: q.Block}
}

func (b *binder) fromWhere(tables []parse.TableExpr, where parse.Expr, sc *scope) {
	sc.from = b.tableList(tables, sc)
	sc.block.From, sc.block.Where = sc.from, where
	b.expr(where, sc)
}

func (b *binder) selectBlock(sel *parse.SelectStmt, sc *scope) {
	blk := sc.block
	blk.Select = sel
	b.fromWhere(sel.From, sel.Where, sc)
	b.items(sel.Items, sc.in(inItems))
	blk.Group = b.terms(sel.GroupBy, sc.in(inGroup))
	b.exprs(sc.in(inHaving), sel.Having, sel.Qualify)
	for i := range sel.Windows {
		b.exprs(sc.in(inWindow), windowExprs(&sel.Windows[i].Over)...)
	}
	blk.Order = b.terms(sel.OrderBy, sc.in(inOrder))
}

func windowExprs(o *parse.Over) []parse.Expr {
	list := slices.Clone(o.PartitionBy)
	for _, item := range o.OrderBy {
		list = append(list, item.Expr)
	}
	return list
}

func (b *binder) items(list []parse.SelectItem, sc *scope) {
	for i := range list {
		item := &list[i]
		if item.Star {
			b.star(item, sc)
			continue
		}
		b.exprs(sc, item.Expr)
		sc.block.Outputs = append(sc.block.Outputs, &Output{
			Name: parse.ColumnName(sc.unit.Src, *item, b.env.Mode), Item: item, Expr: item.Expr,
			Column: sc.unit.ColumnOf(item.Expr),
		})
	}
}

// star adds the columns of * or table.* to the block's outputs.
func (b *binder) star(item *parse.SelectItem, sc *scope) {
	var table parse.TableName
	if item != nil {
		table = item.Table
	}
	columns, sources := b.visible(sc.from, table)
	if len(sources) == 0 {
		b.Unresolved["*"] = true
	}
	sc.block.Open = sc.block.Open || len(sources) == 0 || slices.ContainsFunc(sources, isOpen)
	for _, c := range columns {
		if !c.invisible() || table.Name.Name == "" && sc.from.compares(c) {
			sc.block.Outputs = append(sc.block.Outputs, &Output{Name: c.Name, Item: item, Column: c})
		}
	}
}

// terms binds the keys of GROUP BY or ORDER BY.
func (b *binder) terms(list []parse.OrderItem, sc *scope) []Term {
	var out []Term
	for _, item := range list {
		t, outputs := Term{Expr: item.Expr, Output: -1, Desc: item.Desc}, sc.block.Outputs
		sc.block.Exprs = append(sc.block.Exprs, item.Expr)
		switch x := withoutPlus(item.Expr).(type) {
		case *parse.Literal:
			b.Positions = append(b.Positions, Expr{sc.unit, x})
			if x.Kind != parse.LitInt {
				break
			}
			t.Expr = nil
			n, err := strconv.Atoi(string(x.Text(sc.unit.Src)))
			if err == nil && n >= 1 && n <= len(outputs) && !sc.block.Open {
				t.Output = n - 1
			}
		case *parse.ColumnRef:
			ref := b.record(x, sc, b.resolveTerm(x, sc))
			t.Column, t.Output = ref.Column, slices.Index(outputs, ref.Output)
		default:
			b.expr(x, sc)
		}
		if t.Output >= 0 {
			t.Expr, t.Column = outputs[t.Output].Expr, outputs[t.Output].Column
		}
		out = append(out, t)
	}
	return out
}

// withoutPlus removes parentheses and unary plus, which the servers' parsers discard.
func withoutPlus(e parse.Expr) parse.Expr {
	if u, ok := Unparen(e).(*parse.Unary); ok && u.Op == "+" {
		return withoutPlus(u.Expr)
	}
	return Unparen(e)
}

// statement binds a statement that is not a query.
func (b *binder) statement(stmt parse.Statement, outer *scope) *Query {
	q := &Query{Unit: b.Unit, Node: stmt}
	sc := b.newBlock(q, outer, nil)
	assignments := func(list []parse.Assignment) {
		for i := range list {
			b.exprs(sc, &list[i].Column, list[i].Value)
		}
	}
	var returning []parse.SelectItem
	switch x := stmt.(type) {
	case *parse.UpdateStmt:
		q.With, q.OrderBy, q.Limit, returning = x.With, x.OrderBy, x.Limit, x.Returning
		sc.parent = outer.with(x.With)
		b.fromWhere(slices.Concat(x.Tables, x.From), x.Where, sc)
		assignments(x.Set)
	case *parse.DeleteStmt:
		q.With, q.OrderBy, q.Limit, returning = x.With, x.OrderBy, x.Limit, x.Returning
		sc.parent = outer.with(x.With)
		b.fromWhere(x.From, x.Where, sc)
	case *parse.InsertStmt:
		returning = x.Returning
		b.fromWhere([]parse.TableExpr{&parse.TableRef{Span: x.Table.Span, Table: x.Table}}, nil, sc)
		for _, row := range x.Rows {
			b.exprs(sc, row.Values...)
		}
		assignments(x.Set)
		if x.Query != nil {
			q.Block.Nested = []*Query{b.query(x.Query, outer, nil)}
		}
		assignments(x.OnDuplicate)
	case *parse.DoStmt:
		b.exprs(sc, x.Exprs...)
	}
	q.Block.Order = b.terms(q.OrderBy, sc)
	b.items(returning, sc)
	return q
}

// exprs binds expressions and adds them to their block. It ignores nil and literals.
func (b *binder) exprs(sc *scope, list ...parse.Expr) {
	for _, e := range list {
		if _, literal := e.(*parse.Literal); e != nil && !literal {
			sc.block.Exprs = append(sc.block.Exprs, e)
			b.expr(e, sc)
		}
	}
}

func (b *binder) expr(e parse.Expr, sc *scope) {
	parse.Walk(e, func(n parse.Node) bool {
		switch x := n.(type) {
		case parse.Query:
			q := b.query(x, sc, nil)
			if sc.result != nil {
				sc.result.Subqueries = append(sc.result.Subqueries, q)
			}
			return false
		case *parse.ColumnRef:
			b.record(x, sc, b.resolve(x, sc))
		case *parse.Default: // the parser drops the column's qualifier
			if x.Column.Name != "" {
				b.unresolved(x.Column.Name)
			}
		case *parse.FuncCall:
			b.call(x, sc)
			return false
		}
		return true
	})
}

func (b *binder) call(f *parse.FuncCall, sc *scope) {
	args := sc
	if IsAggregate(f) && sc.clause == inHaving {
		args = sc.in(inOrder) // the arguments see all columns of FROM
	}
	for _, e := range f.Args {
		b.expr(e, args)
	}
	for _, o := range f.OrderBy {
		b.expr(o.Expr, args)
	}
	if f.Over != nil {
		for _, e := range windowExprs(f.Over) {
			b.expr(e, sc.in(inWindow))
		}
	}
	switch {
	case sc.block == nil:
	case f.Over != nil:
		sc.block.Windows = append(sc.block.Windows, f.Over)
	case IsAggregate(f):
		owner := aggregateOwner(f, sc)
		sc.unit.Aggregates[f] = owner
		owner.Calls = append(owner.Calls, Expr{sc.unit, f})
	}
}

// IsAggregate reports whether f calls a built-in aggregate function without OVER.
func IsAggregate(f *parse.FuncCall) bool {
	switch f.Name {
	case "COUNT", "SUM", "MIN", "MAX", "AVG", "BIT_AND", "BIT_OR", "BIT_XOR", "GROUP_CONCAT", "STD", "STDDEV",
		"STDDEV_POP", "STDDEV_SAMP", "VARIANCE", "VAR_POP", "VAR_SAMP", "JSON_ARRAYAGG", "JSON_OBJECTAGG", "ST_COLLECT":
		return f.Over == nil && f.Schema.Name == ""
	}
	return false
}

// aggregateOwner returns the outermost block that allows an aggregate at this place and sees all
// columns of its arguments. An aggregate without columns belongs to the nearest block that allows
// it.
func aggregateOwner(f *parse.FuncCall, sc *scope) *Block {
	used := map[*Block]bool{}
	sc.unit.Walk(f, func(u *Unit, n parse.Node) bool {
		if c, ok := n.(*parse.ColumnRef); ok && u.Refs[c].Column != nil {
			used[u.Refs[c].Column.Source.Block] = true
		}
		return true
	})
	var nearest, outermost *Block
	for s := sc; s != nil; s = s.parent {
		if s.block != nil && s.clause != inWhere && s.clause != inGroup {
			nearest, outermost = cmp.Or(nearest, s.block), s.block
		}
		if used[s.block] {
			return cmp.Or(outermost, sc.block)
		}
	}
	return cmp.Or(nearest, sc.block)
}
