package apply_test

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/apply"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/servers"
)

// TestWriteAll: runs are written at the same time where they are free of each other, in order where not, and always committed in order.
func TestWriteAll(t *testing.T) {
	for _, family := range servers.Families() {
		t.Run(family, func(t *testing.T) {
			b := newBed(t, family)
			run(t, b.to, "CREATE TABLE shop.pair (id INT PRIMARY KEY, n INT)", "INSERT INTO shop.pair VALUES (1, 0)")
			tables, err := diff.Tables(t.Context(), b.to, "shop", []string{"pair"})
			if err != nil {
				t.Fatal(err)
			}
			pair := tables[0]
			// runOf sets rows, given as id and n; one with a negative n is deleted.
			runOf := func(position string, rows ...[2]int) apply.Run {
				batch := pair.NewBatch()
				for _, r := range rows {
					row := pair.RowOfText([][]byte{[]byte(strconv.Itoa(r[0])), []byte(strconv.Itoa(r[1]))})
					if batch.Change(row, row); r[1] < 0 {
						batch.Change(row, move.Row{})
					}
				}
				return apply.Run{Batches: []*move.Batch{batch}, Position: position}
			}
			look, dirty, other := dial(t, b.target), dial(t, b.target), dial(t, b.target)
			run(t, dirty, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
			seen := func(c *client.Conn) string {
				_, rows, err := c.QueryAll(t.Context(), "SELECT CONCAT((SELECT GROUP_CONCAT(id, '=', n ORDER BY id) FROM shop.pair), ' at ', position) FROM "+move.StreamTable)
				if err != nil {
					t.Fatal(err)
				}
				return rows[0][0].String()
			}
			await := func(c *client.Conn, state string) {
				t.Helper()
				for end := time.Now().Add(30 * time.Second); seen(c) != state; <-time.After(time.Millisecond) {
					if time.Now().After(end) {
						t.Fatalf("there is %s, want %s", seen(c), state)
					}
				}
			}
			want := func(err error, state string) {
				t.Helper()
				if got := seen(look); err != nil || got != state {
					t.Fatalf("the target has %s (%v), want %s", got, err, state)
				}
			}
			w, _, _, err := apply.Take(t.Context(), dial(t, b.target), "s", 1)
			if err != nil {
				t.Fatal(err)
			}
			w.Lanes = []*client.Conn{dial(t, b.target), dial(t, b.target)}
			impatient := make(chan time.Time)
			w.GiveUpAt(impatient)
			want(w.Write(t.Context(), nil, "0", ""), "1=0 at 0")

			giveUp := false
			// held writes runs of which the first has to wait for row 1, until the others have got so far.
			held := func(early string, runs ...apply.Run) error {
				t.Helper()
				before, ended := seen(look), make(chan error, 1)
				run(t, other, "BEGIN", "UPDATE shop.pair SET n = n WHERE id = 1")
				go func() { ended <- w.WriteAll(t.Context(), runs) }()
				await(dirty, early)
				want(nil, before)
				run(t, other, "ROLLBACK")
				if giveUp {
					impatient <- time.Now()
				}
				return <-ended
			}
			want(held("1=0,3=2,4=3 at a", runOf("a", [2]int{1, 1}, [2]int{2, 1}, [2]int{5, 1}), runOf("b", [2]int{2, -1}, [2]int{3, 2}), runOf("c", [2]int{4, 3}, [2]int{5, 3})), "1=1,3=2,4=3,5=3 at c")

			// The first run needs a lock of the second, by a key of which the writer does not know.
			run(t, b.to, "DELETE FROM shop.pair WHERE id > 1", "ALTER TABLE shop.pair ADD UNIQUE (n)")
			giveUp = true
			want(held("1=1,3=7 at d", runOf("d", [2]int{1, 7}), runOf("e", [2]int{1, 8}, [2]int{3, 7})), "1=8,3=7 at e")

			want(w.WriteAll(t.Context(), []apply.Run{runOf("x", [2]int{1, 9}), runOf("e", [2]int{1, 8})}), "1=8,3=7 at e")

			// A server dies between two commits, or the stream is stopped: the position says what is there.
			w, _, _, err = apply.Take(t.Context(), dial(t, b.target), "s", 2)
			if err != nil {
				t.Fatal(err)
			}
			w.Lanes = []*client.Conn{dial(t, b.target)}
			run(t, other, "BEGIN", "UPDATE shop.pair SET n = n WHERE id = 3")
			ended := make(chan error, 1)
			go func() {
				ended <- w.WriteAll(t.Context(), []apply.Run{runOf("f", [2]int{1, 20}), runOf("g", [2]int{1, 21}, [2]int{2, 22}, [2]int{3, 23})})
			}()
			await(look, "1=20,3=7 at f")
			if err := errors.Join(b.target.Kill(), b.target.StartAgain(t.Context())); err != nil || <-ended == nil {
				t.Fatalf("all was written, or the server is not back: %v", err)
			}
			look, other = dial(t, b.target), dial(t, b.target)
			w, _, _, err = apply.Take(t.Context(), dial(t, b.target), "s", 3)
			want(err, "1=20,3=7 at f")
			w.Lanes = []*client.Conn{dial(t, b.target)}
			run(t, other, move.StopStream("s"))
			if err := w.WriteAll(t.Context(), []apply.Run{runOf("f", [2]int{6, 10}), runOf("g", [2]int{7, 11})}); !errors.Is(err, apply.ErrSuperseded) {
				t.Errorf("a stream that was stopped is written: %v", err)
			}
			want(nil, "1=20,3=7 at f")
		})
	}
}

// TestNeighbours: runs that have no value in common do not wait for each other, although their rows lie side by side in a second unique key, or have a key of text.
func TestNeighbours(t *testing.T) {
	const rows = 400
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		to, dirty, other := dial(t, s), dial(t, s), dial(t, s)
		run(t, to, "CREATE DATABASE shop", "CREATE TABLE shop.seat (name VARCHAR(9) PRIMARY KEY, u INT UNIQUE, n INT)", "CREATE TABLE shop.stop (id INT PRIMARY KEY)",
			"CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamDefinition+")", move.CreateStream("s", 0, "", ""))
		run(t, dirty, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
		tables, err := diff.Tables(t.Context(), to, "shop", nil)
		if err != nil {
			t.Fatal(err)
		}
		seat, stop := tables[0], tables[1]
		row := func(i, u, n int) move.Row {
			return seat.RowOfText([][]byte{fmt.Appendf(nil, "r%04d", i), fmt.Append(nil, u), fmt.Append(nil, n)})
		}
		runs := make([]apply.Run, 3)
		for i := range runs {
			runs[i] = apply.Run{Batches: []*move.Batch{seat.NewBatch(), stop.NewBatch()}, Position: strconv.Itoa(i)}
		}
		for i := range rows {
			runs[0].Batches[0].Change(move.Row{}, row(i, 10*i, 0))
			switch b := runs[1+i%2].Batches[0]; i / 2 % 3 {
			case 0:
				b.Change(row(i, 10*i, 0), row(i, 10*i, 1))
			case 1:
				b.Change(row(i, 10*i, 0), row(i, 10*i+1, 1))
			default:
				b.Change(move.Row{}, row(rows+i, 10*i+2, 1))
			}
		}
		runs[1].Batches[1].Change(move.Row{}, stop.RowOfText([][]byte{[]byte("1")}))
		w, _, _, err := apply.Take(t.Context(), to, "s", 1)
		if err == nil {
			err = w.Write(t.Context(), runs[0].Batches, "", "")
		}
		if err != nil {
			t.Fatal(err)
		}
		w.Lanes = []*client.Conn{dial(t, s)}
		w.GiveUpAt(nil)

		run(t, other, "BEGIN", "INSERT INTO shop.stop VALUES (1)") // the first run can't commit
		ended := make(chan error, 1)
		go func() { ended <- w.WriteAll(t.Context(), runs[1:]) }()
		for end := time.Now().Add(30 * time.Second); ; <-time.After(time.Millisecond) {
			_, sum, err := dirty.QueryAll(t.Context(), "SELECT SUM(n) FROM shop.seat")
			if err != nil || time.Now().After(end) {
				t.Errorf("%v of %d rows are written before the first run has committed (%v)", sum, rows, err)
				break
			}
			if sum[0][0].String() == strconv.Itoa(rows) {
				break
			}
		}
		run(t, other, "ROLLBACK")
		if t.Failed() {
			return // the runs may wait for each other for good
		}
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}
