package txn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/retry"
)

const (
	// gateStepTimeout limits each step of a round. It exceeds the servers' lock wait timeout, and
	// is below their idle timeout; see redo.LockDecisions.
	gateStepTimeout = 2 * time.Second
	// gateRestFactor is how much longer than the previous round commits run before the next one.
	// However many snapshots a gateway's clients request, commits keep most of the time.
	gateRestFactor = 4
)

// Primaries maps KEYSPACE/SHARD to the pool of the shard's primary.
type Primaries map[string]*pool.Pool

// ErrGateLost means that commits may have resumed before the snapshots were taken.
var ErrGateLost = errors.New("cross-shard commits were not paused for long enough")

// gate pauses cross-shard commits for snapshots. It runs one round at a time, which serves all
// sessions that are waiting.
type gate struct {
	mu      sync.Mutex
	next    *round
	running bool
	wg      sync.WaitGroup
	// stuck has a record that outlasted the previous round on a shard. Only rounds use it.
	stuck map[string]string
}

type round struct {
	primaries Primaries
	members   int           // sessions that have not left; guarded by gate.mu
	left      chan struct{} // closed when a started round has no members
	started   bool          // guarded by gate.mu
	over      bool          // guarded by gate.mu

	paused, resumed chan struct{}
	failures        map[string]error // by shard; set before paused is closed
	err             error            // set before resumed is closed
}

// Quiesce calls begin while every cross-shard transaction is committed on all of its shards or on
// none. primaries must include all shards that can coordinate a transaction. The function that
// begin receives returns nil for a shard on whose server this holds, and the reason otherwise.
//
// begin must be quick. If Quiesce returns an error, the snapshots that it took are not consistent.
func (c *Committer) Quiesce(
	ctx context.Context, primaries Primaries, begin func(check func(shard string, p *pool.Pool) error),
) error {
	if c.hooks.has(NoGate) {
		begin(func(string, *pool.Pool) error { return nil })
		return nil
	}
	r := c.gate.join(primaries)
	select {
	case <-r.paused:
	case <-ctx.Done():
		c.gate.leave(r)
		return context.Cause(ctx)
	}
	begin(func(shard string, p *pool.Pool) error {
		if r.primaries[shard] != p {
			return errors.New("its primary has changed")
		}
		return r.failures[shard]
	})
	if !c.gate.leave(r) {
		return ErrGateLost
	}
	// Only the unlock shows whether the servers held their locks the whole time.
	<-r.resumed
	return r.err
}

func (g *gate) join(primaries Primaries) *round {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.next == nil {
		g.next = &round{left: make(chan struct{}), paused: make(chan struct{}), resumed: make(chan struct{})}
	}
	g.next.primaries = primaries
	g.next.members++
	if !g.running {
		g.running = true
		g.wg.Go(g.run)
	}
	return g.next
}

// leave reports whether the round was still in progress.
func (g *gate) leave(r *round) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	r.members--
	if r.members == 0 && r.started {
		close(r.left)
	}
	return !r.over
}

// run serves rounds until no session is waiting.
func (g *gate) run() {
	for {
		g.mu.Lock()
		r := g.next
		g.next, g.running = nil, r != nil && r.members > 0
		if !g.running {
			g.mu.Unlock()
			return
		}
		r.started = true
		g.mu.Unlock()
		held := g.serve(r)
		_ = retry.Sleep(context.Background(), min(gateRestFactor*held, gateStepTimeout)) // it cannot be canceled
	}
}

