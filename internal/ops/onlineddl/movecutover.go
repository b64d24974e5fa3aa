package onlineddl

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// errNotEmpty means that a table without streams has received rows.
var errNotEmpty = errors.New("the table is no longer empty")

// isDecided reports whether the cutover step has taken effect.
func (m *mover) isDecided(ctx context.Context, _ *run.Work) fact.Truth {
	c, err := m.change(ctx)
	switch {
	case err != nil && !run.IsPermanent(err): // a permanent error means that there is no record
		return fact.Unknown
	case c.GetDecided():
		return fact.True
	}
	return fact.False
}

// cutOver returns nil once the cutover is decided. It has usually finished it by then.
func (m *mover) cutOver(ctx context.Context, w *run.Work) error {
	c, err := m.change(ctx)
	if err = cmp.Or(err, w.Args(m.args)); err != nil || c.GetDecided() { // the operator may have added --force
		return err
	}
	if c.GetPaused() {
		return errPaused
	}
	m.cutsOver = true
	// A lack of connections may be why a later step must finish the cutover, so that uses only one.
	defer func() { m.leaders = nil }()
	err = m.tryCutover(ctx, w)
	if errors.Is(err, errNotEmpty) {
		if err = m.startStreams(ctx, w); err == nil {
			err = m.tryCutover(ctx, w)
		}
	}
	if errors.Is(err, shadow.ErrLocked) {
		return fmt.Errorf("%w; end that transaction, or run `pelorus workflow switch-traffic %s --force`", err, m.ID)
	}
	if err != nil {
		return err
	}
	// The table is blocked, so this does not wait for the journal to reach the next step.
	if err = w.Point("decided"); err == nil {
		err = m.finishCutover(ctx, w)
	}
	if err != nil {
		w.Note(m.ID, "the next step finishes the cutover: "+prose.OneLine(err.Error()))
	}
	return nil
}

// moveAttempt is one attempt to decide a cutover.
type moveAttempt struct {
	*attempt
	mover *mover
	// schema has the keys that holdKeys has left.
	schema constraint.Schema
	// source is the database before the cutover.
	source *movement.Database
	// movement was read at revision, after all shards were locked. An agent can remove a write
	// block only with that lock, and changes the revision first.
	movement *reshardv1.Movement
	revision int64
}

// tryCutover blocks the table, completes the shadow tables and records the decision. The table
// stays blocked if the result is nil, or if it is unknown whether the decision was recorded.
func (m *mover) tryCutover(ctx context.Context, w *run.Work) error {
	if err := m.verify(ctx, w, false); err != nil {
		return err
	}
	// Other tables may have moved, and keys and stored code may have been added.
	s, err := m.holdKeys(ctx, w)
	if err != nil {
		return err
	}
	c, err := m.change(ctx)
	if err != nil {
		return err
	}
	if err := m.checkShards(ctx, c); err != nil {
		return err
	}
	if m.leaders, err = m.findLeaders(ctx, c); err != nil {
		return err
	}
	a := &moveAttempt{attempt: &attempt{job: m.job, w: w, c: c}, mover: m, schema: s}
	if a.source, err = m.Resolve(ctx, m.database); err != nil {
		return err
	}
	defer a.close()
	if err := a.lockAll(ctx, m.leaders); err != nil {
		return err
	}
	if _, a.movement, a.revision, err = m.records(ctx); err != nil {
		return err
	}
	if err := a.prepareAll(ctx); err != nil || ctx.Err() != nil {
		return cmp.Or(err, context.Cause(ctx))
	}

	a.drain(ctx)
	stopBuffering := a.buffer(ctx, bus.Buffer)
	defer stopBuffering()
	err = a.block(ctx)
	if err == nil {
		err = a.complete(ctx)
	}
	// After the decision, the cutover could not give way to stored code that is still running.
	if err == nil && a.c.GetMove().GetStreaming() {
		err = a.fenceSnapshots(ctx)
	}
	if err == nil {
		err = w.Point("blocked")
	}
	if err == nil {
		if err = a.decide(ctx); err == nil {
			return nil
		}
		// A transaction that has timed out can still be applied.
		settling, cancel := a.phase(ctx)
		defer cancel()
		if decided, unknown := m.Topo.PreventCutover(settling, m.ID); decided || unknown != nil {
			return unknown
		}
	}
	_, unblockErr := a.unblock(ctx, stopBuffering)
	return cmp.Or(err, unblockErr)
}

// findLeaders asks one shard, because all have the same keys and triggers.
func (m *mover) findLeaders(ctx context.Context, c shadow.Change) ([]int, error) {
	if len(c.Tables()) == 1 {
		return nil, nil
	}
	_, conn, err := m.deps.connect(ctx, c.GetKeyspace(), c.GetShards()[0])
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return shadow.FindLeaders(ctx, conn, c)
}

