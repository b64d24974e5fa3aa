package topo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// BarriersOf returns the barriers in a vschema record, which may be nil.
func BarriersOf(rec *topov1.VSchema) (list vschema.Barriers) {
	for _, b := range rec.GetBarriers() {
		list = append(list, vschema.Barrier{
			Workflow: b.GetWorkflow(), Class: vschema.BarrierClass(b.GetClass()), Table: b.GetTable(),
		})
	}
	return list
}

func encodeBarriers(list vschema.Barriers) (records []*topov1.Barrier) {
	for _, b := range list {
		records = append(records, &topov1.Barrier{
			Workflow: &b.Workflow, Class: topov1.BarrierClass(b.Class).Enum(), Table: &b.Table,
		})
	}
	return records
}

// StoreBarriers adds barriers to a database if conds hold. It is the first half of
// gatewayfence.Fence.Raise, which workflows call instead. The errors include ErrNotFound.
func (t *Topo) StoreBarriers(ctx context.Context, database string, added vschema.Barriers, conds ...Cmp) error {
	return t.editBarriers(ctx, database, conds, func(list vschema.Barriers) vschema.Barriers {
		return list.With(added...)
	})
}

// LowerBarriers removes a workflow's barriers of a class from a database, if conds hold. It
// succeeds if there are none, or if the database is gone. It needs no fence, because a gateway that
// misses the change only goes on waiting.
func (t *Topo) LowerBarriers(
	ctx context.Context, database, workflow string, class vschema.BarrierClass, conds ...Cmp,
) error {
	err := t.editBarriers(ctx, database, conds, func(list vschema.Barriers) vschema.Barriers {
		return list.Without(workflow, class)
	})
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}

// LowerIfOrphaned lowers a barrier if its workflow is not open, and reports whether it has.
func (t *Topo) LowerIfOrphaned(ctx context.Context, database string, b vschema.Barrier) (bool, error) {
	if _, err := t.Get(ctx, openKey(b.Workflow)); !errors.Is(err, ErrNotFound) {
		return false, err
	}
	// A new workflow can take the ID at any moment, and would rely on the barrier that it finds.
	err := t.LowerBarriers(ctx, database, b.Workflow, b.Class, Cmp{Key: openKey(b.Workflow)})
	return err == nil, err
}

func (t *Topo) editBarriers(
	ctx context.Context, database string, conds []Cmp, edit func(vschema.Barriers) vschema.Barriers,
) error {
	for attempt := 1; ; attempt++ {
		d, err := t.Database(ctx, database)
		if err != nil {
			return err
		}
		next := edit(d.Barriers)
		if slices.Equal(next, d.Barriers) {
			return nil
		}
		change, _, err := d.Change(DatabaseEdit{Barriers: &next})
		if err != nil {
			return err
		}
		if err = t.Commit(ctx, change, Change{If: conds}); err == nil {
			return nil
		}
		if !errors.Is(err, ErrConflict) || attempt == maxRedefineAttempts {
			return fmt.Errorf("write the barriers of database %s: %w", database, err)
		}
	}
}
