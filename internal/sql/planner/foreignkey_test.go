package planner_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// keyEnv has the remote keys member <- doc <- line, node <- node, and member <- tenant.note. Only
// that of doc and node cascade.
func keyEnv(t *testing.T) plan.Env {
	t.Helper()
	key := func(column, parent, more string) string {
		return fmt.Sprintf(`"foreign_keys": [{"name": "to_%s", "columns": [%q], "parent_table": %[1]q, `+
			`"parent_columns": ["id"]%[3]s}]`, parent, column, more)
	}
	const byID = `"column_vindexes": [{"column": "id", "name": "hash"}]`
	const cascade = `, "on_delete": "CASCADE"`
	shop := `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {"member": {` + byID + `},
		"doc": {` + byID + `, ` + key("up", "member", cascade) + `},
		"line": {` + key("up", "doc", "") + `},
		"node": {` + byID + `, ` + key("up", "node", cascade) + `}}}`
	tenant := `{"tables": {"note": {` + key("up", "member", `, "parent_database": "shop"`) + `}}}`
	shards := []string{"-80", "80-"}
	cluster, problems := vschema.NewCluster(map[string]vschema.Input{
		"shop":   {Keyspace: "shop", Shards: shards, JSON: shop},
		"tenant": {Keyspace: "shop", Shards: shards, JSON: tenant, Home: []byte{0x90}},
	}, "", 1)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	const columns = " (id bigint primary key, up bigint, v int, key (up))"
	notes := catalogtest.Shard(catalogtest.MySQL, "tenant", "note"+columns, "notes (id, up) as select id, up from note")
	notes.Tables["notes"].View.Updatable = true
	tables := catalogtest.Shard(catalogtest.MySQL, "shop", "member"+columns, "doc"+columns, "line"+columns,
		"node"+columns)
	return plan.Env{
		VSchema: cluster, Catalog: catalog.New(1, catalog.Merge("shop", tables), catalog.Merge("tenant", notes)),
		Database: "shop", Mode: parse.Mode{Version: 90700},
	}
}

// keyWork summarizes what the plan of a statement does for remote keys.
func keyWork(t *testing.T, env plan.Env, sql string) string {
	t.Helper()
	stmt, err := parse.Parse([]byte(sql), env.Mode)
	if err != nil {
		t.Fatal(err)
	}
	slots, _ := parse.Slots([]byte(sql), env.Mode)
	p, err := planner.Build([]byte(sql), slots, stmt, env)
	if err != nil {
		return err.Error()
	}
	if p.Fast != nil {
		return "fast"
	}
	planner.Require(p, nil)
	for _, need := range p.Needs {
		if strings.Contains(strings.Join(p.Related, " "), need.Database+"."+need.Table) {
			t.Errorf("%s needs a privilege on %s", sql, need.Table)
		}
	}
	var words []string
	add := func(applies bool, word string) {
		if applies {
			words = append(words, word)
		}
	}
	var work plan.KeyWork
	switch op := p.Root.(type) {
	case *plan.Insert:
		work = op.KeyWork
		add(op.Searches, "searches")
	case *plan.Modify:
		work = op.Targets[0].KeyWork
		add(op.Targets[0].Stepwise, "stepwise")
		add(op.Targets[0].SurveysTogether, "together")
		add(op.Shortfall == plan.SelectAgain, "again")
		add(op.Shortfall == plan.RefuseShortfall, "once")
		add(op.DeletedKey != nil, "unread")
		if op.Unchanged != nil {
			return strings.Join(strings.Fields(string(op.Unchanged.Text.Append(nil, []byte(sql), slots))), " ")
		}
	}
	add(len(work.Parents) > 0, "parents")
	add(len(work.Children) > 0, "children")
	add(work.Survey != nil, "surveyed")
	return strings.Join(append(words, p.Related...), " ")
}

