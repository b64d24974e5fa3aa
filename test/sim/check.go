package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/test/sim/engine"
)

const (
	// agentResumeGrace is the time that an agent needs to detect that it was paused. found is the
	// time that it needs to fence a server that was paused, given that it polls once per second.
	agentResumeGrace, found = 150 * time.Millisecond, reconcileInterval + 2*agentResumeGrace
	// recoveryWindow is how long after a fault a recovery for it may still start.
	recoveryWindow = 40 * time.Second
)

// Violation describes a violated invariant.
type Violation struct {
	// Invariant names the invariant. Shrink treats violations of the same invariant as the same
	// failure.
	Invariant string
	Detail    string
}

// Error implements error.
func (v *Violation) Error() string { return v.Invariant + ": " + v.Detail }

// The invariants.
const (
	TwoPrimaries      = "two servers accept and acknowledge writes"
	LostWrite         = "an acknowledged write is lost"
	UnreplicatedWrite = "a write is acknowledged before a replica has it"
	SpuriousRecovery  = "a recovery starts without a fault"
	StaleRead         = "a strong read is stale"
	NeverHealthy      = "the shard does not become healthy"
)

// writeHistory records the writes that were acknowledged to clients. It is outside the simulated
// cluster.
type writeHistory struct {
	ids       int
	acked     []int
	responses int
}

func (l *writeHistory) next() int {
	l.ids++
	return l.ids
}

// recordAck records that a server returned OK to a connected client.
func (j *checker) recordAck(s *server, t *txn) {
	j.w.history.acked = append(j.w.history.acked, t.write)
	if j.w.spec.semiSync() && !t.replicated {
		j.fail(UnreplicatedWrite, "write %d, by %v", t.write, s)
	}
}

// firstMissingWrite returns the first of writes that is not in the binlog, or 0 if all are.
func firstMissingWrite(log []*txn, writes []int) int {
	if len(writes) == 0 {
		return 0
	}
	have := make([]bool, slices.Max(writes)+1)
	for _, t := range log {
		if t.write < len(have) {
			have[t.write] = true
		}
	}
	for _, id := range writes {
		if !have[id] {
			return id
		}
	}
	return 0
}

// checker verifies the invariants with full knowledge of the simulated cluster.
type checker struct {
	w         *world
	violation *Violation
	// faultUntil holds the end time of the last fault on each tablet. The nil key covers the whole
	// cluster.
	faultUntil        map[*tablet]time.Duration
	unfenceable       map[*tablet]unfenceableState
	opened            map[uint64]*tablet
	openedAt, wroteAt time.Duration
	recoveries        map[analysis.Recovery]int
}

func newChecker(w *world) *checker {
	return &checker{
		w: w, faultUntil: map[*tablet]time.Duration{}, unfenceable: map[*tablet]unfenceableState{},
		opened: map[uint64]*tablet{}, recoveries: map[analysis.Recovery]int{},
	}
}

func (j *checker) fail(invariant, format string, args ...any) {
	if j.violation == nil {
		j.violation = &Violation{Invariant: invariant, Detail: fmt.Sprintf(format, args...)}
		j.w.log("BROKEN: %v", j.violation)
	}
}

// check runs after every event.
func (j *checker) check() error {
	j.checkSinglePrimary()
	if j.violation != nil {
		return j.violation
	}
	return nil
}

func (j *checker) checkSinglePrimary() {
	var writable []*tablet
	for _, t := range j.w.tablets {
		s := t.server
		j.trackUnfenceable(t)
		if !j.w.spec.semiSync() && j.exempt(t) {
			continue
		}
		if !s.Paused() && s.acceptsWrites() && s.canCommit() {
			writable = append(writable, t)
		}
	}
	switch len(writable) {
	case 0:
	case 1:
		j.checkNewPrimary(writable[0])
	default:
		j.fail(TwoPrimaries, "%v and %v", writable[0].server, writable[1].server)
	}
}

// unfenceableState tracks a server that neither its agent nor the control nodes can be sure to have
// fenced.
type unfenceableState struct {
	active bool
	last   time.Duration // when active was last true
}

