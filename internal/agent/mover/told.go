package mover

import (
	"maps"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move/copy"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// rateTime is over how long the speed of a copy is taken, firstRate after how long there is a first one.
const rateTime, firstRate = 5 * time.Second, 500 * time.Millisecond

// told is what a stream says of itself.
type told struct {
	mu  sync.Mutex
	now copy.Progress
	err error
	// sizes are about how many rows the tables have.
	sizes map[string]uint64
	waits string
	// from and since are the rows that were copied when the present speed began to be taken, rate is the one before. The first, which has none before it, is told while it
	// is taken.
	from   uint64
	since  time.Time
	rate   float64
	second bool
}

// begins notes how much there is to copy.
func (t *told) begins(sizes map[string]uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sizes, t.since, t.rate, t.second, t.waits = sizes, time.Time{}, 0, false, ""
}

// fails notes why the stream stands still, and says whether that is news.
func (t *told) fails(err error) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	news := t.err == nil || t.err.Error() != err.Error()
	t.err = err
	return news
}

// goes notes how far the stream is.
func (t *told) goes(p copy.Progress) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.now, t.err = p, nil
	now := time.Now()
	took := now.Sub(t.since)
	switch {
	case t.since.IsZero() || p.Rows < t.from:
		t.from, t.since = p.Rows, now
	case took >= rateTime, !t.second && took >= firstRate:
		t.rate = float64(p.Rows-t.from) / took.Seconds()
		if took >= rateTime {
			t.from, t.since, t.second = p.Rows, now, true
		}
	}
	return nil
}

// resumes notes where a stream was taken up that has written nothing since: else it would seem to copy from the beginning.
func (t *told) resumes(p copy.Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.now.Part == 0 && !t.now.Copied {
		t.now = p
	}
}

// waitsFor notes what the stream waits for; "" is nobody.
func (t *told) waitsFor(whom string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.waits = whom
}

func (t *told) report(m *reshardv1.Movement) *tabletv1.StreamStatus {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.now
	out := &tabletv1.StreamStatus{Workflow: m.Workflow, Leg: m.Leg, Copied: &p.Done, Rows: &p.Rows, Bytes: &p.Bytes, Changes: &p.Changes, NeverHeals: proto.Bool(neverHeals(t.err))}
	if t.err != nil {
		out.Error = proto.String(t.err.Error())
	}
	if t.waits != "" {
		out.WaitsFor = &t.waits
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
		// A server says when it committed in whole seconds.
		out.Lag = durationpb.New(max(0, time.Since(p.Committed)-time.Second).Truncate(time.Millisecond))
	}
	return proto.Clone(out).(*tabletv1.StreamStatus)
}
