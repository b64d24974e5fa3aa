package placement

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// generatedInfix separates the table from the number in the name that a server gives a key.
const generatedInfix = "_ibfk_"

// key is a local or remote foreign key.
type key struct {
	// ParentDatabase is never empty, and is the name that clients use.
	catalog.ForeignKey
	child tableName

	wasRemote, remote bool
	// isFixed is true if classify must leave the key as it is.
	isFixed bool
	// isReopened is true if one of its tables is new or moves.
	isReopened bool
	hasNewName bool
	// isDisputed is true for a local key that some shard lacks.
	isDisputed bool
	declared   *declaration // nil unless the statement adds the key
}

// declaration is the definition of a key in the statement.
type declaration struct {
	*parse.ForeignKeyDef
	isNamed bool
	// separator precedes a further element. It is ", " in parentheses, and ", ADD " otherwise.
	separator string
	// after is the end of the column's definition or clause if the key is inside one, and else 0.
	after int
}

func (k *key) parent() tableName { return tableName{k.ParentDatabase, k.ParentTable} }

func (k *key) touches(n tableName) bool { return k.child == n || k.parent() == n }

func (k *key) reopen() {
	k.isFixed = false
	k.isReopened = true
}

func (p *planner) reopenKeys(n tableName) {
	for _, k := range p.keys {
		if k.touches(n) {
			k.reopen()
		}
	}
}

// loadKeys lists the existing keys.
func (p *planner) loadKeys() {
	for _, database := range p.change.databases {
		db := p.before.VSchema.Database(database)
		for _, table := range slices.Sorted(maps.Keys(p.shards[database].Tables)) {
			child := tableName{database, table}
			remote := db.Document().Tables[table].ForeignKeys
			for _, doc := range remote {
				k := &key{ForeignKey: doc.Definition(), child: child}
				k.ParentDatabase = cmp.Or(k.ParentDatabase, database)
				k.wasRemote = true
				k.remote = true
				p.keys = append(p.keys, k)
			}
			for _, def := range p.def(child).ForeignKeys {
				// Both have a key while it is being converted.
				if slices.ContainsFunc(remote, func(doc vschema.ForeignKeyDoc) bool { return doc.Name == def.Name }) {
					continue
				}
				lacksKey := func(t *catalog.Table) bool { return !t.HasForeignKey(def) }
				isDisputed := slices.ContainsFunc(p.def(child).Versions(), lacksKey)
				def.ParentDatabase = p.before.ParentDatabase(db, &def)
				p.keys = append(p.keys, &key{ForeignKey: def, child: child, isDisputed: isDisputed})
			}
		}
	}
	// A key that breaks the rules already, as after DDL on the servers, is for the operator to
	// repair. Converting it could make an unrelated statement fail.
	p.classify(p.before)
	for _, k := range p.keys {
		k.isFixed = k.remote != k.wasRemote
		k.remote = k.wasRemote
	}
}

// onServer returns a key as a catalog has it.
func (p *planner) onServer(k *key) catalog.ForeignKey {
	def := k.ForeignKey
	if def.ParentDatabase == k.child.database {
		def.ParentDatabase = ""
	} else if shard := p.shards[def.ParentDatabase]; shard != nil {
		def.ParentDatabase = shard.DBName
	}
	return def
}

// classify decides which keys are remote under the placements of s.
func (p *planner) classify(s constraint.Schema) {
	var candidates, remote []*key
	for _, k := range p.keys {
		// While a dump replaces a parent, nothing says where its rows will be.
		awaitsParent := k.declared == nil && p.def(k.parent()) == nil
		isDecided := k.isFixed || awaitsParent || p.optsOut(k)
		if !isDecided {
			k.remote = p.isHeld(s, k) || !p.fitsServers(s, k)
		}
		if k.remote {
			remote = append(remote, k)
		} else if !isDecided && k.Cascades() {
			candidates = append(candidates, k)
		}
	}
	// No gateway sees the rows that a server's cascade changes. Each key that becomes remote for
	// that reason can make the cascades into its parent unsafe in turn.
	for i := 0; i < len(remote); i++ {
		for _, k := range candidates {
			if !k.remote && k.cascadesPast(remote[i]) {
				k.remote = true
				remote = append(remote, k)
			}
		}
	}
}

// optsOut reports whether the vschema leaves a key to the servers, wherever the rows are.
func (p *planner) optsOut(k *key) bool {
	return !k.wasRemote && p.document(k.child.database).IsShardLocal(k.child.table, vschema.ForeignKeys)
}

// fitsServers reports whether a key can be local, as far as it depends on no other key.
func (p *planner) fitsServers(s constraint.Schema, k *key) bool {
	db := s.VSchema.Database(k.child.database)
	parents := s.VSchema.Database(k.ParentDatabase)
	child := db.Resolve(k.child.table)
	switch {
	case parents == nil: // a dump may create that database later, with another home
		return false
	case child == nil || child.Err() != nil:
		return !k.wasRemote
	case parents.Keyspace != db.Keyspace:
		// One DDL statement cannot change two keyspaces, so a server or sql/constraint refuses it.
		return !k.wasRemote
	case db.Sharded && !parents.Sharded: // the other shards have the child's definition only
		return false
	}
	return s.FitsServers(child, new(p.onServer(k)))
}

