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
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// attemptTimeout limits each phase of an attempt, and unblockTimeout the cleanup after it.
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
	// renewalInterval is how often a cutover asks the gateways to go on buffering. With many shards
	// or children, it can take longer than they buffer for one announcement.
	renewalInterval = 2 * time.Second
	// factGeneration is the generation that the cutover ends.
	factGeneration = "generation"
)

// requestSteps returns the steps that precede a cutover or revert on an operator's request.
func (j *job) requestSteps(forward bool) []run.Step {
	return []run.Step{{
		Step: workflow.Step{Name: "request", Changes: "asks the agents to prepare the other table", Tries: maxAttempts},
		Do:   func(ctx context.Context, w *run.Work) error { return j.request(ctx, w, forward) },
		// A verification does no harm. But a control node may have died during the cutover.
		Undo: func(ctx context.Context, w *run.Work) error {
			c, err := j.change(ctx)
			if run.IsPermanent(err) || w.Dry() { // there is no record
				return nil
			}
			if err != nil {
				return err
			}
			return j.closeLeftover(ctx, w, c)
		},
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
	staging, err := j.planStaging(ctx, c)
	if err != nil {
		return err
	}
	if staging != nil {
		w.Note(j.ID, "the consumers of the merged binlog get all rows of table "+c.GetTable()+" again")
	}
	return w.Act(ctx, j.ID, "restart the streams", func(ctx context.Context) error {
		return j.update(ctx, w, func(c *migrationv1.SchemaChange) error {
			c.Request = new(c.GetRequest() + 1)
			c.Staging = staging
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
			if err := j.cutOver(ctx, w, forward); err != nil || w.Dry() {
				return err
			}
			if c, err := j.change(ctx); err == nil {
				j.buildIndexes(ctx, w, c.ClientDatabase(), c.GetTable(), c.GetShards())
			}
			return nil
		},
		Done: j.isCutOver,
	}}
}

func (j *job) recheck(ctx context.Context, w *run.Work, forward bool) error {
	if w.Dry() {
		return nil
	}
	c, err := j.change(ctx)
	if err == nil {
		err = j.checkShards(ctx, c)
	}
	if err == nil && forward {
		err = j.checkDDL(ctx, c)
	}
	// The log may have been enabled during the copy. Later cutovers log the rows if they need to.
	if err == nil && c.GetGeneration() == 1 {
		err = j.checkBinlog(ctx, c)
	}
	return cmp.Or(err, w.Set(factGeneration, workflow.Number(int64(c.GetGeneration()))))
}

// checkShards refuses a cutover if the database has moved or spread since the change began.
func (j *job) checkShards(ctx context.Context, c shadow.Change) error {
	d, err := j.deps.resolve(ctx, c.ClientDatabase())
	if err != nil {
		return permanent(err)
	}
	if !slices.Equal(slices.Sorted(slices.Values(shardNames(d))), slices.Sorted(slices.Values(c.GetShards()))) {
		return run.Refused("database %s is on other shards than when the migration began", d.Name)
	}
	// That workflow may be logging rows for the table's present definition.
	if b, isHeld := d.Barriers.Find(vschema.RowsBarrier, c.GetTable()); isHeld && b.Workflow != j.ID {
		return b.Err(d.Name)
	}
	// The barrier's workflow may have read the table's definition, to create it on other shards.
	if b, isHeld := d.Barriers.Find(vschema.DDLBarrier, ""); isHeld && !d.Spread {
		return b.Err(d.Name)
	}
	return nil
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
	// group starts with Cutover. Only a change of placement can have further tables.
	group            shadow.Group
	shard            string
	primary          *shards.Primary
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
		if err := j.closeLeftover(ctx, w, c); err != nil {
			return err
		}
		if err := j.updateStaging(ctx, w, c); err != nil {
			return err
		}
		swapped, err := j.deps.DropIndexes(ctx, c.ClientDatabase(), c.GetSql(), c.GetSqlMode(), !forward)
		if err != nil {
			return err
		}
		defer swapped()
	}
	a := &attempt{job: j, w: w, c: c, servers: make([]*server, len(c.GetShards()))}
	a.filler = streamFiller{a}
	if c.GetBlocking() {
		a.filler = blockingFiller{streamFiller{a}}
	}
	err = a.run(ctx)
	if errors.Is(err, shadow.ErrLocked) {
		return fmt.Errorf("%w; end that transaction, or run `pelorus workflow switch-traffic %s --force`", err, j.ID)
	}
	return err
}

// filler is the part of a cutover that depends on how the shadow tables get their rows.
type filler interface {
	// checkReady returns an error unless a shard's shadow table can be completed once writes are
	// blocked.
	checkReady(ctx context.Context, s *server) error
	// complete gives the shadow tables all rows. Every shard that has not swapped is blocked. ctx
	// is that of the step, and has no timeout.
	complete(ctx context.Context) error
}

// attempt is one attempt to swap the tables of all shards.
type attempt struct {
	*job
	w *run.Work
	// c is the record as it was when the attempt began.
	c       shadow.Change
	servers []*server
	filler  filler
	// edits are the vschema changes that belong to the decision.
	edits []topo.VSchemaEdit
	// decided is true once the decision is known to be recorded.
	decided bool

	// stopsWrites is true if gateways plan writes by the table's definition. hasStoppedWrites is
	// true once the attempt may have opened its redefinition.
	stopsWrites, hasStoppedWrites bool
	// newParents has the parents of the foreign keys that a statement with remote keys adds.
	newParents []string
	// rowChecks read the rows of all shards, for the constraints that no single shard can check.
	rowChecks []func(context.Context) error
	// targetCheck does the same with the tables that are about to serve. It may be nil.
	targetCheck func(context.Context) error
	// isAwaitedByLog is true if a merged binlog needs the swaps of several shards. It has no
	// position for a write that runs between them.
	isAwaitedByLog bool
	// mayHaveInertTriggers is true if gateways may fire triggers of the tables.
	mayHaveInertTriggers bool
	// awaitsAllShards is true in that case, or if the cutover checks rows or has newParents. Only a
	// control node may then let the writes go on.
	awaitsAllShards bool
}

// phase returns the context for one phase of the attempt. Canceling a statement closes its
// connection. The attempt would then leave the block to the agents, so it runs to its end.
func (a *attempt) phase(ctx context.Context) (context.Context, context.CancelFunc) {
	return a.Topo.WithTimeout(context.WithoutCancel(ctx), attemptTimeout, attemptRequests)
}

// pending returns the servers that have yet to swap.
func (a *attempt) pending() []*server {
	return slices.DeleteFunc(slices.Clone(a.servers), func(s *server) bool { return s.swapped })
}

func (a *attempt) eachPending(fn func(*server) error) error {
	return forEach(a.pending(), func(_ int, s *server) error { return onShard(s.shard, fn(s)) })
}

func (a *attempt) run(ctx context.Context) error {
	a.decided = a.c.GetDecided()
	if err := a.planVSchemas(ctx); err != nil {
		return err
	}
	defer a.close()
	preparing, cancel := a.phase(ctx)
	defer cancel()
	gateways, _ := bus.Gateways(preparing, a.Topo) // without them, the announcements only wait less
	a.replyTime = bus.ReplyTime(len(gateways))
	if err := forEach(a.c.GetShards(), func(i int, shard string) (err error) {
		a.servers[i], err = a.prepare(preparing, shard)
		return onShard(shard, err)
	}); err != nil || ctx.Err() != nil {
		return cmp.Or(err, context.Cause(ctx))
	}

	stopKeeping := a.keepSessions(ctx) // reading a large schema takes long
	err := a.planWriteStop(ctx)
	stopKeeping()
	if err != nil {
		return err
	}

	err = a.swap(ctx)
	if slices.ContainsFunc(a.servers, func(s *server) bool { return s.notInstant }) {
		return a.fallBackToCopy(ctx, err)
	}
	if err != nil {
		return err
	}
	if err := a.fenceKeys(ctx); err != nil {
		return err
	}
	finishing, cancel := a.phase(ctx)
	defer cancel()
	a.deps.ResetCounters(finishing, a.c.ClientDatabase(), a.c.GetDatabase(), a.c.GetSql())
	return a.update(finishing, a.w, func(record *migrationv1.SchemaChange) error {
		record.Generation = new(a.c.GetGeneration() + 1)
		record.Decided = nil
		return nil
	})
}

// changesRemoteKeys reports whether the statement has clauses that the servers do not get.
func (a *attempt) changesRemoteKeys() bool { return a.c.GetSql() != a.spec.GetSql() }

// fenceKeys returns when all gateways enforce the remote foreign keys that the statement has left.
func (a *attempt) fenceKeys(ctx context.Context) error {
	if !a.changesRemoteKeys() {
		return nil
	}
	tables := append([]string{a.c.GetTable()}, a.newParents...)
	return a.deps.fence(ctx, gatewayfence.Change{Database: a.c.ClientDatabase(), Tables: tables})
}

// findNewParents sets a.newParents. They are in the table's database, or the migration would have
// been refused.
func (a *attempt) findNewParents() error {
	if !a.changesRemoteKeys() {
		return nil
	}
	s, err := ddl.ParseAlter(a.spec.GetSql(), ddl.ModeOf(a.c.GetSqlMode(), a.servers[0].Conn.ServerVersion()))
	if err != nil {
		return run.Permanent(err)
	}
	for _, parent := range s.Parents {
		a.newParents = append(a.newParents, parent.Name.Name)
	}
	return nil
}

// close releases the locks of the servers.
func (a *attempt) close() {
	for _, s := range a.servers {
		if s != nil {
			s.group.Close()
		}
	}
}

// planVSchemas sets a.edits, unless an earlier attempt has stored them.
func (a *attempt) planVSchemas(ctx context.Context) (err error) {
	if a.decided || a.deps.EditVSchemas == nil {
		return nil
	}
	a.edits, err = a.deps.EditVSchemas(ctx, a.c.SchemaChange, a.spec.GetSql(), a.c.Forward())
	return permanent(err)
}

// prepare locks the change on a shard and does all that need not delay writes. It returns the
// server even with an error, unless it could not be locked.
func (a *attempt) prepare(ctx context.Context, shard string) (*server, error) {
	cutover, p, err := a.lock(ctx, a.c, shard)
	if err != nil {
		return nil, err
	}
	s := &server{Cutover: cutover, group: shadow.Group{cutover}, shard: shard, primary: p}
	if s.swapped, s.instant, err = s.Swapped(ctx); err != nil {
		return s, err
	}
	if s.swapped && a.decided {
		return s, nil // an earlier attempt, or the shard's agent, has finished here
	}
	if err := a.filler.checkReady(ctx, s); err != nil || s.instant {
		return s, err
	}
	err = s.Prepare(ctx)
	if errcode.Has(err, errcode.NotOnline) {
		return s, cutoverFailure(a.c, err)
	}
	return s, err
}

// swap blocks the table on all shards, records the decision and swaps the tables. It always
// unblocks them again.
func (a *attempt) swap(ctx context.Context) (err error) {
	first := bus.Buffer
	if a.c.GetBlocking() {
		first = bus.BufferWrites
	}
	a.drain(ctx)
	stopBuffering := a.buffer(ctx, first)
	start := time.Now()
	defer func() {
		released, unblockErr := a.unblock(ctx, stopBuffering)
		if err = cmp.Or(err, unblockErr); err == nil {
			a.w.Note(a.ID, fmt.Sprintf("statements were buffered for %s", released.Sub(start).Round(time.Millisecond)))
		}
	}()
	if err := a.block(ctx); err != nil {
		return err
	}
	// The block has outlasted all locks on the table, so open transactions can now wait too.
	if a.c.GetBlocking() {
		stopBuffering()
		stopBuffering = a.buffer(ctx, bus.HoldWrites)
	}
	if err := a.stopWrites(ctx); err != nil {
		return err
	}
	if err := a.filler.complete(ctx); err != nil {
		return err
	}
	if err := a.checkTarget(ctx); err != nil {
		return err
	}
	if err := a.fenceSnapshots(ctx); err != nil {
		return err
	}
	stopBuffering()
	stopBuffering = a.buffer(ctx, bus.Swap)

	swapping, cancel := a.phase(ctx)
	defer cancel()
	if err := a.w.Point("blocked"); err != nil {
		return err
	}
	if err := a.decide(swapping); err != nil {
		return err
	}
	if err := a.w.Point("decided"); err != nil {
		return err
	}
	if err := a.eachPending(func(s *server) error {
		err := s.Swap(swapping, s.instant)
		s.swapped = err == nil
		s.notInstant = errors.Is(err, shadow.ErrNotInstant)
		return err
	}); err != nil {
		return err
	}
	// The table may have had a counter for another column. It must pass the new values before the
	// first insert.
	if a.c.Numbering != nil {
		a.deps.ResetCounters(swapping, a.c.ClientDatabase(), a.c.GetDatabase(), a.c.GetSql())
	}
	return a.w.Point("swapped")
}

// drain lets the short transactions end that the swap would roll back. New ones wait until unblock.
func (a *attempt) drain(ctx context.Context) {
	// A blocking copy lasts too long for all new transactions to wait.
	if a.c.GetBlocking() {
		return
	}
	a.announce(context.WithoutCancel(ctx), bus.SchemaChange{Phase: bus.Drain})
}

// block blocks writes on the shards that have yet to swap.
func (a *attempt) block(ctx context.Context) error {
	ctx, cancel := a.phase(ctx)
	defer cancel()
	_ = retry.Sleep(ctx, transactionGrace) // the statements check ctx
	pending := a.pending()
	return shards.Lock(len(pending), func(i int) error {
		return onShard(pending[i].shard, pending[i].group.Each(ctx, (*shadow.Cutover).Block))
	})
}

// decide records the decision, together with the vschemas that belong to the other definition.
func (a *attempt) decide(ctx context.Context) error {
	err := a.setDecided(ctx, true, a.edits)
	a.decided = a.decided || err == nil
	return err
}

func (a *attempt) setDecided(ctx context.Context, decided bool, edits []topo.VSchemaEdit) error {
	vschemas, err := a.Topo.VSchemaChange(ctx, edits)
	if err != nil {
		return err
	}
	return a.Topo.UpdateSchemaChangeWith(ctx, a.ID, func(record *migrationv1.SchemaChange) error {
		record.Decided = &decided
		if decided && record.GetPaused() {
			return errPaused
		}
		return nil
	}, topo.Combine(topo.Change{If: a.w.Fence()}, vschemas))
}

// buffer announces a phase in which gateways buffer statements, and keeps repeating it. The
// returned function ends that. It waits for an announcement that is being sent, so that none
// follows the release.
func (a *attempt) buffer(ctx context.Context, phase bus.Phase) (stop func()) {
	ctx = context.WithoutCancel(ctx)
	a.announce(ctx, bus.SchemaChange{Phase: phase})
	renewing, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(renewing, renewalInterval) == nil {
			a.announce(ctx, bus.SchemaChange{Phase: phase})
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// unblock completes the swaps, removes the write blocks and lets the gateways continue. It returns
// when they did.
func (a *attempt) unblock(ctx context.Context, stopBuffering func()) (released time.Time, _ error) {
	timeout := unblockTimeout + shards.FanOutTime(len(a.servers))
	ctx, cancel := a.Topo.WithTimeout(context.WithoutCancel(ctx), timeout, announceRequests)
	defer cancel()
	// Gateways then read the new definition from one shard, and not from each.
	allSwapped := len(a.pending()) == 0
	var writable, announced sync.WaitGroup
	var resumeErr error
	writable.Add(len(a.servers))
	announced.Go(func() {
		writable.Wait()
		stopBuffering()
		a.announce(ctx, bus.SchemaChange{Phase: bus.Release, Succeeded: a.decided, AllSwapped: allSwapped})
		resumeErr = a.resumeWrites(ctx)
		released = time.Now()
	})
	err := forEach(a.servers, func(_ int, s *server) error {
		unblocked := sync.OnceFunc(writable.Done)
		defer unblocked()
		return onShard(s.shard, s.group.Unblock(ctx, unblocked))
	})
	announced.Wait()
	return released, cmp.Or(err, resumeErr)
}

// announce tells the gateways about a phase of the cutover. The write block protects the data from
// a gateway that does not hear it.
func (a *attempt) announce(ctx context.Context, change bus.SchemaChange) {
	timeout := a.Topo.Allow(announceTimeout, announceRequests)
	// Only the release is worth waiting for on a slow etcd: it blocks nothing, and it makes the
	// gateways load the new definition.
	if timeout > maxAnnounceTime && change.Phase != bus.Release {
		timeout = announceTimeout
	}
	if change.Phase == bus.Drain {
		timeout += bus.ShortTxnTime
	}
	ctx, cancel := context.WithTimeout(ctx, timeout+a.replyTime)
	defer cancel()
	change.Database = a.c.ClientDatabase()
	change.Verb, change.Object = "ALTER", "TABLE"
	change.Names = append(a.c.Tables(), a.c.GetParents()...)
	change.FurtherTables = len(a.c.GetMove().GetFurther())
	// The children are in the way of the swap, but not of a copy.
	isCopying := change.Phase == bus.BufferWrites || change.Phase == bus.HoldWrites
	for _, s := range a.servers {
		for _, child := range s.group.Children() {
			if !isCopying && !slices.Contains(change.Names, child) {
				change.Names = append(change.Names, child)
			}
		}
	}
	_ = bus.Announce(ctx, a.Topo, change)
}

// fallBackToCopy starts a copy on the shards that have refused instant DDL. If no shard has
// changed, it withdraws the decision and copies on all of them. It returns the error for this
// attempt.
func (a *attempt) fallBackToCopy(ctx context.Context, cause error) error {
	unchanged := !slices.ContainsFunc(a.servers, func(s *server) bool { return !s.notInstant })
	// Only the attempt that has stored vschemas knows the previous ones.
	renamesColumns := slices.ContainsFunc(a.c.GetColumns(), func(p *migrationv1.ColumnPair) bool {
		return p.GetOldName() != p.GetNewName()
	})
	editsVSchemas := renamesColumns || a.changesRemoteKeys()
	canWithdraw := !a.c.GetDecided() || !editsVSchemas
	if unchanged && canWithdraw {
		var undo []topo.VSchemaEdit
		for _, edit := range a.edits {
			undo = append(undo, topo.VSchemaEdit{Database: edit.Database, Before: edit.After, After: edit.Before})
		}
		if err := a.setDecided(ctx, false, undo); err != nil {
			return err
		}
	}
	if err := forEach(a.servers, func(_ int, s *server) error {
		if !s.notInstant {
			return nil
		}
		layout, _, err := shadow.CreateShadow(ctx, s.Conn, s.Change, nil)
		if err == nil {
			err = shadow.CheckCopy(ctx, s.Conn, s.Admin, s.Change, layout, false)
		}
		if err == nil {
			err = shadow.Start(ctx, s.Conn, s.Change, false)
		}
		return onShard(s.shard, permanent(err))
	}); err != nil {
		return fmt.Errorf("%s, and a copy is not possible: %w", cause.Error(), err)
	}
	return cmp.Or(a.w.Set(factMethod, workflow.Text("copy")), fmt.Errorf("%w; it is being copied instead", cause))
}

// forEach calls fn concurrently and returns the first permanent error, or else the first error.
func forEach[T any](items []T, fn func(int, T) error) error {
	// Writes wait during a cutover, and a call may wait for another, so all of them start at once.
	errs := fanout.Errors(len(items), items, fn)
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
