package globalindex

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

const ddlSchema = `$C t (id INT PRIMARY KEY, s INT NOT NULL, a VARCHAR(20) UNIQUE, b VARCHAR(20), d DECIMAL(9,2) UNIQUE,
	e ENUM('x', 'y') UNIQUE, n INT, g INT AS (` + "`n`" + ` + 1) STORED UNIQUE, at DATETIME(3), KEY at (at) $G) &&
	$C u (id BIGINT PRIMARY KEY, s INT NOT NULL)`

// ddlCases has one statement per line. After "=>", a "-" drops an index table, a ">" renames one, a
// "+" creates one, and "-t.*" drops all of t.
const ddlCases = `ALTER TABLE t ADD z INT, DROP b, ADD UNIQUE (z), RENAME INDEX a TO k, ENGINE = innodb, FORCE =>
OPTIMIZE TABLE t =>
CHECKSUM TABLE t, elsewhere.v =>
ALTER TABLE t DROP PARTITION p =>
ALTER TABLE t MODIFY id BIGINT UNSIGNED, MODIFY s BIGINT NOT NULL, MODIFY a VARCHAR(99) =>
ALTER TABLE t MODIFY d DECIMAL(12,3), MODIFY e ENUM('x', 'y', 'z'), MODIFY at DATETIME(6) =>
ALTER TABLE t DROP INDEX a, ADD INDEX k (a) $G =>
ALTER IGNORE TABLE t MODIFY id SMALLINT => -t.PRIMARY
ALTER TABLE t MODIFY id INT AUTO_INCREMENT => -t.PRIMARY
ALTER TABLE t MODIFY a VARCHAR(10), MODIFY d DECIMAL(9,1), MODIFY at DATETIME => -t.a -t.at -t.d
ALTER TABLE t MODIFY a CHAR(20), MODIFY e ENUM('y', 'x') => -t.a -t.e
ALTER TABLE t MODIFY a VARCHAR(20) NOT NULL => -t.a
ALTER TABLE t MODIFY a VARCHAR(20) AS (b) STORED => -t.a
ALTER TABLE t MODIFY n BIGINT => -t.g
ALTER TABLE t MODIFY g INT AS (n + 2) STORED => -t.g
ALTER TABLE t MODIFY s DECIMAL(12,2) NOT NULL => -t.*
ALTER TABLE t CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin => -t.a -t.e
ALTER TABLE t CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_0900_ai_ci =>
ALTER TABLE t DROP a, ADD a VARCHAR(20) DEFAULT 'x' UNIQUE => -t.a
ALTER TABLE t DROP INDEX a, ADD UNIQUE (a(5)) => -t.a
DROP INDEX at ON t => -t.at
ALTER TABLE t RENAME COLUMN a TO z => >t.a
ALTER TABLE t CHANGE a z VARCHAR(30), CHANGE d D DECIMAL(9,2) => >t.a
ALTER TABLE t RENAME COLUMN a TO b, RENAME COLUMN b TO a => -t.a
ALTER TABLE t RENAME COLUMN a TO b, RENAME COLUMN b TO a, ADD UNIQUE k (a) => -t.a
ALTER TABLE t RENAME COLUMN s TO id, RENAME COLUMN id TO s => -t.*
ALTER TABLE t ENGINE = MyISAM => -t.*
ALTER TABLE t IMPORT TABLESPACE => -t.*
ALTER TABLE t SOMETHING NEW => -t.*
ALTER TABLE t EXCHANGE PARTITION p WITH TABLE u => -t.* -u.PRIMARY
RENAME TABLE u TO v => >u.PRIMARY
ALTER TABLE shop.u RENAME v => >u.PRIMARY
RENAME TABLE u TO tmp, tmp TO u =>
RENAME TABLE u TO other => -u.PRIMARY
RENAME TABLE u TO undeclared => -u.PRIMARY
RENAME TABLE u TO elsewhere.v => -u.PRIMARY
RENAME TABLE t TO tmp, u TO t, tmp TO u => -t.* -u.PRIMARY
DROP TABLE u, v => -u.PRIMARY
DROP TEMPORARY TABLE u =>
TRUNCATE u => -u.PRIMARY +u.PRIMARY
CREATE OR REPLACE TABLE u (s INT, a INT UNIQUE) => -u.PRIMARY +u.a
$C IF NOT EXISTS u (s INT, a INT UNIQUE) =>
$C IF NOT EXISTS u (s INT) SOMETHING NEW =>
$C v LIKE u => +v.PRIMARY
$C v (id INT PRIMARY KEY, s INT) SELECT * FROM u => +v.PRIMARY
$C v (PRIMARY KEY (id)) SELECT * FROM u => +v.PRIMARY
$C v (PRIMARY KEY (id)) SELECT s, 'x' AS id FROM u =>
$C IF NOT EXISTS u (UNIQUE (a)) SELECT * FROM t =>
CREATE INDEX k ON t (misspelled) $G =>
$C v (s INT, f FLOAT, KEY k (f) $G) => refused
CREATE INDEX k ON t ((n + 2)) $G => refused
CREATE TRIGGER g AFTER UPDATE ON u $E UPDATE t SET a = 'x' => -t.a
CREATE TRIGGER g AFTER UPDATE ON u $E EXECUTE s => -t.* -u.PRIMARY`

