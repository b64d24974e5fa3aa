package sqlfuzz

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// This file tests each cell of the table of anomalies in docs/concepts/transactions.md. The keys 1
// and 2 are on the first shard, and 4 and 6 on the second.

var bankSchema = []string{
	"CREATE TABLE account (id INT PRIMARY KEY, balance INT) /*!999999 SHARD BY (id) */",
	"CREATE TABLE task (id INT PRIMARY KEY, owner INT) /*!999999 SHARD BY (owner) */",
	"CREATE TABLE author (id INT PRIMARY KEY) /*!999999 SHARD BY (id) */",
	`CREATE TABLE post (id INT PRIMARY KEY, author INT, FOREIGN KEY (author) REFERENCES author (id))
		/*!999999 SHARD BY (id) */`,
	"CREATE TABLE note (id INT PRIMARY KEY, n INT) /*!999999 SHARD BY (id) */",
	"INSERT INTO account VALUES (1, 100), (4, 100)",
	"INSERT INTO task VALUES (1, 1)",
}

const (
	transfer = "UPDATE account SET balance = balance + IF(id = 1, -1, 1) WHERE id IN (1, 4)"
	moveTask = "UPDATE task SET owner = 5 - owner WHERE id = 1"
)

// readContext is a column of the table.
type readContext struct {
	name, level, atomicity string
	// opening has the statements before the read.
	opening []string
	// These say which anomalies are possible.
	tearsStatement, tearsTransaction, showsOrphan bool
}

func readContexts() []readContext {
	const committed, repeatable = "READ COMMITTED", "REPEATABLE READ"
	begin := []string{"BEGIN"}
	snapshot := []string{"START TRANSACTION WITH CONSISTENT SNAPSHOT"}
	afterWrite := []string{"BEGIN", "REPLACE INTO note VALUES (1, 0), (4, 0)"}
	return []readContext{
		{"off", repeatable, "off", nil, true, true, false},
		{"autocommit", repeatable, "DEFAULT", nil, false, true, false},
		{"read committed", committed, "DEFAULT", begin, false, true, false},
		{"read committed after a write", committed, "DEFAULT", afterWrite, false, true, false},
		{"repeatable read", repeatable, "DEFAULT", begin, false, true, true},
		{"repeatable read after a write", repeatable, "DEFAULT", afterWrite, false, true, true},
		{"transaction", repeatable, "'transaction'", begin, false, false, false},
		{"transaction after a write", repeatable, "'transaction'", afterWrite, false, false, false},
		{"transaction without BEGIN", repeatable, "'transaction'", []string{"SET autocommit = 0"}, false, false, false},
		{"snapshot", repeatable, "DEFAULT", snapshot, false, false, false},
	}
}

// wholeReads has queries with their only right answers.
var wholeReads = []struct{ write, query, want string }{
	{transfer, "SELECT SUM(balance) FROM account", "200"},
	{transfer, "SELECT SUM(balance) FROM account WHERE id IN (1, 4)", "200"},
	{transfer, "SELECT a.balance + b.balance FROM account a JOIN account b ON b.id = a.id + 3", "200"},
	{moveTask, "SELECT COUNT(*) FROM task", "1"},
	{moveTask, "SELECT id FROM task WHERE id = 1", "1"},
}

// firstColumn returns the first values of a query's rows, after the statements before it.
func firstColumn(ctx context.Context, conn *client.Conn, before []string, query string) (string, error) {
	if err := conn.ExecAll(ctx, before...); err != nil {
		return "", err
	}
	var values []string
	err := conn.EachRow(ctx, query, func(row []string) { values = append(values, row[0]) })
	return strings.Join(values, " "), err
}

func (f *fleet) atomicReads(t *testing.T) {
	vschemas := map[string]string{script.Sharded: `{"sharded": true}`}
	c := f.start(t, script.Script{Shards: 2, VSchemas: vschemas, Schema: bankSchema})
	// The writer has a gateway of its own, which can stop it between its two commits.
	f.replays = new(replayer)
	defer func() { f.replays = nil }()
	f.replays.isOff.Store(true)
	writer := c.connect(f.startGateway(t, c.topo)).conn
	defer writer.Close()

	for _, x := range readContexts() {
		t.Run(x.name, func(t *testing.T) {
			reader := dial(t, client.Config{Addr: c.addr}, "SET SESSION TRANSACTION ISOLATION LEVEL "+x.level,
				"SET read_atomicity = "+x.atomicity)
			x.testDuringCommit(t, reader, writer, f.replays)
			x.testBetweenStatements(t, reader, writer)
			if !x.tearsStatement && testenv.AtLeast(testenv.Full) {
				x.testUnderLoad(t, reader, writer)
			}
		})
	}
}

