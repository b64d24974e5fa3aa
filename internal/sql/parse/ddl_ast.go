package parse

import "strings"

// DDLStmt is CREATE, ALTER, DROP, RENAME or TRUNCATE of any object, or a table maintenance
// statement. The parser reads the grammar of both flavors in every Mode. See docs/design/ddl.md.
//
// Walk visits only Query. The other expressions do not run as part of the statement's session, so
// callers ask for them with Exprs.
type DDLStmt struct {
	Span
	// "CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE", "ANALYZE", "OPTIMIZE", "REPAIR", "CHECK",
	// "CHECKSUM".
	Verb string
	// "TABLE", "DATABASE", "INDEX", "VIEW", "PROCEDURE", "FUNCTION", "TRIGGER", "EVENT", "USER",
	// "ROLE", "SEQUENCE", ...
	Object      string
	Temporary   bool
	IfExists    bool
	IfNotExists bool
	OrReplace   bool
	Ignore      bool // MariaDB's ALTER IGNORE TABLE
	// Conditions has the spans of OR REPLACE and IF [NOT] EXISTS.
	Conditions []Span
	Definer    *Definer
	Name       TableName // of the procedure, function, trigger, event or package
	// Tables, views, sequences, or the database (in Name), named as targets; old and new names for
	// renames. The parents of foreign keys are not included.
	Tables []TableName
	Like   TableName // CREATE TABLE .. LIKE
	Query  Query     // CREATE TABLE .. SELECT, CREATE VIEW .. AS

	Table *TableDef // CREATE TABLE; empty for LIKE
	// Clauses are those of ALTER TABLE. CREATE INDEX and DROP INDEX have the equivalent ones.
	Clauses []AlterClause
	Stored  *StoredDef // CREATE or ALTER of a view, trigger, routine or event
	Options Options    // CREATE or ALTER of a database or sequence

	// These clauses are Pelorus's own. They may be in a PlacementComment.
	ShardBy  []*ShardBy // CREATE or ALTER TABLE, in the order of Tables; not among the Clauses
	Keyspace string     // CREATE DATABASE; "" if absent
	Sharding string     // CREATE or ALTER DATABASE: "MANUAL", "AUTO", or "" if absent
	// PlacementSpans has the spans of those clauses, or of their whole comments, in source order.
	PlacementSpans []Span

	// Opaque lists, in source order, all text in the parts above that the parser did not recognize.
	// It may be newer syntax or a mistake. A caller that must know the whole effect of a statement
	// has to check it.
	Opaque []Span
}

// Opaque is a table element or an ALTER TABLE clause that the parser did not recognize.
type Opaque struct{ Span }

// Option is a setting such as ENGINE = InnoDB, or a flag such as INVISIBLE.
type Option struct {
	Span
	// Name is in upper case, without a leading DEFAULT. It is "CHARSET" for all spellings of
	// CHARACTER SET, and "" for opaque text.
	Name      string
	Value     string // without quotes; "" for a flag
	ValueSpan Span
}

// Options is a list of options in source order.
type Options []Option

// Get returns the last option with the name, which is the one that a server uses, or nil.
func (list Options) Get(name string) *Option {
	for i := len(list) - 1; i >= 0; i-- {
		if list[i].Name == name {
			return &list[i]
		}
	}
	return nil
}

// Value returns the value of an option, or "" if it is absent.
func (list Options) Value(name string) string {
	if o := list.Get(name); o != nil {
		return o.Value
	}
	return ""
}

// ---- tables --------------------------------------------------------------------------------

// TableDef is the part of CREATE TABLE between the name and the query.
type TableDef struct {
	Elements     []TableElement
	ElementsSpan Span // with the parentheses; empty if there are none
	// Options has "UNION" with its list as the value, and the flag "WITH SYSTEM VERSIONING".
	Options      Options
	Partitioning *Partitioning
	Duplicates   string // "IGNORE" or "REPLACE" before the query, or ""
	QueryIntro   Span   // the words before the query: Duplicates and AS; empty at the query without
}

// TableElement is *ColumnDef, *IndexDef, *ForeignKeyDef, *CheckDef, *PeriodDef or *Opaque.
type TableElement interface {
	Node
	tableElement()
}

// ElementsOf returns the elements that have type T.
func ElementsOf[T TableElement](elements []TableElement) (out []T) {
	for _, e := range elements {
		if e, ok := e.(T); ok {
			out = append(out, e)
		}
	}
	return out
}

