package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/logical"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// DescribesDatabases reports whether the planner restricts the rows that a query reads from a table
// of information_schema to the databases that the user may see.
func DescribesDatabases(table string) bool { return props.SchemaColumn(table) != "" }

// databaseColumn returns the column of s that has the database name, or "" unless s is an
// information_schema table with such a column.
func databaseColumn(s *semantics.Source) string {
	// The other system schemas describe their server, and are not filtered.
	if s.Kind != semantics.System || !strings.EqualFold(s.Schema, "information_schema") {
		return ""
	}
	return props.SchemaColumn(s.Ref.Table.Name.Name)
}

// metadataTables returns the statement's information_schema tables that describe databases.
func (a *analysis) metadataTables() []*semantics.Source {
	return slices.DeleteFunc(slices.Clone(a.Sources), func(s *semantics.Source) bool { return databaseColumn(s) == "" })
}

// routeSystem adjusts a query's routing for information_schema. It also returns the edits for the
// shards. A server knows only some databases. It also has some that clients must not see: the
// sidecar, and those that are being copied, created or dropped. Each database's rows therefore come
// from one of its serving shards. A nil routing, as argument or result, means that the query must
// be gathered.
func (a *analysis) routeSystem(shards *routing) (*routing, *editor) {
	tables := a.metadataTables()
	if len(tables) == 0 || shards == nil {
		return shards, a.qualify()
	}
	// WHERE table_schema = 'shop' needs one server and no filter, if that has the other tables too.
	hasUserTables := slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool { return s.Table != nil })
	if database := a.onlyDatabase(tables); database != "" && (!hasUserTables || database == shards.database) {
		a.b.recordTable(database, "information_schema")
		if !hasUserTables {
			shards = &routing{fast: a.b.anyShard(database), reason: "the condition names the keyspace"}
		}
		names := []string{database}
		staysAsIs := func(s *semantics.Source) bool { return a.b.staysAsIs(s, database) }
		switch edited := slices.DeleteFunc(tables, staysAsIs); {
		case len(edited) == 0:
			return shards, a.qualify()
		case slices.ContainsFunc(edited, resistsFilter):
			return nil, nil
		default:
			return shards, a.filterMetadata(edited, plan.FixedText(plan.NameList(names)), names)
		}
	}

	databases := plan.SchemasText()
	names := a.neededDatabases().all()
	top := a.Root.Unparen().Block
	switch {
	case slices.ContainsFunc(tables, resistsFilter):
		return nil, nil
	case len(names) <= 1:
		if len(names) == 1 && names[0] != shards.database {
			// That database's servers lack the statement's other tables and functions.
			if hasUserTables || props.UsesOf(a.Root.Node, a.b.env.Mode)&props.CallsStored != 0 {
				return nil, nil
			}
			shards = &routing{fast: a.b.anyShard(names[0])}
		}
		databases = plan.FixedText(plan.SystemSchemas + ", " + plan.NameList(names))
		shards.reason = "one server returns its own metadata"
	case a.isMetadataOfOneShard(names):
		shards = &routing{fast: a.b.anyShard(a.b.defaultAmong(names)), reason: "one server has all the databases"}
		databases = plan.FixedText(plan.SystemSchemas + ", " + plan.NameList(names))
		a.b.root().private = true // another user may see fewer
	case len(a.Sources) == 1 && tables[0].Block == top:
		// The databases divide the rows as shards do, but no key keeps a group on one server.
		shards = routeEachDatabase(names)
		shards.stages = logical.Stages{
			Groups: !top.Grouped(), Windows: len(top.Windows) == 0, Distinct: !top.Distinct(),
		}
	default: // a join or subquery may combine the rows of several databases
		return nil, nil
	}
	return shards, a.filterMetadata(tables, databases, names)
}

// staysAsIs reports whether a server's rows about one database in s, a table of information_schema,
// are those that clients must see.
func (b *builder) staysAsIs(s *semantics.Source, database string) bool {
	changesValues := b.metadataColumns(s) != "*" && !resistsFilter(s)
	return !changesValues && b.wrappedBodyOf(s) == nil && len(b.remoteKeysIn(s, []string{database})) == 0
}

// resistsFilter reports whether no edit of the statement can replace a table with a derived one.
// That is so inside a view, and in MySQL's TABLE statement.
func resistsFilter(s *semantics.Source) bool { return s.Block.View != nil || s.Node != s.Ref }

