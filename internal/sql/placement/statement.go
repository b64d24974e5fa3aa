package placement

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// apply makes the edits of the statement. It makes none if a server will refuse it.
func (p *planner) apply() error {
	x := p.Tree
	database := p.databases()[0]
	p.flavor = p.shards[database].Flavor
	switch {
	case x.Object == "DATABASE":
		return p.dropDatabase(database)
	case ddl.AltersTable(x):
		return p.alter()
	case x.Object != "TABLE": // stored code or a view
		if p.asksForUser() {
			p.spread(database)
		}
		draft := ddl.NewDraft(p.before.Catalog.Database(database), p.before.Mode)
		draft.Apply(p.SQL, x)
		p.shards[database] = &draft.Shard
		return nil
	case x.Verb == "CREATE":
		return p.create()
	case x.Verb == "DROP":
		return p.dropTables()
	case x.Verb == "TRUNCATE":
		return p.checkTruncate(p.name(x.Tables[0]))
	}
	var names []tableName
	for _, t := range x.Tables {
		names = append(names, p.name(t))
	}
	return p.rename(names)
}

// draft predicts a table after CREATE TABLE or ALTER TABLE. old is nil for CREATE.
func (p *planner) draft(sql []byte, x *parse.DDLStmt, old *catalog.Table) (*catalog.Table, *ddl.Origin) {
	name := x.Tables[0].Name.Name
	database := p.name(x.Tables[0]).database
	shard := &catalog.Shard{Properties: p.shards[database].Properties, Tables: map[string]*catalog.Table{}}
	if old != nil {
		shard.Tables[name] = new(*old)
		shard.Tables[name].Name = name // a Draft compares the spelling
	}
	draft := ddl.NewDraft(catalog.Merge(database, shard), p.before.Mode)
	draft.Apply(sql, x)
	if to := newName(x); to != nil {
		name = to.Name.Name
	}
	return draft.Tables[name], draft.Origins[name]
}

// isOnOtherServers reports whether source is a compact database that some shard of target lacks.
func (p *planner) isOnOtherServers(source, target string) bool {
	from, to := p.change.before.VSchema.Database(source), p.change.before.VSchema.Database(target)
	if from == nil || to == nil || from.Sharded {
		return false
	}
	return to.Sharded || !vschema.ShareShard(to, to.Home, from, from.Home)
}

func (p *planner) create() error {
	x := p.Tree
	n := p.name(x.Tables[0])
	source := p.name(x.Like)
	isLike := x.Like.Name.Name != ""
	exists := p.def(n) != nil
	switch {
	case exists && !x.OrReplace:
		return nil
	case isLike && p.def(source) == nil:
		// A server may still find it, as a temporary table or in a system schema.
		// A server that lacks its database would report a missing privilege instead.
		isPlain := x.ShardBy == nil || isNone(x.ShardBy[0])
		if isPlain && !p.isOnOtherServers(source.database, n.database) {
			return nil
		}
		return noTable(source)
	case isLike && (source == n || p.def(source).View != nil):
		return nil
	}
	if exists {
		if err := p.drop([]tableName{n}, true); err != nil {
			return err
		}
	}

	if isLike {
		p.setCopy(n, p.def(source))
	} else {
		def, _ := p.draft(p.SQL, x, nil)
		p.addQueryColumns(p.setDef(n, def))
	}
	p.edited = n
	if err := p.declareKeys(n, nil); err != nil {
		return err
	}
	if err := p.placeNew(n, source); err != nil {
		return err
	}
	p.placeAsBefore(n)
	if err := p.checkSequences(n, nil); err != nil {
		return err
	}
	p.reopenKeys(n)
	if isLike {
		return p.expandLike(n, source)
	}
	return nil
}

// setCopy defines a table like another one.
func (p *planner) setCopy(n tableName, source *catalog.Table) {
	def := p.setDef(n, source)
	def.Triggers = nil
	def.GatewayTriggers = nil
	def.Drift = nil
}

