package placement

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const vitess = `{"sharded": true,
	"vindexes": {"x": {"type": "xxhash"}, "n": {"type": "numeric"},
		"m": {"type": "lookup_unique", "owner": "u", "params": {"table": "main.m", "from": "mail", "to": "k"}}},
	"tables": {
		"a": {"column_vindexes": [{"column": "id", "name": "x"}]},
		"b": {"column_vindexes": [{"column": "id", "name": "x"}]},
		"num": {"column_vindexes": [{"column": "id", "name": "n"}]},
		"free": {"column_vindexes": [{"column": "id", "name": "x"}], "shard_local": ["foreign_keys"]},
		"u": {"column_vindexes": [{"column": "id", "name": "x"}, {"column": "mail", "name": "m"}],
			"auto_increment": {"column": "id", "sequence": "main.seq"}}}}`

var tableScripts = []script{
	{"create", "", `
		CREATE TABLE plain (id INT PRIMARY KEY) => !stores && ![
		CREATE TABLE a (id INT) ENGINE=InnoDB, SHARD BY (ID) => sql: CREATE TABLE a (id INT) ENGINE=InnoDB; && [shop.a hash(id)]
		CREATE TABLE r (id INT) /*!999999 SHARD BY REFERENCE */ => sql: CREATE TABLE r (id INT); && [shop.r reference]
		CREATE TABLE n (id INT) SHARD BY NONE, COMMENT 'x' => sql: CREATE TABLE n (id INT) COMMENT 'x'; && !stores
		CREATE TABLE IF NOT EXISTS plain (id INT) SHARD BY (id) => !stores && !SHARD
		CREATE TABLE l LIKE a => [shop.l hash(id)]
		CREATE TABLE l2 LIKE a SHARD BY NONE => sql: CREATE TABLE l2 LIKE a; && !l2]
		CREATE TABLE s SHARD BY (k) AS SELECT id AS k FROM a => [shop.s hash(k)] && sql: CREATE TABLE s AS SELECT
		CREATE TABLE s2 SHARD BY (k) SELECT id + 1 AS k FROM a => [shop.s2 xxhash(k)]
		CREATE TABLE s3 SELECT * FROM a => !stores
		CREATE OR REPLACE TABLE a (id INT) => [shop.a hash(id)]
		CREATE OR REPLACE TABLE a (id INT) SHARD BY NONE => ![shop.a
		CREATE TEMPORARY TABLE tmp (id INT) SHARD BY (id) => error PLR1806
		CREATE TABLE x (id INT) SHARD BY (nope) => error 1072
		CREATE TABLE x (id INT) SHARD BY (id, id) => error 1060
		CREATE TABLE x (id DOUBLE) SHARD BY (id) => error PLR1805
		CREATE TABLE x (id JSON) SHARD BY (id) USING xxhash => error PLR1805
		CREATE TABLE x (a INT, id INT AS (a) STORED) SHARD BY (id) => error PLR1805
		CREATE TABLE x (id INT) SHARD BY (id) USING lookup => error PLR1805
		CREATE TABLE x (a INT, b INT, c INT) SHARD BY (a, b, c) USING (hash, hash) => error PLR1805`},
	{"auto", "", `
		USE auto
		CREATE TABLE a (id INT PRIMARY KEY) => [auto.a hash(id)]
		CREATE TABLE b (a INT, b INT, PRIMARY KEY (a, b)) => [auto.b multicol_xxhash(a,b)]
		CREATE TABLE c (a INT, at TIMESTAMP, PRIMARY KEY (a, at)) => [auto.c hash(a)]
		CREATE TABLE keyless (a INT) => !stores
		CREATE TABLE my (a INT PRIMARY KEY) ENGINE=MyISAM => !stores
		CREATE TABLE n (a INT PRIMARY KEY) SHARD BY NONE => !stores
		CREATE TABLE n2 LIKE n => !stores`},
	{"drop and rename", "", `
		CREATE TABLE a (id INT, v INT) SHARD BY (id)
		CREATE TABLE b (id INT) SHARD BY REFERENCE
		CREATE TABLE c (id INT)
		RENAME TABLE a TO tmp, b TO a, tmp TO b => [shop.a reference] [shop.b hash(id)] && !tmp]
		RENAME TABLE b TO old, c TO b => [shop.old hash(id)] && ![shop.b
		RENAME TABLE old TO a => !stores
		ALTER TABLE old CHANGE id v INT, RENAME COLUMN v TO id, RENAME TO d => [shop.d hash(v)]
		ALTER TABLE d DROP v => error PLR1806 && SHARD BY NONE
		DROP TABLE d, nope => error 1051
		DROP TABLE IF EXISTS d, nope, a => ![
		CREATE TABLE d (v INT) => [shop.d hash(v)]`},
	{"entries from a file", vitess, `
		DROP TABLE IF EXISTS a => !stores
		CREATE TABLE a (id INT) => !stores && [shop.a xxhash(id)]
		DROP TABLE IF EXISTS a => !stores
		CREATE TABLE a (id INT) /*!999999 SHARD BY (id) */ => !stores
		RENAME TABLE a TO b => !stores
		RENAME TABLE b TO a => !stores
		CREATE TABLE new (id BIGINT) SHARD BY (id) => [shop.new xxhash(id)]
		DROP TABLE a => ![shop.a
		CREATE TABLE b (other INT) => PLR1808 && ![shop.b
		CREATE TABLE free (id INT, p INT, FOREIGN KEY (p) REFERENCES new (id)) => !stores && FOREIGN KEY
		DROP TABLE free => [shop.free xxhash(id)]
		CREATE TABLE num (id INT PRIMARY KEY)
		CREATE TABLE c (p INT, FOREIGN KEY (p) REFERENCES num (id)) SHARD BY (p) => [shop.c numeric(p)] && FOREIGN KEY
		RENAME TABLE b TO u => error PLR1806
		CREATE TABLE u (id INT, mail INT) SHARD BY (mail) => error PLR1806
		CREATE TABLE u (id INT, mail INT) SHARD BY (id) => !stores
		CREATE TABLE main.m (mail INT, k BINARY(8))
		CREATE TABLE main.seq (id INT)
		ALTER TABLE u RENAME COLUMN id TO k, CHANGE mail email INT, RENAME v => [shop.v xxhash(k) lookup_unique(email) in main.m [mail] owned=true k from main.seq]
		ALTER TABLE main.m RENAME COLUMN mail TO email, RENAME main.m2 => in main.m2 [email]
		RENAME TABLE main.seq TO main.seq2 => k from main.seq2
		CREATE TABLE copy LIKE v => [shop.copy xxhash(k)]
		ALTER TABLE v SHARD BY NONE => error PLR1807 && vindex m
		CREATE TABLE main.big (id INT) SHARD BY (id) => spreads main && [main.m2] [main.seq2]
		DROP TABLE v => [shop.v`},
	{"databases", "", `
		CREATE DATABASE d CHARSET latin1 /*!999999 KEYSPACE k SHARDING AUTO */ => sql: CREATE DATABASE d CHARSET latin1;
		ALTER DATABASE SHARDING = AUTO => sql:;
		ALTER DATABASE one SHARDING AUTO COLLATE x => sql: ALTER DATABASE one COLLATE x;
		USE one
		CREATE TABLE p (id INT PRIMARY KEY)
		CREATE TABLE near.c (p INT, FOREIGN KEY (p) REFERENCES one.p (id)) => FOREIGN KEY && !stores
		CREATE TABLE far.c (p INT, FOREIGN KEY (p) REFERENCES one.p (id)) => [far.c c_ibfk_1(p)>one.p(id)] && !spreads
		CREATE PROCEDURE near.clean() DELETE FROM one.p => error PLR1660 && c_ibfk_1 of table far.c
		RENAME TABLE p TO far.p => error PLR1806 && pelorus database move far --beside one
		RENAME TABLE p TO main.p => error PLR1806 && move-tables
		RENAME TABLE p TO near.q => [far.c c_ibfk_1(p)>near.q(id)]
		DROP DATABASE near => error 3730
		CREATE TABLE l LIKE near.q => sql: CREATE TABLE l LIKE near.q;
		CREATE TABLE far.l LIKE l => sql: CREATE TABLE far.l ( id int, KEY k (id), CHECK (id > 0)) ENGINE=InnoDB; && !CONSTRAINT
		CREATE TABLE shop.s (id INT) SHARD BY (id)
		RENAME TABLE shop.s TO far.s => spreads far && [far.s hash(id)] && ![shop.s
		ALTER TABLE l SHARD BY (id) => spreads one && moves unsharded to sharded
		checks off
		CREATE TABLE x (p INT, FOREIGN KEY (p) REFERENCES later.p (id)) => [one.x x_ibfk_1(p)>later.p(id)]`},
	{"code that asks for its user", "", `
		USE far
		CREATE TABLE t (id INT, user TEXT)
		CREATE DEFINER = CURRENT_USER PROCEDURE plain() SELECT user, 'USER()' FROM t => !spreads
		CREATE TRIGGER signs BEFORE INSERT ON t FOR EACH ROW SET NEW.user = USER() => spreads far && pelorus_gateway
		CREATE FUNCTION main.me() RETURNS TEXT RETURN CURRENT_USER => spreads main`},
	{"code that asks for its connection or role", "", `
		CREATE FUNCTION far.id() RETURNS INT RETURN CONNECTION_ID() => spreads far
		CREATE FUNCTION main.r() RETURNS TEXT RETURN CURRENT_ROLE() => spreads main`},
	{"an event that asks for its definer", "", `
		CREATE EVENT far.e ON SCHEDULE EVERY 1 DAY DO SET @a = CURRENT_USER() => spreads far`},
	{"rows", "", `
		CREATE TABLE a (id INT, v INT, w VARCHAR(9), UNIQUE (id, v, w)) SHARD BY (id)
		CREATE TABLE u (id INT)
		ALTER TABLE a ADD x INT NOT NULL, ADD KEY (v), ALTER v SET DEFAULT 1, COMMENT 'x' => rows: none
		ALTER TABLE a MODIFY v INT DEFAULT 2, CHANGE w w2 VARCHAR(20) => rows: none
		ALTER TABLE a MODIFY v BIGINT => rows: all
		ALTER TABLE a ADD KEY (x), ALGORITHM = COPY => rows: all
		CREATE TABLE g (id INT, part INT AS (10 DIV id) VIRTUAL) SHARD BY (id)
		CREATE INDEX i ON g (id) => rows: none
		CREATE INDEX j ON g (part) => rows: all
		ALTER TABLE g ADD n INT => rows: all
		ALTER TABLE a MODIFY v INT => rows: all
		ALTER TABLE a MODIFY v INT NOT NULL => rows: all
		ALTER TABLE a ADD d DATE NOT NULL => rows: all
		ALTER TABLE a DROP w2 => rows: all
		CREATE UNIQUE INDEX i ON u (id) => rows: one`},
	{"moves", "", `
		CREATE TABLE member (id INT PRIMARY KEY)
		CREATE TABLE doc (id INT PRIMARY KEY, m INT, CONSTRAINT k FOREIGN KEY (m) REFERENCES member (id))
		ALTER TABLE doc SHARD BY NONE, ADD v INT => sql: ALTER TABLE doc ADD v INT; && !moves
		ALTER TABLE doc ADD w INT SHARD BY (m) => error PLR1806
		ALTER TABLE doc SHARD BY (m) => sql: ALTER TABLE doc; then: ALTER TABLE shop.doc DROP FOREIGN KEY k; && !validate
		ALTER TABLE member SHARD BY (id) => then: ALTER TABLE shop.doc ADD CONSTRAINT k FOREIGN KEY (m) REFERENCES member (id); && [shop.doc hash(m)]
		ALTER TABLE doc ADD w INT SHARD BY (m), ADD x INT => sql: ALTER TABLE doc ADD w INT, ADD x INT; && !moves
		ALTER TABLE member SHARD BY REFERENCE => moves sharded to reference && !then
		ALTER TABLE member SHARD BY NONE => DROP FOREIGN KEY k && ![shop.member
		ALTER TABLE doc SHARD BY NONE => ADD CONSTRAINT k && ![
		CREATE TABLE log (m INT) ENGINE=MyISAM
		CREATE TRIGGER g AFTER UPDATE ON doc FOR EACH ROW INSERT INTO log VALUES (NEW.m)
		CREATE PROCEDURE p() DELETE FROM member
		ALTER TABLE log SHARD BY (m) => error PLR1807 && MyISAM && !trigger shop.g
		ALTER TABLE doc SHARD BY (id) => inert [doc] && DROP FOREIGN KEY k`},
	{"triggers that gateways take over", "", `
		CREATE TABLE a (id INT PRIMARY KEY, n INT)
		CREATE TABLE b (id INT PRIMARY KEY, n INT)
		CREATE TABLE c (id INT PRIMARY KEY, n INT)
		CREATE TABLE d (id INT PRIMARY KEY, n INT)
		CREATE TRIGGER ga AFTER INSERT ON a FOR EACH ROW INSERT INTO b VALUES (NEW.id, 0) => !WHILE
		CREATE TRIGGER gb AFTER INSERT ON b FOR EACH ROW INSERT INTO c VALUES (NEW.id, 0) => !WHILE
		CREATE TRIGGER gd BEFORE INSERT ON d FOR EACH ROW SET NEW.n = 1 => !WHILE
		CREATE TRIGGER own BEFORE INSERT ON d FOR EACH ROW pelorus_gateway: WHILE FALSE DO DO 1; END WHILE => error PLR1806 && reserved
		ALTER TABLE c SHARD BY (id) => inert [a b] && moves
		CREATE TRIGGER ga2 BEFORE INSERT ON a FOR EACH ROW SET NEW.n = 1; => ROW pelorus_gateway: WHILE && fire'; SET NEW.n = 1; END WHILE; && !inert
		/*!50003 CREATE*/ /*!50003 TRIGGER gd2 AFTER INSERT ON d FOR EACH ROW FOLLOWS gd DELETE FROM c */ => FOLLOWS gd pelorus_gateway: WHILE && fire'; DELETE FROM c; END WHILE */ && inert [d]
		CREATE TRIGGER IF NOT EXISTS gd2 AFTER INSERT ON d FOR EACH ROW DO 1 => !inert
		ALTER TABLE d DROP PRIMARY KEY
		CREATE TRIGGER gd3 AFTER DELETE ON d FOR EACH ROW DO 1 => pelorus_gateway: WHILE
		CREATE TABLE e (id INT PRIMARY KEY)
		CREATE TRIGGER ge AFTER INSERT ON e FOR EACH ROW DELETE FROM later => !WHILE
		CREATE TABLE later (id INT PRIMARY KEY) SHARD BY (id) => inert [e]
		CREATE TABLE f (id INT PRIMARY KEY)
		CREATE PROCEDURE p() DO 1
		CREATE TRIGGER gf AFTER INSERT ON f FOR EACH ROW CALL p() => !WHILE
		DROP PROCEDURE p
		CREATE PROCEDURE p() DELETE FROM c => inert [f]`},
	{"triggers that return to the servers", "", `
		CREATE TABLE a (id INT PRIMARY KEY, n INT)
		CREATE TABLE b (id INT PRIMARY KEY, n INT)
		CREATE TABLE c (id INT PRIMARY KEY, n INT)
		CREATE TRIGGER ga AFTER INSERT ON a FOR EACH ROW INSERT INTO b VALUES (NEW.id, 0)
		CREATE TRIGGER gb AFTER INSERT ON b FOR EACH ROW INSERT INTO c VALUES (NEW.id, 0)
		ALTER TABLE c SHARD BY (id) => inert [a b] && !returns
		ALTER TABLE b SHARD BY (id) => returns [b]
		ALTER TABLE a SHARD BY (id) => returns [a b]
		ALTER TABLE c SHARD BY (n) => !returns
		ALTER TABLE a SHARD BY NONE, b SHARD BY NONE, c SHARD BY NONE => returns [a b]
		CREATE TABLE p (id INT PRIMARY KEY) SHARD BY (id)
		ALTER TABLE a ADD FOREIGN KEY (n) REFERENCES p (id) ON DELETE CASCADE => returns [a b]
		CREATE TRIGGER gone AFTER DELETE ON a FOR EACH ROW DO 1 => returns [b]`},
	// Gateways cannot fire this trigger, which reads a generated column of a table without a key.
	{"tables that a trigger joins", "", `
		CREATE TABLE c (id INT, n INT, twice INT AS (2 * n))
		CREATE TABLE h (c INT, n INT)
		CREATE TRIGGER g AFTER UPDATE ON c FOR EACH ROW INSERT INTO h (c, n) VALUES (NEW.id, NEW.twice)
		ALTER TABLE c SHARD BY (id) => error PLR1807 && trigger shop.g && SHARD BY (x), b SHARD BY (y)
		ALTER TABLE h SHARD BY (c) => error PLR1807 && trigger shop.g && SHARD BY (x), b SHARD BY (y)
		ALTER TABLE c SHARD BY (id), h SHARD BY (n) => error PLR1807 && trigger shop.g && !at once
		ALTER TABLE c SHARD BY (id), c SHARD BY (n) => error && Not unique
		ALTER TABLE c SHARD BY (id), missing SHARD BY (n) => error && missing
		ALTER TABLE c SHARD BY (id), h SHARD BY (c) => [shop.c hash(id)] && [shop.h hash(c)]
		ALTER TABLE c SHARD BY (id), h SHARD BY (c) => sql: ALTER TABLE c; && !moves
		ALTER TABLE c SHARD BY (id), h SHARD BY NONE => error PLR1807
		ALTER TABLE h SHARD BY NONE, c SHARD BY NONE => moves && ![
		DROP TRIGGER g
		ALTER TABLE c SHARD BY (id) => moves
		ALTER TABLE h SHARD BY (c) => moves
		CREATE TRIGGER g AFTER UPDATE ON c FOR EACH ROW INSERT INTO h (c, n) VALUES (NEW.id, OLD.n)`},
}

