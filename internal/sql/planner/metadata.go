package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The conditions of a query on information_schema decide which databases it asks, and so which may
// be down. The servers still evaluate every condition. When in doubt, a database is asked.

// maxNarrowingPasses limits how far a condition is followed through a chain of joins.
const maxNarrowingPasses = 8

// schemaRole says which database a column of information_schema names.
type schemaRole uint8

const (
	noSchema     schemaRole = iota
	ownSchema               // that of the object which the row describes
	parentSchema            // that of a foreign key's parent table
)

// schemaRoleOf returns the role of a column of s, which may be any source.
func schemaRoleOf(s *semantics.Source, column string) schemaRole {
	if databaseColumn(s) == "" {
		return noSchema
	}
	if props.NamesOwnSchema(s.Ref.Table.Name.Name, column) {
		return ownSchema
	}
	switch strings.ToUpper(s.Ref.Table.Name.Name + "." + column) {
	case "KEY_COLUMN_USAGE.REFERENCED_TABLE_SCHEMA", "REFERENTIAL_CONSTRAINTS.UNIQUE_CONSTRAINT_SCHEMA":
		return parentSchema
	}
	return noSchema
}

// metadataDatabases has the databases whose rows can matter, for each information_schema table.
type metadataDatabases map[*semantics.Source][]string

