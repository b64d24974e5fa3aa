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
	// want is the cost of code, and wantPlain that of plain.
	want, wantPlain tally.Counts
}

// codeCosts returns operations that can be repeated in their order. The IDs 1 and 4 are on
// different shards.
func codeCosts() []codeCost {
	one := func(sql string) []string { return []string{sql} }
	txn := func(statements ...string) []string { return append(append(one("BEGIN"), statements...), "COMMIT") }
	across := func(statements int) tally.Counts { return tally.Counts{Statements: statements, Commits: 3, Servers: 2} }
	read, write := tally.Counts{Statements: 1, Servers: 1}, tally.Counts{Statements: 1, Commits: 1, Servers: 1}
	const log = "INSERT INTO trail (owner, v) VALUES (4, 1)"
	const insert, update, remove = " VALUES (1, 4, 1)", " SET v = v + 1 WHERE id = 1", " WHERE id = 1"
	return []codeCost{
		{"local insert", one("INSERT INTO near" + insert), one("INSERT INTO bare" + insert), write, write},
		{"local update", one("UPDATE near" + update), one("UPDATE bare" + update), write, write},
		{"local function", one("SELECT value_of(1)"), one("SELECT v FROM bare WHERE id = 1"), read, read},
		{"local procedure", one("CALL bump(1)"), one("UPDATE bare" + update), write, write},
		{"local delete", one("DELETE FROM near" + remove), one("DELETE FROM bare" + remove), write, write},

		{"insert", one("INSERT INTO far" + insert), txn("INSERT INTO bare"+insert, log), across(9), across(9)},
		{"update", one("UPDATE far" + update), txn("UPDATE bare"+update, log), across(9), across(9)},
		{"delete", one("DELETE FROM far" + remove), txn("DELETE FROM bare"+remove, log), across(9), across(9)},

		{"insert in a transaction", txn("INSERT INTO listed" + insert), txn("INSERT INTO bare"+insert, log),
			across(9), across(9)},
		{"update, key only", one("UPDATE listed" + update), txn("UPDATE bare"+update, log), across(9), across(9)},
		{"delete, key only", one("DELETE FROM listed" + remove), txn("DELETE FROM bare"+remove, log),
			across(9), across(9)},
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
				meter.Count(t, func() { expectAll(t, c, op.code...) }).Expect(t, op.want)
				meter.Count(t, func() { expectAll(t, c, op.plain...) }).Expect(t, op.wantPlain)
			})
		}
	})
}
