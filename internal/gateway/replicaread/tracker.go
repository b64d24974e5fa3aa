package replicaread

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
)

const (
	// sampleInterval is the time between samples while no read is waiting for one.
	sampleInterval = 250 * time.Millisecond
	// catchUpTimeout is how long a read waits for a replica.
	catchUpTimeout = 50 * time.Millisecond
	// pauseTimeout is how long a shard is sampled after its last read. The watermarks stay valid
	// during the pause, and idleTimeout is how long they are kept.
	pauseTimeout = 3 * time.Second
	idleTimeout  = 10 * time.Minute
)

// tracker maintains the watermarks of one shard's tablets of one type. It ends when the shard's
// primary term or its servers change.
type tracker struct {
	key      shardKey
	shard    *discovery.Shard
	replicas []*replica
	wake     chan struct{} // requests a sample

	mu      sync.Mutex
	history history
	version uint64 // of the newest snapshot seen
	// floor is when that snapshot was seen. Plans assume its schema and row placement, which a
	// replica with an older watermark may lack.
	floor   time.Time
	usedAt  time.Time
	failing bool // the last attempt to sample the primary failed
	paused  bool // the servers are left alone until the next read
	ended   bool
	changed chan struct{} // closed and replaced after each poll of a replica
}

// replica is the state of one replica. tracker.mu guards applied, slow and progress.
type replica struct {
	endpoint *discovery.Endpoint
	wake     chan struct{}
	applied  sample // its time is the watermark
	slow     bool   // it did not apply the last sample within catchUpTimeout
	progress progress
}

func newTracker(key shardKey, sh *discovery.Shard, version uint64) *tracker {
	now := time.Now()
	t := &tracker{
		key: key, shard: sh, version: version, floor: now, usedAt: now,
		wake: make(chan struct{}, 1), changed: make(chan struct{}),
	}
	for _, ep := range sh.Replicas {
		if ep.Type == key.tabletType {
			t.replicas = append(t.replicas, &replica{endpoint: ep, wake: make(chan struct{}, 1)})
		}
	}
	return t
}

// refresh accounts for a snapshot and reports whether the tracker is still valid.
func (t *tracker) refresh(snap *discovery.Snapshot) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if snap.Version > t.version && !t.ended {
		t.version, t.floor = snap.Version, time.Now()
		sh := t.key.find(snap)
		// The samples are positions of one primary, and each replica has its own poller.
		samePrimary := sh != nil && sh.Term == t.shard.Term && sh.Primary.Pool == t.shard.Primary.Pool
		sameEndpoint := func(a, b *discovery.Endpoint) bool { return *a == *b }
		t.ended = !samePrimary || !slices.EqualFunc(sh.Replicas, t.shard.Replicas, sameEndpoint)
	}
	return !t.ended
}

// classify reports whether r suits a request at time now. The caller must hold t.mu.
func (t *tracker) classify(r *replica, req Request, now time.Time) outcome {
	switch at := r.applied.at; {
	case r.endpoint.Unfit:
		return unfit
	case at.IsZero(), r.endpoint.Restarting:
		return unknownLag
	case now.Sub(at) > req.MaxLag:
		return lagging
	case !at.After(req.After), at.Before(t.floor) && !req.anyCatalog:
		return behind
	}
	return selected
}

// noteUse keeps the watermarks advancing, and ends a pause. The caller must hold t.mu.
func (t *tracker) noteUse(now time.Time) {
	if t.paused {
		t.paused = false
		signal(t.wake)
	}
	t.usedAt = now
}

