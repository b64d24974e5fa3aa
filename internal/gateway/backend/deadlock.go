package backend

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/deadlock"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// publishConns tells the deadlock detector about the session's connections, if there are several.
func (b *Backend) publishConns() {
	// A server detects a deadlock that is confined to it, and a replica takes no writes.
	if len(b.Tx.shardSessions) < 2 || b.cfg.Deadlocks == nil || !b.UsesOnlyPrimaries() {
		return
	}
	b.cfg.Deadlocks.Track(&b.waiter, b.txnConns())
}

// publishWait tells the deadlock detector that the transaction waits for a row lock on c, which is
// not one of its own connections. The caller must call withdraw before it releases c.
func (b *Backend) publishWait(c *pool.Conn) (withdraw func()) {
	// Without a transaction, the session has no lock for which another could wait.
	if len(b.Tx.shardSessions) == 0 || b.cfg.Deadlocks == nil {
		return func() {}
	}
	b.waiter.MayWait()
	wait := deadlock.Conn{Server: c.Pool().Addr(), ID: c.ConnectionID()}
	b.cfg.Deadlocks.Track(&b.waiter, append(b.txnConns(), wait))
	return func() {
		if len(b.Tx.shardSessions) < 2 {
			b.withdrawConns()
		}
		b.publishConns()
	}
}

// txnConns returns the connections on which the transaction can have locks.
func (b *Backend) txnConns() []deadlock.Conn {
	conns := make([]deadlock.Conn, 0, len(b.Tx.shardSessions))
	for _, p := range b.Tx.shardSessions {
		// A consistent snapshot has a connection to every shard, and no locks on most of them.
		if !p.unused {
			conns = append(conns, deadlock.Conn{Server: p.Addr(), ID: p.Conn.ConnectionID()})
		}
	}
	return conns
}

// noteLockWaits marks p as used, and tells the deadlock detector whether the statement that is
// about to run on it can wait for a row lock. pl may be nil.
func (b *Backend) noteLockWaits(p *ShardSession, pl *plan.Plan) {
	if p.unused {
		p.unused = false
		b.publishConns()
	}
	if pl == nil || pl.Writes() || pl.Locks {
		b.waiter.MayWait()
		return
	}
	// A function can write, and under SERIALIZABLE a plain read takes shared locks.
	if pl.Uses&props.CallsStored != 0 || b.isSerializable() {
		b.waiter.MayWait()
	}
}

// awaitedConns implements deadlock.Session.Running.
func (b *Backend) awaitedConns() (conns []deadlock.Conn) {
	for _, c := range b.RunningConns() {
		conns = append(conns, deadlock.Conn{Server: c.Pool().Addr(), ID: c.ConnectionID()})
	}
	return conns
}

// withdrawConns undoes publishConns. The session cannot become a victim afterwards.
func (b *Backend) withdrawConns() {
	if b.cfg.Deadlocks != nil {
		b.cfg.Deadlocks.Forget(&b.waiter)
	}
}

// deadlockError returns the client's error if the running statement was chosen as the victim of a
// deadlock, and nil otherwise.
func (b *Backend) deadlockError() error {
	if reason := b.Interrupted(); errcode.Has(reason, errcode.Deadlock) {
		return reason
	}
	return nil
}

// RollbackIfVictim must be called before the client gets an error. It rolls back the transaction if
// that is the error of a deadlock's victim.
func (b *Backend) RollbackIfVictim(reported *wire.MySQLError) {
	if reported.Errno == errno.Deadlock && b.deadlockError() != nil {
		b.Rollback()
	}
}
