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

// This file enforces unique keys across shards. A writer first writes its row and then probes the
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

// Limits of one probe.
const (
	uniqueBatchRows  = 500
	uniqueBatchBytes = 512 << 10
)

// checkUnique returns error 1062 if a row has the same value of one of the keys as a row on another
// shard, or a *ContendedError if that is undecided. It reads only the keys' columns of the rows.
func (r *run) checkUnique(ctx context.Context, t *vschema.Table, keys []plan.UniqueKey, rows []storedRow) error {
	for i := range keys {
		k := r.keySearch(t, &keys[i])
		for batch := range k.batches(rows) {
			err := r.onShards(t, func(_ int, sh exec.ShardRef) error {
				return k.check(ctx, sh, slices.DeleteFunc(slices.Clone(batch), func(row storedRow) bool {
					return row.shard == sh
				}))
			})
			if taken, ok := errors.AsType[*takenError](err); ok {
				return k.duplicate(ctx, taken.row)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// takenError identifies a row whose key value exists on another shard.
type takenError struct{ row storedRow }

func (*takenError) Error() string { return "the key value exists on another shard" }

// onShards calls f concurrently for the shards of t, and returns the error of the first in order.
func (r *run) onShards(t *vschema.Table, f func(int, exec.ShardRef) error) error {
	shards, err := r.s.Shards(t.Keyspace.Name)
	if err != nil {
		return err
	}
	errs := make([]error, len(shards))
	var g errgroup.Group
	g.SetLimit(exec.MaxParallel)
	for i := range shards {
		g.Go(func() error {
			errs[i] = f(i, exec.ShardRef{Keyspace: t.Keyspace.Name, Shard: shards[i].Name})
			return nil
		})
	}
	return cmp.Or(g.Wait(), cmp.Or(errs...))
}

// check probes one shard. Unless the shard has none of the values, it bisects the rows.
func (k *keySearch) check(ctx context.Context, sh exec.ShardRef, rows []storedRow) error {
	if len(rows) == 0 {
		return nil
	}
	found, err := k.peek(ctx, sh, rows, PeekSettled)
	locked := errors.Is(err, ErrLocked)
	if !found && !locked {
		return err
	}
	if locked && !k.pointLookup() { // a scan also meets the locks of other values
		if found, err = k.peek(ctx, sh, rows, PeekUncommitted); err == nil && !found {
			found, err = k.peek(ctx, sh, rows, PeekCommitted)
		}
		if !found && !errors.Is(err, ErrLocked) {
			return err
		}
	}
	if half := len(rows) / 2; half > 0 {
		if err := k.check(ctx, sh, rows[:half]); err != nil {
			return err
		}
		return k.check(ctx, sh, rows[half:])
	}
	if locked {
		found, err = k.settle(ctx, sh, rows)
	}
	switch {
	case errors.Is(err, ErrLocked):
		return &ContendedError{Key: k.table.String() + "." + k.Name, Pending: func(ctx context.Context) (bool, error) {
			err := k.check(ctx, sh, rows)
			_, taken := errors.AsType[*takenError](err)
			if _, pending := errors.AsType[*ContendedError](err); pending || taken {
				return pending, nil
			}
			return false, err
		}}
	case found:
		return &takenError{rows[0]}
	}
	return err
}

// settle reports whether a shard has a value that some transaction has locked. It returns ErrLocked
// if that depends on another transaction.
func (k *keySearch) settle(ctx context.Context, sh exec.ShardRef, row []storedRow) (bool, error) {
	for _, mode := range []PeekMode{PeekUncommitted, PeekCommitted} {
		found, err := k.peek(ctx, sh, row, mode)
		if err != nil && !errors.Is(err, ErrLocked) {
			return false, err
		}
		if !found {
			return k.peek(ctx, sh, row, PeekOwn)
		}
	}
	return true, nil // whether the holder commits or rolls back
}

// peek reports whether a shard has the key value of any of the rows.
func (k *keySearch) peek(ctx context.Context, sh exec.ShardRef, rows []storedRow, mode PeekMode) (bool, error) {
	where, err := k.condition(rows)
	if err != nil {
		return false, err
	}
	plain := !slices.ContainsFunc(k.Parts, func(p catalog.IndexPart) bool { return p.Column == "" })
	query := func(hint string) (bool, error) {
		return k.run.s.Peek(ctx, sh, fmt.Appendf(nil, "SELECT 1 FROM %s%s WHERE %s LIMIT 1",
			value.Ident(k.table.Name), hint, where), mode, plain && hint != "")
	}
	found, err := query(" FORCE INDEX (" + value.Ident(k.Name) + ")")
	if errno.Is(err, errno.NoSuchIndex) { // it is invisible, or the table has become a view
		return query("")
	}
	return found, err
}

func qualifiedName(t *vschema.Table) string {
	return value.Ident(t.Keyspace.Name) + "." + value.Ident(t.Name)
}
