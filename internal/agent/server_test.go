package agent

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/statefile"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

func (m *member) dba(creds credentials.Credentials) *dba.DB {
	db := dba.Open(dba.Config{
		Network: "unix", Addr: m.server().Socket(), User: creds.DBA.User, Password: creds.DBA.Password,
	})
	m.t.Cleanup(db.Close)
	return db
}

func exec(ctx context.Context, c *client.Conn, sql string) error {
	_, err := c.Exec(ctx, sql)
	return err
}

// TestManagedServer checks how an agent manages a new server: accounts have minimal privileges,
// default accounts cannot log in, the sidecar schema is repaired, and an agent restart does not
// disturb replication.
func TestManagedServer(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startShard(t, flavor, 2)
			p, r := s.tablets[0], s.tablets[1]
			s.setPrimary(1, p.cfg.Alias)
			p.wait("the primary to open", writable)
			checkAppPrivileges(s, p)
			checkDefaultAccountsLocked(s, p)
			checkSidecarUpgrade(s, p)
			r.wait("replication", replicating(p, true))
			checkReplicaUntouched(s, p, r)
			checkReplicaDataLoss(s, p, r)
			checkSetupRestored(s, p, r)
			checkHTTPEndpoints(s, p)
			checkHungServer(s, r)
			checkSchemaAndExecute(s, p)
			checkDemoteWithBlockedHeartbeat(s, p)
			checkPrimaryDataLoss(s, p)
		})
	}
}

// checkAppPrivileges runs allowed and forbidden statements as the application account.
func checkAppPrivileges(s *shard, m *member) {
	s.t.Helper()
	c, err := s.app(m, "shop")
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	for _, sql := range []string{
		"CREATE TABLE rights (id INT PRIMARY KEY, v TEXT)", "INSERT INTO rights VALUES (1, 'a')",
		"UPDATE rights SET v = 'b'",
		"ALTER TABLE rights ADD COLUMN w INT", "CREATE TEMPORARY TABLE tmp (a INT)", "DELETE FROM rights",
		"DROP TABLE rights",
		"INSERT INTO _pelorus.redo (txn_id, seq, term, participant, statement) VALUES ('x', 1, 1, 'shop/-80', " +
			"'select 1')",
		"DELETE FROM _pelorus.redo",
		"INSERT INTO _pelorus.decision (txn_id, state, participants) VALUES ('x', 'commit', '')",
		"DELETE FROM _pelorus.decision",
		"INSERT INTO _pelorus.counters VALUES ('counter x', '1')", "DELETE FROM _pelorus.counters",
		"CALL _pelorus.next_values('counter x', 0, 0, 0, 0, 0, '', 0)", "SET SESSION sql_mode = ''",
	} {
		if err := exec(s.t.Context(), c, sql); err != nil {
			s.t.Errorf("an application may not %s: %v", sql, err)
		}
	}
	for _, sql := range []string{
		"INSERT INTO _pelorus.term_marker VALUES (99, 'evil', NOW())", "UPDATE _pelorus.heartbeat SET term = 99",
		"DELETE FROM _pelorus.meta", "INSERT INTO _pelorus.counters VALUES ('event:x', '')",
		"DELETE FROM _pelorus.counter_cache",
		"DROP TABLE _pelorus.redo", "CREATE DATABASE other", "SET GLOBAL read_only = OFF",
		"SET SESSION sql_log_bin = 0", "CREATE USER evil",
		"SELECT * FROM mysql.user", "GRANT ALL ON *.* TO pelorus_app", "SHUTDOWN", "SELECT 1 INTO OUTFILE '/tmp/evil'",
	} {
		if err := exec(s.t.Context(), c, sql); err == nil {
			s.t.Errorf("an application may %s", sql)
		}
	}
}

// checkDefaultAccountsLocked verifies that the default accounts of a new server cannot log in.
func checkDefaultAccountsLocked(s *shard, m *member) {
	s.t.Helper()
	ctx := s.t.Context()
	addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(m.cfg.ServerPort))
	for _, user := range []string{"root", "", "mysql"} {
		if c, err := client.Dial(ctx, client.Config{Network: "tcp", Addr: addr, User: user}); err == nil {
			c.Close()
			s.t.Errorf("user %q may log in by TCP without a password", user)
		}
	}
	if m.status().GetServer().GetFlavor() == servers.MySQL {
		if c, err := client.Dial(ctx,
			client.Config{Network: "unix", Addr: m.server().Socket(), User: "root"}); err == nil {
			c.Close()
			s.t.Error("root may log in by the socket without a password")
		}
	}
}

