package backend

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/gateway/rules"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// ShardSession is a session's connection to one shard, with the transaction state on that
// connection. The statements on all databases of the shard share it.
type ShardSession struct {
	Conn         *pool.Conn
	shard        *discovery.Shard // its Database is merely the first that was used
	server       *pool.Pool
	endpoint     *discovery.Endpoint // nil if a procedure began the transaction
	begun        bool                // START TRANSACTION was sent, or the server reports an open transaction
	maybeBegun   bool                // a statement failed with autocommit=0; ERR packets carry no status
	wrote        bool                // it may have changed rows, even if a savepoint has undone that
	unused       bool                // it has a consistent snapshot, but has run no statement
	hasEffects   bool                // the transaction has run more than plain reads, or changed settings
	pushed       string              // the SET statement of the last PushState
	redo         redoLog
	redoSettings *pool.Settings // settings of the first redo statement
	// unsafeReason is why the transaction is unsafe for replay, or "" if it is safe. tempTables is
	// true if the connection has temporary tables, which do not exist during a replay.
	unsafeReason string
	tempTables   bool
	// tempTablesOfCode is true if stored code, including its dynamic SQL, may have created some.
	tempTablesOfCode bool
	// advanced has the sequences whose LASTVAL on the connection is the session's.
	advanced []string
	// needsProxy and exceedsProxy are the inputs of checkProxy.
	needsProxy, exceedsProxy bool
	// volatile has the tables with values that a replay would not repeat.
	volatile map[string][]volatileValues
	// audits has the tables to which triggers have added rows, and rewritten those that may have
	// changed in any other way. showsAudits is true once the client may have seen such new rows.
	audits      map[string]*auditRows
	rewritten   []string
	showsAudits bool
	written     writtenTables
	footprint   footprint.Set
	// With a merged binlog, lastWrite is the stamp of the last write that was sent, and unstamped
	// that of the last one whose rows have yet to get theirs. See beginWrite.
	lastWrite, unstamped int64
	// optionalAhead is how many of the responses to PipelineBegin may be errors. They come first.
	optionalAhead   int
	mayHaveSnapshot bool // see Backend.mayTakeSnapshot
	// rowLocks is true if the transaction may have locked rows that it does not write. tableLocks
	// is true after LOCK TABLES. namedLocks lists the named locks held, as SQL expressions.
	rowLocks, tableLocks bool
	namedLocks           []string
	checkedKeys          bool // a query had exec.Query.ChecksKey
	lockedParents        bool // one of those did not have SeeksChildren
	vacated              bool // see dml.Session.NoteVacated
	finishedGather       bool // the transaction has had the temporary tables of a gather
	autocommitOff        bool // the gateway disabled autocommit for one statement under LOCK TABLES
	// hasCodeSavepoint is true while stored code runs behind codeSavepoint. beforeCode is from just
	// after that savepoint was set.
	hasCodeSavepoint bool
	beforeCode       sessionCounters
	// dueSavepoints names the savepoints of the running statement that were not sent yet, oldest
	// first. Every write passes through shardQuery.send, BeginOn or PipelineBegin, which send them.
	dueSavepoints []string
	// lockOwners has the databases with own_named_locks in which namedLocks may have been taken.
	lockOwners []*discovery.Database

	// database is the name on the servers of the last statement's database. used has the databases
	// in which the connection may have locks or temporary tables. topology is from just before the
	// transaction began on this shard. See noteDatabases.
	database string
	used     []*discovery.Database
	topology *discovery.Snapshot
	// chosenIn is nil unless the transaction is split. The replica may lack any later change.
	chosenIn *discovery.Snapshot
	// applied has the records of a replica from before the transaction began there.
	applied planfence.Applied
}

// mayBeInTxn reports whether a transaction may be open on the server.
func (p *ShardSession) mayBeInTxn() bool { return p.begun || p.maybeBegun }

