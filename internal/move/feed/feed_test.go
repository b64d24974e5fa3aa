package feed_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/move/feed"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/servers"
)

// source is a server whose changes are read.
type source struct {
	*servers.Server
	t    *testing.T
	fl   *flavor.Flavor
	conn *client.Conn
	// unwanted is a table of which feeds keep nothing; undecided is what they begin with.
	unwanted  string
	undecided feed.Undecided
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
	p, err := gtid.Parse(s.fl.Family(), *s.fl.ParseState(state).Executed)
	if err != nil {
		s.t.Fatal(err)
	}
	return p
}

// rowBytes is how much a row takes in memory, for openAhead.
const rowBytes = 100

// open opens a feed that keeps the first column of new rows.
func (s *source) open(from gtid.Position) *feed.Feed[[]string] { return s.openAhead(from, 0) }

func (s *source) openAhead(from gtid.Position, ahead int, undone ...feed.Undone) *feed.Feed[[]string] {
	s.t.Helper()
	f, err := feed.Open(s.t.Context(), feed.Config[[]string]{Dial: s.connect, From: from, Undecided: s.undecided, ServerID: 99, Ahead: ahead, Undone: undone, Keep: func(kept []string, rows *event.Rows) ([]string, int, error) {
		before := len(kept)
		for rows.Table.Name != s.unwanted && rows.Next() {
			if after := rows.After(); after != nil {
				text, err := after.AppendText(nil, 0)
				if err != nil {
					return nil, 0, err
				}
				kept = append(kept, string(text))
			}
		}
		return kept, rowBytes * (len(kept) - before), rows.Err()
	}})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(f.Close)
	return f
}

// TestOrder: while several clients write, each transaction comes once and can be read when it comes, also across feeds of which one goes on where the other ended.
func TestOrder(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		const writers, each = 4, 200
		s := start(t, server)
		tally := feed.NewTally(s.position())
		var wg sync.WaitGroup
		defer wg.Wait()
		for w := range writers {
			c := s.dial()
			wg.Go(func() {
				for i := range each {
					id := w*each + i
					for _, q := range []string{"BEGIN", fmt.Sprintf("INSERT INTO shop.item VALUES (%d, 1)", 2*id), fmt.Sprintf("INSERT INTO shop.item VALUES (%d, 1)", 2*id+1), "COMMIT"} {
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
			position, err := tally.Position()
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
				_, rows, err := reader.QueryAll(t.Context(), "SELECT COUNT(*) FROM shop.item WHERE id IN ("+strings.Join(last.Rows, ", ")+")")
				if err != nil || rows[0][0].String() != "2" {
					t.Fatalf("of the rows %v %v can be read (%v)", last.Rows, rows, err)
				}
				for _, txn := range txns {
					if len(txn.Rows) != 2 || seen[txn.Rows[0]] || txn.Time.IsZero() {
						t.Fatalf("a transaction with the rows %v, at %v", txn.Rows, txn.Time)
					}
					seen[txn.Rows[0]], seen[txn.Rows[1]] = true, true
					tally.Add(txn.ID)
				}
				taken += len(txns)
			}
			f.Close()
		}
		wg.Wait()
		if got, err := tally.Position(); err != nil || gtid.Compare(got, s.position()) != gtid.Equal {
			t.Errorf("the feed ended at %v (%v), and the server is at %v", got, err, s.position())
		}
	})
}

// TestHeldBack: what no replica has acknowledged does not come, though it is in the binary log.
func TestHeldBack(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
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
		type answer struct {
			txns []feed.Txn[[]string]
			err  error
		}
		came := make(chan answer, 1)
		go func() {
			txns, err := f.Next(t.Context())
			came <- answer{txns, err}
		}()
		select {
		case a := <-came:
			t.Fatalf("before it was acknowledged came %+v", a)
		case err := <-written:
			t.Fatalf("the commit did not wait: %v", err)
		case <-time.After(time.Second):
		}
		s.run(semi.DisableSource()...)
		if err := <-written; err != nil {
			t.Fatal(err)
		}
		if a := <-came; a.err != nil || len(a.txns) != 1 || !slices.Equal(a.txns[0].Rows, []string{"1"}) {
			t.Errorf("after that came %+v", a)
		}
	})
}

