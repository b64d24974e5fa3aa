package onlineddl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// attemptTimeout limits one attempt of a cutover, and unblockTimeout the cleanup after it.
	attemptTimeout, unblockTimeout = 25 * time.Second, 15 * time.Second
	// lagTimeout limits the wait for the streams before writes are blocked, and drainTimeout the
	// wait while they are. Both grow with the shards.
	lagTimeout, drainTimeout = 5 * time.Second, 2 * time.Second
	// announceTimeout limits the wait for the gateways, and grows with their number. A dead one
	// never answers.
	announceTimeout = 500 * time.Millisecond
	// attemptRequests and announceRequests are the numbers of consecutive etcd requests in an
	// attempt and in an announcement.
	attemptRequests, announceRequests = 60, 5
	// maxAnnounceTime is the longest that an announcement may delay writes. Gateways buffer them
	// for only 5 s after the last one.
	maxAnnounceTime = 2 * time.Second
	// transactionGrace lets short transactions finish after the gateways have begun to buffer new
	// ones.
	transactionGrace = 20 * time.Millisecond
	// renewalInterval is how often a cutover on more than maxUnrenewedShards asks the gateways to
	// go on buffering. It can take longer than they buffer for one announcement.
	renewalInterval, maxUnrenewedShards = 2 * time.Second, 16
	// factGeneration is the generation that the cutover ends.
	factGeneration = "generation"
)

// requestSteps returns the steps that precede a cutover or revert on an operator's request.
func (j *job) requestSteps(forward bool) []run.Step {
	return []run.Step{{
		Step: workflow.Step{Name: "request", Changes: "asks the agents to prepare the other table", Tries: maxAttempts},
		Do:   func(ctx context.Context, w *run.Work) error { return j.request(ctx, w, forward) },
		Undo: func(context.Context, *run.Work) error { return nil }, // a verification does no harm
	}, {
		Step: workflow.Step{
			Name: "verify", Changes: "waits until the other table is current and verified", ReadOnly: true,
			Tries: manyAttempts,
		},
		Do: j.awaitReady, Observes: true,
	}}
}

func (j *job) request(ctx context.Context, w *run.Work, forward bool) error {
	c, err := j.change(ctx)
	if err != nil {
		return err
	}
	if err := checkRequest(c, j.spec, forward); err != nil {
		return err
	}
	return w.Act(ctx, j.ID, "restart the streams", func(ctx context.Context) error {
		return j.update(ctx, w, func(c *migrationv1.SchemaChange) error {
			c.Request = new(c.GetRequest() + 1)
			if !j.args.GetUnverified() {
				c.VerifyRequest = c.Request
			}
			return nil
		})
	})
}

func (j *job) cutoverSteps(forward bool) []run.Step {
	return []run.Step{{
		Step: workflow.Step{
			Name: "check again", Changes: "checks the constraints across shards on the current rows", ReadOnly: true,
			Tries: manyAttempts,
		},
		Do: func(ctx context.Context, w *run.Work) error { return j.recheck(ctx, w, forward) },
	}, {
		// The step is not urgent, because every attempt unblocks the table before it returns.
		Step: workflow.Step{
			Name: "cut over", Changes: "blocks writes briefly and swaps the tables on all shards", Tries: manyAttempts,
			NoReturn: "the shards are swapping the tables",
		},
		Do: func(ctx context.Context, w *run.Work) error {
			err := j.cutOver(ctx, w, forward)
			if err == nil && !w.Dry() {
				j.buildIndexes(ctx, w)
			}
			return err
		},
		Done: j.isCutOver,
	}}
}

func (j *job) recheck(ctx context.Context, w *run.Work, forward bool) error {
	if w.Dry() {
		return nil
	}
	c, err := j.change(ctx)
	if err == nil && forward {
		err = j.checkDDL(ctx, c)
	}
	return cmp.Or(err, w.Set(factGeneration, workflow.Number(int64(c.GetGeneration()))))
}

// isCutOver reports whether the cutover step has taken effect.
func (j *job) isCutOver(ctx context.Context, w *run.Work) fact.Truth {
	c, err := j.change(ctx)
	if run.IsPermanent(err) {
		return fact.False // there is no record
	}
	before, known := w.Facts().Number(factGeneration)
	if err != nil || !known {
		return fact.Unknown
	}
	return hasCutOver(c, before)
}

// server is a shard's part in one attempt of a cutover.
type server struct {
	*shadow.Cutover
	shard            string
	swapped, instant bool
	// notInstant is true if the server has refused the instant ALTER TABLE.
	notInstant bool
}

