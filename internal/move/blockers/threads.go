package blockers

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

const (
	// maxRowWaits limits the pairs that are read. A queue of n transactions has n²/2 of them.
	maxRowWaits = 9000
	// maxNamedLocks limits the row locks whose table is looked up, with a query for each.
	maxNamedLocks = 16
	// maxHolders limits the holders of one wait.
	maxHolders = 16
)

// Thread is a connection of a server, with the lock that it waits for.
type Thread struct {
	ID                   uint64
	User, Host, Database string
	// Statement may contain row values and passwords.
	Statement string
	Idle      bool
	// Client is false for appliers, binlog dumps and other threads of the server itself.
	Client bool
	// Age is that of the statement or idle period. Ages are whole seconds.
	Age, TrxAge time.Duration
	// TrxStarted is the server's time at the start of the transaction, or "" without one.
	TrxStarted string
	// Lock is as in Conflict. Holders is empty if the server does not show them.
	Lock    string
	Holders []uint64
	// Inferred is true if the holders are only probable.
	Inferred bool
}

// Threads lists all connections but its own, oldest statement first. It uses only Query and Flavor,
// and the number of its queries is bounded however many threads wait. As with Run, frequent calls
// keep InnoDB from refreshing its list of transactions for all readers.
func (s Search) Threads(ctx context.Context) ([]Thread, error) {
	all, err := s.processes(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(all, func(a, b process) int { return cmp.Compare(b.age, a.age) })
	rowWaits := s.rowWaits(ctx, all)
	metadata := sync.OnceValue(func() []metadataLock { return s.metadataLocks(ctx, all) })
	lockers := map[string][]uint64{}
	for _, p := range all {
		if p.locksRows {
			lockers[p.trx] = append(lockers[p.trx], p.id)
		}
	}

	threads := make([]Thread, len(all))
	named := 0
	for i, p := range all {
		var lock heldLock
		inferred := false
		switch wait := s.Flavor.LockWaitOf(p.state); {
		case wait == flavor.OpenTableWait:
			lock.name = "a table that is open in another session"
		case wait != flavor.NoLockWait:
			lock = s.unnamedLock(p)
			lock.addMetadataHolders(p.id, metadata())
			inferred = s.Flavor.IsMariaDB()
		case p.awaitsRows:
			lock.name = "a row lock"
			if named < maxNamedLocks {
				named++
				lock.name += s.inTable(ctx, p.requestedLock)
			}
			for _, trx := range rowWaits[p.requestedLock] {
				lock.holders = append(lock.holders, lockers[trx]...)
				// MariaDB gives every transaction that has only shared locks the ID 0.
				inferred = inferred || len(lockers[trx]) > 1
			}
		}
		t := Thread{
			ID: p.id, User: p.user, Host: p.host, Database: p.database, Statement: p.statement, Idle: p.isIdle(),
			Client: p.isClient(), Age: p.age, TrxAge: p.trxAge, TrxStarted: p.trxStarted, Lock: lock.name,
			Inferred: inferred,
		}
		for _, id := range lock.holders {
			if id != p.id && len(t.Holders) < maxHolders && !slices.Contains(t.Holders, id) {
				t.Holders = append(t.Holders, id)
			}
		}
		threads[i] = t
	}
	// The sources of locks are optional, but one that was interrupted must not pass for absent.
	return threads, ctx.Err()
}

// rowWaits returns the blocking transactions by the ID of the requested lock. Those that do not
// wait themselves come first, so that no limit drops the head of a queue.
func (s Search) rowWaits(ctx context.Context, all []process) map[string][]string {
	var waiting []string
	for _, p := range all {
		if p.awaitsRows {
			waiting = append(waiting, p.trx)
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	query := "SELECT requested_lock_id, blocking_trx_id AS trx FROM information_schema.innodb_lock_waits"
	if table := s.Flavor.LockWaitsTable(); table != "" {
		query = "SELECT requesting_engine_lock_id, blocking_engine_transaction_id AS trx " +
			"FROM performance_schema." + table
	}
	query += fmt.Sprintf(" ORDER BY trx IN (%s), trx LIMIT %d", strings.Join(waiting, ","), maxRowWaits)
	rows, _ := s.Query(ctx, query) // without it, the holders are unknown
	waits := map[string][]string{}
	for _, r := range rows {
		waits[r[0]] = append(waits[r[0]], r[1])
	}
	return waits
}

// inTable returns " in DATABASE.TABLE" for an InnoDB lock, or "" if the server does not show it.
func (s Search) inTable(ctx context.Context, lockID string) string {
	query := "SELECT lock_table FROM information_schema.innodb_locks WHERE lock_id = "
	if s.Flavor.LockWaitsTable() != "" {
		query = "SELECT CONCAT(object_schema, '.', object_name) FROM performance_schema.data_locks " +
			"WHERE engine = 'INNODB' AND engine_lock_id = "
	}
	rows, _ := s.Query(ctx, query+"'"+lockID+"'") // InnoDB's IDs have only digits and colons
	if len(rows) == 0 {
		return ""
	}
	return " in " + strings.ReplaceAll(rows[0][0], "`", "")
}

type lockedObject struct{ kind, database, name string }

// metadataLock is a granted or requested lock. Its mode is an argument of conflicts.
type metadataLock struct {
	lockedObject
	thread  uint64
	mode    string
	granted bool
}

// addMetadataHolders adds the threads whose locks conflict with a waiter's request. If no granted
// lock does, the waiter has queued behind another request, as a SELECT does behind an ALTER TABLE.
func (l *heldLock) addMetadataHolders(waiter uint64, locks []metadataLock) {
	for _, granted := range []bool{true, false} {
		for _, wanted := range locks {
			if wanted.thread != waiter || wanted.granted {
				continue
			}
			for _, other := range locks {
				competes := other.thread != waiter && other.lockedObject == wanted.lockedObject
				if competes && other.granted == granted && conflicts(wanted.kind, wanted.mode, other.mode) {
					l.on(wanted.database, wanted.name)
					l.holders = append(l.holders, other.thread)
				}
			}
		}
		if len(l.holders) > 0 {
			return
		}
	}
}

// blocksWrites matches MariaDB's modes of FLUSH TABLES WITH READ LOCK and of backup stages.
var blocksWrites = regexp.MustCompile(`^BACKUP_(FTWRL|FLUSH|WAIT_|BLOCK_DDL)`)

// metadataLocks returns all metadata locks and requests, or none if the server does not show them.
func (s Search) metadataLocks(ctx context.Context, all []process) (locks []metadataLock) {
	query := "SELECT t.processlist_id, l.object_type, COALESCE(l.object_schema, ''), COALESCE(l.object_name, ''), " +
		"l.lock_type, l.lock_status FROM performance_schema.metadata_locks l " +
		"JOIN performance_schema.threads t ON t.thread_id = l.owner_thread_id"
	if s.Flavor.IsMariaDB() {
		query = "SELECT thread_id, lock_type, COALESCE(table_schema, ''), COALESCE(table_name, ''), lock_mode, " +
			"'GRANTED' FROM information_schema.metadata_lock_info"
	}
	rows, _ := s.Query(ctx, query)
	var objects []lockedObject
	seen := map[lockedObject]bool{}
	for _, r := range rows {
		thread, err := strconv.ParseUint(r[0], 10, 64)
		if err != nil { // a lock without a connection
			continue
		}
		l := metadataLock{lockedObject{r[1], r[2], r[3]}, thread, strings.TrimPrefix(r[4], "MDL_"), r[5] == "GRANTED"}
		if l.kind == "Backup lock" {
			l.lockedObject = lockedObject{kind: "GLOBAL"}
			l.mode = globalMode(blocksWrites.MatchString(l.mode))
		}
		locks = append(locks, l)
		if !seen[l.lockedObject] {
			seen[l.lockedObject] = true
			objects = append(objects, l.lockedObject)
		}
	}
	if s.Flavor.IsMariaDB() {
		for _, p := range all {
			locks = append(locks, inferRequests(p, s.Flavor.LockWaitOf(p.state), objects)...)
		}
	}
	return locks
}

func globalMode(againstWrites bool) string {
	if againstWrites {
		return "SHARED"
	}
	return "INTENTION_EXCLUSIVE"
}

// lockingVerb finds a statement's verb, even after SET STATEMENT or WITH. A statement from the
// process list may be cut short, so it cannot be parsed.
var lockingVerb = regexp.MustCompile(
	`(?i)\b(SELECT|INSERT|UPDATE|DELETE|REPLACE|ALTER|CREATE|DROP|RENAME|TRUNCATE|OPTIMIZE|LOCK|FLUSH|BACKUP)\b`)

// inferRequests returns what a thread of MariaDB, which does not list requests, probably waits for:
// those of the locked objects that its statement names.
func inferRequests(p process, wait flavor.LockWait, objects []lockedObject) (requests []metadataLock) {
	if wait == flavor.NoLockWait {
		return nil
	}
	verb := strings.ToUpper(lockingVerb.FindString(p.statement))
	if wait == flavor.GlobalLockWait {
		mode := globalMode(verb == "FLUSH" || verb == "BACKUP")
		return []metadataLock{{lockedObject: lockedObject{kind: "GLOBAL"}, thread: p.id, mode: mode}}
	}
	mode := "EXCLUSIVE"
	switch verb {
	case "SELECT", "":
		mode = "SHARED_READ"
	case "INSERT", "UPDATE", "DELETE", "REPLACE":
		mode = "SHARED_WRITE"
	}
	for _, o := range objects {
		if !strings.EqualFold(p.state, "Waiting for "+o.kind) {
			continue
		}
		inDatabase := o.database == p.database || move.Mentions(p.statement, o.database)
		if inDatabase && move.Mentions(p.statement, cmp.Or(o.name, o.database)) {
			requests = append(requests, metadataLock{lockedObject: o, thread: p.id, mode: mode})
		}
	}
	return requests
}
