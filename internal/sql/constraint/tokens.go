package constraint

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// tokens is a cursor over the parts of SQL for which package parse builds no tree.
type tokens struct {
	src  []byte
	list []parse.Lexeme
}

func tokenize(src []byte, mode parse.Mode) *tokens { return &tokens{src, parse.Lexemes(src, mode)} }

func (t *tokens) empty() bool { return len(t.list) == 0 }

func (t *tokens) at(i int) parse.Lexeme {
	if i < 0 || i >= len(t.list) {
		return parse.Lexeme{}
	}
	return t.list[i]
}

func (t *tokens) is(words ...string) bool { return slices.Contains(words, t.at(0).Word) }

func (t *tokens) has(words ...string) bool {
	return slices.ContainsFunc(t.list, func(x parse.Lexeme) bool { return slices.Contains(words, x.Word) })
}

func (t *tokens) take(n int) *tokens {
	n = min(n, len(t.list))
	head := &tokens{t.src, t.list[:n]}
	t.list = t.list[n:]
	return head
}

func (t *tokens) next() parse.Lexeme { return t.take(1).at(0) }

// accept consumes a sequence of words if all are present.
func (t *tokens) accept(words ...string) bool {
	for i, w := range words {
		if t.at(i).Word != w {
			return false
		}
	}
	t.take(len(words))
	return true
}

// until consumes the tokens before the first of the words outside parentheses and CASE expressions.
func (t *tokens) until(words ...string) *tokens {
	depth, cases := 0, 0
	for i, x := range t.list {
		switch {
		case x.Name != "" && t.at(i-1).Word == ".":
		case (depth+cases == 0 || x.Word == ";") && slices.Contains(words, x.Word):
			return t.take(i)
		case x.Word == "(":
			depth++
		case x.Word == ")":
			depth--
		case x.Word == "CASE":
			cases++
		case x.Word == "END" && cases > 0:
			cases--
		}
	}
	return t.take(len(t.list))
}

// through is like until but also consumes the word.
func (t *tokens) through(words ...string) *tokens {
	head := t.until(words...)
	t.next()
	return head
}

// items consumes a comma-separated list.
func (t *tokens) items() (out []*tokens) {
	for !t.empty() {
		out = append(out, t.through(","))
	}
	return out
}

// group consumes a pair of parentheses, if present, and returns its contents.
func (t *tokens) group() *tokens {
	if !t.accept("(") {
		return t.take(0)
	}
	return t.through(")")
}

// names consumes a list of names in parentheses.
func (t *tokens) names() (out []string) {
	for _, item := range t.group().items() {
		out = append(out, item.at(0).Name)
	}
	return out
}

// option consumes the value of an option and returns it in lower case.
func (t *tokens) option() string {
	t.accept("=")
	x := t.next()
	return strings.ToLower(x.Name + x.Value)
}

// text returns the tokens without comments, which may be unbalanced executable ones.
func (t *tokens) text() string {
	var b strings.Builder
	for i, x := range t.list {
		if i > 0 && t.list[i-1].End < x.Start {
			b.WriteByte(' ')
		}
		b.Write(x.Text(t.src))
	}
	return b.String()
}
