package undo

import (
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

type fixture struct {
	*cluster.Cluster
	t  *testing.T
	db *sql.DB
}

func start(t *testing.T, flavor string, replicas int) fixture {
	config := fmt.Sprintf("keyspaces: [{name: shop, shards: 2, replicas: %d}]\n", replicas)
	c := cluster.Start(t, cluster.Options{Flavor: flavor, Config: config})
	return fixture{c, t, c.DB("shop")}
}

func (fx fixture) run(name string, test func(fixture)) {
	fx.t.Run(name, func(t *testing.T) { test(fixture{fx.For(t), t, fx.db}) })
}

func (fx fixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}

// exec runs statements on one connection.
func (fx fixture) exec(statements ...string) {
	fx.t.Helper()
	conn, err := fx.db.Conn(fx.t.Context())
	fx.must(err)
	defer conn.Close()
	for _, statement := range statements {
		if _, err := conn.ExecContext(fx.t.Context(), statement); err != nil {
			fx.t.Fatalf("%.200s: %v", statement, err)
		}
	}
}

// rows returns the sorted results of queries.
func (fx fixture) rows(queries ...string) (lines []string) {
	fx.t.Helper()
	for n, query := range queries {
		rows, err := fx.db.QueryContext(fx.t.Context(), query)
		fx.must(err)
		columns, err := rows.Columns()
		fx.must(err)
		values := make([]sql.NullString, len(columns))
		targets := make([]any, len(columns))
		for i := range values {
			targets[i] = &values[i]
		}
		for rows.Next() {
			fx.must(rows.Scan(targets...))
			lines = append(lines, fmt.Sprint(n, values))
		}
		fx.must(rows.Err())
	}
	slices.Sort(lines)
	return lines
}

func (fx fixture) wantRows(want []string, queries ...string) {
	fx.t.Helper()
	if got := fx.rows(queries...); !slices.Equal(got, want) {
		fx.t.Fatalf("got %d rows:\n%.3000q\nwant %d:\n%.3000q", len(got), got, len(want), want)
	}
}

// fill inserts the rows 1 to n. Each # in row stands for the number.
func (fx fixture) fill(table string, n int, row string) {
	fx.t.Helper()
	var rows []string
	for i := 1; i <= n; i++ {
		rows = append(rows, "("+strings.ReplaceAll(row, "#", fmt.Sprint(i))+")")
	}
	for batch := range slices.Chunk(rows, 2000) {
		fx.exec("INSERT INTO " + table + " VALUES " + strings.Join(batch, ","))
	}
}

func (fx fixture) list(flags ...string) []*undov1.Transaction {
	fx.t.Helper()
	var res undov1.ListUndoableResponse
	out := fx.Pelorus(append([]string{"undo", "list", "shop", "--json", "--newest"}, flags...)...)
	// Notes go to the standard error only without --json.
	fx.must(protojson.Unmarshal([]byte(out), &res))
	return res.GetTransactions()
}

// find returns the newest transaction on a table that begins with a statement.
func (fx fixture) find(table, statement string) *undov1.Transaction {
	fx.t.Helper()
	all := fx.list("--table", table, "--inserts", "--limit", "1000")
	for _, t := range all {
		if slices.Contains(t.GetStatements(), statement) {
			return t
		}
	}
	fx.t.Fatalf("no transaction has %q: %.2000s", statement, fmt.Sprint(all))
	return nil
}

// awaitRecorder inserts and deletes rows of a parent table until the agents have recorded that.
// They need a moment after the DDL that creates a foreign key.
func (fx fixture) awaitRecorder(table, rows, condition string) {
	fx.t.Helper()
	probe := "DELETE FROM " + table + " WHERE " + condition
	fx.WaitFor("the recording of cascades", func() error {
		fx.exec("INSERT INTO "+table+" VALUES "+rows, probe)
		_, err := fx.Try("undo", fx.find(table, probe).GetId(), "--dry-run")
		return err
	})
}

// wantRefusal requires an undo to fail with a text.
func (fx fixture) wantRefusal(text, id string, flags ...string) string {
	fx.t.Helper()
	out, err := fx.Try(append([]string{"undo", id}, flags...)...)
	if all := fmt.Sprint(out, err); err == nil || !strings.Contains(all, text) {
		fx.t.Fatalf("the undo was not refused with %q: %s", text, all)
	}
	return out
}
