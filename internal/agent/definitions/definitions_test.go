package definitions

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

type fixture struct {
	*testing.T
	*Service
	flavor *flavor.Flavor
	mode   parse.Mode
}

func (fx fixture) must(err error) {
	fx.Helper()
	if err != nil {
		fx.Fatal(err)
	}
}

func (fx fixture) run(statements ...string) error {
	return fx.db.Session(fx.Context(), func(c *dba.Conn) error {
		return c.Exec(fx.Context(), append([]string{"CREATE DATABASE IF NOT EXISTS db", "USE db"}, statements...)...)
	})
}

// reset gives the database the objects of a file, without this package.
func (fx fixture) reset(file string) {
	fx.Helper()
	list := []string{"SET foreign_key_checks = 0", "DROP DATABASE db", "CREATE DATABASE db", "USE db"}
	for src := []byte(file); len(src) > 0; {
		first, rest, err := parse.Split(src, fx.mode)
		fx.must(err)
		if first.End > first.Start {
			list = append(list, string(first.Text(src)))
		}
		src = src[rest:]
	}
	fx.must(fx.run(list...))
}

func (fx fixture) read(file *string) (*tabletv1.ReadDefinitionsResponse, error) {
	res, err := fx.ReadDefinitions(fx.Context(), connect.NewRequest(&tabletv1.ReadDefinitionsRequest{File: file}))
	if err != nil {
		return nil, err
	}
	return res.Msg, nil
}

func schemaOf(d *tabletv1.Definitions) schemadiff.Schema {
	s := schemadiff.Schema{Database: d.GetDatabase()}
	for _, o := range d.GetObjects() {
		s.Objects = append(s.Objects, schemadiff.Object{
			Kind: o.GetKind(), Name: o.GetName(), Create: string(o.GetCreate()), Collations: o.GetCollations(),
			Source: o.GetSource(),
		})
	}
	return s
}

func (fx fixture) diff(file string) (sql []string, destructive string) {
	fx.Helper()
	res, err := fx.read(&file)
	fx.must(err)
	changes, err := schemadiff.Diff(schemaOf(res.GetCurrent()), schemaOf(res.GetFile()), fx.mode)
	fx.must(err)
	for _, c := range changes {
		sql, destructive = append(sql, c.SQL), destructive+strings.Join(c.Destructive, "; ")
	}
	return sql, destructive
}

// notCompared matches what Diff ignores by design, and what the servers print inconsistently.
var notCompared = regexp.MustCompile(`(?m),$|` + "`" + `(\w+_ibfk_|\w+_chk_|CONSTRAINT_)\d+` + "`" +
	`| CHARACTER SET \w+| COLLATE \w+|_(utf8mb4|latin1|ascii)\b|STARTS '.*?'| AUTO_INCREMENT=\d+`)

var constraintName = regexp.MustCompile("CONSTRAINT `\\w+`")

// shown returns SHOW CREATE for all objects, with the lines of indexes and constraints sorted.
// A constraint may keep any name if the file gives it none. So its name is omitted if wanted, an
// earlier result for that file, has it without one.
func (fx fixture) shown(wanted string) string {
	res, err := fx.read(nil)
	fx.must(err)
	var out []string
	for _, o := range res.GetCurrent().GetObjects() {
		var keys []string
		for line := range strings.SplitSeq(notCompared.ReplaceAllString(string(o.GetCreate()), ""), "\n") {
			if o.GetKind() == schemadiff.Table && strings.HasPrefix(line, "  ") && !strings.HasPrefix(line, "  `") {
				unnamed := constraintName.ReplaceAllString(line, "CONSTRAINT ")
				if strings.Contains(wanted, unnamed+"\n") && !strings.Contains(wanted, line+"\n") {
					line = unnamed
				}
				keys = append(keys, line)
			} else {
				out = append(out, line)
			}
		}
		out = append(append(out, slices.Sorted(slices.Values(keys))...), fmt.Sprint(o.GetCollations()))
	}
	return strings.Join(out, "\n")
}

// roundTrip checks that the statements lead from one file to another, and returns them.
func (fx fixture) roundTrip(from, to string) (sql []string, destructive string) {
	fx.Helper()
	fx.reset(to)
	want := fx.shown("")
	fx.reset(from)
	sql, destructive = fx.diff(to)
	if err := fx.run(sql...); err != nil {
		fx.Errorf("%v\nfrom %s\nto %s\nwith %s", err, from, to, strings.Join(sql, ";\n"))
	} else if again, _ := fx.diff(to); again != nil {
		fx.Errorf("from %s\nto %s\nwith %s\nleaves %s", from, to, strings.Join(sql, ";\n"), again)
	} else if got := fx.shown(want); got != want && sql != nil {
		fx.Errorf("%s\ngives\n%s\ninstead of\n%s", strings.Join(sql, ";\n"), got, want)
	}
	return sql, destructive
}

