package parse

// definer parses DEFINER = account.
func (p *parser) definer() *Definer {
	start := p.start()
	p.expectWords("DEFINER", "=")
	d := &Definer{}
	accountStart := p.start()
	switch t := p.tok(); {
	case t.word == "CURRENT_USER", p.spells(t, "CURRENT_ROLE"):
		// A role is not the session's own account, so it counts as a name.
		d.CurrentUser = t.word == "CURRENT_USER"
		d.User = p.upper(p.next())
		p.accept2("(", ")")
	case t.kind == kindString:
		d.User = p.value(p.next())
	default:
		d.User = p.identAfterDot().Name
	}
	if p.tok().kind == kindUserVar { // the lexer reads @host as a variable
		d.Host = userVar(p.text(p.next()))
	}
	if p.err != nil {
		return nil
	}
	d.Account = p.from(accountStart)
	d.Span = p.from(start)
	return d
}

// view parses CREATE VIEW or ALTER VIEW after the name. options are those before the word VIEW.
func (p *parser) view(d *DDLStmt, options Options) {
	s := &StoredDef{Options: options}
	d.Stored = s
	if p.is("(") {
		s.Columns = p.nameList()
	}
	p.expect("AS")
	start := p.start()
	d.Query = p.query()
	s.Body = p.from(start)
	start = p.start()
	if p.accept("WITH") {
		scope := p.phrase("CASCADED", "LOCAL")
		p.expectWords("CHECK", "OPTION")
		s.Options = append(s.Options, Option{Span: p.from(start), Name: "CHECK OPTION", Value: scope})
	}
}

// storedCode parses CREATE or ALTER of a trigger, routine or event after the name.
func (p *parser) storedCode(d *DDLStmt) {
	s := &StoredDef{}
	known := p.attempt(func() {
		switch d.Object {
		case "TRIGGER":
			p.triggerHeader(d, s)
		case "EVENT":
			p.eventHeader(s)
		default:
			p.routineHeader(d, s)
		}
	})
	if !known {
		s = &StoredDef{}
	}
	d.Stored = s
	if d.Object == "TRIGGER" && len(d.Tables) == 0 {
		// Privileges and routing depend on the table, so the statement is of no use without it.
		p.skipUntil("ON")
		p.expect("ON")
		d.Tables = []TableName{p.objectName()}
	}
	if p.atStatementEnd() {
		return
	}
	start := p.start()
	p.skipBody()
	s.Body = p.from(start)
	if !known {
		p.markOpaque(start)
	}
}

// skipBody skips to the end of the text, stopping before a trailing semicolon.
func (p *parser) skipBody() {
	if p.err != nil {
		return
	}
	p.i = len(p.toks) - 1
	if p.i > 0 && p.toks[p.i-1].word == ";" {
		p.i--
	}
}

func (p *parser) triggerHeader(d *DDLStmt, s *StoredDef) {
	s.Timing = p.expectPhrase("BEFORE", "AFTER")
	for more := true; more; more = p.accept("OR") {
		s.Events = append(s.Events, p.expectPhrase("INSERT", "UPDATE", "DELETE"))
		if p.accept("OF") { // MariaDB 11.8 can limit an UPDATE trigger to some columns
			p.skipUntil("OR", "ON")
		}
	}
	p.expect("ON")
	table := p.objectName()
	p.expectWords("FOR", "EACH", "ROW")
	// Neither word is reserved, so it can also be the label of the body.
	if p.oneOf("FOLLOWS", "PRECEDES") && !p.isAhead(1, ":") {
		start := p.start()
		s.Order = p.optionValue(start, p.next().word).Span
	}
	if p.err == nil {
		d.Tables = []TableName{table}
	}
}

var (
	routineFlags = []string{
		"DETERMINISTIC", "NOT DETERMINISTIC", "CONTAINS SQL", "NO SQL", "READS SQL DATA", "MODIFIES SQL DATA",
	}
	routineOptions = []string{"COMMENT", "LANGUAGE", "SQL SECURITY", "USING", "SONAME"}
)

