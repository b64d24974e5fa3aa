package plan

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Op is a node in the operator tree that package exec runs.
type Op interface {
	// Inputs returns the child operators.
	Inputs() []Op
	// line returns the node's line in the Explain output.
	line() string
}

// DestKind specifies how the shards of a Route are selected.
type DestKind uint8

// Kinds of destinations.
const (
	DestAll          DestKind = iota + 1 // every shard of the database
	DestAny                              // an arbitrary shard
	DestValue                            // the shard of one value
	DestIn                               // the shards of the values of a list
	DestPinned                           // the shard of a fixed keyspace id
	DestOneShard                         // a shard by name
	DestEachDatabase                     // the shards that describe some databases in information_schema
	DestIndex                            // the shards that a global index names, or all
)

// Dest describes the target shards of a Route.
type Dest struct {
	Kind      DestKind
	Vindex    vindex.Vindex  // DestValue, DestIn: functional, multi-column or lookup
	Lookup    *vschema.Table // the table behind a lookup vindex; nil for others
	Values    []ValueRef     // DestValue: one per column of the vindex; DestIn: the list
	Search    *IndexSearch   // DestIndex
	Or        []*IndexSearch // DestIndex: further searches, whose shards are added
	ID        []byte         // DestPinned
	Shard     string         // DestOneShard
	Databases []string       // DestEachDatabase
	Strict    bool           // an unmappable value is an error; otherwise any shard returns the empty result
}

// Route runs a query on one or more shards and concatenates their rows.
type Route struct {
	Database     string
	Dest         Dest
	Text         *Text
	PerShardList bool // each shard receives only its own values from the IN list
	Write        bool
	Lock         bool     // takes row locks
	Hidden       int      // columns appended for merging, at the end of each row
	Copies       []*Route // the same write in other databases, in the same transaction
	CountOnce    bool     // count affected rows once, not per shard (reference tables)
	// Ordered locks the rows of a write before the shards get it. It may be nil.
	Ordered *OrderedLock
	// HasLockClause is true for an input of a Gather whose Text ends in a locking clause. Lock is
	// true for all inputs if any of them has one.
	HasLockClause bool
}

// Column is a column index. A negative index counts from the end of the row, where -1 is the last
// column. This is needed because the width of * is unknown at planning time.
type Column int

// Key is a column that rows are compared by.
type Key struct {
	Col    Column
	Weight Column // column with the server's weight string of Col; NoColumn when there is none
	Number int    // sort key index for Bindings.NumericKeys, or -1
	Desc   bool
	Name   string        // the expression, for EXPLAIN
	Type   *catalog.Type // nil unless the key is a table column
}

// NoColumn denotes an absent column.
const NoColumn Column = 1 << 30

// Merge merge-sorts the shards' results, each of which is already ordered by Keys.
type Merge struct {
	Input *Route
	Keys  []Key
}

// Dedup returns only the first of each set of rows with equal Keys. Keys must not be empty.
type Dedup struct {
	Input Op
	Keys  []Key
}

// AggKind specifies how the partial values of a column are combined.
type AggKind uint8

// Kinds of aggregates.
const (
	AggCount AggKind = iota + 1 // sum of integers, 0 for none
	AggSum
	AggMin
	AggMax
	AggAvg // from the columns Sum and Count
	AggBitAnd
	AggBitOr
	AggBitXor
)

// Agg merges one column of a Group.
type Agg struct {
	Kind   AggKind
	Name   string // the call, for EXPLAIN
	Col    Column
	Weight Column // AggMin, AggMax: weight string of Col
	Sum    Column // AggAvg: partial sum
	Count  Column // AggAvg
}

// Group combines rows with equal Keys from all shards into one row. Without Keys it produces
// exactly one group, even for empty input.
type Group struct {
	Input  Op
	Keys   []Key
	Aggs   []Agg
	Scalar bool // no GROUP BY: exactly one row
}

// Sort orders rows in memory.
type Sort struct {
	Input Op
	Keys  []Key
}

// Strip drops the hidden columns at the end of each row.
type Strip struct {
	Input  Op
	Hidden int
}

// Limit skips Offset rows and returns up to Count rows. A Count of -1 means no limit.
type Limit struct {
	Input         Op
	Count, Offset int64
	CalcFound     bool // all rows are counted, for FOUND_ROWS()
	Parameterized bool // Count or Offset is a parameter; the plan gives routing but cannot run
}

// Inputs implements Op.
func (r *Route) Inputs() []Op {
	var out []Op
	if r.Ordered != nil {
		out = append(out, r.Ordered)
	}
	for _, c := range r.Copies {
		out = append(out, c)
	}
	return out
}

// Inputs implements Op.
func (m *Merge) Inputs() []Op { return []Op{m.Input} }

// Inputs implements Op.
func (d *Dedup) Inputs() []Op { return []Op{d.Input} }

