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

// choosesBit reports whether an item of a query may be such a choice.
func (r *Runner) choosesBit(tree parse.Query, item parse.Expr) bool {
	return !r.mariaDB && choosesColumn(item, func(name string) bool {
		t := r.columnOf(tree, program.Ref{Use: program.Compared, Column: name})
		return t == nil || t.Kind == value.KindBit
	})
}

func choosesColumn(item parse.Expr, matches func(name string) bool) bool {
	results, passesOn := resultsOf(semantics.Unparen(item))
	return passesOn && slices.ContainsFunc(results, func(e parse.Expr) bool {
		if column, ok := semantics.Unparen(e).(*parse.ColumnRef); ok {
			return matches(column.Name.Name)
		}
		return choosesColumn(e, matches)
	})
}

// hidesBitChoice reports whether a query or one of its views has such a choice as an item. If
// editsItems is true, it ignores the outermost items, which the caller turns into numbers.
func (r *Runner) hidesBitChoice(tree parse.Query, editsItems bool) bool {
	var items []parse.SelectItem
	bitNames, seen := map[string]bool{}, map[*catalog.Table]bool{}
	var visit func(parse.Node) bool
	visit = func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			if isEdited := editsItems && n == parse.Node(tree); !isEdited {
				items = append(items, x.Items...)
			}
		case *parse.TableRef:
			def := r.tableNamed(x.Table)
			if def == nil || seen[def] {
				break
			}
			seen[def] = true
			for i := range def.Columns {
				if def.Columns[i].Kind == value.KindBit {
					bitNames[strings.ToLower(def.Columns[i].Name)] = true
				}
			}
			if query := r.parseView(r.databaseOf(x.Table), def); query != nil {
				parse.Walk(query, visit)
			}
		}
		return true
	}
	parse.Walk(tree, visit)
	isBit := func(name string) bool { return bitNames[strings.ToLower(name)] }
	// Inner queries come later, and can give a BIT column another name.
	for _, item := range slices.Backward(items) {
		if column, ok := item.Expr.(*parse.ColumnRef); ok && isBit(column.Name.Name) {
			bitNames[strings.ToLower(item.Alias.Name)] = true
		}
	}
	return slices.ContainsFunc(items, func(item parse.SelectItem) bool {
		return !item.Star && choosesColumn(item.Expr, isBit)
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
