package store

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/weave"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const (
	// chunkBytes limits a chunk, and a transaction that is stored inside its segment.
	chunkBytes = 4 << 20
	// parallelUploads limits the chunks in flight.
	parallelUploads = 3
	// maxTableBytes limits the table definitions whose IDs a writer remembers.
	maxTableBytes = 16 << 20
	// reservedTableBits are all set in the IDs with which servers mark an event without a table.
	reservedTableBits = 1<<24 - 1
)

// AppendRows appends one transaction, unless rows yields nothing. committed is in seconds since
// 1970. The memory that it needs depends only on the largest event.
func (l *Log) AppendRows(ctx context.Context, committed uint32, rows weave.Rows) error {
	return l.appendTransaction(ctx, identity{committed: committed}, func(t *transaction) error {
		for events, err := range rows {
			if err == nil {
				err = t.addRows(events)
			}
			if err != nil {
				return err
			}
		}
		if t.isEmpty() {
			return nil
		}
		return t.add(xidEvent(t.id.number))
	})
}

// AppendStatement appends a statement as a transaction of its own.
func (l *Log) AppendStatement(ctx context.Context, committed uint32, s *changev1.Statement) error {
	return l.appendTransaction(ctx, identity{committed: committed, isStandalone: true}, func(t *transaction) error {
		query, err := t.w.encoder.statementEvent(s, t.id.number)
		if err != nil {
			return err
		}
		return t.add(query)
	})
}

// transaction collects the events that follow a GTID event.
type transaction struct {
	w  *writer
	id identity
	// events have not been sealed. They follow the chunks.
	events []byte

	// The remaining fields are for a transaction that is too large for its segment.
	ctx        context.Context
	uploads    *errgroup.Group
	dir        string
	chunks     []*binlogv1.Piece
	chunkBytes uint64
}

// appendTransaction appends the events that fill adds. It completes id.
func (l *Log) appendTransaction(ctx context.Context, id identity, fill func(*transaction) error) error {
	return l.write(func(w *writer) error {
		id.number = w.transactions + 1
		id.inFile = id.number - w.file().GetTransactionsBefore()
		if id.committed == 0 { // consumers take such an event for one that is in no file
			id.committed = uint32(time.Now().Unix())
		}
		t := &transaction{w: w, id: id, events: w.scratch[:0], ctx: ctx}
		err := fill(t)
		if err == nil && t.isEmpty() {
			return nil
		}
		first := w.encoder.gtidEvent(id, t.chunkBytes+uint64(len(t.events)))
		isLarge := t.uploads != nil || len(t.events) > chunkBytes
		if err == nil && isLarge {
			err = t.upload(first.size())
		}
		if t.uploads != nil {
			err = cmp.Or(t.uploads.Wait(), err)
		}
		if err != nil {
			return err
		}

		before := w.offset
		w.appendSealed(w.encoder.appendEvent(nil, id.committed, first))
		if isLarge {
			w.pieces = append(w.pieces, t.chunks...)
			w.offset += t.chunkBytes
			w.scratch = nil
		} else {
			w.appendSealed(t.events)
			w.scratch = t.events
		}
		w.transactions++
		l.buffered.Add(int64(w.offset - before))
		return nil
	})
}

func (t *transaction) isEmpty() bool { return len(t.events) == 0 && len(t.chunks) == 0 }

// addRows adds row events as one statement.
func (t *transaction) addRows(rows *changev1.RowEvents) error {
	bodies := rows.GetBodies()
	if len(bodies) == 0 {
		return nil
	}
	if t.isEmpty() && !t.w.encoder.server.IsMariaDB() { // MariaDB's GTID event replaces BEGIN
		if err := t.add(beginEvent()); err != nil {
			return err
		}
	}
	definition, err := appendDefinition(nil, rows)
	if err != nil {
		return err
	}
	id := appendTableID(nil, t.w.tableID(definition))
	if err := t.add(unsealed{kind: typeTableMap, head: id, tail: definition}); err != nil {
		return err
	}
	for i, body := range bodies {
		flags := uint16(rows.GetFlags())
		if i == len(bodies)-1 {
			flags |= event.FlagStatementEnded
		}
		head := binary.LittleEndian.AppendUint16(id, flags)
		if err := t.add(unsealed{kind: event.Type(rows.GetType()), head: head, tail: body}); err != nil {
			return err
		}
	}
	return nil
}

// tableID returns the log's ID for a definition. Consumers cache definitions by ID, so none is ever
// used again for another. The shards' own IDs would be.
func (w *writer) tableID(definition []byte) uint64 {
	if id, ok := w.tableIDs[string(definition)]; ok {
		return id
	}
	if w.tableBytes > maxTableBytes {
		clear(w.tableIDs)
		w.tableBytes = 0
	}
	w.lastTableID++
	if w.lastTableID&reservedTableBits == reservedTableBits {
		w.lastTableID += 2 // a reader of 24 or 32 bits would take the next one for 0
	}
	w.tableIDs[string(definition)] = w.lastTableID
	w.tableBytes += len(definition)
	return w.lastTableID
}

func (t *transaction) add(u unsealed) error {
	// Offsets are unknown until the size of the GTID event is, which is certain from longLength on.
	isFull := len(t.events) >= longLength || t.uploads != nil && len(t.events)+u.size() > chunkBytes
	if isFull {
		if err := t.upload(t.w.encoder.gtidEvent(t.id, longLength).size()); err != nil {
			return err
		}
	}
	t.events = t.w.encoder.appendEvent(t.events, t.id.committed, u)
	return nil
}

// upload starts to store the events as chunks. gtidBytes is the size of the GTID event. The chunks
// are no part of the log until a segment names them.
func (t *transaction) upload(gtidBytes int) error {
	l := t.w.log
	if t.uploads == nil {
		t.uploads, t.ctx = errgroup.WithContext(t.ctx)
		t.uploads.SetLimit(parallelUploads)
		t.dir = fmt.Sprintf("%012d-%s", t.w.head+1, rand.Text())
	}
	seal(t.events, t.w.offset+uint64(gtidBytes)+t.chunkBytes)
	for _, piece := range cut(t.events) {
		name := fmt.Sprintf("%s/%06d", t.dir, len(t.chunks))
		size := uint64(len(piece.GetEvents()))
		t.chunks = append(t.chunks, &binlogv1.Piece{Chunk: &name, Size: &size, Continues: piece.Continues})
		t.chunkBytes += size
		t.uploads.Go(func() error {
			return storage.Retry(t.ctx, func() error { return l.cfg.Repo.Create(t.ctx, l.chunksDir()+"/"+name, piece) })
		})
	}
	t.events = make([]byte, 0, chunkBytes)
	return context.Cause(t.ctx)
}

// cut divides whole events into pieces of at most chunkBytes. An event is split only if it is
// larger than that, and then has its pieces for itself. So one piece suffices to find any event.
func cut(events []byte) (pieces []*binlogv1.Piece) {
	for len(events) > 0 {
		size := int(event.ParseHeader(events).Size)
		for size < len(events) {
			next := int(event.ParseHeader(events[size:]).Size)
			if size+next > chunkBytes {
				break
			}
			size += next
		}
		for from := 0; from < size; from += chunkBytes {
			part := events[from:min(from+chunkBytes, size)]
			pieces = append(pieces, &binlogv1.Piece{Events: part, Continues: new(from > 0)})
		}
		events = events[size:]
	}
	return pieces
}
