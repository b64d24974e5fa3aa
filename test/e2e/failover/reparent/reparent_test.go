// Package reparent initializes and reparents shards of real servers through the control API, as an
// operator would.
package reparent

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	orch "github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// cluster is one shard of real servers. Its agents and control node run in the test process.
type cluster struct {
	t       *testing.T
	store   *mem.Store
	creds   credentials.Credentials
	tablets map[string]*tablet
	shards  controlv1connect.ShardServiceClient
	cluster controlv1connect.ClusterServiceClient
	schema  controlv1connect.KeyspaceServiceClient
}

type tablet struct {
	cfg  agent.Config
	stop context.CancelFunc
	done chan error
}

const a, b, c = "zone1-101", "zone1-102", "zone1-103"

// waitTimeout limits each wait for a condition.
const waitTimeout = 3 * time.Minute

func start(t *testing.T, flavor string) *cluster {
	t.Helper()
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	cl := &cluster{t: t, store: mem.New(), creds: credentials.Generate(), tablets: make(map[string]*tablet)}
	t.Cleanup(func() { cl.store.Close() })
	tp := topo.New(cl.store).WithLogger(log)
	dialer := discovery.NewDialer()
	t.Cleanup(dialer.Close)
	watch := discovery.NewFleet(tp, dialer, log)
	ctx, cancel := context.WithCancel(context.Background())
	watcherDone := make(chan struct{})
	go func() { defer close(watcherDone); watch.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-watcherDone })
	workflows, err := run.New(run.Config{
		Topo: tp, Owner: "test", Kinds: orch.Kinds(orch.Deps{Topo: tp, Agents: dialer}), Log: log,
	})
	if err != nil {
		t.Fatal(err)
	}
	runnerDone := make(chan struct{})
	go func() { defer close(runnerDone); workflows.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-runnerDone })
	srv := httptest.NewServer(
		control.New(control.Parts{
			Topo: tp, Fleet: watch, Agents: dialer, Log: log, Name: "test", Workflows: workflows,
		}).Handler())
	t.Cleanup(srv.Close)
	cl.shards = controlv1connect.NewShardServiceClient(srv.Client(), srv.URL)
	cl.cluster = controlv1connect.NewClusterServiceClient(srv.Client(), srv.URL)
	cl.schema = controlv1connect.NewKeyspaceServiceClient(srv.Client(), srv.URL)

	dir := servers.TempDir(t)
	file := filepath.Join(dir, "credentials.yaml")
	if err := cl.creds.Save(file); err != nil {
		t.Fatal(err)
	}
	for _, alias := range []string{a, b, c} {
		cfg := agent.DefaultConfig()
		cfg.Alias, cfg.Keyspace, cfg.Shard, cfg.Dir = alias, "shop", "0", filepath.Join(dir, alias)
		cfg.Credentials, cfg.Etcd = file, []string{"in memory"}
		cfg.Listen = net.JoinHostPort("127.0.0.1", strconv.Itoa(servers.FreePort(t)))
		cfg.ServerBinary, cfg.ServerPort, cfg.BufferPoolBytes = servers.Binary(t, flavor), servers.FreePort(t), 32<<20
		cl.tablets[alias] = &tablet{cfg: cfg}
		cl.startAgent(alias)
		t.Cleanup(func() { cl.killTablet(alias) })
	}
	return cl
}

func (cl *cluster) startAgent(alias string) {
	tb := cl.tablets[alias]
	ctx, cancel := context.WithCancel(context.Background())
	tb.stop, tb.done = cancel, make(chan error, 1)
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	go func() { tb.done <- agent.RunWith(ctx, tb.cfg, log, agent.Deps{Store: cl.store}) }()
}

func (cl *cluster) stopAgent(alias string) {
	tb := cl.tablets[alias]
	if tb.stop == nil {
		return
	}
	tb.stop()
	if err := <-tb.done; err != nil {
		cl.t.Errorf("agent %s: %v", alias, err)
	}
	tb.stop = nil
}

func (cl *cluster) killServer(alias string) {
	cl.t.Helper()
	cfg := cl.tablets[alias].cfg
	srv, err := mysqld.New(context.Background(), mysqld.Config{
		Dir: filepath.Join(cfg.Dir, "server"), Binary: cfg.ServerBinary, Port: cfg.ServerPort,
		Bind: "127.0.0.1", ServerID: 1,
	})
	if err != nil {
		cl.t.Fatal(err)
	}
	if err := srv.Kill(); err != nil {
		cl.t.Error(err)
	}
}

