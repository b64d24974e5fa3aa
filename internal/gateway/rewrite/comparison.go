package rewrite

import (
	"cmp"
	"encoding/hex"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// MySQL converts a constant to the type of the column that it is compared with, but leaves a
// variable as it is. A YEAR of 2020 thus equals 20, and differs from a variable that holds 20. This
// file finds the variables that a literal therefore cannot replace. MariaDB converts both alike,
// and spares only the result of a nondeterministic function.

// Comparison is a variable that a statement compares with a column, alone or within an expression.
type Comparison struct {
	Column string     // the name without its table, or "" for any column
	Table  string     // the table that qualifies the column, or "" if the statement names none
	Kind   value.Kind // of the variable's value, or KindNull for NULL
	Text   string     // that value, as a server prints it
	// Within is the compared expression, or nil if that is the variable itself.
	Within parse.Expr
	// isInSubquery is true if a subquery selects the variable, or the expression with it.
	isInSubquery bool
	// mayBeComputed is true if Column is also the alias of an expression in the statement.
	mayBeComputed bool
}

// DependsOnLiteral reports whether the comparison can have another result if a literal replaces the
// variable. tables is as for MayMeet.
func (c Comparison) DependsOnLiteral(tables []*catalog.Table) bool {
	return c.MayMeet(tables, func(t *catalog.Type) bool { return !c.isAlikeBeside(t) })
}

// MayMeet reports whether the compared column may have a type that matches. tables are those of the
// statement, with nil for one whose columns are unknown. A name that none of them has is an alias,
// which may stand for any of their columns.
func (c Comparison) MayMeet(tables []*catalog.Table, matches func(*catalog.Type) bool) bool {
	var isNamed, namedMatches, anyMatches bool
	isOwner := func(t *catalog.Table) bool { return t != nil && t.Name == c.Table }
	if c.Table != "" && slices.Contains(tables, nil) && !slices.ContainsFunc(tables, isOwner) {
		return true
	}
	for _, table := range tables {
		if table == nil {
			anyMatches = true
			continue
		}
		for i := range table.Columns {
			column := &table.Columns[i]
			isMatch := matches(&column.Type)
			anyMatches = anyMatches || isMatch
			if strings.EqualFold(column.Name, c.Column) {
				isNamed, namedMatches = true, namedMatches || isMatch
			}
		}
	}
	return namedMatches || !isNamed && anyMatches
}

// Meets is like MayMeet, but is true only if each column that the name may stand for matches.
func (c Comparison) Meets(tables []*catalog.Table, matches func(*catalog.Type) bool) bool {
	if c.mayBeComputed {
		return false
	}
	isNamed := false
	for _, table := range tables {
		if table == nil && c.Table == "" {
			return false
		}
		column := table.Column(c.Column)
		if column == nil || c.Table != "" && c.Table != table.Name {
			continue
		}
		if !matches(&column.Type) {
			return false
		}
		isNamed = true
	}
	return isNamed
}

// isAlikeBeside reports whether the variable and its literal are known to compare alike with a
// column of type t.
func (c Comparison) isAlikeBeside(t *catalog.Type) bool {
	isAlone := c.Within == nil
	hasKind := func(kinds ...value.Kind) bool { return slices.Contains(kinds, c.Kind) }
	switch {
	case t.Kind == value.KindTime && props.HasFraction(c.Text): // a server rounds only the literal
		return false
	case isAlone && hasKind(value.KindNull, t.Kind):
		return true
	case t.Kind == value.KindYear:
		return isAlone && hasKind(value.KindInt, value.KindUint) && !props.IsShortYear(c.Text)
	case t.Kind == value.KindTime:
		return false
	case t.Kind == value.KindDate, t.Kind == value.KindDateTime:
		if !isAlone {
			return props.ReturnsDate(c.Within)
		}
		// A server rejects a literal that is no date, but only warns of such a variable.
		_, err := time.Parse(time.DateOnly, c.Text[:min(len(c.Text), len(time.DateOnly))])
		return err == nil || hasKind(value.KindDate, value.KindDateTime)
	case t.Base == "bigint", t.Kind == value.KindDecimal:
		// A server compares these columns with a string or a double as doubles, unless it converts.
		isExact := hasKind(value.KindNull, value.KindInt, value.KindUint, value.KindDecimal)
		if !isAlone {
			_, isArithmetic := c.Within.(*parse.Binary)
			return isExact && isArithmetic
		}
		if hasKind(value.KindDate, value.KindDateTime, value.KindTime) {
			return false
		}
		return isExact || c.isExactAsDouble(t)
	}
	return true
}

// isExactAsDouble reports whether the value equals as a double only the values of t that it equals
// exactly.
func (c Comparison) isExactAsDouble(t *catalog.Type) bool {
	const exactDigits, exactIntegers = 15, 1 << 53
	if n, err := strconv.ParseInt(c.Text, 10, 64); err == nil && t.Scale == 0 {
		return -exactIntegers < n && n < exactIntegers
	}
	number, _ := strconv.ParseFloat(c.Text, 64) // 0 for other text
	hasFewDigits := c.Kind == value.KindDouble || len(c.Text) <= exactDigits
	return hasFewDigits && math.Abs(number) < math.Pow10(exactDigits)
}

// withLiteral returns c with the value of a user variable, as Values.UserVars has it.
func (c Comparison) withLiteral(literal string) Comparison {
	c.Text = literal
	opening, quoted, isString := strings.Cut(strings.TrimSuffix(literal, "'"), "'")
	switch {
	case literal == "NULL":
		c.Kind = value.KindNull
	case isString:
		c.Kind, c.Text = value.KindString, quoted
		if data, err := hex.DecodeString(quoted); err == nil && strings.HasSuffix(opening, "x") {
			c.Text = string(data)
		}
	case strings.Trim(literal, "-0123456789") == "":
		c.Kind = value.KindInt
	case strings.Trim(literal, "-0123456789.") == "":
		c.Kind = value.KindDecimal
	default:
		c.Kind = value.KindDouble
	}
	return c
}

// isConvertedAsLiteral reports whether a server would convert the literal of a user variable in a
// comparison. It also adds the variable's comparisons to the result.
func (w *rewriter) isConvertedAsLiteral(x *parse.Variable, literal string) (isConverted bool) {
	if w.mariaDB {
		return false
	}
	if w.compared == nil {
		w.compared = Comparisons(w.stmt, func(n parse.Node) bool {
			variable, ok := n.(*parse.Variable)
			return ok && !variable.System
		})
	}
	for _, c := range w.compared[x.Span] {
		if c.isInSubquery { // there, MySQL takes a user variable for a constant
			continue
		}
		c = c.withLiteral(literal)
		w.out.Comparisons = append(w.out.Comparisons, c)
		isConverted = isConverted || c.DependsOnLiteral(w.v.Tables)
	}
	return isConverted
}

// Comparisons returns the comparisons with columns in a statement, by the span of each node for
// which isVariable is true. The caller must fill in Kind and Text.
func Comparisons(stmt parse.Node, isVariable func(parse.Node) bool) map[parse.Span][]Comparison {
	found := map[parse.Span][]Comparison{}
	names := aliasesOf(stmt)
	parse.Walk(stmt, func(n parse.Node) bool {
		var columns []Comparison
		var others []comparedValue
		for _, operand := range valuesOf(comparedOperands(n), false) {
			if column, ok := operand.Expr.(*parse.ColumnRef); ok && !isVariable(column) {
				columns = append(columns, names.resolve(column)...)
			} else {
				others = append(others, operand)
			}
		}
		// Otherwise a long list of columns and variables would take quadratic time.
		if len(columns) > maxColumns {
			columns = []Comparison{{}}
		}
		for i := 0; len(columns) > 0 && i < len(others); i++ {
			for _, variable := range variablesOfConstant(others[i].Expr, isVariable) {
				within, at := others[i].Expr, variable.Range()
				if variable == parse.Node(within) {
					within = nil
				}
				for _, column := range columns {
					column.Within, column.isInSubquery = within, others[i].isInSubquery
					found[at] = append(found[at], column)
				}
			}
		}
		return true
	})
	return found
}

// A comparison with more than maxColumns columns counts as one with any column.
const maxColumns = 16

// aliases has what the names in a statement may stand for, without regard to their scopes.
type aliases struct {
	tables  map[string]string   // the table of each qualifier
	columns map[string][]string // by alias in lower case; "" is any column
	// computed has the aliases of other expressions than columns, in lower case.
	computed map[string]bool
}

func aliasesOf(stmt parse.Node) aliases {
	a := aliases{tables: map[string]string{}, columns: map[string][]string{}, computed: map[string]bool{}}
	addColumn := func(alias parse.Ident, column string) {
		if key := strings.ToLower(alias.Name); key != "" && !strings.EqualFold(key, column) {
			a.columns[key] = append(a.columns[key], column)
		}
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		var listed []parse.Ident
		switch x := n.(type) {
		case *parse.TableRef:
			a.tables[cmp.Or(x.Alias.Name, x.Table.Name.Name)] = x.Table.Name.Name
		case *parse.Derived:
			listed = x.Columns
		case *parse.SelectStmt:
			for _, item := range x.Items {
				if column, ok := semantics.Unparen(item.Expr).(*parse.ColumnRef); ok {
					addColumn(item.Alias, column.Name.Name)
				} else {
					a.computed[strings.ToLower(item.Alias.Name)] = true
				}
			}
		}
		if with := semantics.WithOf(n); with != nil {
			for _, cte := range with.CTEs {
				listed = slices.Concat(listed, cte.Columns)
			}
		}
		for _, alias := range listed {
			addColumn(alias, "")
		}
		return true
	})
	return a
}

