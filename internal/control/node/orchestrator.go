package node

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/ops/advisor"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/ops/batches"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movetables"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/trash"
	"github.com/pelorusdb/pelorus/internal/ops/verify"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/rejoin"
	"github.com/pelorusdb/pelorus/internal/orch/repair"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// ddlStartTimeout is how long a process may take to start a DDL statement that it has recorded.
const ddlStartTimeout = 3 * time.Second

// orchestrator groups the background components of a control node. They monitor all tablets, divide
// shard ownership with the other nodes, detect failures and run workflows.
type orchestrator struct {
	movements movement.Supervisor
	indexes   indexes.Supervisor
	imports   imports.Supervisor
	fleet     *discovery.Fleet
	member    *orch.Member
	workflows *run.Runner
	loop      *orch.Orchestrator
	hooks     *hooks.Hooks
	backups   *backups.Manager
	// suggestions and restores are completed by control.New.
	restores    trash.Service
	suggestions advisor.Applier
	observe     bool
}

// identity holds the identity and settings of this control node.
type identity struct {
	traces *traces.Exporter
	// transport has the certificate with which this node calls others.
	transport     *transport.Node
	name, address string
	hooks         *hooks.Hooks
	accounts      credentials.Credentials
	// cluster returns the cluster's ID.
	cluster func() string
}

// newOrchestrator creates an orchestrator without starting it.
func newOrchestrator(
	cfg Config, n identity, tp *topo.Topo, dialer *discovery.Dialer, log *slog.Logger,
) (*orchestrator, error) {
	o := &orchestrator{fleet: discovery.NewFleet(tp, dialer, log), hooks: n.hooks, observe: cfg.Observe}
	rec := &orchv1.ControlNode{
		Name: &n.name, Address: &n.address, Release: proto.String(version.Version), StartedAt: timestamppb.Now(),
		Capabilities: &orchv1.Capabilities{},
	}
	if !cfg.Observe {
		rec.Capabilities.Names = []string{orch.CapabilityOrchestrator}
	}
	o.member = orch.NewMember(tp, rec, log)
	var err error
	if o.backups, err = backups.New(backups.Deps{
		Storage: cfg.Backup, Cluster: n.cluster, Topo: tp, Agents: dialer, Fleet: o.fleet, Owns: o.member.Owns,
		Limits: cfg.BackupLimits, Log: log,
	}); err != nil {
		return nil, fmt.Errorf("control: %w", err)
	}
	kinds := workflowKinds(n, tp, dialer, o.fleet, log)
	o.movements = movement.Supervisor{
		Deps:  movement.Deps{Topo: tp, Agents: dialer, Login: n.accounts.Stream},
		Kinds: kinds, Name: n.name, Owns: o.member.Owns, Log: log,
	}
	runner := run.Config{
		Topo: tp, Owner: n.name, ShouldTakeOver: o.shouldTakeOver, ShouldHandOver: o.shouldHandOver,
		Kinds:  slices.Concat(kinds, o.backups.Kinds(), []run.Kind{&o.suggestions, &o.restores}),
		Sealer: n.accounts.Sealer(), Traces: n.traces,
		Admit: o.hooks.Admit, OnStopped: o.hooks.NotifyOutcome, Failpoint: cfg.Failpoint, Log: log,
	}
	addCrashes(&runner)
	o.workflows, err = run.New(runner)
	if err != nil {
		return nil, fmt.Errorf("control: %w", err)
	}
	o.movements.Workflows = o.workflows
	o.indexes = indexes.Supervisor{
		Deps: indexes.Deps{Deps: o.movements.Deps, DBA: n.accounts.DBA}, Workflows: o.workflows,
		Name: n.name, Owns: o.member.Owns, Log: log,
	}
	o.imports = imports.Supervisor{
		Requests: imports.Requests{Topo: tp, App: n.accounts.App, Stream: n.accounts.Stream},
		Owns:     o.member.Owns, Log: log,
	}
	o.loop, err = orch.New(orch.Config{
		Name: n.name, Release: version.Version, Topo: tp, Fleet: o.fleet, Ownership: o.member, Workflows: o.workflows,
		Journal: o.workflows.Journal(),
		Servers: orch.Prober{Login: n.accounts.DBA}, Hooks: o.hooks, Log: log,
	})
	if err != nil {
		return nil, fmt.Errorf("control: %w", err)
	}
	o.fleet.Notify = o.loop.Notify
	o.member.Changed = func() { o.loop.Notify("", "") }
	return o, nil
}

