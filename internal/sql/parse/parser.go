package parse

import "strings"

// Parse parses one statement with an optional trailing semicolon. Empty or comment-only input
// yields an *OtherStmt with no Words. Errors have type *SyntaxError and wrap ErrSyntax. The tree
// keeps no reference to src.
func Parse(src []byte, mode Mode) (Statement, error) {
	if len(src) > maxSource {
		return nil, errTooLong
	}
	p := &parser{src: src, mode: mode, mayBulk: len(src) >= minBulkInsertSize}
	if !p.tokenize(0) {
		return nil, p.err
	}
	stmt := p.statement()
	if x, ok := stmt.(*InsertStmt); p.bulk != nil && (!ok || x.Bulk == nil) {
		// The skipped rows were not INSERT values; reparse.
		p = &parser{src: src, mode: mode}
		if !p.tokenize(0) {
			return nil, p.err
		}
		stmt = p.statement()
	}
	for p.accept(";") {
	}
	if !p.atEnd() {
		p.fail()
	}
	if p.err != nil {
		return nil, p.err
	}
	return stmt, nil
}

// parser consumes the tokens of a statement. After the first error it stays at EOF and every token
// test fails. Loops therefore terminate, and callers need not check for errors.
type parser struct {
	src   []byte
	mode  Mode
	toks  []token
	i     int
	depth int
	// height is an upper bound on the height of the operator trees parsed so far in the innermost
	// chain.
	height int
	onDup  bool // in ON DUPLICATE KEY UPDATE, where VALUES(a) is a function
	lits   []Literal
	err    *SyntaxError

	opaque   []Span // see DDLStmt.Opaque
	attempts int    // depth of the calls of attempt
	// commentEnd is the end of a PlacementComment, which belongs to its statement even if it
	// follows the last token.
	commentEnd int

	// headerOnly makes the tokenizer stop without an error at invalid text. See ParseHeader.
	headerOnly bool

	mayBulk bool   // the tokenizer may skip the rows of an INSERT
	bulk    []Span // batches of skipped rows, including the first row
	bulkAt  int    // index of the token after VALUES
}

// maxPreallocTokens limits the number of preallocated tokens, at 48 bytes each. A large statement
// is often just one long literal.
const maxPreallocTokens = 4096

// tokenize reads all tokens starting at offset from and matches parentheses. On failure it sets
// p.err and returns false.
func (p *parser) tokenize(from int) bool {
	l := lexer{src: p.src, mode: p.mode, pos: from}
	p.toks = make([]token, 0, min((len(p.src)-from)/3+8, maxPreallocTokens))
	var open []int32
	params := int32(0)
	for {
		t, ok := l.next()
		if p.headerOnly && (!ok || len(p.toks) == maxHeaderTokens) {
			t = token{kind: kindEOF, start: t.start, end: t.start, slot: -1}
		} else if !ok {
			p.err = syntaxError(p.src, int(t.start))
			return false
		}
		switch {
		case t.kind == kindParam:
			t.aux = params
			params++
		case t.word == "(" && t.kind == kindPunct:
			t.aux = -1
			open = append(open, int32(len(p.toks)))
		case t.word == ")" && t.kind == kindPunct && len(open) > 0:
			p.toks[open[len(open)-1]].aux = int32(len(p.toks))
			open = open[:len(open)-1]
		case p.mode.MariaDB && t.flags&reservedMariaDB != 0, !p.mode.MariaDB && t.flags&reservedMySQL != 0:
			t.flags |= reserved
		}
		p.toks = append(p.toks, t)
		if t.kind == kindEOF {
			return true
		}
		if p.mayBulk && len(open) == 0 && p.rowsFollow(&t) {
			p.mayBulk = false
			p.bulkAt = len(p.toks)
			p.bulkRows(&l)
		}
	}
}

// rowsFollow reports whether t is the VALUES keyword of an INSERT. It disables bulk parsing when it
// sees any other row source.
func (p *parser) rowsFollow(t *token) bool {
	switch {
	case len(p.toks) == 1:
		p.mayBulk = t.word == "INSERT" || t.word == "REPLACE"
	case t.word == "SELECT", t.word == "SET", t.word == "WITH", t.word == "TABLE":
		p.mayBulk = false
	case t.kind == kindIdent && (t.word == "VALUES" || t.word == "VALUE"):
		return true
	}
	return false
}