var keyScripts = []script{
	{"remote keys", "", `
		CREATE TABLE p (id INT PRIMARY KEY, u INT, UNIQUE (u)) SHARD BY (id)
		CREATE TABLE near (p INT, FOREIGN KEY (p) REFERENCES p (id)) SHARD BY (p) => FOREIGN KEY && [shop.near hash(p)]
		CREATE TABLE a (id INT, p INT, FOREIGN KEY (P) REFERENCES p (ID)) => sql: CREATE TABLE a (id INT, p INT, KEY (p)); && [shop.a a_ibfk_1(p)>shop.p(id)] && !validate
		CREATE TABLE b (CONSTRAINT kb FOREIGN KEY (p) REFERENCES p (id), p INT, KEY (p)) => sql: CREATE TABLE b ( p INT, KEY (p));
		CREATE TABLE c (p INT REFERENCES p, q INT) => sql: CREATE TABLE c (p INT, KEY (p), q INT); && c_ibfk_1(p)>shop.p(id)
		CREATE TABLE d (p INT, q INT, FOREIGN KEY (q) REFERENCES p (id), FOREIGN KEY (p) REFERENCES p (id)) SHARD BY (p) => KEY (q), KEY (p), CONSTRAINT d_ibfk_2 FOREIGN KEY (p)
		CREATE TABLE node (id INT PRIMARY KEY, up INT, FOREIGN KEY (up) REFERENCES node (id)) SHARD BY (id) => node_ibfk_1(up)>shop.node(id)
		CREATE TABLE my (p INT, FOREIGN KEY (p) REFERENCES p (id)) ENGINE=MyISAM => KEY (p) && !stores
		ALTER TABLE a ADD CONSTRAINT k2 FOREIGN KEY (id) REFERENCES p (u) => sql: ALTER TABLE a ADD KEY k2 (id); validate k2 && rows: none
		ALTER TABLE b ADD FOREIGN KEY (p) REFERENCES p (u), ADD x INT => sql: ALTER TABLE b ADD x INT; validate b_ibfk_1
		ALTER TABLE c ADD r INT REFERENCES p (id) FIRST => sql: ALTER TABLE c ADD r INT FIRST, ADD KEY (r); && c_ibfk_2(r)
		CREATE UNIQUE INDEX better ON a (id, p) ALGORITHM=INPLACE => sql: ALTER TABLE a DROP INDEX k2, ADD UNIQUE INDEX better (id, p), ALGORITHM=INPLACE;
		ALTER TABLE a ADD KEY p (p, id) => sql: ALTER TABLE a DROP INDEX p, ADD KEY p (p, id);
		ALTER TABLE a DROP FOREIGN KEY K2, DROP INDEX better => sql: ALTER TABLE a DROP INDEX better; && !k2(
		ALTER TABLE p RENAME COLUMN id TO k => a_ibfk_1(p)>shop.p(k) && [shop.p hash(k)]
		RENAME TABLE p TO q, a TO z => [shop.z z_ibfk_1(p)>shop.q(k)]
		ALTER TABLE z DROP CONSTRAINT z_ibfk_1 => sql: ALTER TABLE z; && ![shop.z
		TRUNCATE node
		DROP TABLE node => !node(`},
	{"cascades", "", `
		CREATE TABLE a (id INT PRIMARY KEY)
		CREATE TABLE b (id INT PRIMARY KEY, a INT, CONSTRAINT ba FOREIGN KEY (a) REFERENCES a (id) ON DELETE CASCADE)
		CREATE TABLE c (id INT PRIMARY KEY, b INT, a INT, CONSTRAINT cb FOREIGN KEY (b) REFERENCES b (id) ON DELETE CASCADE, CONSTRAINT ca FOREIGN KEY (a) REFERENCES a (id) ON DELETE SET NULL)
		CREATE TABLE d (c INT, CONSTRAINT dc FOREIGN KEY (c) REFERENCES c (id)) SHARD BY (c) => DROP FOREIGN KEY ba && DROP FOREIGN KEY cb && !FOREIGN KEY ca
		CREATE TRIGGER g AFTER DELETE ON b FOR EACH ROW SET @a = 1 => gateways fire'; SET @a = 1; && !inert
		DROP TRIGGER g
		CREATE TRIGGER g BEFORE UPDATE ON d FOR EACH ROW SET @a = 1
		CREATE TRIGGER h BEFORE UPDATE ON b FOR EACH ROW SET NEW.a = 1 => gateways fire'; SET NEW.a = 1;
		DROP TRIGGER h
		CREATE PROCEDURE p() BEGIN INSERT INTO b VALUES (1, 1); XA END 'x'; END => error PLR1660 && foreign key ba
		CREATE PROCEDURE p() INSERT INTO a VALUES (1)
		DROP TABLE d => ADD CONSTRAINT ba && REFERENCES b (id) ON DELETE CASCADE; && ![
		CREATE PROCEDURE q() BEGIN DELETE FROM c; XA END 'x'; END
		CREATE TABLE d (c INT, CONSTRAINT dc FOREIGN KEY (c) REFERENCES c (id)) SHARD BY (c) => error PLR1660 && procedure shop.q`},
	{"a dump", "", `
		checks off
		CREATE TABLE a (p INT, CONSTRAINT ka FOREIGN KEY (p) REFERENCES p (id)) => FOREIGN KEY && !stores
		CREATE TABLE b (p INT, CONSTRAINT kb FOREIGN KEY (p) REFERENCES p (id)) SHARD BY (p) USING xxhash => kb(p)>shop.p(id)
		CREATE TRIGGER g BEFORE UPDATE ON b FOR EACH ROW BEGIN INSERT INTO b VALUES (NEW.p); GET DIAGNOSTICS CONDITION 1 @a = ROW_NUMBER; END
		CREATE TABLE p (id BIGINT PRIMARY KEY) SHARD BY (id) => error 3780
		CREATE TABLE p (id INT PRIMARY KEY) => error PLR1660 && trigger shop.g
		CREATE TABLE p (id INT PRIMARY KEY) SHARD BY (id) => shop.a DROP FOREIGN KEY ka && shop.b ADD CONSTRAINT kb && [shop.p xxhash(id)]
		TRUNCATE p
		DROP TABLE IF EXISTS p => !then && [shop.a ka(p)>shop.p(id)]
		CREATE TABLE p (id INT PRIMARY KEY) SHARD BY REFERENCE => shop.a ADD CONSTRAINT ka && !kb
		ALTER TABLE a ADD CONSTRAINT k2 FOREIGN KEY (p) REFERENCES b (p) => error 6125`},
}

