package planner

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// needsSettings returns plan.Plan.NeedsSettings for the plan of stmt.
func (b *builder) needsSettings(p *plan.Plan, stmt parse.Statement) bool {
	if !props.IsRowStatement(props.Body(stmt)) {
		return false
	}
	settings := props.SettingsOf(stmt, b.src, b.env.Mode)
	if p.Fast == nil {
		return !settings.Empty()
	}
	// The one server applies the settings itself, but the gateway has chosen it without them.
	return (p.Fast.Kind == plan.ByValue || p.Fast.Kind == plan.Pinned) && settings.AffectRouting()
}

// routeHints returns the comment with the client's optimizer hints for the tables of r, followed by
// a space, or "".
func (g *gatherer) routeHints(r *logical.Route) string {
	block := r.Select.Block
	if block.Select == nil {
		return ""
	}
	src := r.Select.Src
	c, _ := parse.HintCommentOf(block.Select, src, g.b.env.Mode)
	hints := g.sentHints(r)
	for _, h := range c.Hints {
		isHinted := func(s *semantics.Source) bool {
			return s.Block == block && s.Name == h.Table() && sentPosition(r, s) < 0
		}
		if slices.ContainsFunc(r.Sources(), isHinted) {
			hints = append(hints, string(h.Text(src)))
		}
	}
	if len(hints) == 0 {
		return ""
	}
	return "/*+ " + strings.Join(hints, " ") + " */ "
}

// noSemijoin is the hint that keeps a subquery from becoming a semijoin. It would not do to exclude
// one strategy with NO_SEMIJOIN, which MySQL ignores if the first table is a merged derived table.
const noSemijoin = "SUBQUERY(MATERIALIZATION)"

// failsAsSemijoin reports whether MySQL can return wrong rows if it runs s as a semijoin. Temporary
// tables can lead it to such a plan where the client's tables would not.
//
//   - In the condition of an outer join, it can repeat the rows that have no match.
//   - When it scans a materialized semijoin, it omits the comparison with an expression of a merged
//     derived table, so that every row matches. 8.4.2 has this bug, and 9.7 does not.
//   - On the optional side of an outer join, its duplicate weedout can drop a row without a match.
func (g *gatherer) failsAsSemijoin(s *logical.Select) bool {
	if g.b.env.Mode.MariaDB || !s.IsSetSubquery() {
		return false
	}
	return s.FiltersOuterJoin() || g.mayBeOptional(s.Parent) || g.MatchesDerivedExpression(s)
}

// mayBeOptional reports whether a server might merge a block into the optional side of an outer
// join.
func (g *gatherer) mayBeOptional(block *semantics.Block) bool {
	source := g.sourceOf(block)
	if source == nil || !logical.IsMergeable(source) {
		return false
	}
	return g.IsOptional(source) || g.mayBeOptional(source.Block)
}

// checkOptionalConstants refuses a final query in which MySQL 8.4 can miss that an outer join has
// made a constant column NULL. On one server a semijoin often hides that bug, where the final query
// has none. Materializing the table would avoid it, but can change the meaning of its columns: it
// rounds a quotient, and turns 0x10 into a string.
func (a *analysis) checkOptionalConstants() error {
	if a.b.env.Mode.MariaDB {
		return nil
	}
	if table := a.OptionalConstant(); table != nil {
		return errcode.New(errcode.Unsupported, "this use of a constant column of the outer-joined table "+table.Name,
			"use a column of its tables instead, or add a LIMIT to its query")
	}
	return nil
}

// noHashJoin is the hint that keeps MySQL from joining any table of a block by hashing.
const noHashJoin = "NO_BNL()"

