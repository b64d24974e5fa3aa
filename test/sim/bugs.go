package sim

import (
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/lease"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Bug is a deliberately injected bug that verifies that the simulator detects it. Bugs are injected
// in the models or in wrappers, never in the real decision code.
type Bug string

// Injectable bugs.
const (
	// bugIgnoresTerm makes agents accept RPCs from old terms and grant leases for terms that they
	// have revoked.
	bugIgnoresTerm Bug = "ignores-term"
	// bugPromotesLeastAdvanced promotes the least advanced candidate.
	bugPromotesLeastAdvanced Bug = "promotes-least-advanced"
	// bugUnknownIsFalse treats fields that an agent does not report as zero.
	bugUnknownIsFalse Bug = "unknown-is-false"
	// bugFencesLate fences the old primary only after the new one has become writable.
	bugFencesLate Bug = "fences-late"
	// bugSkipsLeaseWait does not wait for the old primary's lease to expire.
	bugSkipsLeaseWait Bug = "skips-lease-wait"
	// bugForgetsReceiver assumes that an unreachable replica has received no transactions.
	bugForgetsReceiver Bug = "forgets-receiver"
	// bugAckWithoutData acknowledges a commit before any replica has received it.
	bugAckWithoutData Bug = "ack-without-data"
	// bugStopsApplierToo stops both replication threads instead of only the receiver, which makes
	// MariaDB discard its unapplied relay log.
	bugStopsApplierToo Bug = "stops-applier-too"
	// bugClockIgnoresPause stops the agent's clock during a host pause, so that the tablet remains
	// primary afterward.
	bugClockIgnoresPause Bug = "clock-ignores-pause"
	// bugServesWithoutLease makes a primary writable, and keeps it so, without confirming its
	// leadership.
	bugServesWithoutLease Bug = "serves-without-lease"
	// bugPromotesUnapplied promotes a replica before it has applied its relay log.
	bugPromotesUnapplied Bug = "promotes-unapplied"
	// bugUnblocksBeforeDisconnect unblocks semi-sync waiters while their clients are still
	// connected.
	bugUnblocksBeforeDisconnect Bug = "unblocks-before-disconnect"
	// bugWritableAtStart starts servers without a fence.
	bugWritableAtStart Bug = "writable-at-start"
	// bugPerRecoveryLock gives each recovery its own lock and no claim, so that two control nodes
	// can act on the shard concurrently.
	bugPerRecoveryLock Bug = "per-recovery-lock"
	// bugOmitsPromotionPosition leaves the promotion position out of the shard record, so that a
	// later failover trusts the former primary's reported position.
	bugOmitsPromotionPosition Bug = "omits-promotion-position"
	// bugOmitsRestoreRecord takes a tablet out of service without a restore record, so that it no
	// longer counts toward the durability policy.
	bugOmitsRestoreRecord Bug = "omits-restore-record"
	// bugNeverSuspends leaves a primary's commits blocked while a clone waits for them.
	bugNeverSuspends Bug = "never-suspends"
)

// Bugs returns all injectable bugs.
func Bugs() []Bug {
	return []Bug{
		bugIgnoresTerm, bugPromotesLeastAdvanced, bugUnknownIsFalse, bugFencesLate, bugSkipsLeaseWait,
		bugForgetsReceiver, bugAckWithoutData,
		bugStopsApplierToo, bugClockIgnoresPause, bugServesWithoutLease, bugPromotesUnapplied,
		bugUnblocksBeforeDisconnect, bugWritableAtStart, bugPerRecoveryLock,
		bugOmitsPromotionPosition, bugOmitsRestoreRecord, bugNeverSuspends,
	}
}

// BreaksLiveness reports whether the bug keeps a shard from recovering. The others break safety.
func (b Bug) BreaksLiveness() bool { return b == bugNeverSuspends }

// pausingClock wraps the lease state machine with a clock that does not advance while the process
// is paused.
type pausingClock struct {
	*lease.Core
	last, asleep lease.Instant
}

// Step implements leaseMachine.
func (s *pausingClock) Step(now lease.Instant, e lease.Event) []lease.Action {
	s.skip(now)
	return s.Core.Step(now-s.asleep, e)
}

// Next implements leaseMachine.
func (s *pausingClock) Next() (lease.Instant, bool) {
	next, ok := s.Core.Next()
	return next + s.asleep, ok
}

// Holds implements leaseMachine.
func (s *pausingClock) Holds(now lease.Instant, term uint64) bool {
	s.skip(now)
	return s.Core.Holds(now-s.asleep, term)
}

func (s *pausingClock) skip(now lease.Instant) {
	if gap := now - s.last; s.last != 0 && gap > lease.Instant(1500*time.Millisecond) {
		s.asleep += gap
	}
	s.last = now
}

// withZeroDefaults returns a copy of the reports with every absent field set to zero.
func withZeroDefaults(in map[string]evidence.Observation) map[string]evidence.Observation {
	out := map[string]evidence.Observation{}
	for alias, o := range in {
		if o.Status != nil {
			st := proto.CloneOf(o.Status)
			setZeroDefaults(st.ProtoReflect())
			o.Status = st
		}
		out[alias] = o
	}
	return out
}

func setZeroDefaults(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch {
		case f.IsList() || f.IsMap() || f.FullName() == "google.protobuf.Timestamp":
		case f.Message() != nil &&
			f.Message().FullName().Parent() == (&tabletv1.FullStatus{}).ProtoReflect().Descriptor().FullName().Parent():
			setZeroDefaults(m.Mutable(f).Message())
		case f.Message() == nil && !m.Has(f):
			m.Set(f, f.Default())
		}
	}
}

