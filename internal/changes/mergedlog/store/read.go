package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
)

const (
	// responseBytes limits the events in one response.
	responseBytes = 256 << 10
	// heartbeatInterval is the longest time without a response.
	heartbeatInterval = 500 * time.Millisecond
	// prefetchBytes is about how far a reader has the cache read ahead.
	prefetchBytes = 8 << 20
)

var errBadEvent = errors.New("the size of an event is invalid")

func (l *Log) segment(n uint64) *object {
	return l.cache.get(l.segmentKey(n), func(ctx context.Context) (*binlogv1.Segment, error) {
		return l.fetchSegment(ctx, n)
	})
}

func (l *Log) chunk(piece *binlogv1.Piece) *object {
	key := l.chunksDir() + "/" + piece.GetChunk()
	return l.cache.get(key, func(ctx context.Context) (*binlogv1.Segment, error) {
		chunk := new(binlogv1.Piece)
		err := l.fetch(ctx, key, chunk)
		return &binlogv1.Segment{Pieces: []*binlogv1.Piece{chunk}}, err
	})
}

// Progress says how far a Read has come.
type Progress struct {
	// Sent is the end of what has been sent. Its transactions lacks those of a segment that has
	// been sent only in part.
	Sent *binlogv1.Position
	// Waiting is when the events that are being sent were stored. It is zero if all have been sent.
	Waiting time.Time
}

// reader is the state of one Read.
type reader struct {
	*Log
	send     func(*binlogv1.ReadResponse) error
	progress func(Progress)
	// next is the number of the segment that has at, the place of the next byte to send.
	next uint64
	at   place
	// heartbeat is nil until the first response has been sent.
	heartbeat *time.Ticker
}

// place is a binlogv1.Position.
type place struct {
	file                 uint32
	offset, transactions uint64
}

func placeOf(p *binlogv1.Position) place {
	return place{p.GetFile(), p.GetOffset(), p.GetTransactions()}
}

func (p place) position() *binlogv1.Position {
	return &binlogv1.Position{File: &p.file, Offset: &p.offset, Transactions: &p.transactions}
}

// Read serves a request as binlogv1.LogService describes it, and reports its progress. The log
// must have a Summary. send may block, which holds back neither the writer nor the retention. The
// error wraps ErrPosition if the start is invalid, or if the next event expires before it is sent.
func (l *Log) Read(
	ctx context.Context, req *binlogv1.ReadRequest, send func(*binlogv1.ReadResponse) error, progress func(Progress),
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stop := context.AfterFunc(l.lifetime, func() { cancel(ErrClosed) })
	defer stop()

	r := &reader{Log: l, send: send, progress: progress}
	s := l.published.Load()
	var err error
	if req.GetAt() != nil {
		err = r.seekOffset(ctx, s, req.GetAt().GetFile(), req.GetAt().GetOffset())
	} else {
		err = r.seekTransaction(ctx, s, req.GetAfterTransactions())
	}
	if err != nil {
		return err
	}
	file := s.files[r.at.file-s.files[0].GetNumber()]
	e, err := newEncoder(l.cfg.Record, file.GetServerVersion())
	if err != nil {
		return err
	}
	if err := send(&binlogv1.ReadResponse{Start: r.at.position(), Format: e.formatEvent(file)}); err != nil {
		return err
	}
	r.heartbeat = time.NewTicker(heartbeatInterval)
	defer r.heartbeat.Stop()

	for {
		for ; r.next <= s.head; r.next++ {
			if err := r.sendSegment(ctx, s); err != nil {
				return err
			}
		}
		if req.GetStopsAtEnd() {
			return nil
		}
		if l.published.Load() == s {
			progress(Progress{Sent: r.at.position()})
		}
		if err := r.wait(ctx, s.replaced); err != nil {
			return err
		}
		s = l.published.Load()
	}
}

// wait sends heartbeats until done is closed.
func (r *reader) wait(ctx context.Context, done <-chan struct{}) error {
	var ticks <-chan time.Time
	if r.heartbeat != nil {
		ticks = r.heartbeat.C
	}
	for ctx.Err() == nil {
		select {
		case <-done:
			return nil
		case <-ticks:
			if err := r.sendEvents(nil); err != nil {
				return err
			}
		case <-ctx.Done():
		}
	}
	return context.Cause(ctx)
}

