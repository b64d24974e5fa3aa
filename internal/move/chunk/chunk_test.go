package chunk_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// newTable returns a table whose primary key has the columns k0, k1 and so on, of the given types.
// Without types it has no key.
func newTable(t *testing.T, keyTypes ...string) *move.Table {
	t.Helper()
	definition := &catalog.Table{Name: "t", Columns: []catalog.Column{{Name: "v", Type: catalog.ParseType("int", "")}}}
	key := catalog.Index{Name: "PRIMARY", Unique: true}
	for i, typ := range keyTypes {
		name := fmt.Sprint("k", i)
		definition.Columns = append(definition.Columns, catalog.Column{Name: name, Type: catalog.ParseType(typ, "")})
		key.Parts = append(key.Parts, catalog.IndexPart{Column: name})
	}
	definition.Indexes = []catalog.Index{key}
	table, err := move.NewTable("d", definition)
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// server answers move.Table.NthKeySQL for a table with sorted integer keys.
type server struct {
	keys    []int
	queries int
	err     error
}

var nthKey = regexp.MustCompile(`(?:> (\d+)\).*?)?(?:<= (\d+)\).*?)?OFFSET (\d+)$`)

func (s *server) QueryAll(_ context.Context, sql string) ([]wire.Column, [][]client.Value, error) {
	s.queries++
	m := nthKey.FindStringSubmatch(sql)
	keys := s.within(m[1], m[2])
	offset, _ := strconv.Atoi(m[3])
	if s.err != nil || offset >= len(keys) {
		return nil, nil, s.err
	}
	return nil, [][]client.Value{{client.Value(strconv.Itoa(keys[offset]))}}, nil
}

// within returns the keys in (after, upto]. An empty bound is open.
func (s *server) within(after, upto string) []int {
	position := func(bound string, open int) int {
		if bound == "" {
			return open
		}
		n, _ := strconv.Atoi(bound)
		at, _ := slices.BinarySearch(s.keys, n+1)
		return at
	}
	return s.keys[position(after, 0):position(upto, len(s.keys))]
}

// keys returns n keys that start at first and are step apart.
func keys(first, step, n int) []int {
	out := make([]int, n)
	for i := range out {
		out[i] = first + i*step
	}
	return out
}

func TestRanges(t *testing.T) {
	exact := chunk.Fixed(10, 0)
	estimated := exact
	estimated.WorstCaseRows = 30
	for _, c := range []struct {
		name    string
		limits  chunk.Limits
		after   move.Key
		servers [][]int
		rows    []int // of each chunk
		queries int
	}{
		{"empty table", exact, nil, [][]int{nil}, []int{0}, 1},
		{"partial last chunk", exact, nil, [][]int{keys(1, 1, 25)}, []int{10, 10, 5}, 3},
		{"empty last chunk", exact, nil, [][]int{keys(1, 1, 20)}, []int{10, 10, 0}, 3},
		{"resumed", exact, move.Key{"12"}, [][]int{keys(1, 1, 25)}, []int{10, 3}, 2},
		// The first chunk is open, so the spread is known only after the second.
		{"dense keys", estimated, nil, [][]int{keys(1, 2, 50)}, []int{10, 10, 10, 10, 10, 0, 0}, 3},
		{"sparse keys", estimated, nil, [][]int{keys(1, 9, 35)}, []int{10, 10, 10, 5}, 4},
		{"keys become denser", estimated, nil, [][]int{append(keys(8, 8, 20), keys(161, 1, 30)...)},
			[]int{10, 10, 30, 0, 0}, 3},
		{"two servers", estimated, nil, [][]int{keys(1, 100, 12), keys(0, 100, 12)}, []int{10, 10, 4}, 6},
		{"first server is empty", estimated, nil, [][]int{nil, keys(1, 100, 7)}, []int{5, 2}, 4},
		{"second server is skewed", estimated, nil, [][]int{keys(1000, 1000, 5), keys(1, 50, 15)},
			[]int{10, 10, 0}, 6},
	} {
		var fakes []*server
		var servers []chunk.Server
		for _, keys := range c.servers {
			fakes = append(fakes, &server{keys: keys})
			servers = append(servers, fakes[len(fakes)-1])
		}
		var sizes []int
		scan := chunk.NewScan(newTable(t, "int"), c.after, chunk.NewSizer(c.limits))
		for end := c.after; !scan.Done(); {
			next, err := scan.Next(t.Context(), servers...)
			if err != nil || !slices.Equal(next.After, end) {
				t.Fatalf("%s: chunk %v after key %v, error %v", c.name, next, end, err)
			}
			end = next.Upto
			rows := 0
			for _, s := range fakes {
				rows += len(s.within(next.After.String(), next.Upto.String()))
			}
			sizes = append(sizes, rows)
			scan.Observe(next, chunk.Result{Rows: rows})
		}
		queries := 0
		for _, s := range fakes {
			queries += s.queries
		}
		if !slices.Equal(sizes, c.rows) || queries != c.queries {
			t.Errorf("%s: chunks of %v rows with %d queries, want %v with %d",
				c.name, sizes, queries, c.rows, c.queries)
		}
	}
}

func TestTableWithoutKey(t *testing.T) {
	s := new(server)
	scan := chunk.NewScan(newTable(t), nil, chunk.NewSizer(chunk.Fixed(10, 10)))
	got, err := scan.Next(t.Context(), s)
	whole := got.After == nil && got.Upto == nil
	if err != nil || !whole || !scan.Done() {
		t.Errorf("chunk %v, error %v", got, err)
	}
	if s.queries > 0 {
		t.Errorf("%d queries", s.queries)
	}
}

func TestFailedQueryKeepsPosition(t *testing.T) {
	s := &server{keys: keys(1, 1, 30), err: io.EOF}
	scan := chunk.NewScan(newTable(t, "int"), move.Key{"5"}, chunk.NewSizer(chunk.Fixed(10, 10)))
	if _, err := scan.Next(t.Context(), s); !errors.Is(err, io.EOF) || scan.Done() {
		t.Fatalf("error %v, done %v", err, scan.Done())
	}
	s.err = nil
	if got, err := scan.Next(t.Context(), s); err != nil || fmt.Sprint(got.Range) != "{5 15}" {
		t.Errorf("chunk %v, error %v", got, err)
	}
}

func TestSizes(t *testing.T) {
	timed := chunk.Limits{
		FirstRows: 100, MinRows: 20, MaxRows: 5000, UnseekableRows: 9000, Growth: 4, Duration: time.Second,
	}
	buffered := timed
	buffered.Bytes = 1 << 20
	seekable := newTable(t, "int")
	unseekable := newTable(t, "set('a'"+strings.Repeat(",'b'", 19)+")", "int")
	for _, c := range []struct {
		name     string
		table    *move.Table
		limits   chunk.Limits
		rowTime  time.Duration
		rowBytes int
		want     []int
	}{
		{"fast rows", seekable, timed, time.Microsecond, 0, []int{100, 400, 1600, 5000, 5000}},
		{"slow rows", seekable, timed, time.Millisecond, 0, []int{100, 400, 1000, 1000}},
		{"very slow rows", seekable, timed, time.Second, 0, []int{100, 20, 20}},
		{"large rows", seekable, buffered, 0, 1 << 10, []int{100, 400, 1024, 1024}},
		{"memory overrides MinRows", seekable, buffered, time.Second, 4 << 20, []int{100, 1, 1}},
		{"unseekable", unseekable, timed, time.Second, 0, []int{100, 9000, 9000}},
		{"unseekable and buffered", unseekable, buffered, time.Second, 1, []int{100, 400, 1600, 6400, 9000}},
		{"unseekable with large rows", unseekable, buffered, 0, 1 << 10, []int{100, 400, 1024, 1024}},
		{"fixed", seekable, chunk.Fixed(50, 700), time.Second, 1 << 20, []int{50, 50}},
		{"fixed and unseekable", unseekable, chunk.Fixed(50, 700), 0, 0, []int{50, 700, 700}},
	} {
		s := chunk.NewSizer(c.limits)
		var got []int
		for range c.want {
			n := s.Rows()
			got = append(got, n)
			s.Observe(c.table, chunk.Result{Rows: n, Bytes: n * c.rowBytes, Elapsed: time.Duration(n) * c.rowTime})
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: sizes %v, want %v", c.name, got, c.want)
		}
	}
	s := chunk.NewSizer(timed)
	for _, want := range []int{25, 6, 1, 1} {
		s.Shrink()
		if s.Rows() != want {
			t.Errorf("shrunk to %d, want %d", s.Rows(), want)
		}
	}
}

// TestContention checks that chunks of an idle table grow to the time limit. On a busy table few
// chunks may be read twice, and they must stay reasonably large.
func TestContention(t *testing.T) {
	limits := chunk.Limits{FirstRows: 2000, MinRows: 100, MaxRows: 40_000, Growth: 2, Duration: 300 * time.Millisecond}
	table := newTable(t, "int")
	for _, c := range []struct {
		name string
		// perRow is the time per row. inFlight is the probability that a row is changing.
		perRow           time.Duration
		inFlight         float64
		minRows, maxRows int
		reread           float64
	}{
		{"quiet", time.Microsecond, 0, limits.MaxRows * 9 / 10, limits.MaxRows, 0},
		{"quiet, with large rows", time.Millisecond, 0, 290, 320, 0},
		{"busy", time.Microsecond, 4e-6, 10_000, 40_000, 0.12},
		{"all rows change constantly", time.Microsecond, 1, limits.FirstRows, limits.FirstRows, 1},
	} {
		const chunks = 1000
		rnd := testenv.Rand(t, c.name)
		s := chunk.NewSizer(limits)
		rows, reread := 0, 0
		for range chunks {
			n := s.Rows()
			contended := rnd.Float64() >= math.Pow(1-c.inFlight, float64(n))
			rows += n
			if contended {
				reread += n
			}
			s.Observe(table, chunk.Result{Rows: n, Elapsed: time.Duration(n) * c.perRow, Contended: contended})
		}
		if mean := rows / chunks; mean < c.minRows || mean > c.maxRows || float64(reread) > c.reread*float64(rows) {
			t.Errorf("%s: chunks of %d rows, %d%% reread", c.name, mean, 100*reread/rows)
		}
	}
}
