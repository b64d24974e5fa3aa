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

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	orch "github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// fixture is one shard of real servers. Its agents and control node run in the test process.
type fixture struct {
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

func start(t *testing.T, flavor string) *fixture {
	t.Helper()
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	creds, err := credentials.Generate().ForShard("shop", "0")
	if err != nil {
		t.Fatal(err)
	}
	fx := &fixture{t: t, store: mem.New(), creds: creds, tablets: make(map[string]*tablet)}
	t.Cleanup(func() { fx.store.Close() })
	tp := topo.New(fx.store).WithLogger(log)
	dialer := discovery.NewDialer(nil)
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
	fx.shards = controlv1connect.NewShardServiceClient(srv.Client(), srv.URL)
	fx.cluster = controlv1connect.NewClusterServiceClient(srv.Client(), srv.URL)
	fx.schema = controlv1connect.NewKeyspaceServiceClient(srv.Client(), srv.URL)

	dir := servers.TempDir(t)
	file := filepath.Join(dir, "credentials.yaml")
	if err := fx.creds.Save(file); err != nil {
		t.Fatal(err)
	}
	for _, alias := range []string{a, b, c} {
		cfg := agent.DefaultConfig()
		cfg.Lease = cluster.LongLease
		cfg.MaxApplierWait = 0 // tests hold an applier back with a table lock
		cfg.Alias, cfg.Keyspace, cfg.Shard, cfg.Dir = alias, "shop", "0", filepath.Join(dir, alias)
		cfg.Credentials, cfg.Etcd = file, []string{"in memory"}
		cfg.Listen = net.JoinHostPort("127.0.0.1", strconv.Itoa(servers.FreePort(t)))
		cfg.ServerBinary, cfg.ServerPort, cfg.BufferPoolBytes = servers.Binary(t, flavor), servers.FreePort(t), 32<<20
		fx.tablets[alias] = &tablet{cfg: cfg}
		fx.startAgent(alias)
		t.Cleanup(func() { fx.killTablet(alias) })
	}
	return fx
}

func (fx *fixture) startAgent(alias string) {
	tb := fx.tablets[alias]
	ctx, cancel := context.WithCancel(context.Background())
	tb.stop, tb.done = cancel, make(chan error, 1)
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	go func() { tb.done <- agent.RunWith(ctx, tb.cfg, log, agent.Deps{Store: fx.store}) }()
}

func (fx *fixture) stopAgent(alias string) {
	tb := fx.tablets[alias]
	if tb.stop == nil {
		return
	}
	tb.stop()
	if err := <-tb.done; err != nil {
		fx.t.Errorf("agent %s: %v", alias, err)
	}
	tb.stop = nil
}

func (fx *fixture) killServer(alias string) {
	fx.t.Helper()
	cfg := fx.tablets[alias].cfg
	srv, err := mysqld.New(context.Background(), mysqld.Config{
		Dir: filepath.Join(cfg.Dir, "server"), Binary: cfg.ServerBinary, Port: cfg.ServerPort,
		Bind: "127.0.0.1", ServerID: 1,
	})
	if err != nil {
		fx.t.Fatal(err)
	}
	if err := srv.Kill(); err != nil {
		fx.t.Error(err)
	}
}

// exec runs a statement on a tablet's server with the application account.
func (fx *fixture) exec(alias, sql string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := fx.dial(ctx, alias, fx.creds.App, "shop")
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Exec(ctx, sql)
	return err
}

func (fx *fixture) dial(
	ctx context.Context, alias string, as credentials.Login, database string,
) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{
		Network: "tcp", Addr: net.JoinHostPort("127.0.0.1", strconv.Itoa(fx.tablets[alias].cfg.ServerPort)),
		User: as.User, Password: as.Password, Database: database,
	})
}

// count returns the row count on a tablet's server, read with the application account.
func (fx *fixture) count(alias string) string {
	return fx.queryValue(alias, fx.creds.App, "shop", "SELECT COUNT(*) FROM t")
}

