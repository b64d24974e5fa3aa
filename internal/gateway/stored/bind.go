package stored

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// environment gives the variables of a statement their values.
type environment struct {
	// database is the one whose code the statement is from, or nil for a client's statement.
	database *catalog.Database
	load     func(*program.Variable) datum
	// isPublic, unless it is nil, reports whether the caller may see the value of a variable.
	isPublic func(*program.Variable) bool
	// showsItems is true if the client receives the items of a query, which are then strings.
	showsItems bool
	// receivers has the types to which SELECT ... INTO assigns the items.
	receivers []*catalog.Type
	// isDefault is as in reading.
	isDefault bool
}

// bind returns a statement with the values of its variables. If locksReads is true, its subqueries
// take shared locks.
func (r *Runner) bind(s *program.SQL, env environment, locksReads bool) ([]byte, error) {
	if r.hasLostRowCount && program.NamedCounts(parse.Lexemes(s.Text, r.back.Mode))&program.RowCount != 0 {
		return nil, refuseLostRowCount()
	}
	if !r.mariaDB {
		if err := r.checkReadsOfConditions(s.Tree); err != nil {
			return nil, err
		}
		if err := r.checkComputedTimes(s, env); err != nil {
			return nil, err
		}
	}
	var edits parse.Edits
	var changed []parse.Span
	hasOneCollation := !s.MixesCollations && sharesCollation(s.Refs)
	size := growingText{runner: r}
	defer size.release()
	compared := comparedVariables(s)
	for _, ref := range s.Refs {
		d := env.load(ref.Variable)
		original := comparedValue{datum: d, tree: s.Tree, comparisons: compared[ref.Span], variable: ref.Span}
		asJSON, err := r.jsonFunctionFor(d, s, ref, env)
		if err != nil {
			return nil, err
		}
		if ref.Use, err = r.variableUse(d.typ, s, ref, env); err != nil {
			return nil, err
		}
		if d, err = r.withEnumError(d, s, ref, env); err != nil {
			return nil, err
		}
		if d, err = r.withInstant(d, s, ref, env); err != nil {
			return nil, err
		}
		if exceedsBigint(d) && r.isReadAsInteger(s, ref.Span) {
			return nil, refuse("a FLOAT beyond the range of BIGINT that is used as an integer")
		}
		if err := r.checkFixedScale(d, s, ref); err != nil {
			return nil, err
		}
		if d, err = r.asJSONElement(d, s, ref.Span); err != nil {
			return nil, err
		}
		d = r.inContext(d, s, ref.Span, env.showsItems)
		// In a filter, MySQL compares a column with all digits of a variable, whatever its scale.
		isComparedExactly := hasFixedScale(d.typ) && !r.mariaDB && ref.Use == program.Compared
		if isComparedExactly && isInFilter(s.Tree, ref.Span) {
			d.typ = typeNamed("double")
		}
		place, err := r.placeOf(d, s, ref, env)
		if err != nil {
			return nil, err
		}
		if err := r.checkNumericUse(d, place); err != nil {
			return nil, err
		}
		r.noteDoubts(d, place)
		if d, err = r.withDateType(d, place); err != nil {
			return nil, err
		}
		sql, isExact, err := d.literal(place.use, place.column, r.mariaDB)
		// MariaDB puts a number from a local variable into JSON as a string.
		isLocalNumber := ref.Variable.Storage == program.Local && takesNumber(d.typ)
		if r.mariaDB && isLocalNumber && isArgument(s.Tree, ref.Span, constructsJSON) {
			sql = "CONCAT(" + sql + ")"
		}
		// MySQL negates a large constant as a DECIMAL, but overflows for a variable.
		if !r.mariaDB && overflowsIfNegated(d) && isNegated(s.Tree, ref.Span) {
			sql = props.Varying(sql)
		}
		switch {
		case err == nil && r.mayBeInvalidTime(d, s, ref):
			sql, err = r.hideString(d)
		case r.comparesAsDecimal(s, ref):
			sql = props.Varying(sql)
		case err != nil || isExact:
		case hasOneCollation:
			sql = d.collatedSQL()
		default:
			sql, err = r.hideString(d)
			// A user variable would give a derived table a TEXT, which becomes a number silently.
			if !r.mariaDB && isShortString(d.typ) && isColumnOfInnerQuery(s.Tree, ref.Span) {
				sql = fmt.Sprintf("LEFT(%s, %d)", sql, max(d.typ.Length, 1))
			}
			// MariaDB reads a user variable as a number without the warning that a strict mode
			// needs. A comparison needs the variable itself, or it would convert the collation.
			isCompared := comparedWith(parentOf(s.Tree, ref.Span), ref.Span) != nil
			mayBeCut := !d.isNull() && mayBeNoNumber(d) && !isCompared
			if r.mariaDB && mayBeCut && r.mayBeReadAsNumber(place) {
				sql = "CONCAT(" + sql + ")"
			}
		}
		if err == nil {
			sql, err = r.comparedSQL(original, sql)
		}
		if asJSON != "" {
			sql = asJSON + "(" + sql + ", '$')"
		}
		if err = cmp.Or(err, size.add(len(sql))); err != nil {
			return nil, err
		}
		// Unlike a column, the field of a ROW variable keeps its qualifier in the name of an item.
		name := string(ref.Text(s.Text))
		isField := ref.Variable.Storage == program.Local && strings.Contains(name, ".")
		if isField && isWholeItem(s.Tree, ref.Span) {
			sql += " AS " + value.Ident(name)
		} else {
			changed = append(changed, ref.Span)
		}
		edits.Replace(ref.Span, " "+callForArrow(&edits, s, ref.Span)+sql+" ")
	}
	if !r.mariaDB {
		deferTimeChecks(&edits, s)
	}
	rewrite.KeepNames(&edits, s.Tree, s.Text, changed, r.back.Mode)
	if locksReads {
		semantics.AddSharedLocks(&edits, s.Tree, r.back.Route.Scope.Database, r.back.Mode)
	}
	if env.database != nil {
		useClientName(&edits, s.Text, r.back.Mode, env.database)
	}
	r.back.SetTextPublic(r.userChanges > 0 && r.hasPublicText(s, env))
	return edits.Apply(nil, s.Text), nil
}

