package blockers

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const globalLockName = "a global read lock or backup lock"

// unnamedLock describes the lock that a session waits for, as far as its state tells.
func (s Search) unnamedLock(waiter process) heldLock {
	if s.Flavor.LockWaitOf(waiter.state) == flavor.GlobalLockWait {
		return heldLock{name: globalLockName}
	}
	return heldLock{name: "a metadata lock"}
}

// hold adds the holder with the given connection ID. A lock without a connection has none.
func (l *heldLock) hold(connection string) {
	if id, err := strconv.ParseUint(connection, 10, 64); err == nil {
		l.holders = append(l.holders, id)
	}
}

// on names the lock after its object, unless it already has one or is global.
func (l *heldLock) on(database, object string) {
	if l.name == "a metadata lock" && database+object != "" {
		l.name += " on " + strings.Trim(database+"."+object, ".")
	}
}

// mySQLMetadataLock reads the waiter's request, and the other locks on its object, from the
// Performance Schema. Without the instrument for metadata locks, the table is empty.
func (s Search) mySQLMetadataLock(ctx context.Context, waiter process) heldLock {
	rows, _ := s.Query(ctx, "SELECT w.object_type, COALESCE(w.object_schema, ''), COALESCE(w.object_name, ''), "+
		"w.lock_type, COALESCE(h.lock_type, ''), COALESCE(h.lock_status, ''), COALESCE(ht.processlist_id, '') "+
		"FROM performance_schema.threads wt JOIN performance_schema.metadata_locks w "+
		"ON w.owner_thread_id = wt.thread_id AND w.lock_status = 'PENDING' "+
		"LEFT JOIN performance_schema.metadata_locks h ON h.object_type = w.object_type "+
		"AND h.object_schema <=> w.object_schema AND h.object_name <=> w.object_name "+
		"LEFT JOIN performance_schema.threads ht ON ht.thread_id = h.owner_thread_id "+
		"WHERE wt.processlist_id = "+strconv.FormatUint(waiter.id, 10)+" ORDER BY h.lock_status")
	lock := s.unnamedLock(waiter)
	lock.hidden = len(rows) == 0
	for _, r := range rows {
		objectType, wanted, held, status := r[0], r[3], r[4], r[5]
		lock.on(r[1], r[2])
		// A row event also queues behind a stronger request that is itself still waiting.
		queues := wanted == "SHARED_WRITE" || wanted == "INTENTION_EXCLUSIVE"
		inTheWay := status == "GRANTED" || status == "PENDING" && queues
		if inTheWay && conflicts(objectType, wanted, held) {
			lock.hold(r[6])
		}
	}
	return lock
}

// conflicts reports whether a request for a metadata lock must wait for a held one. The names are
// those of performance_schema.metadata_locks, and the rules are the compatibility matrices in
// MySQL's sql/mdl.cc.
func conflicts(objectType, wanted, held string) bool {
	if wanted == "EXCLUSIVE" || held == "EXCLUSIVE" {
		return true
	}
	// These scopes have only the modes INTENTION_EXCLUSIVE and SHARED besides.
	if slices.Contains([]string{"GLOBAL", "COMMIT", "BACKUP LOCK", "SCHEMA", "TABLESPACE"}, objectType) {
		return wanted != held
	}
	const (
		read, write, upgradable = "SHARED_READ", "SHARED_WRITE", "SHARED_UPGRADABLE"
		readOnly, noWrite       = "SHARED_READ_ONLY", "SHARED_NO_WRITE"
		noReadWrite             = "SHARED_NO_READ_WRITE"
	)
	excludes := map[string][]string{
		upgradable:  {upgradable},
		readOnly:    {write},
		noWrite:     {write, upgradable, noWrite},
		noReadWrite: {read, write, upgradable, readOnly, noWrite, noReadWrite},
	}
	wanted = strings.TrimSuffix(wanted, "_LOW_PRIO")
	held = strings.TrimSuffix(held, "_LOW_PRIO")
	return slices.Contains(excludes[wanted], held) || slices.Contains(excludes[held], wanted)
}

