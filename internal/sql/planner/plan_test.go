package planner_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func testCluster(t testing.TB) *vschema.Cluster {
	t.Helper()
	inputs := map[string]vschema.Input{}
	for name, shards := range map[string][]string{"shop": {"-80", "80-"}, "main": {"0"}, "other": {"0"}} {
		in := vschema.Input{Shards: shards}
		if b, err := os.ReadFile(filepath.Join("testdata", name+".json")); err == nil {
			in.JSON = string(b)
		} else {
			in.JSON = "{}"
		}
		inputs[name] = in
	}
	rules :=
		`{"rules":[{"from_table":"moved","to_tables":["main.log"]},{"from_table":"shop.moved","to_tables":["main.log"]}]}`
	c, errs := vschema.NewCluster(inputs, rules, 1)
	for _, err := range errs {
		t.Errorf("vschema: %v", err)
	}
	return c
}

// explain plans a statement and prints the plan or the error.
func explain(c *vschema.Cluster, sql string) string {
	src := []byte(sql)
	env := plan.Env{VSchema: c, Catalog: testCatalog(), Database: "shop", Mode: parse.Mode{Version: 90700}}
	if db, rest, ok := strings.Cut(sql, "| "); ok && !strings.Contains(db, " ") {
		env.Database, src = db, []byte(rest)
		if db == "-" {
			env.Database = ""
		}
	}
	_, slots, _ := parse.Fingerprint(src, env.Mode, nil)
	stmt, err := parse.Parse(src, env.Mode)
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	p, err := planner.Build(src, slots, stmt, env)
	if err != nil {
		return "error: " + err.Error() + "\n"
	}
	return p.Explain()
}

// TestGolden plans the statements in the testdata files. Each statement is on a line that starts
// with "> " and is followed by its expected plan.
func TestGolden(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no golden files: %v", err)
	}
	c := testCluster(t)
	for _, name := range files {
		t.Run(filepath.Base(name), func(t *testing.T) {
			old, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			var out strings.Builder
			for line := range strings.Lines(string(old)) {
				sql, ok := strings.CutPrefix(line, "> ")
				switch {
				case ok:
					fmt.Fprintf(&out, "%s%s\n", line, explain(c, strings.TrimSpace(sql)))
				case strings.HasPrefix(line, "#"):
					out.WriteString(line + "\n")
				}
			}
			golden.Check(t, name, out.String())
		})
	}
}

func testCatalog() *catalog.Catalog {
	const columns = " (id bigint primary key, customer_id bigint, a int, b varchar(9), c int, d decimal(9,2), x int, "
	return catalogtest.New(map[string][]string{
		"shop": {
			"orders" + columns + "country int, created datetime)", "item" + columns + "f float)",
			"customer (id bigint primary key, name varchar(20), email varchar(20), phone varchar(20))",
			"event (id bigint primary key, a int)", "page (path varbinary(99))", "region_row (region int, id int)",
			"country (id int primary key, name varchar(20))", "settings (name varchar(20), a int)",
			"totals (id, n) as select customer_id as id, count(0) as n from orders group by customer_id",
		},
		"main": {"log (id bigint primary key, a int)"},
	})
}