// callForArrow turns v->'$.a' or v->>'$.a' into a call of JSON_EXTRACT, because only a name can
// precede those operators. It returns the text that must precede the variable, which is "" if no
// such operator follows.
func callForArrow(edits *parse.Edits, s *program.SQL, variable parse.Span) (opening string) {
	if !bytes.Contains(s.Text[variable.End:], []byte("->")) { // spares most statements the search
		return ""
	}
	x, isBinary := parentOf(s.Tree, variable).(*parse.Binary)
	isArrow := isBinary && (x.Op == "->" || x.Op == "->>")
	if !isArrow || x.Left.Range() != variable {
		return ""
	}
	opening, closing := "JSON_EXTRACT(", ")"
	if x.Op == "->>" {
		opening, closing = "JSON_UNQUOTE(JSON_EXTRACT(", "))"
	}
	path := x.Right.Range()
	edits.Replace(parse.Span{Start: variable.End, End: path.End}, ", "+string(path.Text(s.Text))+closing)
	return opening
}

// comparesAsDecimal reports whether MySQL compares an expression of a DECIMAL variable with a
// constant string. It does that exactly, but would compare two constants as DOUBLEs.
func (r *Runner) comparesAsDecimal(s *program.SQL, ref program.Ref) bool {
	if r.mariaDB || ref.Variable.Type.Kind != value.KindDecimal {
		return false
	}
	isName := func(n parse.Node) bool {
		_, ok := n.(*parse.ColumnRef)
		return ok
	}
	variesWhenBound := func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			return variableAt(s, x) == nil
		case *parse.FuncCall:
			return props.IsStored(x, r.back.Mode)
		}
		return false
	}
	becomeConstants := func(number, text parse.Expr) bool {
		hasVariable := number.Range().Start <= ref.Start && ref.End <= number.Range().End
		isConstantString := hasVariable && r.isString(s, text) && !contains(text, isName)
		return isConstantString && !r.isString(s, number) && !contains(number, variesWhenBound)
	}
	return contains(s.Tree, func(n parse.Node) bool {
		sides := comparedPair(n)
		return len(sides) == 2 && anyOperands(sides[0], sides[1], becomeConstants)
	})
}

