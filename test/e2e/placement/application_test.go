package placement

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestApplication runs testdata/application.sql on a single server and on a cluster. The results
// must match, and so must all tables after each section. Only the cluster runs the section "shard",
// while clients use the application. A line that starts with spaces continues the statement, and
// @NUMBER precedes a statement that must fail with that error.
func TestApplication(t *testing.T) {
	testenv.Require(t, testenv.Full)
	script, err := os.ReadFile("testdata/application.sql")
	if err != nil {
		t.Fatal(err)
	}
	servers.ForEach(t, func(t *testing.T, single *servers.Server) {
		a := newApplication(t, single)
		for _, section := range strings.Split(strings.ReplaceAll(string(script), "\n ", " "), "\n@section ")[1:] {
			lines := strings.Split(strings.TrimSpace(section), "\n")
			t.Log(lines[0])
			if lines[0] == "shard" {
				a.shardWhileServing(lines[1:])
			} else {
				for _, line := range lines[1:] {
					a.runLine(line)
				}
			}
			a.compareTables()
		}
		for _, table := range []string{"member", "tool", "loan", "payment", "reading", "audit"} {
			if n := a.onShards("SELECT COUNT(*) FROM " + table); n[0] == 0 || n[1] == 0 {
				t.Errorf("the shards have %v rows of %s, want it sharded", n, table)
			}
		}
		a.checkNoOrphans()
	})
}

// application is the database app on a cluster, and on a single server.
type application struct {
	*fixture
	single *sql.DB
	// The script runs in these sessions.
	onGateway, onSingle *sql.Conn
}

func newApplication(t *testing.T, single *servers.Server) *application {
	options := cluster.Options{Flavor: single.Flavor, Config: strings.Replace(config, "replicas: 1", "replicas: 0", 1)}
	a := &application{fixture: &fixture{Cluster: cluster.Start(t, options), t: t}}
	var err error
	if a.single, err = sql.Open("mysql", "root@unix("+single.Socket+")/"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.single.Close() })
	a.onGateway, a.onSingle = a.session(a.open(0, "shop")), a.session(a.single)
	a.runLine("CREATE DATABASE app COLLATE utf8mb4_general_ci")
	a.runLine("USE app")
	a.use("app")
	return a
}

func (a *application) session(db *sql.DB, statements ...string) *sql.Conn {
	c, err := db.Conn(a.t.Context())
	for i := 0; err == nil && i < len(statements); i++ {
		_, err = c.ExecContext(a.t.Context(), statements[i])
	}
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(func() { _ = c.Close() })
	return c
}

// rowsOf returns the rows of all results of a statement. It omits the columns serial and touched,
// in which the application keeps generated IDs and times.
func rowsOf(ctx context.Context, c *sql.Conn, statement string) (lines []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute) // so that the failure names the statement
	defer cancel()
	rows, err := c.QueryContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for hasResult := true; hasResult; hasResult = rows.NextResultSet() {
		for rows.Next() {
			names, _ := rows.Columns() // Scan fails too
			values := make([]any, len(names))
			for i := range values {
				values[i] = new(sql.NullString)
			}
			if err := rows.Scan(values...); err != nil {
				return nil, err
			}
			var fields []string
			for i, name := range names {
				if v := values[i].(*sql.NullString); !v.Valid {
					fields = append(fields, "NULL")
				} else if name != "serial" && name != "touched" {
					fields = append(fields, v.String)
				}
			}
			lines = append(lines, strings.Join(fields, "|"))
		}
	}
	return lines, rows.Err()
}

func errorNumber(err error) uint16 {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return e.Number
	}
	return 0
}

func (a *application) runLine(line string) {
	var wantError uint16
	if n, _ := fmt.Sscanf(line, "@%d", &wantError); n == 1 {
		_, line, _ = strings.Cut(line, " ")
	}
	var results [2][]string
	// The server skips what the gateway fails to run, so that later statements can still match.
	for i, c := range []*sql.Conn{a.onGateway, a.onSingle} {
		var err error
		results[i], err = rowsOf(a.t.Context(), c, line)
		if errorNumber(err) != wantError || err != nil && wantError == 0 {
			a.t.Errorf("%.150s\n%s: got %v, want error %d", line, []string{"gateway", "server"}[i], err, wantError)
			return
		}
	}
	a.wantEqual(line, results[0], results[1])
}

func (a *application) wantEqual(what string, got, want []string) {
	for len(got) > 0 && len(want) > 0 && got[0] == want[0] {
		got, want = got[1:], want[1:]
	}
	if len(got)+len(want) > 0 {
		a.t.Errorf("%.150s: from the first difference on, got %q, want %q", what,
			got[:min(len(got), 3)], want[:min(len(want), 3)])
	}
}

func (a *application) compareTables() {
	sorted := func(c *sql.Conn, query string) []string {
		lines, err := rowsOf(a.t.Context(), c, query)
		if err != nil {
			a.t.Errorf("%s: %v", query, err)
		}
		return slices.Sorted(slices.Values(lines))
	}
	for _, table := range sorted(a.onSingle, "SELECT TABLE_NAME FROM information_schema.TABLES "+
		"WHERE TABLE_SCHEMA = 'app' AND TABLE_TYPE = 'BASE TABLE'") {
		query := "SELECT * FROM " + table
		a.wantEqual(query, sorted(a.onGateway, query), sorted(a.onSingle, query))
	}
}

// shardWhileServing runs statements on the cluster while a client uses each gateway. The clients
// share only counters, so their order does not matter.
func (a *application) shardWhileServing(statements []string) {
	ctx, cancel := context.WithCancel(a.t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var visits atomic.Int64
	for gateway, member := range []int{1, 4} {
		onGateway, onSingle := a.session(a.open(gateway, "app")), a.session(a.single, "USE app")
		wg.Go(func() {
			for n := 0; retry.Sleep(ctx, 200*time.Millisecond) == nil; n++ {
				a.visit(onGateway, onSingle, member, member*100_000+n)
				visits.Add(1)
			}
		})
	}
	for _, statement := range statements {
		a.exec(statement)
		before := visits.Load()
		a.WaitFor("visits", func() error {
			if visits.Load() < before+6 {
				return errors.New("too few")
			}
			return nil
		})
	}
	a.t.Logf("%d visits", visits.Load())
}

// visit lends a tool to a member and takes it back.
func (a *application) visit(onGateway, onSingle *sql.Conn, member, loan int) {
	// An application must repeat the victim of a deadlock on one server too.
	run := func(c *sql.Conn, statement string) ([]string, error) {
		const maxAttempts = 5
		for attempt := 1; ; attempt++ {
			lines, err := rowsOf(a.t.Context(), c, statement)
			if errorNumber(err) != errno.Deadlock || attempt == maxAttempts {
				return lines, err
			}
			a.t.Logf("repeating %s: %v", statement, err)
		}
	}
	for _, statement := range []string{
		fmt.Sprintf("INSERT INTO loan (id, member_id, tool_id, days) VALUES (%d, %d, 6, %d)", loan, member, 1+loan%5),
		fmt.Sprintf("CALL give_back(%d)", loan),
		fmt.Sprintf("UPDATE tool SET about = 'seen at %d' WHERE id = %d", loan, member),
		fmt.Sprintf("SELECT due FROM account WHERE id = %d", member),
	} {
		got, err := run(onGateway, statement)
		var want []string
		if err == nil {
			want, err = run(onSingle, statement)
		}
		if err != nil {
			a.t.Errorf("%s: %v", statement, err)
			return
		}
		a.wantEqual(statement, got, want)
	}
}
