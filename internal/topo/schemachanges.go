package topo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// SchemaChangesRange is the prefix of the records of online schema changes.
const SchemaChangesRange = "schemachanges/"

// SchemaChange returns a workflow's schema change record and its revision, or ErrNotFound.
func (t *Topo) SchemaChange(ctx context.Context, workflow string) (*migrationv1.SchemaChange, int64, error) {
	rec := new(migrationv1.SchemaChange)
	rev, err := t.read(ctx, "the schema change record of "+workflow, SchemaChangesRange+workflow, rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// SchemaChanges returns all schema change records, sorted by workflow ID.
func (t *Topo) SchemaChanges(ctx context.Context) ([]*migrationv1.SchemaChange, error) {
	kvs, _, err := t.List(ctx, SchemaChangesRange)
	if err != nil {
		return nil, fmt.Errorf("list schema change records: %w", err)
	}
	return decodeAll[migrationv1.SchemaChange](kvs, nil)
}

// CreateSchemaChange is like CreateMovement.
func (t *Topo) CreateSchemaChange(ctx context.Context, rec *migrationv1.SchemaChange, conds ...Cmp) error {
	op, err := encode(SchemaChangesRange+rec.GetWorkflow(), rec)
	if err == nil {
		_, err = t.Txn(ctx, append([]Cmp{{Key: op.Key}}, conds...), []Op{op})
	}
	if err != nil {
		return fmt.Errorf("create the schema change record of %s: %w", rec.GetWorkflow(), err)
	}
	return nil
}

// UpdateSchemaChange applies fn to a record and writes it, retrying on conflict. Nothing is written
// if fn returns an error.
func (t *Topo) UpdateSchemaChange(
	ctx context.Context, workflow string, fn func(*migrationv1.SchemaChange) error, conds ...Cmp,
) error {
	return t.UpdateSchemaChangeWith(ctx, workflow, fn, Change{If: conds})
}

// UpdateSchemaChangeWith is like UpdateSchemaChange, and makes another change in the same
// transaction.
func (t *Topo) UpdateSchemaChangeWith(
	ctx context.Context, workflow string, fn func(*migrationv1.SchemaChange) error, also Change,
) error {
	return retryOnConflict(ctx, "the schema change record of "+workflow, func() error {
		rec, rev, err := t.SchemaChange(ctx, workflow)
		if err != nil {
			return err
		}
		if err := fn(rec); err != nil {
			return err
		}
		op, err := encode(SchemaChangesRange+workflow, rec)
		if err == nil {
			err = t.Commit(ctx, Change{If: []Cmp{{Key: op.Key, Revision: rev}}, Do: []Op{op}}, also)
		}
		return err
	})
}

// VSchemaEdit replaces the vschema of a database. Before and After are JSON.
type VSchemaEdit struct {
	Database, Before, After string
	// Raises has the barriers to add in the same write. They hold only after a fence.
	Raises vschema.Barriers
}

// VSchemaChange returns the Change that makes the edits. The error is ErrConflict if a vschema is
// no longer the one that was edited.
func (t *Topo) VSchemaChange(ctx context.Context, edits []VSchemaEdit) (all Change, _ error) {
	for _, edit := range edits {
		d, err := t.Database(ctx, edit.Database)
		if err != nil {
			return Change{}, err
		}
		if d.VSchema != edit.Before {
			return Change{}, fmt.Errorf("edit the vschema of %s: %w", edit.Database, ErrConflict)
		}
		change, _, err := d.Change(DatabaseEdit{VSchema: &edit.After, Barriers: new(d.Barriers.With(edit.Raises...))})
		if err != nil {
			return Change{}, err
		}
		all = Combine(all, change)
	}
	return all, nil
}

// DeleteSchemaChange deletes a record if it exists.
func (t *Topo) DeleteSchemaChange(ctx context.Context, workflow string, conds ...Cmp) error {
	_, err := t.Txn(ctx, conds, []Op{{Key: SchemaChangesRange + workflow, Delete: true}})
	if err != nil && !errors.Is(err, ErrNotFound) {
		return fmt.Errorf("delete the schema change record of %s: %w", workflow, err)
	}
	return nil
}

// WatchSchemaChanges sends all records, initially and after each change until ctx ends.
func (t *Topo) WatchSchemaChanges(ctx context.Context) <-chan []*migrationv1.SchemaChange {
	records := newDecoder[migrationv1.SchemaChange](t.log)
	return views(ctx, t.watchPrefix(ctx, SchemaChangesRange), func(s snapshot) ([]*migrationv1.SchemaChange, bool) {
		var out []*migrationv1.SchemaChange
		for _, key := range slices.Sorted(maps.Keys(s.kvs)) {
			if rec := records.get(s.kvs[key]); rec != nil {
				out = append(out, rec)
			}
		}
		records.prune(s.kvs)
		return out, true
	})
}
