package pool

import "math"

// Scratch returns a second pool to the same server, for the temporary tables of cross-shard
// queries. Such a query holds a scratch connection while it waits for ordinary ones, so a single
// pool could deadlock. The scratch pool never makes a caller wait; callers limit their own number.
// It is reaped, invalidated and closed together with p.
func (p *Pool) Scratch() *Pool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return p
	}
	if p.scratch.Load() == nil {
		cfg := p.cfg
		cfg.Max = math.MaxInt
		p.scratch.Store(New(cfg))
	}
	return p.scratch.Load()
}

// SettingsSQL returns the statement that gives a new connection the settings of c.
func (c *Conn) SettingsSQL() string {
	if c.settings == nil {
		return c.restrict(baseSQL)
	}
	return c.restrict(c.settings.SQL)
}

// maxIdleScratch is the number of idle scratch connections from which Get reconfigures one instead
// of opening another.
const maxIdleScratch = 8

// hasRoom reports whether Get should open a connection. The caller must hold p.mu.
func (p *Pool) hasRoom() bool {
	if p.cfg.Max == math.MaxInt {
		return p.idle < maxIdleScratch
	}
	return p.open < p.cfg.Max
}
