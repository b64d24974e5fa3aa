package program

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Stored code starts with the ROW_COUNT() and FOUND_ROWS() of its caller's last statement. If a
// server runs the code on a pooled connection, those describe some other statement. This file finds
// the code in which that can show.

// Counts is a set of the numbers that describe the previous statement.
type Counts uint8

// Members of Counts.
const (
	RowCount  Counts = 1 << iota // ROW_COUNT(), and that item of GET DIAGNOSTICS
	FoundRows                    // FOUND_ROWS()

	allCounts = RowCount | FoundRows
)

// InheritedCounts returns the counts of the caller that the body of a routine, trigger or event may
// read, and those that it may leave unchanged when it ends. It needs no catalog. The sets can be
// too large, especially for a body that gateways cannot parse.
func InheritedCounts(body []byte, mode parse.Mode) (read, kept Counts) {
	outline, err := OutlineOf(body, mode)
	if err != nil {
		return readWithoutWrite(parse.Lexemes(body, mode)), allCounts
	}
	flow := countFlow{mode: mode, atLeave: map[Stmt]Counts{}}
	kept = flow.after(outline.Body, allCounts)
	return flow.read, kept
}

// MayChangeRowCount reports whether a body may run anything but declarations, control flow, cursors
// and the assignments of its declared variables. It ignores the code that the body calls.
func MayChangeRowCount(body []byte, mode parse.Mode) bool {
	outline, err := OutlineOf(body, mode)
	return err != nil || outline.runsStatements
}

// OutlineOf parses a body without its parameters and without a catalog. An error is an
// *UnsupportedError.
func OutlineOf(body []byte, mode parse.Mode) (*Program, error) {
	p := &parser{src: body, out: &Program{Mode: mode}}
	return p.parse()
}

// NamedCounts returns the counts that code may read anywhere. It is much cheaper than
// InheritedCounts.
func NamedCounts(code parse.Cursor) (named Counts) {
	for i := range code {
		named |= countAt(code, i)
	}
	return named
}

// countAt returns the count that token i reads, or 0.
func countAt(code parse.Cursor, i int) Counts {
	name := code[i].Name // MariaDB also finds these functions by a quoted name
	isCall := code.At(i+1).Word == "("
	switch {
	case strings.EqualFold(name, "ROW_COUNT") && isCall:
		return RowCount
	case strings.EqualFold(name, "FOUND_ROWS") && isCall:
		return FoundRows
	case code[i].Word == "ROW_COUNT" && code.At(i-1).Word == "=":
		if code[:i].Has("DIAGNOSTICS") { // otherwise it is a column or a variable
			return RowCount
		}
	}
	return 0
}

// readWithoutWrite is like NamedCounts, but omits a RowCount that is read only directly after
// a write, with no control flow between the two.
func readWithoutWrite(code parse.Cursor) (read Counts) {
	followsWrite := false
	start := 0 // of the current statement
	for i, token := range code {
		switch token.Word {
		case ";":
			followsWrite, start = isWrite(code[start:i]), i+1
		case "END", "ELSE", "ELSEIF", "ELSIF", "WHEN", "EXCEPTION", "<<": // another path can arrive here
			followsWrite = false
		}
		if count := countAt(code, i); count != RowCount || !followsWrite {
			read |= count
		}
	}
	return read
}

// isWrite reports whether the tokens between two semicolons end with a write, which may follow the
// start of blocks, branches and loops.
func isWrite(code parse.Cursor) bool {
	for i := range code {
		startsStatement := i == 0 || code[i-1:].Is("BEGIN", "ATOMIC", "THEN", "ELSE", "DO", "LOOP", "REPEAT")
		isFunction := code.At(i+1).Word == "("
		if startsStatement && !isFunction && code[i:].Is("INSERT", "UPDATE", "DELETE", "REPLACE") {
			return true
		}
	}
	return false
}

