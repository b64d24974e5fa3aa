// Package weave turns the branches of one transaction into the row events that a single server
// would have logged. It restores the order in which the gateway ran the statements, and leaves out
// what a replica does by itself. See docs/design/merged-binlog.md.
//
// It keeps a few events of each branch in memory, however large those are.
package weave

import (
	"cmp"
	"iter"
	"math"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Rows yields row events, and ends after an error.
type Rows = iter.Seq2[*changev1.RowEvents, error]

// Branch is what a transaction has logged on one shard.
type Branch struct {
	Shard string
	// Rows can be iterated several times, also at once. It may not fit in memory. An element
	// without bodies only supplies the stamp of those before it; see stamp.Run.
	Rows Rows
}

// Transaction returns the events of a transaction, which may have only one branch. It does not
// modify those of the branches.
func Transaction(branches []Branch, keyspace *mergedlog.Keyspace) Rows {
	if len(branches) == 1 {
		return single(branches[0], keyspace)
	}
	return interleaved(branches, keyspace)
}

// single is Transaction for the usual case, in which there is no order to restore.
func single(b Branch, keyspace *mergedlog.Keyspace) Rows {
	return func(yield func(*changev1.RowEvents, error) bool) {
		r := reader{Branch: b, keyspace: keyspace}
		defer r.close()
		for events, err := range b.Rows {
			if err == nil {
				r.position++
				events, err = r.forReplica(events)
			}
			if err != nil {
				yield(nil, err)
				return
			}
			if events != nil && !yield(events, nil) {
				return
			}
		}
	}
}

// interleaved merges the branches by the stamps of their statements.
func interleaved(branches []Branch, keyspace *mergedlog.Keyspace) Rows {
	return func(yield func(*changev1.RowEvents, error) bool) {
		// waiting has the branches that have events left, by the stamp of the next ones.
		var waiting []*reader
		advance := func(r *reader) error {
			err := r.advance()
			if err == nil && r.head != nil {
				at, _ := slices.BinarySearchFunc(waiting, r, compareHeads)
				waiting = slices.Insert(waiting, at, r)
			}
			return err
		}
		for _, b := range branches {
			r := &reader{Branch: b, keyspace: keyspace}
			defer r.close()
			if err := advance(r); err != nil {
				yield(nil, err)
				return
			}
		}
		for len(waiting) > 0 {
			r := waiting[0]
			waiting = slices.Delete(waiting, 0, 1)
			events, err := r.forReplica(r.head)
			if events != nil && !yield(events, nil) {
				return
			}
			if err == nil {
				err = advance(r)
			}
			if err != nil {
				yield(nil, err)
				return
			}
		}
	}
}

func compareHeads(a, b *reader) int {
	return cmp.Or(cmp.Compare(a.headStamp, b.headStamp), cmp.Compare(a.Shard, b.Shard))
}

// reader is the progress in one branch.
type reader struct {
	Branch
	keyspace *mergedlog.Keyspace
	// position counts the elements of Rows up to the current one.
	position int
	// own yields the current element, head, when there are several branches.
	own       cursor
	head      *changev1.RowEvents
	headStamp int64
	// These look further on in the branch. Each reads it once at most, and only if necessary.
	toStamp, toCause cursor
}

func (r *reader) close() {
	r.own.close()
	r.toStamp.close()
	r.toCause.close()
}

// advance moves head to the next element, or to nil.
func (r *reader) advance() (err error) {
	r.position++
	r.head, err = r.own.find(r.Rows, r.position, func(*changev1.RowEvents) bool { return true })
	r.headStamp = r.head.GetStamp()
	if r.head == nil || r.headStamp != 0 {
		return err
	}
	// The gateway has written to no other shard between this statement and the next stamp.
	stamped, err := r.toStamp.find(r.Rows, r.position, func(e *changev1.RowEvents) bool { return e.GetStamp() != 0 })
	r.headStamp = cmp.Or(stamped.GetStamp(), math.MaxInt64)
	return err
}

// forReplica returns the current element as a replica needs it, or nil if it does not.
func (r *reader) forReplica(events *changev1.RowEvents) (*changev1.RowEvents, error) {
	role := stamp.Role(events.GetRole())
	isCopy := role.Has(stamp.Copy) || !role.Has(stamp.Routed) && r.isCopyNow(events)
	if len(events.GetBodies()) == 0 || isCopy || role.Has(stamp.Implied) {
		return nil, nil
	}
	// Each copy has cascaded to the rows of its own shard. A replica reaches all of them only if it
	// runs the whole cascade by itself.
	if role.Has(stamp.Original) {
		if isCascade, err := r.isLoggedCascade(events); isCascade || err != nil {
			return nil, err
		}
	}

	flags := events.GetFlags()
	inserts := event.ChangeOf(event.Type(events.GetType())) == event.Insert
	switch {
	case role.Has(stamp.Checked):
		flags &^= event.FlagNoForeignKeyChecks
	// The flag also turns cascades off, but an insert has none.
	case role.Has(stamp.Unchecked), role.Has(stamp.Unordered) && inserts:
		flags |= event.FlagNoForeignKeyChecks
	}
	// The flag promises that all cascades are in the log. A replica of MySQL 9.7 that sees it
	// follows only a part of the others. Without it, the replica leaves them all to InnoDB.
	if !inserts && flags&event.FlagNoForeignKeyChecks == 0 {
		flags &^= event.FlagSQLForeignKeys
	}
	if flags == events.GetFlags() {
		return events, nil
	}
	return &changev1.RowEvents{
		Database: events.Database, Table: events.Table, TableMap: events.TableMap, TableFlags: events.TableFlags,
		Type: events.Type, Flags: &flags, Bodies: events.Bodies,
	}, nil
}

// isCopyNow reports whether the present vschema makes events those of a further copy of a reference
// table. It decides for writers that leave no label, such as streams and stored code.
func (r *reader) isCopyNow(events *changev1.RowEvents) bool {
	doc := r.keyspace.Document(events.GetDatabase())
	if !doc.Sharded || doc.Tables[events.GetTable()].Type != vschema.TypeReference {
		return false
	}
	// The name also identifies the first shard after a reshard has removed it.
	keys, err := vindex.ParseShardName(r.Shard)
	return err == nil && len(keys.Start) > 0
}

// isLoggedCascade reports whether a foreign key has caused the current element. MySQL 9.6 and later
// log such rows without foreign key checks, and then the row that has caused them with checks. If
// the session had turned them off, no row of the statement has checks.
func (r *reader) isLoggedCascade(events *changev1.RowEvents) (bool, error) {
	const cascadeFlags = event.FlagSQLForeignKeys | event.FlagNoForeignKeyChecks
	if events.GetFlags()&cascadeFlags != cascadeFlags {
		return false, nil
	}
	cause, err := r.toCause.find(r.Rows, r.position, func(e *changev1.RowEvents) bool {
		return e.GetFlags()&event.FlagNoForeignKeyChecks == 0
	})
	return len(cause.GetBodies()) > 0 && cause.GetStamp() == events.GetStamp(), err
}

// cursor reads a branch forward. The zero value is before its start.
type cursor struct {
	next func() (*changev1.RowEvents, error, bool)
	stop func()
	// current is the element with the number position, from 1.
	current  *changev1.RowEvents
	position int
}

// find returns the first element from a position on that matches, or nil. All calls must have the
// same rows and matches, and from must not decrease.
func (c *cursor) find(rows Rows, from int, matches func(*changev1.RowEvents) bool) (*changev1.RowEvents, error) {
	if c.next == nil {
		c.next, c.stop = iter.Pull2(rows)
	}
	for c.position < from || !matches(c.current) {
		events, err, ok := c.next()
		if err != nil || !ok {
			return nil, err
		}
		c.current = events
		c.position++
	}
	return c.current, nil
}

func (c *cursor) close() {
	if c.stop != nil {
		c.stop()
	}
}
