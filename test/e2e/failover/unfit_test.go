package failover

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const shardPath = keyspace + "/" + shard

// byFlavor returns the value for the cluster's flavor.
func (fx *fixture) byFlavor(mysql, mariadb string) string {
	if fx.Flavor == servers.MySQL {
		return mysql
	}
	return mariadb
}

// otherReplica returns the tablet that is neither the primary nor alias.
func (fx *fixture) otherReplica(alias string) (other string) {
	for _, p := range fx.Processes() {
		if a, ok := strings.CutPrefix(p.Name, "tablet-"); ok && a != alias && a != fx.primary() {
			other = a
		}
	}
	return other
}

// whileStopped runs a statement with replication stopped. It retries, because the agent restarts
// replication at any time.
func (fx *fixture) whileStopped(alias, statement string) {
	fx.t.Helper()
	db := fx.server(alias)
	fx.WaitFor(statement, func() error { return db.Exec(fx.t.Context(), "STOP REPLICA", statement, "START REPLICA") })
}

// ignoreTable sets replicate_ignore_table. An empty name removes the filter.
func (fx *fixture) ignoreTable(alias, table string) {
	fx.t.Helper()
	fx.whileStopped(alias, fx.byFlavor("CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = ("+table+")",
		"SET GLOBAL replicate_ignore_table = '"+table+"'"))
}

