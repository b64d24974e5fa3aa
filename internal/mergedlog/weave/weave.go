// Package weave turns the branches of one transaction into the row events that a single server
// would have logged.
package weave

import (
	"iter"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/mergedlog"
)

// Rows yields row events, and ends after an error.
type Rows = iter.Seq2[*changev1.RowEvents, error]

// Branch is what a transaction has logged on one shard.
type Branch struct {
	Shard string
	// Rows can be iterated several times. It may not fit in memory.
	Rows Rows
}

// Transaction returns the events of a transaction, which may have only one branch.
func Transaction(branches []Branch, _ *mergedlog.Keyspace) Rows {
	return func(yield func(*changev1.RowEvents, error) bool) {
		for _, b := range branches {
			for events, err := range b.Rows {
				if !yield(events, err) {
					return
				}
			}
		}
	}
}
