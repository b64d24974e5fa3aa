package variables

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Push implements backend.State.
func (v *Variables) Push(ctx context.Context, c *pool.Conn, e *props.Effects) (string, error) {
	v.before = v.readChangeable(ctx, c, e)
	sql := v.StateSQL(e)
	if sql == "" {
		return "", nil
	}
	_, err := c.Exec(ctx, sql)
	return sql, err
}

// PushFoundRows implements backend.State.
func (v *Variables) PushFoundRows(ctx context.Context, c *pool.Conn) error {
	_, _, err := backend.QueryAll(ctx, c, queryThatFinds(v.session.Values().FoundRows, v.cfg.MariaDB), 1)
	return err
}

// queryThatFinds returns a query after which FOUND_ROWS() is n, since no statement can assign that
// value. The query skips all but the last of n rows, so it takes about as long as the client's own
// query that has counted them. The session's limits on queries do not apply to it.
func queryThatFinds(n uint64, mariaDB bool) string {
	if n == 0 {
		return "SELECT 1 FROM DUAL WHERE FALSE LIMIT 1"
	}
	const rowsPerTable = 16
	table := "(SELECT 1" + strings.Repeat(" UNION ALL SELECT 1", rowsPerTable-1) + ")"
	from := table + " t"
	for skipped := (n - 1) / rowsPerTable; skipped > 0; skipped /= rowsPerTable {
		from += fmt.Sprint(", ", table, " t", skipped)
	}
	start := "SELECT /*+ MAX_EXECUTION_TIME(4294967295) SET_VAR(sql_big_selects = 1) */"
	if mariaDB {
		start = "SET STATEMENT max_statement_time = 0, sql_big_selects = 1 FOR SELECT"
	}
	return fmt.Sprint(start, " 1 FROM ", from, " LIMIT 1 OFFSET ", n-1)
}

// StateSQL returns the SET statement that copies the state in e to a connection, or "" if there is
// none to copy. e may be nil.
func (v *Variables) StateSQL(e *props.Effects) string {
	if e == nil {
		return ""
	}
	names := e.Variables
	if e.Dynamic || e.ReadsAll {
		names = slices.AppendSeq(slices.Clone(names), maps.Keys(v.user))
	}
	var sets []string
	for _, name := range names {
		if _, ok := v.user[name]; !ok { // it is not set on any of the connections
			continue
		}
		// When MySQL assigns NULL, the variable keeps the collation of its previous value on that
		// connection. An empty string therefore sets the collation first.
		if v.types[name].isNullString && !v.cfg.MariaDB {
			sets = append(sets, "@"+value.Ident(name)+" = IFNULL("+v.typed[name]+", '')")
		}
		sets = append(sets, "@"+value.Ident(name)+" = "+cmp.Or(v.typed[name], v.user[name]))
	}
	if e.InsertID {
		sets = append(sets, fmt.Sprint("last_insert_id = ", v.session.Values().LastInsertID))
	}
	if len(sets) == 0 {
		return ""
	}
	return "SET " + strings.Join(sets, ", ")
}

// Pull implements backend.State. Changed system variables take effect in Settle.
func (v *Variables) Pull(ctx context.Context, c *pool.Conn, e *props.Effects) error {
	names := e.Assigned
	if e.Dynamic {
		names = slices.AppendSeq(slices.Concat(e.Variables, v.listUser(ctx, c)), maps.Keys(v.user))
		slices.Sort(names)
		names = slices.Compact(names)
	}
	const width = 5 // columns per variable
	items := []string{"LAST_INSERT_ID()"}
	for _, name := range names {
		items = append(items, fmt.Sprintf("%s, CAST(%[1]s AS BINARY), CAST(CHARSET(%[1]s) AS BINARY), "+
			"CAST(COLLATION(%[1]s) AS BINARY), COLLATION(%[1]s) = @@collation_connection", "@"+value.Ident(name)))
	}
	cols, rows, err := backend.QueryAll(ctx, c, "SELECT "+strings.Join(items, ", ")+" LIMIT 1", 1)
	if err != nil || len(rows) != 1 || len(cols) != 1+width*len(names) {
		return cmp.Or(err, wire.ErrMalformed)
	}
	if id, err := strconv.ParseUint(string(rows[0][0]), 10, 64); err == nil && e.SetsInsertID {
		v.session.SetLastInsertID(id)
	}
	for i, name := range names {
		col, fields := cols[1+width*i], rows[0][1+width*i:]
		// This is how MySQL describes a variable that does not exist, as after a SELECT ... INTO
		// without a row. An assignment of NULL would give it another type.
		isMissing := !v.cfg.MariaDB && fields[0] == nil && col.Type == wire.TypeVarString
		if _, exists := v.user[name]; isMissing && !exists {
			continue
		}
		if err := v.store(name, decodeUser(col, fields)); err != nil {
			return err
		}
	}
	after := v.readChangeable(ctx, c, e)
	// This order puts a character set before its collation.
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if now := after[name]; now != "" && now != v.before[name] {
			v.unsettled = append(v.unsettled, "SESSION "+value.Ident(name)+" = "+now)
		}
	}
	return nil
}

