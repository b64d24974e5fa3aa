// Package changefeed merges the shards of a database into one change feed. It reads each shard
// through the agent of its primary. It continues on the new primary after a failover and on the
// successor shards after a reshard, a move or a spread. Each change is delivered once, and the
// changes to a row are in order.
//
// The client holds the cursor, which includes the progress of an initial snapshot. The package
// stores no state. The feed has no ordering across shards. A merged binlog, which has one, reads
// the shards with the same code; see Progress.
package changefeed

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// idleTimeout limits the time between responses of an agent, which normally sends two per
	// second. firstResponseTimeout is longer because MariaDB may have to scan a binlog file first.
	idleTimeout, firstResponseTimeout = 5 * time.Second, 30 * time.Second
	// servingCheckInterval is how often the feed checks that a shard it reads is still serving.
	servingCheckInterval = 5 * time.Second
	// retryDelay is the pause between attempts to read a shard. retryTimeout is how long they may
	// keep failing, which is enough for several failovers.
	retryDelay, retryTimeout = 200 * time.Millisecond, time.Minute
	// idleCursorInterval is how often a cursor is sent while nothing changes.
	idleCursorInterval = time.Second
)

// Deps holds the dependencies of change feeds.
type Deps struct {
	Movement movement.Deps
	// Agent returns a client for a tablet's agent.
	Agent func(*topov1.Tablet) changev1connect.ChangeServiceClient
}

// watch is the state of a running feed.
type watch struct {
	Deps
	agentReq *changev1.ReadChangesRequest
	send     func(*controlv1.WatchChangesResponse) error
	// fail stops the feed with an error.
	fail context.CancelCauseFunc
	wg   sync.WaitGroup

	// mu is held during each send, and from the first part of a transaction to its last.
	mu       sync.Mutex
	cursor   *cursor
	reading  map[*changev1.ShardPosition]bool
	lastSent time.Time
	sharding shardingColumns
}

// Watch sends changes until ctx is done or an error occurs, and returns the cause. It never calls
// send concurrently.
func (d Deps) Watch(
	ctx context.Context, req *controlv1.WatchChangesRequest, send func(*controlv1.WatchChangesResponse) error,
) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	w := &watch{Deps: d, send: send, fail: fail, reading: map[*changev1.ShardPosition]bool{}}
	keys, err := vindex.ParseShardName(cmp.Or(req.GetKeyRange(), "-"))
	if err != nil {
		return fmt.Errorf("%w: parse key range: %w", topo.ErrInvalid, err)
	}
	db, err := d.Movement.Resolve(ctx, req.GetDatabase())
	if err != nil {
		return err
	}
	if w.agentReq, err = d.agentRequest(ctx, db, req, keys); err != nil {
		return err
	}
	w.sharding.doc = db.Doc
	if req.Cursor == nil {
		err = w.startAtCurrent(ctx, db, keys, req.GetSnapshot())
	} else {
		err = w.resume(db, req, keys)
	}
	if err == nil {
		// The client gets a cursor at once, so that it can resume even if nothing ever changes.
		err = w.sendWithCursor(&controlv1.WatchChangesResponse{})
	}
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.startReaders(ctx)
	w.mu.Unlock()
	w.wg.Wait()
	return context.Cause(ctx)
}

// resume positions the feed at the request's cursor.
func (w *watch) resume(db *movement.Database, req *controlv1.WatchChangesRequest, keys vindex.KeyRange) (err error) {
	if w.cursor, err = parseCursor(req.GetCursor()); err != nil {
		return fmt.Errorf("%w: malformed cursor: %w", topo.ErrInvalid, err)
	}
	if w.cursor.GetDatabase() != db.Name || !w.cursor.keys.Equal(keys) {
		return fmt.Errorf("%w: the cursor belongs to database %s and key range %s",
			topo.ErrInvalid, w.cursor.GetDatabase(), w.cursor.keys.Name())
	}
	// A caller may read only this database, and other keyspaces can have the same name on their
	// servers.
	isSame := w.cursor.GetKeyspace() == db.Keyspace && w.cursor.GetDatabaseId() == db.Record.GetId()
	if !isSame {
		return fmt.Errorf("%w: the cursor belongs to an earlier database %s, which was dropped", topo.ErrInvalid,
			db.Name)
	}
	return nil
}

