package move_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
)

// changes makes a batch of a table (id, word, n) from texts like "1 a 5 > 1 b -": a row before and after, of which either may lack; - is NULL.
func changes(table *move.Table, list ...string) *move.Batch {
	row := func(text string) move.Row {
		var values [][]byte
		for _, v := range strings.Fields(text) {
			if values = append(values, nil); v != "-" {
				values[len(values)-1] = []byte(strings.ReplaceAll(v, "_", " "))
			}
		}
		if values == nil {
			return move.Row{}
		}
		return table.RowOfText(values)
	}
	b := table.NewBatch()
	for _, c := range list {
		before, after, _ := strings.Cut(c, ">")
		b.Change(row(before), row(after))
	}
	return b
}

func words(t *testing.T, keys ...move.Index) *move.Table {
	t.Helper()
	columns := []move.Column{{Name: "id", Type: "int"}, {Name: "word", Type: "varchar(9)", Charset: "utf8mb4"}, {Name: "n", Type: "int", Nullable: true}}
	table, err := move.NewTable("shop", "t", columns, keys)
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// TestApart: a change is free of earlier ones unless they have a row or a value of a unique key in common, before or after.
func TestApart(t *testing.T) {
	id, byWord := index("PRIMARY", "id"), index("PRIMARY", "word")
	hidden := index("u", "n")
	hidden.Hidden = true
	for name, c := range map[string]struct {
		keys           []move.Index
		shared         []string
		earlier, later string
		free           bool
	}{
		"another row":                  {keys: []move.Index{id}, earlier: "> 2 a 5", later: "> 1 a 5", free: true},
		"the same row":                 {keys: []move.Index{id}, earlier: "> 1 a 5", later: "1 a 5 >"},
		"another text":                 {keys: []move.Index{byWord}, earlier: "1 a 5 >", later: "> 1 b 5", free: true},
		"a text in another case":       {keys: []move.Index{byWord}, earlier: "1 ä 5 >", later: "> 1 Ä_ 5"},
		"other values":                 {keys: []move.Index{id, index("u", "n"), index("w", "word")}, earlier: "2 b 6 > 2 c 7", later: "1 a 5 > 1 d 8", free: true},
		"a value that was given up":    {keys: []move.Index{id, index("u", "n")}, earlier: "2 b 6 > 2 b 7", later: "1 a 5 > 1 a 6"},
		"one whose row is gone":        {keys: []move.Index{id, index("u", "n")}, earlier: "2 b 6 >", later: "> 1 a 6"},
		"one that is still had":        {keys: []move.Index{id, index("u", "n")}, earlier: "2 b 6 > 2 c 6", later: "> 1 a 6"},
		"one that is given up later":   {keys: []move.Index{id, index("u", "n")}, earlier: "> 2 b 6", later: "1 a 6 >"},
		"NULL is nobody's":             {keys: []move.Index{id, index("u", "word", "n")}, earlier: "> 2 a -", later: "> 1 a -", free: true},
		"a part of a value":            {keys: []move.Index{id, index("u", "word", "n")}, earlier: "2 a 6 >", later: "> 1 a 5", free: true},
		"the value of another key":     {keys: []move.Index{byWord, index("i", "id"), index("u", "n")}, earlier: "5 b 6 >", later: "> 1 a 5", free: true},
		"a key that is hidden":         {keys: []move.Index{id, hidden}, earlier: "2 b 6 >", later: "> 1 a 6"},
		"a key of beginnings":          {keys: []move.Index{id, index("u", "word(5)")}, earlier: "2 abcdef 6 >", later: "> 1 abcdeg 5"},
		"a key of an expression":       {keys: []move.Index{id, index("u", "")}, earlier: "2 b 6 >", later: "> 1 a 5"},
		"the same, with a plain part":  {keys: []move.Index{id, index("u", "", "n")}, earlier: "2 b 6 >", later: "> 1 a 5", free: true},
		"the same, and nobody earlier": {keys: []move.Index{id, index("u", "")}, earlier: ">", later: "> 1 a 5", free: true},
		"several sources":              {keys: []move.Index{id}, shared: []string{"word"}, earlier: ">", later: "> 1 a 5"},
	} {
		table := words(t, c.keys...).Shared(c.shared)
		writes := func(b *move.Batch) bool {
			for range b.Statements(1000) {
				return true
			}
			return false
		}
		free, bound := changes(table, c.later).Apart([]*move.Batch{changes(table), changes(table, c.earlier)})
		if writes(free) != c.free || writes(bound) == c.free {
			t.Errorf("%s: free %v, bound %v", name, writes(free), writes(bound))
		}
	}
}

// TestUpserts: with several unique keys rows are changed where they stand, and replace others only if that fails.
func TestUpserts(t *testing.T) {
	const rows = " INTO `shop`.`t` (`id`, `word`, `n`) VALUES (1, 'a', 6), (2, 'b', NULL)"
	var got []string
	for sql, claim := range changes(words(t, index("PRIMARY", "id"), index("u", "n")), "1 a 5 > 1 a 6", "> 2 b -").Statements(1000) {
		instead, _ := claim.Instead(1000)
		got = append(append(got, sql), instead...)
	}
	if want := []string{"INSERT" + rows + " ON DUPLICATE KEY UPDATE `id` = VALUES(`id`), `word` = VALUES(`word`), `n` = VALUES(`n`)", "REPLACE" + rows}; !slices.Equal(got, want) {
		t.Errorf("%q,\nwant %q", got, want)
	}
}
