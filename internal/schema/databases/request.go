package databases

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/dbstate"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

const (
	// stallTimeout is how long a requester waits for a record that does not change. It outlasts a
	// failover. maxDuration limits a wait during which agents send heartbeats.
	stallTimeout, maxDuration = 30 * time.Second, time.Hour
	// abandonedAfter is how long an undecided operation can stay unchanged before another requester
	// cancels it. decisionTimeout replaces it when only the decision is missing.
	abandonedAfter, decisionTimeout = 2 * HeartbeatInterval, 2 * time.Second
	// turnInterval is how often a requester reads a record that has another's operation.
	turnInterval = 20 * time.Millisecond
	// etcdTimeout limits one step, which takes up to etcdRequests requests without conflicts.
	etcdTimeout, etcdRequests = 15 * time.Second, 10
	// maxAttempts limits how often a request starts again because others came first.
	maxAttempts = 100
	// maxListedShards limits the shards that an error names.
	maxListedShards = 4
)

var (
	// errOvertaken means that an attempt has had no effect because of another request.
	errOvertaken = errors.New("other statements kept changing the database")
	errStalled   = errors.New("no agent has answered")
)

// withTurn calls attempt with the database, or nil, at a time when it has no operation. It does so
// again if another request then comes first.
func withTurn(ctx context.Context, t *topo.Topo, name string, attempt func(*topo.Database) error) error {
	backoff := retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for n := 1; ; n++ {
		d, err := awaitTurn(ctx, t, name)
		if err != nil {
			return err
		}
		err = attempt(d)
		if !errors.Is(err, errOvertaken) {
			return err
		}
		if n == maxAttempts || retry.Sleep(ctx, backoff.Delay(n)) != nil {
			return errcode.Wrap(errcode.DatabaseUnchanged, err, name)
		}
	}
}

// awaitTurn returns a database, or nil, once it has no operation. It cancels one whose requester
// has died before the decision.
func awaitTurn(ctx context.Context, t *topo.Topo, name string) (*topo.Database, error) {
	began := time.Now()
	var revision int64
	for changedAt := began; ; {
		var d *topo.Database
		err := step(ctx, t, func(ctx context.Context) (err error) {
			d, err = read(ctx, t, name)
			return err
		})
		if err != nil {
			return nil, errcode.Wrap(errcode.DatabaseUnchanged, err, name)
		}
		if d == nil || d.Record.GetOperation() == nil {
			return d, nil
		}
		if d.Revision != revision {
			revision = d.Revision
			changedAt = time.Now()
		}
		op, idle := d.Record.GetOperation(), time.Since(changedAt)
		limit := abandonedAfter
		if op.GetPhase() == dbstate.Checked {
			limit = decisionTimeout
		}
		switch {
		case op.GetPhase() != dbstate.Applying && idle > t.Allow(limit, etcdRequests):
			err = step(ctx, t, func(ctx context.Context) error { return Cancel(ctx, t, d) })
		case idle > t.Allow(stallTimeout, etcdRequests), time.Since(began) > maxDuration:
			err = fmt.Errorf("an earlier statement has not ended: %w", describeStall(ctx, t, d))
		default:
			// A DROP DATABASE can take minutes, and then needs few reads.
			err = retry.Sleep(ctx, min(turnInterval+time.Since(began)/10, time.Second))
		}
		if err != nil {
			return nil, errcode.Wrap(errcode.DatabaseUnchanged, err, name)
		}
	}
}

// step runs f, which makes a few requests to etcd.
func step(ctx context.Context, t *topo.Topo, f func(context.Context) error) error {
	ctx, cancel := t.WithTimeout(ctx, etcdTimeout, etcdRequests)
	defer cancel()
	return f(ctx)
}

// describeStall says what the operation of d is waiting for. The result wraps errStalled.
func describeStall(ctx context.Context, t *topo.Topo, d *topo.Database) error {
	if failure := d.Record.GetOperation().GetReport().GetError(); failure != nil {
		return fmt.Errorf("%w, except with this error: %s", errStalled, failure.GetMessage())
	}
	var awaited []string
	_ = step(ctx, t, func(ctx context.Context) error { // the names are only for the message
		shards, err := t.Shards(ctx, d.Keyspace)
		for _, shard := range shards {
			if dbstate.Awaits(d, shard) {
				awaited = append(awaited, d.Keyspace+"/"+shard.GetName())
			}
		}
		return err
	})
	if len(awaited) == 0 {
		return fmt.Errorf("%w in keyspace %s", errStalled, d.Keyspace)
	}
	return fmt.Errorf("%w for a writable primary of %s", errStalled, prose.List(awaited, maxListedShards))
}

