package stored

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// MariaDB's JSON is a LONGTEXT with a CHECK constraint. Its functions embed the value of such a
// column as it is, but quote the literal with which the gateway replaces a variable.

// jsonFunctionFor returns the function that must enclose the literal of a variable for MariaDB to
// embed it, or "". It fails if it cannot tell how the server would treat the variable.
func (r *Runner) jsonFunctionFor(d datum, s *program.SQL, ref program.Ref, env environment) (string, error) {
	isJSON := r.mariaDB && mayBeJSON(d)
	if !isJSON || ref.Use != program.General || !callsJSONFunction(s.Tree) {
		return "", nil
	}
	if isArgument(s.Tree, ref.Span, takesDocument) {
		return "", nil
	}
	refusal := refuse("this use of a JSON value of MariaDB in a statement that builds JSON")
	// Both functions below would remove the white space around the value.
	isTrimmed := len(d.data) > 0 && len(bytes.TrimSpace(d.data)) == len(d.data)
	if ref.Variable.Table == "" || !isTrimmed || !isArgument(s.Tree, ref.Span, embedsValue) {
		return "", refusal
	}
	if hasCheck, err := r.hasJSONCheck(env.database, ref.Variable); !hasCheck {
		return "", cmp.Or(err, refusal)
	}
	// JSON_EXTRACT would reformat an object or an array, and JSON_QUERY returns only those.
	if d.data[0] == '{' || d.data[0] == '[' {
		return "JSON_QUERY", nil
	}
	return "JSON_EXTRACT", nil
}

// hasJSONCheck reports whether a trigger's column has the type JSON, which the catalog does not
// show. It asks a server once for each statement of the client.
func (r *Runner) hasJSONCheck(db *catalog.Database, column *program.Variable) (bool, error) {
	if r.jsonColumns[column] {
		return true, nil
	}
	defer r.session.SetLast(r.session.Last())
	query := "SELECT COUNT(*) FROM information_schema.CHECK_CONSTRAINTS WHERE LEVEL = 'Column' " +
		"AND CONSTRAINT_SCHEMA = " + rewrite.String(db.Name) + " AND TABLE_NAME = " + rewrite.String(column.Table) +
		" AND REPLACE(CHECK_CLAUSE, '\"', '`') = " + rewrite.String("json_valid("+value.Ident(column.Name)+")")
	tree, err := parse.Parse([]byte(query), r.back.Mode)
	if err != nil {
		return false, err
	}
	anyType := []*catalog.Type{nil}
	count, err := r.readRow(program.NewSQL([]byte(query), tree, noVariables), environment{}, anyType, false)
	r.jsonColumns[column] = err == nil && string(count[0].data) == "1"
	return r.jsonColumns[column], err
}

// asJSONElement returns a constant that MySQL puts into a JSON document as it would the variable at
// a place. It returns d if d's own literal does that, or if no JSON function embeds the variable.
//
// A document shows a BIT or a binary string in Base64, together with the number of its type. Every
// constant has the type VARBINARY, so the result is a string with the text that the document shows.
func (r *Runner) asJSONElement(d datum, s *program.SQL, at parse.Span) (datum, error) {
	if !r.mariaDB && isLongTime(d) && becomesJSON(s.Tree, at) {
		return d, refuseLongTime()
	}
	if d.isNull() || !r.needsTypeInJSON(d.typ, s.Tree, at) {
		return d, nil
	}
	_, alternatives := outermostChoice(s.Tree, at)
	// A choice has the type of the variable only if no alternative has another.
	hasOtherType := func(e parse.Expr) bool {
		if v := variableAt(s, e); v != nil {
			return v.Type.SQL != d.typ.SQL
		}
		literal, ok := e.(*parse.Literal)
		return !ok || literal.Kind != parse.LitNull
	}
	isNoInteger := func(e parse.Expr) bool {
		literal, ok := e.(*parse.Literal)
		return !ok || literal.Kind != parse.LitInt
	}
	others := slices.DeleteFunc(alternatives, func(e parse.Expr) bool { return !hasOtherType(e) })
	isNumber := d.typ.Kind == value.KindBit && !slices.ContainsFunc(others, isNoInteger)
	switch {
	case len(others) > 0 && isNumber:
		return d, nil
	case len(others) > 0:
		return d, refuse("a choice between a BIT, binary or spatial variable and another type in a JSON document")
	case d.typ.Kind == value.KindGeometry:
		return datum{data: []byte("ST_AsGeoJSON(" + d.hex("_binary") + ")")}, nil
	}
	data, columnType := d.data, wire.TypeBlob
	switch {
	case d.typ.Kind == value.KindBit:
		data, columnType = bytesOfBit(d.data, d.typ), wire.TypeBit
	case d.typ.Base == "binary":
		columnType = wire.TypeString
	}
	return datum{data: fmt.Appendf(nil, "CONCAT('base64:type%d:', TO_BASE64(x'%x'))", columnType, data)}, nil
}

// outermostChoice returns the largest IF, CASE or COALESCE that may return the expression at a
// place, and the other expressions that it may return. Without one, it returns that place.
func outermostChoice(tree parse.Statement, at parse.Span) (_ parse.Span, alternatives []parse.Expr) {
	for {
		parent := parentOf(tree, at)
		results, _ := resultsOf(parent)
		isAt := func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at }
		if !slices.ContainsFunc(results, isAt) {
			return at, alternatives
		}
		for _, e := range results {
			if !isAt(e) {
				alternatives = append(alternatives, semantics.Unparen(e))
			}
		}
		at = parent.Range()
	}
}

