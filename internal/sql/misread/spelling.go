package misread

// This file examines each statement of a body on its own, and only by its tokens. It does not rely
// on the analysis of the control flow, so a mistake there is not enough to hide code from a
// primary.

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// faultOfSpelling examines the code in a span of sql. It returns the zero fault if each statement
// that servers log has the same tokens under all settings, and no server substitutes a value in it.
func faultOfSpelling(sql []byte, span parse.Span, client Client) fault {
	tokens := parse.Lexemes(sql, client.Mode)
	var definitions []definition
	for _, part := range splitAtSemicolons(tokens.Within(span)) {
		if setsDefaultRole(part) {
			return defaultRole
		}
		logged := fromVerb(part, loggedVerbs...)
		if !logged.Empty() && !isTemporary(logged) && !isPlainlySpelled(logged, sql) {
			return unplainDDL
		}
		if defining := fromVerb(part, "CREATE", "ALTER"); !defining.Empty() {
			definitions = append(definitions, parseDefinition(defining, sql, client.Mode))
		}
	}
	// Every variable and parameter is declared somewhere outside the definitions.
	declared := slices.DeleteFunc(slices.Clone(tokens), func(x parse.Lexeme) bool {
		return x.Name == "" || slices.ContainsFunc(definitions, func(d definition) bool {
			return d.tree != nil && contains(d.span, x)
		})
	})
	var found fault
	for _, d := range definitions {
		found = cmp.Or(found, d.fault(sql, declared, client))
	}
	return found
}

// splitAtSemicolons returns the parts of code, each of which ends with at most one plain statement.
func splitAtSemicolons(code parse.Cursor) (parts []parse.Cursor) {
	for !code.Empty() {
		end := slices.IndexFunc(code, func(x parse.Lexeme) bool { return x.Word == ";" })
		if end < 0 {
			end = len(code)
		}
		parts = append(parts, code.Take(end))
		code.Next()
	}
	return parts
}

// fromVerb returns the rest of part from the first of the verbs that may start a statement, or nil.
func fromVerb(part parse.Cursor, verbs ...string) parse.Cursor {
	for i := range part {
		isOperand := part.At(i-1).Word == "." || part.At(i-1).Word == "SHOW" && part[i].Word == "CREATE"
		if part[i:].Is(verbs...) && !isOperand && !part[i:].Starts("TRUNCATE", "(") {
			return part[i:]
		}
	}
	return nil
}

// isTemporary is true for DDL that row-based logging leaves out.
func isTemporary(statement parse.Cursor) bool {
	return statement.Starts("CREATE", "TEMPORARY") || statement.Starts("CREATE", "OR", "REPLACE", "TEMPORARY") ||
		statement.Starts("DROP", "TEMPORARY")
}

// setsDefaultRole finds the statement that any account may run for itself, and that servers log.
func setsDefaultRole(part parse.Cursor) bool {
	for i := range part {
		if part[i:].Starts("SET", "DEFAULT", "ROLE") || part[i:].Starts(",", "DEFAULT", "ROLE") {
			return true
		}
	}
	return false
}

// isPlainlySpelled reports whether a statement has the same tokens in every sql_mode and character
// set. A string may have any character but the backslash, because no multibyte character ends with
// the byte of a quote. One can end with that of a backtick, so names must be ASCII.
func isPlainlySpelled(statement parse.Cursor, sql []byte) bool {
	text := sql[statement[0].Start:statement[len(statement)-1].End]
	if bytes.ContainsRune(text, '\\') || hasExecutableMark(text) {
		return false
	}
	return !slices.ContainsFunc(statement, func(x parse.Lexeme) bool {
		name := strings.NewReplacer("-", "", ".", "", "%", "").Replace(x.Name + x.Variable)
		return !isASCII(name) || !isPlainName(strings.ToLower(name))
	})
}

func contains(span parse.Span, x parse.Lexeme) bool {
	return span.Start <= x.Start && x.End <= span.End
}

// definition is a CREATE or an ALTER in a body. No other logged statement can have an expression.
type definition struct {
	tokens parse.Cursor
	span   parse.Span
	// tree has offsets from span.Start. It is nil if the statement does not parse, or defines code.
	tree *parse.DDLStmt
}