// checkSidecarUpgrade drops a column and an index to imitate an older release. The restarted agent
// must add them.
func checkSidecarUpgrade(s *shard, m *member) {
	s.t.Helper()
	ctx := s.t.Context()
	db := m.dba(s.creds)
	err := db.Session(ctx, func(c *dba.Conn) error {
		return c.Exec(ctx, "SET SESSION sql_log_bin = 0",
			"ALTER TABLE _pelorus.redo DROP COLUMN conn_id, DROP KEY created_at")
	})
	if err != nil {
		s.t.Fatal(err)
	}
	before := m.status().GetServer()
	m.kill()
	m.start()
	m.wait("the sidecar to be repaired", func(*tabletv1.FullStatus) bool {
		r, err := db.Query(ctx, "SELECT conn_id FROM _pelorus.redo FORCE INDEX (created_at)")
		return err == nil && len(r.Rows) == 0
	})
	after := m.wait("the agent to know its role", func(st *tabletv1.FullStatus) bool {
		return st.Fenced != nil && !st.GetFenced()
	})
	if !writable(after) || after.GetServer().GetPid() != before.GetPid() {
		s.t.Errorf("repairing the sidecar changed the server's role: %v", after.GetServer())
	}
}

// checkReplicaDataLoss deletes a running replica's data directory. The agent must report it, and
// reinitialize the server after it exits.
func checkReplicaDataLoss(s *shard, p, r *member) {
	s.t.Helper()
	uuid := r.status().GetServer().GetServerUuid()
	if err := os.RemoveAll(r.server().DataDir()); err != nil {
		s.t.Fatal(err)
	}
	// MySQL exits as soon as it needs a deleted file, which may be immediately.
	r.wait("the loss to be reported, or a new server", func(st *tabletv1.FullStatus) bool {
		return strings.Contains(st.GetServer().GetLastError(), "was deleted") || st.GetServer().GetServerUuid() != uuid
	})
	if err := r.server().Kill(); err != nil {
		s.t.Fatal(err)
	}
	r.wait("a new server that replicates", replicating(p, true))
}

// checkPrimaryDataLoss deletes the primary's data directory and kills the server. The agent must
// not start an empty server as primary.
func checkPrimaryDataLoss(s *shard, p *member) {
	s.t.Helper()
	server := p.server()
	if err := os.RemoveAll(server.DataDir()); err != nil {
		s.t.Fatal(err)
	}
	if err := server.Kill(); err != nil {
		s.t.Fatal(err)
	}
	p.wait("the refusal to reinitialize", func(st *tabletv1.FullStatus) bool {
		return !st.GetServer().GetRunning() && strings.Contains(st.GetServer().GetLastError(), "is missing; restore it")
	})
	if server.Initialized() {
		s.t.Error("the primary's data directory was reinitialized")
	}
}

// checkDemoteWithBlockedHeartbeat demotes the primary while a lock blocks its heartbeat. The
// heartbeat must not commit after the final position.
func checkDemoteWithBlockedHeartbeat(s *shard, m *member) {
	s.t.Helper()
	ctx, db := s.t.Context(), m.dba(s.creds)
	heartbeatRunning := func(*tabletv1.FullStatus) bool {
		r, err := db.Query(ctx, "SHOW FULL PROCESSLIST")
		if err != nil {
			s.t.Fatal(err)
		}
		return slices.ContainsFunc(r.Rows, func(row []*string) bool {
			return slices.ContainsFunc(row, func(v *string) bool {
				return v != nil && strings.HasPrefix(*v, "INSERT INTO _pelorus.heartbeat")
			})
		})
	}
	var final string
	err := db.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, "FLUSH TABLES WITH READ LOCK"); err != nil {
			return err
		}
		m.wait("a heartbeat to be held up", heartbeatRunning)
		d, err := m.client.Demote(ctx, connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(1)}))
		if err != nil {
			return err
		}
		final = d.Msg.GetPosition()
		return c.Exec(ctx, "UNLOCK TABLES")
	})
	if err != nil {
		s.t.Fatal(err)
	}
	m.wait("the heartbeat to be over", func(st *tabletv1.FullStatus) bool { return !heartbeatRunning(st) })
	if at := m.status().GetServer().GetExecuted(); at != final {
		s.t.Errorf("the final position was %s, but the server advanced to %s", final, at)
	}
}