// anyOperands reports whether the sides of a comparison match in either order. Like a server, it
// compares two rows item by item.
func anyOperands(left, right parse.Expr, match func(a, b parse.Expr) bool) bool {
	leftRow, _ := semantics.Unparen(left).(*parse.Tuple)
	rightRow, _ := semantics.Unparen(right).(*parse.Tuple)
	if leftRow == nil || rightRow == nil {
		return match(left, right) || match(right, left)
	}
	for i := range min(len(leftRow.Items), len(rightRow.Items)) {
		if anyOperands(leftRow.Items[i], rightRow.Items[i], match) {
			return true
		}
	}
	return false
}

// comparedPair returns the operands of an expression that a server evaluates as one comparison.
func comparedPair(n parse.Node) []parse.Expr {
	switch x := n.(type) {
	case *parse.Binary:
		if isComparison(x) {
			return []parse.Expr{x.Left, x.Right}
		}
	case *parse.InExpr:
		if len(x.List) == 1 {
			return []parse.Expr{x.Expr, x.List[0]}
		}
	case *parse.FuncCall:
		if x.Name == "NULLIF" {
			return x.Args
		}
	}
	return nil
}

// mayBeInvalidTime reports whether a string that may be no time is compared with one. MySQL only
// warns of that for a variable, but rejects a literal.
func (r *Runner) mayBeInvalidTime(d datum, s *program.SQL, ref program.Ref) bool {
	hasValue := !d.isNull() && d.typ != nil
	isString := hasValue && (isText(d.typ) || d.typ.Kind == value.KindBytes)
	if r.mariaDB || !isString || ref.Use == program.Stored {
		return false
	}
	other := r.columnOf(s.Tree, ref)
	if comparison, ok := parentOf(s.Tree, ref.Span).(*parse.Binary); ok {
		for _, side := range []parse.Expr{comparison.Left, comparison.Right} {
			if v := variableAt(s, side); v != nil && v != ref.Variable {
				other = v.Type
			}
		}
	}
	return other != nil &&
		isTemporal(other) &&
		!holdsTime(typeNamed("date"), d.data) &&
		!holdsTime(typeNamed("datetime"), d.data)
}

// deferTimeChecks is like mayBeInvalidTime for a choice that depends on variables, and is compared
// with a variable that has a time. It keeps MySQL from taking the choice for a constant.
func deferTimeChecks(edits *parse.Edits, s *program.SQL) {
	if _, isQuery := s.Tree.(parse.Query); !isQuery { // RAND would change the plan of a write
		return
	}
	parse.Walk(s.Tree, func(n parse.Node) bool {
		if !isComparison(n) {
			return true
		}
		sides := []parse.Expr{n.(*parse.Binary).Left, n.(*parse.Binary).Right}
		for i, side := range sides {
			other, at := variableAt(s, sides[1-i]), side.Range()
			meetsTime := other != nil && isTemporal(other.Type)
			isInside := func(ref program.Ref) bool { return ref.Start > at.Start && ref.End < at.End }
			results, _ := resultsOf(semantics.Unparen(side))
			if meetsTime && results != nil && slices.ContainsFunc(s.Refs, isInside) {
				edits.Insert(at.Start, " IF("+props.AlwaysTrue+", ")
				edits.Insert(at.End, ", NULL)")
			}
		}
		return true
	})
}

func isWholeItem(tree parse.Statement, at parse.Span) bool {
	query, ok := parentOf(tree, at).(*parse.SelectStmt)
	return ok && slices.ContainsFunc(query.Items, func(item parse.SelectItem) bool { return item.Span == at })
}

func overflowsIfNegated(d datum) bool {
	n, err := strconv.ParseInt(string(d.data), 10, 64)
	isNumber := !d.isNull() && d.typ != nil && isInteger(d.typ)
	return isNumber && (err != nil || n == math.MinInt64)
}

// exceedsBigint reports whether d is a FLOAT that a server does not clamp as it clamps a constant.
func exceedsBigint(d datum) bool {
	if d.isNull() || d.typ == nil || d.typ.Kind != value.KindFloat {
		return false
	}
	f, _ := strconv.ParseFloat(string(d.data), 64) // a server has printed it
	return math.Abs(f) >= math.MaxInt64
}

func isNegated(tree parse.Statement, at parse.Span) bool {
	sign, ok := parentOf(tree, at).(*parse.Unary)
	return ok && sign.Op == "-"
}

// parentOf returns the innermost node around the expression at a place, other than parentheses.
func parentOf(tree parse.Statement, at parse.Span) (parent parse.Node) {
	parse.Walk(tree, func(n parse.Node) bool {
		span := n.Range()
		isAround := span.Start <= at.Start && span.End >= at.End && span != at
		if _, isParen := n.(*parse.Paren); isAround && !isParen {
			parent = n
		}
		return true
	})
	return parent
}

