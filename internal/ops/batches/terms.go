package batches

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factTerms has "shard=promotedAt" for each serving shard, as of the last check.
	factTerms = "terms"
	// factTermsAt is when factTerms was read, in Unix nanoseconds.
	factTermsAt = "terms_at"
	// factLostOn names a shard that may have lost commits. A reshard must not erase that finding.
	factLostOn = "lost_on"
)

// failoverKind is reparent.Emergency, which this layer must not import.
const failoverKind = "emergency_reparent"

// checkTerms stops the workflow if a shard may have lost commits since the last call. The positions
// cannot show that for the latest batch, of which the other shards may have kept their parts. It
// must follow the fence.
func (j *job) checkTerms(ctx context.Context) error {
	w, now := j.work, time.Now()
	all, err := j.Topo.Shards(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	recorded, _ := w.Facts().Texts(factTerms)
	known := map[string]int64{}
	for _, entry := range recorded {
		shard, since, _ := strings.Cut(entry, "=")
		if known[shard], err = strconv.ParseInt(since, 10, 64); err != nil {
			return run.Permanent(err)
		}
	}
	var current, kept []string
	for _, s := range all {
		if _, ok := known[s.GetName()]; ok {
			kept = append(kept, s.GetName())
		}
		if s.GetServing() {
			current = append(current, fmt.Sprintf("%s=%d", s.GetName(), promotedAt(s)))
		}
		if since, ok := known[s.GetName()]; ok && since != promotedAt(s) {
			isIntact, err := j.isIntactSince(ctx, s, since)
			if err == nil && !isIntact {
				err = errors.Join(w.Set(factLostOn, workflow.Text(s.GetName())), w.Save(ctx))
			}
			if err != nil {
				return err
			}
		}
	}
	hasOtherShards := len(kept) != len(known) || len(kept) != len(all)
	if len(known) > 0 && hasOtherShards && !slices.Equal(current, recorded) {
		if err := j.checkOtherShards(ctx, kept); err != nil {
			return err
		}
	}
	if shard, ok := w.Facts().Text(factLostOn); ok {
		return run.Refused("a failover of shard %s may have lost committed batches, so it is unknown which rows "+
			"are done; cancel the workflow and check the rows", shard)
	}
	if slices.Equal(current, recorded) {
		return nil
	}
	return errors.Join(w.Set(factTerms, workflow.Texts(current)),
		w.Set(factTermsAt, workflow.Number(now.UnixNano())), w.Save(ctx))
}

// checkOtherShards sets factLostOn after a lossy failover of a shard that is not in kept. An added
// or deleted shard lacks one end of the chain of promotions that isIntactSince follows.
func (j *job) checkOtherShards(ctx context.Context, kept []string) error {
	nanos, _ := j.work.Facts().Number(factTermsAt)
	since := time.Unix(0, nanos)
	// The journal's limits apply to all keyspaces together.
	list, err := run.NewJournal(j.Topo, slog.New(slog.DiscardHandler)).List(ctx, run.Filter{Finished: true})
	if err != nil {
		return err
	}
	list = slices.DeleteFunc(list, func(w *workflowv1.Workflow) bool { return w.GetUpdatedAt().AsTime().Before(since) })
	if len(list) >= run.KeepFinished || time.Since(since) > run.KeepFinishedFor {
		return run.Refused("the shards have changed, and the journal may no longer have their failovers, so it is " +
			"unknown which rows are done; cancel the workflow and check the rows")
	}
	type term struct {
		shard  string
		number uint64
	}
	// A failed attempt is harmless if another has ended the same term without loss.
	endedIntact := map[term]bool{}
	for _, w := range list {
		spec := new(orchv1.RecoverySpec)
		isFailover := w.GetKind() == failoverKind && w.GetState() != workflowv1.State_STATE_DECLINED
		isInKeyspace := w.GetSpec().UnmarshalTo(spec) == nil && spec.GetKeyspace() == j.spec.GetKeyspace()
		if !isFailover || !isInKeyspace || slices.Contains(kept, spec.GetShard()) {
			continue
		}
		_, isIntact := workflow.Facts(w.GetFacts()).Number(batchdml.FactIntactTo)
		if !isIntact && !workflow.Final(w.GetState()) {
			return fmt.Errorf("the recovery %s has not ended", w.GetId())
		}
		t := term{spec.GetShard(), spec.GetTerm()}
		endedIntact[t] = endedIntact[t] || isIntact
	}
	for t, isIntact := range endedIntact {
		if !isIntact {
			return errors.Join(j.work.Set(factLostOn, workflow.Text(t.shard)), j.work.Save(ctx))
		}
	}
	return nil
}

// isIntactSince reports whether the journal shows that each reparent since a promotion has
// kept all commits. It returns an error while that is not yet known.
func (j *job) isIntactSince(ctx context.Context, s *topov1.Shard, since int64) (bool, error) {
	journal := run.NewJournal(j.Topo, slog.New(slog.DiscardHandler))
	list, err := journal.List(ctx, run.Filter{Keyspace: s.GetKeyspace(), Finished: true})
	if err != nil {
		return false, err
	}
	var pending error
	previous := map[int64]int64{}
	for _, w := range list {
		spec, facts := new(orchv1.RecoverySpec), workflow.Facts(w.GetFacts())
		if w.GetSpec().UnmarshalTo(spec) != nil || spec.GetShard() != s.GetName() {
			continue
		}
		if to, ok := facts.Number(batchdml.FactIntactTo); ok {
			previous[to], _ = facts.Number(batchdml.FactIntactFrom)
		} else if !workflow.Final(w.GetState()) && spec.GetTerm() < s.GetTerm() {
			pending = fmt.Errorf("the recovery %s has not ended", w.GetId())
		}
	}
	at := promotedAt(s)
	for range len(previous) {
		from, ok := previous[at]
		if ok && from == since {
			return true, nil
		}
		at = from
	}
	return false, pending
}

// promotedAt identifies the promotion of a shard's primary.
func promotedAt(s *topov1.Shard) int64 { return s.GetPrimarySince().AsTime().UnixNano() }
