package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A server's information_schema describes only the databases on that server. This file finds the
// views and stored code that may look for others there, and would get too few rows and no error.

// SchemaColumn returns the column of an information_schema table that contains the database name.
// It returns "" for server-wide tables.
func SchemaColumn(table string) string {
	switch strings.ToUpper(table) {
	case "SCHEMATA", "SCHEMATA_EXTENSIONS":
		return "SCHEMA_NAME"
	case "TABLES", "COLUMNS", "STATISTICS", "VIEWS", "PARTITIONS", "COLUMN_PRIVILEGES", "TABLE_PRIVILEGES",
		"SCHEMA_PRIVILEGES",
		"TABLE_CONSTRAINTS", "KEY_COLUMN_USAGE", "TABLES_EXTENSIONS", "COLUMNS_EXTENSIONS", "ST_GEOMETRY_COLUMNS",
		"VIEW_TABLE_USAGE", "VIEW_ROUTINE_USAGE", "TABLE_STATISTICS", "INDEX_STATISTICS", "PERIODS", "KEY_PERIOD_USAGE":
		return "TABLE_SCHEMA"
	case "REFERENTIAL_CONSTRAINTS", "CHECK_CONSTRAINTS", "TABLE_CONSTRAINTS_EXTENSIONS":
		return "CONSTRAINT_SCHEMA"
	case "TRIGGERS":
		return "TRIGGER_SCHEMA"
	case "EVENTS":
		return "EVENT_SCHEMA"
	case "ROUTINES":
		return "ROUTINE_SCHEMA"
	case "PARAMETERS":
		return "SPECIFIC_SCHEMA"
	case "SEQUENCES":
		return "SEQUENCE_SCHEMA"
	case "GEOMETRY_COLUMNS":
		return "G_TABLE_SCHEMA"
	}
	return ""
}

// NamesOwnSchema reports whether a column of a table of information_schema has the database of the
// object that its row describes. Some tables have that in a second column besides SchemaColumn.
func NamesOwnSchema(table, column string) bool {
	switch strings.ToUpper(table + "." + column) {
	case "KEY_COLUMN_USAGE.CONSTRAINT_SCHEMA", "TABLE_CONSTRAINTS.CONSTRAINT_SCHEMA", "STATISTICS.INDEX_SCHEMA",
		"TRIGGERS.EVENT_OBJECT_SCHEMA", "VIEW_TABLE_USAGE.VIEW_SCHEMA", "GEOMETRY_COLUMNS.F_TABLE_SCHEMA",
		"KEY_PERIOD_USAGE.CONSTRAINT_SCHEMA":
		return true
	}
	return strings.EqualFold(column, SchemaColumn(table))
}

// MayDescribeOtherDatabases reports whether a view or stored code of db may read rows of
// information_schema about another database. It is false if each such query compares the database's
// column with DATABASE() or with the name of db.
func MayDescribeOtherDatabases(db *catalog.Database, text []byte, mode parse.Mode) bool {
	return source{text, mode}.mayDescribeOthers(db, parse.Lexemes(text, mode), nil)
}

// mayDescribeOthers is MayDescribeOtherDatabases for a text with the given tokens and parameters.
func (s source) mayDescribeOthers(db *catalog.Database, code parse.Cursor, params []catalog.Param) bool {
	// The limit keeps the time linear in the length of the code.
	const maxTables = 100
	tables := 0
	for i, x := range code {
		isQualifier := strings.EqualFold(x.Name, "information_schema") && code.At(i+1).Word == "."
		// MySQL stores the columns of a view as information_schema.t.c.
		namesColumn := code.At(i+3).Word == "."
		if !isQualifier || namesColumn || SchemaColumn(code.At(i+2).Name) == "" {
			continue
		}
		tables++
		if hasNoConditions := code.At(i-1).Word == "TABLE"; hasNoConditions || tables > maxTables {
			return true
		}
		text := source{[]byte(selectAround(code, i).Text(s.text)), s.mode}
		query := metadataQuery{db: db, source: text, variables: variablesOf(code, params)}
		if !query.isLimited() {
			return true
		}
	}
	return false
}

// variablesOf returns the names of the parameters and local variables of code, in lower case.
func variablesOf(code parse.Cursor, params []catalog.Param) (names []string) {
	for _, p := range params {
		names = append(names, strings.ToLower(p.Name))
	}
	isInList := false // as in DECLARE a, b INT
	for i, x := range code {
		previous := code.At(i - 1).Word
		touchesComma := x.Word == "," || previous == ","
		isInList = previous == "DECLARE" || isInList && touchesComma
		if isInList && x.Name != "" {
			names = append(names, strings.ToLower(x.Name))
		}
	}
	return names
}

// selectAround returns the tokens of the innermost SELECT that has token i in its FROM clause, or
// none. Stored code has no syntax tree as a whole, so its queries are parsed one by one.
func selectAround(code parse.Cursor, i int) parse.Cursor {
	// depth counts the groups that lie wholly between start and i.
	for start, depth := i, 0; start >= 0 && code[start].Word != ";"; start-- {
		switch word := code[start].Word; {
		case word == ")":
			depth++
		case word == "(":
			depth = max(depth-1, 0) // a join can be in parentheses of its own
		case word == "SELECT" && depth == 0:
			rest := code[start:]
			query := rest.Until(";", ")", "UNION", "EXCEPT", "INTERSECT")
			if start+len(query) <= i {
				return nil
			}
			return query
		}
	}
	return nil
}

