// Package peers monitors whether the agents and servers of a shard's other tablets are reachable,
// and for how long they have been in that state. It probes each once a second. Servers are pinged
// on a persistent DBA connection, so a hung server that still accepts TCP connections is detected.
//
// The results are one tablet's view and do not prove a failure. Stale results are omitted from the
// report, so they read as unknown.
package peers

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// probeInterval is the time between probes of a peer, and probeTimeout bounds one probe.
	probeInterval, probeTimeout = time.Second, time.Second
	// staleAfter is the maximum age of a reported result: one interval plus one probe, doubled for
	// a busy machine.
	staleAfter = 4 * time.Second
	// maxPeers limits the probed peers, and thus the open connections to their servers. Other peers
	// are not reported.
	maxPeers = 32
	// maxResponseBytes limits how much of a health check response is read.
	maxResponseBytes = 4096
)

// Account holds the DBA credentials for the peers' servers.
type Account = credentials.Login

// Peers monitors the other tablets of one shard. It is safe for concurrent use.
type Peers struct {
	dba     Account
	http    *http.Client
	changed chan struct{} // signals a new set of peers

	mu sync.Mutex
	// known is nil until the shard's tablets are known.
	known map[string]*peer
	// generation counts the calls to Invalidate. A probe that spans one is discarded.
	generation int
}

// peer is the state of one tablet. Peers.mu guards all fields except conn, which only the server
// probe goroutine uses.
type peer struct {
	record        *topov1.Tablet
	agent, server contact
	// term is the highest term for which the peer has given a lease grant, or 0.
	term uint64
	conn *client.Conn
	// stop cancels the probes. It is nil until they start.
	stop context.CancelFunc
}

// contact holds the result of the last probe, when it finished, and since when the result has been
// the same.
type contact struct {
	state     tabletv1.Contact
	at, since time.Time
}

// New returns a monitor with no peers.
func New(dba Account, node *transport.Node) *Peers {
	return &Peers{
		dba: dba, changed: make(chan struct{}, 1),
		http: transport.Dialer{Node: node, Role: certs.Tablet, Timeout: probeTimeout}.Client(),
	}
}

// Client returns an RPC client for another tablet's agent.
func (p *Peers) Client(t *topov1.Tablet) tabletv1connect.TabletServiceClient {
	// Disable gzip: clones use this client and would be limited by the compression speed of one
	// CPU.
	return tabletv1connect.NewTabletServiceClient(p.http, "http://"+topo.AgentAddr(t), apierr.Typed(),
		connect.WithAcceptCompression("gzip", nil, nil), external.CallOption(t))
}

func sameAddresses(a, b *topov1.Tablet) bool {
	return topo.AgentAddr(a) == topo.AgentAddr(b) && topo.ServerAddr(a) == topo.ServerAddr(b)
}

// Set replaces the set of peers, keyed by alias. The first maxPeers in alias order are probed. A
// peer keeps its state if its addresses are unchanged.
func (p *Peers) Set(tablets map[string]*topov1.Tablet) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := make(map[string]*peer, len(tablets))
	for i, alias := range slices.Sorted(maps.Keys(tablets)) {
		t, old := tablets[alias], p.known[alias]
		switch {
		case i >= maxPeers:
		case old != nil && sameAddresses(old.record, t):
			next[alias] = old
		default:
			next[alias] = &peer{record: t}
		}
	}
	for alias, old := range p.known {
		if next[alias] != old && old.stop != nil {
			old.stop()
		}
	}
	p.known = next
	select {
	case p.changed <- struct{}{}:
	default:
	}
}

// recordGrant records that a peer has given this tablet a lease grant for term.
func (p *Peers) recordGrant(alias string, term uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if known := p.known[alias]; known != nil {
		known.term = max(known.term, term)
	}
}

// Invalidate discards all probe results. Call it after a host pause, when the results are stale
// although their timestamps may look recent.
func (p *Peers) Invalidate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.generation++
	for _, known := range p.known {
		known.agent, known.server = contact{}, contact{}
	}
}

// Run probes the peers until ctx is done.
func (p *Peers) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		p.mu.Lock()
		for _, known := range p.known {
			if known.stop == nil {
				sub, stop := context.WithCancel(ctx)
				known.stop = stop
				wg.Go(func() {
					p.probeLoop(sub, &known.agent, func(ctx context.Context) error {
						return p.probeAgent(ctx, known.record)
					})
				})
				wg.Go(func() {
					p.probeLoop(sub, &known.server, func(ctx context.Context) error {
						return p.probeServer(ctx, known)
					})
					known.disconnect()
				})
			}
		}
		p.mu.Unlock()
		select {
		case <-p.changed:
		case <-ctx.Done():
			return
		}
	}
}