func (p *parser) routineHeader(d *DDLStmt, s *StoredDef) {
	if d.Verb == "CREATE" && p.accept("(") {
		for more := !p.is(")"); more; more = p.accept(",") {
			s.Params = append(s.Params, p.routineParam())
		}
		p.expect(")")
	}
	if p.words("RETURNS") {
		start := p.start()
		s.Returns = &ColumnDef{}
		p.dataType(s.Returns)
		for !p.isAhead(1, ":") && p.stringAttribute(s.Returns) {
		}
		s.Returns.Span = p.from(start)
	}
	// The body starts at the first word that is not a characteristic. A label may be spelled like
	// one.
	for !p.isAhead(1, ":") {
		start := p.start()
		if flag := p.phrase(routineFlags...); flag != "" {
			s.Options = append(s.Options, Option{Span: p.from(start), Name: flag})
		} else if name := p.phrase(routineOptions...); name != "" {
			s.Options = append(s.Options, p.optionValue(start, name))
		} else {
			return
		}
	}
}

func (p *parser) routineParam() RoutineParam {
	param := RoutineParam{Mode: "IN", Def: &ColumnDef{}}
	if mode := p.phrase("IN", "OUT", "INOUT"); mode != "" {
		param.Mode = mode
	}
	start := p.start()
	c := param.Def
	c.Name = p.identAfterDot()
	// MariaDB also has ROW (..), TYPE OF t.c and default values. The parameter then keeps its name.
	typed := *c
	if p.attempt(func() { p.dataType(&typed) }) {
		*c = typed
	}
	for p.stringAttribute(c) {
	}
	if !p.atItemEnd() {
		c.Options = append(c.Options, Option{Span: p.opaqueItem().Span})
	}
	c.Span = p.from(start)
	return param
}

func (p *parser) eventHeader(s *StoredDef) {
	start := p.start()
	if p.words("ON", "SCHEDULE") {
		s.Schedule = p.schedule(start)
	}
	start = p.start()
	if p.words("ON", "COMPLETION") {
		value := p.expectPhrase("PRESERVE", "NOT PRESERVE")
		s.Options = append(s.Options, Option{Span: p.from(start), Name: "ON COMPLETION", Value: value})
	}
	if p.words("RENAME", "TO") {
		s.RenameTo = p.objectName()
	}
	start = p.start()
	switch status := p.phrase("ENABLE", "DISABLE ON REPLICA", "DISABLE ON SLAVE", "DISABLE"); status {
	case "":
		start = p.end()
	case "DISABLE ON SLAVE":
		s.Status = "DISABLE ON REPLICA"
	default:
		s.Status = status
	}
	s.StatusSpan = p.from(start)
	start = p.start()
	// The comment may be the first text that ParseHeader cannot read.
	if p.accept("COMMENT") && !(p.headerOnly && p.atEnd()) {
		s.Options = append(s.Options, p.optionValue(start, "COMMENT"))
	}
	if !p.atStatementEnd() && !p.headerOnly {
		p.expect("DO")
	} else {
		p.accept("DO")
	}
}

// schedule parses the times of an event, for a clause that started at start.
func (p *parser) schedule(start int) *Schedule {
	s := &Schedule{}
	if p.accept("AT") {
		s.At = p.expr(0)
	} else {
		everyStart := p.start()
		p.expect("EVERY")
		s.Every = &Interval{Expr: p.expr(0)}
		s.Every.Unit = p.tok().word
		if !isUnit(s.Every.Unit) {
			p.fail()
		}
		p.next()
		s.Every.Span = p.from(everyStart)
		if p.words("STARTS") {
			s.Starts = p.expr(0)
		}
		if p.words("ENDS") {
			s.Ends = p.expr(0)
		}
	}
	s.Span = p.from(start)
	return s
}
