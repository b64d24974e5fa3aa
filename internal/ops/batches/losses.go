package batches

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// unresumable is a cause that no operator can remove, so the workflow fails instead of waiting.
type unresumable string

func (u unresumable) Error() string { return string(u) }

// checkLosses returns an unresumable error if the keyspace may have lost commits since the scan
// began. The positions cannot show that for the latest batch, of which the other shards may have
// kept their parts. It must follow the fence.
func (j *job) checkLosses(ctx context.Context) error {
	latest, err := j.Topo.LastLoss(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	recorded, isRecorded := j.work.Facts().Text(factLastLoss)
	if !isRecorded {
		return errors.Join(j.work.Set(factLastLoss, workflow.Text(latest)), j.work.Save(ctx))
	}
	if latest != recorded {
		return unresumable(latest + " may have lost committed batches")
	}
	return nil
}

// rescan returns a DELETE to its first row after a loss, as if the client had sent it again. loss
// is the result of topo.Topo.LastLoss before the fence, so that a later loss causes another rescan.
func (j *job) rescan(ctx context.Context, servers *primaries, loss string) error {
	w := j.work
	reported, _ := w.Facts().Number(batchdml.FactAffected)
	stored, _ := w.Facts().Number(factStored)
	start := &batchv1.Position{
		Last: j.position.GetLast(), Warnings: j.position.Warnings,
		// A lower count would look like another loss.
		AffectedRows: new(max(j.position.GetAffectedRows(), uint64(reported), uint64(stored))),
	}
	// The shards keep only a greater position. Zero must stay, because the barrier may be missing.
	if n := j.position.GetBatches(); n > 0 {
		start.Batches = new(n + 1)
	}
	if err := servers.store(ctx, start); err != nil {
		return err
	}
	return errors.Join(w.Set(factDone, nil), w.Set(factLastLoss, workflow.Text(loss)), w.Save(ctx))
}

// abandon ends the statement, and records an error that says which rows are done.
func (j *job) abandon(ctx context.Context, cause unresumable) error {
	// This also reads the positions again, because the loss may have followed the last fence.
	if err := j.close(ctx); err != nil {
		return err
	}
	if j.spec.GetVerb() == "DELETE" {
		return j.recordRejection(errcode.Refused("%s; send the DELETE again", cause))
	}
	return j.recordRejection(errcode.Refused("%s; %s", cause, j.describeDone(j.work.Facts())))
}

// recordLayout notes that the fenced shards have had all rows up to their positions.
func (j *job) recordLayout() error {
	w := j.work
	if known, _ := w.Facts().Texts(factLayout); slices.Equal(known, j.layout) {
		return nil
	}
	return errors.Join(w.Set(factLayout, workflow.Texts(j.layout)),
		w.Set(factLayoutSince, workflow.Number(int64(j.position.GetBatches()))))
}

// describeDone says what the last fence proves about the rows of an UPDATE, and the next step.
func (j *job) describeDone(facts workflow.Facts) string {
	layout, _ := facts.Texts(factLayout)
	since, _ := facts.Number(factLayoutSince)
	// A cutover gives every new shard the greatest position, whatever its rows lack.
	if !slices.Equal(layout, j.layout) {
		return "it is unknown which rows are done; check them before you send the UPDATE again"
	}
	done := "all rows are done up to " + j.describe(j.least)
	// One of several shards may keep its part of a batch whose only position is lost. A single
	// shard commits both together, except for the rows that a reshard has copied to it.
	isExact := len(layout) == 1 && j.least.GetBatches() >= uint64(since)
	switch {
	case j.least.GetDone():
		return done
	case isExact:
		return done + ", and none after it; send an UPDATE for the rest"
	}
	return done + "; some later rows may be done too, so check them before you send an UPDATE for the rest"
}

// describe names a place in the scan, with its key sealed.
func (j *job) describe(p *batchv1.Position) string {
	switch {
	case p.GetDone():
		return "the end"
	case len(p.GetAfter()) == 0:
		return "the start"
	}
	var key move.Key
	for _, literal := range p.GetAfter() {
		key = append(key, string(literal))
	}
	return rowdata.Sprintf("key (%s)", key.Printable()).Quote(j.Sealer.Style)
}