// request is one attempt to run an operation.
type request struct {
	topo           *topo.Topo
	keyspace, name string
	op             *topov1.DatabaseOperation
	// checkTimeout replaces stallTimeout until the decision.
	checkTimeout time.Duration
	// claim, unless it is nil, must have no conflict at the decision, except with workflow.
	claim    *claim.Claim
	workflow string

	// events has every version of the record. A poll could miss the end of the operation, if the
	// next one follows at once.
	events   <-chan []topo.Event
	pending  []topo.Event
	revision int64 // of the last event
	// last is the last version of the operation that the record has had.
	last *topov1.DatabaseOperation
	// mayBeDecided is set before the decision is sent, whose response can be lost.
	mayBeDecided bool
}

func newRequest(t *topo.Topo, keyspace, name string, action topov1.DatabaseAction) *request {
	return &request{
		topo: t, keyspace: keyspace, name: name, checkTimeout: stallTimeout,
		op: &topov1.DatabaseOperation{Id: new(max(rand.Uint64(), 1)), Action: &action, Phase: dbstate.Checking.Enum()},
	}
}

// runOn runs the operation on an existing record. edit, which may be nil, changes it at the start.
func (r *request) runOn(ctx context.Context, d *topo.Database, edit func(*topov1.Database)) error {
	next := proto.CloneOf(d.Record)
	next.Operation = r.op
	if edit != nil {
		edit(next)
	}
	return r.run(ctx, func(ctx context.Context) error { return write(ctx, r.topo, d, next, nil) })
}

// run calls begin, which stores r.op, and returns when the operation has ended. The error is
// errOvertaken, an agent's, errcode.DatabaseUnchanged or errcode.DatabasePending.
func (r *request) run(ctx context.Context, begin func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, maxDuration)
	defer cancel()
	key := topo.DatabaseKey(r.keyspace, r.name)
	err := step(ctx, r.topo, func(brief context.Context) (err error) {
		// Watch before writing, because etcd delays a watch that starts in the past by up to 100
		// ms.
		if _, r.revision, err = r.topo.List(brief, key); err != nil {
			return err
		}
		if r.events, err = r.topo.Watch(ctx, key, r.revision); err != nil {
			return err
		}
		return begin(brief)
	})
	_, isRefusal := errcode.Of(err)
	switch {
	case errors.Is(err, topo.ErrConflict):
		return errOvertaken
	case isRefusal, errors.Is(err, errOvertaken):
		return err
	case err != nil:
		return r.giveUp(ctx, err)
	}

	for {
		rec, err := r.next(ctx)
		if err != nil {
			return r.giveUp(ctx, err)
		}
		op := rec.GetOperation()
		isOwn := op.GetId() == r.op.GetId()
		switch {
		case !isOwn && r.last == nil:
			continue // it precedes the request
		case !isOwn && r.last.GetPhase() != dbstate.Applying:
			return errOvertaken
		case !isOwn:
			return apierr.FromProto(r.last.GetReport().GetError()) // nil unless it was reverted
		}
		r.last = op
		failure := apierr.FromProto(op.GetReport().GetError())
		isReverting := op.GetAction() != r.op.GetAction()
		switch {
		case op.GetPhase() == dbstate.Checked && failure != nil:
			r.cancel(ctx)
			return failure
		case op.GetPhase() == dbstate.Checked:
			err := step(ctx, r.topo, r.decide)
			if errors.Is(err, errOvertaken) {
				r.cancel(ctx)
				return err
			}
			if err != nil {
				return r.giveUp(ctx, err)
			}
		case failure != nil && !isReverting:
			return errcode.New(errcode.DatabasePending, r.name, failure.Error())
		}
	}
}

// next returns the next version of the record, which is nil if it was deleted.
func (r *request) next(ctx context.Context) (*topov1.Database, error) {
	timeout := r.checkTimeout
	if r.mayBeDecided {
		timeout = stallTimeout
	}
	stalled := time.After(r.topo.Allow(timeout, etcdRequests))
	for len(r.pending) == 0 {
		isOpen := true
		select {
		case r.pending, isOpen = <-r.events:
		case <-stalled:
			return nil, errStalled
		}
		if isOpen {
			continue
		}
		err := retry.Sleep(ctx, turnInterval)
		if err == nil {
			r.events, err = r.topo.Watch(ctx, topo.DatabaseKey(r.keyspace, r.name), r.revision)
		}
		if err != nil {
			return nil, err
		}
	}
	event := r.pending[0]
	r.pending = r.pending[1:]
	r.revision = event.KV.ModRevision
	if event.Deleted {
		return nil, nil
	}
	rec := new(topov1.Database)
	return rec, topo.Unmarshal(event.KV.Value, rec)
}

// decide lets the agents apply the operation.
func (r *request) decide(ctx context.Context) error {
	return update(ctx, r.topo, r.name, r.op.GetId(), func(d *topo.Database) error {
		if d.Record.GetOperation().GetPhase() != dbstate.Checked {
			return nil
		}
		unclaimed, err := r.stillUnclaimed(ctx)
		if err != nil {
			return err
		}
		r.mayBeDecided = true
		return write(ctx, r.topo, d, dbstate.Decided(d.Record), nil, unclaimed...)
	})
}