// probeLoop runs probe periodically and records the results in c, until ctx is done.
func (p *Peers) probeLoop(ctx context.Context, c *contact, probe func(context.Context) error) {
	for ctx.Err() == nil {
		p.mu.Lock()
		generation := p.generation
		p.mu.Unlock()
		begin := time.Now()
		attempt, cancel := context.WithTimeout(ctx, probeTimeout)
		err := probe(attempt)
		cancel()
		now := time.Now()
		// If the probe far exceeded its timeout, this agent was paused.
		interrupted := ctx.Err() != nil || now.Sub(begin) >= 2*probeTimeout
		// A missing address or a rejected certificate is no evidence about the peer either.
		misconfigured := errors.Is(err, errNoAddress) || transport.Rejected(err)
		if !interrupted && !misconfigured {
			p.mu.Lock()
			if p.generation == generation {
				c.record(reachability(err), now)
			}
			p.mu.Unlock()
		}
		select {
		case <-retry.NextTick(probeInterval):
		case <-ctx.Done():
		}
	}
}

func (c *contact) record(s tabletv1.Contact, now time.Time) {
	if c.state != s || now.Sub(c.at) > staleAfter {
		c.since = now
	}
	c.state, c.at = s, now
}

// reachability classifies the result of a probe.
func reachability(err error) tabletv1.Contact {
	var serverErr *wire.MySQLError
	switch {
	case err == nil || errors.As(err, &serverErr):
		return tabletv1.Contact_CONTACT_ANSWERS
	case errors.Is(err, syscall.ECONNREFUSED):
		return tabletv1.Contact_CONTACT_REFUSED
	}
	return tabletv1.Contact_CONTACT_SILENT
}

// errNoAddress means that the tablet record has no port to probe.
var errNoAddress = errors.New("the tablet record has no address")

// probeAgent requests an agent's /healthz. Any HTTP response counts as reachable.
func (p *Peers) probeAgent(ctx context.Context, t *topov1.Tablet) error {
	if t.GetAgentPort() == 0 {
		return errNoAddress
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+topo.AgentAddr(t)+"/healthz", nil)
	if err != nil {
		return fmt.Errorf("probe the agent of %s: %w", t.GetAlias(), err)
	}
	resp, err := p.http.Do(req)
	if err != nil {
		return fmt.Errorf("probe the agent of %s: %w", t.GetAlias(), err)
	}
	defer resp.Body.Close()
	// Drain the body so that the connection can be reused.
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, maxResponseBytes))
	return nil
}

// probeServer pings a server. It reconnects immediately if the connection broke, to distinguish a
// restarted server from a dead one.
func (p *Peers) probeServer(ctx context.Context, known *peer) error {
	if known.record.GetMysqlPort() == 0 {
		return errNoAddress
	}
	if known.conn != nil && known.conn.Ping(ctx) == nil {
		return nil
	}
	known.disconnect()
	conn, err := client.Dial(ctx, client.Config{
		Addr: topo.ServerAddr(known.record), User: p.dba.User, Password: p.dba.Secret(), ConnectTimeout: probeTimeout,
	})
	if err != nil {
		return fmt.Errorf("probe the server of %s: %w", known.record.GetAlias(), err)
	}
	known.conn = conn
	return nil
}

func (k *peer) disconnect() {
	if k.conn != nil {
		_ = k.conn.Close() // the peer may be down
		k.conn = nil
	}
}

// Report returns the peers' reachability, omitting stale results. If the peers are not known yet,
// it returns nil and adds the reason to unknowns.
func (p *Peers) Report(unknowns map[string]string) *tabletv1.Peers {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.known == nil {
		unknowns["peers"] = "the topology has not been read"
		return nil
	}
	now, out := time.Now(), &tabletv1.Peers{}
	for _, alias := range slices.Sorted(maps.Keys(p.known)) {
		known := p.known[alias]
		seen := &tabletv1.Peer{Alias: new(alias)}
		seen.Agent, seen.AgentSince = known.agent.report(now)
		seen.Server, seen.ServerSince = known.server.report(now)
		if known.term > 0 {
			seen.Term = new(known.term)
		}
		out.List = append(out.List, seen)
	}
	return out
}

func (c contact) report(now time.Time) (*tabletv1.Contact, *durationpb.Duration) {
	if c.at.IsZero() || now.Sub(c.at) > staleAfter {
		return nil, nil
	}
	return c.state.Enum(), durationpb.New(now.Sub(c.since))
}
