// Package program parses the body of a stored procedure, function or trigger into a syntax tree,
// for the gateway to run when no single shard can.
//
// The tree has only the control flow. Statements and expressions stay SQL text, in which the
// package locates the references to variables. A server has accepted every body before it is parsed
// here, so the parser does not repeat the server's checks. See docs/design/stored-code.md.
package program

import (
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Program is a parsed body. It is immutable.
type Program struct {
	Body Stmt
	Mode parse.Mode
	// Locals has the parameters, followed by the declared variables.
	Locals []*Variable
	// Columns has the NEW and OLD columns that a trigger names.
	Columns []*Variable
	Cursors int
	// HasHandlers is true if any block declares a handler.
	HasHandlers bool
	// UsesCollation is false if the program is known to give the same results under any
	// collation_connection.
	UsesCollation bool
	// ReadsConditions is true if GET DIAGNOSTICS reads more than the row count.
	ReadsConditions bool
	// Anchors has the tables from which variables take their types.
	Anchors []*catalog.Table
	// ReturnsRows is true if a statement can send a result set to the client.
	ReturnsRows bool
	// InheritsLocking is true if the program may read rows that a server locks only if the client's
	// statement is no SELECT. It does not cover the Callees.
	InheritsLocking bool
	// Callees has the procedures and stored functions that the program names.
	Callees []Callee
	// runsStatements is true if the program has a Plain, a SelectInto or a Signal.
	runsStatements bool
}

// Storage says where the value of a variable is kept.
type Storage uint8

// Kinds of storage.
const (
	Local Storage = iota
	NewRow
	OldRow
)

// Variable is a parameter, a declared variable, or a column of a trigger's row.
type Variable struct {
	Name    string
	Type    *catalog.Type
	Storage Storage
	Index   int    // in Program.Locals, or in the columns of the trigger's table
	Table   string // of a column of NEW or OLD
	// IsCounter is true for the variable and the bound of a FOR loop, which cannot be NULL.
	IsCounter bool
}

// Target receives a value. It is a Variable, or else the user variable named User.
type Target struct {
	Variable *Variable
	User     string
}

// Stmt is a statement of a program. Its type is one of the following.
type Stmt interface{ stmt() }

// List is a sequence of statements.
type List []Stmt

// Block is BEGIN ... END.
type Block struct {
	Declarations []Declaration
	Cursors      []*Cursor
	Handlers     []*Handler
	Body         List
}

// Declaration is DECLARE for variables. MySQL evaluates Default for each, and MariaDB once.
type Declaration struct {
	Variables []*Variable
	Default   *SQL // may be nil
}

// Cursor is a declared cursor.
type Cursor struct {
	Index  int // below Program.Cursors
	Query  *SQL
	Params []*Variable
	// Fetches has the variables of each FETCH from the cursor.
	Fetches [][]*Variable
}

// Branch is a condition with its statements.
type Branch struct {
	Condition *SQL
	Body      List
}

// If is an IF statement, or a CASE statement. If Operand is set, each Condition is a value to
// compare it with.
type If struct {
	Operand  *SQL
	Branches []Branch
	Else     List
	// NeedsMatch is true for a CASE without ELSE, which fails if no branch applies.
	NeedsMatch bool
}

// Loop is LOOP, WHILE, REPEAT, or FOR over numbers. At most one of While and Until is set.
type Loop struct {
	While, Until *SQL
	Body         List
	// Step follows each round of FOR, also after ITERATE. It is nil for the others.
	Step *Assign
}

// CursorLoop is FOR over a cursor. Open also assigns the cursor's parameters.
type CursorLoop struct {
	Open  List
	Fetch *Fetch
	Body  List
}

// Jump is LEAVE or ITERATE. Target is a *Block, a *Loop or a *CursorLoop.
type Jump struct {
	Target   Stmt
	Iterates bool
}

// Assign is SET for one variable.
type Assign struct {
	Variable *Variable
	Value    *SQL
}

// Return is RETURN.
type Return struct{ Value *SQL }

// Open is OPEN.
type Open struct{ Cursor *Cursor }

// Close is CLOSE.
type Close struct{ Cursor *Cursor }

// Fetch is FETCH.
type Fetch struct {
	Cursor *Cursor
	Into   []*Variable
}

// SelectInto is SELECT ... INTO with at least one variable of the program. Query lacks the INTO.
type SelectInto struct {
	Query *SQL
	Into  []Target
}

// Signal is SIGNAL or RESIGNAL. State is empty for a RESIGNAL that keeps the condition.
type Signal struct {
	Resignals bool
	State     string
	Items     []SignalItem
}

// SignalItem is one assignment of a Signal. Name is in upper case, such as "MESSAGE_TEXT".
type SignalItem struct {
	Name  string
	Value *SQL
}

// GetDiagnostics is GET DIAGNOSTICS. Number is nil unless it asks about one condition.
type GetDiagnostics struct {
	Stacked bool
	Number  *SQL
	Items   []DiagnosticsItem
}

// DiagnosticsItem is one assignment of a GetDiagnostics. Name is in upper case.
type DiagnosticsItem struct {
	Target Target
	Name   string
}

// Plain is a statement that a client could send, once its variables are replaced.
type Plain struct{ *SQL }

func (List) stmt()            {}
func (*Block) stmt()          {}
func (*If) stmt()             {}
func (*Loop) stmt()           {}
func (*Jump) stmt()           {}
func (*Assign) stmt()         {}
func (*Return) stmt()         {}
func (*Open) stmt()           {}
func (*Close) stmt()          {}
func (*Fetch) stmt()          {}
func (*SelectInto) stmt()     {}
func (*Signal) stmt()         {}
func (*GetDiagnostics) stmt() {}
func (*Plain) stmt()          {}
func (*CursorLoop) stmt()     {}
