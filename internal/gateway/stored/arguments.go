package stored

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A query notes the arguments of a call as a key; see query.go. This file has the expression with
// which a server encodes that key, and its decoding.

// keySQL returns an expression that encodes the arguments of a call exactly, in letters and digits.
// Each argument is "z" for NULL, or a letter for its form followed by its value, and ends with "_".
func (c *caller) keySQL(s *site) (string, error) {
	// The result of lookup has up to this many copies of an argument, so nested calls grow
	// exponentially.
	const copies = 15
	size := growingText{runner: c.Runner}
	defer size.release()
	var parts []string
	for i, arg := range s.call.Args {
		var edits parse.Edits
		if _, err := c.replaceCalls(&edits, arg, new(arg.Range().Start)); err != nil {
			return "", err
		}
		text := "(" + string(edits.Apply(nil, arg.Range().Text(c.sql.Text))) + ")"
		if err := size.add(copies * len(text)); err != nil {
			return "", err
		}
		t := &s.function.Def.Params[i].Type
		text, err := c.asArgument(text, arg, t, s.function.Def.Name)
		if err != nil {
			return "", err
		}
		// This encoding's JSON_TABLE cannot read every expression, and GROUP BY cannot match it.
		if t.Kind == value.KindJSON && c.isDocumentColumn(arg) && !contains(c.sql.Tree, hasGroupBy) {
			encoded := source{typ: t, form: exactForm}.items(text)[0]
			parts = append(parts, "IFNULL(CONCAT('j', HEX("+encoded+")), 'z')", "'_'")
			continue
		}
		// Numbers and times have the character set binary. CHARSET does not evaluate its argument.
		probe := text
		other := "CONCAT('b', HEX(CAST(" + text + " AS BINARY)))"
		switch {
		case isFloating(t):
			other = "CONCAT('d', CAST(" + text + " AS DOUBLE))"
		case takesNumber(t):
			other = "CONCAT('n', TRIM(TRAILING '0' FROM CAST(" + text + " AS DECIMAL(65, 30))))"
		case t.Kind == value.KindBytes:
			parts = append(parts, "IFNULL("+other+", 'z')", "'_'")
			continue
		case contains(arg, c.mayDivide):
			return "", refuse("a quotient as an argument that function " + s.function.Def.Name + " takes as a string")
		default: // so has MySQL's JSON, whose text is UTF-8
			probe = "CONCAT(" + text + ")"
		}
		key := fmt.Sprintf("IFNULL(IF(CHARSET(%[3]s) = 'binary', %[2]s, "+
			"CONCAT('s', HEX(CONVERT(%[1]s USING utf8mb4)))), 'z')", text, other, probe)
		if t.Kind == value.KindJSON {
			key = orDocumentText(text, key)
		}
		parts = append(parts, key, "'_'")
	}
	return "CONCAT(" + strings.Join(parts, ", ") + ")", nil
}

// asArgument returns the text of an argument in the form in which a parameter of a function
// receives it. It asks a server for the argument's type if that can matter.
func (c *caller) asArgument(text string, arg parse.Expr, parameter *catalog.Type, function string) (string, error) {
	arg = semantics.Unparen(arg)
	_, isColumn := arg.(*parse.ColumnRef)
	readsMemberNumber := takesNumber(parameter) || parameter.Kind == value.KindEnum
	mayBeMember := readsMemberNumber && isColumn && contains(c.sql.Tree, c.hasMemberColumn)
	mayHideDigits := !takesNumber(parameter) && computesNumber(arg) && !c.isString(c.sql, arg)
	if !mayBeMember && !mayHideDigits {
		return text, nil
	}
	t, err := c.comparedType(c.sql, arg, environment{})
	switch {
	case err != nil:
		return "", err
	case parameter.Kind == value.KindEnum && t.Kind == value.KindEnum:
		errorValue, err := enumErrorSQL(parameter) // a server copies it from any ENUM field
		return fmt.Sprintf("IF(%[1]s + 0 = 0, %[2]s, %[1]s)", text, errorValue), err
	case takesNumber(parameter) && isMember(t):
		return "(" + text + " + 0)", nil
	case mayHideDigits && t.Kind == value.KindDecimal && t.Scale > 0:
		return "", refuse("a computed DECIMAL as an argument that function " + function + " takes as a string")
	}
	return text, nil
}

