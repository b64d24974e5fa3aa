// Package crashguard keeps a statement that crashes a server from crashing the others. It collects
// the evidence for package blame, shares it with the other gateways through etcd, and enforces the
// decisions. See docs/design/crashing-statements.md.
package crashguard

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/blame"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// maxStrikes limits the strikes of the whole cluster.
	maxStrikes = 1024
	// batchDelay lets all statements of one crash report before their strikes are shared.
	batchDelay = 50 * time.Millisecond
	// maxShareWait is how long a client's error waits until the other gateways know its strike.
	maxShareWait = 2 * time.Second
	syncTimeout  = 5 * time.Second
)

// Config configures a Guard.
type Config struct {
	// Topo is nil for a Guard that shares nothing, and whose Run and Sync must not be called.
	Topo *topo.Topo
	// Secret returns a key that all gateways have. It keeps readers of etcd from guessing values.
	Secret func() string
	Log    *slog.Logger
}

// Guard has the strikes and blocks that a gateway knows. It is safe for concurrent use.
type Guard struct {
	cfg       Config
	successes successes
	view      atomic.Pointer[view]
	wake      chan struct{}
	syncMu    sync.Mutex // keeps an older list from replacing a newer one

	mu      sync.Mutex
	strikes map[string]blame.Strike
	// unsent has the changes that etcd lacks, by ID: true for a new strike, false for a deletion.
	unsent map[string]bool
	shared chan struct{} // closed after the next attempt to share them
}

// view is an immutable index of the strikes, which statements read without a lock.
type view struct {
	subjects map[blame.Subject]*record
	blocks   []*block
}

// record is the part of a view about one subject.
type record struct {
	byValues  map[uint64][]blame.Strike
	blocks    []*block
	succeeded *atomic.Pointer[time.Time] // see blame.Strike.Succeeded; it outlives the view
}

type block struct {
	blame.Block
	rejected *atomic.Uint64 // it outlives the view
}

func (b *block) isInForce() bool { return time.Now().Before(b.Expires()) }

func (b *block) reject() error {
	b.rejected.Add(1)
	return errcode.New(errcode.CrashBlocked, b.Name(), insight.FormatDigest(b.Digest),
		b.Expires().UTC().Format(time.RFC3339), b.Crashes())
}

// New creates a Guard without strikes.
func New(cfg Config) *Guard {
	g := &Guard{
		cfg: cfg, successes: newSuccesses(), wake: make(chan struct{}, 1), shared: make(chan struct{}),
		strikes: map[string]blame.Strike{}, unsent: map[string]bool{},
	}
	g.view.Store(new(view))
	return g
}

// Status returns the blocks that are in force, as query rules with this gateway's counts.
func (g *Guard) Status() (list []*controlv1.QueryRuleStatus) {
	for _, b := range g.view.Load().blocks {
		if b.isInForce() {
			count := b.rejected.Load()
			list = append(list, &controlv1.QueryRuleStatus{
				Rule: insight.CrashRule(b.Block), Text: new(b.Latest().Text), Matched: &count, Rejected: &count,
				Warned: new(uint64(0)),
			})
		}
	}
	return list
}

// add records a strike, which takes effect on this gateway at once. It returns the crashes of all
// statements with the same values, and a channel for awaitShared.
func (g *Guard) add(s blame.Strike) (crashes []blame.Loss, shared <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r := g.view.Load().subjects[s.Subject]; r != nil {
		if at := r.succeeded.Load(); at != nil {
			s.Succeeded = *at
		}
		for _, earlier := range r.byValues[s.Values] {
			crashes = append(crashes, earlier.Loss)
		}
	}
	// Hundreds of sessions may have been running the same statement.
	if !slices.ContainsFunc(crashes, s.SameCrash) {
		g.strikes[s.ID] = s
		g.unsent[s.ID] = true
		g.rebuild()
	}
	g.wakeUp()
	return append(crashes, s.Loss), g.shared
}

// awaitShared waits until the other gateways know a strike, so that a client cannot outrun it.
func (g *Guard) awaitShared(shared <-chan struct{}) {
	if g.cfg.Topo == nil {
		return
	}
	select {
	case <-shared:
	case <-time.After(maxShareWait):
	}
}

// withdraw deletes the strikes of a statement that has succeeded.
func (g *Guard) withdraw(strikes []blame.Strike) {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := len(g.strikes)
	for _, s := range strikes {
		g.remove(s.ID)
	}
	if len(g.strikes) < before {
		g.rebuild()
	}
}

// remove deletes a strike. The caller must hold mu.
func (g *Guard) remove(id string) {
	delete(g.strikes, id)
	delete(g.unsent, id)
	// In a long outage of etcd, the lease deletes what does not fit.
	if len(g.unsent) < 2*maxStrikes {
		g.unsent[id] = false
	}
	g.wakeUp()
}