// exec runs a statement on a tablet's server with the application account.
func (cl *cluster) exec(alias, sql string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	conn, err := cl.dial(ctx, alias, cl.creds.App, "shop")
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Exec(ctx, sql)
	return err
}

func (cl *cluster) dial(
	ctx context.Context, alias string, as credentials.Login, database string,
) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{
		Network: "tcp", Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(cl.tablets[alias].cfg.ServerPort)),
		User: as.User, Password: as.Password, Database: database,
	})
}

// count returns the row count on a tablet's server, read with the application account.
func (cl *cluster) count(alias string) string {
	return cl.queryValue(alias, cl.creds.App, "shop", "SELECT COUNT(*) FROM t")
}

// agentSessions returns the number of agent sessions on a tablet's server. They use the Unix
// socket.
func (cl *cluster) agentSessions(alias string) string {
	return cl.queryValue(alias, cl.creds.DBA, "",
		"SELECT COUNT(*) FROM information_schema.processlist WHERE host = 'localhost' AND user = '"+
			cl.creds.DBA.User+"'")
}

// queryValue returns the single value of a query on a tablet's server, or the error text.
func (cl *cluster) queryValue(alias string, as credentials.Login, database, sql string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	conn, err := cl.dial(ctx, alias, as, database)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, sql)
	if err != nil {
		return err.Error()
	}
	return rows[0][0].String()
}

// await polls until ok returns true and fails the test after waitTimeout.
func (cl *cluster) await(what string, ok func() bool) {
	cl.t.Helper()
	ctx, cancel := context.WithTimeout(cl.t.Context(), waitTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			resp, err := cl.cluster.GetStatus(context.Background(), connect.NewRequest(&controlv1.GetStatusRequest{}))
			cl.t.Fatalf("timed out waiting for %s\nstatus: %v, %v", what, resp, err)
		}
	}
}

// isHealthy reports whether the shard is healthy and has the given primary and n tablets.
func (cl *cluster) isHealthy(primary string, n int) bool {
	resp, err := cl.cluster.GetStatus(cl.t.Context(), connect.NewRequest(&controlv1.GetStatusRequest{}))
	if err != nil || len(resp.Msg.GetKeyspaces()) != 1 || len(resp.Msg.GetKeyspaces()[0].GetShards()) != 1 {
		return false
	}
	s := resp.Msg.GetKeyspaces()[0].GetShards()[0]
	return s.GetHealth() == controlv1.Health_HEALTH_OK && s.GetShard().GetPrimary() == primary &&
		len(s.GetTablets()) == n
}

func (cl *cluster) report(what string, began time.Time, steps []*controlv1.Step, err error) {
	cl.t.Helper()
	for _, s := range steps {
		cl.t.Logf("  %-14s %-10s %-60s %v %s", s.GetName(), s.GetTarget(), s.GetDetail(),
			s.GetDuration().AsDuration().Round(time.Millisecond), s.GetError())
	}
	if err != nil {
		cl.t.Fatalf("%s: %v", what, err)
	}
	cl.t.Logf("%s took %v", what, time.Since(began).Round(time.Millisecond))
}

func TestInitAndReparent(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			cl := start(t, flavor)
			ctx := t.Context()
			_, err := cl.schema.CreateKeyspace(ctx,
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: proto.String("shop"), Shards: []string{"0"}}))
			if err != nil {
				t.Fatal(err)
			}
			cl.initShard()
			if err := cl.exec(a, "INSERT INTO t VALUES (1), (2), (3)"); err != nil {
				t.Fatal(err)
			}
			cl.planned(a, b)
			cl.emergency(b, c)
			// The lost tablet returns as a replica.
			cl.startAgent(b)
			cl.await("the return of the lost tablet", func() bool { return cl.isHealthy(c, 3) })
			cl.await("all rows on all servers", func() bool {
				return cl.count(a) == "5" && cl.count(b) == "5" && cl.count(c) == "5"
			})
			cl.emergencyWithCatchUp(c, a, b)
		})
	}
}

