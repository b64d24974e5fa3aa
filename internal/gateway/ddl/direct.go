package ddl

import (
	"cmp"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// This file connects ddldriver.Direct with the statements that the session runs itself.

// BeginDirect precedes a statement that Submit has left to the session. Unless it fails, Publish
// must follow the statement.
func (r *Runner) BeginDirect(q Statement, outcome Outcome) error {
	x := sqlddl.Of(q.Tree)
	if x == nil {
		return nil
	}
	r.warnIfNotKept(q)
	r.noteCounters(q)
	st := ddldriver.Statement{
		SQL: q.SQL, Tree: q.Tree, Database: r.databaseOfDDL(x),
		Redefined: outcome.redefined, Announcement: r.schemaChange(q.Tree, q.Plan),
		IsRepair: r.back.Route.Scope.Shard != "", HoldsLocks: r.back.Tx.Locked(), Interrupt: r.back.WaitContext(),
		// TRUNCATE would empty a temporary table of that name instead, and report success.
		MayHaveNoEffect: x.Verb == "TRUNCATE" && r.back.Tx.MayHaveTemporaryTables(),
	}
	direct := r.cfg.Driver.Direct(journalClient{r, q}, st)

	db := q.Snapshot.VSchema.Database(st.Database)
	mayHaveIndexes := db != nil && db.Sharded && r.meta.Schemas != nil
	// The name of a temporary table can be that of a table with global indexes.
	if mayHaveIndexes && !q.Plan.StaysOnPinnedShard() {
		// An operator must be able to repair a selected shard whose schema cannot be read.
		if err := r.meta.LoadDatabase(st.Database, !st.IsRepair); err != nil {
			return err
		}
		before := r.session.Env(r.back.Route.Snapshot()).Schema()
		tables, err := direct.PrepareIndexes(indexServers{r, st.Database}, before)
		if err != nil {
			return cmp.Or(r.back.Interrupted(), err)
		}
		if !st.IsRepair {
			r.stmt.indexes = indexWork{database: st.Database, tables: tables, before: before}
		}
	}
	r.stmt.direct = direct
	if x.Object == catalog.Event && !st.IsRepair && r.changedOnSource(q) == nil {
		r.stmt.event = new(q)
	}
	return nil
}

// StopWrites stops the writes that depend on the tables of the statement of BeginDirect, if there
// is one. It waits for older writes up to the session's lock_wait_timeout.
func (r *Runner) StopWrites() error {
	if r.stmt.direct == nil {
		return nil
	}
	began := time.Now()
	return r.stmt.direct.StopWrites(func(int, error) error {
		// The write would run with its old plan after UNLOCK TABLES, and cannot end before that.
		if r.back.Tx.Locked() {
			return errcode.New(errcode.Unsupported, "changing a table while another session's write waits for it",
				"run UNLOCK TABLES first")
		}
		timeout, err := r.back.ReadTimeout("lock_wait_timeout")
		if err == nil && time.Since(began) >= timeout {
			return wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
		}
		return err
	})
}

// Publish ends the statement of BeginDirect, if there is one, and updates the catalogs of all
// gateways. It must be called before the client receives the end of the response. Further calls do
// nothing.
func (r *Runner) Publish(succeeded bool) {
	r.resetCounters(succeeded)
	direct := r.stmt.direct
	if direct == nil {
		return
	}
	r.stmt.direct = nil
	ending := direct.End(r.ctx, succeeded)
	r.stmt.indexes.lacksEtcd = ending.LacksEtcd
	if ending.Unfenced != nil {
		r.addConditions("Warning", ending.Unfenced)
	}
	if q := r.stmt.event; q != nil && succeeded {
		r.finishEvent(*q)
	}
	r.stmt.event = nil
}