// clearTxn records that the transaction on the server has ended.
func (p *ShardSession) clearTxn() {
	p.begun, p.maybeBegun, p.unused = false, false, false
	p.wrote, p.rowLocks = false, false
	p.hasEffects = false
	p.mayHaveSnapshot = false
	p.written = writtenTables{}
	p.footprint = nil
	p.dueSavepoints = nil
	p.lastWrite = 0
	p.unstamped = 0
	p.checkedKeys = false
	p.lockedParents = false
	p.vacated = false
	p.redo.clear()
	p.redoSettings = nil
	p.finishedGather = false
	p.unsafeReason = ""
	p.needsProxy, p.exceedsProxy = false, false
	p.volatile = nil
	p.audits = nil
	p.rewritten = nil
	p.showsAudits = false
	if !p.keepsTables() {
		p.used = nil
	}
}

// Txn is a session's transaction and the connections that it holds.
type Txn struct {
	// RollbackWarnings says that the last EndTxn could not undo changes to nontransactional tables.
	RollbackWarnings []Warning
	// Age is maintained by the session, and cleared when the transaction ends.
	Age rules.TxnAge

	Autocommit    bool
	Mode          txn.Mode // how multi-shard writes are committed
	explicit      bool     // the client sent BEGIN, or called a procedure that did
	implicit      int      // nesting depth of gateway-opened single-statement transactions
	begin         beginOptions
	next          characteristics
	reserved      bool // a connection has, or is about to get, temporary tables or locks
	locked        bool // LOCK TABLES is in effect
	unlockCommits bool // see UnlockCommits
	keysDisabled  bool // see NoteKeysDisabled
	isSplit       bool // see admitToSplitTxn
	shardSessions []*ShardSession
	savepoints    []string
	redoIsFull    bool // the redo logs exceed their memory, and could not be moved to files
	guarded       bool // see GuardReplay
	firstWriter   *ShardSession
	lastWriter    *ShardSession // among the shards with a merged binlog
	snapshot      *snapshot     // nil unless the transaction has a consistent snapshot of whole keyspaces
	view          txnView

	removedParents bool // see redo.RemovesParents
	keysProven     bool // Statement.ProveKeyChecks has succeeded, and only plain reads have followed
	// mayHaveOtherLevel is true if stored code may have begun the transaction at another isolation
	// level than Backend.chosenLevel.
	mayHaveOtherLevel bool
	// arrivals has the redo.ArrivalSlot of each row that has moved, by the shardName of its new
	// shard.
	arrivals map[string]map[int]bool
}

// Active reports whether statements must run on the transaction's connections.
func (t *Txn) Active() bool {
	inTxn := t.needsBegin() || !t.Autocommit
	hasConns := t.reserved || len(t.shardSessions) > 0
	// Pending characteristics must be sent on the connection that runs the next statement.
	return inTxn || hasConns || t.next.pending()
}

// clientControlled reports whether the client decides when the transaction ends.
func (t *Txn) clientControlled() bool { return t.explicit || !t.Autocommit }

// AwaitsServer reports whether the next statement that a server runs begins a transaction, which
// lasts until the client ends it.
func (t *Txn) AwaitsServer() bool { return t.clientControlled() && !t.OnServers() }

// Open reports whether the client is inside a transaction.
func (t *Txn) Open() bool {
	if t.explicit {
		return true
	}
	// With autocommit off, or in a procedure, a server has begun it.
	for _, p := range t.shardSessions {
		if p.begun {
			return true
		}
	}
	return false
}

// Locked reports whether LOCK TABLES is in effect.
func (t *Txn) Locked() bool { return t.locked }

// MayHaveTemporaryTables reports whether the session keeps connections between its statements.
func (t *Txn) MayHaveTemporaryTables() bool { return t.reserved || len(t.shardSessions) > 0 }

// EndTxn commits or rolls back. If chain is set, it then begins a transaction with the same
// isolation level and access mode.
func (b *Backend) EndTxn(commit, chain bool) error {
	t := &b.Tx
	next, begin := t.next, t.begin
	t.RollbackWarnings = nil
	if !commit {
		b.Rollback()
	} else if err := b.Commit(); err != nil {
		return err
	}
	if chain {
		if err := b.releaseTableLocks(); err != nil { // the chain begins a transaction, as BEGIN does
			return err
		}
		begin.snapshot = false // a chain keeps only the access mode
		t.open(next, begin)
	}
	return nil
}

