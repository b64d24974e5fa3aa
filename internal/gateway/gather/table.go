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
	Nullable      bool
	Default       string // SQL after the keyword DEFAULT; may be empty
	Generated     string // expression of a generated column, which is always nullable
	Invisible     bool
	AutoIncrement bool
	// Shown has the DEFAULT and ON UPDATE clauses that SHOW CREATE TABLE reports. Only
	// Workspace.Define sets it, and it is not part of Definition.
	Shown catalog.Column
	// JSONText marks a string that MariaDB's JSON functions embed without quoting it.
	JSONText bool
	// KeepType forbids widening the column to TEXT or BLOB to make the row fit.
	KeepType bool
}

// Table is a temporary table. It can be used in only one Workspace.
type Table struct {
	Name    string
	Columns []Column
	Indexes []catalog.Index // only the name PRIMARY, Unique and the columns and prefixes are used
	Clone   string          // if set, the table on the same server whose definition is copied
	// Growing marks a table that gets further rows after it has been queried. Its rows are ordered
	// by the creation of their Writers.
	Growing bool
	// AlwaysIndexed gives the table all of Indexes, however few rows it has.
	AlwaysIndexed bool

	created bool // guarded by Workspace.mu
	writers int  // created so far, if Growing
}

// rowColumn is the primary key of a table that has no other. It makes the row order independent of
// which shard answers first, and satisfies sql_require_primary_key.
const rowColumn = "_pelorus_row"

const rowDefinition = rowColumn + " BIGINT NOT NULL DEFAULT 0 /*!80023 INVISIBLE */ /*M! INVISIBLE */ PRIMARY KEY"

// maxRowBytes is below the servers' limit of 65,535, which does not count TEXT and BLOB.
const maxRowBytes = 65_000

// numbered reports whether the table needs rowColumn.
func (t *Table) numbered() bool {
	hasPrimaryKey := slices.ContainsFunc(t.Indexes, func(index catalog.Index) bool { return index.Name == "PRIMARY" })
	return t.Clone == "" && !hasPrimaryKey
}

// Shape returns a string that is equal for tables between which Workspace.Copy can copy rows.
func (t *Table) Shape() string { return fmt.Sprint(t.numbered(), len(t.Columns)) }

// createSQL returns the statement that creates the table under exact.StoreSettings. Unless indexed
// is set, it omits the indexes that serve only for speed.
func (t *Table) createSQL(indexed bool) []byte {
	// A clone has the original's engine and full-text indexes, which ranking needs.
	if t.Clone != "" {
		return fmt.Appendf(nil, "CREATE TEMPORARY TABLE %s LIKE %s", value.Ident(t.Name), value.Ident(t.Clone))
	}
	var parts []string
	for _, column := range t.fittedColumns() {
		parts = append(parts, column.definitionSQL())
	}
	if len(parts) == 0 { // a table needs a visible column
		parts = append(parts, "_pelorus_empty BINARY(0)")
	}
	if t.numbered() {
		parts = append(parts, rowDefinition)
	}
	indexed = indexed || t.AlwaysIndexed
	for _, index := range t.Indexes {
		// A unique key affects the answer, because ONLY_FULL_GROUP_BY derives dependencies from it.
		// The final size of a growing table is not known.
		if indexed || index.Unique || t.Growing {
			parts = append(parts, index.UnnamedSQL())
		}
	}
	// The server's defaults could be an engine without BLOB, or a row format with short index keys.
	return fmt.Appendf(nil, "CREATE TEMPORARY TABLE %s (%s) ENGINE=InnoDB ROW_FORMAT=DYNAMIC",
		value.Ident(t.Name), strings.Join(parts, ", "))
}

// definitionSQL returns the column's part of CREATE TABLE.
func (c *Column) definitionSQL() string {
	sql := value.Ident(c.Name) + " " + c.Definition()
	switch {
	case c.Generated != "":
		sql += " AS (" + c.Generated + ")"
	case c.Nullable:
		sql += " NULL"
	default:
		sql += " NOT NULL"
		// Without explicit_defaults_for_timestamp, a server would add DEFAULT and ON UPDATE
		// CURRENT_TIMESTAMP.
		if c.Base == "timestamp" && c.Default == "" {
			sql += " DEFAULT 0"
		}
	}
	if c.Default != "" {
		sql += " DEFAULT " + c.Default
	}
	if c.Invisible {
		sql += " INVISIBLE"
	}
	if c.AutoIncrement {
		sql += " AUTO_INCREMENT"
	}
	if c.JSONText { // MariaDB recognizes JSON by this constraint
		sql += " CHECK (JSON_VALID(" + value.Ident(c.Name) + "))"
	}
	return sql
}

// fittedColumns returns the columns, of which it changes the widest to TEXT or BLOB until the row
// fits the server's limit. The columns of each original table fit, but those of a join may not.
func (t *Table) fittedColumns() []Column {
	columns := slices.Clone(t.Columns)
	for {
		total := 0
		var widest *Column
		for i := range columns {
			column := &columns[i]
			total += column.width()
			if t.canWiden(column) && (widest == nil || column.width() > widest.width()) {
				widest = column
			}
		}
		// The widths are upper bounds, so a row that is still too large may fit after all.
		if total <= maxRowBytes || widest == nil {
			return columns
		}
		if widest.Kind == value.KindString {
			widest.Type = catalog.ParseType("text", widest.Collation)
		} else {
			widest.Type = catalog.ParseType("blob", "")
		}
	}
}

// canWiden reports whether a column can become TEXT or BLOB.
func (t *Table) canWiden(column *Column) bool {
	// CHAR and BINARY are short, and pad their values.
	if column.Base != "varchar" && column.Base != "varbinary" {
		return false
	}
	// TEXT and BLOB can have no literal default on MySQL, and no index on the whole value.
	indexed := slices.ContainsFunc(t.Indexes, func(index catalog.Index) bool {
		return slices.ContainsFunc(index.Parts, func(part catalog.IndexPart) bool { return part.Column == column.Name })
	})
	return !column.KeepType && column.Default == "" && !indexed
}

// width returns an upper bound of the bytes that the column adds to the row size.
func (c *Column) width() int {
	// This covers a number, a length prefix, or the pointer to a BLOB.
	const overhead = 16
	switch c.Charset {
	case "", "latin1", "ascii":
		return c.Length + overhead
	case "utf8", "utf8mb3":
		return 3*c.Length + overhead
	}
	return 4*c.Length + overhead // no character set needs more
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
