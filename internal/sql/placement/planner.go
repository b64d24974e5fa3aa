package placement

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// tableName has the name of a database that clients use.
type tableName struct{ database, table string }

func (n tableName) String() string { return n.database + "." + n.table }

// planner edits a copy of the tables, vschemas and foreign keys of some databases.
type planner struct {
	Statement // the zero value for PlanMove and PlanHome
	text      *editor

	before constraint.Schema
	base   *vschema.Cluster // to which the documents are applied
	flavor *flavor.Flavor
	change *Change

	shards    map[string]*catalog.Shard    // by database; their tables' ForeignKeys are not maintained
	documents map[string]*vschema.Document // those that were edited
	keys      []*key
	// edited is the table of CREATE TABLE or ALTER TABLE, under its new name.
	edited tableName
	// dropped is the database of DROP DATABASE, whose vschema is not edited.
	dropped string
	// usesFormer is true if CREATE TABLE takes a former placement. formerObstacle says why it
	// must not.
	usesFormer     bool
	formerObstacle string
}

func newPlanner(s constraint.Schema, databases []string) (*planner, error) {
	p := &planner{
		before: s, base: s.VSchema, change: &Change{before: s, databases: databases},
		shards: map[string]*catalog.Shard{}, documents: map[string]*vschema.Document{},
	}
	for _, name := range databases {
		db := s.VSchema.Database(name)
		current := s.Catalog.Database(name)
		switch {
		case db == nil:
			return nil, errcode.New(errcode.NoSuchDatabase, name)
		case db.Err() != nil:
			return nil, db.Err()
		case current == nil:
			return nil, errcode.New(errcode.SchemaUnavailable, name)
		}
		shard := &catalog.Shard{
			Properties: current.Properties, Tables: map[string]*catalog.Table{}, Routines: current.Routines(),
		}
		for _, t := range current.Tables() {
			shard.Tables[t.Name] = t
		}
		p.shards[name] = shard
		p.flavor = current.Flavor
	}
	p.loadKeys()
	return p, nil
}

// named returns the name under which the servers have, or would create, a table.
func (p *planner) named(database, table string) tableName {
	if shard := p.shards[database]; shard != nil && shard.FoldNames {
		table = strings.ToLower(table)
		if def := p.before.Catalog.Table(database, table); def != nil {
			table = def.Name
		}
	}
	return tableName{database, table}
}

// name resolves a name in the statement.
func (p *planner) name(t parse.TableName) tableName {
	return p.named(cmp.Or(t.Schema.Name, p.Database), t.Name.Name)
}

// def returns the current definition of a table or view, or nil. It must not be modified.
func (p *planner) def(n tableName) *catalog.Table {
	if shard := p.shards[n.database]; shard != nil {
		return shard.Tables[n.table]
	}
	return nil
}

// setDef stores a copy of a definition under a name, and returns that copy.
func (p *planner) setDef(n tableName, def *catalog.Table) *catalog.Table {
	own := *def
	own.Name = n.table
	p.shards[n.database].Tables[n.table] = &own
	return &own
}

// document returns the current vschema of a database. It must not be modified.
func (p *planner) document(database string) *vschema.Document {
	if doc := p.documents[database]; doc != nil {
		return doc
	}
	return p.before.VSchema.Database(database).Document()
}

// edit is like document, but the result may be modified.
func (p *planner) edit(database string) *vschema.Document {
	if p.documents[database] == nil {
		db := p.before.VSchema.Database(database)
		// Encoding and parsing makes a deep copy, and cannot fail for a valid document.
		doc, _ := vschema.Parse(db.Document().Encode())
		doc.Sharded = db.Sharded // a keyspace can have several shards and no document
		if doc.Tables == nil {
			doc.Tables = map[string]vschema.TableDoc{}
		}
		if doc.Vindexes == nil {
			doc.Vindexes = map[string]vschema.VindexDoc{}
		}
		p.documents[database] = doc
	}
	return p.documents[database]
}

// editEntry changes the entry of a table. It creates a missing one, and removes one that DDL has
// created and that says nothing anymore.
func (p *planner) editEntry(n tableName, change func(*vschema.TableDoc)) {
	doc := p.edit(n.database)
	entry, exists := doc.Tables[n.table]
	entry.FromDDL = entry.FromDDL || !exists
	change(&entry)
	doc.Tables[n.table] = entry
	if reflect.DeepEqual(entry, vschema.TableDoc{FromDDL: true}) {
		delete(doc.Tables, n.table)
	}
}

// setTarget replaces the placement in a table's entry, and all its vindexes.
func (p *planner) setTarget(n tableName, target Target) {
	if target.needsAllShards() {
		p.spread(n.database)
	}
	p.editEntry(n, func(entry *vschema.TableDoc) {
		entry.Type = ""
		if target.Reference {
			entry.Type = vschema.TypeReference
		}
		entry.Pinned = target.Pinned
		entry.ColumnVindexes = nil
		if len(target.Columns) > 0 {
			name := p.defineVindex(n.database, target.VindexName, target.Vindex)
			entry.ColumnVindexes = []vschema.ColumnVindexDoc{columnVindex(name, target.Columns)}
		}
	})
}

