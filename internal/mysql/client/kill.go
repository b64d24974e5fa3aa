package client

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// KillSession kills the statement of server connection id, or the whole connection. For a session
// of another account it calls flavor.KillProcedure, which ignores all but application sessions. A
// connection that has ended is not an error.
func (c *Conn) KillSession(ctx context.Context, id uint64, whole bool) error {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return err
	}
	kill := fl.KillQuery
	if whole {
		kill = fl.Kill
	}
	if _, err = c.Exec(ctx, kill(id)); errno.Is(err, errno.KillDenied) {
		_, err = c.Exec(ctx, fmt.Sprintf("CALL %s(%d, %t)", flavor.KillProcedure, id, whole))
	}
	if errno.Is(err, errno.NoSuchThread) {
		return nil
	}
	return err
}
