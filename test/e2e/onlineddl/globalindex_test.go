package onlineddl

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
)

// readableIndexes returns the names of the readable index tables of a table on one server.
func (f *fixture) readableIndexes(table string) []string {
	f.t.Helper()
	processes := f.Processes()
	at := slices.IndexFunc(processes, func(p devcluster.Process) bool { return p.Role == devcluster.RoleMysqld })
	out, err := f.QueryServer(processes[at], "SELECT t.table_name FROM information_schema.tables t "+
		"JOIN information_schema.columns c ON c.table_name = t.table_name WHERE t.table_schema = 'shop' AND "+
		"c.table_schema = 'shop' AND c.column_name = 'readable' AND "+
		"t.table_comment LIKE 'pelorus:index "+table+"/%' ORDER BY 1")
	if err != nil {
		f.t.Fatal(err)
	}
	return strings.Fields(out)
}

func (f *fixture) wantIndexes(table string, want int) []string {
	f.t.Helper()
	names := f.readableIndexes(table)
	if len(names) != want {
		f.t.Errorf("table %s has the readable index tables %v, want %d", table, names, want)
	}
	return names
}

// wantFound requires the row with a key to be found by a condition.
func (f *fixture) wantFound(condition string, want int) {
	f.t.Helper()
	var id int
	if err := f.db.QueryRow("SELECT id FROM t WHERE " + condition).Scan(&id); err != nil || id != want {
		f.t.Errorf("%s: got row %d (%v), want %d", condition, id, err, want)
	}
}

// globalIndexes declares and changes global indexes with the commands that use a control node.
func globalIndexes(f *fixture) {
	direct := func(sql string) { f.Pelorus(apply("direct", sql)...) }
	direct("CREATE GLOBAL INDEX by_note ON t (note)")
	first := f.wantIndexes("t", 1)
	f.wantFound("note = 'row 7'", 7)

	// A mistake keeps the index, and so does a change that keeps its values.
	f.wantError("PLR1680", apply("direct", "ALTER TABLE t ADD x FLOAT, ADD GLOBAL KEY (x)")...)
	f.wantError("incomplete", apply("direct", "ALTER TABLE t MISSPELLED CLAUSE")...)
	f.wantError("PLR1407", apply("direct", "DROP TABLE "+strings.Join(first, ""))...)
	f.want("switched", apply("online", "ALTER TABLE t MODIFY note varchar(40)", "--wait")...)
	if now := f.readableIndexes("t"); !slices.Equal(now, first) {
		f.t.Errorf("the index tables %v have become %v", first, now)
	}

	// The servers run this without a gateway.
	direct("UPDATE t SET note = CONCAT('line ', id)")
	f.wantIndexes("t", 1)
	f.wantFound("note = 'line 7'", 7)

	// The cutover changes the hashes, and the statement waits for both indexes.
	online := f.session("SET ddl_strategy = 'online --wait'")
	if _, err := online.ExecContext(f.t.Context(),
		"ALTER TABLE t MODIFY note varbinary(40), ADD GLOBAL INDEX by_n (n)"); err != nil {
		f.t.Fatal(err)
	}
	f.wantIndexes("t", 2)
	f.wantFound("note = 'line 9'", 9)

	// The usual order of an installation: the tables first, and then the vschema.
	const parcel = "CREATE TABLE parcel (id int PRIMARY KEY, s int NOT NULL, code int, GLOBAL KEY (code))"
	direct(parcel)
	f.exec("ALTER VSCHEMA ON parcel ADD VINDEX hash(s)")
	f.wantIndexes("parcel", 2)
	direct("DROP TABLE IF EXISTS parcel; " + parcel + "; TRUNCATE parcel")
	f.wantIndexes("parcel", 2)

	file := filepath.Join(f.t.TempDir(), "schema.sql")
	if err := os.WriteFile(file, fmt.Appendf(nil, "%s;\n", parcel), 0o600); err != nil {
		f.t.Fatal(err)
	}
	if diff := f.Pelorus("schema", "diff", "shop", "--file", file); strings.Contains(diff, "parcel") ||
		strings.Contains(diff+f.Pelorus("schema", "show", "shop"), "_pelorus_index_") {
		f.t.Errorf("the difference from the file:\n%s", diff)
	}
	direct("DROP TABLE parcel")
	f.wantIndexes("parcel", 0)
}
