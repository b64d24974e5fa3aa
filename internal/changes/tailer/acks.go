package tailer

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// confirmInterval is the pause after the replicas were found to lack a visible commit.
const confirmInterval = 100 * time.Millisecond

// trustPeriod is how long a MySQL server that was not fenced cannot have released a commit. A fence
// sets offline_mode, and then waits for two seconds before it releases any.
const trustPeriod = 500 * time.Millisecond

// SemiSyncHistory is what an AckCheck has seen of a server.
type SemiSyncHistory struct {
	// WasOn is true if commits have needed an ACK since the last Reset. It stays true while
	// a fence has semi-sync switched off.
	WasOn bool
	// HasReleased is true if the server has ended the wait of a commit since its start.
	HasReleased bool
}

// AckCheck finds out whether the visible commits of a server would survive a failover.
//
// A visible commit normally has its semi-sync ACK. But a server can only become read-only after the
// fence has ended the wait of the commits that have none. On MariaDB, a KILL ends it too. The
// server counts such commits before they become visible. Whenever that count has changed, the
// replicas are asked what they have. They are also asked while semi-sync is off and after a Reset,
// because the server then has commits that it has not counted.
//
// One AckCheck serves all readers of a server. It is safe for concurrent use.
type AckCheck struct {
	// IsReplicated reports whether a replica has received a position, or the shard does not use
	// semi-sync.
	IsReplicated func(context.Context, gtid.Position, SemiSyncHistory) bool

	mu sync.Mutex
	// confirmed is the server's count of commits without an ACK when a replica was last seen to
	// have them all. "" stands for 0.
	confirmed string
	// resets counts the calls of Reset, and confirmedResets is that count at the same moment.
	resets, confirmedResets int
	// wasOn is SemiSyncHistory.WasOn.
	wasOn bool
	// trustedUntil spares a MySQL server most reads of its status, which visit all of its sessions.
	trustedUntil time.Time
}

// Reset makes the next reader ask the replicas. Call it before a server becomes a primary: it may
// have recovered commits after a crash, or be the only one to have received some. Call it again
// afterward, and whenever else the agent may have turned semi-sync off on purpose.
func (c *AckCheck) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resets++
	c.wasOn = false
	c.trustedUntil = time.Time{}
}

// Executed is like Mark for MySQL, and returns the visible transactions. While one of them has
// reached no replica, it returns an empty position and false.
func (c *AckCheck) Executed(ctx context.Context, conn *client.Conn) (_ gtid.Position, ok bool, _ error) {
	none := gtid.FromSet(gtid.Set{})
	began := time.Now()
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_executed, @@GLOBAL.offline_mode")
	if err != nil {
		return none, false, err
	}
	executed, err := gtid.Parse(gtid.MySQL, rows[0][0].String())
	if err != nil || c == nil || c.isTrusted() {
		return executed, err == nil, err
	}
	isFenced := rows[0][1].String() != "0"
	if ok, err := c.confirm(ctx, conn); !ok {
		return none, false, err
	}
	if !isFenced {
		c.mu.Lock()
		c.trustedUntil = began.Add(trustPeriod)
		c.mu.Unlock()
	}
	return executed, true, nil
}

func (c *AckCheck) isTrusted() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Before(c.trustedUntil)
}

// Mark returns a binlog position of MariaDB before which all transactions are visible. It returns
// the zero value while a visible commit has reached no replica, and the caller then tries again. A
// nil AckCheck trusts every visible commit.
func (c *AckCheck) Mark(ctx context.Context, snapshots *Snapshots) (event.Coordinates, error) {
	mark, err := snapshots.visibleEnd(ctx)
	if err != nil || c == nil {
		return mark, err
	}
	if ok, err := c.confirm(ctx, snapshots.conn); !ok {
		return event.Coordinates{}, err
	}
	return mark, nil
}

// confirm reports whether a replica has all commits that were visible before the call. If not, it
// pauses before it returns.
func (c *AckCheck) confirm(ctx context.Context, conn *client.Conn) (bool, error) {
	c.mu.Lock()
	resets := c.resets
	c.mu.Unlock()
	unacknowledged, isOn, err := semiSyncStatus(ctx, conn)
	if err != nil || unacknowledged == "" { // without the plugin, no commit has waited
		return err == nil, err
	}
	c.mu.Lock()
	if isOn && resets == c.resets {
		c.wasOn = true
	}
	history := SemiSyncHistory{WasOn: isOn || c.wasOn, HasReleased: unacknowledged != "0"}
	isUnchanged := unacknowledged == cmp.Or(c.confirmed, "0") && c.resets == c.confirmedResets
	c.mu.Unlock()
	if isOn && isUnchanged {
		return true, nil
	}

	// On MariaDB, a counted commit may not be visible yet, so the replicas must have the whole
	// binlog. On MySQL, it is visible by the time that semi-sync is on again.
	query, kind := "SELECT @@GLOBAL.gtid_executed", gtid.MySQL
	if conn.IsMariaDB() {
		query, kind = "SELECT @@GLOBAL.gtid_binlog_pos", gtid.MariaDB
	}
	_, rows, err := conn.QueryAll(ctx, query)
	if err != nil {
		return false, err
	}
	logged, err := gtid.Parse(kind, rows[0][0].String())
	if err != nil {
		return false, err
	}
	if !c.IsReplicated(ctx, logged, history) {
		return false, retry.Sleep(ctx, confirmInterval)
	}
	if isOn {
		c.mu.Lock()
		c.confirmed = unacknowledged
		c.confirmedResets = resets
		c.mu.Unlock()
	}
	return true, nil
}

// semiSyncStatus returns a server's count of commits without an ACK, or "" if it lacks the plugin,
// and whether its commits now wait for one.
func semiSyncStatus(ctx context.Context, conn *client.Conn) (unacknowledged string, isOn bool, _ error) {
	err := conn.EachRow(ctx, "SHOW STATUS LIKE 'Rpl_semi_sync%'", func(row []string) {
		switch row[0] {
		case "Rpl_semi_sync_source_no_tx", "Rpl_semi_sync_master_no_tx":
			unacknowledged = strings.Clone(row[1])
		case "Rpl_semi_sync_source_status", "Rpl_semi_sync_master_status":
			isOn = row[1] == "ON"
		}
	})
	return unacknowledged, isOn, err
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
