package planner_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
)

// outageEnv is a session on shop. A table of archive has a parent in a database called legacy.
func outageEnv(t *testing.T) plan.Env {
	t.Helper()
	archive := catalogtest.Shard(catalogtest.MySQL, "archive", "history (id bigint primary key, a int)")
	archive.Tables["history"].ForeignKeys = []catalog.ForeignKey{
		{Name: "fk", Columns: []string{"a"}, ParentDatabase: "legacy", ParentTable: "p", ParentColumns: []string{"id"}},
	}
	rules := ruleCatalog(catalogtest.MySQL)
	return plan.Env{
		VSchema: ruleCluster(t), Database: "shop", Mode: parse.Mode{Version: 90700},
		Catalog: catalog.New(1, rules.Database("shop"), rules.Database("main"), catalog.Merge("archive", archive)),
	}
}

func planIn(t *testing.T, env plan.Env, sql string) *plan.Plan {
	t.Helper()
	stmt, err := parse.Parse([]byte(sql), env.Mode)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	slots, _ := parse.Slots([]byte(sql), env.Mode)
	p, err := planner.Build([]byte(sql), slots, stmt, env)
	if err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return p
}

// databasesAsked returns the databases of each route of a query on information_schema.
func databasesAsked(p *plan.Plan) string {
	if p.Fast != nil {
		return p.Fast.Database
	}
	g, isGather := p.Root.(*plan.Gather)
	if !isGather {
		return strings.Join(p.Root.(*plan.Route).Dest.Databases, " ")
	}
	var routes []string
	for _, table := range g.Tables {
		routes = append(routes, strings.Join(table.Input.Dest.Databases, " "))
	}
	slices.Sort(routes)
	return strings.Join(routes, "; ")
}

func TestMetadataQueryAsksOnlyMatchingKeyspaces(t *testing.T) {
	const all = "archive main shop"
	env := outageEnv(t)
	for _, c := range []struct{ from, want string }{
		{"$tables", all},
		{"$triggers WHERE event_object_schema = 'main'", "main"},
		{"$key_column_usage WHERE constraint_schema = 'main'", "main"},
		{"$key_column_usage WHERE referenced_table_schema = 'main'", "main"},
		{"$key_column_usage WHERE referenced_table_schema = 'legacy'", "archive"},
		{"$statistics WHERE 'MAIN ' = index_schema", "main"},
		{"$tables WHERE table_schema IN ('main', 'archive', NULL)", "archive main"},
		{"$tables WHERE table_schema = 'main' OR table_schema LIKE 's%'", "main shop"},
		{"$tables WHERE (table_schema, table_name) IN (('main', 'a'), ('main', 'b'))", "main"},
		{"$tables WHERE LOWER(table_schema) = COALESCE(NULL, (SELECT 'main'))", "main"},
		{"$tables WHERE table_schema NOT IN ('archive', 'mysql')", "main shop"},
		{"$tables WHERE table_schema = 'nowhere'", "shop"},

		// These conditions can match every database.
		{"$tables WHERE table_schema = 'main' OR table_name = 't'", all},
		{"$tables WHERE NOT (table_schema = 'main')", all},
		{"$tables WHERE table_schema IN (0, 'main')", all},
		{"$tables WHERE table_schema IN ('máin')", all},
		{"$tables WHERE table_schema <> 'MAIN'", all},
		{"$tables WHERE table_schema LIKE 'ma!in' ESCAPE '!'", all},
		{"$tables WHERE table_schema = ?", all},

		{"$tables t JOIN $columns c ON c.table_schema = t.table_schema WHERE t.table_schema = 'main'", "main"},
		{"$tables t LEFT JOIN $columns c USING (table_schema, table_name) WHERE table_schema = 'main'", "main"},
		{"$referential_constraints r JOIN $key_column_usage k USING (constraint_schema) " +
			"WHERE k.table_schema = 'main'", "main"},
		{"$tables t WHERE t.table_schema = 'main' AND NOT EXISTS " +
			"(SELECT 1 FROM $statistics s WHERE s.table_schema = t.table_schema)", "main"},
		{"$files WHERE tablespace_name IN (SELECT tablespace_name FROM $partitions WHERE table_schema = 'main')",
			"main"},
		{"$tables t JOIN $columns c USING (table_name) WHERE t.table_schema = 'main'", all + "; main"},
		{"$tables t LEFT JOIN $columns c ON t.table_schema = 'main' AND c.table_schema = 'shop'", all + "; shop"},
		{"$tables t RIGHT JOIN $columns c ON t.table_schema = 'main' AND c.table_schema = 'shop'", all + "; main"},
	} {
		sql := "SELECT 1 FROM " + strings.ReplaceAll(c.from, "$", "information_schema.")
		if got := databasesAsked(planIn(t, env, sql)); got != c.want {
			t.Errorf("%s: asks %q, want %q", sql, got, c.want)
		}
	}
}

func TestMetadataPlanDependsOnItsNames(t *testing.T) {
	env := outageEnv(t)
	const query = "SELECT 1 FROM information_schema.triggers WHERE event_object_schema IN "
	other := []byte(query + "('main', 'shop')")
	slots, _ := parse.Slots(other, env.Mode)
	if planIn(t, env, query+"('main', 'archive')").MatchesGuards(other, slots) {
		t.Error("the plan is reused for another keyspace")
	}
}

func TestChoiceOfShard(t *testing.T) {
	env := outageEnv(t)
	for sql, want := range map[string]plan.Choice{
		"SELECT 1":                        plan.HealthyKeyspace,
		"SELECT twice(1)":                 plan.HealthyShard,
		"SELECT * FROM country":           plan.HealthyShard,
		"SHOW TABLES":                     plan.HomeIfHealthy,
		"SHOW VARIABLES":                  plan.HealthyShard,
		"SELECT * FROM country FOR SHARE": plan.NoChoice,
		"SELECT IS_USED_LOCK('a')":        plan.NoChoice,
		"SELECT LOAD_FILE('/tmp/f')":      plan.NoChoice,
		"SELECT * FROM main.log":          plan.NoChoice,
	} {
		if p := planIn(t, env, sql); p.Fast == nil || p.Fast.Choice != want {
			t.Errorf("%s: %+v, want choice %d", sql, p.Fast, want)
		}
	}
}
