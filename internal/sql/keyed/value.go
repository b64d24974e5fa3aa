package keyed

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// value rejects an expression, which may be nil, unless Env.IsKnownValue holds for it.
func (s *scope) value(expr parse.Node) {
	parse.Walk(expr, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			if len(x.From) > 0 {
				s.subquery(x)
				return false
			}
		case parse.Query:
			s.reject("a subquery")
		case *parse.Match:
			s.reject("MATCH")
		case *parse.Variable:
			if x.System && !isRestoredSetting(x.Scope, x.Name) {
				s.reject("@@" + x.Name)
			}
		case *parse.FuncCall:
			s.function(x)
		}
		return s.Reason == ""
	})
}

// isRestoredSetting reports whether a system variable has its original value in a replay.
func isRestoredSetting(scope, name string) bool {
	restored := []string{"timestamp", "time_zone", "sql_mode", "foreign_key_checks"}
	return scope != "GLOBAL" && slices.Contains(restored, strings.ToLower(name))
}

func (s *scope) function(call *parse.FuncCall) {
	switch {
	case slices.Contains(s.evaluated, call):
	case props.IsStored(call, s.mode):
		s.storedFunction(call.Schema.Name, call.Name)
	case call.Name == "RAND" && len(call.Args) > 0: // a seed fixes its sequence
	default:
		s.builtin(call.Name, props.Call(call))
	}
}

// builtin accepts or rejects a call of a built-in function. It reports whether it has accepted a
// volatile one.
func (s *scope) builtin(name string, traits props.Trait) (isVolatile bool) {
	const ofSession = props.ClientUser | props.ConnectionID
	inTrigger := s.code != nil && s.code.tracksVolatile
	switch {
	// One may count the rows of an unlocked query, and the other depends on CLIENT_FOUND_ROWS.
	case s.code != nil && (name == "FOUND_ROWS" || name == "ROW_COUNT"):
		s.reject(name + "()")
	case props.IsRepeatable(name, traits):
	case inTrigger && traits.Is(props.Account): // a trigger always runs as its definer
	case inTrigger && traits.Is(props.Generator|props.Sequence|ofSession):
		s.mayVary = true
		s.StoresSession = s.StoresSession || traits.Is(ofSession)
		return true
	case strings.Contains(name, " "):
		s.reject(name + " a sequence")
	default:
		s.reject(name + "()")
	}
	return false
}

// isConstant reports whether an expression is the same for all rows of t.
func (s *scope) isConstant(t *catalog.Table, expr parse.Expr) bool {
	isConstant := true
	parse.Walk(expr, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			isConstant = isConstant && s.code != nil && s.column(t, x) == nil
		case *parse.Collate, *parse.Default: // another collation can match several rows
			isConstant = false
		}
		return isConstant
	})
	return isConstant
}

// column returns the column of t that expr is, or nil.
func (s *scope) column(t *catalog.Table, expr parse.Expr) *catalog.Column {
	ref, ok := unparen(expr).(*parse.ColumnRef)
	if !ok || s.code.isVariable(ref) {
		return nil
	}
	qualifier := ref.Table.Name.Name
	if isOuter := s.queriedAs != "" && qualifier != "" && !strings.EqualFold(qualifier, s.queriedAs); isOuter {
		return nil
	}
	return t.Column(ref.Name.Name)
}

func unparen(expr parse.Expr) parse.Expr {
	if x, ok := expr.(*parse.Paren); ok {
		return unparen(x.Expr)
	}
	return expr
}

// keyValue returns an expression that has the value of expr for a comparison with c, or "" if it
// knows none. The result runs with the gateway's privileges and settings. It is therefore built
// from a short list of tokens, and has all strings in hexadecimal.
func (s *scope) keyValue(c *catalog.Column, expr parse.Expr) string {
	// The text of a TIMESTAMP depends on the session's time zone.
	if c.Base == "timestamp" {
		return ""
	}
	// A server compares a string column with a number numerically, so '5' and '5a' both equal 5.
	if isText := c.Kind == value.KindString || c.Kind == value.KindBytes; isText && !mayBeText(expr) {
		return ""
	}
	return s.render(expr)
}

func textFunctions() []string {
	return []string{"UNHEX", "UUID_TO_BIN", "INET6_ATON", "REPLACE", "LOWER", "UPPER", "CONCAT", "MD5", "SHA1", "SHA2"}
}

func mayBeText(expr parse.Expr) bool {
	switch x := unparen(expr).(type) {
	case *parse.Literal:
		return x.Kind == parse.LitString || x.Kind == parse.LitHex || x.Kind == parse.LitNull
	case *parse.FuncCall:
		return slices.Contains(textFunctions(), x.Name)
	case *parse.Param, *parse.ColumnRef:
		return true
	}
	return false
}

