package copier_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestUniqueBacklog applies a backlog in parallel in which rows constantly reuse each other's
// unique values, including values that are equal only under the collation. Whenever the copier is
// interrupted, the target must match a past state of the source.
func TestUniqueBacklog(t *testing.T) {
	testenv.Require(t, testenv.Full)
	definitions := []string{
		"id INT PRIMARY KEY, u INT UNIQUE, w VARCHAR(20) UNIQUE, n INT",
		"id INT, u INT, w VARCHAR(20) PRIMARY KEY, n INT",
		"id INT PRIMARY KEY, u INT, w VARCHAR(20), n INT, UNIQUE (u, w(2))",
		"id INT PRIMARY KEY, u INT, w VARCHAR(20), n INT, half INT AS (u DIV 2) STORED, UNIQUE (half)",
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			const values, transactions = 3000, 150
			rnd, b := testenv.Rand(t), newFixture(t, flavor)
			definitions := definitions
			if flavor == servers.MariaDB {
				definitions = append(slices.Clone(definitions),
					"id INT PRIMARY KEY, u INT UNIQUE, w VARCHAR(2000) UNIQUE, n INT")
			}
			letters := []string{"e", "E"}
			word := func() string { return fmt.Sprintf("'%s%d'", letters[rnd.IntN(len(letters))], rnd.IntN(values)) }
			// MariaDB otherwise rejects UPDATE IGNORE with a hashed key.
			b.run(b.from, "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
			b.runOnBoth("CREATE DATABASE wide", "USE wide", "CREATE TABLE step (id INT PRIMARY KEY, n INT)",
				"INSERT INTO step VALUES (1, 0)")
			for i, d := range definitions {
				b.runOnBoth("USE wide", fmt.Sprintf("CREATE TABLE t%d (%s) COLLATE utf8mb4_unicode_ci", i, d))
			}
			_, tables := b.copyWide(1, func(p copier.Progress) bool { return p.Done })
			var sums []string
			for _, table := range tables {
				sums = append(sums, "(SELECT CONCAT(COUNT(*), ' ', SUM(CRC32(CONCAT_WS(',', "+columnsOf(table.Name)+
					")))) FROM wide."+table.Name+")")
			}
			state, sourceStates := "SELECT "+strings.Join(sums, ", "), map[string]bool{}
			for n := range transactions {
				if n == transactions/2 { // from here on, groups contend in the server and roll back
					letters = append(letters, "é", "Ê")
				}
				statements := []string{"BEGIN", "UPDATE step SET n = n + 1"}
				for i := range definitions {
					var rows []string
					for range 10 {
						rows = append(rows, fmt.Sprintf("(%d, %d, %s, 0)", rnd.IntN(values), rnd.IntN(values), word()))
					}
					id := rnd.IntN(values)
					change := []string{"n = n + 1", "u = u + 1", "w = UPPER(w)", "id = id + 7"}[rnd.IntN(4)]
					statements = append(statements, fmt.Sprintf("REPLACE INTO t%d (id, u, w, n) VALUES %s",
						i, strings.Join(rows, ", ")),
						fmt.Sprintf("UPDATE IGNORE t%d SET %s WHERE id BETWEEN %d AND %d", i, change, id, id+60),
						fmt.Sprintf("DELETE FROM t%d WHERE w = %s", i, word()))
				}
				b.run(b.from, append(statements, "COMMIT")...)
				sourceStates[b.queryString(b.from, state)] = true
			}
			to, end := b.dial(b.targets[0]), b.position()
			for epoch, done := uint64(2), false; !done; epoch++ {
				p, _ := b.copyWide(epoch, func(p copier.Progress) bool { return p.Changes > 0 })
				if now := b.queryString(to, state); !sourceStates[now] {
					t.Fatalf("the target has %s, which the source never had", now)
				}
				done = b.queryString(to, "SELECT n FROM wide.step") == fmt.Sprintf("[[%d]]", transactions) ||
					p.Position.Contains(end).IsTrue()
			}
			b.checkEqual(tables)
		})
	}
}

