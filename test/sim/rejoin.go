package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

// This file models the workflows of package orch/rejoin.

const (
	clonePollInterval  = 500 * time.Millisecond
	evidenceTimeout    = 2 * time.Minute
	stuckTimeout       = 30 * time.Second
	stuckCheckInterval = 5 * time.Second
	unreachableTimeout = time.Minute
)

func rejoinSteps() []step {
	define := func(s workflow.Step, do, undo func(*driver) error) step {
		s.Changes = "the tablet"
		return step{Step: s, undo: undo, do: func(d *driver) error {
			if d.unneeded() {
				return nil
			}
			return do(d)
		}}
	}
	install := define(workflow.Step{Name: "install clone", Tries: 3, NoReturn: "the data is replaced"},
		(*driver).installClone, nil)
	install.done = (*driver).cloneInstalled
	return []step{
		define(workflow.Step{Name: "check", Tries: 3, ReadOnly: true}, (*driver).checkClone, nil),
		define(workflow.Step{Name: "save errant transactions", Tries: 3}, (*driver).saveErrant, noop),
		define(workflow.Step{Name: "set type restore", Tries: 3}, (*driver).setRestore, (*driver).resetType),
		define(workflow.Step{Name: "clone", Tries: 5}, (*driver).copyData, (*driver).abandonClone),
		install,
		define(workflow.Step{Name: "wait until it replicates"}, (*driver).join, nil),
		define(workflow.Step{Name: "reset type"}, (*driver).resetType, nil),
	}
}

func (d *driver) unneeded() bool {
	unneeded, _ := d.factsFor(recovery.FactUnneeded).Flag(recovery.FactUnneeded)
	return unneeded
}

func (d *driver) observer() recovery.Observer {
	return recovery.Observer{Name: d.n.Name, Release: release, Now: d.n.wall()}
}

// callRecipient runs an RPC on the agent of the tablet that is being cloned.
func (d *driver) callRecipient(do func(*engine.Proc, *agent) error) error {
	a := d.n.w.tablet(d.spec.GetTablet()).agent
	_, err := engine.Call(d.p, a.Actor, rpcTimeout, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, do(q, a)
	})
	return err
}

// refresh reads the records and the statuses. It fails permanently if the recipient is the primary.
func (d *driver) refresh() (recovery.Shard, error) {
	v, err := d.readRecords()
	if err != nil {
		return recovery.Shard{}, err
	}
	s := d.statuses(v.shard)
	if v.shard.GetPrimary() == d.spec.GetTablet() && !d.installStarted(s) {
		return s, permanentError{errors.New("the tablet is the primary")}
	}
	return s, nil
}

// withRecords replaces the records in s.
func withRecords(s recovery.Shard, v *snapshot) recovery.Shard {
	s.Record = v.shard
	for _, rec := range v.tablets {
		t := s.Tablets[rec.GetAlias()]
		t.Record = rec
		s.Tablets[rec.GetAlias()] = t
	}
	return s
}

// phase returns the phase of this workflow's clone, or 0 if the recipient does not report it.
func (d *driver) phase(s recovery.Shard) tabletv1.ClonePhase {
	if c := s.Tablets[d.spec.GetTablet()].Status.GetClone(); c.GetId() == d.rec.GetId() {
		return c.GetPhase()
	}
	return 0
}

func (d *driver) installStarted(s recovery.Shard) bool {
	return slices.Contains([]tabletv1.ClonePhase{cloneInstalling, cloneJoining, cloneDone}, d.phase(s))
}

func (d *driver) checkClone() error {
	s, err := d.refresh()
	if err != nil {
		return err
	}
	if s.Record.GetTerm() != d.term() {
		return permanentError{errOldTerm}
	}
	alias := d.spec.GetTablet()
	all := d.observer().Findings(s, alias)
	i := slices.IndexFunc(all, func(f analysis.Finding) bool { return string(f.Code) == d.spec.GetCause() })
	switch {
	case i < 0:
		d.facts[recovery.FactUnneeded] = workflow.Flag(true)
		return nil
	case all[i].Status != analysis.Repair:
		return errors.New(all[i].Reason)
	}
	if err := recovery.CheckOutOfService(s, alias); err != nil {
		return err
	}
	if _, err := recovery.ChooseDonor(s, alias, ""); !errors.Is(err, recovery.ErrDonorBusy) {
		return err
	}
	return nil
}

func (d *driver) saveErrant() error {
	s, err := d.refresh()
	if err != nil {
		return err
	}
	err = d.callRecipient(func(q *engine.Proc, a *agent) error { return a.saveErrantCall(q, s.Record.GetTerm()) })
	if errors.Is(err, errUnsaved) {
		return permanentError{err}
	}
	return err
}

// setRestore takes the recipient out of service while it holds the shard lock.
func (d *driver) setRestore() error {
	s, err := d.refresh()
	if err != nil {
		return err
	}
	var lock topo.LeaseID
	var token int64
	if !d.p.Until(time.Minute, clonePollInterval, func() bool {
		lock, token, err = d.n.tryLock(d.topo, lockKey)
		return err == nil
	}) {
		return err
	}
	err = d.takeOutOfService(s, topo.Cmp{Key: lockKey, Revision: token})
	_ = d.topo.Revoke(ctx, lock) // on failure the lease expires
	return err
}

