package tailer

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/retry"
)

// confirmInterval is the pause after the replicas were found to lack a visible commit.
const confirmInterval = 100 * time.Millisecond

// AckCheck finds out whether the visible commits of a MariaDB server would survive a failover.
//
// A visible commit normally has its semi-sync ACK. But MariaDB can only be fenced by ending the
// wait of the commits that have none, and a KILL ends it too. The server counts such commits before
// they become visible. Whenever that count has changed, the replicas are asked what they have.
//
// One AckCheck serves all readers of a server. It is safe for concurrent use.
type AckCheck struct {
	// IsReplicated reports whether a replica has received a position, or the shard does not use
	// semi-sync.
	IsReplicated func(context.Context, gtid.Position) bool

	mu sync.Mutex
	// confirmed is the server's count of commits without an ACK when a replica was last seen to
	// have them all.
	confirmed string
}

// Mark returns a binlog position before which all transactions are visible. It returns the zero
// value while a visible commit has reached no replica, and the caller then tries again. A nil
// AckCheck trusts every visible commit.
func (c *AckCheck) Mark(ctx context.Context, snapshots *Snapshots) (event.Coordinates, error) {
	conn := snapshots.conn
	mark, err := snapshots.visibleEnd(ctx)
	if err != nil || c == nil {
		return mark, err
	}
	// The count is read after the mark, so that it includes every commit before the mark.
	unacknowledged, err := statusVariable(ctx, conn, "Rpl_semi_sync_master_no_tx")
	if err != nil {
		return event.Coordinates{}, err
	}
	c.mu.Lock()
	isConfirmed := unacknowledged == "0" || unacknowledged == c.confirmed
	c.mu.Unlock()
	if isConfirmed {
		return mark, nil
	}

	// While a fence has semi-sync switched off, further commits pass without being counted.
	semiSync, err := statusVariable(ctx, conn, "Rpl_semi_sync_master_status")
	if err != nil {
		return event.Coordinates{}, err
	}
	// A counted commit may not be visible yet, so the replicas must have the whole binlog.
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_binlog_pos")
	if err != nil {
		return event.Coordinates{}, err
	}
	logged, err := gtid.Parse(gtid.MariaDB, rows[0][0].String())
	if err != nil {
		return event.Coordinates{}, err
	}
	if !c.IsReplicated(ctx, logged) {
		return event.Coordinates{}, retry.Sleep(ctx, confirmInterval)
	}
	if semiSync == "ON" {
		c.mu.Lock()
		c.confirmed = unacknowledged
		c.mu.Unlock()
	}
	return mark, nil
}

func statusVariable(ctx context.Context, conn *client.Conn, name string) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW STATUS LIKE '"+name+"'")
	if err == nil && len(rows) != 1 {
		err = fmt.Errorf("got %d rows, expected one", len(rows))
	}
	if err != nil {
		return "", fmt.Errorf("read %s: %w", name, err)
	}
	return rows[0][1].String(), nil
}
