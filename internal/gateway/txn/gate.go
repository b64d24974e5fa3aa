package txn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/clock"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

const (
	// gateStepTimeout limits each step of a round. It exceeds the servers' lock wait timeout, and
	// is below their idle timeout; see redo.GateSettings.
	gateStepTimeout = 2 * time.Second
	// gateRestFactor is how much longer than the previous round commits run before the next one.
	// However many snapshots the clients of all gateways request, commits keep most of the time.
	gateRestFactor = 4
)

// Primaries maps KEYSPACE/SHARD to the pool of the shard's primary, or to nil if it has none.
type Primaries map[string]*pool.Pool

// ErrGateLost means that commits may have resumed before the snapshots were taken.
var ErrGateLost = errors.New("cross-shard commits were not paused for long enough")

// ErrPrimaryChanged means that commits were paused on another server than a snapshot reads.
var ErrPrimaryChanged = errors.New("its primary has changed")

// gate pauses cross-shard commits for snapshots.
type gate struct {
	mu sync.Mutex
	// queues has one entry for each set of keyspaces with a waiting session or a stuck record. They
	// are independent, so that a slow keyspace does not delay the snapshots of another.
	queues map[string]*roundQueue
	wg     sync.WaitGroup
}

// roundQueue runs one round at a time, which serves all sessions that are waiting.
type roundQueue struct {
	next    *round // guarded by gate.mu
	running bool   // guarded by gate.mu
	// stuck has the records that outlasted the previous round on each shard. Only rounds use it.
	stuck map[string][]Unresolved
}

type round struct {
	primaries Primaries
	clock     *clock.Clock  // of the transactions' IDs
	members   int           // sessions that have not left; guarded by gate.mu
	left      chan struct{} // closed when a started round has no members
	started   bool          // guarded by gate.mu
	over      bool          // guarded by gate.mu

	paused, resumed chan struct{}
	pause           Pause // set before paused is closed
	err             error // set before resumed is closed
}

// Pause describes a moment at which commits are paused. The zero Pause accepts every shard.
type Pause struct {
	// Peers has a keyspace and another one for each marker that was found; see redo.InsertPeer. The
	// pause covers the transactions between them only if it includes both. It must not be modified.
	Peers [][2]string

	primaries  Primaries
	failures   map[string]error // by shard
	unresolved map[string][]Unresolved
}

// Unresolved is a transaction that may be committed on other shards, but is not on Shard.
type Unresolved struct {
	ID, Shard string
	Footprint footprint.Footprint
	// IsFailing is true if it waits for an operator.
	IsFailing bool
}

func (u Unresolved) Error() string {
	return fmt.Sprintf("transaction %s is not resolved; see `pelorus queries transaction list %s`", u.ID, u.Shard)
}

// Failing returns the unresolved transactions of a shard for which it is useless to wait.
func (p Pause) Failing(shard string) []Unresolved {
	return slices.DeleteFunc(slices.Clone(p.unresolved[shard]), func(u Unresolved) bool { return !u.IsFailing })
}

// Check returns nil if no cross-shard transaction that has written some of the rows is partly
// committed on the shard's server, and the reason otherwise. Nil rows stand for all, except those
// of the Failing transactions.
func (p Pause) Check(shard string, server *pool.Pool, rows footprint.Set) error {
	if p.primaries != nil && p.primaries[shard] != server {
		return ErrPrimaryChanged
	}
	for _, u := range p.unresolved[shard] {
		matters := !u.IsFailing
		if rows != nil {
			matters = u.Footprint.Touches(shard, rows)
		}
		if matters {
			return u
		}
	}
	return p.failures[shard]
}

// Quiesce returns when every transaction among the shards of the keyspaces is committed on all of
// them or on none. The names must be sorted, and primaries must have all of their shards. Other
// keyspaces are not contacted.
//
// The caller must take its snapshots quickly, and then call resume. If that returns an error, the
// snapshots are not consistent.
func (c *Committer) Quiesce(
	ctx context.Context, keyspaces []string, primaries Primaries,
) (_ Pause, resume func() error, _ error) {
	if c.hooks.has(NoGate) {
		return Pause{}, func() error { return nil }, nil
	}
	r := c.gate.join(strings.Join(keyspaces, "/"), primaries, c.Clock)
	select {
	case <-r.paused:
	case <-ctx.Done():
		c.gate.leave(r)
		return Pause{}, nil, context.Cause(ctx)
	}
	c.peers.note(r.pause.Peers)
	return r.pause, func() error {
		if !c.gate.leave(r) {
			return ErrGateLost
		}
		// Only the unlock shows whether the servers held their locks the whole time.
		<-r.resumed
		return r.err
	}, nil
}