// TestStatements: changes of definitions come as their text, with the rows that they write; a prepared XA transaction ends the feed.
func TestStatements(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		f := s.open(s.position())
		s.run("USE shop", "CREATE TABLE other (id INT PRIMARY KEY)", "CREATE TABLE copied (PRIMARY KEY (id)) AS SELECT 7 AS id", "INSERT INTO item VALUES (1, 1)", "ALTER TABLE item ADD x INT", "DROP TABLE other",
			"BEGIN", "INSERT INTO item VALUES (2, 1, 1)", "SAVEPOINT a", "INSERT INTO item VALUES (3, 1, 1)", "ROLLBACK TO a", "INSERT INTO item VALUES (4, 1, 1)", "COMMIT")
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
		if want := []string{"CREATE shop []", "CREATE shop [7]", "[1]", "ALTER shop []", "DROP shop []", "[2 4]"}; !slices.Equal(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
		s.run("XA START 'a'", "INSERT INTO item VALUES (5, 1, 1)", "XA END 'a'", "XA PREPARE 'a'")
		if _, err := f.Next(t.Context()); !errors.Is(err, feed.ErrPrepared) {
			t.Errorf("a prepared transaction: %v", err)
		}
		s.run("XA ROLLBACK 'a'")
	})
}

// TestRolledBack: what was rolled back does not come, also where the server logs it, as MariaDB does if the transaction has made a temporary table. What stays does.
func TestRolledBack(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		engine, want := "MyISAM", []string{"3", "5", "6", "10", "11"}
		if s.Family == servers.MySQL { // with GTIDs it refuses tables without transactions there
			engine, want = "InnoDB", want[1:]
		}
		s.run("CREATE TABLE shop.plain (id INT PRIMARY KEY, n INT) ENGINE = "+engine, "USE shop")
		f := s.open(s.position())
		s.run("BEGIN", "INSERT INTO item VALUES (1, 1)", "CREATE TEMPORARY TABLE t1 (id INT)", "INSERT INTO t1 VALUES (1)", "ROLLBACK",
			"BEGIN", "INSERT INTO item VALUES (2, 1)", "CREATE TEMPORARY TABLE t2 (id INT)", "INSERT INTO plain VALUES (3, 1)", "INSERT INTO item VALUES (4, 1)", "ROLLBACK",
			"BEGIN", "INSERT INTO item VALUES (5, 1)", "SAVEPOINT `a b`", "INSERT INTO item VALUES (6, 1)", "SAVEPOINT c", "CREATE TEMPORARY TABLE t3 (id INT)", "INSERT INTO item VALUES (7, 1)",
			"SAVEPOINT `a b`", "INSERT INTO item VALUES (8, 1)", "ROLLBACK TO `A B`", "INSERT INTO item VALUES (9, 1)", "ROLLBACK TO SAVEPOINT c", "INSERT INTO item VALUES (10, 1)", "COMMIT",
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

// TestPreparedBefore: an XA transaction that was prepared before the feed began ends it when it is committed, since its rows are nowhere.
func TestPreparedBefore(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		s.run("XA START 'a'", "INSERT INTO shop.item VALUES (5, 1)", "XA END 'a'", "XA PREPARE 'a'")
		from := s.dial() // MariaDB's session can do nothing else now
		_, rows, err := from.QueryAll(t.Context(), "XA RECOVER")
		if err != nil || len(rows) != 1 {
			t.Fatalf("%d prepared transactions (%v)", len(rows), err)
		}
		owner := s.conn
		s.conn = from
		f := s.open(s.position())
		s.conn = owner
		s.run("XA COMMIT 'a'")
		if txns, err := f.Next(t.Context()); !errors.Is(err, feed.ErrPrepared) {
			t.Errorf("%v came (%v)", txns, err)
		}
	})
}

