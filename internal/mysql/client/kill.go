package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// KillSession kills the statement of server connection id, or the whole connection. For a session
// of another account it calls flavor.KillProcedure, which ignores all but application sessions. A
// connection that has ended is not an error.
func (c *Conn) KillSession(ctx context.Context, id uint64, whole bool) error {
	const noSuchThread, notOwner = 1094, 1095
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return err
	}
	kill := fl.KillQuery
	if whole {
		kill = fl.Kill
	}
	if _, err = c.Exec(ctx, kill(id)); errno(err) == notOwner {
		_, err = c.Exec(ctx, fmt.Sprintf("CALL %s(%d, %t)", flavor.KillProcedure, id, whole))
	}
	if errno(err) == noSuchThread {
		return nil
	}
	return err
}

// IsLoginDenied reports whether err is a server's refusal of an account or its password.
func IsLoginDenied(err error) bool { return flavor.IsLoginDenied(errno(err)) }

func errno(err error) uint16 {
	if e, ok := errors.AsType[*wire.MySQLError](err); ok {
		return e.Errno
	}
	return 0
}
