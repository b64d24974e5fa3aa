// Package keeper executes the actions of package lease. It renews the lease in the topology,
// requests lease grants from the shard's other tablets, and fences the server when leadership can
// no longer be confirmed.
//
// Fencing never waits for the topology, for other tablets or for other operations on the server.
package keeper

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxTickInterval is the longest time between clock reads. Polling is needed because timers
	// stop while the host is suspended.
	maxTickInterval = 100 * time.Millisecond
	// grantRequestTimeout bounds a grant request. A slower response would be too late, given the
	// interval between requests.
	grantRequestTimeout = time.Second
	// maxAcquireAttempts limits the attempts to acquire the lease when a record changes
	// concurrently.
	maxAcquireAttempts = 3
	// acquireRequests is the number of consecutive requests that acquire the lease.
	acquireRequests = 5
)

// Config configures a Keeper.
type Config struct {
	Alias, Keyspace, Shard string
	// Lease is the lease TTL.
	Lease time.Duration
	// Topo is a dedicated topology connection, so that other requests cannot delay a renewal.
	Topo *topo.Topo
	// RequestGrant requests a lease grant for a term from another tablet. It returns an error if
	// the tablet is unreachable.
	RequestGrant func(ctx context.Context, alias string, term uint64) (*tabletv1.ConfirmLeadershipResponse, error)
	// CheckTerm, if set, is called before each attempt to acquire the lease. An error denies that
	// attempt. The function must bound its own duration.
	CheckTerm func(ctx context.Context, term uint64) error
	// Fence fences the server. Calls are serialized.
	Fence func(ctx context.Context, term uint64, reason string)
	// Changed is called when the result of Holds may have changed. It must not block.
	Changed func()
	// Now is the clock; Boottime if nil.
	Now func() lease.Instant
	Log *slog.Logger
}

// Boottime returns the time since boot, including any time the host was suspended.
func Boottime() lease.Instant {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("read CLOCK_BOOTTIME: " + err.Error()) // it cannot fail for a clock that exists
	}
	return lease.Instant(ts.Nano())
}

// Keeper keeps the lease of one tablet. It is safe for concurrent use.
type Keeper struct {
	cfg         Config
	incarnation string
	wake        chan struct{} // wakes tickLoop
	work        chan struct{} // wakes requestLoop
	fences      chan lease.Fence

	mu            sync.Mutex
	core          *lease.Core
	requests      []lease.Action
	grantRequests []lease.RequestGrants
	changed       chan struct{} // closed and replaced when Holds may have changed
	held          bool
	lapsedAt      time.Time
	lapseReason   string

	// id is the topology's lease ID. topoUnreachable is true if the last request failed, and
	// refusal is the last reason for denying the lease. Only requestLoop uses these fields.
	id              topo.LeaseID
	topoUnreachable bool
	refusal         string
}

// New creates an idle Keeper. It does nothing until Run is called.
func New(cfg Config) *Keeper {
	if cfg.Now == nil {
		cfg.Now = Boottime
	}
	return &Keeper{
		cfg: cfg, incarnation: rand.Text(), core: lease.New(cfg.Lease),
		wake: make(chan struct{}, 1), work: make(chan struct{}, 1), fences: make(chan lease.Fence, 1),
		changed: make(chan struct{}),
	}
}

// Run maintains the lease until ctx is done. It does not release the lease on exit, because the
// server remains primary and the next agent takes over.
func (k *Keeper) Run(ctx context.Context) {
	var group errgroup.Group
	group.Go(func() error { k.tickLoop(ctx); return nil })
	group.Go(func() error { k.requestLoop(ctx); return nil })
	group.Go(func() error { k.fenceLoop(ctx); return nil })
	_ = group.Wait() // none of them fails
}

// Campaign designates the tablet as primary in term. writable means that its server already accepts
// writes in that term. It is idempotent.
func (k *Keeper) Campaign(term uint64, writable bool) {
	k.step(lease.Campaign{Term: term, Writable: writable})
}

// Resign gives up leadership and releases the lease.
func (k *Keeper) Resign() { k.step(lease.Resign{}) }

// SetPeers sets the aliases of the shard's other tablets.
func (k *Keeper) SetPeers(aliases []string) { k.step(lease.Peers{Aliases: aliases}) }

// Holds reports whether the server may currently accept writes in term.
func (k *Keeper) Holds(term uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.core.Holds(k.cfg.Now(), term)
}

// Lapsed reports whether leadership in term was confirmed earlier but is not now, so that the
// server may still be writable.
func (k *Keeper) Lapsed(term uint64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	v := k.core.View()
	return v.Term == term && v.Phase == lease.Acquiring && v.LapseReason != ""
}

// Await blocks until Holds is true or ctx is done.
func (k *Keeper) Await(ctx context.Context, term uint64) error {
	for {
		k.mu.Lock()
		// Both are read under one lock, so that a change in between cannot be missed.
		holds, changed := k.core.Holds(k.cfg.Now(), term), k.changed
		k.mu.Unlock()
		if holds {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("wait for the lease of term %d: %w", term, ctx.Err())
		}
	}
}

