package gateway

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

var roundedWrites = flag.Int("rounded-writes", 100, "writes for each indexed column in TestRoundedKeys")

// roundedKey is a value that a write compares with an indexed column.
type roundedKey struct{ sqlType, literal string }

// roundedColumns have two stored values each. Their keys equal the first value, or become it when a
// server converts them to the column's type.
var roundedColumns = []struct {
	sqlType string
	values  [2]string
	keys    []roundedKey
}{
	{"INT", [2]string{"2", "3"},
		[]roundedKey{{"INT", "2"}, {"DECIMAL(4,1)", "2.4"}, {"DOUBLE", "2.4e0"}, {"VARCHAR(9)", "'2.4'"}}},
	{"DECIMAL(6,1)", [2]string{"1.1", "3"}, []roundedKey{
		{"DECIMAL(4,1)", "1.1"}, {"DECIMAL(4,2)", "1.14"}, {"DOUBLE", "1.14e0"}, {"VARCHAR(9)", "'1.14'"},
	}},
	{"DOUBLE(6,1)", [2]string{"2.5", "3"}, []roundedKey{{"DOUBLE", "2.5e0"}, {"DECIMAL(4,2)", "2.54"}}},
	{"YEAR", [2]string{"2020", "1999"}, []roundedKey{{"YEAR", "2020"}, {"INT", "2020"}, {"INT", "20"}}},
	{"TIME", [2]string{"'10:00:00'", "'11:00:00'"},
		[]roundedKey{{"TIME", "TIME'10:00:00'"}, {"TIME(1)", "TIME'10:00:00.4'"}, {"CHAR(10)", "'10:00:00.4'"}}},
	{"DATE", [2]string{"'2020-01-01'", "'1999-01-01'"},
		[]roundedKey{{"DATE", "'2020-01-01'"}, {"DATETIME", "'2020-01-01 10:00:00'"}}},
	{"DATETIME", [2]string{"'2020-01-01 10:00:00'", "'1999-01-01'"}, []roundedKey{
		{"DATETIME", "'2020-01-01 10:00:00'"}, {"DATETIME(1)", "TIMESTAMP'2020-01-01 10:00:00.4'"},
		{"VARCHAR(30)", "'2020-01-01 10:00:00.4'"},
	}},
	{"TIMESTAMP NULL", [2]string{"'2020-01-01 10:00:00'", "'1999-01-01'"},
		[]roundedKey{{"DATETIME", "'2020-01-01 10:00:00'"}, {"DATETIME(1)", "'2020-01-01 10:00:00.4'"}}},
	{"BIT(8)", [2]string{"2", "3"}, []roundedKey{{"INT", "2"}, {"DECIMAL(4,1)", "2.4"}}},
	{"ENUM('a','b')", [2]string{"'b'", "'a'"}, []roundedKey{{"VARCHAR(9)", "'b'"}, {"VARCHAR(9)", "'2'"}}},
	{"SET('a','b')", [2]string{"'a,b'", "'a'"}, []roundedKey{{"VARCHAR(9)", "'a,b'"}, {"VARCHAR(9)", "'b,a'"}}},
	{"VARCHAR(2)", [2]string{"'ab'", "'c'"}, []roundedKey{{"VARCHAR(9)", "'ab'"}, {"VARCHAR(9)", "'abc'"}}},
}

// roundedTerms compare the column $c with the key $k.
var roundedTerms = []string{
	"$c = $k", "$c = $k", "$k <=> $c", "$c IN ($k)", "$c BETWEEN $k AND $k", "($c, 1) = ($k, 1)",
	"$c = $k OR $c IS NULL AND id < 0", "$c = $k AND RAND() < 2 OR $c IS NULL AND id < 0",
	"$c = $k AND RAND() < 2 OR $c = $k AND RAND() < 3",
	"NOT ($c <> $k)", "NOT ($c NOT IN ($k))", "NOT ($c NOT BETWEEN $k AND $k)", "NOT ($c <> $k OR id < 0)",
	"$c = (SELECT $k)", "$c = ANY (SELECT $k)", "$c IN (SELECT $k)", "NOT ($c <> ALL (SELECT $k))",
	"$c = COALESCE($k)", "$c = (SELECT $k FROM single)", "$c IN (SELECT $k FROM single)",
	"EXISTS (SELECT 1 FROM single WHERE $c = $k)",
}

// roundedScripts write the rows for the term $w of the table $t. Each pair has what $k stands for
// in it, and the script. ORDER BY and LIMIT make the gateway select the rows first.
var roundedScripts = [][2]string{
	{"$v", "UPDATE $t SET hit = 1 WHERE $w ORDER BY id LIMIT 9"},
	{"$v", "DELETE FROM $t WHERE $w ORDER BY id LIMIT 9"},
	{"@v", "SET @v = $v\nUPDATE $t SET hit = 1 WHERE $w ORDER BY id LIMIT 9"},
	{"$v", "CREATE OR REPLACE VIEW chosen AS SELECT * FROM $t WHERE $w\nUPDATE chosen SET hit = 1 ORDER BY id LIMIT 9"},
	{"$v", "CREATE OR REPLACE VIEW chosen AS SELECT * FROM $t\nUPDATE chosen SET hit = 1 WHERE $w ORDER BY id LIMIT 9"},
	{"x", "DROP PROCEDURE IF EXISTS p\n" +
		"CREATE PROCEDURE p(x $type) UPDATE $t SET hit = 1 WHERE $w ORDER BY id LIMIT 9\nCALL p($v)"},
	{"f()", "DROP FUNCTION IF EXISTS f\n" +
		"CREATE FUNCTION f() RETURNS $type DETERMINISTIC RETURN (SELECT $v FROM single)\n" +
		"UPDATE $t SET hit = 1 WHERE $w ORDER BY id LIMIT 9"},
	{"?", "SET @v = $v\nPREPARE q FROM 'UPDATE $t SET hit = 1 WHERE $w ORDER BY id LIMIT 9'\nEXECUTE q USING $using"},
}

