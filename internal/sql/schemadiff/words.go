package schemadiff

import (
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// word is a token with its text and the space and comments before it.
type word struct {
	parse.Lexeme
	gap, raw string
}

// words is a piece of SQL. Its methods accept any index and any input, and never modify it.
type words []word

// tokenize drops the delimiters of executable comments, and the comments that a server skips.
func tokenize(text string, mode parse.Mode) (out words) {
	end := 0
	for _, x := range parse.Lexemes([]byte(text), mode) {
		gap := text[end:x.Start]
		if strings.Contains(gap, "/*!") || strings.Contains(gap, "/*M!") ||
			strings.Count(gap, "/*") != strings.Count(gap, "*/") {
			gap = " "
		}
		out, end = append(out, word{x, gap, text[x.Start:x.End]}), x.End
	}
	return out
}

// keyword returns a word that follows a space.
func keyword(text string) word { return word{parse.Lexeme{Word: text}, " ", text} }

func (w words) String() string {
	var b strings.Builder
	for i, x := range w {
		if i > 0 {
			b.WriteString(x.gap)
		}
		b.WriteString(x.raw)
	}
	return b.String()
}

func (w words) at(i int) word {
	if i < 0 || i >= len(w) {
		return word{}
	}
	return w[i]
}

func (w words) from(i int) words { return w[min(max(i, 0), len(w)):] }

func (w words) upto(i int) words { return w[:min(max(i, 0), len(w))] }

// without returns w without n words at i.
func (w words) without(i, n int) words { return slices.Concat(w.upto(i), w.from(i+n)) }

// starts reports whether w begins with a sequence of keywords or operators.
func (w words) starts(sequence ...string) bool {
	return slices.EqualFunc(w.upto(len(sequence)), sequence, func(x word, s string) bool { return x.Word == s })
}

// find returns the position of a sequence outside parentheses, or len(w).
func (w words) find(sequence ...string) int {
	depth := 0
	for i, x := range w {
		if x.Word == ")" {
			depth--
		}
		if depth == 0 && w[i:].starts(sequence...) {
			return i
		}
		if x.Word == "(" {
			depth++
		}
	}
	return len(w)
}

func (w words) has(sequence ...string) bool { return w.find(sequence...) < len(w) }

// drop removes a sequence and the n words after it, if w has it outside parentheses.
func (w words) drop(n int, sequence ...string) words {
	return w.without(w.find(sequence...), len(sequence)+n)
}

// group returns the contents of the first parentheses, and the words after them.
func (w words) group() (inside, rest words) {
	w = w.from(w.find("("))
	end := w.find(")")
	return w.upto(end).from(1), w.from(end + 1)
}

// items splits a list at its commas.
func (w words) items() (out []words) {
	for len(w) > 0 {
		end := w.find(",")
		out, w = append(out, w[:end]), w.from(end+1)
	}
	return out
}

// names returns the first name of each item in the first parentheses.
func (w words) names() (out []string) {
	list, _ := w.group()
	for _, item := range list.items() {
		out = append(out, item.at(0).Name)
	}
	return out
}

func (w words) mentions(name string) bool {
	return slices.ContainsFunc(w, func(x word) bool { return strings.EqualFold(x.Name, name) })
}

// key returns text that is equal for equal definitions from a server. It omits the introducers of
// ASCII strings, which MySQL adds according to the session that last altered the table.
func (w words) key() string {
	var b strings.Builder
	for i, x := range w {
		next := w.at(i + 1).raw
		if strings.HasPrefix(x.Word, "_") && strings.HasPrefix(next, "'") && x.Word != "_BINARY" &&
			utf8.RuneCountInString(next) == len(next) {
			continue
		}
		b.WriteString(x.raw + " ")
	}
	return b.String()
}

// codeKey is like key for stored code, which a server keeps as it was written. It ignores comments,
// quoting and the case of names.
func (w words) codeKey() string {
	var b strings.Builder
	for _, x := range w {
		switch {
		case x.Word == "INTEGER":
			b.WriteString("INT")
		case x.Name != "":
			b.WriteString(strings.ToUpper(x.Name))
		case x.Value != "":
			b.WriteString("'" + x.Value)
		default:
			b.WriteString(x.raw)
		}
		b.WriteByte(0)
	}
	return b.String()
}

// withoutDefiner removes the DEFINER clause from the header of a CREATE statement.
func (w words) withoutDefiner() words {
	at := w.upto(kindAt(w)).find("DEFINER", "=")
	if !w.from(at).starts("DEFINER", "=") {
		return w
	}
	end := at + 3
	for end < len(w) && !slices.Contains(kindWords(), w[end].Word) && !w.from(end).starts("SQL", "SECURITY") {
		end++
	}
	return w.without(at, end-at)
}

func kindWords() []string {
	return []string{"TABLE", "VIEW", "FUNCTION", "PROCEDURE", "TRIGGER", "EVENT", "SEQUENCE", "INDEX"}
}

// kindAt returns the position of the word that names the kind of object in a statement, or len(w).
func kindAt(w words) int {
	for i, x := range w {
		if slices.Contains(kindWords(), x.Word) && w.at(i-1).Word != "=" {
			return i
		}
	}
	return len(w)
}

// unqualified removes the given databases from the qualified names in w[:end]. isObject tells a
// name such as shop.orders from a column of a table that is named like its database.
func (w words) unqualified(end int, databases []string, isObject func(string) bool) (out words) {
	for i := 0; i < len(w); i++ {
		x := w[i]
		if i < end && i+2 < len(w) && w[i+1].Word == "." && w.at(i-1).Word != "." && x.Name != "" &&
			slices.Contains(databases, x.Name) &&
			(!isObject(x.Name) || w.at(i+3).Word == "." || isObject(w[i+2].Name)) {
			i += 2
			x = word{w[i].Lexeme, x.gap, w[i].raw}
		}
		out = append(out, x)
	}
	return out
}
