// Package movement implements the steps shared by all workflows that move rows online. They check
// that tables can be moved, create tables and streams, verify the rows, switch and reverse traffic,
// and complete or cancel the workflow. Each workflow kind supplies a TrafficSwitcher, which decides
// what to move and how to route queries.
//
// The agents of the source primaries stream the rows, according to the movement record in the
// topology. This package connects to the primaries with the stream account and only recopies
// individual rows that differ or conflict. Until a cutover is completed, it never drops or empties
// a table unless the workflow created it or found it empty.
package movement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Stages of an idle workflow. The stage determines which shards take writes.
const (
	// Running means that the sources take writes and replicate to the targets.
	Running = "running"
	// Switched means that the targets take writes and replicate back to the sources.
	Switched = "switched"
)

// Operations that are available after a workflow is created.
const (
	Verify   = "verify"
	Switch   = claim.SwitchOperation
	Reverse  = claim.ReverseOperation
	Complete = "complete"
	Pause    = "pause streams"
	Resume   = "resume streams"
)

// DefaultLag is the default limit for stream lag at the start of a cutover.
const DefaultLag = 30 * time.Second

// maxStepAttempts limits the attempts of steps that can fail during a reparent.
const maxStepAttempts = 6

// Deps holds the dependencies of the steps.
type Deps struct {
	Topo   *topo.Topo
	Agents interface {
		Agent(tablet *topov1.Tablet) tabletv1connect.TabletServiceClient
	}
	// Login is the account for copies and streams.
	Login credentials.Login
	// Compile compiles the current vschemas. If it is nil, stored code is not checked against them.
	Compile func(ctx context.Context) (*vschema.Cluster, error)
	// AwaitRead, if it is not nil, fails while a merged binlog needs a shard that no longer serves.
	AwaitRead func(ctx context.Context, keyspace, shard string) error
	// CheckDeletion, if it is not nil, is the method of trash.Service.
	CheckDeletion func(ctx context.Context, keyspace string, shards []string, discards bool) ([]string, error)
	// Stranded, if it is not nil, is the method of trash.Service.
	Stranded func(ctx context.Context, keyspace string, shards []string, isSwitched bool) (_, _ []string, _ error)
}

// TrafficSwitcher is the part of a workflow that is specific to its kind. Its methods run inside
// steps, so they can be repeated after a failure, possibly on another control node.
type TrafficSwitcher interface {
	// Plan determines what to move and rejects what cannot be moved.
	Plan(ctx context.Context) (*reshardv1.Movement, error)
	// Locks returns the topology locks to hold during a cutover.
	Locks() []string
	// Precheck runs the kind's own checks before a cutover blocks any traffic.
	Precheck(ctx context.Context, w *run.Work, m *reshardv1.Movement) error
	// StopWrites fences application writes on the sources and records the final position of each
	// with RecordFinalPosition.
	StopWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error
	// ResumeWrites undoes StopWrites. It must call Job.CheckOwnership first, because ctx can
	// outlive the workflow's locks. It quickly gives up on unreachable sources, whose agents must
	// resume writes once no cutover is running.
	ResumeWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error
	// RoutingChange returns the topology change that routes the given tablet types to the
	// movement's targets or, if targets is false, to its sources. If types includes PRIMARY, writes
	// on the sources are already stopped.
	RoutingChange(
		ctx context.Context, w *run.Work, m *reshardv1.Movement, types []topov1.TabletType, targets bool,
	) (topo.Change, error)
	// WaitWritable waits until the newly serving shards accept writes. At this point they are the
	// movement's sources.
	WaitWritable(ctx context.Context, w *run.Work, m *reshardv1.Movement) error
	// Extend adds the kind's own steps to an operation. The result must depend only on the spec and
	// the arguments.
	Extend(operation string, steps []run.Step) []run.Step
}

