package trash

import (
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// excerpt returns a document with the entries of some tables, and their vindexes. The servers may
// ignore the case of the names.
func excerpt(doc *vschema.Document, tables []string) *vschema.Document {
	out := &vschema.Document{
		Sharded: doc.Sharded, Tables: map[string]vschema.TableDoc{}, Vindexes: map[string]vschema.VindexDoc{},
	}
	for name, entry := range doc.Tables {
		if !slices.ContainsFunc(tables, func(table string) bool { return strings.EqualFold(table, name) }) {
			continue
		}
		out.Tables[name] = entry
		for _, v := range entry.ColumnVindexes {
			out.Vindexes[v.Name] = doc.Vindexes[v.Name]
		}
	}
	return out
}

// placement is all of an entry that decides which shard has a row.
type placement struct {
	isReference bool
	pinned      string
	columns     string
	vindexType  string
	params      map[string]string
}

func placementOf(doc *vschema.Document, table string) (p placement) {
	entry := doc.Tables[table]
	p.isReference = entry.Type == vschema.TypeReference
	p.pinned = entry.Pinned
	if len(entry.ColumnVindexes) > 0 {
		primary := entry.ColumnVindexes[0]
		p.columns = strings.ToLower(primary.Column + strings.Join(primary.Columns, ","))
		p.vindexType = doc.Vindexes[primary.Name].Type
		if params := doc.Vindexes[primary.Name].Params; len(params) > 0 {
			p.params = params
		}
	}
	return p
}

// restoreEntry changes current so that the rows of table, whose entry is in saved, are found under
// the name into. exists is true if the servers have such a table. The error is
// errcode.RestoreNameTaken.
func restoreEntry(current, saved *vschema.Document, table, into string, exists bool) error {
	entry, wasDeclared := saved.Tables[table]
	present, isDeclared := current.Tables[into]
	isSame := reflect.DeepEqual(placementOf(saved, table), placementOf(current, into))
	switch {
	case (exists || isDeclared) && !isSame:
		return errcode.New(errcode.RestoreNameTaken, "table "+table, "the vschema places "+into+" differently now")
	case exists, !wasDeclared:
		return nil
	case isDeclared && into == table: // an entry from a file outlives its table, but not its keys
		present.ForeignKeys = entry.ForeignKeys
		present.GeneratedIndexes = entry.GeneratedIndexes
		current.Tables[into] = present
		return nil
	case into != table: // lookup tables, sequences and foreign keys belong to the original
		entry = vschema.TableDoc{
			Type: entry.Type, Pinned: entry.Pinned, FromDDL: true,
			ColumnVindexes: entry.ColumnVindexes[:min(1, len(entry.ColumnVindexes))],
		}
	}

	if current.Tables == nil {
		current.Tables = map[string]vschema.TableDoc{}
	}
	if current.Vindexes == nil {
		current.Vindexes = map[string]vschema.VindexDoc{}
	}
	entry.ColumnVindexes = slices.Clone(entry.ColumnVindexes)
	for i, v := range entry.ColumnVindexes {
		// Another vindex may have got the name.
		wanted, name := saved.Vindexes[v.Name], v.Name
		for n := 2; current.Vindexes[name].Type != "" && !sameVindex(current.Vindexes[name], wanted); n++ {
			name = v.Name + "_" + strconv.Itoa(n)
		}
		current.Vindexes[name] = wanted
		entry.ColumnVindexes[i].Name = name
	}
	current.Tables[into] = entry
	return nil
}

func sameVindex(a, b vschema.VindexDoc) bool {
	return a.Type == b.Type && a.Owner == b.Owner && maps.Equal(a.Params, b.Params)
}

// renameDatabase makes a document refer to the tables of database to, where it names those of from.
// A copy of a database must not write the lookup tables of the original.
func renameDatabase(doc *vschema.Document, from, to string) {
	rename := func(qualified string) string {
		database, table, isQualified := strings.Cut(qualified, ".")
		if isQualified && strings.Trim(database, "`") == from {
			return to + "." + table
		}
		return qualified
	}
	for _, v := range doc.Vindexes {
		if table, isLookup := v.Params["table"]; isLookup {
			v.Params["table"] = rename(table)
		}
	}
	for name, entry := range doc.Tables {
		entry.Source = rename(entry.Source)
		if entry.AutoIncrement != nil {
			entry.AutoIncrement.Sequence = rename(entry.AutoIncrement.Sequence)
		}
		for i, key := range entry.ForeignKeys {
			if key.ParentDatabase == from {
				entry.ForeignKeys[i].ParentDatabase = ""
			}
		}
		doc.Tables[name] = entry
	}
}
