package misread

// MariaDB can prepare SET STATEMENT, compound statements and the definitions of stored code. Each
// can change the settings between the parsing and the running of DDL in the same text. This file
// recognizes the texts whose first words rule that out. MySQL prepares none of those statements.

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// harmlessStarts has no entry that is the beginning of the words of a harmful statement.
var harmlessStarts = []string{
	"(", "SELECT", "WITH", "SHOW", "EXPLAIN", "DO", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL", "SET @",
	"DROP", "RENAME", "TRUNCATE", "ANALYZE", "OPTIMIZE", "REPAIR", "CHECK", "FLUSH", "KILL", "GRANT", "REVOKE",
	"ALTER TABLE", "ALTER IGNORE TABLE", "ALTER ONLINE TABLE", "ALTER VIEW", "ALTER SEQUENCE",
	"CREATE TABLE", "CREATE TEMPORARY TABLE", "CREATE VIEW", "CREATE SEQUENCE", "CREATE DATABASE",
	"CREATE INDEX", "CREATE UNIQUE INDEX", "CREATE FULLTEXT INDEX", "CREATE SPATIAL INDEX",
	"CREATE OR REPLACE TABLE", "CREATE OR REPLACE TEMPORARY TABLE", "CREATE OR REPLACE VIEW",
}

// text is what is known about the value of an expression. See isHarmless and isExtensible.
type text struct{ harmless, extensible bool }

func (w *walker) checkText(t text) {
	if w.mode.MariaDB && !t.harmless {
		w.refuse(unknownText)
	}
}

func (w *walker) preparedText(s *program.SQL, x *parse.PrepareStmt) text {
	switch {
	case x.Expr != nil:
		return w.textOf(s, x.Expr)
	case x.Var != "":
		return w.textOfVariable(fact{name: x.Var})
	}
	return textOfLiteral(x.Text)
}

// textOf examines an expression of s, which may be nil.
func (w *walker) textOf(s *program.SQL, expr parse.Expr) text {
	switch x := expr.(type) {
	case *parse.Literal:
		if first := parse.Lexemes([]byte(x.Text(s.Text)), w.mode).At(0); first.Kind == parse.LexString {
			return textOfLiteral(first.Value)
		}
	case *parse.Variable:
		if !x.System {
			return w.textOfVariable(fact{name: x.Name})
		}
	case *parse.ColumnRef:
		if i := slices.IndexFunc(s.Refs, func(r program.Ref) bool { return r.Span == x.Span }); i >= 0 {
			return w.textOfVariable(fact{local: s.Refs[i].Variable})
		}
	case *parse.Paren:
		return w.textOf(s, x.Expr)
	case *parse.Subquery:
		return w.textOfSubquery(s, x)
	case *parse.FuncCall:
		return w.textOfCall(s, x)
	}
	return text{}
}

// textOfSubquery recognizes (SELECT IF(..., 'ALTER TABLE ...', 'DO 0')), which migrations use.
func (w *walker) textOfSubquery(s *program.SQL, x *parse.Subquery) text {
	query, ok := x.Query.(*parse.SelectStmt)
	if !ok || len(query.Items) != 1 {
		return text{}
	}
	return w.textOf(s, query.Items[0].Expr)
}

func (w *walker) textOfCall(s *program.SQL, x *parse.FuncCall) text {
	switch isBuiltin := x.Schema.Name == ""; {
	case isBuiltin && x.Name == "IF" && len(x.Args) == 3:
		a, b := w.textOf(s, x.Args[1]), w.textOf(s, x.Args[2])
		return text{a.harmless && b.harmless, a.extensible && b.extensible}
	case isBuiltin && x.Name == "CONCAT" && len(x.Args) > 0:
		// In the mode ORACLE, which implies this flag, CONCAT skips an argument that is NULL.
		_, isLiteral := x.Args[0].(*parse.Literal)
		holds := w.textOf(s, x.Args[0]).extensible && (isLiteral || !w.mode.PipesAsConcat)
		return text{holds, holds}
	}
	return text{}
}

func (w *walker) textOfVariable(variable fact) text {
	if !isASCII(variable.name) {
		return text{}
	}
	name := strings.ToLower(variable.name)
	return text{w.facts[fact{isHarmless, name, variable.local}], w.facts[fact{isExtensible, name, variable.local}]}
}

// textOfLiteral compares bytes and not tokens, because the mode of the statement is unknown.
func textOfLiteral(value string) text {
	isSpace := func(r rune) bool { return strings.ContainsRune(" \t\r\n", r) }
	words := strings.Join(strings.FieldsFunc(value, isSpace), " ")
	holds := slices.ContainsFunc(harmlessStarts, func(start string) bool {
		return len(words) >= len(start) && strings.EqualFold(words[:len(start)], start)
	})
	return text{holds, holds}
}