// cascadesPast reports whether an action of k, run by a server, could violate a remote key.
func (k *key) cascadesPast(remote *key) bool {
	overlaps := func(columns []string) bool {
		return slices.ContainsFunc(k.Columns, func(name string) bool { return indexFold(columns, name) >= 0 })
	}
	if k.child == remote.parent() {
		deletesParent := k.OnDelete == catalog.Cascade
		if deletesParent || overlaps(remote.ParentColumns) {
			return true
		}
	}
	// SET NULL is harmless here, because a key with NULL needs no parent.
	return k.child == remote.child && k.OnUpdate == catalog.Cascade && overlaps(remote.Columns)
}

// keyNamed returns the key of a table with a name, or nil.
func (p *planner) keyNamed(n tableName, name string) *key {
	for _, k := range p.keys {
		if k.child == n && strings.EqualFold(k.Name, name) {
			return k
		}
	}
	return nil
}

// dropKeys applies DROP FOREIGN KEY and DROP CONSTRAINT.
func (p *planner) dropKeys(n tableName) {
	for _, clause := range p.Tree.Clauses {
		c, ok := clause.(*parse.DropClause)
		if !ok || c.Part != parse.PartForeignKey && c.Part != parse.PartConstraint {
			continue
		}
		dropped := p.keyNamed(n, c.Name.Name)
		p.keys = slices.DeleteFunc(p.keys, func(k *key) bool { return k == dropped })
		if dropped != nil && dropped.remote {
			p.text.remove(c.Span)
		}
	}
}

// declareKeys adds the keys of the statement. old is nil for CREATE TABLE.
func (p *planner) declareKeys(n tableName, old *catalog.Table) error {
	declarations := p.declarations(old)
	if len(declarations) > 0 && p.before.VSchema.Database(n.database).ForeignKeyMode == "disallow" {
		return errcode.New(errcode.ForeignKeysRefused, n.database)
	}
	// A server continues after the highest number, even if the statement drops that key.
	number := 0
	if old != nil {
		for _, name := range p.keyNamesBefore(n) {
			number = max(number, generatedNumber(n.table, name))
		}
	}
	for _, d := range declarations {
		k := &key{child: n, declared: d.declaration, hasNewName: true}
		k.Name = d.Name.Name
		if p.flavor.IsMariaDB() {
			k.Name = cmp.Or(k.Name, d.Index.Name)
		}
		d.isNamed = k.Name != ""
		if existing := p.keyNamed(n, k.Name); existing != nil && d.IfNotExists {
			if existing.remote {
				p.text.removeElement(d.ForeignKeyDef)
			}
			continue
		}
		if !d.isNamed {
			number++
			k.Name = n.table + generatedInfix + strconv.Itoa(number)
		}
		if err := p.define(k, d.columns); err != nil {
			return err
		}
		p.keys = append(p.keys, k)
	}
	return nil
}

// keyNamesBefore returns the names of a table's local and remote keys before the statement.
func (p *planner) keyNamesBefore(n tableName) (names []string) {
	if def := p.before.Catalog.Table(n.database, n.table); def != nil {
		for _, k := range def.ForeignKeys {
			names = append(names, k.Name)
		}
	}
	for _, k := range p.before.VSchema.Database(n.database).Document().Tables[n.table].ForeignKeys {
		names = append(names, k.Name)
	}
	return names
}

// generatedNumber returns the number in a name that a server would give a key of the table, or 0.
func generatedNumber(table, name string) int {
	suffix, ok := strings.CutPrefix(name, table+generatedInfix)
	number, err := strconv.Atoi(suffix)
	if !ok || err != nil {
		return 0
	}
	return number
}

type declaredKey struct {
	*declaration
	columns []string
}

// declarations returns the keys in the statement that a server would create, in their order.
func (p *planner) declarations(old *catalog.Table) (list []declaredKey) {
	add := func(e parse.TableElement, separator string, end int) {
		switch e := e.(type) {
		case *parse.ForeignKeyDef:
			list = append(list, declaredKey{&declaration{ForeignKeyDef: e, separator: separator},
				parse.NamesOf(e.Columns)})
		case *parse.ColumnDef:
			if e.References != nil && p.flavor.HasImplicitForeignKeys() {
				d := &declaration{ForeignKeyDef: e.References, separator: separator, after: end}
				list = append(list, declaredKey{d, []string{e.Name.Name}})
			}
		}
	}
	if t := p.Tree.Table; t != nil {
		for _, e := range t.Elements {
			add(e, ", ", e.Range().End)
		}
	}
	for _, clause := range p.Tree.Clauses {
		c, ok := clause.(*parse.AddClause)
		for i := 0; ok && i < len(c.Elements); i++ {
			e := c.Elements[i]
			column, isColumn := e.(*parse.ColumnDef)
			switch {
			case isColumn && c.IfNotExists && old.Column(column.Name.Name) != nil:
			case p.text.isInParentheses(c):
				add(e, ", ", e.Range().End)
			default:
				add(e, ", ADD ", c.End) // FIRST or AFTER may follow the column
			}
		}
	}
	return list
}

