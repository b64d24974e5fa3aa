package dml

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file enforces unique keys across shards. A writer first writes its row and then checks the
// other shards, so of two racing writers at least one sees the other. A global index narrows the
// check to the shards that its entries name. See docs/design/insert.md.

// PeekMode selects the version of the rows that Session.Peek reads.
type PeekMode uint8

// Modes of Session.Peek.
const (
	PeekUncommitted PeekMode = iota // the latest version, even if it is uncommitted
	PeekCommitted                   // the latest committed version
	PeekSettled                     // the latest version; ErrLocked if a transaction may change it
	PeekOwn                         // like PeekSettled, but the session's own locks are no obstacle
	// PeekAwait and PeekAwaitOwn are like the last two, but first wait for other transactions' row
	// locks, for up to the session's innodb_lock_wait_timeout. They cannot run concurrently.
	PeekAwait
	PeekAwaitOwn
)

// ErrLocked is returned by Session.Peek.
var ErrLocked = errors.New("the row is locked")

// ContendedError means that the outcome of a write depends on another transaction that uses the
// same value of a unique key, or has locked a parent. The statement was undone. The caller should
// run it again.
type ContendedError struct {
	Key string // database.table.key
	// Await waits until the other transaction has ended, or returns ErrLocked. It is nil if there
	// is nothing to wait for.
	Await func(context.Context) error
	// Regenerate is true if the statement has generated a value that another row has. The next
	// attempt must generate other values.
	Regenerate bool
}

func (e *ContendedError) Error() string { return "another transaction is writing key " + e.Key }

// Limits of one query of a uniqueness check.
const (
	uniqueBatchRows  = 500
	uniqueBatchBytes = 512 << 10
)

// checkUnique is checkShards for rows that have not been written, and so claim no entries. It
// modifies rows.
func (t *storedTable) checkUnique(ctx context.Context, key *plan.UniqueKey, rows []storedRow) error {
	search := t.keySearch(key)
	if err := t.consultIndex(ctx, search, rows); err != nil {
		return err
	}
	return t.checkShards(ctx, search, rows)
}

// checkShards returns error 1062 if a row has the same value of a key as a row on another shard, or
// a *ContendedError if that is undecided. It reads only the key's columns of the rows.
func (t *storedTable) checkShards(ctx context.Context, search *keySearch, rows []storedRow) error {
	for batch := range search.batches(rows) {
		err := t.onPossibleShards(search, batch, func(_ int, shard exec.ShardRef, rows []storedRow) error {
			// A row's own shard has enforced the key, and would now find the row itself.
			fromElsewhere := slices.DeleteFunc(slices.Clone(rows), func(row storedRow) bool {
				return row.shard == shard
			})
			return search.check(ctx, shard, fromElsewhere)
		})
		// The message needs a query, which must wait until the concurrent checks have ended.
		if taken, ok := errors.AsType[*takenError](err); ok {
			return search.reportTaken(ctx, taken)
		}
		if err != nil {
			return err
		}
	}
	return t.releaseOrphans(ctx, search)
}

// onPossibleShards is like onShards, but calls f only for the shards on which one of the rows can
// have a duplicate, and passes those rows. f must not modify them.
func (t *storedTable) onPossibleShards(
	search *keySearch, rows []storedRow, f func(int, exec.ShardRef, []storedRow) error,
) error {
	byShard := make([][]storedRow, len(t.shards))
	switch {
	case search.Scope == plan.LocalKey:
		for _, row := range rows {
			at := t.positionOf(row.shard)
			byShard[at] = append(byShard[at], row)
		}
	case search.entries != nil:
		for _, row := range rows {
			for _, at := range search.entries.Shards(row.indexed.Hash) {
				byShard[at] = append(byShard[at], row)
			}
		}
	default:
		for at := range byShard {
			byShard[at] = rows
		}
	}
	var possible []int
	for at := range byShard {
		if len(byShard[at]) > 0 {
			possible = append(possible, at)
		}
	}
	return inParallel(len(possible), func(i int) error {
		at := possible[i]
		return f(at, exec.ShardRef{Database: t.table.Database.Name, Shard: t.shards[at].Name}, byShard[at])
	})
}

// takenError identifies a row whose key value exists on another shard.
type takenError struct {
	row   storedRow
	shard exec.ShardRef // the other shard
}

func (*takenError) Error() string { return "the key value exists on another shard" }

// reportTaken returns error 1062 for a row, and has the session lock the row that has the value.
func (k *keySearch) reportTaken(ctx context.Context, taken *takenError) error {
	where, err := k.condition([]storedRow{taken.row})
	if err != nil {
		return err
	}
	// A scan would also lock the rows that have other values.
	if k.pointLookup() {
		lock := fmt.Appendf(nil, "SELECT 1 FROM %s WHERE %s LIMIT 1 LOCK IN SHARE MODE", value.Ident(k.table.Name),
			where)
		k.session.NoteDuplicate(taken.shard, lock)
	}
	return k.duplicate(ctx, taken.row)
}

// onShards calls f concurrently for the shards of table. It returns the error of the first shard
// in key range order, so that the result does not depend on timing.
func (r *run) onShards(table *vschema.Table, f func(exec.ShardRef) error) error {
	shards, err := r.session.Shards(table.Database.Name)
	if err != nil {
		return err
	}
	return inParallel(len(shards), func(i int) error {
		return f(exec.ShardRef{Database: table.Database.Name, Shard: shards[i].Name})
	})
}

