package gateway

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// poolFrom returns a pool of a user of newUser. Its connections come from the loopback address
// source, and begin with header.
func poolFrom(t *testing.T, source, addr, user, header string) *sql.DB {
	t.Helper()
	cfg := mysql.NewConfig()
	cfg.Net, cfg.Addr = "tcp", addr
	cfg.User, cfg.Passwd = user, "pw-"+user
	cfg.Logger = new(mysql.NopLogger)
	cfg.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}).DialContext(ctx, network, addr)
		if err == nil {
			_, err = io.WriteString(nc, header)
		}
		return nc, err
	}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		t.Fatal(err)
	}
	db := sql.OpenDB(connector)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func (b *fixture) hasAudited(match func(audit.Entry) bool) func() bool {
	return func() bool { return slices.ContainsFunc(b.gw.audit.Recent(), match) }
}

// loginError returns the error of a login, and closes its connection.
func (b *fixture) loginError(user, password string) error {
	c, err := b.dialAs("", user, password)
	if err == nil {
		_ = c.Close()
	}
	return err
}

func (b *fixture) proxyProtocol(t *testing.T) {
	const balancer, header = "127.0.0.2", "PROXY TCP4 192.0.2.7 192.0.2.1 4711 3306\r\n"
	// A gateway that is already running would learn of the user only a moment later.
	mustExec(t, b.dial(t, ""), "CREATE USER far@'192.0.2.%' IDENTIFIED BY 'pw-far'")
	peer := b.peerWith(t, func(c *Config) { c.ProxyProtocolNetworks = []string{balancer} })
	db := poolFrom(t, balancer, peer.addr, "far", header)
	for _, q := range []string{"SELECT USER()", "SHOW PROCESSLIST"} {
		if got := rows(t, db, q); !strings.Contains(got, "192.0.2.7") {
			t.Errorf("%s lacks the client's address: %s", q, got)
		}
	}
	b.waitFor(t, "the audit entry", peer.hasAudited(func(e audit.Entry) bool { return e.Peer == "192.0.2.7:4711" }))
	for _, c := range []struct{ name, source, header, want string }{
		{"forged", "127.0.0.3", header, ""},
		{"forged behind the balancer", balancer, "PROXY UNKNOWN\r\n" + header, ""},
		{"missing", balancer, "", "PLR1427"},
		{"local", balancer, "PROXY UNKNOWN\r\n", "'far'@'127.0.0.2'"},
		{"other client", balancer, "PROXY TCP4 198.51.100.1 192.0.2.1 1 2\r\n", "'far'@'198.51.100.1'"},
	} {
		err := poolFrom(t, c.source, peer.addr, "far", c.header).Ping()
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want an error with %q", c.name, err, c.want)
		}
	}
}

func (b *fixture) behindHAProxy(t *testing.T) {
	peer := b.peerWith(t, func(c *Config) {
		c.ProxyProtocolNetworks, c.MaxConnectionAge = []string{"127.0.0.2"}, time.Second
	})
	mustExec(t, b.dial(t, ""), "CREATE USER near@'127.0.0.9' IDENTIFIED BY 'pw-near'; "+
		"GRANT SELECT, UPDATE ON *.* TO near@'127.0.0.9'; CREATE USER checker@'127.0.0.2'")
	slow, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", peer.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer slow.Close()
	if _, err := io.WriteString(slow, "PROXY TCP4 192.0"); err != nil {
		t.Fatal(err)
	}
	_, httpPort, _ := net.SplitHostPort(peer.gw.cfg.HTTP)
	for _, c := range []struct{ check, options string }{
		{"option tcp-check", "send-proxy"},
		{"option mysql-check user checker", "send-proxy-v2"},
		{"option httpchk GET /healthz", "send-proxy-v2 proxy-v2-options crc32c port " + httpPort},
	} {
		addr := b.startHAProxy(t,
			fmt.Sprintf("%s\nserver g %s source 127.0.0.2 check %s", c.check, peer.addr, c.options))
		err := poolFrom(t, "127.0.0.8", addr, "near", "").Ping()
		if !strings.Contains(fmt.Sprint(err), "'127.0.0.8'") {
			t.Errorf("%s: a client at another address got %v", c.options, err)
		}
		db := poolFrom(t, "127.0.0.9", addr, "near", "")
		b.awaitNewConnection(t, db)
		b.writeWhileExpiring(t, db)

		ctx, hangUp := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { _, _ = db.ExecContext(ctx, "SELECT id, SLEEP(100) FROM shop.sbtest1 ORDER BY id") })
		isRunning := func() bool {
			return slices.ContainsFunc(peer.gw.shared.Clients.List(), func(c *clients.Client) bool {
				return strings.Contains(c.Info().Text, "SLEEP")
			})
		}
		b.waitFor(t, "the read to start", isRunning)
		hangUp()
		wg.Wait()
		b.waitFor(t, "the abandoned read to end", func() bool { return !isRunning() })
	}
	b.waitFor(t, "a health check", peer.hasAudited(func(e audit.Entry) bool { return e.Actor == "checker@127.0.0.2" }))
	deadlineErr := slow.SetReadDeadline(time.Now().Add(testTimeout))
	if _, err := io.ReadAll(slow); errors.Join(err, deadlineErr) != nil {
		t.Errorf("a connection with half a header was not closed: %v", err)
	}
}