// cancel removes the operation unless it has been decided, even if ctx is done. It returns the
// database as it was before, if it still had the operation.
func (r *request) cancel(ctx context.Context) (found *topo.Database) {
	// After a failure the next requester cancels it, or an agent.
	_ = step(context.WithoutCancel(ctx), r.topo, func(ctx context.Context) error {
		return update(ctx, r.topo, r.name, r.op.GetId(), func(d *topo.Database) error {
			found = d
			if d.Record.GetOperation().GetPhase() == dbstate.Applying {
				return nil
			}
			return write(ctx, r.topo, d, dbstate.Canceled(d.Record), nil)
		})
	})
	return found
}

// giveUp stops waiting for the operation, and returns the error for the requester.
func (r *request) giveUp(ctx context.Context, cause error) error {
	d := r.cancel(ctx)
	if d != nil && errors.Is(cause, errStalled) {
		cause = describeStall(ctx, r.topo, d)
	}
	if r.mayBeDecided {
		return errcode.Wrap(errcode.DatabasePending, cause, r.name)
	}
	return errcode.Wrap(errcode.DatabaseUnchanged, cause, r.name)
}

// AddShards creates an empty copy of a database, with its defaults and grants, on those of the
// shards that lack one. The database is then kept on them and on its present home, whatever becomes
// of its home and vschema, until RemoveShards names them. It can be repeated.
//
// The error is errcode.UnmanagedDatabase if a server has another database of that name.
func AddShards(ctx context.Context, t *topo.Topo, name string, shards []string) error {
	return withTurn(ctx, t, name, func(d *topo.Database) error {
		if d == nil || !d.IsVisible() {
			return errcode.New(errcode.NoSuchDatabase, name)
		}
		if d.IsPermanent() {
			return nil // every shard has it
		}
		existing, err := t.Shards(ctx, d.Keyspace)
		if err != nil {
			return err
		}
		r := newRequest(t, d.Keyspace, name, dbstate.ActionAddShards)
		for _, shard := range shards {
			if !slices.ContainsFunc(existing, func(s *topov1.Shard) bool { return s.GetName() == shard }) {
				return errcode.New(errcode.NoSuchShard, d.Keyspace, shard)
			}
			if !d.IsKeptOn(shard) && !slices.Contains(r.op.Shards, shard) {
				r.op.Shards = append(r.op.Shards, shard)
			}
		}
		if len(r.op.Shards) == 0 {
			return nil
		}
		home := d.Resolve(existing).HomeShard().GetName()
		return r.runOn(ctx, d, func(rec *topov1.Database) {
			// After the switch of a move, the old home receives the reverse stream.
			if home != "" && !slices.Contains(rec.ExtraShards, home) {
				rec.ExtraShards = append(rec.ExtraShards, home)
			}
		})
	})
}

// ForgetShards is like RemoveShards, but leaves the database on the servers, where Pelorus no
// longer manages it.
func ForgetShards(ctx context.Context, t *topo.Topo, name string, shards []string) error {
	return withTurn(ctx, t, name, func(d *topo.Database) error {
		if d == nil {
			return nil
		}
		rec := proto.CloneOf(d.Record)
		rec.ExtraShards = slices.DeleteFunc(rec.ExtraShards, func(s string) bool { return slices.Contains(shards, s) })
		err := write(ctx, t, d, rec, nil)
		if errors.Is(err, topo.ErrConflict) {
			return errOvertaken
		}
		return err
	})
}

// RemoveShards undoes AddShards for some of Record.ExtraShards, and ignores other names. It drops
// the database with all its tables from those on which it does not belong. It can be repeated.
func RemoveShards(ctx context.Context, t *topo.Topo, name string, shards []string) error {
	return withTurn(ctx, t, name, func(d *topo.Database) error {
		if d == nil {
			return nil
		}
		r := newRequest(t, d.Keyspace, name, dbstate.ActionRemoveShards)
		// Other databases may have had keys to the old copy, and the workflow has dealt with those.
		r.op.SkipForeignKeyChecks = new(true)
		for _, shard := range d.Record.GetExtraShards() {
			if slices.Contains(shards, shard) {
				r.op.Shards = append(r.op.Shards, shard)
			}
		}
		if len(r.op.Shards) == 0 {
			return nil
		}
		existing, err := t.Shards(ctx, d.Keyspace)
		if err != nil {
			return err
		}
		requested := *d
		requested.Record = proto.CloneOf(d.Record)
		requested.Record.Operation = r.op
		if slices.ContainsFunc(existing, func(s *topov1.Shard) bool { return dbstate.Involves(&requested, s) }) {
			return r.runOn(ctx, d, nil)
		}
		// No agent has anything to do, so none would end the operation.
		err = write(ctx, t, d, dbstate.Finished(requested.Record), nil)
		if errors.Is(err, topo.ErrConflict) {
			return errOvertaken
		}
		return err
	})
}
