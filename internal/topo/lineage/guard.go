package lineage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// pollInterval is how often Run looks for a new connection, which requires no request.
	pollInterval = 250 * time.Millisecond
	// recheckInterval is how often Run checks the store regardless. A proxy can hide a restart of
	// etcd.
	recheckInterval = 10 * time.Second
	// checkTimeout bounds one check by Run.
	checkTimeout = 5 * time.Second
	// checkRequests is the number of requests for which a check allows if the store is slow.
	checkRequests = 5
)

// ErrSuspended is wrapped by the error of a request whose context ended during a suspension.
var ErrSuspended = errors.New("the topology is suspended because etcd lost data; see \"pelorus doctor\"")

// Config configures a Guard.
type Config struct {
	// Seen is the Checkpoint of the previous process, if the role persists one.
	Seen Checkpoint
	// AssignID gives a cluster ID to a store that has none. Only control nodes set it, so that a
	// cluster without a node that can end a suspension never enters one.
	AssignID bool
	Log      *slog.Logger
}

// Guard is a topo.Store that returns data only from a store that has lost none. While the topology
// is suspended, requests block until their context is done. Create it with NewGuard and call Run.
type Guard struct {
	store    topo.Store
	cfg      Config
	stampKey string
	// checking is a semaphore that serializes checks.
	checking chan struct{}

	mu      sync.Mutex
	seen    Checkpoint
	session *session // nil before the first check
	// leases holds the unexpired leases that this process was granted.
	leases map[topo.LeaseID]grantedLease
}

type grantedLease struct {
	epoch   int64
	ttl     time.Duration
	renewed time.Time
}

// session is a period in which neither the connection nor the State changes. It is immutable.
type session struct {
	header      Header
	connections uint64
	ended       chan struct{}
}

// NewGuard wraps store. If store has a method Connections, as etcd.Store does, the Guard checks it
// before using any data from a new connection.
func NewGuard(store topo.Store, cfg Config) *Guard {
	// 256 stamp keys need no cleanup, and two processes rarely share one.
	var slot [1]byte
	_, _ = rand.Read(slot[:]) // never fails
	return &Guard{
		store: store, cfg: cfg, seen: cfg.Seen, checking: make(chan struct{}, 1),
		leases:   map[topo.LeaseID]grantedLease{},
		stampKey: fmt.Sprintf("%s%02x", stampsPrefix, slot[0]),
	}
}

// Unguarded returns the underlying store.
func (g *Guard) Unguarded() topo.Store { return g.store }

// Checkpoint returns what the Guard has seen of the store. It does not advance during a suspension.
func (g *Guard) Checkpoint() Checkpoint {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.seen
}

// Epoch returns the epoch in which the topology was last in use.
func (g *Guard) Epoch() int64 { return g.Checkpoint().At.Epoch }

// Latency returns how slowly the store responds; see topo.Meter.
func (g *Guard) Latency() time.Duration { return topo.LatencyOf(g.store) }

// Header returns the Header from the last check, or zero before the first.
func (g *Guard) Header() Header {
	if s := g.current(); s != nil {
		return s.header
	}
	return Header{}
}

// Check compares the store with the Checkpoint now, and suspends it if it has lost data.
func (g *Guard) Check(ctx context.Context) error {
	_, err := g.check(ctx, true)
	return err
}

// Run tracks the store's State and stamps until ctx is done.
func (g *Guard) Run(ctx context.Context) {
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, checkTimeout+checkRequests*g.Latency())
		s, err := g.check(attempt, true)
		cancel()
		if err != nil || !g.track(ctx, s) {
			_ = retry.Sleep(ctx, pollInterval) // the loop checks ctx
		}
	}
}

// track records new stamps until the next check is due. It returns false if the watch failed.
func (g *Guard) track(ctx context.Context, s *session) bool {
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()
	events, err := g.store.Watch(ctx, prefix, s.header.Revision)
	if err != nil {
		return false
	}
	for g.valid(s) {
		select {
		case <-retry.NextTick(pollInterval):
		case <-ctx.Done():
			return true
		case batch, ok := <-events:
			if !ok {
				return ctx.Err() != nil
			}
			for _, e := range batch {
				// Only a full check can tell what a deleted stamp or a new State means.
				if e.Deleted || e.KV.Key == stateKey {
					return true
				}
				g.observe(s, e.KV.ModRevision, e.KV.Key)
			}
		}
	}
	return true
}

