package parse

// createTable parses CREATE TABLE after the name.
func (p *parser) createTable(d *DDLStmt) {
	t := &TableDef{}
	d.Table = t
	switch {
	case p.accept("LIKE"):
		d.Like = p.objectName()
		p.shardBy(d)
		return
	case p.accept2("(", "LIKE"):
		d.Like = p.objectName()
		p.expect(")")
		p.shardBy(d)
		return
	case p.is("(") && !p.queryAt(p.i):
		start := p.start()
		t.Elements = p.tableElements()
		t.ElementsSpan = p.from(start)
	}
	for !p.atStatementEnd() {
		start := p.start()
		var duplicates string
		var partitioning *Partitioning
		switch {
		case p.accept(","), p.shardBy(d), p.err != nil:
		case p.attempt(func() { duplicates = p.queryIntro() }):
			t.Duplicates = duplicates
			t.QueryIntro = p.from(start)
			d.Query = p.query()
			return
		case p.attempt(func() { partitioning = p.partitioning() }):
			t.Partitioning = partitioning
		default:
			t.Options = append(t.Options, p.optionOrOpaque(p.tableOption))
		}
	}
}

// queryIntro parses [IGNORE | REPLACE] [AS] and fails unless a query follows.
func (p *parser) queryIntro() (duplicates string) {
	duplicates = p.phrase("IGNORE", "REPLACE")
	p.accept("AS")
	switch {
	case p.is("SELECT"), p.is("VALUES"):
	case p.is("WITH") && !p.atWords("WITH", "SYSTEM", "VERSIONING"):
	case p.is("TABLE") && nameAt(p.ahead(1)):
	case p.is("(") && p.queryAt(p.i):
	default:
		p.fail()
	}
	return duplicates
}

// tableElements parses columns, keys and constraints in parentheses.
func (p *parser) tableElements() (list []TableElement) {
	p.unreserve(int(p.tok().aux))
	p.expect("(")
	for more := true; more; more = p.accept(",") {
		var e TableElement
		known := p.attempt(func() {
			e = p.tableElement()
			if !p.atItemEnd() {
				p.fail()
			}
		})
		if !known {
			e = p.opaqueItem()
		}
		list = append(list, e)
	}
	p.expect(")")
	return list
}

// atKey reports whether the next table element is something other than a column.
func (p *parser) atKey() bool {
	if p.oneOf("CONSTRAINT", "PRIMARY", "UNIQUE", "FOREIGN", "CHECK", "KEY", "INDEX", "FULLTEXT", "SPATIAL") {
		return true
	}
	if p.atGlobalIndex() {
		return true
	}
	// PERIOD and VECTOR can also name a column, whose type cannot be one of the words that follow.
	next := p.ahead(1).word
	isPeriod := p.is("PERIOD") && isOneOf(next, "FOR", "IF")
	return isPeriod || p.is("VECTOR") && isOneOf(next, "KEY", "INDEX", "(")
}

// atGlobalIndex reports whether GLOBAL INDEX or GLOBAL KEY comes next. Before any other word,
// GLOBAL names a column, or an index as in UNIQUE global (a).
func (p *parser) atGlobalIndex() bool {
	return p.atWords("GLOBAL", "INDEX") || p.atWords("GLOBAL", "KEY")
}

func (p *parser) tableElement() TableElement {
	if !p.atKey() {
		return p.columnDef()
	}
	start := p.start()
	if p.accept("PERIOD") {
		p.ifExists()
		p.expect("FOR")
		period := &PeriodDef{Name: p.identAfterDot()}
		period.Columns = p.nameList()
		period.Span = p.from(start)
		return period
	}
	name := p.constraintName()
	switch {
	case p.is("CHECK"):
		return p.check(start, name)
	case p.is("FOREIGN"):
		key := &ForeignKeyDef{Name: name}
		definition := p.start()
		p.expectWords("FOREIGN", "KEY")
		_, key.IfNotExists = p.ifExists()
		if !p.is("(") {
			key.Index = p.columnName()
		}
		key.Columns = p.nameList()
		p.references(key)
		key.Definition = p.from(definition)
		key.Span = p.from(start)
		return key
	}
	x := &IndexDef{Name: name}
	p.indexHead(x)
	p.keyParts(x)
	p.indexOptions(x)
	x.Span = p.from(start)
	return x
}