// fail records a syntax error at the current token.
func (p *parser) fail() { p.failWith("") }

func (p *parser) failWith(reason string) {
	switch {
	case p.err != nil:
	case p.attempts > 0:
		p.err = &SyntaxError{}
	default:
		p.err = syntaxError(p.src, int(p.tok().start))
		p.err.Reason = reason
	}
	p.i = len(p.toks) - 1 // at EOF every loop of the parser ends
}

// enter increments the nesting depth and returns false if it exceeds maxDepth. The caller must call
// leave afterward.
func (p *parser) enter() bool {
	p.depth++
	if p.depth > maxDepth {
		p.failWith("nested more than 500 levels deep")
		return false
	}
	return p.err == nil
}

func (p *parser) leave() { p.depth-- }

// chain accounts for n chained operators, each of which can add a level to the tree, and fails if
// the tree is too high. outer is the value of p.height that the caller saved before resetting it
// for this chain.
func (p *parser) chain(n, outer int) {
	p.height += n
	if p.height > maxChain {
		p.failWith("too many operations in a row")
	}
	p.height = max(p.height, outer)
}

func (p *parser) tok() *token { return &p.toks[p.i] }

// ahead returns the token n positions ahead, or the EOF token if there is none.
func (p *parser) ahead(n int) *token { return &p.toks[min(p.i+n, len(p.toks)-1)] }

func (p *parser) atEnd() bool { return p.toks[p.i].kind == kindEOF }

func (p *parser) next() *token {
	t := &p.toks[p.i]
	if t.kind != kindEOF {
		p.i++
	}
	return t
}

// start returns the offset of the current token.
func (p *parser) start() int { return int(p.toks[p.i].start) }

func (p *parser) end() int {
	if p.i == 0 {
		return 0
	}
	return max(int(p.toks[p.i-1].end), p.commentEnd)
}

// from returns the span from start to the end of the last consumed token.
func (p *parser) from(start int) Span { return Span{start, max(start, p.end())} }

func (p *parser) is(word string) bool { return p.toks[p.i].word == word }

func (p *parser) isAhead(n int, word string) bool { return p.ahead(n).word == word }

func (p *parser) accept(word string) bool {
	if p.toks[p.i].word != word {
		return false
	}
	p.i++
	return true
}

// accept2 accepts two words, or neither.
func (p *parser) accept2(first, second string) bool {
	if !p.is(first) || !p.isAhead(1, second) {
		return false
	}
	p.i += 2
	return true
}

func (p *parser) expect(word string) {
	if !p.accept(word) {
		p.fail()
	}
}

// oneOf reports whether the current token is one of words.
func (p *parser) oneOf(words ...string) bool { return isOneOf(p.tok().word, words...) }

func isOneOf(word string, words ...string) bool {
	if word == "" {
		return false
	}
	for _, w := range words {
		if w == word {
			return true
		}
	}
	return false
}

// text returns the bytes of a token.
func (p *parser) text(t *token) []byte { return p.src[t.start:t.end] }

// upper returns the upper-case spelling of a word token.
func (p *parser) upper(t *token) string {
	if t.word != "" {
		return t.word
	}
	return strings.ToUpper(string(p.text(t)))
}

// wordIs reports whether t spells word, which is in upper case and need not be in the keyword
// table.
func (p *parser) wordIs(t *token, word string) bool {
	return t.kind == kindIdent && strings.EqualFold(string(p.text(t)), word)
}

// nameAt reports whether t can be an identifier.
func nameAt(t *token) bool {
	return t.kind == kindQuoted || t.kind == kindIdent && t.flags&reserved == 0
}

// ident consumes an identifier.
func (p *parser) ident() Ident {
	t := p.tok()
	if !nameAt(t) {
		p.fail()
		return Ident{}
	}
	return p.makeIdent(p.next())
}

// identAfterDot consumes an identifier in a position where reserved words are allowed.
func (p *parser) identAfterDot() Ident {
	if t := p.tok(); t.kind != kindQuoted && t.kind != kindIdent {
		p.fail()
		return Ident{}
	}
	return p.makeIdent(p.next())
}

func (p *parser) makeIdent(t *token) Ident {
	return Ident{Span: Span{int(t.start), int(t.end)}, Name: name(p.text(t))}
}

