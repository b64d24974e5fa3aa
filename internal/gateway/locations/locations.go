// Package locations remembers where the rows with the values of unique global keys were.
//
// A location is only a guess. A statement that locks its row there has found the only one, and any
// other statement must read the global index. So no write invalidates a location, and a race
// between two writers of the cache may lose one. See docs/design/global-indexes.md.
package locations

import (
	"hash/maphash"
	"math/rand/v2"
	"sync"
	"sync/atomic"
)

// Prefix is the start of a keyspace ID, padded with zeros. Unlike a shard, it outlasts a reshard.
type Prefix [3]byte

// PrefixOf returns the Prefix of a keyspace ID.
func PrefixOf(keyspaceID []byte) (p Prefix) {
	copy(p[:], keyspaceID)
	return p
}

// A slot is zero, or has a tag of the key, a flag and a Prefix. The tag is long enough that a value
// does not get the location of another: one that two shards have must get none.
const (
	prefixMask = 1<<24 - 1
	doubted    = 1 << 24
	tagMask    = ^uint64(doubted | prefixMask)
)

// set has the slots in which a key can be. It fills one cache line.
type set [8]atomic.Uint64

// Cache maps an index table and the hash of a value to a Prefix. It is safe for concurrent use. A
// nil Cache remembers nothing.
type Cache struct {
	seed maphash.Seed // clients cannot choose values that displace a given one
	// sets allocates at its first call, so a gateway without global indexes pays nothing.
	sets func() []set

	clearing sync.RWMutex
	clears   atomic.Uint64

	used                atomic.Int64 // slots
	hits, misses, wrong atomic.Uint64
}

// New returns a cache for a number of keys, each of which takes eight bytes. It returns nil for 0.
func New(keys int) *Cache {
	if keys == 0 {
		return nil
	}
	allocate := func() []set { return make([]set, max(1, keys/len(set{}))) }
	return &Cache{seed: maphash.MakeSeed(), sets: sync.OnceValue(allocate)}
}

// Key identifies a value of an index in one Cache.
type Key struct {
	set *set
	tag uint64
}

// Key returns the Key for the hash of a value in an index table of a database.
func (c *Cache) Key(database, table string, hash []byte) Key {
	if c == nil {
		return Key{}
	}
	sum := maphash.Comparable(c.seed, [...]uint64{
		maphash.String(c.seed, database), maphash.String(c.seed, table), maphash.Bytes(c.seed, hash),
	})
	sets := c.sets()
	const notEmpty = 1 << 63
	return Key{set: &sets[sum%uint64(len(sets))], tag: sum&tagMask | notEmpty}
}

// find returns the slot of k and its content, or nil.
func (k Key) find() (slot *atomic.Uint64, content uint64) {
	if k.set == nil {
		return nil, 0
	}
	for i := range k.set {
		if content := k.set[i].Load(); content&tagMask == k.tag {
			return &k.set[i], content
		}
	}
	return nil, 0
}

// Guess returns the location of k, unless it is unknown or in doubt.
func (c *Cache) Guess(k Key) (_ Prefix, ok bool) {
	if c == nil {
		return Prefix{}, false
	}
	slot, content := k.find()
	if slot == nil || content&doubted != 0 {
		c.misses.Add(1)
		return Prefix{}, false
	}
	c.hits.Add(1)
	return Prefix{byte(content >> 16), byte(content >> 8), byte(content)}, true
}

// Learn stores the location that the index has for k. If that location is in doubt, it stays so:
// the entry of a deleted row would otherwise cause a wrong guess in every search.
func (c *Cache) Learn(k Key, p Prefix) {
	if c == nil {
		return
	}
	learned := k.tag | uint64(p[0])<<16 | uint64(p[1])<<8 | uint64(p[2])
	if slot, content := k.find(); slot != nil {
		if content&^doubted != learned {
			slot.Store(learned)
		}
		return
	}
	for i := range k.set {
		if k.set[i].CompareAndSwap(0, learned) {
			c.used.Add(1)
			return
		}
	}
	// With random replacement, a hit writes nothing to its set.
	k.set[rand.IntN(len(k.set))].Store(learned)
}

// BeginReadAhead reports whether to read the locations of the group of values that k stands for. It
// does so once for each group, and only while half of the cache is free. Later they would displace
// values that clients have asked for.
func (c *Cache) BeginReadAhead(k Key) bool {
	if c == nil || int(c.used.Load()) >= len(c.sets())*len(set{})/2 {
		return false
	}
	slot, _ := k.find()
	c.Learn(k, Prefix{})
	return slot == nil
}

// Forget removes the location of k.
func (c *Cache) Forget(k Key) {
	// Two concurrent calls of Learn can each have taken a slot.
	for slot, content := k.find(); slot != nil; slot, content = k.find() {
		if slot.CompareAndSwap(content, 0) {
			c.used.Add(-1)
		}
	}
}

// Clear removes all locations. It must follow the discovery of a value that two shards have.
func (c *Cache) Clear() {
	if c == nil {
		return
	}
	c.clearing.Lock()
	defer c.clearing.Unlock()
	c.clears.Add(1)
	if c.used.Swap(0) == 0 { // the sets may not be allocated
		return
	}
	sets := c.sets()
	for i := range sets {
		for slot := range sets[i] {
			sets[i][slot].Store(0)
		}
	}
}

// Generation returns the number of calls of Clear.
func (c *Cache) Generation() uint64 {
	if c == nil {
		return 0
	}
	return c.clears.Load()
}

// Update calls learn for entries that were read in a generation, unless that has ended. They could
// otherwise bring back a location that Clear has removed.
func (c *Cache) Update(generation uint64, learn func()) {
	if c == nil {
		return
	}
	c.clearing.RLock()
	defer c.clearing.RUnlock()
	if c.clears.Load() == generation {
		learn()
	}
}

// Doubt records that a guess has found no row. Guess then withholds that location until Trust.
func (c *Cache) Doubt(k Key) {
	if slot, content := k.find(); slot != nil {
		c.wrong.Add(1)
		slot.CompareAndSwap(content, content|doubted)
	}
}

// Trust records that a statement has found or written the row of k.
func (c *Cache) Trust(k Key) {
	if slot, content := k.find(); content&doubted != 0 {
		slot.CompareAndSwap(content, content&^doubted)
	}
}

// Stats counts the calls of Guess. Wrong is the part of Hits that found no row.
type Stats struct{ Hits, Misses, Wrong uint64 }

// Stats returns the counts since New.
func (c *Cache) Stats() Stats {
	if c == nil {
		return Stats{}
	}
	return Stats{Hits: c.hits.Load(), Misses: c.misses.Load(), Wrong: c.wrong.Load()}
}
