package activity

import (
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/control/sessions"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type fixture struct {
	*cluster.Cluster
	t *testing.T
	// low and high are keys on the shards -80 and 80-.
	low, high int
}

func TestActivity(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, name := range servers.Flavors() {
		t.Run(name, func(t *testing.T) {
			const config = "gateways: 2\ncontrols: 2\nkeyspaces: [{name: shop, shards: 2, replicas: 0}]\n"
			c := cluster.Start(t, cluster.Options{Flavor: name, Config: config})
			fx := fixture{Cluster: c, t: t}
			fx.client("gateway-2", "CREATE USER reporter IDENTIFIED BY 'secret'",
				"CREATE TABLE t (id INT PRIMARY KEY, v VARCHAR(20)) SHARD BY (id)",
				"INSERT INTO t (id) VALUES (1), (2), (3), (4), (5), (6), (7), (8)")
			must(t, c.DB("shop:-80").QueryRow("SELECT MIN(id) FROM t").Scan(&fx.low))
			must(t, c.DB("shop:80-").QueryRow("SELECT MIN(id) FROM t").Scan(&fx.high))
			run := func(name string, test func(fixture)) {
				t.Run(name, func(t *testing.T) { test(fixture{c.For(t), t, fx.low, fx.high}) })
			}
			run("chain across shards", fixture.chain)
			run("metadata lock of a direct client", fixture.metadata)
			run("queue behind a shared lock", fixture.queue)
			run("hold step", fixture.holdStep)
			run("deadlock while polling", fixture.deadlock)
			run("load and plans", fixture.loadAndPlans)
			run("global lock", fixture.globalLock)
			run("silent agent", fixture.silentAgent)
		})
	}
}

// process finds a gateway by name, or the agent or server of a shard.
func (fx fixture) process(role, name string) devcluster.Process {
	for _, p := range fx.Processes() {
		if string(p.Role) == role && (p.Name == name || p.Shard == name) {
			return p
		}
	}
	fx.t.Fatalf("there is no %s %s", role, name)
	return devcluster.Process{}
}

func (fx fixture) open(login string, p devcluster.Process, statements ...string) *sql.Conn {
	db, err := sql.Open("mysql", fmt.Sprintf("%s@tcp(127.0.0.1:%d)/shop?tls=preferred", login, p.Port))
	must(fx.t, err)
	conn, err := db.Conn(fx.t.Context())
	must(fx.t, err)
	fx.t.Cleanup(func() {
		conn.Close()
		db.Close()
	})
	must(fx.t, <-fx.start(conn, statements...))
	return conn
}

func (fx fixture) client(gateway string, statements ...string) *sql.Conn {
	return fx.open("root", fx.process("gateway", gateway), statements...)
}

func (fx fixture) dba(shard string, statements ...string) *sql.Conn {
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	must(fx.t, err)
	server := fx.process("mysqld", shard)
	return fx.open(creds.DBA.User+":"+creds.DBA.On(server).Secret(), server, statements...)
}

// start runs statements in the background, up to the first error.
func (fx fixture) start(conn *sql.Conn, statements ...string) <-chan error {
	done := make(chan error, 1)
	go func() {
		defer close(done)
		for _, statement := range statements {
			if _, err := conn.ExecContext(fx.t.Context(), statement); err != nil {
				done <- fmt.Errorf("%s: %w", statement, err)
				return
			}
		}
	}()
	return done
}

func update(id int, v string) string {
	return fmt.Sprintf("UPDATE t SET v = '%s' WHERE id = %d", v, id)
}

// await runs a command until its output matches, and returns the last submatch.
func (fx fixture) await(pattern string, args ...string) (last string) {
	fx.t.Helper()
	fx.WaitFor(pattern, func() error {
		out := fx.Pelorus(args...)
		match := regexp.MustCompile(pattern).FindStringSubmatch(out)
		if match == nil {
			return errors.New(out)
		}
		last = match[len(match)-1]
		return nil
	})
	return last
}

func (fx fixture) fails(want string, args ...string) {
	fx.t.Helper()
	out, err := fx.Try(args...)
	if err == nil || !strings.Contains(fmt.Sprint(out, err), want) {
		fx.t.Fatalf("%v: %s, %v; want an error with %q", args, out, err, want)
	}
}