// initShard initializes the shard once all servers respond, and creates a table.
func (cl *cluster) initShard() {
	cl.t.Helper()
	ctx, began := cl.t.Context(), time.Now()
	var steps []*controlv1.Step
	var last error
	cl.await("shard initialization", func() bool {
		resp, err := cl.shards.InitShard(ctx,
			connect.NewRequest(&controlv1.InitShardRequest{Keyspace: proto.String("shop"), Name: proto.String("0")}))
		if last = err; err != nil {
			return false
		}
		steps = resp.Msg.GetSteps()
		return true
	})
	cl.report("shard initialization", began, steps, last)
	cl.await("a healthy shard", func() bool { return cl.isHealthy(a, 3) })
	resp, err := cl.schema.ApplySchema(ctx, connect.NewRequest(&controlv1.ApplySchemaRequest{
		Keyspace: proto.String("shop"), Sql: proto.String("CREATE TABLE t (id INT PRIMARY KEY)"),
	}))
	if err != nil || !resp.Msg.GetComplete() {
		cl.t.Fatalf("schema: %v, %v", resp, err)
	}
}

func (cl *cluster) planned(from, to string) {
	cl.t.Helper()
	began := time.Now()
	resp, err := cl.shards.ReparentPlanned(cl.t.Context(), connect.NewRequest(&controlv1.ReparentPlannedRequest{
		Keyspace: proto.String("shop"), Name: proto.String("0"), NewPrimary: &to,
	}))
	var steps []*controlv1.Step
	if err == nil {
		steps = resp.Msg.GetSteps()
	}
	cl.report("planned reparent", began, steps, err)
	if err := cl.exec(to, "INSERT INTO t VALUES (4)"); err != nil {
		cl.t.Errorf("a write on the new primary: %v", err)
	}
	if err := cl.exec(from, "INSERT INTO t VALUES (99)"); err == nil {
		cl.t.Error("the old primary accepted a write")
	}
	cl.await("a healthy shard", func() bool { return cl.isHealthy(to, 3) })
}

// emergency stops the primary's agent, kills its server and runs an emergency reparent.
func (cl *cluster) emergency(lost, to string) {
	cl.t.Helper()
	cl.stopAgent(lost)
	// A heartbeat that is being committed during the kill would become an errant transaction.
	cl.await("the end of the agent's sessions", func() bool { return cl.agentSessions(lost) == "0" })
	cl.killServer(lost)
	began := time.Now()
	resp, err := cl.shards.ReparentEmergency(cl.t.Context(), connect.NewRequest(&controlv1.ReparentEmergencyRequest{
		Keyspace: proto.String("shop"), Name: proto.String("0"), NewPrimary: &to,
		Timeout: durationpb.New(20 * time.Second),
	}))
	var steps []*controlv1.Step
	if err == nil {
		steps = resp.Msg.GetSteps()
	}
	cl.report("emergency reparent", began, steps, err)
	if got := cl.count(to); got != "4" {
		cl.t.Errorf("the new primary has %s rows, want 4", got)
	}
	if err := cl.exec(to, "INSERT INTO t VALUES (5)"); err != nil {
		cl.t.Errorf("a write on the new primary: %v", err)
	}
}

// emergencyWithCatchUp kills a primary whose last transaction reached only an rdonly tablet. The
// new primary must fetch it from that tablet.
func (cl *cluster) emergencyWithCatchUp(lost, to, ahead string) {
	cl.t.Helper()
	ctx := cl.t.Context()
	cl.setType(ahead, topov1.TabletType_TABLET_TYPE_RDONLY)
	cl.stopReceiver(to, 3)
	written := make(chan struct{})
	go func() {
		defer close(written)
		_ = cl.exec(lost, "INSERT INTO t VALUES (6)") // never gets a semi-sync ACK
	}()
	cl.await("the last row on "+ahead, func() bool { return cl.count(ahead) == "6" })
	cl.killTablet(lost)
	<-written
	resp, err := cl.shards.ReparentEmergency(ctx,
		connect.NewRequest(&controlv1.ReparentEmergencyRequest{
			Keyspace: proto.String("shop"), Name: proto.String("0"),
		}))
	if err != nil {
		cl.t.Fatal(err)
	}
	cl.report("emergency reparent with a temporary source", time.Now(), resp.Msg.GetSteps(), nil)
	if got := cl.count(to); resp.Msg.GetShard().GetPrimary() != to || got != "6" {
		cl.t.Errorf("%s is primary with %s rows, want %s with 6", resp.Msg.GetShard().GetPrimary(), got, to)
	}
}

