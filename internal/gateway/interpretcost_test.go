package gateway

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/tally"
)

// codeCost compares statements that involve stored code with plain ones.
type codeCost struct {
	name        string
	code, plain []string
	// extra is the number of further statements that the servers log for the code.
	extra int
}

// codeCosts returns operations that can be repeated in their order. The IDs 1 and 4 are on
// different shards.
func codeCosts() []codeCost {
	one := func(sql string) []string { return []string{sql} }
	txn := func(statements ...string) []string { return append(append(one("BEGIN"), statements...), "COMMIT") }
	const log = "INSERT INTO trail (owner, v) VALUES (4, 1)"
	const insert, update, remove = " VALUES (1, 4, 1)", " SET v = v + 1 WHERE id = 1", " WHERE id = 1"
	const assign = " SET owner = 4, v = 9 WHERE id = 1"
	// A server logs the body of its own trigger, which no gateway has sent. A CALL passes
	// LAST_INSERT_ID() to the server and back.
	const body, insertID, selection, savepoints = 1, 2, 1, 2
	return []codeCost{
		{"local insert", one("INSERT INTO near" + insert), one("INSERT INTO bare" + insert), body},
		{"local update", one("UPDATE near" + update), one("UPDATE bare" + update), body},
		{"local function", one("SELECT value_of(1)"), one("SELECT v FROM bare WHERE id = 1"), 0},
		{"local procedure", one("CALL bump(1)"), one("UPDATE bare" + update), insertID},
		{"local delete", one("DELETE FROM near" + remove), one("DELETE FROM bare" + remove), body},

		{"insert", one("INSERT INTO far" + insert), txn("INSERT INTO bare"+insert, log), 0},
		{"update, stored values", one("UPDATE far" + update), txn("UPDATE bare"+update, log), selection},
		{"update, given values", one("UPDATE far" + assign), txn("UPDATE bare"+assign, log), 0},
		{"delete, stored values", one("DELETE FROM far" + remove), txn("DELETE FROM bare"+remove, log), selection},

		{"in a transaction", txn("INSERT INTO listed" + insert), txn("INSERT INTO bare"+insert, log), savepoints},
		{"update, key", one("UPDATE listed" + update), txn("UPDATE bare"+update, log), 0},
		{"delete, key", one("DELETE FROM listed" + remove), txn("DELETE FROM bare"+remove, log), 0},
	}
}

// TestStoredCodeCosts pins the figures in docs/benchmarks.md.
func TestStoredCodeCosts(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "code", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		c := b.dial(t, "code")
		for _, table := range []string{"bare", "near", "far", "listed"} {
			mustExec(t, c, "CREATE TABLE "+table+" (id int PRIMARY KEY, owner int, v int) SHARD BY (id)")
		}
		expectAll(t, c, "CREATE TABLE trail (owner int, v int) SHARD BY (owner)",
			"CREATE FUNCTION value_of(k int) RETURNS int READS SQL DATA RETURN (SELECT v FROM bare WHERE id = k)",
			"CREATE PROCEDURE bump(k int) UPDATE bare SET v = v + 1 WHERE id = k")
		for event, row := range map[string]string{"INSERT": "NEW", "UPDATE": "NEW", "DELETE": "OLD"} {
			for table, values := range map[string]string{
				"near": row + ".id, " + row + ".v", "far": row + ".owner, " + row + ".v", "listed": "4, " + row + ".id",
			} {
				mustExec(t, c, "CREATE TRIGGER "+table+event+" AFTER "+event+" ON "+table+
					" FOR EACH ROW INSERT INTO trail (owner, v) VALUES ("+values+")")
			}
		}
		// The first use loads definitions and the session's settings.
		for _, op := range codeCosts() {
			expectAll(t, c, append(op.code, op.plain...)...)
		}
		meter := tally.New(t, tally.Of(b.servers...)...)
		for _, op := range codeCosts() {
			t.Run(op.name, func(t *testing.T) {
				got := meter.Count(t, func() { expectAll(t, c, op.code...) })
				want := meter.Count(t, func() { expectAll(t, c, op.plain...) }).Counts()
				t.Logf("code: %v; plain: %v", got.Counts(), want)
				want.Statements += op.extra
				got.Expect(t, want)
			})
		}
	})
}
