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
	truth := map[parse.Node]bool{} // expressions of which only the truth value is used
	a.Walk(a.Root.Node, func(u *semantics.Unit, n parse.Node) bool {
		for _, e := range a.conditionsIn(u, n) {
			truth[semantics.Unparen(e)] = true
		}
		x, ok := n.(*parse.Match)
		if !ok {
			return true
		}
		c, modifier := u.ColumnOf(x.Columns[0]), parse.Lexemes(u.Src[x.Against.Range().End:x.End], a.b.env.Mode)
		if c == nil || c.Source.Kind != semantics.Sharded {
			return true
		}
		// In natural language mode, MyISAM ignores words that occur in half of the rows.
		if !truth[x] || modifier.Has("EXPANSION") ||
			isMyISAM(c.Source) && !modifier.Has("BOOLEAN") {
			out = append(out, c.Source)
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
		if c.Def.Generated == "" {
			t.add(plan.GatherColumn{Name: c.Name, Type: *c.Type, Origin: originOf(c)}, plan.FixedText(columnName(c)))
		}
	}
}
