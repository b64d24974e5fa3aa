package backend

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Repeated queries never agree while their rows keep changing. But if a READ COMMITTED transaction
// has not changed a statement's tables, any other connection shows the same rows, and can have a
// snapshot. Such an attempt is detached. See docs/design/isolation.md.

const (
	// attemptsBeforeDetaching keeps most statements from needing two connections to one server.
	attemptsBeforeDetaching = 2
	// limitTableWait ends the wait behind DDL, which may be waiting for the session's transaction.
	limitTableWait = "SET lock_wait_timeout = 1"
)

// writtenTables describes which tables a transaction may have changed on one shard.
type writtenTables struct {
	named   []string // the plan.Plan.Tables of its writes
	unknown bool     // it may have changed any
}

// noteStatement records a statement that is about to run. pl may be nil.
func (w *writtenTables) noteStatement(pl *plan.Plan) {
	mayRunCode := pl == nil || pl.Class == plan.Other || pl.Uses&props.CallsStored != 0
	w.unknown = w.unknown || mayRunCode
}

// noteWrite records a write that may have changed rows.
func (w *writtenTables) noteWrite(record *WriteRecord) {
	// A plan has no tables if the session has selected a shard.
	if record.Plan == nil || record.Lookup || len(record.Plan.Tables) == 0 {
		w.unknown = true
		return
	}
	for _, name := range record.Plan.Tables {
		if !slices.Contains(w.named, name) {
			w.named = append(w.named, name)
		}
	}
}

// mayAffect reports whether the writes may have changed the rows of any of the tables.
func (w *writtenTables) mayAffect(tables []string, find func(name string) *catalog.Table) bool {
	if w.unknown || len(tables) == 0 {
		return true
	}
	if len(w.named) == 0 {
		return false
	}
	writesOthers := func(name string) bool {
		t := find(name)
		return t == nil || t.View != nil || len(t.Triggers) > 0
	}
	isAffected := func(name string) bool {
		t := find(name)
		if t == nil || t.View != nil {
			return true
		}
		return containsFold(w.named, name) || slices.ContainsFunc(t.ForeignKeys, changesChildren)
	}
	// A cascade fires no triggers.
	return slices.ContainsFunc(w.named, writesOthers) || slices.ContainsFunc(tables, isAffected)
}

// changesChildren reports whether a write to the parent of key can change its own table.
func changesChildren(key catalog.ForeignKey) bool {
	onlyChecks := func(rule string) bool { return rule == "RESTRICT" || rule == "NO ACTION" }
	return !onlyChecks(key.OnUpdate) || !onlyChecks(key.OnDelete)
}

// readsDetached reports whether a query of v, which may be nil, runs outside the session's
// transaction on sh.
func (r *Statement) readsDetached(v *readView, sh *discovery.Shard) bool {
	if v == nil || !v.detaches || r.levelOn(v, sh) != levelCommitted {
		return false
	}
	if r.plan == nil || !r.plan.ReplicaSafe || r.plan.Uses&props.CallsStored != 0 {
		return false
	}
	r.b.txMu.Lock()
	defer r.b.txMu.Unlock()
	p := r.b.Tx.find(sh)
	// A temporary table can hide one of the catalog.
	if p == nil || p.tempTables || r.canBorrow(p) {
		return false
	}
	return !p.written.mayAffect(r.plan.Tables, r.tableNamed)
}

// tableNamed returns the definition for an entry of plan.Plan.Tables, or nil.
func (r *Statement) tableNamed(name string) *catalog.Table {
	database, table, _ := strings.Cut(name, ".")
	return r.snap.Catalog.Table(database, table)
}
