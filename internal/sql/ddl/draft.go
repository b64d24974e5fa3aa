package ddl

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Draft predicts the tables, triggers and routines of a database after DDL. It assumes that the
// statements succeed. It leaves out views, the columns that CREATE TABLE .. SELECT takes from its
// query, and the indexes that a server adds for foreign keys.
type Draft struct {
	catalog.Shard
	// Origins has an entry, under its new name, for each table that may have rows from before.
	Origins map[string]*Origin
	// AddsForeignKey is true if a statement has created one.
	AddsForeignKey bool

	database string
	mode     parse.Mode
	src      parse.Source // of the current statement
}

// Origin says where the rows of a table were before the statements.
type Origin struct {
	Database string // empty for that of the table; a Draft does not set it
	Table    string
	// Uncertain has the names that occur in opaque clauses on the table. Those clauses may have
	// changed such columns in any way.
	Uncertain []string

	columns map[string]string // former names of added ("") and renamed columns, by lower-case name
}

// Column returns the former name of a column, or "" if the statements have added it.
func (o *Origin) Column(name string) string {
	if old, ok := o.columns[strings.ToLower(name)]; ok {
		return old
	}
	return name
}

// NewDraft starts with the current schema of a database, which it does not modify. mode is that of
// the statements.
func NewDraft(db *catalog.Database, mode parse.Mode) *Draft {
	d := &Draft{database: db.Name, mode: mode, Origins: map[string]*Origin{}}
	d.Properties = db.Properties
	d.Routines = slices.Clone(db.Routines())
	d.Tables = map[string]*catalog.Table{}
	for _, t := range db.Tables() {
		d.Tables[t.Name] = t
		d.Origins[t.Name] = &Origin{Table: t.Name, columns: map[string]string{}}
	}
	return d
}

// Apply changes the draft by the statement that was parsed from src.
func (d *Draft) Apply(src []byte, x *parse.DDLStmt) {
	d.src = parse.NewSource(src, d.mode)
	switch {
	case x.Temporary:
	case x.Object == catalog.Function, x.Object == catalog.Procedure, x.Object == catalog.Event:
		d.routine(x)
	case x.Object == "TRIGGER":
		d.trigger(x)
	case x.Object == "VIEW":
		d.view(x)
	case AltersTable(x):
		d.alter(x)
	case x.Object != "TABLE":
	case x.Verb == "CREATE":
		d.create(x)
	case x.Verb == "DROP":
		for _, table := range x.Tables {
			delete(d.Tables, table.Name.Name)
			delete(d.Origins, table.Name.Name)
		}
	case x.Verb == "TRUNCATE":
		delete(d.Origins, x.Tables[0].Name.Name)
	case x.Verb == "RENAME":
		for pair := range slices.Chunk(x.Tables, 2) {
			d.rename(pair[0].Name.Name, pair[1].Name.Name)
		}
	}
}

// edit replaces a table with a copy that may be modified, because the catalog shares the original.
// It returns a placeholder if there is no such table.
func (d *Draft) edit(name string) *catalog.Table {
	if d.Tables[name] == nil {
		return &catalog.Table{}
	}
	t := *d.Tables[name]
	t.Name = name
	t.Drift = nil
	t.Columns = slices.Clone(t.Columns)
	t.Indexes = slices.Clone(t.Indexes)
	t.ForeignKeys = slices.Clone(t.ForeignKeys)
	t.Triggers = slices.Clone(t.Triggers)
	t.GatewayTriggers = slices.Clone(t.GatewayTriggers)
	d.Tables[name] = &t
	return &t
}

// editKeys calls change for each foreign key that refers to a table. It replaces their tables, so
// earlier results of edit become stale.
func (d *Draft) editKeys(parent string, change func(*catalog.ForeignKey)) {
	for name, t := range d.Tables {
		for i, key := range t.ForeignKeys {
			if key.ParentTable == parent && key.ParentDatabase == "" {
				change(&d.edit(name).ForeignKeys[i])
			}
		}
	}
}

// sqlMode returns the flags that a server would store with code, as far as they affect parsing.
func (d *Draft) sqlMode() string {
	var flags []string
	if d.mode.ANSIQuotes {
		flags = append(flags, "ANSI_QUOTES")
	}
	if d.mode.PipesAsConcat {
		flags = append(flags, "PIPES_AS_CONCAT")
	}
	if d.mode.NoBackslashEscapes {
		flags = append(flags, "NO_BACKSLASH_ESCAPES")
	}
	return strings.Join(flags, ",")
}

