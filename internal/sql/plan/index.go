package plan

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// IndexSearch narrows a scatter to the shards that the entries of a global index name. The entries
// may name any number of shards, and the executor may ignore them, so the plan around a search must
// be correct on all shards. See docs/design/planner.md.
type IndexSearch struct {
	Index  *globalindex.Index
	Tuples [][]ValueRef // each has one value per part; nil in a KeyFilter
	// Counted is true if a statement that returns or matches one row for each tuple has found all
	// rows with those values.
	Counted bool
	// Repeatable is true if the query has no side effects that a second run would repeat.
	Repeatable bool
}

// FindsOneRow reports whether at most one row has the values.
func (s *IndexSearch) FindsOneRow() bool { return s.Index.Unique && len(s.Tuples) == 1 }

// IsProvenByRow reports whether a shard that returns or matches a row has given the whole result,
// and the statement can otherwise run again.
func (s *IndexSearch) IsProvenByRow() bool { return s.Counted && s.FindsOneRow() && s.Repeatable }

func (s *IndexSearch) String() string {
	out := "global index " + s.Index.Table.Name + "." + s.Index.Names[0]
	var tuples []string
	for _, tuple := range s.Tuples {
		tuples = append(tuples, refNames(tuple))
	}
	return out + strings.Join(tuples, ", ")
}

// Shortcut replaces a plan's operators whenever the entries name at most one shard. That shard then
// runs the client's statement like one that its sharding key has routed.
type Shortcut struct {
	Search *IndexSearch
	Plan   *Plan // its Fast has the database and the edits, but names no shard
	// Witness, if not nil, is a locking query for the row with the searched value, without the
	// statement's other conditions.
	Witness *Text
	// Otherwise is set if the operators must not run, because the schemas of the shards differ. It
	// is the statement's error if the shortcut does not apply.
	Otherwise error
}

// LocksItsRow reports whether the statement is known to lock the row with the searched value. In a
// join or beside a subquery, the locks may be on other rows only.
func (s *Shortcut) LocksItsRow() bool { return s.Witness != nil && !s.Plan.HasInnerQuery }
