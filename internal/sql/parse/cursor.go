package parse

import (
	"slices"
	"strings"
)

// Cursor is the unread part of a list of tokens. It serves text that has no syntax tree, such as
// the body of a routine. Decide on the tree wherever there is one.
//
// A Cursor is a slice, so it can be indexed and ranged over, and a copy reads independently. Every
// method is safe at the end of the input, where it sees the zero Lexeme. Words are given in upper
// case, and match only unquoted words and operators.
type Cursor []Lexeme

// At returns token i, or the zero Lexeme if i is out of range on either side.
func (c Cursor) At(i int) Lexeme {
	if i < 0 || i >= len(c) {
		return Lexeme{}
	}
	return c[i]
}

// Empty reports whether all tokens have been consumed.
func (c Cursor) Empty() bool { return len(c) == 0 }

// Is reports whether the next token is one of the words.
func (c Cursor) Is(words ...string) bool { return isOneOf(c.At(0).Word, words...) }

// Has reports whether any token is one of the words.
func (c Cursor) Has(words ...string) bool {
	return slices.ContainsFunc(c, func(x Lexeme) bool { return isOneOf(x.Word, words...) })
}

// Starts reports whether the next tokens are the given sequence.
func (c Cursor) Starts(sequence ...string) bool {
	for i, word := range sequence {
		if c.At(i).Word != word {
			return false
		}
	}
	return true
}

// Within returns the tokens that lie inside span.
func (c Cursor) Within(span Span) Cursor {
	byStart := func(x Lexeme, offset int) int { return x.Start - offset }
	first, _ := slices.BinarySearchFunc(c, span.Start, byStart)
	end, _ := slices.BinarySearchFunc(c, span.End, byStart)
	return c[first:max(first, end)]
}

// Text returns the tokens as they are written in src, with one space for each gap. It leaves out
// comments, because the tokens may cover only the start or the end of an executable comment.
func (c Cursor) Text(src []byte) string {
	var b strings.Builder
	for i, x := range c {
		b.WriteString(c.SpaceBefore(i))
		b.Write(x.Text(src))
	}
	return b.String()
}

// SpaceBefore returns the white space, if any, that must precede token i in a text that has the
// tokens without their comments.
func (c Cursor) SpaceBefore(i int) string {
	followsGap := i > 0 && c[i-1].End < c[i].Start
	// In 1--/**/1 the dashes are two operators, but a space after them would start a comment.
	isSecondDash := c[i].Word == "-" && c.At(i-1).Word == "-"
	if followsGap || isSecondDash {
		return " "
	}
	return ""
}

// Take consumes and returns up to n tokens.
func (c *Cursor) Take(n int) Cursor {
	n = min(n, len(*c))
	head := (*c)[:n:n]
	*c = (*c)[n:]
	return head
}

// Next consumes and returns one token.
func (c *Cursor) Next() Lexeme { return c.Take(1).At(0) }

// Accept consumes a sequence if all of it comes next, and reports whether it did.
func (c *Cursor) Accept(sequence ...string) bool {
	if !c.Starts(sequence...) {
		return false
	}
	c.Take(len(sequence))
	return true
}

// Until consumes and returns the tokens before the first of the words that is outside parentheses
// and CASE expressions, or all tokens if there is none. A semicolon matches at any depth.
func (c *Cursor) Until(words ...string) Cursor {
	depth := 0
	cases := 0
	for i, x := range *c {
		nested := depth+cases != 0 && x.Word != ";"
		switch {
		case x.Name != "" && c.At(i-1).Word == ".":
			// After a dot even a reserved word is a name, as in NEW.end.
		case !nested && isOneOf(x.Word, words...):
			return c.Take(i)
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
	return c.Take(len(*c))
}

// Through is like Until, but also consumes the word. The result does not include it.
func (c *Cursor) Through(words ...string) Cursor {
	head := c.Until(words...)
	c.Next()
	return head
}

// Group consumes a pair of parentheses, if one comes next, and returns its contents.
func (c *Cursor) Group() Cursor {
	if !c.Accept("(") {
		return nil
	}
	return c.Through(")")
}

// Items returns the items of a comma-separated list.
func (c Cursor) Items() (items []Cursor) {
	for !c.Empty() {
		items = append(items, c.Through(","))
	}
	return items
}

// Source is a statement's text with its tokens. It gives the text of a node without the comments
// and delimiters of executable comments that Span.Text would include.
type Source struct {
	Bytes  []byte
	Tokens Cursor
}

// NewSource tokenizes src. It keeps a reference to it.
func NewSource(src []byte, mode Mode) Source { return Source{Bytes: src, Tokens: Lexemes(src, mode)} }

// Text returns the tokens of a node as Cursor.Text does, or "" for nil.
func (s Source) Text(n Node) string {
	if n == nil {
		return ""
	}
	return s.Tokens.Within(n.Range()).Text(s.Bytes)
}