func (t *Txn) find(sh *discovery.Shard) *ShardSession {
	for _, p := range t.shardSessions {
		// A transaction outlives topology snapshots, so it can have an older value for the shard.
		if p.shard.Is(sh) {
			return p
		}
	}
	return nil
}

// Addr returns the server's address.
func (p *ShardSession) Addr() string { return p.server.Addr() }

// Reset rolls back, releases all connections and restores the transaction state of a new session.
func (b *Backend) Reset() {
	b.Rollback()
	b.closeReservedConns()
	b.Tx = Txn{Autocommit: true, Mode: txn.Atomic}
	b.stateLost.Store(false)
}

// Close rolls back and releases all connections. The backend cannot be used afterwards.
func (b *Backend) Close() {
	b.Rollback()
	b.closeReservedConns()
	b.Fence.Close()
	b.wait.Load().cancel(nil)
}

// ReserveConn must be called before a statement that creates a temporary table or takes a lock. If
// the statement succeeds, its connection stays reserved for the session.
func (b *Backend) ReserveConn() { b.Tx.reserved = true }

// LockTables runs LOCK TABLES on a shard. If isBrief is true, it waits for a second instead of the
// session's lock_wait_timeout. After an error, no shard is locked.
func (b *Backend) LockTables(sh *discovery.Shard, sql string, isBrief bool) error {
	// This comes first, so that UnlockTables can undo a partial success.
	b.Tx.reserved, b.Tx.locked = true, true
	b.Tx.keysDisabled = false
	p, err := b.ShardSession(b.WaitContext(), sh, false)
	text := []byte(sql)
	if err == nil {
		text, err = b.ForServer(sh, text)
	}
	if err == nil {
		err = b.lockOn(p, string(text), isBrief)
	}
	if err != nil {
		_ = b.UnlockTables() // closes connections that it cannot unlock
		return b.HandleError(err)
	}
	return nil
}

func (b *Backend) lockOn(p *ShardSession, sql string, isBrief bool) error {
	const setTimeout = "SET SESSION lock_wait_timeout = "
	restore := ""
	if isBrief {
		_, rows, err := p.Conn.QueryAll(b.ctx, "SELECT CAST(@@SESSION.lock_wait_timeout AS BINARY) LIMIT 1")
		if err != nil {
			return err
		}
		restore = setTimeout + rows[0][0].String()
		if _, err := p.Conn.Exec(b.ctx, setTimeout+"1"); err != nil {
			return err
		}
	}
	// The statement may wait for a lock, so KILL must be able to reach it.
	b.track(p.Conn, true)
	_, err := p.Conn.Exec(b.ctx, sql)
	b.track(p.Conn, false)
	p.tableLocks = err == nil // on failure the server has released the previous table locks
	if restore == "" {
		return err
	}
	if _, restoreErr := p.Conn.Exec(b.ctx, restore); restoreErr != nil {
		p.Conn.Dirty = true // no other session may get the short timeout
		return cmp.Or(err, restoreErr)
	}
	return err
}

// UnlockTables runs UNLOCK TABLES on all of the session's connections, and closes those that are
// not reserved for another reason.
func (b *Backend) UnlockTables() error {
	var failed error
	for _, p := range slices.Clone(b.Tx.shardSessions) {
		_, err := p.Conn.Exec(b.ctx, "UNLOCK TABLES")
		// This precedes Drop, which would otherwise count the table locks as lost.
		p.tableLocks = false
		if err != nil || !p.reserved() {
			b.Drop(p)
		}
		failed = errors.Join(failed, err)
	}
	b.Tx.locked = false
	b.Tx.unlockCommits = false
	b.finishTxn()
	return failed
}

// ShardSession returns the shard session for sh, creating it if necessary. Its connection has
// sh.Database as its default database. ctx bounds the wait for a connection.
func (b *Backend) ShardSession(ctx context.Context, sh *discovery.Shard, write bool) (*ShardSession, error) {
	return b.Join(ctx, Target{Shard: sh}, write)
}

// Join is like ShardSession, but returns the session of another shard if the target allows that and
// its own shard is down.
func (b *Backend) Join(ctx context.Context, to Target, write bool) (*ShardSession, error) {
	return b.join(ctx, &route.BufferState{Choice: to.Choice}, to.Shard, write)
}