// lockAll takes the change's locks on all shards. The caller must call close in any case.
func (a *attempt) lockAll(ctx context.Context, leaders []int) error {
	ctx, cancel := a.phase(ctx)
	defer cancel()
	gateways, _ := bus.Gateways(ctx, a.Topo) // without them, the announcements only wait less
	a.replyTime = bus.ReplyTime(len(gateways))
	a.servers = make([]*server, len(a.c.GetShards()))
	return forEach(a.c.GetShards(), func(i int, shard string) error {
		cutover, p, err := a.lock(ctx, a.c, shard)
		if err == nil {
			a.servers[i] = &server{Cutover: cutover, shard: shard, primary: p}
			dial := func(ctx context.Context) (*client.Conn, error) { return shards.Dial(ctx, p.Tablet, a.deps.Login) }
			a.servers[i].group, err = cutover.LockGroup(ctx, agentTimeout, leaders, dial)
		}
		return onShard(shard, err)
	})
}

// prepareAll does all that need not delay writes.
func (a *moveAttempt) prepareAll(ctx context.Context) error {
	preparing, cancel := a.phase(ctx)
	defer cancel()
	if err := a.eachPending(func(s *server) error {
		return permanent(s.group.Each(preparing, (*shadow.Cutover).Prepare))
	}); err != nil {
		return err
	}
	a.c.Parents = a.servers[0].group.Parents() // Prepare has given each member a record of its own
	if !a.c.GetMove().GetStreaming() {
		return nil
	}
	// The sessions that hold the locks are idle meanwhile, and the servers close them after that.
	waiting, cancel := a.Topo.WithTimeout(ctx, lagTimeout+shards.FanOutTime(len(a.servers)), 4)
	defer cancel()
	return a.judge(a.ReduceLag(waiting, a.w))
}

// judge classifies an error of the movement. Most that are permanent for other workflows, such as
// too much lag, only mean that this attempt is too early. The next one notices a failed stream.
func (a *moveAttempt) judge(err error) error {
	if err == nil || errno.Is(err, errno.DuplicateEntry) {
		return a.mover.explainRows(err)
	}
	return rowdata.Errorf("%s", rowdata.Message(err))
}

// complete gives the shadow tables all that the blocked table has.
func (a *moveAttempt) complete(ctx context.Context) error {
	ctx, cancel := a.phase(ctx)
	defer cancel()
	states := make([][]shadow.TableState, len(a.servers))
	if err := forEach(a.servers, func(i int, s *server) (err error) {
		states[i], err = a.checkBlocked(ctx, s)
		return onShard(s.shard, err)
	}); err != nil {
		return err
	}
	if a.c.GetMove().GetStreaming() {
		limit := a.Topo.Allow(a.w.Stretch(drainTimeout)+shards.FanOutTime(len(a.servers)), 2)
		draining, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		if err := a.Drain(draining, a.w, a.movement); err != nil {
			return a.judge(err)
		}
	}
	// A deleted row may have had the highest value, and may have been on any shard.
	next := make([]uint64, len(a.c.Tables()))
	for _, onServer := range states {
		for member, state := range onServer {
			next[member] = max(next[member], state.Counter)
		}
	}
	return a.eachPending(func(s *server) error { return s.group.RaiseCounters(ctx, next) })
}

// checkBlocked returns the states of a server's blocked tables. It fails if one has been altered,
// or has rows that no stream copies.
func (a *moveAttempt) checkBlocked(ctx context.Context, s *server) ([]shadow.TableState, error) {
	states, err := s.group.States(ctx)
	if s.shard == a.movement.GetSources()[0].GetShard() {
		digest := ""
		for _, state := range states {
			digest += state.Digest
		}
		err = checkDigest(a.c, digest, err)
	}
	if err != nil || a.c.GetMove().GetStreaming() {
		return states, err
	}
	return states, s.group.Each(ctx, func(c *shadow.Cutover, ctx context.Context) error {
		hasRows, err := shadow.HasMoreRows(ctx, c.Conn, c.Change, 0)
		if hasRows {
			return errNotEmpty
		}
		return err
	})
}

// decide stores the new vschema, stops the streams and marks the change as decided, all at once.
func (a *moveAttempt) decide(ctx context.Context) error {
	ctx, cancel := a.phase(ctx)
	defer cancel()
	edits, err := a.planVSchemas(ctx)
	if err != nil {
		return err
	}
	vschemas, err := a.Topo.VSchemaChange(ctx, edits)
	if err != nil {
		return err
	}
	a.movement.State = reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum()
	stop, err := topo.MovementChange(a.movement, a.revision)
	if err != nil {
		return err
	}
	return a.Topo.UpdateSchemaChangeWith(ctx, a.ID, func(record *migrationv1.SchemaChange) error {
		record.Decided = new(true)
		record.Parents = a.c.GetParents() // a later attempt announces them
		if record.GetPaused() {
			return errPaused
		}
		return nil
	}, topo.Combine(topo.Change{If: a.w.Fence()}, vschemas, stop, lastPlacement()))
}

