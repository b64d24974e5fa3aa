package pool

import (
	"context"
	"sync"
	"time"
)

// sharedCheck has the last runs of the functions that CheckOnce was given.
type sharedCheck struct {
	// turn has an element while a caller runs a check.
	turn chan struct{}

	mu   sync.Mutex
	runs map[string]checkRun
}

type checkRun struct {
	began  time.Time
	result uint64
}

// CheckOnce returns the result of a successful run of check that began after the first call for c.
// The connections of one pool share the runs. All callers with the same key must pass the same
// check.
func (c *Conn) CheckOnce(ctx context.Context, key string, check func() (uint64, error)) (uint64, error) {
	if c.askedAt.IsZero() {
		c.askedAt = time.Now()
	}
	shared := &c.pool.check
	if result, ok := shared.since(key, c.askedAt); ok {
		return result, nil
	}
	select {
	case shared.turn <- struct{}{}:
		defer func() { <-shared.turn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	if result, ok := shared.since(key, c.askedAt); ok {
		return result, nil
	}
	began := time.Now()
	result, err := check()
	if err != nil {
		return 0, err
	}
	shared.mu.Lock()
	defer shared.mu.Unlock()
	// A result that is forgotten only costs another run.
	const maxKeys = 10_000
	if shared.runs == nil || len(shared.runs) >= maxKeys {
		shared.runs = map[string]checkRun{}
	}
	shared.runs[key] = checkRun{began: began, result: result}
	return result, nil
}

// since returns the result of the last run, unless that began before a connection asked. It may
// then have looked at the server before the connection existed.
func (s *sharedCheck) since(key string, askedAt time.Time) (result uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	run := s.runs[key]
	return run.result, !run.began.Before(askedAt)
}

// ConnectionIDs returns the server's IDs of the pool's connections that are at most maxAge old.
func (p *Pool) ConnectionIDs(maxAge time.Duration) (ids []uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for c := range p.all {
		if now.Sub(c.openedAt) <= maxAge {
			ids = append(ids, c.ConnectionID())
		}
	}
	return ids
}
