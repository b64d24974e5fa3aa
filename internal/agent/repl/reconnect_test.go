package repl_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// tcpProxy forwards connections to a server until it is closed.
type tcpProxy struct {
	ln    net.Listener
	mu    sync.Mutex
	conns []net.Conn
	ended sync.WaitGroup
}

func startProxy(t *testing.T, addr, to string) *tcpProxy {
	t.Helper()
	ln, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	proxy := &tcpProxy{ln: ln}
	proxy.ended.Go(func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			out, err := net.Dial("tcp", to)
			if err != nil {
				c.Close()
				continue
			}
			proxy.mu.Lock()
			proxy.conns = append(proxy.conns, c, out)
			proxy.mu.Unlock()
			proxy.ended.Go(func() { _, _ = io.Copy(out, c); out.Close() }) // until it is closed
			proxy.ended.Go(func() { _, _ = io.Copy(c, out); c.Close() })
		}
	})
	return proxy
}

func (proxy *tcpProxy) close() {
	proxy.ln.Close()
	proxy.mu.Lock()
	for _, c := range proxy.conns {
		c.Close()
	}
	proxy.mu.Unlock()
	proxy.ended.Wait()
}

// TestReconnector verifies that a receiver with a one-minute retry interval reconnects as soon as
// its source returns, and keeps its received position.
func TestReconnector(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		p := newPrimary(t, flavorKind, false)
		r := newTestServer(t, flavorKind, 2, p.creds)
		ctx, cancel := context.WithCancel(t.Context())
		proxy := startProxy(t, "127.0.0.1:0", p.Addr)
		addr := proxy.ln.Addr().(*net.TCPAddr)
		src := repl.Source{Host: "127.0.0.1", Port: uint32(addr.Port), Acks: true}
		if _, err := r.rp.ReplicateFrom(ctx, src); err != nil {
			t.Fatal(err)
		}
		slowRetry := []string{
			"STOP REPLICA IO_THREAD", "CHANGE REPLICATION SOURCE TO SOURCE_CONNECT_RETRY=60", "START REPLICA IO_THREAD",
		}
		if flavorKind == servers.MariaDB {
			slowRetry = []string{"STOP SLAVE", "CHANGE MASTER TO MASTER_CONNECT_RETRY=60", "START SLAVE"}
		}
		if err := r.db.Exec(ctx, slowRetry...); err != nil {
			t.Fatal(err)
		}
		status := func() flavor.ReplicaStatus {
			res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
			if err != nil {
				t.Fatal(err)
			}
			return r.fl.ParseReplicaStatus(res.Map(0))
		}
		waitFor(t, "the receiver to be connected", func() bool { return *status().Receiver == "Yes" })
		if done, err := r.rp.Reconnect(ctx, addr.String(), false); err != nil || done {
			t.Errorf("a receiver that is connected was disturbed: %v, %v", done, err)
		}
		received := p.text(t, "SELECT @@GLOBAL."+positionVariable(flavorKind))
		waitFor(t, "all to be applied", func() bool {
			s := status()
			return s.Received != nil && s.Applied != nil && *s.Received == received && *s.Applied == received
		})
		if done, err := r.rp.Reconnect(ctx, addr.String(), true); err != nil ||
			done != (flavorKind == servers.MariaDB) {
			t.Errorf("reconnect of an idle receiver: %v, %v", done, err)
		}
		waitFor(t, "the receiver to reconnect", func() bool { return *status().Receiver == "Yes" })
		if now := *status().Received; now != received {
			t.Errorf("it had received %s, and has %s", received, now)
		}
		proxy.close()
		waitFor(t, "the receiver to have lost its source", func() bool {
			s := status()
			return *s.Receiver == "Connecting" && *s.LastIOErrno != 0
		})
		if done, err := r.rp.Reconnect(ctx, p.Addr, true); err != nil || done {
			t.Errorf("the receiver of another source was disturbed: %v, %v", done, err)
		}
		reconnector := repl.NewReconnector(p.creds.DBA,
			func(ctx context.Context, f func(context.Context, *repl.Repl) error) error { return f(ctx, r.rp) },
			slog.New(slog.DiscardHandler))
		done := make(chan struct{})
		go func() { defer close(done); reconnector.Run(ctx) }()
		defer func() { cancel(); <-done }()
		proxy = startProxy(t, addr.String(), p.Addr)
		defer func() { proxy.close() }()
		waitFor(t, "the receiver to be connected again", func() bool {
			s := status()
			reconnector.Observe(&tabletv1.ReplicationStatus{
				SourceHost: s.SourceHost, SourcePort: s.SourcePort, Receiver: s.Receiver, LastIoErrno: s.LastIOErrno,
				LastIoError: s.LastIOError, KeptStopped: new(false),
			})
			return *s.Receiver == "Yes"
		})
	})
}
