package dml

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// keySearch writes the SQL that finds rows by the value of a unique key.
type keySearch struct {
	*plan.UniqueKey
	run   *run
	table *vschema.Table
	def   *catalog.Table
}

func (r *run) keySearch(t *vschema.Table, k *plan.UniqueKey) *keySearch {
	return &keySearch{UniqueKey: k, run: r, table: t, def: r.env.Catalog.Table(t.Keyspace.Name, t.Name)}
}

// pointLookup reports whether a search visits only the index entries that match.
func (k *keySearch) pointLookup() bool {
	return k.Type != "HASH" &&
		!slices.ContainsFunc(k.Parts, func(p catalog.IndexPart) bool { return p.Column == "" || p.Prefix > 0 })
}

// hasNull reports whether a part of the row's key is NULL, so that the row conflicts with no other.
func (k *keySearch) hasNull(row storedRow) bool {
	return slices.ContainsFunc(k.Parts, func(p catalog.IndexPart) bool {
		return p.Column != "" && row.values[k.def.ColumnIndex(p.Column)] == nil
	})
}

// batches divides the rows that can conflict into groups for one query each.
func (k *keySearch) batches(rows []storedRow) iter.Seq[[]storedRow] {
	return func(yield func([]storedRow) bool) {
		var batch []storedRow
		size := 0
		for i, row := range rows {
			if !k.hasNull(row) {
				batch = append(batch, row)
				for _, c := range k.Columns {
					size += len(row.values[c])
				}
			}
			if len(batch) == uniqueBatchRows || size > uniqueBatchBytes || i == len(rows)-1 && len(batch) > 0 {
				if !yield(batch) {
					return
				}
				batch, size = nil, 0
			}
		}
	}
}

// condition matches the rows that have the same key value as any of rows.
func (k *keySearch) condition(rows []storedRow) (out []byte, err error) {
	if len(k.Parts) == 1 && k.pointLookup() &&
		!slices.ContainsFunc(rows, func(row storedRow) bool { return k.invalidDate(row, k.Columns[0]) }) {
		c := &k.def.Columns[k.Columns[0]]
		out = append(value.AppendIdent(out, c.Name), " IN ("...)
		for _, row := range rows {
			if out, err = exact.AppendLiteral(out, row.values[k.Columns[0]], &c.Type); err != nil {
				return nil, err
			}
			out = append(out, ',')
		}
		return append(out[:len(out)-1], ')'), nil
	}
	separator := ""
	for _, row := range rows {
		for _, p := range k.Parts {
			if out, err = k.appendEquality(append(out, separator...), p, row); err != nil {
				return nil, err
			}
			separator = " AND "
		}
		separator = " OR "
	}
	return out, nil
}

// invalidDate reports whether sql_mode can forbid a comparison with the literal of a value.
func (k *keySearch) invalidDate(row storedRow, column int) bool {
	v, t := row.values[column], &k.def.Columns[column].Type
	return !exact.Comparable(v, t) && (t.Base != "timestamp" || len(bytes.Trim(v, "0.")) == 0)
}

func (k *keySearch) appendEquality(dst []byte, p catalog.IndexPart, row storedRow) ([]byte, error) {
	name := value.Ident(p.Column)
	if at := k.def.ColumnIndex(p.Column); at >= 0 && k.invalidDate(row, at) {
		if len(bytes.Trim(row.values[at], "0-:. ")) == 0 {
			return append(dst, name+" = 0"...), nil
		}
		return appendEquals(dst, &k.def.Columns[at], row.values[at], false)
	} else if at >= 0 && p.Prefix == 0 {
		return exact.AppendLiteral(append(dst, name+" = "...), row.values[at], &k.def.Columns[at].Type)
	}
	v, err := k.partValue(p, row)
	if p.Column == "" {
		return fmt.Appendf(dst, "(%s) = %s", p.Expression, v), err
	}
	// The first comparison decides. The others let the server use the index.
	return fmt.Appendf(dst, "LEFT(%[1]s, %[3]d) = %[2]s AND (%[1]s = %[2]s OR "+
		"%[1]s LIKE CONCAT(REPLACE(RPAD(%[2]s, %[3]d, ' '), '|', '_'), '%%') ESCAPE '|')", name, v, p.Prefix), err
}

