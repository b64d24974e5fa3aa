package backend

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

const beginText = "START TRANSACTION"

// plainBegin must not be modified.
var plainBegin = []string{beginText}

// Transaction characteristics, as parse.SetStmt lists them.
const (
	readOnly       = "READ ONLY"
	readWrite      = "READ WRITE"
	repeatableRead = "ISOLATION LEVEL REPEATABLE READ"
	serializable   = "ISOLATION LEVEL SERIALIZABLE"
)

// isolationPrefix begins each isolation level. By itself, it stands for Backend.defaultLevel.
const isolationPrefix = "ISOLATION LEVEL "

// characteristics is what SET TRANSACTION has set for the next transaction, or KeepLevel for the
// open one. An empty field means the session's value.
type characteristics struct{ isolation, access string }

func (c characteristics) pending() bool { return c != characteristics{} }

// field returns the field to which a characteristic belongs.
func (c *characteristics) field(characteristic string) *string {
	if characteristic == readOnly || characteristic == readWrite {
		return &c.access
	}
	return &c.isolation
}

// statements returns the statements that set c on a connection.
func (c characteristics) statements() (list []string) {
	for _, characteristic := range []string{c.isolation, c.access} {
		if characteristic != "" {
			list = append(list, "SET TRANSACTION "+characteristic)
		}
	}
	return list
}

// SetNext sets the isolation level ("ISOLATION LEVEL ...") or the access mode ("READ ONLY" or "READ
// WRITE") of the next transaction.
func (t *Txn) SetNext(characteristic string) { *t.next.field(characteristic) = characteristic }

// ClearNext removes the pending characteristic of the same kind as the given one.
func (t *Txn) ClearNext(characteristic string) { *t.next.field(characteristic) = "" }

// KeepLevel must precede any change of the isolation level or access mode. An open transaction
// keeps both, also on the shards that join it later. Otherwise the gateway would not know their
// locks.
func (b *Backend) KeepLevel() {
	t := &b.Tx
	for _, p := range t.shardSessions {
		if p.begun || !p.maybeBegun {
			continue
		}
		// After an error, the next use of the connection ends the transaction.
		if inTxn, err := b.askInTxn(p.Conn); err == nil {
			p.begun, p.maybeBegun = inTxn, false
		}
	}
	switch {
	case !t.Open(): // a statement without tables, or one that has failed, has fixed no level
		t.view = txnView{}
		if t.isSplit { // the next transaction may write
			b.releaseConns()
		}
	case !t.KeepsSnapshot(): // the transaction of a read lock is not the client's
		t.next.isolation = clauseOfLevel(b.chosenLevel())
		access := readWrite
		if b.Settings != nil && b.Settings.ReadOnly {
			access = readOnly
		}
		t.next.access = cmp.Or(t.next.access, access)
	}
}

// clauseOfLevel converts a value of the system variable to a characteristic.
func clauseOfLevel(level string) string { return isolationPrefix + strings.ReplaceAll(level, "-", " ") }

// beginOptions are the options of the client's START TRANSACTION.
type beginOptions struct{ snapshot, readOnly, readWrite bool }

func beginOptionsOf(st *parse.TxnStmt) beginOptions {
	return beginOptions{snapshot: st.Snapshot, readOnly: st.ReadOnly, readWrite: st.ReadWrite}
}

// statement returns START TRANSACTION with the options.
func (o beginOptions) statement() string {
	var options []string
	if o.snapshot {
		options = append(options, "WITH CONSISTENT SNAPSHOT")
	}
	if o.readOnly {
		options = append(options, readOnly)
	}
	if o.readWrite {
		options = append(options, readWrite)
	}
	if len(options) == 0 {
		return beginText
	}
	return beginText + " " + strings.Join(options, ", ")
}

