package catalog

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Table is a base table, a view or a MariaDB sequence.
type Table struct {
	Name        string
	Columns     []Column // in table order, including invisible ones; empty for an invalid view
	Indexes     []Index  // the primary key first, then in the order that the server reports
	ForeignKeys []ForeignKey
	Triggers    []Trigger // in execution order for each timing and event
	View        *View     // nil unless this is a view
	Engine      string    // "InnoDB", "MyISAM", ...; empty for a view
	Collation   string    // default for new columns
	Comment     string    // read only for an index table
	Sequence    bool      // MariaDB sequence
	Versioned   bool      // MariaDB system-versioned table
	Rows        int64     // rough estimate, summed over the shards; 0 may mean unknown
	Drift       *Drift    // nil if all shards agree
	// GatewayTriggers is like Triggers for those that are inert on the servers, because gateways
	// fire them. They have their original bodies.
	GatewayTriggers []Trigger
	// Cardinalities has the servers' statistics on the indexes. It is empty for a small table.
	Cardinalities []Cardinality
}

// Cardinality is the estimated number of distinct values in the first parts of an index, on one
// shard.
type Cardinality struct {
	Index  string
	Parts  int
	Values int64
}

// Cardinality returns Cardinality.Values for the first parts of an index, or 0 if it is unknown.
func (t *Table) Cardinality(index string, parts int) int64 {
	for _, c := range t.Cardinalities {
		if c.Index == index && c.Parts == parts {
			return c.Values
		}
	}
	return 0
}

// Column is a column of a table or view. Expressions are SQL text in UTF-8 for the default
// sql_mode.
type Column struct {
	Name string
	Type
	Nullable      bool
	Default       string // such as 'a', 5 or CURRENT_TIMESTAMP(6); empty if NULL or absent
	DefaultIsExpr bool   // Default is evaluated for each row and is not a literal
	OnUpdate      string // such as CURRENT_TIMESTAMP(6); empty if absent
	AutoIncrement bool
	Generated     string // expression of a generated column; empty for other columns
	Stored        bool   // a generated column is STORED and not VIRTUAL
	Invisible     bool   // omitted from * and from an INSERT without a column list
}

// MayMiscountNull reports whether a server may take a row for changed when NULL replaces NULL in
// c. It compares the unused bytes of the two values, and those that it has read are the default's.
// An upsert then counts the row as if it had inserted it.
func (c *Column) MayMiscountNull() bool { return c.Nullable && c.Default != "" }

// Index is an index of a table.
type Index struct {
	Name   string // "PRIMARY" for the primary key
	Unique bool
	Type   string // "BTREE", "HASH", "FULLTEXT" or "SPATIAL"
	Parts  []IndexPart
	// Invisible is true if the server maintains and enforces the index but does not use it for
	// queries. MariaDB calls this IGNORED.
	Invisible bool
	Global    bool // it was declared global; see GlobalMarker
}

// IndexPart is a column or an expression in an index.
type IndexPart struct {
	Column     string // empty for an expression
	Prefix     int    // length of the indexed prefix in characters; 0 for the whole value
	Expression string
	Descending bool
	// Type and Collation describe the result of Expression, as the arguments of ParseType. Type is
	// empty if it is unknown.
	Type, Collation string
}

// ForeignKey is a foreign key, listed on the child table.
type ForeignKey struct {
	Name               string
	Columns            []string
	ParentDatabase     string // empty if the parent is in the same database
	ParentTable        string
	ParentColumns      []string
	OnUpdate, OnDelete string // "RESTRICT", "NO ACTION", "CASCADE", "SET NULL" or "SET DEFAULT"
}

// Cascade is the rule of a foreign key that deletes or updates child rows with their parent.
const Cascade = "CASCADE"

// ChangesChildren reports whether an ON UPDATE or ON DELETE rule changes child rows. InnoDB treats
// SET DEFAULT like RESTRICT.
func ChangesChildren(rule string) bool { return rule == Cascade || rule == "SET NULL" }

// Cascades reports whether an update or a delete of a parent row can change child rows.
func (k *ForeignKey) Cascades() bool {
	return ChangesChildren(k.OnUpdate) || ChangesChildren(k.OnDelete)
}

// DefaultAction returns the rule that information_schema shows for a key without ON UPDATE or ON
// DELETE.
func DefaultAction(f *flavor.Flavor) string {
	if f.IsMariaDB() {
		return "RESTRICT"
	}
	return "NO ACTION"
}

