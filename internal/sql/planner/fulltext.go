package planner

import (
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
		modifier := parse.Lexemes(u.Src[search.Against.Range().End:search.End], a.b.env.Mode)
		usesScore := !isCondition[search]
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

// checkFullText refuses searches that need word counts which no server has.
func (a *analysis) checkFullText() error {
	if len(a.rankedSources()) == len(a.Whole) {
		return nil
	}
	return errcode.New(errcode.Unsupported, "full-text relevance, which depends on each shard's word counts,",
		"use MATCH only as a condition, or keep the table in an unsharded keyspace")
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
