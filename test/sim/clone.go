package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/suspend"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// This file models the packages agent/rejoin and agent/clone.

const (
	cloneReceiving  = tabletv1.ClonePhase_CLONE_PHASE_RECEIVING
	cloneReady      = tabletv1.ClonePhase_CLONE_PHASE_READY
	cloneInstalling = tabletv1.ClonePhase_CLONE_PHASE_INSTALLING
	cloneJoining    = tabletv1.ClonePhase_CLONE_PHASE_JOINING
	cloneDone       = tabletv1.ClonePhase_CLONE_PHASE_DONE
	cloneFailed     = tabletv1.ClonePhase_CLONE_PHASE_FAILED
)

const (
	minCopyTime, maxCopyTime = time.Second, 6 * time.Second
	copyInterval             = 250 * time.Millisecond
)

var errUnsaved = errors.New("the binlogs no longer have the errant transactions")

// cloneRecord is the persistent state of a tablet's most recent clone.
type cloneRecord struct {
	id, failure string
	donor       *tablet
	phase       tabletv1.ClonePhase
	// data holds the copy until it replaces the server's data.
	data []*txn
	// inherited is the number of transactions in an installed clone that has never replicated.
	inherited int
}

func (c *cloneRecord) fail(err error) { c.phase, c.failure, c.data = cloneFailed, err.Error(), nil }

func (c *cloneRecord) status() *tabletv1.CloneStatus {
	if c.id == "" {
		return nil
	}
	return &tabletv1.CloneStatus{Id: new(c.id), Donor: &c.donor.alias, Phase: c.phase.Enum(), Error: new(c.failure)}
}

// checkReplicaRequest rejects a request unless the agent knows that it is a replica in that term.
func (a *agent) checkReplicaRequest(term uint64) error {
	if err := a.checkTerm(term); err != nil {
		return err
	}
	if v := a.view; v == nil || v.shard.GetPrimary() == a.tab.alias || v.shard.GetTerm() != term {
		return errRejected
	}
	return nil
}

// primaryHistory returns the primary's executed transactions once it has begun its term.
func (a *agent) primaryHistory(p *engine.Proc) ([]*txn, error) {
	term, s := a.view.shard.GetTerm(), a.w.tablet(a.view.shard.GetPrimary()).server
	return engine.Call(p, s.Actor, 2*time.Second, func(*engine.Proc) ([]*txn, error) {
		if s.lastTerm() != term {
			return nil, errors.New("the primary has not begun its term")
		}
		return slices.Clone(s.binlog[:s.executedLen()]), nil
	})
}

// saveErrant fails unless the server's errant transactions can be saved.
func (a *agent) saveErrant(p *engine.Proc) error {
	history, err := a.primaryHistory(p)
	if s := a.server(); err == nil &&
		len(lacking(history, s.binlog[min(a.disk.clone.inherited, s.purged):s.purged])) > 0 {
		return errUnsaved
	}
	return err
}

func (a *agent) saveErrantCall(p *engine.Proc, term uint64) error {
	if err := a.checkReplicaRequest(term); err != nil {
		return err
	}
	// The binlogs of a damaged server are read from its disk.
	if !a.tab.damaged && !a.server().waitResponsive(p, rpcTimeout) {
		return errServerTimeout
	}
	return a.saveErrant(p)
}

// cloneCall starts a clone. Repeating an ID has no effect unless that clone has failed.
func (a *agent) cloneCall(term uint64, id string, donor *tablet) error {
	c := &a.disk.clone
	if err := a.checkReplicaRequest(term); err != nil || c.id == id && c.phase != cloneFailed {
		return err
	}
	if c.phase == cloneInstalling {
		return errRejected
	}
	a.abandonCloneCall(c.id)
	*c = cloneRecord{id: id, donor: donor, phase: cloneReceiving, inherited: c.inherited}
	a.transfer = a.Spawn(func(p *engine.Proc) {
		if err := a.copyFrom(p, donor); err != nil {
			c.fail(err)
			return
		}
		c.phase, c.data = cloneReady, slices.Clone(donor.server.binlog[:donor.server.visible])
	})
	return nil
}

