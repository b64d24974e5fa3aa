package digests

import (
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// maxCollected limits the batches in one response to the collector. It catches up on an hour in
// six minutes.
const maxCollected = 11

// backlog holds the batches that the cluster's history may still lack. Its lock is held while the
// recent totals of the entries are read, so that a reader sees each statement in exactly one batch.
type backlog struct {
	mu      sync.Mutex
	batches []*gatewayv1.Batch // complete and immutable, oldest first
	last    uint64             // the number of the latest complete batch
	start   time.Time          // of the open batch
}

// CompleteBatch ends the open batch, and starts one for the minute of now. Run calls it each
// minute. A gateway that stops calls it after its last statement.
func (r *Recorder) CompleteBatch(now time.Time) {
	b := &r.backlog
	b.mu.Lock()
	defer b.mu.Unlock()
	if batch := r.openBatch(nil, true); batch != nil {
		b.batches = append(b.batches, batch)
		b.last++
	}
	b.start = now.Truncate(time.Minute)
	b.batches = slices.DeleteFunc(b.batches, func(batch *gatewayv1.Batch) bool {
		return batch.GetStart() < b.start.Add(-insight.BacklogAge).Unix()
	})
	b.batches = last(b.batches, int(insight.BacklogAge/time.Minute)+1) // in case the clock was set back
}

// openBatch returns the rows of the open batch that filter selects, or nil if there is nothing to
// report. If reset is true, the next batch starts empty. The caller must hold the backlog's lock.
func (r *Recorder) openBatch(filter *controlv1.ListDigestsRequest, reset bool) *gatewayv1.Batch {
	type recentEntry struct {
		key
		shape *Shape
		totals
	}
	var sum insight.Sum
	var recent []recentEntry
	for i := range r.stripes {
		st := &r.stripes[i]
		recent = recent[:0]
		st.mu.Lock()
		sum.Omit(st.evictedLoad.calls, int64(st.evictedLoad.total))
		for k, e := range st.entries {
			if e.recent.calls == 0 {
				continue
			}
			recent = append(recent, recentEntry{k, e.shape, e.recent})
			if reset {
				e.earlier.merge(&e.recent)
				e.recent = totals{}
			}
		}
		if reset {
			st.evictedLoad = databaseLoad{}
		}
		st.mu.Unlock()
		for j := range recent {
			if row := recent[j].row(recent[j].key, recent[j].shape); insight.Selects(filter, row) {
				sum.AddRow(row)
			}
		}
	}
	summary := sum.Summary(insight.MaxSummaryRows)
	if len(summary.GetRows()) == 0 && summary.GetOmittedCalls() == 0 {
		return nil
	}
	return &gatewayv1.Batch{Number: new(r.backlog.last + 1), Start: new(r.backlog.start.Unix()), Summary: summary}
}

// Backlog implements InsightService.GetBacklog. The caller must not modify the batches.
func (r *Recorder) Backlog(req *gatewayv1.GetBacklogRequest) (batches []*gatewayv1.Batch) {
	b := &r.backlog
	b.mu.Lock()
	defer b.mu.Unlock()
	isStored := func(batch *gatewayv1.Batch) bool { return batch.GetNumber() <= req.GetAfter() }
	if req.Filter == nil {
		// These were stored a minute ago. A reader that knew an older history has long finished.
		b.batches = slices.DeleteFunc(b.batches, isStored)
		return slices.Clone(b.batches[:min(len(b.batches), maxCollected)])
	}

	// Until the history is stored, there is an hour of batches. They share the size of a response.
	rows := insight.MaxSummaryRows * maxCollected / max(len(b.batches), maxCollected)
	for _, batch := range b.batches {
		if isStored(batch) {
			continue
		}
		var sum insight.Sum
		sum.Omit(batch.GetSummary().GetOmittedCalls(), batch.GetSummary().GetOmittedNanos())
		for _, row := range batch.GetSummary().GetRows() {
			if insight.Selects(req.GetFilter(), row) {
				sum.AddRow(row)
			}
		}
		batches = append(batches,
			&gatewayv1.Batch{Number: batch.Number, Start: batch.Start, Summary: sum.Summary(rows)})
	}
	if open := r.openBatch(req.GetFilter(), false); open != nil {
		batches = append(batches, open)
	}
	return batches
}

// Unconfirmed returns the complete batches of which the gateway does not know that they are stored.
func (r *Recorder) Unconfirmed() []*gatewayv1.Batch {
	r.backlog.mu.Lock()
	defer r.backlog.mu.Unlock()
	return slices.Clone(r.backlog.batches)
}

func (t *totals) row(k key, shape *Shape) *gatewayv1.SummaryRow {
	row := &gatewayv1.SummaryRow{
		Digest: new(k.id), User: new(validText(k.user)), Database: new(validText(k.database)), Text: &shape.Text,
		PlanType: new(t.typ.String()), Calls: new(t.calls), Errors: new(t.errors),
		TotalNanos: new(int64(t.total)), MaxNanos: new(int64(t.longest)),
		RowsReturned: new(t.returned), RowsAffected: new(t.affected), Shards: new(t.shards),
		FirstSeen: new(t.first), LastSeen: new(t.last), Latency: t.latency.Counts(),
	}
	if t.errno != 0 {
		row.LastErrno = new(uint32(t.errno))
	}
	return row
}
