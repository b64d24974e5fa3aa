package props

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// AuditTable is a table to which the triggers of a write only add rows, and whose rows can be
// deleted and inserted without side effects. A replay can therefore exchange the rows that it has
// generated for images of the original ones.
//
// The methods build SQL that is valid in any sql_mode and character set. Their argument database
// is the name on the servers.
type AuditTable struct {
	Name string // as in Plan.Tables
	// Numbered is true if the server generates the AUTO_INCREMENT keys of the new rows, which are
	// thus greater than all existing ones.
	Numbered bool

	table *catalog.Table
	key   []*catalog.Column
}

// newAuditTable returns nil if the rows of t cannot be exchanged.
func newAuditTable(db *catalog.Database, database string, t *catalog.Table) *AuditTable {
	hasSideEffects := len(t.Triggers) > 0 || t.Versioned || len(db.Children(t.Name)) > 0
	if hasSideEffects || t.Engine != "InnoDB" || t.PrimaryKey() == nil {
		return nil
	}
	// The statements run in the client's character set, which the names are not converted to.
	names := database + t.Name
	for i := range t.Columns {
		names += t.Columns[i].Name
	}
	if utf8.RuneCountInString(names) != len(names) {
		return nil
	}
	a := &AuditTable{Name: database + "." + t.Name, table: t}
	// Two connections compare the keys as text, which for a TIMESTAMP depends on the time zone.
	keyKinds := []value.Kind{value.KindInt, value.KindUint, value.KindString, value.KindBytes}
	for _, part := range t.PrimaryKey().Parts {
		column := t.Column(part.Column)
		if column == nil || !slices.Contains(keyKinds, column.Kind) {
			return nil
		}
		a.key = append(a.key, column)
	}
	// The last row in key order must have the highest generated value; see Images.
	if t.AutoIncrement() != nil && !a.key[0].AutoIncrement {
		return nil
	}
	return a
}

// omitsKey reports whether an INSERT of stored code leaves the AUTO_INCREMENT column of t to the
// server. rest has its tokens after the name of the table.
func omitsKey(t *catalog.Table, rest parse.Cursor) bool {
	column := t.AutoIncrement()
	if column == nil {
		return false
	}
	isColumn := func(x parse.Lexeme) bool { return strings.EqualFold(x.Name, column.Name) }
	switch {
	case rest.Is("("):
		names := rest.Group()
		return !names.Has("SELECT") && !slices.ContainsFunc(names, isColumn)
	case rest.Starts("VALUES", "("):
		rest.Next()
		row := rest.Group()
		return rest.Empty() && t.ColumnIndex(column.Name) == 0 && row.Starts("NULL", ",")
	}
	return rest.Is("SET") && !slices.ContainsFunc(rest, isColumn)
}

// HasCounter reports whether the table has an AUTO_INCREMENT column.
func (a *AuditTable) HasCounter() bool { return a.key[0].AutoIncrement }

func (a *AuditTable) qualified(database string) string {
	return value.Ident(database) + "." + value.Ident(a.table.Name)
}

// HighestKey returns a query for the greatest key of a Numbered table, or NULL.
func (a *AuditTable) HighestKey(database string) string {
	return "SELECT MAX(" + value.Ident(a.key[0].Name) + ") FROM " + a.qualified(database) + " LIMIT 1"
}

// inKeyOrder ends a query. The LIMIT overrides sql_select_limit.
func (a *AuditTable) inKeyOrder() string {
	names := make([]string, len(a.key))
	for i, column := range a.key {
		names[i] = value.Ident(column.Name)
	}
	return " ORDER BY " + strings.Join(names, ", ") + " LIMIT 18446744073709551615"
}

func (a *AuditTable) deletePrefix(database string) string {
	return "DELETE FROM " + a.qualified(database) + " WHERE "
}

// Deletes returns a query that yields a DELETE statement for each row, in key order. If above is
// not 0, it is an earlier result of HighestKey, and the query omits the rows up to it.
func (a *AuditTable) Deletes(database string, above uint64) string {
	var pieces []string
	text := a.deletePrefix(database)
	for i, column := range a.key {
		name := value.Ident(column.Name)
		enc := encodingOf(column)
		stored := fmt.Sprintf(enc.read, name)
		if column.Base == "char" { // PAD_CHAR_TO_FULL_LENGTH would add spaces
			stored = "RTRIM(" + stored + ")"
		}
		if i > 0 {
			text += " AND "
		}
		before, after, _ := strings.Cut(enc.write, "%s")
		pieces = append(pieces, fmt.Sprintf("x'%x'", text+name+" = "+before+"x'"),
			"CONVERT(HEX("+stored+") USING ascii)")
		text = "'" + after
	}
	pieces = append(pieces, fmt.Sprintf("x'%x'", text))
	query := "SELECT CAST(CONCAT(" + strings.Join(pieces, ", ") + ") AS BINARY) FROM " + a.qualified(database)
	if above != 0 {
		query += fmt.Sprintf(" WHERE %s > %d", value.Ident(a.key[0].Name), above)
	}
	return query + a.inKeyOrder()
}

// storedColumns returns the columns for which an INSERT can give a value.
func (a *AuditTable) storedColumns() (columns []*catalog.Column) {
	for i := range a.table.Columns {
		if c := &a.table.Columns[i]; c.Generated == "" {
			columns = append(columns, c)
		}
	}
	return columns
}

// Images returns a query for the rows that some results of Deletes name, in key order. Each row is
// one value for Insert.
func (a *AuditTable) Images(database string, deletes []string) string {
	conditions := make([]string, len(deletes))
	for i, statement := range deletes {
		conditions[i] = strings.TrimPrefix(statement, a.deletePrefix(database))
	}
	// A locking read omits the rows that another transaction has deleted since the snapshot.
	return "SELECT " + hexFields(a.storedColumns()) + " FROM " + a.qualified(database) +
		" WHERE " + strings.Join(conditions, " OR ") + a.inKeyOrder() + " LOCK IN SHARE MODE"
}

// ImageSettings must precede the statements of Insert. The rows have passed their checks already,
// under the sql_mode of their trigger, which may allow zero dates.
const ImageSettings = "SET sql_mode = 'NO_AUTO_VALUE_ON_ZERO', foreign_key_checks = 0"

// Insert returns the statement that stores a value that Images has returned, or "" if that is
// malformed. With ignore, the statement does not fail on a duplicate.
func (a *AuditTable) Insert(database, image string, ignore bool) string {
	assignments := assignmentsOf(a.storedColumns(), image)
	if assignments == nil {
		return ""
	}
	verb := "INSERT INTO "
	if ignore {
		verb = "INSERT IGNORE INTO "
	}
	return verb + a.qualified(database) + " SET " + strings.Join(assignments, ", ")
}
