package backend

import (
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// A command can have several parts: the statements of a multi-statement query, the executions of a
// bulk, or the expressions of SET and DO. Its client sees one error, and repeats them all. Once a
// part may have written, the gateway therefore must not shed or drop the rest, or invite a retry.

// Change is what one part of a command may have done to the data.
type Change int

// The changes.
const (
	Unchanged   Change = iota
	Uncommitted        // a rollback of the session's transaction undoes it
	Permanent
)

// commandWrites describes the finished parts of the running command.
type commandWrites struct {
	parts   int    // that may have written
	change  Change // the most lasting one
	commits uint64 // Backend.commits after the latest part
}

// ChangeOf returns the change of a plan that has just run. p may be nil.
func (b *Backend) ChangeOf(p *plan.Plan) Change {
	if p == nil || !p.MayWrite() {
		return Unchanged
	}
	mayCommit := p.Class == plan.DDL || MayOpenTxn(p) && !p.KeepsTxn
	// Nontransactional does not follow a query through its views, so nothing proves that a rollback
	// undoes the writes of its functions.
	mayOutlastRollback := p.Nontransactional.Table != "" || p.CallsWriter
	if mayCommit || mayOutlastRollback || !b.Tx.clientControlled() {
		return Permanent
	}
	return Uncommitted
}

// EndPart records a part of the running command that has taken effect. If the part has committed a
// transaction with writes, its change counts as Permanent.
func (b *Backend) EndPart(change Change) {
	if b.commits != b.command.commits {
		change = Permanent
	}
	if change != Unchanged {
		b.command = commandWrites{parts: b.command.parts + 1, change: max(b.command.change, change), commits: b.commits}
	}
}

// PartsWritten returns how many finished parts of the running command may have written.
func (b *Backend) PartsWritten() int { return b.command.parts }

// IsPartlyApplied reports whether the writes of such a part may still be in effect.
func (b *Backend) IsPartlyApplied() bool {
	return b.command.change == Permanent || b.command.change == Uncommitted && b.Tx.OnServers()
}

// mayWrite is plan.Plan.MayWrite for one query of the statement.
func (r *Statement) mayWrite(q exec.Query) bool {
	callsWriter := r.plan != nil && r.plan.CallsWriter
	return q.Write || callsWriter && !q.Internal
}
