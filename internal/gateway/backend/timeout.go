package backend

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// With innodb_rollback_on_timeout, a server rolls back a transaction whose wait for a row lock has
// timed out. This file does the same on all shards, whether a server or the gateway has waited.

// timeoutEndedTxn reports whether number is that of a lock wait timeout for which p's server has
// rolled back the whole transaction. Even with innodb_rollback_on_timeout, it does not do so after
// a wait for a metadata lock.
func (b *Backend) timeoutEndedTxn(p *ShardSession, number uint16) bool {
	if number != errno.LockWaitTimeout {
		return false
	}
	rollsBack, err := rollsBackOnTimeout(b.ctx, p.Conn)
	// Without an answer, the transaction may be gone. Closing the connection makes that certain,
	// and the next statement or the commit reports it.
	if err != nil {
		_ = p.Conn.Kill() // it may be closed already
		return false
	}
	return rollsBack && p.Conn.Status()&wire.StatusInTrans == 0
}

// rollsBackOnTimeout asks a server for innodb_rollback_on_timeout.
func rollsBackOnTimeout(ctx context.Context, c *pool.Conn) (bool, error) {
	_, rows, err := c.QueryAll(ctx, "SELECT CAST(@@innodb_rollback_on_timeout + 0 AS BINARY) LIMIT 1")
	if err != nil {
		return false, err
	}
	if len(rows) != 1 {
		return false, wire.ErrMalformed
	}
	return rows[0][0].String() != "0", nil
}

// rowWaitError marks the timeout of a wait for rows outside the transaction's connections. No
// server has rolled the transaction back for it.
type rowWaitError struct{ error }

func (e rowWaitError) Unwrap() error { return e.error }

// markRowWait returns err, as a rowWaitError if it is a lock wait timeout.
func markRowWait(err error) error {
	if errno.Is(err, errno.LockWaitTimeout) {
		return rowWaitError{err}
	}
	return err
}

// isOwnRowWait reports whether err is an error 1205 of the gateway's that takes the place of a
// server's wait for a row lock. A wait for a schema change or a cutover takes the place of one for
// a metadata lock, and never ends the transaction.
func isOwnRowWait(err error) bool {
	_, isMarked := errors.AsType[rowWaitError](err)
	wasQueued := errcode.Has(err, errcode.HotRowTimeout) || errcode.Has(err, errcode.HotRowFull)
	awaitedKey := errcode.Has(err, errcode.KeyWaitTimeout) || errcode.Has(err, errcode.RowsKeepChanging)
	return isMarked || wasQueued || awaitedKey
}

// abortForOwnTimeout returns the error with which the client's transaction must be rolled back
// after a statement has failed with err, or nil if the transaction goes on.
func (b *Backend) abortForOwnTimeout(err error) error {
	t := &b.Tx
	hasTxn := t.explicit || !t.Autocommit && t.OnServers()
	if !hasTxn || !isOwnRowWait(err) {
		return nil
	}
	rollsBack := false
	ask := func(ctx context.Context, c *pool.Conn) (err error) {
		rollsBack, err = rollsBackOnTimeout(ctx, c)
		return err
	}
	var askErr error
	if len(t.shardSessions) > 0 {
		askErr = ask(b.ctx, t.shardSessions[0].Conn)
	} else {
		askErr = b.WithPooledConn(ask)
	}
	switch {
	case askErr != nil: // this error means a rollback to every client
		return errcode.Wrap(errcode.TxnRolledBack, askErr,
			"a lock wait has timed out, and no server reports innodb_rollback_on_timeout")
	case rollsBack:
		return err
	}
	return nil
}
