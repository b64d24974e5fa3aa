package gather

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// Column is a column of a temporary table.
type Column struct {
	Name string // in UTF-8
	catalog.Type
	Nullable   bool
	Attributes string // rest of the definition, with a leading space
	Generated  string // expression of a generated column, which is always nullable
	// JSONText marks a string that MariaDB's JSON functions embed without quoting it.
	JSONText bool
}

// Table is a temporary table. It can be used in only one Workspace.
type Table struct {
	Name    string
	Columns []Column
	Indexes []string // definitions for CREATE TABLE
	Clone   string   // if set, the table on the same server whose definition is copied

	created bool // guarded by Workspace.mu
}

// rowColumn is the primary key of a table that has no other. It makes the row order independent of
// which shard answers first, and satisfies sql_require_primary_key.
const rowColumn = "_pelorus_row"

const rowDefinition = rowColumn + " BIGINT NOT NULL DEFAULT 0 /*!80023 INVISIBLE */ /*M! INVISIBLE */ PRIMARY KEY"

// maxRowBytes is below the servers' limit of 65,535, which does not count TEXT and BLOB.
const maxRowBytes = 65_000

// numbered reports whether the table needs rowColumn.
func (t *Table) numbered() bool {
	return t.Clone == "" &&
		!slices.ContainsFunc(t.Indexes, func(s string) bool { return strings.HasPrefix(s, "PRIMARY") })
}

// Shape returns a string that is equal for tables between which Workspace.Copy can copy rows.
func (t *Table) Shape() string { return fmt.Sprint(t.numbered(), len(t.Columns)) }

// createSQL returns the statement that creates the table under exact.StoreSettings. Unless indexed
// is set, it omits the indexes that are not unique.
func (t *Table) createSQL(indexed bool) []byte {
	if t.Clone != "" {
		return fmt.Appendf(nil, "CREATE TEMPORARY TABLE %s LIKE %s", value.Ident(t.Name), value.Ident(t.Clone))
	}
	var parts []string
	for _, c := range fitRow(t.Columns, t.Indexes) {
		sql := value.Ident(c.Name) + " " + c.Definition()
		switch {
		case c.Generated != "":
			sql += " AS (" + c.Generated + ")"
		case c.Nullable:
			sql += " NULL"
		case c.Base == "timestamp" && !strings.Contains(c.Attributes, "DEFAULT"):
			sql += " NOT NULL DEFAULT 0" // prevents the implicit ON UPDATE clause
		default:
			sql += " NOT NULL"
		}
		sql += c.Attributes
		if c.JSONText {
			sql += " CHECK (JSON_VALID(" + value.Ident(c.Name) + "))"
		}
		parts = append(parts, sql)
	}
	if len(parts) == 0 { // a table needs a visible column
		parts = append(parts, "_pelorus_empty BINARY(0)")
	}
	if t.numbered() {
		parts = append(parts, rowDefinition)
	}
	for _, index := range t.Indexes {
		if indexed || !strings.HasPrefix(index, "KEY (") {
			parts = append(parts, index)
		}
	}
	return fmt.Appendf(nil, "CREATE TEMPORARY TABLE %s (%s) ENGINE=InnoDB ROW_FORMAT=DYNAMIC",
		value.Ident(t.Name), strings.Join(parts, ", "))
}

// fitRow changes the widest columns to TEXT or BLOB until the row fits the server's limit, which
// the result of a join can exceed.
func fitRow(columns []Column, indexes []string) []Column {
	columns = slices.Clone(columns)
	keys := strings.Join(indexes, "")
	for {
		total, widest := 0, -1
		for i := range columns {
			c := &columns[i]
			total += c.width()
			if strings.HasPrefix(c.Base, "var") && (widest < 0 || c.width() > columns[widest].width()) &&
				c.Attributes == "" && !strings.Contains(keys, value.Ident(c.Name)) {
				widest = i
			}
		}
		if total <= maxRowBytes || widest < 0 {
			return columns
		}
		if c := &columns[widest]; c.Kind == value.KindString {
			c.Type = catalog.ParseType("text", c.Collation)
		} else {
			c.Type = catalog.ParseType("blob", "")
		}
	}
}

// width returns an upper bound of the bytes that the column adds to the row size.
func (c *Column) width() int {
	const overhead = 16
	switch c.Charset {
	case "", "latin1", "ascii":
		return c.Length + overhead
	case "utf8", "utf8mb3":
		return 3*c.Length + overhead
	}
	return 4*c.Length + overhead
}

// columnList returns the names of all columns, separated by commas.
func (t *Table) columnList() string {
	var names []string
	if t.numbered() {
		names = append(names, rowColumn)
	}
	for i := range t.Columns {
		names = append(names, value.Ident(t.Columns[i].Name))
	}
	return strings.Join(names, ",")
}

// SelectList returns the select items that read the columns without loss.
func SelectList(columns []Column) string {
	items := make([]string, len(columns))
	for i := range columns {
		items[i] = exact.Select(value.Ident(columns[i].Name), &columns[i].Type)
	}
	return strings.Join(items, ", ")
}

// DefaultClause returns the DEFAULT clause for a copy of a column, or a space if it has none.
func DefaultClause(c *catalog.Column) string {
	switch {
	case c.AutoIncrement:
		return " DEFAULT 0"
	case c.DefaultIsExpr && !strings.HasPrefix(strings.ToUpper(c.Default), "CURRENT_TIMESTAMP"):
		return " DEFAULT (" + c.Default + ")"
	case c.Default != "":
		return " DEFAULT " + c.Default
	}
	return " "
}
