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
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The actions and phases of an operation.
const (
	ActionCreate       = topov1.DatabaseAction_DATABASE_ACTION_CREATE
	ActionDrop         = topov1.DatabaseAction_DATABASE_ACTION_DROP
	ActionAdopt        = topov1.DatabaseAction_DATABASE_ACTION_ADOPT
	ActionAddShards    = topov1.DatabaseAction_DATABASE_ACTION_ADD_SHARDS
	ActionRemoveShards = topov1.DatabaseAction_DATABASE_ACTION_REMOVE_SHARDS

	Checking = topov1.DatabasePhase_DATABASE_PHASE_CHECKING
	Checked  = topov1.DatabasePhase_DATABASE_PHASE_CHECKED
	Applying = topov1.DatabasePhase_DATABASE_PHASE_APPLYING
)

const (
	creating = topov1.DatabaseState_DATABASE_STATE_CREATING
	serving  = topov1.DatabaseState_DATABASE_STATE_SERVING
	dropping = topov1.DatabaseState_DATABASE_STATE_DROPPING
	dropped  = topov1.DatabaseState_DATABASE_STATE_DROPPED
)

// HeartbeatInterval is how often an agent reports that it is still working on an operation.
const HeartbeatInterval = 5 * time.Second

// maxConflicts limits the attempts to write a record. All shards of a spread database report at
// once, and each attempt fails only if another has succeeded.
const maxConflicts = 200

// The following functions return a copy of a record with an operation, at its next stage. nil means
// that the record is deleted.

func checked(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	next.Operation.Phase = Checked.Enum()
	return next
}

func canceled(rec *topov1.Database) *topov1.Database {
	if rec.GetState() == creating {
		return nil
	}
	next := proto.CloneOf(rec)
	next.Operation = nil
	return next
}

func decided(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	op := next.Operation
	op.Phase = Applying.Enum()
	reportOf(next).Done = nil
	switch op.GetAction() {
	case ActionDrop:
		next.State = dropping.Enum()
	case ActionAddShards:
		next.ExtraShards = append(next.ExtraShards, op.GetShards()...)
	}
	return next
}

// isRevertible reports whether a failure on a server undoes the operation. The check has shown that
// whatever has the database's name there was created by it.
func isRevertible(op *topov1.DatabaseOperation) bool {
	return op.GetAction() == ActionCreate || op.GetAction() == ActionAddShards
}

func reverted(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	reportOf(next).Done = nil
	if next.Operation.GetAction() == ActionAddShards {
		next.Operation.Action = ActionRemoveShards.Enum()
		return next
	}
	next.Operation.Action = ActionDrop.Enum()
	next.State = dropping.Enum()
	return next
}

func finished(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	next.Operation = nil
	switch op := rec.GetOperation(); op.GetAction() {
	case ActionCreate, ActionAdopt:
		next.State = serving.Enum()
	case ActionDrop:
		if rec.GetName() != rec.GetKeyspace() {
			return nil
		}
		next.State = dropped.Enum()
	case ActionRemoveShards:
		next.ExtraShards = without(next.ExtraShards, op.GetShards())
	}
	return next
}

func without(shards, removed []string) []string {
	return slices.DeleteFunc(shards, func(shard string) bool { return slices.Contains(removed, shard) })
}

// reportOf returns the report of rec's operation for modification.
func reportOf(rec *topov1.Database) *topov1.DatabaseReport {
	if rec.Operation.Report == nil {
		rec.Operation.Report = new(topov1.DatabaseReport)
	}
	return rec.Operation.Report
}

// sameStage reports whether two records, which may be nil, differ at most in what agents report.
func sameStage(a, b *topov1.Database) bool {
	strip := func(rec *topov1.Database) *topov1.Database {
		rec = proto.CloneOf(rec)
		if rec == nil {
			return nil
		}
		rec.CharacterSet = nil
		rec.Collation = nil
		if rec.Operation != nil {
			rec.Operation.Report = nil
		}
		return rec
	}
	return proto.Equal(strip(a), strip(b))
}

