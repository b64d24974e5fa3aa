package backend

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/deadlock"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// publishConns tells the deadlock detector about the session's connections, if there are several.
func (b *Backend) publishConns() {
	// A server detects a deadlock that is confined to it, and a replica takes no writes.
	if len(b.Tx.shardSessions) < 2 || b.cfg.Deadlocks == nil || !b.Route.Scope.Primary() {
		return
	}
	conns := make([]deadlock.Conn, 0, len(b.Tx.shardSessions))
	for _, p := range b.Tx.shardSessions {
		// A consistent snapshot has a connection to every shard, and no locks on most of them.
		if !p.unused {
			conns = append(conns, deadlock.Conn{Server: p.Addr(), ID: p.Conn.ConnectionID()})
		}
	}
	b.cfg.Deadlocks.Track(&b.waiter, conns)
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
