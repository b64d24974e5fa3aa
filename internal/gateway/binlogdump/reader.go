package binlogdump

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1/binlogv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

const (
	// firstOffset is that of the first event in a file.
	firstOffset = 4
	// maxEventBytes is the limit of servers.
	maxEventBytes = 1 << 30
	// unreservedBytes is the size up to which an event does not count against the gateway's memory.
	unreservedBytes = 256 << 10
	// outageLimit is how long a stream waits for a writer. Its consumer gets heartbeats meanwhile,
	// and would report no lag however long that lasted.
	outageLimit = 5 * time.Minute
	// resumeDelay spares a control node whose reads fail each time.
	resumeDelay = 100 * time.Millisecond
)

// place is the start or the end of an event.
type place struct {
	file   uint32
	offset uint64
}

func placeOf(p *binlogv1.Position) place { return place{p.GetFile(), p.GetOffset()} }

func (p place) String() string { return fmt.Sprintf("%s:%d", mergedlog.FileName(p.file), p.offset) }

func (p place) asStart() *binlogv1.ReadRequest_At {
	return &binlogv1.ReadRequest_At{At: &binlogv1.Position{File: &p.file, Offset: &p.offset}}
}

// errAwake is the result of a wait that its timer has ended.
var errAwake = errors.New("the timer has fired")

// reader returns the stored events in order, whichever control nodes write them. It holds one
// response and one event, and is not safe for concurrent use.
type reader struct {
	client  *Client
	request *binlogv1.ReadRequest
	memory  wire.Meter

	// first has the starting position and its FORMAT_DESCRIPTION event.
	first *binlogv1.ReadResponse
	// at is where the next event starts.
	at       place
	unread   []byte // the rest of the latest response
	partial  []byte // the start of an event that continues in another response
	reserved int    // bytes of memory for partial

	stream *stream // nil between two
	// failingSince is when a stream has first failed at failedAt. It is zero while the log is read.
	failingSince time.Time
	failedAt     place
}

// stream is one successful call of Read, or the search for a node that accepts it.
type stream struct {
	responses chan *binlogv1.ReadResponse
	err       error // valid once responses is closed
	cancel    context.CancelFunc
}

// read starts to read, and waits for the first response. The caller must close the reader. An
// invalid start gives an error with connect.CodeOutOfRange.
func (c *Client) read(
	ctx context.Context, log Log, request *binlogv1.ReadRequest, memory wire.Meter,
) (*reader, error) {
	request.Keyspace = &log.Keyspace
	request.Uuid = log.Record.Uuid
	r := &reader{client: c, request: request, memory: memory, stream: c.openStream(ctx, request, 0)}
	first, isOpen := <-r.stream.responses
	if !isOpen {
		r.close()
		return nil, r.stream.err
	}
	r.first = first
	r.at = placeOf(first.GetStart())
	r.unread = first.GetEvents()
	return r, nil
}

// openStream calls Read after a delay. It does so in another goroutine, so that the session can
// send heartbeats meanwhile. The stream's error is io.EOF after the end that the request has asked
// for, and has the code BinlogUnavailable if another stream may get further.
func (c *Client) openStream(ctx context.Context, request *binlogv1.ReadRequest, delay time.Duration) *stream {
	ctx, cancel := context.WithCancel(ctx)
	s := &stream{responses: make(chan *binlogv1.ReadResponse), cancel: cancel}
	go func() {
		defer close(s.responses)
		_ = retry.Sleep(ctx, delay) // the call notices a cancellation too
		var end error
		s.err = c.awaitWriter(ctx, request.GetKeyspace(), func(node binlogv1connect.LogServiceClient) error {
			answered, err := s.receive(ctx, c, node, request)
			if !answered {
				return err
			}
			// The request must not be repeated, because its start is outdated now.
			end = err
			return nil
		})
		switch {
		case s.err != nil:
		case ctx.Err() != nil:
			s.err = context.Cause(ctx)
		case isVerdict(end), end == io.EOF && request.GetStopsAtEnd():
			s.err = end
		default:
			s.err = errcode.New(errcode.BinlogUnavailable, request.GetKeyspace(),
				fmt.Sprint("the control node has stopped sending: ", end))
		}
	}()
	return s
}

// receive passes on the responses of one node. err is exactly io.EOF if the node has ended the
// stream in order.
func (s *stream) receive(
	ctx context.Context, c *Client, node binlogv1connect.LogServiceClient, request *binlogv1.ReadRequest,
) (answered bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(answerTimeout, cancel)
	defer silence.Stop()
	responses, err := node.Read(ctx, withToken(c, request))
	if err != nil {
		return false, err
	}
	defer func() {
		cancel() // Close would otherwise read the rest of the stream
		_ = responses.Close()
	}()
	for responses.Receive() {
		answered = true
		silence.Stop() // a slow consumer is not a silent node
		select {
		case s.responses <- responses.Msg():
		case <-ctx.Done():
			return true, ctx.Err()
		}
		silence.Reset(answerTimeout)
	}
	if err := responses.Err(); err != nil {
		return answered, err
	}
	return answered, io.EOF
}