// TestPreparedElsewhere: XA transactions that change nothing that is kept come without rows, also to a feed that goes on between their halves, and also if they come in parts.
func TestPreparedElsewhere(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		s := start(t, server)
		s.run("CREATE TABLE shop.elsewhere (id INT PRIMARY KEY, pad TEXT)")
		s.unwanted = "elsewhere"
		tally := feed.NewTally(s.position())
		// readAll reads what there is with a new feed, which goes on where the last one has ended.
		readAll := func(undecided int, want ...string) {
			t.Helper()
			from, err := tally.Position()
			if err != nil {
				t.Fatal(err)
			}
			f, end := s.openAhead(from, 10_000), s.position()
			defer f.Close()
			var got []string
			for gtid.Compare(from, end) != gtid.Equal {
				txns, err := f.Next(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				for _, txn := range txns {
					if got, s.undecided = append(got, txn.Rows...), txn.Undecided; !txn.More {
						tally.Add(txn.ID)
					}
				}
				if from, err = tally.Position(); err != nil {
					t.Fatal(err)
				}
			}
			if !slices.Equal(got, want) || len(s.undecided) != undecided {
				t.Fatalf("%q came, and %d are undecided; want %q and %d", got, len(s.undecided), want, undecided)
			}
		}
		// prepare gives a session of its own to each transaction, as MariaDB wants it.
		prepare := func(name, statement string) *source {
			other := &source{t: t, conn: s.dial()}
			other.run("XA START "+name, statement, "XA END "+name, "XA PREPARE "+name)
			return other
		}
		a := prepare("'a'", "INSERT INTO shop.elsewhere VALUES (1, '')")
		b := prepare("'a', 'b c', 7", "INSERT INTO shop.elsewhere VALUES (2, REPEAT('x', 20000)), (3, REPEAT('y', 20000))")
		readAll(2)
		a.run("XA COMMIT 'a'")
		s.run("INSERT INTO shop.item VALUES (1, 1)")
		readAll(1, "1")
		prepare("'c'", "INSERT INTO shop.elsewhere VALUES (4, '')").run("XA ROLLBACK 'c'")
		s.run("XA START 'd'", "INSERT INTO shop.item VALUES (2, 1)", "XA END 'd'", "XA COMMIT 'd' ONE PHASE")
		b.run("XA COMMIT 'a', 'b c', 7")
		readAll(0, "2")

		// One that matters ends a feed, also under a name that is taken for harmless; if it is rolled back, a feed that begins between its halves goes on.
		a = prepare("'a'", "INSERT INTO shop.elsewhere VALUES (5, '')")
		readAll(1)
		a.run("XA COMMIT 'a'")
		f := s.open(s.position())
		a = prepare("'a'", "INSERT INTO shop.item VALUES (3, 1)")
		if txns, err := f.Next(t.Context()); !errors.Is(err, feed.ErrPrepared) || !strings.Contains(err.Error(), "item") {
			t.Errorf("%v came (%v)", txns, err)
		}
		f.Close()
		tally, s.undecided = feed.NewTally(s.position()), nil
		a.run("XA ROLLBACK 'a'")
		readAll(0)
	})
}

