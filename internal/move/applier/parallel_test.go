package applier_test

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestWriteAll checks that independent groups are applied concurrently, that dependent ones are
// applied in order, and that all commit in order.
func TestWriteAll(t *testing.T) {
	for _, flavor := range servers.FlavorsOr(servers.MariaDB) {
		t.Run(flavor, func(t *testing.T) {
			b := newFixture(t, flavor)
			run(t, b.to, "CREATE TABLE shop.pair (id INT PRIMARY KEY, n INT)", "INSERT INTO shop.pair VALUES (1, 0)")
			tables, err := tabledef.Load(t.Context(), b.to, "shop", []string{"pair"})
			if err != nil {
				t.Fatal(err)
			}
			pair := tables[0]
			// groupOf sets rows, given as id and n. A negative n deletes the row.
			groupOf := func(position string, rows ...[2]int) applier.TxnGroup {
				batch := pair.NewBatch()
				for _, r := range rows {
					row := pair.RowFromText([][]byte{[]byte(strconv.Itoa(r[0])), []byte(strconv.Itoa(r[1]))})
					batch.AddChange(row, row)
					if r[1] < 0 {
						batch.AddChange(row, move.Row{})
					}
				}
				return applier.TxnGroup{Batches: []*move.Batch{batch}, Position: position}
			}
			reader, dirty, other := dial(t, b.target), dial(t, b.target), dial(t, b.target)
			run(t, dirty, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
			seen := func(c *client.Conn) string {
				_, rows, err := c.QueryAll(t.Context(),
					"SELECT CONCAT((SELECT GROUP_CONCAT(id, '=', n ORDER BY id) FROM shop.pair), ' at ', "+
						"position) FROM "+move.StreamTable)
				if err != nil {
					t.Fatal(err)
				}
				return rows[0][0].String()
			}
			await := func(c *client.Conn, state string) {
				t.Helper()
				for end := time.Now().Add(2 * time.Minute); seen(c) != state; <-time.After(time.Millisecond) {
					if time.Now().After(end) {
						t.Fatalf("got %s, want %s", seen(c), state)
					}
				}
			}
			want := func(err error, state string) {
				t.Helper()
				if got := seen(reader); err != nil || got != state {
					t.Fatalf("the target has %s (%v), want %s", got, err, state)
				}
			}
			w, _, _, err := applier.Acquire(t.Context(), dial(t, b.target), "s", 1)
			if err != nil {
				t.Fatal(err)
			}
			w.ExtraConns = []*client.Conn{dial(t, b.target), dial(t, b.target)}
			timeout := make(chan time.Time)
			w.SetCommitOrderTimer(timeout)
			want(w.Write(t.Context(), nil, "0", ""), "1=0 at 0")

			giveUp := false
			// writeBlocked writes groups, blocking the first on row 1 until the uncommitted state
			// equals early.
			writeBlocked := func(early string, groups ...applier.TxnGroup) error {
				t.Helper()
				before, done := seen(reader), make(chan error, 1)
				run(t, other, "BEGIN", "UPDATE shop.pair SET n = n WHERE id = 1")
				go func() { done <- w.WriteAll(t.Context(), groups) }()
				await(dirty, early)
				want(nil, before)
				run(t, other, "ROLLBACK")
				if giveUp {
					timeout <- time.Now()
				}
				return <-done
			}
			want(writeBlocked("1=0,3=2,4=3 at a", groupOf("a", [2]int{1, 1}, [2]int{2, 1}, [2]int{5, 1}),
				groupOf("b", [2]int{2, -1}, [2]int{3, 2}), groupOf("c", [2]int{4, 3}, [2]int{5, 3})),
				"1=1,3=2,4=3,5=3 at c")

			// The first group needs a lock that the second holds, on an index unknown to the
			// writer.
			run(t, b.to, "DELETE FROM shop.pair WHERE id > 1", "ALTER TABLE shop.pair ADD UNIQUE (n)")
			giveUp = true
			want(writeBlocked("1=1,3=7 at d", groupOf("d", [2]int{1, 7}), groupOf("e", [2]int{1, 8}, [2]int{3, 7})),
				"1=8,3=7 at e")

			want(w.WriteAll(t.Context(), []applier.TxnGroup{groupOf("x", [2]int{1, 9}), groupOf("e", [2]int{1, 8})}),
				"1=8,3=7 at e")

			// If the server crashes between two commits or the stream is stopped, the position
			// matches the data.
			w, _, _, err = applier.Acquire(t.Context(), dial(t, b.target), "s", 2)
			if err != nil {
				t.Fatal(err)
			}
			w.ExtraConns = []*client.Conn{dial(t, b.target)}
			run(t, other, "BEGIN", "UPDATE shop.pair SET n = n WHERE id = 3")
			done := make(chan error, 1)
			go func() {
				done <- w.WriteAll(t.Context(), []applier.TxnGroup{
					groupOf("f", [2]int{1, 20}), groupOf("g", [2]int{1, 21}, [2]int{2, 22}, [2]int{3, 23}),
				})
			}()
			await(reader, "1=20,3=7 at f")
			if err := errors.Join(b.target.Kill(), b.target.Restart(t.Context())); err != nil || <-done == nil {
				t.Fatalf("write succeeded despite the crash, or the server did not restart: %v", err)
			}
			reader, other = dial(t, b.target), dial(t, b.target)
			w, _, _, err = applier.Acquire(t.Context(), dial(t, b.target), "s", 3)
			want(err, "1=20,3=7 at f")
			w.ExtraConns = []*client.Conn{dial(t, b.target)}
			run(t, other, move.StopStreamSQL("s"))
			if err := w.WriteAll(t.Context(), []applier.TxnGroup{
				groupOf("f", [2]int{6, 10}), groupOf("g", [2]int{7, 11}),
			}); !errors.Is(err, applier.ErrSuperseded) {
				t.Errorf("write to a stopped stream: %v", err)
			}
			want(nil, "1=20,3=7 at f")
		})
	}
}

// TestAdjacentRowsDoNotBlock checks that groups without a common value do not wait for each other,
// even if their rows are adjacent in a secondary unique index or have string keys.
func TestAdjacentRowsDoNotBlock(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const rows = 400
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		to, dirty, other := dial(t, s), dial(t, s), dial(t, s)
		run(t, to, "CREATE DATABASE shop", "CREATE TABLE shop.seat (name VARCHAR(9) PRIMARY KEY, u INT UNIQUE, n INT)",
			"CREATE TABLE shop.stop (id INT PRIMARY KEY)",
			"CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
			move.CreateStreamSQL("s", 0, "", ""))
		run(t, dirty, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
		tables, err := tabledef.Load(t.Context(), to, "shop", nil)
		if err != nil {
			t.Fatal(err)
		}
		seat, stop := tables[0], tables[1]
		row := func(i, u, n int) move.Row {
			return seat.RowFromText([][]byte{fmt.Appendf(nil, "r%04d", i), fmt.Append(nil, u), fmt.Append(nil, n)})
		}
		groups := make([]applier.TxnGroup, 3)
		for i := range groups {
			groups[i] = applier.TxnGroup{
				Batches: []*move.Batch{seat.NewBatch(), stop.NewBatch()}, Position: strconv.Itoa(i),
			}
		}
		for i := range rows {
			groups[0].Batches[0].AddChange(move.Row{}, row(i, 10*i, 0))
			switch b := groups[1+i%2].Batches[0]; i / 2 % 3 {
			case 0:
				b.AddChange(row(i, 10*i, 0), row(i, 10*i, 1))
			case 1:
				b.AddChange(row(i, 10*i, 0), row(i, 10*i+1, 1))
			default:
				b.AddChange(move.Row{}, row(rows+i, 10*i+2, 1))
			}
		}
		groups[1].Batches[1].AddChange(move.Row{}, stop.RowFromText([][]byte{[]byte("1")}))
		w, _, _, err := applier.Acquire(t.Context(), to, "s", 1)
		if err == nil {
			err = w.Write(t.Context(), groups[0].Batches, "", "")
		}
		if err != nil {
			t.Fatal(err)
		}
		w.ExtraConns = []*client.Conn{dial(t, s)}
		w.SetCommitOrderTimer(nil)

		run(t, other, "BEGIN", "INSERT INTO shop.stop VALUES (1)") // blocks the first group
		done := make(chan error, 1)
		go func() { done <- w.WriteAll(t.Context(), groups[1:]) }()
		for end := time.Now().Add(2 * time.Minute); ; <-time.After(time.Millisecond) {
			_, sum, err := dirty.QueryAll(t.Context(), "SELECT SUM(n) FROM shop.seat")
			if err != nil || time.Now().After(end) {
				t.Errorf("%v of %d rows were written before the first group committed (%v)", sum, rows, err)
				break
			}
			if sum[0][0].String() == strconv.Itoa(rows) {
				break
			}
		}
		run(t, other, "ROLLBACK")
		if t.Failed() {
			return // the groups may be deadlocked
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
