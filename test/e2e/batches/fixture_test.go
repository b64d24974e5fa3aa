package batches

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

const statementTimeout = 2 * time.Minute

type fixture struct {
	*cluster.Cluster
	t  *testing.T
	db *sql.DB
}

func (f fixture) run(name string, test func(fixture)) {
	f.t.Run(name, func(t *testing.T) {
		sub := fixture{Cluster: f.For(t), t: t}
		defer func() {
			if t.Failed() {
				for _, id := range sub.open() {
					t.Log(sub.Try("workflow", "show", id))
					t.Log(sub.Try("workflow", "cancel", id))
				}
			}
		}()
		test(sub.as("root", "shop"))
	})
}

// as returns a fixture with a session of its own.
func (f fixture) as(user, database string) fixture {
	db, err := sql.Open("mysql", user+"@tcp("+f.Gateway+")/"+database)
	f.must(err)
	db.SetMaxOpenConns(1)
	f.t.Cleanup(func() { db.Close() })
	f.db = db
	return f
}

func (f fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f fixture) try(statement string, args ...any) (affected int64, _ error) {
	ctx, cancel := context.WithTimeout(f.t.Context(), statementTimeout)
	defer cancel()
	res, err := f.db.ExecContext(ctx, statement, args...)
	if err != nil {
		return 0, fmt.Errorf("%.200s: %w", statement, err)
	}
	return res.RowsAffected()
}

// exec returns the affected rows of the last statement.
func (f fixture) exec(statements ...string) (affected int64) {
	f.t.Helper()
	for _, statement := range statements {
		var err error
		affected, err = f.try(statement)
		f.must(err)
	}
	return affected
}

func (f fixture) fails(statement string, want ...string) {
	f.t.Helper()
	_, err := f.try(statement)
	f.wantError(err, want...)
}

func (f fixture) wantError(err error, want ...string) {
	f.t.Helper()
	for _, text := range want {
		if err == nil || !strings.Contains(err.Error(), text) {
			f.t.Errorf("got %v, want %q", err, text)
		}
	}
}

// rows returns the sorted result of a query, as in "1 a; 2 b".
func (f fixture) rows(query string) string {
	f.t.Helper()
	rows, err := f.db.QueryContext(f.t.Context(), query)
	f.must(err)
	columns, err := rows.Columns()
	f.must(err)
	var lines []string
	for rows.Next() {
		values := make([]string, len(columns))
		targets := make([]any, len(columns))
		for i := range values {
			targets[i] = &values[i]
		}
		f.must(rows.Scan(targets...))
		lines = append(lines, strings.Join(values, " "))
	}
	f.must(rows.Err())
	slices.Sort(lines)
	return strings.Join(lines, "; ")
}

func (f fixture) want(query, want string) {
	f.t.Helper()
	if got := f.rows(query); got != want {
		f.t.Errorf("%s:\n got %s\nwant %s", query, got, want)
	}
}

func (f fixture) command(line string, more ...string) string {
	f.t.Helper()
	return f.PelorusWithin(5*time.Minute, append(strings.Fields(line), more...)...)
}

// open returns the IDs of the unfinished batched statements.
func (f fixture) open() (ids []string) {
	list := new(controlv1.ListWorkflowsResponse)
	f.must(protojson.Unmarshal([]byte(f.command("workflow list --kind batch --json")), list))
	for _, w := range list.GetWorkflows() {
		ids = append(ids, w.GetId())
	}
	return ids
}

func (f fixture) awaitEnd() {
	f.t.Helper()
	f.WaitFor("the end of the batches", func() error {
		if ids := f.open(); len(ids) > 0 {
			return fmt.Errorf("%v is open", ids)
		}
		return nil
	})
}

// tuples formats the numbers from 1 to n for an INSERT.
func tuples(n int, format string) string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf(format, i+1)
	}
	return strings.Join(list, ", ")
}

// counters creates a table of 100 rows with n = 0.
func (f fixture) counters(table string) {
	f.t.Helper()
	f.exec("CREATE TABLE "+table+" (id int PRIMARY KEY, owner int NOT NULL, n int NOT NULL) SHARD BY (owner)",
		"INSERT INTO "+table+" VALUES "+tuples(100, "(%d, %[1]d, 0)"))
}

// eachOnce is the result of histogram if every row of counters has been incremented once.
const eachOnce = "1 100"

func histogram(table string) string { return "SELECT n, COUNT(*) FROM " + table + " GROUP BY n" }

func increment(table string) string { return "BATCH LIMIT 10 UPDATE " + table + " SET n = n + 1" }

// halfway starts the increment of counters, and returns when half of its batches are committed. A
// row lock keeps it there until release is called. The channel gets the client's result.
func (f fixture) halfway(user, table string) (release func(), result <-chan error) {
	f.t.Helper()
	// The statement's fence does not wait for sessions that have selected a shard.
	left, right, client := f.as("root", "shop:-80"), f.as("root", "shop:80-"), f.as(user, "shop")
	for _, blocker := range []fixture{left, right} {
		blocker.exec("BEGIN", "SELECT n FROM "+table+" WHERE id = 60 FOR UPDATE")
	}
	done := make(chan error, 1)
	go func() {
		affected, err := client.try(increment(table))
		if err == nil && affected != 100 {
			err = fmt.Errorf("%d rows were affected", affected)
		}
		done <- err
	}()
	f.WaitFor("five batches", func() error {
		if len(done) > 0 {
			f.t.Fatalf("the statement has ended: %v", <-done)
		}
		if got := f.rows(histogram(table)); got != "0 50; 1 50" {
			return fmt.Errorf("the counts are %s", got)
		}
		return nil
	})
	return func() {
		left.db.Close()
		right.db.Close()
	}, done
}