// pick selects a replica, in the gateway's cell if possible. If a new sample may improve the
// result, it also returns a channel to wait on.
func (t *tracker) pick(req Request, now time.Time) (ep *discovery.Endpoint, best outcome, changed <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.noteUse(now)
	local := make([]*discovery.Endpoint, 0, 16)
	remote := make([]*discovery.Endpoint, 0, 16)
	var catchingUp, localCatchingUp bool
	for _, r := range t.replicas {
		result := t.classify(r, req, now)
		best = max(best, result)
		switch {
		case result == selected && r.endpoint.Local:
			local = append(local, r.endpoint)
		case result == selected:
			remote = append(remote, r.endpoint)
		case result != unfit && !r.slow && !t.failing:
			catchingUp = true
			localCatchingUp = localCatchingUp || r.endpoint.Local
		}
	}
	if len(local) > 0 {
		return local[req.Seed%uint32(len(local))], best, nil
	}
	if len(remote) > 0 {
		ep = remote[req.Seed%uint32(len(remote))]
	}
	// After a write all replicas are behind. Without the wait for a local one, the read would go to
	// whichever answers its poll first.
	if localCatchingUp || catchingUp && ep == nil {
		changed = t.changed
	}
	return ep, best, changed
}

// newestWatermark returns the latest watermark of any replica, or zero.
func (t *tracker) newestWatermark() (newest time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.noteUse(time.Now())
	for _, r := range t.replicas {
		if r.applied.at.After(newest) {
			newest = r.applied.at
		}
	}
	return newest
}

// await is pick with a bounded wait. Concurrent reads share one sample.
func (t *tracker) await(ctx context.Context, req Request) (*discovery.Endpoint, outcome) {
	var timeout <-chan time.Time
	for {
		ep, result, changed := t.pick(req, time.Now())
		if changed == nil {
			return ep, result
		}
		if timeout == nil {
			timeout = time.After(catchUpTimeout)
			signal(t.wake)
		}
		select {
		case <-changed:
		case <-timeout:
			return ep, result
		case <-ctx.Done():
			return ep, result
		}
	}
}

func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// run samples the primary until the tracker ends or ctx is done.
func (t *tracker) run(ctx context.Context, targets *discovery.Watcher) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for _, r := range t.replicas {
		wg.Go(func() { t.poll(ctx, r) })
	}
	primary := server{pool: t.shard.Primary.Pool}
	defer primary.close()
	for ctx.Err() == nil && t.refresh(targets.Current()) {
		at := time.Now() // before the query, so that the position covers all earlier commits
		position := primary.committed(ctx)
		t.mu.Lock()
		if t.failing = !position.Known(); !t.failing {
			t.history = t.history.add(sample{at, position})
		}
		paused := at.Sub(t.usedAt) > pauseTimeout
		t.paused = paused
		t.mu.Unlock()
		for _, r := range t.replicas {
			signal(r.wake)
		}
		delay := sampleInterval
		if paused {
			primary.close()
			delay = idleTimeout
		}
		select {
		case <-t.wake:
		case <-time.After(delay):
			t.mu.Lock()
			t.ended = t.ended || time.Since(t.usedAt) > idleTimeout
			t.mu.Unlock()
		case <-ctx.Done():
		}
	}
}

// poll updates a replica's watermark after each sample, until ctx is done.
func (t *tracker) poll(ctx context.Context, r *replica) {
	s := server{pool: r.endpoint.Pool}
	defer s.close()
	for {
		select {
		case <-r.wake:
		case <-ctx.Done():
			return
		}
		var target sample
		t.mu.Lock()
		if n := len(t.history); n > 0 {
			target = t.history[n-1]
		}
		t.mu.Unlock()
		position := s.applied(ctx, target)
		t.mu.Lock()
		if r.slow = !target.in(position); !r.slow {
			r.applied = target
		}
		r.applied = t.history.applied(position, r.applied)
		r.progress.note(position, r.slow, time.Now())
		close(t.changed)
		t.changed = make(chan struct{})
		paused := t.paused
		t.mu.Unlock()
		if paused {
			s.close()
		}
		if !position.Known() && retry.Sleep(ctx, sampleInterval) != nil {
			return
		}
	}
}