// constraintName parses [CONSTRAINT [name]].
func (p *parser) constraintName() Ident {
	if !p.accept("CONSTRAINT") {
		return Ident{}
	}
	p.ifExists()
	if p.oneOf("PRIMARY", "UNIQUE", "FOREIGN", "CHECK", "REFERENCES") {
		return Ident{}
	}
	return p.identAfterDot()
}

// check parses CHECK (expr) [[NOT] ENFORCED] for a constraint that started at start.
func (p *parser) check(start int, name Ident) *CheckDef {
	definition := p.start()
	p.expect("CHECK")
	c := &CheckDef{Name: name, Expr: p.parenExpr()}
	c.NotEnforced = p.phrase("ENFORCED", "NOT ENFORCED") == "NOT ENFORCED"
	c.Definition = p.from(definition)
	c.Span = p.from(start)
	return c
}

// parenExpr parses (expr).
func (p *parser) parenExpr() Expr {
	if !p.is("(") {
		p.fail()
	}
	return p.prefix()
}

// references parses a foreign key from REFERENCES on.
func (p *parser) references(key *ForeignKeyDef) {
	p.expect("REFERENCES")
	key.Parent = p.objectName()
	if p.is("(") {
		key.ParentColumns = p.nameList()
	}
	p.phrase("MATCH FULL", "MATCH PARTIAL", "MATCH SIMPLE")
	action := func() string { return p.expectPhrase("RESTRICT", "NO ACTION", "CASCADE", "SET NULL", "SET DEFAULT") }
	for {
		switch {
		case p.words("ON", "DELETE"):
			key.OnDelete = action()
		case p.words("ON", "UPDATE"):
			key.OnUpdate = action()
		default:
			return
		}
	}
}

// indexHead parses an index up to its key parts, or up to ON in CREATE INDEX.
func (p *parser) indexHead(x *IndexDef) {
	x.Kind = p.phrase("PRIMARY", "UNIQUE", "FULLTEXT", "SPATIAL", "VECTOR")
	if (x.Kind == "" || x.Kind == "UNIQUE") && p.atGlobalIndex() {
		x.Global = p.next().span()
	}
	if p.phrase("KEY", "INDEX") == "" && x.Kind == "" {
		p.fail()
	}
	_, x.IfNotExists = p.ifExists()
	if !p.oneOf("(", "USING", "ON") {
		x.Name = p.identAfterDot()
	}
	if p.oneOf("USING", "TYPE") {
		x.Options = append(x.Options, p.indexOption())
	}
}

func (p *parser) keyParts(x *IndexDef) {
	start := p.start()
	p.expect("(")
	for more := true; more; more = p.accept(",") {
		var part KeyPart
		partStart := p.start()
		if p.is("(") {
			part.Expr = p.parenExpr()
		} else {
			part.Column = p.identAfterDot()
		}
		if p.accept("(") {
			part.Prefix = p.count()
			p.expect(")")
		}
		part.Desc = p.phrase("ASC", "DESC") == "DESC"
		part.WithoutOverlaps = p.words("WITHOUT", "OVERLAPS")
		part.Span = p.from(partStart)
		x.Parts = append(x.Parts, part)
	}
	p.expect(")")
	x.PartsSpan = p.from(start)
}

// indexOptions parses the options after the key parts.
func (p *parser) indexOptions(x *IndexDef) {
	for !p.atClauseEnd() && !p.oneOf("ALGORITHM", "LOCK") {
		x.Options = append(x.Options, p.optionOrOpaque(p.indexOption))
	}
}

