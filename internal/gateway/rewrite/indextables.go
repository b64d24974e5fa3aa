package rewrite

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// This file hides the tables of global indexes, and the triggers that migrations keep for a revert,
// from information_schema. It adds conditions instead of derived tables, which would change the
// names of columns and keep the planner from routing by TABLE_SCHEMA.

// tableListings names the tables of information_schema whose column TABLE_NAME can have an index
// table. The others describe what an index table lacks, such as triggers, or need PROCESS, which no
// user's server account has.
var tableListings = []string{
	"TABLES", "COLUMNS", "STATISTICS", "PARTITIONS", "TABLE_CONSTRAINTS", "KEY_COLUMN_USAGE",
	"TABLES_EXTENSIONS", "COLUMNS_EXTENSIONS", "TABLE_CONSTRAINTS_EXTENSIONS", "COLUMN_STATISTICS",
	"TABLE_STATISTICS", "INDEX_STATISTICS",
}

// triggerListing is the table of information_schema that has the triggers.
const triggerListing = "TRIGGERS"

// filter is text to put around a span, which may be empty.
type filter struct {
	span          parse.Span
	before, after string
}

func (w *rewriter) isTableListing(t parse.TableName) bool {
	name := strings.ToUpper(t.Name.Name)
	return strings.EqualFold(cmp.Or(t.Schema.Name, w.v.Database), "information_schema") &&
		(slices.Contains(tableListings, name) || name == triggerListing)
}

// indexTableFilters returns the edits that keep a statement from seeing index tables. It follows
// collect.
func (w *rewriter) indexTableFilters(stmt parse.Statement) []filter {
	if !w.listsTables || w.v.HasIndexTables == nil {
		return nil
	}
	f := filterFinder{rewriter: w}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.SelectStmt:
			f.noteCTEs(x.With)
			f.block(x)
		case *parse.SetOpStmt:
			f.noteCTEs(x.With)
		case *parse.ParenQuery:
			f.noteCTEs(x.With)
		case *parse.TableStmt:
			f.noteCTEs(x.With)
			f.table(x)
		}
		return true
	})
	return f.filters
}

// filterFinder collects the filters of one statement.
type filterFinder struct {
	*rewriter
	ctes    []string
	filters []filter
}

func (f *filterFinder) noteCTEs(with *parse.With) {
	for i := 0; with != nil && i < len(with.CTEs); i++ {
		f.ctes = append(f.ctes, strings.ToUpper(with.CTEs[i].Name.Name))
	}
}

// conditions returns the condition that excludes index tables from t, if it needs one.
func (f *filterFinder) conditions(t parse.TableName, alias parse.Ident) []string {
	// After USE information_schema, a WITH query can hide a table, and may lack the column.
	mayBeCTE := t.Schema.Name == "" && slices.Contains(f.ctes, strings.ToUpper(t.Name.Name))
	if !f.isTableListing(t) || mayBeCTE {
		return nil
	}
	// LIKE would need backslashes, whose meaning depends on sql_mode. The condition also holds for
	// the NULL of an outer join.
	lacks := func(column, prefix string) []string {
		column = value.Ident(cmp.Or(alias.Name, t.Name.Name)) + "." + column
		return []string{"(LOCATE('" + prefix + "', " + column + ") > 0) IS NOT TRUE"}
	}
	switch {
	case strings.EqualFold(t.Name.Name, triggerListing):
		return lacks("TRIGGER_NAME", move.ReplaceTriggerPrefix)
	case f.v.HasIndexTables():
		return lacks("TABLE_NAME", reserved.IndexTablePrefix)
	}
	return nil
}

func (f *filterFinder) block(x *parse.SelectStmt) {
	conditions := f.from(x.From...)
	if len(conditions) > 0 && x.Where == nil {
		end := parse.Span{Start: x.FromSpan.End, End: x.FromSpan.End}
		f.filters = append(f.filters, filter{span: end, after: " WHERE " + strings.Join(conditions, " AND ") + " "})
		return
	}
	f.restrict(x.Where, conditions)
}

// table filters MySQL's TABLE statement, which has no WHERE clause.
func (f *filterFinder) table(x *parse.TableStmt) {
	if conditions := f.conditions(x.Table, parse.Ident{}); conditions != nil && x.With == nil {
		f.filters = append(f.filters, filter{
			span:   parse.Span{Start: x.Start, End: x.Table.End},
			before: "SELECT * FROM (",
			after:  ") AS " + value.Ident(x.Table.Name.Name) + " WHERE " + conditions[0] + " ",
		})
	}
}

// from returns the conditions for some tables that the enclosing join or block must apply.
func (f *filterFinder) from(tables ...parse.TableExpr) (conditions []string) {
	for _, table := range tables {
		switch x := table.(type) {
		case *parse.TableRef:
			conditions = append(conditions, f.conditions(x.Table, x.Alias)...)
		case *parse.ParenTable:
			conditions = append(conditions, f.from(x.List...)...)
		case *parse.JoinExpr:
			left := f.from(x.Left)
			right := f.from(x.Right)
			// In WHERE, the condition for the optional side of an outer join would also remove the
			// rows of the other side that match only index tables.
			switch {
			case x.On != nil && x.Kind == "LEFT":
				f.restrict(x.On, right)
				right = nil
			case x.On != nil && x.Kind == "RIGHT":
				f.restrict(x.On, left)
				left = nil
			}
			conditions = slices.Concat(conditions, left, right)
		}
	}
	return conditions
}

// restrict adds conditions to e.
func (f *filterFinder) restrict(e parse.Expr, conditions []string) {
	if len(conditions) > 0 {
		before := " " + strings.Join(conditions, " AND ") + " AND ("
		f.filters = append(f.filters, filter{span: e.Range(), before: before, after: ")"})
	}
}