// inContext returns the bytes of a BIT where a server reads it as a string. No literal is both
// those and a number. Likewise it returns a FLOAT as a DOUBLE where only its number matters, and a
// long DOUBLE as its text.
func (r *Runner) inContext(d datum, s *program.SQL, at parse.Span, showsItems bool) datum {
	if hasFixedScale(d.typ) && !d.isNull() && r.printsNumber(s, at) {
		return datum{data: fmt.Appendf(nil, "CONCAT('%s')", d.textWithScale())}
	}
	if text := d.longDoubleText(r.mariaDB); text != nil && r.printsNumber(s, at) {
		return datum{data: fmt.Appendf(nil, "CONCAT('%s')", text)}
	}
	isRounded := d.typ != nil && d.typ.Kind == value.KindFloat && r.isReadAsInteger(s, at)
	if isRounded || hasFixedScale(d.typ) && r.isComputedIntoNumber(s, at) {
		return datum{typ: typeNamed("double"), data: d.data}
	}
	// For a zero month or day MySQL returns NULL, and would also warn if the date were a string.
	isDate := d.typ != nil && isTemporal(d.typ) && d.typ.Kind != value.KindTime
	isZeroDate := isDate && strings.Contains(string(d.data), "-00")
	if isZeroDate && !r.mariaDB && addsInterval(parentOf(s.Tree, at)) {
		return datum{typ: d.typ}
	}
	isBit := d.typ != nil && d.typ.Kind == value.KindBit
	if d.isNull() || !isBit {
		return d
	}
	// A typedSink converts an item that is only this value.
	if parentOf(s.Tree, at) == parse.Node(s.Tree) || !r.isReadAsString(s, at, showsItems) {
		return d
	}
	// A choice among numbers has their character set.
	results, _ := resultsOf(parentOf(s.Tree, at))
	if results != nil && !slices.ContainsFunc(results, func(e parse.Expr) bool { return r.isString(s, e) }) {
		return datum{data: fmt.Appendf(nil, "_latin1 x'%x'", bytesOfBit(d.data, d.typ))}
	}
	return datum{typ: typeNamed("longblob"), data: bytesOfBit(d.data, d.typ)}
}

// printsNumber reports whether a server converts the number at a place to a string.
func (r *Runner) printsNumber(s *program.SQL, at parse.Span) bool {
	parent := parentOf(s.Tree, at)
	if call, ok := parent.(*parse.FuncCall); ok && (call.Name == "CAST" || call.Name == "CONVERT") {
		return castsToString(call)
	}
	return !addsInterval(parent) && r.isReadAsString(s, at, false)
}

// castsToString reports whether a CAST or CONVERT returns a string. CONVERT ... USING has no type.
func castsToString(call *parse.FuncCall) bool {
	return slices.Contains([]string{"", "CHAR", "CHARACTER", "NCHAR", "BINARY"}, call.CastType)
}

func addsInterval(n parse.Node) (ok bool) {
	if x, isBinary := n.(*parse.Binary); isBinary {
		_, ok = x.Right.(*parse.Interval)
	}
	return ok
}

// isReadAsInteger reports whether a function is known to round the number at a place.
func (r *Runner) isReadAsInteger(s *program.SQL, at parse.Span) bool {
	call, ok := parentOf(s.Tree, at).(*parse.FuncCall)
	if !ok {
		return false
	}
	switch call.Name {
	case "CAST", "CONVERT":
		return parse.Lexemes(s.Text[at.End:call.End], r.back.Mode).Has("SIGNED", "UNSIGNED")
	case "LEFT", "RIGHT", "SUBSTR", "SUBSTRING", "REPEAT", "ROUND":
		return at.Start >= call.Args[0].Range().End
	}
	return call.Name == "HEX" || call.Name == "SPACE"
}

