package dml

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file enforces unique keys across shards. A writer first writes its row and then checks the
// other shards, so of two racing writers at least one sees the other. See docs/design/insert.md.

// PeekMode selects the version of the rows that Session.Peek reads.
type PeekMode uint8

// Modes of Session.Peek.
const (
	PeekUncommitted PeekMode = iota // the latest version, even if it is uncommitted
	PeekCommitted                   // the latest committed version
	PeekSettled                     // the latest version; ErrLocked if a transaction may change it
	PeekOwn                         // like PeekSettled, but the session's own locks are no obstacle
)

// ErrLocked is returned by Session.Peek.
var ErrLocked = errors.New("the row is locked")

// ContendedError means that the outcome of a write depends on another transaction that uses the
// same value of a unique key. The statement was undone. The caller should run it again.
type ContendedError struct {
	Key string // keyspace.table.key
	// Pending reports whether the other transaction is still undecided. It is nil if that
	// transaction has ended.
	Pending func(context.Context) (bool, error)
}

func (e *ContendedError) Error() string { return "another transaction is writing key " + e.Key }

// Limits of one query of a uniqueness check.
const (
	uniqueBatchRows  = 500
	uniqueBatchBytes = 512 << 10
)

// checkUnique returns error 1062 if a row has the same value of a key as a row on another shard, or
// a *ContendedError if that is undecided. It reads only the key's columns of the rows.
func (t *storedTable) checkUnique(ctx context.Context, key *plan.UniqueKey, rows []storedRow) error {
	search := t.keySearch(key)
	for batch := range search.batches(rows) {
		err := t.onShards(t.table, func(_ int, shard exec.ShardRef) error {
			// A row's own shard has enforced the key, and would now find the row itself.
			fromElsewhere := slices.DeleteFunc(slices.Clone(batch), func(row storedRow) bool {
				return row.shard == shard
			})
			return search.check(ctx, shard, fromElsewhere)
		})
		// The message needs a query, which must wait until the concurrent checks have ended.
		if taken, ok := errors.AsType[*takenError](err); ok {
			return search.duplicate(ctx, taken.row)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// takenError identifies a row whose key value exists on another shard.
type takenError struct{ row storedRow }

func (*takenError) Error() string { return "the key value exists on another shard" }

// onShards calls f concurrently for the shards of table. It returns the error of the first shard
// in key range order, so that the result does not depend on timing.
func (r *run) onShards(table *vschema.Table, f func(int, exec.ShardRef) error) error {
	shards, err := r.session.Shards(table.Keyspace.Name)
	if err != nil {
		return err
	}
	errs := make([]error, len(shards))
	var group errgroup.Group
	group.SetLimit(exec.MaxParallel)
	for i := range shards {
		group.Go(func() error {
			errs[i] = f(i, exec.ShardRef{Keyspace: table.Keyspace.Name, Shard: shards[i].Name})
			return nil
		})
	}
	_ = group.Wait() // the errors are in errs
	return cmp.Or(errs...)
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
	if !found && !locked {
		return err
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
		return &takenError{rows[0]}
	}
	return err
}

// contended returns the error for a row whose key value another transaction is writing.
func (k *keySearch) contended(shard exec.ShardRef, row []storedRow) error {
	pending := func(ctx context.Context) (bool, error) {
		err := k.check(ctx, shard, row)
		if _, contended := errors.AsType[*ContendedError](err); contended {
			return true, nil
		}
		// The other transaction has committed. The next attempt reports or resolves the duplicate.
		if _, taken := errors.AsType[*takenError](err); taken {
			return false, nil
		}
		return false, err
	}
	return &ContendedError{Key: k.table.String() + "." + k.Name, Pending: pending}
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
			return k.peek(ctx, shard, row, PeekOwn)
		}
	}
	// Both versions have the value, so it exists whether the lock's owner commits or rolls back.
	return true, nil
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
	return value.Ident(table.Keyspace.Name) + "." + value.Ident(table.Name)
}
