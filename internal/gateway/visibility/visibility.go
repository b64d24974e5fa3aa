// Package visibility finds out whether a read of several shards may have seen a part of a
// transaction. It probes each primary for its redo records and receipts, before the read's first
// snapshot and after its last. See "Atomic reads" in docs/design/isolation.md.
package visibility

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

// Read describes the rows that a statement reads.
type Read struct {
	// Servers has the primary of each KEYSPACE/SHARD.
	Servers map[string]*pool.Pool
	Rows    footprint.Set
}

// isSpannedBy reports whether a transaction may have written the rows on two of the shards.
func (r Read) isSpannedBy(f footprint.Footprint) bool {
	shards := 0
	for shard := range r.Servers {
		if f.Touches(shard, r.Rows) {
			shards++
		}
	}
	return shards > 1
}

const (
	// probeTimeout limits one probe. A read takes a failure for a suspect.
	probeTimeout = 5 * time.Second
	// freshFor is how long a probe can precede a read. An older one is no less correct, but makes
	// suspects of transactions that had ended before the read.
	freshFor = 10 * time.Millisecond
	// busyFor is how long a transaction counts as a sign that others will write the same tables.
	busyFor = time.Minute
	// quietFor is how far IsQuiet looks back from the last probe.
	quietFor = time.Second
	// maxHistory limits the probes and footprints that are kept for one server.
	maxHistory = 4 * redo.KeptReceipts
	// maxIdle is how long the history of a server is kept without a probe.
	maxIdle = 10 * time.Minute
)

// Tracker shares the probes among a gateway's sessions. The zero value is ready for use, and is
// safe for concurrent use.
type Tracker struct {
	mu        sync.Mutex
	servers   map[*pool.Pool]*server
	committed time.Time // see NoteCommit
}

// server is the state of one primary. Tracker.mu guards it.
type server struct {
	history
	// lastBegan is when the last probe of history began.
	lastBegan time.Time
	// next is closed at the end of a probe that has not begun yet. It is nil if no session waits
	// for one.
	next      chan struct{}
	isProbing bool
}

// NoteCommit tells the tracker that a cross-shard transaction has just ended, so that a client's
// next read does not take its own commit for a suspect.
func (t *Tracker) NoteCommit() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.committed = time.Now()
}

// Prepare should precede the first snapshot of a read. It waits for the probes until ctx ends, and
// reports whether they already have a suspect.
func (t *Tracker) Prepare(ctx context.Context, r Read) (hasSuspect bool) {
	t.mu.Lock()
	since := time.Now().Add(-freshFor)
	if t.committed.After(since) {
		since = t.committed
	}
	t.mu.Unlock()
	t.await(ctx, r, since)
	return t.anyHistory(r, func(h *history) bool { return h.isCommitting(r.isSpannedBy) })
}

// IsBusy reports whether recent probes have seen a transaction that spans the tables of a read.
func (t *Tracker) IsBusy(r Read) bool {
	tables := Read{r.Servers, r.Rows.Tables()}
	return t.anyHistory(r, func(h *history) bool { return h.hasSeen(time.Now().Add(-busyFor), tables.isSpannedBy) })
}

// IsQuiet reports whether a read is unlikely to meet a suspect if it omits Prepare. Each server has
// been probed since this gateway's last cross-shard commit, and its latest probes have seen no
// transaction that spans the read's tables.
func (t *Tracker) IsQuiet(r Read) bool {
	tables := Read{r.Servers, r.Rows.Tables()}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range r.Servers {
		s := t.serverOf(p)
		if !s.lastBegan.After(t.committed) || s.hasSeen(s.lastBegan.Add(-quietFor), tables.isSpannedBy) {
			return false
		}
	}
	return true
}

// IsWhole reports whether a read has seen each transaction wholly or not at all. It must have taken
// all its snapshots between began and the call. False means that it may not have.
func (t *Tracker) IsWhole(ctx context.Context, r Read, began time.Time) bool {
	hasSuspect := func(h *history) bool { return h.hasSuspect(began, r.isSpannedBy) }
	return t.await(ctx, r, time.Now()) && !t.anyHistory(r, hasSuspect)
}

func (t *Tracker) anyHistory(r Read, matches func(*history) bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range r.Servers {
		if matches(&t.serverOf(p).history) {
			return true
		}
	}
	return false
}

// serverOf needs t.mu.
func (t *Tracker) serverOf(p *pool.Pool) *server {
	if t.servers == nil {
		t.servers = map[*pool.Pool]*server{}
	}
	if t.servers[p] == nil {
		maps.DeleteFunc(t.servers, func(_ *pool.Pool, s *server) bool {
			return !s.isProbing && time.Since(s.lastBegan) > maxIdle
		})
		t.servers[p] = new(server)
	}
	return t.servers[p]
}

// await waits until each server has a probe that began after since. It is false if ctx ends first.
func (t *Tracker) await(ctx context.Context, r Read, since time.Time) bool {
	var pending []chan struct{}
	t.mu.Lock()
	for _, p := range r.Servers {
		s := t.serverOf(p)
		if s.lastBegan.After(since) {
			continue
		}
		if s.next == nil {
			s.next = make(chan struct{})
		}
		pending = append(pending, s.next)
		if !s.isProbing {
			s.isProbing = true
			go t.probeWhileWanted(p, s)
		}
	}
	t.mu.Unlock()
	for _, done := range pending {
		select {
		case <-done:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// probeWhileWanted runs one probe at a time, each for all the sessions that are waiting.
func (t *Tracker) probeWhileWanted(p *pool.Pool, s *server) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s.next != nil {
		done, above := s.next, s.highest
		s.next = nil
		began := time.Now()
		t.mu.Unlock()
		result := runProbe(p, above)
		t.mu.Lock()
		result.ended = time.Now()
		s.add(result)
		s.lastBegan = began
		close(done)
	}
	s.isProbing = false
}

func runProbe(p *pool.Pool, above uint64) probe {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	// The sessions that wait may hold all other connections.
	c, err := p.GetOverflow(ctx)
	if err != nil {
		return probe{hasFailed: true}
	}
	defer c.Release()
	var rows [][]string
	err = c.EachRow(ctx, redo.Probe(above), func(row []string) { rows = append(rows, slices.Clone(row)) })
	if err != nil {
		return probe{hasFailed: true}
	}
	return parseProbe(rows, above)
}
