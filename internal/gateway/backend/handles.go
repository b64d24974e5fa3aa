package backend

import (
	"encoding/binary"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Describe prepares a statement on the target and returns its parameter and column definitions.
func (b *Backend) Describe(to Target, text *pool.Statement) (params, cols []wire.Column, err error) {
	params, cols, err = b.describeAsCaller(to, text)
	if b.definer != nil && isServersDenial(err) {
		return b.describeAsDefiner(to.Shard, text)
	}
	return params, cols, err
}

// describeAsDefiner is Describe for the dynamic SQL of a definer, on a connection of that user. If
// that connection cannot tell, it returns no definitions and leaves any error to the execution.
func (b *Backend) describeAsDefiner(
	sh *discovery.Shard, text *pool.Statement,
) (params, cols []wire.Column, err error) {
	if b.Tx.locked { // that connection could wait for the session's own locks
		return nil, nil, nil
	}
	ep, err := b.Endpoint(sh, false)
	if err != nil {
		return nil, nil, err
	}
	c, err := b.connectScratch(b.WaitContext(), sh, ep, b.definerIdentity, b.Class, b.Settings)
	if err != nil {
		return nil, nil, b.ConnectError(ep, err)
	}
	params, cols, err = b.describeOn(c, text)
	my, isAnswer := errors.AsType[*wire.MySQLError](err)
	if err != nil && (!isAnswer || route.IsUnreachable(my)) {
		c.Discard()
		return nil, nil, errcode.Wrap(errcode.ServerLost, err, ep.Addr)
	}
	c.Release()
	// This connection lacks the session's temporary tables.
	p := b.Tx.find(sh)
	mayHaveTemporary := p != nil && (p.tempTables || p.Conn.Dirty)
	if err != nil && mayHaveTemporary {
		return nil, nil, nil
	}
	return params, cols, err
}

func (b *Backend) describeAsCaller(to Target, text *pool.Statement) (params, cols []wire.Column, err error) {
	sh := to.Shard
	// Only the session's own connection sees its temporary tables, and is not blocked by its locks.
	if p := b.Tx.find(sh); p != nil {
		if err := b.refreshGrants(b.WaitContext(), p); err != nil {
			return nil, nil, b.HandleError(err)
		}
		if err := b.selectDatabase(b.WaitContext(), p, sh.Database); err != nil {
			return nil, nil, b.HandleError(err)
		}
		if params, cols, err = b.describeOn(p.Conn, text); err != nil {
			err = b.describeFailed(p, err)
		}
		return params, cols, err
	}
	ep, err := b.Endpoint(sh, false)
	if err != nil {
		return nil, nil, err
	}
	// Preparing has no effect, so it can be repeated unless it crashes servers.
	buffering := route.BufferState{Choice: to.Choice}
	for attempt := 0; ; attempt++ {
		c, err := b.Get(&buffering, sh, ep, false)
		if err != nil {
			if next, ok := b.BufferIfUnreachable(b.WaitContext(), &buffering, sh, ep, err); ok {
				ep = next
				continue
			}
			return nil, nil, buffering.ErrOr(b.ConnectError(ep, err))
		}
		params, cols, err = b.describeOn(c, text)
		var my *wire.MySQLError
		if err == nil || errors.As(err, &my) && !route.IsUnreachable(my) {
			c.Release()
			return params, cols, err
		}
		c.Discard()
		if refusal := b.Crashes.Check(); refusal != nil {
			return nil, nil, refusal
		}
		if next := b.SubstituteAfterLoss(b.WaitContext(), &buffering, sh); next != nil {
			ep = next
			continue
		}
		// The server may just have closed one idle connection. A second loss suggests that it is
		// down.
		if attempt == 0 {
			continue
		}
		next, ok := b.Route.Buffer(b.WaitContext(), &buffering, sh, ep)
		if !ok {
			return nil, nil, buffering.ErrOr(errcode.Wrap(errcode.ServerLost, err, ep.Addr))
		}
		ep = next
	}
}

// describeFailed rolls back the transaction if err means that the shard session's connection was
// lost.
func (b *Backend) describeFailed(p *ShardSession, err error) error {
	// The server has only rejected the text, which leaves the transaction as it was.
	if my, ok := errors.AsType[*wire.MySQLError](err); ok && !route.IsDisconnect(my) {
		return err
	}
	reason := p.LossReason()
	b.Drop(p)
	b.Rollback()
	return errcode.Wrap(errcode.TxnRolledBack, err, reason)
}

func (b *Backend) describeOn(c *pool.Conn, text *pool.Statement) (params, cols []wire.Column, err error) {
	// A server sends the definitions only when it prepares, and they may have changed since.
	if id, ok := c.Handle(text); ok {
		if err := CloseHandle(c, id); err != nil {
			return nil, nil, err
		}
		c.RemoveHandle(text)
	}
	b.Watch(c) // preparing blocks while the table is locked
	ps, err := c.Prepare(b.ctx, text.SQL)
	b.Unwatch(c)
	if err != nil {
		return nil, nil, err
	}
	return ps.Params, ps.Columns, b.CacheHandle(c, text, ps.ID)
}

// CacheHandle caches a prepared statement handle on c for reuse by any session. If the cache is
// full, it closes the oldest handle.
func (b *Backend) CacheHandle(c *pool.Conn, text *pool.Statement, id uint32) error {
	if old, evict := c.CacheHandle(text, id); evict {
		return CloseHandle(c, old)
	}
	return nil
}

// CloseHandle sends COM_STMT_CLOSE, which has no response.
func CloseHandle(c *pool.Conn, id uint32) error {
	w := c.Wire()
	w.SetSeq(0)
	if err := w.WritePacket(binary.LittleEndian.AppendUint32([]byte{wire.ComStmtClose}, id)); err != nil {
		return err
	}
	return w.Flush()
}

// Handle returns the statement's handle on c for an execution with the given param.Signature,
// preparing the statement if necessary. The error is either a *ConnLostError or the server's error
// for the statement.
func (b *Backend) Handle(c *pool.Conn, text *pool.Statement, signature uint64) (uint32, error) {
	if id, ok := c.Handle(text); ok {
		previous := c.Signature(text)
		if previous == signature {
			return id, nil
		}
		if previous == 0 { // the handle still has the derived types
			c.SetSignature(text, signature)
			return id, nil
		}
		// MySQL would convert the values to the types of an earlier execution, which may be another
		// client's. After one integer for a VARCHAR column, it would store '007' as '7'.
		c.RemoveHandle(text)
		if err := CloseHandle(c, id); err != nil {
			return 0, &ConnLostError{Err: err}
		}
	}
	b.Watch(c) // preparing blocks while the table is locked
	ps, err := c.Prepare(b.ctx, text.SQL)
	b.Unwatch(c)
	if err != nil {
		var my *wire.MySQLError
		if errors.As(err, &my) && !route.IsDisconnect(my) {
			return 0, err
		}
		// Sent stays false, because preparing executes nothing.
		return 0, &ConnLostError{Err: err}
	}
	if err := b.CacheHandle(c, text, ps.ID); err != nil {
		return 0, &ConnLostError{Err: err}
	}
	c.SetSignature(text, signature)
	return ps.ID, nil
}
