package placement

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// link is a place where an entry names another table, apart from a foreign key.
type link struct {
	user, used *vschema.Table
	lookup     *vschema.ColumnVindex // if used is the table of this vindex
	isSource   bool                  // if used is the source of user
	isSequence bool                  // if used is the sequence of user
}

// linksInto returns the links to the tables of a database.
func linksInto(c *vschema.Cluster, database string) (links []link) {
	add := func(l link) {
		if l.used != nil && l.used.Database.Name == database {
			links = append(links, l)
		}
	}
	for _, db := range c.Databases() {
		if !db.RefersToTables() {
			continue
		}
		for _, t := range db.Tables() {
			for i := range t.ColumnVindexes {
				cv := &t.ColumnVindexes[i]
				add(link{user: t, used: cv.Lookup, lookup: cv})
			}
			if t.AutoIncrement != nil {
				add(link{user: t, used: t.AutoIncrement.Sequence, isSequence: true})
			}
			add(link{user: t, used: t.Source, isSource: true})
		}
	}
	return links
}

func linksTo(c *vschema.Cluster, n tableName) []link {
	return slices.DeleteFunc(linksInto(c, n.database), func(l link) bool { return l.used.Name != n.table })
}

func nameOf(t *vschema.Table) tableName { return tableName{t.Database.Name, t.Name} }

// isLinked reports whether other parts of the vschemas depend on the entry of a table.
func (p *planner) isLinked(n tableName) bool {
	for _, v := range p.before.VSchema.Database(n.database).Document().Vindexes {
		if v.Owner == n.table {
			return true
		}
	}
	return len(linksTo(p.before.VSchema, n)) > 0
}

func refuseLinked(operation string, n tableName) error {
	return errcode.New(errcode.PlacementRefused, operation,
		"a vschema names "+n.String()+" as the owner or table of a vindex, as a sequence or as a source",
		"change that with pelorus vschema apply first")
}

// rename renames tables. names has old and new names in turn, and later pairs see earlier ones.
func (p *planner) rename(names []tableName) error {
	// Only the outcome counts, so that a swap leaves the entry of its temporary name alone.
	origins := map[tableName]tableName{} // by new name
	gone := map[tableName]bool{}
	exists := func(n tableName) bool {
		_, isNew := origins[n]
		return isNew || p.def(n) != nil && !gone[n]
	}
	for pair := range slices.Chunk(names, 2) {
		from, to := pair[0], pair[1]
		if !exists(from) || exists(to) || p.shards[to.database] == nil {
			return nil
		}
		origin, wasRenamed := origins[from]
		if !wasRenamed {
			origin = from
		}
		delete(origins, from)
		gone[from] = true
		origins[to] = origin
	}
	moves := map[tableName]tableName{} // by old name
	for to, from := range origins {
		if from != to {
			moves[from] = to
		}
	}
	sources := slices.SortedFunc(maps.Keys(moves), func(a, b tableName) int {
		return strings.Compare(a.String(), b.String())
	})
	for _, from := range sources {
		if err := p.admitRename(from, moves); err != nil {
			return err
		}
	}

	// Links are changed while their entries still have the old names.
	for _, from := range sources {
		p.renameLinks(from, moves[from])
	}
	defs := map[tableName]*catalog.Table{}
	entries := map[tableName]vschema.TableDoc{}
	for _, from := range sources {
		defs[from] = p.def(from)
		delete(p.shards[from.database].Tables, from.table)
		doc := p.edit(from.database)
		if entry, ok := doc.Tables[from.table]; ok {
			entries[from] = entry
		}
		if !p.isPrepared(from, moves[from]) {
			p.remember(from)
			delete(doc.Tables, from.table)
		}
	}
	for _, from := range sources {
		to := moves[from]
		p.setDef(to, defs[from])
		// An entry without a table says nothing about the rows that now get its name.
		doc := p.edit(to.database)
		p.remember(to)
		delete(doc.Tables, to.table)
		entry, ok := entries[from]
		if !ok {
			continue
		}
		for i, cv := range entry.ColumnVindexes {
			entry.ColumnVindexes[i].Name = p.defineVindex(to.database, cv.Name, p.edit(from.database).Vindexes[cv.Name])
		}
		doc.Tables[to.table] = entry
	}
	p.renameKeys(moves)
	for _, from := range sources {
		p.inherit(moves[from])
	}
	return nil
}

// isPrepared reports whether a vschema file has the same entry for the old name of a table and for
// its unused new name, as Vitess requires. The file then decides when the old one goes.
func (p *planner) isPrepared(from, to tableName) bool {
	tables := p.before.VSchema.Database(from.database).Document().Tables
	old := tables[from.table]
	old.ForeignKeys = nil
	old.GeneratedIndexes = nil
	next, isDeclared := tables[to.table]
	isUnused := to.database == from.database && p.before.Catalog.Table(to.database, to.table) == nil
	return isDeclared &&
		isUnused &&
		!old.FromDDL &&
		reflect.DeepEqual(old, next)
}

