package weave

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	insertType, deleteType = 30, 32
	unchecked, sqlKeys     = event.FlagNoForeignKeyChecks, event.FlagSQLForeignKeys
)

// row describes an element of a branch. One without a name is a savepoint of the kind stamp.Run.
type row struct {
	name    string
	stamp   int64
	role    stamp.Role
	flags   uint32
	inserts bool
}

// events returns the element. Its table has the row's name.
func (r row) events() *changev1.RowEvents {
	if r.name == "" {
		return &changev1.RowEvents{Stamp: &r.stamp}
	}
	e := &changev1.RowEvents{
		Database: new("shop"), Table: &r.name, Type: new(uint32(deleteType)), Flags: &r.flags, Stamp: &r.stamp,
		Role: new(uint32(r.role)), Bodies: [][]byte{{0}},
	}
	if r.inserts {
		e.Type = new(uint32(insertType))
	}
	return e
}

func branch(shard string, rows []row) Branch {
	return Branch{Shard: shard, Rows: func(yield func(*changev1.RowEvents, error) bool) {
		for _, r := range rows {
			if !yield(r.events(), nil) {
				return
			}
		}
	}}
}

func keyspace() *mergedlog.Keyspace {
	k := &mergedlog.Keyspace{}
	k.Update(&topo.KeyspaceView{Databases: map[string]*topo.Database{"shop": {
		Name: "shop", DBName: "shop", VSchema: `{"sharded": true, "tables": {"ref": {"type": "reference"}}}`,
	}}})
	return k
}

func TestTransaction(t *testing.T) {
	const routed, original, copied = stamp.Routed, stamp.Routed | stamp.Original, stamp.Routed | stamp.Copy
	for name, c := range map[string]struct {
		first, second []row
		// want has the names of the rows, with a ! if they have no foreign key checks.
		want string
	}{
		"statements in turn": {
			first:  []row{{name: "b", stamp: 2}, {name: "c", stamp: 3}, {name: "e", stamp: 5}},
			second: []row{{name: "a", stamp: 1}, {name: "d", stamp: 4}},
			want:   "a b c d e",
		},
		"rows without a stamp get the next one": {
			first:  []row{{name: "b"}, {name: "c"}, {stamp: 2}, {name: "e"}, {name: "f", stamp: 5}, {name: "h"}},
			second: []row{{name: "a"}, {stamp: 1}, {name: "d", stamp: 3}, {name: "g"}, {stamp: 6}},
			want:   "a b c d e f g h",
		},
		"a branch keeps its order whatever its stamps say": {
			first:  []row{{name: "b", stamp: 9}, {name: "c", stamp: 1}},
			second: []row{{name: "a", stamp: 5}},
			want:   "a b c",
		},
		"a former reference table": {
			first:  []row{{name: "a", stamp: 1, role: original}},
			second: []row{{name: "a", stamp: 2, role: copied}},
			want:   "a",
		},
		"a table that has become a reference table since": {
			second: []row{{name: "ref", stamp: 1, role: routed}, {name: "ref", role: routed}},
			want:   "ref ref",
		},
		"writers without labels": {
			first:  []row{{name: "ref"}},
			second: []row{{name: "ref"}, {name: "a"}},
			want:   "ref a",
		},
		"a copy that commits by itself": {second: []row{{name: "a", stamp: 1, role: copied}}},
		"actions and moves": {
			first:  []row{{name: "a", stamp: 1}, {name: "x", stamp: 2, role: stamp.Implied}},
			second: []row{{name: "x", stamp: 3, role: stamp.Implied}, {name: "lookup"}},
			want:   "a lookup",
		},
		"checks": {
			first: []row{
				{name: "a", role: stamp.Unordered, inserts: true}, {name: "b", role: stamp.Unordered},
				{name: "c", role: stamp.Unchecked}, {name: "d", role: stamp.Checked, flags: unchecked},
			},
			want: "a! b c! d",
		},
		"logged cascades": {
			first: []row{
				// An ordinary table's are complete.
				{name: "a", stamp: 1, flags: sqlKeys | unchecked}, {name: "b", stamp: 1, flags: sqlKeys},
				// This session has no checks.
				{name: "c", stamp: 2, role: original, flags: sqlKeys | unchecked},
				{name: "x", stamp: 3, role: original, flags: sqlKeys | unchecked},
				{name: "y", stamp: 3, role: original, flags: sqlKeys | unchecked},
				{name: "d", stamp: 3, role: original, flags: sqlKeys},
				{name: "e", stamp: 4, role: original, flags: sqlKeys | unchecked}, {stamp: 4},
			},
			want: "a! b c! d e!",
		},
	} {
		var branches []Branch
		if c.first != nil {
			branches = append(branches, branch("-80", c.first))
		}
		if c.second != nil {
			branches = append(branches, branch("80-", c.second))
		}
		for range 2 {
			var got []string
			for events, err := range Transaction(branches, keyspace()) {
				if err != nil {
					t.Fatal(err)
				}
				if events.GetFlags() == sqlKeys {
					t.Errorf("%s: row %s claims that all its cascades are logged", name, events.GetTable())
				}
				got = append(got, events.GetTable()+map[uint32]string{unchecked: "!"}[events.GetFlags()&unchecked])
			}
			if strings.Join(got, " ") != c.want {
				t.Errorf("%s: got %v, want %s", name, got, c.want)
			}
			slices.Reverse(branches)
		}
	}
}

// TestStreams shows that the branches are read no further than necessary, and are all closed.
func TestStreams(t *testing.T) {
	read, open := 0, 0
	endless := func(yield func(*changev1.RowEvents, error) bool) {
		open++
		defer func() { open-- }()
		for at := int64(1); yield(row{name: "a", stamp: at}.events(), nil); at++ {
			read++
		}
	}
	taken := 0
	for range Transaction([]Branch{{"-80", endless}, {"80-", endless}}, keyspace()) {
		taken++
		if taken == 1000 {
			break
		}
	}
	if read > taken || open != 0 {
		t.Errorf("%d events were read for %d, and %d branches are still open", read, taken, open)
	}
}

func TestErrorOfBranch(t *testing.T) {
	failure := errors.New("the file is gone")
	for _, last := range []row{
		{name: "a", stamp: 1}, {name: "a"}, {name: "a", stamp: 1, role: stamp.Original, flags: sqlKeys | unchecked},
	} {
		failing := Branch{"-80", func(yield func(*changev1.RowEvents, error) bool) {
			_ = yield(last.events(), nil) && yield(nil, failure)
		}}
		for _, branches := range [][]Branch{{failing}, {failing, branch("80-", []row{{name: "b", stamp: 2}})}} {
			var got error
			for _, err := range Transaction(branches, keyspace()) {
				got = err
			}
			if !errors.Is(got, failure) {
				t.Errorf("%d branches that end with %+v give %v", len(branches), last, got)
			}
		}
	}
}