// mariaDBMetadataLock reads the granted locks from the metadata_lock_info plugin. The plugin does
// not list requests, so the object that the waiter wants is inferred.
func (s Search) mariaDBMetadataLock(ctx context.Context, waiter process) heldLock {
	lock := s.unnamedLock(waiter)
	rows, err := s.Query(ctx, "SELECT thread_id, lock_type, lock_mode, COALESCE(table_schema, ''), "+
		"COALESCE(table_name, '') FROM information_schema.metadata_lock_info "+
		"WHERE thread_id <> "+strconv.FormatUint(waiter.id, 10))
	if err != nil {
		lock.hidden = true
		return lock
	}
	global := s.Flavor.LockWaitOf(waiter.state) == flavor.GlobalLockWait
	awaited := map[[2]string]bool{}
	// againstWrites collects the holders of LOCK TABLES, in case no exclusive request is found.
	againstWrites := lock
	for _, r := range rows {
		connection, lockType, mode, database, object := r[0], r[1], r[2], r[3], r[4]
		// The plugin names a type as the process list does, such as "Table metadata lock".
		sameType := strings.EqualFold(waiter.state, "Waiting for "+lockType)
		holds := false
		switch {
		case global:
			holds = lockType == "Backup lock"
		case !sameType:
		case lockType == "Table metadata lock":
			key := [2]string{database, object}
			if _, probed := awaited[key]; !probed {
				awaited[key] = s.hasExclusiveRequest(ctx, database, object)
			}
			holds = awaited[key]
			if conflicts("TABLE", "SHARED_WRITE", strings.TrimPrefix(mode, "MDL_")) {
				againstWrites.on(database, object)
				againstWrites.hold(connection)
			}
		case object == "":
			holds = move.Mentions(waiter.statement, database)
		default: // stored code cannot be probed without running it
			holds = move.Mentions(waiter.statement, object)
		}
		if holds {
			lock.on(database, object)
			lock.hold(connection)
		}
	}
	if len(lock.holders) == 0 {
		return againstWrites
	}
	return lock
}

// hasExclusiveRequest reports whether a session on MariaDB holds or awaits an exclusive lock on a
// table or view. Such a request makes every new reader wait, which this read refuses to do.
func (s Search) hasExclusiveRequest(ctx context.Context, database, table string) bool {
	_, err := s.Query(ctx, "SET STATEMENT lock_wait_timeout = 0 FOR SELECT 1 FROM "+
		value.Ident(database)+"."+value.Ident(table)+move.NoView+" LIMIT 0")
	return errno.Is(err, errno.LockWaitTimeout)
}

// rowLock finds the transactions that hold the InnoDB lock for which the waiter's transaction
// waits.
func (s Search) rowLock(ctx context.Context, waiter process, all []process) heldLock {
	query := "SELECT w.blocking_trx_id, l.lock_table FROM information_schema.innodb_lock_waits w " +
		"JOIN information_schema.innodb_locks l ON l.lock_id = w.requested_lock_id WHERE w.requesting_trx_id = "
	if table := s.Flavor.LockWaitsTable(); table != "" {
		query = "SELECT w.blocking_engine_transaction_id, CONCAT(l.object_schema, '.', l.object_name) " +
			"FROM performance_schema." + table + " w JOIN performance_schema.data_locks l " +
			"ON l.engine_lock_id = w.requesting_engine_lock_id WHERE w.requesting_engine_transaction_id = "
	}
	rows, _ := s.Query(ctx, query+waiter.trx)
	if len(rows) == 0 {
		return heldLock{name: "a row lock", hidden: true}
	}
	table := rows[0][1]
	lock := heldLock{name: "a row lock in " + strings.ReplaceAll(table, "`", "")}
	// MariaDB gives every transaction that has only shared locks the ID 0.
	var anonymous []uint64
	for _, p := range all {
		blocks := slices.ContainsFunc(rows, func(r []string) bool { return r[0] == p.trx })
		switch {
		case !blocks || !p.locksRows:
		case p.trx == "0":
			anonymous = append(anonymous, p.id)
		default:
			lock.holders = append(lock.holders, p.id)
		}
	}
	lock.holders = append(lock.holders, s.thoseLocking(ctx, anonymous, table)...)
	return lock
}

// thoseLocking narrows connections to those that InnoDB shows with locks in a table, which is named
// as `database`.`table`. It prints only the first locks of a transaction, so all connections are
// returned if none is shown.
func (s Search) thoseLocking(ctx context.Context, connections []uint64, table string) []uint64 {
	if len(connections) < 2 {
		return connections
	}
	locks := innoDBLocks(ctx, s.Query)
	shown := slices.DeleteFunc(slices.Clone(connections), func(id uint64) bool {
		return !locks[tableLock{fmt.Sprint(id), table}]
	})
	if len(shown) == 0 {
		return connections
	}
	return shown
}
