package admit

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// awaitBarriers checks the barriers of the databases of a planned statement.
func (g *Gate) awaitBarriers(st Statement) error {
	if st.Plan.Class == plan.DDL && !st.Plan.Temporary {
		if err := g.admitDDL(st); err != nil {
			return err
		}
	}
	for _, name := range st.Plan.Databases {
		db := st.Snapshot.VSchema.Database(name)
		for _, b := range db.Barriers() {
			if b.Class == vschema.KeyBarrier && g.mayChangeKey(b, name, st) {
				return batchdml.Held(b, "change the key of a row of")
			}
			if !g.isHeldBy(b, name, st) {
				continue
			}
			if b.Class == vschema.RowsBarrier && g.back.Tx.OnServers() { // its snapshot has the old rows
				return g.abortForMove(b.Table)
			}
			if g.isLoneCall(st) { // the barrier's cutover must not wait for it in turn
				g.EndTxn()
			}
			return cmp.Or(g.waitAt(b, name), ErrRestart)
		}
		if db.IsMoving() && !g.selectsShard() {
			if err := g.avoidLaggingReplicas(st, db); err != nil {
				return err
			}
		}
	}
	return nil
}

// mayChangeKey reports whether st could move a row to another range of a batched UPDATE.
func (g *Gate) mayChangeKey(b vschema.Barrier, database string, st Statement) bool {
	if st.Plan.Class != plan.Write && st.Plan.Class != plan.Other {
		return false
	}
	env := plan.Env{VSchema: st.Snapshot.VSchema, Catalog: st.Snapshot.Catalog}
	if env.Catalog.Database(database) == nil { // planning has just loaded it
		env.Catalog = g.cfg.Targets.Current().Catalog
	}
	if env.Catalog.Database(database) == nil { // nothing is known to be safe
		return true
	}
	guard := batchdml.NewGuard(env, database, b.Table)
	for _, written := range g.session.Uses().Written {
		isCovered := written.Database == database && guard.Covers(written.Name)
		if isCovered && guard.MayChange(written.Name, st.SQL, g.session.Tree()) {
			return true
		}
	}
	return false
}

// selectsShard reports whether the vschema does not route the session's statements. An operator may
// need those for a repair, so the barriers of tables do not hold them.
func (g *Gate) selectsShard() bool { return g.back.Route.Scope.Shard != "" }

// isHeldBy reports whether st reaches the object of a barrier, also through views and stored code.
func (g *Gate) isHeldBy(b vschema.Barrier, database string, st Statement) bool {
	schema := st.Snapshot.Catalog.Database(database)
	switch b.Class {
	case vschema.DDLBarrier:
		return st.Plan.Class == plan.Other && g.cfg.Moves.RunsDDL(g.session.Uses(), database, schema)
	case vschema.RowsBarrier:
		return !g.selectsShard() && g.cfg.Moves.Reaches(g.session.Uses(), database, schema, b.Table)
	}
	return false // see AwaitNames
}

// admitDDL holds DDL at a vschema.DDLBarrier. It refuses DDL that the move of a database cannot
// follow at any time.
func (g *Gate) admitDDL(st Statement) error {
	x := ddl.Of(g.session.Tree())
	if err := batchdml.CheckDDL(st.Snapshot.VSchema, g.back.Route.Scope.Database, x); err != nil {
		return err
	}
	changed := databases.ChangedBy(x, g.back.Route.Scope.Database)
	for _, name := range changed {
		db := st.Snapshot.Databases[name]
		if db == nil {
			continue
		}
		err := databases.CheckDDLDuringMove(db.Record, st.Snapshot.VSchema.Database(name), x)
		if err != nil && databases.IsMoving(g.back.WaitContext(), g.cfg.Topo, db.Record) {
			return err
		}
		if err := g.confirmRouting(st.Snapshot, name); err != nil {
			return err
		}
	}
	env := plan.Env{
		VSchema: st.Snapshot.VSchema, Catalog: g.cfg.Targets.Current().Catalog,
		Database: g.back.Route.Scope.Database, Mode: g.back.Mode,
	}
	for _, name := range slices.Concat(changed, st.Plan.Databases) {
		if err := batchdml.CheckKeyDDL(env, st.SQL, x, name); err != nil {
			return err
		}
		b, isHeld := st.Snapshot.VSchema.Database(name).Barriers().Find(vschema.DDLBarrier, "")
		if !isHeld {
			continue
		}
		// The statement would commit anyway, and the workflow may be waiting for these locks.
		if err := g.back.Commit(); err != nil {
			return err
		}
		return cmp.Or(g.waitAt(b, name), ErrRestart)
	}
	return nil
}

// AwaitNames checks each vschema.NameBarrier, and must follow every call of the planner. Unlike
// Await, it therefore covers the statements that the gateway derives, and those whose planning has
// failed, for which p is nil. A new barrier invalidates the cached plans of its database. The
// barriers of ownWorkflow do not count. After a wait, the error is planfence.ErrStale.
func (g *Gate) AwaitNames(env plan.Env, needs []plan.Need, p *plan.Plan, ownWorkflow string) error {
	if env.ForcedShard != "" {
		return nil
	}
	await := func(database, table string) error {
		b, isHeld := env.VSchema.Database(database).Barriers().Find(vschema.NameBarrier, table)
		if table == "" || !isHeld || b.Workflow == ownWorkflow {
			return nil
		}
		if err := g.waitAt(b, database); err != nil {
			return err
		}
		return errcode.Wrap(errcode.VSchemaChanged, planfence.ErrStale, database)
	}
	for _, n := range needs {
		if err := await(n.Database, n.Table); err != nil {
			return err
		}
	}
	if p == nil {
		return nil
	}
	for _, qualified := range p.Tables {
		database, table, _ := strings.Cut(qualified, ".")
		if err := await(database, table); err != nil {
			return err
		}
	}
	return nil
}

// waitAt returns nil once a barrier has been lowered or its database is gone.
func (g *Gate) waitAt(b vschema.Barrier, database string) error {
	ctx, cancel := context.WithTimeout(g.back.WaitContext(), gatewayfence.BarrierTimeout)
	defer cancel()
	isLowered := func(snap *discovery.Snapshot) bool {
		return !slices.Contains(snap.VSchema.Database(database).Barriers(), b)
	}
	if !g.cfg.Targets.Await(ctx, isLowered) {
		return cmp.Or(g.back.Interrupted(), b.Err(database))
	}
	return nil
}

// avoidLaggingReplicas keeps st on the primaries until the replicas have the rows of a table whose
// placement has changed.
func (g *Gate) avoidLaggingReplicas(st Statement, db *vschema.Database) error {
	if g.back.Route.Scope.Primary() && !g.back.MaySplit(st.Plan) && !g.back.MaySplitTxn(st.Plan) {
		return nil
	}
	schema := st.Snapshot.Catalog.Database(db.Name)
	for table, m := range db.Document().Moving {
		if m.Unreplicated == "" || !g.cfg.Moves.Reaches(g.session.Uses(), db.Name, schema, table) {
			continue
		}
		// A transaction cannot leave the replicas. One that an earlier statement on the table has
		// sent to the primaries goes on there.
		if g.back.Tx.OnServers() && g.back.Tx.OnReplicas() {
			return g.abortForMove(table)
		}
		g.back.Route.AvoidsReplicas = true
	}
	return nil
}

func (g *Gate) abortForMove(table string) error {
	return g.back.Abort(errcode.New(errcode.TxnRolledBack, "table "+table+" was moved after it began"))
}
