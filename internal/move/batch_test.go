package move_test

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

// TestShared: what a source says of a row counts only as long as the row is still its own.
func TestShared(t *testing.T) {
	made, err := move.NewTable("shop", "item", []move.Column{{Name: "id", Type: "int"}, {Name: "owner", Type: "int", Nullable: true}, {Name: "n", Type: "int"}}, []move.Index{index("PRIMARY", "id")})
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
		return made.Shared([]string{"OWNER"}).RowOfText(out)
	}
	none := move.Row{}
	statements := func(t *move.Table) []string {
		b := t.NewBatch()
		b.Change(row("1", "7", "1"), row("1", "7", "2"))
		b.Change(row("2", "7", "1"), none)
		b.Change(none, row("3", "7", "1"))
		b.Change(none, row("4", "7", "1"))
		b.Change(row("4", "7", "1"), row("4", "7", "2"))
		b.Change(none, row("5", "7", "1"))
		b.Change(row("5", "7", "1"), none)
		b.Change(row("6", "", "1"), none)
		b.Fill(row("1", "7", "0"))
		b.Fill(row("8", "7", "1"))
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
		"one source": {made, []string{
			"DELETE FROM `shop`.`item` WHERE `id` IN (2, 5, 6)",
			"REPLACE" + into + "(1, 7, 2), (3, 7, 1), (4, 7, 2), (8, 7, 1)",
		}},
		"several": {made.Shared([]string{"OWNER"}), []string{
			"DELETE FROM `shop`.`item` WHERE `id` = 1 AND `owner` <=> 7 OR `id` = 2 AND `owner` <=> 7 OR `id` = 5 AND `owner` <=> 7 OR `id` = 6 AND `owner` <=> NULL",
			"REPLACE" + into + "(8, 7, 1)",
			"INSERT IGNORE" + into + "(3, 7, 1), (4, 7, 2)",
			"INSERT IGNORE" + into + "(1, 7, 2)",
		}},
		"several, which place by the key": {made.Shared([]string{"id"}), []string{
			"DELETE FROM `shop`.`item` WHERE `id` IN (2, 5, 6)",
			"REPLACE" + into + "(1, 7, 2), (3, 7, 1), (4, 7, 2), (8, 7, 1)",
		}},
	} {
		if got := statements(c.table); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q,\nwant %q", name, got, c.want)
		}
	}
}

// TestFewConditions: however many bytes a statement may have, none has so many conditions that a server's time grows with their square, and no row is left out for that.
func TestFewConditions(t *testing.T) {
	const n = 1234
	made, err := move.NewTable("shop", "item", []move.Column{{Name: "id", Type: "int"}, {Name: "owner", Type: "int"}}, []move.Index{index("PRIMARY", "id")})
	if err != nil {
		t.Fatal(err)
	}
	made = made.Shared([]string{"owner"})
	b := made.NewBatch()
	for i := range n {
		row := made.RowOfText([][]byte{[]byte(strconv.Itoa(i)), []byte("7")})
		b.Change(row, row)
	}
	named := map[string]int{}
	for sql, claim := range b.Statements(1 << 20) {
		most := 200
		if claim != nil {
			sql, most = claim.Standing(), 500
		}
		_, where, _ := strings.Cut(sql, " WHERE ")
		conditions := strings.Split(where, " OR ")
		if len(conditions) > most {
			t.Errorf("%d conditions in %.80s", len(conditions), sql)
		}
		for _, c := range conditions {
			named[sql[:6]+c]++
		}
	}
	if len(named) != 2*n {
		t.Errorf("%d rows are deleted or claimed, want %d of each", len(named), n)
	}
}
