package parse

import (
	"strconv"
	"strings"
)

// maxHeaderTokens is how many tokens ParseHeader reads.
const maxHeaderTokens = 1024

// ParseHeader parses the start of a CREATE, ALTER or DROP statement, and returns nil for any other
// text. It never fails: the result has the fields that precede the first error. It serves callers
// that do not know the sql_mode or character set under which the body of stored code was written,
// or that have only the start of a statement. StoredDef.Body may end early.
func ParseHeader(src []byte, mode Mode) *DDLStmt {
	p := &parser{src: src[:min(len(src), maxSource)], mode: mode, headerOnly: true}
	p.tokenize(0)
	if !p.oneOf("CREATE", "ALTER", "DROP") {
		return nil
	}
	d, _ := p.ddl(p.tok()).(*DDLStmt)
	return d
}

// ddl parses a DDL or table maintenance statement. It returns nil if t does not start one.
func (p *parser) ddl(t *token) Statement {
	start := int(t.start)
	first := p.i
	d := &DDLStmt{Verb: t.word}
	switch t.word {
	case "CREATE", "ALTER", "DROP", "RENAME":
		if t.word == "ALTER" && p.isAhead(1, "VSCHEMA") {
			p.skipUntil()
			return &VSchemaStmt{Span: p.from(start)}
		}
		p.next()
		p.object(d)
	case "TRUNCATE":
		p.next()
		d.Object = "TABLE"
		p.accept("TABLE")
		d.Tables = []TableName{p.objectName()}
	case "ANALYZE", "OPTIMIZE", "REPAIR", "CHECK", "CHECKSUM":
		p.next()
		p.options("NO_WRITE_TO_BINLOG", "LOCAL")
		d.Object = "TABLE"
		switch {
		case p.accept("TABLE"), p.accept("TABLES"):
		case p.accept("VIEW"):
			d.Object = "VIEW"
		default:
			p.fail()
		}
		d.Tables = p.objectNames()
	default:
		return nil
	}
	// What remains has no tree: the options of the maintenance statements, and the definitions of
	// accounts, tablespaces, packages and the like.
	if isOneOf(d.Object, "PACKAGE", "LIBRARY") && d.Verb != "DROP" {
		p.skipBody()
	} else {
		p.skipUntil()
	}
	p.placementComments(d, first)
	d.Opaque = p.opaque
	d.Span = p.from(start)
	return d
}

// object parses a statement from the word after its verb.
func (p *parser) object(d *DDLStmt) {
	var viewOptions Options
	kindAt := p.i // where the words of "UNIQUE INDEX" start
	for d.Object == "" {
		start := p.start()
		switch {
		case p.atStatementEnd():
			p.fail()
			return
		case p.words("OR", "REPLACE"):
			d.OrReplace = true
			d.Conditions = append(d.Conditions, p.from(start))
			kindAt = p.i
		case p.words("TEMPORARY"):
			d.Temporary = true
		case p.words("IGNORE"):
			d.Ignore = true
		case d.Definer == nil && p.atWords("DEFINER", "="):
			d.Definer = p.definer()
		case p.words("ALGORITHM"):
			viewOptions = append(viewOptions, p.optionValue(start, "ALGORITHM"))
		case p.words("SQL", "SECURITY"):
			viewOptions = append(viewOptions, p.optionValue(start, "SQL SECURITY"))
		case p.words("TABLE"), p.words("TABLES"):
			d.Object = "TABLE"
		case p.words("SCHEMA"):
			d.Object = "DATABASE"
		default:
			d.Object = p.phrase("DATABASE", "INDEX", "VIEW", "PROCEDURE", "FUNCTION", "TRIGGER", "EVENT", "USER",
				"ROLE", "SEQUENCE", "SERVER", "TABLESPACE", "PACKAGE", "INSTANCE", "LIBRARY", "LOGFILE GROUP",
				"RESOURCE GROUP", "SPATIAL REFERENCE SYSTEM")
			if d.Object == "" { // a modifier such as ONLINE, UNIQUE, AGGREGATE or UNDO
				p.skipOne()
			}
		}
	}
	if d.Object == "PACKAGE" {
		p.accept("BODY")
	}
	start := p.start()
	d.IfExists, d.IfNotExists = p.ifExists()
	if d.IfExists || d.IfNotExists {
		d.Conditions = append(d.Conditions, p.from(start))
	}

	defines := d.Verb == "CREATE" || d.Verb == "ALTER"
	switch d.Object {
	case "TABLE":
		p.tableStatement(d)
	case "INDEX":
		p.indexStatement(d, kindAt)
	case "VIEW":
		d.Tables = p.objectNames()
		if defines {
			p.view(d, viewOptions)
		}
	case "DATABASE":
		// ALTER DATABASE may leave out the name and mean the default database.
		unnamed := d.Verb == "ALTER" && p.atDatabaseOption()
		if nameAt(p.tok()) && !unnamed {
			id := p.ident()
			d.Tables = []TableName{{Span: id.Span, Name: id}}
		}
		for defines && !p.atStatementEnd() {
			if !p.databasePlacement(d) && p.err == nil {
				d.Options = append(d.Options, p.optionOrOpaque(p.tableOption))
			}
		}
	case "SEQUENCE":
		d.Tables = p.objectNames()
		for defines && !p.atStatementEnd() {
			d.Options = append(d.Options, p.optionOrOpaque(p.sequenceOption))
		}
	case "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT":
		d.Name = p.objectName()
		if defines {
			p.storedCode(d)
		}
	case "PACKAGE", "LIBRARY":
		d.Name = p.objectName()
	}
}