// checkSetupRestored drops the sidecar database on the primary, and thereby on the replica, and
// gives the replica the primary's server_id. The agents must repair both.
func checkSetupRestored(s *shard, p, r *member) {
	s.t.Helper()
	ctx := s.t.Context()
	if err := p.dba(s.creds).Exec(ctx, "DROP DATABASE _pelorus"); err != nil {
		s.t.Fatal(err)
	}
	p.wait("the term marker to be written again", func(st *tabletv1.FullStatus) bool {
		return writable(st) && st.PrimaryTerm != nil && st.GetPrimaryTerm() == st.GetTerm()
	})
	r.wait("the term marker to replicate, before a duplicate server_id makes the replica skip it",
		func(st *tabletv1.FullStatus) bool {
			return st.PrimaryTerm != nil && st.GetPrimaryTerm() == st.GetTerm()
		})
	serverID := r.status().GetServer().GetServerId()
	taken := fmt.Sprintf("SET GLOBAL server_id = %d", p.status().GetServer().GetServerId())
	if err := r.dba(s.creds).Exec(ctx, taken, "STOP REPLICA", "START REPLICA"); err != nil {
		s.t.Fatal(err)
	}
	r.wait("the replica to regain its server_id and replicate", func(st *tabletv1.FullStatus) bool {
		return st.GetServer().GetServerId() == serverID && replicating(p, true)(st) && st.PrimaryTerm != nil &&
			st.GetPrimaryTerm() == st.GetTerm()
	})
}

// dumpThreads returns the connection IDs of the binlog dump threads.
func dumpThreads(s *shard, db *dba.DB) string {
	s.t.Helper()
	r, err := db.Query(s.t.Context(),
		"SELECT GROUP_CONCAT(id ORDER BY id) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'")
	if err != nil {
		s.t.Fatal(err)
	}
	return r.Text(0, 0)
}

func checkReplicaUntouched(s *shard, p, r *member) {
	s.t.Helper()
	db := p.dba(s.creds)
	before := dumpThreads(s, db)
	r.kill()
	r.start()
	r.wait("the new agent to find its role", func(st *tabletv1.FullStatus) bool {
		return st.Fenced != nil && replicating(p, true)(st)
	})
	if after := dumpThreads(s, db); before == "" || after != before {
		s.t.Errorf("replication was restarted: connections %s before, %s after", before, after)
	}
}

// checkHTTPEndpoints checks /healthz and /metrics.
func checkHTTPEndpoints(s *shard, m *member) {
	s.t.Helper()
	m.wait("readiness", func(*tabletv1.FullStatus) bool {
		res, err := http.Get("http://" + m.cfg.Listen + "/healthz")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		return res.StatusCode == http.StatusOK
	})
	res, err := http.Get("http://" + m.cfg.Listen + "/metrics")
	if err != nil {
		s.t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	for _, want := range []string{
		"pelorus_tablet_term{", "pelorus_tablet_server_responding{", `tablet="` + m.cfg.Alias + `"`,
	} {
		if !strings.Contains(string(body), want) {
			s.t.Errorf("the metrics lack %s", want)
		}
	}
}

// checkHungServer suspends the server process. The agent must keep publishing status and report the
// server's state as unknown.
func checkHungServer(s *shard, m *member) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stream, err := m.client.WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		s.t.Fatal(err)
	}
	defer stream.Close()
	pid := int(m.status().GetServer().GetPid())
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		s.t.Fatal(err)
	}
	defer syscall.Kill(pid, syscall.SIGCONT)
	silent, begin := 0, time.Now()
	for silent < 3 && stream.Receive() {
		st := stream.Msg().GetStatus()
		if st.Unknowns["server"] == "" {
			continue
		}
		silent++
		if st.Server.ReadOnly != nil || st.Replication != nil || st.Term == nil {
			s.t.Errorf("unexpected status of a hung server: %v", st)
		}
	}
	if silent < 3 {
		s.t.Errorf("only %d reports about a hung server in %v: %v", silent, time.Since(begin), stream.Err())
	}
	if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
		s.t.Fatal(err)
	}
	m.wait("the server to answer again", func(st *tabletv1.FullStatus) bool { return st.GetServer().GetResponding() })
}

