package exec

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file narrows a scatter to the shards that a global index names. Wherever it has a doubt, the
// scatter runs instead. See docs/design/planner.md.

// minSearchValues is the number of values that are searched for however few shards there are. A
// short list then does not depend on unrelated shards.
const minSearchValues = 8

// maxWatchedValues is the number of values whose entries a statement without gap locks reads.
const maxWatchedValues = 10_000

// maxRememberedHashes limits IndexAccess.Remembered.
const maxRememberedHashes = 10_000

// ErrRowMoved means that a locking statement may have missed a row that moved to another shard
// while it ran. The client has got no rows. The caller must undo the statement and run it again.
var ErrRowMoved = errors.New("a row has moved to another shard during the statement")

// IndexAccess says how a statement may use a global index, given the rows that it can see.
type IndexAccess struct {
	// Usable is false if the statement may see rows whose entries are gone, or never existed.
	Usable bool
	Read   globalindex.Read
	// Optional is true if the statement does not need primaries, so it scatters if one is down.
	Optional bool
	// Locks is true if the statement locks its rows, and so must not miss one that moves.
	Locks bool
	// LocksGaps is true if it must also keep others from inserting a row that it has not found.
	LocksGaps bool
	// SkipsGaps is true if its isolation level takes no gap locks. A row can then move to a shard
	// on which the statement has already looked for it.
	SkipsGaps bool
	// Remembered is set if the transaction's reads are repeatable. It has the keyspace IDs that its
	// earlier reads of the index have found, by hash. Written has one for each shard that it has
	// changed.
	Remembered map[string][][]byte
	Written    [][]byte
}

// Located is the result of a search.
type Located struct {
	search *plan.IndexSearch
	access IndexAccess
	tuples [][]vindex.Value
	hashes [][]byte
	shards []vschema.ShardInfo
	// places has the sorted positions in shards for each tuple. It is nil if all shards must be
	// asked for all tuples.
	places  [][]int
	entries *Entries
	reused  bool // see Input.Located
}

// Shards returns the sorted positions of the shards that can have one of the rows.
func (l *Located) Shards() []int {
	if l.places == nil {
		return allShards(l.shards)
	}
	positions := slices.Concat(l.places...)
	slices.Sort(positions)
	return slices.Compact(positions)
}

// OneShard returns the shard that can run the whole statement, if there is one.
func (l *Located) OneShard() (_ ShardRef, ok bool) {
	// A locking statement that has missed a row must run again, which is harmless only if it has
	// found none.
	if l.places == nil || l.access.Locks && !l.search.IsProvenByRow() {
		return ShardRef{}, false
	}
	positions := l.Shards()
	if len(positions) > 1 {
		return ShardRef{}, false
	}
	database := l.search.Index.Table.Database.Name
	if len(positions) == 0 { // a server must still supply the columns, COUNT(*) = 0 and errors
		return AnyOf(database, l.shards), true
	}
	return ShardRef{database, l.shards[positions[0]].Name}, true
}

// Locate runs a search for the statement's values. lock is true if it writes or has a locking
// clause.
func (e *Executor) Locate(ctx context.Context, search *plan.IndexSearch, lock bool) (*Located, error) {
	tuples, err := e.resolveTuples(search)
	if err != nil {
		return nil, err
	}
	return e.locate(ctx, search, tuples, e.session.IndexAccess(search.Index, lock))
}

func (e *Executor) resolveTuples(search *plan.IndexSearch) (tuples [][]vindex.Value, err error) {
	tuples = make([][]vindex.Value, len(search.Tuples))
	for i, refs := range search.Tuples {
		tuples[i] = make([]vindex.Value, len(refs))
		for n := range refs {
			tuples[i][n], err = refs[n].Resolve(e.input.Src, e.input.Slots, e.input.Params)
			if err != nil {
				return nil, err
			}
		}
	}
	return tuples, nil
}