// addQueryColumns adds the columns that CREATE TABLE ... SELECT takes from its query. The type of
// an expression stays unknown.
func (p *planner) addQueryColumns(def *catalog.Table) {
	if p.Tree.Query == nil {
		return
	}
	// The planner reports a query that cannot be bound.
	bound, _ := semantics.Bind(p.SQL, p.Tree.Query, semantics.Env{
		VSchema: p.before.VSchema, Catalog: p.before.Catalog, Database: p.Database, Mode: p.before.Mode,
	})
	if bound.Root == nil {
		return
	}
	for _, output := range bound.Root.Outputs {
		c := catalog.Column{Name: output.Name, Nullable: true}
		if output.Column != nil && output.Column.Type != nil {
			c.Type = *output.Column.Type
		}
		if def.Column(c.Name) == nil {
			def.Columns = append(def.Columns, c)
		}
	}
}

// placeNew gives a new table its placement. source is the table that it is LIKE, if any.
func (p *planner) placeNew(n, source tableName) error {
	def := p.def(n)
	doc := p.document(n.database)
	_, isDeclared := doc.Tables[n.table]
	declared := targetIn(doc, n.table)
	// The vschema may come before the table, but an entry for other columns would make it unusable.
	if !hasColumns(def, declared.Columns) && !p.isLinked(n) {
		p.change.Warnings = append(p.change.Warnings, errcode.New(errcode.EntryDiscarded, n))
		delete(p.edit(n.database).Tables, n.table)
		isDeclared = false
		declared = Target{}
	}

	var target Target
	switch by := p.Tree.ShardBy; {
	case by != nil:
		var err error
		if target, err = p.resolve(n, by[0], declared); err != nil {
			return err
		}
		// These are the clauses that Clause prints for an entry that it cannot describe in full.
		isPinned := isNone(by[0]) && declared.Pinned != ""
		isMulticol := declared.Vindex.Type == "multicol" && target.Vindex.Type == "multicol"
		if isPinned || isMulticol && sameNames(target.Columns, declared.Columns) {
			return nil
		}
	case isDeclared:
		return nil
	case source.table != "":
		p.placeLike(n, source)
		return nil
	case p.before.VSchema.Database(n.database).AutoShard && len(autoColumns(def)) > 0:
		target = p.choose(n, autoColumns(def))
	}
	if target.Equal(declared) {
		return nil
	}
	if p.isLinked(n) {
		return refuseLinked("give table "+n.String()+" another placement", n)
	}
	p.setTarget(n, target)
	return nil
}

// placeLike gives a new table the placement of another one, and its opt-outs.
func (p *planner) placeLike(n, source tableName) {
	doc := p.document(source.database)
	target := targetIn(doc, source.table)
	// The lookup table of the source knows nothing of the new table's rows.
	if isLookup(target.Vindex) {
		target = p.choose(n, target.Columns)
	}
	if n.database != source.database {
		target.Pinned = ""
	}
	optOuts := slices.Clone(doc.Tables[source.table].ShardLocal)
	p.setTarget(n, target)
	p.editEntry(n, func(entry *vschema.TableDoc) { entry.ShardLocal = optOuts })
}

// expandLike spells out the definition if a server that gets the new table lacks the source.
func (p *planner) expandLike(n, source tableName) error {
	db := p.before.VSchema.Database(n.database)
	from := p.before.VSchema.Database(source.database)
	isSpread := db.Sharded || p.document(n.database).Sharded
	sharesServers := from.Sharded || !isSpread && isBeside(db, from)
	if from == db || from.Keyspace == db.Keyspace && sharesServers {
		return nil
	}
	if p.ShowCreate == nil {
		return errcode.New(errcode.PlacementRefused, "create table "+n.String()+" like "+source.String(),
			"the databases are on different shards", "use the output of SHOW CREATE TABLE")
	}
	text, err := p.ShowCreate(source.database, source.table)
	if err != nil {
		return err
	}
	body, err := likeBody(text)
	if err != nil {
		return err
	}
	p.text.replace(parse.Span{Start: p.Tree.Tables[0].End, End: p.Tree.End}, body)
	return nil
}