func describeChange(s constraint.Schema, sql string, x *parse.DDLStmt) string {
	change, err := PlanDDL(s, "shop", []byte(sql), x)
	if errcode.Has(err, errcode.GlobalIndexRefused) {
		return "refused"
	} else if err != nil {
		return err.Error()
	}
	var words []string
	for _, table := range slices.Concat(change.Drop, change.Replaced, change.Orphaned) {
		words = append(words, "-"+suffixes([]*catalog.IndexTable{table}))
	}
	for _, r := range change.Renames {
		words = append(words, ">"+suffixes([]*catalog.IndexTable{r.Table}))
	}
	for _, x := range change.Create {
		words = append(words, fmt.Sprintf("+%s.%s", x.Table.Name, x.Names[0]))
	}
	return strings.Replace(strings.Join(words, " "), "-t.PRIMARY -t.a -t.at -t.d -t.e -t.g", "-t.*", 1)
}

func TestPlanDDL(t *testing.T) {
	v := testVSchema(t, optOutOfFKs)
	shard := shardAfter(t, ddlSchema)
	addWanted(v, shard)
	for line := range strings.Lines(expand(ddlCases)) {
		sql, want, _ := strings.Cut(line, "=>")
		if got := describeChange(schemaOf(v, shard), sql, parseDDL(t, sql)); got != strings.TrimSpace(want) {
			t.Errorf("%s: got %q, want %q", sql, got, strings.TrimSpace(want))
		}
	}
}

// TestDDLRevivesNoTable covers index tables that missed writes while nothing wanted them.
func TestDDLRevivesNoTable(t *testing.T) {
	v := testVSchema(t, optOutOfFKs)
	id := indexOn(t, "a INT UNIQUE").Identity
	for sql, script := range map[string]string{
		"ALTER TABLE t ADD UNIQUE (a)": "$C t (s INT, a INT)",
		"RENAME TABLE u TO t":          "$C u (s INT, a INT UNIQUE)",
		"DROP TRIGGER g": "$C t (s INT, a INT UNIQUE) && " +
			"CREATE TRIGGER g BEFORE UPDATE ON t $E SET NEW.a = 1",
	} {
		shard := shardAfter(t, script)
		addTable(shard, "old", catalog.Readable, id)
		if got := describeChange(schemaOf(v, shard), sql, parseDDL(t, sql)); got != "-old" {
			t.Errorf("%s: got %q", sql, got)
		}
	}
}

// TestOutdated covers the index tables that a control node builds while a statement runs.
func TestOutdated(t *testing.T) {
	v := testVSchema(t, "")
	built := shardAfter(t, ddlSchema)
	addWanted(v, built)
	for sql, want := range map[string]string{
		"ALTER TABLE t MODIFY d DECIMAL(9,1)": "t.d",
		"ALTER TABLE t ADD z INT UNIQUE":      "",
		"RENAME TABLE u TO v":                 "u.PRIMARY",
	} {
		change, err := PlanDDL(schemaOf(v, shardAfter(t, ddlSchema)), "shop", []byte(sql), parseDDL(t, sql))
		if err != nil {
			t.Fatal(err)
		}
		if got := suffixes(change.Outdated(catalog.Merge("shop", built))); got != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func TestPlanBypass(t *testing.T) {
	v := testVSchema(t, "")
	shard := shardAfter(t, ddlSchema)
	addWanted(v, shard)
	for sql, want := range map[string]string{
		"UPDATE u SET id = id + 1":                  "u.PRIMARY",
		"INSERT INTO ref SELECT id FROM u":          "",
		"DELETE FROM u":                             "",
		"BEGIN NOT ATOMIC UPDATE u SET id = 1; END": "u.PRIMARY",
	} {
		stmt, _ := parse.Parse([]byte(sql), testMode)
		if got := suffixes(PlanBypass(schemaOf(v, shard), "shop", []byte(sql), stmt).Drop); got != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func FuzzPlanDDL(f *testing.F) {
	for line := range strings.Lines(expand(ddlCases)) {
		sql, _, _ := strings.Cut(line, "=>")
		f.Add(sql, "pelorus:index t/00 %zz/1")
	}
	v := testVSchema(f, optOutOfFKs)
	f.Fuzz(func(t *testing.T, sql, comment string) {
		shard := shardAfter(t, ddlSchema)
		addWanted(v, shard)
		shard.Tables[reserved.IndexTablePrefix+"t.a"].Comment = comment
		stmt, _ := parse.Parse([]byte(sql), testMode)
		if x, ok := stmt.(*parse.DDLStmt); ok {
			describeChange(schemaOf(v, shard), sql, x)
		}
	})
}