func checkSchemaAndExecute(s *shard, m *member) {
	s.t.Helper()
	ctx := s.t.Context()
	s.mustExec(m,
		"CREATE TABLE things (a INT NOT NULL, b VARCHAR(20), c INT AS (a + 1) VIRTUAL, n INT AUTO_INCREMENT, PRIMARY "+
			"KEY (a, n), KEY (n))")
	res, err := m.client.GetSchema(ctx, connect.NewRequest(&tabletv1.GetSchemaRequest{Tables: []string{"things"}}))
	if err != nil || len(res.Msg.GetTables()) != 1 {
		s.t.Fatalf("schema: %v, %v", res, err)
	}
	table := res.Msg.GetTables()[0]
	if strings.Join(table.GetPrimaryKey(), ",") != "a,n" || len(table.GetColumns()) != 4 ||
		!table.GetColumns()[3].GetAutoIncrement() ||
		!strings.Contains(table.GetColumns()[2].GetGenerationExpression(), "+ 1") ||
		!strings.HasPrefix(table.GetCreateStatement(), "CREATE TABLE") {
		s.t.Errorf("schema: %v", table)
	}
	got, err := m.client.ExecuteSql(ctx,
		connect.NewRequest(&tabletv1.ExecuteSqlRequest{
			Sql: new("SELECT NULL, '', 7"), Database: new("shop"),
		}))
	if err != nil {
		s.t.Fatal(err)
	}
	row := got.Msg.GetRows()[0].GetValues()
	if row[0].Text != nil || row[1].Text == nil || string(row[2].GetText()) != "7" ||
		got.Msg.GetColumns()[2].GetMysqlType() != uint32(wire.TypeLongLong) &&
			got.Msg.GetColumns()[2].GetMysqlType() != uint32(wire.TypeLong) {
		s.t.Errorf("result: %v", got.Msg)
	}
	if _, err := m.client.ExecuteSql(ctx,
		connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: new("SELEC 1")})); connect.CodeOf(
		err) != connect.CodeInvalidArgument {
		s.t.Errorf("a statement that the server refuses: %v", err)
	}
}

// TestAdopt runs an agent for a server that was started externally.
func TestAdopt(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			own := servers.Start(t, flavor)
			s := startShard(t, flavor, 0)
			db := dba.Open(dba.Config{Network: "unix", Addr: own.Socket, User: "root"})
			defer db.Close()
			grantDBA(t, db, flavor, s.creds)
			m := s.add(0)
			m.cfg.Adopt, m.cfg.ServerBinary, m.cfg.ServerPort = own.Socket, "", own.Port
			m.start()
			t.Cleanup(m.kill)
			m.wait("the server to be known, and left as it is", func(st *tabletv1.FullStatus) bool {
				return st.GetServer().GetResponding() && st.Server.ReadOnly != nil && !st.GetServer().GetReadOnly() &&
					!st.GetFenced() && st.Server.Running == nil && st.OwnType != nil
			})
			s.setPrimary(1, m.cfg.Alias)
			// The server stayed writable for applications throughout.
			m.wait("the tablet to become primary", func(st *tabletv1.FullStatus) bool {
				return writable(st) && st.GetOwnType() == topov1.TabletType_TABLET_TYPE_PRIMARY
			})
			s.mustExec(m, "CREATE TABLE t (id INT PRIMARY KEY)")
			if _, err := m.client.StopServer(t.Context(),
				connect.NewRequest(&tabletv1.StopServerRequest{})); connect.CodeOf(
				err) != connect.CodeFailedPrecondition {
				t.Errorf("stopping an adopted server: %v", err)
			}
		})
	}
}

// grantDBA creates the DBA account, as an operator does before adopting a server.
func grantDBA(t *testing.T, db *dba.DB, flavor string, creds credentials.Credentials) {
	t.Helper()
	plugin := "IDENTIFIED BY"
	if flavor == servers.MySQL {
		plugin = "IDENTIFIED WITH caching_sha2_password BY"
	}
	create := "CREATE USER '" + creds.DBA.User + "'@'%' " + plugin + " '" + creds.DBA.Password + "'"
	err := db.Exec(t.Context(), append([]string{create}, provision.AdoptionGrants(t, flavor, "shop")...)...)
	if err != nil {
		t.Fatal(err)
	}
}

