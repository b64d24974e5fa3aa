package backend

import (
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
	// An operator needs DDL and SHOW to find and end an overload.
	isAdministration := p.Class == plan.DDL || p.Class == plan.Show
	b.work = overload.Statement{
		Flow: flow, Text: text, MayLock: p.Class != plan.Read || p.Locks || p.Writes(),
		IsByKey:     p.LockedRow != nil && !flow.InTransaction,
		IsProtected: b.holder.Holds() || isAdministration,
	}
	b.holder.Statement = &b.work
}

// EndWork ends the statement of BeginWork, if there is one. No query may be running.
func (b *Backend) EndWork() { b.holder.Statement = nil }