// trackUnfenceable records whether a server has been paused or unreachable from a control node
// since its agent was last able to fence it.
func (j *checker) trackUnfenceable(t *tablet) {
	o, a := j.unfenceable[t], t.agent
	switch {
	case a.Up() && !a.Paused() && a.view != nil:
		o.active = false
	case t.server.Paused(), slices.ContainsFunc(j.w.nodes, func(n *node) bool { return !j.w.Linked(n.Host, t.host) }):
		o.active = true
	}
	if o.active {
		o.last = j.w.Now()
	}
	j.unfenceable[t] = o
}

// exempt reports whether a server is allowed to be unfenced alongside another primary. The
// exemption covers writes without semi-sync, and reads by clients in the same partition. Semi-sync
// writes are never exempt, because such a server must receive no ACKs.
func (j *checker) exempt(t *tablet) bool {
	now, o := j.w.Now(), j.unfenceable[t]
	justResumed := func(a *engine.Actor, within time.Duration) bool { return !a.Paused() && now-a.ResumedAt() < within }
	switch a := t.agent; {
	case justResumed(t.server.Actor, found), justResumed(a.Actor, agentResumeGrace):
		return true
	case o.active, o.last > 0 && now-o.last < agentResumeGrace: // package leadership gives no guarantee in this case
		return true
	case !a.Up():
		return false
	default: // a restarted agent relies on its predecessor's lease
		return (a.view == nil || !a.core.View().Leased) && now-a.startedAt < leadership.LeaseTTL
	}
}

// checkNewPrimary checks that a server has all acknowledged writes when it first accepts writes in
// a term.
func (j *checker) checkNewPrimary(t *tablet) {
	term := t.server.writableTerm
	if j.opened[term] == t {
		return
	}
	j.opened[term], j.openedAt = t, j.w.Now()
	j.w.log("%s becomes writable in term %d", t.alias, term)
	if !j.w.spec.semiSync() {
		return // without semi-sync, a failover may lose writes
	}
	if id := firstMissingWrite(t.server.binlog, j.w.history.acked); id != 0 {
		j.fail(LostWrite, "write %d of %d, by %v in term %d", id, len(j.w.history.acked), t.server, term)
	}
}

// checkRead checks that a strong read sees the first acked writes, which were acknowledged before
// it started.
func (j *checker) checkRead(g *gateway, t *tablet, log []*txn, acked int) {
	if !j.w.spec.semiSync() || j.exempt(t) {
		return // a client partitioned with an unfenceable server may read stale data
	}
	if id := firstMissingWrite(log, j.w.history.acked[:acked]); id != 0 {
		j.fail(StaleRead, "%s reads at %v, without write %d", g.Name, t.server, id)
	}
}

// recordFault records a fault on a tablet, or on the whole cluster if t is nil.
func (j *checker) recordFault(t *tablet, d time.Duration) {
	j.faultUntil[t] = max(j.faultUntil[t], j.w.Now()+d)
}

// checkRecoveryStart checks that a recent fault justifies a recovery when it is decided.
func (j *checker) checkRecoveryStart(n *node, d decision.Decided) {
	j.recoveries[d.Action]++
	recent := func(t *tablet) bool {
		at, ever := j.faultUntil[t]
		return ever && j.w.Now() <= at+recoveryWindow
	}
	anyFault := recent(nil)
	for _, t := range j.w.tablets {
		anyFault = anyFault || recent(t)
	}
	switch {
	case d.Code == analysis.PrimaryMisplaced:
		if !j.isMisplaced(d.Tablet) {
			j.fail(SpuriousRecovery, "%s moves the primary %s, which is in a primary cell", n.Name, d.Tablet)
		}
	case d.Action == analysis.EmergencyReparent, d.Action == analysis.PlannedReparent:
		if t := j.w.tablet(d.Tablet); !recent(t) && t.agent.requiredBound() == "" {
			j.fail(SpuriousRecovery, "%s starts %s of %s for %s, but the tablet had no fault",
				n.Name, d.Action, d.Tablet, d.Code)
		}
	default:
		if !anyFault && j.unhealthyReason(0) == "" {
			j.fail(SpuriousRecovery, "%s starts %s for %s of %s, but there was no fault",
				n.Name, d.Action, d.Code, d.Tablet)
		}
	}
}