// waitPrinted waits until a command prints want, whatever its exit status.
func (fx *fixture) waitPrinted(want string, args ...string) {
	fx.t.Helper()
	fx.WaitFor(fmt.Sprintf("%q from %v", want, args), func() error {
		if out := fmt.Sprint(fx.Try(args...)); !strings.Contains(out, want) {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
}

func (fx *fixture) mustRefuse(want string, args ...string) {
	fx.t.Helper()
	if out, err := fx.Try(args...); err == nil || !strings.Contains(fmt.Sprint(out, err), want) {
		fx.t.Fatalf("%v: got %s, %v; want a refusal with %q", args, out, err, want)
	}
}

func (fx *fixture) waitAcksWithheld(alias string) {
	fx.t.Helper()
	fx.WaitFor("withheld ACKs", func() error {
		if s := fx.status(alias); !s.GetFitness().GetAcksWithheld() || s.GetSemiSync().GetReplicaActive() ||
			s.GetReplication().GetReceiver() != "Yes" {
			return fmt.Errorf("%v, %v", s.GetFitness(), s.GetSemiSync())
		}
		return nil
	})
}

// TestFailoverSkipsFilteredReplica sets a filter and creates an event just before the primary dies.
func TestFailoverSkipsFilteredReplica(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forFlavors(t, servers.Flavors(), options{}, func(fx *fixture) {
		old, bad := fx.primary(), fx.replica()
		good := fx.otherReplica(bad)
		fx.exec(old, "USE "+keyspace, ticksTable)
		fx.ignoreTable(bad, keyspace+".ticks")
		fx.exec(old, "USE "+keyspace, "INSERT INTO ticks (name) VALUES ('row')", tickEvent("", "tick", ""))
		fx.waitRows(good, "information_schema.EVENTS", 1)
		// Keep it from being the only one to acknowledge a heartbeat.
		fx.exec(bad, "STOP REPLICA IO_THREAD")
		fx.Kill("mysqld-" + old)
		fx.waitTicks(good, "tick")
		fx.waitRows(fx.primary(), keyspace+".ticks WHERE name = 'row'", 1)
		for _, args := range [][]string{{"status"}, {"doctor"}, {"orchestrator", "analyse", keyspace}} {
			fx.waitPrinted("replicate_ignore_table="+keyspace+".ticks", args...)
		}
	})
}

// TestUnfitReplica follows a filtered replica from its detection to its repair, under load.
func TestUnfitReplica(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, options{}, func(fx *fixture) {
		const cause = "replicate_ignore_table=" + keyspace + ".ticks"
		old, bad := fx.primary(), fx.replica()
		good := fx.otherReplica(bad)
		fx.exec(old, "USE "+keyspace, ticksTable)
		fx.waitRows(bad, "information_schema.TABLES WHERE TABLE_NAME = 'ticks'", 1)
		fx.startWorkload()
		fx.ignoreTable(bad, keyspace+".ticks")
		fx.exec(old, "INSERT INTO "+keyspace+".ticks (name) VALUES ('row')")
		fx.step("refusals", func(fx *fixture) {
			fx.mustRefuse(cause, "reparent", "planned", shardPath, "--new-primary", bad)
			fx.mustRefuse(cause, "reparent", "emergency", shardPath, "--new-primary", bad, "--dry-run")
			fx.mustRefuse(cause, "tablet", "set", bad, "--clear-divergence")
			fx.mustRefuse(cause, "tablet", "clone", good, "--from", bad, "--wait")
			fx.waitAcksWithheld(bad)
			fx.Pelorus("reparent", "planned", shardPath, "--new-primary", bad, "--dry-run", "--force")
			fx.Pelorus("tablet", "set", good, "--promotion-rule", "must_not")
			fx.mustRefuse(cause, "reparent", "planned", shardPath)
			fx.Pelorus("tablet", "set", good, "--promotion-rule", "neutral")
		})
		fx.step("ACKs resume when the fit replica stops", func(fx *fixture) {
			fx.waitAcksWithheld(bad)
			fx.Pelorus("tablet", "stop", good)
			fx.waitWrites(50)
			fx.Pelorus("tablet", "start", good)
		})
		fx.step("the record survives restarts", func(fx *fixture) {
			fx.Kill("tablet-" + bad)
			fx.Kill("mysqld-" + bad) // also removes the filter
			fx.Up()
			fx.waitPrinted("it has replicated with "+cause, "status")
		})
		fx.step("verify finds the difference", func(fx *fixture) {
			fx.Pelorus("tablet", "set", bad, "--clear-divergence")
			fx.mustRefuse("ticks", "verify", keyspace, "--tables", "ticks", "--wait")
			fx.waitPrinted("verify found", "status")
		})
		fx.step("failover and clone", func(fx *fixture) {
			fx.waitAcksWithheld(bad)
			fx.waitWrites(50)
			before := fx.recoveryIDs()
			fx.Kill("mysqld-" + old)
			fx.waitFailover(old, before, "primary_server_dead")
			if fx.primary() != good {
				fx.t.Fatalf("%s was promoted", fx.primary())
			}
			fx.WaitFor("a clone", func() error { _, err := fx.Try("tablet", "clone", bad, "--wait"); return err })
			fx.waitHealthy()
			fx.waitRows(bad, keyspace+".ticks", 1)
		})
		fx.checkHistory()
	})
}

// TestUnfitSettings checks the settings that can be changed on a running server.
func TestUnfitSettings(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const filter, global = "CHANGE REPLICATION FILTER ", "SET GLOBAL "
	forEachFlavor(t, options{}, func(fx *fixture) {
		change := fx.byFlavor("CHANGE REPLICATION SOURCE TO ", "CHANGE MASTER TO ")
		prefix := global + fx.byFlavor("replica_", "slave_")
		type setting struct{ statement, on, off, want string }
		list := []setting{
			{prefix + "exec_mode = '%s'", "IDEMPOTENT", "STRICT", "exec_mode=IDEMPOTENT"},
			{prefix + "type_conversions = '%s'", "ALL_LOSSY", "", "type_conversions=ALL_LOSSY"},
			{change + fx.byFlavor("SOURCE", "MASTER") + "_DELAY = %s", "3600", "0", "delay of 1h"},
			{fx.byFlavor(filter+"REPLICATE_IGNORE_DB = (%s) FOR CHANNEL ''", global+"replicate_ignore_db = '%s'"),
				"x", "", "replicate_ignore_db=x"},
		}
		if fx.Flavor == servers.MySQL {
			list = append(list, setting{filter + "REPLICATE_REWRITE_DB = (%s)", "(x, y)", "", "replicate_rewrite_db="})
		} else {
			list = append(list,
				setting{change + "IGNORE_SERVER_IDS = (%s)", "9", "", "ignore_server_ids=9"},
				setting{change + "IGNORE_DOMAIN_IDS = (%s)", "9", "", "ignore_domain_ids=9"},
				setting{prefix + "run_triggers_for_rbr = '%s'", "YES", "NO", "rbr=YES"},
				setting{
					global + "replicate_events_marked_for_skip = '%s'", "FILTER_ON_SLAVE", "REPLICATE", "skip=FILTER",
				})
		}
		bad := fx.replica()
		for _, s := range list {
			fx.whileStopped(bad, fmt.Sprintf(s.statement, s.on))
			fx.mustRefuse(s.want, "reparent", "planned", shardPath, "--new-primary", bad)
			fx.whileStopped(bad, fmt.Sprintf(s.statement, s.off))
			fx.Pelorus("verify", keyspace, "--wait")
			if f := fx.status(bad).GetFitness(); f == nil || f.GetSettings()+f.GetDivergence() != "" {
				fx.t.Fatalf("%s: after a clean verify, the fitness is %v", s.want, f)
			}
		}
		fx.waitHealthy()
		good := fx.otherReplica(bad)
		fx.exec(bad, fx.byFlavor(change+"SOURCE_HOST = '192.0.2.1' FOR CHANNEL 'extra'",
			"CHANGE MASTER 'extra' TO MASTER_HOST = '192.0.2.1'"))
		if out := fx.Pelorus("reparent", "emergency", shardPath, "--verbose"); fx.primary() != good ||
			!strings.Contains(out, "channel=extra") {
			fx.t.Errorf("failover with an extra channel on %s:\n%s", bad, out)
		}
	})
}
