// Package sourceguard decides which statements a gateway may forward to the source of an import.
//
// The source checks each statement against the user's forwarding account, as a shard does, and
// that alone confines stored code. This package keeps all users to the imported databases and to
// the statements that an import can follow, and refuses what it does not know. Only an
// administrator may create stored code, because a forwarding account does not last as its definer.
// See docs/design/import.md.
package sourceguard

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Env describes a source and the session that sends a statement to it.
type Env struct {
	Workflow string
	Imported []string
	// Database is the session's default database, and may be any. RunsIn is that of the statement
	// on the source.
	Database, RunsIn string
	// Whole is true if the source gets the whole statement. Otherwise the planner has divided it,
	// and it may name the databases for which IsKnown is true.
	Whole   bool
	IsKnown func(database string) bool
	// SourceMode is Mode with the source's flavor and version.
	Mode, SourceMode parse.Mode

	// AllDatabases lists the source's databases. Catalog returns an imported one, or nil. They are
	// called only if needed.
	AllDatabases func() ([]string, error)
	Catalog      func(database string) (*catalog.Database, error)
}

// Verdict says who may run a statement. It is the same for all users.
type Verdict struct {
	// Needs are in addition to those of planner.NeedsOf.
	Needs []plan.Need
	// AdminOnly, unless it is nil, is the error for a user who lacks ALL PRIVILEGES ON *.*.
	AdminOnly error
	// Catalogs names the databases on whose catalogs the verdict depends.
	Catalogs []string
}

// Check returns an error if no user may send a statement to the source. tree is nil if the parser
// does not support it. named is the result of planner.NeedsOf.
func Check(sql []byte, tree parse.Statement, named []plan.Need, env Env) (Verdict, error) {
	c := &checker{Env: env, sql: sql}
	c.verdict.AdminOnly = CheckComments(sql, env)
	if tree == nil {
		c.needAdministrator("a statement that the gateway cannot parse")
		c.checkQualifiers(c.tokens())
		return c.verdict, c.err
	}
	for _, n := range named {
		if !semantics.IsSystemSchema(n.Database) { // the walk decides on each of their tables
			c.checkDatabase(n.Database)
		}
	}
	body := props.Body(tree)
	_, c.isQuery = body.(parse.Query)
	c.isQualified = props.IsRowStatement(body)
	parse.Walk(tree, func(n parse.Node) bool {
		c.node(n)
		return c.err == nil
	})
	return c.verdict, c.err
}

type checker struct {
	Env
	sql []byte
	// isQuery is true if the planner filters the tables of information_schema in the statement.
	// isQualified is true if it qualifies the names that depend on the session's database.
	isQuery, isQualified bool

	allDatabases []string // nil until needed
	verdict      Verdict
	err          error
}

func (c *checker) tokens() parse.Cursor { return parse.Lexemes(c.sql, c.Mode) }

func (c *checker) deny(what string) {
	c.err = cmp.Or(c.err, error(errcode.New(errcode.SourceDenied, what, c.Workflow)))
}

func (c *checker) needAdministrator(what string) {
	c.verdict.AdminOnly = cmp.Or(c.verdict.AdminOnly, error(errcode.New(errcode.SourceNeedsAdmin, what, c.Workflow)))
}

// needAnyOf requires one of the privileges on a table, or on its database if table is "".
func (c *checker) needAnyOf(privileges grant.Privilege, database, table string) {
	// A plan outlives the statement's text.
	n := plan.Need{
		Object: grant.Object{Database: strings.Clone(database), Table: strings.Clone(table)}, AnyOf: privileges,
	}
	if !slices.Contains(c.verdict.Needs, n) {
		c.verdict.Needs = append(c.verdict.Needs, n)
	}
}

// need is like needAnyOf for all of the privileges.
func (c *checker) need(privileges grant.Privilege, database, table string) {
	for _, name := range privileges.Names() {
		c.needAnyOf(grant.Named(name), database, table)
	}
}

func (c *checker) isImported(database string) bool { return slices.Contains(c.Imported, database) }

// checkDatabase refuses a database that the source would resolve to one outside the import.
func (c *checker) checkDatabase(name string) {
	isElsewhere := !c.Whole && c.IsKnown(name)
	if name != "" && !c.isImported(name) && !isElsewhere {
		c.deny("statements on database " + name)
	}
}

