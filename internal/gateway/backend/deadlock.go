package backend

import (
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/deadlock"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// publishConns tells the deadlock detector about the session's connections, if there are several.
func (b *Backend) publishConns() {
	// A server detects a deadlock that is confined to it, and a replica takes no writes.
	if len(b.Tx.shardSessions) < 2 || b.cfg.Deadlocks == nil || !b.Route.Scope.Primary() {
		return
	}
	conns := make([]deadlock.Conn, len(b.Tx.shardSessions))
	for i, p := range b.Tx.shardSessions {
		conns[i] = deadlock.Conn{Server: p.Addr(), ID: p.Conn.ConnectionID()}
	}
	b.cfg.Deadlocks.Track(&b.waiter, conns)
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
