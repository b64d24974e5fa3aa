package parse

// bytesPerToken is the memory that one token needs until its statement is planned: 48 bytes for the
// token, and the rest for the tree and the plan. An IN list of 1.4 million tokens was measured at
// 480 MiB.
const bytesPerToken = 350

// EstimateMemory returns an upper estimate of the bytes needed to parse and plan a statement,
// excluding copies of its text. It scans the statement once and allocates very little.
func EstimateMemory(src []byte, mode Mode) int {
	if len(src) > maxSource {
		return 0 // Parse refuses it
	}
	p := &parser{src: src, mode: mode, mayBulk: len(src) >= minBulkInsertSize}
	l := lexer{src: src, mode: mode}
	for n, depth := 1, 0; ; n++ {
		t, ok := l.next()
		if !ok || t.kind == kindEOF {
			return n * bytesPerToken
		}
		switch {
		case t.kind == kindPunct && t.word == "(":
			depth++
		case t.kind == kindPunct && t.word == ")":
			depth--
		}
		p.toks = append(p.toks[:min(len(p.toks), 1)], t) // rowsFollow checks for the first token
		if p.mayBulk && depth == 0 && p.rowsFollow(&t) {
			p.mayBulk = false
			p.bulkRows(&l)
		}
	}
}
