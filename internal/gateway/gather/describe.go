package gather

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// describeTable is the temporary table that Describe creates. Users have privileges on that name.
const describeTable = privilege.DescribeTable

// Incomplete reports whether information_schema may omit part of a type, so that Describe is
// needed.
func Incomplete(t *catalog.Type, mariaDB bool) bool {
	// MariaDB's JSON appears as this type. Only a CHECK constraint tells the two apart.
	mayBeJSON := mariaDB && t.Base == "longtext" && t.Collation == "utf8mb4_bin"
	return mayBeJSON || hasLossyMembers(t)
}

// hasLossyMembers reports whether the text of an ENUM or SET type may not show its real members.
func hasLossyMembers(t *catalog.Type) bool {
	if len(t.Values) == 0 {
		return false
	}
	// Servers print types in utf8mb3. An emoji becomes a question mark, and the members of a binary
	// type need not be text at all.
	hasReplacement := slices.ContainsFunc(t.Values, func(member string) bool { return strings.Contains(member, "?") })
	return hasReplacement || t.Collation == ""
}

// DescribeUnlocked is Describe on an idle scratch connection, whose settings it changes. It takes
// no row locks and limits the wait for table locks, because the caller's own transaction may hold
// them. settings is as for NewWorkspace.
func DescribeUnlocked(ctx context.Context, c *client.Conn, settings string, query []byte) ([]Column, error) {
	w := NewWorkspace(c, settings, false)
	// Expressions get their types under the session's settings, which an idle connection lacks.
	w.beginLoad()
	w.endLoad()
	// At stricter isolation levels, CREATE TABLE ... SELECT locks the rows that it reads.
	w.push("SET autocommit = 1, lock_wait_timeout = 30",
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE")
	if err := w.flush(ctx); err != nil {
		return nil, err
	}
	return Describe(ctx, c, nil, query)
}

// Describe returns the columns of a query, which must have LIMIT 0 and distinct column names.
// Result metadata lacks collations and ENUM members, so Describe creates a temporary table from
// the query and reads its definition. It leaves the connection's settings unchanged. proxy may be
// nil.
func Describe(ctx context.Context, c *client.Conn, proxy Proxy, query []byte) ([]Column, error) {
	return describe(ctx, c, proxy, query, false)
}

// describe is Describe. If readsDefaults is true, it also sets Column.Shown.
func describe(
	ctx context.Context, c *client.Conn, proxy Proxy, query []byte, readsDefaults bool,
) (columns []Column, err error) {
	// IGNORE keeps strict mode from turning the query's warnings into errors.
	create := "CREATE TEMPORARY TABLE " + describeTable + " (" + rowDefinition + ") ENGINE=InnoDB IGNORE AS "
	if _, err := queryAll(ctx, c, proxy, create+string(query), true); err != nil {
		return nil, err
	}
	defer func() {
		restore := "SET character_set_results = @_pelorus_results, sql_select_limit = @_pelorus_limit, " +
			"sql_mode = @_pelorus_mode"
		drop := "DROP TEMPORARY TABLE " + describeTable
		err = cmp.Or(err, pipeline(c, []statement{
			{sql: []byte(restore), warnings: anyWarnings}, {sql: []byte(drop), warnings: anyWarnings},
		}))
	}()
	// The session's settings could convert or cut short the output of SHOW, change its quoting, or
	// reject the incomplete rows of readMembers.
	_, err = c.Exec(ctx, "SET @_pelorus_results = @@character_set_results, @_pelorus_mode = @@sql_mode, "+
		"@_pelorus_limit = @@sql_select_limit, character_set_results = utf8mb4, sql_select_limit = 65536, "+
		"sql_mode = 0")
	if err != nil {
		return nil, err
	}
	// information_schema does not list temporary tables.
	rows, err := queryAll(ctx, c, proxy, "SHOW FULL COLUMNS FROM "+describeTable, false)
	if err != nil {
		return nil, err
	}
	const fieldName, fieldType, fieldCollation, fieldNull = 0, 1, 2, 3
	for _, row := range rows {
		if len(row) <= fieldNull || row[fieldName].String() == rowColumn {
			continue
		}
		column := Column{
			Name:     row[fieldName].String(),
			Type:     catalog.ReportedType(row[fieldType].String(), row[fieldCollation].String()),
			Nullable: row[fieldNull].String() == "YES",
		}
		if hasLossyMembers(&column.Type) {
			if err := readMembers(ctx, c, &column); err != nil {
				return nil, err
			}
		}
		columns = append(columns, column)
	}
	if readsDefaults {
		if err := readDefaults(ctx, c, columns); err != nil {
			return nil, err
		}
	}
	// MariaDB's JSON is a string, so without strings the round trip is not needed.
	hasText := slices.ContainsFunc(columns, func(column Column) bool { return column.Kind == value.KindString })
	if hasText && c.IsMariaDB() {
		err = markJSON(ctx, c, columns)
	}
	return columns, err
}

// queryAll returns the rows of a statement, which proxy runs unless it is nil.
func queryAll(
	ctx context.Context, c *client.Conn, proxy Proxy, sql string, hasSessionMode bool,
) (rows [][]client.Value, err error) {
	if proxy == nil {
		_, rows, err = c.QueryAll(ctx, sql)
		return rows, err
	}
	_, err = proxy(ctx, []byte(sql), hasSessionMode, func(values [][]byte) {
		row := make([]client.Value, len(values))
		for i, v := range values {
			row[i] = bytes.Clone(v)
		}
		rows = append(rows, row)
	})
	return rows, err
}

// ResultColumns returns the result metadata of a query over the workspace's tables, without running
// it. The workspace must be Ready.
func (w *Workspace) ResultColumns(ctx context.Context, query []byte) ([]wire.Column, error) {
	if err := w.enter(ctx); err != nil {
		return nil, err
	}
	if w.Proxy != nil { // the connection's own user would prepare the query
		return nil, errcode.New(errcode.Unsupported,
			"PREPARE of this query across shards in another user's stored code", "run the query without PREPARE")
	}
	s, err := w.conn.Prepare(ctx, string(query))
	if err != nil {
		return nil, err
	}
	return s.Columns, s.Close(ctx)
}

// markJSON finds the columns that have the constraint by which MariaDB recognizes JSON.
func markJSON(ctx context.Context, c *client.Conn, columns []Column) error {
	// Only SHOW CREATE TABLE shows the constraints of a temporary table.
	_, rows, err := c.QueryAll(ctx, "SET STATEMENT sql_quote_show_create = 1 FOR SHOW CREATE TABLE "+describeTable)
	if err != nil {
		return err
	}
	if len(rows) != 1 || len(rows[0]) < 2 {
		return wire.ErrMalformed
	}
	definition := rows[0][1]
	for i := range columns {
		constraint := "CHECK (json_valid(" + value.Ident(columns[i].Name) + "))"
		columns[i].JSONText = bytes.Contains(definition, []byte(constraint))
	}
	return nil
}

// readDefaults sets Column.Shown. MariaDB's SHOW COLUMNS does not tell a string from an expression.
func readDefaults(ctx context.Context, c *client.Conn, columns []Column) error {
	_, rows, err := c.QueryAll(ctx, "SHOW CREATE TABLE "+describeTable)
	if err != nil {
		return err
	}
	if len(rows) != 1 || len(rows[0]) < 2 {
		return wire.ErrMalformed
	}
	mode := parse.Mode{MariaDB: c.IsMariaDB()}
	stmt, err := parse.Parse(rows[0][1], mode)
	create, ok := stmt.(*parse.DDLStmt)
	if err != nil || !ok || create.Table == nil {
		return cmp.Or(err, wire.ErrMalformed)
	}
	src := parse.NewSource(rows[0][1], mode)
	for _, element := range create.Table.Elements {
		def, isColumn := element.(*parse.ColumnDef)
		at := slices.IndexFunc(columns, func(c Column) bool { return isColumn && c.Name == def.Name.Name })
		if at < 0 {
			continue
		}
		shown := catalog.Column{Name: def.Name.Name, Type: columns[at].Type}
		shown.SetDefault(src, def.Default)
		shown.Default = catalog.ReportedExpression(shown.Default) // it goes into DDL for other servers
		shown.OnUpdate = catalog.ReportedExpression(src.Text(def.OnUpdate))
		columns[at].Shown = shown
	}
	return nil
}

// readMembers rewrites an ENUM or SET type with the bytes of its members.
func readMembers(ctx context.Context, c *client.Conn, column *Column) error {
	// No statement shows the members without loss. But a member can be stored by its number and
	// then read back: its position in an ENUM, or its bit in a SET.
	name := value.Ident(column.Name)
	tuples := make([]string, len(column.Values))
	for i := range tuples {
		number := uint64(i + 1)
		if column.Kind == value.KindSet {
			number = 1 << i
		}
		tuples[i] = fmt.Sprintf("(%d, %d)", i, number)
	}
	// REPLACE overwrites the rows of an earlier column, and LIMIT hides those that remain.
	store := fmt.Sprintf("REPLACE INTO %s (%s, %s) VALUES %s",
		describeTable, rowColumn, name, strings.Join(tuples, ", "))
	if _, err := c.Exec(ctx, store); err != nil {
		return err
	}
	_, rows, err := c.QueryAll(ctx, fmt.Sprintf("SELECT HEX(CONCAT(%s)) FROM %s ORDER BY %s LIMIT %d",
		name, describeTable, rowColumn, len(tuples)))
	if err != nil {
		return err
	}
	if len(rows) != len(tuples) {
		return wire.ErrMalformed
	}
	members := make([]string, len(rows))
	for i, row := range rows {
		members[i] = "x'" + value.Word(row[0].String()) + "'"
	}
	column.SQL = column.Base + "(" + strings.Join(members, ",") + ")"
	if column.Collation == "" { // the column would otherwise get the database's character set
		column.SQL += " CHARACTER SET binary"
	}
	return nil
}

// Describe is the function Describe for a query over the workspace's tables, which must be Ready.
func (w *Workspace) Describe(ctx context.Context, query []byte) ([]Column, error) {
	if err := w.enter(ctx); err != nil {
		return nil, err
	}
	return Describe(ctx, w.conn, w.Proxy, query)
}

// Define is like Describe, but also sets Column.Shown, which takes one more round trip.
func (w *Workspace) Define(ctx context.Context, query []byte) ([]Column, error) {
	if err := w.enter(ctx); err != nil {
		return nil, err
	}
	return describe(ctx, w.conn, w.Proxy, query, true)
}
