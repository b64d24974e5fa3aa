package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/weave"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/storage/storagetest"
)

const (
	mysqlVersion, mariaDBVersion = "8.4.3", "10.11.14-MariaDB-0+deb12u2"
	testUUID                     = "3e11fa47-71ca-41e1-9e33-c80aa9429562"
	committed                    = 1_700_000_000
)

func eachFlavor(t *testing.T, test func(*fixture)) {
	for _, version := range []string{mysqlVersion, mariaDBVersion} {
		t.Run(version, func(t *testing.T) { test(newFixture(t, version)) })
	}
}

// fixture is an empty log in memory.
type fixture struct {
	t        testing.TB
	memory   *storagetest.Memory
	settings atomic.Pointer[Settings]
}

func newFixture(t testing.TB, version string) *fixture {
	fx := &fixture{t: t, memory: new(storagetest.Memory)}
	fx.settings.Store(&Settings{Retention: 1000 * time.Hour, MaxBytes: 1 << 40, ServerVersion: version})
	fx.must(Create(t.Context(), fx.repo(fx.memory), testUUID))
	return fx
}

func (fx *fixture) must(err error) {
	fx.t.Helper()
	if err != nil {
		fx.t.Fatal(err)
	}
}

func (fx *fixture) change(edit func(*Settings)) {
	settings := *fx.settings.Load()
	edit(&settings)
	fx.settings.Store(&settings)
}

func (fx *fixture) repo(s storage.Store) *storage.Repository {
	repo, err := storage.New(s, storage.Config{URL: "memory"})
	fx.must(err)
	return repo
}

// newLog returns a Log that reaches the objects through s.
func (fx *fixture) newLog(s storage.Store) *Log {
	l := New(Config{
		Repo: fx.repo(s), Settings: func() Settings { return *fx.settings.Load() },
		Record: &topov1.MergedBinlog{Uuid: new(testUUID), ServerId: new(uint32(77)), DomainId: new(uint32(5))},
	})
	fx.t.Cleanup(l.Close)
	return l
}

func (fx *fixture) open() *Log {
	fx.t.Helper()
	l := fx.newLog(fx.memory)
	fx.must(l.Open(fx.t.Context()))
	return l
}

func (fx *fixture) objects(dir string) []string {
	names, err := fx.memory.List(fx.t.Context(), rootDir+"/"+testUUID+dir, true)
	fx.must(err)
	return names
}

// insert returns the events for shop.TABLE (id INT, v LONGBLOB) with one row for each size of v.
func (fx *fixture) insert(table string, id int, sizes ...int) *changev1.RowEvents {
	const long, blob, writeV1, writeV2 = 3, 252, 23, 30
	rows := &changev1.RowEvents{
		Database: new("shop"), Table: &table, TableFlags: new(uint32(1)), TableMap: []byte{2, long, blob, 1, 4, 0},
		Type: new(uint32(writeV2)),
	}
	extra := []byte{2, 0}
	if strings.Contains(fx.settings.Load().ServerVersion, "MariaDB") {
		rows.Type = new(uint32(writeV1))
		extra = nil
	}
	for _, size := range sizes {
		body := append(slices.Clone(extra), 2, 0xff, 0) // the columns, their bitmap, and no NULL
		body = binary.LittleEndian.AppendUint32(body, uint32(id))
		body = binary.LittleEndian.AppendUint32(body, uint32(size))
		rows.Bodies = append(rows.Bodies, append(body, make([]byte, size)...))
	}
	return rows
}

func rowsOf(list ...*changev1.RowEvents) weave.Rows {
	return func(yield func(*changev1.RowEvents, error) bool) {
		for _, rows := range list {
			if !yield(rows, nil) {
				return
			}
		}
	}
}

// checkpointAt returns a checkpoint that stands for a number of transactions.
func checkpointAt(n int) *binlogv1.Checkpoint { return &binlogv1.Checkpoint{Started: new(int64(n))} }