func TestConfigValidate(t *testing.T) {
	good := DefaultConfig()
	good.Alias, good.Keyspace, good.Shard, good.Dir = "zone1-101", "shop", "-80",
		filepath.Join("/", "var", "lib", "pelorus")
	good.Etcd, good.Credentials, good.ServerBinary = []string{"127.0.0.1:2379"}, "c.yaml", "/usr/sbin/mysqld"
	if err := good.Validate(); err != nil {
		t.Fatalf("a good configuration: %v", err)
	}
	for name, change := range map[string]func(*Config){
		"alias":                       func(c *Config) { c.Alias = "zone1" },
		"keyspace":                    func(c *Config) { c.Keyspace = "mysql" },
		"shard":                       func(c *Config) { c.Shard = "80-40" },
		"type":                        func(c *Config) { c.Type = "primary" },
		"directory":                   func(c *Config) { c.Dir = "data" },
		"listen":                      func(c *Config) { c.Listen = "15100" },
		"host":                        func(c *Config) { c.Host = "" },
		"etcd":                        func(c *Config) { c.Etcd = nil },
		"credentials":                 func(c *Config) { c.Credentials = "" },
		"binary":                      func(c *Config) { c.ServerBinary = "mysqld" },
		"port":                        func(c *Config) { c.ServerPort = 0 },
		"adopt and start":             func(c *Config) { c.Adopt = "/run/mysqld.sock" },
		"heartbeat":                   func(c *Config) { c.HeartbeatInterval = time.Hour },
		"no such field":               func(c *Config) { c.HideStatusFields = "11,12.99" },
		"status interval too long":    func(c *Config) { c.StatusInterval = time.Second },
		"reconcile interval too long": func(c *Config) { c.ReconcileInterval = 2 * time.Hour },
		"keys in unencrypted backups": func(c *Config) {
			c.ServerOptions, c.Backup.URL = []string{"keyring_dir = /keys"}, "file:///backups"
		},
	} {
		c := good
		change(&c)
		if c.Validate() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// TestDemoteDownServer verifies that after a demotion the agent stops reporting a stopped server as
// primary, so that the server needs no remote fence.
func TestDemoteDownServer(t *testing.T) {
	srv, err := mysqld.New(t.Context(), mysqld.Config{
		Dir: filepath.Join(t.TempDir(), "server"), Binary: servers.Binary(t, servers.Flavors()[0]), Port: 1,
		Bind: "127.0.0.1", ServerID: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{
		cfg: Config{Alias: "zone1-101"}, srv: srv,
		role: roleState{ownType: topov1.TabletType_TABLET_TYPE_PRIMARY, known: true},
	}
	a.watchdog = a.newWatchdog(dba.Config{})
	if a.stateFile, err = statefile.Open(t.TempDir()); err != nil {
		t.Fatal(err)
	}
	if err := a.stateFile.Update(func(st *statefile.State) { st.Term = 4 }); err != nil {
		t.Fatal(err)
	}
	_, err = (&service{agent: a}).Demote(t.Context(),
		connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(4)}))
	if connect.CodeOf(err) != connect.CodeUnavailable || a.role.ownType != topov1.TabletType_TABLET_TYPE_SPARE ||
		a.role.fenceReason == "" || !a.demoted(4) {
		t.Errorf("error %v, type %v, fence reason %q, persistent state %+v",
			err, a.role.ownType, a.role.fenceReason, a.stateFile.State())
	}
}

// TestDemoteDeadServer verifies that a demotion and its rollback are persisted even if the server
// has never responded.
func TestDemoteDeadServer(t *testing.T) {
	a := &Agent{
		cfg: Config{Alias: "zone1-101", Dir: t.TempDir()}, op: make(chan struct{}, 1), wake: make(chan struct{}, 1),
	}
	var err error
	if a.stateFile, err = statefile.Open(a.cfg.Dir); err != nil {
		t.Fatal(err)
	}
	if err := a.stateFile.Update(func(st *statefile.State) { st.Term = 4 }); err != nil {
		t.Fatal(err)
	}
	a.watchdog = a.newWatchdog(dba.Config{})
	s := &service{agent: a}
	for _, demoted := range []bool{true, false} {
		var err error
		if demoted {
			_, err = s.Demote(t.Context(), connect.NewRequest(&tabletv1.DemoteRequest{Term: proto.Uint64(4)}))
		} else {
			_, err = s.UndoDemote(t.Context(), connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: proto.Uint64(4)}))
		}
		if connect.CodeOf(err) != connect.CodeUnavailable {
			t.Errorf("demoted %v: error %v, want Unavailable", demoted, err)
		}
		again, err := statefile.Open(a.cfg.Dir)
		if err != nil {
			t.Fatal(err)
		}
		if st := again.State(); st.Term != 4 || st.Demoted(4) != demoted {
			t.Errorf("persistent state is %+v, want term 4 demoted: %v", st, demoted)
		}
	}
}
