package gateway

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// TestDividedStatements checks that statements which the gateway runs in several steps, or with
// literals in place of their variables, keep the results and checks of a single server.
func TestDividedStatements(t *testing.T) {
	testenv.Require(t, testenv.Full)
	forEachFlavor(t, func(t *testing.T, flavor string) {
		keyspace := keyspaceLayout{name: "app", vschema: `{"sharded": true}`, shards: []string{"-80", "80-"}}
		b := newFixtureOn(t, flavor, layout{servers: 2, keyspaces: []keyspaceLayout{keyspace}}, func(*Config) {})
		single := borrowServer(t, flavor)
		mustExec(t, connect(t, single.Addr, ""), "CREATE DATABASE app")
		files, err := filepath.Glob("testdata/differential/writes/*.sql")
		if err != nil || len(files) == 0 {
			t.Fatalf("no scripts: %v", err)
		}
		for _, file := range files {
			t.Run(filepath.Base(file), func(t *testing.T) {
				b.writesScript(t, file, connect(t, single.Addr, "app"), connect(t, b.addr, "app"))
			})
		}
		t.Run("planning", b.costlyPlanning)
	})
}

var shardByComment = regexp.MustCompile(`/\* (SHARD BY .*) \*/`)

// writesScript runs each line of a file on a single server and through the gateway, which also gets
// the SHARD BY clauses that are in comments. A line may start with @mysql or @mariadb, and then
// with:
//
//	@undone TABLE   in both protocols, compare the column types and the table, then roll back
//	@invalid        a CREATE that is meant to fail
//	@refused        the gateway must refuse the statement
func (b *fixture) writesScript(t *testing.T, file string, single, gw *client.Conn) {
	script, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for n, line := range strings.Split(string(script), "\n") {
		line = strings.TrimPrefix(line, "@"+b.flavor+" ")
		compare := func(sql, want, got string) {
			if got != want {
				t.Errorf("line %d: %s\n--- server:\n%s--- gateway:\n%s%s", n+1, sql, want, got,
					runLine(gw, "SHOW WARNINGS"))
			}
		}
		both := func(sql string) {
			compare(sql, runLine(single, sql), runLine(gw, shardByComment.ReplaceAllString(sql, "$1")))
		}
		verb, rest, _ := strings.Cut(line, " ")
		switch verb {
		case "", "#", "@mysql", "@mariadb":
		case "@refused":
			compare(rest, "error 1235 42000\n", runLine(gw, rest))
		case "@undone":
			table, sql, _ := strings.Cut(rest, " ")
			for _, binary := range []bool{false, true} {
				if binary && strings.HasPrefix(sql, "EXECUTE") { // it cannot be prepared
					continue
				}
				both("BEGIN")
				compare(sql, typedResponse(t, single, sql, binary), typedResponse(t, gw, sql, binary))
				query := "SELECT * FROM " + table + " ORDER BY 1"
				compare(sql+"; "+query, runLine(single, query), runLine(gw, query))
				both("ROLLBACK")
			}
		case "CREATE":
			// The gateway adds notes of its own, and each shard would repeat those of a server.
			mustExec(t, single, line)
			mustExec(t, gw, shardByComment.ReplaceAllString(line, "$1"))
		case "@invalid":
			both(rest)
		default:
			both(line)
		}
	}
}

// typedResponse returns the column types and the response of a statement.
func typedResponse(t *testing.T, c *client.Conn, sql string, binary bool) string {
	var rows *client.Rows
	var err error
	if binary {
		var st *client.Stmt
		if st, err = c.Prepare(t.Context(), sql); err == nil {
			defer st.Close(t.Context())
			rows, err = st.Execute(t.Context())
		}
	} else {
		rows, err = c.Query(t.Context(), sql)
	}
	if err != nil {
		return formatError(err)
	}
	var types strings.Builder
	for _, column := range rows.Columns() {
		fmt.Fprintf(&types, "type %d decimals %d\n", column.Type, column.Decimals)
	}
	return types.String() + formatResults(rows)
}

// costlyPlanning checks that every way to have a statement planned meets the limits, and that the
// session then has none of the gateway's memory.
func (b *fixture) costlyPlanning(t *testing.T) {
	c := connect(t, b.addr, "app")
	// A server generates another name for this column, so the gateway cannot refuse the duplicate.
	sql := "SELECT 1 AS `v `"
	for range 40 {
		sql = "SELECT d.*, d.* FROM (" + sql + ") d"
	}
	mustExec(t, c, "PREPARE costly FROM '"+sql+"'")
	for _, q := range []string{
		sql, "EXPLAIN " + sql, "EXPLAIN FORMAT=PELORUS " + sql, "EXECUTE costly", "SET @v = EXISTS (" + sql + ")",
		"CREATE VIEW costly AS " + sql, "CREATE TABLE costly AS " + sql,
	} {
		if _, err := c.Exec(t.Context(), q); !strings.Contains(fmt.Sprint(err), errcode.PlanningLimit.String()) {
			t.Errorf("%.30s: got %v, want the planning limit", q, err)
		}
	}
	if _, err := c.Prepare(t.Context(), sql); !strings.Contains(fmt.Sprint(err), errcode.PlanningLimit.String()) {
		t.Errorf("COM_STMT_PREPARE: got %v, want the planning limit", err)
	}
	if used := b.gw.memory.Stats().Used; used != 0 {
		t.Errorf("%d bytes are still reserved", used)
	}
}