// planVSchemas plans the move from the vschemas that are stored now.
func (a *moveAttempt) planVSchemas(ctx context.Context) ([]topo.VSchemaEdit, error) {
	database := a.mover.database
	all, err := a.mover.routesOf(a.w)
	if err != nil {
		return nil, err
	}
	// Writes are blocked, so this reads neither the servers nor the vschemas of other databases.
	s := a.schema
	changed := map[string]string{}
	for _, name := range placement.Related(s.VSchema, database) {
		// Only a spread database can have an edit, and thousands of compact ones can be beside it.
		db := s.VSchema.Database(name)
		if !db.Sharded {
			continue
		}
		stored, err := a.Topo.Database(ctx, name)
		if err != nil {
			return nil, err
		}
		if stored.VSchema != db.Input().JSON {
			changed[name] = stored.VSchema
		}
	}
	if len(changed) > 0 {
		s.VSchema, _ = s.VSchema.With(changed) // PlanMove reports the problems that concern it
	}
	change, err := placement.PlanMove(s, database, all.goals()...)
	if err != nil {
		return nil, err
	}
	// The next attempt converts the keys, or reports the obstacles.
	if checkRoutes(all, change) != nil || len(change.Conversions)+len(change.Obstacles)+len(change.Inert) > 0 {
		return nil, errors.New("the schema has changed during the cutover")
	}
	doc, err := vschema.Parse(change.Documents[database])
	if err != nil {
		return nil, err
	}
	// The verification has compared the rows only with the movement's own placements.
	target := *a.source
	target.Doc = doc
	for _, t := range a.movement.GetTables() {
		if !proto.Equal(target.PlacementOf(t.GetName()), t.GetOnTargets()) {
			return nil, run.Refused("the copy of table %s does not fit its new vschema entry; repeat the statement",
				t.GetName())
		}
	}
	for _, r := range all {
		doc.EditMove(r.Table, func(state *vschema.MoveDoc) { state.Unreplicated = rand.Text() })
	}
	change.Documents[database] = doc.Encode()
	edits := editsOf(s, change.Documents)
	// No gateway may get the new placement without the barrier. finishCutover runs the fence.
	own := slices.IndexFunc(edits, func(e topo.VSchemaEdit) bool { return e.Database == database })
	edits[own].Raises = barriersOf(a.c)
	return edits, nil
}

// barriersOf returns the barriers that hold the statements on the tables of a decided change.
func barriersOf(c shadow.Change) (barriers vschema.Barriers) {
	for _, table := range c.Tables() {
		barriers = append(barriers,
			vschema.Barrier{Workflow: c.GetWorkflow(), Class: vschema.RowsBarrier, Table: table})
	}
	return barriers
}

// finishCutover swaps the tables after the decision, and lets the gateways use them. It does
// nothing if that has happened.
func (m *mover) finishCutover(ctx context.Context, w *run.Work) error {
	c, err := m.change(ctx)
	if err != nil {
		return err
	}
	db, err := m.Resolve(ctx, m.database)
	if err != nil {
		return err
	}
	if !db.Barriers.HasOwn(m.ID, vschema.RowsBarrier) {
		return nil
	}
	// A statement that was routed by the old vschema must not find the new rows. Waiting for a
	// paused gateway takes longer than the servers keep idle sessions, so the locks follow.
	a := &attempt{job: m.job, w: w, c: c, decided: true}
	stopBuffering := a.buffer(ctx, bus.Swap)
	defer stopBuffering()
	// A transaction on a replica can outlast the mark that keeps reads on the primaries.
	if err := a.recordSwap(ctx, gatewayfence.Raised(m.database, barriersOf(c)...)); err != nil {
		return err
	}
	stopBuffering() // its announcements read the servers
	defer a.close()
	if err := a.lockAll(ctx, m.leaders); err != nil {
		return err
	}

	swapping, cancel := a.phase(ctx)
	defer cancel()
	if err := a.eachPending(func(s *server) error {
		// A stream that has not seen the decision must not write to the tables again.
		if err := m.DropStreams(swapping, s.Conn); err != nil {
			return err
		}
		// All tables stay blocked until the last one has been renamed.
		return s.group.Each(swapping, (*shadow.Cutover).SwapMoved)
	}); err != nil {
		return err
	}
	for _, s := range a.servers {
		s.swapped = true
	}
	if err := w.Point("swapped"); err != nil {
		return err
	}
	// Every server's counter is above all values so far. That of an unsharded table is used as it
	// is.
	if err := fanout.All(max(1, len(m.leaders)), c.Tables(), func(_ int, table string) error {
		if db.Doc.Placement(table) == vschema.Unsharded {
			return nil
		}
		return m.deps.Schemas.RaiseCounter(swapping, m.database, c.GetDatabase(), table, c.GetShards()[0])
	}); err != nil {
		return fmt.Errorf("raise the AUTO_INCREMENT counter: %w", err)
	}
	// The swap can add foreign keys to the servers. A gateway that has missed the announcement must
	// read them before it writes with the new vschema.
	a.hasStoppedWrites = true
	if _, err := a.unblock(ctx, func() {}); err != nil {
		return err
	}
	return m.Topo.LowerBarriers(swapping, m.database, m.ID, vschema.RowsBarrier, w.Fence()...)
}