// TestRoundedKeys sends random writes whose condition has a value that an index would round. A
// server's SELECT finds other rows for many of them than its UPDATE, and the gateway uses a SELECT.
func TestRoundedKeys(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "app", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		server := borrowServer(t, flavor)
		mustExec(t, connect(t, server.Addr, ""), "CREATE DATABASE app")
		c := comparer{single: connect(t, server.Addr, "app"), gateway: connect(t, b.addr, "app")}
		c.execOnBoth(t, "CREATE TABLE single (k INT PRIMARY KEY)", "INSERT INTO single VALUES (1)",
			"CREATE TABLE log (k INT) /* SHARD BY (k) */")
		for i, column := range roundedColumns {
			t.Run(column.sqlType, func(t *testing.T) {
				tables := c.createRoundedTables(t, fmt.Sprint("t", i), column.sqlType, column.values)
				random, accepted := testenv.Rand(t), 0
				for range *roundedWrites {
					table := tables[random.IntN(len(tables))]
					statements := roundedWrite(random, table, column.keys[random.IntN(len(column.keys))])
					got, err := lastRows(t, c.gateway, statements)
					want, serverErr := lastRows(t, c.single, statements)
					if err != nil {
						continue
					}
					accepted++
					if got != want || serverErr != nil {
						t.Errorf("%q\nserver:  %s %v\ngateway: %s", statements, want, serverErr, got)
					}
				}
				if accepted < *roundedWrites*3/4 {
					t.Errorf("the gateway accepted only %d of %d writes", accepted, *roundedWrites)
				}
			})
		}
	})
}

func (c comparer) execOnBoth(t *testing.T, statements ...string) {
	for _, sql := range statements {
		mustExec(t, c.single, sql)
		mustExec(t, c.gateway, shardByComment.ReplaceAllString(sql, "$1"))
	}
}

// createRoundedTables creates tables with the indexed column c, and returns their names. The
// gateway fires the triggers of the second.
func (c comparer) createRoundedTables(t *testing.T, prefix, sqlType string, values [2]string) []string {
	// Each shard has the first value, and enough other rows for its optimizer to use the index.
	rows := fmt.Sprintf("(1, %s), (4, %[1]s), (2, %s)", values[0], values[1])
	for id := 10; id < 70; id++ {
		rows += fmt.Sprintf(", (%d, NULL)", id)
	}
	tables := []string{prefix + "_plain", prefix + "_audited"}
	for _, table := range tables {
		columns := " (id INT PRIMARY KEY, hit INT DEFAULT 0, c " + sqlType + ", KEY (c))"
		c.execOnBoth(t, "CREATE TABLE "+table+columns+" /* SHARD BY (id) */",
			"INSERT INTO "+table+" (id, c) VALUES "+rows, "ANALYZE TABLE "+table)
	}
	for _, event := range []string{"UPDATE", "DELETE"} {
		c.execOnBoth(t, "CREATE TRIGGER "+prefix+event+" AFTER "+event+" ON "+tables[1]+
			" FOR EACH ROW INSERT INTO log VALUES (OLD.id + 3)")
	}
	return tables
}

// roundedWrite returns a random script for lastRows, which ends by showing what it has written.
func roundedWrite(random *rand.Rand, table string, key roundedKey) []string {
	script := roundedScripts[random.IntN(len(roundedScripts))]
	term := strings.NewReplacer("$c", "c", "$k", script[0]).Replace(roundedTerms[random.IntN(len(roundedTerms))])
	// With an index, MySQL's writes round a parameter too, if it is a TIME or both limits of
	// BETWEEN. Without one they do not, and neither does the gateway.
	isRoundedByWrite := strings.Contains(term, "BETWEEN") || strings.Contains(key.literal, "'10:00:00.4'")
	if script[0] == "?" && isRoundedByWrite {
		return roundedWrite(random, table, key)
	}
	using := "@v" + strings.Repeat(", @v", max(strings.Count(term, "?")-1, 0))
	text := strings.NewReplacer("$w", term, "$using", using, "$type", key.sqlType, "$t", table).Replace(script[1])
	statements := strings.Split(strings.ReplaceAll(text, "$v", key.literal), "\n")
	// DDL ends the transaction that lastRows has begun.
	write := len(statements) - 1
	return append(statements[:write:write], "BEGIN", statements[write],
		"SELECT id, hit FROM "+table+" WHERE id < 10 ORDER BY id")
}