// partValue returns an expression for the value that a row has in one part of the key.
func (k *keySearch) partValue(p catalog.IndexPart, row storedRow) ([]byte, error) {
	if at := k.def.ColumnIndex(p.Column); at >= 0 {
		v, err := exact.AppendOperand(nil, row.values[at], &k.def.Columns[at].Type)
		if p.Prefix > 0 {
			v = fmt.Appendf(nil, "LEFT(%s, %d)", v, p.Prefix)
		}
		return v, err
	}
	if strings.HasSuffix(p.Expression, " array)") {
		return nil, errcode.New(errcode.Unsupported, "enforcing the multi-valued unique key "+k.Name+" across shards",
			`add the sharding key to it, or set "shard_local": ["unique_keys"] in the table's vschema`)
	}
	var edits parse.Edits
	for _, word := range parse.Lexemes([]byte(p.Expression), parse.Mode{}) {
		if word.Word == "" && k.def.Column(word.Name) != nil {
			v, err := k.partValue(catalog.IndexPart{Column: word.Name}, row)
			if err != nil {
				return nil, err
			}
			edits.Replace(word.Span, string(v))
		}
	}
	return append(edits.Apply([]byte("("), []byte(p.Expression)), ')'), nil
}

// duplicate returns the error that a single server reports for the row. A server prints the value.
func (k *keySearch) duplicate(ctx context.Context, row storedRow) error {
	sql := []byte("SELECT ")
	for _, p := range k.Parts {
		v, err := k.partValue(p, row)
		if err != nil {
			return err
		}
		sql = fmt.Appendf(sql, "LEFT(%s, 200),", v)
	}
	var parts []string
	q := exec.Query{SQL: append(sql[:len(sql)-1], " LIMIT 1"...), Internal: true}
	if err := exec.ForEachRow(ctx, k.run.s, row.shard, q, func(values [][]byte) error {
		for i, v := range values {
			c := k.def.Column(k.Parts[i].Column)
			parts = append(parts, printable(v, c != nil && c.Collation == ""))
		}
		return nil
	}); err != nil {
		return err
	}
	return k.run.duplicateError(k.table, k.Name, strings.Join(parts, "-"))
}

func (r *run) duplicateError(t *vschema.Table, name, entry string) error {
	const maxEntry = 64 // characters
	if !r.s.MariaDB() {
		name = t.Name + "." + name
	} else if utf8.RuneCountInString(entry) > maxEntry {
		entry = fmt.Sprintf("%.*s...", maxEntry-3, entry)
	}
	return wire.Errorf(errno.DuplicateEntry, "Duplicate entry '%.*s' for key '%s'",
		maxEntry, entry, name)
}

// printable returns a value as servers print it in messages.
func printable(v []byte, binary bool) string {
	var out []byte
	for _, b := range v {
		if binary && (b < ' ' || b > '~') {
			out = fmt.Appendf(out, `\x%02X`, b)
		} else {
			out = append(out, b)
		}
	}
	return string(out)
}

// lookupError reports a duplicate in the lookup table of cv as one of the owner's key on the same
// columns. Without such a key it names the vindex.
func (s *storedTable) lookupError(cv *vschema.ColumnVindex, err error) error {
	my, ok := errors.AsType[*wire.MySQLError](err)
	if !ok || my.Errno != errno.DuplicateEntry {
		return err
	}
	name := cv.Name
	for _, k := range slices.Backward(s.env.UniqueKeys(s.table)) {
		if slices.Equal(k.Columns, slices.Sorted(slices.Values(s.positions(cv.Columns)))) {
			name = k.Name
		}
	}
	return s.duplicateError(s.table, name, duplicateValue(my.Message))
}
