package agent

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/suspend"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

// reconcileSuspension suspends writes on the primary if a clone could not finish otherwise, and
// reports whether the server must stay fenced. open is true if the server is writable.
//
// The suspension is not persisted. A restarted agent enables writes with semi-sync on, and suspends
// them again when its heartbeat blocks.
func (a *Agent) reconcileSuspension(ctx context.Context, rp *repl.Repl, d desiredState, open bool) (bool, error) {
	s := suspend.State{Suspended: a.suspendedTerm.Load() == d.Term, Cloning: d.Cloning}
	if last, _ := a.hub.Last(); open && last.GetSemiSync().GetWaitingForAck() {
		s.AckWait = last.GetServer().GetCommitBlockedFor().AsDuration()
	}
	if s.Cloning {
		connected, err := rp.HasAcker(ctx)
		if err != nil {
			return false, err
		}
		s.NoAcker = !connected
	}
	if !s.Needed() {
		if a.suspendedTerm.Swap(0) == d.Term {
			a.log.Info("writes_resumed", "term", d.Term)
		}
		return false, nil
	}
	if a.suspendedTerm.Swap(d.Term) != d.Term {
		a.log.Warn("writes_suspended", "term", d.Term, "reason", suspend.Reason)
	}
	a.setFence(suspend.Reason)
	a.setOwnType(topov1.TabletType_TABLET_TYPE_PRIMARY)
	a.setReady(false)
	a.redo.Stop()
	if err := rp.SuspendWrites(ctx); err != nil {
		return true, fmt.Errorf("suspend writes: %w", err)
	}
	return true, nil
}
