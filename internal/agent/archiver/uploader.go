package archiver

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// maxInlineBytes is the size up to which a segment's events are stored with its index. It keeps
	// the index cheap to read and a quiet shard at one object per segment.
	maxInlineBytes = 256 << 10
	// maxRunning bounds the running statements that are examined for a segment.
	maxRunning = 100
	// commitPollInterval is how often the server is asked whether a batch has committed. After
	// commitTimeout, the part that has committed is uploaded alone.
	commitPollInterval, commitTimeout = 10 * time.Millisecond, 500 * time.Millisecond
)

// uploader stores batches as the segments of one run.
type uploader struct {
	archiver *Archiver
	log      backup.Log
	conn     *client.Conn
	// snapshots uses conn, on MariaDB.
	snapshots *tailer.Snapshots
	// next is the next segment. Its Time is that of the previous one.
	next     backup.SegmentRef
	position gtid.Position
	// events receives the next segment's events if they are not inline.
	events *storage.Writer
}

func (u *uploader) flavor() string {
	if u.conn.IsMariaDB() {
		return gtid.MariaDB.String()
	}
	return gtid.MySQL.String()
}

func (u *uploader) run(ctx context.Context, batches <-chan *batch) error {
	defer func() {
		if u.events != nil {
			_, _ = u.events.Close() // the stream has no segment, so pruning deletes it
		}
	}()
	for {
		var b *batch
		select {
		case <-ctx.Done():
			return ctx.Err()
		case b = <-batches:
		}
		if len(b.txns) == 0 {
			if err := u.write(ctx, b.events); err != nil {
				return err
			}
		}
		for len(b.txns) > 0 {
			n, err := u.awaitCommitted(ctx, b.txns)
			if err != nil {
				return fmt.Errorf("read the committed position: %w", err)
			}
			size := len(b.events)
			for _, t := range b.txns[n:] {
				size -= int(t.size)
			}
			if err := u.publish(ctx, batch{b.file, b.format, b.events[:size], b.txns[:n]}); err != nil {
				return err
			}
			b.events, b.txns = b.events[size:], b.txns[n:]
		}
	}
}

func (u *uploader) write(ctx context.Context, events []byte) error {
	if u.events == nil {
		u.events = u.log.NewEventWriter(ctx, u.next)
	}
	_, err := u.events.Write(events)
	return err
}

// awaitCommitted returns how many of the transactions are visible on the server, at least one. The
// server sends a transaction to binlog readers before a replica has acknowledged it.
func (u *uploader) awaitCommitted(ctx context.Context, txns []txn) (n int, _ error) {
	began := time.Now()
	err := retry.Poll(ctx, commitPollInterval, func() (bool, error) {
		var pending func(i int) bool
		if u.conn.IsMariaDB() {
			mark, err := u.archiver.cfg.Acks.Mark(ctx, u.snapshots)
			if err != nil {
				return false, err
			}
			pending = func(i int) bool { return mark.Before(txns[i].end) }
		} else {
			executed, _, err := u.archiver.cfg.Acks.Executed(ctx, u.conn)
			if err != nil {
				return false, err
			}
			pending = func(i int) bool { return !txns[i].id.In(executed) }
		}
		n = sort.Search(len(txns), pending)
		late := time.Since(began) > commitTimeout
		if n == 0 && late {
			return false, retry.Sleep(ctx, commitTimeout)
		}
		return n == len(txns) || late, nil
	})
	return n, err
}

// runningDDLQuery returns the age in seconds and the text of statements that may be DDL. The
// pattern only keeps the result short on a busy server.
var runningDDLQuery = fmt.Sprintf("SELECT TIME, LEFT(INFO, %d) FROM information_schema.PROCESSLIST "+
	"WHERE ID <> CONNECTION_ID() AND UPPER(LEFT(INFO, %[1]d)) REGEXP 'ALTER|CREATE|DROP|RENAME|TRUNCATE' "+
	"ORDER BY TIME DESC LIMIT %d", maxMarkText, maxRunning)

// runningDDL returns the DDL that the server is executing, or nil if it cannot tell. If the archive
// ends after another shard has finished a statement, a restore learns from this whether the
// statement was still running here or had failed.
func (u *uploader) runningDDL(ctx context.Context) *backupv1.RunningDdl {
	_, rows, err := u.conn.QueryAll(ctx, runningDDLQuery)
	if err != nil {
		return nil
	}
	now := time.Now()
	running := &backupv1.RunningDdl{Since: map[string]int64{}}
	for _, row := range slices.Backward(rows) { // the oldest statement wins
		seconds, _ := strconv.Atoi(row[0].String())
		// The server rounds the age down to seconds.
		since := now.Add(-time.Duration(seconds+1) * time.Second).UnixMicro()
		for _, name := range backup.ChangedObjects(row[1].String()) {
			running.Since[strings.ToValidUTF8(name, "?")] = since
		}
	}
	return running
}

// publish stores committed transactions as the next segment.
func (u *uploader) publish(ctx context.Context, b batch) error {
	ref := u.next
	tracker := tailer.NewTracker(u.position)
	s := &backupv1.Segment{
		Flavor: new(u.flavor()), From: new(u.position.String()), Format: b.format,
		File: new(fmt.Sprintf("%d/%s", ref.Run.ID, b.file)), Transactions: make([]*backupv1.Transaction, len(b.txns)),
	}
	for i := range b.txns {
		t := &b.txns[i]
		tracker.Add(t.id)
		s.Transactions[i] = &backupv1.Transaction{
			Gtid: new(t.id.String()), Size: &t.size, Time: &t.time, NotBefore: &t.notBefore,
		}
		for _, m := range t.marks {
			m.Index = new(uint32(i))
			ref.Notable = ref.Notable || m.Text != nil
		}
		s.Marks = append(s.Marks, t.marks...)
		ref.Time = max(ref.Time, t.notBefore)
	}
	for i := len(b.txns) - 2; i >= 0; i-- { // a backlog arrives late, but before the next heartbeat
		b.txns[i].time = min(b.txns[i].time, b.txns[i+1].time)
	}
	position, err := tracker.Position()
	if err != nil {
		return err
	}
	s.To = new(position.String())
	s.Running = u.runningDDL(ctx)
	if u.events == nil && len(b.events) <= maxInlineBytes {
		s.Events = b.events
	} else {
		if err := u.write(ctx, b.events); err != nil {
			return err
		}
		s.Stream, err = u.events.Close()
		u.events = nil
		if err != nil {
			return err
		}
	}
	if err := storage.Retry(ctx, func() error {
		err := u.log.Append(ctx, ref, s)
		if err != nil && ctx.Err() == nil {
			u.archiver.fail(err)
		}
		return err
	}); err != nil {
		return err
	}
	u.next = backup.SegmentRef{Run: ref.Run, Seq: ref.Seq + 1, Time: ref.Time}
	u.position = position
	u.archiver.update(func() { u.archiver.head, u.archiver.archived, u.archiver.err = ref, position, nil })
	u.archiver.idle.update(func() { u.archiver.idle.unstored -= len(b.txns) })
	return nil
}
