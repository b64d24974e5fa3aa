package dml

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// keySearch finds rows by the value of a unique key.
type keySearch struct {
	*plan.UniqueKey
	session Session
	table   *vschema.Table
	def     *catalog.Table
	// index is the key's global index if it is readable, and otherwise nil. entries is what it has
	// said about the rows, or nil if it was not read.
	index   *globalindex.Index
	entries *exec.Entries

	mu       sync.Mutex
	absences []absence // recorded by check if there are entries
}

// absence says that a shard has neither a row nor a lock for the values of some rows.
type absence struct {
	shard exec.ShardRef
	rows  []storedRow
}

func (t *storedTable) keySearch(key *plan.UniqueKey) *keySearch {
	k := &keySearch{UniqueKey: key, session: t.session, table: t.table, def: t.def}
	if x := globalindex.ForKey(t.indexes, key.Name); x.Readable() != nil {
		k.index = x
	}
	return k
}

// pointLookup reports whether a search visits only the index entries that match.
func (k *keySearch) pointLookup() bool {
	// MariaDB enforces UNIQUE on a long column with a hash, which queries cannot use.
	if k.Type == "HASH" {
		return false
	}
	// A prefix needs a range, and a server may not match an expression to its index.
	return !slices.ContainsFunc(k.Parts, func(part catalog.IndexPart) bool {
		return part.Column == "" || part.Prefix > 0
	})
}

// hasNull reports whether a part of the row's key is NULL, so that the row conflicts with no other.
func (k *keySearch) hasNull(row storedRow) bool {
	return slices.ContainsFunc(k.Parts, func(part catalog.IndexPart) bool {
		// The value of an expression is unknown here. If it is NULL, the search finds nothing.
		return part.Column != "" && row.values[k.def.ColumnIndex(part.Column)] == nil
	})
}

// batches divides the rows that can conflict into groups for one query each.
func (k *keySearch) batches(rows []storedRow) iter.Seq[[]storedRow] {
	return func(yield func([]storedRow) bool) {
		var batch []storedRow
		size := 0
		for _, row := range rows {
			if k.hasNull(row) {
				continue
			}
			batch = append(batch, row)
			for _, at := range k.Columns {
				size += len(row.values[at])
			}
			if len(batch) < uniqueBatchRows && size <= uniqueBatchBytes {
				continue
			}
			if !yield(batch) {
				return
			}
			batch = nil
			size = 0
		}
		if len(batch) > 0 {
			yield(batch)
		}
	}
}

// condition matches the rows that have the same key value as any of rows.
func (k *keySearch) condition(rows []storedRow) (sql []byte, err error) {
	// Most keys are one whole column, for which a list is shorter than a chain of OR.
	wholeColumn := len(k.Parts) == 1 && k.pointLookup()
	if wholeColumn && !slices.ContainsFunc(rows, func(row storedRow) bool { return k.invalidDate(row, k.Columns[0]) }) {
		at := k.Columns[0]
		column := &k.def.Columns[at]
		sql = []byte(value.Ident(column.Name) + " IN (")
		for i, row := range rows {
			if i > 0 {
				sql = append(sql, ',')
			}
			sql, err = exact.AppendMembers(sql, row.values[at], &column.Type)
			if err != nil {
				return nil, err
			}
		}
		return append(sql, ')'), nil
	}

	// The result is a = 1 AND b = 2 OR a = 3 AND b = 4.
	separator := ""
	for _, row := range rows {
		for _, part := range k.Parts {
			sql, err = k.appendEquality(append(sql, separator...), part, row)
			if err != nil {
				return nil, err
			}
			separator = " AND "
		}
		separator = " OR "
	}
	return sql, nil
}

// invalidDate reports whether sql_mode can forbid a comparison with the literal of a value.
func (k *keySearch) invalidDate(row storedRow, at int) bool {
	v := row.values[at]
	typ := &k.def.Columns[at].Type
	// A TIMESTAMP is encoded as seconds since the epoch, of which only zero is special.
	if typ.Base == "timestamp" && len(bytes.Trim(v, "0.")) > 0 {
		return false
	}
	return !exact.Comparable(v, typ)
}