// keyErrors has the statements that fail after keyErrorTables, with the errors of each flavor.
var keyErrors = [][3]string{
	{"CREATE TABLE x (a INT, FOREIGN KEY (a) REFERENCES nope (id)) SHARD BY (a)", "1824", "1005"},
	{"CREATE TABLE x (a INT, FOREIGN KEY (a) REFERENCES p (nope))", "3734", "1005"},
	{"CREATE TABLE x (a INT, FOREIGN KEY (nope) REFERENCES p (id))", "1072 (42000)", "1072 (42000)"},
	{"CREATE TABLE x (a INT, FOREIGN KEY (a) REFERENCES p (n))", "6125", "1005"},
	{"CREATE TABLE x (a BIGINT, FOREIGN KEY (a) REFERENCES p (id))", "3780", "1005"},
	{"CREATE TABLE x (a INT UNSIGNED, FOREIGN KEY (a) REFERENCES p (id))", "3780", "1005"},
	{"CREATE TABLE x (a CHAR(9) COLLATE utf8mb4_bin, FOREIGN KEY (a) REFERENCES p (s))", "3780", "1005"},
	{"CREATE TABLE x (a INT, b INT, FOREIGN KEY (a, b) REFERENCES p (id))", "1239 (42000)", "1239 (42000)"},
	{"CREATE TABLE x (a INT NOT NULL, FOREIGN KEY (a) REFERENCES p (id) ON DELETE SET NULL)", "1830", "1005"},
	{"CREATE TABLE x (a INT, CONSTRAINT K FOREIGN KEY (a) REFERENCES p (id))", "1826", "1005"},
	{"CREATE TABLE x (a INT, FOREIGN KEY (a) REFERENCES p (id)) PARTITION BY HASH (a)", "1506", "1506"},
	{"DROP TABLE p", "3730", "1451 (23000)"},
	{"TRUNCATE p", "1701 (42000)", "1701 (42000)"},
	{"ALTER TABLE p DROP s", "1829", "1829"},
	{"ALTER TABLE p DROP INDEX s", "1553", "1553"},
	{"ALTER TABLE p MODIFY id BIGINT", "3780", "1833"},
	{"ALTER TABLE c DROP p", "1828", "1553"},
	{"DROP INDEX k ON c", "1553", "1553"},
	{"ALTER TABLE c MODIFY p BIGINT", "3780", "1832"},
	{"ALTER TABLE c MODIFY s VARCHAR(5)", "1832", "1832"},
	{"ALTER TABLE c MODIFY p INT NOT NULL", "1830", "1830"},
	{"ALTER TABLE c CONVERT TO CHARACTER SET ascii", "3780", "1832"},
	{"ALTER TABLE c ENGINE=MyISAM", "3776", "1217 (23000)"},
	{"ALTER TABLE c PARTITION BY HASH (p)", "1506", "1217 (23000)"},
}