func hasGroupBy(n parse.Node) bool {
	query, ok := n.(*parse.SelectStmt)
	return ok && query.GroupBy != nil
}

// isDocumentColumn reports whether an argument is one of MySQL's JSON columns, or a part of one.
func (c *caller) isDocumentColumn(arg parse.Expr) bool {
	arg = semantics.Unparen(arg)
	if part, ok := arg.(*parse.Binary); ok && part.Op == "->" {
		arg = part.Left
	}
	name, isColumn := arg.(*parse.ColumnRef)
	if !isColumn {
		return false
	}
	t := c.columnOf(c.sql.Tree, program.Ref{Use: program.Compared, Column: name.Name.Name})
	return t != nil && t.Kind == value.KindJSON
}

// orDocumentText returns key, or the text of an argument if that is a JSON value which can have
// numbers. Unlike that of a string, such a text must not be parsed again; see exact.FromJSONText.
func orDocumentText(argument, key string) string {
	kind := "JSON_TYPE(JSON_EXTRACT(JSON_ARRAY(" + argument + "), '$[0]'))"
	text := "CONCAT('t', HEX(CONVERT(" + argument + " USING utf8mb4)))"
	return fmt.Sprintf("IF(%s IN ('OBJECT', 'ARRAY', 'DECIMAL', 'DOUBLE'), %s, %s)", kind, text, key)
}

// computesNumber reports whether an expression is arithmetic, or a choice between values.
func computesNumber(e parse.Expr) bool {
	switch x := e.(type) {
	case *parse.Binary:
		return slices.Contains([]string{"+", "-", "*", "MOD"}, x.Op) && !addsInterval(x)
	case *parse.FuncCall:
		if slices.Contains([]string{"SUM", "GREATEST", "LEAST"}, x.Name) {
			return true
		}
	}
	results, _ := resultsOf(e)
	return results != nil
}

// argumentsOf decodes a key.
func (s *site) argumentsOf(key string) (arguments []datum, _ error) {
	fields := strings.Split(strings.TrimSuffix(key, "_"), "_")
	malformed := errcode.New(errcode.InternalFault, "a server has noted malformed arguments of a stored function")
	if len(fields) != len(s.function.Def.Params) || slices.Contains(fields, "") {
		return nil, malformed
	}
	for i, field := range fields {
		form, text := field[0], field[1:]
		if form != 'z' && strings.Trim(text, "0123456789ABCDEFe.+-") != "" {
			return nil, malformed
		}
		data, _ := hex.DecodeString(text) // only the forms that have bytes use it
		to, d := &s.function.Def.Params[i].Type, datum{}
		switch form {
		case 'd':
			d = datum{typ: typeNamed("double"), data: []byte(text)}
		case 'n':
			// The key does not show whether it was a DOUBLE, which a server rounds to the even
			// integer.
			if whole, isHalf := strings.CutSuffix(text, ".5"); isHalf && isInteger(to) && whole[len(whole)-1]%2 == 0 {
				return nil, refuse("the argument " + text + " for an integer parameter of " + s.function.Def.Name)
			}
			d = datum{typ: typeNamed("decimal(65,30)"), data: []byte(strings.TrimSuffix(text, "."))}
		case 's':
			d = textDatum(string(data))
		case 't':
			encoded, err := exact.FromJSONText(data)
			if err != nil {
				return nil, malformed
			}
			d = datum{typ: typeNamed("json"), data: encoded}
		case 'j':
			d = datum{typ: typeNamed("json"), data: data}
		case 'b':
			d = datum{typ: typeNamed("longblob"), data: append([]byte{}, data...)}
			if isASCII(data) && to.Kind != value.KindBytes {
				d = textDatum(string(data))
			}
		}
		arguments = append(arguments, d)
	}
	return arguments, nil
}
