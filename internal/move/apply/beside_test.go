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

// TestWriteAll: steps are written at the same time where they are free of each other, in order where not, and always committed in order.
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
			// step sets rows, given as id and n; one with a negative n is deleted.
			step := func(position string, rows ...[2]int) apply.Step {
				batch := pair.NewBatch()
				for _, r := range rows {
					row := pair.RowOfText([][]byte{[]byte(strconv.Itoa(r[0])), []byte(strconv.Itoa(r[1]))})
					if batch.Change(row, row); r[1] < 0 {
						batch.Change(row, move.Row{})
					}
				}
				return apply.Step{Batches: []*move.Batch{batch}, Position: position}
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

			// held writes steps of which the first has to wait for row 1, until the others have got so far.
			giveUp := false
			held := func(early string, steps ...apply.Step) error {
				t.Helper()
				before, ended := seen(look), make(chan error, 1)
				run(t, other, "BEGIN", "UPDATE shop.pair SET n = n WHERE id = 1")
				go func() { ended <- w.WriteAll(t.Context(), steps) }()
				for end := time.Now().Add(30 * time.Second); seen(dirty) != early; time.Sleep(time.Millisecond) {
					if time.Now().After(end) {
						t.Fatalf("under way is %s, want %s", seen(dirty), early)
					}
				}
				want(nil, before)
				run(t, other, "ROLLBACK")
				if giveUp {
					impatient <- time.Now()
				}
				return <-ended
			}
			want(held("1=0,3=2,4=3 at a", step("a", [2]int{1, 1}, [2]int{2, 1}, [2]int{5, 1}), step("b", [2]int{2, -1}, [2]int{3, 2}), step("c", [2]int{4, 3}, [2]int{5, 3})), "1=1,3=2,4=3,5=3 at c")

			// The first step needs a lock of the second, by a key of which the writer does not know.
			run(t, b.to, "DELETE FROM shop.pair WHERE id > 1", "ALTER TABLE shop.pair ADD UNIQUE (n)")
			giveUp = true
			want(held("1=1,3=7 at d", step("d", [2]int{1, 7}), step("e", [2]int{1, 8}, [2]int{3, 7})), "1=8,3=7 at e")

			run(t, other, move.StopStream("s"))
			if err := w.WriteAll(t.Context(), []apply.Step{step("f", [2]int{6, 10}), step("g", [2]int{7, 11})}); !errors.Is(err, apply.ErrSuperseded) {
				t.Errorf("a stream that was stopped is written: %v", err)
			}
			want(nil, "1=8,3=7 at e")
		})
	}
}

// TestApart: rows are free of others only where nothing but their keys' bytes says which they are.
func TestApart(t *testing.T) {
	columns := []move.Column{{Name: "id", Type: "int"}, {Name: "word", Type: "varchar(9)", Charset: "utf8mb4"}}
	key := func(name, column string) move.Index {
		return move.Index{Name: name, Unique: true, Parts: []move.Part{{Column: column}}}
	}
	for name, c := range map[string]struct {
		keys    []move.Index
		shared  []string
		earlier []int
		free    bool
	}{
		"another row":                   {keys: []move.Index{key("PRIMARY", "id")}, earlier: []int{2}, free: true},
		"the same row":                  {keys: []move.Index{key("PRIMARY", "id")}, earlier: []int{2, 1}},
		"a key of text":                 {keys: []move.Index{key("PRIMARY", "word")}, earlier: []int{2}},
		"two keys":                      {keys: []move.Index{key("PRIMARY", "id"), key("u", "word")}, earlier: []int{2}},
		"two keys, and nothing earlier": {keys: []move.Index{key("PRIMARY", "id"), key("u", "word")}, free: true},
		"several sources":               {keys: []move.Index{key("PRIMARY", "id")}, shared: []string{"word"}},
	} {
		table, err := move.NewTable("shop", "t", columns, c.keys)
		if err != nil {
			t.Fatal(err)
		}
		table = table.Shared(c.shared)
		batch := func(ids ...int) *move.Batch {
			b := table.NewBatch()
			for _, id := range ids {
				b.Change(move.Row{}, table.RowOfText([][]byte{fmt.Append(nil, id), fmt.Append(nil, id)}))
			}
			return b
		}
		writes := func(b *move.Batch) bool {
			for range b.Statements(1000) {
				return true
			}
			return false
		}
		if free, bound := batch(1).Apart([]*move.Batch{batch(), batch(c.earlier...)}); writes(free) != c.free || writes(bound) == c.free {
			t.Errorf("%s: free %v, bound %v", name, writes(free), writes(bound))
		}
	}
}
