package diff

// SetPart sets how many rows the next part has.
func (p *Pair) SetPart(n int) { p.size = size{rows: n} }
