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
	// defaultKeep is how many bytes of the newest events a hub keeps: a second of a busy server.
	defaultKeep = 8 << 20
	// entryBytes is what a kept event takes besides its bytes.
	entryBytes = 64
	// nearShare is the part of what is kept within which a stream may join: one that joins at the far end is overtaken again at once.
	nearShare = 4
)

// errOvertaken says that a hub does not have a stream's next event any more.
var errOvertaken = errors.New("the stream has fallen behind the shared reader")

// HubConfig says how a hub reaches its server.
type HubConfig struct {
	// Dial opens a connection, as a user who may read the binary log.
	Dial func(ctx context.Context) (*client.Conn, error)
	// ServerID returns an id that is nobody else's, another one each time; see Config.
	ServerID func() uint32
	// Heartbeat is that of Config, for all streams while they share the reader.
	Heartbeat time.Duration
	// Keep is how many bytes a stream may be behind the newest event and still share the reader; 8 MB if zero.
	Keep int
}

// Hub lets all streams of one server that are up to date share one connection, so that the server reads and sends its log once. A stream that is behind has a connection of its
// own until it has caught up, and takes one again when it falls behind: nobody waits for another. Streams notice none of it. A hub has no connection and no goroutine while no
// stream shares it. It is for any number of goroutines.
type Hub struct {
	cfg HubConfig

	mu     sync.Mutex
	reader *reader // nil while nobody shares it
}

// NewHub makes a hub.
func NewHub(cfg HubConfig) *Hub {
	if cfg.Keep == 0 {
		cfg.Keep = defaultKeep
	}
	return &Hub{cfg: cfg}
}

// entry is an event as it came.
type entry struct {
	payload []byte
	end     event.Mark
	// total is the weight of all entries up to and with it.
	total int
}

// reader is one connection of a hub, and what it has read last. Its fields are under the hub's lock.
type reader struct {
	stop context.CancelFunc
	done chan struct{}
	// news is closed when anything below changes; nil while nobody waits.
	news chan struct{}
	// entries are all events from one place, base, up to another, head. Of the weight of all events, total, dropped is before base.
	entries        []entry
	base, head     event.Mark
	total, dropped int
	// beat is the last heartbeat, which came at head, or nil; beats counts them.
	beat  []byte
	beats uint64
	tails int
	err   error
}

// tail is a stream's share of a reader.
type tail struct {
	hub    *Hub
	reader *reader
	// at is behind what it has taken, beats the number of the last heartbeat.
	at    event.Mark
	beats uint64
}

// join returns the share of a stream that has all events before a place and wants all behind it; nil if that is too far behind.
func (h *Hub) join(at event.Mark) *tail {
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
		if i := r.behind(at); i < len(r.entries) && r.total-r.entries[i].total > h.cfg.Keep/nearShare {
			return nil
		}
	}
	r.tails++
	return &tail{hub: h, reader: r, at: at, beats: r.beats}
}

// read reads the server's log from a place on until ctx ends or something fails.
func (h *Hub) read(ctx context.Context, r *reader, at event.Mark) {
	defer close(r.done)
	l, err := resume(ctx, h.cfg.Dial, at, Config{ServerID: h.cfg.ServerID(), Heartbeat: h.cfg.Heartbeat})
	if err == nil {
		defer l.close()
	}
	for err == nil {
		var payload []byte
		var origin event.Origin
		if payload, origin, err = l.next(); err == nil {
			h.add(r, payload, origin, l.locator.Mark())
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r.err = err
	r.tell()
}

// add keeps an event, and drops the oldest ones. One that is larger than all that is kept is left to each stream's own connection.
func (h *Hub) add(r *reader, payload []byte, origin event.Origin, end event.Mark) {
	weight := len(payload) + entryBytes
	if weight > h.cfg.Keep {
		payload = nil
	}
	payload = bytes.Clone(payload)
	h.mu.Lock()
	defer h.mu.Unlock()
	defer r.tell()
	if origin == event.Beat {
		r.beat, r.beats = payload, r.beats+1
		return
	}
	r.total, r.head, r.beat = r.total+weight, end, nil
	r.entries = append(r.entries, entry{payload, end, r.total})
	for r.total-r.dropped > h.cfg.Keep {
		r.base, r.dropped = r.entries[0].end, r.entries[0].total
		r.entries[0] = entry{}
		r.entries = r.entries[1:]
	}
}

func (r *reader) tell() {
	if r.news != nil {
		close(r.news)
		r.news = nil
	}
}

// behind is the index of the first entry behind a place.
func (r *reader) behind(at event.Mark) int {
	return sort.Search(len(r.entries), func(i int) bool { return at.Before(r.entries[i].end) })
}

// next waits for the next event, whose bytes nobody may change. Errors are errOvertaken, the reader's, or the context's.
func (t *tail) next(ctx context.Context) ([]byte, error) {
	for ctx.Err() == nil {
		payload, news, err := t.take()
		if news == nil {
			return payload, err
		}
		select {
		case <-news:
		case <-ctx.Done():
		}
	}
	return nil, ctx.Err()
}

// take returns the next event, or what to wait for.
func (t *tail) take() (payload []byte, news <-chan struct{}, err error) {
	t.hub.mu.Lock()
	defer t.hub.mu.Unlock()
	r := t.reader
	switch i := r.behind(t.at); {
	case r.err != nil: // the server may have been started again since, with another log
		return nil, nil, r.err
	case t.at.Before(r.base):
		return nil, nil, errOvertaken
	case i < len(r.entries):
		t.at = r.entries[i].end
		return r.entries[i].payload, nil, nil
	case r.beat != nil && r.beats != t.beats && r.head == t.at:
		t.beats = r.beats
		return r.beat, nil, nil
	}
	if r.news == nil {
		r.news = make(chan struct{})
	}
	return nil, r.news, nil
}

// leave ends the share, and the reader with the last one.
func (t *tail) leave() {
	h, r := t.hub, t.reader
	h.mu.Lock()
	r.tails--
	last := r.tails == 0
	if last && h.reader == r {
		h.reader = nil
	}
	h.mu.Unlock()
	if last {
		r.stop()
		<-r.done
	}
}