// Inputs implements Op.
func (g *Group) Inputs() []Op { return []Op{g.Input} }

// Inputs implements Op.
func (s *Sort) Inputs() []Op { return []Op{s.Input} }

// Inputs implements Op.
func (s *Strip) Inputs() []Op { return []Op{s.Input} }

// Inputs implements Op.
func (l *Limit) Inputs() []Op { return []Op{l.Input} }

// Broadcast runs a statement, such as DDL, on every shard of a database.
type Broadcast struct {
	Database  string
	Text      *Text
	RetryHint string       // instructions for the user after a partial failure
	Then      []*Broadcast // run in order if this one succeeds
	Disjoint  bool         // the shards hold different rows, so their row counts add up
}

// Inputs implements Op.
func (*Broadcast) Inputs() []Op { return nil }

// Checksum combines the results of CHECKSUM TABLE from all shards into that of a single server.
type Checksum struct {
	Input  *Route
	Copied []bool // for each table of the statement, whether every shard has all its rows
}

// Inputs implements Op.
func (c *Checksum) Inputs() []Op { return []Op{c.Input} }

func (*Checksum) line() string { return "Add the checksums" }

// Lines returns a constant result set with one text column.
type Lines struct {
	Name string
	Text []string
}

// Inputs implements Op.
func (*Lines) Inputs() []Op { return nil }

// NextValue allocates values from a sequence.
type NextValue struct {
	Sequence *vschema.Table
	Count    int64
	Name     string // result column name
}

// Inputs implements Op.
func (*NextValue) Inputs() []Op { return nil }

// CreateSelect is a CREATE TABLE ... SELECT that no shard can run alone. The session runs Create
// and then Insert, and Drop if that fails.
type CreateSelect struct {
	Create, Insert, Drop string
	// MayExist is the table's name if the client has written IF NOT EXISTS. Create lacks that
	// clause, because only an error tells reliably that the table is not new: a session can turn
	// the server's note off.
	MayExist string
	// Query is the query alone if Create replaces a table. The session plans it first, so that the
	// old table survives if the gateway refuses the query.
	Query string
	// Columns is set if the table's servers lack a table of the query. It is the query without
	// rows. See Complete.
	Columns *Gather
	// Defined has the columns that the statement itself defines, if Columns is set.
	Defined []ColumnDefinition
	// ColumnsAt and NamesAt are the offsets of the missing column lists in Create and Insert.
	ColumnsAt, NamesAt int
	// Copy is set if the other statements are for a scratch table. It creates the client's table
	// from that one, and Drop follows in any case.
	Copy string
}

// ColumnDefinition is a column of CREATE TABLE. SQL is what follows its name.
type ColumnDefinition struct{ Name, SQL string }

// Complete returns a copy of c whose Create and Insert have their columns. selected has the
// definitions that a server derives from the query.
func (c *CreateSelect) Complete(selected []ColumnDefinition) *CreateSelect {
	indexOf := func(list []ColumnDefinition, name string) int {
		return slices.IndexFunc(list, func(d ColumnDefinition) bool { return strings.EqualFold(d.Name, name) })
	}
	// A server puts the columns that the query lacks first. The others have the query's order and
	// spelling, even if the statement defines them.
	var definitions, names []string
	for _, column := range c.Defined {
		if indexOf(selected, column.Name) < 0 {
			definitions = append(definitions, value.Ident(column.Name)+" "+column.SQL)
		}
	}
	for _, column := range selected {
		if at := indexOf(c.Defined, column.Name); at >= 0 {
			column.SQL = c.Defined[at].SQL
		}
		definitions = append(definitions, value.Ident(column.Name)+" "+column.SQL)
		names = append(names, value.Ident(column.Name))
	}
	complete := *c
	complete.Create = c.Create[:c.ColumnsAt] + strings.Join(definitions, ", ") + c.Create[c.ColumnsAt:]
	if len(c.Defined) > 0 { // otherwise the table has the columns of the query
		complete.Insert = c.Insert[:c.NamesAt] + strings.Join(names, ", ") + c.Insert[c.NamesAt:]
	}
	return &complete
}

// Inputs implements Op.
func (*CreateSelect) Inputs() []Op { return nil }

func (c *CreateSelect) line() string { return "Create the table, then " + c.Insert }

// DropTables is a DROP TABLE whose tables are on different connections, because some are temporary.
// The session runs Permanent, unless it is empty, and then the statements of Temporary.
type DropTables struct {
	Permanent string
	Temporary []string // one statement for each database
}

// Inputs implements Op.
func (*DropTables) Inputs() []Op { return nil }

// Statements returns the statements in the order in which they run.
func (d *DropTables) Statements() []string {
	if d.Permanent == "" {
		return d.Temporary
	}
	return append([]string{d.Permanent}, d.Temporary...)
}

func (d *DropTables) line() string { return "Run " + strings.Join(d.Statements(), ", then ") }