// resolve returns the columns of tables that ref may stand for.
func (a aliases) resolve(ref *parse.ColumnRef) []Comparison {
	columns := []Comparison{{Column: ref.Name.Name, Table: a.tables[ref.Table.Name.Name]}}
	columns[0].mayBeComputed = columns[0].Table == "" && a.computed[strings.ToLower(ref.Name.Name)]
	for i := 0; i < len(columns) && len(columns) <= maxColumns; i++ {
		for _, name := range a.columns[strings.ToLower(columns[i].Column)] {
			if column := (Comparison{Column: name}); !slices.Contains(columns, column) {
				columns = append(columns, column)
			}
		}
	}
	return columns
}

// variablesOfConstant returns the variables in e, or nil if e reads a column and so is no constant
// without them either. It leaves out those of inner comparisons.
func variablesOfConstant(e parse.Expr, isVariable func(parse.Node) bool) (variables []parse.Node) {
	readsColumn := false
	parse.Walk(e, func(n parse.Node) bool {
		if isVariable(n) {
			variables = append(variables, n)
			return false
		}
		switch n.(type) {
		case *parse.ColumnRef, *parse.TableRef:
			readsColumn = true
		}
		return !readsColumn && comparedOperands(n) == nil
	})
	if readsColumn {
		return nil
	}
	return variables
}

