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

// Hint names the shard that probably has the row with a value. Only a locked row with the value
// proves it; see Guess.query.
type Hint struct {
	Shard    ShardRef
	Position int // of Shard among those of its database

	executor *Executor
	index    *globalindex.Index
	hash     []byte
	undo     UndoGuess
}

// GuessShard returns a hint for a hash, or nil. It sends nothing, and names no shard that is down.
// x and hash may be nil. No query may be running.
//
// If the next queries find no row there, the caller must call Hint.Withdraw. It then continues with
// ReadEntries, which also corrects the guess.
func (e *Executor) GuessShard(x *globalindex.Index, hash []byte, shards []vschema.ShardInfo) *Hint {
	cache, key := e.locationOf(x, hash)
	prefix, ok := cache.Guess(key)
	if !ok {
		return nil
	}
	at := vschema.Locate(shards, prefix[:])
	if at < 0 {
		return nil
	}
	shard := ShardRef{x.Table.Database.Name, shards[at].Name}
	undo := e.session.BeginGuess(shard)
	if undo == nil {
		return nil
	}
	return &Hint{Shard: shard, Position: at, executor: e, index: x, hash: hash, undo: undo}
}

// Withdraw undoes the queries that have found no row on h.Shard. failure is their error, or nil.
// The statement can continue unless Withdraw returns an error.
func (h *Hint) Withdraw(ctx context.Context, failure error) error {
	h.executor.MissedRow(h.index, h.hash)
	return h.undo(failure, func() bool { return h.IsRefuted(ctx) })
}

// IsRefuted reports whether the index shows that the value is not on h.Shard.
func (h *Hint) IsRefuted(ctx context.Context) bool {
	entries, err := h.executor.ReadEntries(ctx, h.index, [][]byte{h.hash}, globalindex.Current, true)
	return err == nil && !slices.Contains(entries.Shards(h.hash), h.Position)
}

// MissedRow records that the remembered shard of a hash had no matching row. GuessShard does not
// name it again until FoundRow, so that repeated searches for a deleted row pay for only one guess.
func (e *Executor) MissedRow(x *globalindex.Index, hash []byte) {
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
	Hint *Hint // nil if there is no shard to try

	executor   *Executor
	shortcut   *plan.Shortcut
	hash       []byte
	read       globalindex.Read
	remembered map[string][][]byte // see IndexAccess
	shards     []vschema.ShardInfo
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
		g.Hint = e.GuessShard(x, g.hash, g.shards)
	}
	return g, nil
}

// Run runs the statement on the shard of g.Hint. Unless it has found a row, sink gets nothing.
func (g *Guess) Run(ctx context.Context, sink Sink) (ok wire.OK, found bool, err error) {
	result, err := g.query(ctx, sink)
	if result.found && g.remembered != nil {
		g.remembered[string(g.hash)] = [][]byte{g.shards[g.Hint.Position].Range.Start}
	}
	return result.ok, result.found, err
}

func (g *Guess) query(ctx context.Context, sink Sink) (shortcutResult, error) {
	e := g.executor
	shard := g.Hint.Shard
	// The new shard of a moving row can commit first, and clients can then change the row there. A
	// lock on the old copy waits for its deletion, but a plain read would return that copy.
	isProvenByRow := g.shortcut.LocksItsRow() || g.isUnderLease()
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

// isUnderLease reports whether a read lease shows that no move of the value is half committed.
func (g *Guess) isUnderLease() bool {
	// A key that a lookup vindex enforces has no uniqueness check, which is what notices that a
	// value has left its shard.
	isChecked := len(g.shortcut.Search.Index.Table.ColumnVindexes) <= 1
	return isChecked && g.executor.session.HoldsReadLease(g.Hint.Shard)
}

// isConfirmed reports whether the index names only the guessed shard. A move claims its entry
// before any shard commits.
func (g *Guess) isConfirmed(ctx context.Context) bool {
	entries, err := g.executor.ReadEntries(ctx, g.shortcut.Search.Index, [][]byte{g.hash}, g.read, true)
	return err == nil && slices.Equal(entries.Shards(g.hash), []int{g.Hint.Position})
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
