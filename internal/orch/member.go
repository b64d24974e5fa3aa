package orch

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// CapabilityOrchestrator is advertised by control nodes that can own shards. A node that only
// observes registers without it.
const CapabilityOrchestrator = "orchestrator_1"

const (
	// RegistrationTTL is how long a registration lasts after its last renewal. Other nodes then
	// take over the node's shards. It is the shortest TTL that etcd grants, and grows while
	// etcd is slow.
	RegistrationTTL = 2 * time.Second
	// renewInterval is the time between renewals. renewTimeout limits one renewal.
	renewInterval = RegistrationTTL / 4
	renewTimeout  = RegistrationTTL / 2
)

// Member registers this control node and tracks the others to determine shard ownership. Create it
// with NewMember and start it with Run. The other methods may be called at any time.
type Member struct {
	topo   *topo.Topo
	record *orchv1.ControlNode
	log    *slog.Logger
	// Changed, if set before Run, is called after the set of nodes changes.
	Changed func()
	// registered is closed by the first successful registration.
	registered chan struct{}

	mu sync.Mutex
	// nodes lists the names of the nodes that can own shards, and releases holds their versions.
	// known is true once they have been read.
	nodes    []string
	releases map[string]string
	known    bool
	// validUntil is the time up to which this node is certain to be registered.
	validUntil time.Time
}

// NewMember creates a Member that is not yet registered.
func NewMember(t *topo.Topo, record *orchv1.ControlNode, log *slog.Logger) *Member {
	return &Member{topo: t, record: record, log: log, registered: make(chan struct{})}
}

// Registered returns a channel that is closed once Run has first written the node's record.
func (m *Member) Registered() <-chan struct{} { return m.registered }

// Run keeps the node registered and watches the other nodes until ctx is done. It then deregisters
// so that they take over immediately.
func (m *Member) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.keepRegistered(ctx) })
	for nodes := range m.topo.WatchNodes(ctx) {
		names, releases := make([]string, 0, len(nodes)), make(map[string]string, len(nodes))
		for _, n := range nodes {
			if slices.Contains(n.GetCapabilities().GetNames(), CapabilityOrchestrator) {
				names = append(names, n.GetName())
				releases[n.GetName()] = n.GetRelease()
			}
		}
		m.mu.Lock()
		m.nodes, m.releases, m.known = names, releases, true
		m.mu.Unlock()
		if m.Changed != nil {
			m.Changed()
		}
	}
}

// keepRegistered registers the node under a lease and renews the lease until ctx is done.
func (m *Member) keepRegistered(ctx context.Context) {
	var current registration
	signalRegistered := sync.OnceFunc(func() { close(m.registered) })
	tick := time.NewTicker(renewInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		// etcd restarts the TTL at some time after this, so validity counted from here never
		// outlasts the lease.
		sent := time.Now()
		attempt, cancel := m.topo.WithTimeout(ctx, renewTimeout, 3)
		next, err := m.renew(attempt, current)
		cancel()
		current = next
		switch {
		case err == nil:
			// The node stops relying on the registration shortly before it expires.
			m.setValidUntil(sent.Add(current.ttl - current.ttl/8))
			signalRegistered()
		case errors.Is(err, topo.ErrNotFound):
			m.setValidUntil(time.Time{}) // expired; other nodes may have taken over
			continue
		case ctx.Err() == nil:
			m.log.Debug("failed to renew the control node registration", "error", err)
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		}
	}
	m.setValidUntil(time.Time{})
	if current.lease == 0 {
		return
	}
	// ctx is already done, but the other nodes should not have to wait for the lease to expire.
	revokeCtx, cancel := m.topo.WithTimeout(context.WithoutCancel(ctx), renewTimeout, 1)
	defer cancel()
	if err := m.topo.Revoke(revokeCtx, current.lease); err != nil && !errors.Is(err, topo.ErrNotFound) {
		m.log.Debug("failed to deregister the control node; the registration will expire with its lease", "error", err)
	}
}

// registration is the lease of a node's record. The zero value means that there is none.
type registration struct {
	lease topo.LeaseID
	ttl   time.Duration
}

// renew renews the registration, or replaces it if there is none or its TTL no longer suits etcd's
// latency. It returns the registration to renew next.
func (m *Member) renew(ctx context.Context, current registration) (registration, error) {
	ttl := m.topo.LeaseTTL(RegistrationTTL)
	// A TTL that is somewhat too long stays, because every node sees each new record.
	suits := ttl == current.ttl || RegistrationTTL < ttl && ttl < current.ttl
	if suits {
		_, err := m.topo.KeepAlive(ctx, current.lease)
		if errors.Is(err, topo.ErrNotFound) {
			return registration{}, err
		}
		return current, err
	}
	lease, err := m.topo.Grant(ctx, ttl)
	if err != nil {
		return current, err
	}
	record := proto.CloneOf(m.record)
	if ttl != RegistrationTTL {
		record.TtlSeconds = new(uint32(ttl / time.Second))
	}
	// The record moves to the new lease, so the expiry of the old one does not delete it. The new
	// lease may be the shorter one.
	m.limitValidity(time.Now().Add(ttl / 2))
	if err := m.topo.RegisterNode(ctx, record, lease); err != nil {
		return registration{}, err // a record that was written expires or is replaced
	}
	return registration{lease: lease, ttl: ttl}, nil
}

// limitValidity shortens the time for which the node relies on its registration.
func (m *Member) limitValidity(until time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if until.Before(m.validUntil) {
		m.validUntil = until
	}
}

func (m *Member) setValidUntil(until time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.validUntil = until
}

// Name returns the name of this node.
func (m *Member) Name() string { return m.record.GetName() }

// CheckOwner returns why this node does not own key, or "" if it does. takeoverDelay is how long it
// leaves a due recovery to the owner. Zero means that it never takes over.
func (m *Member) CheckOwner(key string) (why string, takeoverDelay time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch owner := Owner(m.nodes, key); {
	case !slices.Contains(m.record.GetCapabilities().GetNames(), CapabilityOrchestrator):
		return "this node only observes", 0
	// The other nodes may already have dropped this one and taken its shards.
	case !time.Now().Before(m.validUntil):
		return "this node cannot confirm its registration in the topology", 0
	case !m.known || owner == "":
		return "the list of control nodes is unknown", 0
	case owner != m.Name() && m.releases[owner] != m.record.GetRelease():
		// Never take over across releases. This node's finding may come from a bug that the owner's
		// release has fixed.
		return "control node " + owner + " owns the shard and runs a different release", 0
	case owner != m.Name():
		return "control node " + owner + " owns the shard", TakeoverDelayFor(m.Name(), m.nodes, key)
	}
	return "", 0
}

// HasPeers reports whether another node can own shards.
func (m *Member) HasPeers() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.ContainsFunc(m.nodes, func(node string) bool { return node != m.Name() })
}

// Owns reports whether this node owns key.
func (m *Member) Owns(key string) bool {
	why, _ := m.CheckOwner(key)
	return why == ""
}
