package onlineddl

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
)

const (
	// watchInterval is how often a blocking copy checks its servers and its record.
	watchInterval = time.Second
	// maxSilence is how long a copying server may fail to answer. The other shards stay blocked
	// meanwhile.
	maxSilence = 30 * time.Second
)

// streamFiller relies on the stream of each shard's agent.
type streamFiller struct{ *attempt }

func (f streamFiller) checkReady(ctx context.Context, s *server) error {
	if err := checkReady(f.c, f.deps.shardState(ctx, f.c, s.primary, s.Conn), s.swapped); err != nil {
		return err
	}
	return s.Drain(ctx, f.Topo.Allow(lagTimeout+shards.FanOutTime(len(f.servers)), 4))
}

func (f streamFiller) complete(ctx context.Context) error {
	ctx, cancel := f.phase(ctx)
	defer cancel()
	limit := f.Topo.Allow(f.w.Stretch(drainTimeout)+shards.FanOutTime(len(f.pending())), 2)
	return f.eachPending(func(s *server) error { return s.Drain(ctx, limit) })
}

// blockingFiller copies the whole table while it is blocked. The streams only watch for DDL.
type blockingFiller struct{ streamFiller }

func (f blockingFiller) complete(ctx context.Context) error {
	counts := make([]shadow.Census, len(f.servers))
	swapped := make([]bool, len(f.servers))
	if err := f.watch(ctx, func(ctx context.Context, i int, s *server) (err error) {
		swapped[i] = s.swapped
		counts[i], err = s.TakeCensus(ctx, s.swapped)
		return err
	}); err != nil {
		return err
	}
	after := numberRanges(f.c.GetNumbering(), counts, swapped)
	if err := f.watch(ctx, func(ctx context.Context, i int, s *server) error {
		if s.swapped {
			return nil
		}
		start := time.Now()
		err := s.Fill(ctx, after[i], counts[i].Unnumbered)
		if shadow.IsPermanent(err) {
			return cutoverFailure(f.c, err)
		}
		if err != nil {
			return err
		}
		// The stream must read the copied rows in the binlog before it can answer.
		return s.Drain(ctx, f.Topo.Allow(lagTimeout+2*time.Since(start), 2))
	}); err != nil {
		return err
	}
	// A vschema that has changed during the copy would fail the decision.
	if len(f.edits) == 0 {
		return nil
	}
	return f.watch(ctx, func(ctx context.Context, i int, _ *server) error {
		if i > 0 {
			return nil
		}
		return f.planVSchemas(ctx)
	})
}

// watch calls fn for all servers concurrently, for as long as it takes. It keeps the sessions of
// those that have finished alive. It gives up if a call fails, the migration is paused, or a server
// stops answering.
func (f blockingFiller) watch(ctx context.Context, fn func(ctx context.Context, i int, s *server) error) error {
	working, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	errs := make([]error, len(f.servers))
	busy := map[int]time.Time{} // when each server that is at work has last answered
	finished := make(chan int, len(f.servers))
	for i, s := range f.servers {
		busy[i] = time.Now()
		go func() {
			errs[i] = onShard(s.shard, fn(working, i, s))
			finished <- i
		}()
	}
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	var failure error
	for len(busy) > 0 {
		select {
		case i := <-finished:
			delete(busy, i)
			failure = cmp.Or(failure, errs[i])
		// A failure takes effect only here. On a small table the other shards have finished by
		// then, and keep the sessions with which they unblock.
		case <-tick.C:
			if failure == nil {
				failure = f.checkServers(ctx, busy)
			}
			if failure != nil && working.Err() == nil {
				abort()
				f.kill(ctx, busy)
			}
		}
	}
	return failure
}

// checkServers returns a reason to end the copy, or nil. It updates the times in busy.
func (f blockingFiller) checkServers(ctx context.Context, busy map[int]time.Time) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	f.w.Progress()
	ctx, cancel := f.phase(ctx)
	defer cancel()
	// The idle sessions cannot wait for a server or an etcd that does not answer.
	brief, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	answered := make([]bool, len(f.servers))
	if err := forEach(f.servers, func(i int, s *server) error {
		if _, isBusy := busy[i]; !isBusy {
			return onShard(s.shard, s.Conn.Ping(ctx))
		}
		_, err := s.Admin(brief, "SELECT 1")
		answered[i] = err == nil
		return nil
	}); err != nil {
		return err
	}
	for i, last := range busy {
		if answered[i] {
			busy[i] = time.Now()
		} else if time.Since(last) > maxSilence {
			return fmt.Errorf("the primary of shard %s has not answered for %s", f.servers[i].shard, maxSilence)
		}
	}
	if c, err := f.change(brief); err == nil && c.GetPaused() { // the decision needs etcd, but the copy does not
		return errPaused
	}
	return nil
}

// kill ends the statements of the busy servers, which go on after their connections are closed.
// Each agent then removes its write block.
func (f blockingFiller) kill(ctx context.Context, busy map[int]time.Time) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), statusTimeout)
	defer cancel()
	_ = forEach(f.servers, func(i int, s *server) error { // a statement that survives ends by itself
		if _, isBusy := busy[i]; !isBusy {
			return nil
		}
		return s.BreakLock(ctx)
	})
}
