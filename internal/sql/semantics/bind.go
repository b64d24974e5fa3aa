package semantics

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// binder holds the state for binding one statement.
type binder struct {
	*Statement
	env Env
	err error // the first failure
}

// Bind binds stmt, which was parsed from src. It fails with an errcode error if a table or view
// cannot be resolved, if a derived table repeats a column name, or if the statement expands too
// much. The result is then incomplete, and its Root may be nil.
func Bind(src []byte, stmt parse.Statement, env Env) (*Statement, error) {
	if env.Meter == nil {
		env.Meter = effort.New(src, env.Mode, nil)
	}
	b := &binder{env: env}
	b.Statement = &Statement{Unit: b.newUnit(src, nil), Unresolved: map[string]bool{}}
	err := env.Meter.Run(func() error {
		sc := &scope{unit: b.Unit}
		if q, ok := stmt.(parse.Query); ok {
			b.Root = b.query(q, sc, nil)
		} else {
			b.Root = b.statement(stmt, sc)
		}
		return b.err
	})
	return b.Statement, err
}

func (b *binder) newUnit(src []byte, view *Source) *Unit {
	return &Unit{
		Src: src, View: view, Meter: b.env.Meter,
		Refs: map[*parse.ColumnRef]Ref{}, Tables: map[parse.Node]*Source{},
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
	b.Meter.Allocate(queryBytes)
	q := &Query{Unit: outer.unit, Node: node, Clauses: ClausesOf(node)}
	q.Queries[node] = q
	outer = outer.with(q.With)
	lock = cmp.Or(q.Lock, lock)
	switch x := node.(type) {
	case *parse.SelectStmt:
		b.selectBlock(x, b.newBlock(q, outer, lock))
	case *parse.TableStmt: // bound like SELECT * FROM t
		sc := b.newBlock(q, outer, lock)
		table := b.named(&parse.TableRef{Span: x.Table.Span, Table: x.Table}, sc)
		sc.from = b.leaf(table, x, sc)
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
		inner := b.query(x.Query, outer, lock)
		q.Arms = []*Query{inner}
		q.Outputs = inner.Outputs
		q.Open = inner.Open
		b.resultOrder(q, outer)
	case *parse.SetOpStmt:
		// A trailing locking clause belongs to the last SELECT. The first one names the columns.
		left := b.query(x.Left, outer, nil)
		q.Arms = []*Query{left, b.query(x.Right, outer, lock)}
		b.Meter.Allocate(len(left.Outputs) * columnBytes)
		for _, o := range left.Outputs {
			q.Outputs = append(q.Outputs, &Output{Name: o.Name})
		}
		q.Open = left.Open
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

// newBlock makes q a block and returns the scope of its clauses.
func (b *binder) newBlock(q *Query, outer *scope, lock *parse.LockClause) *scope {
	q.Block = &Block{Query: q, Locking: lock}
	// The scopes of WITH clauses and results have no block.
	for s := outer; s != nil && q.Block.Parent == nil; s = s.parent {
		q.Block.Parent = s.block
	}
	b.Blocks = append(b.Blocks, q.Block)
	return &scope{parent: outer, unit: q.Unit, block: q.Block}
}

func (b *binder) fromWhere(tables []parse.TableExpr, where parse.Expr, sc *scope) {
	sc.from = b.tableList(tables, sc)
	sc.block.From = sc.from
	sc.block.Where = where
	b.expr(where, sc)
}

// selectBlock binds the clauses of a SELECT in an order in which each can see what it may name.
func (b *binder) selectBlock(sel *parse.SelectStmt, sc *scope) {
	block := sc.block
	block.Select = sel
	b.fromWhere(sel.From, sel.Where, sc)
	b.items(sel.Items, sc.in(inItems))
	// The remaining clauses can use aliases, and HAVING also the grouping columns.
	block.Group = b.terms(sel.GroupBy, sc.in(inGroup))
	b.exprs(sc.in(inHaving), sel.Having, sel.Qualify)
	for i := range sel.Windows {
		b.exprs(sc.in(inWindow), windowExprs(&sel.Windows[i].Over)...)
	}
	block.Order = b.terms(sel.OrderBy, sc.in(inOrder))
}

func windowExprs(o *parse.Over) []parse.Expr {
	list := slices.Clone(o.PartitionBy)
	for _, item := range o.OrderBy {
		list = append(list, item.Expr)
	}
	return list
}

// items binds a select list or RETURNING clause, and adds its outputs to the block.
func (b *binder) items(list []parse.SelectItem, sc *scope) {
	for i := range list {
		item := &list[i]
		if item.Star {
			b.star(item, sc)
			continue
		}
		b.exprs(sc, item.Expr)
		// An item without an alias is named after its text, as on a server.
		name := parse.ColumnName(sc.unit.Src, *item, b.env.Mode)
		b.Meter.Scan(item.End - item.Start)
		b.Meter.Allocate(columnBytes + len(name))
		sc.block.Outputs = append(sc.block.Outputs, &Output{
			Name: name, Item: item, Expr: item.Expr, Column: sc.unit.ColumnOf(item.Expr),
		})
	}
}

// star adds the columns of * or table.* to the block's outputs. item is nil for TABLE t.
func (b *binder) star(item *parse.SelectItem, sc *scope) {
	if b.err != nil { // the enclosing queries must not go on to repeat the columns
		return
	}
	var table parse.TableName
	if item != nil {
		table = item.Table
	}
	columns, sources := b.visible(sc.from, table)
	if len(sources) == 0 { // an unknown table, which a server will report
		b.Unresolved["*"] = true
		sc.block.Open = true
	}
	if slices.ContainsFunc(sources, isOpen) {
		sc.block.Open = true
	}
	for _, c := range columns {
		b.Meter.Allocate(columnBytes + len(c.Name)) // a plan may spell the name out
		// A bare star also shows an invisible column that USING names.
		if !c.invisible() || table.Name.Name == "" && sc.from.compares(c) {
			sc.block.Outputs = append(sc.block.Outputs, &Output{Name: c.Name, Item: item, Column: c})
		}
	}
}

// terms binds the keys of GROUP BY or ORDER BY.
func (b *binder) terms(list []parse.OrderItem, sc *scope) (out []Term) {
	outputs := sc.block.Outputs
	for _, item := range list {
		b.Meter.Allocate(nodeBytes)
		term := Term{Expr: item.Expr, Output: -1, Desc: item.Desc}
		sc.block.Exprs = append(sc.block.Exprs, item.Expr)
		switch x := withoutPlus(item.Expr).(type) {
		case *parse.Literal:
			// 1 is a position and 1.5 is a constant, but both have the same fingerprint.
			b.Positions = append(b.Positions, Expr{sc.unit, x})
			if x.Kind != parse.LitInt {
				break
			}
			term.Expr = nil
			position, err := strconv.Atoi(string(x.Text(sc.unit.Src)))
			inRange := err == nil && position >= 1 && position <= len(outputs)
			if inRange && !sc.block.Open { // unknown columns may shift the positions
				term.Output = position - 1
			}
		case *parse.ColumnRef: // a whole key has its own rules for aliases
			ref := b.record(x, sc, b.resolveTerm(x, sc))
			term.Column = ref.Column
			b.Meter.Scan(len(outputs))
			term.Output = slices.Index(outputs, ref.Output)
		default:
			b.expr(x, sc)
		}
		if term.Output >= 0 {
			term.Expr = outputs[term.Output].Expr
			term.Column = outputs[term.Output].Column
		}
		out = append(out, term)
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
		q.Clauses = Clauses{With: x.With, OrderBy: x.OrderBy, Limit: x.Limit}
		returning = x.Returning
		sc.parent = outer.with(x.With)
		b.fromWhere(slices.Concat(x.Tables, x.From), x.Where, sc)
		assignments(x.Set)
	case *parse.DeleteStmt:
		q.Clauses = Clauses{With: x.With, OrderBy: x.OrderBy, Limit: x.Limit}
		returning = x.Returning
		sc.parent = outer.with(x.With)
		b.fromWhere(x.From, x.Where, sc)
	case *parse.InsertStmt:
		returning = x.Returning
		// The values can read the target's columns, as in VALUES (1, a + 1).
		b.fromWhere([]parse.TableExpr{&parse.TableRef{Span: x.Table.Span, Table: x.Table}}, nil, sc)
		for _, row := range x.Rows {
			b.exprs(sc, row.Values...)
		}
		assignments(x.Set)
		if x.Query != nil { // the query cannot
			q.Block.Nested = []*Query{b.query(x.Query, outer, nil)}
		}
		assignments(x.OnDuplicate)
	case *parse.DoStmt:
		b.exprs(sc, x.Exprs...)
	}
	// ORDER BY comes first, because it cannot use the aliases of RETURNING.
	q.Block.Order = b.terms(q.OrderBy, sc)
	b.items(returning, sc)
	return q
}

// exprs binds expressions and adds them to their block. It ignores nil and literals.
func (b *binder) exprs(sc *scope, list ...parse.Expr) {
	b.Meter.Scan(len(list))
	for _, e := range list {
		// A large INSERT has very many literals, and they contain no names.
		if _, literal := e.(*parse.Literal); e != nil && !literal {
			sc.block.Exprs = append(sc.block.Exprs, e)
			b.expr(e, sc)
		}
	}
}

// expr binds the columns, calls and subqueries in e, which may be nil.
func (b *binder) expr(e parse.Expr, sc *scope) {
	parse.Walk(e, func(n parse.Node) bool {
		b.Meter.Allocate(nodeBytes)
		switch x := n.(type) {
		case parse.Query:
			q := b.query(x, sc, nil)
			// The ORDER BY of a UNION belongs to no block that could list the subquery.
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
			// call binds the arguments itself, because they may have another scope.
			b.call(x, sc)
			return false
		}
		return true
	})
}

// call binds the arguments of f, and registers an aggregate or window function with its block.
func (b *binder) call(f *parse.FuncCall, sc *scope) {
	args := sc
	if IsAggregate(f) && sc.clause == inHaving {
		args = sc.in(inOrder) // unlike the rest of HAVING, the arguments see all columns of FROM
	}
	for _, e := range f.Args {
		b.expr(e, args)
	}
	for _, key := range f.OrderBy {
		b.expr(key.Expr, args)
	}
	if f.Over != nil {
		for _, e := range windowExprs(f.Over) {
			b.expr(e, sc.in(inWindow))
		}
	}
	switch {
	case sc.block == nil: // the ORDER BY of a UNION, where a server rejects both kinds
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
	// In SELECT (SELECT SUM(t.a) FROM u) FROM t, the sum is over t, and the result has one row.
	suppliesColumn := map[*Block]bool{}
	sc.unit.Walk(f, func(u *Unit, n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok && u.Refs[ref].Column != nil {
			suppliesColumn[u.Refs[ref].Column.Source.Block] = true
		}
		return true
	})
	var nearest, outermost *Block
	for s := sc; s != nil; s = s.parent {
		allowsAggregates := s.block != nil && s.clause != inWhere && s.clause != inGroup
		if allowsAggregates {
			nearest = cmp.Or(nearest, s.block)
			outermost = s.block
		}
		if suppliesColumn[s.block] { // no block further out sees this column
			return cmp.Or(outermost, sc.block)
		}
	}
	return cmp.Or(nearest, sc.block)
}

// sharedLockClause returns the clause, with a leading space, that makes a SELECT lock the rows of
// its tables in share mode. It returns "" if the SELECT has nothing to lock.
func sharedLockClause(x *parse.SelectStmt, mode parse.Mode) string {
	names, hasFunction := lockableTables(x.From)
	switch {
	case len(x.From) == 0, hasFunction && len(names) == 0:
		return ""
	case hasFunction && !mode.MariaDB:
		return " FOR SHARE OF " + strings.Join(names, ", ")
	}
	return " LOCK IN SHARE MODE"
}

// ExclusiveLockClause returns the clause, with a leading space, that makes a SELECT lock the rows
// of all tables in from for an update. At least one of those must be stored.
func ExclusiveLockClause(from []parse.TableExpr, mode parse.Mode) string {
	if names, hasFunction := lockableTables(from); hasFunction && !mode.MariaDB {
		return " FOR UPDATE OF " + strings.Join(names, ", ")
	}
	return " FOR UPDATE"
}

// lockableTables returns the quoted names by which a locking clause can list the tables of a FROM
// clause. MySQL needs that list beside a JSON_TABLE, because it rejects a clause that includes one.
func lockableTables(from []parse.TableExpr) (names []string, hasFunction bool) {
	var refs []*parse.TableRef
	uses := map[string]int{}
	for _, item := range from {
		parse.Walk(item, func(n parse.Node) bool {
			switch table := n.(type) {
			case *parse.TableFunc:
				hasFunction = true
			case *parse.TableRef:
				refs = append(refs, table)
				uses[cmp.Or(table.Alias.Name, table.Table.Name.Name)]++
			}
			_, isNested := n.(parse.Query)
			return !isNested
		})
	}
	for _, ref := range refs {
		name, database := cmp.Or(ref.Alias.Name, ref.Table.Name.Name), ref.Table.Schema.Name
		// A routing rule can change the database, so only tables with the same name get theirs.
		if uses[name] > 1 && database != "" {
			names = append(names, value.Ident(database)+"."+value.Ident(name))
		} else {
			names = append(names, value.Ident(name))
		}
	}
	return names, hasFunction
}
