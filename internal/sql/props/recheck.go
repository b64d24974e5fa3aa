package props

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Recheck writes the condition of a query that selects the rows of an UPDATE or DELETE of one
// table.
//
// A server rounds a value to the type of an index that it searches. Its UPDATE and DELETE then test
// the condition again, but its SELECT does not. It thus finds a DATETIME of 10:00:00 for
// '10:00:00.4', and the gateway would write a row that one server leaves alone.
type Recheck struct {
	Write *semantics.Statement
	// Target is the written table, also if the statement names a view of it.
	Target *semantics.Source
	Mode   parse.Mode
	// Function returns the definition of a stored function that changes nothing, or nil.
	Function func(*parse.FuncCall) *catalog.Routine
}

// remedy is a way to make a query test a term for each row. Each one also serves in place of the
// earlier ones, but costs more.
type remedy uint8

const (
	noRemedy remedy = iota
	// repeatTerm adds "AND (term) IS TRUE". The query keeps its plan.
	repeatTerm
	// searchYears adds an empty range of years with OR. The server then searches the index for
	// ranges, as the write does. In a repetition, MySQL would replace the column with the value.
	searchYears
	// hideTerm puts the term into IF(), where no index can serve it.
	hideTerm
)

// Filter returns the query's condition for where, which is that of the write or of a view that it
// names. Each piece is a string, or a parse.Span of the text of where.
func (r Recheck) Filter(where semantics.Expr) (pieces []any) {
	if r.Target.Def == nil { // its indexes are unknown
		return []any{"IF(", where.Node.Range(), ", 1, 0)"}
	}
	isChanged := false
	for i, term := range Conjuncts(where.Node) {
		if i > 0 {
			pieces = append(pieces, " AND ")
		}
		check := termCheck{Recheck: r, unit: where.Unit}
		repetition := check.inspect(nil, term, false)
		switch check.remedy {
		case noRemedy:
			pieces = append(pieces, "(", term.Range(), ")")
		case repeatTerm:
			pieces = slices.Concat(pieces, []any{"(", term.Range(), ") AND ("}, repetition, []any{") IS TRUE"})
		case searchYears:
			pieces = append(pieces, "((", term.Range(), ") OR ", check.year, " > 2000 AND ", check.year, " < 2000)")
		case hideTerm:
			pieces = append(pieces, "IF(", term.Range(), ", 1, 0)")
		}
		isChanged = isChanged || check.remedy != noRemedy
	}
	if !isChanged {
		return []any{where.Node.Range()}
	}
	return pieces
}

// termCheck finds the remedy for one conjunct of a condition.
type termCheck struct {
	Recheck
	unit   *semantics.Unit
	remedy remedy
	year   parse.Span // the column for searchYears
}

func (t *termCheck) need(r remedy) { t.remedy = max(t.remedy, r) }

// inspect records the remedy that a condition needs, and appends the pieces that repeat it.
// isNegated is true below an odd number of NOTs, which a server moves into the comparisons.
func (t *termCheck) inspect(pieces []any, condition parse.Expr, isNegated bool) []any {
	// The client's own parentheses are enough, and more could exceed the parser's limit on nesting.
	switch x := condition.(type) {
	case *parse.Paren:
		return append(t.inspect(append(pieces, "("), x.Expr, isNegated), ")")
	case *parse.Binary:
		if x.Op == "AND" || x.Op == "OR" {
			pieces = t.inspect(pieces, x.Left, isNegated)
			return t.inspect(append(pieces, " "+x.Op+" "), x.Right, isNegated)
		}
	case *parse.Unary:
		if x.Op == "NOT" || x.Op == "!" {
			inner := *t
			inner.remedy = noRemedy
			inner.inspect(nil, x.Expr, !isNegated)
			// MariaDB would need a negated form of the comparisons that are added below.
			needsMore := inner.remedy > repeatTerm || t.Mode.MariaDB || !t.isRepeatable(x)
			if inner.remedy != noRemedy && needsMore {
				t.need(hideTerm)
			}
			t.need(inner.remedy)
			return append(pieces, t.repetition(x))
		}
	}
	if t.mayJoinInexactly(condition, isNegated) {
		t.need(hideTerm)
	}
	pieces = append(pieces, t.repetition(condition))
	for _, lookup := range t.lookups(condition, isNegated) {
		column := t.indexedColumn(lookup.operand)
		if column == nil {
			continue
		}
		// A query splits a comparison of rows, and then takes 20 for 2020. A write does neither.
		if lookup.isInRow && column.Kind == value.KindYear && t.Mode.MariaDB {
			t.need(hideTerm)
		}
		if t.isExact(column, lookup.key) {
			continue
		}
		t.need(repeatTerm)
		if !t.isRepeatable(condition) {
			t.need(hideTerm)
		}
		if column.Kind == value.KindYear {
			t.need(searchYears)
			t.year = lookup.operand.Range()
		}
		// MariaDB replaces a date or a DECIMAL with the key in the repetition, except inside a
		// call.
		isKept := isInteger(&column.Type) || column.Kind == value.KindBit || column == computedColumn
		if !t.Mode.MariaDB || isKept {
			continue
		}
		operand := lookup.operand.Range()
		if x, isRange := condition.(*parse.Between); isRange {
			pieces = append(pieces, " AND (COALESCE(", operand, ") < (", x.Low.Range(), ") OR COALESCE(", operand,
				") > (", x.High.Range(), ")) IS NOT TRUE")
		} else {
			pieces = append(pieces, " AND (COALESCE(", operand, ") <> (", lookup.key.Range(), ")) IS NOT TRUE")
		}
	}
	return pieces
}

