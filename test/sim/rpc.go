package sim

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// This file models the RPC service of package agent.

// checkTerm rejects RPCs from an old term.
func (a *agent) checkTerm(term uint64) error {
	if term < a.disk.term && !a.w.bug(bugIgnoresTerm) {
		return errOldTerm
	}
	a.disk.term = max(a.disk.term, term)
	return nil
}

// command runs an operation on the server after checking the term.
func (a *agent) command(p *engine.Proc, term uint64, do func(s *server) error) error {
	return a.operate(p, 10*time.Second, func() error {
		if err := a.checkTerm(term); err != nil {
			return err
		}
		s := a.server()
		if !s.Up() {
			return errDown
		}
		if !s.waitResponsive(p, 2*time.Second) {
			return errServerTimeout
		}
		err := do(s)
		if !s.Up() {
			err = errDown
		}
		return err
	})
}

// demoteCall demotes the primary and returns its final position. The agent persists the demotion
// first, so that it holds even if the server operation fails.
func (a *agent) demoteCall(p *engine.Proc, term uint64) (gtid.Position, error) {
	var at gtid.Position
	if err := a.checkTerm(term); err != nil {
		return at, err
	}
	a.noteRevocation()
	a.disk.demoted = max(a.disk.demoted, term)
	if a.stall() == tabletv1.Stall_STALL_HUNG {
		a.killedInTerm = term
		a.setFence("the primary was demoted")
		a.server().crash()
		return at, errDown
	}
	err := a.command(p, term, func(s *server) error {
		a.setFence("the primary was demoted")
		if !s.fenced() {
			p.Sleep(drainTime)
			if err := s.fence(p, 3*time.Second, false); err != nil {
				return err
			}
		}
		at = s.receivedPosition() // the promotion may not have applied the relay log
		required, err := gtid.Parse(a.w.flavor(), a.requiredBound())
		if err == nil {
			at, err = at.Union(required)
		}
		return err
	})
	return at, err
}

// undoDemoteCall rolls back a demotion.
func (a *agent) undoDemoteCall(p *engine.Proc, term uint64) error {
	if err := a.checkTerm(term); err != nil {
		return err
	}
	if v := a.view; v != nil && (v.shard.GetTerm() != term || v.shard.GetPrimary() != a.tab.alias) {
		return errRejected
	}
	a.disk.demoted = 0
	a.wake.Fire()
	return nil
}

// promoteCall makes the server the primary of a term.
func (a *agent) promoteCall(p *engine.Proc, term uint64, semiSync bool) error {
	return a.command(p, term, func(s *server) error {
		if a.disk.isDemoted(term) {
			return errRejected
		}
		a.disk.receiverStoppedPlus1 = 0
		a.step(lease.Campaign{Term: term})
		if err := a.promote(p, term, semiSync); err != nil {
			return err
		}
		if !s.readOnly && !s.offline {
			return nil
		}
		if err := a.unfence(p, term); err == nil {
			a.setFence("")
		}
		return nil // the reconcile loop completes the promotion
	})
}

// setSourceCall makes the server a replica.
func (a *agent) setSourceCall(p *engine.Proc, term uint64, src *tablet, acks bool) error {
	return a.command(p, term, func(*server) error {
		if v := a.view; v != nil && v.shard.GetTerm() == term && v.shard.GetPrimary() == a.tab.alias &&
			!a.disk.isDemoted(term) {
			return errRejected
		}
		a.disk.receiverStoppedPlus1 = 0
		a.setFence("the shard's primary is " + src.alias)
		return a.replicate(p, src, acks, false)
	})
}

// progress is a replica's response after its receiver was stopped.
type progress struct {
	received       *string // nil if the server may have lost transactions
	required       *string
	applied        string
	grantRemaining time.Duration
}

// stopReceiverCall stops the receiver, and keeps it stopped in this term.
func (a *agent) stopReceiverCall(p *engine.Proc, term uint64) (progress, error) {
	var out progress
	if err := a.checkTerm(term); err != nil {
		return out, err
	}
	a.noteRevocation()
	a.disk.revoked, a.disk.receiverStoppedPlus1 = max(a.disk.revoked, term), term+1
	err := a.command(p, term, func(s *server) error {
		s.stopReceiver()
		if a.w.bug(bugStopsApplierToo) {
			s.stopReplication()
		}
		out = progress{required: a.unmetPosition(), applied: s.position()}
		if out.required != nil && *out.required == "" {
			out.received = new(s.receivedText())
		}
		return nil
	})
	out.grantRemaining = a.voter.Remaining(a.boot())
	return out, err
}

// startReceiverCall restarts the receiver.
func (a *agent) startReceiverCall(p *engine.Proc, term uint64) error {
	if err := a.checkTerm(term); err != nil {
		return err
	}
	a.disk.receiverStoppedPlus1 = 0
	return a.command(p, term, func(s *server) error {
		if !s.replaying {
			s.startReceiver()
		}
		return nil
	})
}

// waitForPositionCall waits until the server has applied a position.
func (a *agent) waitForPositionCall(p *engine.Proc, at gtid.Position, limit time.Duration) (bool, error) {
	s := a.server()
	reached := func() bool {
		o := gtid.Compare(s.executed(), at)
		return o == gtid.Equal || o == gtid.Ahead
	}
	p.Until(limit, 20*time.Millisecond, func() bool { return !s.usable() || reached() })
	if !s.usable() {
		return false, errDown
	}
	return reached(), nil
}

// fenceServerCall fences another tablet's server over SQL. readOnly reports whether the server
// became read-only.
func (a *agent) fenceServerCall(p *engine.Proc, term uint64, t *tablet) (readOnly bool, err error) {
	if err := a.checkTerm(term); err != nil {
		return false, err
	}
	if v := a.view; v != nil && v.shard.GetTerm() > term {
		return false, errRejected
	}
	_, err = engine.Call(p, t.server.Actor, 3*time.Second, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, t.server.fence(q, time.Second, false)
	})
	if errors.Is(err, errBlocked) {
		return false, nil
	}
	return err == nil, err
}
