// Package tabledef reads the definitions of tables whose rows are moved, and recreates them on a
// target. Its sessions must be initialized with move.SessionSQL.
//
// Load returns the structure of tables, which package infoschema reads. ReadDefinition returns the
// statement that creates one. SHOW CREATE TABLE alone is lossy. Servers print ? for characters
// outside utf8mb3 in ENUM and SET members, and MariaDB also does so in defaults. MariaDB prints
// binary defaults as raw bytes. Both flavors print only six digits of a FLOAT, and both convert to
// Unicode, which is ambiguous for character sets with two codes for one character. ReadDefinition
// queries such values individually, without changing anything outside its session.
package tabledef

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
)

// ErrNoTable indicates that a requested table does not exist.
var ErrNoTable = errors.New("no such table")

// Reader returns a reader of a database's schema that uses conn.
func Reader(ctx context.Context, conn *client.Conn, database string) infoschema.Reader {
	return infoschema.Reader{DBName: database, Query: func(sql string, row func([]string)) error {
		_, rows, err := conn.QueryAll(ctx, sql)
		for _, values := range rows {
			fields := make([]string, len(values))
			for i, v := range values {
				fields[i] = string(v)
			}
			row(fields)
		}
		return err
	}}
}

// Definitions returns the base tables of a database, sorted by name. If only is not empty, it reads
// just those tables and omits the ones that do not exist.
func Definitions(ctx context.Context, conn *client.Conn, database string, only []string) ([]*catalog.Table, error) {
	if len(only) == 0 {
		only = nil
	}
	found, err := Reader(ctx, conn, database).Definitions(conn.IsMariaDB(), only)
	if err != nil {
		return nil, err
	}
	// With lower_case_table_names, the server reports another spelling than the requested one. But
	// MariaDB also ignores case without that setting, so an exact match takes precedence.
	exact := move.NameSet(only)
	folded := map[string]bool{}
	for _, want := range only {
		if found[want] == nil {
			folded[strings.ToLower(want)] = true
		}
	}
	var out []*catalog.Table
	for _, name := range slices.Sorted(maps.Keys(found)) {
		requested := only == nil || exact[name] || folded[strings.ToLower(name)]
		if t := found[name]; requested && t.View == nil && !t.Sequence {
			out = append(out, t)
		}
	}
	return out, nil
}

// Load returns the base tables of a database, sorted by name. If only is not empty, it reads just
// those tables and fails with ErrNoTable if one is missing.
func Load(ctx context.Context, conn *client.Conn, database string, only []string) ([]*move.Table, error) {
	definitions, err := Definitions(ctx, conn, database, only)
	if err != nil {
		return nil, err
	}
	var out []*move.Table
	loaded := map[string]bool{}
	for _, definition := range definitions {
		t, err := move.NewTable(database, definition)
		if err != nil {
			return nil, err
		}
		out = append(out, t)
		loaded[strings.ToLower(t.Name)] = true
	}
	for _, want := range only {
		if !loaded[strings.ToLower(want)] {
			return nil, fmt.Errorf("%w: database %s has no %s", ErrNoTable, database, want)
		}
	}
	return out, nil
}

// LoadOne is Load for a single table.
func LoadOne(ctx context.Context, conn *client.Conn, database, name string) (*move.Table, error) {
	tables, err := Load(ctx, conn, database, []string{name})
	if err != nil {
		return nil, err
	}
	return tables[0], nil
}

// CascadingKeys returns the foreign keys within a database that change child rows, sorted by table
// and name.
func CascadingKeys(ctx context.Context, conn *client.Conn, database string) ([]catalog.Reference, error) {
	keys, err := CascadingKeysInto(ctx, conn, database)
	return slices.DeleteFunc(keys, func(k catalog.Reference) bool { return k.ParentDatabase != "" }), err
}

// CascadingKeysInto is like CascadingKeys, but includes the keys whose parents are in other
// databases.
func CascadingKeysInto(ctx context.Context, conn *client.Conn, database string) ([]catalog.Reference, error) {
	keys, err := Reader(ctx, conn, database).ForeignKeys()
	if err != nil {
		return nil, err
	}
	keys = slices.DeleteFunc(keys, func(k catalog.Reference) bool { return !k.Cascades() })
	for _, k := range keys {
		if len(k.Columns) == 0 {
			return nil, fmt.Errorf("foreign key %s of table %s was dropped while it was read", k.Name, k.ChildTable)
		}
	}
	return keys, nil
}

// EstimateRows returns the estimated row count of each table in a database.
func EstimateRows(ctx context.Context, conn *client.Conn, database string) (map[string]uint64, error) {
	if err := bypassCachedStatistics(ctx, conn); err != nil {
		return nil, err
	}
	estimates, err := Reader(ctx, conn, database).RowEstimates(nil)
	out := make(map[string]uint64, len(estimates))
	for table, rows := range estimates {
		out[table] = uint64(rows)
	}
	return out, err
}

func bypassCachedStatistics(ctx context.Context, conn *client.Conn) error {
	if conn.IsMariaDB() { // MariaDB does not cache them
		return nil
	}
	// The first assignment changes nothing. It keeps the statement valid on MySQL 5.7.
	return conn.ExecAll(ctx, "SET SESSION group_concat_max_len = @@SESSION.group_concat_max_len "+
		"/*!80003 , information_schema_stats_expiry = 0 */")
}

// EstimateBytes returns the estimated size of the data and indexes of some tables, by name. It
// omits those that do not exist. names must not be empty.
func EstimateBytes(ctx context.Context, conn *client.Conn, database string, names []string) (map[string]uint64, error) {
	if err := bypassCachedStatistics(ctx, conn); err != nil {
		return nil, err
	}
	literals := make([]string, len(names))
	for i, name := range names {
		literals[i] = value.String(name)
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT table_name, COALESCE(data_length + index_length, 0) FROM "+
		"information_schema.tables WHERE table_schema = "+value.String(database)+
		" AND table_name IN ("+strings.Join(literals, ", ")+")")
	sizes := make(map[string]uint64, len(rows))
	for i := 0; err == nil && i < len(rows); i++ {
		sizes[rows[i][0].String()], err = strconv.ParseUint(rows[i][1].String(), 10, 64)
	}
	if err != nil {
		return nil, fmt.Errorf("read the sizes of the tables in database %s: %w", database, err)
	}
	return sizes, nil
}

// ReferencedColumns returns, by table, the lists of columns in a database to which the foreign keys
// of any database refer.
func ReferencedColumns(ctx context.Context, conn *client.Conn, database string) (map[string][][]string, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT referenced_table_name, referenced_column_name, ordinal_position "+
		"FROM information_schema.key_column_usage WHERE referenced_table_schema = "+value.String(database)+
		" ORDER BY HEX(table_schema), HEX(table_name), constraint_name, ordinal_position")
	if err != nil {
		return nil, fmt.Errorf("read the foreign keys that refer to database %s: %w", database, err)
	}
	byTable := map[string][][]string{}
	for _, row := range rows {
		lists := byTable[row[0].String()]
		if len(lists) == 0 || row[2].String() == "1" {
			lists = append(lists, nil)
		}
		lists[len(lists)-1] = append(lists[len(lists)-1], row[1].String())
		byTable[row[0].String()] = lists
	}
	return byTable, nil
}
