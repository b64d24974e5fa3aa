package parse

import "strconv"

func (p *parser) batch() Statement {
	start := p.start()
	p.next()
	b := &BatchStmt{}
	if p.accept("ON") {
		b.On = p.ident()
		for p.accept(".") {
			b.On = p.identAfterDot()
		}
	}
	if p.accept("LIMIT") {
		n, err := strconv.ParseUint(string(p.text(p.tok())), 10, 31)
		if err != nil || n == 0 {
			p.failWith("the size of a batch must be a positive integer")
			return b
		}
		p.next()
		b.Limit = n
	}
	if p.wordIs(p.tok(), "DRY") && p.wordIs(p.ahead(1), "RUN") {
		p.next()
		p.next()
		b.DryRun = true
	}
	b.Stmt = p.statement()
	b.Span = p.from(start)
	return b
}