// decodeUser converts a variable's text, bytes, character set and collation, and whether that is
// the connection's.
func decodeUser(col wire.Column, fields [][]byte) userValue {
	charset, collation := value.Word(fields[2]), value.Word(fields[3])
	value := userValue{literal: rewrite.Literal(col, fields[0])}
	switch col.Type {
	case wire.TypeDouble, wire.TypeFloat:
		value.typed = value.literal + " * 1e0"
		if fields[0] != nil && !strings.Contains(value.literal, "e") {
			value = userValue{literal: value.literal + "e0"}
		}
	case wire.TypeLongLong, wire.TypeLong:
		value.typed = "CAST(" + value.literal + " AS SIGNED)"
		if col.Unsigned() {
			value.typed = "CAST(" + value.literal + " AS UNSIGNED)"
		}
	case wire.TypeNewDecimal:
		if !strings.Contains(value.literal, ".") {
			value.typed = "CAST(" + value.literal + " AS DECIMAL(65))"
		}
	default:
		if fields[0] == nil {
			value.typed = fmt.Sprintf("CONVERT(NULL USING %s) COLLATE `%s`", charset, collation)
			value.isNullString = true
		} else {
			value.typed = fmt.Sprintf("_%s x'%x' COLLATE `%s`", charset, fields[1], collation)
			// The digit may have been converted to a wide character_set_results.
			if !bytes.ContainsRune(fields[4], '1') {
				value.collation = collation
			}
		}
		// Text in the current character set would change its meaning after SET NAMES.
		if charset != "binary" && (!utf8.Valid(fields[0]) || !bytes.Equal(fields[0], fields[1])) {
			value.literal = fmt.Sprintf("_%s x'%x'", charset, fields[1])
		}
	}
	value.protocolType = col.Type
	value.unsigned = col.Unsigned()
	return value
}

// listUser returns the user variables of a connection, or none if the server cannot list them.
func (v *Variables) listUser(ctx context.Context, c *pool.Conn) (names []string) {
	from := "performance_schema.user_variables_by_thread WHERE thread_id = PS_CURRENT_THREAD_ID()"
	if v.cfg.MariaDB {
		from = "information_schema.user_variables"
	}
	query := fmt.Sprint("SELECT variable_name FROM ", from, " LIMIT ", v.cfg.MaxUser)
	_, rows, _ := backend.QueryAll(ctx, c, query, v.cfg.MaxUser) // the table is optional
	for _, row := range rows {
		names = append(names, strings.ToLower(string(row[0])))
	}
	return names
}

// readChangeable returns the system variables that code with the effects e may change. Dynamic SQL
// can take its text from anywhere, so for it that includes all which decide what a statement stores
// or returns.
func (v *Variables) readChangeable(ctx context.Context, c *pool.Conn, e *props.Effects) map[string]string {
	values := readSettings(ctx, c, e.Settings)
	if !e.Dynamic {
		return values
	}
	// A server itself restores sql_mode when a routine ends.
	names := []string{
		"time_zone", "foreign_key_checks", "unique_checks", "sql_safe_updates", "sql_select_limit",
		"auto_increment_increment", "auto_increment_offset", "div_precision_increment", "group_concat_max_len",
		"default_week_format", "lc_time_names", "max_sort_length", "character_set_results",
	}
	if !v.cfg.MariaDB {
		names = append(names, "block_encryption_mode")
	}
	cols, rows, err := backend.QueryAll(ctx, c, "SELECT @@SESSION."+strings.Join(names, ", @@SESSION.")+" LIMIT 1", 1)
	if err == nil && len(rows) == 1 {
		for i, name := range names {
			values[name] = rewrite.Literal(cols[i], rows[0][i])
		}
	}
	return values
}

// readSettings returns system variables as literals. It skips names that the server does not know,
// and variables that change by themselves.
func readSettings(ctx context.Context, c *pool.Conn, names []string) map[string]string {
	values := map[string]string{}
	for _, name := range names {
		if slices.Contains([]string{"timestamp", "insert_id", "last_insert_id", "identity"}, name) {
			continue
		}
		cols, rows, err := backend.QueryAll(ctx, c, "SELECT @@SESSION."+value.Ident(name)+" LIMIT 1", 1)
		if err == nil && len(rows) == 1 {
			values[name] = rewrite.Literal(cols[0], rows[0][0])
		}
	}
	return values
}

// Settle applies the system variables that stored code changed, as if the client had set them. It
// must be called between statements.
func (v *Variables) Settle() error {
	if len(v.unsettled) == 0 {
		return nil
	}
	sql := []byte("SET " + strings.Join(v.unsettled, ", "))
	v.unsettled = nil
	stmt, err := parse.Parse(sql, v.back.Mode)
	if set, ok := stmt.(*parse.SetStmt); ok && err == nil {
		return v.set(v.back.Route.Snapshot(), set, sql)
	}
	return err
}
