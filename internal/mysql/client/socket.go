package client

import (
	"context"
	"net"
)

// dialSocket connects through cfg.Socket if it is set and leads to the same server as cfg.Addr.
// Otherwise it returns nil. Errors are discarded because the caller falls back to cfg.Addr, which
// also fails if the server is down.
func dialSocket(ctx context.Context, cfg Config) *Conn {
	if cfg.Socket == "" || cfg.TLS != nil {
		return nil
	}
	_, port, err := net.SplitHostPort(cfg.Addr)
	if err != nil {
		return nil
	}
	var d net.Dialer
	nc, err := d.DialContext(ctx, "unix", cfg.Socket)
	if err != nil {
		return nil
	}
	c, err := NewConn(ctx, nc, cfg)
	if err != nil {
		return nil
	}
	// In another container the same path may belong to a different server. The port identifies the
	// server on this host.
	if ok, err := c.listensOn(ctx, port); err != nil || !ok {
		_ = c.Close()
		return nil
	}
	return c
}

func (c *Conn) listensOn(ctx context.Context, port string) (bool, error) {
	rows, err := c.Query(ctx, "SELECT @@port")
	if err != nil {
		return false, err
	}
	defer rows.Close()
	same := rows.Next() && string(rows.Values()[0]) == port
	for rows.Next() { // drain the result to free the connection
		same = false
	}
	return same, rows.Err()
}
