package vschema

import (
	"slices"
	"testing"
)

func TestChangedSince(t *testing.T) {
	compile := func(vindexType, tables string, home byte) *Database {
		t.Helper()
		text := `{"sharded": true, "vindexes": {"h": {"type": "` + vindexType + `"}}, "tables": {
			"t": {"column_vindexes": [{"column": "id", "name": "h"}]}` + tables + `}}`
		c, problems := NewCluster(map[string]Input{"shop": {JSON: text, Home: []byte{home}}}, "", 0)
		if problems != nil {
			t.Fatal(problems)
		}
		return c.Database("shop")
	}
	const child = `, "c": {"foreign_keys": [
		{"name": "k", "columns": ["t_id"], "parent_table": "t", "parent_columns": ["id"]}]}`
	before := compile("hash", "", 0)
	for name, c := range map[string]struct {
		db     *Database
		tables []string
		all    bool
	}{
		"nothing":        {compile("hash", "", 0), nil, false},
		"a new entry":    {compile("hash", `, "r": {"type": "reference"}`, 0), []string{"r"}, false},
		"another vindex": {compile("xxhash", "", 0), []string{"t"}, false},
		"a foreign key":  {compile("hash", child, 0), []string{"c", "t"}, false},
		"another home":   {compile("hash", "", 1), nil, true},
	} {
		for _, pair := range [][2]*Database{{c.db, before}, {before, c.db}} {
			if tables, all := pair[0].ChangedSince(pair[1]); !slices.Equal(tables, c.tables) || all != c.all {
				t.Errorf("%s: got %v and %v, want %v and %v", name, tables, all, c.tables, c.all)
			}
		}
	}
}