// atDatabaseOption reports whether an option comes next whose first word could also be a name.
func (p *parser) atDatabaseOption() bool {
	if p.isAhead(1, "=") || p.ahead(1).kind == kindString {
		return true
	}
	isCharset := p.atWords("CHARACTER", "SET") || p.atWords("CHAR", "SET")
	return isCharset || p.atWords("SHARDING", "MANUAL") || p.atWords("SHARDING", "AUTO")
}

// tableStatement parses CREATE, ALTER, DROP or RENAME TABLE from the first name.
func (p *parser) tableStatement(d *DDLStmt) {
	switch d.Verb {
	case "DROP":
		d.Tables = p.objectNames()
	case "RENAME":
		for more := true; more; more = p.accept(",") {
			d.Tables = append(d.Tables, p.objectName())
			p.lockWait()
			p.expect("TO")
			d.Tables = append(d.Tables, p.objectName())
		}
	case "ALTER":
		d.Tables = []TableName{p.objectName()}
		p.alterTable(d)
	default:
		d.Tables = []TableName{p.objectName()}
		p.createTable(d)
	}
}

// lockWait skips MariaDB's WAIT n or NOWAIT.
func (p *parser) lockWait() {
	if p.is("WAIT") && !p.isAhead(1, "=") {
		p.next()
		p.accept("+")
		p.next()
	} else {
		p.accept("NOWAIT")
	}
}

// The DDL grammar has hundreds of words that are keywords in one position only. The functions below
// compare the spelling of tokens, so that those words need not be in the keyword table.

// spells reports whether t is an operator or an unquoted word, which is given in upper case.
func (p *parser) spells(t *token, word string) bool {
	if t.word != "" {
		return t.word == word
	}
	if t.kind != kindIdent || int(t.end-t.start) != len(word) {
		return false
	}
	// A word before a dot is a name, as in ADD key.t.c, and the lexer has cleared its keyword.
	touchesDot := int(t.end)+1 < len(p.src) && p.src[t.end] == '.' && identByte[p.src[t.end+1]]
	return !touchesDot && p.wordIs(t, word)
}

// atWords reports whether a sequence of words comes next.
func (p *parser) atWords(sequence ...string) bool {
	for i, word := range sequence {
		if !p.spells(p.ahead(i), word) {
			return false
		}
	}
	return true
}

// words consumes a sequence of words if all of it comes next.
func (p *parser) words(sequence ...string) bool {
	if !p.atWords(sequence...) {
		return false
	}
	p.i += len(sequence)
	return true
}

