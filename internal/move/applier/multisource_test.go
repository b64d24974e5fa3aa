package applier_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// item is a row. The parity of owner selects which of two sources holds it.
type item struct {
	id       string
	owner, u int
	n        int
}

// sources models the rows and the binlogs of two sources.
type sources struct {
	table *move.Table
	rows  map[string]item // by lowercase id, since the key is case-insensitive
	logs  [2][]change
}

func (s *sources) row(i item) move.Row {
	return s.table.RowFromText([][]byte{
		[]byte(i.id), []byte(strconv.Itoa(i.owner)), []byte(strconv.Itoa(i.u)), []byte(strconv.Itoa(i.n)),
	})
}

// set changes a row. A zero item means no row.
func (s *sources) set(before, after item) {
	switch {
	case before.id == "":
		s.log(after.owner, change{after: s.row(after)})
	case after.id == "":
		s.log(before.owner, change{before: s.row(before)})
	case before.owner%2 == after.owner%2:
		s.log(after.owner, change{before: s.row(before), after: s.row(after)})
	default:
		s.log(before.owner, change{before: s.row(before)})
		s.log(after.owner, change{after: s.row(after)})
	}
	delete(s.rows, fold(before.id))
	if after.id != "" {
		s.rows[fold(after.id)] = after
	}
}

func (s *sources) log(owner int, c change) { s.logs[owner%2] = append(s.logs[owner%2], c) }

// fold converts the latin1 letters used in this test to lowercase.
func fold(text string) string {
	out := []byte(text)
	for i, c := range out {
		if 'A' <= c && c <= 'E' || c == 0xC9 {
			out[i] = c + 0x20
		}
	}
	return string(out)
}

// randomChange applies a random change that keeps u unique.
func (s *sources) randomChange(r *rand.Rand) {
	letter := "abcd\xe9"[r.IntN(5)]
	key := string([]byte{letter, byte('0' + r.IntN(3))})
	before, now := s.rows[key], item{id: key, owner: r.IntN(6), u: r.IntN(12), n: r.IntN(1000)}
	if r.IntN(2) == 0 {
		now.id = string([]byte{letter - 0x20, key[1]})
	}
	for _, other := range s.rows {
		if other.u == now.u && other.id != before.id {
			now.u = before.u
			if before.id == "" {
				return
			}
		}
	}
	if before.id != "" && r.IntN(4) == 0 {
		now = item{}
	}
	s.set(before, now)
}

// TestSeveralSources merges two streams with different lag. Rows move between the sources, reuse
// each other's unique values and change the case of their keys. Only rows with a conflict key may
// be wrong afterward, and recopying them must fix all differences.
func TestSeveralSources(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			to := dial(t, servers.Start(t, flavor))
			run(t, to, "CREATE DATABASE shop",
				"CREATE TABLE shop.item (id VARCHAR(5) CHARACTER SET latin1 PRIMARY KEY, owner INT, u INT "+
					"UNIQUE, n INT)",
				"CREATE DATABASE _pelorus", "CREATE TABLE "+move.StreamTable+" ("+move.StreamTableDefinition+")",
				"CREATE TABLE "+move.ConflictTable+" ("+move.ConflictTableDefinition+")")
			tables, err := tabledef.Load(t.Context(), to, "shop", nil)
			if err != nil {
				t.Fatal(err)
			}
			r := testenv.Rand(t)
			wrong, recopied := 0, 0
			for round := range 100 {
				s := &sources{table: tables[0].MultiSource([]string{"owner"}), rows: map[string]item{}}
				for range 60 {
					s.randomChange(r)
				}
				w, n := s.merge(t, r, to, round)
				wrong, recopied = wrong+w, recopied+n
			}
			t.Logf("%d rows were wrong, %d were recopied", wrong, recopied)
			if wrong == 0 {
				t.Error("no row was wrong before the recopy, so the test proves nothing")
			}
		})
	}
}

// merge applies both binlogs to the target. It returns the number of wrong rows and of conflict
// keys.
func (s *sources) merge(t *testing.T, r *rand.Rand, to *client.Conn, round int) (wrong, conflicts int) {
	t.Helper()
	run(t, to, "DELETE FROM shop.item")
	var streams [2]*applier.Writer
	var ids [2]string
	for i := range streams {
		ids[i] = fmt.Sprint("s", i, " ", round)
		run(t, to, move.CreateStreamSQL(ids[i], 0, "", ""))
		var err error
		if streams[i], _, _, err = applier.Acquire(t.Context(), to, ids[i], 1); err != nil {
			t.Fatal(err)
		}
	}
	for left := s.logs; len(left[0])+len(left[1]) > 0; {
		i := r.IntN(2)
		n := min(len(left[i]), 1+r.IntN(20))
		b := s.table.NewBatch()
		for _, c := range left[i][:n] {
			b.AddChange(c.before, c.after)
		}
		left[i] = left[i][n:]
		if err := streams[i].Write(t.Context(), []*move.Batch{b}, "", ""); err != nil {
			t.Fatal(err)
		}
	}
	keys := map[string]move.Key{}
	for _, id := range ids {
		for last := (*move.ConflictKey)(nil); ; {
			_, rows, err := to.QueryAll(t.Context(), move.ReadConflictsSQL(id, last, 2))
			if err != nil {
				t.Fatal(err)
			}
			if len(rows) == 0 {
				break
			}
			for _, r := range rows {
				d, err := move.ParseConflictKey(client.Raw(r))
				if err != nil {
					t.Fatal(err)
				}
				keys[d.Key.String()], last = d.Key, &d
			}
		}
	}
	var sourceRows []move.Row
	for _, i := range s.rows {
		if row := s.row(i); keys[row.Key().String()] != nil {
			sourceRows = append(sourceRows, row)
		}
	}
	for _, id := range s.differingIDs(t, to) {
		wrong++
		if keys[s.row(item{id: id}).Key().String()] == nil {
			t.Fatalf("round %d: row %q is wrong but has no conflict key", round, id)
		}
	}
	run(t, to, slices.Collect(s.table.RecopySQL("INSERT", slices.Collect(maps.Values(keys)), sourceRows, 1000))...)
	if left := s.differingIDs(t, to); left != nil {
		t.Fatalf("round %d: rows %q are wrong after the recopy", round, left)
	}
	return wrong, len(keys)
}

// differingIDs returns the IDs of the rows that are not byte-identical on the target and the
// sources.
func (s *sources) differingIDs(t *testing.T, to *client.Conn) (out []string) {
	t.Helper()
	_, rows, err := to.QueryAll(t.Context(), "SELECT id, owner, u, n FROM shop.item")
	if err != nil {
		t.Fatal(err)
	}
	onTarget := map[string]string{}
	for _, r := range rows {
		onTarget[r[0].String()] = fmt.Sprintf("%s %s %s", r[1], r[2], r[3])
	}
	for _, i := range s.rows {
		if onTarget[i.id] != fmt.Sprintf("%d %d %d", i.owner, i.u, i.n) {
			out = append(out, i.id)
		}
		delete(onTarget, i.id)
	}
	return slices.AppendSeq(out, maps.Keys(onTarget))
}