// repetition returns the piece that repeats a comparison. One such as RAND() < 0.5 becomes TRUE,
// because the first evaluation of the term has tested it.
func (t *termCheck) repetition(condition parse.Expr) any {
	if t.isRepeatable(condition) {
		return condition.Range()
	}
	return "TRUE"
}

// lookup is an equality for which a server may search an index of operand for key.
type lookup struct {
	operand, key parse.Expr
	isInRow      bool
}

// lookups returns the equalities that a comparison may become.
func (t *termCheck) lookups(condition parse.Expr, isNegated bool) (found []lookup) {
	add := func(operand, key parse.Expr) { found = appendLookups(found, lookup{operand: operand, key: key}) }
	switch x := semantics.Unparen(condition).(type) {
	case *parse.InExpr: // a server turns a list of one value into an equality
		if len(x.List) == 1 && x.Not == isNegated {
			add(x.Expr, x.List[0])
		}
	case *parse.Between: // and also a range with equal limits
		if x.Not == isNegated {
			add(x.Expr, x.Low)
		}
	case *parse.Binary:
		if isEquality(x, isNegated) && quantifiedQuery(x) == nil {
			add(x.Left, x.Right)
			add(x.Right, x.Left)
		}
	}
	return found
}

// appendLookups appends l, or the lookups for its items if it compares rows.
func appendLookups(found []lookup, l lookup) []lookup {
	row, isRow := semantics.Unparen(l.operand).(*parse.Tuple)
	if !isRow {
		return append(found, l)
	}
	keys, _ := semantics.Unparen(l.key).(*parse.Tuple)
	for i, item := range row.Items {
		key := l.key // a subquery
		if keys != nil && i < len(keys.Items) {
			key = keys.Items[i]
		}
		found = appendLookups(found, lookup{operand: item, key: key, isInRow: true})
	}
	return found
}

func isEquality(x *parse.Binary, isNegated bool) bool {
	if isNegated {
		return x.Op == "<>"
	}
	return x.Op == "=" || x.Op == "<=>"
}

// quantifiedQuery returns the query of a comparison with ANY or ALL, or nil.
func quantifiedQuery(x *parse.Binary) parse.Query {
	if sub, ok := x.Right.(*parse.Subquery); ok && (sub.Kind == "ANY" || sub.Kind == "ALL") {
		return sub.Query
	}
	return nil
}

// mayJoinInexactly reports whether a condition has a subquery that only a query merges into its own
// tables and conditions, and whether it may then look up a value that is rounded.
func (t *termCheck) mayJoinInexactly(condition parse.Expr, isNegated bool) bool {
	var operand parse.Expr
	var node parse.Query
	switch x := semantics.Unparen(condition).(type) {
	case *parse.InExpr:
		if x.Not == isNegated {
			operand, node = x.Expr, x.Query
		}
	case *parse.Binary:
		if isEquality(x, isNegated) {
			operand, node = x.Left, quantifiedQuery(x)
		}
	case *parse.Subquery:
		if x.Kind == "EXISTS" && !isNegated {
			node = x.Query
		}
	case *parse.IsExpr: // MySQL moves a test of truth into the subquery
		return t.mayJoinInexactly(x.Expr, false)
	}
	query := t.unit.Queries[node]
	if query == nil {
		return false
	}
	query = query.Unparen()
	block := query.Block
	hasTables := block == nil || len(block.Sources) > 0
	// MySQL merges a subquery with tables into a write too, unless that has ORDER BY or LIMIT.
	isOrdered := len(t.Write.Root.OrderBy) > 0 || t.Write.Root.Limit != nil
	if hasTables && !isOrdered && !t.Mode.MariaDB {
		return false
	}
	for i, item := range itemsOfRow(operand) {
		column := t.indexedColumn(item)
		if column != nil && !t.isExactOutput(column, query, i) {
			return true
		}
	}
	if block == nil || block.Where == nil {
		return false
	}
	inner := termCheck{Recheck: t.Recheck, unit: block.Unit}
	inner.inspect(nil, block.Where, false)
	return inner.remedy != noRemedy
}

