package script

import (
	"cmp"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// A mark is markStart, the text, markElse, a simpler text and markEnd. Marks nest.
const markStart, markElse, markEnd = '\x01', '\x02', '\x03'

// Reducible marks text that Shrink may replace with simpler. The replacement must keep the answer
// to the statement determined, but may make it an error. Equal marks are reduced together.
func Reducible(text, simpler string) string {
	return string(markStart) + text + string(markElse) + simpler + string(markEnd)
}

// Optional marks text that Shrink may remove.
func Optional(text string) string { return Reducible(text, "") }

// cutMark splits text, which starts with a mark, into its two forms and what follows.
func cutMark(text string) (full, simpler, rest string) {
	depth, middle := 0, 0
	for i := range len(text) {
		switch c := text[i]; {
		case c == markStart:
			depth++
		case c == markElse && depth == 1:
			middle = i
		case c == markEnd:
			depth--
			if depth == 0 && middle > 0 {
				return text[1:middle], text[middle+1 : i], text[i+1:]
			}
		}
	}
	return text[1:], "", ""
}

// Unmarked returns text without marks and without reductions.
func Unmarked(text string) string {
	var b strings.Builder
	for {
		at := strings.IndexByte(text, markStart)
		if at < 0 {
			return b.String() + text
		}
		full, _, rest := cutMark(text[at:])
		b.WriteString(text[:at] + Unmarked(full))
		text = rest
	}
}

// Shrink returns fewer and simpler statements for which fails is still true.
func Shrink(statements []string, fails func([]string) bool) []string {
	statements = slices.Clone(statements)
	last := len(statements) - 1
	writes := slices.DeleteFunc(slices.Clone(statements[:last]), func(s string) bool { return Decode(s).Query })
	if writes = append(writes, statements[last]); fails(writes) {
		statements = writes
	}
	simplify := func(i int) {
		statements[i] = reduce(statements[i], func(s string) bool {
			return fails(slices.Replace(slices.Clone(statements), i, i+1, s))
		})
	}
	if last = len(statements) - 1; Decode(statements[last]).Query { // these trials can reuse the data
		simplify(last)
		simplify(last)
	}
	statements = remove(statements, fails)
	for i := range slices.Backward(statements) {
		simplify(i)
	}
	simplify(len(statements) - 1)
	return remove(statements, fails)
}

// remove deletes ever shorter runs of statements.
func remove(list []string, fails func([]string) bool) []string {
	for size := len(list) / 2; size > 0; size /= 2 {
		for end := len(list); end > 0; end -= size {
			if trial := slices.Concat(list[:max(0, end-size)], list[end:]); len(trial) > 0 && fails(trial) {
				list = trial
			}
		}
	}
	return list
}

// reduce tries each mark of a statement, the outer ones first.
func reduce(text string, fails func(string) bool) string {
	tried := map[string]bool{Unmarked(text): true}
	for at := 0; at < len(text); at++ {
		if text[at] != markStart {
			continue
		}
		_, simpler, rest := cutMark(text[at:])
		trial := strings.ReplaceAll(text, text[at:len(text)-len(rest)], simpler)
		if sql := Unmarked(trial); !tried[sql] {
			tried[sql] = true
			if fails(trial) {
				text, at = trial, at-1
			}
		}
	}
	return text
}

var created = regexp.MustCompile(`^CREATE (?:TABLE|VIEW) (?:\w+\.)?(\w+)`)

// WithoutUnusedTables removes the tables, views and vindexes that the statements do not need.
func (s Script) WithoutUnusedTables() Script {
	doc, err := vschema.Parse(s.VSchemas[Sharded])
	if err != nil || s.HasForeignKeys() {
		return s
	}
	used, schema := Unmarked(strings.Join(s.Statements, "\n")), s.Schema
	s.Schema = nil
	for _, line := range slices.Backward(schema) {
		m := created.FindStringSubmatch(line)
		if m == nil || strings.Contains(used, cmp.Or(doc.Vindexes[m[1]].Owner, m[1])) {
			used, s.Schema = used+line, slices.Insert(s.Schema, 0, line)
		} else {
			delete(doc.Tables, m[1])
		}
	}
	vindexes := map[string]vschema.VindexDoc{}
	for _, t := range doc.Tables {
		for _, cv := range t.ColumnVindexes {
			vindexes[cv.Name] = doc.Vindexes[cv.Name]
		}
	}
	doc.Vindexes, s.VSchemas = vindexes, maps.Clone(s.VSchemas)
	text, _ := json.Marshal(doc) // it was parsed from JSON
	s.VSchemas[Sharded] = string(text)
	return s
}