func TestRemoteForeignKeys(t *testing.T) {
	env := keyEnv(t)
	const memberChildren = "children shop.doc shop.line tenant.note"
	for _, c := range [][2]string{
		{"SELECT * FROM doc WHERE id = 1", "fast"},
		{"SELECT * FROM tenant.notes", "fast"},
		{"INSERT INTO member VALUES (1, 2, 3)", "fast"},
		{"INSERT INTO member VALUES (1, 2, 3) ON DUPLICATE KEY UPDATE v = 4", "fast"},
		{"INSERT INTO member VALUES (1, 2, 3) ON DUPLICATE KEY UPDATE id = 4", "searches shop.doc tenant.note"},
		{"REPLACE INTO member VALUES (1, 2, 3)", "searches " + memberChildren},
		{"INSERT INTO doc VALUES (1, 2, 3)", "parents shop.member"},
		{"INSERT INTO doc SELECT * FROM member", "parents"},
		{"INSERT INTO doc VALUES (1, 2, 3) ON DUPLICATE KEY UPDATE up = VALUES(up)", "searches parents shop.member"},
		{"INSERT INTO line VALUES (1, 2, 3)", "parents shop.doc"},
		{"INSERT INTO tenant.note VALUES (1, 2, 3)", "parents shop.member"},
		{"INSERT INTO tenant.notes VALUES (1, 2)", "parents shop.member"},
		{"UPDATE tenant.notes SET up = 2", "parents shop.member"},
		{"UPDATE doc SET v = 1 WHERE id = 1", "fast"},
		{"UPDATE doc SET id = 1, up = up WHERE id = 1", "fast"},
		{"UPDATE doc SET up = 2, v = 3 WHERE id = 1", "UPDATE doc SET up = 2, v = 3 WHERE (id = 1) AND `up` <=> 2"},
		{"UPDATE line SET up = NULL WHERE id = 1", "UPDATE line SET up = NULL WHERE (id = 1) AND `up` <=> NULL"},
		{"UPDATE line SET up = 2 WHERE v = 1", "parents shop.doc"},
		{"UPDATE doc SET up = v WHERE id = 1", "parents shop.member"},
		{"UPDATE member SET id = 2 WHERE id = 1", "stepwise children shop.doc tenant.note"},
		{"DELETE FROM line WHERE id = 1", "fast"},
		{"DELETE FROM member WHERE v = 1", memberChildren},
		{"DELETE FROM member WHERE id = 1", "unread " + memberChildren},
		{"DELETE FROM member WHERE member.id IN (1)", "unread " + memberChildren},
		{"DELETE FROM member WHERE id = 1 AND v = 2", memberChildren},
		{"DELETE FROM member WHERE id = 1 LIMIT 0", memberChildren},
		{"DELETE FROM member PARTITION (p0) WHERE id = 1", memberChildren},
		{"DELETE FROM member", memberChildren},
		{"DELETE FROM node WHERE id = 1", "stepwise together children surveyed"},
		{"DELETE IGNORE FROM node WHERE v = 1", "stepwise children surveyed"},
		{"DELETE FROM node LIMIT 2", "stepwise together again children surveyed"},
		{"DELETE IGNORE FROM node LIMIT 2", "stepwise once children surveyed"},
		{"REPLACE INTO node VALUES (1, 2, 3)", "searches parents children surveyed"},
	} {
		if got := keyWork(t, env, c[0]); got != c[1] {
			t.Errorf("%s:\n got %s\nwant %s", c[0], got, c[1])
		}
	}

	env.Conversion.SkipsForeignKeys = true
	for _, sql := range []string{
		"INSERT INTO doc VALUES (1, 2, 3)", "INSERT INTO line VALUES (1, 2, 3)", "REPLACE INTO member VALUES (1, 2, 3)",
		"UPDATE doc SET up = 2 WHERE id = 1", "DELETE FROM member WHERE id = 1",
		"INSERT INTO tenant.notes VALUES (1, 2)",
	} {
		if got := keyWork(t, env, sql); got != "fast" {
			t.Errorf("%s without foreign_key_checks: got %s, want the fast path", sql, got)
		}
	}
}
