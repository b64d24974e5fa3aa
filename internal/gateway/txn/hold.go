package txn

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/capacity"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// hold is a participant's running call of redo.Steps.Hold.
type hold struct {
	link   *link
	ticket redo.Ticket
	call   *client.Rows
}

// lockRecord deletes the redo record inside the participant's transaction, and leaves the
// connection waiting for the decision in the hold step. The result counts the deleted rows.
func (c *Committer) lockRecord(ctx context.Context, p *Participant, id string) (wire.OK, error) {
	if c.hooks.has(NoHold) {
		return deleteRecord(ctx, p.Conn, id)
	}
	l, ticket, err := c.links.ticket(p.Conn.Pool())
	if err != nil {
		return wire.OK{}, err
	}
	call, err := p.Conn.Query(ctx, steps(p.Conn).Hold(id, ticket))
	if err == nil {
		// The step sends this result after it has locked the record, and then waits for the
		// decision.
		for call.Next() {
		}
		err = call.Err()
	}
	if err == nil {
		p.hold = &hold{l, ticket, call}
		return wire.OK{Affected: 1, Status: call.OK().Status}, nil
	}
	l.retire(ticket.Lock())
	l.wake() // the step may be waiting although its response was lost
	if errno.Is(err, redo.NoRecord) {
		return wire.OK{}, nil
	}
	return wire.OK{}, err
}

// checkHolds fails if a participant has left the hold step, for example because it was killed.
func checkHolds(parts []Participant) error {
	for i := range parts {
		if p := &parts[i]; p.hold != nil {
			if err := p.Conn.Wire().CheckIdle(); err != nil {
				return errcode.Wrap(errcode.TxnRolledBack, err, "the server of "+p.name()+" ended it")
			}
		}
	}
	return nil
}

// end commits or rolls back the participants concurrently and returns the error of each.
func end(ctx context.Context, id string, parts []Participant, v redo.Decision) []error {
	sql := []byte("ROLLBACK")
	if v == redo.Commit {
		sql = []byte("COMMIT")
	}
	signaling, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	// All participants get the decision before the first response is awaited, so they commit in
	// parallel.
	idle := make([]client.Pending, len(parts))
	for i := range parts {
		if p := &parts[i]; p.hold == nil {
			idle[i] = p.Conn.Send(ctx, sql)
		} else {
			server := p.Conn.Pool()
			p.hold.link.signal(p.hold.ticket, v, func() { signalByKey(signaling, server, id, v) })
		}
	}
	errs := make([]error, len(parts))
	for i := range parts {
		p := &parts[i]
		if p.hold == nil {
			_, errs[i] = idle[i].Wait()
			continue
		}
		errs[i] = p.hold.call.Close()
		p.hold.link.retire(p.hold.ticket.Outcome(v))
		p.hold = nil
		if errno.Is(errs[i], errno.Interrupted) {
			// KILL QUERY leaves the transaction open. It may also have hit the commit, so the error
			// stands.
			_, err := p.Conn.Send(ctx, sql).Wait()
			errs[i] = errors.Join(errs[i], err)
		}
	}
	return errs
}

// signalByKey signals a decision on a new connection, until ctx is done. If that fails, the agent
// signals it.
func signalByKey(ctx context.Context, p *pool.Pool, id string, v redo.Decision) {
	if c, err := p.DialUnpooled(ctx, capacity.Commit, redo.Signal(id, v, p.RecordKey())); err == nil {
		<-ctx.Done()
		_ = c.Close() // this releases the lock in any case
	}
}

// abandon leaves prepared participants to recovery, and returns their connections, which it has
// closed. Those in the hold step keep their row locks.
func abandon(parts []Participant) (broken []*pool.Conn) {
	for i := range parts {
		p := &parts[i]
		_ = p.Conn.Kill() // it may be closed already
		if p.hold != nil {
			_ = p.hold.call.Close() // it fails, because the socket is closed
			// A ticket that is released without an outcome tells the step that it is an orphan.
			p.hold.link.retire(p.hold.ticket.Lock())
			p.hold.link.wake()
			p.hold = nil
		}
		broken = append(broken, p.Conn)
	}
	return broken
}
