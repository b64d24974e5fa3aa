// Package dbstate is the state machine of a database's record: the steps by which a database is
// created, adopted or dropped, and which role may take each step. Package schema/databases takes
// the steps, and etcd checks them with package acl. See docs/design/databases.md.
package dbstate

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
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

// The states of a database.
const (
	Creating = topov1.DatabaseState_DATABASE_STATE_CREATING
	Serving  = topov1.DatabaseState_DATABASE_STATE_SERVING
	Dropping = topov1.DatabaseState_DATABASE_STATE_DROPPING
	Dropped  = topov1.DatabaseState_DATABASE_STATE_DROPPED
)

// The following functions return a copy of a record with an operation, at its next stage. nil means
// that the record is deleted.

func checked(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	next.Operation.Phase = Checked.Enum()
	return next
}

// Canceled returns rec after its undecided operation has been withdrawn.
func Canceled(rec *topov1.Database) *topov1.Database {
	if rec.GetState() == Creating {
		return nil
	}
	next := proto.CloneOf(rec)
	next.Operation = nil
	return next
}

// Decided returns rec after the requester has told the agents to apply its operation.
func Decided(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	op := next.Operation
	op.Phase = Applying.Enum()
	reportOf(next).Done = nil
	switch op.GetAction() {
	case ActionDrop:
		next.State = Dropping.Enum()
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
	next.State = Dropping.Enum()
	return next
}

// Finished returns rec after all agents have applied its operation.
func Finished(rec *topov1.Database) *topov1.Database {
	next := proto.CloneOf(rec)
	next.Operation = nil
	switch op := rec.GetOperation(); op.GetAction() {
	case ActionCreate, ActionAdopt:
		next.State = Serving.Enum()
	case ActionDrop:
		if rec.GetName() != rec.GetKeyspace() {
			return nil
		}
		next.State = Dropped.Enum()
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
		steps = append(steps, checked(stored), Canceled(stored))
	case isRevertible(op):
		steps = append(steps, Finished(stored), reverted(stored))
	default:
		steps = append(steps, Finished(stored))
	}
	return slices.ContainsFunc(steps, func(step *topov1.Database) bool { return sameStage(step, next) })
}

// GatewayMayWrite is like AgentMayWrite for a gateway. stored is nil for a new database. A gateway
// cannot skip the agents' check, and thus cannot take over a database that Pelorus does not manage.
func GatewayMayWrite(stored, next *topov1.Database) bool {
	op, nextOp := stored.GetOperation(), next.GetOperation()
	if stored == nil {
		requestsCreation := nextOp.GetAction() == ActionCreate && nextOp.GetPhase() == Checking
		return requestsCreation && next.GetState() == Creating && len(next.GetExtraShards()) == 0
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
		requestsDrop := nextOp.GetAction() == ActionDrop && stored.GetState() == Serving
		requestsCreation := nextOp.GetAction() == ActionCreate && stored.GetState() == Dropped
		stored.Operation = nextOp
		return (requestsDrop || requestsCreation) && proto.Equal(stored, next)
	case op == nil, op.GetPhase() == Applying:
	case op.GetPhase() == Checked && !isRefused:
		steps = append(steps, Canceled(stored), Decided(stored))
	default:
		steps = append(steps, Canceled(stored))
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

// EmptyVSchema returns the vschema JSON of a spread or compact database without tables.
func EmptyVSchema(spread bool) string {
	if spread {
		return `{"sharded": true}`
	}
	return ""
}

// EndsFirstDatabase reports whether a vschema is the one that an agent writes together with next.
func EndsFirstDatabase(stored, next *topov1.Database, vschemaJSON string) bool {
	isEmpty := vschemaJSON == EmptyVSchema(vschema.IsSharded(vschemaJSON))
	return isEmpty && stored.GetState() == Dropping && next.GetState() == Dropped
}

// Interrupted returns a record from a topology that may be out of date, without an operation that
// could drop anything or that has lost its requester. The result is nil if the database does not
// exist. A drop that was already done may concern a successor of the database by now.
func Interrupted(rec *topov1.Database) *topov1.Database {
	switch op := rec.GetOperation(); {
	case op == nil:
		return rec
	case op.GetPhase() != Applying:
		return Canceled(rec)
	case isRevertible(op):
		// A failure would revert it, and so drop a database that may have been in use since. An
		// agent creates the database if its server lacks it.
		return Finished(rec)
	case op.GetAction() != ActionDrop && op.GetAction() != ActionRemoveShards:
		return rec
	}
	next := proto.CloneOf(rec)
	next.Operation = nil
	next.State = Serving.Enum()
	return next
}

// Reported returns d's record with an outcome.
func Reported(d *topo.Database, shards []*topov1.Shard, shard string, outcome Outcome) *topov1.Database {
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
	return Finished(next)
}