func TestOnServers(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, s *servers.Server) {
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
		defer db.Close()
		fl, _, err := flavor.Detect(s.Version)
		fx := fixture{
			t, New(db, "shop", resolve, slog.Default()), fl,
			parse.Mode{MariaDB: fl.IsMariaDB(), Version: fl.Version().Number()},
		}
		fx.must(err)
		fx.must(db.Exec(t.Context(), "SET GLOBAL read_only = 0", "SET GLOBAL log_bin_trust_function_creators = 1"))
		for name, test := range map[string]func(fixture){
			"isolation": fixture.isolation, "cases": fixture.cases, "random": fixture.random,
			"engines": fixture.engines, "other databases": fixture.otherDatabases,
		} {
			t.Run(name, func(t *testing.T) { fx.T = t; test(fx) })
		}
	})
}

// cases runs testdata/cases.sql in both directions. The gate runs only the first case.
func (fx fixture) cases() {
	text, err := os.ReadFile("testdata/cases.sql")
	fx.must(err)
	for i, c := range strings.Split(string(text), "\n== ")[1:] {
		header, body, _ := strings.Cut(c, "\n")
		from, to, _ := strings.Cut(body, "\n--\n")
		f := strings.Split(header, " | ")
		if other := map[bool]string{true: "MySQL:", false: "MariaDB:"}[fx.mode.MariaDB]; strings.HasPrefix(c, other) {
			continue
		}
		fx.T.Run(f[0], func(t *testing.T) {
			fx := fx
			fx.T = t
			if i > 0 {
				testenv.Require(t, testenv.Full)
			}
			sql, destructive := fx.roundTrip(from, to)
			if want := strings.Join(f[2:], ""); fmt.Sprint(len(sql)) != f[1] || !strings.Contains(destructive, want) ||
				want == "" && destructive != "" {
				t.Errorf("got %s\nwhich is destructive: %q", strings.Join(sql, ";\n"), destructive)
			}
			fx.roundTrip(to, from)
		})
	}
}

// engines checks that a file which names MyISAM equals the database that it has been applied to.
func (fx fixture) engines() {
	fx.reset("CREATE TABLE t (a INT) ENGINE=InnoDB")
	if sql, _ := fx.diff("CREATE TABLE t (a INT) ENGINE=MyISAM"); sql != nil {
		fx.Errorf("got %s", sql)
	}
}

// otherDatabases compares views that use the objects of other databases.
func (fx fixture) otherDatabases() {
	testenv.Require(fx.T, testenv.Full)
	fx.must(fx.run("CREATE DATABASE crm", "CREATE DATABASE `old-crm`", "CREATE TABLE `old-crm`.t (a INT)",
		"CREATE TABLE crm.t (a INT, s VARCHAR(9) CHARSET latin1, KEY k (a))", "INSERT INTO crm.t VALUES (1, 'x')",
		"CREATE VIEW crm.v AS SELECT a, s, REPEAT(s, 900) AS wide, NULL AS nothing, NOW() AS at FROM crm.t",
		"CREATE TABLE crm.calls (a INT)", "CREATE FUNCTION crm.Counted(x INT) RETURNS VARCHAR(9) CHARSET latin1 "+
			"DETERMINISTIC BEGIN INSERT INTO crm.calls VALUES (x); RETURN '1'; END"))
	const table = "CREATE TABLE t (a INT, s VARCHAR(9) CHARSET utf8mb4); CREATE VIEW v AS "
	queries := []string{
		"SELECT * FROM crm.t", "SELECT crm.t.* FROM crm.t FORCE INDEX (k)", "SELECT * FROM crm.v",
		"SELECT crm.t.a + 1, (crm.t.s), CONCAT(x.s, crm.t.s) FROM crm.t JOIN t x ON x.s = crm.t.s",
		"SELECT crm.a, CONCAT(crm.s, v.s) AS c FROM t AS crm JOIN crm.v USING (a)",
		"SELECT crm.counted(a), CONCAT(crm.Counted(1), s) AS c FROM t",
		"SELECT a, (SELECT MAX(a) FROM `old-crm`.t) FROM crm.t UNION SELECT a, 1 FROM crm.v",
	}
	if fx.mode.MariaDB {
		fx.must(fx.run("CREATE SEQUENCE crm.ids"))
		queries = append(queries, "SELECT NEXTVAL(crm.ids), NEXT VALUE FOR crm.ids AS n")
	}
	from := table + "SELECT 1"
	for _, query := range queries {
		if sql, _ := fx.roundTrip(from, table+query); len(sql) != 1 {
			fx.Errorf("%s: got %q", query, sql)
		}
		from = table + query
	}

	file := "CREATE VIEW v AS SELECT * FROM crm.missing"
	if _, err := fx.read(&file); !strings.Contains(fmt.Sprint(err), "'crm.missing' doesn't exist") {
		fx.Errorf("%s: got %v", file, err)
	}
	// MariaDB runs these functions to find the length of the column.
	fx.reset("")
	fx.must(fx.run("DELETE FROM crm.calls"))
	fx.diff("CREATE VIEW v AS SELECT REPEAT('a', crm.Counted(1)) AS r")
	left, err := fx.db.Query(fx.Context(), "SELECT a FROM crm.calls UNION ALL SELECT 0 FROM "+
		"information_schema.SCHEMATA WHERE SCHEMA_NAME LIKE '%scratch%'")
	fx.must(err)
	if len(left.Rows) > 0 {
		fx.Errorf("the file has called a real function, or left a database: %v", left.Rows)
	}
}