// isLimited reports whether q is a SELECT whose FROM clause has tables of information_schema, all
// of which contribute only rows about its own database.
func (q *metadataQuery) isLimited() bool {
	tree, err := parse.Parse(q.source.text, q.source.mode)
	query, isSelect := tree.(*parse.SelectStmt)
	if err != nil || !isSelect {
		return false
	}
	for _, table := range query.From {
		q.addTables(table, Conjuncts(query.Where))
	}
	// A table can be limited by its equality with another, so each pass may find further ones.
	for range q.tables {
		for _, t := range q.tables {
			t.isLimited = t.isLimited || slices.ContainsFunc(t.conditions, q.limits(t))
		}
	}
	return len(q.tables) > 0 && !slices.ContainsFunc(q.tables, func(t *metadataTable) bool { return !t.isLimited })
}

// metadataQuery is a SELECT in a view or stored code of db.
type metadataQuery struct {
	db     *catalog.Database
	source source
	// variables are in lower case. Each hides an unqualified column of its name.
	variables []string
	tables    []*metadataTable
}

// metadataTable is a table of information_schema in a FROM clause.
type metadataTable struct {
	*parse.TableRef
	// conditions hold for each of its rows that contributes to the result.
	conditions []parse.Expr
	// isLimited is true once those rows are known to describe the query's own database.
	isLimited bool
}

// addTables adds the tables in from. conditions hold for the rows of from that contribute.
func (q *metadataQuery) addTables(from parse.TableExpr, conditions []parse.Expr) {
	switch x := from.(type) {
	case *parse.ParenTable:
		for _, table := range x.List {
			q.addTables(table, conditions)
		}
	case *parse.JoinExpr:
		withOn := slices.Concat(conditions, Conjuncts(x.On))
		left, right := withOn, withOn
		// An outer join keeps the rows of its preserved side that fail the ON condition.
		switch x.Kind {
		case "LEFT":
			left = conditions
		case "RIGHT":
			right = conditions
		}
		q.addTables(x.Left, left)
		q.addTables(x.Right, right)
	case *parse.TableRef:
		if SchemaColumn(x.Table.Name.Name) != "" && strings.EqualFold(x.Table.Schema.Name, "information_schema") {
			q.tables = append(q.tables, &metadataTable{TableRef: x, conditions: conditions})
		}
	}
}

// limits returns a test for a condition that keeps only the rows of t about the own database.
func (q *metadataQuery) limits(t *metadataTable) func(parse.Expr) bool {
	return func(condition parse.Expr) bool {
		x, isBinary := condition.(*parse.Binary)
		if !isBinary || x.Op != "=" {
			return false
		}
		isColumnOnLeft := q.isSchemaColumn(t, x.Left) && q.isOwnName(x.Right)
		return isColumnOnLeft || q.isSchemaColumn(t, x.Right) && q.isOwnName(x.Left)
	}
}

func (q *metadataQuery) isSchemaColumn(t *metadataTable, e parse.Expr) bool {
	column, isColumn := semantics.Unparen(e).(*parse.ColumnRef)
	if !isColumn || !NamesOwnSchema(t.Table.Name.Name, column.Name.Name) {
		return false
	}
	switch qualifier := column.Table.Name.Name; {
	case qualifier == "":
		return !slices.Contains(q.variables, strings.ToLower(column.Name.Name))
	case t.Alias.Name != "":
		return qualifier == t.Alias.Name
	default: // only the tables' own names ignore the letter case
		return strings.EqualFold(qualifier, t.Table.Name.Name)
	}
}

// isOwnName reports whether e is known to be the name of the query's own database.
func (q *metadataQuery) isOwnName(e parse.Expr) bool {
	switch x := semantics.Unparen(e).(type) {
	case *parse.FuncCall:
		return x.Schema.Name == "" && Function(x.Name).Is(Database)
	case *parse.Literal:
		tokens := parse.Lexemes(x.Text(q.source.text), q.source.mode)
		return isCalled(q.db, tokens.At(len(tokens)-1).Value) // an introducer may precede the string
	}
	return slices.ContainsFunc(q.tables, func(t *metadataTable) bool { return t.isLimited && q.isSchemaColumn(t, e) })
}

// checkMetadata records that only a gateway can run a view or stored code of db, if that may look
// in information_schema for a database which its server lacks.
func (f *finder) checkMetadata(db *catalog.Database, text source, code parse.Cursor, params []catalog.Param) {
	// The gateway judges dynamic SQL by the caller's privileges.
	if db == nil || f.scansLiterals || !text.mayDescribeOthers(db, code, params) {
		return
	}
	f.mayUseAnyDatabase = true
	if f.env.LacksDatabases != nil && f.env.LacksDatabases(db.Name) {
		f.needGateway("a view or stored code that may read information_schema for the databases of other servers",
			"compare TABLE_SCHEMA with the name of its own database, or move the query into a procedure")
	}
}