func (j *job) cutOver(ctx context.Context, w *run.Work, forward bool) error {
	if w.Dry() {
		w.Note(j.ID, "blocks writes briefly and swaps the tables on all shards")
		return nil
	}
	if j.isCutOver(ctx, w).IsTrue() {
		return nil
	}
	c, err := j.change(ctx)
	if err = cmp.Or(err, w.Args(j.args)); err != nil { // the operator may have added --force
		return err
	}
	// Each attempt does this, because a control node builds the indexes again between attempts.
	// After the decision, the swap must not depend on anything else.
	if !c.GetDecided() {
		swapped, err := j.deps.DropIndexes(ctx, c.GetKeyspace(), c.GetSql(), c.GetSqlMode(), !forward)
		if err != nil {
			return err
		}
		defer swapped()
	}
	// Canceling a statement closes its connection. The attempt would then leave the block to the
	// agents, so it runs to its end.
	attempt, cancel := j.Topo.WithTimeout(context.WithoutCancel(ctx), attemptTimeout, attemptRequests)
	defer cancel()
	gateways, _ := bus.Gateways(attempt, j.Topo) // without them, the announcements only wait less
	j.replyTime = bus.ReplyTime(len(gateways))
	servers := make([]*server, len(c.GetShards()))
	defer func() {
		for _, s := range servers {
			if s != nil {
				_ = s.Conn.Close() // releases the lock
			}
		}
	}()
	if err := forEach(c.GetShards(), func(i int, shard string) (err error) {
		servers[i], err = j.prepare(attempt, c, shard)
		return onShard(shard, err)
	}); err != nil || ctx.Err() != nil {
		return cmp.Or(err, context.Cause(ctx))
	}
	err = j.swap(attempt, w, c, servers)
	if slices.ContainsFunc(servers, func(s *server) bool { return s.notInstant }) {
		return j.fallBackToCopy(ctx, w, servers, err)
	}
	if err != nil {
		return err
	}
	j.deps.ResetCounters(attempt, c.GetKeyspace(), c.GetDatabase(), c.GetSql())
	return j.update(attempt, w, func(record *migrationv1.SchemaChange) error {
		record.Generation = new(c.GetGeneration() + 1)
		record.Decided = nil
		return nil
	})
}

// prepare locks the change on a shard and waits until its stream has caught up. It returns the
// server even with an error, unless it could not be locked.
func (j *job) prepare(ctx context.Context, c shadow.Change, shard string) (*server, error) {
	cutover, p, err := j.lock(ctx, c, shard)
	if err != nil {
		return nil, err
	}
	s := &server{Cutover: cutover, shard: shard}
	if s.swapped, s.instant, err = s.Swapped(ctx); err != nil {
		return s, err
	}
	if s.swapped && c.GetDecided() {
		return s, nil // an earlier attempt, or the shard's agent, has finished here
	}
	if err := checkReady(c, j.deps.shardState(ctx, c, p, s.Conn), s.swapped); err != nil {
		return s, err
	}
	if !s.instant {
		// A trigger or a foreign key may have been added during the copy.
		reasons, _, err := shadow.Obstacles(ctx, s.Conn, c)
		if err != nil {
			return s, err
		}
		if len(reasons) > 0 {
			return s, cutoverFailure(c, shadow.ObstacleError(c, reasons))
		}
		if err := s.Prepare(ctx); err != nil {
			return s, err
		}
	}
	return s, s.Drain(ctx, j.Topo.Allow(lagTimeout+movement.FanOutTime(len(c.GetShards())), 4))
}

// swap blocks the table on all shards, records the decision and swaps the tables. It always
// unblocks them again.
func (j *job) swap(ctx context.Context, w *run.Work, c shadow.Change, servers []*server) (err error) {
	pending := slices.DeleteFunc(slices.Clone(servers), func(s *server) bool { return s.swapped })
	eachPending := func(fn func(*server) error) error {
		return forEach(pending, func(_ int, s *server) error { return onShard(s.shard, fn(s)) })
	}
	j.announce(ctx, c, bus.SchemaChange{Phase: bus.Buffer})
	start := time.Now()
	decided := c.GetDecided()
	defer func() {
		released, unblockErr := j.unblock(ctx, c, servers, decided)
		if err = cmp.Or(err, unblockErr); err == nil {
			w.Note(j.ID, fmt.Sprintf("statements were buffered for %s", released.Sub(start).Round(time.Millisecond)))
		}
	}()
	if len(servers) > maxUnrenewedShards {
		defer j.keepBuffering(ctx, c)() // it ends before the release
	}
	_ = retry.Sleep(ctx, transactionGrace) // the statements check ctx
	err = movement.LockShards(len(pending), func(i int) error {
		return onShard(pending[i].shard, pending[i].Block(ctx))
	})
	if err != nil {
		return fmt.Errorf("%w; end that transaction, or run `pelorus migration cutover %s --force`", err, j.ID)
	}
	drainLimit := j.Topo.Allow(w.Stretch(drainTimeout)+movement.FanOutTime(len(pending)), 2)
	if err := eachPending(func(s *server) error { return s.Drain(ctx, drainLimit) }); err != nil {
		return err
	}
	j.announce(ctx, c, bus.SchemaChange{Phase: bus.Swap})
	if err := w.Point("blocked"); err != nil {
		return err
	}
	if err := j.update(ctx, w, func(record *migrationv1.SchemaChange) error {
		record.Decided = new(true)
		if record.GetPaused() {
			return errPaused
		}
		return nil
	}); err != nil {
		return err
	}
	decided = true
	if err := w.Point("decided"); err != nil {
		return err
	}
	return eachPending(func(s *server) error {
		err := s.Swap(ctx, s.instant)
		s.swapped = err == nil
		s.notInstant = errors.Is(err, shadow.ErrNotInstant)
		return err
	})
}

