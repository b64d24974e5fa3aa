package logins

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	resolveTimeout = 3 * time.Second // the handshake has 10 s
	// A failure is remembered only briefly, because it keeps the clients of an address out.
	namesLifetime, failureLifetime = time.Minute, 2 * time.Second
	maxNames                       = 8 // of one address
	maxAddresses                   = 10_000
)

// resolver is the part of net.Resolver that finds a client's names.
type resolver interface {
	LookupAddr(ctx context.Context, addr string) ([]string, error)
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// hostNames finds and remembers the names of clients. It is safe for concurrent use.
type hostNames struct {
	resolver resolver
	mu       sync.Mutex
	known    map[netip.Addr]knownNames
}

type knownNames struct {
	names   []string
	expires time.Time
}

// of returns the verified names of an address, in lower case. It returns none if DNS fails.
func (h *hostNames) of(addr netip.Addr) []string {
	h.mu.Lock()
	known := h.known[addr]
	h.mu.Unlock()
	if time.Now().Before(known.expires) {
		return known.names
	}
	names, lifetime := h.resolve(addr.WithZone("")), namesLifetime
	if names == nil {
		lifetime = failureLifetime
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.known == nil || len(h.known) >= maxAddresses {
		h.known = map[netip.Addr]knownNames{}
	}
	h.known[addr] = knownNames{names, time.Now().Add(lifetime)}
	return names
}

func (h *hostNames) resolve(addr netip.Addr) (verified []string) {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	claimed, _ := h.resolver.LookupAddr(ctx, addr.String()) // it returns the valid names despite others
	for _, name := range claimed[:min(len(claimed), maxNames)] {
		// The owner of an address can give it any name. Only the name's owner can confirm that.
		addresses, _ := h.resolver.LookupNetIP(ctx, "ip", name)
		if slices.ContainsFunc(addresses, func(a netip.Addr) bool { return a.Unmap().WithZone("") == addr }) {
			verified = append(verified, strings.ToLower(strings.TrimSuffix(name, ".")))
		}
	}
	return verified
}