// startAtCurrent positions the feed at the current position of each serving shard.
func (w *watch) startAtCurrent(ctx context.Context, db *movement.Database, keys vindex.KeyRange, snapshot bool) error {
	w.cursor = &cursor{keys: keys, Cursor: &changev1.Cursor{
		Keyspace: new(db.Keyspace), Database: new(db.Name), DatabaseId: new(db.Record.GetId()),
		KeyRange: new(keys.Name()),
	}}
	if !bytes.Equal(db.Home(), vschema.DefaultHome()) {
		w.cursor.Home = db.Home()
	}
	// A reshard spreads a first database without a marker.
	if !db.IsPermanent() {
		w.cursor.Compact = new(!db.Spread)
	}
	names, err := servingShards(db, keys)
	if err != nil {
		return err
	}
	for _, name := range names {
		s, err := w.currentPosition(ctx, name)
		if err != nil {
			return err
		}
		w.cursor.Shards = append(w.cursor.Shards, s)
		if snapshot {
			s.Snapshot = []*changev1.SnapshotProgress{{}}
		}
	}
	// Successors are written to a shard's binlog only after the topology changes. If the serving
	// shards are unchanged, the positions precede any such record.
	still, err := w.Movement.Resolve(ctx, db.Name)
	if err != nil || !slices.Equal(still.Shards, db.Shards) || !bytes.Equal(still.Home(), db.Home()) {
		return cmp.Or(err, fmt.Errorf("%w: the serving shards changed while the feed was starting; retry",
			topo.ErrConflict))
	}
	return nil
}

// currentPosition returns the current GTID position of a shard.
func (w *watch) currentPosition(ctx context.Context, shard string) (*changev1.ShardPosition, error) {
	s := &changev1.ShardPosition{Shard: &shard}
	return s, w.readWithRetry(ctx, s, func(r *changev1.ReadChangesResponse) (bool, error) {
		s.Position = r.Position
		return true, nil
	}, nil)
}

// servingShards returns the shards of a database that overlap a key range. It fails if there are
// none.
func servingShards(db *movement.Database, keys vindex.KeyRange) (names []string, _ error) {
	for _, name := range db.Shards {
		if shardRange, err := vindex.ParseShardName(name); err == nil && shardRange.Intersects(keys) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil, errcode.New(errcode.RefusedByState, "no shard of "+db.Name+" serves this key range")
	}
	return names, nil
}

// startReaders starts a reader for each readable shard that has none. The caller must hold w.mu.
func (w *watch) startReaders(ctx context.Context) {
	for _, s := range w.cursor.readable() {
		if !w.reading[s] {
			w.reading[s] = true
			s.Awaits = nil
			w.wg.Go(func() { w.streamShard(ctx, s) })
		}
	}
}

// streamShard forwards the changes of a shard until its successors take over or the feed fails.
func (w *watch) streamShard(ctx context.Context, s *changev1.ShardPosition) {
	inTxn := false
	check := &successorCheck{watch: w, shard: s.GetShard(), lastCheck: time.Now()}
	err := w.readWithRetry(ctx, s, func(r *changev1.ReadChangesResponse) (done bool, err error) {
		if !inTxn {
			if len(s.GetSnapshot()) > 0 && r.Snapshot == nil {
				return false, errcode.New(errcode.RefusedByState, "the agent of the primary of "+
					w.cursor.GetKeyspace()+"/"+s.GetShard()+" did not report the progress of the snapshot")
			}
			if err := check.check(ctx, s.GetPosition()); err != nil {
				return false, err
			}
			if err := w.noticeSpread(ctx, s, r); err != nil {
				return false, err
			}
			w.mu.Lock()
		}
		// The lock is kept between the parts of a transaction, so that no other shard interrupts
		// it.
		inTxn = r.Position == nil
		if !inTxn {
			defer w.mu.Unlock()
		}
		if ctx.Err() != nil { // another shard's transaction may be incomplete
			return false, context.Cause(ctx)
		}
		out := &controlv1.WatchChangesResponse{Shard: s.Shard, Transactions: r.GetTransactions()}
		w.markShardingColumns(ctx, out.Transactions)
		if inTxn {
			return false, w.send(out)
		}
		snapshotEnded := len(s.GetSnapshot()) > 0 && len(r.GetSnapshot().GetRemaining()) == 0
		s.Position, s.Snapshot = r.Position, r.GetSnapshot().GetRemaining()
		if done, err = w.cursor.pass(s, r); err != nil {
			return false, err
		}
		if r.Marker != nil {
			check.limit = gtid.Position{}
		}
		if done {
			delete(w.reading, s)
		}
		// This shard may have been replaced, or reached a position for which another waits.
		if done || r.Marker != nil || w.cursor.hasAwaits() {
			w.startReaders(ctx)
		}
		hasNews := len(out.Transactions) > 0 || done || snapshotEnded
		if !hasNews && time.Since(w.lastSent) < idleCursorInterval {
			return false, nil
		}
		return done, w.sendWithCursor(out)
	}, &inTxn)
	// The feed fails before the lock is released, so that no other shard sends after half a
	// transaction.
	if err != nil {
		w.fail(err)
	}
	if inTxn {
		w.mu.Unlock()
	}
}