// ColumnDef is a column definition. SERIAL sets the attributes that it stands for.
type ColumnDef struct {
	Span
	Name          Ident
	Type          DataType
	NotNull       bool // declared, or implied by AUTO_INCREMENT; Primary is not considered
	AutoIncrement bool
	Primary       bool
	Unique        bool
	Invisible     bool
	Default       Expr
	OnUpdate      Expr
	Generated     Expr // in its parentheses
	Stored        bool // Generated is STORED or PERSISTENT
	Checks        []*CheckDef
	// References is a foreign key on this column alone, with empty Columns. MySQL before 9.0
	// ignores it.
	References *ForeignKeyDef
	// Options has the other attributes: "CHARSET", "COLLATE", "BINARY", "COMMENT", "SRID", and so
	// on. MariaDB adds "AS ROW" with the value START or END, and "WITH[OUT] SYSTEM VERSIONING".
	Options Options
}

// DataType is the type of a column, parameter or function, without its character set.
type DataType struct {
	Span
	// Name is in upper case, with synonyms resolved: "INT" for INTEGER, "VARCHAR" for CHAR VARYING.
	Name     string
	National bool       // NCHAR and its relatives, which use utf8mb3
	Args     []*Literal // the length and scale, or the members of an ENUM or SET
	Unsigned bool
	Zerofill bool
}

// IndexDef is a primary key, a unique key or another index.
type IndexDef struct {
	Span
	Kind string // "PRIMARY", "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR", or "" for a plain index
	// Name is that of the index, or else of its constraint. A server ignores it for a primary key.
	Name        Ident
	IfNotExists bool
	Parts       []KeyPart
	PartsSpan   Span    // with the parentheses
	Options     Options // "USING", "COMMENT", "WITH PARSER", "INVISIBLE", "IGNORED", ...
	// Global is the keyword GLOBAL, which servers do not know. It is empty if that is absent.
	Global Span
}

// Unique reports whether the index is a primary or unique key.
func (x *IndexDef) Unique() bool { return x.Kind == "PRIMARY" || x.Kind == "UNIQUE" }

// KeyPart is a column or an expression in an index.
type KeyPart struct {
	Span
	Column          Ident // absent for an expression
	Prefix          int   // 0 for the whole value
	Expr            Expr  // in its parentheses
	Desc            bool
	WithoutOverlaps bool // Column names a MariaDB period
}

// ForeignKeyDef is a foreign key.
type ForeignKeyDef struct {
	Span
	Name          Ident // after CONSTRAINT
	Index         Ident // after FOREIGN KEY; MariaDB uses it if Name is absent
	IfNotExists   bool
	Columns       []Ident
	Parent        TableName
	ParentColumns []Ident // empty if the statement leaves them to the server
	// "RESTRICT", "NO ACTION", "CASCADE", "SET NULL", "SET DEFAULT", or "" if absent.
	OnDelete, OnUpdate string
	Definition         Span // without CONSTRAINT and Name
}

// CheckDef is a check constraint.
type CheckDef struct {
	Span
	Name        Ident
	Expr        Expr // in its parentheses
	NotEnforced bool
	Definition  Span // without CONSTRAINT and Name
}

// PeriodDef is MariaDB's PERIOD FOR name (start, end).
type PeriodDef struct {
	Span
	Name    Ident
	Columns []Ident
}

// Partitioning is a PARTITION BY clause.
type Partitioning struct {
	Span
	By          PartitionMethod
	SubBy       *PartitionMethod
	MethodsSpan Span // the clause without Partitions
	Partitions  []PartitionDef
}

// PartitionMethod is the rule that assigns rows to partitions or subpartitions.
type PartitionMethod struct {
	Kind   string // "RANGE", "LIST", "HASH", "KEY" or "SYSTEM_TIME"
	Linear bool
	// Exprs has the expression, or the columns as *ColumnRef. For SYSTEM_TIME it has the values of
	// INTERVAL, STARTS and LIMIT.
	Exprs []Expr
	Count int // PARTITIONS n, or 0
}

// PartitionDef is one partition or subpartition.
type PartitionDef struct {
	Span
	Name Ident
	// Values has the bound of a range, or the items of a list. A row of values is one item.
	Values        []Expr
	ValuesSpan    Span // from VALUES on; also covers DEFAULT, HISTORY or CURRENT
	Default       bool // MariaDB's partition for the values that no list has
	Options       Options
	Subpartitions []PartitionDef
}

// ---- ALTER TABLE ---------------------------------------------------------------------------

// AlterClause is one of the *Clause types of this package, *Partitioning or *Opaque.
type AlterClause interface {
	Node
	alterClause()
}

// Part is the kind of the table element that a clause names.
type Part string

// Kinds of table elements.
const (
	PartColumn     Part = "COLUMN"
	PartIndex      Part = "INDEX" // the primary key has the name PRIMARY
	PartForeignKey Part = "FOREIGN KEY"
	PartCheck      Part = "CHECK"
	PartConstraint Part = "CONSTRAINT" // a unique key, foreign key or check
	PartPeriod     Part = "PERIOD"
)