func (c *checker) databaseOf(t parse.TableName) string {
	return cmp.Or(t.Schema.Name, c.Database, c.RunsIn)
}

func (c *checker) node(n parse.Node) {
	switch x := n.(type) {
	case *parse.TableRef:
		c.read(x.Table)
	case *parse.TableStmt:
		c.read(x.Table)
	case *parse.InsertStmt:
		c.write(x.Table)
	case *parse.LoadDataStmt:
		c.write(x.Table)
	case *parse.ColumnRef: // in MariaDB's Oracle mode, d.s.nextval uses a sequence
		if database := x.Table.Schema.Name; !semantics.IsSystemSchema(database) {
			c.checkDatabase(database)
		}
	case *parse.FuncCall:
		c.function(x)
	case *parse.CallStmt:
		c.call(catalog.Procedure, cmp.Or(x.Name.Schema.Name, c.RunsIn), x.Name.Name.Name)
	case *parse.SetStmt:
		for _, item := range x.Items {
			if item.Var.System && IsRestrictedVariable(item.Var.Name) {
				c.deny("the variable " + item.Var.Name)
			}
		}
	case *parse.ShowStmt:
		c.show(x)
	case *parse.ExplainStmt:
		c.explain(x)
	case *parse.DDLStmt:
		c.ddl(x)
	case *parse.OtherStmt:
		c.other(x)
	// The session runs these by itself. They get here only inside another statement.
	case *parse.PrepareStmt, *parse.ExecuteStmt, *parse.KillStmt:
		c.deny("this statement")
	}
	if query, ok := n.(parse.Query); ok {
		if into := semantics.ClausesOf(query).Into; into != nil && into.File {
			c.deny("statements that use files")
		}
	}
}

// harmlessTables are the system tables that describe neither data nor other sessions.
var harmlessTables = map[string][]string{
	"information_schema": strings.Fields("character_sets collations collation_character_set_applicability engines " +
		"plugins keywords sql_functions system_variables global_variables session_variables global_status " +
		"session_status st_spatial_reference_systems st_units_of_measure spatial_ref_sys"),
	"performance_schema": strings.Fields("global_variables session_variables global_status session_status"),
	"mysql":              strings.Fields("time_zone time_zone_name time_zone_transition time_zone_transition_type"),
}

// read checks a table in FROM, which may also be the target of an UPDATE or DELETE.
func (c *checker) read(t parse.TableName) {
	database := c.databaseOf(t)
	if semantics.IsSystemSchema(database) {
		schema := strings.ToLower(database)
		isFiltered := schema == "information_schema" && planner.DescribesDatabases(t.Name.Name)
		isHarmless := slices.Contains(harmlessTables[schema], strings.ToLower(t.Name.Name))
		if !c.isQuery || !isFiltered && !isHarmless {
			c.deny("this use of " + database + "." + t.Name.Name)
		}
		return
	}
	// An unqualified name may be that of a WITH query. If it is not, it is among the named needs.
	if t.Schema.Name != "" {
		c.checkDatabase(database)
	}
	// In SHOW TABLES FROM d WHERE (SELECT ... FROM t), the source looks for t in d.
	if t.Schema.Name == "" && database != c.RunsIn && !c.isQualified {
		c.need(grant.Select, c.RunsIn, t.Name.Name)
	}
}

func (c *checker) write(t parse.TableName) { c.checkDatabase(c.databaseOf(t)) }

// catalog returns the definitions of an imported database, or nil.
func (c *checker) catalog(database string) *catalog.Database {
	if c.err != nil || !c.isImported(database) {
		return nil
	}
	if !slices.Contains(c.verdict.Catalogs, database) {
		c.verdict.Catalogs = append(c.verdict.Catalogs, database)
	}
	db, err := c.Catalog(database)
	c.err = err
	if db == nil { // traffic has just been switched
		c.needAdministrator("a statement on a database whose schema is unknown")
	}
	return db
}

func (c *checker) function(f *parse.FuncCall) {
	database := f.Schema.Name
	if database == "" && c.Whole {
		database = c.RunsIn
	}
	database = cmp.Or(database, c.Database, c.RunsIn)
	switch {
	case props.Call(f).Is(props.ServerFile):
		c.deny("statements that use files")
	case props.IsStored(f, c.Mode):
		c.call(catalog.Function, database, f.Name)
	}
}

