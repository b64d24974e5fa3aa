package insight

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// The limits of the history in etcd. See docs/design/statistics.md.
const (
	// Retention is the length of the history.
	Retention = 7 * 24 * time.Hour
	// BacklogAge is how long a gateway keeps a batch that no control node has collected.
	BacklogAge = time.Hour

	// maxBuckets exceeds the 70 + 72 + 157 buckets of a week. Only a wrong clock reaches it.
	maxBuckets     = 320
	maxBucketBytes = 48 << 10
	// maxChangedBuckets and maxCursors keep a transaction below topo.MaxTxnBytes.
	maxChangedBuckets = 20
	maxCursors        = 8192
	// cursorAge outlasts every copy of a stored batch: BacklogAge in the gateway, and then as long
	// again in etcd. The rest allows for differences between clocks.
	cursorAge = 3 * BacklogAge

	backlogSlots    = 64
	maxBacklogBytes = 48 << 10

	indexKey = topo.DigestHistoryRange + "index"
)

// span is a stretch of time in seconds since 1970. It excludes its end.
type span struct{ start, end int64 }

func spanOf(b *gatewayv1.HistoryBucket) span { return span{b.GetStart(), b.GetEnd()} }

func (s span) overlaps(other span) bool { return s.start < other.end && other.start < s.end }

func (s span) length() int64 { return s.end - s.start }

func seconds(d time.Duration) int64 { return int64(d / time.Second) }

// bucketSpan returns the span of the bucket that holds the second at. Older buckets are longer.
// Each length divides the next, so a bucket always merges into exactly one longer bucket.
func bucketSpan(at int64, now time.Time) span {
	around := func(length time.Duration) span {
		start := at - at%seconds(length)
		return span{start, start + seconds(length)}
	}
	if hour := around(time.Hour); hour.end <= now.Add(-12*time.Hour).Unix() {
		return hour
	}
	if tenMinutes := around(10 * time.Minute); tenMinutes.end <= now.Add(-time.Hour).Unix() {
		return tenMinutes
	}
	return around(time.Minute)
}

func bucketKey(b *gatewayv1.HistoryBucket) string {
	return fmt.Sprintf("%sbuckets/%d-%016x", topo.DigestHistoryRange, b.GetStart(), b.GetVersion())
}

// history reads the stored history. It is safe for concurrent use.
type history struct {
	topo *topo.Topo

	mu sync.Mutex
	// cached has the compressed values of buckets by key. A key is never written twice, so a
	// console that polls reads each bucket from etcd only once.
	cached map[string][]byte
}

// snapshot is the state of the history, without the contents of its buckets.
type snapshot struct {
	index    *gatewayv1.HistoryIndex
	revision int64
	// left has the backlogs of stopped gateways by key. An unreadable one is empty.
	left map[string]leftBacklog
}

type leftBacklog struct {
	*gatewayv1.Backlog
	revision int64
}

func (s snapshot) cursor(gateway string) uint64 { return s.index.GetCursors()[gateway].GetNumber() }

func (h *history) snapshot(ctx context.Context) (snapshot, error) {
	// The backlogs are read first. One that is collected meanwhile is then seen twice, which the
	// cursors detect. In the other order it would not be seen at all.
	kvs, _, err := h.topo.List(ctx, topo.DigestBacklogsRange)
	if err != nil {
		return snapshot{}, fmt.Errorf("read the digests of stopped gateways: %w", err)
	}
	s := snapshot{left: map[string]leftBacklog{}}
	for _, kv := range kvs {
		backlog := new(gatewayv1.Backlog)
		if topo.Unmarshal(kv.Value, backlog) != nil {
			backlog.Reset()
		}
		s.left[kv.Key] = leftBacklog{backlog, kv.ModRevision}
	}
	if s.index, s.revision, err = readIndex(ctx, h.topo); err != nil {
		return snapshot{}, err
	}

	current := map[string]bool{}
	for _, b := range s.index.GetBuckets() {
		current[bucketKey(b)] = true
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.cached, func(key string, _ []byte) bool { return !current[key] })
	return s, nil
}

// readIndex returns an empty index and revision 0 if nothing was ever stored.
func readIndex(ctx context.Context, t *topo.Topo) (*gatewayv1.HistoryIndex, int64, error) {
	index := new(gatewayv1.HistoryIndex)
	kv, err := t.Get(ctx, indexKey)
	if errors.Is(err, topo.ErrNotFound) {
		return index, 0, nil
	}
	if err != nil {
		return nil, 0, fmt.Errorf("read the history of query digests: %w", err)
	}
	if err := topo.Unmarshal(kv.Value, index); err != nil {
		return nil, 0, fmt.Errorf("read the history of query digests: %w; delete the keys under %s from etcd",
			err, topo.DigestHistoryRange)
	}
	return index, kv.ModRevision, nil
}

// bucket returns topo.ErrNotFound if the bucket has been replaced since its index was read.
func (h *history) bucket(ctx context.Context, b *gatewayv1.HistoryBucket) (*gatewayv1.Summary, error) {
	key := bucketKey(b)
	h.mu.Lock()
	value, isCached := h.cached[key]
	h.mu.Unlock()
	if !isCached {
		kv, err := h.topo.Get(ctx, key)
		if err != nil {
			return nil, fmt.Errorf("read the query digests at %s: %w", key, err)
		}
		value = kv.Value
		h.mu.Lock()
		h.cached[key] = value
		h.mu.Unlock()
	}
	summary := new(gatewayv1.Summary)
	if err := topo.Unmarshal(value, summary); err != nil {
		return nil, fmt.Errorf("decode the query digests at %s: %w", key, err)
	}
	return summary, nil
}

// LeaveBacklog stores the batches of a gateway that is stopping, unless the history has them. They
// count in every period from then on, and the next collection moves them into the history. They
// expire after BacklogAge if no control node runs.
//
// All gateways share a fixed number of keys. LeaveBacklog fails if none is free.
func LeaveBacklog(ctx context.Context, t *topo.Topo, backlog *gatewayv1.Backlog) error {
	if len(backlog.GetBatches()) == 0 {
		return nil
	}
	index, _, err := readIndex(ctx, t)
	if err != nil {
		return err
	}
	batches := slices.DeleteFunc(slices.Clone(backlog.GetBatches()), func(b *gatewayv1.Batch) bool {
		return b.GetNumber() <= index.GetCursors()[backlog.GetGateway()].GetNumber()
	})
	if len(batches) == 0 {
		return nil
	}
	value, err := encodeWithin(maxBacklogBytes, func(rows int) proto.Message {
		out := &gatewayv1.Backlog{Gateway: backlog.Gateway}
		for _, b := range batches {
			var sum Sum
			sum.Add(b.GetSummary())
			out.Batches = append(out.Batches,
				&gatewayv1.Batch{Number: b.Number, Start: b.Start, Summary: sum.Summary(rows)})
		}
		return out
	})
	if err != nil {
		return err
	}
	lease, err := t.Grant(ctx, BacklogAge)
	if err != nil {
		return fmt.Errorf("store the last query digests: %w", err)
	}
	for _, slot := range rand.Perm(backlogSlots) {
		key := fmt.Sprint(topo.DigestBacklogsRange, slot)
		_, err = t.Txn(ctx, []topo.Cmp{{Key: key}}, []topo.Op{{Key: key, Value: value, Lease: lease}})
		if err == nil {
			return nil
		}
		if !errors.Is(err, topo.ErrConflict) {
			return fmt.Errorf("store the last query digests: %w", err)
		}
	}
	return fmt.Errorf("store the last query digests: those of %d other gateways still wait for a control node",
		backlogSlots)
}
