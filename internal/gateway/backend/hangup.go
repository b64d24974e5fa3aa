package backend

import (
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// HangUpPolicy says what happens to the running statement if its client disconnects.
type HangUpPolicy int32

// The policies.
const (
	// Finish lets the statement run to its end, as a server does with a write.
	Finish HangUpPolicy = iota
	// StopIfUnsent stops the statement until it gets a connection, and then becomes Finish.
	StopIfUnsent
	// Stop kills the statement wherever it is.
	Stop
	// stopped is final. The session runs nothing more, because the kill may arrive at any time.
	stopped
)

// HangUpPolicyOf returns the policy for a plan, or for a local statement if p is nil.
func HangUpPolicyOf(p *plan.Plan) HangUpPolicy {
	switch {
	case p == nil:
		return Finish
	case !p.MayWrite():
		return Stop
	case p.Class == plan.Write, p.CallsWriter, p.IsCall:
		return StopIfUnsent
	}
	return Finish // DDL can change the topology before it needs a connection
}

// hangUpState has the current HangUpPolicy. Each change is a compare-and-swap, so a write is either
// stopped or sent, and never both.
type hangUpState struct{ policy atomic.Int32 }

func (h *hangUpState) load() HangUpPolicy { return HangUpPolicy(h.policy.Load()) }

func (h *hangUpState) swap(old, next HangUpPolicy) bool {
	return h.policy.CompareAndSwap(int32(old), int32(next))
}

// SetHangUpPolicy applies until its next call. It fails with errcode.Killed once StopForHangUp has
// returned true.
func (b *Backend) SetHangUpPolicy(policy HangUpPolicy) error {
	// The statement could use one of these connections without a call of noteConnected.
	if policy == StopIfUnsent && b.HoldsConns() {
		policy = Finish
	}
	if old := b.hangUp.load(); old == stopped || !b.hangUp.swap(old, policy) {
		return errcode.New(errcode.Killed)
	}
	return nil
}

// HoldsConns reports whether the session has a server connection. Without one it has no locks.
func (b *Backend) HoldsConns() bool { return b.holder.Holds() || len(b.Tx.shardSessions) > 0 }

// StopForHangUp reports whether the session of a client that has disconnected may be killed now. If
// so, the caller must kill it. It is safe for concurrent use.
func (b *Backend) StopForHangUp() bool {
	return b.hangUp.swap(StopIfUnsent, stopped) || b.hangUp.swap(Stop, stopped)
}

// noteConnected must be called before a statement uses a connection that it has just got. After an
// error it must send nothing.
func (b *Backend) noteConnected() error {
	if b.hangUp.swap(StopIfUnsent, Finish) || b.hangUp.load() != stopped {
		return nil
	}
	// Without the kill, which may not have arrived yet, the caller would try another server.
	reason := errcode.New(errcode.Killed)
	b.Kill(reason)
	return reason
}

// MayBlockOthers reports whether the session's earlier statements may have locked rows or tables.
func (b *Backend) MayBlockOthers() bool { return b.mayHaveRowLocks() || b.Tx.locked }