func (b *Backend) join(
	ctx context.Context, buffering *route.BufferState, sh *discovery.Shard, write bool,
) (*ShardSession, error) {
	b.noteWrite(write)
	t := &b.Tx
	if write && t.isSplit { // no lock may ever be taken on a replica
		return nil, errcode.New(errcode.SplitTxnOnlyReads)
	}
	b.txMu.Lock()
	b.noteShardUse()
	p := t.find(sh)
	err := t.snapshot.check(sh, p)
	b.txMu.Unlock()
	if err != nil {
		return nil, err
	}
	if p != nil {
		return b.rejoin(ctx, p, sh, write)
	}
	// Connecting can wait, so it happens without the lock, which other shards' queries need.
	chosenIn := b.cfg.Targets.Current()
	ep, err := b.txnEndpoint(ctx, sh, write)
	if err != nil {
		return nil, b.orInterrupted(err)
	}
	c, ep, err := b.getBuffered(ctx, buffering, sh, ep, write)
	if err != nil {
		return nil, err
	}
	sh = buffering.Shard(sh)
	p = &ShardSession{shard: sh, server: ep.Pool, endpoint: ep, Conn: c}
	if t.isSplit {
		p.chosenIn = chosenIn
	}
	b.txMu.Lock()
	old := t.find(sh)
	if old == nil {
		b.noteDatabases(p, sh)
		t.shardSessions = append(t.shardSessions, p)
		b.publishConns()
	}
	b.txMu.Unlock()
	// A concurrent query was faster, or the session already has the shard that replaces the first.
	if old != nil {
		c.Release()
		return b.rejoin(ctx, old, sh, write)
	}
	if err := b.admitToReplicaTxn(ctx, p, sh); err != nil {
		return p, err
	}
	return p, b.admitFollowUp(ctx, p)
}

// rejoin prepares a shard session that already exists for a statement on sh, and returns it.
func (b *Backend) rejoin(ctx context.Context, p *ShardSession, sh *discovery.Shard, write bool) (*ShardSession, error) {
	if err := b.admitFollowUp(ctx, p); err != nil {
		return nil, err
	}
	// A stalled server would block the write, and the transaction's locks on other shards with it.
	if write {
		if err := p.server.AdmitWrite(ctx); err != nil {
			return nil, b.orInterrupted(errcode.Wrap(errcode.ServerStalled, err))
		}
		if err := b.admitWrite(ctx, p, sh); err != nil {
			return nil, err
		}
	}
	// A REVOKE applies to the next statement, even inside a transaction.
	if err := b.refreshGrants(ctx, p); err != nil {
		return nil, err
	}
	if err := b.selectDatabase(ctx, p, sh.Database); err != nil {
		return nil, err
	}
	if err := b.admitToReplicaTxn(ctx, p, sh); err != nil {
		return nil, err
	}
	b.txMu.Lock()
	b.noteDatabases(p, sh)
	b.txMu.Unlock()
	p.Conn.SetWriting(write)
	return p, nil
}

// admitWrite passes a connection that the session already has through the index fence.
func (b *Backend) admitWrite(ctx context.Context, p *ShardSession, sh *discovery.Shard) error {
	err := b.Fence.AdmitWrite(ctx, sh.Keyspace.Name, p.Conn, &b.holder)
	if err == nil {
		return nil
	}
	if ep := cmp.Or(p.endpoint, p.shard.Primary); ep != nil {
		return b.ConnectError(ep, err)
	}
	return err
}

// getBuffered returns a connection to the shard and the endpoint it belongs to. During a reparent
// it waits for the new primary. This is safe because nothing has run on the shard yet.
func (b *Backend) getBuffered(
	ctx context.Context, buffering *route.BufferState, sh *discovery.Shard, ep *discovery.Endpoint, write bool,
) (*pool.Conn, *discovery.Endpoint, error) {
	return b.connectBuffered(ctx, buffering, sh, ep, pool.Session, b.identity, b.Settings, write)
}