// TestBlockedNewPrimaryIsNotReplaced uses a table lock to keep a new primary from applying a
// transaction that only it acknowledged. It must not be replaced by a tablet that lacks the
// transaction.
func TestBlockedNewPrimaryIsNotReplaced(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			cl, ctx := start(t, flavor), t.Context()
			_, err := cl.schema.CreateKeyspace(ctx,
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: proto.String("shop"), Shards: []string{"0"}}))
			if err != nil {
				t.Fatal(err)
			}
			cl.initShard()
			cl.await("the table", func() bool { return cl.count(b) == "0" })
			lock, err := cl.dial(ctx, b, cl.creds.DBA, "shop")
			if err != nil {
				t.Fatal(err)
			}
			defer lock.Close()
			if _, err := lock.Exec(ctx, "LOCK TABLES t READ"); err != nil {
				t.Fatal(err)
			}
			if err := cl.exec(a, "INSERT INTO t VALUES (1)"); err != nil {
				t.Fatal(err)
			}
			cl.await("more on "+c+" than "+b+" has applied", func() bool { return cl.count(c) == "1" })
			cl.stopReceiver(c, 1)
			if err := cl.exec(a, "INSERT INTO t VALUES (2)"); err != nil {
				t.Fatal(err)
			}
			cl.killTablet(a)
			if err := cl.tryEmergency(); err == nil || !strings.Contains(err.Error(), "waits for a lock") {
				t.Fatalf("the reparent returned %v", err)
			}
			if err := cl.tryEmergency(); err == nil || !strings.Contains(err.Error(), "taken back") {
				t.Fatalf("the second reparent returned %v; %s has %s of 2 rows", err, c, cl.count(c))
			}
			cl.await("the status to report the lock wait", func() bool {
				resp, err := cl.cluster.GetStatus(ctx, connect.NewRequest(&controlv1.GetStatusRequest{}))
				return err == nil && strings.Contains(resp.Msg.String(), "waits for a lock")
			})
			lock.Close()
			cl.await("the new primary to accept writes", func() bool {
				return cl.exec(b, "REPLACE INTO t VALUES (3)") == nil
			})
			cl.await("all rows", func() bool { return cl.count(b) == "3" && cl.count(c) == "3" })
		})
	}
}

// TestEmptyFormerPrimary kills a new primary before any replica has reached its promotion position.
// The former primary, which has lost its data, must not replace it.
func TestEmptyFormerPrimary(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			cl, ctx := start(t, flavor), t.Context()
			_, err := cl.schema.CreateKeyspace(ctx, connect.NewRequest(&controlv1.CreateKeyspaceRequest{
				Name: proto.String("shop"), Shards: []string{"0"},
				Durability: topov1.Durability_DURABILITY_SEMI_SYNC.Enum(),
			}))
			if err != nil {
				t.Fatal(err)
			}
			cl.initShard()
			cl.killTablet(c)
			cl.setType(c, topov1.TabletType_TABLET_TYPE_SPARE)
			if err := cl.exec(a, "INSERT INTO t VALUES (1)"); err != nil {
				t.Fatal(err)
			}
			cl.killTablet(a)
			if err := cl.tryEmergency(); err != nil {
				t.Fatal(err)
			}
			cl.killTablet(b)
			if err := os.RemoveAll(cl.tablets[a].cfg.Dir); err != nil {
				t.Fatal(err)
			}
			cl.startAgent(a)
			cl.await("an empty server", func() bool { return cl.queryValue(a, cl.creds.DBA, "", "SELECT 1") == "1" })
			cl.await("the failover to be refused because of missing transactions", func() bool {
				err := cl.tryEmergency()
				if err == nil {
					t.Fatalf("%s became primary; row count: %s", a, cl.count(a))
				}
				t.Log(err) // it reports no position until its agent has bootstrapped it
				return strings.Contains(err.Error(), "Bring "+b+" back")
			})
			cl.startAgent(b)
			cl.await("the row on both", func() bool { return cl.count(b) == "1" && cl.count(a) == "1" })
			cl.await("the primary to accept writes", func() bool {
				return cl.exec(b, "REPLACE INTO t VALUES (2)") == nil
			})
		})
	}
}

