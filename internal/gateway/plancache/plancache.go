// Package plancache caches plans by statement fingerprint, so that a repeated statement is neither
// parsed nor planned again. The caller must still check that a cached plan fits the statement's
// literals.
package plancache

import (
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
)

// Key identifies a plan within one snapshot of the topology.
type Key struct {
	Fingerprint parse.Digest
	Scope       *route.Scope // interned
	Mode        parse.Mode
	Conversion  shardkey.Session
	SelectLimit plan.SelectLimit
}

// Entry is a cached plan, or a parsed statement without literals that the session handles itself
// (BEGIN, COMMIT, ...). It is immutable.
type Entry struct {
	Plan *plan.Plan
	Stmt parse.Statement
}

const (
	cacheShards   = 16
	cachePerShard = 2048 // 16 x 2,048 plans of about 2 KB: 64 MB at the very most
)

// Cache holds plans by fingerprint. It is invalidated when the topology or the catalog changes. It
// is safe for concurrent use.
type Cache struct {
	shards [cacheShards]cacheShard
}

// cacheShard is a partition of the cache with its own lock.
type cacheShard struct {
	mu      sync.RWMutex
	version uint64
	m       map[Key]*Entry
}

// New creates an empty cache.
func New() *Cache { return &Cache{} }

// Get returns the entry for k at the given snapshot version, or nil.
func (c *Cache) Get(k Key, version uint64) *Entry {
	sh := &c.shards[k.Fingerprint.Lo%cacheShards]
	sh.mu.RLock()
	if sh.version != version {
		sh.mu.RUnlock()
		return nil
	}
	e := sh.m[k]
	sh.mu.RUnlock()
	return e
}

// Put stores an entry. An entry for an older snapshot version is ignored. An entry for a newer
// version first clears its partition.
func (c *Cache) Put(k Key, version uint64, e *Entry) {
	sh := &c.shards[k.Fingerprint.Lo%cacheShards]
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if version < sh.version {
		return
	}
	if sh.version != version || sh.m == nil {
		sh.version, sh.m = version, make(map[Key]*Entry, 64)
	}
	if len(sh.m) >= cachePerShard {
		for old := range sh.m { // map iteration order gives random eviction
			delete(sh.m, old)
			if len(sh.m) < cachePerShard*7/8 {
				break
			}
		}
	}
	sh.m[k] = e
}

// Len returns the number of cached plans.
func (c *Cache) Len() int {
	n := 0
	for i := range c.shards {
		c.shards[i].mu.RLock()
		n += len(c.shards[i].m)
		c.shards[i].mu.RUnlock()
	}
	return n
}