// agentSessions returns the number of agent sessions on a tablet's server. They use the Unix
// socket.
func (fx *fixture) agentSessions(alias string) string {
	return fx.queryValue(alias, fx.creds.DBA, "",
		"SELECT COUNT(*) FROM information_schema.processlist WHERE host = 'localhost' AND user = '"+
			fx.creds.DBA.User+"'")
}

// queryValue returns the single value of a query on a tablet's server, or the error text.
func (fx *fixture) queryValue(alias string, as credentials.Login, database, sql string) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := fx.dial(ctx, alias, as, database)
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
func (fx *fixture) await(what string, ok func() bool) {
	fx.t.Helper()
	ctx, cancel := context.WithTimeout(fx.t.Context(), waitTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			resp, err := fx.cluster.GetStatus(context.Background(), connect.NewRequest(&controlv1.GetStatusRequest{}))
			fx.t.Fatalf("timed out waiting for %s\nstatus: %v, %v", what, resp, err)
		}
	}
}

// isHealthy reports whether the shard is healthy and has the given primary and n tablets.
func (fx *fixture) isHealthy(primary string, n int) bool {
	resp, err := fx.cluster.GetStatus(fx.t.Context(), connect.NewRequest(&controlv1.GetStatusRequest{}))
	if err != nil || len(resp.Msg.GetKeyspaces()) != 1 || len(resp.Msg.GetKeyspaces()[0].GetShards()) != 1 {
		return false
	}
	s := resp.Msg.GetKeyspaces()[0].GetShards()[0]
	return s.GetHealth() == controlv1.Health_HEALTH_OK && s.GetShard().GetPrimary() == primary &&
		len(s.GetTablets()) == n
}

func (fx *fixture) report(what string, began time.Time, steps []*controlv1.Step, err error) {
	fx.t.Helper()
	for _, s := range steps {
		fx.t.Logf("  %-14s %-10s %-60s %v %s", s.GetName(), s.GetTarget(), s.GetDetail(),
			s.GetDuration().AsDuration().Round(time.Millisecond), s.GetError())
	}
	if err != nil {
		fx.t.Fatalf("%s: %v", what, err)
	}
	fx.t.Logf("%s took %v", what, time.Since(began).Round(time.Millisecond))
}

func TestInitAndReparent(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			fx := start(t, flavor)
			ctx := t.Context()
			_, err := fx.schema.CreateKeyspace(ctx,
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: new("shop"), Shards: []string{"0"}}))
			if err != nil {
				t.Fatal(err)
			}
			fx.initShard()
			if err := fx.exec(a, "INSERT INTO t VALUES (1), (2), (3)"); err != nil {
				t.Fatal(err)
			}
			fx.planned(a, b)
			fx.emergency(b, c)
			// The lost tablet returns as a replica.
			fx.startAgent(b)
			fx.await("the return of the lost tablet", func() bool { return fx.isHealthy(c, 3) })
			fx.await("all rows on all servers", func() bool {
				return fx.count(a) == "5" && fx.count(b) == "5" && fx.count(c) == "5"
			})
			fx.emergencyWithCatchUp(c, a, b)
		})
	}
}

// initShard initializes the shard once all servers respond, and creates a table.
func (fx *fixture) initShard() {
	fx.t.Helper()
	ctx, began := fx.t.Context(), time.Now()
	var steps []*controlv1.Step
	var last error
	fx.await("shard initialization", func() bool {
		resp, err := fx.shards.InitShard(ctx,
			connect.NewRequest(&controlv1.InitShardRequest{Keyspace: new("shop"), Name: new("0")}))
		last = err
		if err != nil {
			return false
		}
		steps = resp.Msg.GetSteps()
		return true
	})
	fx.report("shard initialization", began, steps, last)
	fx.await("a healthy shard", func() bool { return fx.isHealthy(a, 3) })
	resp, err := fx.schema.ApplySchema(ctx, connect.NewRequest(&controlv1.ApplySchemaRequest{
		Database: new("shop"), Sql: new("CREATE TABLE t (id INT PRIMARY KEY)"),
	}))
	if err != nil || !resp.Msg.GetComplete() {
		fx.t.Fatalf("schema: %v, %v", resp, err)
	}
}

