// Package deadlock detects row lock deadlocks that span servers, which no single server can see.
//
// Each server reports which of its connections wait for which. A gateway knows which connections
// form one transaction. While such a transaction has a slow statement, the gateway announces its
// connections in the servers' process lists, where other gateways read them. Gateways therefore
// need no connection to each other, and an announcement ends with its gateway.
//
// See docs/design/isolation.md.
package deadlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
)

const (
	// period is the length of a round. It must exceed the 100 ms for which servers cache their
	// transaction lists.
	period = 200 * time.Millisecond
	// scanInterval is the time for which a statement runs before it takes part in rounds.
	scanInterval = 50 * time.Millisecond
	// roundTimeout limits one round on one server.
	roundTimeout = 2 * time.Second
	// maxPause limits the time between rounds that find no lock wait, and so how much later a
	// deadlock is found on an overloaded cluster.
	maxPause = 4 * period
	// calmTime is how long there must be no round before the pause starts again from nothing.
	calmTime = 2 * time.Second
	// warnInterval limits the warnings about servers that cannot be observed.
	warnInterval = time.Minute
	// restartableOffset makes a statement younger than all that cannot restart, so that one
	// comparison of ages chooses the victim.
	restartableOffset = 1 << 60
)

// Session is the detector's view of a client session. Only the session's goroutine may call its
// methods and pass it to the Detector.
type Session struct {
	// Abort interrupts the running statement and makes it roll back the transaction. It must not
	// block.
	Abort func()
	// Running returns the connections on which the statement is running. The detector calls it from
	// its own goroutine, and may modify the result.
	Running func() []Conn

	tracked bool
	// mayWait is true if the running command can wait for a row lock.
	mayWait atomic.Bool
	// restartable is the argument of SetRestartable.
	restartable atomic.Bool
	// command is odd while a command runs.
	command atomic.Uint64
	// ending makes Abort and the end of a command mutually exclusive.
	ending sync.Mutex
}

// Begin records the start of a command.
func (s *Session) Begin() {
	s.mayWait.Store(false)
	s.command.Store(s.command.Load()&^1 + 3)
}

// MayWait records that the running command can wait for a row lock. The detector ignores all other
// commands, which cannot be part of a cycle. It is safe for concurrent use.
func (s *Session) MayWait() { s.mayWait.Store(true) }

// SetRestartable records whether the session would repeat the running statement after Abort,
// unnoticed by its client. Such a statement is the preferred victim.
func (s *Session) SetRestartable(restartable bool) { s.restartable.Store(restartable) }

// End records the end of a command.
func (s *Session) End() {
	if s.tracked {
		s.ending.Lock()
		defer s.ending.Unlock()
	}
	s.command.Add(1)
}

// entry is the state of a tracked session.
type entry struct {
	waiter
	command uint64 // at the last scan
}

// Config configures a Detector.
type Config struct {
	// Primary returns the pool of the primary at an address, or nil.
	Primary func(server string) *pool.Pool
	Log     *slog.Logger
	// Registerer may be nil.
	Registerer prometheus.Registerer
}

// Detector finds the deadlocks of one gateway's sessions. It is safe for concurrent use.
type Detector struct {
	cfg     Config
	id      uint64
	victims prometheus.Counter

	mu       sync.Mutex
	sessions map[*Session]*entry

	warned time.Time // only Run uses it
}

// New creates a Detector. It does nothing until Run is called.
func New(cfg Config) *Detector {
	d := &Detector{
		cfg: cfg, id: rand.Uint64(), sessions: map[*Session]*entry{},
		victims: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pelorus_gateway_deadlocks_total",
			Help: "Transactions that were rolled back to end a deadlock across shards.",
		}),
	}
	if cfg.Registerer != nil {
		cfg.Registerer.MustRegister(d.victims)
	}
	return d
}

// Track sets the connections of a session's transaction. It retains conns.
func (d *Detector) Track(s *Session, conns []Conn) {
	d.mu.Lock()
	defer d.mu.Unlock()
	began := time.Now().UnixMicro()
	if old := d.sessions[s]; old != nil {
		began = old.Began
	}
	s.tracked, d.sessions[s] = true, &entry{waiter: waiter{Began: began, Conns: conns}}
}

// Forget undoes Track. Abort is not called after it returns.
func (d *Detector) Forget(s *Session) {
	if s.tracked {
		d.mu.Lock()
		defer d.mu.Unlock()
		s.tracked = false
		delete(d.sessions, s)
	}
}