// TestUnknownHashedKey checks that replication continues if the source has a hashed unique key that
// the table description lacks.
func TestUnknownHashedKey(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixture(t, servers.MariaDB)
	b.runOnBoth("CREATE DATABASE wide", "CREATE TABLE wide.a (id INT PRIMARY KEY, u INT)")
	b.copyWide(1, func(p copier.Progress) bool { return p.Done })
	unlogged := b.dial(b.source)
	b.run(unlogged, "SET sql_log_bin = 0", "ALTER TABLE wide.a ADD UNIQUE u (u) USING HASH")
	b.run(b.from, "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ", "INSERT INTO wide.a VALUES (1, 1), (2, 2)",
		"UPDATE wide.a SET u = 3 WHERE id = 1", "DELETE FROM wide.a WHERE id = 2")
	b.run(unlogged, "ALTER TABLE wide.a DROP KEY u")
	_, tables := b.copyWide(2, func(p copier.Progress) bool { return p.Changes == 4 })
	b.checkEqual(tables)
}

func columnsOf(table string) string {
	if table == "step" {
		return "n"
	}
	return "id, u, w, n"
}

// TestUpsertedValues checks that values arrive unchanged in a table with a second unique key, and
// that the target sets no column itself.
func TestUpsertedValues(t *testing.T) {
	testenv.Require(t, testenv.Full)
	type column struct {
		definition string
		values     []string
	}
	types := []column{
		{"SET('', 'a')", []string{"1", "2", "3", "0"}}, {"ENUM('a', 'A')", []string{"2", "1", "'none'"}},
		{"BIT(64)", []string{"18446744073709551615", "1"}}, {"SET(" + members(64) + ")", []string{"'m63,m0'", "'m1'"}},
		{"DOUBLE", []string{"-0e0", "0e0", "1e300"}}, {"TIMESTAMP(6) NULL", []string{"0", "'2001-01-01 00:00:00.5'"}},
		{"DATETIME", []string{"'2023-02-29 01:02:03'", "0"}},
		{"JSON", []string{"JSON_ARRAY(1.10, 1e0)", "JSON_ARRAY(1.1, 1)", "NULL"}},
		{"GEOMETRY", []string{"POINT(1, 2)", "NULL", "POINT(2, 1)"}},
		{"LONGBLOB", []string{"REPEAT(x'ff', 100000)", "''"}},
	}
	for _, c := range editCases {
		types = append(types, column{c.definition, c.values})
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			b, types := newFixture(t, flavor), types
			key := "UNIQUE ((u + 1))"
			if flavor == servers.MariaDB {
				key = "long_text TEXT DEFAULT 'x', UNIQUE (u, long_text)"
				types = append(slices.Clone(types), column{"UUID", []string{"UUID()", "NULL"}},
					column{"INET6", []string{"'::1'", "'2001:db8::1'"}})
			}
			columns, numbers := "id INT AUTO_INCREMENT PRIMARY KEY, u INT, at TIMESTAMP(6) NULL ON UPDATE "+
				"CURRENT_TIMESTAMP(6), twice INT AS (u * 2) STORED, ",
				"SELECT id, c0 + 0, c1 + 0 FROM wide.many ORDER BY id"
			for i, c := range types {
				columns += fmt.Sprintf("c%d %s, ", i, c.definition)
			}
			b.runOnBoth("CREATE DATABASE wide", "USE wide", "CREATE TABLE many ("+columns+key+")")
			b.run(b.from, "INSERT INTO many (id, u) SELECT id - 1, id FROM shop.item WHERE id <= 20")
			b.copyWide(1, func(p copier.Progress) bool { return p.Done })
			for round, also := range []string{"u = u", "at = at", "u = u + 100"} {
				for i, c := range types {
					for k, v := range c.values {
						b.run(b.from, fmt.Sprintf("UPDATE many SET c%d = %s, %s WHERE (id + %d) %% %d = %d",
							i, v, also, round, len(c.values), k))
					}
				}
				b.run(b.from, "SET SESSION binlog_row_image = MINIMAL", "DELETE FROM many ORDER BY id DESC LIMIT 1",
					"SET SESSION binlog_row_image = FULL")
				_, tables := b.copyWide(uint64(round+2), reached(b.position()))
				b.checkEqual(tables)
				if b.queryString(b.from, numbers) != b.queryString(b.dial(b.targets[0]),
					numbers) {
					t.Fatalf("round %d: ENUM or SET values differ numerically", round)
				}
			}
		})
	}
}

func members(n int) string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprintf("'m%d'", i)
	}
	return strings.Join(out, ",")
}
