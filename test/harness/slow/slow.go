// Package slow makes a cluster slow without breaking it: it delays the responses of etcd or of a
// server, and takes CPU time from processes.
package slow

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	// maxChunks limits the reads that are in transit in one direction of a connection.
	maxChunks = 4096
	// cpuPeriod is the period in which a starved process runs once. It is the default period of a
	// Linux CPU quota.
	cpuPeriod = 100 * time.Millisecond
)

// Etcd is an etcd member behind a TCP proxy with an adjustable delay.
type Etcd struct {
	// URL is the proxy's endpoint, for `pelorus up --etcd`.
	URL string
	*Proxy
}

// StartEtcd starts a member in this process, with no delay. It is stopped when the test ends.
func StartEtcd(t testing.TB) *Etcd {
	t.Helper()
	cfg := embed.DefaultConfig()
	cfg.DataDir = filepath.Join(servers.TempDir(t), "topo")
	cfg.ClientPort = servers.FreePort(t)
	cfg.PeerPort = servers.FreePort(t)
	// The test's own context ends before the cluster is stopped.
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	member, err := embed.Start(ctx, cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { member.Stop() })
	proxy, err := StartProxy(strings.TrimPrefix(cfg.Endpoint(), "http://"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)
	return &Etcd{URL: fmt.Sprint("http://127.0.0.1:", proxy.Port), Proxy: proxy}
}

// Proxy forwards TCP connections with an adjustable delay.
type Proxy struct {
	Port int // on 127.0.0.1

	delay  atomic.Int64
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// StartProxy starts a proxy for addr, with no delay. The caller must close it.
func StartProxy(addr string) (*Proxy, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("start a proxy for %s: %w", addr, err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() { _ = listener.Close() }) // ends the loop below
	p := &Proxy{Port: listener.Addr().(*net.TCPAddr).Port, cancel: cancel}
	p.wg.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			p.wg.Go(func() { p.serve(ctx, client, addr) })
		}
	})
	return p, nil
}

// Close stops the proxy and closes its connections.
func (p *Proxy) Close() {
	p.cancel()
	p.wg.Wait()
}

// SetDelay sets the time that the proxy adds to each request, half of it in each direction.
func (p *Proxy) SetDelay(d time.Duration) { p.delay.Store(int64(d)) }

func (p *Proxy) serve(ctx context.Context, client net.Conn, addr string) {
	defer client.Close()
	server, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { p.forward(ctx, cancel, client, server) })
	wg.Go(func() { p.forward(ctx, cancel, server, client) })
	<-ctx.Done()
	_ = client.Close() // both calls end a blocked read
	_ = server.Close()
	wg.Wait()
}

// forward copies one direction of a connection, and calls end when that is over. It keeps reading
// while data is in transit, so that concurrent requests do not add up their delays.
func (p *Proxy) forward(ctx context.Context, end func(), from, to net.Conn) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	transit := make(chan chunk, maxChunks)
	go func() {
		defer close(transit)
		buf := make([]byte, 32<<10)
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			due := time.Now().Add(time.Duration(p.delay.Load()) / 2)
			transit <- chunk{data: append([]byte(nil), buf[:n]...), due: due}
		}
	}()
	defer end()
	for c := range transit {
		if sleepUntil(ctx, c.due) != nil {
			continue // the reader must not block
		}
		if _, err := to.Write(c.data); err != nil {
			end()
		}
	}
}

// sleepUntil leaves a short wait to the kernel, because an idle Go process rounds its timers up to
// a millisecond.
func sleepUntil(ctx context.Context, due time.Time) error {
	for rest := time.Until(due); rest > 0; rest = time.Until(due) {
		if rest > time.Millisecond {
			return retry.Sleep(ctx, rest)
		}
		timeout := syscall.NsecToTimespec(int64(rest))
		_ = syscall.Nanosleep(&timeout, nil) // after a signal, the loop sleeps again
	}
	return ctx.Err()
}

// Starve lets processes run for only the given share of the time, between 0 and 1, until stop is
// called or the test ends. It uses SIGSTOP and SIGCONT, which unlike a cgroup need no privileges.
func Starve(t testing.TB, share float64, pids ...int) (stop func()) {
	signal := func(s syscall.Signal) {
		for _, pid := range pids {
			_ = syscall.Kill(pid, s) // the test may have killed it
		}
	}
	running := time.Duration(share * float64(cpuPeriod))
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(ctx, running) == nil {
			signal(syscall.SIGSTOP)
			_ = retry.Sleep(ctx, cpuPeriod-running) // the loop checks ctx
			signal(syscall.SIGCONT)
		}
	})
	stop = func() {
		cancel()
		wg.Wait()
	}
	t.Cleanup(stop)
	return stop
}