func (r *reader) close() {
	if r.stream != nil {
		r.stream.cancel()
		for range r.stream.responses { // until its goroutine has ended
		}
	}
	r.dropPartial()
}

func (r *reader) dropPartial() {
	if r.reserved > 0 {
		r.memory.Release(r.reserved)
	}
	r.partial = nil
	r.reserved = 0
}

// next returns an event and its start, or nil if fill must be called first. The caller may modify
// the event, which is valid until the next call of a method.
func (r *reader) next() (raw []byte, start place, err error) {
	if len(r.partial) == 0 {
		r.dropPartial() // it was the previous event
	}
	raw, err = r.assemble()
	if raw == nil {
		return nil, place{}, err
	}
	start = r.at
	r.at.offset += uint64(len(raw))
	return raw, start, nil
}

// assemble takes the next whole event out of unread and partial.
func (r *reader) assemble() ([]byte, error) {
	if len(r.partial) == 0 && len(r.unread) >= event.HeaderSize {
		size, err := r.eventSize(r.unread)
		if err != nil {
			return nil, err
		}
		if size <= len(r.unread) {
			raw := r.unread[:size:size]
			r.unread = r.unread[size:]
			return raw, nil
		}
	}
	if !r.extendPartial(event.HeaderSize) {
		return nil, nil
	}
	size, err := r.eventSize(r.partial)
	if err != nil {
		return nil, err
	}
	if size > unreservedBytes && r.reserved == 0 {
		// The gateway's own error for this would stop a replica for good.
		if err := r.memory.Reserve(size); err != nil {
			cause := fmt.Sprintf("no memory for the event of %d bytes at %v: %v", size, r.at, err)
			return nil, errcode.New(errcode.BinlogUnavailable, r.request.GetKeyspace(), cause)
		}
		r.reserved = size
	}
	r.partial = slices.Grow(r.partial, size-len(r.partial))
	if !r.extendPartial(size) {
		return nil, nil
	}
	raw := r.partial
	r.partial = nil
	return raw, nil
}

// extendPartial moves bytes from unread until partial has size bytes, and reports whether it has.
func (r *reader) extendPartial(size int) bool {
	n := min(max(size-len(r.partial), 0), len(r.unread))
	r.partial = append(r.partial, r.unread[:n]...)
	r.unread = r.unread[n:]
	return len(r.partial) >= size
}

func (r *reader) eventSize(header []byte) (int, error) {
	size := event.ParseHeader(header).Size
	if size < event.HeaderSize+event.ChecksumSize || size > maxEventBytes {
		return 0, refuse("bogus data in log event: the event at %v has a size of %d bytes", r.at, size)
	}
	return int(size), nil
}

// fill waits for the next response, which may be empty. It returns errAwake if wake fires first,
// and io.EOF at the end of a request with StopsAtEnd. ctx must be the same in all calls.
func (r *reader) fill(ctx context.Context, wake <-chan time.Time) error {
	for {
		if r.stream == nil {
			// A request must start at an event, so the part that has arrived is read again.
			r.dropPartial()
			r.request = proto.CloneOf(r.request)
			r.request.Start = r.at.asStart()
			r.stream = r.client.openStream(ctx, r.request, resumeDelay)
		}
		var response *binlogv1.ReadResponse
		select {
		case response = <-r.stream.responses:
		case <-wake:
			return errAwake
		}
		if response != nil {
			return r.accept(response)
		}

		err := r.stream.err
		r.stream.cancel()
		r.stream = nil
		if r.failingSince.IsZero() || r.at != r.failedAt {
			r.failingSince = time.Now()
			r.failedAt = r.at
		}
		if !errcode.Has(err, errcode.BinlogUnavailable) || time.Since(r.failingSince) > outageLimit {
			return err
		}
	}
}

// accept makes a response the current one, if it continues the previous one.
func (r *reader) accept(response *binlogv1.ReadResponse) error {
	if len(response.GetEvents()) == 0 {
		// A node that cannot read its storage still sends the first response.
		if isFirst := len(response.GetFormat()) > 0; !isFirst {
			r.failingSince = time.Time{}
		}
		return nil
	}
	start := placeOf(response.GetStart())
	expected := place{r.at.file, r.at.offset + uint64(len(r.partial))}
	beginsNextFile := len(r.partial) == 0 && start == place{r.at.file + 1, firstOffset}
	if beginsNextFile {
		r.at = start
	} else if start != expected {
		return refuse("the control node sent the binlog from %v instead of %v", start, expected)
	}
	r.unread = response.GetEvents()
	return nil
}

// refuse returns the error 1236, after which a replica does not connect again.
func refuse(format string, args ...any) error {
	return errcode.New(errcode.DumpRefused, fmt.Sprintf(format, args...))
}
