package copier_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// editCases lists column types with values that might not survive conversion to a string. Some must
// be written with UPDATE, and all must arrive unchanged.
var editCases = []struct {
	definition string
	update     bool
	values     []string
}{
	{"BIGINT", true, []string{"-9223372036854775808", "9223372036854775807", "0", "NULL"}},
	{"BIGINT UNSIGNED", true, []string{"18446744073709551615", "18446744073709551614", "1"}},
	{"INT(7) ZEROFILL", true, []string{"0", "42"}},
	{"DECIMAL(40,20)", true, []string{"0.00000000000000000001", "-12345678901234567890.1", "0"}},
	{"ENUM('3','1','2')", true, []string{"'1'", "'2'", "'3'", "'none'", "NULL"}},
	{"DATE", true, []string{"'0000-00-00'", "'2024-02-31'", "'2024-02-29'"}},
	{"TIME(6)", true, []string{"'-00:00:00.000001'", "'838:59:59'"}},
	{"VARCHAR(20) CHARACTER SET utf8mb4", true, []string{
		"'a'", "'A'", "'a '", "''", "'😀'", `'it''s \\ \0'`, "'_x'", "NULL", "'NULL'",
	}},
	{"CHAR(9) CHARACTER SET latin1", true, []string{"'a'", "'A'", "'b'", "'ä'"}},
	{"VARCHAR(9) CHARACTER SET utf16", false, []string{"'a'", "'語'"}},
	{"YEAR", false, []string{"0", "2000"}},
	{"FLOAT", false, []string{"16777216", "0.1"}},
	{"SET('2','1')", false, []string{"'1'", "'2'", "''"}},
	{"BIT(8)", false, []string{"1", "49"}},
	{"VARBINARY(9)", false, []string{"x'ff00'", "''"}},
}

// ballast makes its transaction large enough to count as a backlog.
const ballast = "UPDATE ballast SET v = REPEAT(LEFT(SHA2(v, 256), 19), 20000)"

// catchUp replicates all source changes and returns the number of UPDATE statements used.
func (b *fixture) catchUp(epoch uint64) (updates int, tables []*move.Table) {
	b.t.Helper()
	to, end := b.dial(b.targets[0]), b.position()
	b.run(to, "SET GLOBAL log_output = 'TABLE', GLOBAL general_log = OFF", "TRUNCATE mysql.general_log",
		"SET GLOBAL general_log = ON")
	_, tables = b.copyWide(epoch, func(p copier.Progress) bool { return p.Position.Contains(end).IsTrue() })
	if _, err := fmt.Sscanf(b.queryString(to,
		"SELECT COUNT(*) FROM mysql.general_log WHERE argument LIKE 'UPDATE `wide`%'"), "[[%d]]",
		&updates); err != nil {
		b.t.Fatal(err)
	}
	return updates, tables
}

// TestEdits checks that a backlog of updates is applied with UPDATEs of the changed columns, with
// the same result as full rows. It covers all types, keys that exceed the precision of a double,
// and targets that differ from the source.
func TestEdits(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			rnd, b, epoch := testenv.Rand(t), newFixture(t, flavor), uint64(1)
			var columns []string
			for i, c := range editCases {
				columns = append(columns, fmt.Sprintf("c%d %s", i, c.definition))
			}
			b.runOnBoth("CREATE DATABASE wide", "USE wide",
				"CREATE TABLE many (id BIGINT UNSIGNED PRIMARY KEY, "+strings.Join(columns, ", ")+")",
				"CREATE TABLE stamped (id INT PRIMARY KEY, a INT, b INT, twice INT AS (a * 2) STORED, at "+
					"TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6), KEY (a), CHECK (a <= b))",
				"CREATE TABLE seat (id INT PRIMARY KEY, u INT UNIQUE, n INT)",
				"CREATE TABLE ballast (id INT PRIMARY KEY, v LONGBLOB)",
				"CREATE TABLE odd (id INT NOT NULL, a INT, b INT, huge BIGINT AS (4611686018427387904 * (a DIV b)) "+
					"STORED, UNIQUE KEY one (id))")
			b.run(b.from, "INSERT INTO ballast VALUES (1, ''), (2, '')",
				"INSERT INTO odd (id, a, b) SELECT id, id, 1000 FROM shop.item WHERE id <= 50")
			b.run(b.from,
				"INSERT INTO many (id) SELECT id FROM shop.item WHERE id <= 120 UNION ALL SELECT "+
					"18446744073709551615 - id FROM shop.item WHERE id <= 600",
				"INSERT INTO stamped (id, a, b, at) SELECT CAST(id AS SIGNED) - 50, 0, 1000, '2001-01-01' FROM "+
					"shop.item WHERE id <= 200", "INSERT INTO seat SELECT id, id, 0 FROM shop.item WHERE id <= 100")
			b.copyWide(epoch, func(p copier.Progress) bool { return p.Done })
			step := func(what string, update bool, statements ...string) {
				t.Helper()
				b.run(b.from, slices.Concat([]string{"BEGIN", ballast}, statements, []string{"COMMIT"})...)
				epoch++
				updates, tables := b.catchUp(epoch)
				b.checkEqual(tables)
				if t.Failed() || (updates > 0) != update {
					t.Fatalf("%s: %d UPDATEs", what, updates)
				}
			}
			set := func(column, shift int) string {
				out := fmt.Sprintf("UPDATE many SET c%d = CASE (id %% 101 + %d) %% %d",
					column, shift, len(editCases[column].values))
				for i, v := range editCases[column].values {
					out += fmt.Sprintf(" WHEN %d THEN %s", i, v)
				}
				return out + " END"
			}
			for i, c := range editCases {
				step(c.definition, c.update, set(i, 0))
			}
			var mixed []string
			for range 100 {
				where := fmt.Sprintf(" WHERE id %% 37 = %d", rnd.IntN(37))
				mixed = append(mixed, []string{
					set(rnd.IntN(2), rnd.IntN(9)) + where, set(rnd.IntN(len(editCases)), rnd.IntN(9)) + where,
					"DELETE FROM many" + where + " AND id < 200 LIMIT 1",
					fmt.Sprintf("REPLACE INTO many (id, c3) VALUES (%d, 7)", rnd.IntN(200)),
					"UPDATE IGNORE many SET id = id + 1" + where + " AND id < 200",
				}[rnd.IntN(5)])
			}
			step("several changes of the same rows", true, append(mixed, "UPDATE stamped SET b = b + 1")...)
			step("timestamp set by ON UPDATE", true, "UPDATE stamped SET a = a + 1")
			step("timestamp explicitly preserved", true, "UPDATE stamped SET a = a + 1, at = at")
			step("unique values shift between rows", false, "UPDATE seat SET u = u + 1 ORDER BY id DESC")
			step("column outside the unique key", true, "UPDATE seat SET n = n + 1")
			step("both", true, "UPDATE seat SET n = n + 1", "UPDATE seat SET u = u + 1 WHERE id > 50 ORDER BY id DESC")
			to := b.dial(b.targets[0])
			b.run(to, "DELETE FROM wide.stamped WHERE id = 7")
			step("a row is missing", true, "UPDATE stamped SET a = a + 1")
			b.run(to, "UPDATE wide.stamped SET b = a WHERE id = 7")
			step("a row would violate its constraint", true, "UPDATE stamped SET a = a + 1")
			b.run(to, "UPDATE wide.odd SET b = 4 WHERE id = 7")
			step("a generated value would not fit", true, "UPDATE odd SET a = a + 1")
			b.run(to, "ALTER TABLE wide.odd ADD UNIQUE KEY more (a)")
			step("the target has another unique key", true, "UPDATE odd SET a = a + 1")

			b.run(to, "ALTER TABLE wide.odd DROP KEY more, RENAME KEY one TO other")
			b.run(b.from, "BEGIN", ballast, "UPDATE odd SET a = a + 1", "COMMIT")
			epoch++
			tried, tables := b.catchUp(epoch)
			b.run(to, "ALTER TABLE wide.odd RENAME KEY other TO one") // the checksum query names the index
			b.checkEqual(tables)
			if tried == 0 {
				t.Error("no UPDATE was attempted while the index had another name on the target")
			}

			b.run(to, "UPDATE wide.stamped SET b = 999 WHERE id = 7")
			b.run(b.from, "UPDATE stamped SET a = a + 1")
			updates, tables := b.catchUp(epoch + 1)
			b.checkEqual(tables)
			if updates > 0 {
				t.Errorf("a stream without backlog used %d UPDATEs, which cannot repair a row", updates)
			}
		})
	}
}

