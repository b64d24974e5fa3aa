package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// ReadColumns describes the columns that a statement may read, by name alone. The zero value stands
// for all columns.
type ReadColumns struct {
	isListed bool
	names    []string
}

// HasAny reports whether the statement may read one of the columns.
func (r ReadColumns) HasAny(columns []string) bool {
	return slices.ContainsFunc(columns, func(name string) bool { return !r.isListed || indexFold(r.names, name) >= 0 })
}

// readColumns returns Properties.ReadColumns and Properties.ReadsServerFilled.
func (e Env) readColumns(s Statement, uses Uses) (_ ReadColumns, serverFilled bool) {
	// The tree does not show what a procedure or stored function reads.
	analyzed := s.Class == Read || s.Class == Write
	if !analyzed || uses&CallsStored != 0 {
		return ReadColumns{}, true
	}
	var filled, reported []string
	for _, name := range s.Tables {
		// A view may rename such a column, and a versioned table has hidden timestamps.
		_, t := e.table(name)
		if t == nil || t.View != nil || t.Versioned {
			return ReadColumns{}, true
		}
		filled = append(filled, FilledColumns(t, e.Mode)...)
		if id := t.AutoIncrement(); id != nil && isUpsert(s.Tree) {
			reported = append(reported, id.Name)
		}
	}
	read := namedColumns(s.Tree, s.Src, e.Mode)
	read.names = append(read.names, reported...)
	return read, read.HasAny(filled)
}

func isUpsert(stmt parse.Statement) bool {
	x, isInsert := stmt.(*parse.InsertStmt)
	return isInsert && len(x.OnDuplicate) > 0
}

// namedColumns returns the columns that a statement on base tables reads.
func namedColumns(stmt parse.Statement, src []byte, mode parse.Mode) ReadColumns {
	var names []string
	// A star reads nothing by itself in EXISTS, or in a derived table whose columns keep their
	// names. The walk meets these before their queries.
	var enclosed []parse.Query
	isStar := func(x parse.SelectItem) bool { return x.Star }
	readsAll := contains(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.ColumnRef:
			if indexFold(names, x.Name.Name) < 0 {
				names = append(names, x.Name.Name)
			}
			return strings.EqualFold(x.Name.Name, "_rowid") // another name for an integer key
		case *parse.Default: // MariaDB evaluates the default anew, with the values of the row
			return x.Column.Name != ""
		case *parse.TableRef: // the partition or period of a row depends on its columns
			return parse.Lexemes(x.Extra.Text(src), mode).Has("PARTITION", "FOR")
		case *parse.Derived:
			if len(x.Columns) == 0 {
				enclosed = append(enclosed, x.Query)
			}
		case *parse.Subquery:
			if x.Kind == "EXISTS" {
				enclosed = append(enclosed, x.Query)
			}
		case *parse.SelectStmt:
			// GROUP BY and ORDER BY can refer to a column by its position.
			comparesItems := x.Distinct || len(x.GroupBy) > 0 || len(x.OrderBy) > 0
			passesOn := !comparesItems && slices.Contains(enclosed, parse.Query(x))
			return !passesOn && slices.ContainsFunc(x.Items, isStar)
		case *parse.JoinExpr: // these compare columns without a ColumnRef
			return len(x.Using) > 0 || strings.HasPrefix(x.Kind, "NATURAL")
		case *parse.TableStmt:
			return true
		}
		return slices.ContainsFunc(returningOf(n), isStar)
	})
	if readsAll {
		return ReadColumns{}
	}
	return ReadColumns{isListed: true, names: names}
}

// FilledColumns returns the columns in which a server may store a value that no statement shows.
func FilledColumns(t *catalog.Table, mode parse.Mode) (names []string) {
	for i := range t.Columns {
		if c := &t.Columns[i]; c.DefaultIsExpr || c.Generated != "" || storesTime(c) {
			names = append(names, c.Name)
		}
	}
	for _, trigger := range t.Triggers {
		if trigger.Timing == "BEFORE" {
			names = append(names, assignedColumns(tokensOf(trigger.Body, trigger.SQLMode, mode))...)
		}
	}
	return names
}

// visibleColumns returns the columns of an INSERT that lists none, in order.
func visibleColumns(t *catalog.Table) (names []string) {
	for i := range t.Columns {
		if c := &t.Columns[i]; !c.Invisible {
			names = append(names, c.Name)
		}
	}
	return names
}