// TestFormerPrimaryRefetchesOwnTransactions checks that a former primary recovers lost transactions
// that it originated, although replicas skip events with their own server_id. The tablet is rdonly,
// because MariaDB exempts semi-sync replicas from that rule.
func TestFormerPrimaryRefetchesOwnTransactions(t *testing.T) {
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			cl, ctx := start(t, flavor), t.Context()
			_, err := cl.schema.CreateKeyspace(ctx,
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: proto.String("shop"), Shards: []string{"0"}}))
			must(t, err)
			cl.initShard()
			id := func() string { return cl.queryValue(a, cl.creds.DBA, "", "SELECT @@GLOBAL.server_id") }
			waitRows := func(rows string) {
				t.Helper()
				cl.await(rows+" rows on the former primary", func() bool {
					return cl.count(a) == rows && cl.isHealthy(b, 3)
				})
			}
			data, old := filepath.Join(cl.tablets[a].cfg.Dir, "server", "data"),
				filepath.Join(servers.TempDir(t), "old")
			cl.killTablet(a)
			must(t, os.CopyFS(old, os.DirFS(data)))
			cl.startAgent(a)
			cl.await("a write", func() bool { return cl.exec(a, "REPLACE INTO t VALUES (1)") == nil })
			cl.await("a healthy shard", func() bool { return cl.isHealthy(a, 3) })
			cl.planned(a, b)
			waitRows("2")
			cl.killServer(a)
			waitRows("2")
			if got := id(); got != "101" {
				t.Errorf("server_id changed to %s although no data was lost", got)
			}

			t.Log("its data directory is restored from an older copy")
			cl.killTablet(a)
			cl.setType(a, topov1.TabletType_TABLET_TYPE_RDONLY)
			must(t, errors.Join(os.RemoveAll(data), os.Rename(old, data)))
			cl.startAgent(a)
			waitRows("2")
			newID := id()
			cl.killTablet(a)
			cl.startAgent(a)
			waitRows("2")
			if got := id(); got != newID || got == "101" {
				t.Errorf("server_id was %s and is %s after a restart", newID, got)
			}

			t.Log("it has a new disk")
			cl.killTablet(a)
			must(t, os.RemoveAll(cl.tablets[a].cfg.Dir))
			cl.startAgent(a)
			waitRows("2")

			t.Log("it becomes primary again and writes with its new server_id")
			cl.setType(a, topov1.TabletType_TABLET_TYPE_REPLICA)
			cl.await("the planned reparent", func() bool { // its receiver must first reconnect with semi-sync
				_, err := cl.shards.ReparentPlanned(ctx, connect.NewRequest(&controlv1.ReparentPlannedRequest{
					Keyspace: proto.String("shop"), Name: proto.String("0"), NewPrimary: proto.String(a),
				}))
				return err == nil
			})
			must(t, cl.exec(a, "INSERT INTO t VALUES (5)"))
			cl.await("all rows", func() bool { return cl.count(b) == "3" && cl.count(c) == "3" })
			if state := cl.queryValue(b, cl.creds.DBA, "",
				"SELECT @@GLOBAL.gtid_binlog_pos"); flavor == servers.MariaDB && !strings.HasPrefix(state,
				"0-"+id()+"-") {
				t.Errorf("server_id is %s, but the last GTID is %s", id(), state)
			}
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// setType changes the type in a tablet's record.
func (cl *cluster) setType(alias string, to topov1.TabletType) {
	cl.t.Helper()
	must(cl.t, topo.New(cl.store).UpdateTablet(cl.t.Context(), alias, func(rec *topov1.Tablet) error {
		rec.Type = &to
		return nil
	}))
}

// killTablet stops a tablet's agent and kills its server.
func (cl *cluster) killTablet(alias string) {
	cl.t.Helper()
	cl.stopAgent(alias)
	cl.killServer(alias)
}

// tryEmergency requests an emergency reparent to the best candidate.
func (cl *cluster) tryEmergency() error {
	_, err := cl.shards.ReparentEmergency(cl.t.Context(),
		connect.NewRequest(&controlv1.ReparentEmergencyRequest{
			Keyspace: proto.String("shop"), Name: proto.String("0"),
		}))
	return err
}

// stopReceiver stops a replica's receiver for the rest of the given term.
func (cl *cluster) stopReceiver(alias string, term uint64) {
	cl.t.Helper()
	dialer := discovery.NewDialer()
	defer dialer.Close()
	rec, _, err := topo.New(cl.store).TabletByAlias(cl.t.Context(), alias)
	if err != nil {
		cl.t.Fatal(err)
	}
	if _, err := dialer.Agent(rec).StopReceiver(cl.t.Context(),
		connect.NewRequest(&tabletv1.StopReceiverRequest{Term: &term})); err != nil {
		cl.t.Fatal(err)
	}
}