func (fx *fixture) planned(from, to string) {
	fx.t.Helper()
	began := time.Now()
	resp, err := fx.shards.ReparentPlanned(fx.t.Context(), connect.NewRequest(&controlv1.ReparentPlannedRequest{
		Keyspace: new("shop"), Name: new("0"), NewPrimary: &to,
	}))
	var steps []*controlv1.Step
	if err == nil {
		steps = resp.Msg.GetSteps()
	}
	fx.report("planned reparent", began, steps, err)
	if err := fx.exec(to, "INSERT INTO t VALUES (4)"); err != nil {
		fx.t.Errorf("a write on the new primary: %v", err)
	}
	if err := fx.exec(from, "INSERT INTO t VALUES (99)"); err == nil {
		fx.t.Error("the old primary accepted a write")
	}
	fx.await("a healthy shard", func() bool { return fx.isHealthy(to, 3) })
}

// emergency stops the primary's agent, kills its server and runs an emergency reparent.
func (fx *fixture) emergency(lost, to string) {
	fx.t.Helper()
	fx.stopAgent(lost)
	// A heartbeat that is being committed during the kill would become an errant transaction.
	fx.await("the end of the agent's sessions", func() bool { return fx.agentSessions(lost) == "0" })
	fx.killServer(lost)
	began := time.Now()
	resp, err := fx.shards.ReparentEmergency(fx.t.Context(), connect.NewRequest(&controlv1.ReparentEmergencyRequest{
		Keyspace: new("shop"), Name: new("0"), NewPrimary: &to,
		Timeout: durationpb.New(time.Minute),
	}))
	var steps []*controlv1.Step
	if err == nil {
		steps = resp.Msg.GetSteps()
	}
	fx.report("emergency reparent", began, steps, err)
	if got := fx.count(to); got != "4" {
		fx.t.Errorf("the new primary has %s rows, want 4", got)
	}
	if err := fx.exec(to, "INSERT INTO t VALUES (5)"); err != nil {
		fx.t.Errorf("a write on the new primary: %v", err)
	}
}

// emergencyWithCatchUp kills a primary whose last transaction reached only an rdonly tablet. The
// new primary must fetch it from that tablet.
func (fx *fixture) emergencyWithCatchUp(lost, to, ahead string) {
	fx.t.Helper()
	ctx := fx.t.Context()
	fx.setType(ahead, topov1.TabletType_TABLET_TYPE_RDONLY)
	fx.stopReceiver(to, 3)
	written := make(chan struct{})
	go func() {
		defer close(written)
		_ = fx.exec(lost, "INSERT INTO t VALUES (6)") // never gets a semi-sync ACK
	}()
	fx.await("the last row on "+ahead, func() bool { return fx.count(ahead) == "6" })
	fx.killTablet(lost)
	<-written
	resp, err := fx.shards.ReparentEmergency(ctx,
		connect.NewRequest(&controlv1.ReparentEmergencyRequest{
			Keyspace: new("shop"), Name: new("0"),
		}))
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.report("emergency reparent with a temporary source", time.Now(), resp.Msg.GetSteps(), nil)
	if got := fx.count(to); resp.Msg.GetShard().GetPrimary() != to || got != "6" {
		fx.t.Errorf("%s is primary with %s rows, want %s with 6", resp.Msg.GetShard().GetPrimary(), got, to)
	}
}