// step feeds an event to the state machine and dispatches the resulting actions.
func (k *Keeper) step(e lease.Event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := k.cfg.Now()
	for _, action := range k.core.Step(now, e) {
		switch a := action.(type) {
		case lease.Fence:
			k.lapsedAt, k.lapseReason = time.Now(), a.Reason
			select {
			case k.fences <- a:
			default: // a fence is already queued
			}
		case lease.RequestGrants:
			k.grantRequests = append(k.grantRequests, a)
		default:
			k.requests = append(k.requests, a)
		}
	}
	v := k.core.View()
	if held := k.core.Holds(now, v.Term); held != k.held {
		k.held = held
		close(k.changed)
		k.changed = make(chan struct{})
		k.cfg.Changed()
	}
	if len(k.requests) > 0 {
		notify(k.work)
	}
	notify(k.wake)
}

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// tickLoop delivers ticks to the state machine and sends its grant requests.
func (k *Keeper) tickLoop(ctx context.Context) {
	timer := time.NewTimer(maxTickInterval)
	defer timer.Stop()
	for {
		k.mu.Lock()
		grantRequests := k.grantRequests
		k.grantRequests = nil
		next, busy := k.core.Next()
		wait := min(next.Sub(k.cfg.Now()), retry.UntilTick(maxTickInterval))
		k.mu.Unlock()
		for _, a := range grantRequests {
			for _, alias := range a.Aliases {
				// One slow peer must delay neither the others nor the tick that fences the server.
				go k.requestGrant(ctx, a.Term, alias)
			}
		}
		if busy && wait <= 0 {
			k.step(lease.Tick{})
			continue
		}
		timer.Reset(wait)
		expired := timer.C
		if !busy {
			expired = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-expired:
			k.step(lease.Tick{})
		case <-k.wake:
		}
	}
}

// requestGrant requests a grant from one tablet. At most grantRequestTimeout/lease.RetryInterval
// requests per tablet are in flight.
func (k *Keeper) requestGrant(ctx context.Context, term uint64, alias string) {
	// The peer's grant starts later than this, so it never ends earlier than this tablet assumes.
	sent := k.cfg.Now()
	ctx, cancel := context.WithTimeout(ctx, grantRequestTimeout)
	defer cancel()
	resp, err := k.cfg.RequestGrant(ctx, alias, term)
	switch {
	case err != nil:
		k.step(lease.Refused{Term: term, Alias: alias, Reason: err.Error()})
	case resp.ConfirmedFor == nil:
		k.step(lease.Refused{Term: term, Alias: alias, Newer: resp.GetNewerTerm(), Reason: resp.GetRefusal()})
	default:
		k.step(lease.Granted{Term: term, Alias: alias, Sent: sent, For: resp.GetConfirmedFor().AsDuration()})
	}
}

// fenceLoop executes Fence actions until ctx is done.
func (k *Keeper) fenceLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case a := <-k.fences:
			k.cfg.Log.Error("lease_lapsed", "term", a.Term, "reason", a.Reason)
			k.cfg.Fence(ctx, a.Term, a.Reason)
		}
	}
}

// requestLoop sends the queued topology requests one at a time.
func (k *Keeper) requestLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.work:
		}
		k.mu.Lock()
		requests := k.requests
		k.requests = nil
		k.mu.Unlock()
		for _, r := range requests {
			k.request(ctx, r)
		}
	}
}

func (k *Keeper) request(ctx context.Context, action lease.Action) {
	if a, ok := action.(lease.Acquire); ok && k.cfg.CheckTerm != nil {
		if err := k.cfg.CheckTerm(ctx, a.Term); err != nil {
			k.step(lease.Denied{Attempt: a.Attempt, Reason: err.Error()})
			return
		}
	}
	ctx, cancel := context.WithTimeout(ctx, k.requestTimeout(action))
	defer cancel()
	sent := k.cfg.Now()
	switch a := action.(type) {
	case lease.Acquire:
		err := k.acquire(ctx, a.Term)
		switch {
		case err == nil:
			k.markReachable()
			k.refusal = ""
			k.cfg.Log.Info("lease_acquired", "term", a.Term)
			k.step(lease.Renewed{Attempt: a.Attempt, Sent: sent})
		case errors.Is(err, topo.ErrDeposed):
			k.step(lease.Denied{Attempt: a.Attempt, Deposed: true, Reason: err.Error()})
		// The topology responded, so these must not count as an outage, in which grants replace the
		// lease.
		case errors.Is(err, topo.ErrLeaseRevoked), errors.Is(err, topo.ErrTermNotStarted),
			errors.Is(err, topo.ErrConflict), errors.Is(err, topo.ErrNotFound):
			if k.refusal != err.Error() {
				k.cfg.Log.Warn("lease_refused", "term", a.Term, "error", err)
			}
			k.refusal = err.Error()
			k.step(lease.Denied{Attempt: a.Attempt, Revoked: errors.Is(err, topo.ErrLeaseRevoked), Reason: err.Error()})
		default:
			k.markUnreachable(ctx, a.Attempt, err)
		}
	case lease.Renew:
		_, err := k.cfg.Topo.KeepAlive(ctx, k.id)
		switch {
		case err == nil:
			k.markReachable()
			k.step(lease.Renewed{Attempt: a.Attempt, Sent: sent})
		case errors.Is(err, topo.ErrNotFound):
			k.id = 0
			k.markReachable()
			k.step(lease.Lost(a))
		default:
			k.markUnreachable(ctx, a.Attempt, err)
		}
	case lease.Release:
		k.release(ctx)
	}
}

