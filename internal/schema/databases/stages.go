// Package databases creates and drops databases, for gateways and control nodes alike.
//
// A request is an operation in the database's record. The agents of the primaries check it, the
// requester decides, and the agents apply it. Each step is a compare-and-swap of the record, so
// operations on one name never overlap, and one that has been decided ends without its requester.
// See docs/design/databases.md.
package databases

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
)

// HeartbeatInterval is how often an agent reports that it is still working on an operation.
const HeartbeatInterval = 5 * time.Second

// maxConflicts limits the attempts to write a record. All shards of a spread database report at
// once, and each attempt fails only if another has succeeded.
const maxConflicts = 200

// Report records the outcome on a shard of the phase in which d was read, and moves the operation
// on if that was the last shard. It does nothing if the phase has ended.
func Report(ctx context.Context, t *topo.Topo, d *topo.Database, shard string, outcome dbstate.Outcome) error {
	op := d.Record.GetOperation()
	return update(ctx, t, d.Name, op.GetId(), func(d *topo.Database) error {
		now := d.Record.GetOperation()
		if now.GetPhase() != op.GetPhase() || now.GetAction() != op.GetAction() {
			return nil
		}
		shards, err := t.Shards(ctx, d.Keyspace)
		if err != nil {
			return err
		}
		next := dbstate.Reported(d, shards, shard, outcome)
		// A first database keeps its record, and must not pass its vschema on to its successor. A
		// restore to any earlier moment still needs the entries.
		var reset *string
		if next.GetState() == dbstate.Dropped && next.Operation == nil {
			reset = new(dbstate.EmptyVSchema(vschema.IsSharded(d.VSchema)))
		}
		return write(ctx, t, d, next, reset)
	})
}

// Cancel removes the operation of d unless it has been decided, or the record has changed since d
// was read. A requester that is still alive then starts again.
func Cancel(ctx context.Context, t *topo.Topo, d *topo.Database) error {
	if d.Record.GetOperation().GetPhase() == dbstate.Applying {
		return nil
	}
	if err := write(ctx, t, d, dbstate.Canceled(d.Record), nil); !errors.Is(err, topo.ErrConflict) {
		return err
	}
	return nil
}

// update reads a database and calls change, again after each conflict. It does nothing once the
// operation with the given ID has ended.
func update(ctx context.Context, t *topo.Topo, name string, id uint64, change func(*topo.Database) error) error {
	backoff := retry.Backoff{Min: 2 * time.Millisecond, Max: time.Second}
	for attempt := 1; ; attempt++ {
		d, err := read(ctx, t, name)
		if err != nil || d == nil || d.Record.GetOperation().GetId() != id {
			return err
		}
		err = change(d)
		if !errors.Is(err, topo.ErrConflict) || attempt == maxConflicts {
			return err
		}
		if err := retry.Sleep(ctx, backoff.Delay(attempt)); err != nil {
			return err
		}
	}
}

// read returns a database in any state, or nil.
func read(ctx context.Context, t *topo.Topo, name string) (*topo.Database, error) {
	d, err := t.Database(ctx, name)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil
	}
	return d, err
}

// write replaces d's record with next, or deletes it if that is nil. vschema may be nil.
// conds apply only to a replacement.
func write(
	ctx context.Context, t *topo.Topo, d *topo.Database, next *topov1.Database, vschema *string, conds ...topo.Cmp,
) error {
	if next == nil {
		return t.DeleteDatabase(ctx, d)
	}
	change, _, err := d.Change(topo.DatabaseEdit{Record: next, VSchema: vschema})
	if err != nil {
		return err
	}
	if err := t.Commit(ctx, change, topo.Change{If: conds}); err != nil {
		return fmt.Errorf("write database %s: %w", d.Name, err)
	}
	return nil
}
