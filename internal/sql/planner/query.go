package planner

import (
	"math"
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
	locks := props.TakesRowLocks(stmt)
	if locks && b.env.Replica {
		return nil, errcode.New(errcode.NotOnReplica, "SELECT with a locking clause")
	}
	if a.hidesRowsFromLocks() {
		gather, err := b.gatherLocked(b.uncommented().compile(b.statementSpan()), b.env.Database)
		const reason = "the tables of its views and recursive queries must be locked"
		return &plan.Plan{Class: plan.Read, Root: gather, Locks: true, Reason: reason}, err
	}
	a.requestSizes()
	shards, ed := a.routeSystem(a.route())
	var shortcut *plan.Shortcut
	needsRanking := a.copyRankedSources() // even a search that one shard could run needs all rows
	if needsRanking || a.mustGatherForCalls(shards) {
		shards = nil
	} else if !shards.singleShard() {
		shortcut = a.shortcut(plan.Read, locks)
	}

	// A server applies sql_select_limit by itself if it gets the client's whole statement. Each of
	// several shards would return that many rows, so the limit must become part of the plan.
	_, isQuery := stmt.(parse.Query)
	hasImplicitLimit := isQuery && b.env.SelectLimit.Set && a.Root.Unparen().Limit == nil
	forwarded := shards.singleShard() && b.client == nil

	locksCopies := locks && a.locksCopies()
	var p *plan.Plan
	switch {
	case hasImplicitLimit && !forwarded:
		p, err = b.subplan(a.withLimit(b.env.SelectLimit.Rows))
	case shards.singleShard():
		// One server runs every clause, so only names may need edits.
		a.preserveColumnNames(ed)
		p = b.push(plan.Read, shards, ed.rewrite(b.statementSpan()))
	default:
		// This comes first, because gathering takes the joins of the logical tree apart.
		ordered := a.orderReadLocks(shards)
		p, err = a.combineOrSeek(stmt, shards, ed)
		if err == nil && ordered != nil {
			ordered.Input = p.Root
			p.Root = ordered
		}
	}
	if err != nil {
		return nil, err
	}
	p.Class = plan.Read
	p.Locks = locks
	p.Shortcut = shortcut
	if locksCopies {
		b.lockOnAllCopies(p)
	}
	return p, nil
}

// withLimit returns the text of a query that has no LIMIT clause, with one added.
func (a *analysis) withLimit(rows uint64) *plan.Text {
	ed := &editor{b: a.b}
	ed.insert(limitPosition(a.Root.Unparen()), limitClause(rows)+" ")
	return ed.compile(a.b.statementSpan())
}

// limitPosition returns the offset at which the LIMIT clause of q starts, or would start.
func limitPosition(q *semantics.Query) int {
	if q.Limit != nil {
		return q.Limit.Start
	}
	// LIMIT precedes a locking clause and a trailing INTO. INTO may also stand before FROM.
	at := q.Node.Range().End
	if q.Lock != nil {
		at = q.Lock.Start
	}
	if q.Into != nil {
		sel, isSelect := q.Node.(*parse.SelectStmt)
		if !isSelect || q.Into.Start > sel.FromSpan.Start {
			at = min(at, q.Into.Start)
		}
	}
	return at
}

// combine plans a query that needs more than one shard. shards is nil unless each shard can
// evaluate its joins and subqueries.
func (a *analysis) combine(shards *routing, ed *editor) (*plan.Plan, error) {
	a.guardPositions()
	if ranked := a.withExplicitRankings(); ranked != nil {
		return a.b.subplan(ranked)
	}
	if err := a.checkDistributable(); err != nil {
		return nil, err
	}
	// Merging streams the rows and needs no temporary tables, so it is tried first.
	var merged *plan.Plan
	if shards != nil {
		merged = a.merge(shards, ed)
	}
	if merged == nil {
		return a.gather()
	}
	if keepsRows(merged.Root) {
		// The fallback is optional. Without one, only a result that is too large fails.
		if fallback, err := a.gather(); err == nil {
			merged.Root = &plan.Spill{Input: merged.Root, Fallback: fallback.Root}
		}
	}
	return merged, nil
}

// checkDistributable refuses the constructs whose result depends on the server that runs them.
func (a *analysis) checkDistributable() error {
	err := a.checkFullText()
	a.Walk(a.Root.Node, func(_ *semantics.Unit, n parse.Node) bool {
		if q, ok := n.(parse.Query); ok {
			// The file would be on whichever server finishes the query.
			if into := semantics.ClausesOf(q).Into; into != nil && into.File {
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
		// MATCH ... > 0 asks only whether the row matches. MATCH ... > 5 has the same fingerprint.
		if _, isMatch := x.Left.(*parse.Match); isMatch && x.Op == ">" && isZero(u.Src, x.Right) {
			a.Guard(semantics.Expr{Unit: u, Node: x.Right})
			return []parse.Expr{x.Left}
		}
		// Logical operators discard the score too, wherever their own result goes.
		if x.Op == "AND" || x.Op == "OR" || x.Op == "XOR" {
			return []parse.Expr{x.Left, x.Right}
		}
	}
	return nil
}

// isZero reports whether e is the literal 0.
func isZero(src []byte, e parse.Expr) bool {
	lit, ok := e.(*parse.Literal)
	return ok && string(lit.Text(src)) == "0"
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

// containsQuery reports whether an expression has a subquery.
func containsQuery(e parse.Expr) (found bool) {
	parse.Walk(e, func(n parse.Node) bool {
		_, isQuery := n.(parse.Query)
		found = found || isQuery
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
	if paren, ok := q.(*parse.ParenQuery); ok && limit == nil { // (SELECT ... LIMIT 5, 2)
		return b.offsetOf(paren.Query)
	}
	if limit == nil || limit.Offset == nil {
		return nil
	}
	if ref, ok := b.valueOf(limit.Offset); ok {
		return &ref
	}
	return nil
}
