package stored

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A server computes a DECIMAL with other digits than it shows. For example, 1/3 is shown as 0.3333
// and assigned as 0.333333333, and 0 * 1.5 is shown as 0.0 and stored in a string as 0.

// allDigits returns what must enclose a DECIMAL item for the text to be the value that a server
// would assign. isText is true if the item is then a string.
func (r *Runner) allDigits(
	tree parse.Query, item parse.Expr, col wire.Column, targets []*catalog.Type,
) (before, after string, isText bool, _ error) {
	const maxScale, maxWholeDigits = 30, 35
	mayHideDigits := col.Decimals >= maxScale || contains(tree, r.mayDivide)
	becomesText := slices.ContainsFunc(targets, func(t *catalog.Type) bool { return !takesNumber(t) })
	// A server puts the expressions of a derived table in place of its columns.
	showsScale := keepsScale(item) && !contains(tree, r.mayBeMaterialized)
	switch {
	case len(targets) == 0, !mayHideDigits && (!becomesText || showsScale):
		return "", "", false, nil
	case !becomesText && int(col.Length)-int(col.Decimals) <= maxWholeDigits:
		return "CAST(", " AS DECIMAL(65, 30))", false, nil
	// JSON keeps the digits as they are, which CAST to a string does not.
	case !r.mariaDB:
		return "CONCAT(CAST(", " AS JSON))", true, nil
	}
	// So does a user variable.
	name, err := r.hide("''", "", "")
	return "CONCAT(@" + value.Ident(name) + " := ", ")", true, err
}

func (r *Runner) mayDivide(n parse.Node) bool {
	if x, ok := n.(*parse.TableRef); ok {
		def := r.tableNamed(x.Table)
		return def != nil && def.View != nil
	}
	return divides(n)
}

func divides(n parse.Node) bool {
	switch x := n.(type) {
	case *parse.Binary:
		return x.Op == "/"
	case *parse.FuncCall:
		return x.Name == "AVG"
	}
	return false
}

// keepsScale reports whether a DECIMAL expression on the columns of tables is known to have as many
// digits as it shows. COALESCE(1, 0.5) does not, and neither does arithmetic.
func keepsScale(e parse.Expr) bool {
	switch x := semantics.Unparen(e).(type) {
	case *parse.ColumnRef, *parse.Literal:
		return true
	case *parse.FuncCall:
		passesOn := (x.Name == "MIN" || x.Name == "MAX") && len(x.Args) == 1
		return x.Name == "CAST" || passesOn && keepsScale(x.Args[0])
	}
	return false
}

// checkStarDigits refuses a DECIMAL column of a query with a star if its text may not be the value
// that a server would assign. The gateway cannot enclose such an item.
func (r *Runner) checkStarDigits(tree parse.Query, col wire.Column, targets []*catalog.Type) error {
	var hasQuotient, hasOtherScale bool
	var visit func(parse.Node) bool
	visit = func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			// A server stores the rows of a derived table that groups, and so rounds them.
			if x != onlySelect(tree) && (x.GroupBy != nil || x.Distinct) {
				return false
			}
			for _, item := range x.Items {
				if !item.Star && !keepsScale(item.Expr) {
					hasOtherScale = true
					hasQuotient = hasQuotient || contains(item.Expr, divides)
				}
			}
		case *parse.TableRef:
			if def := r.tableNamed(x.Table); def != nil {
				if query := r.parseView(r.databaseOf(x.Table), def); query != nil {
					parse.Walk(query, visit)
				}
			}
		}
		return true
	}
	parse.Walk(tree, visit)
	mayDiffer := func(t *catalog.Type) bool {
		roundsAlike := t.Kind == value.KindDecimal && t.Scale == int(col.Decimals)
		losesDigits, gainsZeros := hasQuotient && !roundsAlike, hasOtherScale && !takesNumber(t)
		return losesDigits || gainsZeros
	}
	if slices.ContainsFunc(targets, mayDiffer) {
		return refuse("assigning a DECIMAL from a query with both * and computed columns")
	}
	return nil
}