func (d *Draft) view(x *parse.DDLStmt) {
	for _, table := range x.Tables {
		name := table.Name.Name
		if d.FoldNames {
			name = strings.ToLower(name)
		}
		old := d.Tables[name]
		isView := old != nil && old.View != nil
		creates := old == nil && x.Verb == "CREATE"
		replaces := isView && (x.OrReplace || x.Verb == "ALTER")
		switch {
		case isView && x.Verb == "DROP":
			delete(d.Tables, name)
			delete(d.Origins, name)
		case x.Query != nil && (creates || replaces):
			var columns []string
			for _, c := range x.Stored.Columns {
				columns = append(columns, c.Name)
			}
			// Only a server knows the types of the columns. Those of a flagged view are taken from
			// its query.
			d.Tables[name] = &catalog.Table{Name: name, View: &catalog.View{
				Definition: d.src.Text(x.Query), Flagged: true, ColumnList: strings.Join(columns, "\x00"),
				Collation: d.Collation,
			}}
		}
	}
}

func (d *Draft) trigger(x *parse.DDLStmt) {
	same := func(t catalog.Trigger) bool { return strings.EqualFold(t.Name, x.Name.Name.Name) }
	for name, table := range d.Tables {
		if !slices.ContainsFunc(table.AllTriggers(), same) {
			continue
		}
		if x.Verb == "CREATE" && !x.OrReplace {
			return // the statement fails or does nothing
		}
		table = d.edit(name)
		table.Triggers = slices.DeleteFunc(table.Triggers, same)
		table.GatewayTriggers = slices.DeleteFunc(table.GatewayTriggers, same)
	}
	if x.Verb != "CREATE" {
		return
	}
	events := x.Stored.Events
	if len(events) == 0 { // after an opaque header it may fire for anything
		events = []string{"INSERT", "UPDATE", "DELETE"}
	}
	table := d.edit(x.Tables[0].Name.Name)
	for _, event := range events {
		table.AddTrigger(catalog.Trigger{
			Name: x.Name.Name.Name, Timing: x.Stored.Timing, Event: event, Body: d.src.Text(x.Stored.Body),
			SQLMode: d.sqlMode(),
		})
	}
}

func (d *Draft) routine(x *parse.DDLStmt) {
	r := &catalog.Routine{Name: x.Name.Name.Name, Kind: x.Object, SQLMode: d.sqlMode()}
	if x.Stored != nil {
		r.Body = d.src.Text(x.Stored.Body)
		for _, p := range x.Stored.Params {
			r.Params = append(r.Params, catalog.Param{
				Name: p.Def.Name.Name, Mode: p.Mode, Type: d.TypeOf(d.src, p.Def, d.Collation),
			})
		}
	}
	same := func(o *catalog.Routine) bool { return o.Kind == r.Kind && strings.EqualFold(o.Name, r.Name) }
	keepsExisting := x.Verb == "CREATE" && !x.OrReplace && slices.ContainsFunc(d.Routines, same)
	keepsBody := x.Verb == "ALTER" && (r.Kind != catalog.Event || r.Body == "")
	if keepsExisting || keepsBody {
		return
	}
	d.Routines = slices.DeleteFunc(d.Routines, same)
	if r.Body != "" && !r.IsInertEvent() { // DROP has none, and neither has a loadable function
		d.Routines = append(d.Routines, r)
	}
}

func (d *Draft) create(x *parse.DDLStmt) {
	name := x.Tables[0].Name.Name
	if d.Tables[name] != nil && !x.OrReplace {
		return // the statement fails or does nothing
	}
	delete(d.Origins, name)
	d.Tables[name] = cmp.Or(d.Tables[x.Like.Name.Name], &catalog.Table{})
	table := d.edit(name)
	if x.Like.Name.Name != "" { // LIKE copies neither of these
		table.ForeignKeys = nil
		table.Triggers, table.GatewayTriggers = nil, nil
		return
	}
	table.Collation = d.CollationOf(x.Table.Options, d.Collation)
	table.Engine = cmp.Or(x.Table.Options.Value("ENGINE"), "InnoDB")
	for _, def := range parse.ElementsOf[*parse.ColumnDef](x.Table.Elements) {
		table.Columns = append(table.Columns, d.ColumnOf(d.src, def, table.Collation))
	}
	d.addKeys(table, x.Table.Elements)
}

func (d *Draft) rename(from, to string) {
	if d.Tables[from] == nil || d.Tables[to] != nil {
		return
	}
	d.Tables[to] = d.Tables[from]
	d.Origins[to] = d.Origins[from]
	delete(d.Tables, from)
	delete(d.Origins, from)
	d.edit(to)
	d.editKeys(from, func(key *catalog.ForeignKey) { key.ParentTable = to })
}

