package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// applyTimeout is how long a primary may take to apply the relay log from a source that it
	// should not have.
	applyTimeout = 5 * time.Second
	// fenceTimeout limits each fencing method, which leaves time for the next one.
	fenceTimeout = 4 * time.Second
)

// Names of workflow facts in the journal.
const (
	// factTablet is the tablet whose record is changed. factType is its original type.
	factTablet = "tablet"
	factType   = "type_before"
	// factRemotelyFenced is set if the server was made read-only by something other than its own
	// agent.
	factRemotelyFenced = "fenced_remotely"
)

// errKeptStopped prevents a repair from restarting a receiver that a reparent has, or may have,
// stopped.
var errKeptStopped = errors.New("the receiver may be kept stopped by an unfinished reparent")

// errFenceFailed indicates that a server could not be fenced.
var errFenceFailed = errors.New("all methods of fencing the server failed")

// setWritable opens the primary. The recovery is done once it has acknowledged a write.
func setWritable(ctx context.Context, r *attempt) error {
	term := r.spec.GetTerm()
	err := r.work.Set(recovery.FactWriteTerm, workflow.Number(int64(term)))
	// On a retry, the primary may have been writable in between.
	if r.deps.LastWrite != nil && r.work.Attempt() == 1 {
		if last := r.deps.LastWrite(r.tablet, term); !last.IsZero() {
			err = errors.Join(err, r.work.Set(recovery.FactOutageBegan, workflow.Time(last)))
		}
	}
	if err != nil {
		return err
	}
	return promote(ctx, r)
}

// promote promotes the current primary again, which makes it writable and removes its source. If
// semi-sync is enabled it stays enabled, even if there are currently too few replicas.
func promote(ctx context.Context, r *attempt) error {
	ks, term := r.shard.Keyspace, r.spec.GetTerm()
	semiSync := r.status().GetSemiSync()
	// An unreported setting counts as enabled, because disabling it would release commits that no
	// replica has acknowledged.
	mayBeEnabled := semiSync == nil || semiSync.SourceEnabled == nil || semiSync.GetSourceEnabled()
	staysEnabled := ks.GetDurability() != topov1.Durability_DURABILITY_NONE && mayBeEnabled
	waits := durability.SemiSync(ks, r.records(), r.tablet) || staysEnabled
	return r.work.Act(ctx, r.tablet, fmt.Sprintf("make it the writable primary of term %d and remove its source", term),
		func(ctx context.Context) error {
			_, err := r.shard.Agent(r.tablet).Promote(ctx, connect.NewRequest(&tabletv1.PromoteRequest{
				Term: &term, Durability: ks.GetDurability().Enum(), Wait: durationpb.New(applyTimeout),
				SemiSync: &waits,
			}))
			return err
		})
}

// setSource points a tablet at the primary and starts any stopped replication threads.
func setSource(ctx context.Context, r *attempt) error {
	// An unreported flag counts as set. Restarting the receiver would let it acknowledge commits of
	// a primary that is being replaced.
	if rep := r.status().GetReplication(); rep == nil || rep.KeptStopped == nil || rep.GetKeptStopped() {
		return run.Permanent(errKeptStopped)
	}
	term, primary := r.spec.GetTerm(), r.shard.Record.GetPrimary()
	source := r.shard.Tablets[primary].Record
	acks := slices.Contains(durability.Ackers(r.shard.Keyspace, r.records(), primary), r.tablet)
	return r.work.Act(ctx, r.tablet, fmt.Sprintf("replicate from %s (semi-sync ACKs: %v)", primary, acks),
		func(ctx context.Context) error {
			_, err := r.shard.Agent(r.tablet).SetSource(ctx, connect.NewRequest(&tabletv1.SetSourceRequest{
				Term: &term, SourceAlias: &primary, Host: source.Host, Port: source.MysqlPort, Acks: &acks,
			}))
			return err
		})
}

// setSemiSync changes the source or replica semi-sync setting, depending on the finding.
func setSemiSync(ctx context.Context, r *attempt) error {
	req, detail := &tabletv1.SetSemiSyncRequest{Term: r.spec.Term}, ""
	switch r.code {
	case analysis.PrimarySemiSyncOff:
		req.Source, detail = new(true), "enable semi-sync on the primary"
	case analysis.PrimarySemiSyncOn:
		req.Source, detail = new(false), "disable semi-sync on the primary"
	case analysis.ReplicaSemiSyncOff:
		req.Replica, detail = new(true), "enable semi-sync ACKs on the replica"
	case analysis.ReplicaSemiSyncOn:
		req.Replica, detail = new(false), "disable semi-sync ACKs on the replica"
	default:
		return run.Permanent(fmt.Errorf("%s is not a semi-sync finding", r.code))
	}
	return r.work.Act(ctx, r.tablet, detail, func(ctx context.Context) error {
		_, err := r.shard.Agent(r.tablet).SetSemiSync(ctx, connect.NewRequest(req))
		return err
	})
}

