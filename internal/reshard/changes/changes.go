// Package changes makes one change feed of a keyspace's shards: it reads each at the agent of its primary, goes on with the next primary after a failover, and with the shards that
// serve in its place after a reshard, so that each change comes once and those of a row in order.
//
// It keeps nothing: the cursor is the reader's. It gives no rows that were there before the cursor, and no order among shards.
package changes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/changev1/changev1connect"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

const (
	// silence is how long an agent may say nothing; it speaks twice a second. Before its first word, firstWord, MariaDB may have to read a file of its log.
	silence, firstWord = 5 * time.Second, 30 * time.Second
	// servesEvery is the pause between two looks whether a shard that is read still serves.
	servesEvery = 5 * time.Second
	// retryPause is between two attempts to read a shard, patience for how long these may fail: many failovers.
	retryPause, patience = 200 * time.Millisecond, time.Minute
	// idleEvery is how often a cursor is sent while nothing changes.
	idleEvery = time.Second
)

// Deps are what feeds work with.
type Deps struct {
	Rows moves.Deps
	// Agent is the way to a tablet's agent.
	Agent func(*topov1.Tablet) changev1connect.ChangeServiceClient
}

// watch is a feed under way.
type watch struct {
	Deps
	want *changev1.ReadChangesRequest
	send func(*controlv1.WatchChangesResponse) error
	// fail ends the feed.
	fail context.CancelCauseFunc
	work sync.WaitGroup

	// mu is held while something is sent, and from the first part of a transaction to its last.
	mu      sync.Mutex
	at      *cursor
	reading map[*changev1.ShardPosition]bool
	sent    time.Time
}

// Watch sends changes until ctx ends or something fails, and says why. send is called by one goroutine at a time.
func (d Deps) Watch(ctx context.Context, req *controlv1.WatchChangesRequest, send func(*controlv1.WatchChangesResponse) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	w := &watch{Deps: d, send: send, fail: fail, reading: map[*changev1.ShardPosition]bool{}}
	keys, err := vindex.ParseShardName(cmp.Or(req.GetKeyRange(), "-"))
	if err != nil {
		return fmt.Errorf("%w: the key range: %w", topo.ErrInvalid, err)
	}
	if w.want, err = d.request(ctx, req, keys); err != nil {
		return err
	}
	if req.Cursor == nil {
		err = w.now(ctx, req.GetKeyspace(), keys)
	} else {
		err = w.resume(req, keys)
	}
	if err == nil {
		err = w.tell(&controlv1.WatchChangesResponse{})
	}
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.arrange(ctx)
	w.mu.Unlock()
	w.work.Wait()
	return context.Cause(ctx)
}

// resume begins at a request's cursor.
func (w *watch) resume(req *controlv1.WatchChangesRequest, keys vindex.KeyRange) (err error) {
	if w.at, err = parseCursor(req.GetCursor()); err != nil {
		return fmt.Errorf("%w: the cursor is none that a feed has given: %w", topo.ErrInvalid, err)
	}
	if w.at.GetKeyspace() != req.GetKeyspace() || !w.at.keys.Equal(keys) {
		return fmt.Errorf("%w: the cursor is one of keyspace %s and the key range %s", topo.ErrInvalid, w.at.GetKeyspace(), w.at.keys.Name())
	}
	return nil
}

// now begins where the shards are that serve.
func (w *watch) now(ctx context.Context, keyspace string, keys vindex.KeyRange) error {
	w.at = &cursor{Cursor: &changev1.Cursor{Keyspace: &keyspace, KeyRange: proto.String(keys.Name())}, keys: keys}
	names, err := w.serving(ctx, keyspace, keys)
	if err != nil {
		return err
	}
	for _, name := range names {
		s, err := w.present(ctx, name)
		if err != nil {
			return err
		}
		w.at.Shards = append(w.at.Shards, s)
	}
	// A shard names its successors only after the topology has them.
	if still, err := w.serving(ctx, keyspace, keys); err != nil || !slices.Equal(still, names) {
		return cmp.Or(err, fmt.Errorf("%w: other shards have begun to serve just now: ask again", topo.ErrConflict))
	}
	return nil
}

// present is where a shard is now.
func (w *watch) present(ctx context.Context, shard string) (*changev1.ShardPosition, error) {
	s := &changev1.ShardPosition{Shard: &shard}
	return s, w.persist(ctx, s, func(r *changev1.ReadChangesResponse) (bool, error) { s.Position = r.Position; return true, nil }, nil)
}

