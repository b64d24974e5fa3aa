package control

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/control/vschemas"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/orch/fleet"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/ledger"
	"github.com/pelorusdb/pelorus/internal/orch/loop"
	"github.com/pelorusdb/pelorus/internal/orch/rejoin"
	"github.com/pelorusdb/pelorus/internal/orch/repair"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/orch/share"
	"github.com/pelorusdb/pelorus/internal/reshard/backfill"
	"github.com/pelorusdb/pelorus/internal/reshard/materialize"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/shards"
	"github.com/pelorusdb/pelorus/internal/reshard/tables"
	"github.com/pelorusdb/pelorus/internal/reshard/verify"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/version"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// orchestrator groups the background components of a control node. They monitor all tablets, divide shard ownership with the other nodes, detect failures and run workflows.
type orchestrator struct {
	fleet     *fleet.Fleet
	member    *share.Member
	workflows *run.Runner
	loop      *loop.Orchestrator
	hooks     *hooks.Hooks
	observe   bool
}

// node holds the identity and settings of this control node.
type node struct {
	name, address string
	hooks         *hooks.Hooks
	accounts      credentials.Credentials
}

// newOrchestrator creates an orchestrator without starting it.
func newOrchestrator(cfg Config, n node, tp *topo.Topo, dialer *fleet.Dialer, log *slog.Logger) (*orchestrator, error) {
	o := &orchestrator{fleet: fleet.NewFleet(tp, dialer, log), hooks: n.hooks, observe: cfg.Observe}
	rec := &orchv1.ControlNode{
		Name: &n.name, Address: &n.address, Release: proto.String(version.Version), StartedAt: timestamppb.Now(), Capabilities: &orchv1.Capabilities{},
	}
	if !cfg.Observe {
		rec.Capabilities.Names = []string{share.CapabilityOrchestrator}
	}
	o.member = share.NewMember(tp, rec, log)
	var err error
	o.workflows, err = run.New(run.Config{
		Topo: tp, Owner: n.name, Kinds: workflowKinds(n, tp, dialer), ShouldTakeOver: o.shouldTakeOver, Admit: o.hooks.Admit, OnStopped: o.hooks.NotifyOutcome, Failpoint: cfg.Failpoint, Log: log,
	})
	if err != nil {
		return nil, fmt.Errorf("control: %w", err)
	}
	o.loop, err = loop.New(loop.Config{
		Name: n.name, Release: version.Version, Topo: tp, Fleet: o.fleet, Ownership: o.member, Workflows: o.workflows, Journal: o.workflows.Journal(),
		Servers: loop.Prober{Login: n.accounts.DBA}, Hooks: o.hooks, Log: log,
	})
	if err != nil {
		return nil, fmt.Errorf("control: %w", err)
	}
	o.fleet.Notify = o.loop.Notify
	o.member.Changed = func() { o.loop.Notify("", "") }
	return o, nil
}

// workflowKinds returns the kinds of workflow that this node can run.
func workflowKinds(n node, tp *topo.Topo, dialer *fleet.Dialer) []run.Kind {
	compiled := func(ctx context.Context) (*vschema.Cluster, error) { return vschemas.CompileVSchemas(ctx, tp) }
	migrateDeps := moves.Deps{Topo: tp, Agents: dialer, Login: n.accounts.Stream}
	return slices.Concat(
		repair.Kinds(repair.Deps{Topo: tp, Agents: dialer, Name: n.name, Release: version.Version, Fence: n.fence()}),
		reparent.Kinds(reparent.Deps{Topo: tp, Agents: dialer, Fence: n.fence(), Unfence: n.reopen()}),
		rejoin.Kinds(rejoin.Deps{Topo: tp, Agents: dialer, Name: n.name, Release: version.Version}),
		shards.Kinds(migrateDeps),
		materialize.Kinds(migrateDeps),
		tables.Kinds(tables.Deps{Deps: migrateDeps, Trusted: []string{n.accounts.Stream.User, n.accounts.DBA.User}, VSchema: compiled}),
		backfill.Kinds(backfill.Deps{Deps: migrateDeps, VSchema: compiled}),
		verify.Kinds(verify.Deps{Topo: tp, Login: n.accounts.Stream, VSchema: compiled}),
	)
}

// fence returns a function that makes a server read-only directly, bypassing its agent. It returns nil without DBA credentials.
func (n node) fence() func(context.Context, *topov1.Tablet) (bool, error) {
	if n.accounts.DBA.User == "" {
		return nil
	}
	return func(ctx context.Context, t *topov1.Tablet) (bool, error) {
		return fence.Remote(ctx, serverAddr(t), n.admin(), []string{n.accounts.App.User}, 0)
	}
}

// reopen returns a function that undoes fence, or nil without DBA credentials.
func (n node) reopen() func(context.Context, *topov1.Tablet, time.Duration) error {
	if n.accounts.DBA.User == "" {
		return nil
	}
	return func(ctx context.Context, t *topov1.Tablet, since time.Duration) error {
		return fence.Reopen(ctx, serverAddr(t), n.admin(), since)
	}
}

func (n node) admin() fence.Account {
	return fence.Account{User: n.accounts.DBA.User, Password: n.accounts.DBA.Password}
}

func serverAddr(t *topov1.Tablet) string {
	return net.JoinHostPort(t.GetHost(), strconv.FormatUint(uint64(t.GetMysqlPort()), 10))
}

// shouldTakeOver reports whether this node should take over a workflow that no node is running. It takes over workflows on its own shards and those that the shard's owner leaves unattended.
func (o *orchestrator) shouldTakeOver(w *workflowv1.Workflow, idle time.Duration) bool {
	ownershipKey := w.GetId()
	for _, claim := range w.GetClaims() {
		if shard, ok := ledger.ParseShardClaim(claim); ok {
			ownershipKey = shard
		}
	}
	owner := o.member.Owns(ownershipKey)
	return (owner || !o.observe) && share.ShouldResume(owner, share.Partitioned(o.fleet.Shard(ownershipKey)), idle)
}

// run runs all components until ctx is canceled.
func (o *orchestrator) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { o.fleet.Run(ctx) })
	wg.Go(func() { o.member.Run(ctx) })
	wg.Go(func() { o.workflows.Run(ctx) })
	wg.Go(func() { o.hooks.Run(ctx) })
	wg.Go(func() { o.loop.Run(ctx) })
}