// check reads the Header and returns the session that it belongs to. Unless always is set, it
// accepts a session that a concurrent caller has just established.
func (g *Guard) check(ctx context.Context, always bool) (*session, error) {
	select {
	case g.checking <- struct{}{}:
		defer func() { <-g.checking }()
	case <-ctx.Done():
		return nil, fmt.Errorf("read the topology state: %w", ctx.Err())
	}
	if s := g.current(); !always && g.valid(s) {
		return s, nil
	}
	for { // Read fails when ctx is done
		// The checkpoint is taken before the read. A later one could include writes that the header
		// does not have yet, and make a healthy store look restored.
		connections, seen := g.connections(), g.Checkpoint()
		h, err := Read(ctx, g.store)
		if err == nil && !h.Suspended() {
			h, err = g.judge(ctx, seen, h, connections)
		}
		if err != nil && !errors.Is(err, topo.ErrConflict) {
			return nil, err
		}
		// After a conflict or a reconnection, the header may describe another state or another
		// store.
		if err == nil && connections == g.connections() {
			return g.install(h, connections), nil
		}
	}
}

// judge suspends an active store that has lost data, or assigns an ID to a new one.
func (g *Guard) judge(ctx context.Context, seen Checkpoint, h Header, connections uint64) (_ Header, err error) {
	populated := false
	if seen.Cluster != "" && h.Cluster != seen.Cluster {
		if populated, err = isPopulated(ctx, g.store); err != nil {
			return h, err
		}
	}
	if phase := diagnose(seen, h, populated); phase != Active {
		return h.Write(ctx, g.store, State{Cluster: seen.Cluster, Epoch: h.Epoch, Phase: phase})
	}
	if h.Cluster == "" {
		return g.assignID(ctx, h)
	}
	// A restore needs a restart of etcd, so its log is examined once for each connection.
	if s := g.current(); s != nil && s.connections == connections {
		return h, nil
	}
	if restored, err := hasNewLog(ctx, g.store, h); err != nil || !restored {
		return h, err
	}
	return h.Write(ctx, g.store, h.AsRestored())
}

// assignID gives a cluster ID to a new store, if this Guard may do so.
func (g *Guard) assignID(ctx context.Context, h Header) (Header, error) {
	if !g.cfg.AssignID {
		return h, nil
	}
	unlogged, err := Unlogged(ctx, g.store)
	if err != nil {
		return h, err
	}
	return h.Write(ctx, g.store, State{Cluster: rand.Text(), Unlogged: unlogged})
}

// install makes h current. It ends the previous session if the connection or the State has changed.
func (g *Guard) install(h Header, connections uint64) *session {
	g.mu.Lock()
	defer g.mu.Unlock()
	s, before := &session{header: h, connections: connections, ended: make(chan struct{})}, Active
	if old := g.session; old != nil {
		before = old.header.Phase
		if old.connections == connections && old.header.State == h.State &&
			old.header.StateRevision == h.StateRevision {
			// Nothing has changed, so the requests and watches of the session stay valid.
			s.ended = old.ended
		} else {
			close(old.ended)
		}
	}
	g.session = s
	if h.Suspended() {
		if before != h.Phase {
			g.cfg.Log.Error("topology_suspended", "phase", h.Phase, "next", "run \"pelorus doctor\"")
		}
		return s
	}
	if before != Active {
		g.cfg.Log.Info("topology_resumed", "epoch", h.Epoch)
	}
	// Revisions from another cluster or epoch are not comparable, so the checkpoint starts again.
	if g.seen.Cluster != h.Cluster || g.seen.At.Epoch != h.Epoch {
		g.seen = Checkpoint{Cluster: h.Cluster, At: topo.Position{Epoch: h.Epoch}}
	}
	g.seen.advance(h.Revision, h.Latest)
	return s
}

func (c *Checkpoint) advance(revision int64, s Stamp) {
	c.At.Revision = max(c.At.Revision, revision)
	if s.Revision > c.Stamp.Revision {
		c.Stamp = s
	}
}

// observe advances the Checkpoint to a revision that was seen in session s. stampKey is the stamp
// written at that revision, if any. It returns false if the response must be discarded.
func (g *Guard) observe(s *session, revision int64, stampKey string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.valid(s) || s.header.Suspended() {
		return false
	}
	var stamp Stamp
	if stampKey != "" {
		stamp = Stamp{Key: stampKey, Revision: revision}
	}
	g.seen.advance(revision, stamp)
	return true
}

func (g *Guard) current() *session {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.session
}

func (g *Guard) valid(s *session) bool {
	if s == nil {
		return false
	}
	select {
	case <-s.ended:
		return false
	default:
		return s.connections == g.connections()
	}
}

func (g *Guard) connections() uint64 {
	if s, ok := g.store.(interface{ Connections() uint64 }); ok {
		return s.Connections()
	}
	return 0
}

// await blocks until the store has been checked and is not suspended.
func (g *Guard) await(ctx context.Context) (s *session, err error) {
	for {
		if s = g.current(); !g.valid(s) {
			if s, err = g.check(ctx, false); err != nil {
				return nil, err
			}
		}
		if !s.header.Suspended() {
			return s, nil
		}
		select {
		case <-s.ended:
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", ErrSuspended, ctx.Err())
		}
	}
}
