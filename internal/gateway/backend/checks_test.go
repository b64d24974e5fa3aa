package backend

import (
	"context"
	"fmt"
	"net"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/keyed"
)

// A transaction whose check is only too slow or too large must still be able to commit.
func TestIsTurnedAway(t *testing.T) {
	for _, c := range []struct {
		cause error
		want  bool
	}{
		{&wire.MySQLError{Errno: errno.OfflineMode}, true},
		{&wire.MySQLError{Errno: errno.AccountLocked}, true},
		{&wire.MySQLError{Errno: errno.ServerShutdown}, true},
		{&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, true},
		{&wire.MySQLError{Errno: errno.QueryTimeout}, false},
		{&wire.MySQLError{Errno: errno.LockWaitTimeout}, false},
		{context.DeadlineExceeded, false},
		{keyed.ErrTooMany, false},
	} {
		if got := isTurnedAway(fmt.Errorf("read the rows: %w", c.cause)); got != c.want {
			t.Errorf("%v: got %v, want %v", c.cause, got, c.want)
		}
	}
}