// locate finds the shards of each tuple.
func (e *Executor) locate(
	ctx context.Context, search *plan.IndexSearch, tuples [][]vindex.Value, access IndexAccess,
) (*Located, error) {
	shards, err := e.session.Shards(search.Index.Table.Database.Name)
	if err != nil {
		return nil, err
	}
	l := &Located{search: search, access: access, tuples: tuples, shards: shards}
	// Each value costs up to two queries, and a scatter costs one for each shard.
	limit := min(max(minSearchValues, len(shards)), globalindex.MaxBatch)
	// Without gap locks, only the entries can show that a scatter has missed no row.
	if l.mayMissMoves() {
		limit = maxWatchedValues
	}
	pays := len(shards) > 1 && len(tuples) <= limit
	// Only a row of a unique key locks its value on all shards, through the uniqueness check.
	needsAllGaps := access.LocksGaps && !search.Counted
	if !access.Usable || !pays || needsAllGaps {
		return l, nil
	}

	hashes, hashable, err := e.hashTuples(ctx, l)
	// The index is of no use for a value of another type. The other reasons for asking all shards
	// are the gateway's own, and a rule must not fail a statement because of them.
	if err == nil && !hashable {
		if err := e.admitScatter(len(shards)); err != nil {
			return nil, err
		}
	}
	if err == nil && hashable {
		l.hashes = hashes
		err = e.readPlaces(ctx, l)
	}
	if err != nil && access.Optional {
		l.places = nil
		return l, e.session.Interrupted()
	}
	// The gap of a missing value is on every shard.
	if access.LocksGaps && l.hasMissingValue() {
		l.places = nil
	}
	e.watchSearch(l)
	return l, err
}

// hashTuples is globalindex.Hasher.Search for l.tuples.
func (e *Executor) hashTuples(ctx context.Context, l *Located) (hashes [][]byte, ok bool, err error) {
	if g := e.input.Guess; g != nil && g.shortcut.Search == l.search { // a hash can cost a query
		return [][]byte{g.hash}, true, nil
	}
	x := l.search.Index
	// The weights of a string come from a primary too, for which a replica read must not wait.
	hasher := e.hasher(AnyOf(x.Table.Database.Name, l.shards), l.access.Optional)
	return hasher.Search(ctx, x, e.env.Conversion, l.tuples)
}

// readPlaces sets l.places for l.hashes.
func (e *Executor) readPlaces(ctx context.Context, l *Located) (err error) {
	remembered := l.access.Remembered
	unknown := slices.DeleteFunc(slices.Clone(l.hashes), func(hash []byte) bool {
		_, known := remembered[string(hash)]
		return known
	})
	l.entries, err = e.ReadEntries(ctx, l.search.Index, unknown, l.access.Read, l.access.Optional)
	if err != nil {
		return err
	}
	l.places = make([][]int, len(l.hashes))
	for i, hash := range l.hashes {
		// A scatter would have taken its snapshot of every shard in the first read. A shard that
		// joined only now would show a new row, or the second copy of one that has moved.
		if ids, known := remembered[string(hash)]; known {
			l.places[i] = shardsOfIDs(l.shards, slices.Concat(ids, l.access.Written))
		} else {
			l.places[i] = l.entries.Shards(hash)
		}
	}
	if remembered == nil {
		return nil
	}
	for _, hash := range unknown {
		// A read of all shards is repeatable by itself.
		positions := l.entries.Shards(hash)
		if hash == nil || len(positions) == len(l.shards) || len(remembered) >= maxRememberedHashes {
			continue
		}
		var ids [][]byte
		for _, at := range positions {
			ids = append(ids, l.shards[at].Range.Start)
		}
		remembered[string(hash)] = ids
	}
	return nil
}

// shardsOfIDs returns the sorted positions of the shards of keyspace IDs.
func shardsOfIDs(shards []vschema.ShardInfo, ids [][]byte) (positions []int) {
	for _, id := range ids {
		at := vschema.Locate(shards, id)
		if at < 0 { // the serving shards do not cover the whole key range
			return allShards(shards)
		}
		positions = append(positions, at)
	}
	slices.Sort(positions)
	return slices.Compact(positions)
}