// requestTimeout returns how long an action may wait for the topology.
func (k *Keeper) requestTimeout(action lease.Action) time.Duration {
	// A request that hangs must leave time for another attempt before the lease expires.
	timeout := k.cfg.Lease / 3
	if _, acquires := action.(lease.Acquire); !acquires {
		return timeout
	}
	// A slow topology gets the time that it needs, if enough of the lease is then left to renew it.
	// Otherwise failing early is better, because only a failure lets grants replace the lease.
	if needed := k.cfg.Topo.Allow(0, acquireRequests); needed <= 2*timeout {
		return max(timeout, needed)
	}
	return timeout
}

// markUnreachable records a failed topology request. It logs once per outage.
func (k *Keeper) markUnreachable(ctx context.Context, attempt uint64, err error) {
	if !k.topoUnreachable && !errors.Is(ctx.Err(), context.Canceled) {
		k.cfg.Log.Warn("lease request to the topology failed; requesting lease grants from the shard's other tablets",
			"error", err)
	}
	k.topoUnreachable = true
	k.step(lease.Failed{Attempt: attempt})
}

func (k *Keeper) markReachable() {
	if k.topoUnreachable {
		k.cfg.Log.Info("lease requests to the topology are succeeding again")
	}
	k.topoUnreachable = false
}

// acquire creates a topology lease and attaches the shard's lease key to it.
func (k *Keeper) acquire(ctx context.Context, term uint64) error {
	// The lease of an earlier attempt may still hold the key.
	k.release(ctx)
	id, err := k.cfg.Topo.Grant(ctx, k.cfg.Lease)
	if err != nil {
		return err
	}
	k.id = id
	for range maxAcquireAttempts {
		err = k.cfg.Topo.AcquireLease(ctx, k.cfg.Keyspace, k.cfg.Shard, &topov1.Lease{
			Alias: &k.cfg.Alias, Term: &term, Incarnation: &k.incarnation, AcquiredAt: timestamppb.Now(),
		}, id)
		if !errors.Is(err, topo.ErrConflict) {
			break
		}
	}
	if err != nil {
		k.release(ctx)
	}
	return err
}

// release revokes the lease. If the topology is unreachable, the lease is left to expire.
func (k *Keeper) release(ctx context.Context) {
	if k.id == 0 {
		return
	}
	if err := k.cfg.Topo.Revoke(ctx, k.id); err != nil && !errors.Is(err, topo.ErrNotFound) && ctx.Err() == nil {
		k.cfg.Log.Warn("failed to release the lease; it will expire", "error", err)
	}
	k.id = 0
}

// Report returns the lease status. For fields that it cannot fill, it adds a reason to unknowns,
// keyed by field path.
func (k *Keeper) Report(unknowns map[string]string) *tabletv1.LeaseStatus {
	k.mu.Lock()
	defer k.mu.Unlock()
	now, v := k.cfg.Now(), k.core.View()
	s := &tabletv1.LeaseStatus{TopologyReachable: v.Reachable, Held: new(v.Leased && now < v.LeaseEnd)}
	if v.Reachable == nil {
		unknowns["lease.topology_reachable"] = "this tablet has not requested a lease"
	}
	if v.Phase != lease.Idle {
		s.Term = &v.Term
	}
	if s.GetHeld() {
		s.Left = durationpb.New(v.LeaseEnd.Sub(now))
	}
	if v.Phase == lease.Leading && now < v.Until {
		s.LeadershipLeft = durationpb.New(v.Until.Sub(now))
	}
	if len(v.Grants)+len(v.Refusals) > 0 {
		s.Confirmations = confirmations(now, v)
	}
	if !k.lapsedAt.IsZero() {
		s.LapsedAt, s.LapseReason = timestamppb.New(k.lapsedAt), &k.lapseReason
	}
	return s
}

func confirmations(now lease.Instant, v lease.View) *tabletv1.Confirmations {
	aliases := slices.Collect(maps.Keys(v.Grants))
	for alias := range v.Refusals {
		if _, both := v.Grants[alias]; !both {
			aliases = append(aliases, alias)
		}
	}
	slices.Sort(aliases)
	out := &tabletv1.Confirmations{}
	for _, alias := range aliases {
		c := &tabletv1.Confirmation{Alias: new(alias)}
		if end, ok := v.Grants[alias]; ok && now < end {
			c.Left = durationpb.New(end.Sub(now))
		}
		if reason, ok := v.Refusals[alias]; ok {
			c.Refusal = &reason
		}
		out.List = append(out.List, c)
	}
	return out
}