// commit stores the transaction that follows the checkpoint. Its rows have its number as their ID.
func (fx *fixture) commit(ctx context.Context, l *Log, table string, sizes ...int) (int, error) {
	n := int(l.Checkpoint().GetStarted()) + 1
	if err := l.AppendRows(ctx, committed, rowsOf(fx.insert(table, n, sizes...))); err != nil {
		return 0, err
	}
	_, err := l.Flush(ctx, checkpointAt(n))
	return n, err
}

func (fx *fixture) mustCommit(l *Log, sizes ...int) {
	fx.t.Helper()
	_, err := fx.commit(fx.t.Context(), l, "t", sizes...)
	fx.must(err)
}

func at(file uint32, offset uint64) *binlogv1.ReadRequest {
	return &binlogv1.ReadRequest{
		StopsAtEnd: new(true), Start: &binlogv1.ReadRequest_At{At: &binlogv1.Position{File: &file, Offset: &offset}},
	}
}

func after(transactions uint64) *binlogv1.ReadRequest {
	return &binlogv1.ReadRequest{
		StopsAtEnd: new(true), Start: &binlogv1.ReadRequest_AfterTransactions{AfterTransactions: transactions},
	}
}

// result is what a Read has sent.
type result struct {
	start  place
	format []byte
	// files has the bytes of each file from the start on.
	files [][]byte
}

func read(ctx context.Context, l *Log, req *binlogv1.ReadRequest) (out result, _ error) {
	var next place
	err := l.Read(ctx, req, func(r *binlogv1.ReadResponse) error {
		start := place{file: r.GetStart().GetFile(), offset: r.GetStart().GetOffset()}
		switch {
		case out.files == nil:
			out = result{start: placeOf(r.GetStart()), format: r.GetFormat(), files: [][]byte{nil}}
		case start == place{file: next.file + 1, offset: firstOffset}:
			out.files = append(out.files, nil)
		case start != next:
			return fmt.Errorf("a response starts at %v instead of %v", start, next)
		}
		last := &out.files[len(out.files)-1]
		*last = append(*last, r.GetEvents()...)
		next = place{file: start.file, offset: start.offset + uint64(len(r.GetEvents()))}
		return nil
	}, func(Progress) {})
	return out, err
}

// decoded is a whole log that has been verified.
type decoded struct {
	result
	// events has the start of each event, and gtids that of each transaction.
	events, gtids []place
	// contents describes each transaction, as "TABLE:ID" of its first row or by its statement.
	contents []string
	versions []string
}