// copyFrom waits for the transfer. It makes no progress while the donor has blocked commits.
func (a *agent) copyFrom(p *engine.Proc, donor *tablet) error {
	if donor.donating {
		return errors.New("too many concurrent clones")
	}
	donor.donating = true
	defer func() { donor.donating = false }()
	// MySQL copies between the servers. On MariaDB, the donor's agent streams a backup.
	from, via := donor.server, a.server().Actor
	if from.mariadb {
		via = donor.agent.Actor
	} else if a.tab.damaged { // the agent runs a temporary server
		via = a.Actor
	}
	starts := from.Incarnation() + via.Incarnation()
	var idle time.Duration
	for left := a.w.Between(minCopyTime, maxCopyTime); left > 0; {
		p.Sleep(copyInterval)
		linked := a.w.Linked(a.Host, donor.host)
		switch {
		case linked && (!from.Up() || !via.Up() || from.Incarnation()+via.Incarnation() != starts):
			return errConnKilled
		case a.server().diskFull:
			return errDiskFull
		case linked && !from.Paused() && !via.Paused() && from.ackWait() < time.Second && len(from.stuck) == 0:
			left, idle = left-copyInterval, 0
		case idle >= clone.StallTimeout:
			return errors.New("the clone makes no progress")
		default:
			idle += copyInterval
		}
	}
	return nil
}

// abandonCloneCall aborts a clone that is not installed.
func (a *agent) abandonCloneCall(id string) {
	if c := &a.disk.clone; c.id == id && (c.phase == cloneReceiving || c.phase == cloneReady) {
		if a.transfer != nil {
			a.transfer.End()
		}
		c.fail(errors.New("the clone was abandoned"))
	}
}

func (a *agent) installCloneCall(p *engine.Proc, term uint64, id string) error {
	if err := a.saveErrantCall(p, term); err != nil {
		return err
	}
	switch c := &a.disk.clone; {
	case c.id != id || c.phase == cloneReceiving || c.phase == cloneFailed:
		return errRejected
	case c.phase == cloneReady:
		c.phase = cloneInstalling
		a.wake.Fire()
	}
	return nil
}

// advanceClone stops the server and replaces its data, if an installation is pending. The clone has
// no binlogs.
func (a *agent) advanceClone(p *engine.Proc, primary bool) error {
	c, s := &a.disk.clone, a.server()
	if c.phase != cloneInstalling || c.data == nil {
		return nil
	}
	if primary {
		c.fail(errors.New("the tablet has become the primary"))
		return nil
	}
	if _, err := a.primaryHistory(p); err != nil {
		return err
	}
	s.crash()
	if err := a.saveErrant(p); err != nil {
		if errors.Is(err, errUnsaved) {
			c.fail(err)
		}
		return err
	}
	a.disk.required, a.disk.armed = requiredPosition{unknownPosition, a.disk.term}, 0
	s.binlog, s.purged, c.inherited, c.data = c.data, len(c.data), len(c.data), nil
	s.truncate(len(s.binlog))
	s.source, s.relay, s.stray = nil, nil, nil
	a.tab.damaged = false
	s.renumber() // MySQL generates a new UUID, and clone.Cloner.Adopt renumbers MariaDB
	return nil
}

// reconcileSuspension suspends writes on the primary if a clone could not finish otherwise, and
// reports whether the server must stay fenced.
func (a *agent) reconcileSuspension(p *engine.Proc, term uint64, open bool) (bool, error) {
	s := a.server()
	state := suspend.State{
		Suspended: a.suspendedTerm == term, NoAcker: s.clients() < durability.Acks,
		Cloning: a.w.spec.Durability != "none" && durability.CountRestoring(a.w.records(a.view), a.tab.alias) > 0,
	}
	if open {
		state.AckWait = s.ackWait()
	}
	if !state.Needed() || a.w.bug(bugNeverSuspends) {
		a.suspendedTerm = 0
		return false, nil
	}
	a.suspendedTerm, a.ownType = term, topov1.TabletType_TABLET_TYPE_PRIMARY
	a.setFence(suspend.Reason)
	if !s.fenced() {
		a.w.log("%s suspends writes", a.tab.alias)
		a.w.trigger(writesSuspended)
		clear(s.dumps)
		if err := s.fence(p, 10*time.Second, true); err != nil {
			return true, err
		}
	}
	s.semiSyncSource = true
	return true, nil
}
