package topo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
)

// Movement returns a workflow's data movement record and its revision, or ErrNotFound.
func (t *Topo) Movement(ctx context.Context, workflow string) (*reshardv1.Movement, int64, error) {
	rec := new(reshardv1.Movement)
	rev, err := t.read(ctx, "workflow "+workflow+"'s movement record", movementKey(workflow), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// Movements returns all data movement records, sorted by workflow ID.
func (t *Topo) Movements(ctx context.Context) ([]*reshardv1.Movement, error) {
	kvs, _, err := t.List(ctx, movementsPrefix)
	if err != nil {
		return nil, fmt.Errorf("list movement records: %w", err)
	}
	return decodeAll[reshardv1.Movement](kvs, nil)
}

// MovementChange returns a Change that writes a movement record if it is still at revision rev. A
// rev of 0 creates it.
func MovementChange(rec *reshardv1.Movement, rev int64) (Change, error) {
	if err := ValidateWorkflowID(rec.GetWorkflow()); err != nil {
		return Change{}, err
	}
	key := movementKey(rec.GetWorkflow())
	op, err := encode(key, rec)
	if err != nil {
		return Change{}, err
	}
	return Change{If: []Cmp{{Key: key, Revision: rev}}, Do: []Op{op}}, nil
}

// PutMovement writes a movement record if it is still at revision rev and conds hold. A rev of 0
// creates it.
func (t *Topo) PutMovement(ctx context.Context, rec *reshardv1.Movement, rev int64, conds ...Cmp) (int64, error) {
	change, err := MovementChange(rec, rev)
	if err != nil {
		return 0, err
	}
	newRev, err := t.Txn(ctx, append(change.If, conds...), change.Do)
	if err != nil {
		return 0, fmt.Errorf("write movement record of %s: %w", rec.GetWorkflow(), err)
	}
	return newRev, nil
}

// CreateMovement creates a movement record. It returns ErrConflict if that exists, or if one of
// conds fails.
func (t *Topo) CreateMovement(ctx context.Context, rec *reshardv1.Movement, conds ...Cmp) error {
	_, err := t.PutMovement(ctx, rec, 0, conds...)
	return err
}

// UpdateMovement applies fn to a movement record and writes it, retrying on conflict. Nothing is
// written if fn returns false or an error.
func (t *Topo) UpdateMovement(
	ctx context.Context, workflow string, fn func(*reshardv1.Movement) (bool, error), conds ...Cmp,
) error {
	return retryOnConflict(ctx, "workflow "+workflow+"'s movement record", func() error {
		rec, rev, err := t.Movement(ctx, workflow)
		if err != nil {
			return err
		}
		if changed, err := fn(rec); err != nil || !changed {
			return err
		}
		_, err = t.PutMovement(ctx, rec, rev, conds...)
		return err
	})
}

// DeleteMovement deletes a movement record if it is still at revision rev.
func (t *Topo) DeleteMovement(ctx context.Context, workflow string, rev int64, conds ...Cmp) error {
	key := movementKey(workflow)
	if _, err := t.Txn(ctx, append([]Cmp{{Key: key, Revision: rev}}, conds...),
		[]Op{{Key: key, Delete: true}}); err != nil && !errors.Is(err, ErrNotFound) {
		return fmt.Errorf("delete movement record of %s: %w", workflow, err)
	}
	return nil
}

// RemovePendingCleanup removes a shard's pending cleanup from a movement record. It deletes the
// record if none remains.
func (t *Topo) RemovePendingCleanup(ctx context.Context, workflow, keyspace, shard string) error {
	return retryOnConflict(ctx, "workflow "+workflow+"'s pending cleanups", func() error {
		rec, rev, err := t.Movement(ctx, workflow)
		if errors.Is(err, ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		matches := func(d *reshardv1.PendingCleanup) bool {
			return d.GetKeyspace() == keyspace && d.GetShard() == shard
		}
		if !slices.ContainsFunc(rec.PendingCleanups, matches) {
			return nil // already removed; the record may now belong to a new workflow of the same name
		}
		rec.PendingCleanups = slices.DeleteFunc(rec.PendingCleanups, matches)
		if len(rec.PendingCleanups) == 0 {
			return t.DeleteMovement(ctx, workflow, rev)
		}
		_, err = t.PutMovement(ctx, rec, rev)
		return err
	})
}

// RemovePendingCleanups removes a shard's pending cleanups from all movement records. Use it when
// no tablet remains to perform them.
func (t *Topo) RemovePendingCleanups(ctx context.Context, keyspace, shard string) error {
	all, err := t.Movements(ctx)
	for _, m := range all {
		if slices.ContainsFunc(m.GetPendingCleanups(), func(d *reshardv1.PendingCleanup) bool {
			return d.GetKeyspace() == keyspace && d.GetShard() == shard
		}) {
			err = errors.Join(err, t.RemovePendingCleanup(ctx, m.GetWorkflow(), keyspace, shard))
		}
	}
	return err
}

// WatchMovements sends all movement records, sorted by workflow ID, initially and after each change
// until ctx ends.
func (t *Topo) WatchMovements(ctx context.Context) <-chan []*reshardv1.Movement {
	records := newDecoder[reshardv1.Movement](t.log)
	return views(ctx, t.watchPrefix(ctx, movementsPrefix), func(s snapshot) ([]*reshardv1.Movement, bool) {
		out := make([]*reshardv1.Movement, 0, len(s.kvs))
		for _, key := range slices.Sorted(maps.Keys(s.kvs)) {
			if rec := records.get(s.kvs[key]); rec != nil {
				out = append(out, rec)
			}
		}
		records.prune(s.kvs)
		return out, true
	})
}