// getBufferedWith is getBuffered for a statement that needs this very shard, with another identity
// and other settings than the session's.
func (b *Backend) getBufferedWith(
	ctx context.Context, sh *discovery.Shard, ep *discovery.Endpoint,
	use pool.Use, as identify, settings *pool.Settings, write bool,
) (*pool.Conn, *discovery.Endpoint, error) {
	return b.connectBuffered(ctx, new(route.BufferState), sh, ep, use, as, settings, write)
}

func (b *Backend) connectBuffered(
	ctx context.Context, buffering *route.BufferState, sh *discovery.Shard, ep *discovery.Endpoint,
	use pool.Use, as identify, settings *pool.Settings, write bool,
) (*pool.Conn, *discovery.Endpoint, error) {
	for {
		c, err := b.connectWithin(ctx, buffering.BriefWait(sh), buffering.Shard(sh), ep, use, as, settings, write)
		if err == nil {
			return c, ep, nil
		}
		next, ok := b.BufferIfUnreachable(ctx, buffering, sh, ep, err)
		if !ok {
			return nil, ep, buffering.ErrOr(b.ConnectError(ep, err))
		}
		ep = next
	}
}

// CheckShardAllowed returns an error if the transaction may not run a statement on sh. With
// transaction_mode=single it rejects a write to a second shard. It rejects every statement once
// rows that the transaction used have moved to other shards, because its locks on them are lost.
// HandleError then rolls back the transaction.
func (b *Backend) CheckShardAllowed(sh *discovery.Shard, write bool) error {
	b.txMu.Lock()
	defer b.txMu.Unlock()
	for _, p := range b.Tx.shardSessions {
		// A consistent snapshot includes shards that the transaction may never use.
		used := !p.unused || p.shard.Is(sh)
		if p.mayBeInTxn() && used && b.shardReplaced(p.shard) {
			b.abortErr = errcode.New(errcode.TxnRolledBack,
				"the rows of "+p.shard.Keyspace.Name+"/"+p.shard.Name+" have moved to other shards")
			return b.abortErr
		}
		if db := b.movedDuringTxn(p, sh); db != nil {
			b.abortErr = errcode.New(errcode.TxnRolledBack, "database "+db.Name+" has moved to another shard")
			return b.abortErr
		}
		wroteElsewhere := p.wrote && !p.shard.Is(sh)
		if write && wroteElsewhere {
			if err := checkOneSide(p.shard, sh); err != nil {
				return err
			}
		}
		if write && wroteElsewhere && b.Tx.Mode == txn.Single {
			return errcode.New(errcode.MultiShardInSingle, p.name(), sh.Keyspace.Name+"/"+sh.Name)
		}
	}
	return nil
}

func (b *Backend) shardReplaced(sh *discovery.Shard) bool {
	ks := b.cfg.Targets.CurrentKeyspace(sh)
	// The pointer comparison answers the usual case, in which the topology has not changed.
	if ks == sh.Keyspace {
		return false
	}
	if sh.Keyspace.IsSource() {
		return ks == nil || len(ks.Shards) == 0
	}
	return ks != nil && ks.Replaced(sh)
}

// HandleError calls RollbackIfAborted and returns the error for the client. If the client's
// transaction was aborted, that error replaces err. Otherwise the client would continue, and its
// COMMIT would succeed without its earlier writes.
func (b *Backend) HandleError(err error) error {
	// A victim's statement fails with whatever error the kill caused. But a deadlock error promises
	// a rollback, which is not certain for a write with an unknown outcome.
	outcomeUnknown := errcode.Has(err, errcode.OutcomeUnknown) || errcode.Has(err, errcode.OutcomeUnknownClose)
	if victim := b.deadlockError(); victim != nil && !outcomeUnknown {
		b.abortErr = victim
		err = victim
	}
	if b.abortErr == nil {
		b.abortErr = b.abortForOwnTimeout(err)
	}
	if b.abortErr != nil && b.Tx.clientControlled() {
		err = b.abortErr
	}
	b.RollbackIfAborted()
	return err
}

// Autocommits reports whether the server commits a write on p as soon as it completes, so that
// losing the connection does not roll it back. This is the case for DDL, for stored code that may
// commit, and when no transaction is open, as on a connection reserved for a named lock. A nil plan
// is neither of the first two.
func (b *Backend) Autocommits(p *ShardSession, pl *plan.Plan) bool {
	codeMayCommit := MayOpenTxn(pl) && !pl.KeepsTxn
	if codeMayCommit || pl != nil && pl.Class == plan.DDL {
		return true
	}
	return b.Tx.Autocommit && !b.Tx.needsBegin() && !p.mayBeInTxn()
}