// mayMissMoves reports whether the statement can miss the row of a unique value although it asks
// both the shard that the row leaves and the one on which it arrives.
func (l *Located) mayMissMoves() bool { return l.access.SkipsGaps && l.search.Index.Unique }

// hasSameEntries reports whether no row with one of the values has been inserted or has moved since
// l was read. Any such write claims an entry before it commits, and each claim changes Claimed. If
// the claim precedes the first read, the row was already on its new shard then, and locked there.
func (l *Located) hasSameEntries(now *Entries) bool {
	unchanged := func(a, b globalindex.Entry) bool {
		return bytes.Equal(a.KeyspaceID, b.KeyspaceID) && a.Claimed == b.Claimed
	}
	return !slices.ContainsFunc(l.hashes, func(hash []byte) bool {
		return !slices.EqualFunc(now.Of(hash), l.entries.Of(hash), unchanged)
	})
}

// omitsShards reports whether a value is looked for on only some of the shards.
func (l *Located) omitsShards() bool {
	return slices.ContainsFunc(l.places, func(positions []int) bool { return len(positions) < len(l.shards) })
}

// hasMissingValue reports whether a tuple without NULL has no entry.
func (l *Located) hasMissingValue() bool {
	for i, positions := range l.places {
		if l.hashes[i] != nil && len(positions) == 0 {
			return true
		}
	}
	return false
}

// isProven reports whether a statement that has returned or matched some rows in the places of l is
// known to have missed none, without another read of the index.
func (l *Located) isProven(rows uint64) bool {
	// With no place at all, no row had the values when the entries were read.
	if !l.access.Locks || len(l.Shards()) == 0 {
		return true
	}
	var values uint64
	for _, hash := range l.hashes {
		if hash != nil {
			values++
		}
	}
	return l.search.Counted && rows >= values
}

// reread returns the current entries of l, or nil if only a scatter can replace the proof.
func (e *Executor) reread(ctx context.Context, l *Located) (*Entries, error) {
	if l.access.LocksGaps {
		return nil, nil
	}
	return e.ReadEntries(ctx, l.search.Index, l.hashes, l.access.Read, false)
}

// RunShortcut runs the plan of a plan.Shortcut on the shard that l.OneShard has returned. If done
// is false, the statement has had no effect, and must run on all shards. l then names them all.
func (e *Executor) RunShortcut(
	ctx context.Context, shortcut *plan.Shortcut, l *Located, shard ShardRef, sink Sink,
) (ok wire.OK, done bool, err error) {
	rows, err := e.session.Query(ctx, shard, e.shortcutQuery(shortcut.Plan))
	if err != nil {
		return wire.OK{}, false, err
	}
	result, err := sendIfFound(rows, sink)
	if result.found && l.search.IsProvenByRow() {
		e.FoundRow(l.search.Index, l.hashes[0])
	}
	if result.found || err != nil {
		return result.ok, result.found, err
	}
	if confirmed, err := e.confirmEmpty(ctx, l, shard, shortcut.Witness); !confirmed {
		return wire.OK{}, false, err
	}
	ok, err = SendBuffered(result.columns, nil, result.ok, sink)
	return ok, true, err
}

// shortcutResult is a shard's response to the plan of a plan.Shortcut.
type shortcutResult struct {
	ok      wire.OK
	found   bool          // it has returned or matched a row
	columns []wire.Column // of an empty result set
}

// shortcutQuery returns the query for the plan of a plan.Shortcut.
func (e *Executor) shortcutQuery(p *plan.Plan) Query {
	sql := e.input.Src
	if edits := p.Fast.Rewrite; edits != nil {
		sql = edits.Append(nil, sql, e.input.Slots)
	}
	return Query{SQL: sql, Write: p.Writes(), Lock: p.Locks}
}

