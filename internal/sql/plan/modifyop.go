package plan

import (
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Modify is an UPDATE or DELETE in two phases. Select finds and locks the rows, and computes the
// values that their shards cannot. The shards then change the rows by key.
type Modify struct {
	Select  *Plan // nil if the statement is invalid
	Targets []*ModifyTarget
	// Check is the original statement, which a server prepares to report its errors. If Simple is
	// set, that is needed only when no row matches.
	Check  *Route
	Simple bool
	// Describe is a query without rows that has the columns of RETURNING, for the shard of Check.
	// It is nil unless Select computes a part of them.
	Describe *Text
	// Unchanged is tried first if it is set. It is the original UPDATE of one row, with the further
	// condition that the columns of remote foreign keys already have the values that it assigns.
	Unchanged *Route
	// DeletedKey is the value in DELETE FROM t WHERE id = 7, if that integer column is all that the
	// gateway needs of the row. Select then runs only if a write by that key finds no row.
	DeletedKey *ValueRef
	Shortfall  Shortfall

	Delete, Ignore bool
	Joined         bool // Select can return a row repeatedly, or NULLs in its place
	Unrestricted   bool // sql_safe_updates forbids the statement
	KeylessView    bool // LIMIT applies to a view that hides the keys of its table
	Sequential     bool // the plan is wrong under MariaDB's SIMULTANEOUS_ASSIGNMENT
}

// Shortfall says what a DELETE with LIMIT does if its cascades remove selected rows before their
// turn. A server does not count those toward the limit, and goes on to further rows.
type Shortfall uint8

// The values of Shortfall.
const (
	NoShortfall     Shortfall = iota // there is no LIMIT, or no cascade returns to the table
	SelectAgain                      // Select runs again
	RefuseShortfall                  // the deletions so far could change which rows Select returns
)

// ModifyTarget is a table whose rows a Modify changes.
type ModifyTarget struct {
	Table *vschema.Table
	View  string // if set, the rows change through this view, which enforces its CHECK OPTION
	// Temporary is true if the session's connection has shown that Table is a temporary table.
	Temporary bool
	// At is the first of the target's columns in Select. They are its RowKey, encoded by
	// exact.Select, and then the VindexItem of each column of its primary vindex.
	At        int
	Set       *Text           // the assignments; Bindings.Tables holds the literals of Values
	Returning *Text           // the items of RETURNING, likewise; may be empty
	Values    []SelectedValue // parts of the expressions that Select computes

	Stepwise bool        // rows must change one at a time, in the order of Select
	Tracked  bool        // vindexes, Unique, Indexes and KeyWork need the old and new rows
	Moves    bool        // the sharding key can change
	Counted  bool        // the AUTO_INCREMENT counter must be raised afterwards
	Unique   []UniqueKey // to check on the other shards
	// Indexes has the global indexes in which a changed row can need a new entry.
	Indexes []*globalindex.Index
	KeyWork KeyWork
	// SurveysTogether is true if one survey of KeyWork can delete many selected rows.
	SurveysTogether bool
	// CannotSkip is true for DELETE IGNORE if a BEFORE trigger uses tables. A server keeps what the
	// trigger has done for a row that it skips, but the gateway would have to undo that.
	CannotSkip bool
	// Early is true if the cascade of another target can change the rows. They are written before
	// that, while their keys and shards are still those that Select has returned.
	Early bool
	// Ambiguous is true if a row of NULLs can be either stored or the result of an outer join.
	Ambiguous bool
	// Kept and Assigned are the columns of the RowKey that identify a changed row, by their old and
	// new values. Columns that the server computes are in neither.
	Kept, Assigned []int
}

// SelectedValue locates one value in a row of Modify.Select. Optional positions are 0 if absent.
type SelectedValue struct {
	At      int
	Type    *catalog.Type // if set, the value is encoded by exact.Select
	Precise int           // the value as a number, with the digits that its text omits
	Double  int           // the value with all digits, if it turns out to be a FLOAT or DOUBLE
	Padded  bool          // a quotient that is stored as text, with a multiple of nine decimals
	Bytes   int           // the value's stored bytes, followed by a column with their character set
	Instant int           // the result of exact.LaterInstant for a TIMESTAMP
	Member  int           // the result of exact.Select for an ENUM, if Use.CopiesEnum
	// IsOperand is true if the constant needs the collation or precision of Type.
	IsOperand bool
	// IsDocument is true for a JSON value of MySQL. Bytes then has the result of exact.Select.
	IsDocument bool
	// AsNumber is true if the context is numeric, so that a BIT is not its bytes.
	AsNumber bool
	Use      ValueUse
}

// Role is what an assignment does with a value that a constant replaces.
type Role uint8

// Roles.
const (
	RoleReturned Role = iota // nothing is stored, or the value comes from no table
	RoleStored               // it is the whole value of the column
	RoleChosen               // it may become that value, as in COALESCE
	RoleNumber               // it is read as a number or a condition
	RoleOperand              // it is any other operand
)

// Reader is the way in which an operator or function reads an operand. A parenthesis, COALESCE, IF
// or CASE passes its own reader on to the operands that it may return.
type Reader uint8

// Readers.
const (
	ReadOtherwise    Reader = iota // by, or within, a construct that the planner does not list
	ReadToStore                    // by the assigned column
	ReadForNull                    // by IS NULL
	ReadAsCondition                // for its truth
	ReadAsNumber                   // by arithmetic
	ReadToNegate                   // by a minus sign
	ReadAsBits                     // by a bit operator
	ReadAsCount                    // as a length, a position or the amount of an INTERVAL
	ReadToCompare                  // by a comparison or NULLIF
	ReadToRank                     // by GREATEST or LEAST
	ReadBesideNumber               // instead of those two, if an operand is a number
	ReadBesideDate                 // or else, if an operand is a date
	ReadBesideTime                 // or else, if an operand is a TIME
	ReadAsString                   // by a string function
	ReadToCollate                  // by COLLATE
	ReadAsDate                     // by a date function
	ReadAsDocument                 // as the JSON document or path of a function
	ReadAsElement                  // as a key or value that is put into a JSON document
	ReadToConvert                  // by CAST or CONVERT
	ReadAsArgument                 // by a stored function
)

// ValueUse is the context of a value that a constant replaces. From it and from the value's type,
// the executor decides whether the constant is known to have the same effect.
type ValueUse struct {
	Role   Role
	Reader Reader
	Target *catalog.Type // of the assigned column; nil if there is none or it is unknown
	Column *catalog.Type // of the value, if it is a plain column
	// IsMySQLColumn is true if the value is that of a plain column on MySQL.
	IsMySQLColumn bool
	// IsMySQLCopy is true if MySQL assigns one column to another, which follows special rules.
	IsMySQLCopy bool
	// IsPlain is true if the value is that of a column or a literal, and no function computes it.
	IsPlain bool
	// ShowsFraction is true if the value is known to be stored in a string with the decimals that
	// Select returns.
	ShowsFraction bool
	// MayBeParsed is true within a function that may take the format of its result from a constant
	// string. FROM_UNIXTIME('1') has no decimals, but that of a column has six.
	MayBeParsed bool
}

// CopiesEnum reports whether an assignment copies one ENUM column to another. A server then keeps
// the error value, and raises no condition for it. Its empty text would be rejected in a strict
// mode, or become the member with that text.
func (u ValueUse) CopiesEnum() bool {
	isEnum := func(t *catalog.Type) bool { return t != nil && t.Kind == value.KindEnum }
	return u.Role == RoleStored && isEnum(u.Column) && isEnum(u.Target)
}

// Inputs implements Op.
func (m *Modify) Inputs() (out []Op) {
	if m.Select != nil {
		out = append(out, m.Select.Root)
	}
	for _, t := range m.Targets {
		out = append(out, t)
	}
	return out
}

func (m *Modify) line() string {
	if m.Select == nil {
		return "Prepare on " + m.Check.Database + ": " + m.Check.Text.String()
	}
	if m.Unchanged != nil {
		return "Update the row if its foreign keys keep their values; otherwise lock it, then change it by key"
	}
	if m.DeletedKey != nil {
		return "Delete the row by its key; if that finds none, lock it, then change it by key"
	}
	return "Lock rows, then change them by key"
}

// Inputs implements Op.
func (*ModifyTarget) Inputs() []Op { return nil }

func (t *ModifyTarget) line() string {
	out := "Delete from " + t.Table.String()
	if !t.Set.Empty() {
		out = "Update " + t.Table.String() + " SET " + t.Set.String()
	}
	if !t.Returning.Empty() {
		out += " RETURNING " + t.Returning.String()
	}
	for _, note := range []struct {
		applies bool
		text    string
	}{
		{t.Stepwise && !t.SurveysTogether, "row by row"},
		{t.KeyWork.Survey != nil, "level by level"},
		{Copies(t.Table) != nil, "on every copy"},
		{t.Moves, "move rows between shards"},
		{t.Tracked && len(t.Table.Owned()) > 0, "maintain lookup vindexes"},
	} {
		if note.applies {
			out += "; " + note.text
		}
	}
	return out + describeChecks(t.Unique, t.Indexes) + t.KeyWork.describe()
}
