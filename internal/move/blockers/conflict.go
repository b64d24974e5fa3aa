package blockers

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// Search finds the sessions for which a server's replication appliers wait.
type Search struct {
	// Query must return a row for every session of the server.
	Query  Query
	Flavor *flavor.Flavor
	// Admin and App are the names of the DBA account and of the application account.
	Admin, App string
	// AdminWaits includes the DBA account's waits for a global lock, as when it sets read_only or
	// writes the term marker.
	AdminWaits bool
	// BackingUp is true while the agent runs a backup tool, which logs in as Admin.
	BackingUp bool
}

// Holder is a session that holds a lock for which another waits. It has no statement text, which
// may contain row values.
type Holder struct {
	ID         uint64
	User, Host string
	// Activity completes the phrase "it has been ... for Age".
	Activity string
	Age      time.Duration
	// Backup is true for a session of a backup or a clone that Pelorus runs.
	Backup bool
}

// String returns the connection ID, the account and the age.
func (h Holder) String() string {
	return fmt.Sprintf("connection %d (%s@%s, %s for %v)", h.ID, h.User, h.Host, h.Activity, h.Age)
}

// Names lists the first few holders.
func Names(holders []Holder) string {
	names := make([]string, len(holders))
	for i, h := range holders {
		names[i] = h.String()
	}
	return prose.List(names, maxListed)
}

// Conflict is the result of a Search.
type Conflict struct {
	// Lock names what is waited for, such as "a metadata lock on shop.t". It is empty if nothing
	// waits.
	Lock string
	// Holders lists the sessions that the server shows to hold the lock, oldest first.
	Holders []Holder
	// Hidden is true if the server cannot show who holds a lock of this kind.
	Hidden bool
	// Global is true for a global read lock or a backup lock. ByApplier is false if the DBA account
	// is what waits.
	Global, ByApplier bool
	// NewestID is the highest connection ID on the server.
	NewestID uint64

	search    Search
	processes []process
	waiter    process
	// releasing is true if a holder has been killed or is committing, so it needs no attention.
	releasing bool
}

// process is an entry of the process list with its InnoDB transaction.
type process struct {
	id                                    uint64
	user, host, command, state, statement string
	// age is the time since the statement, or the idle period, began.
	age time.Duration
	// trx is empty without a transaction.
	trx                   string
	trxAge                time.Duration
	locksRows, awaitsRows bool
	cloning               bool

	database, trxStarted, requestedLock string
}

func (p process) isApplier() bool { return p.user == "system user" }
func (p process) isIdle() bool    { return p.command == "Sleep" }

// isClient reports whether the entry is a logged-in session that can run statements.
func (p process) isClient() bool {
	internal := slices.Contains([]string{"system user", "event_scheduler", "unauthenticated user"}, p.user)
	return !internal && p.command != "Daemon" && !strings.HasPrefix(p.command, "Binlog Dump")
}

// trx_started is in the system's time zone, whatever that of the session is.
const processesQuery = "SELECT p.id, p.user, COALESCE(p.host, ''), p.command, COALESCE(p.state, ''), " +
	"COALESCE(LEFT(p.info, 8192), ''), p.time, COALESCE(t.trx_id, ''), " +
	"COALESCE(TIMESTAMPDIFF(SECOND, t.trx_started, CONVERT_TZ(NOW(), @@SESSION.time_zone, 'SYSTEM')), 0), " +
	"COALESCE(t.trx_lock_structs > 0, 0), COALESCE(t.trx_state = 'LOCK WAIT', 0), " +
	"COALESCE(p.command = 'clone' OR p.info LIKE 'CLONE %', 0), COALESCE(p.db, ''), " +
	"COALESCE(t.trx_started, ''), COALESCE(t.trx_requested_lock_id, '') FROM information_schema.processlist p " +
	"LEFT JOIN information_schema.innodb_trx t ON p.id = t.trx_mysql_thread_id WHERE p.id <> CONNECTION_ID()"