var (
	indexFlags   = []string{"VISIBLE", "INVISIBLE", "IGNORED", "NOT IGNORED"}
	indexOptions = []string{
		"COMMENT", "KEY_BLOCK_SIZE", "WITH PARSER", "ENGINE_ATTRIBUTE", "SECONDARY_ENGINE_ATTRIBUTE",
	}
)

func (p *parser) indexOption() Option {
	start := p.start()
	if p.phrase("USING", "TYPE") != "" {
		return p.optionValue(start, "USING")
	}
	return p.namedOption(indexFlags, indexOptions)
}

// columnName parses the name of a column. MariaDB lets it be qualified, as in MODIFY t.a.
func (p *parser) columnName() Ident {
	p.accept(".")
	name := p.identAfterDot()
	for p.accept(".") {
		name = p.identAfterDot()
	}
	return name
}

// columnDef parses the name, type and attributes of a column.
func (p *parser) columnDef() *ColumnDef {
	start := p.start()
	c := &ColumnDef{Name: p.columnName()}
	if !p.atItemEnd() { // the server reports a missing type
		p.dataType(c)
	}
	for !p.atClauseEnd() && !p.oneOf("FIRST", "AFTER") {
		// A failed attempt must not leave half an attribute behind.
		next := *c
		if p.attempt(func() { p.columnAttribute(&next) }) {
			*c = next
		} else {
			c.Options = append(c.Options, p.opaqueOption())
		}
	}
	c.Span = p.from(start)
	return c
}

// typeSynonyms maps the spellings of types to the names that a server reports. A longer spelling
// precedes those that it starts with.
var typeSynonyms = [][2]string{
	{"INTEGER", "INT"}, {"INT1", "TINYINT"}, {"INT2", "SMALLINT"}, {"INT3", "MEDIUMINT"}, {"MIDDLEINT", "MEDIUMINT"},
	{"INT4", "INT"}, {"INT8", "BIGINT"}, {"BOOL", "TINYINT"}, {"BOOLEAN", "TINYINT"}, {"SERIAL", "BIGINT"},
	{"NUMERIC", "DECIMAL"}, {"DEC", "DECIMAL"}, {"FIXED", "DECIMAL"},
	{"DOUBLE PRECISION", "DOUBLE"}, {"REAL", "DOUBLE"}, {"FLOAT4", "FLOAT"}, {"FLOAT8 PRECISION", "DOUBLE"},
	{"FLOAT8", "DOUBLE"},
	{"CHARACTER VARYING", "VARCHAR"}, {"CHAR VARYING", "VARCHAR"}, {"VARCHARACTER", "VARCHAR"}, {"CHARACTER", "CHAR"},
	{"NCHAR VARYING", "VARCHAR"}, {"NCHAR VARCHAR", "VARCHAR"}, {"NCHAR VARCHARACTER", "VARCHAR"},
	{"NVARCHAR", "VARCHAR"}, {"NCHAR", "CHAR"},
	{"LONG VARBINARY", "MEDIUMBLOB"}, {"LONG VARCHAR", "MEDIUMTEXT"}, {"LONG VARCHARACTER", "MEDIUMTEXT"},
	{"LONG CHAR VARYING", "MEDIUMTEXT"}, {"LONG CHARACTER VARYING", "MEDIUMTEXT"}, {"LONG", "MEDIUMTEXT"},
	{"SQL_TSI_YEAR", "YEAR"},
}

// dataType parses a type into c, together with the attributes that SERIAL implies.
func (p *parser) dataType(c *ColumnDef) {
	start := p.start()
	t := &c.Type
	if p.isAhead(1, ".") { // mariadb_schema.date
		p.i += 2
	}
	t.National = p.accept("NATIONAL") || p.oneOf("NCHAR", "NVARCHAR")
	if p.is("SERIAL") {
		t.Unsigned = true
		c.setSerial()
	}
	for _, synonym := range typeSynonyms {
		if p.phrase(synonym[0]) != "" {
			t.Name = synonym[1]
			break
		}
	}
	if t.Name == "" {
		t.Name = upperASCII(p.identAfterDot().Name)
	}
	if p.accept("(") {
		for more := true; more; more = p.accept(",") {
			arg, isLiteral := p.prefix().(*Literal)
			if !isLiteral {
				p.fail()
				return
			}
			t.Args = append(t.Args, arg)
		}
		p.expect(")")
	}
	for p.oneOf("SIGNED", "UNSIGNED", "ZEROFILL") {
		t.Zerofill = t.Zerofill || p.is("ZEROFILL")
		t.Unsigned = t.Unsigned || !p.is("SIGNED")
		p.next()
	}
	t.Span = p.from(start)
}

