package parse

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"math"
	"strconv"
	"strings"
)

// Length limits of a Normalized statement, in bytes.
const (
	maxNormalText   = 2048
	maxNormalSample = 8192
)

// Normalized is a statement without its literals and comments.
type Normalized struct {
	// ID is the start of the SHA-256 hash of the whole text, ignoring ASCII case and backticks. It
	// is the same in every process. Query rules store it, so it must not change between releases.
	ID uint64
	// Text is valid UTF-8 with uniform spacing and ? for each literal. A list of values after IN is
	// "(...)", and only the first row after VALUES remains. It is cut after 2,048 bytes.
	Text string
	// Sample is the statement with an invented value of the same kind for each literal, so that it
	// can be planned. It keeps the column positions in ORDER BY and GROUP BY, and two elements of a
	// list. It is empty if it exceeds 8,192 bytes.
	Sample string
}

// Normalize removes the literals and comments of src. Statements with the same Fingerprint have the
// same ID and Text, and so does a statement that has parameters instead of the literals. It returns
// false if src cannot be tokenized. Its memory use does not depend on the length of src.
func Normalize(src []byte, mode Mode) (Normalized, bool) {
	if len(src) > math.MaxInt32 {
		return Normalized{}, false
	}
	n := normalizer{lex: lexer{src: src, mode: mode}, sum: sha256.New(), byDepth: -1}
	n.advance()
	for first := n.tok.word; n.tok.kind != kindEOF; {
		if n.tok.word == "IDENTIFIED" && isOneOf(first, "CREATE", "ALTER", "GRANT") {
			n.emit("IDENTIFIED ...", "IDENTIFIED BY ''") // a password may lack its quotes
			break
		}
		n.step()
	}
	if n.invalid {
		return Normalized{}, false
	}
	out := Normalized{ID: binary.BigEndian.Uint64(n.sum.Sum(nil)), Text: string(n.text)}
	if len(n.text) > maxNormalText {
		out.Text = out.Text[:maxNormalText] + " ..."
	}
	out.Text = strings.ToValidUTF8(out.Text, "\uFFFD")
	if len(n.sample) <= maxNormalSample {
		out.Sample = string(n.sample)
	}
	return out, true
}

type normalizer struct {
	lex       lexer
	prev, tok token // the last consumed token and the next one
	invalid   bool

	text, sample, folded []byte
	sum                  hash.Hash
	last                 string // the last piece of text
	sampleOnly           bool   // the text omits what is emitted
	values               int    // invented so far
	depth                int    // of parentheses
	byDepth              int    // the depth of the open ORDER BY or GROUP BY, or -1
	rowsDepth            int    // 1 + the depth of the open VALUES clause, or 0
}

func (n *normalizer) advance() {
	n.prev = n.tok
	var ok bool
	if n.tok, ok = n.lex.next(); !ok || n.invalid {
		n.tok = token{kind: kindEOF}
		n.invalid = true
	}
}

func (n *normalizer) peek() token {
	ahead := n.lex
	t, _ := ahead.next() // advance reports an error
	return t
}

func (n *normalizer) source(t token) []byte { return n.lex.src[t.start:t.end] }

// emit appends a piece to the text and another to the sample. Either can be empty.
func (n *normalizer) emit(text, sample string) {
	if sample != "" && len(n.sample) <= maxNormalSample {
		words := n.tok.kind != kindPunct && n.prev.kind != kindPunct && n.prev.kind != kindSysVar
		if len(n.sample) > 0 && (words || n.prev.end != n.tok.start) {
			n.sample = append(n.sample, ' ')
		}
		n.sample = append(n.sample, sample...)
	}
	if text == "" || n.sampleOnly {
		return
	}
	n.folded = append(n.folded[:0], ' ')
	for _, c := range []byte(text) {
		if c >= 'A' && c <= 'Z' {
			c += 'a' - 'A'
		}
		if c != '`' {
			n.folded = append(n.folded, c)
		}
	}
	n.sum.Write(n.folded)
	if len(n.text) <= maxNormalText {
		if n.spaceBefore(text) {
			n.text = append(n.text, ' ')
		}
		n.text = append(n.text, text...)
	}
	n.last = text
}

func (n *normalizer) spaceBefore(text string) bool {
	switch {
	case n.last == "", isOneOf(n.last, "(", ".", "@@"):
		return false
	case text == "(": // a function call has no space
		return n.prev.kind != kindIdent || n.prev.flags&reserved != 0 || n.prev.end != n.tok.start
	}
	return !isOneOf(text, ",", ")", ".", ";")
}

// step consumes at least one token.
func (n *normalizer) step() {
	inRows := n.rowsDepth == n.depth+1
	// Lists and rows of any length get the same text, so that they share one entry in statistics.
	mayCollapse := n.prev.word == "IN" || inRows
	afterRow := inRows && n.prev.word == ")"
	switch t := n.tok; {
	case t.kind == kindInt && n.isPosition(): // an invented position could be out of range
		n.emit("?", string(n.source(t)))
		n.advance()
	case n.value():
	case t.word == ";" && n.peek().kind == kindEOF:
		n.advance()
	case t.word == "(" && mayCollapse && n.onlyValues():
		n.emit("(...)", "")
		n.sampleOnly = true
		n.copyGroup(n.prev.word == "IN")
		n.sampleOnly = false
	case t.word == "," && afterRow && isOneOf(n.peek().word, "(", "ROW"):
		n.furtherRows()
	default:
		n.copyToken()
	}
}