// isReadAsString reports whether a server asks the expression at a place for a string.
func (r *Runner) isReadAsString(s *program.SQL, at parse.Span, showsItems bool) bool {
	isAt := func(e parse.Expr) bool { return e != nil && semantics.Unparen(e).Range() == at }
	parent := parentOf(s.Tree, at)
	if results, passesOn := resultsOf(parent); slices.ContainsFunc(results, isAt) {
		// With a string among its results, the whole choice is a string.
		hasString := slices.ContainsFunc(results, func(e parse.Expr) bool { return r.isString(s, e) })
		passesOn = passesOn && !r.mariaDB
		if passesOn && isArithmetic(parentOf(s.Tree, parent.Range())) {
			return false
		}
		return hasString || passesOn && r.isReadAsString(s, parent.Range(), showsItems)
	}
	switch x := parent.(type) {
	case *parse.SelectStmt:
		isItem := slices.ContainsFunc(x.Items, func(item parse.SelectItem) bool { return isAt(item.Expr) })
		return showsItems && isItem && parent == parse.Node(s.Tree)
	case *parse.Binary:
		return addsInterval(x)
	case *parse.FuncCall:
		if x.Name == "GREATEST" || x.Name == "LEAST" {
			return slices.ContainsFunc(x.Args, func(e parse.Expr) bool { return r.isString(s, e) })
		}
	}
	// The number is how many of the first arguments are strings.
	const all = math.MaxInt
	stringArguments := map[string]int{
		"CONCAT": all, "CONCAT_WS": all, "REPLACE": all, "INSTR": all, "STRCMP": all, "FIND_IN_SET": all, "LOCATE": 2,
		"LENGTH": 1, "OCTET_LENGTH": 1, "CHAR_LENGTH": 1, "CHARACTER_LENGTH": 1, "BIT_LENGTH": 1, "ASCII": 1, "ORD": 1,
		"LEFT": 1, "RIGHT": 1, "SUBSTR": 1, "SUBSTRING": 1, "MID": 1, "UPPER": 1, "LOWER": 1, "REVERSE": 1, "QUOTE": 1,
		"REPEAT": 1, "LPAD": 1, "RPAD": 1, "MD5": 1, "SHA1": 1, "SHA2": 1, "CRC32": 1, "TO_BASE64": 1,
	}
	return isArgument(s.Tree, at, func(function string, i int) bool { return i < stringArguments[function] })
}

func isArithmetic(n parse.Node) bool {
	x, isBinary := n.(*parse.Binary)
	return isBinary && slices.Contains([]string{"+", "-", "*", "/", "%", "MOD", "DIV"}, x.Op) && !addsInterval(x)
}

// resultsOf returns the expressions among which a node chooses, or nil. passesOn is true if MySQL
// asks the chosen one for the type for which it was asked itself.
func resultsOf(n parse.Node) (results []parse.Expr, passesOn bool) {
	switch x := n.(type) {
	case *parse.CaseExpr:
		for _, when := range x.Whens {
			results = append(results, when.Result)
		}
		if x.Else != nil {
			results = append(results, x.Else)
		}
		return results, true
	case *parse.FuncCall:
		if x.Name == "IF" && len(x.Args) > 0 {
			return x.Args[1:], true
		}
		if x.Name == "COALESCE" || x.Name == "IFNULL" {
			return x.Args, false
		}
	}
	return nil, false
}

// isString reports whether an expression of s is known to be no number.
func (r *Runner) isString(s *program.SQL, e parse.Expr) bool {
	if v := variableAt(s, e); v != nil {
		return !takesNumber(v.Type)
	}
	e = semantics.Unparen(e)
	switch x := e.(type) {
	case *parse.Literal:
		return x.Kind == parse.LitString || x.Kind == parse.LitHex || x.Kind == parse.LitBit
	case *parse.ColumnRef:
		t := r.columnOf(s.Tree, program.Ref{Use: program.Compared, Column: x.Name.Name})
		return t != nil && !takesNumber(t)
	// The string variables beside a call of a function have already taken one of these forms.
	case *parse.Collate:
		return true
	case *parse.Variable:
		return !x.System && slices.Contains(r.hidden, x.Name)
	case *parse.FuncCall:
		if (x.Name == "CAST" || x.Name == "CONVERT") && castsToString(x) {
			return true
		}
		if slices.Contains([]string{"CONCAT", "CONCAT_WS", "LEFT", "RIGHT", "UPPER", "LOWER", "NOW"}, x.Name) {
			return true
		}
	}
	results, _ := resultsOf(e)
	return slices.ContainsFunc(results, func(e parse.Expr) bool { return r.isString(s, e) })
}

