package tailer

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// visibilityTimeout limits the wait for the commits that are in the binlog.
	visibilityTimeout = time.Minute
	// eventsPerCommit is the size of a small transaction in events. maxListedEvents limits the
	// events that one query lists.
	eventsPerCommit = 8
	maxListedEvents = 1 << 16
	// groupsPerCommit is how many anonymous transactions one commit can log. A statement that also
	// changes a nontransactional table makes two.
	groupsPerCommit = 2
)

var errGTIDsEnabled = fmt.Errorf("the server's gtid_mode is no longer OFF: %w", dump.ErrDiverged)

// Describe returns a position for display. A file position has the form FILE:OFFSET, with a star
// for the part of the name that all binlog files share.
func Describe(p gtid.Position) string {
	if place, ok := dump.PlaceOf(p); ok {
		return fmt.Sprintf("*.%06d:%d", place.File, place.Offset)
	}
	return p.String()
}

// mysqlPosition is Position for MySQL.
func mysqlPosition(ctx context.Context, conn *client.Conn) (gtid.Position, error) {
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_executed, @@GLOBAL.gtid_mode")
	if err != nil {
		return gtid.Position{}, fmt.Errorf("read committed position: %w", err)
	}
	mode := rows[0][1].String()
	if mode == "ON" {
		return gtid.Parse(gtid.MySQL, rows[0][0].String())
	}
	if mode != "OFF" { // the binlog may have transactions of both kinds
		return gtid.Position{}, fmt.Errorf("read committed position: gtid_mode is %s; set it to ON or OFF", mode)
	}
	files, end, err := dump.ReadFiles(ctx, conn)
	if err == nil {
		err = waitVisible(ctx, conn, end)
	}
	if err != nil {
		return gtid.Position{}, fmt.Errorf("read committed position: %w", err)
	}
	return files.Position(end)
}

// identify returns the ID of the MySQL transaction whose first event ends at the given coordinates.
func (tl *Tailer[T]) identify(first *event.GTID, at event.Coordinates) (ID, error) {
	if tl.files == nil {
		return ID{SID: first.SID, Number: first.Number}, nil
	}
	if first.Number != 0 {
		return ID{}, errGTIDsEnabled
	}
	number, err := tl.files.Number(at)
	return ID{SID: tl.files.SID, Number: number}, err
}

// pollVisibleEnd is pollCommitted for a tailer that has started at a file position.
func (tl *Tailer[T]) pollVisibleEnd(ctx context.Context) error {
	end, err := dump.End(ctx, tl.pollConn)
	if err == nil {
		err = waitVisible(ctx, tl.pollConn, end)
	}
	if err == nil {
		tl.committedMark = end
	}
	return err
}

// waitVisible waits until all transactions before end are visible on a MySQL server without GTIDs.
//
// The server counts a session in Ongoing_anonymous_transaction_count from before it writes to the
// binlog until its commit is visible. A busy server never shows zero. But it commits in binlog
// order, so the counted transactions are the last ones. Once enough transactions follow end, none
// of those before it can be among them.
func waitVisible(ctx context.Context, conn *client.Conn, end event.Coordinates) error {
	_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.gtid_mode, @@GLOBAL.binlog_order_commits")
	if err != nil {
		return err
	}
	// Position returns GTIDs from now on, which a stream at a file position would never reach.
	if rows[0][0].String() == "ON" {
		return errGTIDsEnabled
	}
	commitsInOrder := rows[0][1].String() == "1"

	deadline := time.Now().Add(visibilityTimeout)
	backoff := retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	following, limit := 0, 0
	for attempt := 1; time.Now().Before(deadline); attempt++ {
		// This must be read after following, or it could lack some of those transactions.
		text, err := statusVariable(ctx, conn, "Ongoing_anonymous_transaction_count")
		if err != nil {
			return err
		}
		committing, err := strconv.Atoi(text)
		if err != nil || committing*groupsPerCommit <= following {
			return err
		}
		if err := retry.Sleep(ctx, backoff.Delay(attempt)); err != nil {
			return err
		}
		// The server starts a new file only after the transactions of the old one have committed.
		now, err := dump.End(ctx, conn)
		if err != nil || now.File != end.File {
			return err
		}
		if commitsInOrder && now != end {
			limit = min(max(2*limit, committing*groupsPerCommit*eventsPerCommit), maxListedEvents)
			if following, err = countTransactions(ctx, conn, end, limit); err != nil {
				return err
			}
		}
	}
	return errors.New("transactions in the binlog have not committed for a minute; see the server's process list")
}

// countTransactions counts the anonymous transactions that start within limit events after a place.
func countTransactions(ctx context.Context, conn *client.Conn, after event.Coordinates, limit int) (int, error) {
	const typeColumn = 2
	n := 0
	query := fmt.Sprintf("SHOW BINLOG EVENTS IN %s FROM %d LIMIT %d", value.String(after.File), after.Offset, limit)
	err := conn.EachRow(ctx, query, func(row []string) {
		if row[typeColumn] == "Anonymous_Gtid" {
			n++
		}
	})
	return n, err
}