func (c *checker) call(kind, database, name string) {
	c.checkDatabase(database)
	db := c.catalog(database)
	if db == nil {
		return
	}
	c.need(grant.Execute, database, "")
	routine := db.Function(name)
	if kind == catalog.Procedure {
		routine = db.Procedure(name)
	}
	// It may be a loadable function, or a routine that the catalog does not have yet.
	if routine == nil {
		missing := wire.Errorf(errno.NoSuchRoutine, "%s %s.%s does not exist", kind, database, name)
		c.verdict.AdminOnly = cmp.Or(c.verdict.AdminOnly, error(missing))
	}
}

// show allows the statements that describe the imported databases or the server's capabilities.
func (c *checker) show(x *parse.ShowStmt) {
	words := slices.DeleteFunc(strings.Fields(x.What), func(word string) bool {
		return word == "FULL" || word == "EXTENDED" || word == "STORAGE"
	})
	database := cmp.Or(x.DB.Name, x.Table.Schema.Name, c.Database, c.RunsIn)
	table := x.Table.Name.Name
	var anyOf grant.Privilege
	switch strings.Join(words, " ") {
	case "VARIABLES", "STATUS", "CHARACTER SET", "CHAR SET", "CHARSET", "COLLATION", "ENGINES", "PLUGINS", "PRIVILEGES":
		return
	case "PROCEDURE STATUS", "FUNCTION STATUS": // the planner adds a condition on the database
		return
	case "TABLES", "TABLE STATUS", "CREATE DATABASE", "CREATE SCHEMA":
	case "PACKAGE STATUS", "PACKAGE BODY STATUS": // mariadb-dump asks for one database
		if !c.restrictsDatabase(x.Where) {
			c.deny("SHOW " + x.What + " of all databases")
		}
	case "COLUMNS", "FIELDS", "INDEX", "INDEXES", "KEYS", "CREATE SEQUENCE":
		anyOf = grant.TableLevel
	case "CREATE TABLE", "CREATE VIEW":
		anyOf = grant.TableLevel
		if def := c.catalog(database).Table(table); def != nil && def.View != nil {
			anyOf = grant.ShowView
		}
	case "TRIGGERS": // mysqldump needs an answer, even for a user who may see none
	case "CREATE TRIGGER":
		anyOf = grant.Trigger | grant.Select
		table = ""
	case "EVENTS", "CREATE EVENT":
		anyOf = grant.Event
		table = ""
	case "CREATE PROCEDURE", "CREATE FUNCTION", "CREATE PACKAGE", "CREATE PACKAGE BODY":
		anyOf = grant.Execute | grant.CreateRoutine | grant.AlterRoutine
		table = ""
	default:
		c.deny("SHOW " + x.What)
	}
	c.describe(anyOf, database, table)
}

// restrictsDatabase reports whether a condition, which may be nil, is Db = 'an imported database'.
func (c *checker) restrictsDatabase(condition parse.Expr) bool {
	if condition == nil {
		return false
	}
	tokens := c.tokens().Within(condition.Range())
	isComparison := len(tokens) == 3 && tokens.Starts("DB", "=")
	// Another name has the same fingerprint, and reveals only the names of packages.
	return isComparison && c.isImported(tokens[2].Value)
}

// describe checks a statement that shows definitions. anyOf is 0 if seeing the database is enough.
func (c *checker) describe(anyOf grant.Privilege, database, table string) {
	if strings.EqualFold(database, "information_schema") {
		return
	}
	c.checkDatabase(database)
	c.needAnyOf(anyOf, database, table)
}

func (c *checker) explain(x *parse.ExplainStmt) {
	switch {
	case x.Connection != nil:
		c.deny("EXPLAIN FOR CONNECTION")
	case x.Schema.Name != "" && x.Schema.Name != c.Database: // the gateway has resolved the names otherwise
		c.deny("EXPLAIN FOR SCHEMA")
	case x.Stmt == nil:
		c.describe(grant.TableLevel, c.databaseOf(x.Table), x.Table.Name.Name)
	}
}