// TestEditsFallBackToFullRows checks that backlog updates can move rows to another target. It also
// checks that a table with a different target name receives full rows, which its triggers rely on.
func TestEditsFallBackToFullRows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	b := newFixture(t, servers.MariaDB)
	definitions := []string{
		"CREATE DATABASE wide", "USE wide", "CREATE TABLE ballast (id INT PRIMARY KEY, v LONGBLOB)",
		"CREATE TABLE moved (id INT PRIMARY KEY, home BIGINT NOT NULL)",
		"CREATE TABLE named (id INT PRIMARY KEY, n INT)",
	}
	b.run(b.from,
		append(definitions, "INSERT INTO ballast VALUES (1, ''), (2, '')",
			"INSERT INTO moved SELECT id, id FROM shop.item WHERE id <= 500",
			"INSERT INTO named SELECT id, 0 FROM moved")...)
	for _, s := range b.targets {
		b.run(b.dial(s), append(definitions, "RENAME TABLE named TO other", move.DropStreamSQL("s"),
			move.CreateStreamSQL("s", 0, b.position().String(), ""),
			"CREATE TRIGGER never BEFORE UPDATE ON other FOR EACH ROW SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'a "+
				"row was updated'")...)
	}
	tables, err := tabledef.Load(t.Context(), b.from, "wide", nil)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := vindex.New("hash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	placement, err := tables[1].Placement(hash, []string{"home"})
	if err != nil {
		t.Fatal(err)
	}
	b.tables = []copier.Table{
		{Table: tables[0]}, {Table: tables[1], Placement: placement}, {Table: tables[2], TargetName: "other"},
	}
	if _, err := b.copy(1, func(p copier.Progress) bool { return p.Done }); !errors.Is(err, errStop) {
		t.Fatal(err)
	}
	b.run(b.from, "BEGIN", ballast, "UPDATE moved SET home = home + 1000", "UPDATE named SET n = id", "COMMIT")
	if _, err := b.copy(2, reached(b.position())); !errors.Is(err, errStop) {
		t.Fatal(err)
	}
	const sums = "SELECT COUNT(*), SUM(n) FROM wide."
	all := b.read(b.from, b.tables[1])
	for i, s := range b.targets {
		to := b.dial(s)
		b.checkKeyRange(to, b.tables[1], b.ranges[i])
		for key, row := range b.read(to, b.tables[1]) {
			if all[key] != row {
				t.Fatalf("target %d: row %s differs from the source or is on both targets", i, key)
			}
			delete(all, key)
		}
		if onSource, onTarget := b.queryString(b.from, sums+"named"),
			b.queryString(to, sums+"other"); onSource != onTarget {
			t.Errorf("target %d has %s, and the source %s", i, onTarget, onSource)
		}
	}
	if len(all) > 0 {
		t.Errorf("%d rows are on no target", len(all))
	}
}
