package backend

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// Some session state exists on a single server and is lost when that server fails or stops being
// primary. Row locks last for a transaction. Named locks, table locks and temporary tables last
// longer. Other clients may acquire the same locks after the loss, so the session must not continue
// as if it still held them.

// MayOpenTxn reports whether a statement can leave a transaction open without its response showing
// it. For example, a stored procedure can begin a transaction and then fail.
func MayOpenTxn(p *plan.Plan) bool { return p != nil && p.Class == plan.Other }

// DirtiesConn reports whether the connection must be reset after the statement, before another
// session uses it. A stored procedure, a stored function or a LOAD DATA column list can set
// variables or take named locks. PushState covers triggers and views.
func DirtiesConn(p *plan.Plan) bool {
	if p == nil {
		return false
	}
	leavesLastValue := p.Effects != nil && len(p.Effects.Advanced) > 0
	return MayOpenTxn(p) || p.Uses.TaintsConnection() || leavesLastValue
}

// NoteStatement records what a statement that is about to run on p may lock, read and change on the
// connection. pl may be nil.
func (b *Backend) NoteStatement(p *ShardSession, pl *plan.Plan) {
	b.noteLockWaits(p, pl)
	p.hasEffects = p.hasEffects || pl == nil || !pl.ReplicaSafe
	// An update could move the child's index record behind a search that is waiting for it.
	b.Tx.keysProven = b.Tx.keysProven && pl != nil && pl.ReplicaSafe
	p.written.noteStatement(pl)
	if pl == nil {
		return
	}
	p.mayHaveSnapshot = p.mayHaveSnapshot || b.mayTakeSnapshot(pl)
	p.wrote = p.wrote || callsWriter(pl) && b.Tx.clientControlled()
	if pl.CallsWriter || pl.Class == plan.Other {
		p.footprint = footprint.Everything()
	}
	// A procedure can lock any rows.
	p.rowLocks = p.rowLocks || pl.Locks || pl.Class == plan.Other
	p.Conn.Dirty = p.Conn.Dirty || DirtiesConn(pl)
	NoteLockingRead(p.Conn, pl)
	b.noteReads(p, pl)
	p.noteSequences(pl)
}

// NoteLockingRead makes the pool abort a locking read on c if the server's commits are blocked,
// because it may wait for the rows of such a commit. pl may be nil.
func NoteLockingRead(c *pool.Conn, pl *plan.Plan) {
	if pl != nil && pl.Locks {
		c.SetWriting(true)
	}
}

// maxNamedLocks limits the named locks tracked per connection. Beyond it, the connection stays
// reserved even after the locks are released.
const maxNamedLocks = 100

// untrackedLock is a placeholder in ShardSession.namedLocks for locks that cannot be checked by
// name. It keeps the connection reserved until the session ends.
const untrackedLock = ""

// refreshNamedLocks asks the server which named locks the session holds after a statement acquired
// or released some. The statement's result is not sufficient: it can be any expression, and a lock
// acquired twice must be released twice.
func (r *Statement) refreshNamedLocks(p *ShardSession) {
	if r.locks == rewrite.AcquiresLock || r.locks == rewrite.ReleasesLock {
		r.b.checkNamedLocks(p, r.lockNames, []string{r.b.Route.Scope.Database})
	}
}

// checkNamedLocks keeps those of the known and the acquired locks that the connection holds.
// databases has those whose sessions or stored code have just used locks, or "" for none.
func (b *Backend) checkNamedLocks(p *ShardSession, acquired, databases []string) {
	if len(p.namedLocks) == 0 {
		p.lockOwners = nil
	}
	for _, database := range databases {
		if database == "" {
			continue
		}
		owner := b.Route.NamedLockOwner(b.Route.Snapshot(), database)
		if owner != nil && !slices.ContainsFunc(p.lockOwners, owner.Is) {
			p.lockOwners = append(p.lockOwners, owner)
		}
	}
	names := slices.Concat(p.namedLocks, acquired)
	slices.Sort(names)
	names = slices.Compact(names)
	if len(names) == 0 {
		return
	}
	// IS_USED_LOCK in other sessions must translate this connection's ID to the client's.
	b.cfg.lockHolders.Store(b.id, p.Conn.ConnectionID())
	// untrackedLock is the empty string, so it sorts first.
	if len(names) > maxNamedLocks || names[0] == untrackedLock {
		p.namedLocks = []string{untrackedLock}
		return
	}
	// IS_USED_LOCK returns NULL for a free lock, which <=> turns into 0.
	const before, after = "IS_USED_LOCK(", ") <=> CONNECTION_ID()"
	_, rows, err := QueryAll(b.ctx, p.Conn, "SELECT "+before+strings.Join(names, after+", "+before)+after, 1)
	p.namedLocks = names // even if the connection just broke; its next use detects that
	if err == nil && len(rows) == 1 && len(rows[0]) == len(names) {
		p.namedLocks = nil
		for i, name := range names {
			// An answer that cannot be read, as in another result character set, counts as a lock.
			if string(rows[0][i]) != "0" {
				p.namedLocks = append(p.namedLocks, name)
			}
		}
	}
	if len(p.namedLocks) == 0 {
		b.cfg.lockHolders.Delete(b.id)
	}
}

