package exec

import (
	"bytes"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
)

// maxReleases limits Releases to about 15 MB. An entry that does not fit stays until a sweep.
const maxReleases = 65_536

// Releases remembers the index entries that a gateway has released, so that it can delete them when
// globalindex.Grace has passed on its monotonic clock. The zero value is ready to use. It is safe
// for concurrent use.
type Releases struct {
	mu     sync.Mutex
	queues map[indexPart][]release // oldest first
	count  int
}

// indexPart is an index table on one shard.
type indexPart struct {
	shard ShardRef
	table string
}

type release struct {
	entry globalindex.Entry
	at    time.Time
}

// exchange records that entries of a part are being released. It returns up to
// globalindex.MaxBatch earlier ones of that part whose grace period has ended, and forgets them.
func (r *Releases) exchange(part indexPart, released []globalindex.Entry) (due []globalindex.Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, old := range r.takeDue(part, globalindex.MaxBatch) {
		due = append(due, old.entry)
	}
	// The queue of a table that has been dropped, or has no further releases, would never shrink.
	if r.count+len(released) > maxReleases {
		for other := range r.queues {
			r.takeDue(other, maxReleases)
		}
	}
	if r.queues == nil {
		r.queues = map[indexPart][]release{}
	}
	for _, e := range released[:min(len(released), maxReleases-r.count)] {
		// An entry aliases the result from which it was read.
		e.Hash = bytes.Clone(e.Hash)
		e.KeyspaceID = bytes.Clone(e.KeyspaceID)
		e.Digest = bytes.Clone(e.Digest)
		r.queues[part] = append(r.queues[part], release{e, time.Now()})
		r.count++
	}
	return due
}

// takeDue removes and returns up to limit releases whose grace period has ended. The caller must
// hold r.mu.
func (r *Releases) takeDue(part indexPart, limit int) []release {
	queue := r.queues[part]
	n := min(limit, len(queue))
	isRecent := func(x release) bool { return time.Since(x.at) < globalindex.Grace }
	if at := slices.IndexFunc(queue[:n], isRecent); at >= 0 {
		n = at
	}
	r.count -= n
	if n == len(queue) {
		delete(r.queues, part)
	} else {
		r.queues[part] = queue[n:]
	}
	return queue[:n]
}
