package streamer

import (
	"errors"
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
)

// rateWindow is the period over which the copy rate is measured. The first estimate is available
// after firstRateDelay.
const rateWindow, firstRateDelay = 5 * time.Second, 500 * time.Millisecond

// slowWrite is the duration after which a write in flight is reported.
const slowWrite = 5 * time.Second

// streamStatus holds the status that a stream reports.
type streamStatus struct {
	meter copyMeter

	mu       sync.Mutex
	progress copier.Progress
	// reported is true once progress is set. established and resumes are described in
	// tabletv1.StreamStatus.
	reported, established bool
	resumes               uint32
	// err is the latest error since the stream last advanced, and failingSince the time of the
	// first. remedy is set if err is permanent. rejections counts consecutive rejections by a
	// server.
	err          error
	failingSince time.Time
	remedy       string
	rejections   int
	// writes holds the start times of the writes in flight, by target.
	writes map[string]time.Time
	// sizes holds the estimated row count of each table.
	sizes      map[string]uint64
	waitingFor string
	// readsFrom and noReplicaReason are described in tabletv1.StreamStatus.
	readsFrom, noReplicaReason string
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
	t.sizes = sizes
	t.windowStart = time.Time{}
	t.rate = 0
	t.pastFirstWindow = false
	t.waitingFor = ""
}

// setError records why the stream is stalled. It reports whether the error differs from the
// previous one and whether it is permanent.
func (t *streamStatus) setError(err error, remedy string) (changed, permanent bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err == nil {
		t.failingSince, t.rejections = time.Now(), 0
	}
	t.rejections++
	if remedy != move.RemedyFixServer {
		t.rejections = 0
	} else if t.rejections < rejectionsUntilPermanent {
		remedy = ""
	}
	changed = t.err == nil || t.err.Error() != err.Error() || t.remedy != remedy
	t.err, t.remedy, t.established = err, remedy, false
	return changed, remedy != ""
}

// setCaughtUp records that the stream has applied its backlog. An idle source causes no other
// progress that would clear an error.
func (t *streamStatus) setCaughtUp(p copier.Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clearError(p)
	t.progress, t.reported, t.established = p, true, true
	t.meter.observe(p.Rows, p.Bytes, p.Done, time.Now())
}

// clearError forgets the error of a stream that has advanced to p. The caller must hold mu.
func (t *streamStatus) clearError(p copier.Progress) {
	// Such a stream advances before each attempt, even if the duplicate is still there.
	if p.Done || !errors.Is(t.err, copier.ErrBuildUndone) {
		t.err = nil
	}
}

// acceptResume records the movement's resume count. It returns false if the count is new and the
// stream is failing, in which case the caller must replace the stream. A healthy stream keeps
// running, because a restart would abort its index builds.
func (t *streamStatus) acceptResume(resumes uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if resumes != t.resumes && t.err != nil {
		return false
	}
	t.resumes = resumes
	return true
}

// beginWrite records that a write to a target is in flight until done is called.
func (t *streamStatus) beginWrite(target string) (done func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.writes == nil {
		t.writes = map[string]time.Time{}
	}
	t.writes[target] = time.Now()
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.writes, target)
	}
}

// reportStall adds the current error or the slowest write to out. The caller must hold mu.
func (t *streamStatus) reportStall(out *tabletv1.StreamStatus, sealer rowdata.Sealer) {
	out.ErrorPermanent = new(t.err != nil && t.remedy != "")
	if out.GetErrorPermanent() {
		out.Remedy = &t.remedy
	}
	if t.err != nil {
		out.Error = new(describe(t.err, sealer))
		out.ErrorDetail = apierr.Detail(t.err)
		out.StalledFor = durationpb.New(time.Since(t.failingSince))
		return
	}
	if t.progress.Copied && !t.progress.Done {
		return // some index builds block writes until they finish
	}
	for target, began := range t.writes {
		if d := time.Since(began); d >= max(slowWrite, out.GetStalledFor().AsDuration()) {
			out.WaitsFor, out.StalledFor = new("a write to "+target), durationpb.New(d)
		}
	}
}

// setProgress records the progress of the stream and updates the rate.
func (t *streamStatus) setProgress(p copier.Progress) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	// A run that is about to fail at the same statement again first saves its unchanged position.
	if t.err != nil && (p.Batches != t.progress.Batches || p.Position.String() != t.progress.Position.String()) {
		t.clearError(p)
	}
	t.established = t.established || t.reported && p.Rows > t.progress.Rows
	t.progress, t.reported = p, true
	now := time.Now()
	t.meter.observe(p.Rows, p.Bytes, p.Done, now)
	elapsed := now.Sub(t.windowStart)
	switch {
	case t.windowStart.IsZero() || p.Rows < t.windowRows:
		t.windowRows, t.windowStart = p.Rows, now
	case elapsed >= rateWindow, !t.pastFirstWindow && elapsed >= firstRateDelay:
		t.rate = float64(p.Rows-t.windowRows) / elapsed.Seconds()
		if elapsed >= rateWindow {
			t.windowRows = p.Rows
			t.windowStart = now
			t.pastFirstWindow = true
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

// setReadsFrom records the tablet that supplies the copied rows, and reports whether it is another
// one than before.
func (t *streamStatus) setReadsFrom(alias, noReplicaReason string) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changed = alias != t.readsFrom
	t.readsFrom = alias
	t.noReplicaReason = noReplicaReason
	return changed
}

func (t *streamStatus) report(m *reshardv1.Movement, sealer rowdata.Sealer) *tabletv1.StreamStatus {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.progress
	out := &tabletv1.StreamStatus{
		Workflow: m.Workflow, Generation: m.Generation, Copied: &p.Done, Rows: &p.Rows, Bytes: &p.Bytes,
		Changes: &p.Changes, Resumes: &t.resumes, Established: &t.established,
		ReadsFrom: &t.readsFrom, NoReplicaReason: &t.noReplicaReason, ReplicaRows: &p.ReplicaRows,
	}
	if t.waitingFor != "" {
		out.WaitsFor = &t.waitingFor
	}
	t.reportStall(out, sealer)
	out.Recopies = &tabletv1.TableRecopies{List: recopies(m, p)}
	if !p.Done && t.sizes != nil {
		var total uint64
		for n := range maps.Values(t.sizes) {
			total += n
		}
		out.TotalRows = &total
		out.RowsPerSecond = &t.rate
		out.Indexing = &p.Copied
		if p.Table != "" {
			out.Table, out.TableRows, out.TableTotalRows = &p.Table, &p.TableRows, new(t.sizes[p.Table])
		}
	}
	if !p.Committed.IsZero() {
		// Binlog commit timestamps have a resolution of one second.
		out.Lag = durationpb.New(max(0, time.Since(p.Committed)-time.Second).Truncate(time.Millisecond))
	}
	return proto.Clone(out).(*tabletv1.StreamStatus)
}
