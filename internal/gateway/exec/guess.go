package exec

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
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
// Only a locked row with the value proves the guess; see Guess.query. Without a row, the caller
// must call GuessedWrong, and continue with ReadEntries, which also corrects the guess.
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

// Guess is an attempt to run a plan.Shortcut without waiting for the index.
type Guess struct {
	executor   *Executor
	shortcut   *plan.Shortcut
	hash       []byte
	read       globalindex.Read
	remembered map[string][][]byte // see IndexAccess
	shards     []vschema.ShardInfo
	at         int // the guessed position in shards, if isKnown
	isKnown    bool
}

// Guess looks up the value of a shortcut whose search IsProvenByRow. It returns nil if the index is
// of no use for that value.
func (e *Executor) Guess(ctx context.Context, shortcut *plan.Shortcut) (_ *Guess, err error) {
	x, p := shortcut.Search.Index, shortcut.Plan
	l := Located{search: shortcut.Search, access: e.session.IndexAccess(x, p.Locks || p.Writes())}
	l.shards, err = e.session.Shards(x.Table.Database.Name)
	if err != nil || !l.access.Usable || len(l.shards) == 1 {
		return nil, err
	}
	if p.Writes() && !shortcut.LocksItsRow() { // it could not be discarded if the index disagreed
		return nil, nil
	}
	if l.tuples, err = e.resolveTuples(l.search); err != nil {
		return nil, err
	}
	hashes, hashable, err := e.hashTuples(ctx, &l)
	if err != nil && l.access.Optional {
		return nil, e.session.Interrupted()
	}
	if err != nil || !hashable {
		return nil, err
	}
	g := &Guess{executor: e, shortcut: shortcut, hash: hashes[0], remembered: l.access.Remembered, shards: l.shards}
	g.read = l.access.Read
	// A repeatable read must ask the same shards again, wherever the row is by now.
	_, isRepeated := g.remembered[string(g.hash)]
	if !isRepeated && len(g.remembered) < maxRememberedHashes {
		g.at, g.isKnown = e.GuessShard(x, g.hash, g.shards)
	}
	return g, nil
}

// Shard returns the guessed shard, if there is one. g may be nil.
func (g *Guess) Shard() (_ ShardRef, ok bool) {
	if g == nil || !g.isKnown {
		return ShardRef{}, false
	}
	return ShardRef{g.shortcut.Plan.Fast.Database, g.shards[g.at].Name}, true
}

// Run runs the statement on g.Shard. Unless it has found a row, sink gets nothing.
func (g *Guess) Run(ctx context.Context, sink Sink) (ok wire.OK, found bool, err error) {
	result, err := g.query(ctx, sink)
	if !result.found {
		g.executor.GuessedWrong(g.shortcut.Search.Index, g.hash)
	} else if g.remembered != nil {
		g.remembered[string(g.hash)] = [][]byte{g.shards[g.at].Range.Start}
	}
	return result.ok, result.found, err
}

func (g *Guess) query(ctx context.Context, sink Sink) (shortcutResult, error) {
	e := g.executor
	shard, _ := g.Shard()
	// The new shard of a moving row can commit first, and clients can then change the row there. A
	// lock on the old copy waits for its deletion, but a plain read would return that copy.
	isProvenByRow := g.shortcut.LocksItsRow() || e.session.HoldsReadLease(shard)
	receive := e.session.Send(ctx, shard, e.shortcutQuery(g.shortcut.Plan))
	isOnlyCopy := isProvenByRow || g.isConfirmed(ctx)
	rows, err := receive()
	if err != nil {
		return shortcutResult{}, err
	}
	if !isOnlyCopy {
		return shortcutResult{}, rows.Close()
	}
	return sendIfFound(rows, sink)
}

// isConfirmed reports whether the index names g.Shard and no other. A move claims its entry before
// any shard commits.
func (g *Guess) isConfirmed(ctx context.Context) bool {
	entries, err := g.executor.ReadEntries(ctx, g.shortcut.Search.Index, [][]byte{g.hash}, g.read, true)
	return err == nil && slices.Equal(entries.Shards(g.hash), []int{g.at})
}

// IsRefuted reports whether the index shows that the value is not on g.Shard.
func (g *Guess) IsRefuted(ctx context.Context) bool {
	entries, err := g.executor.ReadEntries(ctx, g.shortcut.Search.Index, [][]byte{g.hash}, globalindex.Current, true)
	return err == nil && !slices.Contains(entries.Shards(g.hash), g.at)
}

// readAhead widens a request for one integer to its block, if the gateway has not read that yet.
func (e *Executor) readAhead(request *indexRequest, read globalindex.Read) {
	batch := request.batch
	if len(batch.Entries) != 1 || batch.Shard < 0 {
		return
	}
	block := request.index.BlockOf(batch.Entries[0].Hash)
	if block == nil {
		return
	}
	// Each shard has some of the block's entries. No hash is as long as this key of the same block.
	cache, key := e.locationOf(request.index, slices.Concat(block, []byte(" on "+request.shards[batch.Shard].Name)))
	if cache.BeginReadAhead(key) {
		request.readsBlock = true
		request.query.Read = globalindex.ReadBlockSQL(request.query.Table.Name, block, read, request.limit)
	}
}

// learnLocations remembers what a request has read.
func (e *Executor) learnLocations(request *indexRequest) {
	if !request.index.Unique {
		return
	}
	for hash, list := range request.block {
		e.learnLocation(request.index, []byte(hash), hashEntries{list: list, complete: true}, request.shards)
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