func (p *parser) expectWords(sequence ...string) {
	if !p.words(sequence...) {
		p.fail()
	}
}

// phrase consumes and returns the first of the phrases that comes next, or returns "". Single
// spaces separate the words of a phrase.
func (p *parser) phrase(phrases ...string) string {
	for _, phrase := range phrases {
		first, _, _ := strings.Cut(phrase, " ")
		if p.atWords(first) && p.words(strings.Split(phrase, " ")...) {
			return phrase
		}
	}
	return ""
}

func (p *parser) expectPhrase(phrases ...string) string {
	phrase := p.phrase(phrases...)
	if phrase == "" {
		p.fail()
	}
	return phrase
}

func (p *parser) atStatementEnd() bool { return p.atEnd() || p.is(";") }

// atItemEnd reports whether the current item of a comma-separated list has ended.
func (p *parser) atItemEnd() bool { return p.atStatementEnd() || p.is(",") || p.is(")") }

// unreserve lets the words that only one flavor reserves be names, from the current token up to
// token end. Some readers of DDL do not know the flavor, and only queries need those words.
func (p *parser) unreserve(end int) {
	for i := p.i; i < min(end, len(p.toks)); i++ {
		if t := &p.toks[i]; t.flags&(reservedMySQL|reservedMariaDB) != 0 {
			t.flags &^= reserved
		}
	}
}

// objectName parses [schema.]name for either flavor.
func (p *parser) objectName() TableName {
	p.unreserve(p.i + 1)
	return p.tableName()
}

func (p *parser) objectNames() (list []TableName) {
	for more := true; more; more = p.accept(",") {
		list = append(list, p.objectName())
	}
	return list
}

// nameList parses (a, b, c), in which any word is a name.
func (p *parser) nameList() (list []Ident) {
	p.expect("(")
	for more := true; more; more = p.accept(",") {
		list = append(list, p.identAfterDot())
	}
	p.expect(")")
	return list
}

// count parses a small number such as a length. A server also accepts 0x10 and truncates 1.5.
func (p *parser) count() int {
	t := p.tok()
	digits, _, _ := strings.Cut(string(p.text(t)), ".")
	base := 10
	if t.kind == kindHex {
		base = 0
	}
	n, err := strconv.ParseInt(digits, base, 32)
	if err != nil {
		p.fail()
	}
	p.next()
	return int(n)
}

// attempt runs parse and reports whether it succeeded. Otherwise it undoes the error and returns to
// the token at which parse started.
func (p *parser) attempt(parse func()) bool {
	if p.err != nil {
		return false
	}
	at := p.i
	known := len(p.opaque)
	// A syntax error counts the lines before it, which a statement with many unknown words would
	// repeat for each of them. No caller sees the error of an attempt.
	p.attempts++
	parse()
	p.attempts--
	if p.err == nil {
		return true
	}
	p.err = nil
	p.i = at
	p.opaque = p.opaque[:known]
	return false
}

// markOpaque records the tokens consumed since start as unrecognized, and returns their span.
func (p *parser) markOpaque(start int) Span {
	span := p.from(start)
	p.opaque = append(p.opaque, span)
	return span
}

// opaqueItem consumes the rest of an item in a comma-separated list. A server refuses an empty
// item, so the parser may do so too.
func (p *parser) opaqueItem() *Opaque {
	if p.atItemEnd() {
		p.fail()
	}
	start := p.start()
	p.skipUntil(",")
	return &Opaque{p.markOpaque(start)}
}

// optionOrOpaque returns the result of parse, or else one token or group as an opaque option.
func (p *parser) optionOrOpaque(parse func() Option) (o Option) {
	if p.attempt(func() { o = parse() }) {
		return o
	}
	return p.opaqueOption()
}

func (p *parser) opaqueOption() Option {
	start := p.start()
	p.skipOne()
	return Option{Span: p.markOpaque(start)}
}

