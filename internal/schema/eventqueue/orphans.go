package eventqueue

import (
	"context"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
)

// A server finishes a running execution after its event has been dropped or has got a new body. No
// check of the definitions can then tell whether a change lets it see only one shard.

// OrphanTable is the sidecar table with the threads of such executions.
const OrphanTable = "orphaned_execution"

const (
	orphanTable = flavor.Sidecar + "." + OrphanTable
	// isOfRunning selects the rows whose threads still run an event.
	isOfRunning = " thread IN (" + unstopped.RunningEventsSQL + ")"

	orphanTimeout, orphanPollInterval = 20 * time.Second, 100 * time.Millisecond
)

// NoteOrphans records the running executions in c's default database, one of whose events has just
// lost its definition. The process list does not show to which event each belongs.
func NoteOrphans(ctx context.Context, c *client.Conn) error {
	var rows []string
	err := c.EachRow(ctx, unstopped.RunningEventsSQL+" AND DB = DATABASE()", func(f []string) {
		rows = append(rows, "("+f[0]+", DATABASE())")
	})
	if err != nil || len(rows) == 0 {
		return err
	}
	return c.ExecAll(ctx, "DELETE FROM "+orphanTable+" WHERE NOT"+isOfRunning,
		"REPLACE INTO "+orphanTable+" (thread, db) VALUES "+strings.Join(rows, ", "))
}

// AwaitOrphans returns when the executions that NoteOrphans has recorded for the database that the
// server calls dbName have ended. It fails with errcode.RefusedByState after 20 seconds.
func AwaitOrphans(ctx context.Context, query func(sql string, row func([]string)) error, dbName string) error {
	sql := "SELECT thread FROM " + orphanTable + " WHERE db = " + value.String(dbName) + " AND" + isOfRunning
	giveUp := time.Now().Add(orphanTimeout)
	return retry.Poll(ctx, orphanPollInterval, func() (bool, error) {
		thread := ""
		if err := query(sql, func(f []string) { thread = f[0] }); err != nil || thread == "" {
			return true, err
		}
		if time.Now().After(giveUp) {
			return true, errcode.Refused("an event of database %s that has been dropped or replaced may still be "+
				"running; try again when thread %s of its home shard's primary has ended", dbName, thread)
		}
		return false, nil
	})
}
