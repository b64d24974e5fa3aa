package parse

import "bytes"

// Class of a byte at the start of a token.
const (
	classPunct = iota
	classSpace
	classIdent // letters, _, $, and all bytes of multi-byte characters
	classDigit
	classQuote
	classDoubleQuote
	classBacktick
	classDash
	classHash
	classSlash
	classStar
	classDot
	classAt
	classParam
	classNul
)

// class and identByte are lookup tables that are never modified after initialization.
var (
	class     = makeClasses()
	identByte = makeIdentBytes()
)

func makeClasses() (t [256]uint8) {
	for c := range 256 {
		isLetter := c|0x20 >= 'a' && c|0x20 <= 'z'
		switch {
		case isLetter, c == '_', c == '$', c >= 0x80:
			t[c] = classIdent
		case c >= '0' && c <= '9':
			t[c] = classDigit
		case c == ' ' || c >= '\t' && c <= '\r':
			t[c] = classSpace
		}
	}
	t['\''], t['"'], t['`'] = classQuote, classDoubleQuote, classBacktick
	t['-'], t['#'], t['/'], t['*'] = classDash, classHash, classSlash, classStar
	t['.'], t['@'], t['?'], t[0] = classDot, classAt, classParam, classNul
	return t
}

func makeIdentBytes() (t [256]bool) {
	for c, k := range makeClasses() {
		t[c] = k == classIdent || k == classDigit
	}
	return t
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

func isHexDigit(c byte) bool {
	lower := c | 0x20
	return isDigit(c) || lower >= 'a' && lower <= 'f'
}

func skipIdent(src []byte, i int) int {
	for i < len(src) && identByte[src[i]] {
		i++
	}
	return i
}

func skipDigits(src []byte, i int) int {
	for i < len(src) && isDigit(src[i]) {
		i++
	}
	return i
}

// skipQuotedName returns the end of the quoted identifier at i, or -1. An embedded quote is
// doubled, never backslash-escaped.
func skipQuotedName(src []byte, i int) int {
	q := src[i]
	for i++; i < len(src); i++ {
		if src[i] != q {
			continue
		}
		if i+1 < len(src) && src[i+1] == q {
			i++
			continue
		}
		return i + 1
	}
	return -1
}

// skipString returns the end of the quoted string at i, or -1, and whether the string needs
// unescaping.
func skipString(src []byte, i int, backslash bool) (end int, escaped bool) {
	q := src[i]
	for i++; i < len(src); i++ {
		switch c := src[i]; {
		case c == q:
			if i+1 >= len(src) || src[i+1] != q {
				return i + 1, escaped
			}
			escaped = true
			i++
		case c == '\\' && backslash:
			escaped = true
			i++
		}
	}
	return -1, false
}

// skipStrings is like skipString but includes adjacent strings, which form one literal. Whitespace
// and plain comments may separate them.
func skipStrings(src []byte, i int, m *Mode) (end int, escaped bool) {
	end, escaped = skipString(src, i, !m.NoBackslashEscapes)
	for end > 0 {
		next := skipPlain(src, end, m)
		if next >= len(src) || !opensString(src[next], m) {
			return end, escaped
		}
		escaped = true
		end, _ = skipString(src, next, !m.NoBackslashEscapes)
	}
	return end, escaped
}

func opensString(c byte, m *Mode) bool { return c == '\'' || c == '"' && !m.ANSIQuotes }

// skipPlain skips whitespace and plain comments. It stops at an unterminated comment.
func skipPlain(src []byte, i int, m *Mode) int {
	for i < len(src) {
		switch class[src[i]] {
		case classSpace:
			i++
		case classDash, classHash, classSlash:
			end, what := comment(src, i, m)
			if what != commentLine && what != commentBlock {
				return i
			}
			i = end
		default:
			return i
		}
	}
	return i
}

type commentKind uint8

const (
	commentNone         commentKind = iota
	commentLine                     // -- or #, without its line end
	commentBlock                    // /* */
	commentHint                     // /*+ */
	commentIgnore                   // /*!99999 */ for a newer server; not executed, but must be preserved
	commentCode                     // start of an executable /*! */; end is just after its version
	commentUnterminated             // no closing */, or servers disagree on whether it is a comment
)

// comment returns the end and the kind of the comment that starts at i.
func comment(src []byte, i int, m *Mode) (end int, what commentKind) {
	rest := src[i:]
	dashes := len(rest) > 1 && rest[0] == '-' && rest[1] == '-'
	switch {
	case rest[0] == '#',
		// Two dashes need a space or control character after them, because 1--1 is a subtraction.
		dashes && len(rest) > 2 && rest[2] <= ' ',
		// A server trims the end of a statement first.
		dashes && len(bytes.TrimLeft(rest[2:], "; \t\n\v\f\r")) == 0:
		for ; i < len(src) && src[i] != '\n'; i++ {
			if src[i] == 0 { // it ends the comment and possibly the statement
				return len(src), commentUnterminated
			}
		}
		return i, commentLine
	case dashes && rest[2] >= 0x7f:
		return len(src), commentUnterminated // a space or control character in some character sets
	case rest[0] != '/' || len(rest) < 2 || rest[1] != '*':
		return i, commentNone
	case len(rest) > 2 && rest[2] == '!':
		return versioned(src, i, 3, m)
	case m.MariaDB && bytes.HasPrefix(rest[2:], []byte("M!")):
		return versioned(src, i, 4, m)
	}
	if end = skipBlock(src, i+2, 0); end < 0 {
		return len(src), commentUnterminated
	}
	if rest[2] == '+' {
		return end, commentHint
	}
	return end, commentBlock
}

// The oldest supported server versions. They apply to versioned comments when Mode.Version is
// unknown.
const (
	oldestMySQL   = 80000
	oldestMariaDB = 100600
)

// versioned classifies the versioned comment at i. Its version number, if any, starts at i+skip.
func versioned(src []byte, i, skip int, m *Mode) (int, commentKind) {
	at := i + skip
	digits := min(skipDigits(src, at)-at, 6)
	if digits < 5 { // too short for a version, so the digits are part of the code
		return at, commentCode
	}
	if digits == 6 && !m.MariaDB {
		if at+6 == len(src) || class[src[at+6]] != classSpace {
			digits = 5 // MySQL reads a sixth digit only before white space
		}
	}
	version := 0
	for _, c := range src[at : at+digits] {
		version = version*10 + int(c-'0')
	}
	have := m.Version
	switch {
	case have == 0 && m.MariaDB:
		have = oldestMariaDB
	case have == 0:
		have = oldestMySQL
	}
	// MariaDB ignores comments versioned for MySQL 5.7 and later, unless they use the /*M! form.
	isNewerMySQL := version >= 50700 && version <= 99999
	foreign := m.MariaDB && skip == len("/*!") && isNewerMySQL
	if version <= have && !foreign {
		return at + digits, commentCode
	}
	// A server lets a skipped versioned comment contain one level of comments.
	if end := skipBlock(src, at, 1); end > 0 {
		return end, commentIgnore
	}
	return len(src), commentUnterminated
}

// skipBlock returns the end of the block comment whose content starts at i, or -1. nested is the
// maximum depth of nested comments.
func skipBlock(src []byte, i, nested int) int {
	depth := 0
	for ; i+1 < len(src); i++ {
		switch {
		case src[i] == '*' && src[i+1] == '/':
			if depth == 0 {
				return i + 2
			}
			depth--
			i++
		case src[i] == '/' && src[i+1] == '*' && depth < nested:
			depth++
			i++
		}
	}
	return -1
}

// number returns the end and the kind of the number at i, which starts with a digit or with a dot
// and a digit. For an identifier that starts with a digit, such as 1a, it returns the identifier's
// end and kindIdent. The end is -1 for a number with a point and an exponent without digits.
func number(src []byte, i int) (end int, kind tokenKind) {
	start := i
	if src[i] == '0' && i+2 < len(src) {
		switch src[i+1] {
		case 'x':
			for end = i + 2; end < len(src) && isHexDigit(src[end]); {
				end++
			}
			kind = kindHex
		case 'b':
			for end = i + 2; end < len(src) && (src[end] == '0' || src[end] == '1'); {
				end++
			}
			kind = kindBit
		}
		if kind != 0 {
			if end > i+2 && (end == len(src) || !identByte[src[end]]) {
				return end, kind
			}
			return skipIdent(src, end), kindIdent
		}
	}
	i = skipDigits(src, i)
	if i < len(src) && src[i] == '.' {
		i = skipDigits(src, i+1)
		if end = exponent(src, i); end > 0 {
			return end, kindFloat
		}
		// Servers drop such a number, so that "db 1.e.t" would hide the name db.t.
		if i < len(src) && src[i]|0x20 == 'e' {
			return -1, kindFloat
		}
		return i, kindDecimal
	}
	if i == len(src) || !identByte[src[i]] {
		return i, kindInt
	}
	if end = exponent(src, i); end > start {
		return end, kindFloat
	}
	return skipIdent(src, i), kindIdent
}

// exponent returns the end of the exponent that starts at i, or -1.
func exponent(src []byte, i int) int {
	if i >= len(src) || src[i]|0x20 != 'e' {
		return -1
	}
	i++
	if i < len(src) && (src[i] == '+' || src[i] == '-') {
		i++
	}
	if end := skipDigits(src, i); end > i {
		return end
	}
	return -1
}

// quotedBits returns the end and the kind of the x'..' or b'..' literal at i. The kind is 0 if
// there is none, and the end is -1 if it is unterminated.
func quotedBits(src []byte, i int) (end int, kind tokenKind) {
	if i+1 >= len(src) || src[i+1] != '\'' {
		return i, 0
	}
	switch src[i] | 0x20 {
	case 'x':
		kind = kindHex
	case 'b':
		kind = kindBit
	default:
		return i, 0
	}
	for end = i + 2; end < len(src); end++ {
		if src[end] == '\'' {
			return end + 1, kind
		}
	}
	return -1, kind
}

// dollarQuoted returns the end of the $tag$ .. $tag$ string that starts at i, or -1.
func dollarQuoted(src []byte, i int, m *Mode) int {
	if src[i] != '$' || m.MariaDB || m.Version < 90000 {
		return -1
	}
	tag := i + 1
	for tag < len(src) && identByte[src[tag]] && src[tag] != '$' {
		tag++
	}
	if tag >= len(src) || src[tag] != '$' {
		return -1
	}
	mark := src[i : tag+1]
	for at := tag + 1; at+len(mark) <= len(src); at++ {
		if src[at] == '$' && string(src[at:at+len(mark)]) == string(mark) {
			return at + len(mark)
		}
	}
	return -1
}

// skipVariable returns the end of the @name, @'name' or @@ at i, or -1. It also matches the host
// part of an account name.
func skipVariable(src []byte, i int, m *Mode) int {
	i++
	if i == len(src) {
		return i
	}
	switch c := src[i]; {
	case c == '@':
		return i + 1
	case opensString(c, m):
		end, _ := skipString(src, i, !m.NoBackslashEscapes)
		return end
	case c == '`' || c == '"':
		return skipQuotedName(src, i)
	}
	for i < len(src) && (identByte[src[i]] || src[i] == '.') {
		i++
	}
	return i
}

// skipDotted skips the dotted components that directly follow an identifier. In t.1a, 1a is an
// identifier.
func skipDotted(src []byte, i int) int {
	for i+1 < len(src) && src[i] == '.' && identByte[src[i+1]] {
		i = skipIdent(src, i+1)
	}
	return i
}

type tokenKind uint8

const (
	kindEOF tokenKind = iota
	kindIdent
	kindQuoted // a name in quotes
	kindString
	kindInt
	kindDecimal
	kindFloat
	kindHex
	kindBit
	kindParam
	kindUserVar // @name
	kindSysVar  // @@
	kindDollar  // $tag$ .. $tag$
	kindPunct
)

// token is a lexical element. word is the upper-case spelling of a word in the table of words, or
// of an operator.
type token struct {
	start, end int32
	slot       int32 // -1 if the token is not a slot
	aux        int32 // for "(", the index of the matching ")" or -1; for "?", its ordinal
	kind       tokenKind
	escaped    bool
	flags      wordFlags
	word       string
}

// lexer splits a statement into tokens. It produces no more tokens after an error.
type lexer struct {
	src    []byte
	mode   Mode
	pos    int
	slots  int32 // number of slots so far
	code   bool  // inside an executable comment
	dotted bool  // the previous token was an identifier directly followed by a dot
}

// next returns the next token, or a kindEOF token at the end. ok is false if the text cannot be
// tokenized.
func (l *lexer) next() (t token, ok bool) {
	if !l.trivia() {
		return token{kind: kindEOF, start: int32(l.pos), end: int32(l.pos), slot: -1}, false
	}
	src, i := l.src, l.pos
	t = token{start: int32(i), end: int32(i), slot: -1}
	if i >= len(src) {
		return t, !l.code
	}
	end := i
	switch class[src[i]] {
	case classIdent:
		if !l.dotted {
			if end, t.kind = quotedBits(src, i); t.kind != 0 {
				break
			}
			if end = dollarQuoted(src, i, &l.mode); end > 0 {
				t.kind = kindDollar
				break
			}
		}
		t.kind, end = kindIdent, skipIdent(src, i+1)
	case classDigit:
		if l.dotted {
			t.kind, end = kindIdent, skipIdent(src, i+1)
			break
		}
		end, t.kind = number(src, i)
	case classQuote:
		t.kind = kindString
		end, t.escaped = skipStrings(src, i, &l.mode)
	case classDoubleQuote:
		if l.mode.ANSIQuotes {
			t.kind, end = kindQuoted, skipQuotedName(src, i)
			break
		}
		t.kind = kindString
		end, t.escaped = skipStrings(src, i, &l.mode)
	case classBacktick:
		t.kind, end = kindQuoted, skipQuotedName(src, i)
	case classParam:
		t.kind, end = kindParam, i+1
	case classAt:
		t.kind, end = kindUserVar, skipVariable(src, i, &l.mode)
		if end == i+2 && src[i+1] == '@' {
			t.kind = kindSysVar
		}
	case classDot:
		if !l.dotted && i+1 < len(src) && isDigit(src[i+1]) {
			end, t.kind = number(src, i)
			break
		}
		t.kind, end, t.word = kindPunct, i+1, "."
	case classNul:
		return t, false
	default:
		t.kind = kindPunct
		end, t.word = operator(src, i)
		// MySQL drops the second character of "!!", so !!0 is 1 there.
		isDoubled := t.word == "!" && end < len(src) && src[end] == '!'
		if isDoubled && !l.mode.MariaDB {
			end++
		}
	}
	if end < 0 || l.mode.Space != 0 && l.hasSpace(t.kind, src[i:end]) {
		return t, false
	}
	l.finish(&t, end)
	return t, true
}

// hasSpace reports whether a server would split an unquoted token at Mode.Space.
func (l *lexer) hasSpace(kind tokenKind, text []byte) bool {
	isBareVariable := kind == kindUserVar && !bytes.ContainsAny(text, "'\"`")
	unquoted := kind == kindIdent || kind == kindDollar || isBareVariable
	return unquoted && bytes.IndexByte(text, l.mode.Space) >= 0
}

// finish completes a token that ends at end.
func (l *lexer) finish(t *token, end int) {
	l.pos = end
	t.end = int32(end)
	switch t.kind {
	case kindString, kindInt, kindDecimal, kindFloat, kindHex, kindBit, kindParam:
		t.slot = l.slots
		l.slots++
	}
	name := t.kind == kindIdent || t.kind == kindQuoted
	before := end+1 < len(l.src) && l.src[end] == '.' && identByte[l.src[end+1]]
	if t.kind == kindIdent && !l.dotted {
		t.word, t.flags = lookupKeyword(l.src[t.start:end])
		if before && !isScope(t.word) { // a keyword before a dot is an identifier
			t.word, t.flags = "", 0
		}
	}
	// The flag lasts across the dot, so that 1e1 in t.1e1 is a name and not a number.
	isThatDot := l.dotted && t.kind == kindPunct && t.word == "."
	l.dotted = name && before || isThatDot
}

// isScope reports whether word is a system variable scope.
func isScope(word string) bool {
	switch word {
	case "GLOBAL", "SESSION", "LOCAL", "PERSIST", "PERSIST_ONLY":
		return true
	}
	return false
}

// trivia skips whitespace and comments. It returns false for an unterminated comment.
func (l *lexer) trivia() bool {
	for l.pos < len(l.src) {
		switch class[l.src[l.pos]] {
		case classSpace:
			l.pos++
		case classDash, classHash, classSlash:
			end, what := comment(l.src, l.pos, &l.mode)
			switch what {
			case commentNone:
				return true
			case commentUnterminated:
				return false
			case commentLine, commentBlock:
				l.slots++ // Fingerprint gives each plain comment a slot, and the numbers must agree
			case commentCode:
				l.code = true
			}
			l.pos = end
		case classStar:
			if !l.code || l.pos+1 >= len(l.src) || l.src[l.pos+1] != '/' {
				return true
			}
			l.code = false
			l.pos += 2
		default:
			return true
		}
		l.dotted = false
	}
	return true
}

// operator returns the end and the spelling of the operator or punctuation at i.
func operator(src []byte, i int) (int, string) {
	if i+2 < len(src) {
		switch string(src[i : i+3]) {
		case "<=>":
			return i + 3, "<=>"
		case "->>":
			return i + 3, "->>"
		}
	}
	if i+1 < len(src) {
		switch string(src[i : i+2]) {
		case "<=":
			return i + 2, "<="
		case ">=":
			return i + 2, ">="
		case "<>", "!=":
			return i + 2, "<>"
		case "<<":
			return i + 2, "<<"
		case ">>":
			return i + 2, ">>"
		case "||":
			return i + 2, "||"
		case "&&":
			return i + 2, "&&"
		case ":=":
			return i + 2, ":="
		case "->":
			return i + 2, "->"
		}
	}
	const single = "!%&()*+,-/:;<=>[]^{|}~\\"
	for k := range len(single) {
		if single[k] == src[i] {
			return i + 1, single[k : k+1]
		}
	}
	return -1, ""
}
