package store

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/storage/storagetest"
)

var errEnough = errors.New("the test has read enough")

// peek returns the start of a Read and the first events that it sends.
func peek(ctx context.Context, l *Log, req *binlogv1.ReadRequest) (start place, events []byte, _ error) {
	err := l.Read(ctx, req, func(r *binlogv1.ReadResponse) error {
		if r.Format != nil {
			start = placeOf(r.GetStart())
		}
		if events = r.GetEvents(); len(events) > 0 {
			return errEnough
		}
		return nil
	}, func(Progress) {})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return start, events, err
}

func TestEveryPosition(t *testing.T) {
	eachFlavor(t, func(fx *fixture) {
		ctx, t := fx.t.Context(), fx.t
		fx.change(func(s *Settings) { s.MaxBytes = 100 << 20 })
		l := fx.open()
		for i := range 12 {
			fx.must(l.AppendStatement(ctx, committed, statement("DROP TABLE a")))
			fx.mustCommit(l, 10, 20)
			switch i {
			case 3:
				fx.mustCommit(l, 3<<20, 3<<20, 10)
			case 6: // an event that needs several chunks, between others
				fx.mustCommit(l, 10, 9<<20, 20, 8<<20, 30)
			case 9:
				l = fx.open() // its segment has no events
			}
		}
		d := fx.decode(l)
		if len(d.files) != 2 {
			t.Fatalf("the log has %d files", len(d.files))
		}
		l = fx.open()
		wantStart := func(req *binlogv1.ReadRequest, want place) {
			start, events, err := peek(ctx, l, req)
			rest := d.files[want.file-1][want.offset-firstOffset:]
			if err != nil || start != want || !bytes.HasPrefix(rest, events) {
				t.Fatalf("%v starts at %v, want %v, or has other events: %v", req, start, want, err)
			}
			if len(events) == 0 && len(rest) > 0 {
				t.Fatalf("%v has no events", req)
			}
		}
		for _, p := range d.events {
			wantStart(at(p.file, p.offset), p)
			if _, _, err := peek(ctx, l, at(p.file, p.offset+1)); !errors.Is(err, ErrPosition) {
				t.Fatalf("the byte after %v gives %v", p, err)
			}
		}
		for _, p := range d.gtids {
			wantStart(after(p.transactions), p)
		}
		summary, _ := l.Summary()
		end := placeOf(summary.End)
		wantStart(after(end.transactions), end)
		wantStart(at(end.file, end.offset), end)
		wantStart(at(1, summary.Files[0].GetSize()), place{2, firstOffset, summary.Files[1].GetTransactionsBefore()})
		invalid := []*binlogv1.ReadRequest{
			after(end.transactions + 1), at(end.file, end.offset+1), at(3, firstOffset), at(0, firstOffset), at(1, 0),
			at(1, summary.Files[0].GetSize()+1),
		}
		for i, p := range d.events[1:] { // the second chunk of a large event
			if before := d.events[i]; p.file == before.file && p.offset-before.offset > chunkBytes {
				invalid = append(invalid, at(p.file, before.offset+chunkBytes))
			}
		}
		for _, req := range invalid {
			if _, _, err := peek(ctx, l, req); !errors.Is(err, ErrPosition) {
				t.Errorf("%v gives %v", req, err)
			}
		}
	})
}

func TestSearchReadsFewSegments(t *testing.T) {
	fx := newFixture(t, mariaDBVersion)
	l := fx.open()
	for range groupSegments + 100 {
		fx.mustCommit(l, 1)
	}
	counted := &storagetest.Counted{Store: fx.memory}
	l = fx.newLog(counted)
	fx.must(l.Open(t.Context()))
	start, _, err := peek(t.Context(), l, after(777))
	fx.must(err)
	const toOpen, toSearch = 8, 11
	if n := counted.Requests.Load(); start.transactions != 777 || n > toOpen+toSearch+maxPrefetches {
		t.Errorf("found %v with %d requests", start, n)
	}
	fx.wantNumbered(l)
}

func TestFollowing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		fx := newFixture(t, mariaDBVersion)
		l := fx.open()
		fx.mustCommit(l, 1)
		var received []byte
		var responses int
		var progress Progress
		ended := make(chan error)
		go func() {
			ended <- l.Read(t.Context(), &binlogv1.ReadRequest{}, func(r *binlogv1.ReadResponse) error {
				received = append(received, r.GetEvents()...)
				responses++
				return nil
			}, func(p Progress) { progress = p })
		}()
		fx.must(retry.Sleep(t.Context(), 10*time.Second+time.Millisecond))
		synctest.Wait()
		if responses < 10 {
			t.Errorf("an idle log sent %d responses in 10 s", responses)
		}

		before := len(received)
		fx.must(l.AppendRows(t.Context(), committed, rowsOf(fx.insert("discarded", 2, 1))))
		synctest.Wait()
		if len(received) != before {
			t.Error("a reader got events that are not stored")
		}
		fx.must(l.Open(t.Context()))
		fx.mustCommit(l, 1)
		synctest.Wait()
		d := fx.wantNumbered(l)
		if !bytes.Equal(received, d.files[0][d.gtids[0].offset-firstOffset:]) || d.contents[1] != "t:2" {
			t.Errorf("the reader got %d bytes of a log with %q", len(received), d.contents)
		}
		if progress.Sent.GetTransactions() != 2 || !progress.Waiting.IsZero() {
			t.Errorf("a reader that has everything reports %v", progress)
		}
		l.Close()
		if err := <-ended; !errors.Is(err, ErrClosed) {
			t.Errorf("Close ends a reader with %v", err)
		}
	})
}

