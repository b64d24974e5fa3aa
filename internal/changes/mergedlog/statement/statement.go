// Package statement decides which statements of the shards' binlogs appear in a merged binlog, with
// which text, and where. Most DDL runs once on each shard and must appear once, after all rows of
// the old definition and before any of the new one. See docs/design/merged-binlog.md.
//
// No shard waits at a statement. It passes it, and only its later transactions on the same tables
// wait until the statement has been written.
package statement

import (
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// unknownWait is how long other shards have to run a statement of unknown scope. Stored code
	// runs DDL on one shard, and its next write must not wait for long.
	unknownWait = time.Second
	// maxWait is how long they have to run any other, if transactions wait for it. A shard that has
	// refused it needs an operator.
	maxWait = 10 * time.Minute
	// maxAge is how long a written statement is remembered for the shards that have not passed it.
	maxAge = 24 * time.Hour
	// maxEntries is how many statements a shard can be ahead of another. maxUnknown limits the
	// written ones of unknown scope among them, and maxFinished the IDs of those that all shards
	// have passed.
	maxEntries, maxUnknown, maxFinished = 1024, 256, 128
)

// Table names a table by the name of its database on the servers. The zero value stands for a
// statement in the argument of Holds.
type Table struct{ Database, Name string }

// Output is a statement for the log, with the names that clients use.
type Output struct {
	// Committed is the time at which it began, in seconds since 1970. NOW() has it on a replica.
	Committed uint32
	*changev1.Statement
}

// Input is a statement in the binlog of a shard.
type Input struct {
	Shard string
	// Committed is as in Output, and Received is when the merge got the statement.
	Committed uint32
	Received  time.Time
	*changev1.Statement
}

// State describes the merge to a Tracker.
type State struct {
	Keyspace *mergedlog.Keyspace
	MariaDB  bool
	// User returns the user who has an account on the servers, or the zero value if none has.
	User func(account string) (grant.Name, error)
	// Shards has the shards that are being merged. A reshard replaces them.
	Shards []string
	// CompleteUntil has, for each of them, a time before which all that it has logged was passed
	// on.
	CompleteUntil map[string]time.Time
	// Blocked has the shards with commits that cannot be passed until Holds changes its answer.
	Blocked []string
}

// entry is a statement that some shards have passed. Checkpoints have it as JSON, so fields may be
// added but not renamed.
type entry struct {
	// ID is that of the statement's note. Without one, Key finds the statement on other shards.
	ID, Key string `json:",omitempty"`
	// Run identifies a client's statement on a single shard by its ID and its connection.
	Run string `json:",omitempty"`
	// Digest is of the logged text. It matches a repetition by hand on a shard that had failed.
	Digest string
	// IsUnknown is true if the statement had neither a note nor a mark.
	IsUnknown bool `json:",omitempty"`
	// Tables has those whose rows depend on the statement, and Objects all that it changes or uses.
	Tables  []Table  `json:",omitempty"`
	Objects []object `json:",omitempty"`
	// Breaks is true if a replica would misapply rows that a shard has logged before the statement.
	Breaks bool `json:",omitempty"`
	// EndsTables is true if it drops or renames Tables. Keys follows Output; see keys.go.
	EndsTables bool        `json:",omitempty"`
	Keys       []keyChange `json:",omitempty"`

	Received time.Time
	Passed   []string
	// IsReady is true if it need not wait for further shards.
	IsReady   bool     `json:",omitempty"`
	IsWritten bool     `json:",omitempty"`
	Output    []Output `json:",omitempty"`
	// IfPartial precedes Output unless all shards have logged the statement, which Copies counts. A
	// replica that ran it would also lose the rows of the other shards.
	IfPartial []Output `json:",omitempty"`
	Copies    int      `json:",omitempty"`
	// LeftEmpty is true for a statement of unknown scope that removes all rows of Tables, until
	// anything else happens to those. IsRepeat is true if it has changed nothing, because each
	// shard that has logged it had run the same statement before.
	LeftEmpty bool `json:",omitempty"`
	IsRepeat  bool `json:",omitempty"`

	// isHolding is true if Holds has kept a transaction back because of the entry.
	isHolding bool
}

// hasPassed reports whether a shard has passed the statement, or has its rows from one that has.
func (e *entry) hasPassed(shard string) bool {
	if slices.Contains(e.Passed, shard) {
		return true
	}
	// Shards that serve at the same time do not overlap.
	keys, err := vindex.ParseShardName(shard)
	return err == nil && slices.ContainsFunc(e.Passed, func(name string) bool {
		other, err := vindex.ParseShardName(name)
		return err == nil && other.Intersects(keys)
	})
}

func (e *entry) pass(shard string) {
	if !slices.Contains(e.Passed, shard) {
		e.Passed = append(e.Passed, shard)
	}
}

