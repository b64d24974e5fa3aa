package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// A server takes a pooled connection for the client. This file finds the views, defaults and stored
// code in which that would change a value. See docs/design/connection-state.md.

// GatewayOnly describes a construct that a server would run with another result than the client
// expects. The zero value means that there is none.
type GatewayOnly struct {
	// Construct names no object, because the user may have no right to know of it.
	Construct string
	Fix       string
}

// describesClient has the traits of the functions that describe the client's connection or account.
const describesClient = ClientUser | Account | ConnectionID

// ClientFunction returns the name of a function in the body of stored code that may describe the
// client's connection or account, or the rows that it has changed, such as "USER".
// It returns "" if there is none.
func ClientFunction(body []byte, mode parse.Mode) string {
	code := parse.Lexemes(body, mode)
	if name := firstCall(code, describesClient); name != "" {
		return name
	}
	if (source{body, mode}).mayInherit(code, program.RowCount) {
		return "ROW_COUNT"
	}
	return ""
}

// mayInherit reports whether the body, which has the given tokens, may read a count of its caller.
func (s source) mayInherit(code parse.Cursor, count program.Counts) bool {
	if program.NamedCounts(code)&count == 0 { // most code need not be parsed
		return false
	}
	read, _ := program.InheritedCounts(s.text, s.mode)
	return read&count != 0
}

// firstCall returns the first function without arguments that has one of the traits, or "".
func firstCall(code parse.Cursor, mask Trait) string {
	for i, token := range code {
		// CURRENT_USER is a reserved word, and needs no parentheses.
		isCall := code.At(i+1).Word == "(" && code.At(i+2).Word == ")" || token.Word == "CURRENT_USER"
		isQualified := code.At(i-1).Word == "."
		// A server also finds some of these functions by a quoted name.
		if name := strings.ToUpper(token.Name); isCall && !isQualified && Function(name).Is(mask) {
			return name
		}
	}
	return ""
}

// NeedsGateway reports whether a call of a stored function reaches a GatewayOnly construct.
func (e Env) NeedsGateway(db *catalog.Database, function *catalog.Routine) bool {
	f := finder{mode: e.Mode, env: e}
	f.addRoutine(db, function)
	f.result()
	return f.gatewayOnly != GatewayOnly{}
}

func (f *finder) needGateway(construct, fix string) {
	if f.gatewayOnly == (GatewayOnly{}) {
		f.gatewayOnly = GatewayOnly{construct, fix}
	}
}

// checkCode examines a routine, a trigger or a compound statement that assigns the settings.
func (f *finder) checkCode(body source, code parse.Cursor, settings []string) {
	if body.mayInherit(code, program.FoundRows) {
		f.effects.NeedsFoundRows = true
	}
	f.hasHandlers = f.hasHandlers || code.Has("HANDLER")
	f.mayUseAnyDatabase = f.mayUseAnyDatabase || mayUseAnyDatabase(code)
	f.readsFoundRows = f.readsFoundRows || program.NamedCounts(code)&program.FoundRows != 0
	if name := ClientFunction(body.text, body.mode); name != "" {
		f.needGateway(name+"() in stored code that a server runs", "create that code again through a gateway")
	}
	// The gateway cannot read these back, because they change by themselves. A literal does not
	// count, because it can be the second half of an UPDATE.
	for _, name := range []string{"timestamp", "insert_id"} {
		if slices.Contains(settings, name) && !f.scansLiterals {
			f.needGateway("SET "+name+" in stored code that a server runs", "remove that assignment")
		}
	}
}

// HasHandlers reports whether any routine of db, or any trigger that a server fires there, may
// declare a handler. mode gives the flavor and version.
func HasHandlers(db *catalog.Database, mode parse.Mode) bool {
	mayDeclare := func(body, sqlMode string) bool {
		isHidden := body == ""
		return isHidden || tokensOf(body, sqlMode, mode).Has("HANDLER")
	}
	for _, r := range db.Routines() {
		if mayDeclare(r.Body, r.SQLMode) {
			return true
		}
	}
	for _, t := range db.Tables() {
		for _, trigger := range t.Triggers {
			if mayDeclare(trigger.Body, trigger.SQLMode) {
				return true
			}
		}
	}
	return false
}

// mayShowFoundRows returns Effects.MayShowFoundRows, once all code has been examined.
func (f *finder) mayShowFoundRows() bool {
	// If the code has SQL_CALC_FOUND_ROWS, the session takes the count from the connection after
	// a call.
	isTaken := f.called != nil && f.effects.CalcsFoundRows
	followsFailedQuery := f.hasHandlers && (f.readsFoundRows || isTaken)
	if f.effects.NeedsFoundRows || followsFailedQuery {
		return true
	}
	if !isTaken {
		return false
	}
	_, kept := program.InheritedCounts(f.called.text, f.called.mode)
	return kept&program.FoundRows != 0
}

// checkView examines the query of a view of db.
func (f *finder) checkView(db *catalog.Database, query parse.Cursor) {
	const fix = "let the view call a stored function that returns the value"
	if name := f.misledCall(db, query); name != "" {
		f.needGateway(name+"() in a view", fix)
	}
	counts := program.NamedCounts(query)
	f.effects.NeedsFoundRows = f.effects.NeedsFoundRows || counts&program.FoundRows != 0
	if counts&program.RowCount != 0 {
		f.needGateway("ROW_COUNT() in a view", fix)
	}
}

