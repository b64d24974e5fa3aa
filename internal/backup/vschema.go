package backup

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// DetachVSchema returns the vschema for a copy of database from. names has the new name of each
// database that is copied with it, and its own. No other vschema finds its tables by name, and
// writes to it never reach or wait for the tables of a live database. Sequences there stay in use.
// notes describes what was removed. It fails if a table's primary vindex is such a lookup.
func DetachVSchema(text, from string, names map[string]string) (out string, notes []string, _ error) {
	doc := new(vschema.Document)
	if text != "" {
		var err error
		if doc, err = vschema.Parse(text); err != nil {
			return "", nil, fmt.Errorf("parse the archived vschema of %s: %w", from, err)
		}
	}
	doc.RequireExplicitRouting = true
	// own returns a table name for use in the copy, and whether the table is copied too.
	own := func(name string) (string, bool) {
		database, table, qualified := strings.Cut(strings.TrimSpace(name), ".")
		if !qualified {
			_, declared := doc.Tables[strings.Trim(database, "`")]
			return name, declared
		}
		if copied := names[strings.Trim(database, "`")]; copied != "" {
			return copied + "." + table, true
		}
		return name, false
	}
	foreign := map[string]bool{}
	for name, v := range doc.Vindexes {
		if table, isLookup := v.Params["table"]; isLookup {
			var ok bool
			v.Params["table"], ok = own(table)
			foreign[name] = !ok
		}
	}
	primary := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(doc.Tables)) {
		t := doc.Tables[name]
		if t.AutoIncrement != nil {
			t.AutoIncrement.Sequence, _ = own(t.AutoIncrement.Sequence)
		}
		if source, isCopied := own(t.Source); isCopied && strings.Contains(source, ".") {
			t.Source = source
		} else if t.Source != "" {
			notes = append(notes, fmt.Sprintf("reference table %s no longer follows its source %s", name, t.Source))
			t.Source = ""
		}
		var keys []vschema.ForeignKeyDoc
		for _, key := range t.ForeignKeys {
			parent := key.ParentDatabase
			if parent != "" && names[parent] == "" {
				notes = append(notes, fmt.Sprintf("foreign key %s of %s is removed, because its parent is in %s",
					key.Name, name, parent))
				continue
			}
			key.ParentDatabase = names[parent]
			keys = append(keys, key)
		}
		t.ForeignKeys = keys
		if len(t.ColumnVindexes) > 0 {
			primary[t.ColumnVindexes[0].Name] = true
			rest := slices.DeleteFunc(t.ColumnVindexes[1:], func(c vschema.ColumnVindexDoc) bool {
				return foreign[c.Name]
			})
			t.ColumnVindexes = t.ColumnVindexes[:1+len(rest)]
		}
		doc.Tables[name] = t
	}
	for _, name := range slices.Sorted(maps.Keys(foreign)) {
		switch v := doc.Vindexes[name]; {
		case !foreign[name]:
		case primary[name]:
			// A query by that key would miss each row whose entry has changed since.
			return "", nil, fmt.Errorf("cannot copy database %s: its primary vindex %s would read the live table %s; "+
				"restore single tables instead, or the whole cluster", from, name, v.Params["table"])
		default:
			notes = append(notes, fmt.Sprintf("vindex %s is removed, because its table %s is in another keyspace",
				name, v.Params["table"]))
			delete(doc.Vindexes, name)
		}
	}
	return doc.Encode(), notes, nil
}
