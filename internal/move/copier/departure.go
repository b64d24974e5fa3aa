package copier

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

// A gateway moves a row to another shard in three steps of one transaction: it updates the row on
// its old shard, deletes it there without foreign key checks, and inserts it on the new shard. The
// old shard's binlog thus has two images with a sharding key of the new shard. No target may get
// them. Either no target has their key range, or the delete would remove the row that the stream of
// the new shard has written. See "Moving a row" in docs/design/writes.md.

// routeChange returns the targets of the two images of the current row of an event.
func (r *Router) routeChange(t Table, rows *event.Rows) (from, to int, err error) {
	before, after := rows.Before(), rows.After()
	sharesTargets := t.Owner != nil
	switch {
	case before == nil:
		to, err = r.routeRow(t, after)
		return noTarget, to, err
	case after == nil:
		// If the source's sharding key cannot be decoded, a move stops the stream at its update.
		mayBeMove := sharesTargets && rows.NoForeignKeyChecks && t.Owner.Placement.CheckStreamable() == nil
		from, err = r.routeOrDepart(t, before, mayBeMove)
		return from, noTarget, err
	}
	mayChangeSource := sharesTargets && !t.Owner.Placement.SameShardingKey(before, after)
	to, err = r.routeOrDepart(t, after, mayChangeSource)
	// An update that keeps the sharding key needs no second evaluation of the vindex.
	keepsTarget := t.Placement == nil || t.Placement.SameShardingKey(before, after)
	if err != nil || keepsTarget && !mayChangeSource {
		return to, to, err
	}
	from, err = r.routeOrDepart(t, before, mayChangeSource)
	return from, to, err
}

// routeOrDepart is like routeRow, but returns departing for a row that belongs to no target. With
// checksOwner, it also does for a row that belongs to another source.
func (r *Router) routeOrDepart(t Table, row *event.Row, checksOwner bool) (int, error) {
	if checksOwner {
		id, ok, err := t.Owner.Placement.KeyspaceIDFromEvent(row, r.buffer[:])
		if err != nil || ok && !t.Owner.Range.Contains(id) {
			return departing, err
		}
	}
	target, err := r.routeRow(t, row)
	if errors.Is(err, ErrUnroutable) {
		return departing, nil
	}
	return target, err
}

// checkDepartures returns ErrUnroutable if a transaction ends without having deleted a departing
// row. That row stays on the source, and the targets would lack it. changes is the next part of the
// transaction, and more is false for its last part.
func (c *copier) checkDepartures(changes []Change, more bool) error {
	for i := range changes {
		table := changes[i].Table
		if changes[i].To == departing {
			if c.departures == nil {
				c.departures = map[int]int{}
			}
			c.departures[table]++
		}
		switch {
		case changes[i].From != departing:
		case c.departures[table] > 0:
			c.departures[table]--
		// The binlog lacks the update of a child that follows its parent. The stream's own cascade
		// removes such a child from its target, but only if it has a key.
		case c.Cascades.changes(c.Tables[table].ID()) && c.Tables[table].HasKey():
		case c.Cascades.changes(c.Tables[table].ID()) && c.Recovery != nil:
			return suspend("it has no key, and a row has followed its parent to another shard", c.Tables[table])
		default:
			return fmt.Errorf("table %s: %w", c.Tables[table], ErrUnroutable)
		}
	}
	for table, count := range c.departures {
		if count > 0 && !more {
			return fmt.Errorf("table %s: a row was left on the wrong shard: %w", c.Tables[table], ErrUnroutable)
		}
	}
	return nil
}

// hasDeparture reports whether checkDepartures may suspend a table at a transaction.
func hasDeparture(t tailer.Txn[[]Change]) bool {
	return slices.ContainsFunc(t.Rows, func(c Change) bool { return c.From == departing })
}