// Position is FIRST or AFTER column. The zero value means neither.
type Position struct {
	First bool
	After Ident
}

// AddClause is ADD of one element, or of a list in parentheses.
type AddClause struct {
	Span
	Elements    []TableElement
	IfNotExists bool // of columns; keys have their own
	Position    Position
}

// DropClause is DROP of a column, key, constraint or period.
type DropClause struct {
	Span
	Part     Part
	Name     Ident
	IfExists bool
	Global   Span // see IndexDef
}

// ChangeClause is CHANGE or MODIFY of a column. For MODIFY, Old is the name in Column.
type ChangeClause struct {
	Span
	Old      Ident
	Column   *ColumnDef
	IfExists bool
	Position Position
}

// RenameClause is RENAME COLUMN or RENAME INDEX.
type RenameClause struct {
	Span
	Part     Part
	Old, New Ident
	IfExists bool
}

// SetClause is ALTER COLUMN, ALTER INDEX, ALTER CHECK or ALTER CONSTRAINT. It changes no rows.
type SetClause struct {
	Span
	Part     Part
	Name     Ident
	IfExists bool
	// "SET DEFAULT", "DROP DEFAULT", "[SET] [IN]VISIBLE", "[NOT] IGNORED" or "[NOT] ENFORCED".
	Action  string
	Default Expr
}

// RenameTableClause is RENAME TO.
type RenameTableClause struct {
	Span
	To TableName
}

// OptionsClause is a run of table options.
type OptionsClause struct {
	Span
	Options Options
}

// ConvertClause is CONVERT TO CHARACTER SET, with the options "CHARSET" and "COLLATE".
type ConvertClause struct {
	Span
	Options Options
}

// MethodClause is ALGORITHM or LOCK, which say how the server runs the other clauses.
type MethodClause struct {
	Span
	Name, Value string // upper case
}

// CommandClause is a clause that its words describe: "FORCE", "ORDER BY", "ENABLE KEYS", "DISABLE
// KEYS", "DISCARD TABLESPACE", "IMPORT TABLESPACE", "ADD SYSTEM VERSIONING", "DROP SYSTEM
// VERSIONING", "REMOVE PARTITIONING", "WITH VALIDATION", and a few more.
type CommandClause struct {
	Span
	Name string
}

// PartitionClause is an operation on some partitions.
type PartitionClause struct {
	Span
	// "ADD", "DROP", "TRUNCATE", "REORGANIZE", "COALESCE", "EXCHANGE", "CONVERT", "DISCARD",
	// "IMPORT", "ANALYZE", "CHECK", "OPTIMIZE", "REBUILD" or "REPAIR".
	Verb        string
	Names       []Ident // the existing partitions; empty for ALL
	Partitions  []PartitionDef
	Count       int       // ADD PARTITION PARTITIONS n, COALESCE PARTITION n
	Table       TableName // the other table of EXCHANGE and CONVERT
	IfExists    bool
	IfNotExists bool
}

// ---- views and stored code -----------------------------------------------------------------

// Definer is a DEFINER clause.
type Definer struct {
	Span
	Account     Span
	User, Host  string // Host is "" if absent
	CurrentUser bool
}

// StoredDef is the header of a view, trigger, routine or event, and the position of its body.
type StoredDef struct {
	// Options has "ALGORITHM", "SQL SECURITY" and "CHECK OPTION" of a view, the characteristics of
	// a routine, and "ON COMPLETION" and "COMMENT" of an event.
	Options Options
	Columns []Ident // of a view

	Timing string   // of a trigger: "BEFORE" or "AFTER"
	Events []string // "INSERT", "UPDATE" or "DELETE"; MariaDB 12 allows several
	Order  Span     // FOLLOWS or PRECEDES with its trigger

	Params  []RoutineParam
	Returns *ColumnDef // without a name

	Schedule *Schedule
	RenameTo TableName
	// Status is "ENABLE", "DISABLE", "DISABLE ON REPLICA" (also for ON SLAVE) or "".
	Status     string
	StatusSpan Span // without a status, empty and at the insertion point

	// Body is the query of a view or the code of another object, and empty if there is none. After
	// an unrecognized header it is all the remaining text.
	Body Span
}

// RoutineParam is a parameter of a function or procedure.
type RoutineParam struct {
	Mode string // "IN", "OUT" or "INOUT"
	Def  *ColumnDef
}

// Schedule is the ON SCHEDULE clause of an event. It has At or Every.
type Schedule struct {
	Span
	At           Expr
	Every        *Interval
	Starts, Ends Expr
}

// ---- derived views of the tree ---------------------------------------------------------------