// AfterStatement updates the transaction state from the status flags or error number of a
// statement's response. The client must get its error in place of that response's last packet. It
// returns one only if p.DefersResponse was true.
func (b *Backend) AfterStatement(
	p *ShardSession, pl *plan.Plan, status uint16, isErr bool, number uint16,
) (err error) {
	p.Conn.ResetClock()
	if isErr {
		b.noteFailure(p, pl)
		// A server reports the victim of a cross-shard deadlock as merely interrupted.
		isVictim := number == errno.Interrupted && b.deadlockError() != nil
		switch {
		case isVictim || b.endsTransaction(number) || b.timeoutEndedTxn(p, number):
			_, err = b.followCode(p, false) // it may have committed first
			b.Rollback()                    // on p too, as a procedure may have signaled the errno
		case MayOpenTxn(pl):
			err = b.afterFailedCode(p)
		default:
			b.ReleaseIdleConns()
		}
		return err
	}
	switch inTxn := status&wire.StatusInTrans != 0; {
	case MayOpenTxn(pl):
		return b.afterCode(p, inTxn)
	case inTxn:
		p.begun = true
	case p.mayBeInTxn() || !b.Tx.needsBegin():
		// The statement committed implicitly, or opened no transaction at all. A query without
		// tables is not a transaction, so it leaves the characteristics for the next one.
		withoutTables := pl != nil && !pl.Writes() && len(pl.Tables) == 0
		keepsNext, next := withoutTables && !p.mayBeInTxn(), b.Tx.next
		b.endShardTxn(p)
		if keepsNext {
			b.Tx.next = next
		}
	}
	return nil
}

// noteFailure records that a statement failed and may have opened a transaction first, as a stored
// procedure can.
func (b *Backend) noteFailure(p *ShardSession, pl *plan.Plan) {
	if !b.Tx.needsBegin() && (!b.Tx.Autocommit || MayOpenTxn(pl)) {
		p.maybeBegun = true
	}
}

// ReleaseIdleConns releases connections that an autocommit statement acquired because of SET
// TRANSACTION and that have no open transaction. It first rolls back where a failure has left
// that in doubt.
func (b *Backend) ReleaseIdleConns() {
	t := &b.Tx
	// The client's transaction keeps its connections until it ends.
	if t.needsBegin() || !t.Autocommit {
		return
	}
	b.rollbackMatching(func(p *ShardSession) bool { return p.maybeBegun && !p.begun })
	if !slices.ContainsFunc(t.shardSessions, (*ShardSession).mayBeInTxn) {
		b.releaseConns()
	}
}

// endShardTxn records that p no longer has an open transaction. If no other shard has one, the
// session's transaction ends.
func (b *Backend) endShardTxn(p *ShardSession) {
	p.clearTxn()
	// An implicit commit on one shard leaves the others for the client's COMMIT.
	if slices.ContainsFunc(b.Tx.shardSessions, (*ShardSession).mayBeInTxn) {
		return
	}
	b.finishTxn()
}

// endsTransaction reports whether number means that the server rolled back the whole transaction.
func (b *Backend) endsTransaction(number uint16) bool {
	switch number {
	case errno.Deadlock, errno.CommitFailed, errno.LockTableFull:
		return true
	case errno.RecordChanged: // with innodb_snapshot_isolation, the default since MariaDB 11.6.2
		return b.cfg.MariaDB
	}
	return false
}

// Drop removes a shard session and discards its connection.
func (b *Backend) Drop(p *ShardSession) {
	// Locks and temporary tables go with the connection; see CheckReservedConns.
	if p.reserved() {
		b.stateLost.Store(true)
	}
	// Error paths can drop a shard session twice.
	if i := slices.Index(b.Tx.shardSessions, p); i >= 0 {
		b.Tx.shardSessions = slices.Delete(b.Tx.shardSessions, i, i+1)
		p.Conn.Discard()
		p.redo.clear()
	}
}