// awaited returns those of the shards that have not passed the statement.
func (e *entry) awaited(shards []string) []string {
	return slices.DeleteFunc(slices.Clone(shards), e.hasPassed)
}

// changes reports whether the statement changes any of the tables.
func (e *entry) changes(tables []Table) bool {
	return slices.ContainsFunc(e.Tables, func(own Table) bool { return slices.ContainsFunc(tables, own.overlaps) })
}

// isOrdered reports whether a shard logs the unwritten statement only after all earlier ones on its
// tables. A note on keys locks no table, and can overtake an ALTER TABLE that is still running.
func (e *entry) isOrdered() bool { return !e.IsUnknown && len(e.Keys) == 0 }

// isRelated reports whether the order of two statements matters.
func (e *entry) isRelated(other *entry) bool {
	return slices.ContainsFunc(e.Objects, func(o object) bool { return slices.ContainsFunc(other.Objects, o.overlaps) })
}

// Tracker follows the statements that only some shards have passed. It performs no I/O, and is not
// safe for concurrent use.
type Tracker struct {
	// entries has related statements in the order in which they ran.
	entries []*entry
	// finished has the fields ID and Run of the last entries that were removed. A step that is
	// repeated after a failure can log its note again.
	finished []string
	// relaxed has the tables in which consumers have plain indexes in place of unique keys.
	relaxed []Table
}

type checkpoint struct {
	Entries  []*entry `json:",omitempty"`
	Finished []string `json:",omitempty"`
	Relaxed  []Table  `json:",omitempty"`
}

// NewTracker continues from a result of Encode, or starts with nil.
func NewTracker(encoded []byte) (*Tracker, error) {
	var c checkpoint
	if len(encoded) > 0 {
		if err := json.Unmarshal(encoded, &c); err != nil {
			return nil, err
		}
	}
	if slices.Contains(c.Entries, nil) {
		return nil, errors.New("a pending statement is empty")
	}
	return &Tracker{entries: c.Entries, finished: c.Finished, relaxed: c.Relaxed}, nil
}

// Encode returns the state for a checkpoint.
func (t *Tracker) Encode() []byte {
	encoded, _ := json.Marshal(checkpoint{Entries: t.entries, Finished: t.finished, Relaxed: t.relaxed}) // cannot fail
	return encoded
}

// Pass takes the next statement of a shard, and returns those to append to the log now. Its only
// errors are those of State.User.
func (t *Tracker) Pass(state State, in Input) ([]Output, error) {
	seen, scope, err := describe(state, in)
	if seen == nil || err != nil {
		return nil, err
	}
	// A step that has failed is repeated on another connection. On the same one, stored code has
	// repeated the statement with its seal, so it is no copy, and a replica must run it again.
	if t.hasSeenRun(seen.Run) {
		seen.ID = ""
		seen.Key = seen.Digest
	}
	if seen.ID != "" && slices.Contains(t.finished, seen.ID) {
		return nil, nil
	}
	at := slices.IndexFunc(t.entries, func(e *entry) bool { return e.isCopy(seen, in.Shard) })
	// A workflow repeats its step on all shards if one has failed.
	isRepeat := seen.LeftEmpty && slices.ContainsFunc(t.entries, func(e *entry) bool {
		return e.LeftEmpty && e.Digest == seen.Digest && e.hasPassed(in.Shard)
	})
	if at < 0 {
		if !isRepeat {
			t.noteChange(seen.Tables)
		}
		seen.IsRepeat = isRepeat
		at = t.insert(seen, in.Shard)
	}
	e := t.entries[at]
	e.IsRepeat = e.IsRepeat && isRepeat
	e.pass(in.Shard)
	e.Copies++
	if scope == ddlnote.Alone || scope == ddlnote.Home {
		e.IsReady = true
		e.Breaks = false // no other shard has rows
		// The rows of this shard have the time and the settings of its own statement.
		if !e.IsWritten {
			e.Output = seen.Output
		}
	}
	if scope == ddlnote.Alone {
		for _, shard := range state.Shards {
			e.pass(shard)
		}
	}
	// The statements on one table run in the same order everywhere. So the shard has skipped any
	// earlier one that it has not passed yet.
	for _, earlier := range t.entries[:at] {
		if seen.isOrdered() && earlier.changes(e.Tables) {
			earlier.pass(in.Shard)
		}
	}
	t.forgetOld(in.Received)
	return t.release(state), nil
}

// noteChange takes note that a shard has changed the rows or the definitions of some tables.
func (t *Tracker) noteChange(tables []Table) {
	for _, e := range t.entries {
		if e.LeftEmpty && e.changes(tables) {
			e.LeftEmpty, e.IsRepeat = false, false
		}
	}
}

