package onlineddl

import (
	"context"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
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
	a.stopsWrites = constraint.NeedsDefinitions(vschemas.Database(a.c.ClientDatabase()), a.c.GetTable())
	// After the decision, some shards may have swapped, and the only way is forward.
	if !a.stopsWrites || a.decided {
		return nil
	}
	statements := []string{a.spec.GetSql()}
	// A revert brings back the keys that the change has dropped or loosened.
	if !a.c.Forward() {
		statements = a.servers[0].RevertStatements()
		if slices.ContainsFunc(statements, restoresColumns) {
			return nil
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
	return nil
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
	tables := append([]string{a.c.GetTable()}, a.c.GetParents()...)
	return &topov1.Redefinition{Workflow: &a.ID, Tables: tables, Open: &open, SchemaChange: new(a.c.GetId())}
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
	change := gatewayfence.Change{Database: database, Tables: r.Tables, Redefined: true}
	if err := a.deps.fence(ctx, change); err != nil {
		return err
	}
	// Each shadow table enforces a new unique key only on its own shard. A duplicate on another
	// shard may have been written since the step that checked the rows.
	for _, check := range a.rowChecks {
		if err := check(ctx); err != nil {
			return permanentIfRefusal(err)
		}
	}
	return nil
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
// they find out from the servers that the cutover has ended.
func (a *attempt) resumeWrites(ctx context.Context) error {
	if !a.hasStoppedWrites {
		return nil
	}
	return a.Topo.Redefine(ctx, a.c.ClientDatabase(), a.redefinition(false), a.w.Fence()...)
}
