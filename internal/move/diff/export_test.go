package diff

// SetChunkRows sets the size of the next chunk.
func (p *Pair) SetChunkRows(n int) { p.sizer = chunkSizer{rows: n} }