// TestFootprintOfLargeTransaction stores and reads a transaction whose offsets exceed 32 bits.
func TestFootprintOfLargeTransaction(t *testing.T) {
	testenv.Require(t, testenv.Full)
	const rowBytes, rowCount, maxHeap = 1 << 20, 4200, 150 << 20
	fx := newFixture(t, mysqlVersion)
	l := fx.open()
	var peak uint64
	measure := func() {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		peak = max(peak, stats.HeapAlloc)
	}
	rows := fx.insert("t", 1, rowBytes)
	fx.must(l.AppendRows(t.Context(), committed, func(yield func(*changev1.RowEvents, error) bool) {
		for i := 0; i < rowCount && yield(rows, nil); i++ {
			if i%500 == 15 {
				measure()
			}
		}
	}))
	_, err := l.Flush(t.Context(), checkpointAt(1))
	fx.must(err)

	decoder := event.NewDecoder()
	var pending []byte
	var gtidStart, length, lastRows, xidEnd uint64
	offset, count := uint64(firstOffset), 0
	fx.must(l.Read(t.Context(), at(1, firstOffset), func(r *binlogv1.ReadResponse) error {
		pending = append(pending, r.GetEvents()...)
		rest := pending
		for xidEnd == 0 && len(rest) >= event.HeaderSize && len(rest) >= int(event.ParseHeader(rest).Size) {
			decoder.Feed(rest[:event.ParseHeader(rest).Size])
			e, err := decoder.Next()
			fx.must(err)
			switch body := e.Body.(type) {
			case *event.GTID:
				gtidStart = offset
				length = body.Length
			case *event.Rows:
				lastRows = offset
				count++
				if count%500 == 0 {
					measure()
				}
			case *event.XID:
				xidEnd = offset + uint64(e.Size)
			}
			offset += uint64(e.Size)
			if e.End != uint32(offset) {
				t.Fatalf("the event that ends at %d says %d", offset, e.End)
			}
			rest = rest[e.Size:]
		}
		pending = append(pending[:0], rest...)
		return nil
	}, func(Progress) {}))
	if count != rowCount || xidEnd != gtidStart+length || lastRows <= 1<<32 {
		t.Errorf("read %d rows up to %d, in a transaction of %d bytes at %d", count, xidEnd, length, gtidStart)
	}
	if start, _, err := peek(t.Context(), l, at(1, lastRows)); err != nil || start != (place{1, lastRows, 0}) {
		t.Errorf("offset %d gives %v, %v", lastRows, start, err)
	}
	t.Logf("the heap had at most %d MiB", peak>>20)
	if peak > maxHeap {
		t.Errorf("the heap had %d MiB", peak>>20)
	}
}

func TestDamagedSegment(t *testing.T) {
	fx := newFixture(t, mysqlVersion)
	l := fx.open()
	for range 3 {
		fx.mustCommit(l, 1)
	}
	fx.must(fx.memory.Put(t.Context(), l.segmentKey(2), []byte("garbage"), true))
	if _, err := read(t.Context(), fx.open(), at(1, firstOffset)); !errcode.Has(err, errcode.BackupDamaged) {
		t.Errorf("got %v", err)
	}
}

// FuzzSegment replaces one segment with bytes that have a valid checksum.
func FuzzSegment(f *testing.F) {
	fill := func(t testing.TB) (*fixture, *Log) {
		fx := newFixture(t, mysqlVersion)
		fx.change(func(s *Settings) { s.MaxBytes = 2 * minFiles * minObjectCost })
		l := fx.open()
		for range 4 {
			fx.mustCommit(l, 1)
		}
		return fx, l
	}
	fx, l := fill(f)
	for n := range l.published.Load().head {
		segment, err := l.fetchSegment(f.Context(), n+1)
		fx.must(err)
		encoded, err := proto.Marshal(segment)
		fx.must(err)
		f.Add(uint8(n+1), encoded)
	}
	f.Fuzz(func(t *testing.T, n uint8, encoded []byte) {
		var segment binlogv1.Segment
		if proto.Unmarshal(encoded, &segment) != nil {
			return
		}
		fx, l := fill(t)
		fx.must(l.cfg.Repo.Replace(t.Context(), l.segmentKey(uint64(n%8)), &segment))
		l = fx.newLog(fx.memory)
		if l.Open(t.Context()) != nil {
			return
		}
		// Any error is acceptable, but no panic.
		offset := segment.GetEnd().GetOffset() - event.ChecksumSize
		for _, req := range []*binlogv1.ReadRequest{
			at(1, firstOffset), at(1, offset), at(2, offset), after(0), after(2), after(3),
		} {
			_, _ = read(t.Context(), l, req)
		}
		_, _ = fx.commit(t.Context(), l, "t", 1)
		_ = l.Sweep(t.Context())
	})
}
