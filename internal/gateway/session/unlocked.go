package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// Under LOCK TABLES, a server refuses the tables that are not locked with error 1100. This file has
// the cases in which no shard would do that by itself.

// hiddenLocksOf returns lockedTables.hiddenLocks. named are the client's locks, and added the
// gateway's.
func (lt *lockedTables) hiddenLocksOf(snap *discovery.Snapshot, named, added []tableLock) (hidden []grant.Object) {
	// A server also locks the tables of views and triggers, and lets the client use them. They may
	// be among the added ones.
	for _, l := range named {
		db := snap.Catalog.Database(l.database.Name)
		def := db.Table(l.table)
		usesTables := func(trigger catalog.Trigger) bool { return !props.OnlyEditsRow(db, trigger, lt.back.Mode) }
		if def != nil && (def.View != nil || slices.ContainsFunc(def.AllTriggers(), usesTables)) {
			return nil
		}
	}
	for _, l := range added {
		// MariaDB does the same for the children of foreign keys.
		if !l.isChild || !lt.mariaDB {
			hidden = append(hidden, grant.Object{Database: l.database.Name, Table: l.table})
		}
	}
	return hidden
}

// hideReleasedLock follows DDL under LOCK TABLES. If a foreign key keeps MariaDB from dropping a
// table, it unlocks the table nevertheless. The gateway usually reports that error itself, and its
// shards then still have the lock.
func (lt *lockedTables) hideReleasedLock(st *statement, conditions []backend.Warning) {
	x := sqlddl.Of(st.tree)
	namesOneTable := x != nil && x.Object == "TABLE" && len(x.Tables) == 1
	dropsOneTable := namesOneTable && (x.Verb == "DROP" || x.OrReplace)
	isReferenced := st.failed && slices.ContainsFunc(conditions, func(w backend.Warning) bool {
		return w.Code == errno.RowIsReferenced
	})
	if !lt.mariaDB || !dropsOneTable || !isReferenced {
		return
	}
	database := strings.Clone(cmp.Or(x.Tables[0].Schema.Name, lt.back.Route.Scope.Database))
	if def := lt.meta.WithLoadedCatalog(st.snap).Catalog.Table(database, x.Tables[0].Name.Name); def != nil {
		if table := (grant.Object{Database: database, Table: def.Name}); !slices.Contains(lt.hiddenLocks, table) {
			lt.hiddenLocks = append(lt.hiddenLocks, table)
		}
	}
}

// checksLocks reports whether the gateway must look for tables that are not locked. If the session
// has selected a shard, that server does it alone.
func (lt *lockedTables) checksLocks() bool {
	return lt.back.Tx.Locked() && lt.back.Route.Scope.Shard == ""
}

// check returns the server's error if st uses a table that the client has not locked, and its
// shards would accept it. Either the session has locked nothing there, or the gateway has locked
// the table for its own statements.
func (lt *lockedTables) check(st *statement) error {
	p := st.plan
	if !lt.checksLocks() || p == nil {
		return nil
	}
	if p.Class == plan.Show || p.Class == plan.Other {
		return nil
	}
	snap := lt.meta.WithLoadedCatalog(st.snap)
	for _, n := range p.Needs {
		if needsTableLock(snap, n) && lt.isUnlocked(snap, n, p.Class == plan.DDL) {
			return notLocked(n.Table)
		}
		if p.Class != plan.DDL && needsTableLock(snap, n) && lt.lacksLockedAlias(st, n.Object) {
			return notLocked(n.Table)
		}
	}
	return nil
}

// lacksLockedAlias reports whether st gives no alias to a table that the client has locked only
// under one. The shards would accept that, because of locksByName.
func (lt *lockedTables) lacksLockedAlias(st *statement, table grant.Object) bool {
	if !slices.Contains(lt.lockedByAlias, table) || lt.temporary.names.index(table.Database, table.Table) >= 0 {
		return false
	}
	return lt.compiler.parse(st.text) == nil && aliasesOf(st.tree, lt.back.Route.Scope.Database)[table] == ""
}

