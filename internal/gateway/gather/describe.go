package gather

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

const probeTable = privilege.ProbeTable

// Incomplete reports whether information_schema may omit part of a type, so that Describe is
// needed. It shows MariaDB's JSON as LONGTEXT, and the characters of ENUM and SET members that are
// not in utf8mb3 as question marks.
func Incomplete(t *catalog.Type, mariaDB bool) bool {
	return hasLossyMembers(t) || mariaDB && t.Base == "longtext" && t.Collation == "utf8mb4_bin"
}

func hasLossyMembers(t *catalog.Type) bool {
	return len(t.Values) > 0 && (strings.Contains(t.SQL, "?") || t.Collation == "")
}

// DescribeUnlocked is Describe on an idle scratch connection, whose settings it changes. It takes
// no row locks and limits the wait for table locks, because the caller's own transaction may hold
// them. settings is as for NewWorkspace.
func DescribeUnlocked(ctx context.Context, c *client.Conn, settings string, query []byte) ([]Column, error) {
	w := NewWorkspace(c, settings, false)
	w.beginLoad()
	w.endLoad()
	w.push("SET autocommit = 1, lock_wait_timeout = 30",
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
	if err := w.flush(ctx); err != nil {
		return nil, err
	}
	return Describe(ctx, c, query)
}

// Describe returns the columns of a query, which must have LIMIT 0 and distinct column names.
// Result metadata lacks collations and ENUM members, so Describe creates a temporary table from
// the query and reads its definition. It leaves the connection's settings unchanged.
func Describe(ctx context.Context, c *client.Conn, query []byte) (columns []Column, err error) {
	// IGNORE keeps strict mode from turning the query's warnings into errors.
	create := "CREATE TEMPORARY TABLE " + probeTable + " (" + rowDefinition + ") ENGINE=InnoDB IGNORE AS "
	if _, err := c.Exec(ctx, create+string(query)); err != nil {
		return nil, err
	}
	defer func() {
		err = cmp.Or(err, pipeline(c, []statement{
			{[]byte("SET character_set_results = @_pelorus_results, sql_select_limit = @_pelorus_limit, " +
				"sql_mode = @_pelorus_mode"), anyWarnings},
			{[]byte("DROP TEMPORARY TABLE " + probeTable), anyWarnings},
		}))
	}()
	if _, err := c.Exec(ctx, "SET @_pelorus_results = @@character_set_results, @_pelorus_mode = @@sql_mode, "+
		"@_pelorus_limit = @@sql_select_limit, character_set_results = utf8mb4, sql_select_limit = 65536, "+
		"sql_mode = 0"); err != nil {
		return nil, err
	}
	_, rows, err := c.QueryAll(ctx, "SHOW FULL COLUMNS FROM "+probeTable)
	if err != nil {
		return nil, err
	}
	hasText := false
	for _, row := range rows { // Field, Type, Collation, Null, ...
		if len(row) < 4 || row[0].String() == rowColumn {
			continue
		}
		column := Column{
			Name: row[0].String(), Type: catalog.ParseType(row[1].String(), row[2].String()),
			Nullable: row[3].String() == "YES",
		}
		if hasLossyMembers(&column.Type) {
			if err := readMembers(ctx, c, &column); err != nil {
				return nil, err
			}
		}
		hasText = hasText || column.Kind == value.KindString
		columns = append(columns, column)
	}
	if hasText && c.IsMariaDB() {
		err = markJSON(ctx, c, columns)
	}
	return columns, err
}

// ResultColumns returns the result metadata of a query over the workspace's tables, without running
// it. The workspace must be Ready.
func (w *Workspace) ResultColumns(ctx context.Context, query []byte) ([]wire.Column, error) {
	s, err := w.conn.Prepare(ctx, string(query))
	if err != nil {
		return nil, err
	}
	return s.Columns, s.Close(ctx)
}

// markJSON finds the columns that have the constraint by which MariaDB recognizes JSON.
func markJSON(ctx context.Context, c *client.Conn, columns []Column) error {
	_, rows, err := c.QueryAll(ctx, "SET STATEMENT sql_quote_show_create = 1 FOR SHOW CREATE TABLE "+probeTable)
	if err != nil || len(rows) != 1 || len(rows[0]) < 2 {
		return cmp.Or(err, wire.ErrMalformed)
	}
	for i := range columns {
		columns[i].JSONText = bytes.Contains(rows[0][1], []byte("CHECK (json_valid("+value.Ident(columns[i].Name)+"))"))
	}
	return nil
}

// readMembers rewrites an ENUM or SET type with the bytes of its members. It stores each member by
// number and reads it back.
func readMembers(ctx context.Context, c *client.Conn, column *Column) error {
	name := value.Ident(column.Name)
	list := make([]string, len(column.Values))
	for i := range list {
		number := uint64(i + 1)
		if column.Kind == value.KindSet {
			number = 1 << i
		}
		list[i] = fmt.Sprintf("(%d, %d)", i, number)
	}
	if _, err := c.Exec(ctx, fmt.Sprintf("REPLACE INTO %s (%s, %s) VALUES %s",
		probeTable, rowColumn, name, strings.Join(list, ", "))); err != nil {
		return err
	}
	_, rows, err := c.QueryAll(ctx, fmt.Sprintf("SELECT HEX(CONCAT(%s)) FROM %s ORDER BY %s LIMIT %d",
		name, probeTable, rowColumn, len(list)))
	if err != nil || len(rows) != len(list) {
		return cmp.Or(err, wire.ErrMalformed)
	}
	for i, row := range rows {
		list[i] = "x'" + row[0].String() + "'"
	}
	column.SQL = column.Base + "(" + strings.Join(list, ",") + ")"
	if column.Collation == "" {
		column.SQL += " CHARACTER SET binary"
	}
	return nil
}

// Describe is the function Describe for a query over the workspace's tables, which must be Ready.
func (w *Workspace) Describe(ctx context.Context, query []byte) ([]Column, error) {
	return Describe(ctx, w.conn, query)
}