// comparedOperands returns the operands that n compares with each other, or nil.
func comparedOperands(n parse.Node) []parse.Expr {
	switch x := n.(type) {
	case *parse.Binary:
		if slices.Contains([]string{"=", "<=>", "<>", "!=", "<", "<=", ">", ">="}, x.Op) {
			return []parse.Expr{x.Left, x.Right}
		}
	case *parse.Between:
		return []parse.Expr{x.Expr, x.Low, x.High}
	case *parse.InExpr:
		if x.Query != nil {
			return []parse.Expr{x.Expr, &parse.Subquery{Query: x.Query}}
		}
		return slices.Concat([]parse.Expr{x.Expr}, x.List)
	case *parse.CaseExpr:
		var operands []parse.Expr
		for i := 0; x.Operand != nil && i < len(x.Whens); i++ {
			operands = append(operands, x.Whens[i].Cond)
		}
		if operands != nil {
			return append(operands, x.Operand)
		}
	case *parse.FuncCall:
		if x.Name == "NULLIF" {
			return x.Args
		}
	}
	return nil
}

// comparedValue is an operand of a comparison, or an item of one.
type comparedValue struct {
	parse.Expr
	isInSubquery bool
}

// valuesOf replaces the rows and subqueries among operands with their items, and removes the
// parentheses and plus signs that a server ignores.
func valuesOf(operands []parse.Expr, isInSubquery bool) (values []comparedValue) {
	for _, operand := range operands {
		var inner []parse.Expr
		switch x := operand.(type) {
		case *parse.Paren:
			inner = []parse.Expr{x.Expr}
		case *parse.Unary:
			if x.Op == "+" {
				inner = []parse.Expr{x.Expr}
			}
		case *parse.Tuple:
			inner = x.Items
		case *parse.Subquery:
			inner = itemsOf(x.Query)
		}
		if inner == nil {
			values = append(values, comparedValue{operand, isInSubquery})
		}
		_, isSubquery := operand.(*parse.Subquery)
		values = append(values, valuesOf(inner, isInSubquery || isSubquery)...)
	}
	return values
}

// itemsOf returns the expressions that a query, which may be nil, selects.
func itemsOf(query parse.Query) (items []parse.Expr) {
	for _, item := range topItems(query) {
		if item.Expr != nil {
			items = append(items, item.Expr)
		}
	}
	return items
}
