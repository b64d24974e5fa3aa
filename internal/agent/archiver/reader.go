package archiver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// maxBatchBytes and maxBatchTxns end a segment before flushInterval.
	maxBatchBytes, maxBatchTxns = storage.ChunkBytes, 20_000
	// bulkRows is the number of updated or deleted rows that makes a transaction notable.
	bulkRows = 100
	// maxMarkText limits the text of a mark in bytes.
	maxMarkText = 1024
)

// errIncident means that the binlog does not describe all changes, so that replay cannot pass it.
var errIncident = errors.New("the binlog has an incident or an unknown event")

// txn is a transaction in a batch.
type txn struct {
	id              tailer.ID
	size            uint64
	time, notBefore int64
	// end is where it ends in the binlog.
	end   event.Coordinates
	marks []*backupv1.Mark
}

// batch is consecutive transactions from one binlog file. A batch without transactions is a piece
// of a large one, which continues in the next batch.
type batch struct {
	file   string
	format []byte
	events []byte
	txns   []txn
}

// eventSource is a binlog stream. Raw and Coordinates describe the event that Next returned last.
type eventSource interface {
	Next() (*event.Event, error)
	Raw() []byte
	Coordinates() event.Coordinates
}

// reader divides a binlog stream into batches and indexes them.
type reader struct {
	stream eventSource
	keys   *tailer.Keyring
	out    chan<- *batch
	// urgent reports whether to flush without waiting for flushInterval.
	urgent func() bool
	// heartbeat is the time of the latest row in _pelorus.heartbeat, in Unix microseconds.
	heartbeat int64
	idle      *idleState
	// bulkShare replaces bulkRows for a part of a cross-shard transaction.
	bulkShare int
	kept      backup.KeptStatements

	format []byte
	batch  batch
	// complete is the length of the complete transactions in batch.events.
	complete int
	// oldest is when the batch's first transaction arrived.
	oldest time.Time
	// hasWork is true if the batch has a transaction other than a heartbeat.
	hasWork bool
	// current is the transaction being read, or nil.
	current *openTxn
}

// openTxn is a transaction whose last event has not arrived yet.
type openTxn struct {
	txn
	// length is the size that a MySQL GTID event announces, or 0.
	length uint64
	// begun is true if the transaction ends with a commit and not with its first statement.
	begun bool
	// inPieces is true if a piece has been sent.
	inPieces bool
	// changesData is true if it changes a table outside the sidecar database.
	changesData bool
	// beats is true if it writes the heartbeat, and changesSidecar for any other table there.
	beats, changesSidecar bool
	// deletedRedo describes the redo records that it deletes.
	deletedRedo []*backupv1.Mark
	// rows counts the updated and deleted rows. summary describes the first such change.
	rows    int
	summary string
	// database is that of summary.
	database string
}

func (r *reader) run(ctx context.Context) error {
	for {
		e, err := r.stream.Next()
		if err == nil {
			err = r.add(ctx, e)
		}
		if err != nil {
			return err
		}
	}
}

// add processes one event and sends the batches that are due.
func (r *reader) add(ctx context.Context, e *event.Event) error {
	switch b := e.Body.(type) {
	case *event.Format:
		err := r.flush(ctx)
		r.format = bytes.Clone(r.stream.Raw())
		return err
	case *event.Heartbeat, *event.Rotate:
		if len(r.batch.txns) > 0 && (r.urgent() || r.isDue()) {
			return r.flush(ctx)
		}
		return nil
	case *event.GTID:
		committed := int64(b.Committed)
		if err := r.begin(&openTxn{length: b.Length, txn: txn{
			id: tailer.ID{SID: b.SID, Number: b.Number}, time: committed, notBefore: committed,
		}}); err != nil {
			return err
		}
	case *event.MariaDBGTID:
		if err := r.begin(&openTxn{begun: !b.Standalone, txn: txn{id: tailer.ID{Triple: b.GTID}}}); err != nil {
			return err
		}
	}
	t := r.current
	if u, ok := e.Body.(*event.Unknown); t == nil && ok && !u.Skip {
		return errors.Join(errIncident, r.flush(ctx))
	} else if t == nil {
		return nil
	}
	r.batch.file = r.stream.Coordinates().File
	r.batch.events = append(r.batch.events, r.stream.Raw()...)
	t.size += uint64(len(r.stream.Raw()))
	last, err := r.index(t, e)
	switch {
	case err != nil:
		return fmt.Errorf("index transaction %s: %w", t.id, err)
	case last && t.size >= t.length:
		return r.commit(ctx, t)
	case len(r.batch.events) < maxBatchBytes:
		return nil
	}
	if err := r.flush(ctx); err != nil || len(r.batch.events) < maxBatchBytes {
		return err
	}
	t.inPieces = true
	return r.send(ctx, len(r.batch.events))
}

