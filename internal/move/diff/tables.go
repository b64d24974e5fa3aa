package diff

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// ErrNoTable says that a table that was named is not there.
var ErrNoTable = errors.New("no such table")

// Tables describes the tables of a database, without views, in the order of their names: those named in only, all if it is empty; one that is not there is
// ErrNoTable.
func Tables(ctx context.Context, s Session, database string, only []string) ([]*move.Table, error) {
	in := " WHERE table_schema = " + value.String(database)
	if len(only) > 0 {
		names := make([]string, len(only))
		for i, n := range only {
			names[i] = value.String(n)
		}
		in += " AND table_name IN (" + strings.Join(names, ", ") + ")"
	}
	_, tables, err := s.QueryAll(ctx, "SELECT table_name, engine FROM information_schema.tables"+in+" AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')")
	if err != nil {
		return nil, fmt.Errorf("list the tables of %s: %w", database, err)
	}
	columns, err := readColumns(ctx, s, in)
	if err != nil {
		return nil, fmt.Errorf("read the columns of %s: %w", database, err)
	}
	indexes, err := readIndexes(ctx, s, in)
	if err != nil {
		return nil, fmt.Errorf("read the keys of %s: %w", database, err)
	}
	var out []*move.Table
	for _, row := range tables {
		name := row[0].String()
		for i := range indexes[name] { // in MEMORY hashes are the usual kind of index, without a column of their own
			indexes[name][i].Hashed = indexes[name][i].Hashed && row[1].String() != "MEMORY"
		}
		t, err := move.NewTable(database, name, columns[name], indexes[name])
		if err != nil {
			return nil, err
		}
		out = append(out, t)
	}
	slices.SortFunc(out, func(a, b *move.Table) int { return strings.Compare(a.Name, b.Name) })
	for _, want := range only {
		if !slices.ContainsFunc(out, func(t *move.Table) bool { return strings.EqualFold(t.Name, want) }) {
			return nil, fmt.Errorf("%w: database %s has no %s", ErrNoTable, database, want)
		}
	}
	return out, nil
}

// readColumns reads the columns of tables by their names.
func readColumns(ctx context.Context, s Session, in string) (map[string][]move.Column, error) {
	_, rows, err := s.QueryAll(ctx, "SELECT table_name, column_name, column_type, character_set_name, is_nullable, generation_expression, collation_name"+
		" FROM information_schema.columns"+in+" ORDER BY table_name, ordinal_position")
	out := map[string][]move.Column{}
	for _, r := range rows {
		out[r[0].String()] = append(out[r[0].String()], move.Column{
			Name: r[1].String(), Type: plainType(r[2].String()), Charset: charset(r[3].String()), Nullable: r[4].String() == "YES", Generated: r[5].String() != "",
			Collation: r[6].String(),
		})
	}
	return out, err
}

// plainType is a column's type without the width in which numbers are shown, which newer servers don't say and which means something only with ZEROFILL.
func plainType(text string) string {
	base, rest, found := strings.Cut(text, "(")
	if !found || !strings.HasSuffix(base, "int") && base != "year" || strings.Contains(rest, "zerofill") {
		return text
	}
	_, rest, _ = strings.Cut(rest, ")")
	return base + rest
}

// charset is a character set's name today: servers before MySQL 8.0.29 and MariaDB 10.6 say utf8 for utf8mb3.
func charset(name string) string {
	if name == "utf8" {
		return "utf8mb3"
	}
	return name
}

// readIndexes reads the keys of tables by their names.
func readIndexes(ctx context.Context, s Session, in string) (map[string][]move.Index, error) {
	columns, rows, err := s.QueryAll(ctx, "SELECT * FROM information_schema.statistics"+in+" ORDER BY table_name, index_name, seq_in_index")
	if err != nil {
		return nil, err
	}
	at := func(name string) int {
		return slices.IndexFunc(columns, func(c wire.Column) bool { return strings.EqualFold(c.Name, name) })
	}
	get := func(r []client.Value, name string) client.Value {
		if i := at(name); i >= 0 {
			return r[i]
		}
		return nil
	}
	out := map[string][]move.Index{}
	for _, r := range rows {
		table, name := get(r, "table_name").String(), get(r, "index_name").String()
		list := out[table]
		if len(list) == 0 || list[len(list)-1].Name != name {
			hidden := get(r, "is_visible").String() == "NO" || get(r, "ignored").String() == "YES"
			hashed := get(r, "index_type").String() == "HASH" && name != "PRIMARY"
			list = append(list, move.Index{Name: name, Unique: get(r, "non_unique").String() == "0", Hidden: hidden, Hashed: hashed})
		}
		last := &list[len(list)-1]
		last.Parts = append(last.Parts, move.Part{Column: get(r, "column_name").String(), Prefix: !get(r, "sub_part").IsNull(), Descending: get(r, "collation").String() == "D"})
		out[table] = list
	}
	return out, nil
}

// Sizes are about how many rows the tables of a database have.
func Sizes(ctx context.Context, conn *client.Conn, database string) (map[string]uint64, error) {
	if !conn.IsMariaDB() { // which has no old figures
		if _, _, err := conn.QueryAll(ctx, "SET SESSION group_concat_max_len = @@SESSION.group_concat_max_len /*!80003 , information_schema_stats_expiry = 0 */"); err != nil {
			return nil, err
		}
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, table_rows FROM information_schema.tables WHERE table_schema = "+value.String(database)+" AND table_rows IS NOT NULL")
	if err != nil {
		return nil, fmt.Errorf("ask how large the tables of %s are: %w", database, err)
	}
	out := make(map[string]uint64, len(rows))
	for _, r := range rows {
		if out[r[0].String()], err = strconv.ParseUint(r[1].String(), 10, 64); err != nil {
			return nil, err
		}
	}
	return out, nil
}
