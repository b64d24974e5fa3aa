package onlineddl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file keeps a write that was planned before a cutover from running after it. The write block
// on the servers cannot do that: a write that waits for a lock, or whose gateway is paused, arrives
// when the block is gone. See docs/design/fence.md.

// planWriteStop does the work for stopWrites that need not delay writes.
func (a *attempt) planWriteStop(ctx context.Context) error {
	vschemas, err := a.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	if err := a.findNewParents(); err != nil {
		return err
	}
	addsKeys := len(a.newParents) > 0
	db := vschemas.Database(a.c.ClientDatabase())
	if db != nil && db.Sharded {
		if a.mayHaveInertTriggers, err = a.findInertTriggers(ctx); err != nil {
			return err
		}
	}
	a.stopsWrites = addsKeys || a.mayHaveInertTriggers || constraint.NeedsDefinitions(db, a.c.GetTable())
	if !a.stopsWrites {
		return nil
	}
	keyspace, _, err := a.Topo.Keyspace(ctx, a.c.GetKeyspace())
	if err != nil {
		return err
	}
	a.isAwaitedByLog = keyspace.GetBinlog() != nil && len(a.c.GetShards()) > 1
	// After the decision, some shards may have swapped, and the only way is forward.
	if a.decided {
		a.awaitsAllShards, err = a.wasLeftOpen(ctx)
		return err
	}
	statements := []string{a.spec.GetSql()}
	// A revert brings back the keys that the change has dropped or loosened.
	if !a.c.Forward() {
		statements = a.servers[0].RevertStatements()
		if slices.ContainsFunc(statements, restoresColumns) {
			a.targetCheck, err = a.deps.Schemas.PlanRevertCheck(ctx, a.c.SchemaChange, a.c.Target())
			a.awaitsAllShards = a.isAwaitedByLog || a.targetCheck != nil
			return err
		}
	}
	for _, sql := range statements {
		check, err := a.deps.Schemas.PlanRowCheck(ctx, a.c.SchemaChange, sql)
		if err != nil {
			return permanentIfRefusal(err)
		}
		if check != nil {
			a.rowChecks = append(a.rowChecks, check)
		}
	}
	// A gateway that resumed its writes by itself could lack the vschema with the new keys.
	a.awaitsAllShards = addsKeys || a.isAwaitedByLog || len(a.rowChecks) > 0
	return nil
}