// Elements returns the columns, keys and constraints that a statement defines: those of CREATE
// TABLE, and those that its clauses add or redefine. The checks and the foreign key inside a
// column definition follow that column.
func (d *DDLStmt) Elements() (out []TableElement) {
	add := func(elements ...TableElement) {
		for _, e := range elements {
			out = append(out, e)
			c, isColumn := e.(*ColumnDef)
			if !isColumn {
				continue
			}
			for _, check := range c.Checks {
				out = append(out, check)
			}
			if c.References != nil {
				out = append(out, c.References)
			}
		}
	}
	if d.Table != nil {
		add(d.Table.Elements...)
	}
	for _, clause := range d.Clauses {
		switch clause := clause.(type) {
		case *AddClause:
			add(clause.Elements...)
		case *ChangeClause:
			add(clause.Column)
		}
	}
	return out
}

// Exprs returns the expressions of a table that a server evaluates for its rows: defaults,
// generated columns, checks and key parts. It leaves out those of a partitioning, which a server
// restricts to deterministic functions.
func (d *DDLStmt) Exprs() (out []Expr) {
	add := func(list ...Expr) {
		for _, e := range list {
			if e != nil {
				out = append(out, e)
			}
		}
	}
	for _, e := range d.Elements() {
		switch e := e.(type) {
		case *ColumnDef:
			add(e.Default, e.OnUpdate, e.Generated)
		case *CheckDef:
			add(e.Expr)
		case *IndexDef:
			for _, part := range e.Parts {
				add(part.Expr)
			}
		}
	}
	for _, clause := range d.Clauses {
		if set, ok := clause.(*SetClause); ok {
			add(set.Default)
		}
	}
	return out
}

// AddedColumns returns the columns that an ALTER TABLE adds.
func (d *DDLStmt) AddedColumns() (out []*ColumnDef) {
	for _, clause := range d.Clauses {
		if add, ok := clause.(*AddClause); ok {
			out = append(out, ElementsOf[*ColumnDef](add.Elements)...)
		}
	}
	return out
}

// TableOptions returns the table options of CREATE TABLE or ALTER TABLE.
func (d *DDLStmt) TableOptions() (out Options) {
	if d.Table != nil {
		return d.Table.Options
	}
	for _, clause := range d.Clauses {
		if c, ok := clause.(*OptionsClause); ok {
			out = append(out, c.Options...)
		}
	}
	return out
}

// Partitions returns all partitions and subpartitions that a statement defines.
func (d *DDLStmt) Partitions() (out []PartitionDef) {
	add := func(list []PartitionDef) {
		for _, p := range list {
			out = append(append(out, p), p.Subpartitions...)
		}
	}
	if d.Table != nil && d.Table.Partitioning != nil {
		add(d.Table.Partitioning.Partitions)
	}
	for _, clause := range d.Clauses {
		switch clause := clause.(type) {
		case *Partitioning:
			add(clause.Partitions)
		case *PartitionClause:
			add(clause.Partitions)
		}
	}
	return out
}

// DropsPrimaryKey reports whether the clause is DROP PRIMARY KEY in any of its spellings.
func (c *DropClause) DropsPrimaryKey() bool {
	return (c.Part == PartIndex || c.Part == PartConstraint) && strings.EqualFold(c.Name.Name, "PRIMARY")
}

// NamesOf returns the unquoted names of a list.
func NamesOf(list []Ident) (names []string) {
	for _, id := range list {
		names = append(names, id.Name)
	}
	return names
}

func (*ColumnDef) tableElement()     {}
func (*IndexDef) tableElement()      {}
func (*ForeignKeyDef) tableElement() {}
func (*CheckDef) tableElement()      {}
func (*PeriodDef) tableElement()     {}
func (*Opaque) tableElement()        {}

func (*AddClause) alterClause()         {}
func (*DropClause) alterClause()        {}
func (*ChangeClause) alterClause()      {}
func (*RenameClause) alterClause()      {}
func (*SetClause) alterClause()         {}
func (*RenameTableClause) alterClause() {}
func (*OptionsClause) alterClause()     {}
func (*ConvertClause) alterClause()     {}
func (*MethodClause) alterClause()      {}
func (*CommandClause) alterClause()     {}
func (*PartitionClause) alterClause()   {}
func (*Partitioning) alterClause()      {}
func (*Opaque) alterClause()            {}

// BeginsDDL reports whether two consecutive words of stored code may begin DDL on a permanent
// object. They are values of Lexeme.Word.
func BeginsDDL(word, next string) bool {
	switch word {
	case "ALTER", "RENAME":
		return true
	case "CREATE", "DROP":
		return next != "TEMPORARY"
	case "TRUNCATE":
		return next != "(" // that is the numeric function
	}
	return false
}
