package agent

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const evictInterval, evictTimeout = time.Second, 10 * time.Second

// evictLoop ends the server sessions of removed hosts until ctx is done. The rotation that follows
// a removal only refuses new logins.
func (a *Agent) evictLoop(ctx context.Context) {
	// An address stays here until one pass has succeeded after it has left the list. Only that
	// pass is sure to follow the host's last login.
	var pending []string
	for retry.Tick(ctx, evictInterval) == nil {
		listed := a.node.Evicted()
		pending = slices.Compact(slices.Sorted(slices.Values(slices.Concat(pending, listed))))
		if len(pending) > 0 && a.evict(ctx, pending) == nil { // the status shows a failing server
			pending = listed
		}
	}
}

func (a *Agent) evict(ctx context.Context, addresses []string) error {
	ctx, cancel := context.WithTimeout(ctx, evictTimeout)
	defer cancel()
	// HOST is ADDRESS:PORT, without brackets around an IPv6 address.
	pattern := "^(" + strings.ReplaceAll(strings.Join(addresses, "|"), ".", "[.]") + "):[0-9]+$"
	sessions, err := a.db.Query(ctx,
		"SELECT ID, HOST FROM information_schema.PROCESSLIST WHERE HOST REGEXP "+value.String(pattern))
	if err != nil {
		return err
	}
	for i := range sessions.Rows {
		id, err := strconv.ParseUint(sessions.Text(i, 0), 10, 64)
		if err == nil {
			err = a.db.Exec(ctx, a.srv.Binary().Flavor.Kill(id))
		}
		if err != nil && !errno.Is(err, errno.NoSuchThread) {
			return err
		}
		a.log.Info("ended a session of a removed host", "client", sessions.Text(i, 1))
	}
	return nil
}
