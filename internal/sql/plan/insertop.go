package plan

import (
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// InsertValue is one column of one row of an Insert.
type InsertValue struct {
	Text    *Text    // as it was written; nil for the keyword DEFAULT
	Value   ValueRef // set when Known
	Known   bool     // the text is a constant
	Default bool     // the keyword DEFAULT
}

// Insert writes rows, each to its own shard. See docs/design/insert.md.
type Insert struct {
	Table   *vschema.Table
	Copies  []*vschema.Table // see Copies; Table is the first
	Replace bool
	Ignore  bool
	Upsert  *Upsert // nil without ON DUPLICATE KEY UPDATE

	Head      *Text    // text before the table name
	Partition *Text    // may be empty
	Columns   []string // nil if the statement lists none and the catalog lacks the table
	Returning *Text    // with the keyword; may be empty

	Rows [][]InsertValue
	Bulk []parse.Span // replaces Rows in a large statement; see BulkRows
	// Source loads the tables that the values read. If Select is set, its Final is the query of
	// INSERT ... SELECT. Otherwise Final is nil, or the rows with their numbers as first values.
	Source *Gather
	// UnlockedSource replaces Source under READ COMMITTED, where the query of INSERT ... SELECT
	// takes no locks. It has the same Final, and may be nil.
	UnlockedSource *Gather
	Select         bool
	// OmitsColumns is true if a server must get the query without a column list. Only then does
	// MariaDB's strict mode reject a string such as 'one' in the arithmetic of the select list.
	OmitsColumns bool
	// ImpliesColumns is true if the statement lists no columns, so that Columns has the catalog's.
	ImpliesColumns bool
	// Staged is true if one server must evaluate the rows before the shards can store them.
	Staged bool

	Keys    []UniqueKey
	Indexes []*globalindex.Index // all global indexes of Table
	KeyWork KeyWork              // its Children are those of the rows that REPLACE deletes
	// Searches is true if the gateway must find the existing rows that conflict with a new row.
	Searches bool
	// Needed has the positions in the catalog of the columns whose values the gateway needs.
	Needed   []int
	Defaults map[int]ValueRef // of those Needed columns whose default is a constant
	// SharesTriggerVariable is true if the statement and a trigger of the table use the same user
	// variable, and one of them assigns it. The rows must then be evaluated and stored in turn.
	SharesTriggerVariable bool
}

// Resolves reports whether a duplicate key is not an error.
func (i *Insert) Resolves() bool { return i.Replace || i.Ignore || i.Upsert != nil }

// ChecksUniqueness reports whether the gateway looks for duplicates on other shards.
func (i *Insert) ChecksUniqueness() bool { return len(checkedKeys(i.Keys)) > 0 }

// Inputs implements Op.
func (i *Insert) Inputs() []Op {
	// Otherwise the shards evaluate the values, and nothing is gathered.
	if i.Staged && i.Source.Final != nil {
		return []Op{i.Source}
	}
	return nil
}

func (i *Insert) line() string {
	rows := prose.Count(len(i.Rows), "row")
	if i.Select {
		rows = "the rows of a query"
	}
	if i.Bulk != nil {
		rows = fmt.Sprintf("%d batches of rows", len(i.Bulk))
	}
	out := fmt.Sprintf("Insert %s into %s", rows, i.Table)
	if len(i.Copies) > 0 {
		out += " and its copies"
	}
	if i.Table.AutoIncrement != nil {
		out += " with " + i.Table.AutoIncrement.Sequence.String()
	}
	if i.Searches {
		out += "; find conflicting rows"
	}
	return out + describeChecks(i.Keys, i.Indexes) + i.KeyWork.describe()
}

// Upsert is an ON DUPLICATE KEY UPDATE clause.
type Upsert struct {
	Alias         string // of the new row; may be empty
	ColumnAliases []string
	Parts         []UpsertPart // the assignments
	// Sources is the number of columns that were added to the query for the assignments to read.
	Sources int
	// Calls has calls such as UUID() that staging evaluates for each row, so that a replay repeats
	// their values. They count as further sources.
	Calls []*Text
	// Remote is true if the shard of the existing row cannot evaluate the assignments by itself.
	Remote bool
	// Changes is true if the assignments compute a vindex column, a unique key that spans shards,
	// a column of a remote foreign key, or one that a global index watches. Copied lists the
	// positions of such columns that only receive the value of the new row.
	Changes     bool
	Copied      []int
	SetsCounter bool // the AUTO_INCREMENT column may change
	ValuesCalls int  // uses of VALUES()
	// HidesDuplicates is true if a server may count an unchanged duplicate like an inserted row. It
	// does that when NULL replaces NULL in a column that has a default.
	HidesDuplicates bool
	// ReportsRow is the result of keyed.Env.ReportsRow. It is set only for Env.Replayable.
	ReportsRow bool
}

// UpsertPart is a piece of the assignments of an Upsert.
type UpsertPart struct {
	Text     *Text
	Inserted int // Text reads the column of the new row at this position in the catalog; or -1
	Source   int // Text reads this one of the Upsert.Sources and Upsert.Calls; or -1
	// AsNumber is true if the context of Text is numeric, so that an ENUM or SET is not its label.
	AsNumber bool
	// AsText is true if the context is known to read the label of an ENUM or SET.
	AsText bool
	// NeedsColumn is true if the context depends on a format or collation that no constant has.
	NeedsColumn bool
	// IsComputed is true for a fraction that a derived table or view of the query computes. It can
	// have more digits than its type shows.
	IsComputed bool
	// StoredAsTimestamp is true if Text is the whole value of a TIMESTAMP column.
	StoredAsTimestamp bool
	// StoredAsYear is true if MySQL assigns Text to a YEAR column. It converts a column that has a
	// date or time as a number, unlike a constant.
	StoredAsYear bool
	Use          ValueUse
}