// filterMetadata returns the edits that apply filterDatabases to some tables, and qualify the
// others. names has all databases that list can stand for.
func (a *analysis) filterMetadata(tables []*semantics.Source, list *plan.Text, names []string) *editor {
	ed := &editor{b: a.b}
	done := map[parse.Node]bool{}
	for _, s := range a.Sources {
		if slices.Contains(tables, s) {
			ed.filterDatabases(s, list, a.b.remoteKeyRows(s, names))
		} else if s.Block.View == nil && !done[s.Node] {
			done[s.Node] = ed.qualifyTable(s)
		}
	}
	// The filtered tables have become derived tables, which belong to no database.
	ed.dropSchemas(a.Root.Node, func(t parse.TableName) bool {
		return strings.EqualFold(t.Schema.Name, "information_schema")
	})
	return ed
}

// isMetadataOfOneShard reports whether the query reads only system tables, and all the databases
// have the same single shard.
func (a *analysis) isMetadataOfOneShard(databases []string) bool {
	hasUserTables := slices.ContainsFunc(a.Sources, func(s *semantics.Source) bool { return s.Table != nil })
	if hasUserTables || props.UsesOf(a.Root.Node, a.b.env.Mode)&props.CallsStored != 0 {
		return false
	}
	first := a.b.database(databases[0])
	return all(databases, func(name string) bool {
		db := a.b.database(name)
		return db.Keyspace == first.Keyspace && len(db.Shards) == 1 && db.Shards[0].Name == first.Shards[0].Name
	})
}

// showRoutines plans SHOW PROCEDURE STATUS or SHOW FUNCTION STATUS, which list the routines of all
// databases.
func (b *builder) showRoutines(x *parse.ShowStmt) (*plan.Plan, error) {
	// Tools ask for one database, which needs only its own shard.
	if name := b.routineDatabase(x.Where); b.database(name) != nil && !b.hidden(name) {
		return b.onDatabase(name, plan.Show, "the condition names the database")
	}
	text := plan.Wrap("SHOW "+x.What+" WHERE Db IN (", plan.SchemasText(), ")")
	switch {
	case x.Where != nil:
		text.Add(plan.Wrap(" AND (", (&editor{b: b}).compile(x.Where.Range()), ")"))
	case x.HasLike:
		text.AddFixed(" AND Name LIKE " + plan.NameList([]string{x.Like}))
	}
	shards := routeEachDatabase(b.databaseNames())
	return &plan.Plan{
		Class: plan.Show, Root: &plan.Route{Database: shards.database, Dest: shards.dest, Text: text}, NoCache: true,
		Reason: shards.reason,
	}, nil
}

// routineDatabase returns the name that a condition, which may be nil, requires of the column Db.
// It returns "" if there is none.
func (b *builder) routineDatabase(condition parse.Expr) string {
	x, ok := semantics.Unparen(condition).(*parse.Binary)
	if !ok {
		return ""
	}
	if x.Op == "AND" {
		return cmp.Or(b.routineDatabase(x.Left), b.routineDatabase(x.Right))
	}
	column, isColumn := x.Left.(*parse.ColumnRef)
	if x.Op != "=" || !isColumn || !strings.EqualFold(column.Name.Name, "Db") {
		return ""
	}
	ref, ok := b.valueOf(x.Right)
	if !ok || ref.Param >= 0 {
		return ""
	}
	v, err := ref.Resolve(b.src, b.slots, nil)
	if err != nil || v.Kind != vindex.Text {
		return ""
	}
	b.private = true // another name needs another plan
	return string(v.Raw)
}

// routeEachDatabase returns the routing to one shard of each of the databases.
func routeEachDatabase(names []string) *routing {
	return &routing{
		database: cmp.Or(names...), dest: plan.Dest{Kind: plan.DestEachDatabase, Databases: names},
		reason: "each keyspace returns its own metadata",
	}
}

// databaseNames returns the databases that the user may see.
func (b *builder) databaseNames() (names []string) {
	if b.env.VSchema == nil {
		return nil
	}
	for _, db := range b.env.VSchema.Databases() {
		// Even the list of servers to ask must not reveal a hidden database.
		if !b.hidden(db.Name) {
			names = append(names, db.Name)
		}
	}
	return names
}