// decode reads all retained files with the real decoder, and verifies what a replica relies on.
func (fx *fixture) decode(l *Log) (out decoded) {
	fx.t.Helper()
	summary, _ := l.Summary()
	var err error
	out.result, err = read(fx.t.Context(), l, at(summary.Files[0].GetNumber(), firstOffset))
	fx.must(err)
	if len(out.files) != len(summary.Files) || !bytes.HasPrefix(out.files[0], out.format) {
		fx.t.Fatalf("read %d of %d files, or with another format event", len(out.files), len(summary.Files))
	}
	decoder := event.NewDecoder()
	tables := map[uint64]string{}
	p := out.start
	for i, file := range out.files {
		p = place{summary.Files[i].GetNumber(), firstOffset, p.transactions}
		want := func(what string, got, want any) {
			fx.t.Helper()
			if fmt.Sprint(got) != fmt.Sprint(want) {
				fx.t.Fatalf("at %v, %s is %v, want %v", p, what, got, want)
			}
		}
		want("the size of the file", summary.Files[i].GetSize(), firstOffset+len(file))
		want("the count of earlier transactions", summary.Files[i].GetTransactionsBefore(), p.transactions)
		var end uint64 // of a MySQL transaction
		var content string
		var isRotated, isStatementOpen bool
		for len(file) > 0 {
			size := event.ParseHeader(file).Size
			decoder.Feed(file[:size])
			e, err := decoder.Next()
			fx.must(err)
			want("the end offset", e.End, p.offset+uint64(size))
			out.events = append(out.events, p)
			isComplete := false
			switch body := e.Body.(type) {
			case *event.Format:
				out.versions = append(out.versions, body.Server)
			case *event.PreviousGTIDs:
				want("the previous GTIDs", body.Set.Count(), p.transactions)
			case *event.GTIDList:
				want("the size of the GTID list", len(body.List), min(p.transactions, 1))
				for _, id := range body.List {
					want("the previous GTID", id, fmt.Sprint("5-77-", p.transactions))
				}
			case *event.GTID:
				want("the GTID", fmt.Sprint(body.SID, ":", body.Number), fmt.Sprint(testUUID, ":", p.transactions+1))
				want("the commit time", body.Committed, committed*1_000_000)
				const clockField = event.HeaderSize + 26
				earlier := p.transactions - summary.Files[i].GetTransactionsBefore()
				want("last_committed", binary.LittleEndian.Uint64(file[clockField:]), earlier)
				want("sequence_number", binary.LittleEndian.Uint64(file[clockField+8:]), earlier+1)
				end = p.offset + body.Length
				out.gtids = append(out.gtids, p)
			case *event.MariaDBGTID:
				want("the GTID", body.GTID, fmt.Sprint("5-77-", p.transactions+1))
				next := event.ParseHeader(file[size:]).Type
				want("the flags", []bool{body.Standalone, body.DDL}, slices.Repeat([]bool{next == event.TypeQuery}, 2))
				out.gtids = append(out.gtids, p)
			case *event.TableMap:
				want("an open statement", isStatementOpen, false)
				if name, isKnown := tables[body.Table.ID]; isKnown {
					want("the table of an ID", body.Table.Name, name)
				}
				tables[body.Table.ID] = body.Table.Name
			case *event.Rows:
				isStatementOpen = !body.Last
				if content == "" && body.Next() {
					id := binary.LittleEndian.Uint32(body.Encoded.Body[bytes.IndexByte(body.Encoded.Body, 0xff)+2:])
					content = fmt.Sprint(body.Table.Name, ":", id)
				}
				fx.must(body.Err())
			case *event.Query:
				if isComplete = string(body.Text) != "BEGIN"; isComplete {
					content = string(body.Text)
				}
			case *event.XID:
				want("an open statement", isStatementOpen, false)
				isComplete = true
			case *event.Rotate:
				want("the next file", *body, event.Rotate{File: fmt.Sprintf("binlog.%06d", p.file+1), Position: 4})
				isRotated = true
			default:
				fx.t.Fatalf("at %v is an event of type %d", p, e.Type)
			}
			p.offset += uint64(size)
			file = file[size:]
			if isComplete {
				if end != 0 {
					want("the end of the transaction", p.offset, end)
				}
				p.transactions++
				out.contents = append(out.contents, content)
				content = ""
			}
		}
		want("a ROTATE event", isRotated, i < len(out.files)-1)
	}
	if p != placeOf(summary.End) {
		fx.t.Fatalf("the events end at %v, but the log at %v", p, summary.End)
	}
	return out
}

// wantNumbered requires that the log has exactly the transactions of its checkpoint, in order.
func (fx *fixture) wantNumbered(l *Log) decoded {
	fx.t.Helper()
	d := fx.decode(l)
	for i, content := range d.contents {
		if n := d.start.transactions + uint64(i) + 1; !strings.HasSuffix(content, fmt.Sprint(":", n)) {
			fx.t.Fatalf("transaction %d is %s", n, content)
		}
	}
	if got := int64(d.start.transactions) + int64(len(d.contents)); got != l.Checkpoint().GetStarted() {
		fx.t.Fatalf("the log has %d transactions, but its checkpoint %d", got, l.Checkpoint().GetStarted())
	}
	return d
}

// hooked passes each request that changes something through a function.
type hooked struct {
	storage.Store
	around func(key string, apply func() error) error
}

func (h hooked) Put(ctx context.Context, key string, data []byte, replace bool) error {
	return h.around(key, func() error { return h.Store.Put(ctx, key, data, replace) })
}

func (h hooked) Delete(ctx context.Context, key string) error {
	return h.around(key, func() error { return h.Store.Delete(ctx, key) })
}