// findInertTriggers reports whether gateways may fire triggers of the tables.
func (a *attempt) findInertTriggers(ctx context.Context) (bool, error) {
	// An earlier attempt may have dropped the triggers, and not yet have created them again.
	if a.decided {
		return true, nil
	}
	for _, member := range a.c.Members() {
		if found, err := shadow.MayHaveInertTriggers(ctx, a.servers[0].Conn, member); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// wasLeftOpen reports whether an earlier attempt has left its redefinition open for the last shard.
func (a *attempt) wasLeftOpen(ctx context.Context) (bool, error) {
	d, err := a.Topo.Database(ctx, a.c.ClientDatabase())
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(d.Redefinitions.GetList(), func(r *topov1.Redefinition) bool {
		return r.GetOpen() && r.GetWorkflow() == a.ID && r.GetSchemaChange() == ""
	}), nil
}

// closeLeftover closes a redefinition that an attempt has left open before the decision.
func (j *job) closeLeftover(ctx context.Context, w *run.Work, c shadow.Change) error {
	return j.Topo.Redefine(ctx, c.ClientDatabase(), &topov1.Redefinition{Workflow: &j.ID}, w.Fence()...)
}

// restoresColumns reports whether a statement of a revert may add or rename a column. A check of
// the serving table cannot predict the values of such a column, which are in the old table.
func restoresColumns(sql string) bool {
	alter, err := ddl.ParseAlter(sql, ddl.ModeOf("", ""))
	return err != nil || slices.ContainsFunc(alter.Stmt.Clauses, func(clause parse.AlterClause) bool {
		switch c := clause.(type) {
		case *parse.AddClause:
			return len(parse.ElementsOf[*parse.ColumnDef](c.Elements)) > 0
		case *parse.RenameClause:
			return c.Part == parse.PartColumn
		}
		return false
	})
}

// redefinition returns the record of the cutover for the gateways.
func (a *attempt) redefinition(open bool) *topov1.Redefinition {
	// The plan for a parent depends on the foreign keys of its children.
	tables := slices.Concat(a.c.Tables(), a.c.GetParents(), a.newParents)
	// A gateway that reads the table while it lacks its inert triggers would leave writes to a
	// server. It also leaves those of an unsharded parent to the server until it knows the new key.
	stopsAll := a.isAwaitedByLog || a.mayHaveInertTriggers || len(a.newParents) > 0
	r := &topov1.Redefinition{Workflow: &a.ID, Tables: tables, Open: &open, AllWrites: &stopsAll}
	// With the ID, gateways resume their writes as soon as no server has the write block.
	if !a.awaitsAllShards {
		r.SchemaChange = new(a.c.GetId())
	}
	return r
}

// stopWrites returns when no gateway can run a write with the old definition, and the rows satisfy
// the new one. All shards must be blocked.
func (a *attempt) stopWrites(ctx context.Context) error {
	if !a.stopsWrites {
		return nil
	}
	defer a.keepSessions(ctx)()
	database := a.c.ClientDatabase()
	recording, cancel := a.phase(ctx)
	defer cancel()
	a.hasStoppedWrites = true
	r := a.redefinition(true)
	if err := a.Topo.Redefine(recording, database, r, a.w.Fence()...); err != nil {
		return err
	}
	change := gatewayfence.Change{Database: database, Tables: r.Tables, Redefined: true, AllWrites: r.GetAllWrites()}
	change.Events = a.isAwaitedByLog // a shard that cannot swap is unblocked, as are the others
	if err := a.deps.fence(ctx, change); err != nil {
		return err
	}
	// Each shadow table enforces a new unique key only on its own shard. A duplicate on another
	// shard may have been written since the step that checked the rows. The parent row of a new
	// remote key may have been deleted.
	for _, check := range a.rowChecks {
		if err := check(ctx); err != nil {
			return permanentIfRefusal(err)
		}
	}
	return nil
}

// checkTarget runs targetCheck. The targets must have all rows.
func (a *attempt) checkTarget(ctx context.Context) error {
	if a.targetCheck == nil {
		return nil
	}
	defer a.keepSessions(ctx)()
	return permanentIfRefusal(a.targetCheck(ctx))
}

// fenceSnapshots keeps older snapshots, which lack rows of the targets, from reading those after
// the swap. The announcement alone would miss a gateway that is cut off, and a replica that applies
// the swap later. The targets must have all rows.
func (a *attempt) fenceSnapshots(ctx context.Context) error {
	if !slices.ContainsFunc(a.pending(), func(s *server) bool { return !s.instant }) {
		return nil
	}
	defer a.keepSessions(ctx)()
	if err := a.eachPending(func(s *server) error { return a.awaitEvents(ctx, s) }); err != nil {
		return err
	}
	change := gatewayfence.Swapping(a.c.ClientDatabase())
	change.KillsPrograms = a.args.GetForce()
	err := a.recordSwap(ctx, change)
	if errors.Is(err, gatewayfence.ErrBusy) {
		return errRunningCode("a procedure or a compound statement")
	}
	return err
}

func errRunningCode(what string) error {
	return fmt.Errorf("%s is still running, and could read the new table in a snapshot that lacks its rows; "+
		"let it end, or kill it with `pelorus workflow switch-traffic --force`", what)
}

// awaitEvents waits for the running events that may use the database. No gateway sees their reads.
func (a *attempt) awaitEvents(ctx context.Context, s *server) error {
	const timeout = time.Second // as for a transaction that has locked the table
	ctx, cancel := a.phase(ctx)
	defer cancel()
	conn, err := s.DialAdmin(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	// Writes are waiting, so the privileges are read only if they matter.
	if _, rows, err := conn.QueryAll(ctx, unstopped.RunningEventsSQL); err != nil || len(rows) == 0 {
		return err
	}
	access, err := unstopped.ReadAccess(ctx, conn.EachRow, []unstopped.QualifiedName{{Database: a.c.GetDatabase()}})
	if err != nil {
		return err
	}
	if a.args.GetForce() {
		if err := access.KillRunningEvents(ctx); err != nil {
			return err
		}
	}
	if haveEnded, err := access.AwaitRunningEvents(ctx, timeout); haveEnded || err != nil {
		return err
	}
	return errRunningCode("an event")
}

// recordSwap records the swap of the tables, and runs the fence of a change of their database.
func (a *attempt) recordSwap(ctx context.Context, change gatewayfence.Change) error {
	recording, cancel := a.phase(ctx)
	defer cancel()
	databases, err := a.Topo.Databases(recording, a.c.GetKeyspace())
	if err != nil {
		return err
	}
	isMarked := slices.ContainsFunc(databases, (*topo.Database).HasRenamingCode)
	if isMarked {
		defer a.pauseTxns(ctx, databases)()
	}
	recording, cancel = a.phase(ctx)
	defer cancel()
	if err := a.Topo.RecordSwap(recording, change.Database, a.c.Tables(), a.w.Fence()...); err != nil {
		return err
	}
	if isMarked {
		return a.deps.fence(ctx, change)
	}
	// Code that no gateway has defined, such as that of an import, has left no mark. The search
	// follows the record, so that either it or gatewayfence.Fence.GuardSwaps finds new code.
	own := slices.DeleteFunc(slices.Clone(databases), func(d *topo.Database) bool { return d.Name != change.Database })
	isFound, err := a.deps.Schemas.Fence().FindsRenamingCode(recording, own...)
	if isFound {
		defer a.pauseTxns(ctx, databases)()
		err = a.Topo.MarkRenamingCode(recording, change.Database)
	}
	if err != nil {
		return err
	}
	return a.deps.fence(ctx, change)
}

// pauseTxns is like drain for several databases. Their new transactions wait until resume.
func (a *attempt) pauseTxns(ctx context.Context, databases []*topo.Database) (resume func()) {
	change := bus.SchemaChange{Database: a.c.ClientDatabase()}
	for _, d := range databases {
		change.OtherDatabases = append(change.OtherDatabases, d.Name)
	}
	announce := func(phase bus.Phase) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), announceTimeout+bus.ShortTxnTime+a.replyTime)
		defer cancel()
		change.Phase = phase
		// A gateway that misses the pause rolls its transactions back, and a pause expires.
		_ = bus.Announce(ctx, a.Topo, change)
	}
	announce(bus.PauseTxns)
	return func() { announce(bus.ResumeTxns) }
}

