package autoinc

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file has the operations of DDL and of agents.

// ErrNoCounter means that a table's counter has not been created.
var ErrNoCounter = errors.New("the table has no counter yet")

// Reset makes the counter start again from the AUTO_INCREMENT values of the shards, after DDL has
// changed the table on all of them. It creates or removes the counter as the table requires, and
// sets t.Column and t.Max. A counter that is in use is only raised, because its latest values may
// not have reached the shards yet.
func (t *Table) Reset(ctx context.Context) error {
	before, err := t.read(ctx)
	if err != nil {
		return err
	}
	shards := t.Servers.Shards() // there is one, because read has succeeded
	if err := t.Describe(ctx, shards[0]); err != nil {
		return err
	}
	switch {
	case t.Column == "" && !before.exists:
		return nil
	case t.Column == "":
		return t.remove(ctx, before.record)
	case !before.exists:
		// Now all shards are up. The first insert then needs only the counter's.
		return t.Create(ctx)
	case before.record.mark == 0:
		// The pauses below protect a counter that falls, which this one cannot.
		highest, err := t.highest(ctx, shards)
		if err != nil {
			return err
		}
		return t.raise(ctx, highest)
	}

	// Statements that have waited for the DDL store their values during this pause.
	if err := retry.Sleep(ctx, floorWait); err != nil {
		return err
	}
	highest, err := t.highest(ctx, shards)
	if err != nil {
		return err
	}
	idle, err := t.stopIfIdle(ctx, before)
	if err != nil {
		return err
	}
	replaced := false
	if idle {
		replaced, err = t.swap(ctx, before.record, newRecord(highest))
		if err != nil {
			return err
		}
	}
	if !replaced {
		return t.raise(ctx, highest)
	}
	// Until their floors expire, gateways would not pass on an explicit value below the old one.
	return retry.Sleep(ctx, floorWait)
}

// stopIfIdle reports whether the counter is still as it was before. If so, no gateway can generate
// a value without changing the record.
func (t *Table) stopIfIdle(ctx context.Context, before state) (bool, error) {
	unchanged := func(s state) bool { return s.record == before.record && s.last() == before.last() }
	// Looking first spares a counter in use the gap that the next call would leave.
	s, err := t.read(ctx)
	if err != nil || !unchanged(s) {
		return false, err
	}
	if !s.owned() {
		return true, nil
	}
	// Use up the values below the mark. It is above t.Max if the DDL has narrowed the column.
	wide := *t
	wide.Max = before.record.mark
	s, err = wide.call(ctx, Request{Above: before.record.mark}, record{})
	return s.applied && unchanged(s), err
}

// remove deletes the record if it is still r.
func (t *Table) remove(ctx context.Context, r record) error {
	_, err := t.exec(ctx, "DELETE FROM "+View+" WHERE name = "+t.nameSQL()+" AND value = "+value.String(r.String()))
	if err != nil {
		return err
	}
	// A call that finds no record deletes the cache row.
	if _, err := t.read(ctx); err != nil {
		return err
	}
	if r.mark == 0 { // no floor is above the mark
		return nil
	}
	// The gateways' floors must not apply to a new table with the same name.
	return retry.Sleep(ctx, floorWait)
}

// raise makes the counter continue above n. Unlike reserve, it does not claim a counter that has no
// owner, so the first gateway to use it still compares it with all shards.
func (t *Table) raise(ctx context.Context, n uint64) error {
	for range maxAttempts {
		s, err := t.read(ctx)
		switch {
		case err != nil:
			return err
		case !s.exists:
			return ErrNoCounter
		case n <= s.last():
			return nil
		case s.owned():
			_, err := t.reserve(ctx, Request{Above: n})
			return err
		}
		if swapped, err := t.swap(ctx, s.record, s.record.released(n)); swapped || err != nil {
			return err
		}
	}
	return errContended
}

// Last returns the highest value that may have been used, without changing the counter. If that has
// yet to be created, it reads the given shards instead.
func (t *Table) Last(ctx context.Context, shards []string) (uint64, error) {
	if s, err := t.read(ctx); err != nil || s.exists {
		return s.last(), err
	}
	return t.highest(ctx, shards)
}

// Follow makes the counter continue above the values on one shard. It returns ErrNoCounter if there
// is none.
func (t *Table) Follow(ctx context.Context, shard string) error {
	// The counter is read first. A value that was read before a TRUNCATE is then compared with the
	// counter from before the reset, and does not undo it.
	s, err := t.read(ctx)
	if err != nil {
		return err
	}
	if !s.exists {
		return ErrNoCounter
	}
	highest, err := t.highest(ctx, []string{shard})
	if err != nil || highest <= s.last() {
		return err
	}
	return t.raise(ctx, highest)
}

// Release makes the next gateway that generates a value compare the counter with all shards first.
// It leaves a gap.
func (t *Table) Release(ctx context.Context) error {
	s, err := t.read(ctx)
	if err != nil || !s.owned() {
		return err
	}
	swapped, err := t.swap(ctx, s.record, s.record.released(0))
	if err == nil && !swapped {
		return errContended
	}
	return err
}