// AgentMayWrite reports whether next, which is nil for a deletion, is a step that an agent takes
// from the stored record. An agent can thus neither request nor decide an operation.
func AgentMayWrite(stored, next *topov1.Database) bool {
	op := stored.GetOperation()
	if op == nil {
		return false
	}
	steps := []*topov1.Database{stored}
	switch {
	case op.GetPhase() != Applying:
		steps = append(steps, checked(stored), canceled(stored))
	case isRevertible(op):
		steps = append(steps, finished(stored), reverted(stored))
	default:
		steps = append(steps, finished(stored))
	}
	return slices.ContainsFunc(steps, func(step *topov1.Database) bool { return sameStage(step, next) })
}

// GatewayMayWrite is like AgentMayWrite for a gateway. stored is nil for a new database. A gateway
// cannot skip the agents' check, and thus cannot take over a database that Pelorus does not manage.
func GatewayMayWrite(stored, next *topov1.Database) bool {
	op, nextOp := stored.GetOperation(), next.GetOperation()
	if stored == nil {
		requestsCreation := nextOp.GetAction() == ActionCreate && nextOp.GetPhase() == Checking
		return requestsCreation && next.GetState() == creating && len(next.GetExtraShards()) == 0
	}
	// These fields give no access to anything.
	stored = proto.CloneOf(stored)
	if next != nil {
		stored.Sharding = next.Sharding
		stored.CreatedAt = next.CreatedAt
	}
	steps := []*topov1.Database{stored}
	isRefused := op.GetReport().GetError() != nil
	switch {
	case op == nil && nextOp.GetPhase() == Checking:
		requestsDrop := nextOp.GetAction() == ActionDrop && stored.GetState() == serving
		requestsCreation := nextOp.GetAction() == ActionCreate && stored.GetState() == dropped
		stored.Operation = nextOp
		return (requestsDrop || requestsCreation) && proto.Equal(stored, next)
	case op == nil, op.GetPhase() == Applying:
	case op.GetPhase() == Checked && !isRefused:
		steps = append(steps, canceled(stored), decided(stored))
	default:
		steps = append(steps, canceled(stored))
	}
	return slices.ContainsFunc(steps, func(step *topov1.Database) bool { return proto.Equal(step, next) })
}

// Involves reports whether the primary of a shard takes part in the current phase of d's operation.
// Serving counts as of now: after a cutover, the new shards repeat what the old ones have done.
func Involves(d *topo.Database, shard *topov1.Shard) bool {
	op, name := d.Record.GetOperation(), shard.GetName()
	isNamed := slices.Contains(op.GetShards(), name)
	switch op.GetAction() {
	case ActionCreate, ActionAdopt:
		return shard.GetServing() && d.BelongsOn(name)
	case ActionDrop:
		return shard.GetServing() && d.IsKeptOn(name)
	case ActionAddShards:
		// The home reports the character set for the new copies.
		isHome := shard.GetServing() && d.IsHome(name)
		return isNamed || isHome && op.GetPhase() == Checking
	case ActionRemoveShards:
		return isNamed && !d.BelongsOn(name)
	}
	return false
}

// Awaits reports whether d's operation is waiting for the primary of a shard.
func Awaits(d *topo.Database, shard *topov1.Shard) bool {
	op := d.Record.GetOperation()
	isDone := slices.Contains(op.GetReport().GetDone(), shard.GetName())
	return op.GetPhase() != Checked && Involves(d, shard) && !isDone
}

// Outcome is what an agent reports about the current phase of an operation.
type Outcome struct {
	// IsRunning makes this a heartbeat. Of the other fields, only Warnings counts then.
	IsRunning bool
	// Error is a refusal, or a failure that is due to the statement and not to the server's state.
	Error    *errorv1.Error
	Warnings []*errorv1.Error
	Tables   uint64
	// CharacterSet and Collation are the defaults of the database, if the server has it.
	CharacterSet, Collation string
}