func (p *planner) dropTables() error {
	x := p.Tree
	var names []tableName
	var missing []string
	for _, t := range x.Tables {
		n := p.name(t)
		if def := p.def(n); def == nil || def.View != nil {
			missing = append(missing, n.String())
		} else {
			names = append(names, n)
		}
	}
	// MariaDB drops the other tables before it fails, which would leave their entries behind.
	if len(missing) > 0 && !x.IfExists {
		if slices.ContainsFunc(names, p.isDeclared) {
			return wire.Errorf(errno.DropMissingTable, "Unknown table '%s'", strings.Join(missing, ","))
		}
		return nil
	}
	return p.drop(names, x.IfExists)
}

func (p *planner) isDeclared(n tableName) bool {
	return p.before.VSchema.Database(n.database).Table(n.table) != nil
}

// drop removes existing tables. mayReturn is true for the statements with which scripts replace a
// table.
func (p *planner) drop(names []tableName, mayReturn bool) error {
	if err := p.checkDrop(names); err != nil {
		return err
	}
	p.keys = slices.DeleteFunc(p.keys, func(k *key) bool { return slices.Contains(names, k.child) })
	for _, n := range names {
		delete(p.shards[n.database].Tables, n.table)
		if !p.outlivesTable(n, mayReturn) {
			p.remember(n)
			delete(p.edit(n.database).Tables, n.table)
		}
		p.setGeneratedIndexes(n, nil)
	}
	return nil
}

// outlivesTable reports whether the entry of a dropped table stays, for the next table of its name.
func (p *planner) outlivesTable(n tableName, mayReturn bool) bool {
	doc := p.document(n.database)
	entry := doc.Tables[n.table]
	switch {
	case p.isLinked(n): // other entries would become invalid
		return true
	case entry.FromDDL:
		return false
	case mayReturn: // a dump from a plain server must not unshard the tables of a vschema file
		return true
	}
	// What only a vschema file can say must not get lost.
	target := targetIn(doc, n.table)
	rest := entry
	rest.ForeignKeys = nil
	rest.GeneratedIndexes = nil
	if target.Reference {
		rest.Type = ""
	}
	if len(rest.ColumnVindexes) == 1 && len(target.Vindex.Params) == 0 {
		rest.ColumnVindexes = nil
	}
	return !doc.Sharded || !reflect.DeepEqual(rest, vschema.TableDoc{})
}

// dropDatabase only checks and converts the foreign keys of other databases. The caller removes the
// vschema with the database.
func (p *planner) dropDatabase(database string) error {
	for _, k := range p.keys {
		isOutside := k.ParentDatabase == database && k.child.database != database
		switch {
		case isOutside && !p.NoKeyChecks && p.def(k.parent()) != nil:
			return p.isReferenced(k)
		case isOutside && !p.optsOut(k):
			k.remote = true // the next database of this name will have another home
			k.isFixed = true
		}
	}
	p.keys = slices.DeleteFunc(p.keys, func(k *key) bool { return k.child.database == database })
	clear(p.shards[database].Tables)
	p.dropped = database
	return nil
}

// newName returns the name that ALTER TABLE gives its table, or nil. A server uses the last one.
func newName(x *parse.DDLStmt) (name *parse.TableName) {
	for _, clause := range x.Clauses {
		if c, ok := clause.(*parse.RenameTableClause); ok {
			name = &c.To
		}
	}
	return name
}

// renames reports whether a statement renames a table or a column.
func renames(x *parse.DDLStmt) bool {
	return x.Verb == "RENAME" || newName(x) != nil || len(renamedColumns(x)) > 0
}

// columnNames maps the lower-case names of columns to their new names.
type columnNames map[string]string

func renamedColumns(x *parse.DDLStmt) columnNames {
	names := columnNames{}
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.ChangeClause:
			if c.Old.Name != c.Column.Name.Name {
				names[strings.ToLower(c.Old.Name)] = c.Column.Name.Name
			}
		case *parse.RenameClause:
			if c.Part == parse.PartColumn {
				names[strings.ToLower(c.Old.Name)] = c.New.Name
			}
		}
	}
	return names
}

func (m columnNames) of(name string) string { return cmp.Or(m[strings.ToLower(name)], name) }

func (m columnNames) all(names []string) (out []string) {
	for _, name := range names {
		out = append(out, m.of(name))
	}
	return out
}