// SQL returns the key as SHOW CREATE TABLE and the errors 1451 and 1452 print it.
func (k *ForeignKey) SQL(f *flavor.Flavor) string {
	parent := value.Ident(k.ParentTable)
	if k.ParentDatabase != "" {
		parent = value.Ident(k.ParentDatabase) + "." + parent
	}
	sql := fmt.Sprintf("CONSTRAINT %s FOREIGN KEY (%s) REFERENCES %s (%s)",
		value.Ident(k.Name), Idents(k.Columns), parent, Idents(k.ParentColumns))
	if k.OnDelete != "" && k.OnDelete != DefaultAction(f) {
		sql += " ON DELETE " + k.OnDelete
	}
	if k.OnUpdate != "" && k.OnUpdate != DefaultAction(f) {
		sql += " ON UPDATE " + k.OnUpdate
	}
	return sql
}

// Idents returns names in backticks, separated by commas and spaces.
func Idents(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = value.Ident(name)
	}
	return strings.Join(quoted, ", ")
}

// Reference is a foreign key together with the name of its child table.
type Reference struct {
	ForeignKey
	ChildDatabase string // empty if the child is in the database that was read
	ChildTable    string
}

// View holds the properties that only views have.
type View struct {
	// Definition is the query as the server prints it, in UTF-8 for the default sql_mode. It has no
	// *, and qualifies names with Database.DBName. Table.Columns has the view's column names, which
	// may differ from the aliases in the query. Definition is empty if the server hides it.
	Definition  string
	Definer     string // user@host
	Invoker     bool   // SQL SECURITY INVOKER
	Updatable   bool
	CheckOption string // "NONE", "LOCAL" or "CASCADED"
	Collation   string // collation_connection at creation; applies to the literals in Definition
	// Flagged is true if MySQL lists no columns, because the view failed its last check. The check
	// follows DDL on the view's tables and has that user's privileges, so the view may still work.
	Flagged bool
	// ColumnList has the names in CREATE VIEW v (a, b), separated by NUL. It is set only if
	// Flagged.
	ColumnList string
}

// Trigger is a trigger of a table.
type Trigger struct {
	Name     string
	Timing   string // "BEFORE" or "AFTER"
	Event    string // "INSERT", "UPDATE" or "DELETE"
	Body     string // the statement after FOR EACH ROW
	SQLMode  string // sql_mode under which Body is parsed and run
	Definer  string
	Charsets CodeCharsets
}

// CodeCharsets has the settings that a server has recorded with stored code. They are empty if the
// code has not been read from a server.
type CodeCharsets struct {
	Client     string // character_set_client
	Connection string // collation_connection, which its literals have
	Database   string // the collation of its variables, unless they declare one
}

// Kinds of routines. MariaDB also has "PACKAGE" and "PACKAGE BODY".
const (
	Function  = "FUNCTION"
	Procedure = "PROCEDURE"
	Event     = "EVENT" // only in the catalogs that control nodes read
)

// Routine is a stored function or procedure.
type Routine struct {
	Name          string
	Kind          string
	Params        []Param
	Returns       Type   // functions only
	Body          string // empty if the server hides it; callers must then assume any behavior
	SQLMode       string // sql_mode under which Body is parsed and run
	Definer       string
	Invoker       bool   // SQL SECURITY INVOKER
	Deterministic bool   // as declared; the server does not check it
	DataAccess    string // as declared, such as "READS SQL DATA"; the server does not check it
	Drift         *Drift // nil if all shards agree
	Charsets      CodeCharsets
}

// SettableMode returns the sql_mode that information_schema shows for a routine or an event as SET
// accepts it. MariaDB and MySQL 5.7 store ALLOW_INVALID_DATES under another name.
func SettableMode(shown string) string {
	flags := strings.Split(shown, ",")
	if i := slices.Index(flags, "INVALID_DATES"); i >= 0 {
		flags[i] = "ALLOW_INVALID_DATES"
	}
	return strings.Join(flags, ",")
}

// Param is a parameter of a routine.
type Param struct {
	Name string
	Mode string // "IN", "OUT" or "INOUT"
	Type
}

// ColumnIndex returns the position of the named column, ignoring case, or -1.
func (t *Table) ColumnIndex(name string) int {
	if t == nil {
		return -1
	}
	for i := range t.Columns {
		if strings.EqualFold(t.Columns[i].Name, name) {
			return i
		}
	}
	return -1
}

// Column returns the named column, ignoring case, or nil.
func (t *Table) Column(name string) *Column {
	if i := t.ColumnIndex(name); i >= 0 {
		return &t.Columns[i]
	}
	return nil
}