// sendIfFound reads and closes the response to a shortcutQuery. Without a row, sink gets nothing.
func sendIfFound(rows Rows, sink Sink) (shortcutResult, error) {
	columns := slices.Clone(rows.Columns())
	if rows.Next() {
		ok, err := sendRows(&peekedStream{Stream: rows}, sink)
		return shortcutResult{ok: ok, found: true}, err
	}
	if err := CloseWithError(rows, rows.Err()); err != nil {
		return shortcutResult{}, err
	}
	matched, _ := UpdateCounts(rows.OK())
	return shortcutResult{ok: rows.OK(), found: matched > 0 && len(columns) == 0, columns: columns}, nil
}

// peekedStream is a stream whose first row has already been read.
type peekedStream struct {
	Stream
	resumed bool
}

func (s *peekedStream) Next() bool {
	if s.resumed {
		return s.Stream.Next()
	}
	s.resumed = true
	return true
}

// confirmEmpty reports whether a statement that has found no row on l.OneShard would have found
// none on any shard. If not, it makes l name all shards.
func (e *Executor) confirmEmpty(
	ctx context.Context, l *Located, shard ShardRef, witness *plan.Text,
) (confirmed bool, err error) {
	if l.isProven(0) {
		return true, nil
	}
	// In WHERE id = 7 AND version = 3, the row may exist and fail the other condition. Its lock
	// then keeps the value from being inserted elsewhere, so no gap needs one.
	if l.access.LocksGaps && witness != nil {
		query := Query{SQL: witness.Append(nil, e.input.Src, e.input.Slots), Lock: true, Internal: true}
		err := ForEachRow(ctx, e.session, shard, query, func([][]byte) error {
			confirmed = true
			return nil
		})
		if confirmed || err != nil {
			return err == nil, err
		}
	}
	now, err := e.reread(ctx, l)
	if err != nil {
		return false, err
	}
	// The statement may have released its locks, so the row could have left and come back.
	if now != nil && l.hasSameEntries(now) {
		return true, nil
	}
	l.places = nil
	// Without gap locks, a scatter could miss the row too, so the operators must search again.
	l.reused = l.mayMissMoves()
	return false, nil
}

// narrow is locate for a route, and records a locking search for confirmSearches.
func (e *Executor) narrow(
	ctx context.Context, route *plan.Route, search *plan.IndexSearch, tuples [][]vindex.Value,
) (l *Located, err error) {
	access := e.session.IndexAccess(search.Index, route.Write || route.Lock)
	// A write continues on the other shards if it has missed a row. A query must start again.
	canRecover := e.confirms && (route.Write || search.Repeatable)
	isSafe := !access.Locks || canRecover
	access.Usable = access.Usable && isSafe && !e.avoidsIndexes
	// A shard's snapshot can have a row that has been deleted since it was taken.
	if e.inSnapshot && !access.Locks {
		access.Read = globalindex.Recent
	}
	if earlier := e.input.Located; access.Usable && earlier.answers(search, tuples, access) {
		earlier.reused = true
		l = new(*earlier)
		l.search = search
	} else if l, err = e.locate(ctx, search, tuples, access); err != nil {
		return nil, err
	}
	watchesMoves := l.places != nil && l.mayMissMoves()
	if access.Locks && (l.omitsShards() || watchesMoves) {
		e.unconfirmed = append(e.unconfirmed, l)
	}
	if !access.Locks {
		e.noteEarlySearch(l)
	}
	return l, nil
}

// answers reports whether l, which may be nil, can replace a search.
func (l *Located) answers(search *plan.IndexSearch, tuples [][]vindex.Value, access IndexAccess) bool {
	// A later attempt of the statement may follow a long wait for a lock.
	if l == nil || l.reused {
		return false
	}
	sameValue := func(a, b vindex.Value) bool {
		return a.Kind == b.Kind && a.UTF8 == b.UTF8 && bytes.Equal(a.Raw, b.Raw)
	}
	sameTuple := func(a, b []vindex.Value) bool { return slices.EqualFunc(a, b, sameValue) }
	sameUse := l.access.Locks == access.Locks && l.search.Counted == search.Counted
	sameIndex := l.search.Index.Readable() == search.Index.Readable()
	return sameUse && sameIndex && slices.EqualFunc(l.tuples, tuples, sameTuple)
}

