package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// writer is the state of a Log between Open and the next error.
type writer struct {
	log     *Log
	attempt string
	encoder *encoder
	// head is the number of the last stored segment, and checkpoint is its checkpoint.
	head       uint64
	checkpoint *binlogv1.Checkpoint
	// files is as of head, but has a new file at once. Snapshots share the slice, so each change
	// makes a copy.
	files []*binlogv1.StoredFile

	// The next segment begins at start, and has pieces so far. offset and transactions are its end.
	start                *binlogv1.Position
	pieces               []*binlogv1.Piece
	offset, transactions uint64

	// tableIDs is by the body of a TABLE_MAP event after the ID. Its keys have tableBytes.
	tableIDs    map[string]uint64
	tableBytes  int
	lastTableID uint64
	// scratch is the memory of the last small transaction.
	scratch []byte
}

// write runs a function that changes the log. Its error ends the writer, whose state can by then be
// ahead of the storage or behind it.
func (l *Log) write(change func(*writer) error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.writeLocked(change)
}

func (l *Log) writeLocked(change func(*writer) error) error {
	if l.w == nil {
		return errNotOpen
	}
	err := change(l.w)
	if err != nil {
		l.w = nil
	}
	return err
}

// Checkpoint returns that of the last Flush by any writer, or nil if the log is new. The Log must
// be open.
func (l *Log) Checkpoint() *binlogv1.Checkpoint {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.w == nil { // the next write fails
		return nil
	}
	return l.w.checkpoint
}

// Buffered returns the number of bytes that were appended since the last Flush.
func (l *Log) Buffered() int64 { return l.buffered.Load() }

// Flush stores the appended transactions and a checkpoint atomically, lets readers see them, and
// returns the end of the log. After an error they may or may not be stored.
func (l *Log) Flush(ctx context.Context, checkpoint *binlogv1.Checkpoint) (end *binlogv1.Position, _ error) {
	err := l.write(func(w *writer) (err error) {
		if len(w.pieces) > 0 || !proto.Equal(checkpoint, w.checkpoint) {
			err = w.flush(ctx, proto.CloneOf(checkpoint)) // readers share the segment
		}
		end = w.end()
		return err
	})
	if err != nil {
		return nil, err
	}
	return end, nil
}

func (w *writer) file() *binlogv1.StoredFile { return w.files[len(w.files)-1] }

func (w *writer) end() *binlogv1.Position {
	return &binlogv1.Position{File: new(w.file().GetNumber()), Offset: new(w.offset), Transactions: new(w.transactions)}
}

// flush stores the next segment, and starts another file if that is due.
func (w *writer) flush(ctx context.Context, checkpoint *binlogv1.Checkpoint) error {
	w.checkpoint = checkpoint
	settings := w.log.cfg.Settings()
	w.files = w.files[expiredFiles(w.files, settings, time.Now()):]
	if w.mustRotate(settings) {
		if err := w.checkFlavor(settings.ServerVersion); err != nil {
			return err
		}
		w.appendSealed(w.encoder.appendEvent(nil, uint32(time.Now().Unix()), rotateEvent(w.file().GetNumber()+1)))
		if err := w.storeSegment(ctx, true); err != nil {
			return err
		}
		if err := w.startFile(); err != nil {
			return err
		}
	}
	if err := w.storeSegment(ctx, false); err != nil {
		return err
	}
	w.log.buffered.Store(0)
	w.log.publish(&snapshot{files: w.files, head: w.head, end: w.end()})
	return nil
}

// checkFlavor refuses a server version of another flavor, whose GTIDs and rows consumers could not
// read.
func (w *writer) checkFlavor(version string) error {
	next, err := newEncoder(w.log.cfg.Record, cmp.Or(version, w.encoder.version))
	if err == nil && next.server.Name() != w.encoder.server.Name() {
		return errcode.Refused("the log is in the format of %s, but the keyspace now has a server of version %s",
			w.encoder.server.Name(), version)
	}
	return err
}

