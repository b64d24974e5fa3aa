// Package hotkeys finds the sharding keys by which a gateway routes most often. It keeps a
// Space-Saving sketch of a sample for each minute of the last hour, so its memory is bounded. The
// keys are row data, and stay in memory. See docs/design/statistics.md.
package hotkeys

import (
	"cmp"
	"context"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// counters is the size of a sketch. It holds every key with more than 1/counters of the uses.
	counters = 256
	// The sampling rate halves after each samplesPerRate samples. Until a sample stands for
	// cheapWeight uses, which makes its cost negligible, it halves after each samplesPerEarlyRate.
	samplesPerRate      = 4096
	samplesPerEarlyRate = 256
	cheapWeight         = 16
	// keptMinutes is the number of complete minutes that a Tracker keeps.
	keptMinutes = 60

	maxColumns    = 4
	maxValueBytes = 64
	maxIDBytes    = 32
)

// Tracker counts the uses of keys. It is safe for concurrent use. A nil Tracker counts nothing.
type Tracker struct {
	// skipMask is one less than the number of uses that a sample stands for. Each minute starts by
	// counting every use, so a quiet gateway is exact and a busy one seldom takes the lock.
	skipMask atomic.Uint32
	seed     maphash.Seed

	mu      sync.Mutex
	current *sketch
	past    []minute // oldest first
}

// sketch has the keys of the current minute. The hashes and the weights have their own arrays,
// because each sample scans them.
type sketch struct {
	start   time.Time
	samples int
	uses    uint64
	size    int
	hashes  [counters]uint64
	// weights are upper limits of the uses: a new key inherits the weight of the key it replaces.
	weights [counters]uint64
	keys    [counters]counter
	// No weight is below floor, and those before next are above it.
	floor uint64
	next  int
}

// counter is a key with the uses that were seen since it entered the sketch. It holds copies in
// arrays, so that counting allocates nothing.
type counter struct {
	uses, samples uint64
	replaced      bool // it took the place of another key
	database      string
	vindex        vindex.Vindex
	id            [maxIDBytes]byte
	idLength      int
	columns       int
	kinds         [maxColumns]vindex.ValueKind
	ends          [maxColumns]uint8 // of each column's value in raw
	raw           [maxValueBytes]byte
}

// minute is immutable.
type minute struct {
	start time.Time
	uses  uint64
	keys  map[uint64]Key // by hash
}

// Key is a value of a table's sharding key. Values and KeyspaceID are row data.
type Key struct {
	Database, Table string
	Columns         []string
	// Values has up to four columns, and is cut after 64 bytes.
	Values     []vindex.Value
	KeyspaceID []byte
	// Uses is an estimate. It lacks the uses from before the key entered a minute's sketch.
	Uses uint64
}

// New creates a Tracker. Its minutes advance only while Run runs.
func New() *Tracker {
	return &Tracker{seed: maphash.MakeSeed(), current: &sketch{start: time.Now().Truncate(time.Minute)}}
}

// Count records that v, a vindex of package shardkey, has mapped values to a keyspace ID. It does
// not allocate, and keeps no reference to the slices.
func (t *Tracker) Count(database string, v vindex.Vindex, values []vindex.Value, keyspaceID []byte) {
	if t == nil {
		return
	}
	// A fixed stride could coincide with the pattern of a client's statements.
	mask := t.skipMask.Load()
	if rand.Uint32()&mask != 0 {
		return
	}
	table := shardkey.TableOf(v)
	if table == "" { // the value of a lookup vindex is not a sharding key
		return
	}
	// The keyspace ID stands for the value, because 7 and '7' are the same key.
	const multiplier = 31
	hash := maphash.String(t.seed, database)
	hash = hash*multiplier + maphash.String(t.seed, table)
	hash = hash*multiplier + maphash.Bytes(t.seed, keyspaceID)
	weight := uint64(mask) + 1

	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.current
	at := slices.Index(s.hashes[:s.size], hash)
	if at < 0 {
		replaced := s.size == counters
		if replaced {
			at = s.lightest()
		} else {
			at = s.size
			s.size++
		}
		s.hashes[at] = hash
		s.keys[at] = counter{database: database, vindex: v, replaced: replaced}
		s.keys[at].copyKey(values, keyspaceID)
	}
	s.weights[at] += weight
	s.keys[at].uses += weight
	s.keys[at].samples++
	s.uses += weight
	s.samples++
	isEarly := weight < cheapWeight
	if s.samples%samplesPerRate == 0 || isEarly && s.samples%samplesPerEarlyRate == 0 {
		t.skipMask.Store(t.skipMask.Load()<<1 | 1)
	}
}