// inParallel calls f concurrently for the numbers below n, and returns the error of the lowest.
func inParallel(n int, f func(int) error) error {
	if n == 1 { // the usual case needs no goroutine
		return f(0)
	}
	return fanout.All(exec.MaxParallel, make([]struct{}, n), func(i int, _ struct{}) error { return f(i) })
}

// check returns nil if a shard has none of the rows' key values. For the first row whose value it
// has, or may have, check returns a *takenError or a *ContendedError.
func (k *keySearch) check(ctx context.Context, shard exec.ShardRef, rows []storedRow) error {
	if len(rows) == 0 {
		return nil
	}
	// In the common case, this one query shows that no value exists or is being written.
	found, err := k.peek(ctx, shard, rows, PeekSettled)
	locked := errors.Is(err, ErrLocked)
	if err != nil && !locked {
		return err
	}
	if !found && !locked {
		k.noteAbsence(shard, rows)
		return nil
	}
	// A scan also meets the locks of other values. They do not matter if the values are in neither
	// the latest nor the committed version of the table.
	if locked && !k.pointLookup() {
		found, err = k.peek(ctx, shard, rows, PeekUncommitted)
		if err == nil && !found {
			found, err = k.peek(ctx, shard, rows, PeekCommitted)
		}
		if !found && !errors.Is(err, ErrLocked) {
			return err
		}
	}
	// The answer does not say which row it concerns, and only a server can compare the values under
	// their collation. Bisection finds the first.
	if half := len(rows) / 2; half > 0 {
		if err := k.check(ctx, shard, rows[:half]); err != nil {
			return err
		}
		return k.check(ctx, shard, rows[half:])
	}
	if locked {
		found, err = k.settle(ctx, shard, rows)
	}
	switch {
	case errors.Is(err, ErrLocked):
		return k.contended(shard, rows)
	case found:
		return &takenError{row: rows[0], shard: shard}
	}
	return err
}

func (k *keySearch) noteAbsence(shard exec.ShardRef, rows []storedRow) {
	if k.entries == nil { // there is nothing to release
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.absences = append(k.absences, absence{shard, rows})
}

// contended returns the error for a row whose key value another transaction is writing.
func (k *keySearch) contended(shard exec.ShardRef, row []storedRow) error {
	// Inside the transaction, a read of a missing value locks the gap. Two writers that have both
	// given way could then block each other's next attempt. But a scan must run there, because it
	// also meets the session's own locks on other values.
	mode := PeekAwait
	if !k.pointLookup() {
		mode = PeekAwaitOwn
	}
	await := func(ctx context.Context) error {
		_, err := k.peek(ctx, shard, row, mode) // the next attempt reports or resolves a duplicate
		return err
	}
	return &ContendedError{Key: k.table.String() + "." + k.Name, Await: await}
}

// settle reports whether a shard has a value that some transaction has locked. It returns ErrLocked
// if that depends on another transaction.
func (k *keySearch) settle(ctx context.Context, shard exec.ShardRef, row []storedRow) (bool, error) {
	for _, mode := range []PeekMode{PeekUncommitted, PeekCommitted} {
		found, err := k.peek(ctx, shard, row, mode)
		if err != nil && !errors.Is(err, ErrLocked) {
			return false, err
		}
		// A transaction is inserting or deleting the value. If it is the session's own, the answer
		// is certain, and a read inside it succeeds.
		if !found {
			return k.peekOwn(ctx, shard, row)
		}
	}
	// Both versions have the value, so it exists whether the lock's owner commits or rolls back.
	return true, nil
}

// peekOwn is settle for a value that only one of the two versions has.
func (k *keySearch) peekOwn(ctx context.Context, shard exec.ShardRef, row []storedRow) (bool, error) {
	found, err := k.peek(ctx, shard, row, PeekOwn)
	if found || err != nil {
		return found, err
	}
	return false, k.session.NoteVacated(shard)
}

// peek reports whether a shard has the key value of any of the rows.
func (k *keySearch) peek(ctx context.Context, shard exec.ShardRef, rows []storedRow, mode PeekMode) (bool, error) {
	where, err := k.condition(rows)
	if err != nil {
		return false, err
	}
	query := func(hint string) []byte {
		return fmt.Appendf(nil, "SELECT 1 FROM %s%s WHERE %s LIMIT 1", value.Ident(k.table.Name), hint, where)
	}
	// A user who may insert need not have SELECT, so the query runs with more privileges if that is
	// safe. The index hint makes it fail on a view, but a functional key part is a user's code.
	trusted := !slices.ContainsFunc(k.Parts, func(part catalog.IndexPart) bool { return part.Column == "" })
	found, err := k.session.Peek(ctx, shard, query(" FORCE INDEX ("+value.Ident(k.Name)+")"), mode, trusted)
	if errno.Is(err, errno.NoSuchIndex) { // it is invisible, or the table has become a view
		return k.session.Peek(ctx, shard, query(""), mode, false)
	}
	return found, err
}

func qualifiedName(table *vschema.Table) string {
	return value.Ident(table.Database.Name) + "." + value.Ident(table.Name)
}