// maxRendered limits the text to which an argument is added. It could otherwise double with each
// nested call.
const maxRendered = 8 << 10

func (s *scope) render(expr parse.Expr) string {
	text := expr.Range().Text(s.src)
	if literal, ok := expr.(*parse.Literal); ok && literal.Kind == parse.LitInt && isDigits(text) {
		return string(text)
	}
	words := append(textFunctions(), "(", ")", ",", "-", "+", "NULL", "TRUE", "FALSE",
		"CAST", "AS", "SIGNED", "UNSIGNED", "DECIMAL", "DATE", "DATETIME", "TIME", "INET_ATON", "YEAR", "MONTH")
	if s.callsStored(expr) {
		return ""
	}
	// A hash depends on the character set, which the literal of a column would not pass on.
	hasHash := parse.Lexemes(text, s.mode).Has("MD5", "SHA1", "SHA2")
	var out strings.Builder
	for tokens := parse.Lexemes(text, s.mode); !tokens.Empty(); {
		// DATE '2030-01-01' compares like its string.
		if tokens.Is("DATE", "TIME", "TIMESTAMP") && tokens.At(1).Kind == parse.LexString {
			tokens.Next()
		}
		// No space may separate CAST from its parenthesis.
		if out.Len() > 0 && !tokens.Is("(") {
			out.WriteByte(' ')
		}
		x := tokens.Next()
		next := tokens.At(0)
		switch {
		case x.Kind == parse.LexNumber:
			out.Write(x.Text(text))
		case x.Kind == parse.LexString && timeWithOffset.MatchString(string(x.Value)): // it needs the time zone
			return ""
		case x.Kind == parse.LexString && s.mayConvert(x.Value):
			return ""
		case x.Kind == parse.LexString:
			fmt.Fprintf(&out, "_%s x'%x'", s.charset, x.Value)
		case isIntroducer(x) && next.Kind == parse.LexString:
			fmt.Fprintf(&out, "%s x'%x'", x.Name, tokens.Next().Value)
		case isIntroducer(x) && next.Kind == parse.LexNumber:
			out.WriteString(x.Name)
		case s.code != nil && isRowName(x.Name) && tokens.Accept("."):
			v := renderColumn(s.readableColumn(tokens.Next().Name), hasHash)
			if v == "" {
				return ""
			}
			out.WriteString(v)
		case s.code != nil && s.code.arguments[strings.ToLower(x.Name)] != "" && !hasHash:
			out.WriteString("(" + s.code.arguments[strings.ToLower(x.Name)] + ")")
			if out.Len() > maxRendered {
				return ""
			}
		case s.code.declares(x.Name): // a variable can be named like one of the words
			return ""
		case slices.Contains(words, x.Word):
			out.WriteString(x.Word)
		case string(x.Text(text)) == "?" && !s.hasRun():
			out.WriteString("?")
		default:
			return ""
		}
	}
	return out.String()
}

// mayConvert reports whether a server may give a string literal other bytes than it has in the
// text. Stored code has the character set of the session that has created it.
func (s *scope) mayConvert(literal string) bool {
	isASCII := !strings.ContainsFunc(literal, func(r rune) bool { return r > unicode.MaxASCII })
	return !isASCII && (s.code != nil || s.env.ConvertsStrings)
}

var timeWithOffset = regexp.MustCompile(`:\d\d(\.\d*)?[+-]\d\d:\d\d\s*$`)

// renderColumn is render for a column of a trigger's row, which may be nil.
func renderColumn(c *catalog.Column, needsUTF8 bool) string {
	switch {
	case c == nil, c.Base == "timestamp": // a check reads it in another time zone
		return ""
	case needsUTF8 && c.Charset != "" && !strings.HasPrefix(c.Charset, "utf8"):
		return ""
	case c.Kind == value.KindDate, c.Kind == value.KindDateTime, c.Kind == value.KindTime:
		return asStored(reference(c), &c.Type) // its literal is a string
	}
	return reference(c)
}

// callsStored reports whether an expression may call a user's function. That can have the name of
// one that another flavor or version has built in.
func (s *scope) callsStored(expr parse.Expr) (found bool) {
	parse.Walk(expr, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok {
			found = found || props.IsStored(call, s.mode) || s.database("").Function(call.Name) != nil
		}
		return !found
	})
	return found
}

func isDigits(text []byte) bool { return len(bytes.Trim(text, "0123456789")) == 0 }

func isIntroducer(x parse.Lexeme) bool {
	charset, ok := strings.CutPrefix(x.Word, "_")
	return ok && strings.Trim(charset, "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789") == ""
}

func isRowName(name string) bool {
	return strings.EqualFold(name, "NEW") || strings.EqualFold(name, "OLD")
}