func (d *driver) takeOutOfService(s recovery.Shard, lock topo.Cmp) error {
	v, err := d.readRecords()
	if err != nil {
		return err
	}
	if v.shard.GetTerm() != s.Record.GetTerm() || !s.Tablets[v.shard.GetPrimary()].Executed().Known() {
		return errors.New("the position of the primary is not known")
	}
	s = withRecords(s, v)
	if err := recovery.CheckOutOfService(s, d.spec.GetTablet()); err != nil {
		return err
	}
	rec, rev, err := d.topo.Tablet(ctx, keyspaceName, shardName, d.spec.GetTablet())
	if err != nil || rec.GetType() == topov1.TabletType_TABLET_TYPE_RESTORE {
		return err
	}
	rec.Type = topov1.TabletType_TABLET_TYPE_RESTORE.Enum()
	if !d.n.w.bug(bugOmitsRestoreRecord) {
		rec.Restore = recovery.NewRestore(s, topov1.TabletType_TABLET_TYPE_REPLICA)
	}
	_, err = d.topo.PutTablet(ctx, rec, rev, append(slices.Clone(d.held), lock)...)
	return err
}

func (d *driver) resetType() error {
	rec, rev, err := d.topo.Tablet(ctx, keyspaceName, shardName, d.spec.GetTablet())
	if err != nil || rec.GetType() != topov1.TabletType_TABLET_TYPE_RESTORE {
		return err
	}
	rec.Type, rec.Restore = topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), nil
	_, err = d.topo.PutTablet(ctx, rec, rev, d.held...)
	return err
}

func (d *driver) copyData() error {
	if err := d.startClone(); err != nil {
		return err
	}
	return d.waitForClone(func(c cloneRecord) (bool, error) {
		if c.phase == 0 || c.phase == cloneFailed {
			return false, fmt.Errorf("the clone failed: %s", c.failure)
		}
		return c.phase != cloneReceiving, nil
	})
}

// startClone waits for an idle donor and starts the clone, unless it is already running.
func (d *driver) startClone() error {
	for {
		s, err := d.refresh()
		if phase := d.phase(s); err != nil || phase != 0 && phase != cloneFailed {
			return err
		}
		donor, err := recovery.ChooseDonor(s, d.spec.GetTablet(), "")
		if err == nil {
			return d.callRecipient(func(_ *engine.Proc, a *agent) error {
				return a.cloneCall(s.Record.GetTerm(), d.rec.GetId(), d.n.w.tablet(donor))
			})
		}
		if !errors.Is(err, recovery.ErrDonorBusy) {
			return err
		}
		d.p.Sleep(2 * clonePollInterval)
	}
}

// pollClone returns the record of this workflow's clone, which is zero if there is none.
func (d *driver) pollClone() (cloneRecord, error) {
	a := d.n.w.tablet(d.spec.GetTablet()).agent
	c, err := engine.Call(d.p, a.Actor, rpcTimeout, func(*engine.Proc) (cloneRecord, error) {
		return a.disk.clone, nil
	})
	if c.id != d.rec.GetId() {
		return cloneRecord{}, err
	}
	return c, err
}

// waitForClone polls the recipient until cond returns true or an error.
func (d *driver) waitForClone(cond func(cloneRecord) (bool, error)) error {
	for responded := d.n.w.Now(); ; d.p.Sleep(clonePollInterval) {
		c, err := d.pollClone()
		if err == nil {
			responded = d.n.w.Now()
			if done, err := cond(c); done || err != nil {
				return err
			}
		} else if d.n.w.Now()-responded > unreachableTimeout {
			return err
		}
	}
}

func (d *driver) abandonClone() error {
	_ = d.callRecipient(func(_ *engine.Proc, a *agent) error {
		a.abandonCloneCall(d.rec.GetId())
		return nil
	}) // an unreachable agent cleans up when the next clone starts
	return nil
}

func (d *driver) installClone() error {
	var s recovery.Shard
	var err error
	d.p.Until(evidenceTimeout, clonePollInterval, func() bool {
		if s, err = d.refresh(); err != nil || d.installStarted(s) {
			return true
		}
		err = recovery.CheckDiscardData(s, d.spec.GetTablet())
		return err == nil
	})
	if err == nil && !d.installStarted(s) {
		err = d.callRecipient(func(q *engine.Proc, a *agent) error {
			return a.installCloneCall(q, s.Record.GetTerm(), d.rec.GetId())
		})
	}
	if err != nil {
		return err
	}
	return d.waitForClone(func(c cloneRecord) (bool, error) {
		if c.phase == cloneFailed {
			return false, permanentError{errors.New(c.failure)}
		}
		return c.phase == cloneJoining || c.phase == cloneDone, nil
	})
}

func (d *driver) cloneInstalled() fact.Truth {
	if d.unneeded() {
		return fact.True
	}
	c, err := d.pollClone()
	if err != nil || c.phase == cloneInstalling {
		return fact.Unknown
	}
	return fact.Of(c.phase == cloneJoining || c.phase == cloneDone)
}

// join waits until the recipient replicates, or has been unable to for stuckTimeout.
func (d *driver) join() error {
	var since, checkedAt time.Duration
	return d.waitForClone(func(c cloneRecord) (bool, error) {
		if c.phase == 0 || c.phase == cloneDone {
			return true, nil
		}
		if d.n.w.Now()-checkedAt < stuckCheckInterval {
			return false, nil
		}
		checkedAt = d.n.w.Now()
		if s, err := d.refresh(); err != nil || d.observer().StuckReason(s, d.spec.GetTablet()) == "" {
			since = 0
		} else if since == 0 {
			since = checkedAt
		}
		return since != 0 && checkedAt-since >= stuckTimeout, nil
	})
}