// appendEquality appends the condition that one part of the key has the same value as in row.
func (k *keySearch) appendEquality(dst []byte, part catalog.IndexPart, row storedRow) ([]byte, error) {
	name := value.Ident(part.Column)
	if at := k.def.ColumnIndex(part.Column); at >= 0 {
		column := &k.def.Columns[at]
		v := row.values[at]
		invalid := k.invalidDate(row, at)
		switch {
		case invalid && len(bytes.Trim(v, "0-:. ")) == 0:
			// Every SQL mode accepts the number 0 for the zero date.
			return append(dst, name+" = 0"...), nil
		case invalid:
			return appendEquals(dst, column, v, false)
		case part.Prefix == 0:
			return appendComparison(dst, name, v, &column.Type)
		}
	}
	v, err := k.partValue(part, row)
	if err != nil {
		return nil, err
	}
	if part.Column == "" {
		return fmt.Appendf(dst, "(%s) = %s", part.Expression, v), nil
	}
	// The index pads the prefix of a CHAR column, so trailing spaces never make a difference.
	if typ := &k.def.Column(part.Column).Type; exact.ComparesPadding(typ) {
		return fmt.Appendf(dst, "RTRIM(LEFT(%[1]s, %[3]d)) = RTRIM(%[2]s) AND "+
			"%[1]s LIKE CONCAT(REPLACE(RTRIM(%[2]s), '|', '_'), '%%') ESCAPE '|'", name, v, part.Prefix), nil
	}
	// The first comparison decides. The others let the server use the index: a value with this
	// prefix either equals it or starts with it. The pattern may match more, so it needs no escapes
	// but for the escape character itself, which becomes a wildcard.
	return fmt.Appendf(dst, "LEFT(%[1]s, %[3]d) = %[2]s AND (%[1]s = %[2]s OR "+
		"%[1]s LIKE CONCAT(REPLACE(RPAD(%[2]s, %[3]d, ' '), '|', '_'), '%%') ESCAPE '|')", name, v, part.Prefix), nil
}

// partValue returns an expression for the value that a row has in one part of the key.
func (k *keySearch) partValue(part catalog.IndexPart, row storedRow) ([]byte, error) {
	if at := k.def.ColumnIndex(part.Column); at >= 0 {
		v, err := exact.AppendOperand(nil, row.values[at], &k.def.Columns[at].Type)
		if part.Prefix > 0 {
			v = fmt.Appendf(nil, "LEFT(%s, %d)", v, part.Prefix)
		}
		return v, err
	}

	for _, token := range parse.Lexemes([]byte(part.Expression), parse.Mode{}) {
		// CAST(... AS type ARRAY) gives a row several index entries, and is valid only in an index.
		if token.Word == "ARRAY" {
			return nil, errcode.New(errcode.Unsupported,
				"enforcing the multi-valued unique key "+k.Name+" across shards",
				`add the sharding key to it, or set "shard_local": ["unique_keys"] in the table's vschema`)
		}
	}
	// The gateway cannot evaluate a functional key part, so a server must.
	return exact.Substitute(part.Expression, k.def, row.values)
}

// duplicate returns the error that a single server reports for the row.
func (k *keySearch) duplicate(ctx context.Context, row storedRow) error {
	// The message shows each part as text. The gateway has only encoded values, such as the number
	// of an ENUM, so it lets a server print them.
	var items []string
	for _, part := range k.Parts {
		v, err := k.partValue(part, row)
		if err != nil {
			return err
		}
		items = append(items, fmt.Sprintf("LEFT(%s, 200)", v))
	}
	var printed []string
	query := exec.Query{SQL: []byte("SELECT " + strings.Join(items, ",") + " LIMIT 1"), Internal: true}
	err := exec.ForEachRow(ctx, k.session, row.shard, query, func(values [][]byte) error {
		for i, v := range values {
			column := k.def.Column(k.Parts[i].Column)
			binary := column != nil && column.Collation == ""
			printed = append(printed, printable(v, binary))
		}
		return nil
	})
	if err != nil {
		return err
	}
	return duplicateError(k.table, k.Name, strings.Join(printed, "-"), k.session.MariaDB())
}

// duplicateError returns error 1062 as a server words it.
func duplicateError(table *vschema.Table, key, entry string, mariaDB bool) error {
	// Both flavors cut the value, but only MariaDB marks that. Only MySQL names the table.
	const maxEntry = 64 // characters
	if !mariaDB {
		key = table.Name + "." + key
	} else if utf8.RuneCountInString(entry) > maxEntry {
		entry = fmt.Sprintf("%.*s...", maxEntry-3, entry)
	}
	return wire.Errorf(errno.DuplicateEntry, "Duplicate entry '%.*s' for key '%s'", maxEntry, entry, key)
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
