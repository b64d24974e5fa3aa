package constraint

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// lookupVSchema compiles the databases for a state of table t. Its words change an owned, readable
// lookup vindex on column v.
func lookupVSchema(t *testing.T, state string) *vschema.Cluster {
	t.Helper()
	choose := func(word, with, without string) string {
		if strings.Contains(state, word) {
			return with
		}
		return without
	}
	lookup := fmt.Sprintf(`, "by_v": {"type": %q, %s "params": {"table": %q, "from": "v", "to": %q, "write_only": %q}}`,
		choose("hashed", "lookup_hash", choose("consistent", "consistent_lookup", "lookup")),
		choose("unowned", "", `"owner": "t",`), choose("absent", "main.absent", choose("other", "main.o", "main.l")),
		choose("retargeted", "w", "k"), choose("write_only", "true", "false"))
	use := fmt.Sprintf(`, {"column": %q, "name": "by_v"}`, choose("recolumned", "w", "v"))
	text := fmt.Sprintf(`{"sharded": true, "vindexes": {"h": {"type": "hash"}%s},
		"tables": {"t": {"column_vindexes": [{"column": "id", "name": "h"}%s]}}}`,
		choose("none", "", lookup), choose("none", "", use))
	c, problems := vschema.NewCluster(map[string]vschema.Input{
		"main": {},
		"shop": {JSON: choose("undeclared", `{"sharded": true}`, text), Shards: []string{"-80", "80-"}},
	}, "", 0)
	if problems != nil {
		t.Fatalf("%s: %v", state, problems)
	}
	return c
}

func TestLookupMustFindExistingRows(t *testing.T) {
	const columns = " (id int primary key, v int, w int, k int)"
	tables := catalogtest.New(map[string][]string{"shop": {"t" + columns}, "main": {"l" + columns, "o" + columns}})
	for _, c := range []struct {
		from, to string
		// shards is the number of shards on which t has rows. Every lookup table has a row unless
		// noEntries is set.
		shards             int
		noEntries, refused bool
	}{
		{from: "none", to: "plain"},
		{from: "none", to: "plain", shards: 1, refused: true},
		{from: "none", to: "write_only", shards: 2, refused: true},
		{from: "none", to: "absent", shards: 2, refused: true},
		{from: "write_only", to: "plain"},
		{from: "write_only", to: "plain", shards: 2, refused: true},
		{from: "unowned", to: "plain", shards: 2, refused: true},
		{from: "plain", to: "other", shards: 2, refused: true},
		{from: "plain", to: "hashed", shards: 2, refused: true},
		{from: "plain", to: "retargeted", shards: 2, refused: true},
		{from: "plain", to: "recolumned", shards: 2, refused: true},
		{from: "plain", to: "plain", shards: 2},
		{from: "plain", to: "consistent", shards: 2},
		{from: "plain", to: "write_only", shards: 2},
		{from: "write_only", to: "write_only", shards: 2},
		{from: "none", to: "unowned", shards: 2},
		{from: "none", to: "unowned", shards: 2, noEntries: true, refused: true},
		{from: "none", to: "unowned absent", shards: 2, refused: true},
		{from: "unowned write_only", to: "unowned", shards: 2, noEntries: true, refused: true},
		{from: "undeclared", to: "plain", shards: 2},
		{from: "undeclared", to: "plain", shards: 2, noEntries: true, refused: true},
		{from: "undeclared", to: "plain", shards: 1, refused: true},
	} {
		query := func(database, sql string) (map[string][]string, error) {
			rows := map[string][]string{"-80": nil, "80-": nil}
			switch {
			case !strings.HasPrefix(sql, "SELECT 1 "): // the sample for the primary vindex
			case database == "shop":
				for _, shard := range []string{"-80", "80-"}[:c.shards] {
					rows[shard] = []string{"1"}
				}
			case !c.noEntries:
				rows["-80"] = []string{"1"}
			}
			return rows, nil
		}
		before, after := lookupVSchema(t, c.from), lookupVSchema(t, c.to)
		err := Schema{VSchema: before, Catalog: tables}.CheckVSchema(after, query)
		namesIndex := errcode.Has(err, errcode.PlacementChange) &&
			strings.Contains(err.Error(), "CREATE GLOBAL INDEX `by_v` ON `t` (")
		if (err != nil) != c.refused || namesIndex != c.refused {
			t.Errorf("%+v: got %v", c, err)
		}
		// Without the servers, vschema apply must refuse whatever their rows could make it refuse.
		old, next := before.Database("shop").Table("t"), after.Database("shop").Table("t")
		if c.refused && len(next.Owned()) > 0 && !GainsLookup(old, next) {
			t.Errorf("%+v: the table gains no lookup vindex", c)
		}
	}
}
