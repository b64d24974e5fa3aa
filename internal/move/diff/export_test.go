package diff

// SetChunkRows sets the size of the next chunk.
func (p *Pair) SetChunkRows(n int) {
	if p.sizer == nil {
		p.sizer = newSizer()
	}
	p.sizer.SetRows(n)
}
