package mem

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Slow is one client's connection to a store, with an adjustable response time. A request takes
// effect halfway through that time. Watches are not delayed.
type Slow struct {
	topo.Store
	topo.Meter
	delay atomic.Int64
}

// SetDelay sets the response time of the requests that start from now on.
func (s *Slow) SetDelay(d time.Duration) { s.delay.Store(int64(d)) }

func (s *Slow) do(ctx context.Context, request func() error) error {
	sent := time.Now()
	oneWay := time.Duration(s.delay.Load()) / 2
	if err := retry.Sleep(ctx, oneWay); err != nil {
		return err
	}
	result := request()
	if err := retry.Sleep(ctx, oneWay); err != nil {
		return err
	}
	s.Observe(sent)
	return result
}

// Get implements topo.Store.
func (s *Slow) Get(ctx context.Context, key string) (kv topo.KV, err error) {
	err = s.do(ctx, func() (err error) {
		kv, err = s.Store.Get(ctx, key)
		return err
	})
	return kv, err
}

// List implements topo.Store.
func (s *Slow) List(ctx context.Context, prefix string) (kvs []topo.KV, revision int64, err error) {
	err = s.do(ctx, func() (err error) {
		kvs, revision, err = s.Store.List(ctx, prefix)
		return err
	})
	return kvs, revision, err
}

// Txn implements topo.Store.
func (s *Slow) Txn(ctx context.Context, cmps []topo.Cmp, ops []topo.Op) (revision int64, err error) {
	err = s.do(ctx, func() (err error) {
		revision, err = s.Store.Txn(ctx, cmps, ops)
		return err
	})
	return revision, err
}

// Grant implements topo.Store.
func (s *Slow) Grant(ctx context.Context, ttl time.Duration) (id topo.LeaseID, err error) {
	err = s.do(ctx, func() (err error) {
		id, err = s.Store.Grant(ctx, ttl)
		return err
	})
	return id, err
}

// KeepAlive implements topo.Store.
func (s *Slow) KeepAlive(ctx context.Context, id topo.LeaseID) (ttl time.Duration, err error) {
	err = s.do(ctx, func() (err error) {
		ttl, err = s.Store.KeepAlive(ctx, id)
		return err
	})
	return ttl, err
}

// Revoke implements topo.Store.
func (s *Slow) Revoke(ctx context.Context, id topo.LeaseID) error {
	return s.do(ctx, func() error { return s.Store.Revoke(ctx, id) })
}
