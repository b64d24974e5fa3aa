package repl

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// StopEvents calls fence.StopEvents on a new session from db.
func StopEvents(ctx context.Context, db *dba.DB, fl *flavor.Flavor) error {
	return db.Session(ctx, func(c *dba.Conn) error { return fence.StopEvents(ctx, fenceConn{c}, fl) })
}
