package parse

const (
	// minBulkInsertSize is the statement size at which the parser stops building a tree for every
	// row of an INSERT. The tree needs about twenty times the memory of the text, or 5 MB at this
	// size.
	minBulkInsertSize = 256 << 10
	// minBulkBatchSize is the minimum size of a batch of rows. 128 KiB holds several thousand rows,
	// and larger statements are no faster on the server.
	minBulkBatchSize = 128 << 10
)

// bulkRows skips the rows of a large INSERT ... VALUES and records their batches. The lexer must be
// positioned after VALUES. It advances past the last row only if there are at least two batches and
// all values are plain literals. The tokens of the first row are kept so that the statement still
// parses as an INSERT.
func (p *parser) bulkRows(l *lexer) {
	m, kept := *l, len(p.toks)
	var batches []Span
	start, end := -1, 0
	for first := true; ; first = false {
		from, ok := p.plainRow(&m, first)
		if !ok {
			break
		}
		if start < 0 {
			start = from
		} else if end-start >= minBulkBatchSize {
			batches = append(batches, Span{start, end})
			start = from
		}
		end = m.pos
		after := m
		t, ok := m.next()
		if !ok || m.code {
			break
		}
		if t.word == "," && t.kind == kindPunct {
			continue
		}
		switch t.word {
		case "ORDER", "LIMIT", "UNION", "EXCEPT", "INTERSECT": // the rows are the beginning of a query
			p.toks = p.toks[:kept]
			return
		}
		if len(batches) == 0 {
			break
		}
		*l, p.bulk = after, append(batches, Span{start, end})
		return
	}
	p.toks = p.toks[:kept]
}

// plainRow reads one row and returns its start offset. ok is false unless all its values are plain
// literals.
func (p *parser) plainRow(l *lexer, keep bool) (from int, ok bool) {
	from = -1
	open := len(p.toks)
	next := func() (token, bool) {
		t, ok := l.next()
		if ok && keep {
			p.toks = append(p.toks, t)
		}
		return t, ok
	}
	t, ok := next()
	if !ok || t.kind != kindPunct || t.word != "(" {
		return from, false
	}
	from = int(t.start)
	for {
		if t, ok = next(); !ok {
			return from, false
		}
		switch {
		case t.kind == kindPunct && (t.word == "-" || t.word == "+"):
			t, ok = next()
			isNumber := t.kind == kindInt || t.kind == kindDecimal || t.kind == kindFloat
			if !ok || !isNumber {
				return from, false
			}
		case t.kind == kindIdent && p.src[t.start] == '_': // an introducer such as _binary
			t, ok = next()
			isString := t.kind == kindString || t.kind == kindHex || t.kind == kindBit
			if !ok || !isString {
				return from, false
			}
		case !plainValue(&t):
			return from, false
		}
		if t, ok = next(); !ok || t.kind != kindPunct {
			return from, false
		}
		switch t.word {
		case ",":
		case ")":
			if keep {
				p.toks[open].aux = int32(len(p.toks) - 1)
			}
			return from, true
		default:
			return from, false
		}
	}
}

// plainValue reports whether t is a context-independent value.
func plainValue(t *token) bool {
	switch t.kind {
	case kindString, kindInt, kindDecimal, kindFloat, kindHex, kindBit:
		return true
	case kindIdent:
		return isOneOf(t.word, "NULL", "DEFAULT", "TRUE", "FALSE")
	}
	return false
}

// Rows parses one batch from InsertStmt.Bulk. The spans in the result are offsets into src.
func Rows(src []byte, batch Span, mode Mode) ([]Row, error) {
	p := &parser{src: src[:batch.End], mode: mode}
	if !p.tokenize(batch.Start) {
		return nil, p.err
	}
	rows := p.rows()
	if !p.atEnd() {
		p.fail()
	}
	if p.err != nil {
		return nil, p.err
	}
	return rows, nil
}

// rows parses (..), (..).
func (p *parser) rows() []Row {
	var list []Row
	for {
		start := p.start()
		p.accept("ROW")
		r := p.row()
		r.Start = start
		list = append(list, r)
		if !p.accept(",") {
			return list
		}
	}
}
