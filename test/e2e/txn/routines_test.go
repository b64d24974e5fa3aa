package txn

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// TestReplayConfinesRoutines replays transactions whose routines have SQL SECURITY INVOKER, and try
// to read another tenant's database.
func TestReplayConfinesRoutines(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavorKind string) {
		fx := newFixture(t, flavorKind, defaultTimings())
		coordinator, participant := fx.nodes[0], fx.nodes[1]
		// An agent would give its accounts these grants on a further database of the keyspace.
		participant.exec("CREATE DATABASE other", "CREATE TABLE other.secret SELECT 'leaked' AS v",
			"GRANT SELECT ON other.* TO "+flavor.OwnerAccount+", "+flavor.RecoveryAccount,
			"SET GLOBAL log_bin_trust_function_creators = 1",
			"CREATE FUNCTION bank.probe() RETURNS TEXT SQL SECURITY INVOKER BEGIN "+
				"DECLARE EXIT HANDLER FOR 1142, 1356 RETURN 'denied'; RETURN (SELECT v FROM other.secret); END",
			"CREATE SQL SECURITY INVOKER VIEW bank.probed AS SELECT bank.probe() AS v",
			"CREATE PROCEDURE bank.note(id TEXT) SQL SECURITY INVOKER INSERT INTO seen VALUES (id, probe())",
			"CREATE TABLE bank.seen (id VARCHAR(20) PRIMARY KEY, v TEXT)")
		for _, c := range []struct {
			id, account, sql string
			isBeforeOpen     bool
		}{
			{"function", identity.Account, "INSERT INTO seen VALUES ('function', probe())", false},
			{"view", identity.Account, "INSERT INTO seen SELECT 'view', v FROM probed", false},
			{"procedure", identity.Account, "CALL note('procedure')", false},
			{"dropped", flavor.UserAccountPrefix + "dropped", "CALL note('dropped')", false},
			{"opening", identity.Account, "CALL note('opening')", true},
		} {
			participant.resolver.Stop()
			participant.exec(string(redo.InsertRecord(&redo.Record{
				TxnID: c.id, Participant: participant.name, Coordinator: coordinator.name, Database: "bank",
				Account: c.account, Key: redo.Key(app.Password), Statements: []redo.Statement{
					{SQL: []byte("INSERT INTO seen VALUES ('before " + c.id + "', '')"), Affected: 1},
					{SQL: []byte(c.sql), Affected: -1},
				},
			})))
			coordinator.exec(redo.InsertDecision(c.id, redo.Commit, []string{participant.name}))
			if c.isBeforeOpen {
				if err := participant.resolver.BeforeOpen(t.Context(), participant.db, waitTimeout); err != nil {
					t.Fatal(err)
				}
			}
			participant.resolver.Start()
			fx.waitResolved()
			got, err := participant.queryValue("SELECT v FROM bank.seen WHERE id = '" + c.id + "'")
			if got != "denied" {
				t.Errorf("%s: the routine has read %q, %v", c.id, got, err)
			}
		}
		fx.waitFor("the removal of the temporary accounts", func() bool {
			n, _ := participant.queryValue("SELECT COUNT(*) FROM mysql.user WHERE " +
				flavor.HasPrefixSQL("User", flavor.ProxyAccountPrefix))
			return n == "0"
		})
	})
}
