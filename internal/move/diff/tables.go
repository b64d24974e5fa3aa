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

// ErrNoTable indicates that a requested table does not exist.
var ErrNoTable = errors.New("no such table")

// Tables describes the base tables of a database, sorted by name. If only is not empty, it returns
// just those tables and fails with ErrNoTable if one is missing.
func Tables(ctx context.Context, s Session, database string, only []string) ([]*move.Table, error) {
	where := " WHERE table_schema = " + value.String(database)
	if len(only) > 0 {
		names := make([]string, len(only))
		for i, n := range only {
			names[i] = value.String(n)
		}
		where += " AND table_name IN (" + strings.Join(names, ", ") + ")"
	}
	_, tables, err := s.QueryAll(ctx, "SELECT table_name, engine FROM information_schema.tables"+where+
		" AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')")
	if err != nil {
		return nil, fmt.Errorf("list the tables of %s: %w", database, err)
	}
	columns, err := readColumns(ctx, s, where)
	if err != nil {
		return nil, fmt.Errorf("read the columns of %s: %w", database, err)
	}
	indexes, err := readIndexes(ctx, s, where)
	if err != nil {
		return nil, fmt.Errorf("read the keys of %s: %w", database, err)
	}
	var out []*move.Table
	for _, row := range tables {
		name := row[0].String()
		for i := range indexes[name] { // HASH indexes of MEMORY tables have no hidden column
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

// readColumns returns the columns of each table, by table name.
func readColumns(ctx context.Context, s Session, where string) (map[string][]move.Column, error) {
	_, rows, err := s.QueryAll(ctx,
		"SELECT table_name, column_name, column_type, character_set_name, is_nullable, generation_expression, "+
			"collation_name"+
			" FROM information_schema.columns"+where+" ORDER BY table_name, ordinal_position")
	out := map[string][]move.Column{}
	for _, r := range rows {
		out[r[0].String()] = append(out[r[0].String()], move.Column{
			Name: r[1].String(), Type: stripDisplayWidth(r[2].String()), Charset: normalizeCharset(r[3].String()),
			Nullable: r[4].String() == "YES", Generated: r[5].String() != "",
			Collation: r[6].String(),
		})
	}
	return out, err
}

// stripDisplayWidth removes the display width from an integer or YEAR type. Newer servers omit it,
// and it matters only with ZEROFILL.
func stripDisplayWidth(text string) string {
	base, rest, found := strings.Cut(text, "(")
	if !found || !strings.HasSuffix(base, "int") && base != "year" || strings.Contains(rest, "zerofill") {
		return text
	}
	_, rest, _ = strings.Cut(rest, ")")
	return base + rest
}

// normalizeCharset returns the current name of a character set. Servers before MySQL 8.0.29 and
// MariaDB 10.6 report utf8mb3 as utf8.
func normalizeCharset(name string) string {
	if name == "utf8" {
		return "utf8mb3"
	}
	return name
}

// Indexes returns the indexes of one table.
func Indexes(ctx context.Context, s Session, database, table string) ([]move.Index, error) {
	all, err := readIndexes(ctx, s,
		" WHERE table_schema = "+value.String(database)+" AND table_name = "+value.String(table))
	return all[table], err
}

// readIndexes returns the indexes of each table, by table name.
func readIndexes(ctx context.Context, s Session, where string) (map[string][]move.Index, error) {
	columns, rows, err := s.QueryAll(ctx,
		"SELECT * FROM information_schema.statistics"+where+" ORDER BY table_name, index_name, seq_in_index")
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
			list = append(list, move.Index{
				Name: name, Unique: get(r, "non_unique").String() == "0", Invisible: hidden, Hashed: hashed,
			})
		}
		last := &list[len(list)-1]
		last.Parts = append(last.Parts, move.IndexPart{
			Column: get(r, "column_name").String(), Prefix: !get(r, "sub_part").IsNull(),
			Descending: get(r, "collation").String() == "D",
		})
		out[table] = list
	}
	return out, nil
}

// EstimateRows returns the estimated row count of each table in a database.
func EstimateRows(ctx context.Context, conn *client.Conn, database string) (map[string]uint64, error) {
	if !conn.IsMariaDB() { // MariaDB does not cache these statistics
		if _, _, err := conn.QueryAll(ctx,
			"SET SESSION group_concat_max_len = @@SESSION.group_concat_max_len /*!80003 , "+
				"information_schema_stats_expiry = 0 */"); err != nil {
			return nil, err
		}
	}
	_, rows, err := conn.QueryAll(ctx,
		"SELECT table_name, table_rows FROM information_schema.tables WHERE table_schema = "+value.String(database)+
			" AND table_rows IS NOT NULL")
	if err != nil {
		return nil, fmt.Errorf("read table sizes of %s: %w", database, err)
	}
	out := make(map[string]uint64, len(rows))
	for _, r := range rows {
		if out[r[0].String()], err = strconv.ParseUint(r[1].String(), 10, 64); err != nil {
			return nil, err
		}
	}
	return out, nil
}
