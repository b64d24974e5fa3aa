package copier

import (
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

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
		r := rotation{Rotation: ddl.Rotation{Named: strings.Fields(tt.named), Created: strings.Fields(tt.created)}}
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
