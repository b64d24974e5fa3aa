package constraint

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// draft predicts a keyspace's schema after DDL, as far as the checks depend on it. It assumes that
// the statements succeed.
type draft struct {
	catalog.Shard
	keyspace string
	mode     parse.Mode
	origins  map[string]*origin // by table; only for tables that may have rows
	addsKey  bool               // a statement creates a foreign key
}

// origin says where the rows of a table are before the change.
type origin struct {
	table   string
	columns map[string]string // former names of added ("") and renamed columns, by lower-case name
}

func (o *origin) column(name string) string {
	if old, ok := o.columns[strings.ToLower(name)]; ok {
		return old
	}
	return name
}

func newDraft(k *catalog.Keyspace, mode parse.Mode) *draft {
	d := &draft{keyspace: k.Name, mode: mode, origins: map[string]*origin{}}
	d.Database, d.Tables, d.Routines = k.Database, map[string]*catalog.Table{}, k.Routines()
	for _, t := range k.Tables() {
		d.Tables[t.Name], d.origins[t.Name] = t, &origin{t.Name, map[string]string{}}
	}
	return d
}

// edit replaces a table with a copy that may be modified. It returns a placeholder if there is
// none.
func (d *draft) edit(name string) *catalog.Table {
	if d.Tables[name] == nil {
		return &catalog.Table{}
	}
	t := *d.Tables[name]
	t.Name, t.Columns, t.Indexes, t.Drift = name, slices.Clone(t.Columns), slices.Clone(t.Indexes), nil
	t.ForeignKeys, t.Triggers = slices.Clone(t.ForeignKeys), slices.Clone(t.Triggers)
	d.Tables[name] = &t
	return &t
}

// editKeys calls change for each foreign key that refers to a table.
func (d *draft) editKeys(parent string, change func(*catalog.ForeignKey)) {
	for name, t := range d.Tables {
		for i, key := range t.ForeignKeys {
			if key.ParentTable == parent {
				change(&d.edit(name).ForeignKeys[i])
			}
		}
	}
}

func (d *draft) apply(src []byte, x *parse.DDLStmt) {
	after := func(name parse.TableName) *tokens {
		t := tokenize(src, d.mode)
		t.list = slices.DeleteFunc(t.list, func(l parse.Lexeme) bool { return l.Start < name.End || l.Start >= x.End })
		return t
	}
	switch {
	case x.Temporary:
	case x.Object == catalog.Function || x.Object == catalog.Procedure || x.Object == catalog.Event:
		d.routine(x, after(x.Name))
	case x.Object == "TRIGGER":
		d.trigger(x, after(x.Name))
	case len(x.Tables) == 0:
	case x.Object == "TABLE":
		d.table(x, after(x.Tables[0]))
	case x.Object == "INDEX" && x.Verb == "CREATE" && tokenize(src, d.mode).until("INDEX").has("UNIQUE"):
		t := tokenize(src, d.mode)
		t.through("INDEX")
		addUnique(d.edit(x.Tables[0].Name.Name), t.at(0).Name, t)
	}
}

func (d *draft) sqlMode() (mode string) {
	if d.mode.ANSIQuotes {
		mode += "ANSI_QUOTES,"
	}
	if d.mode.PipesAsConcat {
		mode += "PIPES_AS_CONCAT,"
	}
	if d.mode.NoBackslashEscapes {
		mode += "NO_BACKSLASH_ESCAPES"
	}
	return mode
}

func (d *draft) trigger(x *parse.DDLStmt, t *tokens) {
	same := func(o catalog.Trigger) bool { return strings.EqualFold(o.Name, x.Name.Name.Name) }
	for name, table := range d.Tables {
		if slices.ContainsFunc(table.Triggers, same) {
			if x.Verb == "CREATE" && !x.OrReplace {
				return
			}
			table = d.edit(name)
			table.Triggers = slices.DeleteFunc(table.Triggers, same)
		}
	}
	if x.Verb != "CREATE" {
		return
	}
	def := catalog.Trigger{Name: x.Name.Name.Name, Timing: t.at(0).Word, Event: t.at(1).Word, SQLMode: d.sqlMode()}
	t.through("EACH")
	t.next()
	if t.is("FOLLOWS", "PRECEDES") {
		t.take(2)
	}
	table := d.edit(x.Tables[0].Name.Name)
	def.Body = t.text()
	table.Triggers = append(table.Triggers, def)
}