// scan returns the statements that have been running since the previous scan and may be waiting for
// a row lock, oldest first.
func (d *Detector) scan() (slow []waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for s, e := range d.sessions {
		// A new ID for each statement keeps an old verdict from aborting a later one.
		command := s.command.Load()
		if command != e.command {
			e.command, e.ID = command, rand.Uint64()
			continue
		}
		running := command%2 == 1
		if !running || !s.mayWait.Load() || len(e.Conns) < 2 {
			continue
		}
		w := e.waiter
		if s.restartable.Load() {
			w.Began += restartableOffset
		}
		w.running = slices.DeleteFunc(s.Running(), func(c Conn) bool { return !slices.Contains(e.Conns, c) })
		// Otherwise it waits for something else, such as a connection or its client.
		if len(w.running) > 0 {
			slow = append(slow, w)
		}
	}
	slices.SortFunc(slow, func(a, b waiter) int { return cmp.Compare(a.Began, b.Began) })
	return slow
}

// abort aborts those of the statements that belong to this gateway and are still running.
func (d *Detector) abort(ids []uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for s, e := range d.sessions {
		if !slices.Contains(ids, e.ID) {
			continue
		}
		s.ending.Lock()
		// The statement may have ended during the round, and the session may have begun another.
		if s.command.Load() == e.command {
			s.Abort()
			d.victims.Inc()
			delete(d.sessions, s)
		}
		s.ending.Unlock()
	}
}

// Run detects deadlocks until ctx is done. It contacts servers only while there are slow
// statements.
func (d *Detector) Run(ctx context.Context) {
	var h history
	var pause time.Duration
	var lastRound time.Time
	for round := uint64(1); ctx.Err() == nil; round++ {
		own := d.scan()
		if len(own) == 0 {
			h = history{}
			_ = retry.Sleep(ctx, scanInterval) // the loop checks ctx
			continue
		}
		began := time.Now()
		if began.Sub(lastRound) > calmTime {
			pause = 0
		}
		h.add(d.round(ctx, round, own, h.servers(own)), own)
		d.abort(victims(h.confirmed()))
		lastRound = time.Now()
		// On an overloaded cluster all statements are slow, and rounds would add to the load.
		pause = min(max(2*pause, scanInterval), maxPause)
		if h.anyBlocked() {
			pause = 0
		}
		_ = retry.Sleep(ctx, max(pause, scanInterval-time.Since(began))) // servers may fail at once
	}
}

// round observes the servers concurrently. It ignores those that fail.
func (d *Detector) round(ctx context.Context, round uint64, own []waiter, servers []string) (all observation) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	results := make([]observation, len(servers))
	errs := make([]error, len(servers))
	var wg sync.WaitGroup
	for i, server := range servers {
		a := announcement{Gateway: d.id, Round: round}
		for _, w := range own {
			if slices.ContainsFunc(w.Conns, func(c Conn) bool { return c.Server == server }) {
				a.Waiters = append(a.Waiters, w)
			}
		}
		wg.Go(func() { results[i], errs[i] = d.observeServer(ctx, server, a) })
	}
	wg.Wait()
	for i, server := range servers {
		if errs[i] != nil && !errors.Is(errs[i], errStale) && time.Since(d.warned) > warnInterval {
			d.warned = time.Now()
			d.cfg.Log.Warn("cannot check for deadlocks across shards", "server", server, "error", errs[i])
		}
		all.announcements = append(all.announcements, results[i].announcements...)
		all.waits = append(all.waits, results[i].waits...)
	}
	return all
}

// settings are those of the detector's connections. Servers ignore WITH CONSISTENT SNAPSHOT at
// other isolation levels.
var settings = &pool.Settings{
	Key: "deadlock detector", Isolation: "REPEATABLE-READ",
	SQL: "SET NAMES utf8mb4, SESSION /*!80000 transaction_isolation */ /*M! tx_isolation */ = 'REPEATABLE-READ'",
}

// observeServer runs a round on one server. It borrows the connection, so that the pool closes it
// soon after the last round.
func (d *Detector) observeServer(ctx context.Context, server string, a announcement) (observation, error) {
	p := d.cfg.Primary(server)
	if p == nil {
		return observation{}, fmt.Errorf("the server at %s is not a serving primary", server)
	}
	c, err := p.Acquire(ctx, pool.Request{Use: pool.Scratch, Settings: settings})
	if err != nil {
		return observation{}, err
	}
	defer c.Release()
	o, err := observe(ctx, c.Conn, server, a, 0.3+0.5*rand.Float64())
	if err != nil && !errors.Is(err, errStale) {
		c.Discard() // its transaction may be open
	}
	return o, err
}
