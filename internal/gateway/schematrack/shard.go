package schematrack

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const (
	pollInterval = time.Second
	// primaryRetry is how often a shard that is read from a replica tries its primary again.
	primaryRetry = 5 * time.Second

	// A check for unannounced changes adds costFactor times its duration to the shard's backlog,
	// which shrinks in real time. Checks thus use at most a tenth of one server connection. Less
	// urgent checks stop at a lower backlog, so they cannot starve the others.
	costFactor        = 10
	minCost           = 5 * time.Millisecond
	precautionBacklog = time.Second
	mismatchBacklog   = 15 * time.Second
	pollBacklog       = 20 * time.Second
	backlogLimit      = time.Minute
)

// shard is the state of one shard under one primary. Its goroutine works in numbered rounds, each
// of which serves all requests made before it started. The fields are guarded by Tracker.mu.
type shard struct {
	target *discovery.Shard
	stop   context.CancelFunc
	wake   chan struct{}
	// reparented is true if the shard was tracked under another primary before.
	reparented bool

	pending           work
	started, finished uint64
	startedAt         time.Time
	backlogUntil      time.Time
	schema            *catalog.Shard
	err               error // of the last round
}

// follows reports whether target is the same shard with the same primary.
func (s *shard) follows(target *discovery.Shard) bool {
	a, b := s.target.Primary, target.Primary
	samePool := a != nil && b != nil && a.Pool == b.Pool
	return s.target.Name == target.Name && (a == b || samePool)
}

// request asks for a new round and returns its number.
func (s *shard) request() uint64 {
	select {
	case s.wake <- struct{}{}:
	default:
	}
	// A round that is running may have read the server before the caller's change.
	return s.started + 1
}

// track runs the rounds of a shard until ctx is done.
func (t *Tracker) track(ctx context.Context, k *keyspace, s *shard) {
	src := source{shared: func() *catalog.Keyspace { return t.targets.Current().Catalog.Keyspace(k.name) }}
	defer src.close()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for poll := false; ctx.Err() == nil; {
		t.round(ctx, k, s, &src, poll)
		select {
		case <-tick.C:
			poll = true
		case <-s.wake:
			poll = false
		case <-ctx.Done():
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// No caller must keep waiting for a round of a stopped shard.
	s.finished = math.MaxUint64
	t.signal()
}

func (t *Tracker) round(ctx context.Context, k *keyspace, s *shard, src *source, poll bool) {
	t.mu.Lock()
	w, target := s.pending, s.target
	w.poll = poll && time.Until(s.backlogUntil) < pollBacklog
	s.pending, s.started, s.startedAt = work{}, s.started+1, time.Now()
	t.mu.Unlock()

	schema, err := src.refresh(ctx, target, w)
	if ctx.Err() != nil {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil && s.err == nil {
		t.log.Info("cannot read the schema of a shard", "keyspace", k.name, "shard", target.Name, "error", err)
	}
	// The backlog limits the share of a server's time that unannounced checks take.
	unannounced := w.check || w.poll
	if unannounced && err == nil && s.err == nil {
		backlog := max(time.Until(s.backlogUntil), 0) + costFactor*max(time.Since(s.startedAt), minCost)
		s.backlogUntil = time.Now().Add(min(backlog, backlogLimit))
	}
	s.schema, s.err, s.finished = schema, err, s.started
	if k.reloading == 0 {
		t.merge(k)
	}
	t.signal()
}

// source chooses the server from which a shard's schema is read.
type source struct {
	shared       func() *catalog.Keyspace
	server       *server // nil if not connected
	primaryTried time.Time
}

func (s *source) close() {
	if s.server != nil {
		_ = s.server.conn.Close()
		s.server = nil
	}
}

// refresh returns the current schema. It prefers the primary and falls back to the replicas.
func (s *source) refresh(ctx context.Context, target *discovery.Shard, w work) (*catalog.Shard, error) {
	// A replica may not have applied an announced change yet.
	onReplica := s.server != nil && target.Primary != nil && s.server.pool != target.Primary.Pool
	if onReplica && (w.announced() || time.Since(s.primaryTried) > primaryRetry) {
		err := s.connect(ctx, target, target.Primary)
		s.primaryTried = time.Now()
		if err == nil {
			return s.server.schema, nil
		}
	}
	if s.server != nil && s.server.update(ctx, w) == nil {
		return s.server.schema, nil
	}
	s.close()
	var first error
	for _, e := range append([]*discovery.Endpoint{target.Primary}, target.Replicas...) {
		if e == nil {
			continue
		}
		err := s.connect(ctx, target, e)
		if err == nil {
			return s.server.schema, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, cmp.Or(first, errors.New("the shard has no primary and no replica"))
}

// connect reads the whole schema from e. On success, e replaces the current server.
func (s *source) connect(ctx context.Context, target *discovery.Shard, e *discovery.Endpoint) error {
	conn, err := e.Pool.DialUnpooled(ctx, capacity.Auxiliary, sessionSQL)
	if err != nil {
		return err
	}
	next := &server{
		conn: conn, pool: e.Pool, shared: s.shared,
		schema: &catalog.Shard{Name: target.Name, Database: catalog.Database{DBName: target.Keyspace.DBName}},
	}
	if err := next.update(ctx, work{all: true}); err != nil {
		_ = conn.Close()
		return err
	}
	s.close()
	s.server = next
	return nil
}
