package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file reads and writes the entries of global indexes. See docs/design/global-indexes.md.

// IndexQuery is work for Indexer.QueryIndex. Its statements come from package globalindex. They
// share one round trip, each commits by itself, and all can be repeated.
type IndexQuery struct {
	// Table is the index table that the statements use, or nil if they use no table.
	Table  *catalog.IndexTable
	Writes []string
	Read   string // follows the writes; may be empty
	// NoWait makes the query fail at once if the shard has no working primary.
	NoWait bool
}

// Errors of Indexer.QueryIndex. The gateway has reloaded its catalog when it returns one.
var (
	// ErrIndexUnusable means that the index table is being created or dropped, so that no gateway
	// can read the shard's entries, or that a failover may have lost some. The statement must ask
	// all shards instead.
	ErrIndexUnusable = errors.New("the index table is not in use on this shard")
	// ErrIndexDropped means that a write has failed because its index table is gone. Another may
	// have replaced it, so the statement must be undone and planned again.
	ErrIndexDropped = errors.New("the index table has been dropped")
)

// Hasher returns a Hasher that sends its questions, if it has any, to a shard.
func (e *Executor) Hasher(shard ShardRef) globalindex.Hasher { return e.hasher(shard, false) }

// hasher implements Hasher. See IndexQuery for noWait.
func (e *Executor) hasher(shard ShardRef, noWait bool) globalindex.Hasher {
	query := func(ctx context.Context, sql string) ([][]byte, error) {
		rows, err := e.session.QueryIndex(ctx, shard, IndexQuery{Read: sql, NoWait: noWait})
		if err != nil || len(rows) == 0 { // the Hasher reports a missing row
			return nil, err
		}
		return rows[0], nil
	}
	return globalindex.Hasher{Query: query, Cache: e.session.Collations()}
}

// Entries is what an index has said about some hashes.
type Entries struct {
	shards []vschema.ShardInfo
	byHash map[string]hashEntries
}

type hashEntries struct {
	list     []globalindex.Entry
	complete bool // the index has no others
}

// Shards returns the shards that can have a row with a hash, as sorted positions in the result of
// Session.Shards. That is none for a nil hash, and all if the index cannot tell.
func (f *Entries) Shards(hash []byte) (positions []int) {
	if hash == nil {
		return nil
	}
	found := f.byHash[string(hash)]
	if !found.complete {
		return allShards(f.shards)
	}
	for _, entry := range found.list {
		at := vschema.Locate(f.shards, entry.KeyspaceID)
		if at < 0 { // the serving shards do not cover the whole key range
			return allShards(f.shards)
		}
		positions = append(positions, at)
	}
	slices.Sort(positions)
	return slices.Compact(positions)
}

// Of returns the entries of a hash that were read. The caller must not modify them.
func (f *Entries) Of(hash []byte) []globalindex.Entry { return f.byHash[string(hash)].list }

// ReadEntries reads the latest entries of hashes, which may be nil or repeat. If x has no readable
// table, it sends nothing, and the result names all shards. See IndexQuery for noWait.
func (e *Executor) ReadEntries(
	ctx context.Context, x *globalindex.Index, hashes [][]byte, read globalindex.Read, noWait bool,
) (*Entries, error) {
	found, err := e.newEntries(x)
	table := x.Readable()
	if err != nil || table == nil {
		return found, err
	}
	wanted := make([]globalindex.Entry, len(hashes))
	for i, hash := range hashes {
		wanted[i].Hash = hash
	}
	var requests []*indexRequest
	for _, batch := range globalindex.Batches(found.shards, wanted) {
		query := IndexQuery{Table: table, NoWait: noWait}
		request := &indexRequest{index: x, shards: found.shards, batch: batch, query: query}
		request.readInto(found, read)
		e.readAhead(request, read)
		requests = append(requests, request)
	}
	return found, e.runIndexRequests(ctx, requests)
}

// Claim is the entries that some rows need in one index.
type Claim struct {
	Index   *globalindex.Index
	Entries []globalindex.Entry
	// Read asks for all current entries of their hashes, for a uniqueness check.
	Read bool
}

// ClaimEntries commits the entries of rows that the statement has written, and has not committed.
// It returns one result for each claim. That names all shards unless the claim has Read and its
// index is readable.
func (e *Executor) ClaimEntries(ctx context.Context, claims []Claim) ([]*Entries, error) {
	results := make([]*Entries, len(claims))
	var early, last []*indexRequest
	for i, claim := range claims {
		x := claim.Index
		found, err := e.newEntries(x)
		if err != nil {
			return nil, err
		}
		results[i] = found
		readable := x.Readable()
		for _, batch := range globalindex.Batches(found.shards, claim.Entries) {
			for _, table := range x.Tables {
				query := IndexQuery{Table: table, Writes: []string{globalindex.ClaimSQL(table.Name, batch)}}
				request := &indexRequest{index: x, shards: found.shards, batch: batch, query: query}
				switch {
				case !claim.Read || readable == nil:
					last = append(last, request)
				case table == readable:
					request.readInto(found, globalindex.Current)
					last = append(last, request)
				default:
					// A racing writer may read this table instead. Each sees the other only if both
					// have claimed everywhere before they read.
					early = append(early, request)
				}
			}
		}
	}
	if err := e.runIndexRequests(ctx, early); err != nil {
		return nil, err
	}
	return results, e.runIndexRequests(ctx, last)
}

