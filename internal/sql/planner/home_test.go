package planner_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// homeEnv returns a session on the spread database app, whose home is not on the first shard. Only
// fee and member have vschema entries. options go to the top of the vschema.
func homeEnv(t *testing.T, options string) plan.Env {
	t.Helper()
	cluster, errs := vschema.NewCluster(map[string]vschema.Input{"app": {
		Shards: []string{"-80", "80-"}, Home: []byte{0xc0},
		JSON: `{` + options + `"sharded": true, "vindexes": {"h": {"type": "hash"}}, "tables": {
			"fee": {"column_vindexes": [{"column": "member_id", "name": "h"}]}, "member": {"type": "reference"}}}`,
	}}, "", 1)
	if errs != nil {
		t.Fatal(errs)
	}
	s := catalogtest.Shard(catalogtest.MariaDB, "app",
		"fee (member_id bigint, id bigint, amount int, primary key (member_id, id))",
		"member (id bigint primary key)",
		"post (id bigint primary key auto_increment, body text, fulltext (body))",
		"rate (id bigint primary key, factor int)",
		"rated (id, factor) as select post.id, factor from post join rate on rate.id = post.id",
		"fees (member_id, amount) as select member_id, amount from fee",
		"odd (id) as select id from post")
	s.Tables["odd"].View.Definition = "select id from post using newer syntax"
	s.Routines = []*catalog.Routine{
		function("factor", "RETURN (SELECT factor FROM rate WHERE id = p)"),
		function("bump", "BEGIN UPDATE rate SET factor = factor + 1; RETURN 1; END"),
		function("paid", "RETURN (SELECT SUM(amount) FROM fee WHERE member_id = p)"),
		function("waive", "BEGIN UPDATE fee SET amount = amount - 1; RETURN 1; END"),
		function("total", "RETURN (SELECT SUM(amount) FROM fee)"),
		procedure("report", "BEGIN CREATE TEMPORARY TABLE r SELECT * FROM post; SELECT * FROM r, member; END"),
		procedure("statement", "BEGIN CREATE TEMPORARY TABLE r (a INT); "+
			"INSERT INTO r SELECT amount FROM fee WHERE member_id = p; END"),
		procedure("everything", "BEGIN SELECT * FROM rate; SELECT * FROM fee; END"),
	}
	return plan.Env{
		VSchema: cluster, Catalog: catalog.New(1, catalog.Merge("app", s)), Database: "app",
		Mode: parse.Mode{MariaDB: true, Version: 101114},
	}
}

// checkPlans has one statement per line. After " => " follows a regular expression for its plan or
// error. Without one, the home shard must get the client's text.
func checkPlans(t *testing.T, env plan.Env, cases string) {
	t.Helper()
	for line := range strings.Lines(cases) {
		sql, want, hasPattern := strings.Cut(strings.TrimSpace(line), " => ")
		if !hasPattern {
			want = `shard of app with keyspace id c0\n$`
		}
		if got := report(t, "plan", []byte(sql), env); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s\ngot:\n%swant: %s", sql, got, want)
		}
	}
}

func TestUnshardedTablesStayAtHome(t *testing.T) {
	checkPlans(t, homeEnv(t, ""), `select * from post where id = 1
		select id, match (body) against ('tea') from post join member using (id) order by 2
		select * from missing
		select * from odd
		insert into post (body) values ('a') returning id
		insert into rated (factor) values (1)
		update post join rate using (id) set body = factor
		set statement max_statement_time = 1 for delete from post
		explain select * from post
		show create table post
		show index from post
		describe rated
		handler post open
		checksum table post, rate
		analyze table post, rate
		truncate post
		alter table post disable keys
		begin not atomic insert into post () values (); select * from member; end
		select nextval(ids), previous value for ids
		select next value for ids
		select factor(1)
		call report((select max(id) from post))
		show create table fee => any shard
		analyze table post, fee => all shards
		checksum table post, fee => all shards
		alter table post add a int => every shard
		begin not atomic select * from fees; end => Interpret
		begin not atomic delete from member; end => Interpret`)
}

func TestCallsThatNeedTheHome(t *testing.T) {
	const gathered = " => Gather on app with keyspace id c0"
	checkPlans(t, homeEnv(t, ""), `select factor(amount) from fee`+gathered+`
		select factor(amount) from fee where member_id = 1`+gathered+`
		select nextval(ids) from fee`+gathered+`
		insert into fee values (1, nextval(ids), factor(2)) => Insert
		insert into fee select member_id, id + 1, factor(amount) from fee => must lock the rows
		insert into fee values (1, 1, 1) on duplicate key update amount = factor(2) => Interpret
		update fee set amount = factor(id) => Interpret
		update fee set amount = nextval(ids) where member_id = 1 => PLR1001
		select bump() from fee => Interpret
		select factor(amount), paid(member_id) from fee => Interpret`)

	p := planIn(t, homeEnv(t, ""), "insert into fee values (1, nextval(ids), 3)")
	if op, ok := p.Root.(*plan.Insert); !ok || !op.Staged || string(op.Source.Pinned) != "\xc0" {
		t.Errorf("the row is not staged at the home:\n%s", p.Explain())
	}
}

