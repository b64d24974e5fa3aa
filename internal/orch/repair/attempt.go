package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
)

// attempt is one execution of a repair step.
type attempt struct {
	kind
	work *run.Work
	spec *orchv1.RecoverySpec
	// code is the finding being repaired. If the spec names none, it is empty until one is found.
	code analysis.Code
	// tablet is the alias of the tablet being repaired. shard is the most recently read state.
	tablet string
	shard  *discovery.Shard
	// remotelyFenced is true if the server was made read-only by something other than its own
	// agent.
	remotelyFenced bool
}

func (k kind) newAttempt(w *run.Work) (*attempt, error) {
	r := &attempt{kind: k, work: w, spec: new(orchv1.RecoverySpec)}
	if err := w.Spec(r.spec); err != nil {
		return nil, err
	}
	r.code = analysis.Code(r.spec.GetCause())
	return r, nil
}

// refresh rereads the shard and returns the finding being repaired, or nil if it has cleared. It
// fails permanently if the term has changed since the repair was planned.
func (r *attempt) refresh(ctx context.Context) (*analysis.Finding, error) {
	// The time is taken before the read, so that the records never seem newer than they are.
	readAt := time.Now()
	shard, err := discovery.Refresher{Topo: r.deps.Topo, Agents: r.deps.Agents}.Records(ctx, r.spec.GetKeyspace(),
		r.spec.GetShard())
	if err != nil {
		return nil, err
	}
	primary := shard.Record.GetPrimary()
	if r.tablet = r.spec.GetTablet(); r.tablet == "" {
		r.tablet = primary
	}
	switch now := shard.Record.GetTerm(); {
	// Raising the term is the purpose of this action, so a higher term means that it is done.
	case r.restoresRecord && now > r.spec.GetTerm():
		return nil, nil
	case now != r.spec.GetTerm():
		return nil, run.Permanent(fmt.Errorf("the repair was planned in term %d, but %s is now in term %d",
			r.spec.GetTerm(), shard.Path(), now))
	}
	aliases := []string{r.tablet, primary} // primary last, so that newer transactions do not appear errant
	// The finding rests on the agreement of all tablets.
	if r.restoresRecord {
		aliases = evidence.Aliases(shard.Tablets)
	}
	for _, alias := range aliases {
		if _, ok := shard.Tablets[alias]; !ok {
			return nil, run.Permanent(fmt.Errorf("%s no longer has tablet %s", shard.Path(), alias))
		}
	}
	reports := map[string]evidence.Observation{}
	for _, alias := range aliases {
		// The tablet may be the primary itself.
		if _, polled := reports[alias]; polled {
			continue
		}
		polledAt := time.Now()
		shard.PollOne(ctx, statusTimeout, alias)
		t := shard.Tablets[alias]
		reports[alias] = evidence.Observation{
			Record: t.Record, Status: t.Status, ReceivedAt: time.Now(), Unreachable: t.Unreachable,
			Rejected: t.Rejected, Since: polledAt,
			TriedAt: polledAt,
		}
	}
	r.shard = shard
	snapshot := evidence.Build(evidence.Input{
		Observer: r.deps.Name, Release: r.deps.Release, Keyspace: shard.Keyspace, Shard: shard.Record,
		Tablets: slices.Collect(maps.Values(r.records())), RecordsAt: readAt, Reports: reports,
		RecordsDelay: r.deps.Topo.Allow(0, 2),
	}, time.Now())
	return r.pick(analysis.Analyze(snapshot)), nil
}

// pick returns the finding named in the spec or, if there is none, the first one that calls for
// this action.
func (r *attempt) pick(list []analysis.Finding) *analysis.Finding {
	matching := slices.DeleteFunc(list, func(f analysis.Finding) bool {
		otherCause := r.code != "" && f.Code != r.code
		return f.Tablet != r.tablet || f.Action != r.name || otherCause
	})
	repairable := func(f analysis.Finding) bool { return f.Status == analysis.Repair }
	switch i := slices.IndexFunc(matching, repairable); {
	case i >= 0:
		return &matching[i]
	// A finding that is unknown or suppressed has not cleared, so the caller must still see it.
	case len(matching) > 0:
		return &matching[0]
	}
	return nil
}

// records returns the tablet records by alias.
func (r *attempt) records() map[string]*topov1.Tablet {
	out := make(map[string]*topov1.Tablet, len(r.shard.Tablets))
	for alias, t := range r.shard.Tablets {
		out[alias] = t.Record
	}
	return out
}

// status returns the tablet's latest status, or nil if its agent did not respond.
func (r *attempt) status() *tabletv1.FullStatus { return r.shard.Tablets[r.tablet].Status }

// agentUnreachable reports whether the tablet's agent failed to respond.
func (r *attempt) agentUnreachable() bool { return r.status() == nil }

// errPreempted ends a repair permanently so that a failover can run. Remaining problems are
// detected again once the shard has a primary.
var errPreempted = run.Permanent(
	errors.New("repair aborted: the primary may have failed, and its recovery takes priority"))

// whilePrimaryAlive returns a context that is canceled when the primary's agent reports a dead
// server or stops reporting. The caller must call the returned function.
func (r *attempt) whilePrimaryAlive(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	agent := r.shard.Agent(r.shard.Record.GetPrimary())
	done := make(chan struct{})
	go func() {
		defer close(done)
		// A dead host does not close the stream, so silence must end the repair too.
		idle := time.AfterFunc(evidence.AgentSilenceTimeout, func() { cancel(errPreempted) })
		defer idle.Stop()
		stream, err := agent.WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
		if err != nil {
			cancel(errPreempted)
			return
		}
		defer stream.Close()
		for stream.Receive() && !evidence.ServerDown(stream.Msg().GetStatus()) {
			idle.Reset(evidence.AgentSilenceTimeout)
		}
		cancel(errPreempted)
	}()
	return ctx, func() { cancel(nil); <-done }
}