// TestLarge: a transaction that is larger than what is to be kept in memory comes in parts, in order, and once it is there to stay.
func TestLarge(t *testing.T) {
	servers.ForEach(t, func(t *testing.T, server *servers.Server) {
		const ahead, rows = 100_000, 30_000
		s := start(t, server)
		all := make([]string, rows)
		for i := range all {
			all[i] = fmt.Sprintf("(%d, 1)", i)
		}
		s.run("INSERT INTO shop.item VALUES " + strings.Join(all, ", "))
		f := s.openAhead(s.position(), ahead)
		s.run("UPDATE shop.item SET n = 2", "INSERT INTO shop.item VALUES (-1, 1)")
		end, err := f.End(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		parts, next, ids := 0, 0, map[feed.ID]int{}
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
				behind := next + len(txn.Rows) // a last part may have nothing but the end
				if max(txn.Size, rowBytes*len(txn.Rows)) > 2*ahead || txn.More && behind > rows || !txn.More && behind < rows {
					t.Fatalf("behind %d rows came %d of %d bytes, more: %v", next, len(txn.Rows), txn.Size, txn.More)
				}
				for _, row := range txn.Rows {
					if want := fmt.Sprint(next); row != want && next < rows {
						t.Fatalf("row %s came instead of %s", row, want)
					}
					next++
				}
			}
		}
		if next != rows+1 || len(ids) != 2 || parts < 4 {
			t.Errorf("%d rows came in %d parts of %d transactions", next, parts, len(ids))
		}
	})
}

// TestLargeUndone: what was handed on of a large transaction can't be taken back. Where a server logs that it was, the feed ends, and leaves it out the next time. MySQL logs nothing of it.
func TestLargeUndone(t *testing.T) {
	const ahead, rows = 100_000, 30_000
	s := start(t, servers.Start(t, servers.MariaDB))
	s.run("USE shop", "CREATE TABLE large (id BIGINT PRIMARY KEY, n INT)", fmt.Sprintf("INSERT INTO large SELECT seq, 1 FROM seq_1000_to_%d", 999+rows))
	for at, test := range []struct {
		statements []string
		want       string
		large      int
	}{
		{[]string{"UPDATE large SET n = n + 1", "ROLLBACK"}, "", 0},
		{[]string{"INSERT INTO item VALUES (1, 1)", "SAVEPOINT a", "UPDATE large SET n = n + 1", "ROLLBACK TO a", "INSERT INTO item VALUES (2, 1)", "COMMIT"}, "1 2", 0},
		{[]string{
			"INSERT INTO item VALUES (3, 1)", "SAVEPOINT a", "INSERT INTO item VALUES (4, 1)", "SAVEPOINT b", "UPDATE large SET n = n + 1", "ROLLBACK TO b", "INSERT INTO item VALUES (5, 1)",
			"SAVEPOINT c", "INSERT INTO item VALUES (6, 1)", "ROLLBACK TO c", "UPDATE large SET n = n + 1", "ROLLBACK TO b", "INSERT INTO item VALUES (7, 1)", "COMMIT",
		}, "3 4 7", 0},
		{[]string{
			"INSERT INTO item VALUES (8, 1)", "SAVEPOINT a", "UPDATE large SET n = n + 1", "ROLLBACK TO a", "UPDATE large SET n = n + 1", "SAVEPOINT b", "UPDATE large SET n = n + 1",
			"ROLLBACK TO b", "INSERT INTO item VALUES (9, 1)", "COMMIT",
		}, "8 9", rows},
	} {
		from := s.position()
		s.run("BEGIN", "INSERT INTO item VALUES (100, 1)", "DELETE FROM item WHERE id = 100", fmt.Sprintf("CREATE TEMPORARY TABLE t%d (id INT)", at))
		s.run(test.statements...)
		s.run("INSERT INTO item VALUES (99, 1)", "DELETE FROM item WHERE id = 99")
		var undone []feed.Undone
		f := s.openAhead(from, ahead)
		for undone == nil {
			_, err := f.Next(t.Context())
			if e, ok := errors.AsType[*feed.UndoneError](err); ok {
				undone = e.Undone
			} else if err != nil {
				t.Fatalf("%q: %v", test.statements, err)
			}
		}
		f.Close()
		f = s.openAhead(from, ahead, undone...)
		var got []string
		large := 0
		for !slices.Contains(got, "99") {
			txns, err := f.Next(t.Context())
			if err != nil {
				t.Fatalf("%q, without %v: %v", test.statements, undone, err)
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
			t.Errorf("%q, without %v: got %q and %d rows, want %q and %d", test.statements, undone, got, large, want, test.large)
		}
	}
}
