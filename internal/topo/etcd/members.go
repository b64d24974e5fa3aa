package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pelorusdb/pelorus/internal/security/reload"
)

const (
	// slowRequestTimeout is how long a request waits before its member is suspected to be
	// unresponsive. etcd responds within milliseconds, or tens of them on slow disks. A primary
	// lease renewal has 1s, which leaves time to try another member.
	slowRequestTimeout = 500 * time.Millisecond
	// probeInterval is the interval between health probes. 1,000 stores and three members cause
	// 1,000 small reads per second. A watch stalls for at most probeInterval plus maxProbeLag.
	probeInterval = 3 * time.Second
	// maxProbeLag is how long after the first probe response the other members have to respond. A
	// leader election delays all members equally for a second or two, so it marks none as
	// unresponsive.
	maxProbeLag = 1500 * time.Millisecond
	// probeTimeout limits a round of probes in which no member responds.
	probeTimeout = 5 * time.Second
)

// memberMonitor steers a store away from etcd members that accept connections but do not respond,
// because of a hung disk or a suspended process. The etcd client fails over only when a connection
// breaks. Its pings detect a suspended process after 13s but never a hung disk: such a member still
// responds to pings while its watches stall without an error.
//
// The monitor probes each member with a linearizable read on a dedicated connection. If one is
// unresponsive while another responds, the store's connection to it is closed and blocked until it
// recovers. The client then resumes each watch on another member from its last revision, and
// retries the requests that are safe to retry.
type memberMonitor struct {
	log     *slog.Logger
	members []*member
	connect dialFunc
	wake    chan struct{}
	stop    context.CancelFunc
	done    chan struct{}
	// config is the template for the members' clients. file is nil if the endpoints are fixed.
	config      clientv3.Config
	file        *reload.Value[[]string]
	storeClient atomic.Pointer[clientv3.Client]

	mu sync.Mutex
	// conns holds the store's latest connection to each address. Older ones are closed or will
	// close by themselves.
	conns map[string]net.Conn
	// unresponsive is the set of addresses of unresponsive members.
	unresponsive map[string]bool
}

// member is one endpoint.
type member struct {
	endpoint string
	client   *clientv3.Client
	// addr is the address that the client dials, or empty before the first dial. memberMonitor.mu
	// guards it.
	addr string
}

// watchMembers starts monitoring the endpoints of cfg and installs the monitor's dialer in cfg. It
// returns nil for a single endpoint without a file, where failover is impossible.
func watchMembers(cfg *clientv3.Config, path string, dial dialFunc, log *slog.Logger) (*memberMonitor, error) {
	if len(cfg.Endpoints) < 2 && path == "" {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithContextDialer(dial))
		return nil, nil
	}
	var file *reload.Value[[]string]
	if path != "" {
		var err error
		file, err = reload.New(log, func(files [][]byte) ([]string, error) { return parseEndpoints(files[0]) }, path)
		if err != nil {
			return nil, err
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	ms := &memberMonitor{
		connect: dial, log: log, wake: make(chan struct{}, 1), stop: stop, done: make(chan struct{}),
		config: *cfg, file: file,
		conns:        map[string]net.Conn{},
		unresponsive: map[string]bool{},
	}
	if err := ms.setMembers(cfg.Endpoints); err != nil {
		close(ms.done)
		ms.close()
		return nil, err
	}
	cfg.DialOptions = append([]grpc.DialOption{grpc.WithContextDialer(ms.dial)}, cfg.DialOptions...)
	go ms.run(ctx)
	return ms, nil
}

// setMembers opens and closes probe clients, so that there is one for each endpoint.
func (ms *memberMonitor) setMembers(endpoints []string) error {
	var kept []*member
	for _, m := range ms.members {
		if slices.Contains(endpoints, m.endpoint) {
			kept = append(kept, m)
		} else {
			_ = m.client.Close() // the error only reports the closure
		}
	}
	ms.members = kept
	for _, endpoint := range endpoints {
		if slices.ContainsFunc(kept, func(m *member) bool { return m.endpoint == endpoint }) {
			continue
		}
		m := &member{endpoint: endpoint}
		cfg := ms.config
		cfg.Endpoints = []string{endpoint}
		// Probes need no credentials. An authentication error also proves health, because the
		// member contacts the quorum first.
		cfg.Username, cfg.Password = "", ""
		cfg.DialOptions = append([]grpc.DialOption{
			grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				ms.mu.Lock()
				m.addr = addr
				ms.mu.Unlock()
				return ms.connect(ctx, addr)
			}),
		}, cfg.DialOptions...)
		var err error
		if m.client, err = clientv3.New(cfg); err != nil {
			return fmt.Errorf("member %s: %w", endpoint, err)
		}
		ms.members = append(ms.members, m)
	}
	return nil
}

// followFile applies a change of the endpoints in their file.
func (ms *memberMonitor) followFile() {
	client := ms.storeClient.Load()
	if ms.file == nil || client == nil {
		return
	}
	endpoints, _ := ms.file.Current() // it logs an error, and returns the last usable list
	if slices.Equal(endpoints, client.Endpoints()) {
		return
	}
	if err := ms.setMembers(endpoints); err != nil {
		ms.log.Warn("cannot use the new etcd endpoints", "error", err)
		return
	}
	client.SetEndpoints(endpoints...)
}