// namesItem reports whether a key of ORDER BY or GROUP BY is the position of the ith item, or has
// its alias.
func namesItem(key parse.Expr, query *parse.SelectStmt, i int, sql []byte) bool {
	return isPositionOf(key, i, sql) || hasAlias(key, query.Items[i])
}

func isPositionOf(key parse.Expr, i int, sql []byte) bool {
	key = semantics.Unparen(key)
	if sign, ok := key.(*parse.Unary); ok && sign.Op == "+" { // a server's parser drops that sign
		return isPositionOf(sign.Expr, i, sql)
	}
	position, err := strconv.Atoi(string(key.Range().Text(sql)))
	return err == nil && position == i+1
}

func hasAlias(e parse.Expr, item parse.SelectItem) bool {
	return contains(e, func(n parse.Node) bool {
		name, ok := n.(*parse.ColumnRef)
		return ok && name.Table.Name.Name == "" && strings.EqualFold(name.Name.Name, item.Alias.Name)
	})
}

func (r *Runner) isGroupedBy(query *parse.SelectStmt, i int, sql []byte) bool {
	item := r.spelling(query.Items[i].Expr, sql)
	return slices.ContainsFunc(query.GroupBy, func(key parse.OrderItem) bool {
		return namesItem(key.Expr, query, i, sql) || slices.Equal(r.spelling(key.Expr, sql), item)
	})
}

// spelling returns the tokens of an expression without the qualifiers, quotes and case of names.
func (r *Runner) spelling(e parse.Expr, sql []byte) (words []string) {
	text := semantics.Unparen(e).Range().Text(sql)
	tokens := parse.Lexemes(text, r.back.Mode)
	for i, token := range tokens {
		if token.Word != "." && tokens.At(i+1).Word != "." {
			words = append(words, cmp.Or(strings.ToUpper(token.Name), string(token.Text(text))))
		}
	}
	return words
}

// isNamedByHaving reports whether HAVING may use an item, and so compare its hidden digits.
func isNamedByHaving(query *parse.SelectStmt, item parse.SelectItem) bool {
	return query.Having != nil && hasAlias(query.Having, item)
}

// isNamedByClause reports whether ORDER BY or HAVING may use the ith item. They would compare its
// digits as strings.
func isNamedByClause(query *parse.SelectStmt, i int, sql []byte) bool {
	item := query.Items[i]
	// Without an alias, they can name the item of a derived table's column by that column.
	if column, ok := semantics.Unparen(item.Expr).(*parse.ColumnRef); ok && item.Alias.Name == "" {
		item.Alias = column.Name
	}
	isSortKey := func(key parse.OrderItem) bool { return isPositionOf(key.Expr, i, sql) || hasAlias(key.Expr, item) }
	return slices.ContainsFunc(query.OrderBy, isSortKey) || isNamedByHaving(query, item)
}

// moveOriginal prepares a query for a copy of its ith item at the index to, which the other clauses
// then use.
func (r *Runner) moveOriginal(edits *parse.Edits, query *parse.SelectStmt, i, to int, sql []byte) error {
	mayVary := func(n parse.Node) bool {
		call, isCall := n.(*parse.FuncCall)
		isRandom := isCall && props.Call(call).Is(props.Nondeterministic)
		return isRandom || isAssignment(n) || r.isStoredCall(n)
	}
	if contains(query.Items[i].Expr, mayVary) {
		return refuse("ORDER BY or HAVING on a DECIMAL item that calls a function and is assigned")
	}
	for _, key := range query.OrderBy {
		if isPositionOf(key.Expr, i, sql) {
			edits.Replace(key.Expr.Range(), strconv.Itoa(to+1))
		}
	}
	return nil
}
