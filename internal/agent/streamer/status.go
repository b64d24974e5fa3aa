package streamer

import (
	"maps"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/copier"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// rateWindow is the period over which the copy rate is measured. The first estimate is available
// after firstRateDelay.
const rateWindow, firstRateDelay = 5 * time.Second, 500 * time.Millisecond

// streamStatus holds the status that a stream reports.
type streamStatus struct {
	mu       sync.Mutex
	progress copier.Progress
	err      error
	// sizes holds the estimated row count of each table.
	sizes      map[string]uint64
	waitingFor string
	// windowRows and windowStart are the row count and the time at the start of the current window.
	// rate is the rate in the previous window. During the first window it is a running estimate.
	windowRows      uint64
	windowStart     time.Time
	rate            float64
	pastFirstWindow bool
}

// start records the table sizes and resets the rate.
func (t *streamStatus) start(sizes map[string]uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sizes, t.windowStart, t.rate, t.pastFirstWindow, t.waitingFor = sizes, time.Time{}, 0, false, ""
}

// setError records why the stream is stalled and reports whether the error differs from the
// previous one.
func (t *streamStatus) setError(err error) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	changed := t.err == nil || t.err.Error() != err.Error()
	t.err = err
	return changed
}

// setProgress records the progress of the stream and updates the rate.
func (t *streamStatus) setProgress(p copier.Progress) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.progress, t.err = p, nil
	now := time.Now()
	elapsed := now.Sub(t.windowStart)
	switch {
	case t.windowStart.IsZero() || p.Rows < t.windowRows:
		t.windowRows, t.windowStart = p.Rows, now
	case elapsed >= rateWindow, !t.pastFirstWindow && elapsed >= firstRateDelay:
		t.rate = float64(p.Rows-t.windowRows) / elapsed.Seconds()
		if elapsed >= rateWindow {
			t.windowRows, t.windowStart, t.pastFirstWindow = p.Rows, now, true
		}
	}
	return nil
}

// setResumePoint records the saved progress of a resumed stream that has not written anything yet.
// Without it the stream would appear to restart the copy.
func (t *streamStatus) setResumePoint(p copier.Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.progress.Batches == 0 && !t.progress.Copied {
		t.progress = p
	}
}

// setWaitingFor records what the stream is waiting for. An empty reason means that it is not
// waiting.
func (t *streamStatus) setWaitingFor(reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waitingFor = reason
}

func (t *streamStatus) report(m *reshardv1.Movement) *tabletv1.StreamStatus {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.progress
	out := &tabletv1.StreamStatus{
		Workflow: m.Workflow, Generation: m.Generation, Copied: &p.Done, Rows: &p.Rows, Bytes: &p.Bytes,
		Changes: &p.Changes, ErrorPermanent: proto.Bool(isPermanent(t.err)),
	}
	if t.err != nil {
		out.Error = proto.String(t.err.Error())
	}
	if t.waitingFor != "" {
		out.WaitsFor = &t.waitingFor
	}
	if !p.Done && t.sizes != nil {
		var total uint64
		for n := range maps.Values(t.sizes) {
			total += n
		}
		out.TotalRows, out.RowsPerSecond, out.Indexing = &total, &t.rate, &p.Copied
		if p.Table != "" {
			out.Table, out.TableRows, out.TableTotalRows = &p.Table, &p.TableRows, proto.Uint64(t.sizes[p.Table])
		}
	}
	if !p.Committed.IsZero() {
		// Binlog commit timestamps have a resolution of one second.
		out.Lag = durationpb.New(max(0, time.Since(p.Committed)-time.Second).Truncate(time.Millisecond))
	}
	return proto.Clone(out).(*tabletv1.StreamStatus)
}
