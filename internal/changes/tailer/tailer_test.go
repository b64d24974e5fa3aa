package tailer_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// source is a server whose changes are read.
type source struct {
	*servers.Server
	t    *testing.T
	fl   *flavor.Flavor
	conn *client.Conn
	// ignoredTable is a table whose rows are not decoded. pendingXA and acks are passed to new
	// tailers.
	ignoredTable string
	pendingXA    tailer.PendingXA
	acks         *tailer.AckCheck
}

func start(t *testing.T, s *servers.Server) *source {
	t.Helper()
	out := &source{Server: s, t: t}
	out.conn = out.dial()
	var err error
	if out.fl, _, err = flavor.Detect(out.conn.ServerVersion()); err != nil {
		t.Fatal(err)
	}
	out.run("CREATE DATABASE shop", "CREATE TABLE shop.item (id BIGINT PRIMARY KEY, n INT)")
	return out
}

func (s *source) connect(ctx context.Context) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{Network: "unix", Addr: s.Socket, User: "root"})
}

func (s *source) dial() *client.Conn {
	s.t.Helper()
	c, err := s.connect(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}

func (s *source) run(statements ...string) {
	s.t.Helper()
	for _, q := range statements {
		if _, err := s.conn.Exec(s.t.Context(), q); err != nil {
			s.t.Fatalf("%s: %v", q, err)
		}
	}
}

func (s *source) position() gtid.Position {
	s.t.Helper()
	columns, rows, err := s.conn.QueryAll(s.t.Context(), s.fl.StateQuery())
	if err != nil {
		s.t.Fatal(err)
	}
	state := map[string]string{}
	for i, c := range columns {
		state[c.Name] = rows[0][i].String()
	}
	p, err := gtid.Parse(s.fl.Kind(), *s.fl.ParseState(state).Executed)
	if err != nil {
		s.t.Fatal(err)
	}
	return p
}

// rowBytes is the memory per row that openWithReadAhead reports.
const rowBytes = 100

// open opens a tailer that decodes the first column of each after image.
func (s *source) open(from gtid.Position) *tailer.Tailer[[]string] {
	return s.openWithReadAhead(from, 0)
}

func (s *source) openWithReadAhead(
	from gtid.Position, readAhead int, rolledBack ...tailer.RolledBackRange,
) *tailer.Tailer[[]string] {
	s.t.Helper()
	f, err := tailer.Open(s.t.Context(), tailer.Config[[]string]{
		Dial: s.connect, From: from, PendingXA: s.pendingXA, ServerID: 99, ReadAhead: readAhead, RolledBack: rolledBack,
		Acks: s.acks,
		Decode: func(kept []string, rows *event.Rows) ([]string, int, error) {
			before := len(kept)
			for rows.Table.Name != s.ignoredTable && rows.Next() {
				if after := rows.After(); after != nil {
					text, err := after.AppendText(nil, 0)
					if err != nil {
						return nil, 0, err
					}
					kept = append(kept, string(text))
				}
			}
			return kept, rowBytes * (len(kept) - before), rows.Err()
		},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(f.Close)
	return f
}

// TestOrder checks that under concurrent writes each transaction is delivered once and is visible
// when delivered, including across restarts of the tailer.
func TestOrder(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		const writers, each = 4, 200
		s := start(t, server)
		tracker := tailer.NewTracker(s.position())
		var wg sync.WaitGroup
		defer wg.Wait()
		for w := range writers {
			c := s.dial()
			wg.Go(func() {
				for i := range each {
					id := w*each + i
					for _, q := range []string{
						"BEGIN", fmt.Sprintf("INSERT INTO shop.item VALUES (%d, 1)", 2*id),
						fmt.Sprintf("INSERT INTO shop.item VALUES (%d, 1)", 2*id+1), "COMMIT",
					} {
						if _, err := c.Exec(t.Context(), q); err != nil {
							t.Errorf("%s: %v", q, err)
							return
						}
					}
				}
			})
		}
		reader := s.dial()
		seen := map[string]bool{}
		for len(seen) < writers*each*2 {
			position, err := tracker.Position()
			if err != nil {
				t.Fatal(err)
			}
			f := s.open(position)
			for taken := 0; taken < 300 && len(seen) < writers*each*2; {
				txns, err := f.Next(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				last := txns[len(txns)-1]
				_, rows, err := reader.QueryAll(t.Context(),
					"SELECT COUNT(*) FROM shop.item WHERE id IN ("+strings.Join(last.Rows, ", ")+")")
				if err != nil || rows[0][0].String() != "2" {
					t.Fatalf("delivered rows %v, of which %v are visible (%v)", last.Rows, rows, err)
				}
				for _, txn := range txns {
					if len(txn.Rows) != 2 || seen[txn.Rows[0]] || txn.Time.IsZero() {
						t.Fatalf("a transaction with the rows %v, at %v", txn.Rows, txn.Time)
					}
					seen[txn.Rows[0]], seen[txn.Rows[1]] = true, true
					tracker.Add(txn.ID)
				}
				taken += len(txns)
			}
			f.Close()
		}
		wg.Wait()
		if got, err := tracker.Position(); err != nil || gtid.Compare(got, s.position()) != gtid.Equal {
			t.Errorf("the tailer stopped at %v (%v), but the server is at %v", got, err, s.position())
		}
	})
}

// TestWaitsForSemiSyncAck checks that a transaction in the binlog is not delivered while it waits
// for a semi-sync ACK.
func TestWaitsForSemiSyncAck(t *testing.T) {
	servers.ForEachOr(t, servers.MySQL, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		for _, i := range s.fl.InstallSemiSync(nil) {
			s.run(i.SQL)
		}
		_, rows, err := s.conn.QueryAll(t.Context(), s.fl.SemiSyncVariablesQuery())
		if err != nil {
			t.Fatal(err)
		}
		variables := map[string]string{}
		for _, r := range rows {
			variables[r[0].String()] = r[1].String()
		}
		semi := s.fl.DetectSemiSync(variables)
		f := s.open(s.position())
		s.run(semi.EnableSource(1)...)
		writer, written := s.dial(), make(chan error, 1)
		go func() {
			_, err := writer.Exec(context.Background(), "INSERT INTO shop.item VALUES (1, 1)")
			written <- err
		}()
		type result struct {
			txns []tailer.Txn[[]string]
			err  error
		}
		results := make(chan result, 1)
		go func() {
			txns, err := f.Next(t.Context())
			results <- result{txns, err}
		}()
		select {
		case a := <-results:
			t.Fatalf("delivered before the ACK: %+v", a)
		case err := <-written:
			t.Fatalf("the commit did not wait: %v", err)
		case <-time.After(time.Second):
		}
		s.run(semi.DisableSource()...)
		if err := <-written; err != nil {
			t.Fatal(err)
		}
		if a := <-results; a.err != nil || len(a.txns) != 1 || !slices.Equal(a.txns[0].Rows, []string{"1"}) {
			t.Errorf("after the commit: got %+v", a)
		}
	})
}

// TestHoldsBackReleasedCommit checks that a commit that a server completes without its ACK is
// delivered only when a replica has it, also by a tailer that is opened afterward.
func TestHoldsBackReleasedCommit(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		var replicated, wasOn atomic.Bool
		var questions atomic.Int64
		isReplicated := func(_ context.Context, _ gtid.Position, h tailer.SemiSyncHistory) bool {
			questions.Add(1)
			wasOn.Store(h.WasOn)
			return replicated.Load()
		}
		s.acks = &tailer.AckCheck{IsReplicated: isReplicated}
		var release []string
		if s.fl.IsMariaDB() {
			s.run("SET GLOBAL rpl_semi_sync_master_wait_point=AFTER_SYNC, rpl_semi_sync_master_timeout=1000000000",
				"SET GLOBAL rpl_semi_sync_master_wait_no_slave=ON, rpl_semi_sync_master_enabled=ON")
			release = []string{s.fl.UnblockSemiSyncWaiters()}
		} else {
			for _, i := range s.fl.InstallSemiSync(nil) {
				s.run(i.SQL)
			}
			s.run("SET GLOBAL rpl_semi_sync_source_timeout=1000000000, GLOBAL rpl_semi_sync_source_enabled=ON")
			release = []string{"SET GLOBAL offline_mode=ON", "SET GLOBAL rpl_semi_sync_source_enabled=OFF"}
		}
		asksReplicas := func() bool {
			before := questions.Load()
			var err error
			if s.fl.IsMariaDB() {
				_, err = s.acks.Mark(t.Context(), tailer.NewSnapshots(s.conn))
			} else {
				_, _, err = s.acks.Executed(t.Context(), s.conn)
			}
			if err != nil {
				t.Fatal(err)
			}
			return questions.Load() > before
		}
		// Two rounds, because a fence must be noticed again after an earlier one was confirmed.
		for _, id := range []string{"1", "2"} {
			from := s.position()
			replicated.Store(false)
			writer, written := s.dial(), make(chan error, 1)
			go func() {
				_, err := writer.Exec(context.Background(), "INSERT INTO shop.item VALUES ("+id+", 1)")
				written <- err
			}()
			s.await("the commit waits", func() bool {
				_, rows, err := s.conn.QueryAll(t.Context(), "SHOW STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'")
				return err == nil && rows[0][1].String() == "1"
			})
			s.run(release...)
			<-written
			if !s.fl.IsMariaDB() {
				s.run("SET GLOBAL rpl_semi_sync_source_enabled=ON")
			}

			f := s.open(from)
			delivered := make(chan []tailer.Txn[[]string], 1)
			go func() {
				txns, _ := f.Next(t.Context())
				delivered <- txns
			}()
			before := questions.Load()
			s.await("the tailer has polled twice", func() bool {
				return len(delivered) > 0 || questions.Load() >= before+2
			})
			if len(delivered) > 0 {
				t.Fatalf("delivered although no replica has it: %+v", <-delivered)
			}
			replicated.Store(true)
			if txns := <-delivered; len(txns) != 1 || !slices.Equal(txns[0].Rows, []string{id}) {
				t.Fatalf("after a replica has received it: got %+v", txns)
			}
			f.Close()

			if asksReplicas() {
				t.Error("asked the replicas again about a confirmed commit")
			}
			s.acks.Reset()
			if !asksReplicas() || asksReplicas() {
				t.Error("want one question after a reset")
			}
			s.run(s.fl.Unfence()...)
		}

		if s.fl.IsMariaDB() {
			s.run("SET GLOBAL rpl_semi_sync_master_enabled=OFF")
		} else {
			s.run(release...)
		}
		if !asksReplicas() || !wasOn.Load() {
			t.Error("forgot during a fence that semi-sync was on")
		}
		s.acks.Reset()
		if !asksReplicas() || wasOn.Load() {
			t.Error("remembered after a reset that semi-sync was on")
		}
	})
}