// define completes a declared key as information_schema would show it.
func (p *planner) define(k *key, columns []string) error {
	d := k.declared
	// A parent without a qualifier is in the database of the child, and not that of the session.
	parent := p.named(cmp.Or(d.Parent.Schema.Name, k.child.database), d.Parent.Name.Name)
	k.ParentDatabase = parent.database
	k.ParentTable = parent.table
	k.OnDelete = p.action(d.OnDelete)
	k.OnUpdate = p.action(d.OnUpdate)

	parentColumns := parse.NamesOf(d.ParentColumns)
	switch primary := p.def(parent).PrimaryKey(); {
	case parentColumns != nil:
	case p.flavor.IsMariaDB():
		parentColumns = columns
	case primary != nil && p.flavor.HasImplicitForeignKeys():
		for _, part := range primary.Parts {
			parentColumns = append(parentColumns, part.Column)
		}
	}
	if len(columns) != len(parentColumns) {
		return wire.Errorf(errno.WrongForeignKey,
			"Incorrect foreign key definition for '%s': Key reference and table reference don't match",
			cmp.Or(d.Name.Name, "foreign key without name"))
	}
	k.Columns = spelled(p.def(k.child), columns)
	k.ParentColumns = spelled(p.def(parent), parentColumns)
	return nil
}

func (p *planner) action(written string) string {
	if p.flavor.IsMariaDB() && written == "SET DEFAULT" { // it accepts the words and ignores them
		written = ""
	}
	return cmp.Or(written, catalog.DefaultAction(p.flavor))
}

// spelled returns names in the spelling of the table, which may be nil or lack them.
func spelled(def *catalog.Table, names []string) (out []string) {
	for _, name := range names {
		if c := def.Column(name); c != nil {
			name = c.Name
		}
		out = append(out, name)
	}
	return out
}

// checkDisputedKeys keeps one server from making up a cascade that gateways run on all shards.
func (p *planner) checkDisputedKeys() error {
	for _, k := range p.keys {
		if k.isDisputed && k.remote {
			return errcode.New(errcode.SchemaDrift, "table "+k.child.String(),
				"only some shards have foreign key "+k.Name)
		}
	}
	return nil
}

// storeKeys writes the remote keys into the documents.
func (p *planner) storeKeys() {
	remote := map[tableName][]vschema.ForeignKeyDoc{}
	for _, k := range p.keys {
		if !k.remote {
			continue
		}
		doc := vschema.ForeignKeyDoc{
			Name: k.Name, Columns: k.Columns, ParentTable: k.ParentTable, ParentColumns: k.ParentColumns,
			OnDelete: k.OnDelete, OnUpdate: k.OnUpdate,
		}
		if k.ParentDatabase != k.child.database {
			doc.ParentDatabase = k.ParentDatabase
		}
		remote[k.child] = append(remote[k.child], doc)
	}
	for database := range p.shards {
		for table := range p.document(database).Tables {
			// The keys of a missing table stay, unless the statement has dropped it.
			n := tableName{database, table}
			hasTable := p.def(n) != nil || p.before.Catalog.Table(database, table) != nil
			if _, hasKeys := remote[n]; hasTable && !hasKeys && database != p.dropped {
				remote[n] = nil // so that its entry loses those that it has
			}
		}
	}
	for n, keys := range remote {
		if !reflect.DeepEqual(keys, p.document(n.database).Tables[n.table].ForeignKeys) {
			p.editEntry(n, func(entry *vschema.TableDoc) { entry.ForeignKeys = keys })
		}
	}
}

// listKeyChanges fills in Conversions and Validate.
func (p *planner) listKeyChanges() {
	c := p.change
	for _, k := range p.keys {
		if k.declared != nil {
			mayHaveRows := p.Tree.Verb != "CREATE" || p.Tree.Query != nil
			if k.remote && mayHaveRows && !p.NoKeyChecks {
				child := c.After.VSchema.Database(k.child.database).Table(k.child.table)
				at := slices.IndexFunc(child.ForeignKeys, func(f *vschema.ForeignKey) bool { return f.Name == k.Name })
				c.Validate = append(c.Validate, child.ForeignKeys[at])
			}
			continue
		}
		if k.remote != k.wasRemote {
			c.Conversions = append(c.Conversions, p.conversion(k))
		}
	}
}

// conversion returns the statement that makes the servers agree with k.remote.
func (p *planner) conversion(k *key) Conversion {
	// DROP FOREIGN KEY keeps the index, which the gateways' searches for children need too.
	clause := "DROP FOREIGN KEY " + value.Ident(k.Name)
	if !k.remote {
		clause = "ADD " + new(p.onServer(k)).SQL(p.flavor)
	}
	table := value.Ident(p.shards[k.child.database].DBName) + "." + value.Ident(k.child.table)
	return Conversion{
		Database: k.child.database, Table: k.child.table, Key: k.Name, ToRemote: k.remote,
		SQL: "ALTER TABLE " + table + " " + clause,
	}
}
