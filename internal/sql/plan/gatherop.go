package plan

import (
	"strconv"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Gather copies rows into temporary tables on one server, which then runs Final. Texts refer to the
// tables through Bindings.Tables, and each text opens a table at most once.
type Gather struct {
	Database string         // the server belongs to any shard of this database
	Pinned   []byte         // if set, only to the one that has this keyspace ID
	Tables   []*GatherTable // in loading order
	Final    *Text          // returns no rows if it is DO or has INTO
	// Session is true if Final needs the session's own connection, because it uses the session's
	// temporary tables, user variables or named locks, or calls a stored function.
	Session   bool
	CalcFound bool     // Final has SQL_CALC_FOUND_ROWS
	HasOffset bool     // Final may skip rows with OFFSET
	Origins   []Origin // one per result column; nil if the columns are not known
	// KnownOrigins is set instead of Origins if a star covers a temporary table. It has the other
	// result columns, by their names in lower case.
	KnownOrigins map[string]Origin
	// Preferred, unless it is nil, returns the same rows but has a table with Sent. This Gather
	// then runs only if sending proves impossible or useless.
	Preferred *Gather
	// Reorders is true if the executor may load Tables in any order, with those key filters whose
	// sources it has loaded. See docs/design/join-order.md.
	Reorders bool
	// Inline, unless it is nil, replaces the temporary tables if all have few rows.
	Inline *Inline
}

// Inline finishes a Gather with one query that contains the rows of its inputs. All key filters of
// that Gather have Copied set.
type Inline struct {
	// Tables has a derived table for each of Gather.Tables. Bindings.Sent[0] supplies its rows.
	Tables  []*Text
	Final   *Text  // gets the derived tables as Bindings.Tables
	Offset  *Text  // the number of rows that Final skips; nil without OFFSET
	NotNull []bool // for each result column; the server takes all their columns for nullable
}

// Origin holds the names that a single server reports for a result column that comes straight from
// a table or view. It is zero for other columns.
type Origin struct{ Database, Table, OrgTable, OrgName string }

// GatherTable is a temporary table of a Gather.
type GatherTable struct {
	Number  int    // position in Gather.Tables
	Label   string // aliases of the tables that it replaces, for messages
	Input   *Route // returns one value per column, as written by transferText
	Columns []GatherColumn
	Like    string // replaces Columns: a query without rows, for CREATE TEMPORARY TABLE ... AS
	Clone   string // if set, the table of Gather.Database whose definition is copied
	// Indexes have no names, except for PRIMARY. That key makes the server scan the rows in the
	// order of the original table. ONLY_FULL_GROUP_BY needs the unique keys.
	Indexes    []catalog.Index
	KeyFilters []KeyFilter // optional ways to fetch fewer rows, the most promising first
	// Recursion, unless it is 0, is the same for the adjacent tables of one recursive WITH query.
	// Each has one key filter, whose keys depend on the rows of these tables themselves. The
	// executor fetches the rows for new keys until there are none.
	Recursion int
	// AlwaysIndexed asks for Indexes even if there are few rows, because a large table is joined.
	AlwaysIndexed bool

	// Sent has the tables whose rows become Bindings.Sent for Input.
	Sent []*SentTable
	// Probe, unless it is nil, counts rows on each shard. Sending is useless if their sum is below
	// MinRows.
	Probe   *Route
	MinRows int64

	// The remaining fields are set only with Gather.Reorders.

	Capped       bool        // another order may be better if Input turns out large
	SpareFilters []KeyFilter // those that the planned order does not use
	Count        *Sample     // counts the rows of Input on each shard, before any grouping
}

// Sample is a query that helps the executor to fetch fewer rows, and that it may leave out. It
// takes Bindings.Filter and Bindings.Limit.
type Sample struct {
	*Route
	ScannedRows int64 // estimate of the rows that it reads without a key filter, however low the limit
}

// Counted returns a sample on which each shard counts the rows of s. limit is a LIMIT clause that
// overrides sql_select_limit, or empty.
func (s *Sample) Counted(limit string) *Sample {
	route := *s.Route
	route.Text = Wrap("SELECT COUNT(*) FROM (", s.Text, ") AS counted"+limit)
	return &Sample{Route: &route, ScannedRows: s.ScannedRows}
}

// SentTable is a table whose rows the shards of another get as a part of their query.
type SentTable struct {
	Label   string         // its alias, for EXPLAIN
	Input   *Route         // returns one value for each of Types, as written by transferText
	Types   []catalog.Type // accepted by exact.InlineType
	MaxRows int64          // with more rows, the result of Input may be incomplete
}

// Inputs implements Op.
func (t *SentTable) Inputs() []Op { return []Op{t.Input} }

func (t *SentTable) line() string { return "Send " + t.Label + " to the shards" }

// GatherColumn is a column of a GatherTable.
type GatherColumn struct {
	Name      string
	Type      catalog.Type
	Nullable  bool
	Default   string // SQL after the keyword DEFAULT; may be empty
	Invisible bool
	Origin    Origin // OrgTable and OrgName on the shards of Input; zero for an expression
}

// KeyFilter restricts a route to the rows that can match values that were fetched earlier. The
// executor passes the condition "Column Operator (values)" in Bindings.Filter. It may apply any
// subset of a table's key filters, joined by AND, and may split the values of one of them into
// batches. If there are no values, no row matches.
type KeyFilter struct {
	// Values is a query over earlier temporary tables. It returns one column of distinct values
	// without NULL, as written by transferText. Further conditions on the value, which is called v,
	// and a LIMIT clause can be appended.
	Values   *Text
	Source   string         // what Values returns, for EXPLAIN
	Copied   string         // if set, Values returns the values of this column of table After[0]
	After    []int          // the tables that Values reads
	Type     catalog.Type   // of the values: an integer, DECIMAL, DATE, DATETIME or string type
	Column   string         // qualified and quoted for the route's query
	Operator string         // "IN"; or ">=" or "<=", for which there is at most one value
	Indexed  bool           // an index starts with Column; otherwise each batch scans the table
	Rows     int64          // estimated size of Column's table; 0 if unknown
	Vindex   vindex.Vindex  // maps a value to its shard, unless one has routed Dest; may be nil
	Lookup   *vschema.Table // the table behind a lookup vindex
	Search   *IndexSearch   // replaces Vindex; may be nil

	// Matches is the filter as a condition on the temporary table that it belongs to, or nil.
	// Text.WithFilter can add it to the Values of a filter that is Copied from that table.
	Matches *Text
	// Any, unless it is empty, replaces all fields above except After and Indexed. A row passes if
	// it passes one of these filters or satisfies Otherwise, which may be nil.
	Any       []KeyFilter
	Otherwise *Text
	// Sample can replace Values in a member of Any. Its rows may repeat or be NULL.
	Sample *Sample
}

// Join is an equijoin on integer columns in the gateway. It reads Left, fetches the matching rows
// of Right in batches and pairs them through a hash table. It preserves the order of Left.
type Join struct {
	Left                Op
	Right               *Route
	LeftKeys, RightKeys []int     // never ZEROFILL, so equal values have equal text; NULL matches nothing
	KeyFilter           KeyFilter // for the first key; Values and After are unset
	Outer               bool      // LEFT JOIN
	On                  string    // the condition, for EXPLAIN
	Columns             []JoinColumn
	// Fallback returns the same rows. It runs instead if the inputs do not fit in memory. It is nil
	// for a Join below a Spill.
	Fallback *Gather
}

// JoinColumn is a result column of a Join.
type JoinColumn struct {
	Right bool
	Index int
	Name  string
}

// Inputs implements Op.
func (g *Gather) Inputs() []Op {
	out := make([]Op, len(g.Tables))
	for i, t := range g.Tables {
		out[i] = t
	}
	return out
}

// Inputs implements Op.
func (t *GatherTable) Inputs() (out []Op) {
	if t.Probe != nil {
		out = append(out, t.Probe)
	}
	for _, sent := range t.Sent {
		out = append(out, sent)
	}
	return append(out, t.Input)
}

// Inputs implements Op.
func (j *Join) Inputs() []Op { return []Op{j.Left, j.Right} }

// tableLabel names the n-th temporary table of a Gather in EXPLAIN.
func tableLabel(n int) string { return "$" + strconv.Itoa(n+1) }