func (t *Tracker) hasSeenRun(run string) bool {
	isPending := slices.ContainsFunc(t.entries, func(e *entry) bool { return e.Run == run })
	return run != "" && (isPending || slices.Contains(t.finished, run))
}

// isCopy reports whether seen, which a shard has just logged, is e's statement.
func (e *entry) isCopy(seen *entry, shard string) bool {
	switch {
	case seen.ID != "":
		return e.ID == seen.ID
	case e.hasPassed(shard): // the shard has run the same statement again
		return false
	case seen.IsUnknown:
		return e.Digest == seen.Digest
	}
	return e.Key == seen.Key
}

// insert adds an entry, and returns its index. It precedes the pending statements on its objects
// that the shard has yet to pass.
func (t *Tracker) insert(e *entry, shard string) int {
	at := len(t.entries)
	for i, other := range slices.Backward(t.entries) {
		if other.IsWritten || !other.isRelated(e) {
			continue
		}
		if other.hasPassed(shard) {
			break
		}
		at = i
		// Those shards have got further without running it.
		if e.IsUnknown && other.isOrdered() && other.changes(e.Tables) {
			for _, ahead := range other.Passed {
				e.pass(ahead)
			}
		}
	}
	t.entries = slices.Insert(t.entries, at, e)
	return at
}

// release returns the statements that need wait no longer, and removes the finished entries.
func (t *Tracker) release(state State) (due []Output) {
	var waiting objectSet
	kept := t.entries[:0]
	for _, e := range t.entries {
		isEverywhere := !slices.ContainsFunc(state.Shards, func(shard string) bool { return !e.hasPassed(shard) })
		isDue, isPartial := e.IsReady || isEverywhere, e.Copies < len(state.Shards)
		switch {
		case e.IsWritten:
		// It would stop replicas, although the other shards need not run it.
		case e.IsRepeat && isPartial && isDue:
			continue
		case isDue && !waiting.overlaps(e.Objects):
			if isPartial {
				due = append(due, e.IfPartial...)
			}
			due = append(due, e.Output...)
			due = append(due, t.changeKeys(e)...)
			e.Output = nil
			e.IfPartial = nil
			e.IsWritten = true
			// A new database of this name can have another home.
			if len(e.Tables) == 1 && e.Tables[0].Name == "" {
				kept = withoutUnknown(kept, e.Tables[0].Database)
			}
		default:
			waiting.add(e.Objects)
		}
		switch {
		case !e.IsWritten || !isEverywhere || e.LeftEmpty:
			kept = append(kept, e)
		case e.ID != "":
			t.finished = append(t.finished, e.ID)
			if e.Run != "" {
				t.finished = append(t.finished, e.Run) // last, so that it is forgotten after the ID
			}
			t.finished = t.finished[max(0, len(t.finished)-maxFinished):]
		}
	}
	clear(t.entries[len(kept):])
	t.entries = kept
	return due
}

// forgetOld removes the written statements that the other shards will probably never run.
func (t *Tracker) forgetOld(now time.Time) {
	unknown := 0
	for _, e := range t.entries {
		if e.IsWritten && e.IsUnknown {
			unknown++
		}
	}
	hasRoom := len(t.entries) < maxEntries/2
	t.entries = slices.DeleteFunc(t.entries, func(e *entry) bool {
		if e.IsWritten && e.IsUnknown && unknown > maxUnknown {
			unknown--
			return true
		}
		// A workflow can be resumed after days, and its statement must not appear again.
		mayBeResumed := e.ID != "" && hasRoom
		return e.IsWritten && !mayBeResumed && now.Sub(e.Received) > maxAge
	})
}

// Relocate takes note that rows of a database change shards. What other shards log from then on is
// neither a copy of a statement that the home has run alone, nor older than one.
func (t *Tracker) Relocate(database string) { t.entries = withoutUnknown(t.entries, database) }

// withoutUnknown removes a database's written statements of unknown scope.
func withoutUnknown(entries []*entry, database string) []*entry {
	whole := &entry{Objects: []object{{Database: fold(database)}}}
	return slices.DeleteFunc(entries, func(e *entry) bool { return e.IsWritten && e.IsUnknown && e.isRelated(whole) })
}

// Pending reports whether a statement awaits other shards. Due is then called a few times a second,
// and the log has no position for a snapshot.
func (t *Tracker) Pending() bool {
	return len(t.entries) >= maxEntries || slices.ContainsFunc(t.entries, func(e *entry) bool { return !e.IsWritten })
}

