package move_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// parseBatch builds a batch for a table (id, word, n) from strings such as "1 a 5 > 1 b -". Each
// has a before and an after image, either of which can be empty. "-" is NULL.
func parseBatch(table *move.Table, list ...string) *move.Batch {
	row := func(text string) move.Row {
		var values [][]byte
		for v := range strings.FieldsSeq(text) {
			values = append(values, nil)
			if v != "-" {
				values[len(values)-1] = []byte(strings.ReplaceAll(v, "_", " "))
			}
		}
		if values == nil {
			return move.Row{}
		}
		return table.RowFromText(values)
	}
	b := table.NewBatch()
	for _, c := range list {
		before, after, _ := strings.Cut(c, ">")
		b.AddChange(row(before), row(after))
	}
	return b
}

func wordTable(t *testing.T, keys ...catalog.Index) *move.Table {
	t.Helper()
	columns := []catalog.Column{
		{Name: "id", Type: catalog.ParseType("int", "")},
		{Name: "word", Type: catalog.ParseType("varchar(9)", "utf8mb4_bin")},
		{Name: "n", Type: catalog.ParseType("int", ""), Nullable: true},
	}
	table, err := move.NewTable("shop", &catalog.Table{Name: "t", Columns: columns, Indexes: keys})
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// TestDivideByDependency checks that a change depends on an earlier one only if they share a row or
// an old or new unique key value.
func TestDivideByDependency(t *testing.T) {
	id, byWord := index("PRIMARY", "id"), index("PRIMARY", "word")
	hidden := index("u", "n")
	hidden.Invisible = true
	for name, c := range map[string]struct {
		keys           []catalog.Index
		shardKey       []string
		earlier, later string
		independent    bool
	}{
		"another row": {
			keys: []catalog.Index{id}, earlier: "> 2 a 5", later: "> 1 a 5", independent: true,
		},
		"the same row": {keys: []catalog.Index{id}, earlier: "> 1 a 5", later: "1 a 5 >"},
		"different string key": {
			keys: []catalog.Index{byWord}, earlier: "1 a 5 >", later: "> 1 b 5", independent: true,
		},
		"string key differs in case": {keys: []catalog.Index{byWord}, earlier: "1 ä 5 >", later: "> 1 Ä_ 5"},
		"other values": {
			keys: []catalog.Index{id, index("u", "n"), index("w", "word")}, earlier: "2 b 6 > 2 c 7",
			later: "1 a 5 > 1 d 8", independent: true,
		},
		"value released by an update": {
			keys: []catalog.Index{id, index("u", "n")}, earlier: "2 b 6 > 2 b 7", later: "1 a 5 > 1 a 6",
		},
		"value released by a delete": {
			keys: []catalog.Index{id, index("u", "n")}, earlier: "2 b 6 >", later: "> 1 a 6",
		},
		"value still in use": {
			keys: []catalog.Index{id, index("u", "n")}, earlier: "2 b 6 > 2 c 6", later: "> 1 a 6",
		},
		"value released later": {
			keys: []catalog.Index{id, index("u", "n")}, earlier: "> 2 b 6", later: "1 a 6 >",
		},
		"NULL never conflicts": {
			keys: []catalog.Index{id, index("u", "word", "n")}, earlier: "> 2 a -", later: "> 1 a -", independent: true,
		},
		"partial match of a composite key": {
			keys: []catalog.Index{id, index("u", "word", "n")}, earlier: "2 a 6 >", later: "> 1 a 5", independent: true,
		},
		"the value of another key": {
			keys: []catalog.Index{byWord, index("i", "id"), index("u", "n")}, earlier: "5 b 6 >", later: "> 1 a 5",
			independent: true,
		},
		"invisible index": {keys: []catalog.Index{id, hidden}, earlier: "2 b 6 >", later: "> 1 a 6"},
		"prefix index": {
			keys: []catalog.Index{id, index("u", "word(5)")}, earlier: "2 abcdef 6 >", later: "> 1 abcdeg 5",
		},
		"functional index": {
			keys: []catalog.Index{id, index("u", "")}, earlier: "2 b 6 >", later: "> 1 a 5",
		},
		"functional index with a plain column": {
			keys: []catalog.Index{id, index("u", "", "n")}, earlier: "2 b 6 >", later: "> 1 a 5", independent: true,
		},
		"functional index, no earlier change": {
			keys: []catalog.Index{id, index("u", "")}, earlier: ">", later: "> 1 a 5", independent: true,
		},
		"several sources": {
			keys: []catalog.Index{id}, shardKey: []string{"word"}, earlier: ">", later: "> 1 a 5",
		},
	} {
		table := wordTable(t, c.keys...).MultiSource(c.shardKey)
		writes := func(b *move.Batch) bool {
			for range b.Statements(1000) {
				return true
			}
			return false
		}
		independent, dependent := parseBatch(table, c.later).DivideByDependency([]*move.Batch{
			parseBatch(table), parseBatch(table, c.earlier),
		})
		if writes(independent) != c.independent || writes(dependent) == c.independent {
			t.Errorf("%s: independent %v, dependent %v", name, writes(independent), writes(dependent))
		}
	}
}

// TestUpserts checks that rows of a table with several unique keys are updated in place, with
// REPLACE as the fallback.
func TestUpserts(t *testing.T) {
	const rows = " INTO `shop`.`t` (`id`, `word`, `n`) VALUES (1, 'a', 6), (2, 'b', NULL)"
	var got []string
	for sql, write := range parseBatch(wordTable(t, index("PRIMARY", "id"), index("u", "n")), "1 a 5 > 1 a 6",
		"> 2 b -").Statements(1000) {
		fallback, _ := write.FallbackSQL(1000)
		got = append(append(got, sql), fallback...)
	}
	if want := []string{
		"INSERT" + rows + " ON DUPLICATE KEY UPDATE `id` = VALUES(`id`), `word` = VALUES(`word`), `n` = VALUES(`n`)",
		"REPLACE" + rows,
	}; !slices.Equal(got, want) {
		t.Errorf("%q,\nwant %q", got, want)
	}
}