// alter applies the clauses in the order of a server, which is not the order of the statement.
// DROP, CHANGE and RENAME name the old columns, whereas AFTER and new keys name the resulting ones.
func (d *Draft) alter(x *parse.DDLStmt) {
	name := x.Tables[0].Name.Name
	if d.Tables[name] == nil {
		return
	}
	table := d.edit(name)
	origin := cmp.Or(d.Origins[name], &Origin{columns: map[string]string{}})
	table.Collation = d.CollationOf(x.TableOptions(), table.Collation)
	table.Engine = cmp.Or(x.TableOptions().Value("ENGINE"), table.Engine)

	// IF NOT EXISTS looks at the table as it was before the statement.
	before := &catalog.Table{Columns: slices.Clone(table.Columns), Indexes: slices.Clone(table.Indexes)}
	for _, clause := range x.Clauses {
		if c, ok := clause.(*parse.DropClause); ok {
			drop(table, c)
		}
	}
	d.redefine(table, x, origin)
	table = d.edit(name)

	var added []parse.TableElement
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.ChangeClause:
			if before.Column(c.Old.Name) != nil {
				place(table, c.Column.Name.Name, c.Position)
				added = append(added, c.Column)
			}
		case *parse.AddClause:
			for _, e := range c.Elements {
				if def, isColumn := e.(*parse.ColumnDef); isColumn {
					exists := table.Column(def.Name.Name) != nil || c.IfNotExists && before.Column(def.Name.Name) != nil
					if exists {
						continue
					}
					table.Columns = append(table.Columns, d.ColumnOf(d.src, def, table.Collation))
					place(table, def.Name.Name, c.Position)
					origin.columns[strings.ToLower(def.Name.Name)] = ""
				}
				added = append(added, e)
			}
		case *parse.Opaque:
			for _, t := range d.src.Tokens.Within(c.Span) {
				origin.Uncertain = append(origin.Uncertain, t.Name)
			}
		}
	}
	d.addKeys(table, added)

	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.ConvertClause:
			table.Collation = d.CollationOf(c.Options, d.Collation)
			for i, column := range table.Columns {
				if column.Collation != "" {
					table.Columns[i].Type = column.WithCollation(table.Collation)
				}
			}
		case *parse.PartitionClause:
			other := c.Table.Name.Name
			if c.Verb == "EXCHANGE" {
				d.Origins[name], d.Origins[other] = d.Origins[other], d.Origins[name]
			} else if c.Verb == "CONVERT" && len(c.Names) > 0 { // the partition becomes a table
				d.Tables[other] = table
				d.Origins[other] = d.Origins[name]
				d.edit(other)
			}
		}
	}
	for _, clause := range slices.Backward(x.Clauses) {
		if c, ok := clause.(*parse.RenameTableClause); ok {
			d.rename(name, c.To.Name.Name)
			break // a server uses the last name
		}
	}
}

func drop(table *catalog.Table, c *parse.DropClause) {
	isNamed := func(name string) bool { return strings.EqualFold(name, c.Name.Name) }
	if c.Part == parse.PartForeignKey || c.Part == parse.PartConstraint {
		table.ForeignKeys = slices.DeleteFunc(table.ForeignKeys,
			func(k catalog.ForeignKey) bool { return isNamed(k.Name) })
	}
	switch c.Part {
	case parse.PartIndex:
		table.Indexes = slices.DeleteFunc(table.Indexes, func(x catalog.Index) bool { return isNamed(x.Name) })
	case parse.PartConstraint:
		table.Indexes = slices.DeleteFunc(table.Indexes,
			func(x catalog.Index) bool { return x.Unique && isNamed(x.Name) })
	case parse.PartColumn:
		table.Columns = slices.DeleteFunc(table.Columns, func(x catalog.Column) bool { return isNamed(x.Name) })
	}
}

