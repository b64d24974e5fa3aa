package repl_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/health"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// searchTime exceeds both slave_net_timeout and the agent's limit for a silent source.
const searchTime = 9 * time.Second

// writerFunc implements io.Writer.
type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// startSearchingProxy forwards connections to a server, but holds back the response to each binlog
// dump request for searchTime. It returns its port and the number of such requests.
func startSearchingProxy(t *testing.T, to string) (port uint32, dumps *atomic.Int32) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var relays sync.WaitGroup
	t.Cleanup(relays.Wait)
	context.AfterFunc(t.Context(), func() { listener.Close() })
	dumps = new(atomic.Int32)
	relay := func(in, out net.Conn) {
		defer in.Close()
		context.AfterFunc(t.Context(), func() { in.Close() })
		var searching atomic.Bool
		relays.Go(func() {
			defer out.Close()
			_, _ = io.Copy(writerFunc(func(b []byte) (int, error) {
				// A command is the first packet of its sequence.
				if len(b) > 4 && b[3] == 0 && b[4] == wire.ComBinlogDump {
					dumps.Add(1)
					searching.Store(true)
				}
				return out.Write(b)
			}), in)
		})
		_, _ = io.Copy(writerFunc(func(b []byte) (int, error) {
			if searching.Swap(false) {
				_ = retry.Sleep(t.Context(), searchTime)
			}
			return in.Write(b)
		}), out)
	}
	relays.Go(func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			out, err := net.Dial("tcp", to)
			if err != nil {
				in.Close()
				continue
			}
			relays.Go(func() { relay(in, out) })
		}
	})
	return uint32(listener.Addr().(*net.TCPAddr).Port), dumps
}

// TestSearchingSource verifies that a MariaDB replica connects to a source that is silent for
// longer than every timeout, and that the timeout is restored afterwards.
func TestSearchingSource(t *testing.T) {
	testenv.Require(t, testenv.Full)
	p := newPrimary(t, servers.MariaDB, false)
	r := newTestServer(t, servers.MariaDB, 2, p.creds)
	port, dumps := startSearchingProxy(t, p.Addr)
	ctx, cancel := context.WithCancel(t.Context())
	// The proxy must see the commands, and newer servers encrypt by default.
	if err := r.db.Exec(ctx, "SET GLOBAL slave_net_timeout = 4", "CHANGE MASTER TO MASTER_SSL = 0"); err != nil {
		t.Fatal(err)
	}
	if _, err := r.rp.ReplicateFrom(ctx, repl.Source{Host: "127.0.0.1", Port: port, Acks: true}); err != nil {
		t.Fatal(err)
	}
	reconnector := repl.NewReconnector(p.creds.DBA,
		func(ctx context.Context, f func(context.Context, *repl.Repl) error) error { return f(ctx, r.rp) },
		slog.New(slog.NewTextHandler(t.Output(), nil)))
	reader := health.NewReader(r.db, "", p.creds.App.User)
	reader.SetFlavor(r.fl)
	var agent sync.WaitGroup
	defer agent.Wait()
	defer cancel()
	agent.Go(func() { reconnector.Run(ctx) })
	agent.Go(func() {
		for retry.Sleep(ctx, 250*time.Millisecond) == nil {
			var status tabletv1.FullStatus
			reader.Read(ctx, &status)
			reconnector.Observe(status.Replication)
		}
	})
	position := p.text(t, "SELECT @@GLOBAL.gtid_current_pos")
	if reached, at, err := r.rp.WaitPosition(ctx, position, time.Minute); err != nil || !reached {
		t.Fatalf("the replica is at %q after %d dump requests: %v", at, dumps.Load(), err)
	}
	// The first connection keeps the short timeout with which it was made.
	if n := dumps.Load(); n < 1 || n > 2 {
		t.Errorf("the search was started %d times, want once or twice", n)
	}
	waitFor(t, "the usual timeout", func() bool { return r.text(t, "SELECT @@GLOBAL.slave_net_timeout") == "4" })
}