// isPosition reports whether the next token, an integer, is a whole item of ORDER BY or GROUP BY.
func (n *normalizer) isPosition() bool {
	startsItem := n.byDepth == n.depth && isOneOf(n.prev.word, "BY", ",")
	// The sample keeps the number, unlike other literals, so only a short one counts.
	if !startsItem || n.tok.end-n.tok.start > 2 {
		return false
	}
	switch next := n.peek(); next.word {
	case ",", ")", ";", "ASC", "DESC", "LIMIT", "HAVING", "ORDER", "WITH", "FOR", "UNION":
		return true
	default:
		return next.kind == kindEOF
	}
}

func isValueToken(t token) bool {
	switch t.kind {
	case kindString, kindInt, kindDecimal, kindFloat, kindHex, kindBit, kindParam, kindDollar:
		return true
	}
	return false
}

// isValuePrefix reports whether t can be a sign or a character set introducer.
func (n *normalizer) isValuePrefix(t token) bool {
	if t.kind != kindIdent {
		return t.word == "-" || t.word == "+"
	}
	text := n.source(t)
	return text[0] == '_' || len(text) == 1 && text[0]|0x20 == 'n'
}

// value consumes a literal with its sign or introducer, if one follows.
func (n *normalizer) value() bool {
	if t := n.tok; n.isValuePrefix(t) && isValueToken(n.peek()) {
		// After an operand, as in a - 1, the sign is an operator and stays in the text.
		binary := n.prev.word == ")" || n.prev.kind != kindPunct && n.prev.flags&reserved == 0
		if t.kind == kindPunct && binary {
			return false
		}
		n.advance()
		n.prev.end = -1 // the sample needs a space in place of the prefix
	}
	if !isValueToken(n.tok) {
		return false
	}
	n.values++
	invented := strconv.Itoa(n.values)
	switch n.tok.kind {
	case kindString, kindDollar:
		invented = "'" + invented + "'"
	case kindDecimal:
		invented += ".5"
	case kindFloat:
		invented += "e0"
	case kindHex, kindBit:
		invented = "0x" + invented
	case kindParam:
		invented = "?"
	}
	n.emit("?", invented)
	n.advance()
	return true
}

// copyToken consumes one token that is not a literal.
func (n *normalizer) copyToken() {
	const maxName = 512 // servers accept no longer identifier
	t, src := n.tok, n.source(n.tok)
	text := string(src[:min(len(src), maxName)])
	// A word that is not reserved may be a name, whose case the text keeps. The first word is not.
	isKeyword := t.kind == kindPunct || t.flags&reserved != 0 || n.last == ""
	switch {
	case t.kind == kindUserVar && bytes.ContainsAny(src, `'"`): // the host of an account
		n.emit("@?", "@v")
	case t.word != "" && isKeyword:
		n.emit(t.word, text)
	default:
		n.emit(text, text)
	}
	switch {
	case t.word == "(":
		n.depth++
	case t.word == ")":
		n.depth--
		if n.depth < n.byDepth {
			n.byDepth = -1
		}
	case t.word == "BY" && (n.prev.word == "ORDER" || n.prev.word == "GROUP"):
		n.byDepth = n.depth
	case isOneOf(t.word, "VALUES", "VALUE") && n.rowsDepth == 0 && n.prev.word != "=": // not a = VALUES(a)
		n.rowsDepth = n.depth + 1
	case t.kind == kindIdent && t.word != "ROW" && n.rowsDepth == n.depth+1:
		n.rowsDepth = 0
	case t.flags&reserved != 0 && !isOneOf(t.word, "ASC", "DESC") && n.byDepth == n.depth:
		n.byDepth = -1
	}
	n.advance()
}

// onlyValues reports whether the parentheses that start at the next token contain only constants.
func (n *normalizer) onlyValues() bool {
	ahead := n.lex
	for depth, prefix := 1, false; depth > 0; {
		t, ok := ahead.next()
		lacksValue := prefix && !isValueToken(t)
		if !ok || t.kind == kindEOF || lacksValue {
			return false
		}
		prefix = false
		switch t.word {
		case "(":
			depth++
		case ")":
			depth--
		case ",", "NULL", "TRUE", "FALSE", "DEFAULT":
		default:
			prefix = n.isValuePrefix(t)
			if !prefix && !isValueToken(t) {
				return false
			}
		}
	}
	return true
}

// copyGroup consumes the parentheses that start at the next token. If shorten is set, it omits all
// elements after the second.
func (n *normalizer) copyGroup(shorten bool) {
	outer, commas := n.depth, 0
	for n.copyToken(); n.depth > outer && n.tok.kind != kindEOF; {
		if n.tok.word == "," && n.depth == outer+1 {
			commas++
			if shorten && commas == 2 {
				n.skipToClose()
			}
		}
		if n.tok.kind != kindEOF && !n.value() {
			n.copyToken()
		}
	}
}

// skipToClose advances to the parenthesis that closes the current one.
func (n *normalizer) skipToClose() {
	for depth := 0; n.tok.kind != kindEOF && (depth > 0 || n.tok.word != ")"); n.advance() {
		switch n.tok.word {
		case "(":
			depth++
		case ")":
			depth--
		}
	}
}

// furtherRows consumes the rows after the first of a VALUES clause. The sample keeps one of them.
func (n *normalizer) furtherRows() {
	n.sampleOnly = true
	for n.tok.word == "," || n.tok.word == "ROW" {
		n.copyToken()
	}
	if n.tok.word == "(" {
		n.copyGroup(false)
	}
	n.sampleOnly = false
	for n.tok.word == "," && (n.peek().word == "(" || n.peek().word == "ROW") {
		n.advance()
		if n.tok.word == "ROW" {
			n.advance()
		}
		n.advance()
		n.skipToClose()
		n.advance()
	}
}
