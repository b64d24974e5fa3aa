package tailer

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// firstEventOffset is the length of the magic number with which a binlog file starts.
	firstEventOffset = 4
	// scanPageEvents is the number of events that one statement of the search for a checkpoint
	// reads. It is small because the server admits no commit meanwhile.
	scanPageEvents = 100
	// settlePeriod is how long no commit may be seen waiting for an ACK before the commits that
	// precede a checkpoint count as visible. Apart from that wait, the server only takes two
	// mutexes between logging a transaction and committing it.
	settlePeriod = 100 * time.Millisecond
	// exactPositionTimeout bounds the wait for an exact position. An idle server writes its
	// checkpoint within innodb_flush_log_at_timeout, which is one second by default.
	exactPositionTimeout = time.Minute
)

// Snapshots begins consistent snapshots on one connection to a MariaDB server, and finds the binlog
// position that each of them sees.
//
// The server reports that position as binlog_snapshot_file and binlog_snapshot_position, but the
// report is wrong around a rotation of the binlog. The server also moves the position when it opens
// the next file, and when it writes a checkpoint event there. It does both without waiting for
// transactions that are logged but not yet committed, so that the position can lie after a
// transaction which the snapshot does not see. A copy that started from there would lose it.
//
// The checkpoint event that names its own file says that all transactions of earlier files are
// committed. It is also the last event, other than a transaction, that moves the position within
// that file. A report is therefore exact if that checkpoint was seen before the snapshot began, and
// the position has since been moved by a transaction or no transaction precedes the checkpoint.
//
// A Snapshots remembers the checkpoint, so it asks the server for it only once per file.
type Snapshots struct {
	conn *client.Conn
	file fileStart
}

// fileStart is what is known about the events of a binlog file up to its checkpoint.
type fileStart struct {
	name string
	// scanned is the offset up to which the events have been read.
	scanned uint64
	// oldestUnfinished is the file that the last checkpoint before scanned names. The transactions
	// of all files before that one are committed.
	oldestUnfinished string
	// hasPending is true while a transaction before scanned may be uncommitted.
	hasPending bool
	// quietSince is since when no commit has been seen waiting for an ACK, or zero.
	quietSince time.Time
}

func (f *fileStart) hasCheckpoint() bool { return f.name != "" && f.oldestUnfinished == f.name }

// isExact reports whether a snapshot that began after f was read sees all transactions before at.
func (f *fileStart) isExact(at event.Coordinates) bool {
	earlierFilesAreCommitted := at.File == f.name && f.hasCheckpoint()
	isEndOfCommit := at.Offset > f.scanned
	return earlierFilesAreCommitted && (isEndOfCommit || !f.hasPending)
}

// NewSnapshots returns a Snapshots that uses conn, which must not be in a transaction.
func NewSnapshots(conn *client.Conn) *Snapshots { return &Snapshots{conn: conn} }

// Begin starts a transaction that sees exactly the transactions before the returned position. After
// a rotation, it waits until the commits that were under way have finished. It fails if that takes
// a minute, as it does while no replica acknowledges them.
func (s *Snapshots) Begin(ctx context.Context) (at event.Coordinates, _ error) {
	began := time.Now()
	err := retry.Poll(ctx, commitPollInterval, func() (isExact bool, err error) {
		if at, isExact, err = s.tryBegin(ctx); err != nil || isExact {
			return isExact, err
		}
		if time.Since(began) > exactPositionTimeout {
			return false, fmt.Errorf("find the binlog position of a snapshot: commits from before the rotation to "+
				"%s have not finished in %s; check that a semi-sync replica is connected",
				at.File, exactPositionTimeout)
		}
		return false, nil
	})
	return at, err
}

// visibleEnd returns a position before which all transactions are visible. It does not wait, and
// shortly after a rotation it therefore returns the start of an earlier file.
func (s *Snapshots) visibleEnd(ctx context.Context) (event.Coordinates, error) {
	at, isExact, err := s.tryBegin(ctx)
	if err != nil {
		return event.Coordinates{}, err
	}
	if !isExact {
		return event.Coordinates{File: s.file.oldestUnfinished, Offset: firstEventOffset}, nil
	}
	_, err = s.conn.Exec(ctx, "COMMIT")
	return at, err
}

