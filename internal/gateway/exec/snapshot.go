package exec

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Snapshotter is the part of a Session that gives several queries one snapshot of each shard. See
// docs/design/isolation.md.
type Snapshotter interface {
	// ReadInSnapshot implements Executor.InSnapshot.
	ReadInSnapshot(ctx context.Context, read func() error, discard func()) error
	// HasRead reports whether the running call of read has queried a shard.
	HasRead(sh ShardRef) bool
}

// earlySearch is a search of a global index that has ruled out shards before the statement had
// their snapshots.
type earlySearch struct {
	*Located
	unread []int // their positions in shards
}

// InSnapshot calls read, whose queries without locks then see one snapshot of each shard. An
// operator needs it if it can query a shard more than once for the same result. Calls may nest.
//
// read may be called again, so it must not write or send anything to the client. It must close the
// results of all shards. discard releases what a successful call of read has produced. It is called
// before read is repeated, and if InSnapshot fails after read has succeeded.
func (e *Executor) InSnapshot(ctx context.Context, read func() error, discard func()) error {
	if e.inSnapshot {
		return e.session.ReadInSnapshot(ctx, read, discard)
	}
	e.inSnapshot = true
	defer func() {
		e.inSnapshot = false
		e.earlySearches = nil
		e.avoidsIndexes = false
	}()

	dropWarnings := e.session.MarkWarnings()
	rows, bytes := e.memory.Rows, e.memory.Bytes
	unconfirmed := len(e.unconfirmed)
	// Each attempt starts without the traces of the previous one.
	readAfresh := func() error {
		dropWarnings()
		e.memory.Rows, e.memory.Bytes = rows, bytes
		e.unconfirmed = e.unconfirmed[:unconfirmed]
		e.earlySearches = nil
		return read()
	}
	attempt := func() error {
		if err := readAfresh(); err != nil {
			return err
		}
		missed, err := e.searchesMissedRows(ctx)
		if err == nil && !missed {
			return nil
		}
		discard()
		if err != nil {
			return err
		}
		// A scatter cannot miss a row, whereas another search could lose the same race.
		e.avoidsIndexes = true
		return readAfresh()
	}
	return e.session.ReadInSnapshot(ctx, attempt, discard)
}

// noteEarlySearch records a search without locks for searchesMissedRows.
func (e *Executor) noteEarlySearch(l *Located) {
	// A transaction that remembers its searches has chosen not to see the later entries.
	if !e.inSnapshot || l.access.Remembered != nil {
		return
	}
	search := earlySearch{Located: l}
	for at := range l.shards {
		lacksShard := func(positions []int) bool { return !slices.Contains(positions, at) }
		if slices.ContainsFunc(l.places, lacksShard) && !e.session.HasRead(l.ref(at)) {
			search.unread = append(search.unread, at)
		}
	}
	if len(search.unread) > 0 {
		e.earlySearches = append(e.earlySearches, search)
	}
}

func (l *Located) ref(at int) ShardRef {
	return ShardRef{l.search.Index.Table.Database.Name, l.shards[at].Name}
}

// searchesMissedRows reports whether a shard's snapshot may have a row that a search has not looked
// for there. The row must have been inserted between the search and the shard's first query.
func (e *Executor) searchesMissedRows(ctx context.Context) (bool, error) {
	for _, search := range e.earlySearches {
		// Nothing can contradict the search on a shard that the statement has never read.
		readSince := slices.DeleteFunc(search.unread, func(at int) bool { return !e.session.HasRead(search.ref(at)) })
		if len(readSince) == 0 {
			continue
		}
		// A row has its entry before it commits, and Recent still returns that after a deletion.
		now, err := e.ReadEntries(ctx, search.search.Index, search.hashes, globalindex.Recent, search.access.Optional)
		if err != nil && search.access.Optional {
			return true, e.session.Interrupted()
		}
		if err != nil {
			return false, err
		}
		for i, hash := range search.hashes {
			wasMissed := func(at int) bool {
				return slices.Contains(readSince, at) && !slices.Contains(search.places[i], at)
			}
			if slices.ContainsFunc(now.Shards(hash), wasMissed) {
				return true, nil
			}
		}
	}
	return false, nil
}

