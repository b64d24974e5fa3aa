package planner

import (
	"bytes"
	"math"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

const allRows = math.MaxInt64

func limitClause(rows uint64) string { return " LIMIT " + strconv.FormatUint(rows, 10) }

// noLimit returns the clause that keeps sql_select_limit from truncating a partial result.
func (b *builder) noLimit() string {
	if b.env.SelectLimit.Set {
		return limitClause(allRows)
	}
	return ""
}

// query plans a statement that returns rows.
func (b *builder) query(q parse.Query) (*plan.Plan, error) {
	if p, err := b.nextValue(q); p != nil || err != nil {
		return p, err
	}
	return b.read(q)
}

// read plans a query or DO. In order of preference, it pushes the statement to one shard, merges
// the results of several shards, or gathers its inputs.
func (b *builder) read(stmt parse.Statement) (*plan.Plan, error) {
	a, err := b.analyze(stmt)
	if err != nil {
		return nil, err
	}
	lock := props.TakesRowLocks(stmt)
	if lock && b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "SELECT with a locking clause")
	}
	v, ed := a.routeSystem(a.route())
	if a.copyRankedSources() {
		v = nil
	}
	fast := v != nil && v.fast != nil
	if _, ok := stmt.(parse.Query); ok && b.env.SelectLimit.Set && a.Root.Unparen().Limit == nil &&
		(!fast || b.client != nil) {
		return b.subplan(a.withLimit(b.env.SelectLimit.Rows))
	}
	var p *plan.Plan
	if fast {
		a.preserveColumnNames(ed)
		p = b.push(plan.Read, v, ed.rewrite(b.statementSpan()))
	} else if p, err = a.combine(v, ed); err != nil {
		return nil, err
	}
	p.Class, p.Locks = plan.Read, lock
	return p, nil
}

// withLimit returns the text of a query that has no LIMIT clause, with one added.
func (a *analysis) withLimit(rows uint64) *plan.Text {
	q, ed := a.Root.Unparen(), &editor{b: a.b}
	at := q.Node.Range().End
	if q.Lock != nil {
		at = q.Lock.Start
	}
	if sel, ok := q.Node.(*parse.SelectStmt); q.Into != nil && (!ok || q.Into.Start > sel.FromSpan.Start) {
		at = min(at, q.Into.Start)
	}
	ed.insert(at, limitClause(rows)+" ")
	return ed.compile(a.b.statementSpan())
}

// combine plans a query that needs more than one shard. v is nil unless each shard can evaluate its
// joins and subqueries.
func (a *analysis) combine(v *routing, ed *editor) (*plan.Plan, error) {
	a.guardPositions()
	if err := a.checkDistributable(); err != nil {
		return nil, err
	}
	if v == nil {
		return a.gather()
	}
	p := a.merge(v, ed)
	if p == nil {
		return a.gather()
	}
	if holdsRows(p.Root) {
		if fallback, err := a.gather(); err == nil {
			p.Root = &plan.Spill{Input: p.Root, Fallback: fallback.Root}
		}
	}
	return p, nil
}

// checkDistributable refuses the constructs whose result depends on the server that runs them.
func (a *analysis) checkDistributable() (err error) {
	err = a.checkFullText()
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		if x, ok := n.(parse.Query); ok {
			if into := semantics.ClausesOf(x).Into; into != nil && into.File {
				err = errcode.New(errcode.Unsupported, "SELECT ... INTO a file across shards",
					"write the file in the client")
			}
		}
		return true
	})
	return err
}

// conditionsIn returns the children of n that it only tests for truth.
func (a *analysis) conditionsIn(u *semantics.Unit, n parse.Node) []parse.Expr {
	switch x := n.(type) {
	case *parse.SelectStmt:
		return []parse.Expr{x.Where, x.Having}
	case *parse.JoinExpr:
		return []parse.Expr{x.On}
	case *parse.Unary:
		if x.Op == "NOT" {
			return []parse.Expr{x.Expr}
		}
	case *parse.Binary:
		if _, ok := x.Left.(*parse.Match); ok && x.Op == ">" && string(x.Right.Range().Text(u.Src)) == "0" {
			a.Guard(semantics.Expr{Unit: u, Node: x.Right})
			return []parse.Expr{x.Left}
		}
		if slices.Contains([]string{"AND", "OR", "XOR"}, x.Op) {
			return []parse.Expr{x.Left, x.Right}
		}
	}
	return nil
}

func containsWord(text []byte, word string) bool {
	return bytes.Contains(bytes.ToUpper(text), []byte(word))
}

// hasInto reports whether the query stores its result instead of returning it.
func (a *analysis) hasInto() bool {
	for _, q := range a.Queries {
		if q.Into != nil {
			return true
		}
	}
	return false
}

// checkView refuses to create a view that its keyspace's servers could not store.
func (b *builder) checkView(q parse.Query, keyspace string) error {
	bound, _ := semantics.Bind(b.src, q, b.names()) // the servers report missing tables
	for _, s := range bound.Sources {
		if s.Table != nil && s.Block != nil && s.Block.View == nil && s.Table.Keyspace.Name != keyspace {
			return errcode.New(errcode.CrossKeyspace, keyspace+", "+s.Table.Keyspace.Name)
		}
	}
	return nil
}

// containsQuery reports whether an expression has a subquery.
func containsQuery(e parse.Expr) bool {
	found := false
	if e == nil {
		return false
	}
	parse.Walk(e, func(n parse.Node) bool {
		if _, ok := n.(parse.Query); ok {
			found = true
		}
		return !found
	})
	return found
}

// offsetOf returns the OFFSET of a query, or nil.
func (b *builder) offsetOf(stmt parse.Statement) *plan.ValueRef {
	q, ok := stmt.(parse.Query)
	if !ok {
		return nil
	}
	limit := semantics.ClausesOf(q).Limit
	if paren, ok := q.(*parse.ParenQuery); ok && limit == nil {
		return b.offsetOf(paren.Query)
	}
	if limit != nil && limit.Offset != nil {
		if v, ok := b.valueOf(limit.Offset); ok {
			return &v
		}
	}
	return nil
}

// functionKeyspace returns a keyspace that qualifies a function in the statement, or "".
func (a *analysis) functionKeyspace() (name string) {
	parse.Walk(a.Root.Node, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && a.b.keyspace(call.Schema.Name) != nil {
			name = call.Schema.Name
			a.b.recordTable(name, "*")
		}
		return true
	})
	return name
}