// checkByName is check for a query or write that the locked connections do not get,
// because it is only being prepared or has no plan. It therefore asks them about each table.
func (lt *lockedTables) checkByName(snap *discovery.Snapshot, stmt parse.Statement) error {
	switch stmt.(type) {
	case parse.Query, *parse.InsertStmt, *parse.UpdateStmt, *parse.DeleteStmt:
	default: // a server prepares the others without opening their tables
		return nil
	}
	if !lt.checksLocks() {
		return nil
	}
	snap = lt.meta.WithLoadedCatalog(snap)
	env := lt.compiler.env(snap)
	needs := planner.NeedsOf(stmt, env)
	// The result could reveal whether a table exists.
	if err := lt.compiler.checkNeeds(needs); err != nil {
		return err
	}
	aliases := aliasesOf(stmt, env.Database)
	for _, n := range needs {
		if !needsTableLock(snap, n) {
			continue
		}
		if lt.isUnlocked(snap, n, false) {
			return notLocked(n.Table)
		}
		shards := shardsWithRows(snap.Databases[n.Database], n.Table, env)
		// A temporary table needs no lock, and only one shard knows it.
		if len(shards) == 0 || lt.temporary.names.index(n.Database, n.Table) >= 0 {
			continue
		}
		if err := lt.back.ProbeTableLock(shards[0], n.Table, cmp.Or(aliases[n.Object], n.Table)); err != nil {
			return err
		}
	}
	return nil
}

// aliasesOf returns one alias for each table that has any in stmt. A lock is valid for one alias.
func aliasesOf(stmt parse.Statement, database string) map[grant.Object]string {
	aliases := map[grant.Object]string{}
	parse.Walk(stmt, func(n parse.Node) bool {
		if ref, ok := n.(*parse.TableRef); ok && ref.Alias.Name != "" {
			table := grant.Object{Database: cmp.Or(ref.Table.Schema.Name, database), Table: ref.Table.Name.Name}
			aliases[table] = ref.Alias.Name
		}
		return true
	})
	return aliases
}

// needsTableLock reports whether n is about a table that the client must have locked by that name.
func needsTableLock(snap *discovery.Snapshot, n plan.Need) bool {
	// A parent of a new foreign key needs no lock.
	isUsed := n.AnyOf != 0 && !n.AnyOf.Has(grant.References)
	namesTable := n.Database != "" && n.Table != ""
	if !isUsed || !namesTable || semantics.IsSystemSchema(n.Database) {
		return false
	}
	// A routing rule or a reference table leads to other tables than those that the client has
	// locked.
	hasCopies := false
	if db := snap.VSchema.Database(n.Database); db != nil && db.Table(n.Table) != nil {
		hasCopies = len(plan.Copies(db.Table(n.Table))) > 1
	}
	return n.Alias.Table == "" && !hasCopies
}

// isUnlocked reports whether the gateway knows that the client has not locked the table of n. It is
// false only for a database of the snapshot, unless isDDL is true.
func (lt *lockedTables) isUnlocked(snap *discovery.Snapshot, n plan.Need, isDDL bool) bool {
	db := snap.Databases[n.Database]
	if db == nil {
		return !isDDL
	}
	def := snap.Catalog.Table(n.Database, n.Table)
	switch {
	case lt.temporary.names.index(n.Database, n.Table) >= 0:
		return false
	case def != nil:
		if slices.Contains(lt.hiddenLocks, grant.Object{Database: n.Database, Table: def.Name}) {
			return true
		}
	// A query or write fails with the same error for a table that does not exist. But the name can
	// be that of a temporary table which stored code has created.
	case isDDL, lt.back.Tx.HasCreatedTemporary():
		return false
	case len(db.Shards) > 1 && snap.Catalog.Database(n.Database) == nil: // its shards are unknown
		return false
	}
	return slices.ContainsFunc(shardsWithRows(db, n.Table, lt.compiler.env(snap)), func(sh *discovery.Shard) bool {
		return !lt.back.Tx.HasTableLocks(sh)
	})
}

func notLocked(table string) error {
	return wire.Errorf(errno.TableNotLocked, "Table '%s' was not locked with LOCK TABLES", table)
}

// asNotLocked replaces a planning error about a missing table with error 1100, if a server would
// give that. It looks for the table among the locked ones first.
func (lt *lockedTables) asNotLocked(err error, q *query) error {
	if !lt.checksLocks() || !errno.IsMissingTable(backend.ToMySQLError(err)) {
		return err
	}
	return cmp.Or(lt.checkByName(q.snap, q.tree), err)
}
