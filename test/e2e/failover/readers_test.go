package failover

import (
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestBlockingReaders replaces primaries while readers block every replica's applier. The limit on
// an applier's wait is out of reach, so only a reparent can end them.
func TestBlockingReaders(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Setenv("PELORUS_TABLET_MAX_APPLIER_WAIT", "1h")
	forEachFlavor(t, options{shortLease: true}, func(fx *fixture) {
		fx.startWorkload()
		fx.exec(fx.primary(), "CREATE TABLE commerce.t (id INT PRIMARY KEY)")
		fx.step("one finding, and a planned reparent", func(fx *fixture) {
			readers := fx.blockReplicas("ALTER TABLE commerce.t ADD a INT")
			fx.checkOneFinding()
			fx.Pelorus("reparent", "planned", shardPath)
			if r := fx.lastRecovery("planned_reparent"); r.GetState() != workflowv1.State_STATE_DONE ||
				r.Outage == nil {
				fx.t.Errorf("the command returned with the recovery %v", r)
			}
			told := slices.ContainsFunc(readers, func(c *sql.Conn) bool {
				_, err := c.ExecContext(fx.t.Context(), "SELECT COUNT(*) FROM t")
				return err != nil && strings.Contains(err.Error(), "block replication")
			})
			if !told {
				fx.t.Error("no reader was told why its transaction ended")
			}
			fx.t.Log(fx.Pelorus("orchestrator", "recovery", "list"))
		})
		fx.step("failover", func(fx *fixture) {
			fx.blockReplicas("ALTER TABLE commerce.t ADD b INT")
			before, old := fx.recoveryIDs(), fx.primary()
			fx.Kill("tablet-" + old)
			fx.Kill("mysqld-" + old)
			fx.waitFailover(old, before, "primary_processes_dead", "primary_server_dead", "primary_host_dead")
			if r := fx.awaitRecovery("emergency_reparent", workflowv1.State_STATE_DONE); r.Outage == nil {
				fx.t.Errorf("the recovery has no outage: %v", r)
			}
			fx.t.Log(fx.Pelorus("orchestrator", "recovery", "list"))
			fx.Pelorus("local", "restart", old, "--dir", fx.Dir)
		})
		fx.step("a backup lock on the candidate", reparentToLockedReplica)
		fx.step("not done without an ACK", failOverWithoutAcker)
		fx.checkHistory()
	})
}

// blockReplicas opens transactions on the replicas through the gateway, and runs ddl on the
// primary.
func (fx *fixture) blockReplicas(ddl string) (readers []*sql.Conn) {
	fx.t.Helper()
	fx.waitHealthy()
	db, serverIDs := fx.DB(keyspace+"@replica"), map[string]bool{}
	fx.WaitFor("a reader on each replica", func() error {
		c, err := db.Conn(fx.t.Context())
		if err != nil {
			return err
		}
		fx.t.Cleanup(func() { c.Close() })
		var id string
		_, err = c.ExecContext(fx.t.Context(), "BEGIN")
		if err == nil {
			err = c.QueryRowContext(fx.t.Context(), "SELECT @@GLOBAL.server_id + COUNT(*) FROM t").Scan(&id)
		}
		if err != nil {
			return err
		}
		readers = append(readers, c)
		serverIDs[id] = true
		if len(serverIDs) < 2 {
			return fmt.Errorf("they are on %v", serverIDs)
		}
		return nil
	})
	fx.exec(fx.primary(), ddl)
	fx.WaitFor("status to name the readers", func() error {
		out, _ := fx.Try("status")
		for _, alias := range fx.otherTablets() {
			blockedBy := fx.status(alias).GetReplication().GetBlockedBy()
			if !namesReader.MatchString(blockedBy) || !namesReader.MatchString(out) {
				return fmt.Errorf("%s: %q\n%s", alias, blockedBy, out)
			}
		}
		return nil
	})
	return readers
}

var namesReader = regexp.MustCompile(`commerce\.t, held by connection \d+ \(\w+@.*in a transaction for \d`)

// otherTablets returns the aliases of the tablets besides the primary.
func (fx *fixture) otherTablets() (aliases []string) {
	primary := fx.primary()
	for _, p := range fx.Processes() {
		if alias, ok := strings.CutPrefix(p.Name, "tablet-"); ok && alias != primary {
			aliases = append(aliases, alias)
		}
	}
	return aliases
}

func (fx *fixture) checkOneFinding() {
	fx.t.Helper()
	out, _ := fx.Try("doctor", "--json")
	var res controlv1.RunDoctorResponse
	if err := protojson.Unmarshal([]byte(out), &res); err != nil {
		fx.t.Fatalf("%v: %s", err, out)
	}
	found := slices.DeleteFunc(res.GetFindings(), func(f *controlv1.Finding) bool {
		concernsShard := f.GetScope() == shardPath || slices.Contains(fx.otherTablets(), f.GetScope())
		return !concernsShard || f.GetCode() == "disk_low" || f.GetCode() == "host_paused"
	})
	if len(found) != 1 || found[0].GetCode() != "replica_blocked" || !namesReader.MatchString(found[0].GetMessage()) {
		fx.t.Errorf("doctor found %v", found)
	}
}

func (fx *fixture) lastRecovery(action string) *controlv1.Recovery {
	fx.t.Helper()
	var res controlv1.ListRecoveriesResponse
	out := fx.Pelorus("orchestrator", "recovery", "list", "--run", "--action", action, "--json")
	if err := protojson.Unmarshal([]byte(out), &res); err != nil || len(res.GetRecoveries()) == 0 {
		fx.t.Fatalf("%v: %s", err, out)
	}
	return res.GetRecoveries()[0]
}

func (fx *fixture) awaitRecovery(action string, state workflowv1.State) (r *controlv1.Recovery) {
	fx.t.Helper()
	fx.WaitFor("the recovery to be "+state.String(), func() error {
		if r = fx.lastRecovery(action); r.GetState() != state {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	return r
}

// reparentToLockedReplica uses a lock that lets rows replicate on MySQL, but that STOP REPLICA
// needs.
func reparentToLockedReplica(fx *fixture) {
	fx.waitHealthy()
	next, lock := fx.replica(), "LOCK INSTANCE FOR BACKUP"
	if fx.Flavor == servers.MariaDB {
		lock = "FLUSH TABLES WITH READ LOCK"
	}
	err := fx.server(next).Session(fx.t.Context(), func(c *dba.Conn) error {
		if err := c.Exec(fx.t.Context(), lock); err != nil {
			return err
		}
		fx.Pelorus("reparent", "planned", shardPath, "--new-primary", next)
		fx.waitHealthy()
		return nil
	})
	if err != nil {
		fx.t.Fatal(err)
	}
}

// failOverWithoutAcker promotes a replica that the other one cannot log in to.
func failOverWithoutAcker(fx *fixture) {
	fx.waitHealthy()
	before, old := fx.recoveryIDs(), fx.primary()
	// Without the replication account, a replica can report its position but cannot send an ACK.
	for _, alias := range fx.otherTablets() {
		statements := []string{"SET sql_log_bin = 0", "ALTER USER " + fx.creds.Repl.User + " ACCOUNT LOCK"}
		if fx.Flavor == servers.MySQL {
			statements = append([]string{"SET GLOBAL super_read_only = OFF"}, statements...)
		}
		fx.exec(alias, statements...)
	}
	fx.Kill("tablet-" + old)
	fx.Kill("mysqld-" + old)
	fx.WaitFor("the recovery to wait for an ACK", func() error {
		r := fx.lastRecovery("emergency_reparent")
		isNew := !slices.Contains(before, r.GetId())
		if isNew && r.GetState() == workflowv1.State_STATE_DONE {
			fx.t.Fatalf("the recovery is done without an ACK: %v", r)
		}
		if !isNew || !strings.Contains(r.GetReason(), "semi-sync ACK") {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	fx.t.Log(fx.Pelorus("orchestrator", "recovery", "list"))
	holder, err := fx.topo.ReservedBy(fx.t.Context(), policy.ShardReservation(keyspace, shard))
	if waiting := fx.lastRecovery("emergency_reparent").GetId(); err != nil || holder == waiting {
		fx.t.Errorf("the waiting recovery claims the shard: %v", err)
	}
	fx.exec(fx.primary(), "SET sql_log_bin = 0", "ALTER USER "+fx.creds.Repl.User+" ACCOUNT UNLOCK")
	if r := fx.awaitRecovery("emergency_reparent", workflowv1.State_STATE_DONE); r.Outage == nil {
		fx.t.Errorf("the recovery has no outage: %v", r)
	}
	fx.t.Log(fx.Pelorus("orchestrator", "recovery", "list"))
}
