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
	c.clock = unixMicro
	_, err := c.Exec(ctx, fmt.Sprintf("SET timestamp = %d.%06d", unixMicro/1e6, unixMicro%1e6))
	return err
}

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
