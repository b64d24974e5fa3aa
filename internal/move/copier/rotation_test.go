package copier

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

func describeRotation(text string) string {
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	x, ok := parsed.(*parse.DDLStmt)
	if !ok || len(x.Tables) != 1 {
		return "other"
	}
	r, ok := parseRotation(x, text)
	if !ok {
		return "other"
	}
	return fmt.Sprint([]string{"truncation", "removal", "layout", "maintenance"}[r.kind], r.named, r.created,
		r.ifExists)
}

var rotationCases = map[string]string{
	"TRUNCATE t":                                                      "truncation[] [] false",
	"ALTER TABLE d.t TRUNCATE PARTITION ALL":                          "truncation[] [] false",
	"ALTER TABLE t TRUNCATE PARTITION `all`":                          "truncation[all] [] false",
	"/* a */ alter table `t` /* b */ drop partition P0 ,`a``b,c`":     "removal[p0 a`b,c] [] false",
	"ALTER TABLE t DROP PARTITION IF EXISTS p0":                       "removal[p0] [] true",
	"ALTER TABLE t DROP PARTITION été":                                "removal[été] [] false",
	"ALTER TABLE t ADD PARTITION(PARTITION p3 VALUES LESS THAN (30))": "layout[] [p3] false",
	"ALTER TABLE t REORGANIZE PARTITION a, `into` INTO (PARTITION c VALUES IN (1,2),PARTITION `b` VALUES IN (3))": "" +
		"layout[a into] [c b] false",
	"ALTER TABLE t OPTIMIZE PARTITION p0":                   "maintenance[] [] false",
	"ALTER TABLE t ADD PARTITION PARTITIONS 2":              "other",
	"ALTER TABLE t COALESCE PARTITION 2":                    "other",
	"ALTER TABLE t DROP partition_key":                      "other",
	"ALTER TABLE t EXCHANGE PARTITION p0 WITH TABLE u":      "other",
	"ALTER TABLE t COMMENT 'DROP PARTITION p0'":             "other",
	"ALTER TABLE t PARTITION BY HASH (id) (PARTITION only)": "other",
}

func TestParseRotation(t *testing.T) {
	for text, want := range rotationCases {
		if got := describeRotation(text); got != want {
			t.Errorf("%s: got %s, want %s", text, got, want)
		}
	}
}

func FuzzParseRotation(f *testing.F) {
	for text := range rotationCases {
		f.Add(text)
	}
	f.Fuzz(func(_ *testing.T, text string) { describeRotation(text) })
}

func TestLayoutIsApplied(t *testing.T) {
	for _, tt := range []struct {
		named, created, have string
		want                 bool
	}{
		{"", "c", "a b", false}, {"", "c", "a b c", true},
		{"max", "c max", "a max", false}, {"max", "c max", "a c max", true},
		{"a b", "b", "a b", false}, {"a b", "b", "b", true},
		{"a", "a", "a", false},
	} {
		r := rotation{named: strings.Fields(tt.named), created: strings.Fields(tt.created)}
		if got := r.isApplied(strings.Fields(tt.have)); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

// The copy phase must neither skip a table nor wait for a suspended one.
func TestSkipSuspended(t *testing.T) {
	for _, tt := range []struct{ at, suspended, want string }{
		{"a", "z", "a"}, {"z", "z", "a"}, {"a", "a m", "copied"}, {"z", "z a", "m"}, {"dropped", "", "z"},
	} {
		c := &copier{Config: Config{Recovery: &Recovery{Requests: map[string]Request{}}}}
		for i, name := range []string{"z", "a", "m"} {
			table := &move.Table{Name: name}
			c.Tables, c.targetTables = append(c.Tables, Table{Table: table}), append(c.targetTables, table)
			c.Recovery.Requests[name] = Request{Order: i}
		}
		p := Progress{Table: tt.at, LastKey: move.Key{"1"}}
		for name := range strings.FieldsSeq(tt.suspended) {
			p = p.withSuspended(name, "a test")
		}
		p = c.skipSuspended(p)
		got := p.Table
		if p.Copied {
			got = "copied"
		}
		if got != tt.want || (p.LastKey != nil) != (got == tt.at) || len(c.Tables) != 3-len(p.Stale) {
			t.Errorf("%+v: continues at %s after %v with %d tables", tt, got, p.LastKey, len(c.Tables))
		}
	}
}