// load waits for an object of segment n.
func (r *reader) load(ctx context.Context, n uint64, o *object) (*binlogv1.Segment, error) {
	if err := r.wait(ctx, o.done); err != nil {
		return nil, err
	}
	// The cache can outlast the retention, which must not depend on it.
	if s := r.published.Load(); n < s.files[0].GetFirstSegment() {
		return nil, errExpired(s)
	}
	if o.err != nil && r.lifetime.Err() != nil {
		return nil, ErrClosed
	}
	return o.segment, o.err
}

// pieceEvents returns the bytes of a piece of segment n.
func (r *reader) pieceEvents(ctx context.Context, n uint64, piece *binlogv1.Piece) ([]byte, error) {
	if piece.Chunk == nil {
		return piece.GetEvents(), nil
	}
	chunk, err := r.load(ctx, n, r.chunk(piece))
	if err != nil {
		return nil, err
	}
	events := chunk.GetPieces()[0].GetEvents()
	if uint64(len(events)) != piece.GetSize() {
		return nil, errcode.New(errcode.BackupDamaged, r.segmentKey(n), "chunk "+piece.GetChunk()+" has another size")
	}
	return events, nil
}

// sendSegment sends what segment r.next has from r.at on.
func (r *reader) sendSegment(ctx context.Context, s *snapshot) error {
	segment, err := r.load(ctx, r.next, r.segment(r.next))
	if err != nil {
		return err
	}
	// Small segments take one round trip each, so a reader needs several at once to catch up.
	offset := segment.GetStart().GetOffset()
	ahead := min(prefetchBytes/max(segment.GetEnd().GetOffset()-offset, 1), maxPrefetches)
	for n := r.next + 1; n <= min(r.next+ahead, s.head) && r.cache.mayPrefetch(); n++ {
		r.segment(n)
	}
	if segment.GetStart().GetFile() != r.at.file {
		r.at = placeOf(segment.GetStart())
	}
	if r.at.offset < offset {
		return errcode.New(errcode.BackupDamaged, r.segmentKey(r.next), "it does not continue the segment before it")
	}

	pieces := segment.GetPieces()
	for i, piece := range pieces {
		start := offset
		offset += pieceSize(piece)
		if offset <= r.at.offset {
			continue
		}
		r.progress(Progress{Sent: r.at.position(), Waiting: segment.GetStored().AsTime()})
		for _, later := range pieces[i+1 : min(i+1+prefetchBytes/chunkBytes, len(pieces))] {
			if later.Chunk != nil && r.cache.mayPrefetch() {
				r.chunk(later)
			}
		}
		events, err := r.pieceEvents(ctx, r.next, piece)
		if err != nil {
			return err
		}
		for part := range slices.Chunk(events[r.at.offset-start:], responseBytes) {
			if err := r.sendEvents(part); err != nil {
				return err
			}
		}
	}
	r.at.transactions = segment.GetEnd().GetTransactions()
	return nil
}

func (r *reader) sendEvents(events []byte) error {
	start := &binlogv1.Position{File: new(r.at.file), Offset: new(r.at.offset)}
	r.at.offset += uint64(len(events))
	err := r.send(&binlogv1.ReadResponse{Start: start, Events: events})
	r.heartbeat.Reset(heartbeatInterval)
	return err
}

func errExpired(s *snapshot) error {
	return fmt.Errorf("%w: it has expired, and the log now starts with %s, after transaction %d; start the consumer "+
		"again from a new dump", ErrPosition, mergedlog.FileName(s.files[0].GetNumber()),
		s.files[0].GetTransactionsBefore())
}

// errAhead returns the error for a start beyond the end. That is fatal to a consumer, which may
// well have come from a later writer.
func (r *reader) errAhead(ctx context.Context, s *snapshot) error {
	if err := r.Confirm(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: it is ahead of the log, which ends at offset %d of %s, after transaction %d", ErrPosition,
		s.end.GetOffset(), mergedlog.FileName(s.end.GetFile()), s.end.GetTransactions())
}