// writeWhileExpiring checks that no write fails after it has run. A proxy can separate a response
// from the close, so a write may fail without running.
func (b *fixture) writeWhileExpiring(t *testing.T, db *sql.DB) {
	const writers = 8
	run(t, db, "UPDATE main.t SET v = 0 WHERE id = 1")
	db.SetMaxIdleConns(writers)
	var written, failed atomic.Int64
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for start := time.Now(); time.Since(start) < 3*time.Second; {
				if _, err := db.Exec("UPDATE main.t SET v = v + 1 WHERE id = 1"); err != nil {
					failed.Add(1)
				} else {
					written.Add(1)
				}
			}
		})
	}
	wg.Wait()
	t.Logf("%d writes succeeded and %d failed", written.Load(), failed.Load())
	root := b.dial(t, "main")
	expect(t, root, "SELECT v FROM t WHERE id = 1 AND v > 0", fmt.Sprint(written.Load()))
	mustExec(t, root, "UPDATE t SET v = 1 WHERE id = 1")
}

// startHAProxy runs a proxy with the given lines until the test ends, and returns its address.
func (b *fixture) startHAProxy(t *testing.T, lines string) string {
	t.Helper()
	addr, file := fmt.Sprint("127.0.0.1:", servers.FreePort(t)), filepath.Join(t.TempDir(), "haproxy.cfg")
	config := "global\nmaxconn 100\nlisten mysql\nmode tcp\ntimeout connect 1m\ntimeout client 1h\n" +
		"timeout server 1h\ntimeout check 1m\nbind " + addr + "\n" + lines + "\n"
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	program, err := exec.LookPath("haproxy")
	if err != nil {
		program = "/usr/sbin/haproxy" // not in an ordinary user's PATH
	}
	cmd := exec.CommandContext(t.Context(), program, "-db", "-f", file)
	cmd.Stderr = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatalf("%v; run scripts/setup.sh haproxy", err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it
	b.waitFor(t, "HAProxy", func() bool {
		nc, err := net.Dial("tcp", addr)
		return err == nil && nc.Close() == nil
	})
	return addr
}

// awaitNewConnection uses a pool until it has replaced its connection. Any error fails the test.
func (b *fixture) awaitNewConnection(t *testing.T, db *sql.DB) {
	t.Helper()
	first := rows(t, db, "SELECT CONNECTION_ID()")
	b.waitFor(t, "a new connection", func() bool { return rows(t, db, "SELECT CONNECTION_ID()") != first })
}

func (b *fixture) connectionAge(t *testing.T) {
	peer := b.peerWith(t, func(c *Config) { c.MaxConnectionAge = time.Second })
	const command = "\x05\x00\x00\x00\x03DO 1"
	slow := peer.dial(t, "main").Wire()
	send := func(part string) {
		if _, err := io.WriteString(slow.NetConn(), part); err != nil {
			t.Fatal(err)
		}
	}
	send(command[:6])
	idle, busy := peer.dial(t, "main"), peer.dial(t, "main")
	holders := map[string]*client.Conn{}
	for acquire, release := range map[string]string{
		"BEGIN":                               "COMMIT",
		"DO GET_LOCK('age', 60)":              "DO RELEASE_LOCK('age')",
		"CREATE TEMPORARY TABLE aged (k int)": "DROP TEMPORARY TABLE aged",
	} {
		holders[release] = peer.dial(t, "main")
		mustExec(t, holders[release], acquire)
	}
	// Two lives of a later connection exceed the longest life of those above.
	for range 2 {
		mustExec(t, busy, "DO 1")
		b.awaitNewConnection(t, peer.open(t, "main", ""))
	}
	for release, c := range holders {
		if err := c.Ping(t.Context()); err != nil {
			t.Errorf("the connection ended before %s: %v", release, err)
		}
	}
	holders["DO 1"] = busy
	for release, c := range holders {
		mustExec(t, c, release)
		// Only a reset tells the gateway that no temporary table is left.
		if strings.Contains(release, "TEMPORARY") {
			if err := c.ResetConnection(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.Ping(t.Context()); !errno.Is(err, errno.ServerShutdown) {
			t.Errorf("the ping after %s: got %v, want a refusal", release, err)
		}
	}
	if testenv.AtLeast(testenv.Full) {
		b.waitFor(t, "the idle connection to end", func() bool { return idle.Wire().CheckIdle() != nil })
		send(command[6:])
		slow.SetSeq(1)
		if reply, err := slow.ReadPacket(); err != nil || reply[0] != 0 {
			t.Errorf("a command that arrived slowly got %q, %v", reply, err)
		}
	}
}

func (b *fixture) rotation(t *testing.T) {
	root := b.dial(t, "")
	for i, identified := range []string{
		"caching_sha2_password BY 'password'", "mysql_native_password BY 'password'", "ed25519 BY 'password'",
		"mysql_native_password AS '*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19'",
	} {
		user := fmt.Sprint("rotated", i)
		accepts := func(password string, want bool) {
			t.Helper()
			if err := b.loginError(user, password); (err == nil) != want {
				t.Errorf("%s: login with %q: %v", identified, password, err)
			}
		}
		mustExec(t, root, "CREATE USER "+user+" IDENTIFIED WITH "+identified)
		early, err := b.dialAs("", user, "password")
		if err != nil {
			t.Fatal(err)
		}
		defer early.Close()
		usesOld := func() bool {
			return slices.ContainsFunc(b.gw.shared.Clients.List(), func(c *clients.Client) bool {
				return c.User() == user && c.Info().OldPassword
			})
		}
		accepts("new", false) // the throttle must not remember this
		expect(t, early, "ALTER USER USER() IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD", "error 1227")
		before := usesOld()
		mustExec(t, root, "ALTER USER "+user+" IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD")
		if before || !usesOld() {
			t.Errorf("%s: the connection is marked: %v before, %v after", identified, before, usesOld())
		}
		for range 2 { // the second round uses the cache
			accepts("new", true)
			accepts("password", true)
		}
		accepts("", false)
		b.waitFor(t, "the audit entry", b.hasAudited(func(e audit.Entry) bool {
			return e.Actor == user+"@%" && e.Detail == "old password"
		}))
		mustExec(t, root, "ALTER USER "+user+" DISCARD OLD PASSWORD")
		accepts("password", false)
		accepts("new", true)
	}
	expect(t, root, "ALTER USER rotated0 IDENTIFIED WITH ed25519 BY 'x' RETAIN CURRENT PASSWORD", "error 3894")
}

// wrongClients checks that ten clients that repeat a wrong password lock no other out.
func (b *fixture) wrongClients(t *testing.T) {
	b.newUser(t, "shared")
	var denials atomic.Int64
	var finished atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer finished.Store(true)
	for range 10 {
		wg.Go(func() {
			for !finished.Load() {
				if err := b.loginError("shared", "stale"); !errno.Is(err, errno.AccessDenied) {
					t.Errorf("a wrong password got %v", err)
				}
				denials.Add(1)
			}
		})
	}
	b.waitFor(t, "60 denials", func() bool {
		if err := b.loginError("shared", "pw-shared"); err != nil {
			t.Errorf("the right password got %v", err)
		}
		return denials.Load() >= 60
	})
}

// rotationWithTools logs in with the command-line clients of both flavors, before and after each
// password is cached.
func (b *fixture) rotationWithTools(t *testing.T) {
	host, port, _ := net.SplitHostPort(b.addr)
	mysqlTool := filepath.Join(filepath.Dir(servers.Binary(t, servers.MySQL)), "mysql")
	for i, tool := range [][]string{
		{mysqlTool, "--get-server-public-key"}, {"mariadb", "--skip-ssl"},
	} {
		user := fmt.Sprint("tool", i)
		mustExec(t, b.dial(t, ""), "CREATE USER "+user+" IDENTIFIED BY 'old'; "+
			"ALTER USER "+user+" IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD")
		for _, password := range []string{"wrong", "old", "new", "wrong", "old", "new"} {
			out, err := exec.CommandContext(t.Context(), tool[0], "--no-defaults", tool[1], "-h"+host, "-P"+port,
				"-u"+user, "-p"+password, "-eDO 1").CombinedOutput()
			if (err != nil) != (password == "wrong") {
				t.Errorf("%s with the %s password: %v: %s", tool[0], password, err, out)
			}
		}
	}
}