// onlyDatabase returns the single database to which the predicates restrict all the tables, or ""
// if there is none.
func (a *analysis) onlyDatabase(tables []*semantics.Source) (database string) {
	client := a.b.root()
	for _, s := range tables {
		ref, ok := a.constant(s.Column(databaseColumn(s)))
		if !ok || ref.Param >= 0 {
			return ""
		}
		// The name selects the server, and another name needs another plan.
		client.guardSlot(ref.Slot)
		v, err := ref.Resolve(client.src, client.slots, nil)
		if err != nil || v.Kind != vindex.Text {
			return ""
		}
		// A hidden database must look like one that does not exist.
		name := string(v.Raw)
		if client.database(name) == nil || client.hidden(name) {
			return ""
		}
		if database != "" && database != name {
			return ""
		}
		database = name
	}
	return database
}

// metadataColumns returns the select list for a table of information_schema. It hides
// ddl.CheckMark, because migration tools look a constraint up before they drop it. It also has the
// sizes of sharded tables, and the original bodies of stored code.
func (b *builder) metadataColumns(s *semantics.Source) string {
	if b.root().sizes != nil && listsTables(s) {
		return b.columnsWithSizes()
	}
	if body := b.wrappedBodyOf(s); body != nil {
		return body.selectList()
	}
	if b.env.Mode.MariaDB || databaseColumn(s) == "" {
		return "*"
	}
	const head = "CONSTRAINT_CATALOG, CONSTRAINT_SCHEMA, "
	const name = "TRIM(TRAILING '" + ddl.CheckMark + "' FROM CONSTRAINT_NAME)"
	switch strings.ToUpper(s.Ref.Table.Name.Name) {
	case "CHECK_CONSTRAINTS":
		return head + name + " AS CONSTRAINT_NAME, CHECK_CLAUSE"
	case tableConstraints:
		return head + "IF(CONSTRAINT_TYPE = 'CHECK', " + name + ", CONSTRAINT_NAME) AS CONSTRAINT_NAME, " +
			"TABLE_SCHEMA, TABLE_NAME, CONSTRAINT_TYPE /*!80016 , ENFORCED */"
	}
	return "*"
}

// filterDatabases replaces a table with a derived table that is restricted to the databases in
// list. rows are further rows for it, from remoteKeyRows.
func (e *editor) filterDatabases(s *semantics.Source, list *plan.Text, rows []string) {
	name := value.Ident(s.Ref.Table.Name.Name)
	where := " WHERE " + databaseColumn(s) + " IN ("
	table := plan.Wrap("(SELECT "+e.b.metadataColumns(s)+" FROM information_schema."+name+where, list, ")")
	if len(rows) > 0 {
		// The inner condition keeps MariaDB from opening the tables of other databases. The outer
		// one keeps several servers from returning the same keys.
		table = plan.Wrap("(SELECT * FROM ", table, " UNION ALL "+strings.Join(rows, " UNION ALL ")+") AS "+name)
		table.Add(plan.Wrap(where, list, ")"))
		e.withKeys = append(e.withKeys, s)
	}
	table.AddFixed(")")
	if s.Ref.Alias.Name == "" { // a derived table needs an alias
		table.AddFixed(" AS " + name)
	}
	e.put(s.Ref.Table.Span, table)
}

// preserveColumnNames keeps the names of result columns if filterDatabases was applied. It must be
// called after the texts of individual expressions have been compiled.
//
// MariaDB names a column of information_schema as the client wrote it, but that of a derived table
// as it is defined. MySQL uses upper case, except for a derived table with UNION.
func (a *analysis) preserveColumnNames(ed *editor) {
	var blocks []*semantics.Block
	isFiltered := len(ed.edits) > 0 && len(a.metadataTables()) > 0
	if top := a.Root.Unparen().Block; a.b.env.Mode.MariaDB && isFiltered && top != nil {
		blocks = append(blocks, top)
	}
	for _, s := range ed.withKeys {
		if !slices.Contains(blocks, s.Block) {
			blocks = append(blocks, s.Block)
		}
	}
	for _, block := range blocks {
		if block.Select == nil {
			continue
		}
		for _, item := range block.Select.Items {
			ref, isColumn := item.Expr.(*parse.ColumnRef)
			if !isColumn || item.Alias.Name != "" {
				continue
			}
			// The binder leaves most unqualified columns of information_schema unresolved.
			switch bound := block.Unit.ColumnOf(ref); {
			case a.b.env.Mode.MariaDB:
				ed.insert(item.End, " AS "+value.Ident(ref.Name.Name))
			case bound == nil || bound.Source.Kind == semantics.System:
				ed.insert(item.End, " AS "+value.Ident(strings.ToUpper(ref.Name.Name)))
			}
		}
	}
}