// bytesOfBit returns the bytes of a BIT that a server has printed as a number.
func bytesOfBit(digits []byte, t *catalog.Type) []byte {
	n, _ := strconv.ParseUint(string(digits), 10, 64)
	raw := make([]byte, (t.Length+7)/8)
	for at := len(raw) - 1; at >= 0; at, n = at-1, n>>8 {
		raw[at] = byte(n)
	}
	return raw
}

// sharesCollation reports whether all strings among the variables have the same collation.
func sharesCollation(refs []program.Ref) bool {
	first := ""
	for _, ref := range refs {
		t := ref.Variable.Type
		collation := t.Collation
		if t.Kind == value.KindBytes || t.Kind == value.KindJSON {
			collation = t.Base
		}
		if first = cmp.Or(first, collation); collation != "" && collation != first {
			return false
		}
	}
	return true
}

// isArgument reports whether the expression at a place is an argument that matches.
func isArgument(tree parse.Statement, at parse.Span, matches func(function string, position int) bool) bool {
	return contains(tree, func(n parse.Node) bool {
		call, ok := n.(*parse.FuncCall)
		if !ok {
			return false
		}
		i := slices.IndexFunc(call.Args, func(e parse.Expr) bool { return semantics.Unparen(e).Range() == at })
		return i >= 0 && matches(call.Name, i)
	})
}

func contains(root parse.Node, matches func(parse.Node) bool) (found bool) {
	parse.Walk(root, func(n parse.Node) bool {
		found = found || matches(n)
		return !found
	})
	return found
}

// columnOf returns the type of the column that a variable is stored in or compared with, or nil
// unless the tables of the statement leave no doubt.
func (r *Runner) columnOf(tree parse.Statement, ref program.Ref) (found *catalog.Type) {
	if ref.Use != program.Stored && ref.Use != program.Compared {
		return nil
	}
	if insert, ok := tree.(*parse.InsertStmt); ok && ref.Use == program.Stored {
		def := r.tableNamed(insert.Table)
		if column := def.Column(ref.Column); column != nil {
			return &column.Type
		}
		if visible := visibleColumns(def); ref.Column == "" && ref.Position < len(visible) {
			return &def.Columns[visible[ref.Position]].Type
		}
		return nil
	}
	isInDoubt := contains(tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Derived, *parse.TableFunc:
			return true
		case *parse.SelectStmt:
			return x.With != nil || x.Having != nil // these can name other columns than a table's
		case *parse.TableRef:
			def := r.tableNamed(x.Table)
			column := def.Column(ref.Column)
			if column == nil {
				return def == nil
			}
			differs := found != nil && found.Definition() != column.Definition()
			found = &column.Type
			return differs
		}
		return false
	})
	if isInDoubt {
		return nil
	}
	return found
}

// tableNamed returns the definition of a table in the session's catalog, or nil.
func (r *Runner) tableNamed(name parse.TableName) *catalog.Table {
	return r.back.Route.Snapshot().Catalog.Table(r.databaseOf(name), name.Name.Name)
}

func (r *Runner) databaseOf(name parse.TableName) string {
	return cmp.Or(name.Schema.Name, r.back.Route.Scope.Database)
}

// visibleColumns returns the positions of the columns that an INSERT without a list fills. def may
// be nil.
func visibleColumns(def *catalog.Table) (positions []int) {
	for i := 0; def != nil && i < len(def.Columns); i++ {
		if !def.Columns[i].Invisible {
			positions = append(positions, i)
		}
	}
	return positions
}

// useClientName replaces the name that a database has on the servers, which stored code uses.
func useClientName(edits *parse.Edits, text []byte, mode parse.Mode, db *catalog.Database) {
	if db.DBName == db.Name {
		return
	}
	tokens := parse.Lexemes(text, mode)
	for i, t := range tokens {
		if t.Name == db.DBName && tokens.At(i+1).Word == "." && tokens.At(i-1).Word != "." {
			edits.Replace(t.Span, value.Ident(db.Name))
		}
	}
}

const hiddenPrefix = props.HiddenPrefix

// hiddenSecret keeps users from deriving each other's names of hidden variables.
var hiddenSecret = rand.Text()

// hiddenName returns the name of a user's ith hidden variable. One user's code can make a server
// run that of another, which could read or assign a variable if it knew the name.
func hiddenName(user string, i int) string {
	sum := sha256.Sum256([]byte(hiddenSecret + user))
	return hiddenPrefix + hex.EncodeToString(sum[:12]) + "." + strconv.Itoa(i)
}