func (s *source) await(what string, done func() bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	if err := retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) { return done(), nil }); err != nil {
		s.t.Fatalf("wait until %s: %v", what, err)
	}
}

// TestStatements checks that DDL is delivered as text with the rows it writes, and that a prepared
// XA transaction stops the tailer.
func TestStatements(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		f := s.open(s.position())
		s.run("USE shop", "CREATE TABLE other (id INT PRIMARY KEY)",
			"CREATE TABLE copied (PRIMARY KEY (id)) AS SELECT 7 AS id", "INSERT INTO item VALUES (1, 1)",
			"ALTER TABLE item ADD x INT", "DROP TABLE other",
			"BEGIN", "INSERT INTO item VALUES (2, 1, 1)", "SAVEPOINT a", "INSERT INTO item VALUES (3, 1, 1)",
			"ROLLBACK TO a", "INSERT INTO item VALUES (4, 1, 1)", "COMMIT")
		var got []string
		for !strings.Contains(strings.Join(got, "|"), "[2 4]") {
			txns, err := f.Next(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, txn := range txns {
				line := ""
				for _, q := range txn.Statements {
					word, _, _ := strings.Cut(q.Text, " ")
					line += word + " " + q.Database + " "
				}
				got = append(got, line+fmt.Sprint(txn.Rows))
			}
		}
		if want := []string{"CREATE shop []", "CREATE shop [7]", "[1]", "ALTER shop []", "DROP shop []",
			"[2 4]"}; !slices.Equal(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
		s.run("XA START 'a'", "INSERT INTO item VALUES (5, 1, 1)", "XA END 'a'", "XA PREPARE 'a'")
		if _, err := f.Next(t.Context()); !errors.Is(err, tailer.ErrPrepared) {
			t.Errorf("a prepared transaction: %v", err)
		}
		s.run("XA ROLLBACK 'a'")
	})
}