// startFile begins the next file with its first events.
func (w *writer) startFile() (err error) {
	version := w.log.cfg.Settings().ServerVersion
	number := uint32(1)
	if len(w.files) > 0 {
		version = cmp.Or(version, w.encoder.version)
		number = w.file().GetNumber() + 1
	}
	if version == "" {
		return errors.New("no primary of the keyspace has reported its server version")
	}
	if w.encoder, err = newEncoder(w.log.cfg.Record, version); err != nil {
		return err
	}
	file := &binlogv1.StoredFile{
		Number: &number, TransactionsBefore: new(w.transactions), Created: timestamppb.Now(), ServerVersion: &version,
		FirstSegment: new(w.head + 1),
	}
	w.files = append(slices.Clip(w.files), file)
	w.offset = firstOffset
	w.start = w.end()
	w.appendSealed(w.encoder.formatEvent(file))
	created := uint32(file.GetCreated().GetSeconds())
	w.appendSealed(w.encoder.appendEvent(nil, created, w.encoder.previousGTIDs(w.transactions)))
	return nil
}

// appendSealed seals whole events, and copies them into the next segment.
func (w *writer) appendSealed(events []byte) {
	seal(events, w.offset)
	if len(w.pieces) == 0 || w.pieces[len(w.pieces)-1].Chunk != nil {
		w.pieces = append(w.pieces, &binlogv1.Piece{})
	}
	last := w.pieces[len(w.pieces)-1]
	last.Events = append(last.Events, events...)
	w.offset += uint64(len(events))
}

// storeSegment stores the pieces as the next segment.
func (w *writer) storeSegment(ctx context.Context, closesFile bool) error {
	n := w.head + 1
	earlier := w.files[:len(w.files)-1]
	file := proto.CloneOf(w.file())
	file.Size = new(w.offset)
	segment := &binlogv1.Segment{
		Attempt: &w.attempt, Stored: timestamppb.Now(), Start: w.start, End: w.end(), Pieces: w.pieces,
		Checkpoint: w.checkpoint, File: file, ClosesFile: &closesFile, FirstFile: new(w.files[0].GetNumber()),
		LastTableId: new(w.lastTableID),
	}
	if n == file.GetFirstSegment() {
		segment.Earlier = earlier
	}
	cost := max(uint64(proto.Size(segment)), minObjectCost)
	for _, piece := range w.pieces {
		if piece.Chunk != nil {
			cost += max(piece.GetSize(), minObjectCost)
		}
	}
	file.Cost = new(file.GetCost() + cost)

	if err := w.log.createSegment(ctx, n, segment); err != nil {
		return fmt.Errorf("store segment %d of the merged binlog: %w", n, err)
	}
	w.log.cache.add(w.log.segmentKey(n), segment)
	w.head = n
	w.files = append(slices.Clip(earlier), file)
	w.start = segment.GetEnd()
	w.pieces = nil
	return nil
}

// createSegment returns nil only if segment is number n of the log for all later writers.
func (l *Log) createSegment(ctx context.Context, n uint64, segment *binlogv1.Segment) error {
	err := storage.Retry(ctx, func() error { return l.cfg.Repo.CreateExclusive(ctx, l.segmentKey(n), segment) })
	if errors.Is(err, storage.ErrExists) {
		// An earlier request may have succeeded without a response. An attempt ends with its first
		// error, so it never has two segments with one number.
		var stored *binlogv1.Segment
		if stored, err = l.fetchSegment(ctx, n); err == nil && stored.GetAttempt() != segment.GetAttempt() {
			err = errTaken
		}
	}
	if storage.IsUnavailable(err) {
		return err
	}
	// A free key proves too little. While this process was paused, a later writer may have stored
	// segment n, and deleted it when it expired. Such a writer has replaced the holder before.
	return cmp.Or(storage.Retry(ctx, func() error { return l.Confirm(ctx) }), err)
}
