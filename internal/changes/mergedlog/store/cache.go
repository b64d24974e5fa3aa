package store

import (
	"container/list"
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
)

const (
	// cacheBytes limits the objects of one log that stay in memory, apart from the one that each
	// reader is sending.
	cacheBytes = 48 << 20
	// cacheTime is how long an object stays after its last use. Consumers that keep up need only
	// the last few, and would otherwise fill the whole cache.
	cacheTime = 15 * time.Second
	// maxPrefetches is the number of reads in progress at which no further object is prefetched.
	maxPrefetches = 8
)

// cache has the objects that were written or read last. All readers of a log share it.
type cache struct {
	// ctx is that of reads. None of the readers that wait for one may cancel it.
	ctx context.Context

	mu      sync.Mutex
	objects map[string]*object
	// recent has the objects that have been read, with the last used at the front.
	recent list.List
	bytes  int
	// isExpiring is true while a timer is set to call expire.
	isExpiring bool
}

// object is a segment that is in memory or is being read. A chunk takes the form of a segment with
// one piece.
type object struct {
	// done is closed once segment or err is set.
	done    chan struct{}
	segment *binlogv1.Segment
	err     error

	key     string
	bytes   int
	used    time.Time
	element *list.Element // nil until done
}

func newCache(ctx context.Context) *cache { return &cache{ctx: ctx, objects: map[string]*object{}} }

// get returns an object, and starts to read it if necessary.
func (c *cache) get(key string, read func(context.Context) (*binlogv1.Segment, error)) *object {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o := c.objects[key]; o != nil {
		if o.element != nil {
			c.recent.MoveToFront(o.element)
			o.used = time.Now()
		}
		return o
	}
	o := &object{key: key, done: make(chan struct{})}
	c.objects[key] = o
	go func() {
		o.segment, o.err = read(c.ctx)
		c.finish(o)
	}()
	return o
}

// add caches a segment that was just stored.
func (c *cache) add(key string, segment *binlogv1.Segment) {
	c.get(key, func(context.Context) (*binlogv1.Segment, error) { return segment, nil })
}

func (c *cache) finish(o *object) {
	o.bytes = max(proto.Size(o.segment), minObjectCost)
	c.mu.Lock()
	defer c.mu.Unlock()
	close(o.done)
	if o.err != nil {
		delete(c.objects, o.key)
		return
	}
	o.element = c.recent.PushFront(o)
	c.bytes += o.bytes
	o.used = time.Now()
	c.evict()
}

// expire empties the cache of a log that gets no new objects.
func (c *cache) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isExpiring = false
	c.evict()
}

// evict removes the objects that exceed the cache's size or age. The caller must hold c.mu.
func (c *cache) evict() {
	for c.recent.Len() > 0 {
		oldest := c.recent.Back().Value.(*object)
		if c.bytes <= cacheBytes && time.Since(oldest.used) < cacheTime {
			break
		}
		c.recent.Remove(oldest.element)
		delete(c.objects, oldest.key)
		c.bytes -= oldest.bytes
	}
	if c.recent.Len() > 0 && !c.isExpiring {
		c.isExpiring = true
		time.AfterFunc(cacheTime, c.expire)
	}
}

// mayPrefetch reports whether few reads are in progress.
func (c *cache) mayPrefetch() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.objects)-c.recent.Len() < maxPrefetches
}

// await returns the contents, which must not be modified.
func (o *object) await(ctx context.Context) (*binlogv1.Segment, error) {
	select {
	case <-o.done:
		return o.segment, o.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}