// tryBegin starts a snapshot, and leaves its transaction open if its position is exact.
func (s *Snapshots) tryBegin(ctx context.Context) (at event.Coordinates, isExact bool, err error) {
	// What the first attempt learns about a new file counts only for a snapshot that begins later.
	for range 2 {
		if at, err = s.beginReported(ctx); err != nil {
			return at, false, err
		}
		if hasNoBinlog := at.File == ""; hasNoBinlog || s.file.isExact(at) {
			return at, true, nil
		}
		if _, err := s.conn.Exec(ctx, "COMMIT"); err != nil {
			return at, false, err
		}
		if at.File != s.file.name {
			s.file = fileStart{name: at.File, scanned: firstEventOffset, oldestUnfinished: s.file.oldestUnfinished}
		}
		if s.file.hasCheckpoint() {
			err = s.settle(ctx)
		} else {
			err = s.scanForCheckpoint(ctx)
		}
		if err != nil {
			return at, false, err
		}
	}
	return at, false, nil
}

// beginReported starts a snapshot and returns the position that the server reports for it.
func (s *Snapshots) beginReported(ctx context.Context) (event.Coordinates, error) {
	if _, err := s.conn.Exec(ctx, "START TRANSACTION WITH CONSISTENT SNAPSHOT"); err != nil {
		return event.Coordinates{}, err
	}
	_, rows, err := s.conn.QueryAll(ctx, "SHOW STATUS LIKE 'binlog\\_snapshot\\_%'")
	if err != nil {
		return event.Coordinates{}, err
	}
	status := map[string]string{}
	for _, row := range rows {
		status[strings.ToLower(row[0].String())] = row[1].String()
	}
	offset, err := strconv.ParseUint(status["binlog_snapshot_position"], 10, 64)
	if err != nil {
		return event.Coordinates{}, fmt.Errorf("parse binlog_snapshot_position: %w", err)
	}
	return event.Coordinates{File: status["binlog_snapshot_file"], Offset: offset}, nil
}

// scanForCheckpoint reads the file's events until its checkpoint, or its present end.
func (s *Snapshots) scanForCheckpoint(ctx context.Context) error {
	// The columns of SHOW BINLOG EVENTS.
	const eventType, endOffset, info = 2, 4, 5
	f := &s.file
	for {
		_, events, err := s.conn.QueryAll(ctx, fmt.Sprintf("SHOW BINLOG EVENTS IN '%s' FROM %d LIMIT %d",
			f.name, f.scanned, scanPageEvents))
		if err != nil {
			return fmt.Errorf("find the checkpoint in binlog file %s: %w", f.name, err)
		}
		for _, e := range events {
			if f.scanned, err = strconv.ParseUint(e[endOffset].String(), 10, 64); err != nil {
				return fmt.Errorf("find the checkpoint in binlog file %s: %w", f.name, err)
			}
			switch e[eventType].String() {
			case "Gtid":
				f.hasPending = true
			case "Binlog_checkpoint":
				f.oldestUnfinished = e[info].String()
			}
			if f.hasCheckpoint() {
				return nil
			}
		}
		if len(events) < scanPageEvents {
			return nil
		}
	}
}

// settle finds out whether the transactions that precede the checkpoint in its file are committed.
// It matters only on an idle server, where no later transaction moves the position.
func (s *Snapshots) settle(ctx context.Context) error {
	waiting, err := statusVariable(ctx, s.conn, "Rpl_semi_sync_master_wait_sessions")
	switch f := &s.file; {
	case err != nil:
		return err
	case waiting != "0":
		f.quietSince = time.Time{}
	case f.quietSince.IsZero():
		f.quietSince = time.Now()
	case time.Since(f.quietSince) >= settlePeriod:
		f.hasPending = false
	}
	return nil
}