// keepSessions keeps the servers from closing the idle sessions of the attempt, and with them its
// locks. The caller must not use the sessions until it has called stop.
func (a *attempt) keepSessions(ctx context.Context) (stop func()) {
	pinging, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	wg.Go(func() {
		for retry.Sleep(pinging, watchInterval) == nil {
			a.w.Progress()
			limited, cancel := a.phase(ctx)
			// The next statement on a session reports that it is lost.
			_ = forEach(a.servers, func(_ int, s *server) error { return s.Conn.Ping(limited) })
			cancel()
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// resumeWrites has the gateways read the table again, and lets their writes go on. If it fails,
// they find out from the servers that the cutover has ended, or the next attempt does it.
func (a *attempt) resumeWrites(ctx context.Context) error {
	if !a.hasStoppedWrites {
		return nil
	}
	// Gateways enforce a unique key only once all shards have it, and no attempt checks the rows
	// after the decision. So the writes wait for the last shard, however long it is down. A merged
	// binlog needs the same.
	if a.awaitsAllShards && len(a.pending()) > 0 {
		// The decision may have been stored although its request has failed.
		if c, err := a.change(ctx); err != nil || c.GetDecided() {
			return err
		}
	}
	return a.Topo.Redefine(ctx, a.c.ClientDatabase(), a.redefinition(false), a.w.Fence()...)
}
