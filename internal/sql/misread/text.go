package misread

// Dynamic SQL can be a SET that changes the settings for the rest of the body. On MariaDB it can
// also be SET STATEMENT, a compound statement or a definition of code, which do so within one text.
// This file recognizes the texts whose first words rule all that out.

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// harmlessStarts has no entry that is the beginning of the words of a harmful statement.
var harmlessStarts = []string{
	"(", "SELECT", "WITH", "SHOW", "EXPLAIN", "DO", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL",
	"DROP", "RENAME", "TRUNCATE", "ANALYZE", "OPTIMIZE", "REPAIR", "CHECK", "FLUSH", "KILL", "GRANT", "REVOKE",
	"ALTER TABLE", "ALTER IGNORE TABLE", "ALTER ONLINE TABLE", "ALTER VIEW", "ALTER SEQUENCE",
	"CREATE TABLE", "CREATE TEMPORARY TABLE", "CREATE VIEW", "CREATE SEQUENCE", "CREATE DATABASE",
	"CREATE INDEX", "CREATE UNIQUE INDEX", "CREATE FULLTEXT INDEX", "CREATE SPATIAL INDEX",
	"CREATE OR REPLACE TABLE", "CREATE OR REPLACE TEMPORARY TABLE", "CREATE OR REPLACE VIEW",
}

// maxStart is the number of characters within which a text must have its first words.
const maxStart = 60

// text is what is known about the value of an expression. See isHarmless and isNoCall.
type text struct{ harmless, noCall bool }

func (w *walker) textIn(s subject) text {
	return text{w.facts[fact{isHarmless, s}], w.facts[fact{isNoCall, s}]}
}

// keepsStart reports whether a variable of type t keeps the first maxStart characters of a value.
func keepsStart(t *catalog.Type) bool {
	return slices.Contains([]string{"text", "mediumtext", "longtext"}, t.Base) ||
		t.Base == "varchar" && t.Length >= maxStart
}

func (w *walker) preparedText(s *program.SQL, x *parse.PrepareStmt) text {
	switch {
	case x.Expr != nil:
		return w.textOf(s, x.Expr)
	case x.Var != "":
		return w.textIn(subject{userVariable: strings.ToLower(x.Var)})
	}
	return w.textOfLiteral(x.Text)
}

// textOf examines an expression of s, which may be nil.
func (w *walker) textOf(s *program.SQL, expr parse.Expr) text {
	switch x := expr.(type) {
	case *parse.Literal:
		if first := parse.Lexemes([]byte(x.Text(s.Text)), w.mode).At(0); first.Kind == parse.LexString {
			return w.textOfLiteral(first.Value)
		}
	case *parse.Variable:
		if !x.System {
			return w.textIn(subject{userVariable: strings.ToLower(x.Name)})
		}
	case *parse.ColumnRef:
		if i := slices.IndexFunc(s.Refs, func(r program.Ref) bool { return r.Span == x.Span }); i >= 0 {
			return w.textIn(subject{local: s.Refs[i].Variable})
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
	switch isBuiltin := x.Schema.Name == "" && isPlainCall(x, s.Text); {
	case isBuiltin && x.Name == "IF" && len(x.Args) == 3:
		a, b := w.textOf(s, x.Args[1]), w.textOf(s, x.Args[2])
		return text{a.harmless && b.harmless, a.noCall && b.noCall}
	case isBuiltin && x.Name == "CONCAT" && len(x.Args) > 0:
		// In the mode ORACLE, which implies this flag, CONCAT skips an argument that is NULL.
		if _, isLiteral := x.Args[0].(*parse.Literal); isLiteral || !w.mode.PipesAsConcat {
			return w.textOf(s, x.Args[0])
		}
	}
	return text{}
}

// textOfLiteral compares bytes and not tokens, because the rest of the text is unknown.
func (w *walker) textOfLiteral(value string) text {
	isSpace := func(r rune) bool { return strings.ContainsRune(" \t\r\n", r) }
	words := strings.Join(strings.FieldsFunc(value[:min(len(value), maxStart)], isSpace), " ")
	startsWith := func(start string) bool {
		return len(words) >= len(start) && strings.EqualFold(words[:len(start)], start)
	}
	mayBeRegenerated := w.mode.NoBackslashEscapes && startsWith("CREATE")
	harmless := slices.ContainsFunc(harmlessStarts, startsWith) && !mayBeRegenerated
	return text{harmless, harmless && !startsWith("CALL")}
}
