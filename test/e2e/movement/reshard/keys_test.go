package reshard

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestKeysAndSchemaAfterSplit checks that the copy, the binlog stream and the gateway place
// converted keys alike, and that the gateway tracks the schema of the new shards.
func TestKeysAndSchemaAfterSplit(t *testing.T) {
	testenv.Require(t, testenv.Full)
	keys := [][2]string{
		{"int(5) zerofill", "'0#'"}, {"decimal(6,2)", "-#"}, {"varchar(9) COLLATE utf8mb4_bin", "'é# '"},
		{"binary(4)", "'#'"}, {"datetime(2)", "'24-1-#'"}, {"year", "#"},
	}
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			fx := &fixture{t: t, Cluster: cluster.Start(t, cluster.Options{
				Flavor: flavor, Args: []string{"--keyspace=shop", "--shards=-", "--replicas=0"},
			})}
			fx.db = fx.DB("shop")
			fx.exec("CREATE TABLE optional (id int PRIMARY KEY, k int)")
			tables := []string{`"optional": {"columnVindexes": [{"column": "k", "name": "h"}]}`}
			for i, k := range keys {
				fx.exec(fmt.Sprintf("CREATE TABLE t%d (k %s PRIMARY KEY)", i, k[0]))
				tables = append(tables, fmt.Sprintf(`"t%d": {"columnVindexes": [{"column": "k", "name": "x"}]}`, i))
			}
			file := filepath.Join(t.TempDir(), "vschema.json")
			if err := os.WriteFile(file, []byte(`{"sharded": true, "draft": 1, "vindexes": {"x": {"type": "xxhash"}, `+
				`"h": {"type": "hash"}}, "tables": {`+strings.Join(tables, ", ")+`}}`), 0o600); err != nil {
				t.Fatal(err)
			}
			contains := func(out, want string) {
				t.Helper()
				if !strings.Contains(out, want) {
					t.Errorf("no %q in: %s", want, out)
				}
			}
			contains(fx.Pelorus("vschema", "apply", "shop", "--file", file, "--json"), "draft: unknown field")
			// A repeated key is ignored only if it reaches the shard that has it.
			insert := func(last int) {
				fx.exec(fmt.Sprintf("INSERT INTO optional VALUES (%d, NULL)", last))
				if n := fx.count("SELECT COUNT(*) FROM optional GROUP BY k"); n != last/8 {
					t.Errorf("%d rows have a NULL key, want %d", n, last/8)
				}
				for i, k := range keys {
					for n := 1; n <= last; n++ {
						fx.exec(fmt.Sprintf("INSERT IGNORE INTO t%d (k) VALUES (%s)",
							i, strings.ReplaceAll(k[1], "#", strconv.Itoa(n))))
					}
					var count int
					if err := fx.db.QueryRow(fmt.Sprintf("SELECT COUNT(*) FROM t%d", i)).Scan(&count); err != nil ||
						count != last {
						t.Errorf("%s: %d rows, want %d: %v", k[0], count, last, err)
					}
				}
			}
			insert(8)
			fx.Pelorus("local", "add-shards", "--replicas=0", "--dir", fx.Dir, "--", "shop", "-80,80-")
			fx.Pelorus("reshard", "create", "shop.split", "--source-shards=-", "--target-shards=-80,80-", "--wait")
			insert(16)
			fx.PelorusWithin(moveTimeout, "reshard", "switch-traffic", "shop.split", "--wait")
			insert(24)
			fx.PelorusWithin(moveTimeout, "reshard", "complete", "shop.split", "--wait")

			fx.Pelorus("schema", "apply", "shop", "--shards=80-", "--sql", "ALTER TABLE t0 ADD extra int")
			_, err := fx.db.Exec("UPDATE t0 SET extra = 1")
			contains(fmt.Sprint(err), "column extra is missing on shard -80")
			out, err := fx.Try("doctor")
			contains(fmt.Sprint(out, err), "column extra is missing on shard -80")
		})
	}
}