// failsAsHashJoin reports whether MySQL can return wrong rows if it uses hash joins for a block.
// When 8.4.2 repeats a hash join whose hashed input is an outer hash join, it loses rows. Small
// temporary tables have no indexes, so they lead it to that plan where the client's would not.
func (g *gatherer) failsAsHashJoin(block *semantics.Block) bool {
	if g.b.env.Mode.MariaDB || !g.mayBeRepeated(block) {
		return false
	}
	// The server can turn a subquery into an antijoin, which is a kind of outer join.
	g.Meter.Scan(len(g.Blocks))
	hasSubquery := slices.ContainsFunc(g.Blocks, func(b *semantics.Block) bool { return b.Parent == block })
	if hasSubquery || containsOuterJoin(block.From) {
		return true
	}
	// The server never merges a block with aggregates. Without hashing, its joins on expressions
	// would take quadratic time.
	if len(block.Calls) > 0 {
		return false
	}
	// A hint does not cover the tables that the server merges into its block, so they need one too.
	enclosing := g.enclosingBlock(block)
	return enclosing != nil && g.failsAsHashJoin(enclosing)
}

// mayBeRepeated reports whether a block is a subquery, a lateral table or the step of a recursion,
// or is a part of one.
func (g *gatherer) mayBeRepeated(block *semantics.Block) bool {
	isRecursive := func(s *semantics.Source) bool { return s.Kind == semantics.Recursive }
	if block.Parent != nil || slices.ContainsFunc(block.Sources, isRecursive) {
		return true
	}
	enclosing := g.enclosingBlock(block)
	return enclosing != nil && g.mayBeRepeated(enclosing)
}

// enclosingBlock returns the block into which a server might merge another, or nil.
func (g *gatherer) enclosingBlock(block *semantics.Block) *semantics.Block {
	// A view or a WITH query sees no enclosing block, but the server can merge it into one.
	if source := g.sourceOf(block); source != nil {
		return source.Block
	}
	return block.Parent
}

// sourceOf returns the derived table, view or WITH query that consists of a block, or nil.
func (g *gatherer) sourceOf(block *semantics.Block) *semantics.Source {
	g.Meter.Scan(len(g.Sources))
	for _, s := range g.Sources {
		q := s.Query
		for q != nil && len(q.Arms) == 1 { // parentheses
			q = q.Arms[0]
		}
		if q == block.Query {
			return s
		}
	}
	return nil
}

func containsOuterJoin(f *semantics.From) bool {
	if f == nil {
		return false
	}
	return f.Outer || containsOuterJoin(f.Left) || containsOuterJoin(f.Right)
}

// addedHints returns the hints that a block of the final query needs, each after a space.
func (g *gatherer) addedHints(s *logical.Select) (added string) {
	if g.failsAsSemijoin(s) {
		added += " " + noSemijoin
	}
	if g.failsAsHashJoin(s.Block) {
		added += " " + noHashJoin
	}
	return added
}

// losesOuterConditions reports whether the hints of s can expose another bug of MySQL 8.4. If an IN
// is no semijoin, and searches a lone materialized table through an index, the server can omit
// the conditions on outer tables. The hints can end both the semijoin of s and those that would
// have given it further tables.
func (g *gatherer) losesOuterConditions(s *logical.Select) bool {
	return g.addedHints(s) != "" && g.SearchesDerivedTable(s)
}

// finalHints edits the hints of a block of the final query. It removes those for tables, because
// the temporary tables lack the indexes and some of the names, so the server would warn about them.
func (g *gatherer) finalHints(ed *editor, s *logical.Select) {
	c, hasComment := parse.HintCommentOf(s.Block.Select, s.Src, g.b.env.Mode)
	added := g.addedHints(s)
	needsHint := added != ""
	switch {
	case needsHint && hasComment:
		// A block can have only one hint comment. Of two conflicting hints, the first applies.
		ed.insert(c.Start+len("/*+"), added+" ")
	case needsHint:
		ed.insert(parse.SelectKeywordEnd(s.Block.Select, s.Src, g.b.env.Mode), " /*+"+added+" */")
	case len(c.Hints) > 0 && all(c.Hints, parse.Hint.NamesTables):
		ed.replace(c.Span, " ")
		return
	}
	for _, h := range c.Hints {
		if h.NamesTables() {
			ed.replace(h.Span, "")
		}
	}
}
