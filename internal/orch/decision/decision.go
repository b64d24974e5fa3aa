// Package decision is the orchestrator's state machine for one shard. Step takes the previous
// state, the current evidence and the time, and returns the next state and the actions to perform.
// The orchestrator and the simulator run the same code.
//
// The package is pure, and its state may be lost at any time. A control node that starts during a
// failure collects status for a short warm-up period. It then decides like a node that was running
// all along. Durable state, such as the recovery history and operator policy, comes from the
// topology.
package decision

import (
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

const (
	// IdleInterval and AlertInterval are the times between steps when no new input arrives, for a
	// healthy and an unhealthy shard respectively.
	IdleInterval, AlertInterval = 500 * time.Millisecond, 100 * time.Millisecond
	// maxGap is the longest time between two steps before the node assumes that it was paused.
	// After a pause, its latest reports may be stale regardless of their timestamps.
	maxGap = 2 * time.Second
	// warmupPeriod is how long a node waits after startup or a pause before it acts. Agents report
	// every 500 ms, so this is enough for a fresh report from each.
	warmupPeriod = evidence.AgentSilenceTimeout
	// startTimeout is how long a submitted recovery may take to appear in the history before it
	// counts as not started.
	startTimeout = 5 * time.Second
	// RetryDelay is the delay before retrying a recovery that could not start, for example because
	// a hook vetoed it. emergencyRetryDelay applies to emergency reparents. Lower-priority
	// recoveries may run in the meantime.
	RetryDelay, emergencyRetryDelay = 30 * time.Second, 5 * time.Second
	// vetoTTL is how long other nodes honor a hook's veto. The node that runs the hook records the
	// veto again every 5 minutes while it lasts.
	vetoTTL = 6 * time.Minute
	// primaryProbeInterval and replicaProbeInterval are the times between SQL probes of servers
	// that their agents do not report as healthy.
	primaryProbeInterval, replicaProbeInterval = 100 * time.Millisecond, 2 * time.Second
	// pollInterval is how often replica agents are polled to confirm a reported primary failure.
	// Replicas notice the failure within 100 ms, but agents report only every 500 ms. Polling stops
	// after pollWindow: a replica that has noticed nothing by then has a different problem, which
	// its regular reports show.
	pollInterval, pollWindow = 50 * time.Millisecond, 3 * time.Second
)

// State is the in-memory decision state for a shard. The zero value is the state of a node that has
// just started. Step does not modify its State argument.
type State struct {
	// last is the time of the last step. resumed is when the node started or last resumed from a
	// pause.
	last, resumed time.Time
	// since maps a finding key to the time when its status became Repair.
	since map[string]time.Time
	// due maps a finding key to the time since which only shard ownership has blocked its recovery.
	// It is reset whenever activity (see activityKey) changes, because that shows that the owner is
	// working on the shard.
	due      map[string]time.Time
	activity string
	// probed maps a tablet alias to the time of its last SQL probe.
	probed map[string]time.Time
	// suspectedAt is when a primary failure began to await confirmation, or zero if none does.
	// polledAt is when the agents were last polled about it.
	suspectedAt, polledAt time.Time
	// startedAt is when the last recovery was requested. It is cleared when the recovery appears in
	// the history or fails to start. startedKey is the key of its finding, and cloneTarget is the
	// tablet that it clones, if any.
	startedAt               time.Time
	startedKey, cloneTarget string
	// reported is the signature of the previous step's findings.
	reported []string
}

// Input is the input to one step.
type Input struct {
	Evidence evidence.Input
	History  recovery.History
	// Suspended is how long the node's host was suspended since the previous step. Step times do
	// not include it.
	Suspended time.Duration
	// NotOwnerReason explains why this node does not own the shard, or is empty if it does. A
	// non-owner still evaluates the shard so that it can take over immediately.
	NotOwnerReason string
	// TakeoverDelay is how long a recovery must be continuously due, with no recovery activity on
	// the shard, before a non-owner starts it. The owner may be unable to reach the tablets that
	// this node can. Zero disables takeover.
	TakeoverDelay time.Duration
	// Starting is true while the last StartRequest is still being submitted, which hooks can delay.
	// Refused maps a finding key to the last time that its recovery failed to start.
	Starting bool
	Refused  map[string]time.Time
}

// Decided is a finding together with the policy decision on it.
type Decided struct {
	analysis.Finding
	// Since is when the finding's status became Repair. It is zero for other statuses.
	Since    time.Time
	Decision recovery.Decision
	// Takeover is true if this node runs the recovery because the shard's owner has not.
	Takeover bool
}

// StartRequest requests a recovery. The recovery must take the shard lock and recheck its
// preconditions on the servers.
type StartRequest struct {
	Decided
	// Statements summarizes the evidence for the journal. See recovery.Attempt.
	Statements []string
}

// Actions is the output of one step.
type Actions struct {
	// Start is the recovery to start. It is nil in almost all steps.
	Start *StartRequest
	// Probe lists, in order, the tablets whose servers should be probed over SQL.
	Probe []string
	// Poll lists, in order, the tablets whose agents should be polled for their status now.
	Poll []string
	// Findings lists all findings in priority order. Changed is true if they differ from the
	// previous step's.
	Findings []Decided
	Changed  bool
	// Next is the deadline for the next step. The caller steps earlier when new input arrives.
	Next time.Time
}

// Step runs one analysis pass over a shard. Step times should not decrease. A decrease is treated
// as a pause of the node.
func Step(s State, in Input, now time.Time) (State, Actions) {
	n := State{
		last: now, resumed: s.resumed, since: map[string]time.Time{}, due: map[string]time.Time{},
		probed: map[string]time.Time{},
	}
	n.startedAt, n.startedKey, n.cloneTarget = s.startedAt, s.startedKey, s.cloneTarget
	// After a pause or a clock step, the node cannot know that a finding persisted in between, so
	// grace periods and takeover delays start again.
	gap := now.Sub(s.last) + in.Suspended
	if s.last.IsZero() || gap > maxGap || gap < 0 {
		n.resumed = now
		s.since, s.due = nil, nil
	}
	in.Evidence.Resumed = n.resumed
	w := evidence.Build(in.Evidence, now)
	findings := analysis.Analyze(w)
	if in.NotOwnerReason != "" && len(findings) > 0 {
		// A recovery that starts or ends shows that the owner is working, which restarts the
		// takeover delays.
		n.activity = activityKey(w, in.History)
		if n.activity != s.activity {
			s.due = nil
		}
	}
	n.clearStarted(in, now)
	var a Actions
	for _, f := range findings {
		a.Findings = append(a.Findings, n.decide(s, f, w, in))
	}
	flagUnknownPrimaryHealth(a.Findings, w)
	a.Start = n.selectRecovery(a.Findings, w)
	a.Probe = n.selectProbes(s, w)
	a.Poll = n.selectPolls(s, a.Findings, w)
	n.reported = signature(a.Findings)
	a.Changed = !slices.Equal(n.reported, s.reported)
	a.Next = n.next(a.Findings)
	return n, a
}

// decide returns the policy decision for one finding.
func (n *State) decide(s State, f analysis.Finding, w *evidence.Snapshot, in Input) Decided {
	d := Decided{Finding: f}
	if f.Status == analysis.Repair {
		since, ok := s.since[f.Key()]
		if !ok {
			since = n.last
		}
		n.since[f.Key()], d.Since = since, since
	}
	d.Decision = recovery.Decide(f, d.Since, w, in.History)
	if d.Decision.Run && in.NotOwnerReason != "" {
		d.Decision, d.Takeover = n.decideTakeover(s, d, in)
	}
	retryAt := in.Refused[f.Key()].Add(RetryDelay)
	if f.Action == analysis.EmergencyReparent {
		retryAt = in.Refused[f.Key()].Add(emergencyRetryDelay)
	}
	switch ready := n.resumed.Add(warmupPeriod); {
	case !d.Decision.Run:
	case n.last.Before(ready):
		d.Decision = recovery.Decision{
			Reason: "this node has just started or resumed and is still collecting status", Until: ready,
		}
	// The history does not show the recovery that this node has just requested yet.
	case !n.startedAt.IsZero() && n.last.Before(n.startedAt.Add(startTimeout)):
		d.Decision = recovery.Decision{
			Reason: "another recovery is starting on the shard", Until: n.startedAt.Add(startTimeout),
		}
	case n.last.Before(retryAt):
		d.Decision = recovery.Decision{
			Reason: "the recovery recently failed to start and will be retried", Until: retryAt,
		}
	}
	return d
}

// flagUnknownPrimaryHealth flags the first unknown emergency finding if there is no evidence that
// the primary is serving. This shows the operator which missing facts prevent a failover. Nothing
// is flagged for a serving primary, even if agents omit some facts.
func flagUnknownPrimaryHealth(ds []Decided, w *evidence.Snapshot) {
	primary, known := w.Primary.Get()
	t := w.Tablet(primary)
	if !known || t == nil {
		return
	}
	serves := fact.Or(fact.Holds(t.Status.Server.Responding), fact.Is(t.Own.Server, isReachable))
	explained := func(d Decided) bool {
		return d.Status != analysis.Unknown &&
			(d.Action == analysis.EmergencyReparent || d.Code == analysis.PrimaryUnreachable)
	}
	if serves.IsTrue() || slices.ContainsFunc(ds, explained) {
		return
	}
	if i := slices.IndexFunc(ds, func(d Decided) bool { return d.Action == analysis.EmergencyReparent }); i >= 0 {
		ds[i].Description, ds[i].Decision.BlockedBy = "cannot determine whether the primary is serving or has failed",
			recovery.ByMissingFacts
	}
}

func isReachable(c evidence.Contact) bool { return c.Reachability == evidence.Reachable }

// decideTakeover decides on a due recovery for a shard that another node owns, and reports whether
// this node takes it over. The recovery is left to the owner until TakeoverDelay has passed.
func (n *State) decideTakeover(s State, d Decided, in Input) (recovery.Decision, bool) {
	due, ok := s.due[d.Key()]
	if !ok {
		due = n.last
	}
	n.due[d.Key()] = due
	// The owner is not idle but was told to wait, and a takeover would bypass its hook.
	if vetoed := in.History.Vetoed[d.Key()].Add(vetoTTL); n.last.Before(vetoed) {
		return recovery.Decision{
			Reason: in.NotOwnerReason + ", and a hook there vetoes the recovery", Until: vetoed,
			BlockedBy: recovery.ByHook,
		}, false
	}
	switch until := due.Add(in.TakeoverDelay); {
	case in.TakeoverDelay == 0:
		return recovery.Decision{Reason: in.NotOwnerReason}, false
	case n.last.Before(until):
		return recovery.Decision{
			Reason: fmt.Sprintf("%s; this node takes over if no recovery starts within %s",
				in.NotOwnerReason, in.TakeoverDelay), Until: until,
		}, false
	}
	return recovery.Decision{
		Run: true, Reason: fmt.Sprintf("%s; %s but has started no recovery for %s",
			d.Decision.Reason, in.NotOwnerReason, in.TakeoverDelay),
	}, true
}

// activityKey returns a string that changes whenever a recovery starts or ends on the shard. It is
// built from the last finished recovery and the running ones. While these are unknown no recovery
// is due, so the value does not matter.
func activityKey(w *evidence.Snapshot, l recovery.History) string {
	var last int64
	for _, p := range l.Past.OrElse(nil) {
		last = max(last, p.Order)
	}
	out := fmt.Sprint(last, " ", l.Running.OrElse(""))
	for _, t := range w.Tablets {
		if id := l.Copying[t.Alias]; id != "" {
			out += " " + id
		}
	}
	return out
}

// clearStarted clears startedAt once the requested recovery has appeared in the history or has
// failed to start.
func (n *State) clearStarted(in Input, now time.Time) {
	if n.startedAt.IsZero() {
		return
	}
	if in.Starting {
		n.startedAt = now
		return
	}
	running := fact.Is(in.History.Running, func(id string) bool { return id != "" })
	ended := fact.Is(in.History.Past, func(past []recovery.Attempt) bool {
		return slices.ContainsFunc(past, func(p recovery.Attempt) bool { return p.ObservedEnd.After(n.startedAt) })
	})
	seen := fact.Or(running, ended).IsTrue() || in.History.Copying[n.cloneTarget] != ""
	// The timeout keeps a request that was lost from blocking the shard's recoveries for good.
	if refused := in.Refused[n.startedKey]; seen || !refused.Before(n.startedAt) ||
		!now.Before(n.startedAt.Add(startTimeout)) {
		n.startedAt = time.Time{}
	}
}

// selectRecovery selects the highest-priority recovery that may run. Only one recovery at a time
// starts on a shard.
func (n *State) selectRecovery(ds []Decided, w *evidence.Snapshot) *StartRequest {
	for i := range ds {
		if !ds[i].Decision.Run {
			continue
		}
		n.startedAt = n.last
		n.startedKey = ds[i].Key()
		n.cloneTarget = ""
		if ds[i].Action.MayClone() {
			n.cloneTarget = ds[i].Tablet
		}
		b := &StartRequest{Decided: ds[i], Statements: recovery.Statements(w)}
		for j := range ds[i+1:] {
			if other := &ds[i+1+j]; other.Decision.Run {
				other.Decision = recovery.Decision{Reason: string(ds[i].Code) + " must be resolved first"}
			}
		}
		return b
	}
	return nil
}

// selectProbes returns the tablets to probe over SQL: the primary, unless its agent reports that it
// responds, and tablets whose agents are unreachable.
func (n *State) selectProbes(s State, w *evidence.Snapshot) []string {
	var out []string
	for _, t := range w.Tablets {
		interval, healthy := replicaProbeInterval, fact.Is(t.Own.Agent, isReachable)
		if fact.EqualTo(w.Primary, t.Alias).IsTrue() {
			// A failover needs this probe as evidence, so the primary is probed far more often.
			interval, healthy = primaryProbeInterval, fact.And(healthy, fact.Holds(t.Status.Server.Responding))
		}
		last := s.probed[t.Alias]
		switch {
		case healthy.IsTrue():
			continue
		// A last probe in the future means that the clock has stepped back.
		case n.last.Sub(last) >= interval || last.After(n.last):
			out, last = append(out, t.Alias), n.last
		}
		n.probed[t.Alias] = last
	}
	return out
}

// selectPolls returns the tablets whose agents should be polled now. These are the replicas, when
// the primary is reported dead and they have not yet confirmed it.
func (n *State) selectPolls(s State, ds []Decided, w *evidence.Snapshot) []string {
	unconfirmed := func(d Decided) bool {
		return d.Status == analysis.Unconfirmed &&
			(d.Code == analysis.PrimaryServerDead || d.Code == analysis.PrimaryProcessesDead)
	}
	if !slices.ContainsFunc(ds, unconfirmed) {
		return nil
	}
	n.suspectedAt, n.polledAt = s.suspectedAt, s.polledAt
	if n.suspectedAt.IsZero() {
		n.suspectedAt = n.last
	}
	// If the replicas do not confirm the death within the window, their regular reports suffice.
	if n.last.Sub(n.suspectedAt) > pollWindow || n.last.Sub(n.polledAt) < pollInterval {
		return nil
	}
	n.polledAt = n.last
	var out []string
	for _, t := range w.Tablets {
		if fact.And(fact.EqualTo(w.Primary, t.Alias).Not(), fact.Is(t.Own.Agent, isReachable)).IsTrue() {
			out = append(out, t.Alias)
		}
	}
	return out
}

// next returns when to step again if no new input arrives.
func (n *State) next(ds []Decided) time.Time {
	pause := IdleInterval
	// Stepping more often does not resolve unknown findings, such as those caused by facts that
	// an agent never reports.
	if slices.ContainsFunc(ds, func(d Decided) bool { return d.Status != analysis.Unknown }) {
		pause = AlertInterval
	}
	next := n.last.Add(pause)
	if !n.polledAt.IsZero() && n.last.Sub(n.suspectedAt) <= pollWindow {
		next = n.polledAt.Add(pollInterval)
	}
	for _, d := range ds {
		if !d.Decision.Until.IsZero() && d.Decision.Until.After(n.last) && d.Decision.Until.Before(next) {
			next = d.Decision.Until
		}
	}
	return next
}

// signature returns the parts of the findings whose change should be reported.
func signature(ds []Decided) []string {
	out := make([]string, len(ds))
	for i, d := range ds {
		out[i] = d.Key() + " " + d.Status.String() + ": " + d.Decision.Reason
	}
	return out
}