// keepBuffering repeats the announcement that makes gateways buffer statements. The returned
// function ends that, and waits for an announcement that is being sent, so that none follows the
// release.
func (j *job) keepBuffering(ctx context.Context, c shadow.Change) (stop func()) {
	renewing, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(renewing, renewalInterval) == nil {
			j.announce(ctx, c, bus.SchemaChange{Phase: bus.Buffer})
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// unblock removes the write blocks and lets the gateways continue. It returns when they did.
func (j *job) unblock(
	ctx context.Context, c shadow.Change, servers []*server, decided bool,
) (released time.Time, _ error) {
	timeout := unblockTimeout + movement.FanOutTime(len(servers))
	ctx, cancel := j.Topo.WithTimeout(context.WithoutCancel(ctx), timeout, announceRequests)
	defer cancel()
	// Gateways then read the new definition from one shard, and not from each.
	allSwapped := !slices.ContainsFunc(servers, func(s *server) bool { return !s.swapped })
	var writable, announced sync.WaitGroup
	writable.Add(len(servers))
	announced.Go(func() {
		writable.Wait()
		j.announce(ctx, c, bus.SchemaChange{Phase: bus.Release, Succeeded: decided, AllSwapped: allSwapped})
		released = time.Now()
	})
	err := forEach(servers, func(_ int, s *server) error {
		s.Unblocked = sync.OnceFunc(writable.Done)
		defer s.Unblocked()
		return onShard(s.shard, s.Unblock(ctx))
	})
	announced.Wait()
	return released, err
}

// announce tells the gateways about a phase of the cutover. The write block protects the data from
// a gateway that does not hear it.
func (j *job) announce(ctx context.Context, c shadow.Change, change bus.SchemaChange) {
	timeout := j.Topo.Allow(announceTimeout, announceRequests)
	// Only the release is worth waiting for on a slow etcd: it blocks nothing, and it makes the
	// gateways load the new definition.
	if timeout > maxAnnounceTime && change.Phase != bus.Release {
		timeout = announceTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout+j.replyTime)
	defer cancel()
	change.Database = c.GetKeyspace()
	change.Verb, change.Object = "ALTER", "TABLE"
	change.Names = append([]string{c.GetTable()}, c.GetParents()...)
	_ = bus.Announce(ctx, j.Topo, change)
}

// fallBackToCopy starts a copy on the shards that have refused instant DDL. If no shard has
// changed, it withdraws the decision and copies on all of them. It returns the error for this
// attempt.
func (j *job) fallBackToCopy(ctx context.Context, w *run.Work, servers []*server, cause error) error {
	unchanged := !slices.ContainsFunc(servers, func(s *server) bool { return !s.notInstant })
	if err := j.update(ctx, w, func(record *migrationv1.SchemaChange) error {
		record.Decided = new(!unchanged)
		return nil
	}); err != nil {
		return err
	}
	if err := forEach(servers, func(_ int, s *server) error {
		if !s.notInstant {
			return nil
		}
		layout, _, err := shadow.CreateShadow(ctx, s.Conn, s.Change, "")
		if err == nil {
			err = shadow.CheckCopy(ctx, s.Conn, s.Change, layout, false)
		}
		if err == nil {
			err = shadow.Start(ctx, s.Conn, s.Change, false)
		}
		return onShard(s.shard, permanent(err))
	}); err != nil {
		return fmt.Errorf("%s, and a copy is not possible: %w", cause.Error(), err)
	}
	return cmp.Or(w.Set(factMethod, workflow.Text("copy")), fmt.Errorf("%w; it is being copied instead", cause))
}

// forEach calls fn concurrently and returns the first permanent error, or else the first error.
func forEach[T any](items []T, fn func(int, T) error) error {
	errs := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { errs[i] = fn(i, item) })
	}
	wg.Wait()
	if i := slices.IndexFunc(errs, run.IsPermanent); i >= 0 {
		return errs[i]
	}
	return cmp.Or(errs...)
}

func onShard(shard string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("shard %s: %w", shard, err)
}