// serve runs a round and returns how long commits were paused.
func (g *gate) serve(r *round) time.Duration {
	shards := make([]*gatedShard, 0, len(r.primaries))
	for name, p := range r.primaries {
		shards = append(shards, &gatedShard{name: name, server: p, stuck: g.stuck[name]})
	}
	forEachGated(shards, (*gatedShard).connect)
	began := time.Now()
	// All decisions must be blocked before any shard drains. Otherwise a transaction could be
	// decided just after its participant was found to be idle.
	forEachGated(shards, (*gatedShard).lock)
	decided, gated := map[string]bool{}, map[string]bool{}
	for _, s := range shards {
		maps.Copy(decided, s.decided)
		gated[s.name] = s.locked
	}
	forEachGated(shards, func(s *gatedShard, ctx context.Context) error { return s.drain(ctx, decided, gated) })
	r.failures, g.stuck = map[string]error{}, map[string]string{}
	for _, s := range shards {
		r.failures[s.name], g.stuck[s.name], s.err = s.err, s.stuck, nil
	}
	close(r.paused)
	// A slow session must not keep commits paused. It gets ErrGateLost instead.
	timer := time.NewTimer(gateStepTimeout)
	defer timer.Stop()
	select {
	case <-r.left:
	case <-timer.C:
	}
	g.mu.Lock()
	r.over = true
	g.mu.Unlock()
	forEachGated(shards, (*gatedShard).unlock)
	for _, s := range shards {
		if s.locked && s.err != nil {
			r.err = fmt.Errorf("%w: %s: %w", ErrGateLost, s.name, s.err)
		}
	}
	close(r.resumed)
	return time.Since(began)
}

// gatedShard is the state of one shard during a round.
type gatedShard struct {
	name    string
	server  *pool.Pool
	conn    *pool.Conn
	locked  bool            // it has been blocking decisions
	decided map[string]bool // its commit decisions
	stuck   string          // a record that does not finish
	err     error
}

// forEachGated runs a step concurrently on the shards that have not failed.
func forEachGated(shards []*gatedShard, step func(*gatedShard, context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), gateStepTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range shards {
		if s.err == nil {
			wg.Go(func() { s.err = step(s, ctx) })
		}
	}
	wg.Wait()
}

// connect finds the servers that do not respond, before any commit has to wait for them.
func (s *gatedShard) connect(ctx context.Context) (err error) {
	if s.conn, err = s.server.GetOverflow(ctx); err != nil {
		return err
	}
	_, rows, err := s.conn.QueryAll(ctx, redo.SelectRecords([]string{s.stuck}, false))
	if len(rows) == 0 {
		s.stuck = ""
	}
	return err
}

// lock blocks the decisions on the shard. It reads no snapshot, so that drain can.
func (s *gatedShard) lock(ctx context.Context) error {
	statements := redo.LockDecisions(idPrefix(time.Now().Add(time.Minute)), s.conn.Has(flavor.SnapshotIsolation))
	last := len(statements) - 1
	for _, sql := range statements[:last] {
		s.conn.Prepend(sql)
	}
	_, rows, err := s.conn.QueryAll(ctx, statements[last])
	if err != nil {
		return fmt.Errorf("wait for the commits in progress: %w", err)
	}
	s.locked, s.decided = true, make(map[string]bool, len(rows))
	for _, row := range rows {
		s.decided[row[0].String()] = true
	}
	return nil
}

// drain waits for the transactions on the shard that are or may be decided.
func (s *gatedShard) drain(ctx context.Context, decided, gated map[string]bool) error {
	if s.stuck == "" {
		_, rows, err := s.conn.QueryAll(ctx, redo.SelectCoordinators())
		var ids []string
		for _, row := range rows {
			// A transaction that a locked coordinator has not decided cannot commit during the
			// round.
			if id := row[0].String(); decided[id] || !gated[row[1].String()] {
				ids = append(ids, id)
			}
		}
		if err != nil || len(ids) == 0 {
			return err
		}
		if _, rows, err = s.conn.QueryAll(ctx, redo.SelectRecords(ids, true)); err == nil && len(rows) == 0 {
			return nil
		}
		if err != nil && !errno.Is(err, errno.LockWaitTimeout) {
			_ = s.conn.Close() // a deadlock has released the locks, so unlock must fail
		}
		s.stuck = ids[0]
		if len(rows) > 0 {
			s.stuck = rows[0][0].String()
		}
	}
	return fmt.Errorf("transaction %s is not resolved; see `pelorus transaction list %s`", s.stuck, s.name)
}

// unlock returns nil only if the locks were held until now.
func (s *gatedShard) unlock(ctx context.Context) error {
	if s.conn == nil {
		return nil
	}
	defer s.conn.Release()
	s.conn.Prepend("ROLLBACK")
	_, err := s.conn.Exec(ctx, redo.ResetSettings(s.conn.Has(flavor.SnapshotIsolation)))
	if err != nil {
		_ = s.conn.Close() // it may have a transaction
	}
	return err
}
