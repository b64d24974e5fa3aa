package constraint

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func testSchema(tb testing.TB, options string) Schema {
	tb.Helper()
	c, problems := vschema.NewCluster(map[string]vschema.Input{
		"main": {}, "shop": {JSON: `{` + options + `"sharded": true,
		"vindexes": {"h": {"type": "hash"}, "x": {"type": "xxhash"},
			"m": {"type": "lookup_unique", "owner": "mail", "params": {"table": "main.m", "from": "v", "to": "k"}}},
		"tables": {
			"a": {"column_vindexes": [{"column": "id", "name": "h"}]},
			"b": {"column_vindexes": [{"column": "id", "name": "h"}]},
			"num": {"column_vindexes": [{"column": "id", "name": "h"}]},
			"free": {"column_vindexes": [{"column": "id", "name": "h"}],
				"shard_local": ["auto_increment", "foreign_keys"]},
			"x": {"column_vindexes": [{"column": "id", "name": "x"}]},
			"mail": {"column_vindexes": [{"column": "id", "name": "h"}, {"column": "v", "name": "m"}]},
			"pin": {"pinned": "10"}, "ref": {"type": "reference"}, "ref2": {"type": "reference"},
			"dup": {"type": "reference", "source": "main.dup"}}}`},
	}, "", 0)
	if problems != nil {
		tb.Fatal(problems)
	}
	tables := []string{
		"num (id int, v int primary key auto_increment)", "free (id int, v int primary key auto_increment)",
	}
	for name := range strings.FieldsSeq("a b x mail pin ref ref2 dup") {
		tables = append(tables, name+" (id int primary key, v int, w int)")
	}
	return Schema{VSchema: c, Catalog: catalogtest.New(map[string][]string{"shop": tables, "main": tables})}
}

func noRows(string, string) (map[string][]string, error) { return nil, nil }