// workflowKinds returns the kinds of workflow that this node can run.
func workflowKinds(
	n identity, tp *topo.Topo, dialer *discovery.Dialer, fleet *discovery.Fleet, log *slog.Logger,
) []run.Kind {
	compiled := tp.CompileVSchemas
	schemas := schema.Client{
		Topo: tp, Agents: dialer, Streams: n.accounts.Stream, DBA: n.accounts.DBA, App: n.accounts.App, Log: log,
	}
	// A cutover must not block or kill the connections that carry it out.
	trusted := []string{n.accounts.Stream.User, n.accounts.DBA.User}
	movementDeps := movement.Deps{Topo: tp, Agents: dialer, Login: n.accounts.Stream, Compile: compiled}
	movementDeps.AwaitRead = binlogs.OldShards{Topo: tp, App: n.accounts.App, Node: n.transport}.AwaitRead
	dropped := trash.Service{Client: schemas, Trash: dialer.Trash}
	movementDeps.CheckDeletion = dropped.CheckDeletion
	movementDeps.Stranded = dropped.Stranded
	indexDeps := indexes.Deps{Deps: movementDeps, DBA: n.accounts.DBA}
	return slices.Concat(
		repair.Kinds(repair.Deps{
			Topo: tp, Agents: dialer, Name: n.name, Release: version.Version, Fence: n.fence(),
			LastWrite: fleet.LastWrite,
		}),
		reparent.Kinds(reparent.Deps{
			Topo: tp, Agents: dialer, Fence: n.fence(), Unfence: n.reopen(), SettledPosition: fleet.SettledPosition,
			LastWrite: fleet.LastWrite, SemiSyncSince: fleet.SemiSyncSince,
		}),
		rejoin.Kinds(rejoin.Deps{Topo: tp, Agents: dialer, Name: n.name, Release: version.Version}),
		reshard.Kinds(movementDeps),
		materialize.Kinds(movementDeps),
		movetables.Kinds(movetables.Deps{
			Deps: movementDeps, Trusted: trusted, VSchema: compiled, Fence: schemas.Fence(),
		}),
		movedatabase.Kinds(movedatabase.Deps{
			Deps: movementDeps, Trusted: trusted, Fence: schemas.Fence(), ReadCatalog: schemas.ReadCatalog,
		}),
		imports.Kinds(imports.Deps{Deps: movementDeps, Trusted: trusted, Fence: schemas.Fence()}),
		onlineddl.Kinds(onlineddl.Deps{
			Deps: movementDeps, Trusted: trusted, DBA: n.accounts.DBA, CheckDDL: schemas.CheckMigration,
			ServerSQL: schemas.MigrationSQL, EditVSchemas: schemas.MigrationVSchemas,
			ResetCounters: schemas.ResetCounters,
			DropIndexes:   schemas.DropIndexesForCutover, Schemas: schemas,
		}),
		[]run.Kind{schemas.DDLKind(log)},
		[]run.Kind{batches.Deps{
			Deps: movementDeps, Gateways: insight.NewCluster(tp, n.transport, nil), Fence: schemas.Fence(),
			ReadCatalog: schemas.ReadCatalog, Sealer: n.accounts.Sealer(),
		}},
		indexes.Kinds(indexDeps),
		verify.Kinds(verify.Deps{
			Topo: tp, Agent: dialer.Agent, Login: n.accounts.Stream, DBA: n.accounts.DBA, VSchema: compiled,
			Indexes: &indexDeps,
		}),
	)
}

// fence returns a function that makes a server read-only directly, bypassing its agent. It returns
// nil without DBA credentials.
func (n identity) fence() func(context.Context, *topov1.Tablet) (bool, error) {
	if n.accounts.DBA.User == "" {
		return nil
	}
	return func(ctx context.Context, t *topov1.Tablet) (bool, error) {
		return fence.Remote(ctx, topo.ServerAddr(t), n.admin(t), []string{n.accounts.App.User}, 0)
	}
}

// reopen returns a function that undoes fence, or nil without DBA credentials.
func (n identity) reopen() func(context.Context, *topov1.Tablet, time.Duration) error {
	if n.accounts.DBA.User == "" {
		return nil
	}
	return func(ctx context.Context, t *topov1.Tablet, since time.Duration) error {
		return fence.Reopen(ctx, topo.ServerAddr(t), n.admin(t), since)
	}
}

func (n identity) admin(t *topov1.Tablet) fence.Account {
	return fence.Account{User: n.accounts.DBA.User, Password: n.accounts.DBA.On(t).Secret()}
}

// shouldTakeOver reports whether this node should take over a workflow that no node is running. It
// takes over workflows on its own shards and those that the shard's owner leaves unattended.
func (o *orchestrator) shouldTakeOver(w *workflowv1.Workflow, idle time.Duration) bool {
	// The process that has received the statement is about to start it, and only that can plan it.
	isUnstartedDDL := w.GetKind() == topo.DDLKind && w.GetState() == workflowv1.State_STATE_PENDING
	if isUnstartedDDL && idle < ddlStartTimeout {
		return false
	}
	ownershipKey := w.GetId()
	for _, reservation := range w.GetReservations() {
		if shard, ok := policy.ParseShardReservation(reservation); ok {
			ownershipKey = shard
		}
	}
	owner := o.member.Owns(ownershipKey)
	if o.observe && !owner {
		return false
	}
	if silent := o.silentForClone(w); silent > 0 {
		return orch.ShouldResumeClone(silent, idle)
	}
	return orch.ShouldResume(owner, orch.Partitioned(o.fleet.Shard(ownershipKey)), idle)
}

// shouldHandOver reports whether a step may have failed only because of this node's partition.
func (o *orchestrator) shouldHandOver(w *workflowv1.Workflow) bool { return o.silentForClone(w) > 0 }

// silentForClone returns how many tablets of a clone's shard this node does not reach. It returns 0
// for other workflows, and if no other node could run the clone.
func (o *orchestrator) silentForClone(w *workflowv1.Workflow) int {
	spec := new(orchv1.RecoverySpec)
	isClone := analysis.Recovery(w.GetKind()).MayClone() && w.GetSpec().UnmarshalTo(spec) == nil
	if !isClone || !o.member.HasPeers() {
		return 0
	}
	return orch.CountSilent(o.fleet.Shard(spec.GetKeyspace() + "/" + spec.GetShard()))
}

// run runs all components until ctx is canceled.
func (o *orchestrator) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { o.fleet.Run(ctx) })
	wg.Go(func() { o.workflows.Run(ctx) })
	wg.Go(func() { o.backups.Run(ctx) })
	wg.Go(func() { o.movements.Run(ctx) })
	wg.Go(func() { o.indexes.Run(ctx) })
	wg.Go(func() { o.imports.Run(ctx) })
	wg.Go(func() { gatewayfence.LowerOrphans(ctx, o.movements.Topo, o.movements.Log) })
	wg.Go(func() { o.hooks.Run(ctx) })
	wg.Go(func() { o.loop.Run(ctx) })
}