func dropsColumn(x *parse.DDLStmt, name string) bool {
	return slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		c, ok := clause.(*parse.DropClause)
		return ok && c.Part == parse.PartColumn && strings.EqualFold(c.Name.Name, name)
	})
}

func (p *planner) alter() error {
	x := p.Tree
	n := p.name(x.Tables[0])
	old := p.def(n)
	to := n
	if name := newName(x); name != nil {
		to = p.name(*name)
	}
	isTaken := to != n && (p.def(to) != nil || p.shards[to.database] == nil)
	if old == nil || isTaken {
		return nil
	}
	if x.ShardBy != nil {
		if err := p.shardBy(n); err != nil || p.change.Moves != nil {
			return err
		}
	}
	// The rows would stay where the dropped values have put them.
	for _, column := range targetIn(p.document(n.database), n.table).Columns {
		if dropsColumn(x, column) && old.Column(column) != nil {
			return errcode.New(errcode.PlacementRefused, "drop column "+column+" of table "+n.String(),
				"it is the sharding key", "first run ALTER TABLE ... SHARD BY with other columns, or SHARD BY NONE")
		}
	}

	def, origin := p.draft(p.SQL, x, old)
	p.setDef(n, def)
	if err := p.checkSequences(n, old); err != nil {
		return err
	}
	p.dropKeys(n)
	if err := p.checkAlter(n, old); err != nil {
		return err
	}
	p.followKey(n, to, old, renamedColumns(x))
	p.renameColumns(n, renamedColumns(x))
	if err := p.declareKeys(n, old); err != nil {
		return err
	}
	if err := p.movePartition(n); err != nil {
		return err
	}
	p.edited = to
	if origin != nil {
		origin.Database = n.database
		origin.Table = n.table
		p.change.database = to.database
		p.change.origins = map[string]*ddl.Origin{to.table: origin}
	}
	if to == n {
		_ = p.restoreLater(n) // the statement that lost the placement has given the warning
		return nil
	}
	return p.rename([]tableName{n, to})
}

// shardBy starts a Move for each table that lacks its placement. n is the first table.
func (p *planner) shardBy(n tableName) error {
	goals, err := GoalsOf(p.before, n.database, p.Tree)
	if err != nil {
		return err
	}
	if err := p.moveAll(n.database, goals); err != nil || p.change.Moves == nil {
		return err
	}
	for _, clause := range p.Tree.Clauses {
		if _, isMethod := clause.(*parse.MethodClause); !isMethod {
			return errcode.New(errcode.PlacementRefused, "change the placement of table "+n.String(),
				"the statement has other clauses than SHARD BY", "run those in a statement of their own")
		}
	}
	return nil
}

// movePartition handles the clauses that move rows between a partition and another table. Each
// shard does that with its own rows.
func (p *planner) movePartition(n tableName) error {
	for _, clause := range p.Tree.Clauses {
		c, ok := clause.(*parse.PartitionClause)
		if !ok || c.Table.Name.Name == "" {
			continue
		}
		other := p.name(c.Table)
		createsTable := c.Verb == "CONVERT" && len(c.Names) > 0
		exists := p.def(other) != nil
		if p.shards[other.database] == nil || exists == createsTable {
			return nil
		}
		if slices.ContainsFunc(p.keys, func(k *key) bool { return k.remote && k.touches(other) }) {
			return wire.Errorf(errno.ExchangeHasForeignKey,
				"Table to exchange with partition has foreign key references: '%s'", other.table)
		}
		if createsTable {
			p.setCopy(other, p.def(n))
			p.placeLike(other, n)
		}
		own := targetIn(p.document(n.database), n.table)
		together := isBeside(p.before.VSchema.Database(n.database), p.before.VSchema.Database(other.database))
		if !together || !own.Equal(targetIn(p.document(other.database), other.table)) {
			return errcode.New(errcode.PlacementRefused, "move rows between tables "+n.String()+" and "+other.String(),
				"their placements differ", "give them the same one with ALTER TABLE ... SHARD BY")
		}
		if c.Verb == "CONVERT" && !createsTable {
			return p.drop([]tableName{other}, false)
		}
	}
	return nil
}