// finishTxn clears the transaction state and releases its connections.
func (b *Backend) finishTxn() {
	t := &b.Tx
	t.explicit = false
	t.Age = rules.TxnAge{}
	t.mayHaveOtherLevel = false
	t.forgetCharacteristics()
	t.forgetWrites()
	b.Fence.EndTransaction()
	b.releaseConns()
}

// forgetCharacteristics clears the options, savepoints and snapshot of the transaction.
func (t *Txn) forgetCharacteristics() {
	t.begin, t.next = beginOptions{}, characteristics{}
	t.savepoints, t.snapshot = nil, nil
	t.view = txnView{}
}

// forgetWrites records that no shard has uncommitted changes of the transaction.
func (t *Txn) forgetWrites() {
	t.redoIsFull = false
	t.firstWriter = nil
	t.lastWriter = nil
	t.removedParents = false
	t.keysProven = false
	t.arrivals = nil
}

// releaseConns releases all connections that are not reserved.
func (b *Backend) releaseConns() {
	t := &b.Tx
	// Once a connection is in its pool, its lock waits are another session's.
	b.withdrawConns()
	kept := t.shardSessions[:0]
	for _, p := range t.shardSessions {
		if p.autocommitOff {
			_, err := p.Conn.Exec(b.ctx, "SET autocommit = 1")
			p.autocommitOff = false
			// Without autocommit, the client's next writes would silently stay uncommitted.
			if err != nil {
				b.stateLost.Store(true)
			}
		}
		if p.reserved() {
			p.clearTxn()
			kept = append(kept, p)
		} else {
			b.releaseUnlessPinned(p.Conn)
		}
	}
	clear(t.shardSessions[len(kept):])
	t.shardSessions = kept
	t.reserved = len(kept) > 0
	t.isSplit = false
	b.publishConns()
}

// Rollback rolls back on every shard and releases the connections.
func (b *Backend) Rollback() {
	b.rollbackMatching((*ShardSession).mayBeInTxn)
	b.finishTxn()
}

// rollbackMatching rolls back the shard sessions selected by match. It drops those on which
// ROLLBACK fails.
func (b *Backend) rollbackMatching(match func(*ShardSession) bool) {
	t := &b.Tx
	if !slices.ContainsFunc(t.shardSessions, match) {
		return
	}
	// A session that is ending must still roll back, but must not wait for a hung server.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(b.ctx), 10*time.Second)
	defer cancel()
	kept := t.shardSessions[:0]
	for _, p := range t.shardSessions {
		if match(p) {
			ok, err := p.Conn.Exec(ctx, "ROLLBACK")
			// The server warns that it could not undo changes to nontransactional tables.
			if ok.Warnings > 0 {
				t.RollbackWarnings = b.Warnings(p.Conn, nil)
				// MySQL also warns of temporary tables, and those of a gather are not the client's.
				t.RollbackWarnings = slices.DeleteFunc(t.RollbackWarnings, func(w Warning) bool {
					return p.finishedGather && (w.Code == errno.TemporaryCreated || w.Code == errno.TemporaryDropped)
				})
			}
			// Closing the connection makes the server roll back.
			if err != nil {
				if p.reserved() {
					b.stateLost.Store(true)
				}
				p.Conn.Discard()
				p.redo.clear()
				continue
			}
			p.clearTxn()
		}
		kept = append(kept, p)
	}
	clear(t.shardSessions[len(kept):])
	t.shardSessions = kept
}

// closeReservedConns closes the remaining connections, which immediately releases their locks and
// drops their temporary tables.
func (b *Backend) closeReservedConns() {
	for _, p := range b.Tx.shardSessions {
		p.Conn.Discard()
	}
	b.Tx.shardSessions = nil
	b.withdrawConns()
	b.cfg.lockHolders.Delete(b.id)
}

// AfterPlan is called after a plan succeeded outside the fast path. An autocommit statement on
// tables consumes the pending transaction characteristics.
func (b *Backend) AfterPlan(p *plan.Plan) {
	b.ReleaseIdleConns()
	if len(p.Tables) > 0 && !b.Tx.Open() {
		b.Tx.next = characteristics{}
	}
}