// search sets r.next to the first segment of s.files[index] whose end is past a place, and returns
// that segment. It returns nil and sets r.next to the one after the file if there is none.
func (r *reader) search(
	ctx context.Context, s *snapshot, index int, isPast func(end *binlogv1.Position) bool,
) (found *binlogv1.Segment, _ error) {
	low, high := s.files[index].GetFirstSegment(), s.head+1
	if index+1 < len(s.files) {
		high = s.files[index+1].GetFirstSegment()
	}
	for low < high {
		middle := low + (high-low)/2
		segment, err := r.load(ctx, middle, r.segment(middle))
		if err != nil {
			return nil, err
		}
		if segment.GetFile().GetNumber() != s.files[index].GetNumber() {
			return nil, errcode.New(errcode.BackupDamaged, r.segmentKey(middle), "it belongs to another file")
		}
		if isPast(segment.GetEnd()) {
			found = segment
			high = middle
		} else {
			low = middle + 1
		}
	}
	r.next = low
	return found, nil
}

// seekTransaction goes to the GTID event that follows a number of transactions, or to the end.
func (r *reader) seekTransaction(ctx context.Context, s *snapshot, count uint64) error {
	switch {
	case count < s.files[0].GetTransactionsBefore():
		return errExpired(s)
	case count > s.end.GetTransactions():
		return r.errAhead(ctx, s)
	case count == s.end.GetTransactions():
		r.next = s.head + 1
		r.at = placeOf(s.end)
		return nil
	}
	index := sort.Search(len(s.files), func(i int) bool { return s.files[i].GetTransactionsBefore() > count }) - 1
	segment, err := r.search(ctx, s, index, func(end *binlogv1.Position) bool { return end.GetTransactions() > count })
	if err != nil {
		return err
	}
	found, err := r.walk(ctx, segment, 0, func(p place, isGTID bool) bool { return isGTID && p.transactions == count })
	if err == nil && !found {
		return errcode.New(errcode.BackupDamaged, r.segmentKey(r.next), fmt.Sprintf("it lacks transaction %d", count+1))
	}
	return err
}

// seekOffset goes to an event, or to the end of a file.
func (r *reader) seekOffset(ctx context.Context, s *snapshot, file uint32, offset uint64) error {
	switch last := s.end.GetFile(); {
	case file < s.files[0].GetNumber():
		return errExpired(s)
	case file > last, file == last && offset > s.end.GetOffset():
		return r.errAhead(ctx, s)
	case file == last && offset == s.end.GetOffset():
		return r.seekTransaction(ctx, s, s.end.GetTransactions())
	}
	index := int(file - s.files[0].GetNumber())
	if offset == s.files[index].GetSize() { // after the ROTATE event
		return r.seekOffset(ctx, s, file+1, firstOffset)
	}
	segment, err := r.search(ctx, s, index, func(end *binlogv1.Position) bool { return end.GetOffset() > offset })
	if err != nil {
		return err
	}
	found, err := r.walk(ctx, segment, offset, func(p place, _ bool) bool { return p.offset == offset })
	if err == nil && !found {
		return fmt.Errorf("%w: no event starts at offset %d of %s", ErrPosition, offset, mergedlog.FileName(file))
	}
	return err
}

// walk sets r.at to the first event that matches in segment r.next, which may be nil. It skips all
// chunks but the one that has offset.
func (r *reader) walk(
	ctx context.Context, segment *binlogv1.Segment, offset uint64, matches func(p place, isGTID bool) bool,
) (found bool, _ error) {
	at := placeOf(segment.GetStart())
	begun := at.transactions
	for _, piece := range segment.GetPieces() {
		end := at.offset + pieceSize(piece)
		hasOffset := at.offset <= offset && offset < end
		if piece.GetContinues() || piece.Chunk != nil && !hasOffset {
			at.offset = end
			continue
		}
		events, err := r.pieceEvents(ctx, r.next, piece)
		if err != nil {
			return false, err
		}
		for len(events) > 0 {
			if len(events) < event.HeaderSize || event.ParseHeader(events).Size < event.HeaderSize {
				return false, errcode.Wrap(errcode.BackupDamaged, errBadEvent, r.segmentKey(r.next))
			}
			header := event.ParseHeader(events)
			isGTID := header.Type == event.TypeGTID || header.Type == event.TypeMariaGTID
			if isGTID || header.Type == event.TypeRotate {
				at.transactions = begun // the one before is complete
			}
			if matches(at, isGTID) {
				r.at = at
				return true, nil
			}
			if isGTID {
				begun++
			}
			size := min(len(events), int(header.Size)) // the rest is in the next pieces
			at.offset += uint64(size)
			events = events[size:]
		}
	}
	return false, nil
}