func (r *reader) begin(t *openTxn) error {
	if r.current != nil {
		return fmt.Errorf("transaction %s has no end: %w", r.current.id, errIncident)
	}
	r.current = t
	return nil
}

// commit moves a complete transaction to the batch.
func (r *reader) commit(ctx context.Context, t *openTxn) error {
	now := time.Now()
	if t.notBefore == 0 { // MariaDB logs no commit time
		t.notBefore = r.heartbeat
	}
	if t.time == 0 {
		t.time = now.UnixMicro()
	}
	if t.changesData {
		t.marks = append(t.marks, t.deletedRedo...)
	}
	if isHeartbeat := t.beats && !t.changesSidecar && !t.changesData; !isHeartbeat {
		r.hasWork = true
		r.idle.wake()
	}
	isCrossShard := slices.ContainsFunc(t.marks, func(m *backupv1.Mark) bool { return m.TxnId != nil })
	if t.rows >= bulkRows || (isCrossShard && t.rows >= r.bulkShare) {
		t.marks = append(t.marks, &backupv1.Mark{
			Kind: backupv1.MarkKind_MARK_KIND_BULK.Enum(), Text: new(fmt.Sprintf("%s (%d rows)", t.summary, t.rows)),
			Database: new(t.database),
		})
	}
	if len(r.batch.txns) == 0 {
		r.oldest = now
	}
	t.end = r.stream.Coordinates()
	r.batch.txns = append(r.batch.txns, t.txn)
	r.complete = len(r.batch.events)
	r.current = nil
	full := r.complete >= maxBatchBytes || len(r.batch.txns) >= maxBatchTxns
	// The earlier pieces of a large transaction are already in the next segment's stream.
	if t.inPieces || full || r.isDue() {
		return r.flush(ctx)
	}
	return nil
}

// isDue reports whether the batch, which has transactions, has waited long enough.
func (r *reader) isDue() bool {
	age := time.Since(r.oldest)
	mayHold := !r.hasWork && age < idleFlushInterval
	if mayHold && r.idle.hold(r.batch.txns[len(r.batch.txns)-1].notBefore) {
		return false
	}
	return age >= flushInterval
}

// bulkShare returns a shard's share of bulkRows, by its key range. A transaction with bulkRows on
// all shards together has at least that share on one of them. A single row never counts.
func bulkShare(shard *topov1.Shard) int {
	keys, _ := vindex.ParseShardName(shard.GetName()) // the topology has validated it
	start, end := 0, 256
	if len(keys.Start) > 0 {
		start = int(keys.Start[0])
	}
	if len(keys.End) > 0 {
		end = int(keys.End[0])
	}
	return max(2, bulkRows*(end-start)/256)
}

// flush sends the complete transactions, if there are any.
func (r *reader) flush(ctx context.Context) error {
	if len(r.batch.txns) == 0 {
		return nil
	}
	return r.send(ctx, r.complete)
}

