package txn

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// starvedShard is the participant of a transfer from account 1 to account 4.
const starvedShard = "80-"

// TestShardWithoutAckersRecovers leaves a primary with blocked commits and with no replica that can
// acknowledge them before it is cloned. Two primary crashes in a row can have that result.
func TestShardWithoutAckersRecovers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		c := bank.StartCluster(t, bank.Options{Flavor: flavor, Gateways: 1, Replicas: 2})
		for _, step := range []struct {
			name string
			run  func(*starvation)
		}{
			{"decided transfer is delayed but not lost", (*starvation).delayTransfer},
			{"one replica is dead and the primary restarts", (*starvation).restartDuringClone},
		} {
			if !t.Run(step.name, func(t *testing.T) { step.run(newStarvation(t, c.For(t))) }) {
				return
			}
		}
	})
}

// starvation gives access to the servers of a bank cluster whose orchestrator is in observe mode.
type starvation struct {
	*cluster.Cluster
	t        *testing.T
	servers  map[string]*dba.DB
	primary  string
	replicas []string
}

func newStarvation(t *testing.T, c *cluster.Cluster) *starvation {
	creds, err := credentials.Load(filepath.Join(c.Dir, "credentials.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	s := &starvation{Cluster: c, t: t, servers: map[string]*dba.DB{}, primary: primaryOf(t, c, starvedShard)}
	for _, p := range c.Processes() {
		if p.Role != devcluster.RoleMysqld {
			continue
		}
		s.servers[p.Tablet] = dba.Open(dba.Config{
			Network: "tcp", Addr: fmt.Sprintf("127.0.0.1:%d", p.Port), User: creds.DBA.User,
			Password: creds.DBA.On(p).Secret(),
		})
		t.Cleanup(s.servers[p.Tablet].Close)
		if p.Shard == starvedShard && p.Tablet != s.primary {
			s.replicas = append(s.replicas, p.Tablet)
		}
	}
	c.Pelorus("orchestrator", "mode", "observe")
	return s
}

// waitValue waits until a query returns a row whose first column is want, or any row if want is "".
func (s *starvation) waitValue(alias, query, want string) (got string) {
	s.t.Helper()
	s.WaitFor(query+" on "+alias, func() error {
		res, err := s.servers[alias].Query(s.t.Context(), query)
		if err != nil {
			return err
		}
		if got = res.Text(0, 0); len(res.Rows) == 0 || want != "" && got != want {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
	return got
}

// diverge gives a replica an errant transaction and detaches it, like a former primary.
func (s *starvation) diverge(alias string) {
	s.t.Helper()
	const write = "REPLACE INTO bank.account VALUES (-1, CONNECTION_ID())"
	statements := []string{"SET GLOBAL super_read_only = OFF", write, "STOP REPLICA", "RESET REPLICA ALL"}
	if s.Flavor == servers.MariaDB {
		statements[0] = "SET SESSION gtid_seq_no = 1000000 + CONNECTION_ID()"
	}
	s.WaitFor(alias+" to diverge", func() error { // the agent may undo a step
		return s.servers[alias].Session(s.t.Context(), func(c *dba.Conn) error {
			return c.Exec(s.t.Context(), statements...)
		})
	})
}

// waitOutput waits until the output of a command, or its error, contains want.
func (s *starvation) waitOutput(want string, args ...string) {
	s.t.Helper()
	s.WaitFor(want+" from "+strings.Join(args, " "), func() error {
		if out, err := s.Try(args...); !strings.Contains(fmt.Sprint(out, err), want) {
			return errors.Join(errors.New(out), err)
		}
		return nil
	})
}

// waitRecovered waits until the shard commits again and every replica has the primary's data.
func (s *starvation) waitRecovered(replicas ...string) {
	s.t.Helper()
	db := s.DB("bank")
	s.WaitFor("a write", func() error {
		_, err := db.Exec("REPLACE INTO log VALUES (4, 'probe', 0, 0, NOW(6)), (4, 'probe', 1, 0, NOW(6))")
		return err
	})
	bank.WaitResolved(s.Cluster)
	const digest = "SELECT CONCAT(SUM(id * balance), (SELECT MAX(at) FROM bank.log)) FROM bank.account"
	want := s.waitValue(s.primary, digest, "")
	for _, alias := range replicas {
		s.waitValue(alias, digest, want)
		s.waitOutput("TABLET_TYPE_REPLICA", "tablet", "show", alias, "--json")
	}
}

// delayTransfer starves the participant of a transfer between its prepare and its commit. The
// client must not receive OK, because reads lack half of the transfer until the shard recovers.
func (s *starvation) delayTransfer() {
	t, db, coordinator := s.t, s.DB("bank"), primaryOf(s.t, s.Cluster, "-80")
	const session = "SELECT ID FROM information_schema.PROCESSLIST WHERE LEFT(USER, 4) = 'plr_' AND INFO LIKE "
	transfer, direct := make(chan error, 1), make(chan error, 1)
	err := s.servers[coordinator].Session(t.Context(), func(c *dba.Conn) error {
		if err := c.Exec(t.Context(), "LOCK TABLES _pelorus.decision WRITE"); err != nil {
			return err
		}
		go func() { transfer <- bank.Transfer(s.t.Context(), db, "delayed", 1, 4, 100) }()
		s.waitValue(coordinator, session+"'%INSERT%decision%"+string(redo.Commit)+"%'", "")
		for _, alias := range s.replicas {
			s.diverge(alias)
		}
		return c.Exec(t.Context(), "UNLOCK TABLES")
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := <-transfer; err == nil || !strings.Contains(err.Error(), txn.ErrNotApplied.Error()) {
		t.Fatalf("the transfer was decided, but the client got %v", err)
	}
	s.waitValue(coordinator, "SELECT balance FROM bank.account WHERE id = 1", "900")
	s.waitValue(s.primary, "SELECT balance FROM bank.account WHERE id = 4", "1000")
	go func() { direct <- s.servers[s.primary].Exec(t.Context(), "INSERT INTO bank.account VALUES (-2, 0)") }()
	s.waitOutput("HEALTH_DOWN", "status", "--json")
	s.waitOutput("exit status 1", "doctor")
	s.requireRefusedWrite()

	s.Pelorus("orchestrator", "mode", "act")
	s.waitRecovered(s.replicas...)
	if err := <-direct; err == nil {
		t.Error("an administrator received OK for a commit that no replica had acknowledged")
	}
	s.waitValue(s.primary, "SELECT balance FROM bank.account WHERE id = 4", "1100")
	s.waitValue(s.primary, "SELECT COUNT(*) FROM bank.log WHERE txn = 'delayed'", "1")
}

// requireRefusedWrite requires a write through the gateway to fail instead of hanging.
func (s *starvation) requireRefusedWrite() {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), waitTimeout)
	defer cancel()
	if _, err := s.DB("bank").ExecContext(ctx, "INSERT INTO log VALUES (4, 'refused', 0, 0, NOW(6))"); err == nil ||
		ctx.Err() != nil {
		s.t.Errorf("a write without a semi-sync replica returned %v, want an error from the gateway", err)
	}
}

// restartDuringClone leaves one replica dead, so that it can confirm nothing. A primary that
// restarts while the other one is being cloned must still require ACKs.
func (s *starvation) restartDuringClone() {
	dead, diverged := s.replicas[0], s.replicas[1]
	s.Kill("tablet-" + dead)
	s.Kill("mysqld-" + dead)
	s.diverge(diverged)
	s.Pelorus("orchestrator", "mode", "act")
	s.waitOutput("TABLET_TYPE_RESTORE", "tablet", "show", diverged, "--json")
	s.Kill("mysqld-" + s.primary)
	s.waitValue(s.primary, "SELECT @@read_only", "0")
	enabled := "SELECT @@rpl_semi_sync_source_enabled"
	if s.Flavor == servers.MariaDB {
		enabled = "SELECT @@rpl_semi_sync_master_enabled"
	}
	if got := s.waitValue(s.primary, enabled, ""); got != "1" {
		s.t.Error("the primary became writable without semi-sync")
	}
	s.waitRecovered(diverged)
	s.Up()
	s.waitRecovered(dead)
}
