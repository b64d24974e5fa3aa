package admit

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// awaitCutovers buffers st during the cutover of an online schema change of one of its tables, and
// then returns ErrRestart. It rolls back a transaction that is older than such a cutover.
func (g *Gate) awaitCutovers(st Statement) error {
	if g.isLoneCall(st) && !g.cfg.Cutovers.BeginCall(&g.cutovers, st.Plan.Fast.Database) {
		return ErrRestart
	}
	// This is the only cost for a statement while no cutover concerns its session.
	if !g.cutovers.MayApply() {
		return nil
	}
	// BEGIN and COMMIT need no wait, and neither does a transaction that only sets variables.
	if !st.Local {
		if err := g.awaitPause(st); err != nil {
			return err
		}
		switch database, err := g.cutovers.AdmitTxn(g.back.WaitContext()); {
		case err != nil:
			return cmp.Or(g.back.Interrupted(), err)
		case database != "":
			g.awaitSwitch(database)
			return ErrRestart
		}
	}
	uses := g.session.Uses()
	if g.back.Tx.OnServers() && len(uses.Written) > 0 {
		uses.IsPlainWrite = isPlainWrite(g.session.Tree())
	}
	waited, err := g.cutovers.Admit(g.back.WaitContext(), uses)
	switch {
	case waited && err != nil:
		return cmp.Or(g.back.Interrupted(), err)
	case waited: // the plan is for the old schema
		return ErrRestart
	case err == nil:
		return nil
	case g.back.Tx.Locked(): // it can use only the tables that it has locked, which no cutover can swap
		return nil
	case errors.Is(err, schematrack.ErrCopying):
		return cmp.Or(g.awaitCopy(), ErrRestart)
	}
	// The error promises the client a rollback, as after a deadlock.
	return g.back.Abort(err)
}

// guardSnapshots keeps st from reading a table in a snapshot that precedes its swap. Unlike
// awaitCutovers, it relies on no announcement.
func (g *Gate) guardSnapshots(st Statement) error {
	tx := &g.back.Tx
	g.running = st
	// DDL ends the transaction, and no cutover can swap a table that the session has locked.
	if st.Plan.Class == plan.DDL || tx.Locked() {
		return nil
	}
	keepsReplicas := !g.back.Route.Scope.Primary() || g.back.MaySplitTxn(st.Plan)
	if keepsReplicas && (tx.OnServers() || st.Plan.Fast == nil) {
		g.back.ReadsOnReplicas = g.snapshotReads(st)
	}
	if err := g.checkTxn(st.Snapshot); err != nil {
		return g.back.Abort(err)
	}
	return nil
}

// checkTxn is backend.Txn.CheckSwaps for the running statement.
func (g *Gate) checkTxn(snap *discovery.Snapshot) error {
	hasSwaps := func(name string) bool {
		db := snap.Databases[name]
		return db != nil && (len(db.Redefinitions.GetSwaps()) > 0 || db.Keyspace.HasExposedSwaps())
	}
	// snapshotReads may have to parse the statement.
	if !g.back.Tx.BeganBefore(snap) || !slices.ContainsFunc(g.running.Plan.AllDatabases(), hasSwaps) {
		return nil
	}
	return g.back.Tx.CheckSwaps(snap, g.snapshotReads(g.running))
}

// RecheckSnapshots must be called after the servers have opened the running statement's tables, and
// before the client learns of its success. The statement may have waited through a whole cutover,
// as for a lock on another table. After an error, which is errcode.TxnRolledBack, the caller must
// roll back. It does not allocate while the transaction is on primaries and no vschema has changed.
func (g *Gate) RecheckSnapshots() error {
	p, tx := g.running.Plan, &g.back.Tx
	if p == nil || !tx.OnServers() || tx.Locked() {
		return nil
	}
	// These may have committed. A cutover waits for programs instead.
	if p.Class == plan.DDL || planfence.IsProgram(p) {
		return nil
	}
	if err := g.checkTxn(g.cfg.Targets.Current()); err != nil {
		return err
	}
	return g.back.RecheckReplicas()
}