func columnVindex(name string, columns []string) vschema.ColumnVindexDoc {
	if len(columns) == 1 {
		return vschema.ColumnVindexDoc{Name: name, Column: columns[0]}
	}
	return vschema.ColumnVindexDoc{Name: name, Columns: slices.Clone(columns)}
}

func (p *planner) spread(database string) {
	doc := p.edit(database)
	if doc.Sharded {
		return
	}
	doc.Sharded = true
	p.change.Spread = append(p.change.Spread, database)
	// In a spread database, the tables that other entries name need entries of their own.
	for _, l := range linksInto(p.before.VSchema, database) {
		entry := doc.Tables[l.used.Name]
		entry.FromDDL = false
		if l.isSequence {
			entry.Type = vschema.TypeSequence
		}
		doc.Tables[l.used.Name] = entry
	}
}

// checkSpread refuses to spread a database whose vschema has placements that are not in effect yet.
// They would apply at once, but no row would move.
func (p *planner) checkSpread(database string) error {
	doc := p.before.VSchema.Database(database).Document()
	for _, table := range slices.Sorted(maps.Keys(doc.Tables)) {
		entry := doc.Tables[table]
		if entry.Type == vschema.TypeReference || entry.Pinned != "" || len(entry.ColumnVindexes) > 0 {
			return errcode.New(errcode.PlacementRefused, "shard a table of database "+database,
				`its vschema places table `+table+` although "sharded" is false`,
				"remove that entry, or set the field, with pelorus vschema apply")
		}
	}
	return nil
}

// defineVindex returns the name of a vindex with the given definition, which it adds if there is
// none. Tables are co-located under a vindex with parameters only if they use the same name.
func (p *planner) defineVindex(database, preferred string, v vschema.VindexDoc) string {
	vindexes := p.edit(database).Vindexes
	for _, name := range append([]string{preferred}, slices.Sorted(maps.Keys(vindexes))...) {
		if sameVindex(vindexes[name], v) {
			return name
		}
	}
	stem := cmp.Or(preferred, v.Type)
	name := stem
	for i := 2; vindexes[name].Type != ""; i++ {
		name = stem + "_" + strconv.Itoa(i)
	}
	v.Params = maps.Clone(v.Params)
	vindexes[name] = v
	return name
}

// finish decides which keys are remote after the edits, and completes the Change.
func (p *planner) finish() error {
	for _, database := range p.change.Spread {
		if err := p.checkSpread(database); err != nil {
			return err
		}
	}
	p.classify(p.schema())
	if p.text != nil {
		if err := p.rewriteKeys(); err != nil {
			return err
		}
		if err := p.checkKeys(); err != nil {
			return err
		}
	}
	if err := p.checkDisputedKeys(); err != nil {
		return err
	}
	p.storeKeys()
	c := p.change
	c.After = p.schema()
	c.Documents = p.changedDocuments()
	for _, name := range slices.Sorted(maps.Keys(c.Documents)) {
		for _, t := range c.After.VSchema.Database(name).Tables() {
			old := p.before.VSchema.Database(name).Table(t.Name)
			if t.Err() != nil && (old == nil || old.Err() == nil) {
				return t.Err()
			}
		}
	}
	p.listKeyChanges()
	for _, m := range c.Moves {
		m.To = c.After.VSchema.Database(m.From.Database.Name).Resolve(m.From.Name)
	}
	switch {
	case c.Moves != nil:
		p.handTriggersOver(c.Moves[0].From.Database.Name)
		p.findObstacles()
	case p.Tree != nil && isChecked(p.Tree):
		p.handTriggersOver(p.databases()[0])
	}
	return nil
}

// changedDocuments returns the edited documents that differ from the stored ones, or nil.
func (p *planner) changedDocuments() (changed map[string]string) {
	for name, doc := range p.documents {
		db := p.before.VSchema.Database(name)
		old := *db.Document()
		old.Sharded = db.Sharded
		if text := doc.Encode(); text != old.Encode() {
			if changed == nil {
				changed = map[string]string{}
			}
			changed[name] = text
		}
	}
	return changed
}

// schema compiles the current state.
func (p *planner) schema() constraint.Schema {
	s := p.before
	s.VSchema = p.base
	if changed := p.changedDocuments(); changed != nil {
		s.VSchema, _ = p.base.With(changed) // finish reports the tables that became invalid
	}
	local := map[tableName][]catalog.ForeignKey{}
	for _, k := range p.keys {
		if !k.remote {
			local[k.child] = append(local[k.child], p.onServer(k))
		}
	}
	databases := s.Catalog.Databases()
	for name, shard := range p.shards {
		predicted := *shard
		predicted.Tables = map[string]*catalog.Table{}
		for table, def := range shard.Tables {
			keys := local[tableName{name, table}]
			if !reflect.DeepEqual(keys, def.ForeignKeys) {
				def = new(*def)
				def.ForeignKeys = keys
			}
			predicted.Tables[table] = def
		}
		databases = append(databases, catalog.Merge(name, &predicted)) // it replaces the earlier one
	}
	s.Catalog = catalog.New(0, databases...)
	return s
}