// lightest returns the position of a lowest weight in a full sketch. Under an even load most
// weights are equal, so continuing the last search seldom takes more than a step.
func (s *sketch) lightest() int {
	for {
		if i := slices.Index(s.weights[s.next:], s.floor); i >= 0 {
			s.next += i
			return s.next
		}
		s.floor = slices.Min(s.weights[:])
		s.next = 0
	}
}

func (c *counter) copyKey(values []vindex.Value, keyspaceID []byte) {
	c.idLength = copy(c.id[:], keyspaceID)
	c.columns = min(len(values), maxColumns)
	end := 0
	for i, v := range values[:c.columns] {
		end += copy(c.raw[end:], v.Raw)
		c.kinds[i] = v.Kind
		c.ends[i] = uint8(end)
	}
}

func (c *counter) key() Key {
	k := Key{
		Database: c.database, Table: shardkey.TableOf(c.vindex), Columns: shardkey.ColumnsOf(c.vindex),
		KeyspaceID: slices.Clone(c.id[:c.idLength]), Uses: c.uses,
	}
	start := uint8(0)
	for i, end := range c.ends[:c.columns] {
		k.Values = append(k.Values, vindex.Value{Kind: c.kinds[i], Raw: slices.Clone(c.raw[start:end])})
		start = end
	}
	return k
}

// summarize omits the keys that a full sketch has only by chance. Under an even load, it always
// holds the latest samples, each of which can stand for thousands of uses.
func (s *sketch) summarize() minute {
	m := minute{start: s.start, uses: s.uses, keys: map[uint64]Key{}}
	for i := range s.size {
		c := &s.keys[i]
		isChance := c.replaced && c.samples == 1
		isMinor := c.uses < s.uses/(2*counters)
		if !isChance && !isMinor {
			m.keys[s.hashes[i]] = c.key()
		}
	}
	return m
}

// Run starts a new sketch at each minute, until ctx is done.
func (t *Tracker) Run(ctx context.Context) {
	for retry.Sleep(ctx, time.Until(time.Now().Truncate(time.Minute).Add(time.Minute))) == nil {
		t.startMinute(time.Now().Round(time.Minute))
	}
}

func (t *Tracker) startMinute(start time.Time) {
	next := &sketch{start: start}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.past = append(t.past, t.current.summarize())
	t.past = t.past[max(len(t.past)-keptMinutes, 0):]
	t.current = next
	t.skipMask.Store(0)
}

// Hottest returns the keys of the minutes that start at since or later, most used first. It also
// returns the uses of all keys, including those that it does not list.
func (t *Tracker) Hottest(since time.Time) (keys []Key, uses uint64) {
	t.mu.Lock()
	current := *t.current // statements wait only for the copy
	minutes := slices.Clone(t.past)
	t.mu.Unlock()
	merged := map[uint64]Key{}
	for _, m := range append(minutes, current.summarize()) {
		if m.start.Before(since) {
			continue
		}
		uses += m.uses
		for hash, key := range m.keys {
			key.Uses += merged[hash].Uses
			merged[hash] = key
		}
	}
	return slices.SortedFunc(maps.Values(merged), func(a, b Key) int {
		return cmp.Or(cmp.Compare(b.Uses, a.Uses), cmp.Compare(a.Table, b.Table),
			slices.Compare(a.KeyspaceID, b.KeyspaceID))
	}), uses
}