func (d *draft) routine(x *parse.DDLStmt, t *tokens) {
	r := &catalog.Routine{Name: x.Name.Name.Name, Kind: x.Object, SQLMode: d.sqlMode()}
	same := func(o *catalog.Routine) bool { return o.Kind == r.Kind && strings.EqualFold(o.Name, r.Name) }
	if x.Verb == "CREATE" && !x.OrReplace && slices.ContainsFunc(d.Routines, same) ||
		x.Verb == "ALTER" && !t.has("DO") {
		return
	}
	d.Routines = slices.DeleteFunc(d.Routines, same)
	for _, item := range t.group().items() {
		p := catalog.Param{Mode: "IN"}
		if item.is("IN", "OUT", "INOUT") {
			p.Mode = item.next().Word
		}
		p.Name = item.next().Name
		p.Type = columnType(item, d.Collation, d.Database)
		r.Params = append(r.Params, p)
	}
	if r.Kind == catalog.Event {
		t.through("DO")
	} else if t.accept("RETURNS") {
		t.until("RETURN", "BEGIN", "IF", "CASE", "WHILE", "LOOP", "REPEAT", "FOR", "AS")
	}
	for t.is("COMMENT", "LANGUAGE", "NOT", "DETERMINISTIC", "CONTAINS", "NO", "READS", "MODIFIES", "SQL", "DATA",
		"SECURITY", "DEFINER", "INVOKER") {
		t.accept("COMMENT")
		t.next()
	}
	if r.Body = t.text(); r.Body != "" {
		d.Routines = append(d.Routines, r)
	}
}

func (d *draft) table(x *parse.DDLStmt, t *tokens) {
	switch name := x.Tables[0].Name.Name; x.Verb {
	case "DROP":
		for _, table := range x.Tables {
			delete(d.Tables, table.Name.Name)
			delete(d.origins, table.Name.Name)
		}
	case "TRUNCATE":
		delete(d.origins, name)
	case "RENAME":
		for pair := range slices.Chunk(x.Tables, 2) {
			d.rename(pair[0].Name.Name, pair[1].Name.Name)
		}
	case "ALTER":
		exchanges := t.is("EXCHANGE")
		if d.Tables[name] != nil {
			d.alter(name, t)
		}
		other := x.Tables[len(x.Tables)-1].Name.Name
		if exchanges {
			d.origins[name], d.origins[other] = d.origins[other], d.origins[name]
		} else {
			d.rename(name, other)
		}
	case "CREATE":
		if d.Tables[name] != nil && !x.OrReplace {
			return
		}
		delete(d.origins, name)
		d.Tables[name] = cmp.Or(d.Tables[x.Like.Name.Name], &catalog.Table{})
		table, definitions := d.edit(name), t.group()
		table.ForeignKeys, table.Triggers = nil, nil
		if x.Like.Name.Name == "" {
			table.Collation = collation(t, d.Collation, d.Database)
			for _, item := range definitions.items() {
				d.add(table, item)
			}
		}
	}
}

func (d *draft) rename(from, to string) {
	if d.Tables[from] == nil || d.Tables[to] != nil {
		return
	}
	d.Tables[to], d.origins[to] = d.Tables[from], d.origins[from]
	delete(d.Tables, from)
	delete(d.origins, from)
	d.edit(to)
	d.editKeys(from, func(key *catalog.ForeignKey) { key.ParentTable = to })
}

func (d *draft) alter(name string, clauses *tokens) {
	if clauses.accept("WAIT") || clauses.is("NOWAIT") {
		clauses.next()
	}
	// All clauses refer to the old names, so renames take effect at the end.
	table, renames, added := d.edit(name), map[string]string{}, []*tokens(nil)
	for _, t := range clauses.items() {
		verb := t.next().Word
		isColumn := t.accept("COLUMN")
		t.accept("IF", "EXISTS")
		switch old := table.Column(t.at(0).Name); {
		case verb == "ADD" && t.is("("):
			added = append(added, t.group().items()...)
		case verb == "ADD":
			added = append(added, t)
		case verb == "DROP":
			drop(table, t)
		case verb == "CONVERT" && t.is("TO"):
			table.Collation = collation(t, d.Collation, d.Database)
			for i, c := range table.Columns {
				if c.Collation != "" {
					table.Columns[i].Type = withCollation(c.SQL, table.Collation)
				}
			}
		case old == nil:
		case verb == "RENAME" && isColumn:
			renames[strings.ToLower(old.Name)] = t.at(2).Name
		case verb == "MODIFY" || verb == "CHANGE":
			if verb == "CHANGE" {
				t.next()
			}
			c := d.column(table, t)
			renames[strings.ToLower(old.Name)], c.Name = c.Name, old.Name
			*old = c
		}
	}
	d.renameColumns(table, renames)
	table = d.edit(name)
	for _, t := range added {
		d.add(table, t)
	}
}