func parseDefinition(tokens parse.Cursor, sql []byte, mode parse.Mode) definition {
	d := definition{tokens: tokens, span: parse.Span{Start: tokens[0].Start, End: tokens[len(tokens)-1].End}}
	tree, _ := parse.Parse(sql[d.span.Start:d.span.End], mode) // an error leaves no tree
	x, isDDL := tree.(*parse.DDLStmt)
	if isDDL && !hasNestedCode(x) {
		d.tree = x
	}
	return d
}

// fault refuses d if it may use one of the declared names as a variable. A server would log that
// as NAME_CONST(name, value), and can print both so that they end their strings early.
func (d definition) fault(sql []byte, declared parse.Cursor, client Client) fault {
	for _, operand := range d.operands() {
		// Servers ignore accents in the names of variables.
		mayMatch := func(x parse.Lexeme) bool {
			return !isASCII(x.Name+operand.Name) || strings.EqualFold(x.Name, operand.Name)
		}
		if slices.ContainsFunc(declared, mayMatch) {
			return variableInDDL
		}
	}
	switch {
	case d.tree != nil && printsForeignKey(d.tree, d.tokens, client.Mode):
		return regeneratedKey
	case d.tree != nil:
		return faultOfStatement(d.tree, sql[d.span.Start:d.span.End], client)
	case quotesSecondaryEngine(d.tokens):
		return secondaryEngine
	case client.Mode.MariaDB && !printsFaithfully(d.tokens):
		return unescapedText
	}
	return fault{}
}

// reservedInExpressions are frequent words that cannot be the name of a variable.
var reservedInExpressions = []string{
	"AND", "AS", "BY", "CURRENT_TIMESTAMP", "DEFAULT", "FALSE", "IN", "INTERVAL", "INTO", "IS", "NOT", "NULL",
	"ON", "OR", "PARTITION", "TRUE", "VALUES",
}

// operands returns the names in d that may be in an expression. It leaves out those in the query,
// because a server logs only the rows of CREATE TABLE ... SELECT, and a view cannot use a variable.
// It does not take the expressions from the tree, which keeps only the last of two DEFAULT clauses.
func (d definition) operands() (names parse.Cursor) {
	unknown, query := []parse.Span{{End: d.span.End}}, parse.Span{}
	if d.tree != nil {
		unknown = d.tree.Opaque
	}
	if d.tree != nil && d.tree.Query != nil {
		query = d.tree.Query.Range()
	}
	const outside = math.MaxInt
	depth, expressionDepth := 0, outside // an expression ends with its column or clause at the latest
	for i, x := range d.tokens {
		switch {
		case x.Word == "PARTITION", x.Word == "SCHEDULE":
			expressionDepth = -1
		case startsExpression(d.tokens, i):
			expressionDepth = min(expressionDepth, depth)
		case depth == expressionDepth && d.tokens[i:].Is(",", ")"):
			expressionDepth = outside
		}
		switch x.Word {
		case "(":
			depth++
		case ")":
			depth--
		}
		relative := parse.Lexeme{Span: parse.Span{Start: x.Start - d.span.Start, End: x.End - d.span.Start}}
		isUnknown := slices.ContainsFunc(unknown, func(s parse.Span) bool { return contains(s, relative) })
		isInExpression := expressionDepth != outside || isUnknown
		isCall := d.tokens.At(i+1).Word == "("
		mayBeVariable := x.Name != "" && !isCall && !d.tokens[i:].Is(reservedInExpressions...)
		if mayBeVariable && isInExpression && !contains(query, relative) {
			names = append(names, x)
		}
	}
	return names
}

// startsExpression reports whether token i of a definition may introduce more than a literal.
func startsExpression(tokens parse.Cursor, i int) bool {
	next := tokens[i+1:]
	switch tokens[i].Word {
	case "AS", "CHECK":
		return true
	case "(": // a functional key part
		return tokens[max(i-1, 0):].Is("(", ",")
	case "DEFAULT": // an operator after the value would need parentheses
		isLiteral := next.At(0).Kind == parse.LexString || next.At(0).Kind == parse.LexNumber ||
			next.Is("NULL", "CURRENT_TIMESTAMP")
		isTableOption := next.Is("CHARACTER", "COLLATE") || next.Starts("CHARSET", "=")
		return !isLiteral && !isTableOption
	}
	return false
}