// Job holds the state of one operation of a workflow.
type Job struct {
	Deps
	Switcher TrafficSwitcher
	Adapter  Adapter
	// ID is the workflow ID.
	ID string
	// CreatedAt is when the workflow was created. Operation sets it.
	CreatedAt time.Time
	// EarlyIndexes creates the secondary indexes on the targets before the copy instead of after
	// it.
	EarlyIndexes bool
	// RequireNewTables rejects targets that already have the tables, even empty ones, because
	// applications may be about to use them.
	RequireNewTables bool
	// AllTables is true if a workflow between keyspaces moves the whole database.
	AllTables bool
	// HidesDDL keeps the DDL of Each and Cleanup out of a merged binlog. It is true if the workflow
	// only copies tables that clients already have.
	HidesDDL bool
	// NeedsAllShards makes a cleanup wait for an unreachable shard even with --force-unreachable.
	NeedsAllShards bool
	// ExtraCleanupTables, if set, returns additional tables to drop on a target that a cancel
	// cannot reach.
	ExtraCleanupTables func(w *run.Work, m *reshardv1.Movement, shard string, keepData bool) []string
	Switching          *reshardv1.SwitchArgs
	// Completing is set only for the Complete operation.
	Completing *reshardv1.CompleteArgs
	// types lists the tablet types whose traffic is switched.
	types []topov1.TabletType
	// stoppedWrites is true if this node has stopped writes on the sources (see writesStopped).
	// stopRevision is the movement's revision at that time.
	stoppedWrites bool
	stopRevision  int64
	// IsFirstStop is true while the step "stop writes" runs. When a later step stops writes again,
	// the transaction of the switch may be in flight, so no write may be let through.
	IsFirstStop bool
	// CutoverFence is set during a cutover with write blocks.
	CutoverFence *gatewayfence.Fence
	// CheckStopped, if set, is the last check of the sources before the switch.
	CheckStopped func(context.Context, *run.Work, *reshardv1.Movement) error
	// PreparedFence identifies the shard locks under which this node has created inactive write
	// blocks on all tables. It is nil if it has not.
	PreparedFence []topo.Cmp
	// stopFence identifies the shard locks under which writes were stopped. pinned holds the
	// primaries of those shards, by KEYSPACE/SHARD; see pinPrimaries.
	stopFence []topo.Cmp
	pinned    map[string]*shards.Primary
	// dryPlan caches the plan of a dry run. copiedObjects is what copyObjects has copied.
	dryPlan       *reshardv1.Movement
	copiedObjects objectPlans
	// checked is the state of the streams' DDL logs before the last check of all further databases.
	checked ddlCounts
	// recopiedKeyless lists the tables for which this operation has called recopyKeyless.
	recopiedKeyless []string
}

// Movement returns the workflow's movement and its revision, or nil if it does not exist.
func (j *Job) Movement(ctx context.Context) (*reshardv1.Movement, int64, error) {
	m, rev, err := j.Topo.Movement(ctx, j.ID)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, 0, nil
	}
	return m, rev, err
}

// movementOrPlan returns the movement. In a dry run without one, it returns the planned movement.
func (j *Job) movementOrPlan(ctx context.Context, w *run.Work) (*reshardv1.Movement, error) {
	m, _, err := j.Movement(ctx)
	if err == nil && m == nil {
		if w.Dry() {
			return j.Planned(ctx, w)
		}
		return nil, run.Permanent(fmt.Errorf("the movement of workflow %s is missing from the topology", j.ID))
	}
	return m, err
}

// ShardNames returns the names of the given shards.
func ShardNames(shards []*reshardv1.MovementEnd) []string {
	out := make([]string, len(shards))
	for i, e := range shards {
		out[i] = e.GetShard()
	}
	return out
}

// shardPath returns KEYSPACE/SHARD.
func shardPath(keyspace, shard string) string { return keyspace + "/" + shard }

// Action runs on the primary of a shard. at is the shard's index in the list, and conn is a session
// on its server.
type Action func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error

// unreachableError indicates that a shard has no reachable primary.
type unreachableError struct{ error }

// Unwrap returns the reason.
func (e *unreachableError) Unwrap() error { return e.error }

// Each runs fn on the primaries of the given shards concurrently. An unreachable primary causes an
// unreachableError.
func (j *Job) Each(ctx context.Context, w *run.Work, ends []*reshardv1.MovementEnd, detail string, fn Action) error {
	names := ShardNames(ends)
	find := j.Finder(len(ends))
	return w.Each(ctx, names, run.Quorum{}, detail, func(ctx context.Context, shard string) error {
		at := slices.Index(names, shard)
		return j.onPrimary(ctx, find, ends[at], func(p *shards.Primary, conn *client.Conn) error {
			return fn(ctx, at, p, conn)
		})
	})
}

