package constraint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Kinds of writes, as in catalog.Trigger.Event.
const (
	Insert = "INSERT"
	Update = "UPDATE"
	Delete = "DELETE"
)

// Write is one kind of change to a table.
type Write struct {
	Table   *vschema.Table
	Event   string
	Columns []string // those that an Update assigns

	setsNull bool // they all become NULL
}

// assigns reports whether w changes one of the columns, possibly through a generated column.
func (w Write) assigns(def *catalog.Table, columns ...string) bool {
	changed := slices.Clip(w.Columns)
	isChanged := func(name string) bool { return indexFold(changed, name) >= 0 }
	// One pass is enough, because a generated column can use only earlier generated columns.
	for i := 0; def != nil && len(changed) > 0 && i < len(def.Columns); i++ {
		if c := &def.Columns[i]; slices.ContainsFunc(mentioned(c.Generated), isChanged) {
			changed = append(changed, c.Name)
		}
	}
	return slices.ContainsFunc(columns, isChanged)
}

// WritesOf returns the changes that a statement makes. A doubtful target counts as changed.
func WritesOf(s *semantics.Statement) (out []Write) {
	var add func(source *semantics.Source, event, column string)
	add = func(source *semantics.Source, event, column string) {
		switch c := source.Column(column); {
		case column != "" && c == nil && !source.Open:
		case source.Stored() && column != "":
			out = append(out, Write{Table: source.Table, Event: event, Columns: []string{column}})
		case source.Stored():
			out = append(out, Write{Table: source.Table, Event: event})
		case c != nil && c.Origin() != c:
			add(c.Origin().Source, event, c.Origin().Name)
		case source.IsView() && source.Query.Unparen().Block != nil:
			for _, base := range source.Query.Unparen().Block.Sources {
				add(base, event, column)
			}
		}
	}
	if _, query := s.Root.Node.(parse.Query); query {
		return nil
	}
	for _, source := range s.Root.Block.Sources {
		if HasPortion(source) {
			add(source, Insert, "")
		}
		var assignments []parse.Assignment
		switch x := s.Root.Node.(type) {
		case *parse.InsertStmt:
			add(source, Insert, "")
			if x.Replace {
				add(source, Delete, "")
			}
			assignments = x.OnDuplicate
		case *parse.UpdateStmt:
			assignments = x.Set
		case *parse.DeleteStmt:
			if !x.Multi || slices.ContainsFunc(x.Targets, func(t parse.TableName) bool {
				return indexFold([]string{source.Name}, t.Name.Name) == 0
			}) {
				add(source, Delete, "")
			}
		}
		for i := range assignments {
			if c := s.ColumnOf(&assignments[i].Column); c == nil || c.Source == source {
				for _, name := range columnsCalled(source.Def, assignments[i].Column.Name.Name) {
					add(source, Update, name)
				}
			}
		}
	}
	return out
}

// HasPortion reports whether a table has MariaDB's FOR PORTION OF. An UPDATE or DELETE then inserts
// rows for the rest of each period, and fires their INSERT triggers.
func HasPortion(s *semantics.Source) bool {
	newest := parse.Mode{MariaDB: true, Version: 999999} // so no executable comment hides the word
	return s.Ref != nil && parse.Lexemes(s.Ref.Extra.Text(s.Block.Src), newest).Has("PORTION")
}

// RowID is the servers' other name for the column of a primary or unique key of one integer.
const RowID = "_rowid"

// columnsCalled returns the columns for which a name may stand in def, which may be nil.
func columnsCalled(def *catalog.Table, name string) []string {
	names := []string{name}
	if def == nil || !strings.EqualFold(name, RowID) || def.Column(name) != nil {
		return names
	}
	for _, index := range def.Indexes {
		if index.Unique && len(index.Parts) == 1 {
			names = append(names, index.Parts[0].Column)
		}
	}
	return names
}

// Reacts reports whether a write to a table can involve a trigger or a foreign key.
func (s Schema) Reacts(database, table string) bool {
	known := s.VSchema.Database(database)
	if !Applies(known) {
		return false
	}
	if t := known.Table(table); t != nil && len(t.Children) > 0 {
		return true
	}
	db := s.Catalog.Database(database)
	return len(db.Children(table)) > 0 || slices.ContainsFunc(db.Table(table).Versions(), func(t *catalog.Table) bool {
		return len(t.Triggers)+len(t.ForeignKeys) > 0
	})
}