// alias consumes an optional [AS] name. If strings is true, the name may be a string literal.
func (p *parser) alias(strings bool) Ident {
	as := p.accept("AS")
	t := p.tok()
	switch {
	case nameAt(t) && (as || !p.startsClause(t)):
		return p.makeIdent(p.next())
	case t.kind == kindString && strings:
		p.next()
		return Ident{Span: Span{int(t.start), int(t.end)}, Name: p.value(t)}
	case as && t.kind == kindIdent:
		return p.makeIdent(p.next())
	case as:
		p.fail()
	}
	return Ident{}
}

// startsClause reports whether a non-reserved keyword starts the next clause rather than being an
// alias.
func (p *parser) startsClause(t *token) bool {
	n := p.ahead(1)
	switch t.word {
	case "WINDOW":
		return nameAt(n) && p.isAhead(2, "AS")
	case "MINUS":
		return n.word == "SELECT" || n.word == "("
	case "QUALIFY":
		return n.kind != kindEOF && !isOneOf(n.word, ",", "FROM", ")", ";", "JOIN", "WHERE")
	case "TABLESAMPLE":
		return nameAt(n)
	case "OFFSET":
		return n.kind == kindInt || n.kind == kindParam
	case "BEFORE":
		return n.word == "SYSTEM_TIME"
	case "RETURNING", "EXCEPT", "INTERSECT":
		return p.mode.MariaDB || n.word == "SELECT" || n.word == "("
	}
	return false
}

// value is the value of a string token.
func (p *parser) value(t *token) string {
	l := lexer{src: p.src, mode: p.mode}
	return l.value(*t)
}

// tableName parses [schema.]table.
func (p *parser) tableName() TableName {
	start := p.start()
	if p.accept(".") { // .t is t
		return TableName{Name: p.identAfterDot(), Span: p.from(start)}
	}
	n := TableName{Name: p.ident()}
	if p.is(".") && !p.isAhead(1, "*") {
		p.next()
		n.Schema, n.Name = n.Name, p.identAfterDot()
	}
	n.Span = p.from(start)
	return n
}

// tableNames parses a list of table names.
func (p *parser) tableNames() []TableName {
	list := []TableName{p.tableName()}
	for p.accept(",") {
		list = append(list, p.tableName())
	}
	return list
}

// names parses (a, b, c).
func (p *parser) names() []Ident {
	p.expect("(")
	var list []Ident
	for !p.accept(")") && p.err == nil {
		list = append(list, p.ident())
		if !p.accept(",") && !p.is(")") {
			p.fail()
		}
	}
	return list
}

// skipParens skips a balanced (..).
func (p *parser) skipParens() {
	t := p.tok()
	if t.word != "(" || t.aux < 0 {
		p.fail()
		return
	}
	p.i = int(t.aux) + 1
}

// skipUntil skips balanced text up to one of the words, a closing parenthesis, a semicolon or the
// end.
func (p *parser) skipUntil(words ...string) {
	for !p.atStatementEnd() && !p.is(")") && !p.oneOf(words...) {
		if p.is("(") {
			p.skipParens()
			continue
		}
		p.next()
	}
}

// statement parses a statement, dispatching on its first keyword.
func (p *parser) statement() Statement {
	if !p.enter() {
		return &OtherStmt{}
	}
	defer p.leave()
	t := p.tok()
	if t.kind == kindEOF || t.word == ";" {
		if p.depth > 1 {
			p.fail()
		}
		return &OtherStmt{Span: Span{int(t.start), int(t.start)}}
	}
	switch t.word {
	case "SELECT", "(", "VALUES", "TABLE":
		return p.query()
	case "WITH":
		return p.withStatement()
	case "INSERT", "REPLACE":
		return p.insert()
	case "UPDATE":
		return p.update(nil, p.start())
	case "DELETE":
		return p.delete(nil, p.start())
	case "LOAD":
		return p.load()
	}
	// No server knows this statement, so it cannot be part of another one.
	if p.depth == 1 && p.wordIs(t, "BATCH") {
		return p.batch()
	}
	if s := p.sessionStatement(t); s != nil {
		return s
	}
	if s := p.ddl(t); s != nil {
		return s
	}
	return p.other()
}
