package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// startStoppingShard starts n tablets whose agents stop their servers when they exit. There is no
// control node.
func startStoppingShard(t *testing.T, binary string, n int) *shard {
	s := startShard(t, servers.FlavorOf(binary), 0)
	s.binary = binary
	if err := clusterversion.Create(t.Context(), s.topo, upgrade.Own()); err != nil {
		t.Fatal(err)
	}
	for i := range n {
		m := s.add(i)
		m.cfg.StopServer = true
		m.start()
		t.Cleanup(func() {
			m.kill()
			if err := m.server().Kill(); err != nil {
				t.Error(err)
			}
		})
	}
	return s
}

// shutDown ends the agent and checks that its server is gone.
func (m *member) shutDown() {
	m.t.Helper()
	m.kill()
	if _, err := m.server().Find(); !errors.Is(err, mysqld.ErrNotRunning) {
		m.t.Fatalf("the server of %s outlives its agent: %v", m.cfg.Alias, err)
	}
}

func reports(problem string) func(*tabletv1.FullStatus) bool {
	return func(s *tabletv1.FullStatus) bool { return strings.Contains(s.GetServer().GetLastError(), problem) }
}

func TestStopServerWithoutRoleOrProcess(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startStoppingShard(t, servers.Binary(t, flavor), 1)
			m := s.tablets[0]
			m.wait("the server to be set up", func(s *tabletv1.FullStatus) bool { return s.GetFenced() })
			m.shutDown()

			m.cfg.ServerOptions = []string{"no-such-option = 1"}
			m.start()
			m.wait("a failed start", reports("cannot start"))
			m.shutDown()

			m.cfg.ServerSeries = "1.2"
			err := RunWith(t.Context(), m.cfg, slog.New(slog.DiscardHandler), Deps{Store: s.store})
			if err == nil || !strings.Contains(err.Error(), "--server-series requires 1.2") {
				t.Errorf("an agent with a server of another series: %v", err)
			}
		})
	}
}

func TestStopServerFinishesReadsButNoUnreplicatedCommit(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			s := startStoppingShard(t, servers.Binary(t, flavor), 3)
			primary, replica := s.tablets[0], s.tablets[1]
			s.setPrimary(1, primary.cfg.Alias)
			primary.wait("the primary to open", writable)
			primary.wait("two ackers", lossless)
			s.mustExec(primary, "CREATE TABLE t (id INT PRIMARY KEY)")
			replica.wait("the table", func(*tabletv1.FullStatus) bool { return s.count(replica) == "0" })
			// begin returns once the server runs the statement.
			begin := func(m *member, sql string) <-chan error {
				c, err := s.app(m, "shop")
				observer, observerErr := s.app(m, "shop")
				if err := errors.Join(err, observerErr); err != nil {
					t.Fatal(err)
				}
				defer observer.Close()
				result := make(chan error, 1)
				go func() {
					defer c.Close()
					_, err := c.Exec(context.Background(), sql)
					result <- err
				}()
				m.wait(sql, func(*tabletv1.FullStatus) bool {
					_, rows, _ := observer.QueryAll(t.Context(),
						"SELECT 1 FROM information_schema.processlist WHERE info = '"+sql+"'")
					return len(rows) > 0 || len(result) > 0
				})
				return result
			}

			read := begin(replica, "DO SLEEP(5)")
			replica.shutDown()
			if err := <-read; err != nil {
				t.Errorf("a running statement: %v", err)
			}
			restarting := func() bool {
				rec, _, err := s.topo.TabletByAlias(t.Context(), replica.cfg.Alias)
				if err != nil {
					t.Fatal(err)
				}
				return rec.GetRestarting()
			}
			if !restarting() {
				t.Error("gateways were not told to avoid the replica")
			}

			s.tablets[2].shutDown()
			write := begin(primary, "INSERT INTO t VALUES (1)")
			primary.shutDown()
			if <-write == nil {
				t.Error("a commit that no replica has was acknowledged")
			}

			primary.start()
			replica.start()
			replica.wait("replication", replicating(primary, true))
			replica.wait("the end of the restart", func(*tabletv1.FullStatus) bool { return !restarting() })
		})
	}
}

// TestServerSeriesChange takes a replica through each way in which an upgrade is refused or
// interrupted.
func TestServerSeriesChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for from, to := range map[string]string{"mariadb-10.11": "mariadb-11.8", "mysql-8.0": "mysql-8.4"} {
		t.Run(from, func(t *testing.T) {
			older, newer := servers.BinaryOf(t, from), servers.BinaryOf(t, to)
			s := startStoppingShard(t, older, 2)
			primary, m := s.tablets[0], s.tablets[1]
			s.setPrimary(1, primary.cfg.Alias)
			primary.wait("the primary to open", writable)
			s.mustExec(primary, "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY)")
			restart := func(binary string, options ...string) {
				m.kill()
				m.cfg.ServerBinary, m.cfg.ServerOptions = binary, options
				m.start()
			}
			replicates := func() *tabletv1.FullStatus {
				s.mustExec(primary, "INSERT INTO t VALUES ()")
				return m.wait("a new row", func(st *tabletv1.FullStatus) bool {
					return st.GetReplication().GetApplier() == "Yes" && s.count(m) == s.count(primary)
				})
			}
			replicates()

			m.shutDown()
			m.cfg.StopServer = false
			restart(older)
			replicates()
			m.kill()
			if err := m.server().Kill(); err != nil {
				t.Fatal(err)
			}
			m.cfg.StopServer = true
			restart(newer)
			m.wait("the refusal after a crash", reports("not shut down cleanly"))
			restart(older)
			replicates()

			restart(newer, "no-such-option = 1")
			m.wait("the refusal of an option", reports("the data is unchanged"))
			restart(older)
			replicates()

			restart(newer)
			if servers.FlavorOf(newer) == servers.MariaDB {
				m.wait("mariadb-upgrade", func(st *tabletv1.FullStatus) bool {
					_, err := os.Stat(filepath.Join(m.cfg.Dir, "server", "upgrade", "mysqld.pid"))
					return err == nil || st.GetServer().GetResponding()
				})
				restart(newer) // this kills the server on which the tool runs
			}
			server := replicates().GetServer()
			if server.OldSystemTables == nil || server.GetOldSystemTables() != "" {
				t.Errorf("the system tables were not upgraded: %v", server)
			}
			// The last GTID of each server, or the set of each, is separated by a comma.
			if own := server.GetBinlogState() + server.GetExecuted(); strings.Contains(own, ",") {
				t.Errorf("the upgrade has logged transactions: %s", own)
			}

			restart(older)
			m.wait("the refusal of a downgrade", reports("cannot read it"))
			restart(newer)
			replicates()
		})
	}
}
