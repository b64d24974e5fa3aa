package parse

// alterTable parses the clauses of ALTER TABLE.
func (p *parser) alterTable(d *DDLStmt) {
	p.unreserve(len(p.toks))
	p.lockWait()
	for !p.atStatementEnd() {
		if p.shardBy(d) {
			p.furtherShardBy(d)
			p.clauseSeparator()
			continue
		}
		var clause AlterClause
		known := p.attempt(func() {
			clause = p.alterClause()
			if !p.atClauseEnd() {
				p.fail()
			}
		})
		if !known {
			clause = p.opaqueItem()
		}
		d.Clauses = append(d.Clauses, clause)
		switch clause := clause.(type) {
		case *RenameTableClause:
			d.Tables = append(d.Tables, clause.To)
		case *PartitionClause:
			if clause.Table.Name.Name != "" {
				d.Tables = append(d.Tables, clause.Table)
			}
		}
		p.clauseSeparator()
	}
}

// clauseSeparator consumes the comma after a clause of ALTER TABLE, if there is one.
func (p *parser) clauseSeparator() {
	if p.accept(",") && p.atStatementEnd() {
		p.fail()
	}
}

// atClauseEnd reports whether a clause of ALTER TABLE has ended. No comma precedes a final change
// of the partitioning, and SHARD BY needs none either.
func (p *parser) atClauseEnd() bool {
	atPartitioning := p.atWords("PARTITION", "BY") || p.atWords("REMOVE", "PARTITIONING")
	return p.atItemEnd() || atPartitioning || p.atWords("SHARD", "BY")
}

var (
	alterCommands = []string{
		"FORCE", "ENABLE KEYS", "DISABLE KEYS", "DISCARD TABLESPACE", "IMPORT TABLESPACE", "ADD SYSTEM VERSIONING",
		"DROP SYSTEM VERSIONING", "REMOVE PARTITIONING", "UPGRADE PARTITIONING", "WITH VALIDATION",
		"WITHOUT VALIDATION", "SECONDARY_LOAD", "SECONDARY_UNLOAD",
	}
	partitionVerbs = []string{
		"ADD", "DROP", "TRUNCATE", "REORGANIZE", "COALESCE", "EXCHANGE", "CONVERT", "DISCARD", "IMPORT", "ANALYZE",
		"CHECK", "OPTIMIZE", "REBUILD", "REPAIR",
	}
)

func (p *parser) alterClause() AlterClause {
	start := p.start()
	if name := p.phrase(alterCommands...); name != "" {
		return &CommandClause{Span: p.from(start), Name: name}
	}
	switch {
	case p.is("PARTITION"):
		return p.partitioning()
	case p.oneOf(partitionVerbs...) && p.isAhead(1, "PARTITION"), p.atWords("CONVERT", "TABLE"):
		return p.partitionClause()
	case p.oneOf("ALGORITHM", "LOCK"):
		return p.methodClause()
	case p.accept("ADD"):
		return p.addClause(start)
	case p.accept("DROP"):
		return p.dropClause(start)
	case p.oneOf("CHANGE", "MODIFY"):
		return p.changeClause(start)
	case p.accept("RENAME"):
		return p.renameClause(start)
	case p.accept("ALTER"):
		return p.setClause(start)
	case p.words("ORDER", "BY"):
		// The columns take all remaining commas, so this is always the last such clause.
		for more := true; more; more = p.accept(",") {
			p.columnName()
			p.phrase("ASC", "DESC")
		}
		return &CommandClause{Span: p.from(start), Name: "ORDER BY"}
	}
	converts := p.words("CONVERT", "TO")
	var options Options
	for more := true; more; more = !p.atClauseEnd() {
		options = append(options, p.tableOption())
	}
	if converts {
		return &ConvertClause{Span: p.from(start), Options: options}
	}
	return &OptionsClause{Span: p.from(start), Options: options}
}

func (p *parser) methodClause() *MethodClause {
	start := p.start()
	o := p.optionValue(start, p.expectPhrase("ALGORITHM", "LOCK"))
	return &MethodClause{Span: o.Span, Name: o.Name, Value: upperASCII(o.Value)}
}

func (p *parser) addClause(start int) *AddClause {
	c := &AddClause{}
	isColumn := p.accept("COLUMN")
	_, c.IfNotExists = p.ifExists()
	switch {
	case p.is("("):
		c.Elements = p.tableElements()
	case isColumn || !p.atKey():
		c.Elements = []TableElement{p.columnDef()}
		c.Position = p.position()
	default:
		c.Elements = []TableElement{p.tableElement()}
	}
	c.Span = p.from(start)
	return c
}

func (p *parser) position() Position {
	if p.accept("AFTER") {
		return Position{After: p.identAfterDot()}
	}
	return Position{First: p.accept("FIRST")}
}

// part parses the kind of element that a clause names. Without such a word it is a column.
func (p *parser) part() Part {
	switch word := p.phrase("COLUMN", "INDEX", "KEY", "FOREIGN KEY", "CHECK", "CONSTRAINT"); word {
	case "":
		return PartColumn
	case "KEY":
		return PartIndex
	default:
		return Part(word)
	}
}