// TestRolledBack checks that rolled-back changes are not delivered even if they are logged, as
// MariaDB does after CREATE TEMPORARY TABLE. Changes that persist must be delivered.
func TestRolledBack(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		engine, want := "MyISAM", []string{"3", "5", "6", "10", "11"}
		if s.Flavor == servers.MySQL { // GTID consistency forbids nontransactional tables here
			engine, want = "InnoDB", want[1:]
		}
		s.run("CREATE TABLE shop.plain (id INT PRIMARY KEY, n INT) ENGINE = "+engine, "USE shop")
		f := s.open(s.position())
		s.run("BEGIN", "INSERT INTO item VALUES (1, 1)", "CREATE TEMPORARY TABLE t1 (id INT)",
			"INSERT INTO t1 VALUES (1)", "ROLLBACK",
			"BEGIN", "INSERT INTO item VALUES (2, 1)", "CREATE TEMPORARY TABLE t2 (id INT)",
			"INSERT INTO plain VALUES (3, 1)", "INSERT INTO item VALUES (4, 1)", "ROLLBACK",
			"BEGIN", "INSERT INTO item VALUES (5, 1)", "SAVEPOINT `a b`", "INSERT INTO item VALUES (6, 1)",
			"SAVEPOINT c", "CREATE TEMPORARY TABLE t3 (id INT)", "INSERT INTO item VALUES (7, 1)",
			"SAVEPOINT `a b`", "INSERT INTO item VALUES (8, 1)", "ROLLBACK TO `A B`", "INSERT INTO item VALUES (9, 1)",
			"ROLLBACK TO SAVEPOINT c", "INSERT INTO item VALUES (10, 1)", "COMMIT",
			"INSERT INTO item VALUES (11, 1)")
		var got []string
		for !slices.Contains(got, "11") {
			txns, err := f.Next(t.Context())
			if err != nil {
				t.Fatalf("after %q: %v", got, err)
			}
			for _, txn := range txns {
				got = append(got, txn.Rows...)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// TestPreparedBefore checks that the commit of an XA transaction prepared before the start position
// stops the tailer, because its rows are unavailable.
func TestPreparedBefore(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		s.run("XA START 'a'", "INSERT INTO shop.item VALUES (5, 1)", "XA END 'a'", "XA PREPARE 'a'")
		from := s.dial() // on MariaDB the preparing session cannot run other statements
		_, rows, err := from.QueryAll(t.Context(), "XA RECOVER")
		if err != nil || len(rows) != 1 {
			t.Fatalf("%d prepared transactions (%v)", len(rows), err)
		}
		owner := s.conn
		s.conn = from
		f := s.open(s.position())
		s.conn = owner
		s.run("XA COMMIT 'a'")
		if txns, err := f.Next(t.Context()); !errors.Is(err, tailer.ErrPrepared) {
			t.Errorf("got %v (%v)", txns, err)
		}
	})
}

// TestIrrelevantXA checks that XA transactions without relevant changes are delivered without rows,
// even if the tailer restarts between prepare and commit or they are split into parts.
func TestIrrelevantXA(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		s.run("CREATE TABLE shop.elsewhere (id INT PRIMARY KEY, pad TEXT)")
		s.ignoredTable = "elsewhere"
		tracker := tailer.NewTracker(s.position())
		// readAll reads to the end of the binlog with a new tailer that resumes where the last one
		// stopped.
		readAll := func(wantPending int, want ...string) {
			t.Helper()
			from, err := tracker.Position()
			if err != nil {
				t.Fatal(err)
			}
			f, end := s.openWithReadAhead(from, 10_000), s.position()
			defer f.Close()
			var got []string
			for gtid.Compare(from, end) != gtid.Equal {
				txns, err := f.Next(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				for _, txn := range txns {
					got, s.pendingXA = append(got, txn.Rows...), txn.PendingXA
					if !txn.More {
						tracker.Add(txn.ID)
					}
				}
				if from, err = tracker.Position(); err != nil {
					t.Fatal(err)
				}
			}
			if !slices.Equal(got, want) || len(s.pendingXA) != wantPending {
				t.Fatalf("got %q and %d pending XA transactions, want %q and %d",
					got, len(s.pendingXA), want, wantPending)
			}
		}
		// prepare uses a separate session for each transaction, as MariaDB requires.
		prepare := func(name, statement string) *source {
			other := &source{t: t, conn: s.dial()}
			other.run("XA START "+name, statement, "XA END "+name, "XA PREPARE "+name)
			return other
		}
		a := prepare("'a'", "INSERT INTO shop.elsewhere VALUES (1, '')")
		b := prepare("'a', 'b c', 7",
			"INSERT INTO shop.elsewhere VALUES (2, REPEAT('x', 20000)), (3, REPEAT('y', 20000))")
		readAll(2)
		a.run("XA COMMIT 'a'")
		s.run("INSERT INTO shop.item VALUES (1, 1)")
		readAll(1, "1")
		prepare("'c'", "INSERT INTO shop.elsewhere VALUES (4, '')").run("XA ROLLBACK 'c'")
		s.run("XA START 'd'", "INSERT INTO shop.item VALUES (2, 1)", "XA END 'd'", "XA COMMIT 'd' ONE PHASE")
		b.run("XA COMMIT 'a', 'b c', 7")
		readAll(0, "2")

		// A relevant transaction stops the tailer even if its XID is in PendingXA. If it is rolled
		// back, a tailer that starts after the prepare continues.
		a = prepare("'a'", "INSERT INTO shop.elsewhere VALUES (5, '')")
		readAll(1)
		a.run("XA COMMIT 'a'")
		f := s.open(s.position())
		a = prepare("'a'", "INSERT INTO shop.item VALUES (3, 1)")
		if txns, err := f.Next(t.Context()); !errors.Is(err, tailer.ErrPrepared) ||
			!strings.Contains(err.Error(), "item") {
			t.Errorf("got %v (%v)", txns, err)
		}
		f.Close()
		tracker, s.pendingXA = tailer.NewTracker(s.position()), nil
		a.run("XA ROLLBACK 'a'")
		readAll(0)
	})
}

