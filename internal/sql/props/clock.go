package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// usesClock reports whether a statement may depend on its start time, also through views, column
// defaults and stored code.
func (e Env) usesClock(s Statement, uses Uses) bool {
	if x, ok := s.Tree.(*parse.DDLStmt); ok {
		// A new column gets its default, which may be NOW(), in the existing rows.
		return x.Verb == "ALTER" && x.Object == "TABLE"
	}
	// The bodies of stored functions are not examined. A wrong yes costs only round trips.
	if uses&CallsStored != 0 || callsClock(s.Tree) {
		return true
	}
	usesDefaults := contains(s.Tree, func(n parse.Node) bool {
		switch n.(type) {
		case *parse.InsertStmt, *parse.LoadDataStmt, *parse.Default:
			return true
		}
		return false
	})
	_, deletes := s.Tree.(*parse.DeleteStmt)
	storesRows := s.Class == Write && !deletes

	for _, name := range s.Tables {
		db, t := e.table(name)
		if t == nil {
			continue
		}
		if t.View != nil {
			if e.viewUsesClock(db, t.View) {
				return true
			}
			continue
		}
		// A versioned table records the time of each change. Any trigger may call NOW().
		if s.Class == Write && (t.Versioned || len(t.Triggers) > 0) {
			return true
		}
		for i := range t.Columns {
			c := &t.Columns[i]
			// Any expression may be, or call, NOW().
			if usesDefaults && c.DefaultIsExpr {
				return true
			}
			if storesRows && storesTime(c) {
				return true
			}
		}
	}
	return false
}

// readsClockAsStep returns what Properties.ReadsClock adds to usesClock: the cases in which no
// other server and no replay needs the time, because only a temporary table can get it.
func (e Env) readsClockAsStep(s Statement) bool {
	if x, ok := s.Tree.(*parse.DDLStmt); ok {
		return x.Object == "TABLE" && x.Query != nil
	}
	// The catalog lacks the defaults of a temporary table, and often the table itself.
	mayBeTemporary := func(name string) bool {
		db, t := e.table(name)
		return t == nil || db.IsTemporary(t.Name)
	}
	return s.Class == Write && slices.ContainsFunc(s.Tables, mayBeTemporary)
}

// maySeeTimePass reports whether a procedure of db may read the clock after its first statement has
// begun, also through views, column defaults and other stored code.
func (e Env) maySeeTimePass(db *catalog.Database, procedure *catalog.Routine) bool {
	if isOneStatement(tokensOf(procedure.Body, procedure.SQLMode, e.Mode)) {
		return false
	}
	readsClock := false
	f := finder{mode: e.Mode, env: e}
	f.onBody = func(_ *catalog.Database, code parse.Cursor, _ string) {
		readsClock = readsClock || namesClock(code)
	}
	f.onTable = func(db *catalog.Database, t *catalog.Table, write bool) {
		if t.View != nil {
			readsClock = readsClock || e.viewUsesClock(db, t.View)
		}
		mayGetTime := func(c catalog.Column) bool { return c.DefaultIsExpr || storesTime(&c) }
		storesClock := t.Versioned || slices.ContainsFunc(t.Columns, mayGetTime)
		readsClock = readsClock || write && storesClock
	}
	f.addRoutine(db, procedure)
	return readsClock || f.effects.Dynamic || len(f.elsewhere) > 0
}

// isOneStatement reports whether a body is a single query or write, apart from simple variables.
func isOneStatement(body parse.Cursor) bool {
	isBlock := body.Accept("BEGIN")
	for isBlock && body.Is("DECLARE") {
		declaration := body.Until(";")
		body.Next()
		if !declaresConstant(declaration) {
			return false
		}
	}
	if !body.Is("SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE") {
		return false
	}
	body.Until(";")
	body.Accept(";")
	if isBlock {
		body.Accept("END")
	}
	return body.Empty()
}

// declaresConstant reports whether a DECLARE has only variables, which begin as NULL or a literal.
func declaresConstant(declaration parse.Cursor) bool {
	if declaration.Has("HANDLER", "CURSOR") {
		return false
	}
	declaration.Until("DEFAULT")
	const defaultAndValue = 2
	return len(declaration) <= defaultAndValue && !namesClock(declaration)
}

// namesClock reports whether stored code has a function or a variable that gives the current time.
func namesClock(code parse.Cursor) bool {
	for i, x := range code {
		isVariable := strings.EqualFold(x.Name, "timestamp") && follows(code, i, "@@")
		// DEFAULT(column) may be NOW().
		isDefault := code[i:].Starts("DEFAULT", "(") && code.At(i+2).Name != ""
		if Function(x.Word).Is(Clock) || isVariable || isDefault {
			return true
		}
	}
	return false
}

// storesTime reports whether a write may store the current time in c without using its default.
func storesTime(c *catalog.Column) bool {
	// Assigning NULL to a TIMESTAMP NOT NULL column can store the current time.
	return c.OnUpdate != "" || c.Base == "timestamp" && !c.Nullable
}

// viewUsesClock assumes that the stored functions and views that a view names read the clock.
func (e Env) viewUsesClock(db *catalog.Database, view *catalog.View) bool {
	for _, x := range parse.Lexemes([]byte(view.Definition), e.Mode) {
		if Function(x.Word).Is(Clock) || db.Function(x.Name) != nil {
			return true
		}
		if inner := db.Table(x.Name); inner != nil && inner.View != nil {
			return true
		}
	}
	return false
}

// callsClock reports whether the statement itself reads the current time.
func callsClock(stmt parse.Statement) bool {
	return contains(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			return Call(x).Is(Clock)
		case *parse.Variable:
			// @@timestamp is the clock itself.
			return x.System && x.Name == "timestamp"
		}
		return false
	})
}