const keyErrorTables = `
	CREATE TABLE p (id INT PRIMARY KEY, n INT, s VARCHAR(9), UNIQUE (s)) SHARD BY (id)
	CREATE TABLE c (p INT, s VARCHAR(9), CONSTRAINT k FOREIGN KEY (p) REFERENCES p (id) ON DELETE SET NULL, FOREIGN KEY (s) REFERENCES p (s))
`

func TestTables(t *testing.T) { runScripts(t, catalogtest.MySQL, tableScripts) }

func TestForeignKeys(t *testing.T) {
	runScripts(t, catalogtest.MySQL, keyScripts)
	runScripts(t, "8.0.33", []script{{"MySQL 8.0", "", keyErrorTables + `CREATE TABLE x (p INT REFERENCES p (id)) => !stores
		ALTER TABLE x ADD FOREIGN KEY (p) REFERENCES p (n) => error 1822
		ALTER TABLE p ADD KEY (n)
		ALTER TABLE x ADD FOREIGN KEY ix (p) REFERENCES p (n) => ADD KEY ix (p) && x_ibfk_1(p)`}})
	runScripts(t, catalogtest.MariaDB, []script{{"MariaDB", "", keyErrorTables + `CREATE TABLE x (id INT)
		ALTER TABLE x ADD FOREIGN KEY ix (id) REFERENCES p => ADD KEY ix (id) && ix(id)>shop.p(id)
		ALTER TABLE x ADD FOREIGN KEY IF NOT EXISTS ix (id) REFERENCES p (id) => sql: ALTER TABLE x; && !stores
		CREATE TABLE s (id INT DEFAULT NEXT VALUE FOR q) SHARD BY (id) => error PLR1806 && sequence
		CREATE TABLE auto.s (id INT DEFAULT nextval(q) PRIMARY KEY) => !stores
		ALTER TABLE auto.s SHARD BY REFERENCE => error PLR1807 && sequence
		CREATE OR REPLACE TABLE p (id INT) => error 1451
		DROP TABLE p, x, c => error 1451
		DROP TABLE x, c, p => ![`}})
}