// hide returns the name of a user variable that has a value until unhide is called. typed is an
// expression with its exact type, and collation that of a string.
func (r *Runner) hide(literal, typed, collation string) (string, error) {
	name := hiddenName(r.session.User().Name.String(), len(r.hidden))
	if err := r.vars.SetTyped(name, literal, typed, collation); err != nil {
		return "", err
	}
	r.hidden = append(r.hidden, name)
	r.collations[name] = collation
	return name, nil
}

// hideString returns a user variable with a string. No literal has a collation with the precedence
// of a variable's, which equals that of a column.
func (r *Runner) hideString(d datum) (string, error) {
	if d.typ.Kind == value.KindBytes {
		name, err := r.hide(d.hex("_binary"), "", "")
		return "@" + value.Ident(name), err
	}
	name, err := r.hide(d.stringSQL(), d.collatedSQL(), d.typ.Collation)
	return "@" + value.Ident(name), err
}

// unhide removes the user variables that hide has made since there were count of them.
func (r *Runner) unhide(count int) {
	for len(r.hidden) > count {
		last := len(r.hidden) - 1
		r.vars.Unset(r.hidden[last])
		r.hidden = r.hidden[:last]
	}
}

// typedSink gives the columns that are variables or calls of functions their declared types.
type typedSink struct {
	exec.Sink
	types map[int]*catalog.Type
}

// withDeclaredTypes returns a typedSink if typeOf knows the type of any item of a query.
func withDeclaredTypes(sink exec.Sink, tree parse.Statement, typeOf func(parse.Expr) *catalog.Type) exec.Sink {
	query, _ := tree.(*parse.SelectStmt)
	types := map[int]*catalog.Type{}
	for i := 0; query != nil && i < len(query.Items) && !query.Items[i].Star; i++ {
		if t := typeOf(query.Items[i].Expr); t != nil {
			types[i] = t
		}
	}
	if len(types) == 0 || sink == nil {
		return sink
	}
	return &typedSink{sink, types}
}

// Columns implements exec.Sink.
func (s *typedSink) Columns(cols []wire.Column) error {
	cols = slices.Clone(cols)
	for i, t := range s.types {
		if i < len(cols) && cols[i].Type == wire.TypeBit { // it has its bytes already
			delete(s.types, i)
		} else if i < len(cols) {
			describe(&cols[i], t)
		}
	}
	return s.Sink.Columns(cols)
}

// Row implements exec.Sink.
func (s *typedSink) Row(values [][]byte) error {
	for i, t := range s.types {
		if t.Kind == value.KindBit && i < len(values) && values[i] != nil {
			values = slices.Clone(values)
			values[i] = bytesOfBit(values[i], t) // the statement has it as a number
		}
	}
	return s.Sink.Row(values)
}

// RawRow implements exec.Sink.
func (s *typedSink) RawRow(row []byte) error {
	values, err := wire.ParseTextRow(row, nil)
	if err != nil {
		return err
	}
	return s.Row(values)
}

// describe changes the definition of a column to that of a type, where drivers would notice.
func describe(col *wire.Column, t *catalog.Type) {
	type shape struct {
		code   byte
		length int
	}
	s, isKnown := map[string]shape{
		"tinyint": {wire.TypeTiny, 4}, "smallint": {wire.TypeShort, 6}, "mediumint": {wire.TypeInt24, 9},
		"int": {wire.TypeLong, 11}, "bigint": {wire.TypeLongLong, 20}, "year": {wire.TypeYear, 4},
		"bit": {wire.TypeBit, 1}, "timestamp": {wire.TypeTimestamp, int(col.Length)},
	}[t.Base]
	const maxCharacterBytes = 4
	switch {
	case isKnown && (t.Base != "timestamp" || col.Type == wire.TypeDatetime):
		col.Type, col.Length = s.code, uint32(cmp.Or(t.Length, s.length))
	case t.Base == "varchar", t.Base == "char":
		col.Type, col.Length = wire.TypeVarString, uint32(t.Length*maxCharacterBytes)
		col.Flags &^= wire.FlagBlob
	case strings.HasSuffix(t.Base, "text"), strings.HasSuffix(t.Base, "blob"):
		col.Type, col.Length = wire.TypeBlob, uint32(maxBytes(t))
	}
	col.Flags &^= wire.FlagNotNull
}
