package backend

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// BeginWork subjects the connections that the running statement takes to the admission of their
// servers, until EndWork. text is that of the flow's digest. Only the first call for a statement
// has an effect, so that its later steps and attempts count as work that has started.
func (b *Backend) BeginWork(flow overload.Flow, text string, p *plan.Plan) {
	if b.holder.Statement != nil {
		return
	}
	flow.InTransaction = b.Tx.Active()
	flow.WasLight = flow.InTransaction && b.holder.WasLight()
	// An operator needs DDL and SHOW to find and end an overload.
	isAdministration := p.Class == plan.DDL || p.Class == plan.Show
	locksReads := p.Locks || flow.InTransaction && b.isSerializable()
	b.workHasStarted.Store(false)
	b.workHasLocks.Store(false)
	b.work = overload.Statement{
		HasStarted: &b.workHasStarted, HasLocks: &b.workHasLocks,
		Flow: flow, Text: text, MayLock: p.MayWrite() || locksReads,
		IsByKey:     p.LockedRow != nil && !flow.InTransaction,
		IsProtected: b.holder.Holds() || isAdministration || b.PartsWritten() > 0,
	}
	b.holder.Statement = &b.work
	if len(b.Tx.shardSessions) > 0 && !isAdministration {
		b.firstConn = b.Tx.shardSessions[0].Conn
		b.followUp = b.work
		b.followUpBegan = time.Now()
		b.followUp.Flow = flow.AsFollowUp()
		b.followUp.IsByKey = p.LockedRow != nil
		// No deadlock detector sees the queue, so a session must not wait there for statements that
		// its own locks block. Plain reads never wait for a row.
		mayBlockOthers := b.work.MayLock && b.mayHaveRowLocks()
		b.followUp.IsProtected = mayBlockOthers || b.Tx.locked || b.HoldsNamedLock()
	}
}

// EndWork ends the statement of BeginWork, if there is one. No query may be running.
func (b *Backend) EndWork() {
	b.holder.Statement = nil
	if b.firstConn == nil {
		return
	}
	b.firstConn = nil
	for _, p := range b.Tx.shardSessions {
		p.Conn.EndFollowUp()
	}
}

// admitFollowUp waits until p's server has room for the running statement, if that is not the first
// of its transaction. It fails only if the statement is killed.
func (b *Backend) admitFollowUp(ctx context.Context, p *ShardSession) error {
	if b.firstConn == nil {
		return nil
	}
	if err := p.Conn.BeginFollowUp(ctx, &b.followUp, b.firstConn, b.followUpBegan); err != nil {
		return b.orInterrupted(err)
	}
	return nil
}