func (d *draft) renameColumns(table *catalog.Table, renames map[string]string) {
	renamed := func(name string) string { return cmp.Or(renames[strings.ToLower(name)], name) }
	all := func(names []string) (out []string) {
		for _, name := range names {
			out = append(out, renamed(name))
		}
		return out
	}
	o, former := cmp.Or(d.origins[table.Name], &origin{}), map[string]string{}
	for i, c := range table.Columns {
		table.Columns[i].Name, former[strings.ToLower(renamed(c.Name))] = renamed(c.Name), o.column(c.Name)
	}
	o.columns = former
	for i, index := range table.Indexes {
		table.Indexes[i].Parts = slices.Clone(index.Parts)
		for j, part := range index.Parts {
			table.Indexes[i].Parts[j].Column = renamed(part.Column)
		}
	}
	for i, key := range table.ForeignKeys {
		table.ForeignKeys[i].Columns = all(key.Columns)
	}
	d.editKeys(table.Name, func(key *catalog.ForeignKey) { key.ParentColumns = all(key.ParentColumns) })
}

func drop(table *catalog.Table, t *tokens) {
	name := t.at(len(t.list) - 1).Name
	if t.is("PRIMARY") {
		name = "PRIMARY"
	}
	if t.is("FOREIGN", "CONSTRAINT") {
		table.ForeignKeys = slices.DeleteFunc(table.ForeignKeys,
			func(key catalog.ForeignKey) bool { return strings.EqualFold(key.Name, name) })
	}
	if t.is("PRIMARY", "KEY", "INDEX", "CONSTRAINT") {
		table.Indexes = slices.DeleteFunc(table.Indexes, func(i catalog.Index) bool {
			return strings.EqualFold(i.Name, name)
		})
	} else if i := table.ColumnIndex(t.at(0).Name); i >= 0 {
		table.Columns = slices.Delete(table.Columns, i, i+1)
	}
}

// add adds the definition of a column or key.
func (d *draft) add(table *catalog.Table, t *tokens) {
	name := ""
	if t.accept("CONSTRAINT") {
		head := t.until("PRIMARY", "UNIQUE", "FOREIGN", "CHECK")
		name = head.at(len(head.list) - 1).Name
	}
	switch t.accept("IF", "NOT", "EXISTS"); {
	case t.is("PRIMARY"):
		addUnique(table, "PRIMARY", t)
	case t.accept("UNIQUE"):
		_ = t.accept("KEY") || t.accept("INDEX")
		addUnique(table, cmp.Or(t.at(0).Name, name, t.at(1).Name), t)
	case t.is("FOREIGN"):
		t.until("(")
		d.foreignKey(table, name, t.names(), t)
	case t.is("KEY", "INDEX", "FULLTEXT", "SPATIAL", "CHECK", "PARTITION"), t.accept("PERIOD", "FOR"),
		t.accept("SYSTEM", "VERSIONING"):
	case table.Column(t.at(0).Name) == nil:
		c, at := d.column(table, &tokens{t.src, t.list}), len(table.Columns)
		if t.at(len(t.list)-2).Word == "AFTER" {
			at = table.ColumnIndex(t.at(len(t.list)-1).Name) + 1
		} else if t.at(len(t.list)-1).Word == "FIRST" {
			at = 0
		}
		table.Columns = slices.Insert(table.Columns, at, c)
		if o := d.origins[table.Name]; o != nil {
			o.columns[strings.ToLower(c.Name)] = ""
		}
	}
}

func addUnique(table *catalog.Table, name string, t *tokens) {
	index := catalog.Index{Name: name, Unique: true}
	t.until("(")
	for _, item := range t.group().items() {
		var part catalog.IndexPart
		if item.is("(") {
			part.Expression = "(" + item.group().text() + ")"
		} else {
			part.Column = item.next().Name
			part.Prefix, _ = strconv.Atoi(item.group().text()) // 0 without a prefix
		}
		index.Parts = append(index.Parts, part)
	}
	table.Indexes = append(table.Indexes, index)
}

