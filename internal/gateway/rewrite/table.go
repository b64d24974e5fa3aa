package rewrite

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Rows is the content of a system table that the gateway provides instead of a server.
type Rows struct {
	Columns []string // each a name and an SQL type
	Values  [][]any  // strings, integers and nil
	// AsUnion avoids JSON_TABLE, which the source of an import may be too old for.
	AsUnion bool
	// ShowsOthers is true if the rows are what PROCESS shows: the work of other sessions.
	ShowsOthers bool
	// Err says why the rows are missing. It becomes Result.Err.
	Err error
}

// systemTable returns a derived table to replace ref with, if the gateway provides its rows.
func (w *rewriter) systemTable(ref *parse.TableRef) (string, bool) {
	if w.v.SystemTable == nil {
		return "", false
	}
	rows := w.v.SystemTable(ref.Table)
	if rows == nil {
		return "", false
	}
	w.out.ListsClients = w.out.ListsClients || rows.ShowsOthers
	w.out.Err = cmp.Or(w.out.Err, rows.Err)
	return rows.Table(cmp.Or(ref.Alias.Name, ref.Table.Name.Name)), true
}

// Table returns a derived table that has the rows.
func (rows *Rows) Table(alias string) string {
	if rows.AsUnion {
		return "(" + rows.union() + ") AS " + value.Ident(alias)
	}
	doc, _ := json.Marshal(append([][]any{}, rows.Values...)) // these types always encode
	columns := make([]string, len(rows.Columns))
	for i, c := range rows.Columns {
		name, sqlType, _ := strings.Cut(c, " ")
		if strings.HasPrefix(sqlType, "VARCHAR") {
			sqlType += " CHARACTER SET utf8mb4"
		}
		columns[i] = fmt.Sprintf("%s %s PATH '$[%d]'", value.Ident(name), sqlType, i)
	}
	return fmt.Sprintf("(SELECT * FROM JSON_TABLE(_utf8mb4 x'%x', '$[*]' COLUMNS (%s)) AS j) AS %s",
		doc, strings.Join(columns, ", "), value.Ident(alias))
}

// union returns a query for the rows. Its first part has none, and only defines the columns.
func (rows *Rows) union() string {
	var items []string
	for _, c := range rows.Columns {
		name, sqlType, _ := strings.Cut(c, " ")
		castType := "SIGNED"
		if length, isText := strings.CutPrefix(sqlType, "VARCHAR"); isText {
			castType = "CHAR" + length + " CHARACTER SET utf8mb4"
		}
		items = append(items, "CAST(NULL AS "+castType+") AS "+value.Ident(name))
	}
	parts := []string{"SELECT " + strings.Join(items, ", ") + " FROM DUAL WHERE FALSE"}
	for _, row := range rows.Values {
		items = items[:0]
		for i, v := range row {
			text := fmt.Sprintf("_utf8mb4 x'%x'", fmt.Sprint(v))
			switch {
			case v == nil:
				text = "NULL"
			case !strings.Contains(rows.Columns[i], " VARCHAR"):
				text = "CAST(" + text + " AS SIGNED)"
			}
			items = append(items, text)
		}
		parts = append(parts, "SELECT "+strings.Join(items, ", "))
	}
	return strings.Join(parts, " UNION ALL ")
}
