package reshard

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/test/cluster"
	"github.com/pelorusdb/pelorus/test/servers"
)

// TestMaterialize: sums and counts over a sharded table that is written to are right in another keyspace, as long as they are wanted.
func TestMaterialize(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			b := &bed{t: t, Cluster: cluster.Start(t, cluster.Options{Family: family, Config: `
keyspaces:
  - {name: shop, shards: ["-80", "80-"], replicas: 0}
  - {name: reports, shards: ["0"], replicas: 0}
`})}
			b.db = b.DB("shop")
			b.Pelorus("schema", "apply", "shop", "--sql", itemDDL+"; ALTER TABLE item ADD UNIQUE (name, id)") // with a second key rows are updated, not replaced
			b.exec("ALTER VSCHEMA CREATE VINDEX hash USING xxhash", "ALTER VSCHEMA ON item ADD VINDEX hash(id)")
			fill(t, b.db, ballast)
			m := startModel(t, b.db, ballast)
			const query = "SELECT LEFT(name, 6) AS kind, COUNT(*) AS how_many, SUM(n) AS total, COUNT(NULLIF(n, 0)) AS touched FROM item WHERE id % 10 < 5 GROUP BY kind"
			b.Pelorus("materialize", "create", "reports.kinds", "--source=shop", "--query="+query, "--into=kinds", "--wait")
			b.Pelorus("materialize", "create", "reports.names", "--source=shop", "--query=SELECT id, UPPER(name) AS name FROM item WHERE n > 1", "--into=names", "--wait")
			m.judge()
			reports := b.DB("reports")
			same := func(source, result string) {
				t.Helper()
				b.WaitFor("the result is that of the source", func() error {
					want, got := b.list(source), (&bed{t: t, db: reports}).list(result)
					if !slices.Equal(want, got) {
						return fmt.Errorf("%.300q, want %.300q", got, want)
					}
					return nil
				})
			}
			same("SELECT CONCAT_WS(' ', LEFT(name, 6), COUNT(*), SUM(n), COUNT(NULLIF(n, 0))) FROM item WHERE id % 10 < 5 GROUP BY LEFT(name, 6)", "SELECT CONCAT_WS(' ', kind, how_many, total, touched) FROM kinds")
			same("SELECT CONCAT(id, UPPER(name)) FROM item WHERE n > 1", "SELECT CONCAT(id, name) FROM names")
			b.Pelorus("materialize", "verify", "reports.kinds", "--wait")
			b.Pelorus("materialize", "cancel", "reports.kinds", "--keep-data", "--wait")
			b.Pelorus("materialize", "cancel", "reports.names", "--wait")
			if got := b.tables("reports"); !slices.Equal(got, []string{"kinds"}) {
				t.Errorf("reports has %q", got)
			}
			if out, err := b.Try("workflow", "doctor"); err != nil {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

// list is one column, sorted.
func (b *bed) list(query string) []string {
	b.t.Helper()
	rows, err := b.db.Query(query)
	if err != nil {
		b.t.Fatalf("%s: %v", query, err)
	}
	defer rows.Close()
	var out []string
	for rows.Next() {
		var s string
		if err := rows.Scan(&s); err != nil {
			b.t.Fatal(err)
		}
		out = append(out, strings.TrimSpace(s))
	}
	if err := rows.Err(); err != nil {
		b.t.Fatal(err)
	}
	slices.Sort(out)
	return out
}
