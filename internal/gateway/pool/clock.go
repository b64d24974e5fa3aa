package pool

import (
	"context"
	"fmt"
	"time"
)

// SetClock fixes NOW() on the connection until ResetClock or Release.
func (c *Conn) SetClock(ctx context.Context, unixMicro int64) error {
	if c.clock == unixMicro {
		return nil
	}
	_, err := c.Exec(ctx, c.MarkClock(unixMicro))
	return err
}

// MarkClock is like SetClock, but returns the statement, which the caller must run.
func (c *Conn) MarkClock(unixMicro int64) string {
	c.clock = unixMicro
	return fmt.Sprintf("SET timestamp = %d.%06d", unixMicro/1e6, unixMicro%1e6)
}

// Clock returns the time set by SetClock, or 0.
func (c *Conn) Clock() int64 { return c.clock }

// ResetClock undoes SetClock. If that fails, it closes the socket, so that the next use fails.
func (c *Conn) ResetClock() {
	if c.clock == 0 || c.Broken() {
		return
	}
	c.clock = 0
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if _, err := c.Exec(ctx, "SET timestamp = DEFAULT"); err != nil {
		c.Dirty = true
		_ = c.Kill() // it may be closed already
	}
}