// send passes the first n bytes of the batch and all its transactions to the uploader.
func (r *reader) send(ctx context.Context, n int) error {
	b := r.batch
	r.batch = batch{file: b.file, events: append(make([]byte, 0, len(b.events)), b.events[n:]...)}
	r.complete = 0
	r.hasWork = false
	r.idle.update(func() {
		r.idle.unstored += len(b.txns)
		r.idle.heldUntil = 0
	})
	b.format = r.format
	b.events = b.events[:n]
	select {
	case r.out <- &b:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// index adds an event's marks to its transaction, and reports whether it can be the last event.
func (r *reader) index(t *openTxn, e *event.Event) (last bool, _ error) {
	switch b := e.Body.(type) {
	case *event.XID, *event.XAPrepare:
		return true, nil
	case *event.Unknown:
		t.changesData = t.changesData || !b.Skip
	case *event.Query:
		mode := tailer.Statement{Session: *b, MariaDB: t.id.Number == 0}.Mode()
		text := ddlnote.Open(r.keys, b, mode).Text
		return t.addStatement(r.kept.Rewrite(text, b.Database)), r.keys.Err()
	case *event.Rows:
		if b.Table.Database == flavor.Sidecar {
			t.beats = t.beats || b.Table.Name == "heartbeat"
			t.changesSidecar = t.changesSidecar || b.Table.Name != "heartbeat"
			return false, r.indexSidecar(t, b)
		}
		t.changesData = true
		if b.Change == event.Insert || reserved.IsInternalTable(b.Table.Name) {
			break
		}
		if t.summary == "" {
			t.database = strings.ToValidUTF8(b.Table.Database, "?")
		}
		if t.summary == "" && b.Change == event.Delete {
			t.summary = "DELETE FROM " + b.Table.Name
		} else if t.summary == "" {
			t.summary = "UPDATE " + b.Table.Name
		}
		for b.Next() { // an error only makes the count too low
			t.rows++
		}
	}
	return false, nil
}

// addStatement indexes a logged statement and reports whether it ends the transaction.
func (t *openTxn) addStatement(text, defaultDatabase []byte) (last bool) {
	statement := strings.ToValidUTF8(string(text[:min(len(text), maxMarkText)]), "?")
	switch {
	case statement == "BEGIN", strings.HasPrefix(statement, "XA START"):
		t.begun = true
		return false
	case statement == "COMMIT", statement == "ROLLBACK":
		return true
	case slices.ContainsFunc([]string{"XA ", "SAVEPOINT ", "ROLLBACK TO "}, func(prefix string) bool {
		return strings.HasPrefix(statement, prefix)
	}), move.IsWriteBlockStatement(statement):
	case !slices.ContainsFunc(t.marks, func(m *backupv1.Mark) bool { return m.Text != nil }):
		t.changesData = true
		database := strings.ToValidUTF8(backup.ChangedDatabase(string(text), string(defaultDatabase)), "?")
		t.marks = append(t.marks,
			&backupv1.Mark{Kind: backupv1.MarkKind_MARK_KIND_DDL.Enum(), Text: &statement, Database: &database})
	}
	return !t.begun
}

// indexSidecar records heartbeats and the steps of cross-shard transactions.
func (r *reader) indexSidecar(t *openTxn, rows *event.Rows) error {
	for rows.Next() {
		row := &namedRow{event.NamedRow{Row: rows.After()}}
		switch table := rows.Table.Name; {
		case table == "heartbeat" && rows.Change != event.Delete:
			r.heartbeat = max(r.heartbeat, row.micros("ts"))
			if t.time == 0 {
				t.time = r.heartbeat
			}
		case table == "decision" && rows.Change == event.Insert && row.Text("state") == string(redo.Commit):
			t.marks = append(t.marks, &backupv1.Mark{
				Kind: backupv1.MarkKind_MARK_KIND_DECIDE.Enum(), TxnId: []byte(row.Text("txn_id")),
				Shards: strings.Split(row.Text("participants"), ","),
			})
		case table == redo.Table && rows.Change == event.Insert:
			if row.isRecord() {
				t.marks = append(t.marks, row.redoMark(backupv1.MarkKind_MARK_KIND_SAVE))
			}
		case table == redo.Table && rows.Change == event.Delete:
			row.Row = rows.Before()
			if row.isRecord() {
				t.deletedRedo = append(t.deletedRedo, row.redoMark(backupv1.MarkKind_MARK_KIND_COMMIT))
			}
		}
		if row.Err != nil {
			return fmt.Errorf("read a row of %s.%s; binlog_row_image and binlog_row_metadata must be FULL: %w",
				flavor.Sidecar, rows.Table.Name, row.Err)
		}
	}
	return rows.Err()
}

// namedRow is a row of the sidecar database.
type namedRow struct{ event.NamedRow }

func (r *namedRow) micros(column string) int64 {
	t, err := time.Parse(time.DateTime, r.Text(column))
	r.Err = errors.Join(r.Err, err)
	return t.UnixMicro()
}

// isRecord reports whether a row of the redo table is a record, and not one of its parts.
func (r *namedRow) isRecord() bool { return r.Text("seq") == "0" }

func (r *namedRow) redoMark(kind backupv1.MarkKind) *backupv1.Mark {
	m := &backupv1.Mark{Kind: &kind, TxnId: []byte(r.Text("txn_id")), SavedAt: new(r.micros("created_at"))}
	// A record that a restore has left is its own coordinator, and has no decision in this log.
	if coordinator := r.Text("coordinator"); coordinator != r.Text("participant") {
		m.Shards = []string{coordinator}
	}
	return m
}