func (g *gate) join(key string, primaries Primaries, ids *clock.Clock) *round {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.queues == nil {
		g.queues = map[string]*roundQueue{}
	}
	if g.queues[key] == nil {
		g.queues[key] = &roundQueue{}
	}
	q := g.queues[key]
	if q.next == nil {
		q.next = &round{left: make(chan struct{}), paused: make(chan struct{}), resumed: make(chan struct{})}
	}
	q.next.primaries = primaries
	q.next.clock = ids
	q.next.members++
	if !q.running {
		q.running = true
		g.wg.Go(func() { g.run(key, q) })
	}
	return q.next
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

// run serves the rounds of q until no session is waiting.
func (g *gate) run(key string, q *roundQueue) {
	for {
		primaries, wanted := g.waiting(key, q)
		if !wanted {
			return
		}
		// Sessions can join the round for as long as other gateways have their turns.
		endTurn, err := awaitTurn(primaries)
		g.mu.Lock()
		r := q.next
		q.next = nil
		r.started = r.members > 0
		started := r.started
		g.mu.Unlock()
		if started {
			held := g.serve(q, r, err)
			_ = retry.Sleep(context.Background(), min(gateRestFactor*held, gateStepTimeout)) // it cannot be canceled
		}
		// The turn includes the rest. Otherwise five gateways could keep commits paused all the
		// time.
		endTurn()
	}
}

// waiting returns the primaries of q's next round. If no session waits for one, it stops q.
func (g *gate) waiting(key string, q *roundQueue) (_ Primaries, wanted bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if q.next != nil && q.next.members > 0 {
		return q.next.primaries, true
	}
	q.next = nil
	q.running = false
	if len(q.stuck) == 0 {
		delete(g.queues, key)
	}
	return nil, false
}

// serve runs a round and returns how long commits were paused. If refusal is not nil, every shard
// fails with it.
func (g *gate) serve(q *roundQueue, r *round, refusal error) time.Duration {
	shards := make([]*gatedShard, 0, len(r.primaries))
	for name, p := range r.primaries {
		shards = append(shards, &gatedShard{name: name, server: p, clock: r.clock, stuck: q.stuck[name], err: refusal})
	}
	forEachGated(shards, (*gatedShard).connect)
	began := time.Now()
	// All decisions must be blocked before any shard drains. Otherwise a transaction could be
	// decided just after its participant was found to be idle.
	forEachGated(shards, (*gatedShard).lock)
	decided, gated, peers := map[string]bool{}, map[string]bool{}, map[[2]string]bool{}
	for _, s := range shards {
		maps.Copy(decided, s.decided)
		gated[s.name] = s.locked
		keyspace, _, _ := strings.Cut(s.name, "/")
		for _, peer := range s.peers {
			peers[[2]string{keyspace, peer}] = true
		}
	}
	// A shard that has not been locked may still decide the transactions of other gateways.
	hasGap := slices.ContainsFunc(shards, func(s *gatedShard) bool { return !s.locked })
	if hasGap {
		forEachGated(shards, (*gatedShard).markReceipts)
	}
	forEachGated(shards, func(s *gatedShard, ctx context.Context) error { return s.drain(ctx, decided, gated) })
	r.pause = Pause{Peers: slices.Collect(maps.Keys(peers)), primaries: r.primaries, failures: map[string]error{}}
	q.stuck = map[string][]Unresolved{}
	r.pause.unresolved = q.stuck
	for _, s := range shards {
		r.pause.failures[s.name] = s.err
		s.err = nil // it must still be unlocked
		if len(s.stuck) > 0 {
			q.stuck[s.name] = s.stuck
		}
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
	held := time.Since(began)
	if hasGap {
		forEachGated(shards, func(s *gatedShard, ctx context.Context) error {
			if !s.locked || r.pause.failures[s.name] != nil { // no snapshot includes it
				return nil
			}
			return s.checkNoneSlipped(ctx, gated)
		})
	}
	for _, s := range shards {
		if s.locked && s.err != nil {
			r.err = fmt.Errorf("%w: %s: %w", ErrGateLost, s.name, s.err)
		}
	}
	close(r.resumed)
	return held
}

// gatedShard is the state of one shard during a round.
type gatedShard struct {
	name    string
	server  *pool.Pool
	clock   *clock.Clock
	conn    *pool.Conn
	locked  bool            // it has been blocking decisions
	decided map[string]bool // its commit decisions
	peers   []string        // the keyspaces that its markers name
	stuck   []Unresolved    // the records that do not finish
	// receipts is above the numbers of its receipts from before drain; see markReceipts.
	receipts uint64
	err      error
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
	if s.server == nil {
		return errors.New("it has no primary")
	}
	if s.conn, err = s.server.GetOverflow(ctx); err != nil {
		return err
	}
	_, err = s.conn.Exec(ctx, redo.GateSettings(s.conn.Has(flavor.SnapshotIsolation)))
	return err
}

// lock blocks the decisions on the shard. It reads no snapshot, so that drain can.
func (s *gatedShard) lock(ctx context.Context) error {
	_, rows, err := s.conn.QueryAll(ctx, redo.TakePause(s.name, s.server.RecordKey()))
	if err != nil || rows[0][0].String() != "1" {
		return cmp.Or(err, errNoTurn)
	}
	_, rows, err = s.conn.QueryAll(ctx, redo.LockDecisions(idPrefix(s.clock.Now()+time.Minute.Microseconds())))
	if err != nil {
		return fmt.Errorf("wait for the commits in progress: %w", err)
	}
	s.locked = true
	s.decided = make(map[string]bool, len(rows))
	for _, row := range rows {
		if peer := row[1].String(); peer != "" {
			s.peers = append(s.peers, peer)
		} else {
			s.decided[row[0].String()] = true
		}
	}
	return nil
}

// drain waits for the transactions on the shard that are or may be decided.
func (s *gatedShard) drain(ctx context.Context, decided, gated map[string]bool) error {
	_, rows, err := s.conn.QueryAll(ctx, redo.SelectFootprints())
	if err != nil {
		return err
	}
	var stuck, awaited []Unresolved
	var ids []string
	for _, row := range rows {
		u := Unresolved{row[0].String(), s.name, footprint.Parse(row[2].String()), row[3].String() == "1"}
		wasStuck := slices.ContainsFunc(s.stuck, func(old Unresolved) bool { return old.ID == u.ID })
		switch {
		// A transaction that a locked coordinator has not decided cannot commit during the round.
		case gated[row[1].String()] && !decided[u.ID]:
		case u.IsFailing || wasStuck:
			stuck = append(stuck, u)
		default:
			awaited = append(awaited, u)
			ids = append(ids, u.ID)
		}
	}
	s.stuck = stuck
	if len(ids) == 0 {
		return nil
	}
	_, rows, err = s.conn.QueryAll(ctx, redo.SelectRecords(ids, true))
	if err != nil || len(rows) > 0 {
		s.stuck = append(stuck, awaited...)
	}
	if err != nil && !errno.Is(err, errno.LockWaitTimeout) {
		_ = s.conn.Close() // a deadlock has released the locks, so unlock must fail
	}
	return nil
}

// markReceipts must precede drain if the round ends with checkNoneSlipped.
func (s *gatedShard) markReceipts(ctx context.Context) error {
	_, rows, err := s.conn.QueryAll(ctx, redo.Probe(math.MaxUint64))
	for _, row := range rows {
		if row[0].String() == redo.ProbeServer {
			s.receipts, err = strconv.ParseUint(row[1].String(), 10, 64)
		}
	}
	return err
}

// checkNoneSlipped fails if a transaction that includes a shard outside the pause may have
// committed on some gated shards before their snapshots, and on others after them. One of the
// latter then has a record that drain has not seen, or a new receipt.
func (s *gatedShard) checkNoneSlipped(ctx context.Context, gated map[string]bool) error {
	maySlip := func(text string) bool {
		shards := slices.Collect(maps.Keys(footprint.Parse(text)))
		total := len(shards)
		paused := len(slices.DeleteFunc(shards, func(shard string) bool { return !gated[shard] }))
		isUnknown := total == 0
		return isUnknown || paused > 1 && paused < total
	}
	slipped := errors.New("a shard outside the pause has decided a transaction")
	c, err := s.server.GetOverflow(ctx)
	if err != nil {
		return err
	}
	defer c.Release()
	// A commit replaces a record with a receipt, so the records are read first.
	_, records, err := c.QueryAll(ctx, redo.SelectFootprints())
	if err != nil {
		return err
	}
	for _, row := range records {
		isKnown := slices.ContainsFunc(s.stuck, func(u Unresolved) bool { return u.ID == row[0].String() })
		if !isKnown && !gated[row[1].String()] && maySlip(row[2].String()) {
			return slipped
		}
	}
	_, rows, err := c.QueryAll(ctx, redo.Probe(s.receipts))
	receipts := 0
	for _, row := range rows {
		if row[0].String() != redo.ProbeReceipt {
			continue
		}
		receipts++
		mayLackOlder := receipts == redo.KeptReceipts
		if mayLackOlder || maySlip(row[2].String()) {
			return slipped
		}
	}
	return err
}

// unlock returns nil only if the locks were held until now.
func (s *gatedShard) unlock(ctx context.Context) error {
	if s.conn == nil {
		return nil
	}
	defer s.conn.Release()
	s.conn.Prepend(redo.ReleasePause(s.name, s.server.RecordKey()))
	_, err := s.conn.Exec(ctx, redo.ResetSettings(s.conn.Has(flavor.SnapshotIsolation)))
	if err != nil {
		_ = s.conn.Close() // it may have a transaction
	}
	return err
}