// dial opens the store's connections. It refuses to connect to unresponsive members.
func (ms *memberMonitor) dial(ctx context.Context, addr string) (net.Conn, error) {
	if ms.isUnresponsive(addr) {
		return nil, fmt.Errorf("etcd member %s is unresponsive", addr)
	}
	conn, err := ms.connect(ctx, addr)
	if err != nil {
		return nil, err
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.unresponsive[addr] { // marked while dialing
		conn.Close()
		return nil, fmt.Errorf("etcd member %s is unresponsive", addr)
	}
	ms.conns[addr] = conn // not wrapped, because gRPC sets TCP options on it
	return conn, nil
}

func (ms *memberMonitor) isUnresponsive(addr string) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.unresponsive[addr]
}

// run probes the members periodically and whenever triggerProbe is called.
func (ms *memberMonitor) run(ctx context.Context) {
	defer close(ms.done)
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for {
		ms.followFile()
		ms.probeAll(ctx)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-ms.wake:
		}
	}
}

// probeAll probes all members and marks those that lag behind the first response. If none responds,
// it marks none.
func (ms *memberMonitor) probeAll(ctx context.Context) {
	var group sync.WaitGroup
	defer group.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	responses := make(chan *member, len(ms.members))
	for _, m := range ms.members {
		group.Go(func() {
			if m.probe(ctx) {
				responses <- m
			}
		})
	}
	responded := map[*member]bool{}
	var first time.Time
	var late <-chan time.Time
	for len(responded) < len(ms.members) {
		select {
		case m := <-responses:
			responded[m] = true
			ms.setUnresponsive(m, false)
			if late == nil {
				first, late = time.Now(), time.After(maxProbeLag)
			}
		case <-late:
			if time.Since(first) > 2*maxProbeLag {
				return // this process was paused
			}
			for _, m := range ms.members {
				if !responded[m] {
					ms.setUnresponsive(m, true)
				}
			}
			return
		case <-ctx.Done():
			if len(responded) == 0 {
				ms.reset()
			}
			return
		}
	}
}

// probe reports whether the member completes a linearizable read, which requires it to reach the
// quorum and catch up. The key need not exist.
func (m *member) probe(ctx context.Context) bool {
	_, err := m.client.Get(ctx, "pelorus", clientv3.WithCountOnly())
	return ctx.Err() == nil && (err == nil || !isAmbiguous(err))
}

// setUnresponsive records a member's health. It closes the store's connection to a member that has
// become unresponsive.
func (ms *memberMonitor) setUnresponsive(m *member, unresponsive bool) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if m.addr == "" || ms.unresponsive[m.addr] == unresponsive {
		return
	}
	ms.unresponsive[m.addr] = unresponsive
	if !unresponsive {
		ms.log.Info("etcd member is responsive again", "endpoint", m.endpoint)
		return
	}
	ms.log.Warn("etcd member is unresponsive, using the other members; check its disk and process",
		"endpoint", m.endpoint)
	if conn := ms.conns[m.addr]; conn != nil {
		conn.Close()
		delete(ms.conns, m.addr)
	}
}

// reset makes all members eligible for connections again.
func (ms *memberMonitor) reset() {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	clear(ms.unresponsive)
}

// triggerProbe requests an immediate round of probes.
func (ms *memberMonitor) triggerProbe() {
	select {
	case ms.wake <- struct{}{}:
	default: // already requested
	}
}

func (ms *memberMonitor) close() {
	if ms == nil {
		return
	}
	ms.stop()
	<-ms.done
	for _, m := range ms.members {
		_ = m.client.Close() // the error only reports the closure
	}
}

// withFailover sends a request and retries it on the next member if it times out. The request must
// be safe to repeat. The timeout doubles with each attempt, so slow requests eventually complete.
func withFailover[T any](ctx context.Context, s *Store, request func(context.Context) (T, error)) (T, error) {
	if s.members == nil {
		return measure(ctx, &s.meter, request)
	}
	retriedBroken := false
	for limit := s.suspectAfter(); ; limit *= 2 {
		attempt, cancel := context.WithTimeout(ctx, limit)
		out, err := measure(attempt, &s.meter, request)
		timedOut := attempt.Err() != nil
		cancel()
		if err == nil || ctx.Err() != nil {
			return out, err
		}
		if !timedOut {
			// Closing the connection to an unresponsive member aborts its requests. Retry that
			// once.
			if retriedBroken || !isAmbiguous(err) {
				return out, err
			}
			retriedBroken = true
		}
		s.members.triggerProbe()
	}
}

// suspectAfter returns how long a request waits before its member is suspected. If all members are
// slow, abandoning requests sooner would only multiply their latency and etcd's load.
func (s *Store) suspectAfter() time.Duration { return max(slowRequestTimeout, 2*s.Latency()) }

// isAmbiguous reports whether err leaves the outcome of a request unknown.
func isAmbiguous(err error) bool {
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return e.Code() == codes.Unavailable
	}
	// A member that is stopping passes on the errors of Raft without a code.
	s, isFromServer := status.FromError(err)
	return isFromServer && (s.Code() == codes.Unavailable || s.Code() == codes.Unknown)
}