func (s Search) processes(ctx context.Context) ([]process, error) {
	rows, err := s.Query(ctx, processesQuery)
	if err != nil {
		return nil, fmt.Errorf("list the sessions: %w", err)
	}
	seconds := func(text string) time.Duration {
		n, _ := strconv.Atoi(text) // an age that cannot be read counts as none
		return time.Duration(max(n, 0)) * time.Second
	}
	out := make([]process, len(rows))
	for i, r := range rows {
		id, err := strconv.ParseUint(r[0], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("list the sessions: %w", err)
		}
		out[i] = process{
			id: id, user: r[1], host: r[2], command: r[3], state: r[4], statement: r[5], age: seconds(r[6]),
			trx: r[7], trxAge: seconds(r[8]), locksRows: r[9] == "1", awaitsRows: r[10] == "1", cloning: r[11] == "1",
			database: r[12], trxStarted: r[13], requestedLock: r[14],
		}
	}
	return out, nil
}

// heldLock is what the server shows about the lock that one session waits for.
type heldLock struct {
	name    string
	holders []uint64
	hidden  bool
}

// Run returns the first wait that a client's session causes, or else the first whose cause the
// server does not show. Calls must be over 100 ms apart, or InnoDB keeps serving the same cached
// list of transactions.
func (s Search) Run(ctx context.Context) (Conflict, error) {
	all, err := s.processes(ctx)
	if err != nil {
		return Conflict{}, err
	}
	var unexplained Conflict
	for _, p := range all {
		wait := s.Flavor.LockWaitOf(p.state)
		adminWaits := s.AdminWaits && p.user == s.Admin && wait == flavor.GlobalLockWait
		var lock heldLock
		switch {
		case !p.isApplier() && !adminWaits:
			continue
		case wait == flavor.OpenTableWait:
			lock = heldLock{name: "a table that is open in another session", hidden: true}
		case wait != flavor.NoLockWait && s.Flavor.IsMariaDB():
			lock = s.mariaDBMetadataLock(ctx, p)
		case wait != flavor.NoLockWait:
			lock = s.mySQLMetadataLock(ctx, p)
		case p.awaitsRows:
			lock = s.rowLock(ctx, p, all)
		case s.Flavor.MayAwaitPageCopy(p.state):
			if lock = s.pageCopyLock(ctx, all); len(lock.holders) == 0 {
				continue
			}
		default:
			continue
		}
		// The sources of locks are optional, so their errors are ignored. One that was interrupted
		// must not pass for a server that hides its locks.
		if err := ctx.Err(); err != nil {
			return Conflict{}, fmt.Errorf("find the holders of a lock: %w", err)
		}
		c := s.conflict(p, lock, all)
		if len(c.Holders) > 0 {
			return c, nil
		}
		if unexplained.Lock == "" {
			unexplained = c
		}
	}
	return unexplained, nil
}

// conflict combines a wait with the sessions that hold its lock. It returns no conflict if parallel
// appliers only wait for each other.
func (s Search) conflict(waiter process, lock heldLock, all []process) Conflict {
	c := Conflict{
		Lock: lock.name, Hidden: lock.hidden, Global: s.Flavor.LockWaitOf(waiter.state) == flavor.GlobalLockWait,
		ByApplier: waiter.isApplier(), search: s, processes: all, waiter: waiter,
	}
	behindApplier := false
	for _, p := range all {
		c.NewestID = max(c.NewestID, p.id)
		holds := p.id != waiter.id && slices.Contains(lock.holders, p.id)
		switch {
		case !holds:
		case !p.isClient():
			behindApplier = true
		case s.isReleasing(p):
			c.releasing = true
		default:
			c.Holders = append(c.Holders, s.holder(p))
		}
	}
	if behindApplier && len(c.Holders) == 0 {
		return Conflict{}
	}
	sortOldestFirst(c.Holders)
	return c
}