// ReleaseEntries releases orphans that were read from x, and deletes those that this gateway has
// released on the same shards a grace period ago. See globalindex.ReleaseSQL for what the caller
// must know. A failure only leaves orphans.
func (e *Executor) ReleaseEntries(ctx context.Context, x *globalindex.Index, orphans []globalindex.Entry) error {
	shards, err := e.session.Shards(x.Table.Database.Name)
	if err != nil {
		return err
	}
	table := x.Readable()
	var requests []*indexRequest
	for _, batch := range globalindex.Batches(shards, orphans) {
		if batch.Shard < 0 { // the serving shards do not cover the whole key range
			continue
		}
		writes := []string{globalindex.ReleaseSQL(table.Name, batch)}
		part := indexPart{ShardRef{x.Table.Database.Name, shards[batch.Shard].Name}, table.Name}
		if due := e.session.Releases().exchange(part, batch.Entries); len(due) > 0 {
			writes = append(writes, globalindex.PruneSQL(table.Name, due))
		}
		query := IndexQuery{Table: table, Writes: writes, NoWait: true}
		requests = append(requests, &indexRequest{index: x, shards: shards, batch: batch, query: query})
	}
	return e.runIndexRequests(ctx, requests)
}

func (e *Executor) newEntries(x *globalindex.Index) (*Entries, error) {
	shards, err := e.session.Shards(x.Table.Database.Name)
	return &Entries{shards: shards, byHash: map[string]hashEntries{}}, err
}

// indexRequest is a query about one batch of entries.
type indexRequest struct {
	index  *globalindex.Index
	shards []vschema.ShardInfo
	batch  globalindex.Batch
	query  IndexQuery
	// found receives the rows of the query's read, which returns at most limit.
	found *Entries
	limit int
	// With readsBlock, block receives all entries of the neighboring hashes; see readAhead.
	readsBlock bool
	block      map[string][]globalindex.Entry

	rows [][][]byte
	err  error
}

// A read returns at most this many entries. More of them are likely to name every shard anyway.
const (
	maxEntriesPerHash = 4
	maxExtraEntries   = 2000
)

// readInto makes the request read the entries of its hashes.
func (r *indexRequest) readInto(found *Entries, read globalindex.Read) {
	hashes := r.batch.Hashes()
	r.found = found
	r.limit = maxEntriesPerHash*len(hashes) + maxExtraEntries
	r.query.Read = globalindex.ReadSQL(r.query.Table.Name, hashes, read, r.limit)
}

// runIndexRequests runs requests concurrently, and records what they have read.
func (e *Executor) runIndexRequests(ctx context.Context, requests []*indexRequest) error {
	cache := e.session.Locations()
	generation := cache.Generation()
	var group errgroup.Group
	group.SetLimit(MaxParallel)
	for i, request := range requests {
		// The usual statement has one request, which needs no goroutine.
		if i == len(requests)-1 {
			request.rows, request.err = e.queryIndex(ctx, request)
			break
		}
		group.Go(func() error {
			request.rows, request.err = e.queryIndex(ctx, request)
			return nil
		})
	}
	_ = group.Wait() // the errors are in the requests

	var failure error
	for _, request := range requests {
		switch {
		case errors.Is(request.err, ErrIndexUnusable): // its hashes stay incomplete
		case errors.Is(request.err, ErrIndexDropped):
			return errcode.Wrap(errcode.GlobalIndexChanged, request.err, request.index.Table.String())
		case request.err != nil:
			failure = cmp.Or(failure, request.err)
		case request.found != nil:
			failure = cmp.Or(failure, request.record())
			cache.Update(generation, func() { e.learnLocations(request) })
		}
	}
	return failure
}

func (e *Executor) queryIndex(ctx context.Context, request *indexRequest) ([][][]byte, error) {
	database := request.index.Table.Database.Name
	if request.batch.Shard < 0 { // the serving shards do not cover the whole key range
		return nil, errcode.New(errcode.KeyspaceIncomplete, database, fmt.Sprint("index ", request.index))
	}
	return e.session.QueryIndex(ctx, ShardRef{database, request.shards[request.batch.Shard].Name}, request.query)
}

// record adds the rows of the request to its Entries.
func (r *indexRequest) record() error {
	lists := map[string][]globalindex.Entry{}
	for _, row := range r.rows {
		entry, err := globalindex.ParseEntry(row)
		if err != nil {
			return errcode.Wrap(errcode.InternalFault, err)
		}
		lists[string(entry.Hash)] = append(lists[string(entry.Hash)], entry)
	}
	if r.readsBlock && len(r.rows) < r.limit {
		r.block = lists
	}
	for _, hash := range r.batch.Hashes() {
		// The claims of one hash can be divided between two batches. Either read has all entries
		// that other statements had claimed, but only the later has all of this statement's.
		known, repeated := r.found.byHash[string(hash)]
		r.found.byHash[string(hash)] = hashEntries{
			list:     append(known.list, lists[string(hash)]...),
			complete: len(r.rows) < r.limit && (known.complete || !repeated),
		}
	}
	return nil
}
