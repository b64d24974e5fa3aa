// Package semantics binds the names in a statement to tables and columns, with the scoping rules of
// the servers. It expands stars, views and common table expressions, and assigns each aggregate to
// the query block that computes it.
//
// A column that is unknown or ambiguous is not an error. It stays unresolved, proves nothing about
// the placement of rows, and is left for a server to report.
package semantics

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/effort"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Env contains the binder's inputs other than the statement.
type Env struct {
	VSchema    *vschema.Cluster
	Catalog    *catalog.Catalog
	Database   string // for unqualified tables
	TabletType string // selects the routing rules
	Mode       parse.Mode
	// Meter limits the binding, and later work on its result. If it is nil, Bind uses its own.
	Meter *effort.Meter
}

// Statement is a bound statement.
type Statement struct {
	*Unit
	// Root is the statement as a query. UPDATE, DELETE, INSERT and DO are one Block without Select.
	// The only source of an INSERT's block is its target.
	Root    *Query
	Sources []*Source // at every depth, including those inside views
	Blocks  []*Block
	// Unresolved contains the lower-case names of the columns that could not be bound.
	Unresolved map[string]bool
	Positions  []Expr // the numbers in ORDER BY and GROUP BY that the binding depends on
}

// Unit holds the bindings of one piece of text: the statement, or one use of a view or common table
// expression. Each use is bound separately, so that it can be filtered and routed separately.
type Unit struct {
	Src        []byte
	View       *Source // the view whose definition Src is; nil for the client's text
	Refs       map[*parse.ColumnRef]Ref
	Tables     map[parse.Node]*Source // by *TableRef, *Derived, *TableFunc or *TableStmt
	Queries    map[parse.Query]*Query
	Aggregates map[*parse.FuncCall]*Block // the block that computes each aggregate
	Uses       map[*parse.CTE][]*Source   // excludes recursive references
	Meter      *effort.Meter              // that of the statement
}

// Expr is an expression together with its bindings.
type Expr struct {
	*Unit
	Node parse.Expr
}

// Ref is the meaning of a column reference. Both fields are nil if it is unresolved.
type Ref struct {
	Column *Column // also set if Output is a plain column
	Output *Output // the select item, if the reference uses its name
}

// Query is a query expression: a block, or an operation on other queries.
type Query struct {
	*Unit
	Node       parse.Statement
	Block      *Block   // SELECT, TABLE or VALUES
	Arms       []*Query // two for a set operation; one for parentheses
	Outputs    []*Output
	Open       bool     // a star covers unknown columns, so Outputs is incomplete
	Clauses             // of Node
	Subqueries []*Query // in the ORDER BY that follows Arms
}

// Clauses are the clauses that every kind of query can have.
type Clauses struct {
	With    *parse.With
	OrderBy []parse.OrderItem
	Limit   *parse.Limit
	Lock    *parse.LockClause
	Into    *parse.Into
}

// Block is one SELECT, or the tables and conditions of another statement.
type Block struct {
	*Query
	Select  *parse.SelectStmt // nil for other statements
	Parent  *Block            // the nearest enclosing block whose columns are visible
	From    *From             // nil without tables
	Sources []*Source         // the leaves of From, as written
	Where   parse.Expr
	Exprs   []parse.Expr // all expressions outside FROM and WHERE
	Nested  []*Query     // the query of INSERT ... SELECT
	Group   []Term
	Order   []Term
	Calls   []Expr // the aggregates that this block computes, including those in subqueries
	Windows []*parse.Over
	Locking *parse.LockClause // its own clause, or that of enclosing parentheses
}

// Grouped reports whether the block has GROUP BY or computes an aggregate.
func (b *Block) Grouped() bool { return len(b.Group) > 0 || len(b.Calls) > 0 }

// Scalar reports whether the block computes aggregates without GROUP BY. It then returns one row,
// with NULL in its plain columns if there is no input.
func (b *Block) Scalar() bool { return len(b.Calls) > 0 && len(b.Group) == 0 }

// Distinct reports whether the block is a SELECT DISTINCT.
func (b *Block) Distinct() bool { return b.Select != nil && b.Select.Distinct }

// Rollup reports whether the block has WITH ROLLUP.
func (b *Block) Rollup() bool { return b.Select != nil && b.Select.Rollup }

// Having returns the HAVING condition, or nil.
func (b *Block) Having() parse.Expr {
	if b.Select == nil {
		return nil
	}
	return b.Select.Having
}

// Output is a result column of a query.
type Output struct {
	Name   string
	Item   *parse.SelectItem // nil for TABLE and VALUES
	Expr   parse.Expr        // nil if it comes from a star
	Column *Column           // set if it is a plain column
}

// Term is a key of GROUP BY or ORDER BY, after positions and aliases are resolved.
type Term struct {
	Expr   parse.Expr // nil for a position that is within a star or is invalid
	Column *Column    // set if it is a plain column
	Output int        // index of the result column that it names, or -1
	Desc   bool
}

