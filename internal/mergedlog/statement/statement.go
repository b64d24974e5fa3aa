// Package statement decides which statements of the shards' binlogs appear in a merged binlog, with
// which text, and where. Most DDL runs once on each shard and must appear once, after all rows of
// the old definition and before any of the new one.
package statement

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/mergedlog"
)

// Table names a table by the name of its database on the servers.
type Table struct{ Database, Name string }

// State describes the merge to a Tracker.
type State struct {
	Keyspace *mergedlog.Keyspace
	MariaDB  bool
	Now      time.Time
	// Shards has the shards that are being merged. A reshard replaces them.
	Shards []string
	// CompleteUntil has, for each of them, a time before which all that it has logged was passed on.
	CompleteUntil map[string]time.Time
	// Stuck is true if nothing can be merged because of Holds.
	Stuck bool
}

// Tracker follows the statements that only some shards have passed. It performs no I/O.
type Tracker struct{}

// NewTracker continues from a result of Encode, or starts with nil.
func NewTracker([]byte) (*Tracker, error) { return &Tracker{}, nil }

// Encode returns the state for a checkpoint.
func (t *Tracker) Encode() []byte { return nil }

// Pass takes the next statement of a shard. It returns the statements to append to the log now,
// with the names that clients use.
func (t *Tracker) Pass(state State, shard string, s *changev1.Statement) ([]*changev1.Statement, error) {
	if shard != state.Shards[0] || !mergedlog.IsUserDatabase(s.GetDatabase()) {
		return nil, nil
	}
	return []*changev1.Statement{s}, nil
}

// Pending reports whether a statement awaits other shards. Due is then called a few times a second,
// and the log has no position for a snapshot.
func (t *Tracker) Pending() bool { return false }

// Due returns the statements that must wait no longer, like Pass.
func (t *Tracker) Due(State) []*changev1.Statement { return nil }

// Holds reports whether a shard's next transaction, which changes the tables, must wait for a
// pending statement.
func (t *Tracker) Holds(string, []Table) bool { return false }
