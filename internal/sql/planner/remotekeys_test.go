package planner_test

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestRemoteKeysInInformationSchema(t *testing.T) {
	shards := []string{"-80", "80-"}
	cluster, problems := vschema.NewCluster(map[string]vschema.Input{
		"shop": {Shards: shards, JSON: `{"sharded": true, "tables": {
			"c": {"foreign_keys": [{"name": "remote", "columns": ["v"], "parent_database": "far", "parent_table": "p",
				"parent_columns": ["id"]}]},
			"later": {"foreign_keys": [{"name": "early", "columns": ["v"], "parent_table": "c",
				"parent_columns": ["id"]}]}}}`},
		"far": {Keyspace: "shop", Shards: shards, Home: []byte{0x90}},
	}, "", 1)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	const columns = " (id int primary key, v int)"
	schemas := catalog.New(1, catalog.Merge("shop", catalogtest.Shard(catalogtest.MySQL, "shop", "c"+columns)),
		catalog.Merge("far", catalogtest.Shard(catalogtest.MySQL, "far", "p"+columns)))
	const (
		usage = "SELECT 1 FROM information_schema.key_column_usage"
		rules = "SELECT 1 FROM information_schema.referential_constraints"
		own   = " WHERE constraint_schema = 'shop'"
	)
	for _, c := range []struct {
		sql       string
		mariaDB   bool
		privilege grant.Privilege
		want      string // a part of the key's row, or "" if it must be absent
	}{
		{usage + " WHERE table_schema = 'shop'", true, grant.Select, "'c', 'v', 1, 1, 'far', 'p', 'id'"},
		{usage + " WHERE table_schema = 'shop'", false, 0, ""},
		{usage + " WHERE table_schema = 'far'", false, grant.Select, ""},
		{usage + " WHERE referenced_table_schema = 'far'", false, grant.Select, "'remote'"},
		{usage + " JOIN information_schema.tables USING (table_name)", false, grant.Select, "'remote'"},
		{"TABLE information_schema.table_constraints", false, grant.Select, "'FOREIGN KEY'"},
		{rules + own, false, grant.Select, "'far', 'PRIMARY', 'NONE'"},
		{rules + own, true, grant.Select, ""},
		{rules + own, true, grant.Insert, "'remote'"},
	} {
		env := plan.Env{
			VSchema: cluster, Catalog: schemas, Database: "shop", Mode: parse.Mode{MariaDB: c.mariaDB, Version: 90700},
			Privileges: func(string, string) grant.Privilege { return c.privilege },
		}
		src := []byte(c.sql)
		stmt, _ := parse.Parse(src, env.Mode)
		slots, _ := parse.Slots(src, env.Mode)
		p, err := planner.Build(src, slots, stmt, env)
		if err != nil {
			t.Fatalf("%s: %v", c.sql, err)
		}
		got := p.Explain()
		isWanted := c.want != ""
		if strings.Contains(got, "'remote'") != isWanted || !strings.Contains(got, c.want) {
			t.Errorf("%s with %v: want %q in\n%s", c.sql, c.privilege, c.want, got)
		}
		if strings.Contains(got, "'early'") {
			t.Errorf("%s shows the key of a missing table", c.sql)
		}
		// Even a plan without the key is not valid for other users.
		if isEmpty := strings.Contains(c.sql, " table_schema = 'far'"); p.NoCache == isEmpty {
			t.Errorf("%s: NoCache is %v", c.sql, p.NoCache)
		}
	}
}