// testDuringCommit starts each query when a write has committed on only one of its shards.
func (x readContext) testDuringCommit(t *testing.T, reader, writer *client.Conn, commits *replayer) {
	defer commits.beforeLoss.Store(nil)
	for _, read := range wholeReads {
		var got string
		var err error
		answered := make(chan struct{})
		commits.beforeLoss.Store(new(func() {
			go func() {
				defer close(answered)
				got, err = firstColumn(t.Context(), reader, x.opening, read.query)
			}()
			// A right answer has to wait for the commit. The delay only gives a wrong one its
			// chance.
			timeout := 50 * time.Millisecond
			if x.tearsStatement {
				timeout = hangTimeout
			}
			select {
			case <-answered:
			case <-time.After(timeout):
			}
		}))
		execute(t, writer, read.write)
		<-answered
		if !x.mayRetry(err) && (err != nil || (got != read.want) != x.tearsStatement) {
			t.Errorf("%s: got %q, %v; a whole answer is %s", read.query, got, err, read.want)
		}
		execute(t, reader, "ROLLBACK")
	}
}

// mayRetry reports whether err is the one that a transaction gets if it has written, and cannot
// take its snapshots again.
func (x readContext) mayRetry(err error) bool {
	return len(x.opening) > 1 && x.level == "REPEATABLE READ" && errno.Is(err, errno.Deadlock)
}

// testBetweenStatements commits between a read of the first shard and reads of the second.
func (x readContext) testBetweenStatements(t *testing.T, reader, writer *client.Conn) {
	first, err := firstColumn(t.Context(), reader, x.opening, "SELECT balance FROM account WHERE id = 1")
	must(t, err)
	execute(t, writer, transfer, "INSERT INTO author VALUES (1)", "INSERT INTO post VALUES (4, 1)")
	total, err := firstColumn(t.Context(), reader, nil, "SELECT "+first+" + balance FROM account WHERE id = 4")
	if err != nil || (total != "200") != x.tearsTransaction {
		t.Errorf("two statements see a total of %s: %v", total, err)
	}
	orphans, err := firstColumn(t.Context(), reader, nil,
		"SELECT post.id FROM post LEFT JOIN author ON author.id = post.author WHERE author.id IS NULL")
	if err != nil || (orphans != "") != x.showsOrphan {
		t.Errorf("the posts without an author are %q: %v", orphans, err)
	}
	execute(t, reader, "ROLLBACK")
	execute(t, writer, "DELETE FROM post", "DELETE FROM author")
}

// testUnderLoad repeats the queries beside a writer that pauses at random.
func (x readContext) testUnderLoad(t *testing.T, reader, writer *client.Conn) {
	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	defer writing.Wait()
	defer stop()
	rng := testenv.Rand(t)
	writing.Go(func() {
		for retry.Sleep(ctx, time.Duration(rng.IntN(10))*time.Millisecond) == nil {
			if err := writer.ExecAll(t.Context(), transfer, moveTask); err != nil {
				t.Error(err)
				return
			}
		}
	})
	retries := 0
	for range 20 {
		for _, read := range wholeReads {
			got, err := firstColumn(t.Context(), reader, x.opening, read.query)
			if x.mayRetry(err) {
				retries++
			} else if got != read.want || err != nil {
				t.Fatalf("%s: got %q, %v; want %s", read.query, got, err, read.want)
			}
			execute(t, reader, "ROLLBACK")
		}
		if x.level != "READ COMMITTED" {
			continue
		}
		copySum := append(slices.Clip(x.opening), "INSERT INTO note SELECT 2, SUM(balance) FROM account")
		if got, err := firstColumn(t.Context(), reader, copySum, "SELECT n FROM note WHERE id = 2"); got != "200" {
			t.Fatalf("INSERT ... SELECT has stored %q: %v", got, err)
		}
		execute(t, reader, "ROLLBACK")
	}
	t.Logf("%d transactions had to be repeated", retries)
}
