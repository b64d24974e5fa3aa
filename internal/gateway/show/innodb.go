package show

import (
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/deadlock"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// No user's account has PROCESS on the servers, where it would show the statements with which
// agents set passwords. The gateway therefore reads InnoDB's tables with its own account, and puts
// their rows into the user's statement. See docs/design/privileges.md.

// maxInnoDBBytes limits the values of one table. Their encoding can be several times as long, and
// the statement must fit into a server's max_allowed_packet.
const maxInnoDBBytes = 3 << 20

// listsTransactions reports whether a table of information_schema comes from InnoDB's copy of its
// transaction list. name is in lower case.
func listsTransactions(name string) bool {
	return name == "innodb_trx" || name == "innodb_locks" || name == "innodb_lock_waits"
}

// isInnoDBTable reports whether the gateway reads a table of information_schema for its users. It
// does not read those that have the words of full-text indexes, reset counters, or scan the buffer
// pool. name is in lower case.
func isInnoDBTable(name string) bool {
	// MariaDB's names for the data dictionary have a further word.
	rest, isInnoDB := strings.CutPrefix(strings.Replace(name, "innodb_sys_", "innodb_", 1), "innodb_")
	return listsTransactions(name) || isInnoDB && slices.Contains([]string{
		"buffer_pool_stats", "cached_indexes", "cmp", "cmp_per_index", "cmpmem", "columns", "datafiles", "fields",
		"foreign", "foreign_cols", "indexes", "metrics", "session_temp_tablespaces", "tables", "tablespaces",
		"tablespaces_brief", "tablespaces_encryption", "tablestats", "temp_table_info", "virtual",
	}, rest)
}

// innodbReader reads the tables of one statement.
type innodbReader struct {
	h      *Handler
	tables map[string]*rewrite.Rows
	// hasWaited is true after the first table with transactions. The others follow at once, and so
	// normally come from the same copy.
	hasWaited bool
}

// table returns the rows of a table of information_schema. It never returns nil, because the plan
// of an unchanged statement would be cached, and used for the users who have PROCESS too.
func (r *innodbReader) table(name string) *rewrite.Rows {
	if r.tables[name] != nil {
		return r.tables[name]
	}
	rows, err := r.read(name)
	if err != nil {
		rows = &rewrite.Rows{Columns: []string{"unavailable INT"}, Err: err}
	}
	rows.ShowsOthers = true
	if r.tables == nil {
		r.tables = map[string]*rewrite.Rows{}
	}
	r.tables[name] = rows
	return rows
}

func (r *innodbReader) read(name string) (*rewrite.Rows, error) {
	back := r.h.back
	if !r.h.meta.Grants().Global().Has(grant.Process) {
		return nil, errcode.New(errcode.PrivilegeNeeded, grant.Process.String())
	}
	c, err := back.ConnectForMetadata()
	if err != nil {
		return nil, err
	}
	defer c.Release()
	if listsTransactions(name) && !r.hasWaited {
		r.hasWaited = true
		if _, err := c.Exec(back.WaitContext(), deadlock.AwaitTurnSQL()); err != nil {
			return nil, back.MetadataError(c, err)
		}
	}
	began := time.Now()
	t, err := readTable(back, c, name)
	if err != nil {
		return nil, err
	}
	switch name {
	case "innodb_trx":
		r.h.describeSessions(t, c.Pool().Checkouts(), began)
	case "innodb_locks": // PROCESS gives no access to rows
		for _, row := range t.values {
			t.set(row, "lock_data", nil)
		}
	}
	return t.rows(), nil
}

// serverTable is the content of a table. Its values are strings or nil.
type serverTable struct {
	columns []wire.Column
	values  [][]any
}

func readTable(back *backend.Backend, c *pool.Conn, name string) (*serverTable, error) {
	result, err := c.Query(back.WaitContext(), "SELECT * FROM information_schema."+name)
	if err != nil {
		return nil, back.MetadataError(c, err)
	}
	t := &serverTable{columns: slices.Clone(result.Columns())}
	for size := 0; result.Next(); {
		row := make([]any, len(t.columns))
		for i, v := range result.Values() {
			size += len(v) + len("null")
			if v != nil {
				row[i] = string(v)
			}
		}
		if size > maxInnoDBBytes {
			_ = c.Kill() // the rest of the result is unread
			_ = result.Close()
			return nil, errcode.New(errcode.Unsupported,
				fmt.Sprintf("reading information_schema.%s with more than %d MiB", name, maxInnoDBBytes>>20),
				"query the server itself, with the login from `pelorus security credentials shard`")
		}
		t.values = append(t.values, row)
	}
	if err := result.Close(); err != nil {
		return nil, back.MetadataError(c, err)
	}
	return t, nil
}

// set changes a value of a row, if the server's version has that column. It returns the old value.
func (t *serverTable) set(row []any, column string, v any) (old any) {
	if i := slices.IndexFunc(t.columns, func(c wire.Column) bool { return strings.EqualFold(c.Name, column) }); i >= 0 {
		old, row[i] = row[i], v
	}
	return old
}

// describeSessions makes innodb_trx agree with the gateway's process list. KILL would take the ID
// of a server's thread for that of some client, and a server's statement can have a password.
func (h *Handler) describeSessions(t *serverTable, checkouts []pool.Checkout, began time.Time) {
	clientOf := map[string]uint32{}
	for _, c := range checkouts {
		if c.Since.Before(began) { // otherwise the transaction may be that of an earlier client
			clientOf[fmt.Sprint(c.Connection)] = c.Client
		}
	}
	statementOf := map[uint32]any{}
	for _, info := range h.visibleClients() {
		if info.Text != "" {
			statementOf[info.ID] = strings.ToValidUTF8(info.Text, "?")
		}
	}
	for _, row := range t.values {
		thread, _ := t.set(row, "trx_mysql_thread_id", nil).(string)
		client := clientOf[thread] // 0 also stands for a transaction without a session on a server
		t.set(row, "trx_mysql_thread_id", client)
		t.set(row, "trx_query", statementOf[client])
	}
}

func (t *serverTable) rows() *rewrite.Rows {
	rows := &rewrite.Rows{Values: t.values}
	for i, c := range t.columns {
		// The name becomes SQL, and an attacker may control the server.
		rows.Columns = append(rows.Columns, value.Word(c.Name)+" "+t.typeOf(i))
	}
	return rows
}

// typeOf returns an SQL type that holds all values of a column.
func (t *serverTable) typeOf(column int) string {
	const maxVarchar = 1100 // a row of a derived table has at most 64 KB
	c := &t.columns[column]
	switch c.Type {
	case wire.TypeTiny, wire.TypeShort, wire.TypeInt24, wire.TypeLong, wire.TypeLongLong:
		if c.Unsigned() {
			return "BIGINT UNSIGNED"
		}
		return "BIGINT"
	case wire.TypeFloat, wire.TypeDouble:
		return "DOUBLE"
	case wire.TypeNewDecimal:
		return fmt.Sprintf("DECIMAL(65, %d)", min(c.Decimals, 30))
	case wire.TypeDatetime, wire.TypeTimestamp:
		return "DATETIME"
	}
	// InnoDB can return longer strings than its columns declare.
	length := max(1, int(c.Length/utf8.UTFMax))
	for _, row := range t.values {
		text, _ := row[column].(string)
		length = max(length, utf8.RuneCountInString(text))
	}
	if length > maxVarchar {
		return "MEDIUMTEXT CHARACTER SET utf8mb4"
	}
	return fmt.Sprintf("VARCHAR(%d)", length)
}
