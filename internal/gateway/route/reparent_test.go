package route

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Only a close by the server proves that no response is still in flight.
func TestClosedByServer(t *testing.T) {
	for _, c := range []struct {
		err  error
		want bool
	}{
		{io.EOF, true},
		{syscall.EPIPE, true},
		{syscall.ECONNRESET, true},
		{&wire.MySQLError{Errno: 1927}, true}, // MariaDB: the connection was killed
		{&wire.MySQLError{Errno: 1062}, false},
		{syscall.ETIMEDOUT, false},
		{context.Canceled, false},
		{errors.New("use of closed network connection"), false},
	} {
		if got := closedByServer(fmt.Errorf("read answer: %w", c.err)); got != c.want {
			t.Errorf("%v: %v, want %v", c.err, got, c.want)
		}
	}
}