// fence blocks writes on a server that is not the primary. It tries the tablet's own agent, then
// the other agents, then a direct SQL connection.
func fence(ctx context.Context, r *attempt) error {
	term := r.spec.GetTerm()
	var errs []error
	try := func(by, detail string, call func(ctx context.Context) error) bool {
		err := r.work.Act(ctx, by, detail, func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, fenceTimeout)
			defer cancel()
			return call(ctx)
		})
		errs = append(errs, err)
		return err == nil
	}
	demote := func(ctx context.Context) error {
		_, err := r.shard.Agent(r.tablet).Demote(ctx,
			connect.NewRequest(&tabletv1.DemoteRequest{Term: &term, Drain: durationpb.New(0)}))
		return err
	}
	// A dry run lists only the first method, because it cannot know whether that would fail.
	if !r.agentUnreachable() && try(r.tablet, "fence the server", demote) || r.work.Dry() {
		return nil
	}
	for _, alias := range evidence.Aliases(r.shard.Tablets) {
		if alias == r.tablet {
			continue
		}
		if try(alias, "fence the server of "+r.tablet, func(ctx context.Context) error {
			return r.fenceBy(ctx, alias)
		}) {
			return r.recordRemoteFence(ctx)
		}
	}
	if r.deps.Fence != nil && try("this node", "fence the server of "+r.tablet, func(ctx context.Context) error {
		_, err := r.deps.Fence(ctx, r.shard.Tablets[r.tablet].Record)
		return err
	}) {
		return r.recordRemoteFence(ctx)
	}
	return fmt.Errorf("%w: %w", errFenceFailed, errors.Join(errs...))
}

// fenceBy asks another tablet's agent to fence the server.
func (r *attempt) fenceBy(ctx context.Context, alias string) error {
	resp, err := r.shard.Agent(alias).FenceServer(ctx,
		connect.NewRequest(&tabletv1.FenceServerRequest{Term: r.spec.Term, Alias: &r.tablet}))
	if err == nil && !resp.Msg.GetReadOnly() {
		err = errors.New("clients were disconnected, but commits waiting for a semi-sync ACK prevent setting read_only")
	}
	return err
}

// recordRemoteFence stores in the journal that the server was fenced remotely. The step's
// completion check cannot learn that from an unreachable agent.
func (r *attempt) recordRemoteFence(ctx context.Context) error {
	r.remotelyFenced = true
	if err := r.work.Set(factRemotelyFenced, workflow.Flag(true)); err != nil {
		return err
	}
	return r.work.Save(ctx)
}

// setType corrects a tablet's type. It first records the original type for resetType.
func setType(ctx context.Context, r *attempt) error {
	want := topov1.TabletType_TABLET_TYPE_REPLICA
	if r.tablet == r.shard.Record.GetPrimary() {
		want = topov1.TabletType_TABLET_TYPE_PRIMARY
	}
	if err := r.work.Set(factTablet, workflow.Text(r.tablet)); err != nil {
		return err
	}
	if err := r.work.Set(factType, workflow.Number(int64(r.shard.Tablets[r.tablet].Record.GetType()))); err != nil {
		return err
	}
	// The original type must be in the journal before it is overwritten, or a node that takes over
	// could not roll back.
	if err := r.work.Save(ctx); err != nil {
		return err
	}
	return r.work.Act(ctx, r.tablet, "set the tablet type to "+recovery.TypeName(want),
		func(ctx context.Context) error { return r.putType(ctx, want) })
}

// resetType restores the recorded tablet type. It does nothing if no type was recorded or the
// tablet was deleted.
func resetType(ctx context.Context, r *attempt) error {
	before, known := r.work.Facts().Number(factType)
	if r.tablet, _ = r.work.Facts().Text(factTablet); !known || r.tablet == "" {
		return nil
	}
	typ := topov1.TabletType(before)
	return r.work.Act(ctx, r.tablet, "restore the tablet type to "+recovery.TypeName(typ),
		func(ctx context.Context) error {
			if err := r.putType(ctx, typ); !errors.Is(err, topo.ErrNotFound) {
				return err
			}
			return nil
		})
}

func (r *attempt) putType(ctx context.Context, typ topov1.TabletType) error {
	rec, rev, err := r.deps.Topo.Tablet(ctx, r.spec.GetKeyspace(), r.spec.GetShard(), r.tablet)
	if err != nil || rec.GetType() == typ {
		return err
	}
	rec.Type = &typ
	// The lock condition keeps a node that was paused from changing a type after a later reparent.
	_, err = r.deps.Topo.PutTablet(ctx, rec, rev, r.work.Fence()...)
	return err
}

// restoreRecord writes the term and primary that the tablet has stored to the shard record. All
// other tablets agree on them, so the term was not assigned to a different primary.
func restoreRecord(ctx context.Context, r *attempt) error {
	record := proto.Clone(r.shard.Record).(*topov1.Shard)
	// The idle sessions of a switchover belong to the term that is being replaced.
	record.Term, record.Primary, record.PrimarySince, record.Switchover = r.status().Term, r.status().TermPrimary,
		timestamppb.Now(), nil
	what := fmt.Sprintf("term %d, primary %s, instead of term %d, primary %s",
		record.GetTerm(), record.GetPrimary(), r.shard.Record.GetTerm(), r.shard.Record.GetPrimary())
	return r.work.Act(ctx, r.shard.Path(), what, func(ctx context.Context) error {
		_, err := r.deps.Topo.PutShard(ctx, record, r.shard.Revision, r.work.Fence()...)
		return err
	})
}