// other checks a statement of which the tree has only the first words.
func (c *checker) other(x *parse.OtherStmt) {
	tokens := c.tokens().Within(x.Range())
	switch {
	case props.IsCompound(x):
		c.needAdministrator("a compound statement")
		c.checkQualifiers(tokens)
	case tokens.Is("HANDLER"): // its condition has no tree
		c.needAdministrator("HANDLER")
		c.checkQualifiers(tokens)
	case tokens.Is("HELP"), tokens.Empty(): // the latter is only a comment
	case tokens.Is("SIGNAL"):
		c.checkQualifiers(tokens)
	default:
		c.deny(strings.Join(x.Words, " "))
	}
}

// ddl adds what servers require beyond the privilege that is named like the statement.
func (c *checker) ddl(x *parse.DDLStmt) {
	tokens := c.tokens().Within(x.Range())
	// The tree does not cover every clause.
	c.checkQualifiers(tokens)
	database := c.databaseOf(x.Name)
	if x.Name.Schema.Name == "" && len(x.Tables) > 0 {
		database = c.databaseOf(x.Tables[0])
	}
	switch x.Object {
	case "DATABASE":
		if len(x.Tables) > 0 {
			c.checkDatabase(x.Tables[0].Name.Name)
		}
		return
	case "TABLE", "INDEX", "SEQUENCE":
		c.tableDDL(x, database, tokens)
	case "VIEW", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "PACKAGE", "PACKAGE BODY":
		c.storedDDL(x, database)
	default:
		c.deny(x.Verb + " " + x.Object)
	}
	for _, t := range append([]parse.TableName{x.Name, x.Like}, x.Tables...) {
		if t.Name.Name != "" {
			c.checkDatabase(c.databaseOf(t))
		}
	}
}

func (c *checker) tableDDL(x *parse.DDLStmt, database string, tokens parse.Cursor) {
	renames := len(x.Tables) > 1 && (x.Verb == "RENAME" || x.Verb == "ALTER")
	for i, t := range x.Tables {
		isOldName := renames && i%2 == 0
		switch {
		case x.Temporary:
		// A session needs no grants for a name that its temporary table has. These statements would
		// use the permanent object of that name, so a need on the name is not enough.
		case x.Verb == "RENAME", x.Verb == "DROP" && x.Object == "SEQUENCE":
			c.need(grant.Drop, c.databaseOf(t), "")
		case isOldName, x.OrReplace && x.Object != "INDEX":
			c.need(grant.Drop, c.databaseOf(t), t.Name.Name)
		case x.Verb == "ANALYZE", x.Verb == "OPTIMIZE", x.Verb == "REPAIR":
			c.need(grant.Insert, c.databaseOf(t), t.Name.Name)
		}
	}
	for i := range tokens {
		switch rest := tokens[i:]; {
		case rest.Starts("DROP", "PARTITION"), rest.Starts("TRUNCATE", "PARTITION"):
			c.need(grant.Drop, database, "")
		// These use the rows of further tables.
		case rest.Starts("EXCHANGE", "PARTITION"), rest.Starts("CONVERT", "PARTITION"), rest.Starts("CONVERT", "TABLE"),
			rest.Is("UNION") && x.Query == nil:
			c.needOnNamed(grant.TableLevel, database, tokens)
		case rest.Starts("DATA", "DIRECTORY"), rest.Starts("INDEX", "DIRECTORY"):
			c.deny("statements that use files")
		}
	}
}

func (c *checker) storedDDL(x *parse.DDLStmt, database string) {
	switch {
	case x.Verb == "DROP" && x.Object == "TRIGGER":
		c.need(grant.Trigger, database, "")
	case x.Verb == "DROP" && x.Object == "VIEW": // as for RENAME in tableDDL
		for _, t := range x.Tables {
			c.need(grant.Drop, c.databaseOf(t), "")
		}
	case x.Verb == "DROP" && x.Object != "EVENT":
		c.need(grant.AlterRoutine, database, "")
	case x.Verb == "DROP", x.Verb == "CHECK", x.Verb == "REPAIR":
	// The session's account becomes the definer, and only that of an administrator outlasts the
	// import.
	default:
		c.needAdministrator(x.Verb + " " + x.Object)
	}
}