// changedByRemoteKeys returns the tables that may change through the actions of the remote keys
// that refer to t, as "database.table".
func (c *checker) changedByRemoteKeys(t *vschema.Table, event string) (names []string) {
	seen := map[cascade]bool{}
	var follow func(child *vschema.Table, key *catalog.ForeignKey, event string)
	follow = func(child *vschema.Table, key *catalog.ForeignKey, event string) {
		next, rule := actionOf(child, key, event)
		if child == nil || rule == "" || seen[cascade{key, event}] {
			return
		}
		seen[cascade{key, event}] = true
		names = append(names, child.String())
		for _, remote := range child.Children {
			follow(remote.Child, &remote.ForeignKey, next.Event)
		}
		for _, local := range c.Catalog.Database(child.Database.Name).Children(child.Name) {
			follow(placed(child.Database, local.Table), local.Key, next.Event)
		}
	}
	for _, remote := range t.Children {
		follow(remote.Child, &remote.ForeignKey, event)
	}
	return names
}

// CheckWrites returns the fault of a trigger or foreign key that a client's statement relies on.
func (s Schema) CheckWrites(stmt *semantics.Statement) *Fault {
	c := s.checker()
	for _, w := range WritesOf(stmt) {
		// A write to a reference table runs on its source and on every copy.
		source := cmp.Or(w.Table.Source, w.Table)
		for _, w.Table = range append([]*vschema.Table{source}, source.ReferencedBy...) {
			if f := c.reactions(w); f != nil {
				return f
			}
		}
	}
	return nil
}

// reactions checks the triggers and foreign keys that a write involves.
func (c *checker) reactions(w Write) (f *Fault) {
	if !Applies(w.Table.Database) {
		return nil
	}
	for _, def := range c.def(w.Table).Versions() {
		for i := range def.Triggers {
			if def.Triggers[i].Event == w.Event {
				f = cmp.Or(f, c.trigger(w.Table, &def.Triggers[i]))
			}
		}
		for i := range def.ForeignKeys {
			if key := &def.ForeignKeys[i]; w.Event == Insert || w.assigns(def, key.Columns...) {
				f = cmp.Or(f, c.foreignKey(w.Table, key))
			}
		}
	}
	return cmp.Or(f, c.remoteChildren(w), c.children(w))
}

// remoteChildren is like children for remote keys. No cascade of a server leads to one.
func (c *checker) remoteChildren(w Write) (f *Fault) {
	for _, key := range w.Table.Children {
		step := cascade{&key.ForeignKey, w.Event}
		affectsChildren := w.Event == Delete || w.assigns(c.def(w.Table), key.ParentColumns...)
		if c.cascades[step] || !affectsChildren {
			continue
		}
		c.cascades[step] = true
		f = cmp.Or(f, c.remoteAction(key, w.Event))
		if next, rule := actionOf(key.Child, &key.ForeignKey, w.Event); rule != "" {
			f = cmp.Or(f, c.remoteChildren(next), c.children(next))
		}
		c.cascades[step] = f == nil
	}
	return f
}

type cascade struct {
	key   *catalog.ForeignKey
	event string
}

// children checks the foreign keys that refer to the changed rows, and follows their cascades.
func (c *checker) children(w Write) (f *Fault) {
	for _, ref := range c.Catalog.Database(w.Table.Database.Name).Children(w.Table.Name) {
		child := placed(w.Table.Database, ref.Table)
		step := cascade{ref.Key, w.Event}
		affectsChildren := w.Event == Delete || w.assigns(c.def(w.Table), ref.Key.ParentColumns...)
		// Foreign keys can form cycles, so each step is followed once.
		if child == nil || c.cascades[step] || !affectsChildren {
			continue
		}
		c.cascades[step] = true
		f = cmp.Or(f, c.foreignKey(child, ref.Key), c.action(child, ref.Key, w.Event))
		if next, rule := actionOf(child, ref.Key, w.Event); rule != "" {
			f = cmp.Or(f, c.children(next))
		}
		c.cascades[step] = f == nil // another object that reaches this step must get the fault too
	}
	return f
}

// actionOf returns the change to a child that follows an event on its parent, or an empty rule.
func actionOf(child *vschema.Table, key *catalog.ForeignKey, event string) (_ Write, rule string) {
	rule = key.OnUpdate
	if event == Delete {
		rule = key.OnDelete
	}
	switch {
	case rule == "CASCADE" && event == Delete:
		return Write{Table: child, Event: Delete}, rule
	case rule == "CASCADE" || rule == "SET NULL":
		return Write{Table: child, Event: Update, Columns: key.Columns, setsNull: rule == "SET NULL"}, rule
	}
	return Write{}, ""
}

