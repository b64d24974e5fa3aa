package planner

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// rankedSources returns the sharded tables with a full-text search whose result depends on the word
// counts of the whole table.
func (a *analysis) rankedSources() (out []*semantics.Source) {
	// The walk visits a parent first, so a search is entered here before it is examined.
	isCondition := map[parse.Node]bool{}
	rankings := a.implicitRankings()
	a.Walk(a.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		for _, e := range a.conditionsIn(u, n) {
			isCondition[semantics.Unparen(e)] = true
		}
		search, ok := n.(*parse.Match)
		if !ok {
			return true
		}
		column := u.ColumnOf(search.Columns[0])
		if column == nil || !isSharded(column.Source) {
			return true
		}
		modifier := a.modifierOf(u, search)
		sortsRows := slices.ContainsFunc(rankings, func(r ranking) bool {
			return r.search == search && r.block.Unit == u
		})
		usesScore := !isCondition[search] || sortsRows
		// Query expansion searches again with the words of the best rows.
		expands := modifier.Has("EXPANSION")
		// In natural language mode, MyISAM ignores words that occur in half of the rows.
		countsWords := isMyISAM(column.Source) && !modifier.Has("BOOLEAN")
		if usesScore || expands || countsWords {
			out = append(out, column.Source)
		}
		return true
	})
	return out
}

// modifierOf returns the words after the search string, such as IN BOOLEAN MODE.
func (a *analysis) modifierOf(u *semantics.Unit, search *parse.Match) parse.Cursor {
	return parse.Lexemes(u.Src[search.Against.Range().End:search.End], a.b.env.Mode)
}

// ranking is a search that sorts the rows of a block without ORDER BY, the most relevant first.
type ranking struct {
	block  *semantics.Block
	search *parse.Match
	source *semantics.Source
}

// implicitRankings returns the searches whose order of rows can affect the statement's result.
func (a *analysis) implicitRankings() (out []ranking) {
	for _, block := range a.Blocks {
		search := a.sortingSearch(block)
		if search == nil {
			continue
		}
		column := block.ColumnOf(search.Columns[0])
		if column != nil && column.Source.Stored() && a.orderMatters(block) {
			out = append(out, ranking{block, search, column.Source})
		}
	}
	return out
}

// sortingSearch returns the search through whose index a server reads the rows of a block in the
// order of their relevance, or nil. That takes a conjunct in natural language mode. The manuals
// promise no order for boolean mode, and MySQL does not keep one under LIMIT.
func (a *analysis) sortingSearch(block *semantics.Block) *parse.Match {
	for _, cond := range a.Selects[block].Join.Conds {
		operand := cond.Node
		if x, ok := operand.(*parse.Binary); ok && (x.Op == ">" || x.Op == ">=") {
			operand = semantics.Unparen(x.Left)
		}
		if search, ok := operand.(*parse.Match); ok && !a.modifierOf(block.Unit, search).Has("BOOLEAN") {
			return search
		}
	}
	return nil
}

// orderMatters reports whether the client or a LIMIT depends on the order in which a block reads
// its rows.
func (a *analysis) orderMatters(block *semantics.Block) bool {
	if a.rowsAreAlike(block) {
		return false
	}
	// The query of a write is planned as a subplan, and the client does not see its rows.
	_, isQuery := a.Root.Node.(parse.Query)
	showsOrder := isQuery && a.b.client == nil || a.Root.Limit != nil
	matters := showsOrder && passesOrder(block, a.Root)
	// Any rows within the LIMIT satisfy EXISTS. The walk visits it before its query.
	isTested := map[parse.Query]bool{}
	a.Walk(a.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Subquery:
			isTested[x.Query] = x.Kind == "EXISTS"
		case parse.Query:
			choosesRows := u.Queries[x].Limit != nil && !isTested[x]
			matters = matters || choosesRows && passesOrder(block, u.Queries[x])
		}
		return !matters
	})
	return matters
}

// rowsAreAlike reports whether a block returns the same result for any order of its rows, as in
// SELECT 1 ... LIMIT 1, or if it selects one row by a unique key.
func (a *analysis) rowsAreAlike(block *semantics.Block) bool {
	isConstant := func(o *semantics.Output) bool {
		return o.Expr != nil && a.IsConstant(semantics.Expr{Unit: block.Unit, Node: o.Expr})
	}
	// UPDATE and DELETE have no outputs.
	if len(block.Outputs) > 0 && !block.Open && all(block.Outputs, isConstant) {
		return true
	}
	return len(block.Sources) == 1 && a.SelectsOneRow(block.Sources[0])
}

