package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// dynamicSQLMayAddColumn reports whether code may execute a text that adds a column to a table. It
// returns false only if the code itself supplies the start of each text, and that start rules such
// a statement out.
func dynamicSQLMayAddColumn(code parse.Cursor, params []catalog.Param, mode parse.Mode) bool {
	return !dynamicTexts{code: code, params: params, mode: mode, accepts: startsWithoutColumn}.acceptsAll()
}

// unknownDDL stands for the kind of a statement whose text the code does not show.
const unknownDDL = "dynamic SQL"

// dynamicDDL returns the kinds of DDL that code may execute as texts, which can include unknownDDL.
func dynamicDDL(code parse.Cursor, params []catalog.Param, mode parse.Mode) (kinds []string) {
	isKnown := func(start parse.Cursor) bool {
		if start.Empty() {
			return false
		}
		if kind := kindOfDDL(start); kind != "" {
			kinds = append(kinds, kind)
			return true
		}
		return startsWithoutDDL(start)
	}
	texts := dynamicTexts{code: code, params: params, mode: mode, accepts: isKnown}
	if !texts.acceptsAll() || executesOthersStatement(code) {
		kinds = append(kinds, unknownDDL)
	}
	return kinds
}

// executesOthersStatement reports whether code executes a statement that it does not prepare.
func executesOthersStatement(code parse.Cursor) bool {
	var prepared, executed []string
	for i, x := range code {
		switch next := code.At(i + 1); {
		case x.Word == "PREPARE" && code.At(i+2).Word == "FROM":
			prepared = append(prepared, strings.ToLower(next.Name))
		case x.Word == "EXECUTE" && next.Word != "IMMEDIATE":
			executed = append(executed, strings.ToLower(next.Name))
		}
	}
	return slices.ContainsFunc(executed, func(name string) bool { return !slices.Contains(prepared, name) })
}

// dynamicTexts traces the texts of the dynamic SQL in one body back to its string literals.
type dynamicTexts struct {
	code   parse.Cursor
	params []catalog.Param
	mode   parse.Mode
	// accepts judges the tokens with which a text starts.
	accepts func(start parse.Cursor) bool
	// traced has the variables that are being examined. Appending to one keeps its start.
	traced []string
}

// acceptsAll reports whether the code supplies the start of each text, and each is accepted.
func (d dynamicTexts) acceptsAll() bool {
	for i := range d.code {
		rest := d.code[i:]
		if rest.Is("PREPARE") && rest.At(2).Word == "FROM" {
			rest.Take(3)
		} else if !rest.Accept("EXECUTE", "IMMEDIATE") {
			continue
		}
		if !d.acceptsText(rest.Until(";", "USING")) {
			return false
		}
	}
	return true
}

// acceptsText examines an expression whose value is the text of a statement, or its start.
func (d dynamicTexts) acceptsText(expr parse.Cursor) bool {
	var operands []parse.Cursor
	if call := expr; call.Accept("CONCAT") {
		operands = call.Group().Items()
	} else {
		for !expr.Empty() {
			operands = append(operands, expr.Through("||"))
		}
	}
	if len(operands) == 0 || len(operands[0]) != 1 {
		return false
	}
	if first := operands[0][0]; first.Kind != parse.LexString {
		return d.acceptsVariable(variableName(first))
	}
	// A name stands for each operand that is no literal.
	var text strings.Builder
	for _, operand := range operands {
		if len(operand) == 1 && operand[0].Kind == parse.LexString {
			text.WriteString(operand[0].Value)
		} else {
			text.WriteString("x")
		}
	}
	return d.accepts(parse.Lexemes([]byte(text.String()), d.mode))
}

// acceptsVariable examines every value that the code gives to a variable.
func (d dynamicTexts) acceptsVariable(name string) bool {
	if slices.Contains(d.traced, name) {
		return name == d.traced[len(d.traced)-1] // in a longer cycle, no variable may have a start
	}
	isParam := slices.ContainsFunc(d.params, func(p catalog.Param) bool { return strings.EqualFold(p.Name, name) })
	if name == "" || isParam {
		return false
	}
	d.traced = append(slices.Clone(d.traced), name)
	hasStart := false
	for i, x := range d.code {
		if variableName(x) != name {
			continue
		}
		value, isAssigned := assignedValue(d.code, i)
		// These can assign it too, from a row or from the parameter of another procedure.
		if precededInStatement(d.code, i, "CALL") || followsInto(d.code, i) {
			return false
		}
		if isAssigned && !d.acceptsText(value) {
			return false
		}
		// If the first assignment only appends, the start comes from the caller.
		appends := slices.ContainsFunc(value, func(y parse.Lexeme) bool { return variableName(y) == name })
		if isAssigned && appends && !hasStart {
			return false
		}
		hasStart = hasStart || isAssigned
	}
	return hasStart
}

// variableName returns a key for the user variable or the name in a token, or "" for another token.
func variableName(x parse.Lexeme) string {
	if x.Variable != "" {
		return "@" + strings.ToLower(x.Variable)
	}
	return strings.ToLower(x.Name)
}

// assignedValue returns the expression that SET, := or DECLARE gives to the variable at token i.
func assignedValue(code parse.Cursor, i int) (value parse.Cursor, isAssigned bool) {
	previous, rest := code.At(i-1).Word, code[i+1:]
	switch {
	case rest.Is(":=") || isSetTarget(previous, rest.At(0).Word):
		rest.Next()
	case precededInStatement(code, i, "DECLARE"):
		rest.Until("DEFAULT", ":=", ";")
		if !rest.Accept("DEFAULT") && !rest.Accept(":=") {
			return nil, false
		}
	default:
		return nil, false
	}
	return rest.Until(",", ";"), true
}

// followsInto reports whether token i is an item of the list after INTO.
func followsInto(code parse.Cursor, i int) bool {
	for code.At(i-1).Word == "," {
		i -= 2
	}
	return code.At(i-1).Word == "INTO"
}

// startsWithoutColumn reports whether no statement that starts with these tokens adds a column.
func startsWithoutColumn(start parse.Cursor) bool {
	if start.Accept("ALTER", "TABLE") {
		// A change of partitions cannot be combined with any other change.
		start.Until("ADD", "DROP", "REORGANIZE", "TRUNCATE", "EXCHANGE", "COALESCE")
		return start.At(1).Word == "PARTITION"
	}
	return start.Is("(", "SELECT", "WITH", "SHOW", "EXPLAIN", "DO", "INSERT", "REPLACE", "UPDATE", "DELETE",
		"CREATE", "DROP", "RENAME", "TRUNCATE", "ANALYZE", "OPTIMIZE", "CHECK")
}

// startsWithoutDDL reports whether no statement that starts with these tokens is DDL on a permanent
// object, or calls a procedure that could have some.
func startsWithoutDDL(start parse.Cursor) bool {
	if start.Accept("SET") { // SET STATEMENT ... FOR can contain DDL
		return start.At(0).Variable != "" || start.At(1).Word == "="
	}
	isTemporary := start.Is("CREATE", "DROP") && start.At(1).Word == "TEMPORARY"
	return isTemporary ||
		start.Is("(", "SELECT", "WITH", "SHOW", "EXPLAIN", "DO", "INSERT", "REPLACE", "UPDATE", "DELETE")
}