// Holds reports whether a shard's next transaction, which changes the tables, must wait for a
// pending statement.
func (t *Tracker) Holds(shard string, tables []Table) bool {
	// Forgetting a statement to make room would let its next copy appear.
	if len(t.entries) >= maxEntries && slices.Contains(tables, Table{}) && t.entries[0].hasPassed(shard) {
		t.entries[0].isHolding = true
		return true
	}
	for _, e := range t.entries {
		if !e.IsWritten && e.changes(tables) && e.hasPassed(shard) {
			e.isHolding = true
			return true
		}
	}
	return false
}

// Due returns the statements that must wait no longer, like Pass. Call it while nothing can be
// merged.
func (t *Tracker) Due(state State) []Output {
	// needed has the objects of the statements that must be written before a held transaction.
	var needed objectSet
	for _, e := range slices.Backward(t.entries) {
		isHolding := !e.IsWritten && (e.isHolding || needed.overlaps(e.Objects))
		if isHolding {
			needed.add(e.Objects)
		}
		// A client of a server can log old rows until that server has run the statement.
		if e.Breaks && !e.IsUnknown && !isHolding {
			continue
		}
		wait := maxWait
		if e.IsUnknown {
			wait = unknownWait
		}
		mayStillRun := func(shard string) bool { return !state.CompleteUntil[shard].After(e.Received.Add(wait)) }
		if !e.IsWritten && !slices.ContainsFunc(e.awaited(state.Shards), mayStillRun) {
			e.IsReady = true
		}
	}
	if due := t.release(state); len(due) > 0 {
		return due
	}
	// A shard that is behind passes the oldest entry before it runs out of commits.
	if len(t.entries) >= maxEntries && t.entries[0].IsWritten && len(state.Blocked) > 0 {
		t.entries = slices.Delete(t.entries, 0, 1)
		return nil
	}
	if victim := t.deadlocked(state); victim >= 0 {
		t.force(victim)
	}
	return t.release(state)
}

// deadlocked returns the index of a statement that holds a transaction back, and that cannot be
// completed before that transaction has been merged. It returns -1 if there is none.
func (t *Tracker) deadlocked(state State) int {
	isBlocked := func(shard string) bool { return slices.Contains(state.Blocked, shard) }
	victim := -1
	for i, e := range t.entries {
		if e.IsWritten || !e.isHolding {
			continue
		}
		awaitsBlocked := func(other *entry) bool {
			awaitsShards := !other.IsWritten && !other.IsReady
			isNeeded := awaitsShards && (other == e || other.isRelated(e))
			return isNeeded && slices.ContainsFunc(other.awaited(state.Shards), isBlocked)
		}
		// No other shard may have run a statement of unknown scope, so it is the safest choice.
		isBetter := victim < 0 || e.IsUnknown && !t.entries[victim].IsUnknown
		if isBetter && slices.ContainsFunc(t.entries[:i+1], awaitsBlocked) {
			victim = i
		}
	}
	return victim
}

// force makes an entry ready, and all that must precede it.
func (t *Tracker) force(at int) {
	var needed objectSet
	needed.add(t.entries[at].Objects)
	t.entries[at].IsReady = true
	for _, e := range slices.Backward(t.entries[:at]) {
		if !e.IsWritten && needed.overlaps(e.Objects) {
			needed.add(e.Objects)
			e.IsReady = true
		}
	}
}

// Before returns the statements that must precede a shard's rows of the tables. If the rows are
// older than a statement that could not wait for them, that is one which stops replicas.
func (t *Tracker) Before(state func() State, shard string, committed uint32, tables []Table) (due []Output) {
	isForced := false
	defer t.noteChange(tables)
	for i, e := range t.entries {
		switch {
		case !e.changes(tables):
		// CREATE TABLE ... SELECT has its rows in the same commit.
		case !e.IsWritten && e.hasPassed(shard):
			t.force(i)
			isForced = true
		case e.IsWritten && e.Breaks && !e.hasPassed(shard):
			e.Breaks = false
			changed := tables[slices.IndexFunc(tables, func(t Table) bool { return e.changes([]Table{t}) })]
			database := state().Keyspace.ClientName(changed.Database)
			due = append(due, stop(committed, database, "shard "+shard+" changed rows of "+changed.Name+
				" before running the last DDL on it"))
		}
	}
	if isForced {
		due = append(due, t.release(state())...)
	}
	return due
}

// Unlabeled returns the statements that must precede a transaction which a shard has logged without
// the labels of its statements. Some of its rows may be ones that a replica changes by itself, so
// the replicas of their databases must stop.
func Unlabeled(keyspace *mergedlog.Keyspace, shard string, committed uint32, tables []Table) (due []Output) {
	var databases []string
	for _, t := range tables {
		if t.Database != "" && !slices.Contains(databases, t.Database) {
			databases = append(databases, t.Database)
			due = append(due, stop(committed, keyspace.ClientName(t.Database),
				"the server of shard "+shard+" was set to log rows without their statements"))
		}
	}
	return due
}
