package stored

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// If an IF or CASE chooses a BIT column, MySQL sends the column's bytes even where the item is a
// DECIMAL. The byte 49 then looks like the number 1.

// bitNames has the lowercase names that may denote a BIT somewhere in a query.
type bitNames map[string]bool

// mayBeBit reports whether an expression may pass the value of such a column on unchanged.
func (names bitNames) mayBeBit(e parse.Expr) bool {
	e = semantics.Unparen(e)
	if results, _ := resultsOf(e); results != nil {
		return slices.ContainsFunc(results, names.mayBeBit)
	}
	switch x := e.(type) {
	case *parse.ColumnRef:
		return names[strings.ToLower(x.Name.Name)]
	case *parse.FuncCall:
		computesNumber := slices.Contains([]string{"SUM", "AVG", "COUNT", "CAST", "CONVERT"}, x.Name)
		return !computesNumber && slices.ContainsFunc(x.Args, names.mayBeBit)
	case *parse.Subquery:
		return contains(x, func(n parse.Node) bool {
			query, ok := n.(*parse.SelectStmt)
			return ok && slices.ContainsFunc(query.Items, func(item parse.SelectItem) bool {
				return item.Star && len(names) > 0 || names.mayBeBit(item.Expr)
			})
		})
	}
	return false
}

// isChoice reports whether an item may be such a choice.
func (names bitNames) isChoice(item parse.SelectItem) bool {
	_, passesOn := resultsOf(semantics.Unparen(item.Expr))
	return passesOn && names.mayBeBit(item.Expr)
}

// addAliases adds the names that items give to a BIT. One alias can lead to another.
func (names bitNames) addAliases(items []parse.SelectItem) {
	for known := 0; known < len(names); {
		known = len(names)
		for _, item := range items {
			// In a UNION, a NULL takes the type of the other queries.
			literal, isLiteral := item.Expr.(*parse.Literal)
			isNull := isLiteral && literal.Kind == parse.LitNull
			if isNull || names.mayBeBit(item.Expr) {
				names[strings.ToLower(item.Alias.Name)] = true
			}
		}
	}
}

// findBits returns the names of BITs in a query and its views. It fails if one of them has such a
// choice as an item. If editsItems is true, it ignores the outermost items, which the caller turns
// into numbers.
func (r *Runner) findBits(tree parse.Query, editsItems bool) (bitNames, error) {
	var items []parse.SelectItem
	var listed []parse.Ident // as in (SELECT ...) AS d (a, b)
	names, seen := bitNames{}, map[*catalog.Table]bool{}
	var visit func(parse.Node) bool
	visit = func(n parse.Node) bool {
		if with := semantics.WithOf(n); with != nil {
			for _, cte := range with.CTEs {
				listed = append(listed, cte.Columns...)
			}
		}
		switch x := n.(type) {
		case *parse.SelectStmt:
			if isEdited := editsItems && x == onlySelect(tree); !isEdited {
				items = append(items, x.Items...)
			}
		case *parse.Derived:
			listed = append(listed, x.Columns...)
		case *parse.TableRef:
			def := r.tableNamed(x.Table)
			if def == nil || seen[def] {
				break
			}
			seen[def] = true
			for i := range def.Columns {
				if def.Columns[i].Kind == value.KindBit {
					names[strings.ToLower(def.Columns[i].Name)] = true
				}
			}
			if query := r.parseView(r.databaseOf(x.Table), def); query != nil {
				parse.Walk(query, visit)
			}
		}
		return true
	}
	parse.Walk(tree, visit)
	if len(names) == 0 {
		return nil, nil
	}
	for _, column := range listed {
		names[strings.ToLower(column.Name)] = true
	}
	names.addAliases(items)
	if slices.ContainsFunc(items, names.isChoice) {
		return nil, refuse("a choice between a BIT and another number in a view or subquery")
	}
	return names, nil
}

// choosesUnknown reports whether an item is a choice of a column whose type is not in the catalog.
func (r *Runner) choosesUnknown(tree parse.Query, item parse.Expr) bool {
	results, passesOn := resultsOf(semantics.Unparen(item))
	return passesOn && slices.ContainsFunc(results, func(e parse.Expr) bool {
		if column, ok := semantics.Unparen(e).(*parse.ColumnRef); ok {
			return r.columnOf(tree, program.Ref{Use: program.Compared, Column: column.Name.Name}) == nil
		}
		return r.choosesUnknown(tree, e)
	})
}

// parseView returns the query of a view, or nil for a table and for a query that cannot be parsed.
func (r *Runner) parseView(database string, def *catalog.Table) parse.Statement {
	db := r.back.Route.Snapshot().Catalog.Database(database)
	if def.View == nil || db == nil {
		return nil
	}
	var edits parse.Edits
	text, mode := []byte(def.View.Definition), r.back.Mode.WithSQLMode("")
	useClientName(&edits, text, mode, db)
	tree, err := parse.Parse(edits.Apply(nil, text), mode)
	if err != nil {
		return nil
	}
	return tree
}
