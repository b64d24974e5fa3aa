package orch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// probeTimeout is how long a server may take to respond before it counts as silent.
const probeTimeout = time.Second

// ErrNoAddress indicates that the tablet record has no MySQL port.
var ErrNoAddress = errors.New("the topology has no address for the server")

// Prober probes servers by logging in with the dba account.
type Prober struct {
	Login credentials.Login
}

// Probe connects to the server and disconnects. A MySQL error counts as a response and results in
// nil.
func (p Prober) Probe(ctx context.Context, t *topov1.Tablet) error {
	if t.GetMysqlPort() == 0 {
		return ErrNoAddress
	}
	addr := topo.ServerAddr(t)
	conn, err := client.Dial(ctx, client.Config{
		Addr: addr, User: p.Login.User, Password: p.Login.On(t).Secret(), ConnectTimeout: probeTimeout,
	})
	var serverErr *wire.MySQLError
	switch {
	case err == nil:
		_ = conn.Close() // the server has responded
		return nil
	// Even "too many connections" or "access denied" shows that the server is alive.
	case errors.As(err, &serverErr):
		return nil
	}
	return fmt.Errorf("probe the server of %s: %w", t.GetAlias(), err)
}

// markInFlight marks alias in busy and returns its tablet record. It returns nil if the tablet is
// unknown or already marked.
func (w *watcher) markInFlight(busy map[string]bool, alias string, tablets []*topov1.Tablet) *topov1.Tablet {
	i := slices.IndexFunc(tablets, func(t *topov1.Tablet) bool { return t.GetAlias() == alias })
	w.mu.Lock()
	defer w.mu.Unlock()
	if i < 0 || busy[alias] {
		return nil
	}
	busy[alias] = true
	return tablets[i]
}

// poll fetches an agent's status in the background. The result arrives through the Fleet like any
// other report.
func (w *watcher) poll(ctx context.Context, wg *sync.WaitGroup, alias string, tablets []*topov1.Tablet) {
	// A poll only speeds up the regular report, so it is skipped rather than queued.
	select {
	case w.orch.pollSlots <- struct{}{}:
	default:
		return
	}
	tablet := w.markInFlight(w.polling, alias, tablets)
	if tablet == nil {
		<-w.orch.pollSlots
		return
	}
	wg.Go(func() {
		defer func() { <-w.orch.pollSlots }()
		w.orch.cfg.Fleet.Poll(ctx, tablet)
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.polling, alias)
	})
}

// probe probes a server in the background and wakes the watcher if its reachability has changed.
func (w *watcher) probe(ctx context.Context, wg *sync.WaitGroup, alias string, tablets []*topov1.Tablet) {
	tablet := w.markInFlight(w.probing, alias, tablets)
	if tablet == nil {
		return
	}
	wg.Go(func() {
		contact, known := w.probeOnce(ctx, tablet)
		w.mu.Lock()
		delete(w.probing, alias)
		changed := false
		if known {
			before, had := w.servers[alias].Get()
			changed = !had || before.Reachability != contact.Reachability
			if !changed {
				// Since must remain the start of the current state, not the time of the last probe.
				contact.Since = before.Since
			}
			w.servers[alias] = fact.Known(contact, time.Now(), w.orch.cfg.Name)
		}
		w.mu.Unlock()
		if changed {
			w.wake()
		}
	})
}

// probeOnce probes a server. It returns false if the result is inconclusive.
func (w *watcher) probeOnce(ctx context.Context, t *topov1.Tablet) (evidence.Contact, bool) {
	select {
	case w.orch.probeSlots <- struct{}{}:
		defer func() { <-w.orch.probeSlots }()
	case <-ctx.Done():
		return evidence.Contact{}, false
	}
	began := time.Now()
	attempt, cancel := context.WithTimeout(ctx, probeTimeout)
	err := w.orch.cfg.Servers.Probe(attempt, t)
	cancel()
	now := time.Now()
	c := evidence.Contact{Reachability: reachabilityOf(err), Since: now}
	// If the probe far exceeded its timeout, this node was paused.
	interrupted := ctx.Err() != nil || now.Sub(began) >= 2*probeTimeout
	// A missing address or a rejected certificate is no evidence about the server either.
	misconfigured := errors.Is(err, ErrNoAddress) || transport.Rejected(err)
	return c, !interrupted && !misconfigured
}

// reachabilityOf converts the result of a probe to a reachability.
func reachabilityOf(err error) evidence.Reachability {
	switch {
	case err == nil:
		return evidence.Reachable
	case errors.Is(err, syscall.ECONNREFUSED):
		return evidence.Refused
	}
	return evidence.Silent
}