// serving are the shards that serve any keys of a range, at least one.
func (d Deps) serving(ctx context.Context, keyspace string, keys vindex.KeyRange) (names []string, err error) {
	list, err := d.Rows.Topo.Shards(ctx, keyspace)
	for _, s := range list {
		if own, err := vindex.ParseShardName(s.GetName()); err == nil && s.GetServing() && own.Intersects(keys) {
			names = append(names, s.GetName())
		}
	}
	if err == nil && len(names) == 0 {
		err = errcode.New(errcode.RefusedByState, "no shard of "+keyspace+" serves these keys")
	}
	return names, err
}

// arrange lets each shard be read that is due. The caller has the lock.
func (w *watch) arrange(ctx context.Context) {
	for _, s := range w.at.due() {
		if !w.reading[s] {
			w.reading[s] = true
			w.work.Go(func() { w.follow(ctx, s) })
		}
	}
}

// follow passes on the changes of a shard until others serve in its place, or the feed fails.
func (w *watch) follow(ctx context.Context, s *changev1.ShardPosition) {
	within, end := false, &ending{watch: w, shard: s.GetShard(), looked: time.Now()}
	err := w.persist(ctx, s, func(r *changev1.ReadChangesResponse) (over bool, err error) {
		if !within {
			if err := end.passed(ctx, s.GetPosition()); err != nil {
				return false, err
			}
			w.mu.Lock()
		}
		if within = r.Position == nil; !within {
			defer w.mu.Unlock()
		}
		if ctx.Err() != nil { // another shard's transaction may have been cut short
			return false, context.Cause(ctx)
		}
		out := &controlv1.WatchChangesResponse{Shard: s.Shard, Transactions: r.GetTransactions()}
		if within {
			return false, w.send(out)
		}
		s.Position = r.Position
		if over = r.Successor != nil && w.at.succeed(s, r.GetSuccessor()); over {
			delete(w.reading, s)
			w.arrange(ctx)
		}
		if len(out.Transactions) == 0 && !over && time.Since(w.sent) < idleEvery {
			return false, nil
		}
		return over, w.tell(out)
	}, &within)
	if err != nil {
		w.fail(err)
	}
	if within {
		w.mu.Unlock()
	}
}

// tell sends a response with the cursor.
func (w *watch) tell(out *controlv1.WatchChangesResponse) error {
	text, err := w.at.text()
	if err != nil {
		return err
	}
	out.Cursor, w.sent = &text, time.Now()
	return w.send(out)
}

// takeError is an error of whoever takes responses.
type takeError struct{ error }

// persist reads a shard from its position on, at whoever reigns there, until take says that it is over. It does not try again while within says that a part of a transaction was taken.
func (w *watch) persist(ctx context.Context, s *changev1.ShardPosition, take func(*changev1.ReadChangesResponse) (over bool, err error), within *bool) error {
	path, heard := w.at.GetKeyspace()+"/"+s.GetShard(), time.Now()
	for {
		responses := 0
		err := w.read(ctx, s, func(r *changev1.ReadChangesResponse) (bool, error) {
			over, err := take(r)
			if responses++; responses > 1 { // the first comes before anything was read
				heard = time.Now()
			}
			return over, err
		})
		taking, taken := errors.AsType[takeError](err)
		switch code := connect.CodeOf(err); {
		case err == nil || taken:
			return taking.error
		case errcode.Has(err, errcode.RecordMissing):
			return errcode.New(errcode.RefusedByState, "shard "+path+" was removed before all of its changes were read: begin anew without a cursor")
		case code == connect.CodeUnimplemented:
			return errcode.New(errcode.RefusedByState, "the agent of the primary of "+path+" is of a release without change feeds: upgrade it")
		case code == connect.CodeFailedPrecondition, code == connect.CodeResourceExhausted:
			return fmt.Errorf("the changes of %s: %w", path, err)
		case within != nil && *within, time.Since(heard) > patience:
			return connect.NewError(connect.CodeUnavailable, fmt.Errorf("the changes of %s: %w; ask again from the last cursor", path, err))
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// read is one attempt of persist.
func (w *watch) read(ctx context.Context, s *changev1.ShardPosition, take func(*changev1.ReadChangesResponse) (bool, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := time.AfterFunc(firstWord, cancel)
	defer silent.Stop()
	p, err := servers.Find(ctx, w.Rows.Topo, w.at.GetKeyspace(), s.GetShard())
	if err != nil {
		return err
	}
	want := proto.CloneOf(w.want)
	want.Position = s.Position
	stream, err := w.Agent(p.Tablet).ReadChanges(ctx, connect.NewRequest(want))
	if err != nil {
		return err
	}
	defer stream.Close()
	defer cancel() // Close would wait for the rest
	for stream.Receive() {
		silent.Stop()
		if over, err := take(stream.Msg()); err != nil {
			return takeError{err}
		} else if over {
			return nil
		}
		silent.Reset(silence)
	}
	return cmp.Or(stream.Err(), errors.New("the agent has ended the feed"))
}