// redefine applies the clauses that change or rename existing columns and indexes, and removes the
// dropped columns from the indexes. All renames take effect at once, so two columns can swap names.
func (d *Draft) redefine(table *catalog.Table, x *parse.DDLStmt, origin *Origin) {
	columnNames := map[string]string{}
	indexNames := map[string]string{}
	for _, clause := range x.Clauses {
		switch c := clause.(type) {
		case *parse.ChangeClause:
			if old := table.Column(c.Old.Name); old != nil {
				changed := d.ColumnOf(d.src, c.Column, table.Collation)
				columnNames[strings.ToLower(old.Name)] = changed.Name
				changed.Name = old.Name
				*old = changed
			}
		case *parse.RenameClause:
			if c.Part == parse.PartColumn {
				columnNames[strings.ToLower(c.Old.Name)] = c.New.Name
			} else {
				indexNames[strings.ToLower(c.Old.Name)] = c.New.Name
			}
		case *parse.SetClause:
			column := table.Column(c.Name.Name)
			switch index := table.IndexNamed(c.Name.Name); {
			case c.Part == parse.PartIndex && index != nil:
				index.Invisible = c.Action == "INVISIBLE" || c.Action == "IGNORED"
			case c.Part != parse.PartColumn || column == nil:
			case c.Action == "SET DEFAULT", c.Action == "DROP DEFAULT":
				column.SetDefault(d.src, c.Default)
			default:
				column.Invisible = c.Action == "SET INVISIBLE"
			}
		}
	}
	renamed := func(name string) string { return cmp.Or(columnNames[strings.ToLower(name)], name) }
	allRenamed := func(names []string) (out []string) {
		for _, name := range names {
			out = append(out, renamed(name))
		}
		return out
	}

	var indexes []catalog.Index
	for _, index := range table.Indexes {
		parts := index.Parts
		index.Name = cmp.Or(indexNames[strings.ToLower(index.Name)], index.Name)
		index.Parts = nil
		for _, part := range parts {
			column := table.Column(part.Column)
			if column == nil && part.Column != "" {
				continue // a unique key that loses a column becomes stricter
			}
			if index.Name == "PRIMARY" && column != nil {
				column.Nullable = false // even if MODIFY leaves out NOT NULL
			}
			part.Column = renamed(part.Column)
			index.Parts = append(index.Parts, part)
		}
		if len(index.Parts) > 0 {
			indexes = append(indexes, index)
		}
	}
	table.Indexes = indexes

	former := map[string]string{}
	for i, c := range table.Columns {
		former[strings.ToLower(renamed(c.Name))] = origin.Column(c.Name)
		table.Columns[i].Name = renamed(c.Name)
	}
	origin.columns = former
	for i, key := range table.ForeignKeys {
		table.ForeignKeys[i].Columns = allRenamed(key.Columns)
	}
	d.editKeys(table.Name, func(key *catalog.ForeignKey) { key.ParentColumns = allRenamed(key.ParentColumns) })
}

// place moves a column to a position.
func place(table *catalog.Table, name string, position parse.Position) {
	from := table.ColumnIndex(name)
	if from < 0 || position == (parse.Position{}) {
		return
	}
	column := table.Columns[from]
	table.Columns = slices.Delete(table.Columns, from, from+1)
	to := 0
	if !position.First {
		to = table.ColumnIndex(position.After.Name) + 1
	}
	table.Columns = slices.Insert(table.Columns, to, column)
}

// addKeys adds the indexes and foreign keys of some elements to a table that has their columns.
func (d *Draft) addKeys(table *catalog.Table, elements []parse.TableElement) {
	for _, e := range elements {
		switch e := e.(type) {
		case *parse.ColumnDef:
			table.AddKeysOf(e)
		case *parse.IndexDef:
			index := catalog.IndexOf(d.src, e)
			// Without a name, IF NOT EXISTS looks for the name of the first column.
			if !e.IfNotExists || table.IndexNamed(cmp.Or(index.Name, index.Parts[0].Column)) == nil {
				table.AddIndex(index)
			}
		}
	}
	// A foreign key may refer to the primary key of its own table, so these come second.
	for _, e := range elements {
		switch e := e.(type) {
		case *parse.ColumnDef:
			// MySQL 8 accepts the clause and ignores it.
			mayCreateKey := d.Flavor == nil || d.Flavor.HasImplicitForeignKeys()
			if e.References != nil && mayCreateKey {
				d.addForeignKey(table, e.References, []string{e.Name.Name})
			}
		case *parse.ForeignKeyDef:
			d.addForeignKey(table, e, parse.NamesOf(e.Columns))
		}
	}
}

func (d *Draft) addForeignKey(table *catalog.Table, def *parse.ForeignKeyDef, columns []string) {
	key := catalog.ForeignKey{
		// The server will number a key without a name. Until then, messages show its columns.
		Name:    cmp.Or(def.Name.Name, "("+strings.Join(columns, ", ")+")"),
		Columns: columns, ParentTable: def.Parent.Name.Name, ParentColumns: parse.NamesOf(def.ParentColumns),
		OnUpdate: def.OnUpdate, OnDelete: def.OnDelete,
	}
	if database := def.Parent.Schema.Name; database != d.database && database != d.DBName {
		key.ParentDatabase = database
	}
	// Without a list, MariaDB takes the parent's columns of the same names, and MySQL its primary
	// key.
	switch primary := d.Tables[key.ParentTable].PrimaryKey(); {
	case key.ParentColumns != nil:
	case d.Flavor.IsMariaDB():
		key.ParentColumns = columns
	case primary != nil:
		for _, part := range primary.Parts {
			key.ParentColumns = append(key.ParentColumns, part.Column)
		}
	}
	table.ForeignKeys = append(table.ForeignKeys, key)
	d.AddsForeignKey = true
}