// checkDefault examines the default of a column of t in db, which a write may use.
func (f *finder) checkDefault(db *catalog.Database, t *catalog.Table, c *catalog.Column) {
	expression := tokensOf(c.Default, "", f.mode)
	if name := f.misledValue(db, expression); name != "" {
		f.needGateway(name+" as the default of a column",
			"give the column a value, or replace the default with a BEFORE INSERT trigger")
	}
	f.checkSequenceDefault(db, t, expression)
}

// checkGenerated examines the expression of a generated column in db, which any statement may read.
func (f *finder) checkGenerated(db *catalog.Database, c *catalog.Column) {
	if name := f.misledValue(db, tokensOf(c.Generated, "", f.mode)); name != "" {
		f.needGateway(name+" in a generated column", "drop that column")
	}
}

// checkDefinition examines DDL whose defaults the catalog cannot guard. A new column fills the
// existing rows at once, and the catalog has no temporary tables.
func (f *finder) checkDefinition(x *parse.DDLStmt, s Statement) {
	f.checkSequencesInDDL(x, s)
	if x.Object != "TABLE" || x.Verb != "ALTER" && !x.Temporary {
		return
	}
	definition := x.Span
	if x.Query != nil {
		definition.End = x.Query.Range().Start
	}
	if name := clientValue(parse.Lexemes(definition.Text(s.Src), f.mode)); name != "" {
		f.needGateway(name+" in a changed or temporary table", "set the column in a BEFORE INSERT trigger")
	}
}

// misledValue is like misledCall for the definition of a column.
func (f *finder) misledValue(db *catalog.Database, code parse.Cursor) string {
	if name := f.misledCall(db, code); name != "" {
		return name + "()"
	}
	return clientValue(code)
}

// clientValue names the first part of a column's definition that depends on the client's
// connection, or returns "".
func clientValue(code parse.Cursor) string {
	if name := firstCall(code, describesClient); name != "" {
		return name + "()"
	}
	// MariaDB may keep the variable of the connection that has opened the table.
	if slices.ContainsFunc(code, func(token parse.Lexeme) bool { return token.Variable != "" }) {
		return "a user variable"
	}
	return ""
}

// misledCall returns the first function in a view or default of db for which a server would have
// another value than the session, or "".
func (f *finder) misledCall(db *catalog.Database, code parse.Cursor) string {
	mask := describesClient
	// A server connection selects the database of the statement's tables. Stored code selects its
	// own, as on one server.
	if f.depth == 0 && f.env.Database != db.Name {
		mask |= Database
	}
	return firstCall(code, mask)
}

// checkUsedDefaults examines the defaults that the client's own statement uses.
func (f *finder) checkUsedDefaults(s Statement) {
	for _, name := range s.Tables {
		db, t := f.env.table(name)
		for i := 0; t != nil && i < len(t.Columns); i++ {
			if c := &t.Columns[i]; c.DefaultIsExpr && mayUseDefault(s.Tree, t, c) {
				f.checkDefault(db, t, c)
			}
		}
	}
}

// mayUseDefault reports whether a statement may evaluate the default of c, a column of t.
func mayUseDefault(stmt parse.Statement, t *catalog.Table, c *catalog.Column) bool {
	isColumn := func(name parse.Ident) bool { return strings.EqualFold(name.Name, c.Name) }
	assigns := func(a parse.Assignment) bool { return isColumn(a.Column.Name) }
	assignsDefault := func(a parse.Assignment) bool { return assigns(a) && isDefault(a.Value) }
	namesDefault := contains(stmt, func(n parse.Node) bool {
		x, ok := n.(*parse.Default)
		return ok && isColumn(x.Column)
	})
	if namesDefault {
		return true
	}
	switch x := Body(stmt).(type) {
	case *parse.ExplainStmt:
		return x.Analyze && mayUseDefault(x.Stmt, t, c)
	case *parse.UpdateStmt:
		return slices.ContainsFunc(x.Set, assignsDefault)
	case *parse.LoadDataStmt:
		isLoaded := slices.ContainsFunc(x.Columns, func(field parse.LoadColumn) bool { return isColumn(field.Column) })
		isImplied := len(x.Columns) == 0 && !c.Invisible
		isGiven := isLoaded || isImplied || slices.ContainsFunc(x.Set, assigns)
		return !isGiven || slices.ContainsFunc(x.Set, assignsDefault)
	case *parse.InsertStmt:
		switch {
		case !strings.EqualFold(x.Table.Name.Name, t.Name):
			return false
		case slices.ContainsFunc(slices.Concat(x.Set, x.OnDuplicate), assignsDefault):
			return true
		case x.Set != nil:
			return !slices.ContainsFunc(x.Set, assigns)
		}
		at := slices.IndexFunc(x.Columns, isColumn)
		if len(x.Columns) == 0 {
			visible := slices.DeleteFunc(slices.Clone(t.Columns), func(c catalog.Column) bool { return c.Invisible })
			at = slices.IndexFunc(visible, func(other catalog.Column) bool { return other.Name == c.Name })
		}
		lacksValue := func(row parse.Row) bool { return at >= len(row.Values) || isDefault(row.Values[at]) }
		return at < 0 || slices.ContainsFunc(x.Rows, lacksValue)
	}
	return false
}

// isDefault reports whether a value may stand for the default of its column.
func isDefault(e parse.Expr) bool {
	switch e.(type) {
	case *parse.Default, *parse.RawExpr: // MariaDB's IGNORE is the latter
		return true
	}
	return false
}
