package cdc

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// typeNames maps value kinds to the values of Column.type.
var typeNames = map[value.Kind]string{
	value.KindInt: "integer", value.KindUint: "integer", value.KindYear: "integer", value.KindDecimal: "decimal",
	value.KindFloat: "float", value.KindDouble: "double", value.KindDate: "date", value.KindTime: "time",
	value.KindDateTime: "datetime", value.KindJSON: "json", value.KindGeometry: "geometry", value.KindVector: "vector",
	value.KindBytes: "binary", value.KindString: "text", value.KindEnum: "text", value.KindSet: "text",
	value.KindNull: "text",
}

func hasName(names []string, name string) bool {
	return slices.ContainsFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
}

// selects reports whether a filter, which may be nil, includes a column.
func selects(spec *changev1.TableFilter, column string) bool {
	return len(spec.GetColumns()) == 0 || hasName(spec.GetColumns(), column)
}

// CheckKeys returns an error if a filter omits a column that identifies or places the rows of t.
func CheckKeys(t *move.Table, spec *changev1.TableFilter) error {
	for _, name := range slices.Concat(t.KeyColumns(), spec.GetPlacement().GetColumns()) {
		if !selects(spec, name) {
			return fmt.Errorf("%w: the columns of table %s must include the key column %s", ErrFilter, t.Name, name)
		}
	}
	return nil
}

// columnType is what the binlog and information_schema both know about a column.
type columnType struct {
	kind      value.Kind // KindNull for a UUID or an IP address
	charset   string
	bits      int
	timestamp bool
	nullable  bool
}

func (t columnType) column(name string, key []string) *changev1.Column {
	out := &changev1.Column{Name: &name, Type: new(typeNames[t.kind]), Nullable: &t.nullable}
	switch t.kind {
	case value.KindBit:
		out.Type = new(fmt.Sprintf("bit(%d)", t.bits))
		out.Charset = new("binary")
	case value.KindBytes, value.KindGeometry, value.KindVector:
		out.Charset = new("binary")
	case value.KindString, value.KindEnum, value.KindSet:
		if t.charset != "" {
			out.Charset = &t.charset
		}
	}
	if t.timestamp {
		out.Type = new("timestamp")
	}
	if hasName(key, name) {
		out.Key = new(true)
	}
	return out
}

func loggedColumn(c *event.Column, key []string) *changev1.Column {
	t := columnType{c.Kind(), c.Charset, c.Bits(), c.IsTimestamp(), c.Nullable}
	if c.IsPrinted() {
		t.kind = value.KindNull
	}
	return t.column(c.Name, key)
}

func definedColumn(c *move.Column, key []string) *changev1.Column {
	return columnType{c.Kind, c.Charset, c.Length, c.Base == "timestamp", c.Nullable}.column(c.Name, key)
}

// DefinedColumns describes the columns of a table as LoggedColumns does for its current rows.
func DefinedColumns(t *move.Table) []*changev1.Column {
	columns := make([]*changev1.Column, len(t.Columns))
	for i := range t.Columns {
		columns[i] = definedColumn(&t.Columns[i], t.KeyColumns())
	}
	return columns
}

// loggedKey returns the columns that identify the rows of t. It uses the current key, like a
// snapshot, unless the table has since been dropped or has got a key on new columns.
func loggedKey(t *event.Table, current *move.Table) (names []string) {
	if current != nil && !slices.ContainsFunc(current.KeyColumns(), func(name string) bool {
		return !slices.ContainsFunc(t.Columns, func(c event.Column) bool { return strings.EqualFold(c.Name, name) })
	}) {
		return current.KeyColumns()
	}
	for _, part := range t.PrimaryKey {
		if part.Column < len(t.Columns) {
			names = append(names, t.Columns[part.Column].Name)
		}
	}
	return names
}
