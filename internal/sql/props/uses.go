package props

import (
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// TaintsConnection reports whether the statement may leave session state on its connection, which
// must then be reset before another session uses it.
func (u Uses) TaintsConnection() bool { return u&(CallsStored|SetsUserVars) != 0 }

// Uses is the set of session features that a statement uses. The session consults it to pin
// connections or substitute values.
type Uses uint32

// Session features.
const (
	UsesLastInsertID     Uses = 1 << iota // LAST_INSERT_ID()
	SetsLastInsertID                      // LAST_INSERT_ID(expr)
	UsesFoundRows                         // FOUND_ROWS()
	UsesRowCount                          // ROW_COUNT()
	CalcsFoundRows                        // SQL_CALC_FOUND_ROWS
	UsesUserVars                          // @a
	SetsUserVars                          // @a := 1, SELECT .. INTO @a, LOAD DATA .. (@a)
	UsesLocks                             // GET_LOCK and related functions
	UsesTempTable                         // CREATE or DROP TEMPORARY TABLE
	UsesSystemVars                        // @@a
	UsesConnectionID                      // CONNECTION_ID()
	UsesDatabase                          // DATABASE(), SCHEMA()
	CreatesTempTable                      // CREATE TEMPORARY TABLE
	UsesNondeterminism                    // RAND(), UUID() and others whose results differ between servers
	CallsStored                           // stored or loadable functions, which may change session state
	UsesTables                            // any table, including system and derived tables
	ReturnsExpression                     // INSERT ... RETURNING of more than plain columns
	UsesServerSequence                    // NEXTVAL(s) and the other functions of a MariaDB sequence
	UsesDatabaseCharset                   // @@character_set_database or @@collation_database, also implicitly
	HidesDatabaseUse                      // DATABASE() in a view or a default; only Env.Derive finds it
	MayUseOracleSequence                  // s.nextval or s.currval, unless s is a table
)

// UsesOf returns the session features that a statement uses.
func UsesOf(stmt parse.Statement, mode parse.Mode) Uses {
	var u Uses
	parse.Walk(stmt, func(n parse.Node) bool {
		if q, ok := n.(parse.Query); ok {
			// SELECT ... INTO @a has no Variable node.
			if into := semantics.ClausesOf(q).Into; into != nil && len(into.Vars) > 0 {
				u |= SetsUserVars
			}
		}
		switch x := n.(type) {
		case *parse.FuncCall:
			u |= usesOfCall(x)
			if IsStored(x, mode) {
				u |= CallsStored
			}
			if UsesSequence(x, mode) {
				u |= UsesServerSequence
			}
		case *parse.ColumnRef:
			if mode.MariaDB && x.Table.Name.Name != "" && namesSequence(x.Name.Name) {
				u |= MayUseOracleSequence
			}
		case *parse.TableRef, *parse.Derived:
			u |= UsesTables
		case *parse.InsertStmt:
			for _, item := range x.Returning {
				if _, isColumn := item.Expr.(*parse.ColumnRef); !isColumn && !item.Star {
					u |= ReturnsExpression
				}
			}
		case *parse.Variable:
			if x.System {
				u |= UsesSystemVars
			} else {
				u |= UsesUserVars
			}
			if x.System && (x.Name == "character_set_database" || x.Name == "collation_database") {
				u |= UsesDatabaseCharset
			}
		case *parse.ShowStmt:
			if x.What == "VARIABLES" && x.Scope != "GLOBAL" {
				u |= UsesDatabaseCharset
			}
		case *parse.Binary:
			if x.Op == ":=" {
				u |= SetsUserVars
			}
		case *parse.SelectStmt:
			for _, o := range x.Options {
				if o.Name == "SQL_CALC_FOUND_ROWS" {
					u |= CalcsFoundRows
				}
			}
		case *parse.DDLStmt:
			if x.Temporary {
				u |= UsesTempTable
			}
			if x.Temporary && x.Verb == "CREATE" {
				u |= CreatesTempTable
			}
		}
		return true
	})
	return u
}

func usesOfCall(f *parse.FuncCall) Uses {
	switch f.Name {
	case "EXTRACTVALUE", "UPDATEXML":
		// The XPath expression can read a variable as $@name, inside a string literal.
		return UsesUserVars
	case "FOUND_ROWS":
		return UsesFoundRows
	case "ROW_COUNT":
		return UsesRowCount
	case "LAST_INSERT_ID":
		if len(f.Args) > 0 {
			return SetsLastInsertID
		}
		return UsesLastInsertID
	}
	// The remaining traits need nothing from the session.
	switch Function(f.Name) {
	case Generator:
		return UsesNondeterminism
	case NamedLock:
		return UsesLocks
	case ConnectionID:
		return UsesConnectionID
	case Database:
		return UsesDatabase
	}
	return 0
}

// TakesRowLocks reports whether a statement contains a query with a locking clause.
func TakesRowLocks(stmt parse.Node) bool {
	return contains(stmt, func(n parse.Node) bool {
		q, ok := n.(parse.Query)
		return ok && semantics.ClausesOf(q).Lock != nil
	})
}