// TestLargeTransaction checks that a transaction larger than the read-ahead limit is delivered in
// parts, in order and only after it commits.
func TestLargeTransaction(t *testing.T) {
	servers.ForEachOr(t, servers.MariaDB, func(t *testing.T, server *servers.Server) {
		const readAhead, rows = 100_000, 30_000
		s := start(t, server)
		all := make([]string, rows)
		for i := range all {
			all[i] = fmt.Sprintf("(%d, 1)", i)
		}
		s.run("INSERT INTO shop.item VALUES " + strings.Join(all, ", "))
		f := s.openWithReadAhead(s.position(), readAhead)
		s.run("UPDATE shop.item SET n = 2", "INSERT INTO shop.item VALUES (-1, 1)")
		end, err := f.End(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		parts, next, ids := 0, 0, map[tailer.ID]int{}
		for {
			more, err := f.More(t.Context(), end)
			if err != nil {
				t.Fatal(err)
			}
			if !more {
				break
			}
			txns, err := f.Next(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for _, txn := range txns {
				ids[txn.ID]++
				parts++
				total := next + len(txn.Rows) // the last part may have no rows
				if max(txn.Size, rowBytes*len(txn.Rows)) > 2*readAhead || txn.More && total > rows ||
					!txn.More && total < rows {
					t.Fatalf("after %d rows: got %d rows of %d bytes, more: %v",
						next, len(txn.Rows), txn.Size, txn.More)
				}
				for _, row := range txn.Rows {
					if want := fmt.Sprint(next); row != want && next < rows {
						t.Fatalf("got row %s, want %s", row, want)
					}
					next++
				}
			}
		}
		if next != rows+1 || len(ids) != 2 || parts < 4 {
			t.Errorf("got %d rows in %d parts of %d transactions", next, parts, len(ids))
		}
	})
}

// TestLargeTransactionRolledBack checks that the tailer stops if the binlog rolls back parts that
// were already delivered, and skips them after a restart. MySQL does not log such changes.
func TestLargeTransactionRolledBack(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const readAhead, rows = 100_000, 30_000
	s := start(t, servers.Start(t, servers.MariaDB))
	s.run("USE shop", "CREATE TABLE large (id BIGINT PRIMARY KEY, n INT)",
		fmt.Sprintf("INSERT INTO large SELECT seq, 1 FROM seq_1000_to_%d", 999+rows))
	for at, test := range []struct {
		statements []string
		want       string
		large      int
	}{
		{[]string{"UPDATE large SET n = n + 1", "ROLLBACK"}, "", 0},
		{[]string{
			"INSERT INTO item VALUES (1, 1)", "SAVEPOINT a", "UPDATE large SET n = n + 1", "ROLLBACK TO a",
			"INSERT INTO item VALUES (2, 1)", "COMMIT",
		}, "1 2", 0},
		{[]string{
			"INSERT INTO item VALUES (3, 1)", "SAVEPOINT a", "INSERT INTO item VALUES (4, 1)", "SAVEPOINT b",
			"UPDATE large SET n = n + 1", "ROLLBACK TO b", "INSERT INTO item VALUES (5, 1)",
			"SAVEPOINT c", "INSERT INTO item VALUES (6, 1)", "ROLLBACK TO c", "UPDATE large SET n = n + 1",
			"ROLLBACK TO b", "INSERT INTO item VALUES (7, 1)", "COMMIT",
		}, "3 4 7", 0},
		{[]string{
			"INSERT INTO item VALUES (8, 1)", "SAVEPOINT a", "UPDATE large SET n = n + 1", "ROLLBACK TO a",
			"UPDATE large SET n = n + 1", "SAVEPOINT b", "UPDATE large SET n = n + 1",
			"ROLLBACK TO b", "INSERT INTO item VALUES (9, 1)", "COMMIT",
		}, "8 9", rows},
	} {
		from := s.position()
		s.run("BEGIN", "INSERT INTO item VALUES (100, 1)", "DELETE FROM item WHERE id = 100",
			fmt.Sprintf("CREATE TEMPORARY TABLE t%d (id INT)", at))
		s.run(test.statements...)
		s.run("INSERT INTO item VALUES (99, 1)", "DELETE FROM item WHERE id = 99")
		var rolledBack []tailer.RolledBackRange
		f := s.openWithReadAhead(from, readAhead)
		for rolledBack == nil {
			_, err := f.Next(t.Context())
			if e, ok := errors.AsType[*tailer.RollbackError](err); ok {
				rolledBack = e.Ranges
			} else if err != nil {
				t.Fatalf("%q: %v", test.statements, err)
			}
		}
		f.Close()
		f = s.openWithReadAhead(from, readAhead, rolledBack...)
		var got []string
		large := 0
		for !slices.Contains(got, "99") {
			txns, err := f.Next(t.Context())
			if err != nil {
				t.Fatalf("%q, without %v: %v", test.statements, rolledBack, err)
			}
			for _, txn := range txns {
				for _, row := range txn.Rows {
					if len(row) < 4 {
						got = append(got, row)
					} else {
						large++
					}
				}
			}
		}
		f.Close()
		want := strings.Fields("100 " + test.want + " 99")
		if test.want == "" {
			want = want[1:]
		}
		if !slices.Equal(got, want) || large != test.large {
			t.Errorf("%q, without %v: got %q and %d rows, want %q and %d",
				test.statements, rolledBack, got, large, want, test.large)
		}
	}
}