// needsTypeInJSON reports whether the expression at a place becomes a part of a document, in which
// MySQL treats a value of type t, which may be nil, differently from its literal.
func (r *Runner) needsTypeInJSON(t *catalog.Type, tree parse.Statement, at parse.Span) bool {
	if r.mariaDB || t == nil {
		return false
	}
	isOtherBinary := t.Kind == value.KindBytes && t.Base != "varbinary"
	if !isOtherBinary && t.Kind != value.KindBit && t.Kind != value.KindGeometry {
		return false
	}
	return becomesElement(tree, at)
}

// maxHoursInJSON is the most that a TIME keeps in a JSON document of MySQL. The document has five
// bits for the hours, and the excess becomes days of only 24 hours.
const maxHoursInJSON = 31

func refuseLongTime() error {
	return refuse("a TIME of 32 hours or more in a JSON document, which MySQL would change")
}

// checkComputedTimes refuses a statement that computes such a TIME from variables, and puts it into
// a document. Each such expression costs a query.
func (r *Runner) checkComputedTimes(s *program.SQL, env environment) (err error) {
	needsRowOrCode := func(n parse.Node) bool {
		ref, isName := n.(*parse.ColumnRef)
		_, isSubquery := n.(*parse.Subquery)
		isColumn := isName && variableAt(s, ref) == nil
		return isColumn || isSubquery || r.isStoredCall(n)
	}
	parse.Walk(s.Tree, func(n parse.Node) bool {
		isElement := props.MayComputeLongTime(n) && becomesJSON(s.Tree, n.Range())
		if err == nil && isElement && !contains(n, needsRowOrCode) {
			err = r.checkHours(s, n.Range(), env)
		}
		return err == nil
	})
	return err
}

func (r *Runner) checkHours(s *program.SQL, at parse.Span, env environment) error {
	query, err := r.derive(s, "SELECT HOUR(", at, fmt.Sprint(") > ", maxHoursInJSON))
	if err != nil {
		return err
	}
	const sideEffects = props.SetsUserVars | props.SetsLastInsertID | props.UsesLocks
	if props.UsesOf(query.Tree, r.back.Mode)&sideEffects != 0 {
		return refuse("a TIME with side effects in a JSON document")
	}
	// The statement itself raises the warnings of the expression.
	defer func(n int) { r.raised = r.raised[:min(n, len(r.raised))] }(len(r.raised))
	isLong, err := r.readRow(query, env, []*catalog.Type{nil}, true)
	if err == nil && string(isLong[0].data) == "1" {
		return refuseLongTime()
	}
	return err
}

func isLongTime(d datum) bool {
	if d.isNull() || d.typ == nil || d.typ.Kind != value.KindTime {
		return false
	}
	digits, _, _ := bytes.Cut(bytes.TrimPrefix(d.data, []byte("-")), []byte(":"))
	hours, err := strconv.Atoi(string(digits))
	return err != nil || hours > maxHoursInJSON
}

// becomesJSON is like becomesElement, but also accepts a whole document.
func becomesJSON(tree parse.Statement, at parse.Span) bool {
	choice, _ := outermostChoice(tree, at)
	call, isArgument := parentOf(tree, choice).(*parse.FuncCall)
	return isArgument && call.CastType == "JSON" || becomesElement(tree, at)
}

// becomesElement reports whether the expression at a place may become a part of a JSON document.
func becomesElement(tree parse.Statement, at parse.Span) bool {
	element, _ := outermostChoice(tree, at)
	return isArgument(tree, element, func(function string, position int) bool {
		if function == "JSON_ARRAYAGG" || function == "JSON_OBJECTAGG" && position == 1 {
			return true
		}
		return embedsValue(function, position) && !takesDocument(function, position)
	})
}

// takesDocument reports whether a function parses its argument at a position, whatever its type.
func takesDocument(function string, position int) bool {
	readers := []string{"JSON_EXTRACT", "JSON_VALUE", "JSON_QUERY", "JSON_LENGTH", "JSON_KEYS", "JSON_REMOVE"}
	return position == 0 && (modifiesJSON(function) || slices.Contains(readers, function))
}

// embedsValue reports whether a function puts its argument at a position into its result.
func embedsValue(function string, position int) bool {
	if function == "JSON_OBJECT" {
		return position%2 == 1
	}
	return function == "JSON_ARRAY" || modifiesJSON(function) && position%2 == 0
}

func modifiesJSON(function string) bool {
	modifiers := []string{"JSON_SET", "JSON_INSERT", "JSON_REPLACE", "JSON_ARRAY_APPEND", "JSON_ARRAY_INSERT"}
	return slices.Contains(modifiers, function)
}

// mayBeJSON reports whether MariaDB may know a string as JSON, which the catalog does not show.
func mayBeJSON(d datum) bool {
	hasJSONType := d.typ != nil && d.typ.Base == "longtext" && d.typ.Collation == "utf8mb4_bin"
	return hasJSONType && !d.isNull()
}

// callsJSONFunction reports whether a statement calls a function that quotes a string, but embeds
// a JSON value as it is.
func callsJSONFunction(tree parse.Statement) bool {
	return contains(tree, func(n parse.Node) bool {
		f, ok := n.(*parse.FuncCall)
		return ok && (constructsJSON(f.Name, 0) || modifiesJSON(f.Name))
	})
}

func constructsJSON(function string, _ int) bool {
	return slices.Contains([]string{"JSON_OBJECT", "JSON_ARRAY", "JSON_ARRAYAGG", "JSON_OBJECTAGG"}, function)
}
