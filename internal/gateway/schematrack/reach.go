package schematrack

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Reach decides which views and routines of one database may run while a restore holds unknown
// code; see docs/design/trash.md. It is not safe for concurrent use, and must not be used again
// after it has returned false.
type Reach struct {
	// Database may be nil, in which case nothing is known.
	Database *catalog.Database
	// visited has a *catalog.View or a *catalog.Routine for each body that has been examined.
	visited []any
}

func (r *Reach) isFirstVisit(code any) bool {
	if slices.Contains(r.visited, code) {
		return false
	}
	r.visited = append(r.visited, code)
	return true
}

func (r *Reach) serverName() string { return cmp.Or(r.Database.DBName, r.Database.Name) }

// KnowsTable reports whether a name is no view, or a view whose reach is known. That of a trigger
// always is, because a server runs it as its definer and allows it neither dynamic SQL nor DDL.
func (r *Reach) KnowsTable(name string) bool {
	t := r.Database.Table(name)
	if t == nil || t.View == nil || !r.isFirstVisit(t.View) {
		return r.Database != nil
	}
	return t.Drift == nil && r.knowsUses(usesOfView(r.serverName(), t.View.Definition), t.View.Invoker)
}

// KnowsRoutine reports whether the reach of a routine is known. It is false for nil.
func (r *Reach) KnowsRoutine(routine *catalog.Routine) bool {
	if routine == nil || routine.Body == "" || routine.Drift != nil {
		return false
	}
	if !r.isFirstVisit(routine) {
		return true
	}
	// In MariaDB's Oracle mode, any qualified name may be the call of a procedure.
	mustStayInside := routine.Invoker || strings.Contains(routine.SQLMode, "ORACLE")
	tokens := tokensOfBody(routine.Body, routine.SQLMode)
	for i, token := range tokens {
		// A function can run in a view, in SET or in DDL, which no stop of writes looks at.
		if routine.Kind == catalog.Function && beginsWrite(token.Word, tokens.At(i+1).Word) {
			return false
		}
		// A procedure of another database may run dynamic SQL.
		mustStayInside = mustStayInside || token.Word == "CALL" && tokens.At(i+2).Word == "."
	}
	return r.knowsUses(UsesOfCode(r.serverName(), tokens), mustStayInside)
}

// beginsWrite reports whether two consecutive words may begin a statement that changes rows.
func beginsWrite(word, next string) bool {
	switch word {
	case "INSERT", "REPLACE":
		return next != "(" // those are string functions
	case "UPDATE", "DELETE", "CALL":
		return true
	}
	return false
}

// knowsUses follows the names in a body. Unless mustStayInside is set, it leaves those of other
// databases to package unstopped, which finds them on the servers.
func (r *Reach) knowsUses(u Uses, mustStayInside bool) bool {
	isUnknownRoutine := func(routine *catalog.Routine) bool { return routine != nil && !r.KnowsRoutine(routine) }
	isUnknown := func(n Name) bool {
		if n.Database != r.serverName() {
			return mustStayInside
		}
		return !r.KnowsTable(n.Name) || isUnknownRoutine(r.Database.Function(n.Name)) ||
			isUnknownRoutine(r.Database.Procedure(n.Name))
	}
	isStatic := u.DynamicIn == "" && u.DDLIn == ""
	return isStatic && !slices.ContainsFunc(slices.Concat(u.Tables, u.Routines), isUnknown)
}

func tokensOfBody(body, sqlMode string) parse.Cursor {
	// These two modes decide where a string ends, and whether it is one.
	modes := strings.Split(sqlMode, ",")
	return parse.Lexemes([]byte(body), parse.Mode{
		ANSIQuotes:         slices.Contains(modes, "ANSI_QUOTES"),
		NoBackslashEscapes: slices.Contains(modes, "NO_BACKSLASH_ESCAPES"),
	})
}
