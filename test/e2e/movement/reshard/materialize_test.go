package reshard

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestMaterialize materializes sums and counts of a sharded table under write load into another
// keyspace. They must stay correct until the workflow is canceled.
func TestMaterialize(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			t.Parallel()
			fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{Flavor: flavor, Config: `
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 0}
  - {name: reports, shards: ["0"], replicas: 0}
`})}
			fx.db = fx.DB("shop")
			// A second unique key forces UPDATE instead of REPLACE.
			fx.Pelorus("schema", "apply", "shop", "--sql", itemDDL+"; ALTER TABLE item ADD UNIQUE (name, id)")
			fx.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
			fill(t, fx.db, seedRows)
			m := startModel(t, fx.db, seedRows)
			const query = "SELECT LEFT(name, 6) AS kind, COUNT(*) AS how_many, SUM(n) AS total, COUNT(NULLIF(n, 0)) " +
				"AS touched FROM item WHERE id % 10 < 5 GROUP BY kind"
			fx.Pelorus("database", "materialize", "reports.kinds", "--source=shop", "--query="+query,
				"--into=kinds", "--wait")
			fx.Pelorus("database", "materialize", "reports.names", "--source=shop",
				"--query=SELECT id, UPPER(name) AS name FROM item WHERE n > 1", "--into=names", "--wait")
			m.stopAndCheck()
			reports := fx.DB("reports")
			waitEqual := func(source, result string) {
				t.Helper()
				fx.WaitFor("the result to match the source", func() error {
					want, got := fx.sortedColumn(source), (&fixture{t: t, db: reports}).sortedColumn(result)
					if !slices.Equal(want, got) {
						return fmt.Errorf("%.300q, want %.300q", got, want)
					}
					return nil
				})
			}
			waitEqual(
				"SELECT CONCAT_WS(' ', MIN(LEFT(name, 6)), COUNT(*), SUM(n), COUNT(NULLIF(n, 0))) FROM item WHERE "+
					"id % 10 < 5 GROUP BY LEFT(name, 6)",
				"SELECT CONCAT_WS(' ', kind, how_many, total, touched) FROM kinds")
			waitEqual("SELECT CONCAT(id, UPPER(name)) FROM item WHERE n > 1", "SELECT CONCAT(id, name) FROM names")
			fx.Pelorus("workflow", "verify", "reports.kinds", "--wait")
			fx.Pelorus("workflow", "cancel", "reports.kinds", "--keep-data", "--wait")
			fx.Pelorus("workflow", "cancel", "reports.names", "--wait")
			if got := fx.tables("reports"); !slices.Equal(got, []string{"kinds"}) {
				t.Errorf("reports has %q", got)
			}
			if out, err := fx.Try("workflow", "doctor"); err != nil {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

// sortedColumn returns the sorted values of a single-column query.
func (fx *fixture) sortedColumn(query string) []string {
	fx.t.Helper()
	rows, err := fx.db.Query(query)
	if err != nil {
		fx.t.Fatalf("%s: %v", query, err)
	}
	defer rows.Close()
	var out []string
	for rows.Next() {
		var s string
		if err := rows.Scan(&s); err != nil {
			fx.t.Fatal(err)
		}
		out = append(out, strings.TrimSpace(s))
	}
	if err := rows.Err(); err != nil {
		fx.t.Fatal(err)
	}
	slices.Sort(out)
	return out
}
