package batches

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factTerms has "shard=promotedAt" for each serving shard, as of the last check.
	factTerms = "terms"
	// factLostOn names a shard that may have lost commits. A reshard must not erase that finding.
	factLostOn = "lost_on"
)

// checkTerms stops the workflow if a shard may have lost commits since the last call. The positions
// cannot show that for the latest batch, of which the other shards may have kept their parts. It
// must follow the fence.
func (j *job) checkTerms(ctx context.Context) error {
	w := j.work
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
	var current []string
	for _, s := range all {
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
	if shard, ok := w.Facts().Text(factLostOn); ok {
		return run.Refused("a failover of shard %s may have lost committed batches, so it is unknown which rows "+
			"are done; cancel the workflow and check the rows", shard)
	}
	if slices.Equal(current, recorded) {
		return nil
	}
	return errors.Join(w.Set(factTerms, workflow.Texts(current)), w.Save(ctx))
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
