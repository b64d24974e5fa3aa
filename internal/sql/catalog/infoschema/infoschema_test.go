package infoschema

import (
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// FuzzShard answers every query with the same row. TestCatalog in package gateway uses real
// servers.
func FuzzShard(f *testing.F) {
	f.Add("t|1|a|enum('a')|x'|YES|on update x|\\'|0|'", true)
	f.Add("t|VIEW|'", false)
	f.Fuzz(func(t *testing.T, fields string, mariaDB bool) {
		r := Reader{DBName: "d", Query: func(sql string, row func([]string)) error {
			switch {
			case !strings.Contains(sql, "VERSION()"):
				row(strings.Split(fields, "|"))
			case mariaDB:
				row([]string{"10.11.14-MariaDB"})
			default:
				row([]string{"9.7.0"})
			}
			return nil
		}}
		a, _ := r.Shard("-80")
		b, err := r.Shard("80-")
		if err != nil {
			t.Fatal(err)
		}
		if db := catalog.Merge("ks", a, b); len(db.Tables()) != 1 || db.Drifts() != nil {
			t.Errorf("tables %v, drift %v", db.Tables(), db.Drifts())
		}
	})
}

// TestPagedReadsInBatches checks that each table gets its rows once, even from a server that also
// returns those of other batches.
func TestPagedReadsInBatches(t *testing.T) {
	l := tableReader{tables: map[string]*catalog.Table{}}
	for i := range 2*tablesPerQuery + 1 {
		name := strconv.Itoa(i)
		l.tables[name] = &catalog.Table{Name: name}
	}
	queries := 0
	l.Reader = Reader{Paged: true, Query: func(_ string, row func([]string)) error {
		queries++
		for name := range l.tables {
			row([]string{name, "id"})
		}
		return nil
	}}
	rows := map[string]int{}
	err := l.each("COLUMN_NAME", "COLUMNS", "", func(table *catalog.Table, _ []string) { rows[table.Name]++ })
	if err != nil || queries != 3 {
		t.Fatalf("%d queries, want 3: %v", queries, err)
	}
	for name := range l.tables {
		if rows[name] != 1 {
			t.Fatalf("table %s got %d rows, want 1", name, rows[name])
		}
	}
}