// passesOrder reports whether q keeps the order in which block, which may be its own, reads rows.
// SQL leaves the order of groups and of set operations open.
func passesOrder(block *semantics.Block, q *semantics.Query) bool {
	switch {
	case len(q.OrderBy) > 0:
		return false
	case q.Block == nil:
		return len(q.Arms) == 1 && passesOrder(block, q.Arms[0])
	case q.Block.Grouped():
		return false
	}
	// A server merges a derived table or view into the block that reads it.
	return q.Block == block || slices.ContainsFunc(q.Block.Sources, func(s *semantics.Source) bool {
		return s.Query != nil && passesOrder(block, s.Query)
	})
}

// withExplicitRankings returns the text of the query with an ORDER BY for each implicit ranking of
// a table that one server has whole, or nil if there is none. Gathering would otherwise lose the
// order, because the temporary table has no full-text index.
func (a *analysis) withExplicitRankings() *plan.Text {
	ed := &editor{b: a.b}
	edited := map[*parse.SelectStmt]bool{} // the uses of a WITH query share their text
	for _, r := range a.implicitRankings() {
		block := r.block
		// A server ignores ORDER BY in a derived table without LIMIT. With DISTINCT, MySQL accepts
		// only keys that are selected.
		obeysOrder := block.Limit != nil || block == a.Root.Unparen().Block
		isEditable := block.Select != nil && block.View == nil && !block.Distinct()
		if isSharded(r.source) || !obeysOrder || !isEditable {
			continue
		}
		if edited[block.Select] {
			continue
		}
		edited[block.Select] = true

		// In ORDER BY, an unqualified column could mean a select item of the same name.
		key := &editor{b: a.b}
		for _, e := range r.search.Columns {
			if c := block.ColumnOf(e); c != nil {
				key.replace(e.Range(), columnName(c))
			}
		}
		at := limitPosition(block.Query)
		ed.put(parse.Span{Start: at, End: at}, plan.Wrap(" ORDER BY ", key.compile(r.search.Span), " DESC "))
	}
	if len(edited) == 0 {
		return nil
	}
	return ed.compile(a.b.statementSpan())
}

// isMyISAM reports whether a table uses MyISAM or its successor Aria. Unlike InnoDB, they allow
// full-text indexes on temporary tables.
func isMyISAM(s *semantics.Source) bool {
	return s.Def != nil && (s.Def.Engine == "MyISAM" || s.Def.Engine == "Aria")
}

// copyRankedSources marks the tables that must be gathered whole. It reports whether the statement
// has any search that one shard cannot answer.
func (a *analysis) copyRankedSources() bool {
	if a.b.env.ForcedShard != "" {
		return false
	}
	ranked := a.rankedSources()
	for _, s := range ranked {
		// No other table can be a temporary table with a full-text index. checkFullText refuses
		// them.
		if isMyISAM(s) && !s.Def.Versioned {
			a.Whole = append(a.Whole, s)
		}
	}
	return len(ranked) > 0
}

// checkFullText refuses searches that need word counts which no server has, and those whose order
// of rows would be lost.
func (a *analysis) checkFullText() error {
	for _, r := range a.implicitRankings() {
		// A copy has the index. Query expansion is refused below, because no ORDER BY would help.
		expands := isSharded(r.source) && a.modifierOf(r.block.Unit, r.search).Has("EXPANSION")
		if !slices.Contains(a.Whole, r.source) && !expands {
			return r.refusal()
		}
	}
	if len(a.rankedSources()) == len(a.Whole) {
		return nil
	}
	return errcode.New(errcode.Unsupported, "full-text relevance, which depends on each shard's word counts,",
		"use MATCH only as a condition, or keep the table in an unsharded keyspace")
}

// checkRanking refuses an UPDATE or DELETE whose LIMIT takes the most relevant rows. forwarded is
// true if one server gets the client's statement; otherwise the rows are taken in key order.
func (d *dmlPlanner) checkRanking(forwarded bool) error {
	for _, r := range d.implicitRankings() {
		if r.block == d.Root.Block && (isSharded(r.source) || !forwarded) {
			return r.refusal()
		}
	}
	return nil
}

// refusal returns the error for a statement that would lose the order of r.
func (r ranking) refusal() error {
	if isSharded(r.source) {
		return errcode.New(errcode.Unsupported,
			"the order by relevance of a full-text search, which depends on each shard's word counts,",
			"add an ORDER BY without MATCH, search IN BOOLEAN MODE, or leave the table unsharded")
	}
	return errcode.New(errcode.Unsupported, "the implicit order by relevance of this full-text search",
		"add an ORDER BY, which may use MATCH")
}

// clone makes t a full copy of s, with its engine and indexes.
func (g *gatherer) clone(t *tableBuilder, s *semantics.Source) {
	t.Clone = s.Table.Name
	for _, c := range s.Columns {
		g.names[c] = c.Name
		if c.Def.Generated == "" { // the copy computes the others itself
			t.add(plan.GatherColumn{Name: c.Name, Type: *c.Type, Origin: originOf(c)}, plan.FixedText(columnName(c)))
		}
	}
}