func (g *Guard) wakeUp() {
	select {
	case g.wake <- struct{}{}:
	default:
	}
}

// rebuild derives the view from the strikes. The caller must hold mu.
func (g *Guard) rebuild() {
	all := slices.Collect(maps.Values(g.strikes))
	blocks := blame.Blocks(all, time.Now())
	previous, next := g.view.Load(), &view{subjects: map[blame.Subject]*record{}}
	for _, s := range all {
		r := next.subjects[s.Subject]
		if r == nil {
			r = &record{byValues: map[uint64][]blame.Strike{}, succeeded: new(atomic.Pointer[time.Time])}
			if old := previous.subjects[s.Subject]; old != nil {
				r.succeeded = old.succeeded
			}
			next.subjects[s.Subject] = r
		}
		r.byValues[s.Values] = append(r.byValues[s.Values], s)
	}
	for _, decided := range blocks {
		b := &block{Block: decided, rejected: new(atomic.Uint64)}
		for _, old := range previous.blocks {
			if old.Subject == b.Subject && old.Values == b.Values {
				b.rejected = old.rejected
			}
		}
		next.blocks = append(next.blocks, b)
		next.subjects[b.Subject].blocks = append(next.subjects[b.Subject].blocks, b)
	}
	g.view.Store(next)
	for _, id := range blame.Excess(all, blocks, maxStrikes) {
		g.remove(id)
	}
}

// Sync stores this gateway's changes in etcd, and reads those of the others. After an error, the
// Guard keeps what it knows.
func (g *Guard) Sync(ctx context.Context) error {
	g.syncMu.Lock()
	defer g.syncMu.Unlock()
	ctx, cancel := g.cfg.Topo.WithTimeout(ctx, syncTimeout, 3)
	defer cancel()
	var added []blame.Strike
	var deleted []string
	g.mu.Lock()
	sent := maps.Clone(g.unsent)
	for id, isNew := range sent {
		if isNew {
			added = append(added, g.strikes[id])
		} else {
			deleted = append(deleted, id)
		}
	}
	g.mu.Unlock()
	if err := insight.ChangeStrikes(ctx, g.cfg.Topo, added, deleted); err != nil {
		return err
	}
	stored, err := insight.Strikes(ctx, g.cfg.Topo)
	if err != nil {
		return err
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	for id, isNew := range sent {
		if g.unsent[id] == isNew { // otherwise it was withdrawn while it was being stored
			delete(g.unsent, id)
		}
	}
	maps.DeleteFunc(g.strikes, func(id string, _ blame.Strike) bool { return !g.unsent[id] })
	for _, s := range stored {
		if _, hasChanged := g.unsent[s.ID]; !hasChanged {
			g.strikes[s.ID] = s
		}
	}
	g.rebuild()
	return nil
}

// Run keeps the Guard and etcd in agreement, and logs new blocks, until ctx ends.
func (g *Guard) Run(ctx context.Context) {
	changes := g.cfg.Topo.WatchRange(ctx, topo.StrikesRange)
	var again <-chan time.Time
	var logged map[string]bool
	for {
		isOwn := false
		select {
		case <-g.wake:
			isOwn = true
		case <-changes:
		case <-again:
		case <-ctx.Done():
		}
		if retry.Sleep(ctx, batchDelay) != nil {
			return
		}
		g.mu.Lock()
		shared := g.shared
		g.shared = make(chan struct{})
		isOwn = isOwn || len(g.unsent) > 0
		g.mu.Unlock()

		err := g.Sync(ctx)
		var hasNew bool
		logged, hasNew = g.logBlocks(logged)
		switch {
		case err != nil:
			again = time.After(time.Second)
		case hasNew && isOwn:
			// A gateway that does not reply learns of the block from its watch.
			_ = bus.Notify(ctx, g.cfg.Topo, new(busv1.ReloadQueryRules))
		}
		close(shared)
	}
}

// logBlocks logs the blocks whose keys are not in known, and returns the keys of all.
func (g *Guard) logBlocks(known map[string]bool) (all map[string]bool, hasNew bool) {
	all = map[string]bool{}
	for _, b := range g.view.Load().blocks {
		key := b.Latest().ID // a block that returns after it has expired keeps its name
		all[key] = true
		if known[key] {
			continue
		}
		hasNew = true
		g.cfg.Log.Warn("blocking a statement that keeps crashing servers", "rule", b.Name(),
			"digest", insight.FormatDigest(b.Digest), "user", b.User, "database", b.Database, "query", b.Latest().Text,
			"all_values", b.Values == 0, "servers", b.Servers(), "until", b.Expires(),
			"lift", "pelorus queries rule delete "+b.Name())
	}
	return all, hasNew
}
