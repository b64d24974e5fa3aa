package loaddata

import (
	"context"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// maxColumns is the maximum number of columns per table in MySQL and MariaDB.
const maxColumns = 4096

// FormatOf returns the file format that the statement specifies.
func FormatOf(st *parse.LoadDataStmt) Format {
	return Format{
		FieldsTerminated: st.FieldsTerminated, FieldsEnclosed: st.FieldsEnclosed, FieldsEscaped: st.FieldsEscaped,
		LinesStarting: st.LinesStarting, LinesTerminated: st.LinesTerminated,
	}
}

// TargetOf queries a server for the table's columns, in field order, and determines the file's
// character set. The default is the database's character set.
func TargetOf(ctx context.Context, c *pool.Conn, st *parse.LoadDataStmt) (Target, error) {
	to := Target{
		Table: rewrite.Table(st.Table), Charset: strings.ToLower(st.Charset), Replace: st.Duplicate == "REPLACE",
		Skip: st.IgnoreLines,
	}
	if to.Charset == "" {
		_, rows, err := backend.QueryAll(ctx, c, "SELECT @@character_set_database", 1)
		if err != nil {
			return to, err
		}
		to.Charset = string(rows[0][0])
	}
	if !isCharset(to.Charset) {
		return to, errcode.New(errcode.BadVariableValue, "CHARACTER SET", to.Charset)
	}
	_, rows, err := backend.QueryAll(ctx, c, "SHOW COLUMNS FROM "+to.Table, maxColumns)
	if err != nil {
		return to, err
	}
	var names []string
	for _, c := range st.Columns {
		names = append(names, c.Column.Name)
	}
	zero := map[string]bool{} // by lower-case name: nullable with a non-NULL default
	for _, r := range rows {  // name, type, nullable, key, default, extra
		if len(st.Columns) == 0 {
			names = append(names, string(r[0]))
		}
		zero[strings.ToLower(string(r[0]))] = string(r[2]) == "YES" && r[4] != nil
	}
	to.Columns, to.Missing = make([]string, len(names)), make([]string, len(names))
	for i, n := range names {
		if n != "" {
			to.Columns[i] = rewrite.Ident(n)
		}
		if zero[strings.ToLower(n)] {
			to.Missing[i] = "''"
		}
	}
	return to, nil
}

// isCharset reports whether name is safe to embed in SQL as a character set name.
func isCharset(name string) bool {
	return !strings.ContainsFunc(name, func(c rune) bool {
		return c != '_' && (c < '0' || c > '9') && (c < 'a' || c > 'z')
	})
}