// OnPrimary runs fn on the primary of one shard.
func (j *Job) OnPrimary(
	ctx context.Context, e *reshardv1.MovementEnd, fn func(p *shards.Primary, conn *client.Conn) error,
) error {
	return j.onPrimary(ctx, j.Primary, e, fn)
}

func (j *Job) onPrimary(
	ctx context.Context, find shards.PrimaryFinder, e *reshardv1.MovementEnd,
	fn func(p *shards.Primary, conn *client.Conn) error,
) error {
	p, err := find(ctx, e.GetKeyspace(), e.GetShard())
	switch {
	// The shard was deleted, which Cleanup treats differently from one that may return.
	case errcode.Has(err, errcode.RecordMissing):
		return err
	case errcode.Has(err, errcode.NoPrimary), errors.Is(err, topo.ErrNotFound):
		return &unreachableError{err}
	case err != nil:
		return err
	}
	conn, err := shards.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return &unreachableError{fmt.Errorf("connect to the server of %s: %w", p.Tablet.GetAlias(), err)}
	}
	defer conn.Close()
	if j.HidesDDL {
		ddlnote.Hide(conn)
	}
	return fn(p, conn)
}

// FactLeftAccounts has the address of an import's source if the workflow may have left its
// temporary accounts there.
const FactLeftAccounts = "accounts_left_on"

// factUnreachable lists the shards that were unreachable during a cleanup step.
const factUnreachable = "unreachable"

// Cleanup is like Each for actions that remove objects. With --force-unreachable it skips
// unreachable shards, and finishMovement records a pending cleanup for their agents. It ignores
// deleted shards.
func (j *Job) Cleanup(
	ctx context.Context, w *run.Work, ends []*reshardv1.MovementEnd, detail string, fn Action,
) error {
	force, err := j.Force(w)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	// A shard that an earlier step skipped stays skipped, because its agent will do all the steps.
	skipped, _ := w.Facts().Texts(factUnreachable)
	var remaining []*reshardv1.MovementEnd
	indexes := map[string]int{}
	for i, e := range ends {
		if !slices.Contains(skipped, shardPath(e.GetKeyspace(), e.GetShard())) {
			remaining, indexes[e.GetShard()] = append(remaining, e), i
		}
	}
	find := j.Finder(len(remaining))
	err = w.Each(ctx, ShardNames(remaining), run.Quorum{}, detail, func(ctx context.Context, shard string) error {
		at := indexes[shard]
		err := j.onPrimary(ctx, find, ends[at], func(p *shards.Primary, conn *client.Conn) error {
			return fn(ctx, at, p, conn)
		})
		_, unreachable := errors.AsType[*unreachableError](err)
		switch {
		case errcode.Has(err, errcode.RecordMissing):
			return nil
		case unreachable && IsExternal(ends[at]) && force:
			w.Warn("the source is unreachable; it keeps its write blocks, the database _pelorus and " +
				"any account whose name starts with " + external.AccountPrefix(j.ID))
			return nil
		case unreachable && IsExternal(ends[at]):
			return fmt.Errorf("%w; the step will be retried, or repeat the command with --force-unreachable to leave "+
				"the source as it is", err)
		case unreachable && j.NeedsAllShards:
			return err
		case unreachable && force:
			mu.Lock()
			defer mu.Unlock()
			skipped = append(skipped, shardPath(ends[at].GetKeyspace(), shard))
			w.Warn(shard + ": the shard is unreachable; its agent will clean up later")
			return nil
		case unreachable:
			return fmt.Errorf("%w; the step will be retried, or repeat the command with --force-unreachable to leave "+
				"the cleanup to that shard's agent", err)
		}
		return err
	})
	return errors.Join(err, w.Set(factUnreachable, workflow.Texts(skipped)))
}

// Force reports whether the operator passed --force-unreachable.
func (j *Job) Force(w *run.Work) (bool, error) {
	cancel := new(reshardv1.CancelArgs)
	if canceling, err := w.CancelArgs(cancel); canceling || err != nil {
		return cancel.GetForceUnreachable(), err
	}
	complete := new(reshardv1.CompleteArgs)
	if j.Completing == nil {
		return false, nil
	}
	err := w.Args(complete)
	return complete.GetForceUnreachable(), err
}
