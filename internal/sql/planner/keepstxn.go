package planner

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// KeepsTxn returns plan.Plan.KeepsTxn. stmt is nil if the parser does not support the statement.
//
// Stored code has no syntax tree, so this reads its tokens and ignores control flow. It need not
// follow functions and triggers, in which a server refuses to end a transaction.
func KeepsTxn(p *plan.Plan, src []byte, stmt parse.Statement, env plan.Env) bool {
	if p.Class != plan.Other {
		return false
	}
	f := &txnEndFinder{mode: env.Mode, db: env.Catalog.Database(env.Database), seen: map[*catalog.Routine]bool{}}
	if call, ok := props.Body(stmt).(*parse.CallStmt); ok {
		f.db = env.Catalog.Database(cmp.Or(call.Name.Schema.Name, env.Database))
		return !f.inProcedure(call.Name.Name.Name)
	}
	code := parse.Lexemes(src, env.Mode)
	// The plan also serves statements with other strings, so those of dynamic SQL prove nothing.
	return !code.Has("EXECUTE") && !f.inCode(code, env.Mode)
}

// CallsProcedure returns plan.Plan.CallsProcedure.
func CallsProcedure(p *plan.Plan, src []byte, mode parse.Mode) bool {
	return p.Class == plan.Other && parse.Lexemes(src, mode).Has("CALL")
}

// txnEndFinder looks for statements that may end a transaction, in the procedures of one database.
type txnEndFinder struct {
	mode parse.Mode // of the session
	db   *catalog.Database
	seen map[*catalog.Routine]bool
}

// inProcedure reports whether a call of a procedure may end the transaction.
func (f *txnEndFinder) inProcedure(name string) bool {
	procedure := f.db.Procedure(name)
	// In MariaDB's Oracle mode, a call needs no CALL.
	if procedure == nil || procedure.Body == "" || strings.Contains(procedure.SQLMode, "ORACLE") {
		return true
	}
	if f.seen[procedure] {
		return false
	}
	f.seen[procedure] = true
	mode := parse.Mode{MariaDB: f.mode.MariaDB, Version: f.mode.Version}.WithSQLMode(procedure.SQLMode)
	return f.inText(procedure.Body, mode)
}

// inText is inCode for text, whose end is unknown if it has an invalid token.
func (f *txnEndFinder) inText(text string, mode parse.Mode) bool {
	return !parse.Tokenizes([]byte(text), mode) || f.inCode(parse.Lexemes([]byte(text), mode), mode)
}

// inCode reports whether a statement in code may end the transaction.
func (f *txnEndFinder) inCode(code parse.Cursor, mode parse.Mode) bool {
	for i, x := range code {
		rest := code[i:]
		assignsAutocommit := strings.EqualFold(x.Name, "autocommit") && code[i+1:].Is("=", ":=")
		if assignsAutocommit {
			return true
		}
		if !mayBeginStatement(code, i) {
			continue
		}
		var ends bool
		switch x.Word {
		case "CALL":
			ends = f.inCall(rest[1:])
		case "ROLLBACK", "RELEASE":
			ends = !usesOwnSavepoint(code, i)
		case "PREPARE": // PREPARE name FROM text
			ends = rest.At(2).Word == "FROM" && f.inDynamicSQL(rest[3:], mode)
		case "EXECUTE":
			if rest.At(1).Word == "IMMEDIATE" {
				ends = f.inDynamicSQL(rest[2:], mode)
			} else {
				ends = !declares(code, "PREPARE", rest.At(1).Name)
			}
		case "SET": // a column can have the name password
			ends = rest.Starts("SET", "DEFAULT", "ROLE") || rest.Starts("SET", "PASSWORD") && !isInWrite(code, i)
		default:
			ends = commits(rest)
		}
		if ends {
			return true
		}
	}
	return false
}

// inCall is inProcedure for the tokens that follow CALL.
func (f *txnEndFinder) inCall(name parse.Cursor) bool {
	if name.At(1).Word != "." {
		return f.inProcedure(name.At(0).Name)
	}
	// The plan does not depend on the schemas of other databases.
	return f.db == nil || name.At(0).Name != f.db.Name || f.inProcedure(name.At(2).Name)
}

// inDynamicSQL is inCode for the statement that the expression at the start of text evaluates to.
func (f *txnEndFinder) inDynamicSQL(text parse.Cursor, mode parse.Mode) bool {
	isLiteral := text.At(0).Kind == parse.LexString && (len(text) == 1 || text[1:].Is(";", "USING"))
	return !isLiteral || f.inText(text[0].Value, mode)
}

// mayBeginStatement is false if the token before token i shows that it is inside a statement. Many
// verbs are not reserved, so they can be the names of columns and variables.
func mayBeginStatement(code parse.Cursor, i int) bool {
	return i == 0 || !code[i-1:].Is(".", ",", "(", "=", "SELECT", "SET", "WHERE", "AND", "OR", "BY", "AS",
		"FROM", "INTO", "DECLARE", "SHOW")
}

// commits reports whether the statement at the start of code is COMMIT, or commits implicitly.
func commits(code parse.Cursor) bool {
	object := code[1:]
	switch code[0].Word {
	case "COMMIT", "ALTER", "RENAME", "GRANT", "REVOKE", "ANALYZE", "OPTIMIZE", "REPAIR", "FLUSH", "RESET",
		"INSTALL", "UNINSTALL", "XA":
		return true
	case "CREATE", "DROP":
		isTemporary := object.Starts("TEMPORARY", "TABLE") || object.Starts("OR", "REPLACE", "TEMPORARY", "TABLE")
		return !isTemporary && !object.Is("PREPARE")
	case "TRUNCATE":
		return !object.Is("(")
	case "START", "STOP", "CHANGE":
		return object.Is("TRANSACTION", "SLAVE", "REPLICA", "ALL", "MASTER", "REPLICATION", "GROUP_REPLICATION")
	case "LOCK", "UNLOCK", "CHECK":
		return object.Is("TABLE", "TABLES", "VIEW")
	case "CACHE", "LOAD":
		return object.Is("INDEX")
	case "BACKUP":
		return object.Is("STAGE", "LOCK", "UNLOCK")
	case "BEGIN": // in dynamic SQL; elsewhere it begins a block
		return len(object) == 0 || object.Is("WORK", ";")
	}
	return false
}

// isInWrite reports whether token i follows the verb of a write, in the same statement.
func isInWrite(code parse.Cursor, i int) bool {
	for ; i >= 0 && !code[i:].Is(";", "THEN", "DO"); i-- {
		if code[i:].Is("UPDATE", "INSERT", "REPLACE") {
			return true
		}
	}
	return false
}

// usesOwnSavepoint reports whether the ROLLBACK or RELEASE at token i names a savepoint that code
// sets itself.
func usesOwnSavepoint(code parse.Cursor, i int) bool {
	name := i + 1
	for code[name:].Is("WORK", "TO", "SAVEPOINT") {
		name++
	}
	return code[name-1:].Is("TO", "SAVEPOINT") && declares(code, "SAVEPOINT", code.At(name).Name)
}

// declares reports whether code has a statement that begins with verb and name.
func declares(code parse.Cursor, verb, name string) bool {
	for i, x := range code {
		isUse := slices.Contains([]string{"TO", "RELEASE", "DEALLOCATE", "DROP"}, code.At(i-1).Word)
		if x.Word == verb && !isUse && strings.EqualFold(code.At(i+1).Name, name) {
			return true
		}
	}
	return false
}