// IsIndexed reports whether a column is any part of an index in which a server can look up a value.
func (t *Table) IsIndexed(column string) bool {
	isColumn := func(part IndexPart) bool { return strings.EqualFold(part.Column, column) }
	return slices.ContainsFunc(t.Indexes, func(x Index) bool {
		return x.Type != "FULLTEXT" && slices.ContainsFunc(x.Parts, isColumn)
	})
}

// PrimaryKey returns the primary key, or nil.
func (t *Table) PrimaryKey() *Index {
	if t == nil || len(t.Indexes) == 0 || t.Indexes[0].Name != "PRIMARY" {
		return nil
	}
	return &t.Indexes[0]
}

// IsHashed reports whether an index of t stores hashes of the values in a hidden column, as MariaDB
// does for long unique keys. Such an index is unordered. The HASH indexes of a MEMORY table have no
// hidden column.
func (t *Table) IsHashed(x Index) bool {
	return x.Type == "HASH" && x.Name != "PRIMARY" && t.Engine != "MEMORY"
}

// KeyParts returns the parts of an index that tell the current rows apart, and the sorted positions
// of the columns that those parts read.
func (t *Table) KeyParts(index Index) (parts []IndexPart, columns []int) {
	// MariaDB adds the end of the period to each key of a versioned table. It is the same in all
	// current rows, and the catalog lacks it unless it is declared.
	parts = slices.DeleteFunc(slices.Clone(index.Parts), func(part IndexPart) bool {
		c := t.Column(part.Column)
		return part.Column != "" && (c == nil || c.Generated == "ROW END")
	})
	for _, part := range parts {
		if part.Column != "" {
			columns = append(columns, t.ColumnIndex(part.Column))
		}
		columns = append(columns, t.ColumnsIn(part.Expression)...)
	}
	slices.Sort(columns)
	return parts, slices.Compact(columns)
}

// ColumnsIn returns the positions of the columns that an expression of the catalog reads.
func (t *Table) ColumnsIn(expression string) (out []int) {
	for _, token := range parse.Lexemes([]byte(expression), parse.Mode{}) {
		// A server quotes every column, so an unquoted word is a keyword or function.
		if at := t.ColumnIndex(token.Name); at >= 0 && token.Word == "" {
			out = append(out, at)
		}
	}
	return out
}

// AutoIncrement returns the AUTO_INCREMENT column, or nil.
func (t *Table) AutoIncrement() *Column {
	if t == nil {
		return nil
	}
	if i := slices.IndexFunc(t.Columns, func(c Column) bool { return c.AutoIncrement }); i >= 0 {
		return &t.Columns[i]
	}
	return nil
}

// Versions returns the definitions that the shards have of the table.
func (t *Table) Versions() []*Table {
	switch {
	case t == nil:
		return nil
	case t.Drift == nil:
		return []*Table{t}
	}
	return append([]*Table{t}, t.Drift.Variants...)
}

// DefaultMayBeInexact reports whether the servers may store another value than Default.
// information_schema rounds a FLOAT, replaces the characters beyond utf8mb3, and cuts off or
// replaces binary bytes. It shows a TIMESTAMP in the time zone of another session.
func (c *Column) DefaultMayBeInexact() bool {
	switch {
	case c.Default == "", c.DefaultIsExpr:
		return false
	case c.Kind == value.KindFloat, c.Base == "timestamp":
		return strings.ContainsAny(c.Default, "123456789")
	case c.Kind == value.KindString:
		return strings.Contains(c.Default, "?")
	}
	return c.Kind == value.KindBytes
}

// DefaultSQL returns what follows the keyword DEFAULT in the column's definition, or "".
func (c *Column) DefaultSQL() string {
	// An expression needs parentheses. With them, CURRENT_TIMESTAMP would become an ordinary one.
	if c.DefaultIsExpr && !strings.HasPrefix(strings.ToUpper(c.Default), "CURRENT_TIMESTAMP") {
		return "(" + c.Default + ")"
	}
	return c.Default
}

// UnnamedSQL returns the part of CREATE TABLE for an ordinary index on columns, without its name.
func (index *Index) UnnamedSQL() string {
	kind := "KEY"
	if index.Name == "PRIMARY" {
		kind = "PRIMARY KEY"
	} else if index.Unique {
		kind = "UNIQUE KEY"
	}
	parts := make([]string, len(index.Parts))
	for i, part := range index.Parts {
		parts[i] = value.Ident(part.Column)
		if part.Prefix > 0 {
			parts[i] += fmt.Sprintf("(%d)", part.Prefix)
		}
	}
	return kind + " (" + strings.Join(parts, ", ") + ")"
}
