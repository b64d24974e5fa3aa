package client

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// DialReserved is like Dial for a caller that may use a server's last connections. Gateways leave
// those free, but their logins occupy some for a moment before they see that. DialReserved
// therefore repeats a login that gets "too many connections", for about half a second. It then
// returns that error, also if ctx ends, because it shows that the server is working.
func DialReserved(ctx context.Context, cfg Config) (*Conn, error) {
	const attempts = 7
	backoff := retry.Backoff{Min: 10 * time.Millisecond, Max: 200 * time.Millisecond}
	var full error
	for attempt := 1; ; attempt++ {
		c, err := Dial(ctx, cfg)
		switch {
		case errno.Is(err, errno.TooManyConnections):
			full = err
		case err != nil && full != nil && ctx.Err() != nil:
			return nil, full
		default:
			return c, err
		}
		if attempt == attempts || retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return nil, full
		}
	}
}