func TestKeyErrors(t *testing.T) {
	for i, version := range []string{catalogtest.MySQL, catalogtest.MariaDB} {
		lines := keyErrorTables
		for _, c := range keyErrors {
			lines += c[0] + " => error " + c[1+i] + "\n"
		}
		lines += `ALTER TABLE c MODIFY s VARCHAR(20) NOT NULL, CHANGE p q INT(11) => k(q)
			checks off
			ALTER TABLE c CONVERT TO CHARACTER SET ascii`
		runScripts(t, version, []script{{version, "", lines}})
	}
}

func (c *cluster) mustRun(t *testing.T, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		if _, err := c.run(sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
}

// TestClause checks the choice of vindexes, and that a dump keeps them in either order of tables.
func TestClause(t *testing.T) {
	cases := []struct{ columns, clause, vindex string }{
		{"k TINYINT UNSIGNED", "(k)", "hash"},
		{"k VARCHAR(9)", "(k)", "uca900_xxhash"},
		{"k VARCHAR(9) COLLATE utf8mb4_unicode_ci", "(k)", "uca400_xxhash"},
		{"k VARCHAR(9) COLLATE utf8mb4_sv_0900_ai_ci", "(k)", "unicode_loose_xxhash"},
		{"k VARCHAR(9) COLLATE utf8mb4_bin", "(k)", "unicode_loose_xxhash"},
		{"k VARCHAR(9) COLLATE utf8mb4_general_ci", "(k)", "general_ci_xxhash"},
		{"k CHAR(9) CHARSET latin1", "(k)", "general_ci_xxhash"},
		{"k BINARY(16)", "(k)", "xxhash"},
		{"k UUID", "(k)", "xxhash"},
		{"k DATETIME(3)", "(k)", "xxhash"},
		{"k INT, s CHAR(2)", "(k, s)", "multicol_xxhash"},
		{"k INT", "(k) USING xxhash", "xxhash"},
		{"k INT", "(k) USING NUMERIC", "numeric"},
		{"k INT, s CHAR(2)", "(k, s) USING multicol", "multicol"},
		{"k INT, s CHAR(2)", "(k, s) USING (numeric, binary)", "multicol_xxhash"},
	}
	name := func(i int) string { return "x" + string(rune('a'+i)) }
	original := newCluster(t, catalogtest.MySQL, "")
	table := func(c *cluster, i int) *vschema.Table { return c.VSchema.Database("shop").Table(name(i)) }
	for i, c := range cases {
		original.mustRun(t, "CREATE TABLE "+name(i)+" ("+c.columns+") SHARD BY "+c.clause)
		if got := table(original, i).Primary().Vindex.Type(); got != c.vindex {
			t.Errorf("%s: got %s, want %s", c.columns, got, c.vindex)
		}
		got := Comment(Clause(original.Catalog, table(original, 0)))
		if isPlain := got == "/*!999999 SHARD BY (`k`) */"; isPlain != (i < 11) {
			t.Errorf("after %s: got %s", c.clause, got)
		}
	}
	loaded := newCluster(t, catalogtest.MySQL, "")
	for i, c := range slices.Backward(cases) {
		clause := Comment(Clause(original.Catalog, table(original, i)))
		loaded.mustRun(t, "CREATE TABLE "+name(i)+" ("+c.columns+") "+clause)
		if !TargetOf(table(loaded, i)).Equal(TargetOf(table(original, i))) {
			t.Errorf("%s became %s, and then %v", c.clause, clause, TargetOf(table(loaded, i)))
		}
	}

	original.mustRun(t, "CREATE TABLE auto.n (id INT PRIMARY KEY) SHARD BY NONE", "CREATE TABLE n (id INT PRIMARY KEY)")
	for database, want := range map[string]string{"auto": "SHARD BY NONE", "shop": ""} {
		if got := Clause(original.Catalog, original.VSchema.Database(database).Resolve("n")); got != want {
			t.Errorf("%s.n: got %q, want %q", database, got, want)
		}
	}
}

func statement(t *testing.T, database, sql string) Statement {
	t.Helper()
	stmt, err := parse.Parse([]byte(sql), parse.Mode{})
	if err != nil {
		t.Fatal(err)
	}
	return Statement{SQL: []byte(sql), Tree: stmt.(*parse.DDLStmt), Database: database}
}

func TestDatabases(t *testing.T) {
	c := newCluster(t, catalogtest.MySQL, vitess)
	for _, tt := range [][3]string{
		{"far", "CREATE TABLE t (a INT, FOREIGN KEY (a) REFERENCES p (id))", ""},
		{"one", "RENAME TABLE a TO b", ""},
		{"far", "DROP DATABASE far", ""},
		{"shop", "CREATE TEMPORARY TABLE t (a INT)", ""},
		{"main", "DROP TABLE m", ""},
		{"main", "RENAME TABLE m TO n", "main"},
		{"far", "CREATE TABLE t (a INT, FOREIGN KEY (a) REFERENCES one.p (id))", "far near one"},
		{"far", "TRUNCATE shop.t", "shop"},
	} {
		if got := strings.Join(Databases(c.VSchema, statement(t, tt[0], tt[1])), " "); got != tt[2] {
			t.Errorf("%s: got %q, want %q", tt[1], got, tt[2])
		}
	}
}

func TestPlanMoveAndRevert(t *testing.T) {
	c := newCluster(t, catalogtest.MySQL, vitess)
	c.mustRun(t, "CREATE TABLE num (id INT PRIMARY KEY)",
		"CREATE TABLE c (p INT, CONSTRAINT k FOREIGN KEY (p) REFERENCES num (id)) SHARD BY (p)")
	original := c.VSchema.Database("shop")
	there, err := PlanMove(c.Schema, "shop", Goal{Table: "num"})
	if err != nil || len(there.Conversions) != 1 || !there.Conversions[0].ToRemote {
		t.Fatalf("got %+v, %v", there, err)
	}
	back, err := PlanMove(there.After, "shop", Goal{"num", TargetOf(there.Moves[0].From)})
	if err != nil || len(back.Conversions) != 1 || back.Documents["shop"] != original.Document().Encode() {
		t.Fatalf("got %+v, %v", back, err)
	}
}

func TestNewKeysOnNewColumns(t *testing.T) {
	const known, unknown = "", "unknown"
	for column, want := range map[string]string{
		"ADD p INT":                    known,
		"ADD p INT NULL DEFAULT NULL":  known,
		"ADD p INT DEFAULT 7 NOT NULL": "`id` = '7'",
		"ADD p INT DEFAULT '7'":        "`id` = '7'",
		"ADD p INT NOT NULL":           "`id` = '0'",
		"ADD p INT DEFAULT (v + 1)":    unknown,
		"ADD w INT, CHANGE v p INT":    unknown,
	} {
		c := newCluster(t, catalogtest.MySQL, `{"sharded": true}`)
		var change *Change
		for _, sql := range []string{
			"CREATE TABLE parent (id INT PRIMARY KEY) SHARD BY (id)", "CREATE TABLE c (id INT, v INT) SHARD BY (id)",
			"ALTER TABLE c " + column + ", ADD CONSTRAINT k FOREIGN KEY (p) REFERENCES parent (id)",
		} {
			var err error
			if change, err = c.run(sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		// The child has a row, and the parent has none.
		got := known
		violated, _ := change.ViolatedKey(func(_, sql string) (map[string][]string, error) {
			if _, condition, isParent := strings.Cut(sql, " WHERE "); isParent {
				got = strings.TrimSuffix(condition, " LIMIT 1")
				return nil, nil
			}
			return map[string][]string{"-80": {"1"}}, nil
		})
		if (violated != nil) != (got != known) {
			t.Errorf("%s: violated is %v after the search %q", column, violated, got)
		}
		if !change.KnowsNewKeys() {
			got = unknown
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", column, got, want)
		}
	}
}

func TestEventOfAnotherDatabase(t *testing.T) {
	c := newCluster(t, catalogtest.MySQL, "")
	c.mustRun(t, "USE one", "CREATE TABLE p (id INT PRIMARY KEY)",
		"CREATE PROCEDURE sweep() DELETE FROM p",
		"CREATE EVENT near.e ON SCHEDULE EVERY 1 DAY DO CALL one.sweep()")
	change, err := Plan(c.Schema, statement(t, "one", "ALTER TABLE p SHARD BY (id)"))
	if err != nil {
		t.Fatal(err)
	}
	needsGateway, err := change.After.GatewaysRunEvent("near", c.Catalog.Database("near").Event("e"))
	if len(change.Obstacles) > 0 || !needsGateway {
		t.Errorf("gateways do not take over the event: %v, obstacles %v", err, change.Obstacles)
	}
}

func TestPlanHome(t *testing.T) {
	c := newCluster(t, catalogtest.MySQL, "")
	c.mustRun(t, "USE one", "CREATE TABLE p (id INT PRIMARY KEY)",
		"CREATE TABLE near.c (p INT, CONSTRAINT k FOREIGN KEY (p) REFERENCES one.p (id))",
		"CREATE TABLE far.c (p INT, CONSTRAINT k FOREIGN KEY (p) REFERENCES one.p (id))",
		"CREATE FUNCTION near.f() RETURNS INT RETURN (SELECT COUNT(*) FROM one.p)")
	change, err := PlanHome(c.Schema, "one", []byte{0x90})
	if err != nil {
		t.Fatal(err)
	}
	got := c.describe(change, nil)
	want := "then: ALTER TABLE far.c ADD CONSTRAINT k FOREIGN KEY (p) REFERENCES one.p (id); " +
		"then: ALTER TABLE near.c DROP FOREIGN KEY k;"
	if !strings.Contains(got, want) {
		t.Errorf("got %s", got)
	}
	if len(change.Obstacles) != 1 || change.Obstacles[0].Object != "function near.f" {
		t.Errorf("got the obstacles %v", change.Obstacles)
	}
}

func TestVSchemaKeepsWhatDDLDid(t *testing.T) {
	c := newCluster(t, catalogtest.MySQL, "")
	c.mustRun(t, "CREATE TABLE p (id INT PRIMARY KEY) SHARD BY (id)")
	check := func(database, text string, want errcode.Code) {
		t.Helper()
		next, _ := c.VSchema.With(map[string]string{database: text})
		hasRows := func(string, string) (map[string][]string, error) {
			return map[string][]string{"-80": {"1"}, "80-": {"1"}}, nil
		}
		if err := c.CheckVSchema(next, hasRows); !errcode.Has(err, want) {
			t.Errorf("%s: got %v, want %v", text, err, want)
		}
	}
	check("shop", `{"sharded": true}`, errcode.PlacementChange)
	check("far", `{"sharded": true}`, errcode.PlacementRefused)
	earlier := c.VSchema.Database("shop").Input().JSON
	c.mustRun(t, "CREATE TABLE c (p INT, FOREIGN KEY (p) REFERENCES p (id))")
	check("shop", earlier, errcode.PlacementRefused)
}

// FuzzPlan checks that the servers' statement parses, and has nothing that only Pelorus knows.
func FuzzPlan(f *testing.F) {
	for _, s := range slices.Concat(tableScripts, keyScripts) {
		var statements []string
		for line := range strings.Lines(s.lines) {
			sql, _, _ := strings.Cut(strings.TrimSpace(line), " => ")
			statements = append(statements, sql)
		}
		f.Add(strings.Join(statements, "\n"))
	}
	f.Fuzz(func(t *testing.T, lines string) {
		c := newCluster(t, catalogtest.MySQL, vitess)
		for sql := range strings.SplitSeq(lines, "\n") {
			change, err := c.run(sql)
			if err != nil || change.SQL == nil || len(change.statement.Tree.Opaque) > 0 {
				continue
			}
			stmt, err := parse.Parse(change.SQL, c.Mode)
			if x, ok := stmt.(*parse.DDLStmt); err != nil || ok && len(x.PlacementSpans) > 0 {
				t.Errorf("%s became %s: %v", sql, change.SQL, err)
			}
		}
	})
}

func TestKeyOfOneShardStaysThere(t *testing.T) {
	const version = "8.4.0"
	shard := func(key string) *catalog.Shard {
		c := newCluster(t, version, `{"sharded": true}`)
		child := "CREATE TABLE c (p INT, KEY (p)" + key + ")"
		for _, sql := range []string{"CREATE TABLE p (id INT PRIMARY KEY)", child} {
			if _, err := c.run(sql); err != nil {
				t.Fatal(err)
			}
		}
		db := c.Catalog.Database("shop")
		tables := map[string]*catalog.Table{"p": db.Table("p"), "c": db.Table("c")}
		return &catalog.Shard{Properties: db.Properties, Tables: tables}
	}
	c := newCluster(t, version, `{"sharded": true}`)
	shop := catalog.Merge("shop", shard(", FOREIGN KEY (p) REFERENCES p (id) ON DELETE CASCADE"), shard(""))
	c.Catalog = catalog.New(0, append(c.Catalog.Databases(), shop)...)
	if change, err := c.run("ALTER TABLE p SHARD BY (id)"); !errcode.Has(err, errcode.SchemaDrift) {
		t.Errorf("got %s", c.describe(change, err))
	}
}