// From is a source or a join. A RIGHT JOIN is stored as a LEFT JOIN with its sides exchanged.
type From struct {
	Source      *Source
	Left, Right *From
	Outer       bool
	On          parse.Expr
	Using       [][2]*Column // the pairs that USING or NATURAL compares

	columns []*Column // in the order of *
	sources []*Source
}

// Kind classifies a Source.
type Kind uint8

// Kinds of sources.
const (
	Sharded   Kind = iota + 1
	Pinned         // all rows have one keyspace ID
	Reference      // every shard of the database has all rows
	Unsharded      // in a database with one shard
	System         // in a schema that each server has, such as information_schema
	Derived        // a derived table, view or common table expression; see Source.Query
	Recursive      // a reference to a common table expression from within its definition
	Function       // JSON_TABLE
)

// Source is one occurrence of a table in a statement.
type Source struct {
	Kind    Kind
	Name    string          // alias, or the table's name
	Schema  string          // as written, or the default
	Node    parse.Node      // the key in Unit.Tables
	Ref     *parse.TableRef // nil for a derived table or function
	Table   *vschema.Table  // set for tables and views
	Def     *catalog.Table  // nil if the catalog lacks it
	Query   *Query          // Derived
	CTE     *parse.CTE
	Target  *Source // Recursive: the use that is being defined
	Lateral bool    // may refer to the sources before it
	Block   *Block
	Columns []*Column
	Open    bool // it may have more columns than Columns
}

// Stored reports whether the source is a table of a database.
func (s *Source) Stored() bool { return s.Kind <= Unsharded }

// IsView reports whether the source is an expanded view.
func (s *Source) IsView() bool { return s.Kind == Derived && s.Table != nil }

// Column returns the named column, ignoring case, or nil.
func (s *Source) Column(name string) *Column {
	if s.Block != nil { // otherwise the source is still being bound
		countSearch(s.Block.Meter, name, len(s.Columns))
	}
	for _, c := range s.Columns {
		if strings.EqualFold(c.Name, name) {
			return c
		}
	}
	return nil
}

// Column is a column of one Source. Columns are compared by identity.
type Column struct {
	Source *Source
	Name   string
	Def    *catalog.Column // set for the columns of tables in the catalog
	Type   *catalog.Type   // nil if unknown; a derived table passes on the types of plain columns
}

// ColumnOf returns the column that e names, ignoring parentheses, or nil.
func (u *Unit) ColumnOf(e parse.Expr) *Column {
	u.Meter.Work(1)
	ref, _ := Unparen(e).(*parse.ColumnRef)
	return u.Refs[ref].Column
}

// Unparen removes the parentheses around e.
func Unparen(e parse.Expr) parse.Expr {
	for {
		p, ok := e.(*parse.Paren)
		if !ok {
			return e
		}
		e = p.Expr
	}
}

// Unparen removes the parentheses around q that have no ORDER BY, LIMIT or INTO.
func (q *Query) Unparen() *Query {
	for len(q.Arms) == 1 {
		if len(q.OrderBy) > 0 || q.Limit != nil || q.Into != nil {
			break
		}
		q = q.Arms[0]
	}
	return q
}

// Walk is like parse.Walk, but follows references to views and common table expressions instead of
// visiting WITH clauses. It passes the unit that binds each node.
func (u *Unit) Walk(root parse.Node, visit func(*Unit, parse.Node) bool) {
	parse.Walk(root, func(n parse.Node) bool {
		u.Meter.Work(visitSteps)
		// The definition of a WITH query is bound in the units of its uses, and not in this one.
		if q, ok := n.(parse.Query); ok && u.Queries[q] == nil {
			return false
		}
		if !visit(u, n) {
			return false
		}
		// An ordinary derived table is in the same unit, and parse.Walk reaches it by itself.
		if s := u.Tables[n]; s != nil && s.Query != nil && s.Query.Unit != u {
			s.Query.Walk(s.Query.Node, visit)
		}
		return true
	})
}

// Estimates for effort.Meter.
const (
	visitSteps    = 4   // a visitor of Walk looks each node up in several maps
	pointerBytes  = 8   // an element of a list of columns or sources
	columnBytes   = 128 // a Column or an Output, with the entries that planning keeps for it
	nodeBytes     = 64  // the bindings and the logical form of one node of the syntax tree
	queryBytes    = 800 // a Query with its Block, scopes and logical form
	viewTextBytes = 24  // the syntax tree for each byte of a view's definition
)

// countSearch counts the work of comparing a name with n others. An alias can be very long.
func countSearch(m *effort.Meter, name string, n int) {
	const bytesPerComparison = 4
	m.Scan(n * (2 + len(name)/bytesPerComparison))
}