// LockNames returns the names of the locks that a statement acquires, as SQL expressions. It has an
// empty string for a name that is not constant, or if stmt is nil.
func LockNames(stmt parse.Statement, sql []byte) []string {
	if stmt == nil {
		return []string{untrackedLock}
	}
	var names []string
	parse.Walk(stmt, func(n parse.Node) bool {
		if f, ok := n.(*parse.FuncCall); ok && f.Name == "GET_LOCK" && len(f.Args) > 0 {
			span := f.Args[0].Range()
			name := string(span.Text(sql))
			if !isConstant(f.Args[0]) || strings.ContainsFunc(name, func(r rune) bool { return r == '\\' || r > '~' }) {
				// Its meaning depends on session settings.
				name = untrackedLock
			}
			names = append(names, name)
		}
		return true
	})
	return names
}

func isConstant(e parse.Expr) bool {
	constant := true
	parse.Walk(e, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.Literal, *parse.Paren:
		case *parse.FuncCall:
			// The name is evaluated again to check the lock, so it must always have the same value.
			constant = constant && x.Name == "CONCAT"
		default:
			constant = false
		}
		return constant
	})
	return constant
}

// reserved reports whether the connection has session state that outlives transactions.
func (p *ShardSession) reserved() bool { return p.keepsTables() || len(p.namedLocks) > 0 }

// HoldsNamedLock reports whether the session may hold a lock of GET_LOCK.
func (b *Backend) HoldsNamedLock() bool {
	return slices.ContainsFunc(b.Tx.shardSessions, func(p *ShardSession) bool { return len(p.namedLocks) > 0 })
}

// HasServerState reports whether the session has state on a server that outlives transactions.
func (b *Backend) HasServerState() bool {
	return slices.ContainsFunc(b.Tx.shardSessions, (*ShardSession).reserved)
}

// keepsTables reports whether some of that state belongs to a database.
func (p *ShardSession) keepsTables() bool { return p.tableLocks || p.tempTables }

// checkShardSession returns an error if p has lost its server-side state, because the connection
// was closed or the primary changed.
func (b *Backend) checkShardSession(p *ShardSession) error {
	if err := p.Conn.Wire().CheckIdle(); err != nil {
		return fmt.Errorf("the server closed the connection: %w", err)
	}
	// The old primary may still have the locks, but other sessions take them on the new one.
	if primary := b.Route.PrimaryAddr(p.shard); primary != "" && primary != p.Addr() {
		return fmt.Errorf("the shard's primary is now at %s", primary)
	}
	return nil
}

// checkRowLocks runs before writes are committed. It rolls back the transaction if a shard on which
// it only read has lost row locks that the writes may depend on.
func (b *Backend) checkRowLocks() error {
	for _, p := range b.Tx.shardSessions {
		// The loss of a writer is detected by its own commit.
		isReader := p.mayBeInTxn() && !p.wrote
		hasLocks := p.rowLocks || b.isSerializable()
		if !isReader || !hasLocks {
			continue
		}
		p.rowLocks = true // so that commitReaders keeps them until the writes are committed
		if err := b.checkShardSession(p); err != nil {
			addr := p.Addr()
			b.Drop(p)
			b.Rollback()
			return errcode.Wrap(errcode.TxnRolledBack, err, "its row locks on "+addr+" were lost")
		}
	}
	return nil
}

// isSerializable reports whether the isolation level is SERIALIZABLE, in which every read takes row
// locks.
func (b *Backend) isSerializable() bool {
	if b.Tx.next.isolation == serializable || b.Settings.Level() == levelSerializable {
		return true
	}
	return b.defaultLevels.has(levelSerializable) && b.chosenLevel() == ""
}

// FailShardSession handles an error after which the transaction cannot continue on p. It drops p,
// unless the connection is reserved and the server only rejected a write. In that case writes may
// be blocked for just one table.
func (b *Backend) FailShardSession(p *ShardSession, err error) {
	if my, ok := errors.AsType[*wire.MySQLError](err); !ok || !route.IsReadOnly(my) || !p.reserved() {
		b.Drop(p)
		return
	}
	p.maybeBegun = true // a procedure may have begun a transaction first
}

// CheckReservedConns returns a client error if the session has lost state that outlives
// transactions. As with a direct MySQL connection, the session cannot continue after that. It must
// not be called while a statement is running.
func (b *Backend) CheckReservedConns() error {
	// This runs before every command, and most sessions have nothing to check.
	if !b.Tx.reserved && !b.stateLost.Load() {
		return nil
	}
	for _, p := range slices.Clone(b.Tx.shardSessions) {
		switch {
		case p.mayBeInTxn() && !p.reserved(): // detected by the next statement or the commit
		// The database's statements now go to a shard that lacks its locks and temporary tables.
		case p.keepsTables() && b.departed(p.used) != nil:
			b.Drop(p)
		// Another session can now take the same named locks on the new home.
		case len(p.namedLocks) > 0 && b.departed(p.lockOwners) != nil:
			b.Drop(p)
		case b.checkShardSession(p) == nil:
		default:
			b.Drop(p) // harmless if the connection is not reserved
		}
	}
	return b.CheckStateKept()
}

// CheckStateKept is like CheckReservedConns, but reports only a loss that the session has noticed
// already. It must precede the further statements and attempts of a command. On a new connection,
// they would run without the session's locks, or use the table that a temporary one has hidden.
func (b *Backend) CheckStateKept() error {
	if b.stateLost.Load() {
		return errcode.New(errcode.SessionLost)
	}
	return nil
}
