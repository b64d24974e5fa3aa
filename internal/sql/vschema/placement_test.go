package vschema

import (
	"fmt"
	"maps"
	"testing"
)

const spreadJSON = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}}, "tables": {
	"big": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "ref": {"type": "reference"},
	"empty": {}, "seq": {"type": "sequence"}, "pinned": {"pinned": "10"}}}`

// tenants returns the keyspace shop with a spread and a compact database besides its first.
func tenants() map[string]Input {
	shards := []string{"-80", "80-"}
	return map[string]Input{
		"shop":    {JSON: spreadJSON, Shards: shards},
		"spread":  {JSON: spreadJSON, Keyspace: "shop", Shards: shards, Home: []byte{0x90}},
		"compact": {Keyspace: "shop", Shards: shards, Home: []byte{0xa0}},
	}
}

func TestPlacement(t *testing.T) {
	c, problems := NewCluster(tenants(), "", 1)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	for _, test := range []struct{ database, table, want string }{
		{"shop", "undeclared", "unsharded 00"}, {"spread", "undeclared", "unsharded 90"},
		{"spread", "empty", "unsharded 90"}, {"spread", "seq", "unsharded 90"}, {"spread", "pinned", "unsharded 10"},
		{"spread", "big", "sharded "}, {"spread", "ref", "reference "}, {"compact", "big", "unsharded a0"},
	} {
		table, err := c.FindTable(test.database, "", test.table)
		if err != nil {
			t.Errorf("%v: %v", test, err)
			continue
		}
		if got := fmt.Sprintf("%s %x", table.Placement(), table.KeyspaceID()); got != test.want {
			t.Errorf("%v: the table says %s", test, got)
		}
		doc, _ := Parse(table.Database.Input().JSON)
		id := doc.KeyspaceID(test.table, table.Database.Home)
		if got := fmt.Sprintf("%s %x", doc.Placement(test.table), id); got != test.want {
			t.Errorf("%v: the document says %s", test, got)
		}
	}
	if shards := c.Database("compact").Shards; len(shards) != 1 || shards[0].Name != "80-" {
		t.Errorf("the compact database is on %v", shards)
	}
}

func TestRecompile(t *testing.T) {
	inputs := tenants()
	inputs["bad"] = Input{JSON: "{"}
	before, _ := NewCluster(inputs, "", 1)

	inputs = maps.Clone(inputs)
	inputs["main"] = Input{JSON: `{"tables": {"copy": {"type": "reference", "source": "spread.ref"}}}`}
	after, problems := before.Recompile(inputs, "", 2)
	if len(problems) != 1 {
		t.Errorf("the problems are %v, want that of the unchanged vschema", problems)
	}
	if after.Database("shop") != before.Database("shop") {
		t.Error("an unaffected database was compiled again")
	}
	if after.Database("spread").source.doc != before.Database("spread").source.doc {
		t.Error("an unchanged document was parsed again")
	}
	copies := func(c *Cluster) int { return len(c.Database("spread").Table("ref").ReferencedBy) }
	without, _ := after.With(map[string]string{"main": ""})
	if copies(before) != 0 || copies(after) != 1 || copies(without) != 0 {
		t.Errorf("the source has %d, %d and %d copies, want 0, 1 and 0", copies(before), copies(after), copies(without))
	}
}

func TestIsSharded(t *testing.T) {
	for text, want := range map[string]bool{
		"": false, "{}": false, spreadJSON: true, "{": true,
		(&Document{}).Encode(): false, (&Document{Sharded: true}).Encode(): true,
	} {
		if got := IsSharded(text); got != want {
			t.Errorf("%q: %v", text, got)
		}
	}
}