// itemsOfRow returns the items of a row, or else e itself unless it is nil.
func itemsOfRow(e parse.Expr) []parse.Expr {
	switch x := semantics.Unparen(e).(type) {
	case nil:
		return nil
	case *parse.Tuple:
		return x.Items
	}
	return []parse.Expr{e}
}

// computedColumn stands for the column of an index on an expression. Its type is unknown.
var computedColumn = &catalog.Column{}

// indexedColumn returns the indexed column of the target that a server may search for e, or nil.
func (t *termCheck) indexedColumn(e parse.Expr) *catalog.Column {
	def := t.Target.Def
	if column := t.targetColumn(e); column != nil {
		if def.IsIndexed(column.Name) {
			return column
		}
		return nil
	}
	// A server replaces an expression with the indexed generated column that has that definition.
	isComputed := func(part catalog.IndexPart) bool {
		column := def.Column(part.Column)
		return column == nil || column.Generated != ""
	}
	hasComputedPart := func(x catalog.Index) bool { return slices.ContainsFunc(x.Parts, isComputed) }
	if !slices.ContainsFunc(def.Indexes, hasComputedPart) {
		return nil
	}
	readsTarget := false
	parse.Walk(e, func(n parse.Node) bool {
		if name, ok := n.(*parse.ColumnRef); ok {
			// A view can compute its column from those of the target.
			column := t.unit.ColumnOf(name)
			mayBeOfTarget := column != nil && (column.Source == t.Target || column.Source.IsView())
			readsTarget = readsTarget || mayBeOfTarget
		}
		_, isQuery := n.(parse.Query)
		return !readsTarget && !isQuery
	})
	if readsTarget {
		return computedColumn
	}
	return nil
}

// targetColumn returns the column of the target that e names, also through views, or nil.
func (t *termCheck) targetColumn(e parse.Expr) *catalog.Column {
	column := t.unit.ColumnOf(e)
	if column == nil {
		return nil
	}
	if column = column.Origin(); column.Source != t.Target {
		return nil
	}
	return column.Def
}

// isExact reports whether a query and a write are known to find the same rows for "column = key".
func (t *termCheck) isExact(column *catalog.Column, key parse.Expr) bool {
	key = semantics.Unparen(key)
	if t.isAlwaysTested(column) || t.targetColumn(key) != nil || t.fits(key, &column.Type) {
		return true
	}
	if sub, isSubquery := key.(*parse.Subquery); isSubquery {
		if t.Mode.MariaDB { // its writes round the result of a subquery too
			return true
		}
		query := t.unit.Queries[sub.Query]
		return query != nil && len(query.Outputs) == 1 && t.isExactOutput(column, query.Unparen(), 0)
	}
	if !t.isRepeatable(key) && !readsTables(key) { // it is no constant, so no server looks it up
		return true
	}
	if !isLiteral(key) {
		return false
	}
	switch column.Kind {
	case value.KindInt, value.KindUint, value.KindDecimal:
		// MySQL compares a literal exactly. MariaDB does so for the one row of a unique key.
		return !t.Mode.MariaDB || t.isUnique(column)
	case value.KindYear, value.KindFloat, value.KindDouble:
		return true
	}
	return false
}

// isAlwaysTested reports whether a query tests an equality again after it has searched an index of
// the column.
func (t *termCheck) isAlwaysTested(column *catalog.Column) bool {
	switch column.Kind {
	case value.KindString, value.KindBytes:
		return true
	case value.KindFloat, value.KindDouble:
		return t.Mode.MariaDB || column.Length == 0 // not FLOAT(M,D)
	case value.KindYear, value.KindEnum, value.KindSet:
		return t.Mode.MariaDB
	}
	return false
}

