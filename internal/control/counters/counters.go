// Package counters finds out how much of their columns' ranges the AUTO_INCREMENT counters and
// sequences have used, for doctor and for a metric.
package counters

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
)

// warnAt is the share of a range from which a column is near its limit. The alert
// PelorusCounterNearLimit has the same limit.
const warnAt = 0.8

// table is a table by its names on the servers.
type table struct{ database, name string }

// column is an integer column.
type column struct {
	table           table
	name            string
	largest         uint64
	isAutoIncrement bool
}

// sequence is the next value of the sequence that fills a column.
type sequence struct {
	column string
	next   uint64
}

// survey is what the primaries of a keyspace have reported.
type survey struct {
	columns map[column]bool
	// next has the highest AUTO_INCREMENT value that any server has for a table.
	next      map[table]uint64
	sequences map[table]sequence
	// records has the rows of autoinc.RecordsSQL.
	records map[string]string
}

// Usage says how far a counter has advanced in the range of one column.
type Usage struct {
	column column
	next   uint64
	// parent is the table whose counter it is, if that is not the column's own.
	parent string
}

func (u Usage) share() float64 { return float64(u.next) / float64(u.column.largest) }

func (u Usage) String() string {
	c := u.column
	text := fmt.Sprintf("%s.%s.%s (%d of %d", c.table.database, c.table.name, c.name, u.next, c.largest)
	if u.parent != "" {
		text += ", if it refers to " + u.parent
	}
	return text + ")"
}

// NearLimit describes the columns that have used 80 % of their range.
func NearLimit(all []Usage) (out []string) {
	for _, u := range all {
		if u.share() >= warnAt {
			out = append(out, u.String())
		}
	}
	return out
}

// usage returns an element for each column that a counter fills, the fullest first.
//
// A foreign key needs the same type on both sides, so only a column without one can be narrower
// than what it refers to. Nothing but its name then identifies the parent.
func (s *survey) usage() (out []Usage) {
	generated := maps.Clone(s.next)
	for t, seq := range s.sequences {
		generated[t] = max(generated[t], seq.next)
	}
	parents := map[table]table{} // by the folded name
	for t := range generated {
		parents[table{t.database, fold(t.name)}] = t
	}
	for c := range s.columns {
		if c.isAutoIncrement || strings.EqualFold(s.sequences[c.table].column, c.name) {
			// Failed and ignored inserts advance the counter of a sharded table, but no server's.
			mark := autoinc.MarkOf(s.records, c.table.database, c.table.name)
			out = append(out, Usage{column: c, next: max(generated[c.table], mark)})
			continue
		}
		stem, isID := strings.CutSuffix(fold(c.name), "id")
		if !isID || stem == "" {
			continue
		}
		for _, name := range []string{stem, stem + "s", stem + "es", strings.TrimSuffix(stem, "y") + "ies"} {
			if parent, exists := parents[table{c.table.database, name}]; exists {
				out = append(out, Usage{column: c, next: generated[parent], parent: parent.name})
				break
			}
		}
	}
	slices.SortFunc(out, func(a, b Usage) int {
		return cmp.Or(cmp.Compare(b.share(), a.share()), cmp.Compare(a.parent, b.parent),
			cmp.Compare(a.column.table.database, b.column.table.database),
			cmp.Compare(a.column.table.name, b.column.table.name), cmp.Compare(a.column.name, b.column.name))
	})
	return out
}

// fold makes order_item and OrderItem equal.
func fold(name string) string { return strings.ToLower(strings.ReplaceAll(name, "_", "")) }