func (c *ColumnDef) setSerial() {
	c.NotNull = true
	c.AutoIncrement = true
	c.Unique = true
}

// stringAttribute parses an attribute that belongs to a string type. It returns false if none comes
// next.
func (p *parser) stringAttribute(c *ColumnDef) bool {
	start := p.start()
	shorthand := func(charset string) Option { return Option{Span: p.from(start), Name: "CHARSET", Value: charset} }
	var o Option
	switch {
	case p.charsetWords():
		o = p.optionValue(start, "CHARSET")
	case p.words("COLLATE"):
		o = p.optionValue(start, "COLLATE")
	case p.words("ASCII"):
		o = shorthand("latin1")
	case p.words("UNICODE"):
		o = shorthand("ucs2")
	case p.words("BYTE"):
		o = shorthand("binary")
	case p.words("BINARY"):
		o = Option{Span: p.from(start), Name: "BINARY"}
	case p.is("COMPRESSED"): // MariaDB also allows it for parameters
		o = p.namedOption([]string{"COMPRESSED"}, nil)
	default:
		return false
	}
	c.Options = append(c.Options, o)
	return true
}

var (
	columnFlags = []string{
		"NOT SECONDARY", "WITH SYSTEM VERSIONING", "WITHOUT SYSTEM VERSIONING", "ENFORCED", "NOT ENFORCED",
	}
	columnOptions = []string{
		"COMMENT", "COLUMN_FORMAT", "STORAGE", "SRID", "ENGINE_ATTRIBUTE", "SECONDARY_ENGINE_ATTRIBUTE",
	}
)

func (p *parser) columnAttribute(c *ColumnDef) {
	start := p.start()
	switch {
	case p.stringAttribute(c):
	case p.words("NOT", "NULL"):
		c.NotNull = true
		p.accept("ENABLE") // MariaDB accepts Oracle's spelling
	case p.words("NULL"):
		c.NotNull = false
	case p.words("DEFAULT"):
		c.Default = p.defaultValue()
	case p.words("ON", "UPDATE"):
		c.OnUpdate = p.prefix()
	case p.words("AUTO_INCREMENT"):
		c.AutoIncrement = true
		c.NotNull = true // a later NULL overrides it
	case p.words("SERIAL", "DEFAULT", "VALUE"):
		c.setSerial()
	case p.phrase("UNIQUE KEY", "UNIQUE") != "":
		c.Unique = true
	case p.phrase("PRIMARY KEY", "KEY") != "":
		c.Primary = true
	case p.oneOf("VISIBLE", "INVISIBLE"):
		c.Invisible = p.next().word == "INVISIBLE"
	case p.phrase("GENERATED ALWAYS AS", "AS") != "":
		if p.accept("ROW") {
			c.Options = append(c.Options, p.optionValue(start, "AS ROW"))
			return
		}
		c.Generated = p.parenExpr()
		storage := p.phrase("VIRTUAL", "STORED", "PERSISTENT")
		c.Stored = storage != "" && storage != "VIRTUAL"
	case p.oneOf("CONSTRAINT", "CHECK", "REFERENCES"):
		name := p.constraintName()
		if p.is("CHECK") {
			c.Checks = append(c.Checks, p.check(start, name))
			return
		}
		// Columns stays empty, because the span of the column's name lies outside that of the key.
		definition := p.start()
		key := &ForeignKeyDef{Name: name}
		p.references(key)
		key.Definition = p.from(definition)
		key.Span = p.from(start)
		c.References = key
	default:
		c.Options = append(c.Options, p.namedOption(columnFlags, columnOptions))
	}
}

