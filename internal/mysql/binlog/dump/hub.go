package dump

import (
	"bytes"
	"context"
	"errors"
	"sort"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// defaultBufferSize is how many bytes of recent events a hub buffers, about one second's worth
	// on a busy server.
	defaultBufferSize = 8 << 20
	// entryOverhead is the memory that a buffered event uses in addition to its payload.
	entryOverhead = 64
	// joinWindowDivisor restricts joining to the newest quarter of the buffer. A stream that joined
	// at the oldest event would immediately fall behind again.
	joinWindowDivisor = 4
)

// errFellBehind indicates that a stream's next event has been evicted from the hub's buffer.
var errFellBehind = errors.New("the stream has fallen behind the shared reader")

// HubConfig configures a Hub.
type HubConfig struct {
	// Dial opens a connection as a user with permission to read the binlog.
	Dial func(ctx context.Context) (*client.Conn, error)
	// ServerID returns a new unique server ID on each call. See Config.ServerID.
	ServerID func() uint32
	// Heartbeat replaces Config.Heartbeat for streams while they use the shared connection.
	Heartbeat time.Duration
	// BufferSize is how many bytes a stream may lag behind the newest event and still use the
	// shared connection. The default is 8 MB.
	BufferSize int
}

// Hub lets all caught-up streams of a server share one connection, so the server reads and sends
// its binlog only once. A lagging stream transparently switches to a dedicated connection until it
// catches up, so it never blocks other streams. A hub without subscribers has no connection or
// goroutine. It is safe for concurrent use.
type Hub struct {
	cfg HubConfig

	mu     sync.Mutex
	reader *reader // nil while there are no subscribers
}

// NewHub creates a hub.
func NewHub(cfg HubConfig) *Hub {
	if cfg.BufferSize == 0 {
		cfg.BufferSize = defaultBufferSize
	}
	return &Hub{cfg: cfg}
}

// entry is a buffered raw event.
type entry struct {
	payload []byte
	end     event.Coordinates
	// total is the cumulative size of all entries up to and including this one.
	total int
}

// reader is a hub's shared connection and its buffer of recent events. Hub.mu guards its fields.
type reader struct {
	stop context.CancelFunc
	done chan struct{}
	// changed is closed when any field below changes. It is nil if no subscriber is waiting.
	changed chan struct{}
	// entries holds the events between the coordinates base and head. total is the size of all
	// events read, and dropped is the size of those before base.
	entries        []entry
	base, head     event.Coordinates
	total, dropped int
	// heartbeat is the last heartbeat received at head, or nil. heartbeats counts all heartbeats.
	heartbeat   []byte
	heartbeats  uint64
	subscribers int
	err         error
}

// subscription is a stream's cursor into a shared reader.
type subscription struct {
	hub    *Hub
	reader *reader
	// at is the end of the last event consumed. heartbeats is the number of the last heartbeat
	// consumed.
	at         event.Coordinates
	heartbeats uint64
}

// join subscribes to the events after the given coordinates. It returns nil if they are too far
// behind the newest event.
func (h *Hub) join(at event.Coordinates) *subscription {
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.reader
	switch {
	case r == nil || r.err != nil:
		ctx, stop := context.WithCancel(context.Background())
		r = &reader{stop: stop, done: make(chan struct{}), base: at, head: at}
		h.reader = r
		go h.read(ctx, r, at)
	case at.Before(r.base):
		return nil
	default:
		if i := r.indexAfter(at); i < len(r.entries) &&
			r.total-r.entries[i].total > h.cfg.BufferSize/joinWindowDivisor {
			return nil
		}
	}
	r.subscribers++
	return &subscription{hub: h, reader: r, at: at, heartbeats: r.heartbeats}
}

// read reads the binlog from the given coordinates until ctx is done or an error occurs.
func (h *Hub) read(ctx context.Context, r *reader, at event.Coordinates) {
	defer close(r.done)
	l, err := openAtCoordinates(ctx, h.cfg.Dial, at, Config{ServerID: h.cfg.ServerID(), Heartbeat: h.cfg.Heartbeat})
	if err == nil {
		defer l.close()
	}
	for err == nil {
		var payload []byte
		var origin event.Origin
		if payload, origin, err = l.next(); err == nil {
			h.add(r, payload, origin, l.locator.Coordinates())
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r.err = err
	r.notify()
}

// add buffers an event and evicts the oldest ones. An event larger than the buffer is not stored,
// so each stream reads it on a dedicated connection.
func (h *Hub) add(r *reader, payload []byte, origin event.Origin, end event.Coordinates) {
	size := len(payload) + entryOverhead
	if size > h.cfg.BufferSize {
		payload = nil
	}
	// The connection reuses its buffer. The copy is made before the lock is taken.
	payload = bytes.Clone(payload)
	h.mu.Lock()
	defer h.mu.Unlock()
	defer r.notify()
	if origin == event.OriginHeartbeat {
		r.heartbeat, r.heartbeats = payload, r.heartbeats+1
		return
	}
	r.total, r.head, r.heartbeat = r.total+size, end, nil
	r.entries = append(r.entries, entry{payload, end, r.total})
	for r.total-r.dropped > h.cfg.BufferSize {
		r.base, r.dropped = r.entries[0].end, r.entries[0].total
		r.entries[0] = entry{}
		r.entries = r.entries[1:]
	}
}

func (r *reader) notify() {
	if r.changed != nil {
		close(r.changed)
		r.changed = nil
	}
}

// indexAfter returns the index of the first entry that ends after the given coordinates.
func (r *reader) indexAfter(at event.Coordinates) int {
	return sort.Search(len(r.entries), func(i int) bool { return at.Before(r.entries[i].end) })
}

// next waits for the next event. The caller must not modify the returned bytes. The error is
// errFellBehind, the reader's error or the context's error.
func (t *subscription) next(ctx context.Context) ([]byte, error) {
	for ctx.Err() == nil {
		payload, changed, err := t.tryNext()
		if changed == nil {
			return payload, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

// tryNext returns the next event or, if none is available, a channel to wait on.
func (t *subscription) tryNext() (payload []byte, changed <-chan struct{}, err error) {
	t.hub.mu.Lock()
	defer t.hub.mu.Unlock()
	r := t.reader
	switch i := r.indexAfter(t.at); {
	case r.err != nil: // the server may have restarted with a different binlog
		return nil, nil, r.err
	case t.at.Before(r.base):
		return nil, nil, errFellBehind
	case i < len(r.entries):
		t.at = r.entries[i].end
		return r.entries[i].payload, nil, nil
	// A heartbeat says that the binlog ends here, which is true only for a stream at the head.
	case r.heartbeat != nil && r.heartbeats != t.heartbeats && r.head == t.at:
		t.heartbeats = r.heartbeats
		return r.heartbeat, nil, nil
	}
	if r.changed == nil {
		r.changed = make(chan struct{})
	}
	return nil, r.changed, nil
}

// leave ends the subscription. The last subscriber to leave stops the reader.
func (t *subscription) leave() {
	h, r := t.hub, t.reader
	h.mu.Lock()
	r.subscribers--
	last := r.subscribers == 0
	// After an error, join may already have replaced this reader.
	if last && h.reader == r {
		h.reader = nil
	}
	h.mu.Unlock()
	if last {
		r.stop()
		<-r.done
	}
}