// ddlCases has one case per line. "&&" separates statements, and "=>" precedes part of the error.
var ddlCases = strings.NewReplacer("$T", "CREATE TRIGGER g BEFORE UPDATE ON", "$E", "FOR EACH ROW",
	"$P", "CREATE PROCEDURE p(k INT, j INT)", "$V", "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO", "$K",
	"ADD FOREIGN KEY",
).Replace(`ALTER TABLE b $K (id) REFERENCES shop.a (id) ON DELETE CASCADE ON UPDATE CASCADE
ALTER TABLE b $K (v, id) REFERENCES a (v, id)
ALTER TABLE b $K (id) REFERENCES a
ALTER TABLE b $K (v, id) REFERENCES a (id, v) => different shards
ALTER TABLE b $K (v) REFERENCES b (id) => different shards
ALTER TABLE b ADD (z INT REFERENCES a (id)) => different shards
ALTER TABLE x $K (id) REFERENCES a (id) => different shards
ALTER TABLE ref $K (id) REFERENCES a (id) => different shards
ALTER TABLE b $K (id) REFERENCES main.a (id) => different shards
ALTER TABLE b $K (id) REFERENCES a (id) ON DELETE SET NULL => sharding key
ALTER TABLE mail $K (id) REFERENCES a (id) ON DELETE CASCADE => vindex m
ALTER TABLE dup $K (v) REFERENCES ref (id) ON DELETE CASCADE => copies
ALTER TABLE pin $K (v) REFERENCES pin (id)
ALTER TABLE free $K (v) REFERENCES a (id)
ALTER TABLE b $K (v) REFERENCES later (id)
ALTER TABLE b $K (id) REFERENCES a (id) && RENAME TABLE x TO old, a TO x => different shards
$T a $E SET NEW.v = NEW.id, @n = 1
$T a $E SET NEW.v = 1, new.ID := 2 => sharding key
CREATE PROCEDURE o(OUT n INT) SET n = 1 && $T a $E CALL o(NEW.id) => sharding key
ALTER TABLE a MODIFY id INT AS (v + 1) STORED && $T a $E SET NEW.v = 1 => sharding key
CREATE TRIGGER g BEFORE INSERT ON num $E SET @a = NEW.v => instead of 0
$T mail $E SET NEW.v = 1 => vindex m
$T a $E SET NEW.v = 1 && CREATE UNIQUE INDEX u ON a (v) => unique key u
$T a $E INSERT INTO b VALUES (OLD.id, 1, 1), (NEW.id, 2, 2) ON DUPLICATE KEY UPDATE v = v + 1
$T a $E INSERT INTO b VALUES (OLD.id, 1, 1), (NEW.v, 2, 2) => table b
$T a $E INSERT INTO b SELECT * FROM mail WHERE id = NEW.id
$T a $E INSERT INTO b SELECT NEW.id, v, w FROM mail => table mail
$T a $E REPLACE x SET id = NEW.id => table x
$T a $E INSERT INTO num (id) VALUES (NEW.id) => ["auto_increment"] on table num
$T a $E INSERT INTO free (id) VALUES (NEW.id)
$T a $E UPDATE b SET id = 5 WHERE id = NEW.id => sharding key
$T a $E UPDATE b SET v = 5 WHERE id = NEW.id OR v = 1 => table b
$T a $E UPDATE mail SET w = 5 WHERE id = NEW.id
$T a $E DELETE FROM mail WHERE id = NEW.id => vindex m
$T a $E UPDATE ref SET v = 1 => copies
$T a $E DELETE FROM pin => table pin
$T a $E DELETE FROM main.a => table a
$T a $E IF EXISTS (SELECT 1 FROM b WHERE v = NEW.id) THEN SET @a = 1; END IF => table b
$T ref $E UPDATE ref2 SET v = NEW.v
$T ref $E SET NEW.v = RAND() => copies
$T a $E SET NEW.v = (SELECT n FROM w) && CREATE VIEW w AS SELECT COUNT(*) n FROM ref
$T a $E SET NEW.v = (SELECT n FROM w) && CREATE VIEW w AS SELECT COUNT(*) n FROM b => table b
CREATE VIEW w AS SELECT 1 n && $P SELECT n FROM w && ALTER VIEW w (n) AS SELECT v FROM shop.b => table b
CREATE VIEW w AS SELECT 1 id && $P SELECT * FROM w WHERE id = k && CREATE OR REPLACE VIEW w AS SELECT * FROM b
$T a $E CALL p(NEW.v, 1) && $P DELETE FROM b WHERE id = k => call of p
$P SELECT * FROM a LEFT JOIN b USING (id), ref WHERE a.id = k LIMIT j
$P SELECT * FROM a LEFT JOIN b ON a.id = k AND b.id = k => table a
$P BEGIN DELETE FROM a WHERE id = k; DELETE FROM b WHERE id = j; END => table b
$P WHILE k > 0 DO DELETE FROM a WHERE id = k; SET k = k - 1; END WHILE => table a
$P BEGIN SELECT 1, 2 INTO j, k; DELETE FROM a WHERE id = k; END => table a
$P BEGIN DECLARE z, k INT; DELETE FROM a WHERE id = k; END => table a
$P BEGIN DECLARE z INT DEFAULT (SELECT MAX(v) FROM a); END => table a
$P BEGIN DECLARE EXIT HANDLER FOR SQLSTATE VALUE '1', 1062 DELETE FROM a; END => table a
$P l: LOOP DELETE FROM a; END LOOP => table a
$P FOR r IN (SELECT * FROM a) DO SET j = r.id; END FOR => table a
$P BEGIN DELETE FROM a WHERE id = k; CALL p(j, j); END => recursive
$P EXECUTE s => EXECUTE
$P TRUNCATE a => TRUNCATE
$P DELETE FROM pin
$P DELETE FROM free => table free
CREATE PROCEDURE p(id INT) DELETE FROM a WHERE id = id => table a
CREATE PROCEDURE p(id INT) DELETE FROM a WHERE a.id = id
CREATE PROCEDURE p(k DOUBLE) DELETE FROM x WHERE id = k => table x
$V DELETE a FROM a JOIN b USING (id) WHERE b.v = 1 => table a
$V DELETE FROM pin => outside the home
$V DELETE FROM a LIMIT 10 => table a
$V INSERT INTO a VALUES (1, 1, 1) => table a
$V UPDATE ref SET v = 1 => copies
ALTER EVENT e DO UPDATE a SET v = (SELECT MAX(v) FROM b) => table a`)