// optionValue parses [=] value for an option whose name started at start.
func (p *parser) optionValue(start int, name string) Option {
	p.accept("=")
	valueStart := p.start()
	o := Option{Name: name}
	if !p.accept("-") {
		p.accept("+")
	}
	switch t := p.tok(); {
	case t.word == "(":
		p.skipParens()
	case t.kind == kindEOF, t.kind == kindPunct:
		p.fail()
	case t.kind == kindString:
		o.Value = p.value(p.next())
	case t.kind == kindQuoted:
		o.Value = p.makeIdent(p.next()).Name
	default:
		p.next()
	}
	o.ValueSpan = p.from(valueStart)
	if last := p.toks[max(p.i-1, 0)].kind; last != kindString && last != kindQuoted {
		o.Value = string(o.ValueSpan.Text(p.src))
	}
	o.Span = p.from(start)
	return o
}

// namedOption parses one of the flags, or one of the names with its value, or any name = value.
// MariaDB's storage engines define options of their own, which take that last form.
func (p *parser) namedOption(flags, names []string) Option {
	start := p.start()
	if p.isAhead(1, "=") {
		return p.optionValue(start, upperASCII(p.identAfterDot().Name))
	}
	if flag := p.phrase(flags...); flag != "" {
		return Option{Span: p.from(start), Name: flag}
	}
	return p.optionValue(start, p.expectPhrase(names...))
}

// charsetWords consumes a spelling of CHARACTER SET.
func (p *parser) charsetWords() bool { return p.phrase("CHARSET", "CHARACTER SET", "CHAR SET") != "" }

var (
	tableFlags = []string{
		"WITH SYSTEM VERSIONING", "START TRANSACTION", "UPGRADE DATA DIRECTORY NAME", "WITH VALIDATION",
		"WITHOUT VALIDATION",
	}
	// tableOptions lists the options of tables, partitions and databases that need no "=".
	tableOptions = []string{
		"ENGINE", "COMMENT", "COLLATE", "AUTO_INCREMENT", "AUTOEXTEND_SIZE", "AVG_ROW_LENGTH", "CHECKSUM",
		"COMPRESSION", "CONNECTION", "DATA DIRECTORY", "DELAY_KEY_WRITE", "ENCRYPTION", "ENGINE_ATTRIBUTE",
		"INDEX DIRECTORY", "INSERT_METHOD", "KEY_BLOCK_SIZE", "MAX_ROWS", "MIN_ROWS", "NODEGROUP", "PACK_KEYS",
		"PAGE_CHECKSUM", "PASSWORD", "READ ONLY", "ROW_FORMAT", "SECONDARY_ENGINE", "SECONDARY_ENGINE_ATTRIBUTE",
		"SEQUENCE", "STATS_AUTO_RECALC", "STATS_PERSISTENT", "STATS_SAMPLE_PAGES", "STORAGE", "TABLE_CHECKSUM",
		"TABLESPACE", "TRANSACTIONAL", "UNION",
	}
	sequenceFlags = []string{
		"NOMINVALUE", "NO MINVALUE", "NOMAXVALUE", "NO MAXVALUE", "NOCACHE", "CYCLE", "NOCYCLE", "UNSIGNED", "SIGNED",
	}
)

// tableOption parses an option of a table, partition or database.
func (p *parser) tableOption() Option {
	start := p.start()
	p.accept("DEFAULT")
	if p.charsetWords() {
		return p.optionValue(start, "CHARSET")
	}
	if p.words("STORAGE", "ENGINE") { // in a partition
		return p.optionValue(start, "ENGINE")
	}
	o := p.namedOption(tableFlags, tableOptions)
	o.Start = start
	return o
}

// sequenceOption parses an option of a MariaDB sequence, which is also a table.
func (p *parser) sequenceOption() Option {
	start := p.start()
	if flag := p.phrase(sequenceFlags...); flag != "" {
		return Option{Span: p.from(start), Name: flag}
	}
	name := p.phrase("START", "RESTART", "INCREMENT", "MINVALUE", "MAXVALUE", "CACHE", "AS")
	if name == "" {
		return p.tableOption()
	}
	p.phrase("WITH", "BY")
	if name == "RESTART" && (p.atStatementEnd() || p.tok().kind == kindIdent) {
		return Option{Span: p.from(start), Name: name}
	}
	return p.optionValue(start, name)
}