func (fx fixture) chain() {
	root := fx.client("gateway-2", "BEGIN", update(fx.high, "earlier"))
	earlier := fx.await(`(client/\S+) .* idle .*earlier`, "queries", "activity", "list")
	must(fx.t, <-fx.start(root, "COMMIT", "BEGIN", update(fx.high, "forgotten")))
	must(fx.t, root.PingContext(fx.t.Context()))
	fx.fails("already finished", "queries", "activity", "end", earlier)

	middle := fx.start(fx.client("gateway-1", "BEGIN", update(fx.low, "middle")), update(fx.high, "middle"), "COMMIT")
	last := fx.start(fx.client("gateway-2"), update(fx.low, "last"))
	id := fx.await(`(?s)last statement: [^\n]*'forgotten'.*blocks 2 sessions.* end (\S+)\n {4}root.*`+
		`row lock in shop.t \(shop/80-.*\n {8}root.*'last'.*\(shop/-80`, "queries", "activity", "locks")

	viewer := "--token=" + fx.Access().ViewerToken
	out := fx.Pelorus("queries", "activity", "list", "--json", viewer)
	if strings.Contains(out, "forgotten") || !strings.Contains(out, "SET v = ?") {
		fx.t.Errorf("a viewer sees %s", out)
	}
	fx.fails("may not call", "queries", "activity", "end", id, viewer)
	fx.Pelorus("queries", "activity", "end", id)
	must(fx.t, errors.Join(<-middle, <-last))
	if <-fx.start(root, "COMMIT") == nil {
		fx.t.Error("the blocker could still commit")
	}
	other := fmt.Sprint("--control=127.0.0.1:", fx.process("control", "control-2").Port)
	fx.await(`(?s)EndSession +`+regexp.QuoteMeta(id)+` +ok.*CREATE USER`, "security", "audit", "list", "--cluster",
		other)
}

func (fx fixture) metadata() {
	fx.dba("80-", "CREATE USER direct IDENTIFIED BY 'secret'", "GRANT SELECT, ALTER ON shop.* TO direct")
	server := fx.process("mysqld", "80-")
	fx.open("direct:secret", server, "BEGIN", "SELECT * FROM t")
	alter := fx.start(fx.open("direct:secret", server), "ALTER TABLE t COMMENT 'private'")
	fx.await(`ALTER TABLE t COMMENT \?\n.*metadata lock`, "queries", "activity", "locks",
		"--token="+fx.Access().ViewerToken)
	read := fx.start(fx.client("gateway-1"), fmt.Sprint("SELECT v FROM t WHERE id = ", fx.high))
	id := fx.await(`(?s)^direct@.* end (server/\S+)\n {4}direct.*'private'.*\n {8}root.*metadata lock on shop.t`,
		"queries", "activity", "locks")
	fx.fails("already finished", "queries", "activity", "end", id[:len(id)-1]) // another stamp
	fx.Pelorus("queries", "activity", "end", id)
	must(fx.t, errors.Join(<-alter, <-read))
	if out := fx.Pelorus("queries", "activity", "locks"); strings.Contains(out, id) {
		fx.t.Errorf("the ended session is still listed: %s", out)
	}
}

// queue has more waiters than an agent reports holders for one wait.
func (fx fixture) queue() {
	fx.client("gateway-1", "BEGIN", fmt.Sprintf("SELECT v FROM t WHERE id = %d LOCK IN SHARE MODE", fx.low))
	// A gateway would let only four statements for one row reach the server.
	fx.dba("-80", "CREATE USER queued IDENTIFIED BY 'secret'", "GRANT SELECT, UPDATE ON shop.* TO queued")
	server := fx.process("mysqld", "-80")
	var waiters []<-chan error
	for range 24 {
		waiters = append(waiters, fx.start(fx.open("queued:secret", server), update(fx.low, "queued")))
	}
	id := fx.await(`SHARE MODE\n  blocks 24 sessions.* end (\S+)`, "queries", "activity", "locks")
	fx.Pelorus("queries", "activity", "end", id)
	for _, done := range waiters {
		must(fx.t, <-done)
	}
}

func (fx fixture) globalLock() {
	fx.dba("-80", "CREATE USER dumper IDENTIFIED BY 'secret'", "GRANT SELECT, RELOAD ON *.* TO dumper")
	writer := fx.client("gateway-1")
	fx.open("dumper:secret", fx.process("mysqld", "-80"), "FLUSH TABLES WITH READ LOCK")
	write := fx.start(writer, update(fx.low, "global"))
	id := fx.await(`(?s)^dumper@.* end (\S+).*'global'.*global read lock`, "queries", "activity", "locks")
	fx.Pelorus("queries", "activity", "end", id)
	must(fx.t, <-write)
}

func (fx fixture) silentAgent() {
	agent := fx.process("tablet", "80-")
	must(fx.t, syscall.Kill(*agent.Pid, syscall.SIGSTOP))
	defer func() { must(fx.t, syscall.Kill(*agent.Pid, syscall.SIGCONT)) }()
	fx.await(`(?s)"cpu_cores".*"missing".*`+agent.Tablet, "queries", "activity", "servers", "--json")
}