func checkCase(t *testing.T, s Schema, database, line string) {
	t.Helper()
	script, want, refused := strings.Cut(strings.TrimSpace(line), " => ")
	statements := strings.Split(script, "&&")
	err := s.CheckDDL(database, statements, noRows)
	// A routine that gateways can run is accepted. The case then says why no server can.
	if reasons := after(s, database, statements).Interpreted(database); err == nil && reasons != nil {
		if f := reasons[len(reasons)-1]; !f.Deferred {
			err = f.Err()
		}
	}
	if (err != nil) != refused || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got %v, want %q", script, err, want)
	}
}

func after(s Schema, database string, statements []string) Schema {
	d := ddl.NewDraft(s.Catalog.Database(database), s.Mode)
	for _, text := range statements {
		stmt, _ := parse.Parse([]byte(text), s.Mode)
		if x, ok := stmt.(*parse.DDLStmt); ok {
			d.Apply([]byte(text), x)
		}
	}
	s.Catalog = catalog.New(0, append(s.Catalog.Databases(), catalog.Merge(database, &d.Shard))...)
	return s
}

// TestGatewaysRunRoutines checks which routines on sharded tables are refused when they are
// created.
func TestGatewaysRunRoutines(t *testing.T) {
	s := testSchema(t, "")
	for body, construct := range map[string]string{
		"DELETE FROM a": "",
		"BEGIN PREPARE s FROM @text; EXECUTE s; END":           "",
		"BEGIN XA START 'x'; DELETE FROM a; END":               "XA",
		"SELECT id FROM a USING NEWER SYNTAX":                  "NEWER",
		"FOR r IN (SELECT 7 FROM a) DO DELETE FROM b; END FOR": "row variable",
	} {
		err := s.CheckDDL("shop", []string{"CREATE PROCEDURE p() " + body}, noRows)
		_, named, isRefused := strings.Cut(fmt.Sprint(err), "gateways cannot run")
		if (err != nil) != (construct != "") || err != nil && (!isRefused || !strings.Contains(named, construct)) {
			t.Errorf("%s: got %v, want a refusal of %q", body, err, construct)
		}
	}
}

func TestCheckDDL(t *testing.T) {
	strict := testSchema(t, "")
	lax := testSchema(t, `"foreign_key_mode": "unmanaged",`)
	for line := range strings.Lines(ddlCases) {
		checkCase(t, strict, "shop", line)
		if script, _, _ := strings.Cut(line, " => "); strings.Contains(script, "REFERENCES") {
			checkCase(t, lax, "shop", script)
		}
	}
	checkCase(t, strict, "main", "CREATE PROCEDURE p() BEGIN FLUSH STATUS; DELETE FROM a; SELECT * FROM dup; END")
	checkCase(t, strict, "main", "CREATE PROCEDURE p() EXECUTE s => copies")
	checkCase(t, strict, "main", "CREATE PROCEDURE p() DELETE FROM dup => copies")
	checkCase(t, testSchema(t, `"foreign_key_mode": 1,`), "shop",
		"CREATE TABLE t (id INT REFERENCES a (id)) => disallow")
}

func FuzzCheckDDL(f *testing.F) {
	for line := range strings.Lines(ddlCases) {
		script, _, _ := strings.Cut(line, " => ")
		f.Add(script)
	}
	f.Add("ALTER TABLE a CHANGE id k CHAR(3) BINARY, DROP v, RENAME COLUMN w TO id, CONVERT TO CHARSET " +
		"latin1, RENAME z")
	f.Add("DROP TABLE a && CREATE TABLE a LIKE b && CREATE FUNCTION f(n INT) RETURNS INT RETURN f(n)")
	s := testSchema(f, "")
	f.Fuzz(func(_ *testing.T, script string) { _ = s.CheckDDL("shop", strings.Split(script, "&&"), noRows) })
}
