package tally

import (
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestTrace requires that no attempt counts too few steps, and that one counts the right number.
func TestTrace(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, testTrace)
}

func testTrace(t *testing.T, s *servers.Server) {
	check := func(_ any, err error) {
		if err != nil {
			t.Error(err)
		}
	}
	run := func(c *client.Conn, statements ...string) { check(nil, c.ExecAll(t.Context(), statements...)) }
	dial := func(login client.Config) *client.Conn {
		c, err := client.Dial(t.Context(), login)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	const account = GatewayAccount + "@'127.0.0.1'"
	root := dial(Of(s)[0].Login)
	run(root, "CREATE DATABASE trace", "CREATE TABLE trace.t (id serial)",
		"CREATE USER "+account, "GRANT ALL ON *.* TO "+account)
	network, meter := NewNetwork(t, s), New(t, Of(s)...)
	login := client.Config{Addr: network.Addrs[0], User: GatewayAccount, QueryAttributes: true}
	a, b := dial(login), dial(login)
	both := func(first, second func()) {
		var wg sync.WaitGroup
		wg.Go(first)
		wg.Go(second)
		wg.Wait()
	}
	var unawaited sync.WaitGroup
	const read, write = "SELECT 1", "INSERT INTO trace.t VALUES ()"

	for _, tt := range []struct {
		name string
		want Path
		work func()
	}{
		{"nothing", Path{}, func() {}},
		{"a transaction", Path{4, 1}, func() { run(a, "BEGIN", write, write, "COMMIT") }},
		{"two connections in turn", Path{3, 2}, func() {
			run(a, write)
			run(b, write, read)
		}},
		{"parallel", Path{3, 1}, func() { both(func() { run(a, write, read, read) }, func() { run(b, write) }) }},
		{"parallel with a late start", Path{1, 1}, func() {
			both(func() { run(a, write) }, func() {
				check(nil, retry.Sleep(t.Context(), 10*time.Millisecond))
				run(b, write)
			})
		}},
		{"parallel with a slow response", Path{2, 0}, func() {
			both(func() { run(a, read, read) }, func() { run(b, "SELECT SLEEP(0.1)", read) })
		}},
		{"pipelined", Path{1, 2}, func() {
			a.Prepend(write)
			a.Prepend(write)
			run(a, read)
		}},
		{"a response that needs a later request", Path{3, 0}, func() {
			run(a, "SELECT GET_LOCK('trace', 60)")
			waiting := b.Send(t.Context(), []byte("SELECT GET_LOCK('trace', 60), RELEASE_LOCK('trace')"))
			run(a, read)
			unawaited.Go(func() { run(a, "DO RELEASE_LOCK('trace')") })
			check(waiting.Wait())
		}},
		{"a write that is not awaited", Path{1, 0}, func() {
			run(a, read)
			sent := a.Send(t.Context(), []byte(write))
			unawaited.Go(func() { check(sent.Wait()) })
		}},
		{"setup and background", Path{1, 0}, func() {
			run(dial(login), "SET sql_mode = ''", read, "SHOW PROCESSLIST")
		}},
		{"a probe", Path{1, 0}, func() { run(a, "SELECT UUID_SHORT(), @@read_only FROM trace.t AS `_pelorus`") }},
	} {
		const maxAttempts = 30
		for attempt := 0; ; attempt++ {
			got := meter.Trace(t, network, attempt, tt.work)
			unawaited.Wait()
			if got.Path == tt.want {
				t.Logf("%s: exact in attempt %d", tt.name, attempt)
				break
			}
			if tt.want.Exceeds(got.Path) || attempt == maxAttempts {
				t.Errorf("%s: want %v; got %v", tt.name, tt.want, got)
				break
			}
		}
	}
}