// Report records the outcome on a shard of the phase in which d was read, and moves the operation
// on if that was the last shard. It does nothing if the phase has ended.
func Report(ctx context.Context, t *topo.Topo, d *topo.Database, shard string, outcome Outcome) error {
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
		next := reported(d, shards, shard, outcome)
		// A first database keeps its record, and must not pass its vschema on to its successor. A
		// restore to any earlier moment still needs the entries.
		var reset *string
		if next.GetState() == dropped && next.Operation == nil {
			reset = new(emptyVSchema(vschema.IsSharded(d.VSchema)))
		}
		return write(ctx, t, d, next, reset)
	})
}

func emptyVSchema(spread bool) string {
	if spread {
		return `{"sharded": true}`
	}
	return ""
}

// EndsFirstDatabase reports whether a vschema is the one that an agent writes together with next.
func EndsFirstDatabase(stored, next *topov1.Database, vschemaJSON string) bool {
	isEmpty := vschemaJSON == emptyVSchema(vschema.IsSharded(vschemaJSON))
	return isEmpty && stored.GetState() == dropping && next.GetState() == dropped
}

// Interrupted returns a record from a topology that may be out of date, without an operation that
// could drop anything or that has lost its requester. The result is nil if the database does not
// exist. A drop that was already done may concern a successor of the database by now.
func Interrupted(rec *topov1.Database) *topov1.Database {
	switch op := rec.GetOperation(); {
	case op == nil:
		return rec
	case op.GetPhase() != Applying:
		return canceled(rec)
	case isRevertible(op):
		// A failure would revert it, and so drop a database that may have been in use since. An
		// agent creates the database if its server lacks it.
		return finished(rec)
	case op.GetAction() != ActionDrop && op.GetAction() != ActionRemoveShards:
		return rec
	}
	next := proto.CloneOf(rec)
	next.Operation = nil
	next.State = serving.Enum()
	return next
}

// reported returns d's record with an outcome.
func reported(d *topo.Database, shards []*topov1.Shard, shard string, outcome Outcome) *topov1.Database {
	next := proto.CloneOf(d.Record)
	op, report := next.Operation, reportOf(next)
	if outcome.IsRunning {
		report.Heartbeats = new(report.GetHeartbeats() + 1)
		// One shard's warnings are enough, and keep the record small.
		if len(outcome.Warnings) > 0 {
			report.Warnings = outcome.Warnings
		}
		return next
	}
	if outcome.Error != nil {
		if report.Error == nil {
			report.Error = outcome.Error
		}
		switch {
		case op.GetPhase() == Checking:
			return checked(next)
		case isRevertible(op):
			return reverted(next)
		}
		return next // nothing can bring dropped tables back, so the agent keeps trying
	}
	if !slices.Contains(report.Done, shard) {
		report.Done = append(report.Done, shard)
	}
	// All shards of a spread database would say the same.
	if d.IsHome(shard) && op.GetPhase() == Checking {
		report.Warnings = outcome.Warnings
		report.Tables = &outcome.Tables
	}
	if d.IsHome(shard) && outcome.Collation != "" {
		next.CharacterSet = &outcome.CharacterSet
		next.Collation = &outcome.Collation
	}
	after := *d
	after.Record = next
	switch {
	case slices.ContainsFunc(shards, func(s *topov1.Shard) bool { return Awaits(&after, s) }):
		return next
	case op.GetPhase() == Checking:
		return checked(next)
	}
	return finished(next)
}

// Cancel removes the operation of d unless it has been decided, or the record has changed since d
// was read. A requester that is still alive then starts again.
func Cancel(ctx context.Context, t *topo.Topo, d *topo.Database) error {
	if d.Record.GetOperation().GetPhase() == Applying {
		return nil
	}
	if err := write(ctx, t, d, canceled(d.Record), nil); !errors.Is(err, topo.ErrConflict) {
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
func write(ctx context.Context, t *topo.Topo, d *topo.Database, next *topov1.Database, vschema *string) error {
	if next == nil {
		return t.DeleteDatabase(ctx, d)
	}
	change, _, err := d.Change(topo.DatabaseEdit{Record: next, VSchema: vschema})
	if err != nil {
		return err
	}
	if err := t.Commit(ctx, change); err != nil {
		return fmt.Errorf("write database %s: %w", d.Name, err)
	}
	return nil
}