// isExactOutput is like isExact for the result column of a query at position i.
func (t *termCheck) isExactOutput(column *catalog.Column, query *semantics.Query, i int) bool {
	if isText := semantics.Classify(&column.Type).Class == semantics.Text; isText {
		return true
	}
	if query.Open || i >= len(query.Outputs) {
		return false
	}
	if query.Block == nil {
		return !slices.ContainsFunc(query.Arms, func(arm *semantics.Query) bool {
			return !t.isExactOutput(column, arm.Unparen(), i)
		})
	}
	inner := termCheck{Recheck: t.Recheck, unit: query.Unit}
	if item := query.Outputs[i].Expr; item != nil {
		// A server replaces such a query with its item.
		if len(query.Block.Sources) == 0 && isLiteral(item) {
			return inner.isExact(column, item)
		}
		return inner.fits(item, &column.Type)
	}
	return holds(&column.Type, query.OutputType(i))
}

// fits reports whether every value of e is known to become one of type to without rounding.
func (t *termCheck) fits(e parse.Expr, to *catalog.Type) bool {
	switch x := semantics.Unparen(e).(type) {
	case *parse.ColumnRef:
		column := t.unit.ColumnOf(x)
		if column == nil {
			return false
		}
		if query := column.Source.Query; query != nil && column.Type == nil {
			probe := &catalog.Column{Type: *to}
			return t.isExactOutput(probe, query.Unparen(), slices.Index(column.Source.Columns, column))
		}
		return holds(to, column.Type)
	case *parse.FuncCall:
		if IsStored(x, t.Mode) {
			def := t.function(x)
			return def != nil && holds(to, &def.Returns)
		}
		if len(x.Args) == 1 && (x.Name == "MIN" || x.Name == "MAX") {
			return t.fits(x.Args[0], to)
		}
	}
	return false
}

// holds reports whether a value of type from, which may be nil, needs no rounding to become one of
// type to.
func holds(to, from *catalog.Type) bool {
	switch {
	case from == nil:
		return false
	case isInteger(to):
		return isInteger(from)
	case to.Kind == value.KindDate, to.Kind == value.KindDateTime, to.Kind == value.KindTime,
		to.Kind == value.KindDecimal:
		return from.Kind == to.Kind && from.Scale <= to.Scale
	}
	return to.SQL != "" && from.Definition() == to.Definition()
}

func isInteger(t *catalog.Type) bool { return t.Kind == value.KindInt || t.Kind == value.KindUint }

// isLiteral reports whether key reaches the server as a literal.
func isLiteral(key parse.Expr) bool {
	switch x := semantics.Unparen(key).(type) {
	case *parse.Literal, *parse.Param:
		return true
	case *parse.Unary:
		return isLiteral(x.Expr)
	}
	return false
}

func (t *termCheck) isUnique(c *catalog.Column) bool {
	return slices.ContainsFunc(t.Target.Def.Indexes, func(x catalog.Index) bool {
		return x.Unique && len(x.Parts) == 1 && x.Parts[0].Column == c.Name
	})
}

// function returns the definition of a stored function that changes nothing, or nil.
func (t *termCheck) function(call *parse.FuncCall) *catalog.Routine {
	if t.unit.View != nil { // the name may mean a function of the view's database
		return nil
	}
	return t.Function(call)
}

// isRepeatable reports whether a second evaluation of e has the same result and no effect.
func (t *termCheck) isRepeatable(e parse.Expr) bool {
	isRepeatable := true
	// A view or a WITH query can hide a call of RAND().
	t.unit.Walk(e, func(unit *semantics.Unit, n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			source := unit.Tables[x]
			isExpanded := source != nil && source.Query != nil
			isTable := source != nil && source.Def != nil && source.Def.View == nil
			isRepeatable = isRepeatable && (isExpanded || isTable)
		case *parse.Binary:
			isRepeatable = isRepeatable && x.Op != ":="
		case *parse.FuncCall:
			varies := Call(x).Is(Nondeterministic | Sleep)
			if IsStored(x, t.Mode) {
				def := (&termCheck{Recheck: t.Recheck, unit: unit}).function(x)
				varies = def == nil || !def.Deterministic
			}
			isRepeatable = isRepeatable && !varies
		}
		return isRepeatable
	})
	return isRepeatable
}

func readsTables(e parse.Expr) (found bool) {
	parse.Walk(e, func(n parse.Node) bool {
		_, isTable := n.(*parse.TableRef)
		found = found || isTable
		return !found
	})
	return found
}
