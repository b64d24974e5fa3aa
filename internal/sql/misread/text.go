package misread

// No gateway sees the dynamic SQL that a server runs, so none can check its DDL. This file
// recognizes the texts that are wholly in the code, and those whose first words rule out anything
// that a server logs as text or that changes the settings.

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// unloggedStarts has no entry that is the beginning of the words of another kind of statement.
var unloggedStarts = []string{
	"(", "SELECT", "WITH", "SHOW", "EXPLAIN", "DO", "INSERT", "REPLACE", "UPDATE", "DELETE", "CALL", "CHECK", "KILL",
	"DROP TEMPORARY TABLE",
}

// temporaryCopy matches the start of a temporary table that gets all its columns from a query. On
// MariaDB, any other could have an expression that is printed wrongly, and that a later CREATE
// TABLE ... LIKE would log.
var temporaryCopy = regexp.MustCompile(
	"(?i)^CREATE (OR REPLACE )?TEMPORARY TABLE (IF NOT EXISTS )?((\\w+|`\\w+`)\\.)?(\\w+|`\\w+`) (AS )?SELECT ")

// maxStart is the number of characters within which a text must have its first words.
const maxStart = 100

// text is what is known about the value of an expression. See isHarmless.
type text struct{ harmless, extensible, noCall bool }

func (w *walker) textIn(s subject) text {
	return text{w.facts[fact{isHarmless, s}], w.facts[fact{isExtensible, s}], w.facts[fact{isNoCall, s}]}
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
		tokens := parse.Lexemes([]byte(x.Text(s.Text)), w.mode)
		if len(tokens) == 1 && tokens[0].Kind == parse.LexString {
			return w.textOfLiteral(tokens[0].Value)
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
		return text{a.harmless && b.harmless, a.extensible && b.extensible, a.noCall && b.noCall}
	case isBuiltin && x.Name == "CONCAT" && len(x.Args) > 0:
		// In the mode ORACLE, which implies this flag, CONCAT skips an argument that is NULL.
		_, isLiteral := x.Args[0].(*parse.Literal)
		if start := w.textOf(s, x.Args[0]); start.extensible && (isLiteral || !w.mode.PipesAsConcat) {
			return start
		}
	}
	return text{}
}

// textOfLiteral compares bytes and not tokens, because more text may follow.
func (w *walker) textOfLiteral(value string) text {
	isSpace := func(r rune) bool { return strings.ContainsRune(" \t\r\n", r) }
	words := strings.Join(strings.FieldsFunc(value[:min(len(value), maxStart)], isSpace), " ")
	startsWith := func(start string) bool {
		return len(words) >= len(start) && strings.EqualFold(words[:len(start)], start)
	}
	if start := value[:min(len(value), maxStart)]; strings.TrimRightFunc(start, isSpace) != start {
		words += " " // no appended text can extend the last word
	}
	isSafeTemporary := temporaryCopy.MatchString(words) || !w.mode.MariaDB && startsWith("CREATE TEMPORARY TABLE")
	if isSafeTemporary || slices.ContainsFunc(unloggedStarts, startsWith) {
		return text{harmless: true, extensible: true, noCall: !startsWith("CALL")}
	}
	isSafe := w.isSafeDDL(value)
	return text{harmless: isSafe, noCall: isSafe}
}

// isSafeDDL reports whether sql is DDL that a client could send. It must have no comments and only
// plain ASCII, because the text passes through variables that can cut it off or convert it. The
// character set swe7, for example, has neither the backslash nor the backtick.
func (w *walker) isSafeDDL(sql string) bool {
	tree, _ := parse.Parse([]byte(sql), w.mode) // an error leaves no tree
	x, isDDL := tree.(*parse.DDLStmt)
	if !isDDL {
		return false
	}
	tokens := parse.Lexemes([]byte(sql), w.mode)
	hasComment := strings.Contains(sql, "/*") || len(parse.Comments([]byte(sql), w.mode)) > 0
	isPlain := isASCII(sql) && !hasComment && isPlainlySpelled(tokens, []byte(sql))
	hidesCode := definesCode(x) && x.Object != "VIEW"
	if !isPlain || hidesCode {
		return false
	}
	isAccepted := faultOfStatement(x, []byte(sql), Client{w.mode, w.isUTF8}) == fault{}
	return isAccepted && !printsForeignKey(x, tokens, w.mode)
}
