// Package plancache caches plans by statement fingerprint, so that a repeated statement is neither
// parsed nor planned again. The caller must still check that a cached plan fits the statement's
// literals.
package plancache

import (
	"hash/maphash"
	"slices"
	"strings"
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
)

// Key identifies a plan.
type Key struct {
	Fingerprint          parse.Digest
	Scope                *route.Scope // interned
	Mode                 parse.Mode
	Conversion           shardkey.Session
	SelectLimit          plan.SelectLimit
	Replayable           bool // see plan.Env
	SkipsGatewayTriggers bool
	LocksInFunctions     bool
}

// Entry is a cached plan, or a parsed statement without literals that the session handles itself
// (BEGIN, COMMIT, ...). It is immutable once it is in the cache.
type Entry struct {
	Plan *plan.Plan
	Stmt parse.Statement

	version    uint64 // of the snapshot with which it was made
	mayOutlive bool   // see MayOutlive
}

// MayOutlive reports whether a plan depends only on the databases that it names. It is false for an
// operator tree, which would also keep the whole catalog of its time in memory.
func MayOutlive(p *plan.Plan) bool {
	usesRows := p.Class == plan.Read || p.Class == plan.Write
	// A plan does not name the databases of the functions that it calls.
	if p.Fast == nil || !usesRows || p.Uses&props.CallsStored != 0 {
		return false
	}
	return !slices.ContainsFunc(p.Tables, func(table string) bool {
		return strings.HasSuffix(table, ".information_schema")
	})
}

// IsCurrent reports whether a plan that was made with a version of the snapshot, for a session in
// the given default database, is valid for snap. It does not allocate.
func IsCurrent(p *plan.Plan, version uint64, database string, snap *discovery.Snapshot) bool {
	if version == snap.Version {
		return true
	}
	if !MayOutlive(p) || !snap.Keeps(database, version) || !snap.Keeps(p.Fast.Database, version) {
		return false
	}
	for _, name := range p.AllDatabases() {
		if !snap.Keeps(name, version) {
			return false
		}
	}
	for _, need := range p.Needs {
		if !snap.Keeps(need.Database, version) {
			return false
		}
	}
	return true
}

const (
	cacheShards   = 16
	cachePerShard = 2048 // 16 x 2,048 plans of about 2 KB, apart from their SQL
	// textPerShard limits the plan.Plan.TextBytes of a partition. A plan with more than an eighth
	// of that is not cached, because it would replace too many others.
	textPerShard = 8 << 20
)

// Cache holds plans by fingerprint. An entry is invalidated when the topology or the catalog
// changes, unless that concerns only other databases. It is safe for concurrent use.
type Cache struct {
	seed   maphash.Seed
	shards [cacheShards]cacheShard
}

// cacheShard is a partition of the cache with its own lock.
type cacheShard struct {
	mu      sync.RWMutex
	version uint64 // the newest of an entry
	m       map[Key]*Entry
	text    int // the sum of Entry.textBytes
}

func (e *Entry) textBytes() int {
	if e == nil || e.Plan == nil {
		return 0
	}
	return e.Plan.TextBytes
}

// remove deletes the entry for k, if there is one.
func (sh *cacheShard) remove(k Key) {
	sh.text -= sh.m[k].textBytes()
	delete(sh.m, k)
}

// New creates an empty cache.
func New() *Cache { return &Cache{seed: maphash.MakeSeed()} }

func (c *Cache) partition(k Key) *cacheShard {
	// Thousands of databases may all run the same few statements.
	return &c.shards[(k.Fingerprint.Lo+maphash.String(c.seed, k.Scope.Database))%cacheShards]
}

// Get returns the entry for k if it is valid for snap, or nil.
func (c *Cache) Get(k Key, snap *discovery.Snapshot) *Entry {
	sh := c.partition(k)
	sh.mu.RLock()
	e := sh.m[k]
	sh.mu.RUnlock()
	switch {
	case e == nil || e.version == snap.Version:
		return e
	case e.mayOutlive && IsCurrent(e.Plan, e.version, k.Scope.Database, snap):
		return e
	}
	return nil
}

// Put stores an entry that was made with snap. An entry for an older snapshot than the last one is
// ignored. One for a newer snapshot first removes from its partition what cannot be valid any more.
func (c *Cache) Put(k Key, snap *discovery.Snapshot, e *Entry) {
	if e.textBytes() > textPerShard/8 {
		return
	}
	e.version = snap.Version
	e.mayOutlive = e.Plan != nil && MayOutlive(e.Plan)
	sh := c.partition(k)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if snap.Version < sh.version {
		return
	}
	if sh.m == nil {
		sh.m = make(map[Key]*Entry, 64)
	}
	if sh.version != snap.Version {
		sh.version = snap.Version
		for key, old := range sh.m {
			if !old.mayOutlive || !snap.KeepsShared(old.version) {
				sh.remove(key)
			}
		}
	}
	sh.remove(k)
	if len(sh.m) >= cachePerShard || sh.text+e.textBytes() > textPerShard {
		for old := range sh.m { // map iteration order gives random eviction
			sh.remove(old)
			if len(sh.m) < cachePerShard*7/8 && sh.text <= textPerShard*7/8 {
				break
			}
		}
	}
	sh.m[k] = e
	sh.text += e.textBytes()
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
