package exec

import (
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file guesses the shard of a unique value from the entries that the gateway has read before.
// See docs/design/global-indexes.md.

// locationOf returns the cache and the key for a hash. The cache is nil if a row with that value
// would not prove that there is no other.
func (e *Executor) locationOf(x *globalindex.Index, hash []byte) (*locations.Cache, locations.Key) {
	table := x.Readable()
	if table == nil || !x.Unique || hash == nil {
		return nil, locations.Key{}
	}
	cache := e.session.Locations()
	return cache, cache.Key(x.Table.Database.Name, table.Name, hash)
}

// GuessShard returns the position in shards of the one that probably has the row with a hash. It
// sends nothing, and names no shard that is down. x and hash may be nil.
//
// Only a row with the value proves the guess. Without one, the caller must call GuessedWrong, and
// continue with ReadEntries, which also corrects the guess.
func (e *Executor) GuessShard(x *globalindex.Index, hash []byte, shards []vschema.ShardInfo) (at int, ok bool) {
	cache, key := e.locationOf(x, hash)
	prefix, ok := cache.Guess(key)
	if !ok {
		return 0, false
	}
	at = vschema.Locate(shards, prefix[:])
	return at, at >= 0 && e.session.IsUp(ShardRef{x.Table.Database.Name, shards[at].Name})
}

// GuessedWrong records that the shard from GuessShard had no matching row. GuessShard does not name
// it again until FoundRow, so that repeated searches for a deleted row pay for only one guess.
func (e *Executor) GuessedWrong(x *globalindex.Index, hash []byte) {
	cache, key := e.locationOf(x, hash)
	cache.Doubt(key)
}

// FoundRow records that the entries of a hash have led to a row. A right guess needs no call.
func (e *Executor) FoundRow(x *globalindex.Index, hash []byte) {
	cache, key := e.locationOf(x, hash)
	cache.Trust(key)
}

// learnLocations remembers what a request has read.
func (e *Executor) learnLocations(request *indexRequest) {
	if !request.index.Unique {
		return
	}
	for _, hash := range request.batch.Hashes() {
		e.learnLocation(request.index, hash, request.found.byHash[string(hash)], request.shards)
		if len(request.query.Writes) > 0 { // a claim, whose row has just been written
			e.FoundRow(request.index, hash)
		}
	}
}

// learnLocation remembers the shard that the current entries of a hash name, if there is only one.
// A value that two shards had when the index was built thus gets no guess, which would hide a row.
func (e *Executor) learnLocation(x *globalindex.Index, hash []byte, found hashEntries, shards []vschema.ShardInfo) {
	var prefix locations.Prefix
	shard := -1
	isOnlyShard := found.complete
	for _, entry := range found.list {
		if entry.Released != 0 {
			continue
		}
		at := vschema.Locate(shards, entry.KeyspaceID)
		if shard >= 0 && at != shard {
			isOnlyShard = false
		}
		shard = at
		prefix = locations.PrefixOf(entry.KeyspaceID)
	}
	cache, key := e.locationOf(x, hash)
	// The bound of a shard can be longer than the prefix.
	if isOnlyShard && shard >= 0 && shards[shard].Range.Contains(prefix[:]) {
		cache.Learn(key, prefix)
	} else {
		cache.Forget(key)
	}
}