// leastAdvanced returns the promotable replica with the lowest received position.
func (w *world) leastAdvanced(s recovery.Shard, ev recovery.Evidence, plan recovery.Plan) string {
	least := plan.New
	for _, t := range w.tabletsExcept(w.tablet(plan.Old)) {
		mine, theirs := ev.Stopped[t.alias], ev.Stopped[least]
		if s.Tablets[t.alias].Status == nil || mine.Received == nil || theirs.Received == nil {
			continue
		}
		a, errA := gtid.Parse(w.flavor(), *mine.Received)
		b, errB := gtid.Parse(w.flavor(), *theirs.Received)
		if errA == nil && errB == nil && gtid.Compare(a, b) == gtid.Behind {
			least = t.alias
		}
	}
	return least
}

// emptyProgress returns the position that bugForgetsReceiver assumes for a replica that could not
// be stopped.
func emptyProgress() recovery.ReportedPosition {
	var empty string
	return recovery.ReportedPosition{Received: &empty, Applied: &empty}
}

// lastReported returns the positions in the status of a replica whose receiver is still running.
func lastReported(st *tabletv1.FullStatus) recovery.ReportedPosition {
	if st.GetServer() == nil || st.GetReplication() == nil {
		return recovery.ReportedPosition{Err: "position not reported"}
	}
	return recovery.ReportedPosition{Received: st.Replication.Received, Applied: st.Server.Executed}
}

// chooseUnfenced selects a candidate from the last reported positions, without fencing the primary
// first.
func (d *driver) chooseUnfenced() error {
	rec, _, err := d.shard()
	if err != nil {
		return err
	}
	s := d.statuses(rec)
	ev := recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{}}
	for alias, t := range s.Tablets {
		ev.Stopped[alias] = lastReported(t.Status)
	}
	plan, err := d.n.w.emergency(s, ev)
	if err == nil {
		d.recordPlan(plan)
	}
	return err
}

// fenceLate fences the old primary after the new one has become writable.
func (d *driver) fenceLate() error {
	alias, _ := d.text("old")
	old := d.n.w.tablet(alias)
	_, _ = engine.Call(d.p, old.server.Actor, fenceTimeout, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, old.server.fence(q, time.Second, false)
	}) // best effort
	return nil
}
