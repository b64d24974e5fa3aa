package gatewayfence

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"reflect"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// BarrierTimeout is how long a statement waits at a barrier. It allows for a takeover by
	// another control node or for a failover, and for the fence of a gateway that is paused.
	BarrierTimeout = time.Minute
	// orphanInterval is how often LowerOrphans looks for the owners of the barriers.
	orphanInterval = 2 * time.Second
)

// Raise stores a barrier in some databases if conds hold, and runs its fence. It returns when no
// gateway runs a statement that the barrier would hold. It can be repeated. The caller must call
// topo.Topo.LowerBarriers even after an error.
func (f Fence) Raise(ctx context.Context, b vschema.Barrier, databases []string, conds ...topo.Cmp) error {
	var changes []Change
	for _, database := range databases {
		if err := f.Topo.StoreBarriers(ctx, database, vschema.Barriers{b}, conds...); err != nil {
			return err
		}
		changes = append(changes, Raised(database, b))
	}
	return f.Require(ctx, changes...)
}

// Raised returns the fence that must follow barriers which the caller has stored in one transaction
// with other records.
func Raised(database string, barriers ...vschema.Barrier) Change {
	c := Change{Database: database}
	for _, b := range barriers {
		if b.Class == vschema.DDLBarrier {
			c.DDL = true
		} else {
			c.Tables = append(c.Tables, b.Table)
		}
	}
	return c
}

// CheckEntries returns errcode.HeldByWorkflow if a new vschema changes the entry of a table that
// has the barrier of an open workflow. stored is the present record, and may be nil.
func CheckEntries(
	ctx context.Context, t *topo.Topo, database string, stored *topov1.VSchema, next *vschema.Document,
) error {
	current, err := vschema.Parse(stored.GetJson())
	if err != nil {
		return nil // a damaged document must be replaceable
	}
	for _, b := range topo.BarriersOf(stored) {
		if reflect.DeepEqual(current.Tables[b.Table], next.Tables[b.Table]) {
			continue
		}
		if _, _, err := t.Workflow(ctx, b.Workflow); !errors.Is(err, topo.ErrNotFound) {
			return cmp.Or(err, b.Err(database))
		}
	}
	return nil
}

// LowerOrphans lowers each vschema.DDLBarrier whose workflow is gone, as after a loss of the
// topology, until ctx is done, and likewise the barriers of batched statements. It leaves any other
// to an operator, because the table's rows may not match its vschema entry.
func LowerOrphans(ctx context.Context, t *topo.Topo, log *slog.Logger) {
	updates := t.WatchVSchemas(ctx)
	tick := time.NewTicker(orphanInterval)
	defer tick.Stop()
	var inputs map[string]vschema.Input
	for isWatching := true; isWatching; {
		select {
		case inputs, isWatching = <-updates:
			continue
		case <-tick.C:
		}
		for database, in := range inputs {
			for _, b := range in.Barriers {
				if b.Class != vschema.DDLBarrier && !b.Class.GuardsScan() {
					continue
				}
				limited, cancel := context.WithTimeout(ctx, serverTimeout)
				if lowered, _ := t.LowerIfOrphaned(limited, database, b); lowered { // the next tick tries again
					log.Warn("lowered a barrier whose workflow is gone", "database", database, "workflow", b.Workflow)
				}
				cancel()
			}
		}
	}
}