func keyFault(child *vschema.Table, key *catalog.ForeignKey, f *Fault) *Fault {
	if f == nil || child.ShardLocal(vschema.ForeignKeys) {
		return nil
	}
	f.Object = "foreign key " + key.Name + " of table " + child.String()
	f.OptOut = optOut(vschema.ForeignKeys, "table "+child.Name)
	return f
}

// foreignKey checks that each child row of a key on the servers is on a shard that has its parent.
func (c *checker) foreignKey(child *vschema.Table, key *catalog.ForeignKey) *Fault {
	f := &Fault{
		Reason: "a row and its parent in table " + key.ParentTable + " can be on different shards",
		Fix: "place the tables with ALTER TABLE ... SHARD BY, or drop the key and add it through a gateway; " +
			"gateways then enforce it",
	}
	switch parent := c.parentOf(child, key); {
	case !child.Database.Sharded:
		return nil
	case parent == nil && key.ParentDatabase == "":
		f = undeclared(key.ParentTable)
	case parent == nil:
	case c.together(child, parent, key):
		return nil
	case parent.Database.Keyspace != child.Database.Keyspace:
		f.Fix = "drop the key, or move both tables into one keyspace"
	case c.def(parent) == nil, len(key.ParentColumns) == 0, c.lacksKey(child), c.lacksKey(parent):
		// The parent has yet to be created, or the vschema has yet to follow a column's new name.
		f.Deferred = true
	}
	return keyFault(child, key, f)
}

func undeclared(table string) *Fault {
	return &Fault{Reason: "the vschema has no table " + table, Fix: "add that table", Deferred: true}
}

// follows reports whether a foreign key equates the child's sharding key with a vindex of the
// parent.
func (c *checker) follows(child, parent *vschema.Table, key *catalog.ForeignKey) bool {
	own := child.Primary()
	return own != nil && slices.ContainsFunc(parent.ColumnVindexes, func(cv vschema.ColumnVindex) bool {
		return slices.EqualFunc(own.Columns, cv.Columns, func(a, b string) bool {
			i := indexFold(key.Columns, a)
			return i >= 0 && i == indexFold(key.ParentColumns, b)
		}) && shardkey.Colocated(c.key(child, own), c.key(parent, &cv))
	})
}

// action checks the ON DELETE or ON UPDATE clause of a foreign key on the servers.
func (c *checker) action(child *vschema.Table, key *catalog.ForeignKey, event string) *Fault {
	w, rule := actionOf(child, key, event)
	if rule == "" {
		return nil
	}
	f := cmp.Or(c.unsafeAction(child, key, event), c.skipsRemoteKey(w))
	if f != nil {
		f.Reason = "with ON " + event + " " + rule + ", " + f.Reason
		f.Fix = "use RESTRICT and change the children first"
	}
	return keyFault(child, key, f)
}

// unsafeAction explains why a server cannot run an action, apart from remote keys.
func (c *checker) unsafeAction(child *vschema.Table, key *catalog.ForeignKey, event string) *Fault {
	w, rule := actionOf(child, key, event)
	if rule == "" {
		return nil
	}
	if c.copiesParentKey(child, key, rule) {
		// The children get the parent's key, and a parent with children cannot leave its shard.
		w.Columns = slices.DeleteFunc(slices.Clone(w.Columns), func(name string) bool {
			return child.Primary().Index(name) >= 0 && len(child.ColumnVindexes) == 1
		})
	}
	if child.Source != nil || len(child.ReferencedBy) > 0 {
		return oneCopy(child)
	}
	return c.unmaintained(w)
}

// copiesParentKey reports whether the rule of a foreign key sets the child's sharding key to that
// of its parent.
func (c *checker) copiesParentKey(child *vschema.Table, key *catalog.ForeignKey, rule string) bool {
	parent := c.parentOf(child, key)
	follows := rule == "CASCADE" && parent != nil && c.follows(child, parent, key)
	return follows && !child.Primary().Vindex.NeedsLookup()
}

func oneCopy(t *vschema.Table) *Fault {
	return &Fault{
		Reason: "it makes the copies of reference table " + t.Name + " differ",
		Fix:    "make that change in the application",
	}
}

// lacksKey reports whether the vschema has yet to follow the rename of a sharding column.
func (s Schema) lacksKey(t *vschema.Table) bool {
	def := s.def(t)
	return def != nil && t.Primary() != nil &&
		slices.ContainsFunc(t.Primary().Columns, func(name string) bool { return def.Column(name) == nil })
}