// countFlow follows the counts that are still the caller's along all paths through a body. The set
// only shrinks along a path, so the first round of a loop covers all later ones.
//
// It assumes that all statements succeed, and does not enter handlers. After a condition,
// ROW_COUNT() describes the statement that has raised it, and FOUND_ROWS() is undefined.
type countFlow struct {
	mode parse.Mode
	read Counts
	// atLeave has the inherited counts at the LEAVE statements of each block or loop.
	atLeave map[Stmt]Counts
}

// after returns the counts that may still be inherited after s, given those before it.
func (f *countFlow) after(s Stmt, inherited Counts) Counts {
	switch x := s.(type) {
	case List:
		for _, next := range x {
			inherited = f.after(next, inherited)
		}
	case *Block:
		for _, d := range x.Declarations {
			f.evaluate(d.Default, inherited)
		}
		inherited = f.after(x.Body, inherited)
		return inherited | f.atLeave[x]
	case *If:
		return f.afterBranches(x, inherited)
	case *Loop:
		return f.afterLoop(x, inherited)
	case *CursorLoop:
		inherited = f.after(x.Open, inherited)
		f.after(x.Body, inherited)
	case *Jump:
		if !x.Iterates {
			f.atLeave[x.Target] |= inherited
		}
		return 0 // the next statement is not reached from here
	case *Return:
		f.evaluate(x.Value, inherited)
		return 0 // a server restores the counts when a function returns
	case *Assign:
		f.evaluate(x.Value, inherited)
	case *Open:
		f.evaluate(x.Cursor.Query, inherited)
		return inherited &^ FoundRows
	case *SelectInto:
		f.evaluate(x.Query, inherited)
		return 0
	case *GetDiagnostics:
		if slices.ContainsFunc(x.Items, func(item DiagnosticsItem) bool { return item.Name == "ROW_COUNT" }) {
			f.read |= inherited & RowCount
		}
	case *Plain:
		f.evaluate(x.SQL, inherited)
		return inherited &^ f.replacedBy(x.SQL)
	}
	return inherited
}

func (f *countFlow) afterBranches(x *If, inherited Counts) (remaining Counts) {
	f.evaluate(x.Operand, inherited)
	for _, branch := range x.Branches {
		f.evaluate(branch.Condition, inherited)
		remaining |= f.after(branch.Body, inherited)
	}
	if x.NeedsMatch { // without a match, the statement fails
		return remaining
	}
	return remaining | f.after(x.Else, inherited)
}

func (f *countFlow) afterLoop(x *Loop, inherited Counts) Counts {
	f.evaluate(x.While, inherited)
	afterRound := f.after(x.Body, inherited)
	f.evaluate(x.Until, afterRound)
	switch {
	case x.While != nil: // it may have no round
		return inherited
	case x.Until != nil:
		return afterRound | f.atLeave[x]
	}
	return f.atLeave[x]
}

// evaluate records the inherited counts that s reads. s may be nil.
func (f *countFlow) evaluate(s *SQL, inherited Counts) {
	if s != nil && inherited != 0 {
		f.read |= inherited & NamedCounts(parse.Lexemes(s.Text, f.mode))
	}
}

// replacedBy returns the counts that a statement is known to replace.
func (f *countFlow) replacedBy(s *SQL) Counts {
	switch x := s.Tree.(type) {
	case parse.Query:
		return allCounts
	case *parse.InsertStmt:
		if x.Query != nil {
			return allCounts
		}
	case *parse.CallStmt:
		if !f.mode.MariaDB { // on MySQL, a procedure that runs no statement changes nothing
			return 0
		}
	case *parse.SetStmt: // it may assign a parameter or a column of NEW, which changes neither
		return 0
	case *parse.ExecuteStmt:
		// Code reads FOUND_ROWS() here only if it has prepared a query. After any other statement,
		// the manuals leave the value undefined.
		return allCounts
	}
	return RowCount
}
