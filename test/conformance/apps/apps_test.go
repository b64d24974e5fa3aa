package apps

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const root = "../../.."

func TestWordPress(t *testing.T) { compare(t, "wordpress") }
func TestMediaWiki(t *testing.T) { compare(t, "mediawiki") }

// compare runs an application with its example vschema, and with every table sharded.
func compare(t *testing.T, app string) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			single := servers.Start(t, flavor)
			db, err := sql.Open("mysql", "root@tcp("+single.Addr+")/")
			if err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			if _, err := db.Exec("CREATE DATABASE app"); err != nil {
				t.Fatal(err)
			}
			want := run(t, app, single.Addr)
			for name, vschema := range map[string]string{
				"example": filepath.Join(root, "examples", app, "vschema.json"), "hashed": hashEveryTable(t, db),
			} {
				t.Run(name, func(t *testing.T) {
					c := cluster.Start(t, cluster.Options{Flavor: flavor, Args: []string{
						"--keyspace=app", "--shards=-80,80-", "--replicas=0", "--vschema=" + vschema,
					}})
					if diff := cmp.Diff(want, run(t, app, c.Gateway)); diff != "" {
						t.Errorf("output differs (-single server +sharded):\n%s", diff)
					}
				})
			}
		})
	}
}

// run installs and exercises an application on the server at addr, and returns its output lines.
func run(t *testing.T, app, addr string) (lines []string) {
	dir, err := filepath.Abs(filepath.Join(root, "bin/apps/usr/share", app))
	if err == nil {
		_, err = os.Stat(dir)
	}
	if err != nil {
		t.Fatalf("%v; run scripts/setup.sh apps", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	env := append(os.Environ(), "APP_DIR="+dir, "WORK_DIR="+t.TempDir(), "DB_ADDR="+addr)
	for _, phase := range []string{"install", "run"} {
		var stderr strings.Builder
		cmd := exec.CommandContext(ctx, "php", "testdata/"+app+".php", phase)
		cmd.Env, cmd.Stderr = env, &stderr
		out, err := cmd.Output()
		if lines = append(lines, strings.Split(string(out), "\n")...); err != nil ||
			phase == "run" && len(lines) < 500 {
			t.Fatalf("%s ended after %d lines: %v\n%s\n%s",
				phase, len(lines), err, out[max(0, len(out)-2000):], &stderr)
		}
	}
	return lines
}

// hashEveryTable returns the path of a vschema that shards each table by the first column of its
// primary key, or else by its first column.
func hashEveryTable(t *testing.T, db *sql.DB) string {
	rows, err := db.Query(`SELECT table_name, column_name,
		  CASE WHEN data_type LIKE '%int' THEN 'hash' WHEN collation_name IS NULL THEN 'xxhash' ELSE 'text' END
		FROM information_schema.columns c WHERE table_schema = 'app' AND COALESCE(column_name = (
		  SELECT column_name FROM information_schema.statistics s WHERE s.table_schema = 'app' AND
		  s.table_name = c.table_name AND index_name = 'PRIMARY' AND seq_in_index = 1), ordinal_position = 1)`)
	if err != nil {
		t.Fatal(err)
	}
	defer rows.Close()
	var tables []string
	for rows.Next() {
		var table, column, vindex string
		if err := rows.Scan(&table, &column, &vindex); err != nil {
			t.Fatal(err)
		}
		tables = append(tables, fmt.Sprintf(`%q: {"column_vindexes": [{"column": %q, "name": %q}]}`,
			table, column, vindex))
	}
	if err := rows.Err(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "vschema.json")
	vschema := `{"sharded": true, "vindexes": {"hash": {"type": "hash"}, "xxhash": {"type": "xxhash"},
		"text": {"type": "unicode_loose_xxhash"}}, "tables": {` + strings.Join(tables, ",") + "}}"
	if err := os.WriteFile(path, []byte(vschema), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