// TestBlockedNewPrimaryIsNotReplaced uses a table lock to keep a new primary from applying a
// transaction that only it acknowledged. It must not be replaced by a tablet that lacks the
// transaction.
func TestBlockedNewPrimaryIsNotReplaced(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx, ctx := start(t, flavor), t.Context()
			_, err := fx.schema.CreateKeyspace(ctx,
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: new("shop"), Shards: []string{"0"}}))
			if err != nil {
				t.Fatal(err)
			}
			fx.initShard()
			fx.await("the table", func() bool { return fx.count(b) == "0" })
			lock, err := fx.dial(ctx, b, fx.creds.DBA, "shop")
			if err != nil {
				t.Fatal(err)
			}
			defer lock.Close()
			if _, err := lock.Exec(ctx, "LOCK TABLES t READ"); err != nil {
				t.Fatal(err)
			}
			if err := fx.exec(a, "INSERT INTO t VALUES (1)"); err != nil {
				t.Fatal(err)
			}
			fx.await("more on "+c+" than "+b+" has applied", func() bool { return fx.count(c) == "1" })
			fx.stopReceiver(c, 1)
			if err := fx.exec(a, "INSERT INTO t VALUES (2)"); err != nil {
				t.Fatal(err)
			}
			fx.killTablet(a)
			if err := fx.tryEmergency(); err == nil || !strings.Contains(err.Error(), "the applier waits for") {
				t.Fatalf("the reparent returned %v", err)
			}
			if err := fx.tryEmergency(); err == nil || !strings.Contains(err.Error(), "rolled back") {
				t.Fatalf("the second reparent returned %v; %s has %s of 2 rows", err, c, fx.count(c))
			}
			fx.await("the status to report the lock wait", func() bool {
				resp, err := fx.cluster.GetStatus(ctx, connect.NewRequest(&controlv1.GetStatusRequest{}))
				return err == nil && strings.Contains(resp.Msg.String(), "the applier waits for")
			})
			lock.Close()
			fx.await("the new primary to accept writes", func() bool {
				return fx.exec(b, "REPLACE INTO t VALUES (3)") == nil
			})
			fx.await("all rows", func() bool { return fx.count(b) == "3" && fx.count(c) == "3" })
		})
	}
}

// TestEmptyFormerPrimary kills a new primary before any replica has reached its promotion position.
// The former primary, which has lost its data, must not replace it.
func TestEmptyFormerPrimary(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx, ctx := start(t, flavor), t.Context()
			_, err := fx.schema.CreateKeyspace(ctx, connect.NewRequest(&controlv1.CreateKeyspaceRequest{
				Name: new("shop"), Shards: []string{"0"},
				Durability: topov1.Durability_DURABILITY_SEMI_SYNC.Enum(),
			}))
			if err != nil {
				t.Fatal(err)
			}
			fx.initShard()
			fx.killTablet(c)
			fx.setType(c, topov1.TabletType_TABLET_TYPE_SPARE)
			if err := fx.exec(a, "INSERT INTO t VALUES (1)"); err != nil {
				t.Fatal(err)
			}
			fx.killTablet(a)
			if err := fx.tryEmergency(); err != nil {
				t.Fatal(err)
			}
			fx.killTablet(b)
			if err := os.RemoveAll(fx.tablets[a].cfg.Dir); err != nil {
				t.Fatal(err)
			}
			fx.startAgent(a)
			fx.await("an empty server", func() bool { return fx.queryValue(a, fx.creds.DBA, "", "SELECT 1") == "1" })
			fx.await("the failover to be refused because of missing transactions", func() bool {
				err := fx.tryEmergency()
				if err == nil {
					t.Fatalf("%s became primary; row count: %s", a, fx.count(a))
				}
				t.Log(err) // it reports no position until its agent has bootstrapped it
				return strings.Contains(err.Error(), "Bring back "+b)
			})
			fx.startAgent(b)
			fx.await("the row on both", func() bool { return fx.count(b) == "1" && fx.count(a) == "1" })
			fx.await("the primary to accept writes", func() bool {
				return fx.exec(b, "REPLACE INTO t VALUES (2)") == nil
			})
		})
	}
}