// admitRename checks that no row has to move for a rename, and spreads the databases that need it.
func (p *planner) admitRename(from tableName, moves map[tableName]tableName) error {
	to := moves[from]
	operation := "rename table " + from.String() + " to " + to.String()
	_, isVacated := moves[to]
	_, hasEntry := p.document(to.database).Tables[to.table]
	if hasEntry && !isVacated && p.isLinked(to) {
		return refuseLinked(operation, to)
	}
	if from.database == to.database {
		return nil
	}
	source := p.before.VSchema.Database(from.database)
	destination := p.before.VSchema.Database(to.database)
	isAtHome := !targetIn(p.document(from.database), from.table).needsAllShards()
	switch {
	case source.Keyspace != destination.Keyspace:
		return errcode.New(errcode.PlacementRefused, operation, "the databases are in different keyspaces",
			"use pelorus database move-tables")
	case isAtHome && !isBeside(source, destination):
		return errcode.New(errcode.PlacementRefused, operation, "the databases can be on different shards",
			"run pelorus database move "+to.database+" --beside "+from.database)
	case p.isLinked(from):
		return refuseLinked(operation, from)
	}
	// Each shard that has one of the databases must be able to run the statement.
	if source.Sharded || destination.Sharded {
		p.spread(from.database)
		p.spread(to.database)
	}
	return nil
}

// renameLinks gives a table its new name wherever a vschema names it.
func (p *planner) renameLinks(from, to tableName) {
	for name, v := range p.before.VSchema.Database(from.database).Document().Vindexes {
		if v.Owner == from.table {
			vindexes := p.edit(from.database).Vindexes
			edited := vindexes[name]
			edited.Owner = to.table
			vindexes[name] = edited
		}
	}
	for _, l := range linksTo(p.before.VSchema, from) {
		if l.lookup != nil {
			p.edit(l.user.Database.Name).Vindexes[l.lookup.Name].Params["table"] = to.String()
			continue
		}
		p.editEntry(nameOf(l.user), func(entry *vschema.TableDoc) {
			if l.isSource {
				entry.Source = to.String()
			} else {
				entry.AutoIncrement.Sequence = to.String()
			}
		})
	}
}

// renameKeys gives foreign keys the new names of their tables.
func (p *planner) renameKeys(moves map[tableName]tableName) {
	renamed := slices.Collect(maps.Values(moves))
	for _, k := range p.keys {
		if to, ok := moves[k.parent()]; ok {
			k.ParentDatabase = to.database
			k.ParentTable = to.table
		} else if slices.Contains(renamed, k.parent()) { // its missing parent appears
			k.reopen()
		}
		if to, ok := moves[k.child]; ok {
			// A server renames the keys that look as if it had named them.
			if suffix, ok := strings.CutPrefix(k.Name, k.child.table+generatedInfix); ok {
				k.Name = to.table + generatedInfix + suffix
			}
			k.child = to
			k.hasNewName = true
		}
	}
}

// renameColumns gives the columns of a table their new names in the vschemas and foreign keys.
func (p *planner) renameColumns(n tableName, names columnNames) {
	if len(names) == 0 {
		return
	}
	for _, k := range p.keys {
		if k.child == n {
			k.Columns = names.all(k.Columns)
		}
		if k.parent() == n {
			k.ParentColumns = names.all(k.ParentColumns)
		}
	}
	if f := p.document(n.database).FormerOf(n.table); f != nil {
		f.Columns = names.all(f.Columns)
		p.edit(n.database).SetFormer(n.table, f)
	}
	p.editEntry(n, func(entry *vschema.TableDoc) {
		for i, cv := range entry.ColumnVindexes {
			entry.ColumnVindexes[i].Column = names.of(cv.Column)
			entry.ColumnVindexes[i].Columns = names.all(cv.Columns)
		}
		for i, c := range entry.Columns {
			entry.Columns[i].Name = names.of(c.Name)
		}
		if auto := entry.AutoIncrement; auto != nil {
			auto.Column = names.of(auto.Column)
		}
	})
	for _, l := range linksTo(p.before.VSchema, n) {
		if l.lookup == nil {
			continue
		}
		table := l.lookup.Vindex.(vindex.Lookup).Table()
		params := p.edit(l.user.Database.Name).Vindexes[l.lookup.Name].Params
		if from := names.all(table.FromColumns); !slices.Equal(from, table.FromColumns) {
			params["from"] = catalog.Idents(from)
		}
		if to := names.of(table.ToColumn); to != table.ToColumn {
			params["to"] = value.Ident(to)
		}
	}
}