func (p *parser) dropClause(start int) *DropClause {
	c := &DropClause{}
	switch nameStart := p.start(); {
	case p.words("PRIMARY", "KEY"):
		c.Part = PartIndex
		c.Name = Ident{Span: p.from(nameStart), Name: "PRIMARY"}
	case p.atWords("PERIOD", "FOR"), p.atWords("PERIOD", "IF"):
		p.next()
		c.Part = PartPeriod
		c.IfExists, _ = p.ifExists()
		p.expect("FOR")
		c.Name = p.identAfterDot()
	default:
		if p.atGlobalIndex() {
			c.Global = p.next().span()
		}
		c.Part = p.part()
		c.IfExists, _ = p.ifExists()
		c.Name = p.columnName()
		p.phrase("RESTRICT", "CASCADE") // accepted and ignored
	}
	c.Span = p.from(start)
	return c
}

func (p *parser) changeClause(start int) *ChangeClause {
	c := &ChangeClause{}
	renames := p.next().word == "CHANGE"
	p.accept("COLUMN")
	c.IfExists, _ = p.ifExists()
	if renames {
		c.Old = p.columnName()
	}
	c.Column = p.columnDef()
	if !renames {
		c.Old = c.Column.Name
	}
	c.Position = p.position()
	c.Span = p.from(start)
	return c
}

func (p *parser) renameClause(start int) AlterClause {
	if !p.oneOf("COLUMN", "INDEX", "KEY") {
		p.phrase("TO", "AS", "=")
		to := p.objectName()
		return &RenameTableClause{Span: p.from(start), To: to}
	}
	c := &RenameClause{Part: p.part()}
	c.IfExists, _ = p.ifExists()
	c.Old = p.columnName()
	p.expect("TO")
	c.New = p.columnName()
	c.Span = p.from(start)
	return c
}

func (p *parser) setClause(start int) *SetClause {
	c := &SetClause{Part: p.part()}
	c.IfExists, _ = p.ifExists()
	c.Name = p.columnName()
	c.Action = p.expectPhrase("SET DEFAULT", "DROP DEFAULT", "SET VISIBLE", "SET INVISIBLE", "VISIBLE", "INVISIBLE",
		"IGNORED", "NOT IGNORED", "ENFORCED", "NOT ENFORCED")
	if c.Action == "SET DEFAULT" {
		c.Default = p.defaultValue()
	}
	c.Span = p.from(start)
	return c
}

func (p *parser) partitionClause() *PartitionClause {
	start := p.start()
	c := &PartitionClause{Verb: p.next().word}
	if p.accept("TABLE") { // CONVERT TABLE t TO PARTITION p VALUES ..
		c.Table = p.objectName()
		p.expect("TO")
		c.Partitions = []PartitionDef{p.partitionDef("PARTITION")}
		c.Span = p.from(start)
		return c
	}
	p.expect("PARTITION")
	c.IfExists, c.IfNotExists = p.ifExists()
	// LOCAL is not reserved, so on its own it is the name of a partition.
	skipsBinlog := p.is("NO_WRITE_TO_BINLOG") || p.is("LOCAL") && !isOneOf(c.Verb, "DROP", "TRUNCATE", "EXCHANGE")
	if skipsBinlog {
		p.next()
	}
	switch {
	case c.Verb == "COALESCE", c.Verb == "ADD" && p.accept("PARTITIONS"):
		c.Count = p.count()
	case c.Verb == "ADD" && p.is("("):
		c.Partitions = p.partitionDefs("PARTITION")
	case p.accept("ALL"), p.atStatementEnd():
	default:
		for more := true; more; more = p.accept(",") {
			c.Names = append(c.Names, p.identAfterDot())
		}
	}
	switch c.Verb {
	case "REORGANIZE":
		if p.accept("INTO") {
			c.Partitions = p.partitionDefs("PARTITION")
		}
	case "EXCHANGE", "CONVERT":
		p.expectPhrase("WITH TABLE", "TO TABLE")
		c.Table = p.objectName()
		p.phrase("WITH VALIDATION", "WITHOUT VALIDATION")
	case "DISCARD", "IMPORT":
		p.expect("TABLESPACE")
	case "CHECK", "REPAIR":
		for p.phrase("QUICK", "FAST", "MEDIUM", "EXTENDED", "CHANGED", "FOR UPGRADE", "USE_FRM") != "" {
		}
	}
	c.Span = p.from(start)
	return c
}

// indexStatement parses CREATE INDEX or DROP INDEX from the name on, as the equivalent clauses of
// ALTER TABLE. The words that describe a new index start at token kindAt.
func (p *parser) indexStatement(d *DDLStmt, kindAt int) {
	p.unreserve(len(p.toks))
	if d.Verb == "DROP" {
		drop := &DropClause{Part: PartIndex, IfExists: d.IfExists, Name: p.identAfterDot()}
		drop.Span = p.from(int(p.toks[kindAt-1].start))
		if kind := &p.toks[kindAt]; kind.word == "GLOBAL" {
			drop.Global = kind.span()
		}
		d.Clauses = append(d.Clauses, drop)
		p.expect("ON")
		d.Tables = []TableName{p.objectName()}
		p.lockWait()
	} else {
		p.i = kindAt
		start := p.start()
		x := &IndexDef{}
		p.indexHead(x)
		p.expect("ON")
		d.Tables = []TableName{p.objectName()}
		known := p.attempt(func() {
			p.keyParts(x)
			p.lockWait()
			p.indexOptions(x)
		})
		if known {
			x.Span = p.from(start)
			d.Clauses = append(d.Clauses, &AddClause{Span: x.Span, Elements: []TableElement{x}})
		}
	}
	for !p.atStatementEnd() {
		var clause AlterClause
		if !p.attempt(func() { clause = p.methodClause() }) {
			clause = p.opaqueItem()
		}
		d.Clauses = append(d.Clauses, clause)
	}
}
