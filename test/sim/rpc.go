package sim

import (
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// What agents answer to calls: service of package agent.

// admit refuses the calls of a reign that is over.
func (a *agent) admit(term uint64) error {
	if term < a.disk.term && !a.w.bug(bugIgnoresTerm) {
		return errOldTerm
	}
	a.disk.term = max(a.disk.term, term)
	return nil
}

// command is an operation on the server.
func (a *agent) command(p *engine.Proc, term uint64, do func(s *server) error) error {
	return a.operate(p, 10*time.Second, func() error {
		if err := a.admit(term); err != nil {
			return err
		}
		s := a.server()
		if !s.Up() {
			return errDown
		}
		if !s.sql(p, 2*time.Second) {
			return errSlow
		}
		err := do(s)
		if !s.Up() {
			err = errDown
		}
		return err
	})
}

// demoteCall ends a reign and says the final position. The agent remembers it first, whatever its server does.
func (a *agent) demoteCall(p *engine.Proc, term uint64) (gtid.Position, error) {
	var at gtid.Position
	if err := a.admit(term); err != nil {
		return at, err
	}
	a.ends()
	a.disk.demoted = max(a.disk.demoted, term)
	err := a.command(p, term, func(s *server) error {
		a.setFence("the reign was ended by a demotion")
		if !s.closed() {
			p.Sleep(drainTime)
			if err := s.fence(p, 3*time.Second, false); err != nil {
				return err
			}
		}
		at = s.executed()
		if text := s.receivedText(); s.source != nil && text != nil { // it has not applied all before its reign
			received, err := gtid.Parse(a.w.family(), *text)
			if err == nil {
				at, err = at.Union(received)
			}
			return err
		}
		return nil
	})
	return at, err
}

// undoDemoteCall takes a demotion back.
func (a *agent) undoDemoteCall(p *engine.Proc, term uint64) error {
	if err := a.admit(term); err != nil {
		return err
	}
	if v := a.view; v != nil && (v.shard.GetTerm() != term || v.shard.GetPrimary() != a.tab.alias) {
		return errRefusal
	}
	a.disk.demoted = 0
	a.wake.Fire()
	return nil
}

// promoteCall makes the server the primary of a term.
func (a *agent) promoteCall(p *engine.Proc, term uint64, semiSync bool) error {
	return a.command(p, term, func(s *server) error {
		if a.disk.isDemoted(term) {
			return errRefusal
		}
		a.disk.heldPlus1 = 0
		a.step(lease.Seek{Term: term})
		if err := a.promote(p, term, semiSync); err != nil {
			return err
		}
		if !s.readOnly && !s.offline {
			return nil
		}
		if err := a.open(p, term); err == nil {
			a.setFence("")
		}
		return nil // the agent goes on
	})
}

// setSourceCall makes the server a replica.
func (a *agent) setSourceCall(p *engine.Proc, term uint64, src *tablet, acks bool) error {
	return a.command(p, term, func(*server) error {
		if v := a.view; v != nil && v.shard.GetTerm() == term && v.shard.GetPrimary() == a.tab.alias && !a.disk.isDemoted(term) {
			return errRefusal
		}
		a.disk.heldPlus1 = 0
		a.setFence("the shard's primary is " + src.alias)
		return a.replicate(p, src, acks, false)
	})
}

// progress is what a replica says when its receiver was stopped.
type progress struct {
	received *string // nil if the server does not know
	applied  string
	bound    time.Duration
}

// stopReceiverCall stops the receiver, and keeps it stopped in this term.
func (a *agent) stopReceiverCall(p *engine.Proc, term uint64) (progress, error) {
	var out progress
	if err := a.admit(term); err != nil {
		return out, err
	}
	a.ends()
	a.disk.revoked, a.disk.heldPlus1 = max(a.disk.revoked, term), term+1
	err := a.command(p, term, func(s *server) error {
		if s.stopReceiver(); a.w.bug(bugStopsApplierToo) {
			s.stopReplication()
		}
		out = progress{received: s.receivedText(), applied: s.position()}
		if s.source == nil {
			out.received = &out.applied
		}
		return nil
	})
	out.bound = a.witness.Bound(a.boot())
	return out, err
}

// startReceiverCall lets the receiver run again.
func (a *agent) startReceiverCall(p *engine.Proc, term uint64) error {
	if err := a.admit(term); err != nil {
		return err
	}
	a.disk.heldPlus1 = 0
	return a.command(p, term, func(s *server) error {
		s.startReceiver()
		return nil
	})
}

// reachCall waits until the server has applied a position.
func (a *agent) reachCall(p *engine.Proc, at gtid.Position, limit time.Duration) (bool, error) {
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

// fenceServerCall fences the server of another tablet over SQL; readOnly says whether it got that far.
func (a *agent) fenceServerCall(p *engine.Proc, term uint64, t *tablet) (readOnly bool, err error) {
	if err := a.admit(term); err != nil {
		return false, err
	}
	if v := a.view; v != nil && v.shard.GetTerm() > term {
		return false, errRefusal
	}
	_, err = engine.Call(p, t.server.Actor, 3*time.Second, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, t.server.fence(q, time.Second, false)
	})
	if errors.Is(err, errBlocked) {
		return false, nil
	}
	return err == nil, err
}

// rejoinCall makes a server that has transactions of its own a copy of the primary's.
func (a *agent) rejoinCall(p *engine.Proc, term uint64, src *tablet) error {
	return a.command(p, term, func(s *server) error {
		if v := a.view; v == nil || v.shard.GetPrimary() == a.tab.alias || v.shard.GetTerm() != term {
			return errRefusal
		}
		if err := s.fence(p, time.Second, true); err != nil {
			return err
		}
		log, err := engine.Call(p, src.server.Actor, 2*time.Second, func(*engine.Proc) ([]*txn, error) {
			return append([]*txn(nil), src.server.log[:src.server.visible]...), nil
		})
		if err != nil || !s.sql(p, lookTime) {
			return errSlow
		}
		s.forgetSource()
		s.crash()
		s.log, s.visible, s.cachedLen, s.cachedSet = log, len(log), 0, gtid.Set{}
		s.start(false)
		return nil
	})
}