// defaultValue parses the operand after DEFAULT. It takes no operators, because in DEFAULT 'a'
// COLLATE x and DEFAULT 1 NOT NULL the next word starts another attribute.
func (p *parser) defaultValue() Expr {
	if !p.oneOf("-", "+") {
		return p.prefix()
	}
	start := p.start()
	signed := &Unary{Op: p.next().word}
	signed.Expr = p.prefix()
	signed.Span = p.from(start)
	return signed
}

// partitioning parses a PARTITION BY clause.
func (p *parser) partitioning() *Partitioning {
	start := p.start()
	p.expectWords("PARTITION", "BY")
	x := &Partitioning{By: p.partitionMethod("PARTITIONS")}
	if p.words("SUBPARTITION", "BY") {
		x.SubBy = new(p.partitionMethod("SUBPARTITIONS"))
	}
	x.MethodsSpan = p.from(start)
	if p.is("(") && !p.queryAt(p.i) {
		x.Partitions = p.partitionDefs("PARTITION")
	}
	x.Span = p.from(start)
	return x
}

// partitionMethod parses a method and the number of partitions, which countWord introduces.
func (p *parser) partitionMethod(countWord string) (m PartitionMethod) {
	m.Linear = p.accept("LINEAR")
	m.Kind = p.expectPhrase("RANGE", "LIST", "HASH", "KEY", "SYSTEM_TIME")
	if m.Kind == "SYSTEM_TIME" {
		if p.is("INTERVAL") {
			m.Exprs = append(m.Exprs, p.prefix())
		}
		if p.phrase("STARTS", "LIMIT") != "" {
			m.Exprs = append(m.Exprs, p.expr(0))
		}
		p.words("AUTO")
	} else {
		if p.accept("ALGORITHM") {
			p.optionValue(p.start(), "")
		}
		p.phrase("COLUMNS", "FIELDS")
		p.unreserve(int(p.tok().aux))
		p.expect("(")
		if !p.is(")") { // KEY () means the primary key
			m.Exprs = p.exprs()
		}
		p.expect(")")
	}
	if p.words(countWord) {
		m.Count = p.count()
	}
	return m
}

// partitionDefs parses a list in parentheses. word is PARTITION or SUBPARTITION.
func (p *parser) partitionDefs(word string) (list []PartitionDef) {
	p.expect("(")
	for more := true; more; more = p.accept(",") {
		list = append(list, p.partitionDef(word))
	}
	p.expect(")")
	return list
}

func (p *parser) partitionDef(word string) (def PartitionDef) {
	start := p.start()
	p.words(word)                           // optional in MariaDB 10.7 and later
	if t := p.tok(); t.kind == kindString { // allowed for a subpartition
		def.Name = Ident{Span: t.span(), Name: p.value(p.next())}
	} else {
		def.Name = p.identAfterDot()
	}
	valuesStart := p.start()
	switch p.phrase("VALUES LESS THAN", "VALUES IN", "DEFAULT", "HISTORY", "CURRENT") {
	case "VALUES LESS THAN":
		def.Values = []Expr{p.prefix()} // MAXVALUE becomes a ColumnRef
	case "VALUES IN":
		p.expect("(")
		def.Values = p.exprs()
		p.expect(")")
		_, def.Default = def.Values[0].(*Default)
	case "DEFAULT":
		def.Default = true
	}
	if p.start() > valuesStart {
		def.ValuesSpan = p.from(valuesStart)
	}
	for !p.atItemEnd() && !p.is("(") {
		def.Options = append(def.Options, p.optionOrOpaque(p.tableOption))
	}
	if word == "PARTITION" && p.is("(") {
		def.Subpartitions = p.partitionDefs("SUBPARTITION")
	}
	def.Span = p.from(start)
	return def
}
