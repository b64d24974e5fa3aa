package orch

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const eventWritesRestored obs.EventName = "recovery_write_wait_ended"

const (
	// writeCheckInterval is how often the cached reports are checked while a recovery awaits a
	// write. An operator's reparent command may be waiting. slowWriteCheckInterval applies once all
	// waits are older than writeTakeoverDelay.
	writeCheckInterval     = 25 * time.Millisecond
	slowWriteCheckInterval = 500 * time.Millisecond
	// writeTakeoverDelay is how long other nodes leave the wait to the node that ran the recovery.
	// The outage began on that node's clock.
	writeTakeoverDelay = 5 * time.Second
	// resultTimeout bounds recording one result, and resultRetryDelay follows a failure.
	resultTimeout    = 30 * time.Second
	resultRetryDelay = time.Second
	// maxConcurrentResults limits the results that are recorded at once after the loss of a host.
	maxConcurrentResults = 32
)

// awaitWrites completes the recoveries that wait for an acknowledged write, until ctx is done. It
// holds no lock. Every node may do this, and a compare-and-swap selects the one that reports it.
func (l *Orchestrator) awaitWrites(ctx context.Context) {
	for ctx.Err() == nil {
		awaiting := l.cache.awaitingWrite()
		if len(awaiting) == 0 {
			select {
			case <-ctx.Done():
			case <-l.historyChanged:
			}
			continue
		}
		var group errgroup.Group
		group.SetLimit(maxConcurrentResults)
		delay := slowWriteCheckInterval
		for _, a := range awaiting {
			if time.Since(a.ObservedEnd) < writeTakeoverDelay {
				if a.Record.GetOwner().GetName() != l.cfg.Name {
					continue
				}
				delay = writeCheckInterval
			}
			group.Go(func() error {
				ctx, cancel := context.WithTimeout(ctx, resultTimeout)
				defer cancel()
				if result := l.writeResult(ctx, a); result != nil {
					return l.recordWriteResult(ctx, a, result)
				}
				return nil
			})
		}
		if err := group.Wait(); err != nil && ctx.Err() == nil {
			l.cfg.Log.Warn("failed to record the end of a recovery; retrying", "error", err)
			delay = resultRetryDelay
		}
		select {
		case <-ctx.Done():
		case <-l.historyChanged:
		case <-time.After(delay):
		}
	}
}

// writeResult returns the facts that end a recovery's wait, or nil if it must go on.
func (l *Orchestrator) writeResult(ctx context.Context, a policy.AwaitingWrite) workflow.Facts {
	number, _ := workflow.Facts(a.Record.GetFacts()).Number(recovery.FactWriteTerm)
	term := uint64(number)
	shard, tablets := l.observeShard(a.Spec)
	// The cache also lacks the shard while this node starts.
	if shard == nil {
		_, _, err := l.cfg.Topo.Shard(ctx, a.Spec.GetKeyspace(), a.Spec.GetShard())
		if deleted := errors.Is(err, topo.ErrNotFound); !deleted {
			return nil
		}
	}
	result := workflow.Facts{
		recovery.FactWaitEnded:        workflow.Time(time.Now()),
		recovery.FactFinishedRevision: workflow.Number(a.Revision),
	}
	// All tablets are asked, because the primary of the term may have been replaced since.
	for _, o := range tablets {
		write := recovery.FindFirstWrite(o, term, term != a.Spec.GetTerm(), a.Record.GetUpdatedAt().AsTime())
		if !write.Acknowledged {
			continue
		}
		result[recovery.FactWriteAcknowledged] = workflow.Flag(true)
		// A negative outage can come only from the clocks of two control nodes.
		if !a.OutageBegan.IsZero() && write.At.After(a.OutageBegan) {
			result[recovery.FactOutage] = workflow.Number(write.At.Sub(a.OutageBegan).Microseconds())
		}
		return result
	}
	if shard == nil || shard.GetTerm() > term {
		result[recovery.FactWriteAcknowledged] = workflow.Flag(false)
		return result
	}
	return nil
}

// observeShard returns the cached record of a recovery's shard, or nil, and the reports of its
// tablets.
func (l *Orchestrator) observeShard(spec *orchv1.RecoverySpec) (shard *topov1.Shard, tablets []evidence.Observation) {
	view := l.cfg.Fleet.Keyspaces()[spec.GetKeyspace()]
	if view == nil {
		return nil, nil
	}
	for _, t := range view.Tablets {
		if t.GetShard() == spec.GetShard() {
			tablets = append(tablets, l.cfg.Fleet.Observe(t))
		}
	}
	slices.SortFunc(tablets, func(a, b evidence.Observation) int {
		return strings.Compare(a.Record.GetAlias(), b.Record.GetAlias())
	})
	return view.Shards[spec.GetShard()], tablets
}

// recordWriteResult adds a result to a recovery's finished record and announces it.
func (l *Orchestrator) recordWriteResult(ctx context.Context, a policy.AwaitingWrite, result workflow.Facts) error {
	w := proto.CloneOf(a.Record)
	maps.Copy(w.Facts, result)
	delete(w.Facts, recovery.FactNotWritable) // the result supersedes it
	err := l.cfg.Topo.PutFinishedWorkflow(ctx, w, a.Revision)
	// Another node has recorded it, or this one has and its cache is behind.
	if errors.Is(err, topo.ErrConflict) {
		return nil
	}
	if err != nil {
		return err
	}
	r := recovery.ResultOf(w)
	attrs := []slog.Attr{slog.String("workflow", w.GetId()), slog.String("state", workflow.StateName(r.State))}
	if r.Outage != nil {
		attrs = append(attrs, slog.Duration("outage", *r.Outage))
		l.metrics.outage.WithLabelValues(w.GetKind()).Observe(r.Outage.Seconds())
	}
	obs.Event(ctx, l.cfg.Log, eventWritesRestored, attrs...)
	if e, ok := hooks.OutcomeEvent(w); ok {
		l.cfg.Hooks.Fire(ctx, e)
	}
	return nil
}

// WriteObstacle says what keeps the shard of a recovery from acknowledging a write.
func (l *Orchestrator) WriteObstacle(spec *orchv1.RecoverySpec) string {
	shard, tablets := l.observeShard(spec)
	if shard == nil {
		return "this control node has no record of the shard"
	}
	return recovery.WriteObstacle(shard, tablets, time.Now())
}