// TestFormerPrimaryRefetchesOwnTransactions checks that a former primary recovers lost transactions
// that it originated, although replicas skip events with their own server_id. The tablet is rdonly,
// because MariaDB exempts semi-sync replicas from that rule.
func TestFormerPrimaryRefetchesOwnTransactions(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx, ctx := start(t, flavor), t.Context()
			_, err := fx.schema.CreateKeyspace(ctx,
				connect.NewRequest(&controlv1.CreateKeyspaceRequest{Name: new("shop"), Shards: []string{"0"}}))
			must(t, err)
			fx.initShard()
			id := func() string { return fx.queryValue(a, fx.creds.DBA, "", "SELECT @@GLOBAL.server_id") }
			waitRows := func(rows string) {
				t.Helper()
				fx.await(rows+" rows on the former primary", func() bool {
					return fx.count(a) == rows && fx.isHealthy(b, 3)
				})
			}
			data, old := filepath.Join(fx.tablets[a].cfg.Dir, "server", "data"),
				filepath.Join(servers.TempDir(t), "old")
			fx.killTablet(a)
			must(t, os.CopyFS(old, os.DirFS(data)))
			fx.startAgent(a)
			fx.await("a write", func() bool { return fx.exec(a, "REPLACE INTO t VALUES (1)") == nil })
			fx.await("a healthy shard", func() bool { return fx.isHealthy(a, 3) })
			fx.planned(a, b)
			waitRows("2")
			fx.killServer(a)
			waitRows("2")
			if got := id(); got != "101" {
				t.Errorf("server_id changed to %s although no data was lost", got)
			}

			t.Log("its data directory is restored from an older copy")
			fx.killTablet(a)
			fx.setType(a, topov1.TabletType_TABLET_TYPE_RDONLY)
			must(t, errors.Join(os.RemoveAll(data), os.Rename(old, data)))
			fx.startAgent(a)
			waitRows("2")
			newID := id()
			fx.killTablet(a)
			fx.startAgent(a)
			waitRows("2")
			if got := id(); got != newID || got == "101" {
				t.Errorf("server_id was %s and is %s after a restart", newID, got)
			}

			t.Log("it has a new disk")
			fx.killTablet(a)
			must(t, os.RemoveAll(fx.tablets[a].cfg.Dir))
			fx.startAgent(a)
			waitRows("2")

			t.Log("it becomes primary again and writes with its new server_id")
			fx.setType(a, topov1.TabletType_TABLET_TYPE_REPLICA)
			fx.await("the planned reparent", func() bool { // its receiver must first reconnect with semi-sync
				_, err := fx.shards.ReparentPlanned(ctx, connect.NewRequest(&controlv1.ReparentPlannedRequest{
					Keyspace: new("shop"), Name: new("0"), NewPrimary: new(a),
				}))
				return err == nil
			})
			must(t, fx.exec(a, "INSERT INTO t VALUES (5)"))
			fx.await("all rows", func() bool { return fx.count(b) == "3" && fx.count(c) == "3" })
			if state := fx.queryValue(b, fx.creds.DBA, "",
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
func (fx *fixture) setType(alias string, to topov1.TabletType) {
	fx.t.Helper()
	must(fx.t, topo.New(fx.store).UpdateTablet(fx.t.Context(), alias, func(rec *topov1.Tablet) error {
		rec.Type = &to
		return nil
	}))
}

// killTablet stops a tablet's agent and kills its server.
func (fx *fixture) killTablet(alias string) {
	fx.t.Helper()
	fx.stopAgent(alias)
	fx.killServer(alias)
}

// tryEmergency requests an emergency reparent to the best candidate.
func (fx *fixture) tryEmergency() error {
	_, err := fx.shards.ReparentEmergency(fx.t.Context(),
		connect.NewRequest(&controlv1.ReparentEmergencyRequest{
			Keyspace: new("shop"), Name: new("0"),
		}))
	return err
}

// stopReceiver stops a replica's receiver for the rest of the given term.
func (fx *fixture) stopReceiver(alias string, term uint64) {
	fx.t.Helper()
	dialer := discovery.NewDialer(nil)
	defer dialer.Close()
	rec, _, err := topo.New(fx.store).TabletByAlias(fx.t.Context(), alias)
	if err != nil {
		fx.t.Fatal(err)
	}
	if _, err := dialer.Agent(rec).StopReceiver(fx.t.Context(),
		connect.NewRequest(&tabletv1.StopReceiverRequest{Term: &term})); err != nil {
		fx.t.Fatal(err)
	}
}
