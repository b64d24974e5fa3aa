package move_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// TestMultiSourceStatements checks that a change from a source applies only while the row still
// belongs to that source.
func TestMultiSourceStatements(t *testing.T) {
	tbl, err := move.NewTable("shop", &catalog.Table{
		Name: "item",
		Columns: []catalog.Column{
			{Name: "id", Type: catalog.ParseType("int", "")},
			{Name: "owner", Type: catalog.ParseType("int", ""), Nullable: true},
			{Name: "n", Type: catalog.ParseType("int", "")},
		},
		Indexes: []catalog.Index{index("PRIMARY", "id")},
	})
	if err != nil {
		t.Fatal(err)
	}
	row := func(values ...string) move.Row {
		out := make([][]byte, len(values))
		for i, v := range values {
			if v != "" {
				out[i] = []byte(v)
			}
		}
		return tbl.MultiSource([]string{"OWNER"}).RowFromText(out)
	}
	none := move.Row{}
	statements := func(t *move.Table) []string {
		b := t.NewBatch()
		b.AddChange(row("1", "7", "1"), row("1", "7", "2"))
		b.AddChange(row("2", "7", "1"), none)
		b.AddChange(none, row("3", "7", "1"))
		b.AddChange(none, row("4", "7", "1"))
		b.AddChange(row("4", "7", "1"), row("4", "7", "2"))
		b.AddChange(none, row("5", "7", "1"))
		b.AddChange(row("5", "7", "1"), none)
		b.AddChange(row("6", "", "1"), none)
		b.AddCopied(row("1", "7", "0"))
		b.AddCopied(row("8", "7", "1"))
		var out []string
		for sql := range b.Statements(1000) {
			out = append(out, sql)
		}
		return out
	}
	into := " INTO `shop`.`item` (`id`, `owner`, `n`) VALUES "
	for name, c := range map[string]struct {
		table *move.Table
		want  []string
	}{
		"one source": {tbl, []string{
			"DELETE FROM `shop`.`item` WHERE `id` IN (2, 5, 6)",
			"REPLACE" + into + "(1, 7, 2), (3, 7, 1), (4, 7, 2), (8, 7, 1)",
		}},
		"several sources": {tbl.MultiSource([]string{"OWNER"}), []string{
			"DELETE FROM `shop`.`item` WHERE `id` = 1 AND `owner` <=> 7 OR `id` = 2 AND `owner` <=> 7 OR `id` = 5 " +
				"AND `owner` <=> 7 OR `id` = 6 AND `owner` <=> NULL",
			"REPLACE" + into + "(8, 7, 1)",
			"INSERT IGNORE" + into + "(3, 7, 1), (4, 7, 2)",
			"INSERT IGNORE" + into + "(1, 7, 2)",
		}},
		"several sources, sharded by the key": {tbl.MultiSource([]string{"id"}), []string{
			"DELETE FROM `shop`.`item` WHERE `id` IN (2, 5, 6)",
			"REPLACE" + into + "(1, 7, 2), (3, 7, 1), (4, 7, 2), (8, 7, 1)",
		}},
	} {
		if got := statements(c.table); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q,\nwant %q", name, got, c.want)
		}
	}
}

// TestConditionsPerStatementLimit checks that the number of conditions is bounded regardless of the
// size limit, because their cost is quadratic. It also checks that no row is omitted.
func TestConditionsPerStatementLimit(t *testing.T) {
	const n = 1234
	tbl, err := move.NewTable("shop", &catalog.Table{
		Name: "item",
		Columns: []catalog.Column{
			{Name: "id", Type: catalog.ParseType("int", "")},
			{Name: "owner", Type: catalog.ParseType("int", "")},
		},
		Indexes: []catalog.Index{index("PRIMARY", "id")},
	})
	if err != nil {
		t.Fatal(err)
	}
	tbl = tbl.MultiSource([]string{"owner"})
	b := tbl.NewBatch()
	for i := range n {
		row := tbl.RowFromText([][]byte{[]byte(strconv.Itoa(i)), []byte("7")})
		b.AddChange(row, row)
	}
	named := map[string]int{}
	for sql, write := range b.Statements(1 << 20) {
		limit := 200
		if write != nil {
			sql, limit = write.SelectWrittenSQL(), 500
		}
		_, where, _ := strings.Cut(sql, " WHERE ")
		conditions := strings.Split(where, " OR ")
		if len(conditions) > limit {
			t.Errorf("%d conditions in %.80s", len(conditions), sql)
		}
		for _, c := range conditions {
			named[sql[:6]+c]++
		}
	}
	if len(named) != 2*n {
		t.Errorf("%d rows deleted or conditionally inserted, want %d of each", len(named), n)
	}
}