// all returns the sorted databases that any of the tables needs.
func (m metadataDatabases) all() (names []string) {
	for _, databases := range m {
		names = append(names, databases...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// neededDatabases returns the databases that the user may see and the conditions can match.
func (a *analysis) neededDatabases() metadataDatabases {
	tables := a.metadataTables()
	if len(tables) == 0 || a.b.env.VSchema == nil {
		return nil
	}
	// Hidden databases are removed last. A plan that cannot match one is then the same for all
	// users.
	var serving []string
	for _, db := range a.b.env.VSchema.Databases() {
		if len(db.Shards) > 0 {
			serving = append(serving, db.Name)
		}
	}
	n := &narrower{
		analysis: a, candidates: metadataDatabases{}, parents: map[string][]string{},
		constants: map[semantics.Expr]constantName{}, contents: map[columnOf]map[string]bool{},
	}
	for _, s := range tables {
		n.candidates[s] = serving
	}
	for range maxNarrowingPasses {
		if !n.narrow(tables) {
			break
		}
	}

	needed := metadataDatabases{}
	for _, s := range tables {
		needed[s] = slices.DeleteFunc(slices.Clone(n.candidates[s]), a.b.hidden)
		if len(n.candidates[s]) == len(serving) {
			continue
		}
		// A user who may not see the database then gets a plan of their own.
		for _, database := range needed[s] {
			a.b.recordTable(database, "information_schema")
		}
	}
	return needed
}

// checkMetadataUse prepares for a statement that is no query, but reads information_schema. Its
// shard may lack some databases, and shows what routeSystem hides from a query. A write then gets
// those rows from a gather. The others cannot, and are refused if a database would be missing.
func (b *builder) checkMetadataUse(stmt parse.Statement) error {
	reader, database, verb := props.Body(stmt), "", ""
	switch x := reader.(type) {
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
	case *parse.DDLStmt:
		if x.Object != "TABLE" || x.Query == nil {
			return nil
		}
		reader, database = x.Query, cmp.Or(x.Tables[0].Schema.Name, b.env.Database)
	case *parse.LoadDataStmt:
		reader, verb = insertOf(x), "LOAD DATA"
	case *parse.CallStmt:
		reader, database, verb = bindable(x), cmp.Or(x.Name.Schema.Name, b.env.Database), "CALL"
	case *parse.ShowStmt:
		// The binder does not know the columns of SHOW, and so any database may matter.
		lacksAny := b.env.VSchema.LacksDatabases(cmp.Or(x.DB.Name, x.Table.Schema.Name, b.env.Database))
		if b.namesMetadata(x) && (lacksAny || b.env.Database == "") {
			return refuseMetadataIn("SHOW")
		}
		return nil
	default:
		return nil
	}
	if !b.namesMetadata(reader) {
		return nil
	}
	b.root().private = true // another user may see other databases
	binder := *b            // the plan of DDL must not get the query's tables
	binder.seen = nil
	a, err := binder.analyze(reader)
	if err != nil { // the usual planning reports it
		return nil
	}
	switch lacks := a.mayLackMetadata(b.database(database)); {
	case verb == "":
		b.root().gathersMetadata = lacks || !a.showsMetadataAsIs()
	case lacks:
		return refuseMetadataIn(verb)
	}
	return nil
}

// mayLackMetadata reports whether the statement reads information_schema for a database that a
// shard of its tables, or of the database own, may lack. own may be nil.
func (a *analysis) mayLackMetadata(own *vschema.Database) bool {
	databases := []*vschema.Database{own}
	for _, s := range a.Sources {
		if s.Table != nil {
			databases = append(databases, s.Table.Database)
		}
	}
	return slices.ContainsFunc(a.neededDatabases().all(), func(needed string) bool {
		mayLack := func(db *vschema.Database) bool { return db != nil && db.MayLack(a.b.database(needed)) }
		return slices.ContainsFunc(databases, mayLack)
	})
}

// showsMetadataAsIs reports whether routeSystem would leave the statement's tables of
// information_schema unedited.
func (a *analysis) showsMetadataAsIs() bool {
	tables := a.metadataTables()
	database := a.onlyDatabase(tables)
	return database != "" && all(tables, func(s *semantics.Source) bool { return a.b.staysAsIs(s, database) })
}

// refuseMetadataIn returns the error for a statement that cannot be gathered.
func refuseMetadataIn(verb string) error {
	return errcode.New(errcode.Unsupported, "in "+verb+", a subquery on information_schema that needs other servers",
		"assign it to a variable first")
}

// namesMetadata reports whether a routed statement names a table of information_schema that
// describes databases.
func (b *builder) namesMetadata(stmt parse.Statement) (found bool) {
	if b.env.ForcedShard != "" || b.env.VSchema == nil {
		return false
	}
	check := func(name parse.TableName) {
		isMetadata := strings.EqualFold(cmp.Or(name.Schema.Name, b.env.Database), "information_schema")
		found = found || isMetadata && DescribesDatabases(name.Name.Name)
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			check(x.Table)
		case *parse.TableStmt:
			check(x.Table)
		}
		return !found
	})
	return found
}

// narrower removes the databases whose rows cannot satisfy the conditions.
type narrower struct {
	*analysis
	candidates metadataDatabases
	parents    map[string][]string // see namesIn
	constants  map[semantics.Expr]constantName
	contents   map[columnOf]map[string]bool // see mayContain
	byHome     map[[2]string][]string       // the databases with a keyspace and a home
}

// columnOf stands for the columns of a table that have a role.
type columnOf struct {
	table *semantics.Source
	role  schemaRole
}

// narrow makes one pass over the tables, and reports whether it has removed a database. Another
// pass can then follow an equality such as c.table_schema = t.table_schema.
func (n *narrower) narrow(tables []*semantics.Source) (changed bool) {
	for _, s := range tables {
		// A view uses the names on the servers, which may differ from those for clients.
		if s.Block.View != nil || s.Block.Select == nil {
			continue
		}
		remaining := slices.DeleteFunc(slices.Clone(n.candidates[s]), func(database string) bool {
			return !metadataRow{n, s, database}.mayMatter()
		})
		changed = changed || len(remaining) < len(n.candidates[s])
		n.candidates[s] = remaining
		clear(n.contents)
	}
	return changed
}

// namesIn returns the databases that a column with the role can name in the rows of a database.
func (n *narrower) namesIn(database string, role schemaRole) []string {
	if role == ownSchema {
		return []string{database}
	}
	if n.parents[database] == nil {
		// The catalog may lack the database. Servers keep the keys between those with one home.
		names := slices.Clone(n.beside(database))
		for _, table := range n.b.env.Catalog.Database(database).Tables() {
			for _, key := range table.ForeignKeys {
				if key.ParentDatabase != "" && !slices.Contains(names, key.ParentDatabase) {
					names = append(names, key.ParentDatabase)
				}
			}
		}
		for _, table := range n.b.database(database).Tables() {
			for _, key := range table.ForeignKeys {
				if key.ParentDatabase != "" && !slices.Contains(names, key.ParentDatabase) {
					names = append(names, key.ParentDatabase)
				}
			}
		}
		n.parents[database] = names
	}
	return n.parents[database]
}

// mayContain reports whether a column of s, which may be any source, can equal a database name.
func (n *narrower) mayContain(s *semantics.Source, column, name string) bool {
	role := schemaRoleOf(s, column)
	if role == noSchema || semantics.IsSystemSchema(name) { // every query sees the system schemas
		return true
	}
	// A join asks this for each database, of which there may be thousands.
	key := columnOf{s, role}
	if n.contents[key] == nil {
		n.contents[key] = map[string]bool{}
		for _, database := range n.candidates[s] {
			for _, other := range n.namesIn(database, role) {
				n.contents[key][strings.ToLower(other)] = true
			}
		}
	}
	return n.contents[key][strings.ToLower(name)]
}

// beside returns the databases that have the same home as one, including itself.
func (n *narrower) beside(database string) []string {
	homeOf := func(db *vschema.Database) [2]string { return [2]string{db.Keyspace, string(db.Home)} }
	if n.byHome == nil {
		n.byHome = map[[2]string][]string{}
		for _, db := range n.b.env.VSchema.Databases() {
			n.byHome[homeOf(db)] = append(n.byHome[homeOf(db)], db.Name)
		}
	}
	return n.byHome[homeOf(n.b.database(database))]
}

// constantName is an expression that is compared with a database name.
type constantName struct {
	text string
	// isPlain is true for a string of printable ASCII characters. Collations ignore or fold others,
	// and a number makes the server convert the name: 'shop' = 0 is true.
	isPlain bool
	isNull  bool
}

// constantName returns what is known about e. The plan then depends on its literal.
func (n *narrower) constantName(e semantics.Expr) constantName {
	c, seen := n.constants[e]
	if seen {
		return c
	}
	// A parameter is unknown here. Each execution is planned again with its values as literals.
	if ref, ok := n.value(e); ok && ref.Param < 0 {
		client := n.b.root()
		client.guardSlot(ref.Slot)
		v, err := ref.Resolve(client.src, client.slots, nil)
		isString := v.Kind == vindex.Text || v.Kind == vindex.Binary
		isPrintable := !slices.ContainsFunc(v.Raw, func(b byte) bool { return b < ' ' || b > '~' })
		if err == nil {
			c = constantName{text: string(v.Raw), isPlain: isString && isPrintable, isNull: v.Kind == vindex.Null}
		}
	}
	n.constants[e] = c
	return c
}

// metadataRow stands for any row that a database contributes to a table.
//
// A condition for which its methods return false is also untrue for the NULLs of an outer join. The
// row can therefore be left out even if an outer join then puts NULLs in its place.
type metadataRow struct {
	*narrower
	table    *semantics.Source
	database string
}

// mayMatter reports whether the row can satisfy the joins and the WHERE clause of its block.
func (r metadataRow) mayMatter() bool {
	block := r.table.Block
	failsJoin := slices.ContainsFunc(block.Select.From, func(t parse.TableExpr) bool { return !r.mayJoin(t) })
	return !failsJoin && r.maySatisfy(block.Where)
}

// mayJoin reports whether the row can satisfy the join conditions within t that apply to it.
func (r metadataRow) mayJoin(t parse.TableExpr) bool {
	switch x := t.(type) {
	case *parse.ParenTable:
		return !slices.ContainsFunc(x.List, func(t parse.TableExpr) bool { return !r.mayJoin(t) })
	case *parse.JoinExpr:
		own, other := x.Left, x.Right
		isPreserved := strings.HasSuffix(x.Kind, "LEFT")
		if !r.isWithin(own) {
			own, other = other, own
			isPreserved = strings.HasSuffix(x.Kind, "RIGHT")
		}
		if !r.isWithin(own) {
			return true
		}
		// An outer join keeps the rows of one side whatever its condition says.
		matches := isPreserved || r.maySatisfy(x.On) && r.mayMatchUsing(x.Using, other)
		return matches && r.mayJoin(own)
	}
	return true
}

func (r metadataRow) isWithin(t parse.TableExpr) bool { return writtenWithin(r.table, t) }

// writtenWithin reports whether s, a source of the same block as t, is one of t's tables.
func writtenWithin(s *semantics.Source, t parse.TableExpr) bool {
	inner, outer := s.Node.Range(), t.Range()
	return inner.Start >= outer.Start && inner.End <= outer.End
}

// mayMatchUsing reports whether the tables in other can have the row's values in the columns.
func (r metadataRow) mayMatchUsing(columns []parse.Ident, other parse.TableExpr) bool {
	for _, column := range columns {
		role := schemaRoleOf(r.table, column.Name)
		if role == noSchema {
			continue
		}
		otherMayContain := func(name string) bool {
			return slices.ContainsFunc(r.table.Block.Sources, func(s *semantics.Source) bool {
				return writtenWithin(s, other) && r.mayContain(s, column.Name, name)
			})
		}
		if !slices.ContainsFunc(r.namesIn(r.database, role), otherMayContain) {
			return false
		}
	}
	return true
}

// maySatisfy reports whether a condition, which may be nil, can be true for the row.
func (r metadataRow) maySatisfy(condition parse.Expr) bool {
	switch x := semantics.Unparen(condition).(type) {
	case *parse.InExpr:
		if x.Not {
			return !slices.ContainsFunc(x.List, func(item parse.Expr) bool { return !r.mayDiffer(x.Expr, item) })
		}
		mayEqual := func(item parse.Expr) bool { return r.mayEqual(x.Expr, item) }
		return x.Query != nil || slices.ContainsFunc(x.List, mayEqual)
	case *parse.Binary:
		switch x.Op {
		case "AND":
			return r.maySatisfy(x.Left) && r.maySatisfy(x.Right)
		case "OR":
			return r.maySatisfy(x.Left) || r.maySatisfy(x.Right)
		case "=":
			return r.mayEqual(x.Left, x.Right) && r.mayEqual(x.Right, x.Left)
		case "<=>": // it is true for two NULLs
			return !r.constant(x.Right).isPlain || r.mayEqual(x.Left, x.Right)
		case "<>":
			return r.mayDiffer(x.Left, x.Right)
		case "LIKE":
			return x.Escape != nil || r.mayBeLike(x.Left, x.Right)
		}
	}
	return true
}

func (r metadataRow) constant(e parse.Expr) constantName {
	return r.constantName(semantics.Expr{Unit: r.table.Block.Unit, Node: e})
}

// namesOf returns the databases that e can name in the row. It returns nil unless e is a column of
// the row that names a database.
func (r metadataRow) namesOf(e parse.Expr) []string {
	ref, ok := e.(*parse.ColumnRef)
	if !ok {
		return nil
	}
	// The binder does not know the columns of information_schema, and leaves most unqualified names
	// unresolved. If the table has the column, the name is its own, is ambiguous, or is a USING
	// column with the same value.
	bound := r.table.Block.Unit.ColumnOf(ref)
	isOwn := ref.Table.Name.Name == "" || bound != nil && bound.Source == r.table
	role := schemaRoleOf(r.table, ref.Name.Name)
	if !isOwn || role == noSchema {
		return nil
	}
	return r.namesIn(r.database, role)
}

// mayEqual reports whether left = right can be true, if left is a column of the row.
func (r metadataRow) mayEqual(left, right parse.Expr) bool {
	columns, isTuple := semantics.Unparen(left).(*parse.Tuple)
	values, _ := semantics.Unparen(right).(*parse.Tuple)
	if isTuple && values != nil && len(values.Items) == len(columns.Items) {
		for i, column := range columns.Items {
			if !r.mayEqual(column, values.Items[i]) {
				return false
			}
		}
		return true
	}
	names := r.namesOf(ignoringCase(left))
	return names == nil || slices.ContainsFunc(names, func(name string) bool { return r.mayBe(right, name) })
}

// mayBe reports whether e can equal a database name under some collation.
func (r metadataRow) mayBe(e parse.Expr, name string) bool {
	e = ignoringCase(e)
	switch x := e.(type) {
	case *parse.ColumnRef:
		column := r.table.Block.Unit.ColumnOf(x)
		return column == nil || r.mayContain(column.Source, column.Name, name)
	case *parse.FuncCall: // COALESCE(?, DATABASE())
		choosesArgument := x.Schema.Name == "" && (x.Name == "COALESCE" || x.Name == "IFNULL")
		return !choosesArgument || slices.ContainsFunc(x.Args, func(arg parse.Expr) bool { return r.mayBe(arg, name) })
	case *parse.Subquery: // (SELECT DATABASE())
		sel, ok := x.Query.(*parse.SelectStmt)
		isOneValue := ok && len(sel.From) == 0 && len(sel.Items) == 1
		return x.Kind != "" || !isOneValue || r.mayBe(sel.Items[0].Expr, name)
	}
	c := r.constant(e)
	if !c.isPlain {
		return !c.isNull
	}
	// Most collations ignore trailing spaces.
	return strings.EqualFold(strings.TrimRight(c.text, " "), name)
}

// mayDiffer reports whether left <> right can be true, if left is a column of the row.
func (r metadataRow) mayDiffer(left, right parse.Expr) bool {
	names := r.namesOf(semantics.Unparen(left))
	if names == nil {
		return true
	}
	// Only identical strings are equal under every collation.
	c := r.constant(right)
	return !c.isPlain || slices.ContainsFunc(names, func(name string) bool { return name != c.text })
}

// mayBeLike reports whether left LIKE pattern can be true, if left is a column of the row.
func (r metadataRow) mayBeLike(left, pattern parse.Expr) bool {
	names := r.namesOf(ignoringCase(left))
	if names == nil {
		return true
	}
	c := r.constant(ignoringCase(pattern))
	return !c.isPlain || slices.ContainsFunc(names, func(name string) bool { return value.Like(name, c.text) })
}

// ignoringCase removes the operators around e that change only its case, or how case is compared.
func ignoringCase(e parse.Expr) parse.Expr {
	switch x := e.(type) {
	case *parse.Paren:
		return ignoringCase(x.Expr)
	case *parse.Collate:
		return ignoringCase(x.Expr)
	case *parse.Unary:
		if x.Op == "BINARY" {
			return ignoringCase(x.Expr)
		}
	case *parse.FuncCall:
		changesCase := x.Schema.Name == "" && (x.Name == "LOWER" || x.Name == "UPPER")
		if changesCase && len(x.Args) == 1 {
			return ignoringCase(x.Args[0])
		}
	}
	return e
}
