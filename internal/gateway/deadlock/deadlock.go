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
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/retry"
)

const (
	// period is the length of a round. It must exceed the 100 ms for which servers cache their
	// transaction lists.
	period = 200 * time.Millisecond
	// scanInterval is the time for which a statement runs before it takes part in rounds.
	scanInterval = 50 * time.Millisecond
	// roundTimeout limits one round on one server.
	roundTimeout = 2 * time.Second
	// idleTime is how long a connection to a server is kept without a round.
	idleTime = 10 * time.Second
	// warnInterval limits the warnings about servers that cannot be observed.
	warnInterval = time.Minute
)

// Session is the detector's view of a client session. Only the session's goroutine may call its
// methods and pass it to the Detector.
type Session struct {
	// Abort interrupts the running statement and makes it roll back the transaction. It must not
	// block.
	Abort func()

	tracked bool
	// command is odd while a command runs.
	command atomic.Uint64
	// ending makes Abort and the end of a command mutually exclusive.
	ending sync.Mutex
}

// Begin records the start of a command.
func (s *Session) Begin() { s.command.Store(s.command.Load()&^1 + 3) }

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
	// Dial connects to the server at an address with the gateway's account.
	Dial func(ctx context.Context, server string) (*client.Conn, error)
	Log  *slog.Logger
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

	// Only Run uses these fields.
	conns  map[string]*client.Conn
	warned time.Time
}

// New creates a Detector. It does nothing until Run is called.
func New(cfg Config) *Detector {
	d := &Detector{
		cfg: cfg, id: rand.Uint64(), sessions: map[*Session]*entry{}, conns: map[string]*client.Conn{},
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

// scan returns the statements that have been running since the previous scan, oldest first.
func (d *Detector) scan() (slow []waiter) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for s, e := range d.sessions {
		// A new ID for each statement keeps an old verdict from aborting a later one.
		if command := s.command.Load(); command != e.command {
			e.command, e.ID = command, rand.Uint64()
		} else if command%2 == 1 {
			slow = append(slow, e.waiter)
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
	defer d.disconnect(nil)
	var h history
	lastRound := time.Now()
	for round := uint64(1); ctx.Err() == nil; round++ {
		own := d.scan()
		if len(own) == 0 {
			h = (history{})
			if time.Since(lastRound) > idleTime {
				d.disconnect(nil)
			}
			_ = retry.Sleep(ctx, scanInterval) // the loop checks ctx
			continue
		}
		lastRound = time.Now()
		servers := h.servers(own)
		d.disconnect(servers)
		h.add(d.round(ctx, round, own, servers), own)
		d.abort(victims(h.confirmed()))
		_ = retry.Sleep(ctx, scanInterval-time.Since(lastRound)) // servers may fail at once
	}
}

// round observes the servers concurrently. It ignores those that fail.
func (d *Detector) round(ctx context.Context, round uint64, own []waiter, servers []string) (all observation) {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	conns, results := make([]*client.Conn, len(servers)), make([]observation, len(servers))
	errs := make([]error, len(servers))
	var wg sync.WaitGroup
	for i, server := range servers {
		a := announcement{Gateway: d.id, Round: round}
		for _, w := range own {
			if slices.ContainsFunc(w.Conns, func(c Conn) bool { return c.Server == server }) {
				a.Waiters = append(a.Waiters, w)
			}
		}
		conns[i] = d.conns[server]
		wg.Go(func() {
			if conns[i] == nil {
				conns[i], errs[i] = d.cfg.Dial(ctx, server)
			}
			if errs[i] == nil {
				results[i], errs[i] = observe(ctx, conns[i], server, a, 0.3+0.5*rand.Float64())
			}
		})
	}
	wg.Wait()
	for i, server := range servers {
		delete(d.conns, server)
		if conns[i] != nil && !conns[i].Broken() {
			d.conns[server] = conns[i]
		}
		if errs[i] != nil && !errors.Is(errs[i], errStale) && time.Since(d.warned) > warnInterval {
			d.warned = time.Now()
			d.cfg.Log.Warn("cannot check for deadlocks across shards", "server", server, "error", errs[i])
		}
		all.announcements = append(all.announcements, results[i].announcements...)
		all.waits = append(all.waits, results[i].waits...)
	}
	return all
}

// disconnect closes the connections to all servers but the given ones.
func (d *Detector) disconnect(keep []string) {
	maps.DeleteFunc(d.conns, func(server string, c *client.Conn) bool {
		if slices.Contains(keep, server) {
			return false
		}
		_ = c.Close() // the connection is being discarded
		return true
	})
}