// column parses a column definition and adds the keys in it to the table.
func (d *draft) column(table *catalog.Table, t *tokens) catalog.Column {
	c := catalog.Column{Name: t.next().Name}
	own := t.until("REFERENCES")
	c.AutoIncrement, c.Invisible = own.has("AUTO_INCREMENT", "SERIAL"), own.has("INVISIBLE")
	c.Nullable = !own.has("NOT", "PRIMARY")
	if own.has("UNIQUE", "KEY", "SERIAL") {
		index := catalog.Index{Name: "PRIMARY", Unique: true, Parts: []catalog.IndexPart{{Column: c.Name}}}
		if !own.has("PRIMARY") {
			index.Name = c.Name
		}
		table.Indexes = append(table.Indexes, index)
	}
	c.Type = columnType(own, table.Collation, d.Database)
	own.until("AS", "DEFAULT")
	if own.accept("AS") {
		c.Generated = own.group().text()
	} else {
		c.Default = own.text()
	}
	d.foreignKey(table, "", []string{c.Name}, t)
	return c
}

func (d *draft) foreignKey(table *catalog.Table, name string, columns []string, t *tokens) {
	if !t.accept("REFERENCES") {
		return
	}
	key := catalog.ForeignKey{
		Name: cmp.Or(name, fmt.Sprintf("(%s)", strings.Join(columns, ", "))), Columns: columns,
		ParentTable: t.next().Name,
	}
	if t.accept(".") {
		if key.ParentTable != d.keyspace && key.ParentTable != d.DBName {
			key.ParentDatabase = key.ParentTable
		}
		key.ParentTable = t.next().Name
	}
	if key.ParentColumns = t.names(); key.ParentColumns == nil && d.Flavor.IsMariaDB() {
		key.ParentColumns = columns
	} else if primary := d.Tables[key.ParentTable].PrimaryKey(); key.ParentColumns == nil && primary != nil {
		for _, part := range primary.Parts {
			key.ParentColumns = append(key.ParentColumns, part.Column)
		}
	}
	for t.through("ON"); !t.empty(); t.through("ON") {
		rule := &key.OnUpdate
		if t.next().Word == Delete {
			rule = &key.OnDelete
		}
		if *rule = t.next().Word; *rule == "SET" {
			*rule += " " + t.next().Word
		}
	}
	table.ForeignKeys, d.addsKey = append(table.ForeignKeys, key), true
}

var typeSynonyms = map[string]string{
	"integer": "int", "int1": "tinyint", "int2": "smallint", "int3": "mediumint", "int4": "int", "int8": "bigint",
	"bool": "tinyint", "boolean": "tinyint", "serial": "bigint unsigned", "numeric": "decimal", "dec": "decimal",
	"fixed": "decimal", "real": "double", "character": "char", "nchar": "char", "nvarchar": "varchar",
}

// columnType consumes a type, and reads its attributes without consuming them.
func columnType(t *tokens, inherited string, db catalog.Database) catalog.Type {
	t.accept("NATIONAL")
	sql := strings.ToLower(t.next().Name)
	sql = cmp.Or(typeSynonyms[sql], sql)
	if t.accept("VARYING") {
		sql = "varchar"
	}
	if t.is("(") {
		sql += "(" + t.group().text() + ")"
	}
	for t.is("SIGNED", "UNSIGNED", "ZEROFILL") {
		sql += " " + strings.ToLower(t.next().Name)
	}
	if typ := catalog.ParseType(sql, ""); typ.Kind != value.KindString && typ.Values == nil {
		return typ
	}
	return withCollation(sql, collation(&tokens{t.src, t.list}, inherited, db))
}

func withCollation(sql, collation string) catalog.Type {
	if collation == "binary" {
		sql = strings.NewReplacer("char", "binary", "text", "blob").Replace(sql)
	}
	return catalog.ParseType(sql, collation)
}

// collation consumes options and returns the collation that they select.
func collation(t *tokens, inherited string, db catalog.Database) string {
	for t.until("SET", "CHARSET", "COLLATE", "BINARY"); !t.empty(); t.until("SET", "CHARSET", "COLLATE", "BINARY") {
		switch t.next().Word {
		case "COLLATE":
			name := t.option()
			if rest, ok := strings.CutPrefix(name, "utf8_"); ok {
				return "utf8mb3_" + rest
			}
			return name
		case "BINARY":
			charset, _, _ := strings.Cut(inherited, "_")
			inherited = charset + "_bin"
		default:
			switch charset := t.option(); {
			case charset == "binary":
				return charset
			case charset == "default":
				inherited = db.Collation
			case charset == "utf8mb4" && !db.Flavor.IsMariaDB():
				inherited = "utf8mb4_0900_ai_ci"
			default: // it has the relevant properties of every other default collation
				inherited = charset + "_general_ci"
			}
		}
	}
	return inherited
}