// StartTxn handles BEGIN. Pending SET TRANSACTION statements apply to the new transaction.
func (b *Backend) StartTxn(st *parse.TxnStmt) error {
	next := b.Tx.next
	if b.Tx.Open() && b.cfg.MariaDB {
		next = characteristics{} // only MySQL keeps those of the transaction that ends here
	}
	// As on a server, BEGIN commits the open transaction and releases table locks.
	if err := b.Commit(); err != nil {
		return err
	}
	if err := b.releaseTableLocks(); err != nil {
		return err
	}
	b.Tx.open(next, beginOptionsOf(st))
	// A shard normally joins with its first statement, but a snapshot is of this moment.
	if !st.Snapshot {
		return nil
	}
	if err := b.startSnapshot(); err != nil {
		err = b.HandleError(err)
		b.Rollback()
		return err
	}
	return nil
}

// StartTxnForSteps begins a transaction for an autocommit statement that consists of several.
// Unlike StartTxn, it keeps the session's table locks. The caller must commit or roll back.
func (b *Backend) StartTxnForSteps() { b.Tx.open(b.Tx.next, beginOptions{}) }

// open records that the client has begun a transaction. No shard is part of it yet.
func (t *Txn) open(next characteristics, options beginOptions) {
	t.explicit = true
	t.next = next
	t.begin = options
}

// needsBegin reports whether the transaction starts with START TRANSACTION, rather than implicitly
// with its first statement.
func (t *Txn) needsBegin() bool { return t.explicit || t.implicit > 0 }

// sendsBegin reports whether the gateway begins the transaction on a shard that joins it.
func (t *Txn) sendsBegin() bool {
	// With autocommit off the server would begin it implicitly, but without the savepoints and the
	// pending characteristics.
	hasSetup := t.next.pending() || len(t.savepoints) > 0 || t.begin.snapshot
	return t.needsBegin() || !t.Autocommit && hasSetup
}

// beginStatements returns the statements that begin the transaction on p, including the client's
// savepoints so far. It returns none if the transaction has already begun there or begins
// implicitly.
func (b *Backend) beginStatements(p *ShardSession) []string {
	t := &b.Tx
	if p.mayBeInTxn() {
		return nil
	}
	// The connection's access mode is what stops a read-only user from writing through a definer's
	// privileges, so the client cannot override it.
	next, options := t.next, t.begin
	if next.access == readWrite && p.Conn.ReadOnly() {
		next.access = readOnly
	}
	if options.readWrite && p.Conn.ReadOnly() {
		options.readOnly, options.readWrite = true, false
	}
	if next.isolation == isolationPrefix { // the connection has the session's later level
		next.isolation = clauseOfLevel(b.defaultLevel(p.shard.Keyspace.Name, p.shard.Database.Name))
	}

	statements := next.statements()
	if !t.sendsBegin() {
		// An autocommit statement consumes the characteristics. If it fails they stay pending on
		// the connection, and would apply to another session.
		p.Conn.Dirty = p.Conn.Dirty || next.pending()
		return statements
	}
	begin := options.statement()
	if p.tableLocks { // START TRANSACTION would release them
		begin = "SET autocommit = 0"
		p.autocommitOff = t.Autocommit
	}
	if begin == beginText && len(statements)+len(t.savepoints) == 0 { // the usual case allocates nothing
		return plainBegin
	}
	statements = append(statements, begin)
	// A rollback to any earlier savepoint must undo all the work of a shard that joins now.
	for _, sp := range t.savepoints {
		statements = append(statements, "SAVEPOINT "+sp)
	}
	return statements
}

// BeginOn starts the transaction on p.
func (b *Backend) BeginOn(ctx context.Context, p *ShardSession) error {
	// The caller may use the wire directly, and would then overtake a prepended savepoint.
	if err := p.Conn.ExecAll(ctx, p.takeSavepoints()...); err != nil {
		_ = p.Conn.Kill() // a rollback must not reach an earlier statement's savepoint of that name
		return err
	}
	if err := p.Conn.ExecAll(ctx, b.beginStatements(p)...); err != nil {
		return err
	}
	b.markBegun(p)
	return nil
}

// markBegun records that the statements from beginStatements succeeded.
func (b *Backend) markBegun(p *ShardSession) {
	b.txMu.Lock() // other goroutines read all shard sessions
	defer b.txMu.Unlock()
	if p.mayBeInTxn() || !b.Tx.sendsBegin() {
		return
	}
	p.begun = true
}