// random compares schemas with random columns, indexes, checks and foreign keys.
func (fx fixture) random() {
	testenv.Require(fx.T, testenv.Full)
	r := testenv.Rand(fx.T)
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	generate := func() (file string) {
		id := pick("INT", "INT", "INT", "BIGINT")
		tables := []string{"a", "b", "c", "d"}
		r.Shuffle(len(tables), func(i, j int) { tables[i], tables[j] = tables[j], tables[i] })
		tables = tables[:2+r.IntN(3)]
		for _, name := range tables {
			items := []string{"id " + id + " NOT NULL", "u " + id + " NOT NULL"}
			keys := []string{"PRIMARY KEY (id)", pick("UNIQUE (u)", "UNIQUE uu (u)")}
			for _, c := range []string{"p", "q", "r"} {
				switch r.IntN(5) {
				case 0, 1:
					items = append(items, c+" "+id+pick("", "", " NOT NULL"))
					keys = append(keys, pick("", "CONSTRAINT "+name+c+" ")+"FOREIGN KEY ("+c+") REFERENCES "+
						pick(tables...)+pick(" (id)", " (id)", " (u)")+pick("", " ON DELETE CASCADE"))
				case 2, 3:
					items = append(items, c+pick(" INT", " VARCHAR(9)", " CHAR(3) CHARSET latin1 DEFAULT 'x'"))
					keys = append(keys, pick("KEY ("+c+")", "KEY k"+c+" ("+c+", id)", "CHECK ("+c+" <> '1')"))
				}
			}
			r.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
			file += "CREATE TABLE " + name + " (" + strings.Join(append(items, keys...), ", ") + ")" +
				pick("", "", " COMMENT 'x'", " CHARSET latin1") + ";\n"
		}
		return file
	}
	for i := 0; i < 40 && !fx.Failed(); i++ {
		fx.roundTrip(generate(), generate())
	}
}

// isolation checks that a file changes nothing, even if it tries to, and that orphans are dropped.
func (fx fixture) isolation() {
	fx.reset("CREATE TABLE t (a INT PRIMARY KEY); CREATE TABLE _plr_1_new (a INT)")
	fx.must(fx.run("CREATE DATABASE other", "CREATE TABLE other.t (a INT)"))
	state := func() (out string) {
		position := map[bool]string{true: "@@gtid_binlog_pos", false: "@@gtid_executed"}[fx.mode.MariaDB]
		for _, query := range []string{
			"SELECT " + position, "SHOW DATABASES", "SELECT User FROM mysql.user", "SHOW TABLES FROM other",
		} {
			r, err := fx.db.Query(fx.Context(), query)
			fx.must(err)
			for i := range r.Rows {
				out += r.Text(i, 0) + " "
			}
		}
		return out + fx.shown("")
	}
	before := state()
	for _, file := range []string{
		"DROP TABLE other.t", "CREATE TABLE other.u (a INT)", "CREATE VIEW v AS SELECT * FROM mysql.user",
		"CREATE TABLE u (a INT); ALTER TABLE u RENAME TO other.u", "CREATE TABLE u (a INT, a INT)",
		"CREATE TABLE u (a INT) DATA DIRECTORY '/tmp'",
		"CREATE TRIGGER other.g BEFORE INSERT ON other.t FOR EACH ROW DO 1",
	} {
		if _, err := fx.read(&file); connect.CodeOf(err) != connect.CodeInvalidArgument {
			fx.Errorf("%s: got %v", file, err)
		}
	}
	if sql, _ := fx.diff(`DROP DATABASE db; USE db; SET sql_log_bin = 1; DROP TABLE IF EXISTS db.t;
		CREATE VIEW v AS SELECT * FROM shop.t; CREATE TABLE db.t (a INT PRIMARY KEY); INSERT INTO t VALUES (1);
		CREATE EVENT e ON SCHEDULE EVERY 1 SECOND DO INSERT INTO t VALUES (2)`); len(sql) != 2 {
		fx.Errorf("got %q, want the view and the event", sql)
	}
	fx.must(fx.db.Session(fx.Context(), func(c *dba.Conn) error {
		return createScratch(fx.Context(), c, fx.flavor, flavor.Account{User: scratchAccount, Password: "x"})
	}))
	fx.must(fx.cleanUp(fx.Context()))
	if after := state(); after != before {
		fx.Errorf("the server changed from\n%s\nto\n%s", before, after)
	}
}

func resolve(_ context.Context, name string) (string, error) { return cmp.Or(name, "db"), nil }
