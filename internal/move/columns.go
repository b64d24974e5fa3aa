package move

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// ColumnSet is a list of columns whose values select rows of a table, such as those of a foreign
// key. Its values are Keys. It is immutable.
type ColumnSet struct {
	table   *Table
	columns []int
}

// ColumnSet returns the set of the named columns.
func (t *Table) ColumnSet(names ...string) (ColumnSet, error) {
	p, err := t.Project(names)
	if err != nil {
		return ColumnSet{}, err
	}
	return ColumnSet{t, p.columns}, nil
}

// Len returns the number of columns.
func (s ColumnSet) Len() int { return len(s.columns) }

// Overlaps reports whether two sets of the same table have a common column.
func (s ColumnSet) Overlaps(other ColumnSet) bool {
	return slices.ContainsFunc(s.columns, func(at int) bool { return slices.Contains(other.columns, at) })
}

// FromEvent returns the values of the columns in a binlog row.
func (s ColumnSet) FromEvent(r *event.Row) (Key, error) {
	if !s.table.matchesColumnCount(r.Table()) {
		return nil, s.table.columnCountError(r)
	}
	out := make(Key, len(s.columns))
	for i, at := range s.columns {
		if !r.Has(at) {
			return nil, fmt.Errorf("%w: column %s of %s is missing: binlog_row_image must be FULL",
				ErrRowMismatch, s.table.Columns[at].Name, s.table)
		}
		literal, err := r.AppendLiteral(nil, at)
		if err != nil {
			return nil, fmt.Errorf("column %s of %s: %w", s.table.Columns[at].Name, s.table, err)
		}
		out[i] = string(literal)
	}
	return out, nil
}

// Unchanged reports whether two binlog rows have identical bytes in the columns.
func (s ColumnSet) Unchanged(a, b *event.Row) bool {
	return s.table.matchesColumnCount(a.Table()) && !slices.ContainsFunc(s.columns, func(at int) bool {
		return a.IsNull(at) != b.IsNull(at) || !bytes.Equal(a.Raw(at), b.Raw(at))
	})
}

// Select returns the select expressions that FromText decodes.
func (s ColumnSet) Select() string {
	out := make([]string, len(s.columns))
	for i, at := range s.columns {
		out[i] = s.table.Columns[at].selectExpr()
	}
	return strings.Join(out, ", ")
}

// FromText decodes the leading columns of a result row.
func (s ColumnSet) FromText(row [][]byte) Key {
	out := make(Key, len(s.columns))
	for i, at := range s.columns {
		out[i] = string(s.table.Columns[at].appendLiteral(nil, row[i]))
	}
	return out
}

// In returns the condition for the rows that have one of the values, under the columns' collations.
// At least one value is required.
func (s ColumnSet) In(values ...Key) string {
	return s.anyOf(values, func(c *Column, literal string) string {
		return value.Ident(c.Name) + " = " + c.equalityOperand(literal)
	})
}

// Identical is like In, but compares bytes and also matches NULL.
func (s ColumnSet) Identical(values ...Key) string { return s.anyOf(values, (*Column).identicalTo) }

func (s ColumnSet) anyOf(values []Key, term func(c *Column, literal string) string) string {
	rows := make([]string, len(values))
	// An IN list is cheaper for the server, but cannot match NULL.
	if c := &s.table.Columns[s.columns[0]]; len(s.columns) == 1 && c.isInteger() &&
		!slices.ContainsFunc(values, Key.HasNull) {
		for i, v := range values {
			rows[i] = v[0]
		}
		return "(" + value.Ident(c.Name) + " IN (" + strings.Join(rows, ", ") + "))"
	}
	for i, v := range values {
		terms := make([]string, len(s.columns))
		for k, at := range s.columns {
			terms[k] = term(&s.table.Columns[at], v[k])
		}
		rows[i] = strings.Join(terms, " AND ")
	}
	return "(" + strings.Join(rows, " OR ") + ")"
}

// HasNull reports whether one of the values is NULL.
func (p Key) HasNull() bool { return slices.Contains(p, "NULL") }

// Assign returns the SET clause that gives the columns a value. It keeps the server from updating
// timestamps automatically.
func (s ColumnSet) Assign(v Key) string {
	var out []string
	for _, at := range s.table.writable {
		c := &s.table.Columns[at]
		name := value.Ident(c.Name)
		if i := slices.Index(s.columns, at); i >= 0 {
			out = append(out, name+" = "+v[i])
		} else if c.Base == "timestamp" || c.Base == "datetime" {
			out = append(out, name+" = "+name)
		}
	}
	return strings.Join(out, ", ")
}

// After returns what becomes of the value old when the columns of changed are set to v.
func (s ColumnSet) After(old Key, changed ColumnSet, v Key) Key {
	out := slices.Clone(old)
	for i, at := range s.columns {
		if k := slices.Index(changed.columns, at); k >= 0 {
			out[i] = v[k]
		}
	}
	return out
}

// Changed returns the columns in which two values differ.
func (s ColumnSet) Changed(a, b Key) ColumnSet {
	out := ColumnSet{table: s.table}
	for i, at := range s.columns {
		if a[i] != b[i] {
			out.columns = append(out.columns, at)
		}
	}
	return out
}

// Columns returns the sharding columns.
func (p *Placement) Columns() ColumnSet { return ColumnSet{p.table, p.columns} }

// Select returns the select expressions that KeyspaceIDFromText expects at the end of a row.
func (p *Placement) Select() string { return strings.Join(p.expressions(), ", ") }

// WithoutParent returns the condition for the rows whose values no row of parent has in the
// referenced columns.
func (s ColumnSet) WithoutParent(referenced ColumnSet, parent *Table) string {
	terms := make([]string, len(s.columns))
	for i, at := range s.columns {
		terms[i] = "_pelorus_parent." + value.Ident(parent.Columns[referenced.columns[i]].Name) + " = " +
			value.Ident(s.table.Name) + "." + value.Ident(s.table.Columns[at].Name)
	}
	return "NOT EXISTS (SELECT 1 FROM " + parent.String() + " _pelorus_parent" + NoView + " WHERE " +
		strings.Join(terms, " AND ") + ")"
}

// SelectWhereSQL is like SelectAllSQL for the rows that satisfy a condition.
func (t *Table) SelectWhereSQL(p *Placement, condition string) string {
	return strings.TrimSuffix(t.SelectAllSQL(p), t.from()) + " FROM " + t.String() + NoView + " WHERE " + condition
}

// Corresponding returns the columns of other whose counterparts in s are in part.
func (s ColumnSet) Corresponding(part, other ColumnSet) ColumnSet {
	out := ColumnSet{table: other.table}
	for i, at := range s.columns {
		if slices.Contains(part.columns, at) {
			out.columns = append(out.columns, other.columns[i])
		}
	}
	return out
}

// OverlapsKey reports whether one of the columns is part of the key that identifies rows.
func (s ColumnSet) OverlapsKey() bool { return s.Overlaps(ColumnSet{columns: s.table.key}) }