// keepsTxnOpen reports whether the query is part of a write that cannot commit, so that its status
// shows whether a transaction was open before it.
func (x *shardQuery) keepsTxnOpen() bool {
	pl := x.r.plan
	return pl != nil && pl.Class == plan.Write && !MayOpenTxn(pl)
}

// confirmBegin aborts the transaction if a write has succeeded although the START TRANSACTION in
// its round trip had no effect. The write has then committed by itself.
//
// Without options, that statement needs no privilege and no lock, and a read-only server accepts
// it. KILL QUERY does not stop it either, so no cause of this is known but a fault of the server.
func (x *shardQuery) confirmBegin(ok wire.OK) error {
	if !x.followsBegin || ok.Status&wire.StatusInTrans != 0 {
		return nil
	}
	b := x.r.b
	b.txMu.Lock()
	defer b.txMu.Unlock()
	b.cfg.Log.Error("a server refused START TRANSACTION and committed the next write; run pelorus verify",
		"server", x.session.Addr(), "tables", x.r.plan.Tables)
	b.Drop(x.session)
	b.abortErr = errcode.New(errcode.OutcomeUnknownClose)
	return b.abortErr
}

// confirmBeginAfter is like confirmBegin for a write that has failed, and so has committed nothing.
// If no transaction is open, the next statement on the shard begins one.
func (x *shardQuery) confirmBeginAfter(failure error) {
	if !x.followsBegin || isConnBroken(failure) {
		return
	}
	// An ERR packet has no status.
	if err := x.conn.Ping(x.ctx); err != nil {
		_ = x.conn.Kill() // it may be closed already; its next use ends the transaction
		return
	}
	x.r.b.txMu.Lock()
	defer x.r.b.txMu.Unlock()
	x.session.begun = x.conn.Status()&wire.StatusInTrans != 0
}

// PipelineBegin writes the statements that begin the transaction without flushing, so that they
// share a round trip with the statement of pl. It also does the work of PinClock. It returns the
// number of responses to read with ReadPipelined before that statement's response. sh is the
// statement's shard, and isPrepared is true for COM_STMT_EXECUTE.
func (b *Backend) PipelineBegin(p *ShardSession, sh *discovery.Shard, pl *plan.Plan, isPrepared bool) (int, error) {
	statements := b.beginStatements(p)
	if pl != nil && mayLogRows(pl, pl.Writes()) {
		if first := b.beginWrite(p, sh, pl, isPrepared); len(first) > 0 {
			p.optionalAhead = len(first)
			statements = append(first, statements...)
		}
	}
	statements = append(slices.Clip(statements), p.takeSavepoints()...)
	if b.pinsClock(p, pl) {
		// Clip keeps append from writing into plainBegin.
		statements = append(slices.Clip(statements), p.Conn.MarkClock(time.Now().UnixMicro()))
	}
	w := p.Conn.Wire()
	for _, sql := range statements {
		w.SetSeq(0) // each is a command of its own
		b.buf = append(append(b.buf[:0], wire.ComQuery), sql...)
		if err := w.WritePacket(b.buf); err != nil {
			return 0, &ConnLostError{Err: err}
		}
	}
	return len(statements), nil
}

// ReadPipelined reads the responses to PipelineBegin. After an error the connection is unusable,
// because a response is still outstanding.
func (b *Backend) ReadPipelined(p *ShardSession, n int) error {
	w := p.Conn.Wire()
	optional := p.optionalAhead
	p.optionalAhead = 0
	for i := range n {
		w.SetSeq(1) // each response is one packet, and follows a command of one
		packet, err := w.ReadPacket()
		if err != nil {
			return &ConnLostError{Sent: true, Err: err}
		}
		// The client's statement is already on its way, and runs even though this one has failed.
		if wire.IsErr(packet) && i >= optional {
			my, err := wire.ParseErr(packet)
			if err != nil {
				return &ConnLostError{Sent: true, Err: err}
			}
			return &ConnLostError{Sent: true, Err: my}
		}
	}
	b.markBegun(p)
	return nil
}