// needsSnapshot reports whether the inputs of op can read rows of one shard in several queries
// without locking them.
func needsSnapshot(op *plan.Gather) bool {
	// Servers do not read information_schema from a snapshot.
	readsSnapshot := func(table *plan.GatherTable) bool { return !table.Input.Lock && table.Like == "" }
	// A single table takes one query for each shard, unless it is loaded level by level.
	isRecursive := func(table *plan.GatherTable) bool { return table.Recursion != 0 }
	repeatsShards := len(op.Tables) > 1 || slices.ContainsFunc(op.Tables, isRecursive)
	return repeatsShards && slices.ContainsFunc(op.Tables, readsSnapshot)
}

// ReadWatch learns how a statement chooses the shards that it reads without locks.
type ReadWatch interface {
	// WillRead precedes the queries of a route. keyspaceIDs is nil unless they select rows only by
	// those. After an error, the executor must end the statement.
	WillRead(targets []Target, keyspaceIDs [][]byte) error
	// Streams says that rows may reach the sink before all shards have taken their snapshots. The
	// sink can call awaitResponses to wait for that.
	Streams(awaitResponses func())
	// Searched follows a search.
	Searched(Search)
}

// Search is a search of a global index or a lookup table that has chosen a statement's shards.
type Search struct {
	// IsLookup is true if the statement's own queries have read a lookup table.
	IsLookup bool
	// Rows is the size of a result that has a row for each value, or 0 if the size proves nothing.
	Rows int
	// HasMissedRow reports whether a row with one of the values may since have gone to a shard on
	// which the statement has not looked for it.
	HasMissedRow func(ctx context.Context) (bool, error)
}

// watchSearch passes a search without locks to Input.Watch.
func (e *Executor) watchSearch(l *Located) {
	// With no place at all, no row had the values when the entries were read.
	isWatched := e.input.Watch != nil && !l.access.Locks
	if !isWatched || l.places == nil || len(l.Shards()) == 0 {
		return
	}
	search := Search{HasMissedRow: func(ctx context.Context) (bool, error) {
		if !l.omitsShards() {
			return false, nil
		}
		now, err := e.ReadEntries(ctx, l.search.Index, l.hashes, l.access.Read, false)
		if err != nil {
			return false, err
		}
		for i, hash := range l.hashes {
			if slices.ContainsFunc(now.Shards(hash), func(at int) bool { return !slices.Contains(l.places[i], at) }) {
				return true, nil
			}
		}
		// The row of a unique value may also have left and come back.
		isFirstRead := l.access.Remembered == nil
		return l.search.Index.Unique && isFirstRead && !l.hasSameEntries(now), nil
	}}
	if l.search.Counted {
		search.Rows = len(l.hashes)
	}
	e.input.Watch.Searched(search)
}

// listedIDs returns the keyspace IDs of a route that lists its sharding keys, or nil.
func (e *Executor) listedIDs(route *plan.Route) (ids [][]byte) {
	dest := &route.Dest
	if dest.Kind != plan.DestIn || dest.Vindex.NeedsLookup() {
		return nil
	}
	values := make([]vindex.Value, len(dest.Values))
	for i := range dest.Values {
		var err error
		if values[i], err = dest.Values[i].Resolve(e.input.Src, e.input.Slots, e.input.Params); err != nil {
			return nil
		}
		found, err := vindex.Compute(dest.Vindex, values[i:i+1])
		if err != nil || found.Kind != vindex.DestID {
			return nil
		}
		ids = append(ids, found.ID)
	}
	if !shardkey.Separable(values) {
		return nil
	}
	return ids
}