// isReleasing reports whether a session is about to release its locks by itself.
func (s Search) isReleasing(p process) bool {
	// The agent's own statements are short, and it must not interrupt its own promotion.
	brief := max(p.age, p.trxAge) == 0 && !p.isIdle()
	ownStatement := p.user == s.Admin && brief
	// A commit that waits for a semi-sync ACK outlives KILL. Package fence deals with those.
	return ownStatement || p.command == "Killed" || s.Flavor.IsStuckCommit(p.state)
}

func (s Search) holder(p process) Holder {
	h := Holder{
		ID: p.id, User: p.user, Host: p.host, Activity: "running a statement", Age: p.age,
		Backup: p.cloning || s.BackingUp && p.user == s.Admin,
	}
	if p.trx != "" && (p.isIdle() || p.trxAge > p.age) {
		h.Activity = "in a transaction"
		h.Age = p.trxAge
	} else if p.isIdle() {
		h.Activity = "idle"
	}
	return h
}

func sortOldestFirst(holders []Holder) {
	slices.SortFunc(holders, func(a, b Holder) int {
		return cmp.Or(cmp.Compare(b.Age, a.Age),
			cmp.Compare(a.ID, b.ID))
	})
}

// Suspects returns the sessions that most probably hold the lock, for a conflict without Holders.
// Once they have ended, it returns the next most probable ones. waited is a lower bound on the age
// of the wait, and newestID is the NewestID from its beginning. A session that connected later has
// queued behind the waiter, so the suspects run out even under a steady stream of readers.
func (c Conflict) Suspects(waited time.Duration, newestID uint64) []Holder {
	if c.releasing || c.Lock == "" {
		return nil
	}
	s := c.search
	global := c.Global
	const (
		runsBackup = iota
		isOldEnough
		// LOCK TABLES, HANDLER and global locks leave no trace in the process list.
		isDirect
		isFromGateway
		// Most idle sessions of the DBA account are the agent's, and a fence needs one of them.
		isIdleAdmin
		ranks
	)
	var ranked [ranks][]Holder
	for _, p := range c.processes {
		if !p.isClient() || p.id == c.waiter.id || p.id > newestID {
			continue
		}
		// A suspect that is still rolling back may be the holder, and so may a commit.
		if p.command == "Killed" || global && s.Flavor.IsStuckCommit(p.state) {
			return nil
		}
		h := s.holder(p)
		// The server counts whole seconds.
		predates := h.Age >= waited-time.Second
		active := p.trx != "" || !p.isIdle()
		fromGateway := p.user == s.App || strings.HasPrefix(p.user, flavor.AccountPrefix)
		// The agent's own sessions look the same as an operator's. It checks a connection that has
		// been idle before it uses it again.
		unused := p.isIdle() && p.age > 0
		mayBeAgent := p.user == s.Admin && p.trxAge == 0 && !unused
		rank := isFromGateway
		switch {
		case global && p.cloning:
			rank = runsBackup
		case mayBeAgent:
			continue
		case global && h.Backup:
			rank = runsBackup
		// These wait behind the applier. If one also held its lock, the server would have reported
		// a deadlock.
		case s.Flavor.LockWaitOf(p.state) == flavor.MetadataLockWait:
			continue
		case c.waiter.awaitsRows && !p.locksRows:
			continue
		// Gateways refuse statements that take a global lock.
		case global && fromGateway:
			continue
		case p.user == s.Admin && !active:
			rank = isIdleAdmin
		case global:
			rank = isDirect
		case active && predates:
			rank = isOldEnough
		case !fromGateway:
			rank = isDirect
		}
		ranked[rank] = append(ranked[rank], h)
	}
	for _, holders := range ranked {
		if len(holders) > 0 {
			sortOldestFirst(holders)
			return holders
		}
	}
	return nil
}