// holdStep keeps a participant prepared, by blocking the coordinator's decision.
func (fx fixture) holdStep() {
	conn := fx.client("gateway-1", "BEGIN", update(fx.low, "held"), update(fx.high, "held"))
	lock := fx.dba("-80", "BEGIN", "SELECT * FROM _pelorus.decision FOR UPDATE")
	commit := fx.start(conn, "COMMIT")
	id := fx.await(`(client/\S+) .* waiting .*COMMIT`, "queries", "activity", "list")

	// Only the agent tells the ID that the hold step would have if its gateway were gone.
	tablet := fx.process("tablet", "80-")
	agent := fx.agent(tablet)
	var hold *activityv1.Thread
	fx.WaitFor("the hold step", func() error {
		res, err := agent.ReadServer(fx.t.Context(), connect.NewRequest(&activityv1.ReadServerRequest{}))
		must(fx.t, err)
		for _, hold = range res.Msg.GetThreads() {
			s := hold.GetSession()
			if s.TransactionAge != nil && !s.GetIdle() && strings.HasPrefix(s.GetUser(), "plr_") {
				return nil
			}
		}
		return fmt.Errorf("the threads are %v", res.Msg.GetThreads())
	})
	fx.fails("prepared transaction", "queries", "activity", "end", sessions.ID{
		Kind: sessions.OnServer, Process: tablet.Tablet, Connection: hold.GetSession().GetConnectionId(),
		Stamp: hold.GetStamp(),
	}.String())

	fx.Pelorus("queries", "activity", "end", id)
	<-commit // the client has lost its connection
	if <-fx.start(fx.dba("80-"), "SELECT * FROM t FOR UPDATE NOWAIT") == nil {
		fx.t.Error("the prepared transaction has lost its locks")
	}
	must(fx.t, <-fx.start(lock, "ROLLBACK"))
	for _, key := range []int{fx.low, fx.high} {
		var v string
		must(fx.t, fx.DB("shop").QueryRow("SELECT v FROM t WHERE id = ? FOR UPDATE", key).Scan(&v))
		if v != "held" {
			fx.t.Errorf("row %d is %q after the commit", key, v)
		}
	}
}

func (fx fixture) agent(p devcluster.Process) activityv1connect.AgentActivityServiceClient {
	client := transport.Dialer{Node: fx.Node(certs.Control), Role: certs.Tablet}.Client()
	return activityv1connect.NewAgentActivityServiceClient(client, fmt.Sprint("http://127.0.0.1:", p.Port))
}

// deadlock would end in a lock wait timeout if each request read innodb_trx.
func (fx fixture) deadlock() {
	agent := fx.agent(fx.process("tablet", "80-"))
	poll := func() error {
		_, err := agent.ReadServer(fx.t.Context(), connect.NewRequest(&activityv1.ReadServerRequest{}))
		return err
	}
	a := fx.client("gateway-1", "BEGIN", update(fx.low, "a"))
	b := fx.client("gateway-2", "BEGIN", update(fx.high, "b"))
	must(fx.t, poll())
	first, second := fx.start(a, update(fx.high, "a")), fx.start(b, update(fx.low, "b"))
	for len(first)+len(second) == 0 {
		must(fx.t, poll())
		must(fx.t, retry.Sleep(fx.t.Context(), 10*time.Millisecond))
	}
	if err := errors.Join(<-first, <-second); !strings.Contains(fmt.Sprint(err), "1213") {
		fx.t.Errorf("got %v, want a deadlock", err)
	}
}

func (fx fixture) loadAndPlans() {
	fx.client("gateway-1", update(fx.high, "written"))
	fx.await(`shop/80- +primary +[\d.]+% +\d\S+B +\d+ +\d\S*B +[1-9]\S*B +\d+ +\d+MiB +[\d.]+%`, "queries", "activity",
		"servers")
	for statement, want := range map[string]string{
		"SELECT v FROM t WHERE v > 'a' ORDER BY v LIMIT 2": `(?s)Gateway: scatter.*\n-80 .*ALL.*\n80- .*filesort`,
		"SELECT a.id FROM t a JOIN t b ON a.v = b.v":       `(?s)Servers of.*\n80- .*Servers of.*\n80- `,
		"DELETE FROM t WHERE id > 0":                       `\n80- .*PRIMARY`,
		"UPDATE t SET v = 'x' ORDER BY v LIMIT 1":          `\n80- .*filesort`,
	} {
		fx.await(want, "queries", "explain", "--database=shop", statement)
	}
	digest := fx.await(`([0-9a-f]{16}) .*UPDATE t SET`, "queries", "top")
	fx.await(`\n80- .*PRIMARY`, "queries", "explain", digest, "--shard=80-")
	fx.fails("may not call", "queries", "explain", digest, "--token="+fx.Access().ViewerToken)
	var rows int
	must(fx.t, fx.DB("shop").QueryRow("SELECT COUNT(*) FROM t").Scan(&rows))
	if rows != 8 {
		fx.t.Errorf("%d rows are left after explaining a DELETE", rows)
	}
}
