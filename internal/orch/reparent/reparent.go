// Package reparent changes the primary of a shard. It provides three workflow kinds:
// planned_reparent replaces a reachable primary, emergency_reparent replaces a failed one, and
// initial_reparent promotes the first one.
//
// Each step rereads the shard with package discovery, gets its decisions from package recovery, and
// acts through the agents. Updating the shard record is the point of no return. A failure before it
// is rolled back. After it, the agents complete the reparent by converging on the record. The
// package does not detect failures, and all of its durable state is in the workflow journal.
package reparent

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Workflow kind names.
const (
	Planned   = string(analysis.PlannedReparent)
	Emergency = string(analysis.EmergencyReparent)
	Initial   = "initial_reparent"
)

const (
	// DefaultTimeout is the time after which a reparent that has not passed the point of no return
	// is rolled back. MaxTimeout is the longest timeout that a request may set.
	DefaultTimeout = 30 * time.Second
	MaxTimeout     = 10 * time.Minute
	// ManualTimeout replaces DefaultTimeout if an operator's request sets no timeout. A catch-up
	// that makes progress does not count toward it.
	ManualTimeout = time.Minute
	// lockTTL is how long a shard stays locked when its holder dies.
	lockTTL = 2 * time.Second
	// callTimeout limits one agent RPC that changes the server.
	callTimeout = 5 * time.Second
	// retryDelay is the time between attempts to reach an unresponsive peer.
	retryDelay = 100 * time.Millisecond
)

// EmergencyTimeout returns the timeout for an automatic failover from primary. It exceeds
// DefaultTimeout if the primary's agent uses a long lease.
func EmergencyTimeout(primary *topov1.Tablet) time.Duration {
	return DefaultTimeout + recovery.LeaseAllowance(leaseOf(primary))
}

// TimeoutOf returns the time after which a reparent rolls back.
func TimeoutOf(spec *orchv1.RecoverySpec) time.Duration {
	switch {
	case spec.Timeout != nil:
		return spec.GetTimeout().AsDuration()
	case spec.GetCause() == "":
		return ManualTimeout
	}
	return DefaultTimeout
}

// leaseOf returns the lease TTL that timeouts must allow for. It is at least the default, which
// also applies to agents that do not publish theirs.
func leaseOf(t *topov1.Tablet) time.Duration {
	// The upper bound keeps a bad record from exceeding the timeout of the revoke step.
	return min(max(time.Duration(t.GetLeaseSeconds())*time.Second, leadership.LeaseTTL), leadership.MaxLeaseTTL)
}

// Deps holds the dependencies of the reparent workflows.
type Deps struct {
	Topo   *topo.Topo
	Agents discovery.Agents
	// Fence makes a tablet's server read-only over SQL when no agent can, and reports whether it
	// was writable. Unfence makes it writable again, unless it has restarted within the duration
	// since. Both are nil if this node has no suitable account.
	Fence   func(ctx context.Context, t *topov1.Tablet) (wasOpen bool, err error)
	Unfence func(ctx context.Context, t *topov1.Tablet, since time.Duration) error
	// Refused reports whether connections to HOST:PORT are refused. It defaults to the package
	// function of the same name.
	Refused func(ctx context.Context, addr string) bool
	// SendsHandshake reports whether the server at HOST:PORT sends a MySQL handshake. It defaults
	// to the package function of the same name.
	SendsHandshake func(ctx context.Context, addr string) bool
	// RepointTimeout is how long to wait for replicas to be repointed once the primary is writable.
	// The default is 300 ms. Their agents also repoint them on their own.
	RepointTimeout time.Duration
	// SettledPosition, if not nil, supplies recovery.Evidence.Settled for the primary of a term.
	SettledPosition func(alias string, term uint64) *string
	// SemiSyncSince, if not nil, supplies recovery.Evidence.SemiSyncSince in the same way.
	SemiSyncSince func(alias string, term uint64) *string
	// LastWrite, if not nil, returns when the primary of a term last acknowledged a write, or zero
	// if that is unknown.
	LastWrite func(alias string, term uint64) time.Time
}

// Kinds returns the reparent workflow kinds.
func Kinds(d Deps) []run.Kind {
	if d.Refused == nil {
		d.Refused = Refused
	}
	if d.SendsHandshake == nil {
		d.SendsHandshake = SendsHandshake
	}
	if d.LastWrite == nil {
		d.LastWrite = func(string, uint64) time.Time { return time.Time{} }
	}
	if d.RepointTimeout == 0 {
		d.RepointTimeout = defaultRepointTimeout
	}
	queue := newPlannedQueue()
	return []run.Kind{
		kind{d, queue, Planned, (*job).plannedSteps},
		kind{d, queue, Emergency, (*job).emergencySteps},
		kind{d, queue, Initial, (*job).initialSteps},
	}
}

// kind implements run.Kind for one type of reparent.
type kind struct {
	deps  Deps
	queue plannedQueue
	name  string
	steps func(*job) []run.Step
}