// noticeSpread follows a compact database that was spread while its keyspace had a single shard,
// which needs no marker. That matters once the shard has successors.
func (w *watch) noticeSpread(ctx context.Context, s *changev1.ShardPosition, r *changev1.ReadChangesResponse) error {
	if r.Successor == nil || !w.cursor.GetCompact() || !keyRangeOf(s).IsComplete() {
		return nil
	}
	db, err := w.Movement.Topo.Database(ctx, w.cursor.GetDatabase())
	if err != nil {
		return err
	}
	// If it was spread only later, the feed reads shards that have none of its rows until then.
	if db.Resolve(nil).Spread {
		w.cursor.Compact = nil // a compact database has only this reader
	}
	return nil
}

// sendWithCursor sends a response with the current cursor.
func (w *watch) sendWithCursor(out *controlv1.WatchChangesResponse) error {
	text, err := w.cursor.encode()
	if err != nil {
		return err
	}
	out.Cursor, out.SnapshotRunning, w.lastSent = &text, new(w.cursor.inSnapshot()), time.Now()
	return w.send(out)
}

// handlerError wraps an error returned by the response handler.
type handlerError struct{ error }

// readWithRetry reads a shard from its current primary until handle reports that it is done. It
// does not retry while *inTxn is true, because part of a transaction was already delivered.
func (w *watch) readWithRetry(
	ctx context.Context, s *changev1.ShardPosition, handle func(*changev1.ReadChangesResponse) (done bool, err error),
	inTxn *bool,
) error {
	path := w.cursor.GetKeyspace() + "/" + s.GetShard()
	lastResponse := time.Now()
	for {
		responses := 0
		err := w.readOnce(ctx, s, func(r *changev1.ReadChangesResponse) (bool, error) {
			done, err := handle(r)
			responses++
			if responses > 1 { // the first response is sent before any binlog is read
				lastResponse = time.Now()
			}
			return done, err
		})
		handlerErr, fromHandler := errors.AsType[handlerError](err)
		switch code := connect.CodeOf(err); {
		case err == nil || fromHandler:
			return handlerErr.error
		case errcode.Has(err, errcode.RecordMissing):
			return errcode.New(errcode.RefusedByState,
				"shard "+path+" was removed before all of its changes were read; restart the feed without a cursor")
		case code == connect.CodeFailedPrecondition, code == connect.CodeResourceExhausted:
			return fmt.Errorf("read changes of %s: %w", path, err)
		case inTxn != nil && *inTxn, time.Since(lastResponse) > retryTimeout:
			return connect.NewError(connect.CodeUnavailable,
				fmt.Errorf("read changes of %s: %w; retry from the last cursor", path, err))
		}
		if retry.Sleep(ctx, retryDelay) != nil {
			return context.Cause(ctx)
		}
	}
}

// readOnce is one attempt of readWithRetry.
func (w *watch) readOnce(
	ctx context.Context, s *changev1.ShardPosition, handle func(*changev1.ReadChangesResponse) (bool, error),
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(firstResponseTimeout, cancel)
	defer timer.Stop()
	p, err := shards.FindPrimary(ctx, w.Movement.Topo, w.cursor.GetKeyspace(), s.GetShard())
	if err != nil {
		return err
	}
	req := proto.CloneOf(w.agentReq)
	req.Position, req.Snapshot = s.Position, s.GetSnapshot()
	if len(req.Snapshot) > 0 {
		if err := w.prepareSnapshot(ctx, p, req); err != nil {
			return err
		}
	}
	stream, err := w.Agent(p.Tablet).ReadChanges(ctx, connect.NewRequest(req))
	if err != nil {
		return err
	}
	defer stream.Close()
	defer cancel() // Close would drain the stream
	for stream.Receive() {
		// A slow client blocks handle, which says nothing about the agent.
		timer.Stop()
		if done, err := handle(stream.Msg()); err != nil {
			return handlerError{err}
		} else if done {
			return nil
		}
		timer.Reset(idleTimeout)
	}
	return cmp.Or(stream.Err(), errors.New("the agent closed the feed"))
}
