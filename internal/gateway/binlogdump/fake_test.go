package binlogdump

import (
	"context"
	"encoding/binary"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1/binlogv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

const testUUID, testPassword = "3e11fa47-71ca-11e1-9e33-c80aa9429562", "secret"

func testLog() Log {
	return Log{"shop", &topov1.MergedBinlog{Uuid: new(testUUID), ServerId: new(uint32(9)), DomainId: new(uint32(5))}}
}

func executed(t testing.TB, text string) *gtid.Set {
	set, err := gtid.ParseSet(text)
	if err != nil {
		t.Fatal(err)
	}
	return &set
}

type storedEvent struct {
	at  place
	raw []byte
	// before counts the transactions that are complete at its start.
	before uint64
}

// fakeLog is a LogService whose transactions have only a GTID event, and a commit.
type fakeLog struct {
	binlogv1connect.UnimplementedLogServiceHandler
	mariaDB      bool
	events       []storedEvent
	files        []*binlogv1.File
	end          place
	transactions uint64
	// chunk is the size of the responses. interrupt, if set, can fail a stream before each of them.
	chunk     int
	interrupt func() error
}

// newFakeLog returns a log whose files have the given numbers of transactions.
func newFakeLog(mariaDB bool, files ...int) *fakeLog {
	l := &fakeLog{mariaDB: mariaDB, chunk: 1 << 20}
	for i, transactions := range files {
		number := uint32(i + 1)
		if i > 0 {
			l.add(event.TypeRotate, bodyOf(rotateEvent(9, place{number, firstOffset}, true)))
		}
		l.end = place{number, firstOffset}
		l.files = append(l.files, &binlogv1.File{Number: &number, TransactionsBefore: new(l.transactions)})
		l.add(event.TypeFormat, make([]byte, 100))
		if mariaDB {
			l.add(event.TypeMariaGTIDList, bodyOf(gtidListEvent(testLog(), l.transactions, l.end, false)))
		}
		for range transactions {
			l.addTransaction(8)
		}
	}
	return l
}

func (l *fakeLog) addTransaction(commitBytes int) {
	number := binary.LittleEndian.AppendUint64(nil, l.transactions+1)
	if l.mariaDB {
		l.add(event.TypeMariaGTID, append(number, make([]byte, 11)...))
	} else {
		l.add(event.TypeGTID, append(make([]byte, 17), number...))
	}
	l.add(event.TypeXID, make([]byte, commitBytes))
	l.transactions++
}

func (l *fakeLog) add(kind event.Type, body []byte) {
	end := l.end.offset + uint64(event.HeaderSize+len(body)+event.ChecksumSize)
	raw := encode(event.Header{Time: 1, Type: kind, Server: 9, End: uint32(end)}, body)
	l.events = append(l.events, storedEvent{l.end, raw, l.transactions})
	l.end.offset = end
	l.files[len(l.files)-1].Size = &end
}

func (l *fakeLog) describe() *binlogv1.DescribeResponse {
	d := &binlogv1.DescribeResponse{Files: l.files, End: l.end.asStart().At, Flavor: new("mysql")}
	d.End.Transactions = &l.transactions
	if l.mariaDB {
		d.Flavor = new("mariadb")
	}
	return d
}

func (l *fakeLog) Describe(
	context.Context, *connect.Request[binlogv1.DescribeRequest],
) (*connect.Response[binlogv1.DescribeResponse], error) {
	return connect.NewResponse(l.describe()), nil
}

func (l *fakeLog) Read(
	ctx context.Context, req *connect.Request[binlogv1.ReadRequest], out *connect.ServerStream[binlogv1.ReadResponse],
) error {
	if req.Header().Get(mergedlog.TokenHeader) != mergedlog.Token(testPassword) {
		return connect.NewError(connect.CodeUnauthenticated, errors.New("wrong token"))
	}
	events := append(slices.Clone(l.events), storedEvent{at: l.end, before: l.transactions})
	first := slices.IndexFunc(events, func(e storedEvent) bool {
		if at := req.Msg.GetAt(); at != nil {
			return e.at == placeOf(at) || placeOf(at) == l.endOfFileBefore(e.at)
		}
		return e.before == req.Msg.GetAfterTransactions()
	})
	if first < 0 {
		return connect.NewError(connect.CodeOutOfRange, errors.New("no event starts there"))
	}
	opening := &binlogv1.ReadResponse{Start: events[first].at.asStart().At, Format: l.events[0].raw}
	opening.Start.Transactions = &events[first].before
	if err := out.Send(opening); err != nil {
		return err
	}
	for rest := l.events[first:]; len(rest) > 0; {
		at := rest[0].at
		var file []byte
		for ; len(rest) > 0 && rest[0].at.file == at.file; rest = rest[1:] {
			file = append(file, rest[0].raw...)
		}
		for part := range slices.Chunk(file, l.chunk) {
			if l.interrupt != nil {
				if err := l.interrupt(); err != nil {
					return err
				}
			}
			if err := out.Send(&binlogv1.ReadResponse{Start: at.asStart().At, Events: part}); err != nil {
				return err
			}
			at.offset += uint64(len(part))
		}
	}
	if !req.Msg.GetStopsAtEnd() {
		<-ctx.Done()
	}
	return nil
}

// endOfFileBefore returns the other name of a place that starts a file, and otherwise that place.
func (l *fakeLog) endOfFileBefore(at place) place {
	for _, file := range l.files {
		if at == (place{file.GetNumber() + 1, firstOffset}) {
			return place{file.GetNumber(), file.GetSize()}
		}
	}
	return at
}

// serve returns a client of two control nodes, the second of which writes the log.
func (l *fakeLog) serve(t *testing.T) *Client {
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	t.Cleanup(other.Close)
	_, handler := binlogv1connect.NewLogServiceHandler(l)
	writer := httptest.NewServer(handler)
	t.Cleanup(writer.Close)
	c := NewClient(nil, func() string { return testPassword })
	t.Cleanup(c.http.CloseIdleConnections)
	c.setNodes([]string{other.Listener.Addr().String(), writer.Listener.Addr().String()})
	c.setNodes(nil) // the registrations have expired
	return c
}