// Name implements run.Kind.
func (k kind) Name() string { return k.name }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"a reparent has no operation "+name)
	}
	spec := new(orchv1.RecoverySpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err,
			"the spec of "+w.GetId()+" cannot be decoded")
	}
	limit := TimeoutOf(spec)
	switch {
	case spec.GetKeyspace() == "" || spec.GetShard() == "" || spec.Term == nil:
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid,
			"the spec of "+w.GetId()+" must name a keyspace, shard and term")
	case limit <= 0 || limit > MaxTimeout:
		return run.Operation{}, errcode.New(errcode.BadConfig, fmt.Sprintf("timeout %s is not between 0 and %s",
			limit, MaxTimeout))
	}
	j := &job{Deps: k.deps, spec: spec, isEmergency: k.name == Emergency, queue: k.queue, releaseSlot: func() {}}
	steps := k.steps(j)

	return run.Operation{
		Steps: steps, Locks: []string{topo.ShardLock(spec.GetKeyspace(), spec.GetShard())}, LockTTL: lockTTL,
		Timeout:    limit,
		CancelHint: "after it finishes, switch back with: pelorus reparent planned " + j.path(),
	}, nil
}

// job is one reparent of one shard. Its in-memory state is only an optimization, because a node
// that resumes the workflow creates a new job.
type job struct {
	Deps
	spec        *orchv1.RecoverySpec
	isEmergency bool
	// swapCache holds the records with the new term that the swap is writing. If it is nil, they
	// must be read.
	swapCache atomic.Pointer[cachedShard]
	// queue serializes this node's planned reparents. releaseSlot gives up this job's slot in it.
	queue       plannedQueue
	releaseSlot func()
	// preattached is true if a semi-sync replica already replicates from the candidate. It is lost
	// when another node resumes the workflow.
	preattached bool
}

// cachedShard holds a shard's records and the time when they were read.
type cachedShard struct {
	shard discovery.Shard
	at    time.Time
}

func (j *job) path() string { return j.spec.GetKeyspace() + "/" + j.spec.GetShard() }

// manualWithoutTimeout reports whether an operator has requested the reparent and set no timeout.
func (j *job) manualWithoutTimeout() bool { return j.spec.GetCause() == "" && j.spec.Timeout == nil }

func (j *job) refresher() discovery.Refresher {
	return discovery.Refresher{Topo: j.Topo, Agents: j.Agents}
}

// records reads the shard's records. It fails permanently if the term has changed since the
// reparent was requested.
func (j *job) records(ctx context.Context) (*discovery.Shard, error) {
	shard, err := j.refresher().Records(ctx, j.spec.GetKeyspace(), j.spec.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil, run.Permanent(err)
	}
	if err != nil {
		return nil, err
	}
	if term := shard.Record.GetTerm(); term != j.spec.GetTerm() {
		return nil, run.Refused(
			"shard %s is now in term %d, but the reparent was requested in term %d",
			j.path(), term, j.spec.GetTerm())
	}
	return shard, nil
}

// Names of the workflow facts that steps store for later steps.
const (
	// factNew is the selected candidate. factCatchUp is the tablet from which it must first catch
	// up.
	factNew     = "new_primary"
	factCatchUp = "catch_up_from"
	// factReceived is the candidate's combined received and applied position. It is absent if
	// unknown.
	factReceived = "received"
	// factPromotionPosition is the position at which the new term starts. It is absent for an
	// initial reparent.
	factPromotionPosition = "promotion_position"
	// factKeepsCommits is the result of recovery.KeepsCommits.
	factKeepsCommits = "keeps_commits"
	// factLease is the revision of the old lease that the record swap requires. It is absent if the
	// swap does not depend on the lease.
	factLease = "lease_revision"
	// factIdleSessions is the encoded topov1.Switchover of a planned reparent. It is absent if no
	// idle sessions are known.
	factIdleSessions = "idle_sessions"
	// factFencedAt is when a writable old primary was fenced remotely, fully or partially. It is
	// absent otherwise.
	factFencedAt = "fenced_at"
)

// recordPlan stores the selected candidate and the plan's notes in the journal. The notes are
// warnings, because they can say that transactions are lost.
func recordPlan(w *run.Work, p recovery.Plan) error {
	for _, note := range p.Notes {
		w.Warn(note)
	}
	from := workflow.Text(p.CatchUp)
	if p.CatchUp == "" {
		from = nil
	}
	return errors.Join(w.Set(factNew, workflow.Text(p.New)), w.Set(factCatchUp, from))
}

// recordOutage stores when the outage began, unless began is zero or an earlier attempt has done
// so.
func recordOutage(w *run.Work, began time.Time) error {
	if _, stored := w.Facts().Time(recovery.FactOutageBegan); stored || began.IsZero() {
		return nil
	}
	return w.Set(recovery.FactOutageBegan, workflow.Time(began))
}

// successor returns the candidate that an earlier step selected.
func successor(w *run.Work) (string, error) {
	alias, ok := w.Facts().Text(factNew)
	if !ok {
		return "", run.Permanent(errors.New("no candidate has been selected"))
	}
	return alias, nil
}

// successorAndShard returns the selected candidate and the shard's current records.
func (j *job) successorAndShard(ctx context.Context, w *run.Work) (next string, shard *discovery.Shard, err error) {
	if next, err = successor(w); err != nil {
		return "", nil, err
	}
	shard, err = j.records(ctx)
	return next, shard, err
}
