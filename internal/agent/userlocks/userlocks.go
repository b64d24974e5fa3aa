// Package userlocks clears the locks with which users' stored code can block a primary, and which
// no user could clear: prepared XA transactions, and the named locks of streams. Locks that end
// with their connection are the business of the gateways' pools. See docs/design/privileges.md.
package userlocks

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Interval is how often Sweep should be called.
const Interval = 5 * time.Second

// abandonedAfter is how long an XA transaction must have been prepared. It leaves an administrator
// who runs one by hand the time to end it.
const abandonedAfter = 20 * time.Second

const (
	eventRolledBack obs.EventName = "prepared_xa_rolled_back"
	eventKilled     obs.EventName = "named_lock_holder_killed"
)

// Sweeper examines one server. It is not safe for concurrent use.
type Sweeper struct {
	DB *dba.DB
	// Adopted is set for a server that Pelorus does not manage. Internal lists the accounts of the
	// credentials file.
	Adopted  bool
	Internal []string
	// AsPrimary runs f only if the tablet is the writable primary, and keeps it so meanwhile.
	AsPrimary func(ctx context.Context, f func(context.Context) error) error
	Log       *slog.Logger

	// preparedSince holds the time at which each XID was first seen.
	preparedSince map[string]time.Time
}

// Sweep makes one pass. Call it only on a primary. Replicas get the rollbacks through the binlog,
// and one of their own would be an errant transaction.
func (s *Sweeper) Sweep(ctx context.Context, fl *flavor.Flavor, now time.Time) error {
	killed, err := blockers.KillLockHolders(ctx, s.query, move.StreamsLockHoldersSQL())
	if err != nil {
		return err
	}
	if killed > 0 {
		obs.Warn(ctx, s.Log, eventKilled, slog.Int("connections", killed))
	}
	abandoned, err := s.abandonedXIDs(ctx, fl, now)
	if err != nil || len(abandoned) == 0 {
		return err
	}
	// A server does not record who has prepared a transaction. That of a direct client may already
	// be committed on other servers, so none is touched if there can be such a client.
	if shared, err := s.hasDirectClients(ctx); err != nil || shared {
		return err
	}
	for _, xid := range abandoned {
		err := s.AsPrimary(ctx, func(ctx context.Context) error { return s.DB.Exec(ctx, "XA ROLLBACK "+xid) })
		switch {
		case err == nil, errno.Is(err, errno.XARolledBack): // MariaDB's answer if it has changed no rows
			obs.Warn(ctx, s.Log, eventRolledBack)
		case errno.Is(err, errno.UnknownXID): // it has ended, or its connection is still open
		default:
			return fmt.Errorf("roll back a prepared XA transaction: %w", err)
		}
	}
	return nil
}

// abandonedXIDs returns, as SQL, the XIDs that all passes have found for abandonedAfter.
func (s *Sweeper) abandonedXIDs(ctx context.Context, fl *flavor.Flavor, now time.Time) (old []string, _ error) {
	if s.Adopted {
		return nil, nil
	}
	rows, err := s.query(ctx, fl.PreparedXAQuery())
	if err != nil {
		return nil, fmt.Errorf("list prepared XA transactions: %w", err)
	}
	current := make(map[string]time.Time, len(rows))
	for _, row := range rows {
		xid, ok := formatXID(row)
		if !ok {
			continue
		}
		since, seen := s.preparedSince[xid]
		if !seen {
			since = now
		}
		current[xid] = since
		if now.Sub(since) >= abandonedAfter {
			old = append(old, xid)
		}
	}
	s.preparedSince = current
	return old, nil
}

// formatXID converts a row of XA RECOVER: the format ID, the lengths of the global transaction ID
// and of the branch qualifier, and the bytes of both.
func formatXID(row []string) (string, bool) {
	if len(row) < 4 {
		return "", false
	}
	format, formatErr := strconv.ParseUint(row[0], 10, 64)
	split, splitErr := strconv.ParseUint(row[1], 10, 8)
	data := row[3]
	if formatErr != nil || splitErr != nil || int(split) > len(data) {
		return "", false
	}
	return fmt.Sprintf("x'%x', x'%x', %d", data[:split], data[split:], format), true
}

// hasDirectClients reports whether the server has an account that is neither Pelorus' nor built in.
func (s *Sweeper) hasDirectClients(ctx context.Context) (bool, error) {
	rows, err := s.query(ctx, "SELECT DISTINCT User FROM mysql.user WHERE NOT "+
		flavor.HasPrefixSQL("User", flavor.AccountPrefix)+" AND NOT "+
		flavor.HasPrefixSQL("User", flavor.ProxyAccountPrefix))
	if err != nil {
		return false, fmt.Errorf("list accounts: %w", err)
	}
	known := append([]string{"root", "mysql", "mariadb.sys", "PUBLIC", flavor.RecoveryAccount}, s.Internal...)
	return slices.ContainsFunc(rows, func(row []string) bool {
		return !slices.Contains(known, row[0]) && !strings.HasPrefix(row[0], "mysql.")
	}), nil
}

func (s *Sweeper) query(ctx context.Context, sql string) ([][]string, error) {
	r, err := s.DB.Query(ctx, sql)
	if err != nil {
		return nil, err
	}
	rows := make([][]string, len(r.Rows))
	for i, row := range r.Rows {
		for column := range row {
			rows[i] = append(rows[i], r.Text(i, column))
		}
	}
	return rows, nil
}