func TestRoutinesOnShardedTables(t *testing.T) {
	checkPlans(t, homeEnv(t, ""), `select paid(4) => by h
		select paid(member_id) from fee => all shards
		select paid(1), paid(4) => Interpret
		select id, paid(id) from member => Interpret
		select total(0) => Interpret
		select total(0) from fee => Interpret
		select distinct amount from fee where waive(id) => Interpret
		call statement(4) => Interpret
		call everything(0) => Interpret`)
}

func TestRowID(t *testing.T) {
	const refused = " => PLR1001: _rowid"
	checkPlans(t, homeEnv(t, ""), `select _rowid from post
		select _rowid from fee => all shards
		select post._rowid, rank() over (order by amount) from fee join post using (id)`+refused+`
		insert into fee values (1, 1, 1) on duplicate key update _RowID = 2`+refused+`
		insert into fee (member_id, _rowid) values (1, 1)`+refused+`
		update post set _rowid = 2`+refused)
}

func TestTemporaryTables(t *testing.T) {
	env := homeEnv(t, "")
	checkPlans(t, env, `create temporary table t (a int)
		create temporary table t like fee
		create temporary table t select * from post join member using (id)
		create temporary table t select * from fee => then INSERT INTO t
		create temporary table t select paid(4) => then INSERT INTO t
		create temporary table fee select * from fee => then INSERT INTO .app.._pelorus_select
		create temporary table t (a int) shard by (a) => PLR1001
		select * from t join fee on fee.id = t.a => Gather on app with keyspace id c0
		insert into t select amount from fee => Insert`)

	env.Temporary = []catalog.Temporary{{Database: "app", Name: "t"}}
	if planIn(t, env, "select * from t, post").NoCache {
		t.Error("a temporary table that hides nothing keeps a plan from being shared")
	}
	env.Temporary = append(env.Temporary, catalog.Temporary{Database: "app", Name: "fee"})
	checkPlans(t, env, `select * from fee where member_id = 1
		insert into fee values (1, 2, 3), (4, 5, 6)
		update fee set member_id = 2
		call statement(4)
		alter table fee add a int
		create index i on fee (amount)
		rename table fee to a, a to b
		truncate fee
		drop table if exists fee, t, missing
		drop table fee, post => Run DROP TABLE post, then DROP TEMPORARY TABLE fee
		rename table t to u, post to v => both temporary and permanent
		rename table fee to u, fee to v => both temporary and permanent
		create table copy like t => PLR1001
		create table copy select * from t => then INSERT INTO copy
		select * from fees join post on post.id = amount => PLR1850`)
	for _, sql := range []string{"select * from fee", "drop table fee"} {
		if p := planIn(t, env, sql); !p.NoCache || p.Temporary != (p.Class == plan.DDL) {
			t.Errorf("%s: NoCache is %t and Temporary %t", sql, p.NoCache, p.Temporary)
		}
	}
	if id := planner.KeyspaceIDOfTable("app", "fee", env); string(id) != "\xc0" {
		t.Errorf("the temporary table has the keyspace ID %x", id)
	}

	env.Temporary[0].Def = env.Catalog.Table("app", "rate")
	env.Temporary = env.Temporary[:1]
	checkPlans(t, env, "update t join fee on fee.id = t.id set factor = amount => Update")
}

func TestKeyspaceIDOfLoad(t *testing.T) {
	env := homeEnv(t, "")
	for clauses, want := range map[string]string{
		"post":                            "\xc0",
		"rated":                           "\xc0",
		"missing":                         "\xc0",
		"post (@a) set body = factor(@a)": "\xc0",
		"post (@a) set body = paid(@a)":   "",
		"post set body = (select max(amount) from fee)": "",
		"fee":    "",
		"fees":   "",
		"member": "",
	} {
		src := []byte("load data local infile 'f' into table " + clauses)
		stmt, err := parse.Parse(src, env.Mode)
		x, isLoad := stmt.(*parse.LoadDataStmt)
		if !isLoad {
			t.Fatalf("%s: %v", src, err)
		}
		if got := planner.KeyspaceIDOfLoad(src, x, env); string(got) != want {
			t.Errorf("%s: got %x, want %x", clauses, got, want)
		}
	}
}

func TestNamesInAnotherCase(t *testing.T) {
	env := homeEnv(t, "")
	checkPlans(t, env, "select * from FEE")

	env.Catalog.Database("app").FoldNames = true
	checkPlans(t, env, `select * from FEE => all shards
		select * from Fee where member_id = 1 => by h
		delete from FEE => all shards
		truncate FEE => every shard
		begin not atomic truncate FEE; end => Interpret
		begin not atomic delete from FEE; end => Interpret
		select * from POST`)
}