// confirmSearches reports whether the locking routes have missed no row, now that the statement has
// returned or matched some rows. If it holds gap locks, a row that it has not found can only be on
// a shard that it has not asked. Without them it can be on any, and the error is ErrRowMoved.
func (e *Executor) confirmSearches(ctx context.Context, rows uint64) (confirmed bool, err error) {
	searches := e.unconfirmed
	e.unconfirmed = nil
	for _, l := range searches {
		if l.isProven(rows) {
			continue
		}
		now, err := e.reread(ctx, l)
		if now == nil || err != nil {
			return false, err
		}
		if l.mayMissMoves() && !l.hasSameEntries(now) {
			return false, ErrRowMoved
		}
		for i, hash := range l.hashes {
			isNew := func(at int) bool { return !slices.Contains(l.places[i], at) }
			if slices.ContainsFunc(now.Shards(hash), isNew) {
				return false, nil
			}
		}
	}
	return true, nil
}

// OpenConfirmed is Open for the whole query of a statement. Only here can a global index narrow a
// route that locks its rows. If one does, the result is kept in memory until it is known to be
// complete, and the query otherwise runs again as a scatter.
func (e *Executor) OpenConfirmed(ctx context.Context, op plan.Op) (Stream, error) {
	e.confirms = true
	dropWarnings := e.session.MarkWarnings()
	input, err := e.Open(ctx, op)
	e.confirms = false
	// Every operator has chosen its shards when it is open.
	if err != nil || len(e.unconfirmed) == 0 {
		return input, err
	}
	// The rows have their own account, so that the scatter does not start over the limit.
	result, err := buffer(input, &Memory{limits: e.memory.limits}, func() {})
	confirmed := false
	if err == nil {
		confirmed, err = e.confirmSearches(ctx, uint64(len(result.rows)))
	}
	switch {
	case confirmed:
		return result, nil
	case err != nil && !isOutOfMemory(err):
		return nil, err
	}
	e.unconfirmed = nil
	e.countsFound = false
	dropWarnings()
	return e.Open(ctx, op)
}

// writeByIndex is Write for a route of the kind plan.DestIndex.
func (e *Executor) writeByIndex(ctx context.Context, route *plan.Route, sink Sink) (ok wire.OK, err error) {
	e.confirms = true
	targets, err := e.Targets(ctx, route, 0)
	e.confirms = false
	if err != nil {
		return wire.OK{}, err
	}
	// Even one shard needs a transaction if others may follow.
	err = e.Atomic(ctx, len(targets) > 1 || len(e.unconfirmed) > 0, func() error {
		returned := &countingSink{Sink: sink}
		if sink != nil {
			sink = returned
		}
		ok, err = e.writeInOrder(ctx, route, targets, sink)
		if err != nil {
			return err
		}
		matched, _ := UpdateCounts(ok)
		confirmed, err := e.confirmSearches(ctx, max(matched, returned.rows))
		// The client has some rows of RETURNING, so only it can repeat the statement.
		if errors.Is(err, ErrRowMoved) && returned.rows > 0 {
			return errcode.New(errcode.KeyWaitTimeout, route.Dest.Search.Index.Table.String())
		}
		if confirmed || err != nil {
			return err
		}
		// The changed rows are locked, so none can move on and be changed twice.
		rest, err := e.Targets(ctx, route, 0)
		if err != nil {
			return err
		}
		rest = slices.DeleteFunc(rest, func(other Target) bool {
			return slices.ContainsFunc(targets, func(done Target) bool { return done.Shard == other.Shard })
		})
		more, err := e.writeAll(ctx, rest, stamp.Plain, sink)
		ok = ok.Add(more)
		return err
	})
	if err != nil {
		return wire.OK{}, err
	}
	return ok, nil
}

// countingSink counts the rows that pass through it.
type countingSink struct {
	Sink
	rows uint64
}

func (s *countingSink) Row(values [][]byte) error {
	s.rows++
	return s.Sink.Row(values)
}

func (s *countingSink) RawRow(raw []byte) error {
	s.rows++
	return s.Sink.RawRow(raw)
}