func (g *Gate) snapshotReads(st Statement) backend.SnapshotReads {
	uses := g.session.Uses()
	uses.IsPlainWrite = len(uses.Written) > 0 && isPlainWrite(g.session.Tree())
	schemas := st.Snapshot.Catalog
	includes := func(database, table string) bool {
		schema := schemas.Database(database)
		isUnexplored := schema == nil && !slices.Contains(st.Plan.Databases, database)
		if isUnexplored || st.Plan.Elsewhere[props.CodeName{Database: database, Name: strings.ToLower(table)}] {
			return true
		}
		// If no table has that name now, the copy may have been renamed to any other.
		mayBeRenamed := schema != nil && schema.Table(table) == nil && !uses.IsPlainWrite
		return mayBeRenamed || g.cfg.Moves.ReadsInSnapshot(uses, database, schema, table)
	}
	return backend.SnapshotReads{Databases: st.Plan.AllDatabases(), Own: st.Plan.Databases, Includes: includes}
}

// isLoneCall reports whether st calls a procedure outside a transaction. Cutovers treat that like a
// transaction: the gateway cannot repeat it, because some of its writes may have been committed.
func (g *Gate) isLoneCall(st Statement) bool {
	isCall := st.Plan != nil && st.Plan.IsCall && st.Plan.Fast != nil
	if !isCall || g.cfg.Cutovers == nil {
		return false
	}
	return !g.back.Tx.OnServers() && !g.back.Tx.AwaitsServer()
}

// CheckSwaps implements backend.Statement.CheckTables for the running statement.
func (g *Gate) CheckSwaps() error {
	if c := g.cfg.Cutovers; c != nil && c.SwappedSince(&g.cutovers, g.session.Uses) {
		return ErrRestart // awaitCutovers then buffers it until the swap has ended
	}
	if st := g.running; st.Plan != nil {
		now := g.cfg.Targets.Current()
		for _, database := range st.Plan.Databases {
			if now.KeyspaceOf(database).ExposesSwapTo(st.Snapshot) {
				return ErrRestart
			}
		}
	}
	return nil
}

// awaitCopy waits for a blocking copy as a server waits for a metadata lock. A timeout fails only
// the statement.
func (g *Gate) awaitCopy() error {
	timeout, err := g.back.ReadTimeout("lock_wait_timeout")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(g.back.WaitContext(), timeout)
	defer cancel()
	if err := g.cutovers.AwaitCopy(ctx); err != nil {
		if g.back.WaitContext().Err() != nil {
			return cmp.Or(g.back.Interrupted(), err)
		}
		return wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
	}
	return nil
}

// isPlainWrite gives the value of schematrack.Uses.IsPlainWrite.
func isPlainWrite(stmt parse.Statement) bool {
	switch stmt.(type) {
	case *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
	default:
		return false
	}
	isPlain := true
	parse.Walk(stmt, func(n parse.Node) bool {
		switch n.(type) {
		case *parse.SelectStmt, *parse.TableStmt:
			isPlain = false
		}
		return isPlain
	})
	return isPlain
}

// awaitSwitch waits briefly until a database has no vschema.RowsBarrier. A change of placement
// releases the buffered transactions just before it lowers that barrier, which would roll them
// back.
func (g *Gate) awaitSwitch(database string) {
	ctx, cancel := context.WithTimeout(g.back.WaitContext(), watchTimeout)
	defer cancel()
	g.cfg.Targets.Await(ctx, func(snap *discovery.Snapshot) bool {
		return !snap.VSchema.Database(database).Barriers().Has(vschema.RowsBarrier, "")
	})
}

// awaitPause delays a statement that would begin a transaction during a bus.PauseTxns, and then
// returns ErrRestart.
func (g *Gate) awaitPause(st Statement) error {
	var databases []string
	begins := g.back.Tx.AwaitsServer() || g.isLoneCall(st)
	if p := st.Plan; p != nil {
		databases = p.Databases
		// The gateway runs such a write as a transaction of several statements.
		begins = begins || p.Class == plan.Write && p.Fast == nil
	}
	if !begins {
		return nil
	}
	waited, err := g.cutovers.AwaitPause(g.back.WaitContext(), g.back.Route.Scope.Database, databases)
	switch {
	case err != nil:
		return cmp.Or(g.back.Interrupted(), err)
	case waited:
		return ErrRestart
	}
	return nil
}
