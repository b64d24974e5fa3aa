package topo

import (
	"context"
	"errors"
)

// LastPlacementKey holds a value that changes whenever a table gets another placement, or its
// foreign keys are converted for that. Snapshots of the topology can miss all other traces of it.
const LastPlacementKey = "last_placement"

// PreventCutover reports whether the cutover of a change of placement has been decided. If not, no
// attempt that has read the workflow's movement before this call can still decide it, because the
// decision is conditional on that revision.
func (t *Topo) PreventCutover(ctx context.Context, workflow string) (decided bool, _ error) {
	err := retryOnConflict(ctx, "the movement record of "+workflow, func() error {
		// The decision writes both records, so the write below fails if it follows these reads.
		m, revision, err := t.Movement(ctx, workflow)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
		change, _, err := t.SchemaChange(ctx, workflow)
		if err != nil {
			return err
		}
		decided = change.GetDecided()
		if decided || m == nil {
			return nil
		}
		_, err = t.PutMovement(ctx, m, revision)
		return err
	})
	return decided, err
}
