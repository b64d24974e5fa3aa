package recovery

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

const (
	// emergencyCooldown is the minimum time between emergency reparents for the same cause, unless
	// the shard has fully recovered in between. It is longer than replicas take to attach, so that
	// one overload cannot bring down one primary after another.
	emergencyCooldown = 10 * time.Second
	// repairCooldown is the equivalent for repairs. It doubles with each consecutive failure, up to
	// maxCooldown.
	repairCooldown, maxCooldown = 30 * time.Second, time.Hour
	// minRetryDelay and maxRetryDelay bound the backoff before a failed emergency reparent is
	// repeated without new evidence. The evidence does not capture every transient cause of a
	// failure.
	minRetryDelay, maxRetryDelay = 30 * time.Second, 4 * time.Minute
	// failureTTL is how long a failed emergency reparent blocks a retry on the same evidence. It is
	// longer than an incident lasts without an operator's attention. The finding may clear and
	// return during that time.
	failureTTL = 24 * time.Hour
	// maxUnresponsiveFailures is the number of consecutive failures after which the return of an
	// unresponsive replica no longer counts as new evidence. A replica might always report status
	// but never manage to stop its receiver. The four cooldowns in between (40 s) are enough for it
	// to restart.
	maxUnresponsiveFailures = 5
	// returnMemory is how long a return of the primary to the primary cells extends the cooldown of
	// the next one. It exceeds the sum of the cooldowns up to maxCooldown.
	returnMemory = 6 * time.Hour
)

// Scope is the target of an operator setting. An empty Keyspace means the whole cluster, and an
// empty Shard means all shards of the keyspace.
type Scope struct{ Keyspace, Shard string }

func (s Scope) covers(keyspace, shard string) bool {
	coversKeyspace := s.Keyspace == "" || s.Keyspace == keyspace
	coversShard := s.Shard == "" || s.Shard == shard
	return coversKeyspace && coversShard
}

// String formats the scope for display.
func (s Scope) String() string {
	switch {
	case s.Keyspace == "":
		return "the cluster"
	case s.Shard == "":
		return "keyspace " + s.Keyspace
	}
	return "shard " + s.Keyspace + "/" + s.Shard
}

// Mode enables or disables automatic recovery in a scope. A narrower scope overrides it.
type Mode struct {
	Scope
	// Observe is true if findings are analyzed and recorded but no recovery runs.
	Observe bool
	// By is the operator who set the mode.
	By string
}

// Window is a maintenance window, during which automatic repairs are suspended.
type Window struct {
	Scope
	// Freeze blocks all recoveries. Without it, a failed primary is still replaced.
	Freeze            bool
	ID, Owner, Reason string
	// Until is the end of the window and is compared with the local clock. A window is active as
	// soon as it is recorded, because its creator's clock may be ahead.
	Until time.Time
}

// describe describes the window and how to end it.
func (win Window) describe(what string) string {
	return fmt.Sprintf("%s is %s until %s by %s: %s (end it with \"pelorus orchestrator maintenance end %s\")",
		win.Scope, what, formatTime(win.Until), win.Owner, win.Reason, win.ID)
}

// Policy holds the operator's modes and maintenance windows.
type Policy struct {
	Modes   []Mode
	Windows []Window
}

// Outcome is how a recovery ended.
type Outcome uint8

// Recovery outcomes.
const (
	Done Outcome = iota
	Failed
	Cancelled
	// Unneeded means that an emergency reparent stopped because the primary accepted writes again.
	Unneeded
)

// verb returns the outcome as a verb phrase.
func (o Outcome) verb() string {
	switch o {
	case Done:
		return "succeeded"
	case Cancelled, Unneeded:
		return "was canceled"
	}
	return "failed"
}

// Attempt is a finished recovery, as recorded in the journal.
type Attempt struct {
	Cause  analysis.Code
	Action analysis.Recovery
	Tablet string
	// Term is the shard's term when the recovery started.
	Term    uint64
	Outcome Outcome
	// Error is why the recovery failed. It is for display only.
	Error string
	// Order sorts recoveries by when they ended. It is the topology revision of the final record.
	Order int64
	// Ended is the end time on the writer's clock. It is for display only, because node clocks
	// differ.
	Ended time.Time
	// ObservedEnd is the end time on this node's clock. It is never earlier than the real end.
	ObservedEnd time.Time
	// Evidence is the result of Statements when the recovery started.
	Evidence []string
	// Unresponsive lists the replicas that did not respond during the recovery, whatever their
	// state when it started.
	Unresponsive []string
	// Acknowledged is true if an operator has reviewed the failure and allowed another attempt.
	Acknowledged bool
}

// History holds the policy and the recovery records of one shard. A part that cannot be read is
// unknown and blocks all recoveries.
type History struct {
	Policy fact.Fact[Policy]
	// Running is the ID of the running recovery, or empty if there is none.
	Running fact.Fact[string]
	// Copying maps a tablet alias to the recovery that is replacing its data. These do not block
	// the shard's other recoveries. The map is valid whenever Running is known.
	Copying map[string]string
	// Past lists the finished recoveries in any order.
	Past fact.Fact[[]Attempt]
	// Vetoed maps a finding key to when a veto by the shard owner's hook was last seen.
	Vetoed map[string]time.Time
	// Skew is how far this node's clock may be ahead of the others. It is zero on the shard's
	// owner. Other nodes add it so that they never treat a window as ended too early.
	Skew time.Duration
}

// Decision is the policy decision on whether the recovery for a finding starts now.
type Decision struct {
	Run bool
	// Reason explains the decision to the operator.
	Reason string
	// Until is when to decide again if nothing else changes. It is zero if only new evidence or an
	// operator can change the decision.
	Until time.Time
	// BlockedBy is what blocks the recovery. It is NotBlocked if the recovery runs or is only
	// waiting out its grace period.
	BlockedBy BlockReason
}

// BlockReason classifies what blocks an otherwise justified recovery. The values are hashed into
// record IDs and must not change.
type BlockReason string

// Block reasons.
const (
	NotBlocked     BlockReason = ""
	ByMode         BlockReason = "observe mode"
	ByWindow       BlockReason = "window"
	ByFailure      BlockReason = "failure"
	ByCooldown     BlockReason = "cool-down"
	ByRunning      BlockReason = "another recovery"
	ByRecords      BlockReason = "records unknown"
	ByHook         BlockReason = "hook"
	ByMissingFacts BlockReason = "missing facts" // unknown whether the primary has failed
)

// Persistent reports whether the block comes from operator policy or an earlier recovery, and so
// does not clear within seconds.
func (r BlockReason) Persistent() bool {
	switch r {
	case ByMode, ByWindow, ByFailure, ByCooldown:
		return true
	}
	return false
}

// Decide returns the policy decision for a finding that has had its current status since the given
// time. A finding that needs no recovery is rejected first, so it never takes a lock or waits for
// another recovery.
func Decide(f analysis.Finding, since time.Time, w *evidence.Snapshot, l History) Decision {
	if f.Status != analysis.Repair {
		return Decision{Reason: f.Reason}
	}
	for _, check := range []func(analysis.Finding, time.Time, *evidence.Snapshot, History) (Decision, bool){
		checkOperatorPolicy, checkRunning, checkHistory,
	} {
		if r, blocked := check(f, since, w, l); blocked {
			return r
		}
	}
	// The grace period comes last, so that the operator sees a lasting obstacle at once. Agents
	// correct most settings by themselves during that period.
	if due := since.Add(f.After); w.Now.Before(due) {
		return Decision{Reason: fmt.Sprintf("the condition must persist for %s first", f.After), Until: due}
	}
	return Decision{Run: true, Reason: f.Reason}
}

// checkOperatorPolicy checks modes, maintenance windows and freezes.
func checkOperatorPolicy(f analysis.Finding, _ time.Time, w *evidence.Snapshot, l History) (Decision, bool) {
	p, known := l.Policy.Get()
	if !known {
		return Decision{Reason: "cannot read the recovery policy: " + l.Policy.String(), BlockedBy: ByRecords}, true
	}
	if m, ok := p.mode(w.Keyspace, w.Shard); ok && m.Observe {
		return Decision{
			Reason: fmt.Sprintf(
				"%s is in observe mode (set by %s); enable automatic recovery with \"pelorus orchestrator mode act\"",
				m.Scope, m.By), BlockedBy: ByMode,
		}, true
	}
	for _, win := range p.Windows {
		switch {
		// The skew keeps a node whose clock is ahead from ending the window early.
		case !win.covers(w.Keyspace, w.Shard) || !w.Now.Before(win.Until.Add(l.Skew)):
		case win.Freeze:
			return Decision{Reason: win.describe("frozen"), Until: win.Until, BlockedBy: ByWindow}, true
		// Maintenance suspends repairs, but a failed primary is still replaced.
		case f.Action != analysis.EmergencyReparent:
			return Decision{Reason: win.describe("under maintenance"), Until: win.Until, BlockedBy: ByWindow}, true
		}
	}
	return Decision{}, false
}

// mode returns the narrowest setting that covers a shard.
func (p Policy) mode(keyspace, shard string) (Mode, bool) {
	var best Mode
	found := false
	width := func(s Scope) int {
		switch {
		case s.Keyspace == "":
			return 2
		case s.Shard == "":
			return 1
		}
		return 0
	}
	for _, m := range p.Modes {
		if m.covers(keyspace, shard) && (!found || width(m.Scope) < width(best.Scope)) {
			best, found = m, true
		}
	}
	return best, found
}

func checkRunning(f analysis.Finding, _ time.Time, _ *evidence.Snapshot, l History) (Decision, bool) {
	id, known := l.Running.Get()
	switch {
	case !known:
		return Decision{
			Reason:    "cannot determine whether a recovery is running on the shard: " + l.Running.String(),
			BlockedBy: ByRecords,
		}, true
	case id != "":
		return Decision{Reason: "recovery " + id + " is running on the shard", BlockedBy: ByRunning}, true
	case f.Action.MayClone() && l.Copying[f.Tablet] != "":
		return Decision{
			Reason: "recovery " + l.Copying[f.Tablet] + " is running on the tablet", BlockedBy: ByRunning,
		}, true
	}
	return Decision{}, false
}

// checkHistory checks earlier failures and the cooldown.
func checkHistory(f analysis.Finding, since time.Time, w *evidence.Snapshot, l History) (Decision, bool) {
	past, known := l.Past.Get()
	if !known {
		return Decision{Reason: "cannot read the recovery history: " + l.Past.String(), BlockedBy: ByRecords}, true
	}
	term, known := w.Term.Get()
	if !known {
		return Decision{Reason: "the shard's term is not known", BlockedBy: ByRecords}, true
	}
	if r, blocked := checkFailures(f, since, w, past, term); blocked {
		return r, true
	}
	return checkCooldown(f, w, past, term)
}

// checkFailures delays an emergency reparent unless there is new evidence since each earlier
// failure for the same cause. All consecutive failures are compared, because two control nodes with
// different evidence would otherwise take turns retrying. Failures older than failureTTL are
// ignored. A response from a replica that was unresponsive during the failed attempt is new
// evidence, even if the replica had responded just before that attempt.
func checkFailures(
	f analysis.Finding, since time.Time, w *evidence.Snapshot, past []Attempt, term uint64,
) (Decision, bool) {
	if f.Action != analysis.EmergencyReparent {
		return Decision{}, false
	}
	now := Statements(w)
	failures := consecutive(past, f, func(p Attempt) bool {
		unreviewed := p.Outcome == Failed && !p.Acknowledged
		// A failure in an earlier term concerned another primary.
		sameIncident := p.Term == term && since.Sub(p.ObservedEnd) <= failureTTL
		return unreviewed && sameIncident
	})
	// A primary that has lost only its agent still accepts writes, and each attempt would fence it
	// temporarily.
	mayRetry := len(failures) < maxUnresponsiveFailures && f.Code != analysis.PrimaryAgentDead
	var until time.Time
	next := "an operator must allow another attempt"
	if len(failures) > 0 && f.Code != analysis.PrimaryAgentDead {
		// The shift is bounded, so that a long run of failures cannot overflow the delay.
		until = failures[0].ObservedEnd.Add(min(minRetryDelay<<min(len(failures)-1, maxUnresponsiveFailures),
			maxRetryDelay))
		if !w.Now.Before(until) {
			return Decision{}, false
		}
		next = "the next attempt is at " + formatTime(until) + ", unless an operator allows it earlier"
	}
	for _, p := range failures {
		newEvidence := slices.ContainsFunc(now, func(s string) bool { return !slices.Contains(p.Evidence, s) })
		replicaReturned := slices.ContainsFunc(p.Unresponsive, func(alias string) bool {
			return slices.Contains(now, fmt.Sprintf(respondsStatement, alias))
		})
		if !newEvidence && !(replicaReturned && mayRetry) {
			return Decision{
				Reason: fmt.Sprintf("an emergency reparent for the same cause failed at %s and there is no new "+
					"evidence; %s with \"pelorus orchestrator recovery acknowledge %s/%s\"",
					formatTime(p.Ended), next, w.Keyspace, w.Shard), Until: until, BlockedBy: ByFailure,
			}, true
		}
	}
	return Decision{}, false
}

// checkCooldown enforces the cooldown between recoveries for the same cause.
func checkCooldown(f analysis.Finding, w *evidence.Snapshot, past []Attempt, term uint64) (Decision, bool) {
	// A reparent that found the primary writable again replaced nothing, so it must not delay a
	// real one.
	past = slices.DeleteFunc(slices.Clone(past), func(p Attempt) bool { return p.Outcome == Unneeded })
	last, ok := latest(past, f)
	if !ok || last.Acknowledged || independentFailure(last, f, w).IsTrue() {
		return Decision{}, false
	}
	// A tablet may need a new clone after each reparent, and a reparent may be why the last one
	// failed.
	if f.Action.MayClone() && last.Term < term {
		return Decision{}, false
	}
	cooldown := repairCooldown
	if f.Action == analysis.EmergencyReparent {
		cooldown = emergencyCooldown
	} else if !primaryLacksAcks(w) { // do not back off from a repair that the shard's writes wait for
		// Successful clones in this term also extend the cooldown, because a clone that helped is
		// not needed again so soon. Clones in earlier terms do not, because a tablet that has been
		// primary since may need a new one.
		for range len(consecutive(past, f, func(p Attempt) bool {
			clonedInTerm := f.Action.MayClone() && p.Outcome == Done && p.Term == term
			// A cell that keeps failing gets the primary back less and less often.
			returnedRecently := f.Code == analysis.PrimaryMisplaced && w.Now.Sub(p.ObservedEnd) < returnMemory
			return p.Outcome == Failed || clonedInTerm || returnedRecently
		})) - 1 {
			cooldown = min(2*cooldown, maxCooldown)
		}
	}
	if until := last.ObservedEnd.Add(cooldown); w.Now.Before(until) {
		return Decision{
			Reason: fmt.Sprintf("the same recovery %s at %s; the cooldown ends at %s",
				last.Outcome.verb(), formatTime(last.Ended), formatTime(until)), Until: until, BlockedBy: ByCooldown,
		}, true
	}
	return Decision{}, false
}

// primaryLacksAcks reports whether the primary's commits are known to wait for a semi-sync replica.
func primaryLacksAcks(w *evidence.Snapshot) bool {
	p := w.Tablet(w.Primary.OrElse(""))
	if p == nil {
		return false
	}
	ss := p.Status.SemiSync
	return fact.Or(fact.Holds(p.Status.WritesSuspended), fact.Holds(ss.Awaited),
		fact.And(fact.Holds(ss.SourceEnabled), fact.EqualTo(ss.Clients, 0))).IsTrue()
}

// independentFailure reports whether f is a new failure rather than a continuation of the last
// emergency. The new primary's processes must be confirmed dead, which rules out overload, and all
// other tablets must have joined its term.
func independentFailure(last Attempt, f analysis.Finding, w *evidence.Snapshot) fact.Truth {
	// The other findings rest on timeouts, which an overload can also cause.
	certain := f.Code == analysis.PrimaryServerDead || f.Code == analysis.PrimaryProcessesDead
	joined := []fact.Truth{
		fact.Of(certain && last.Outcome == Done), fact.Holds(w.Listed), fact.Above(w.Term, last.Term),
	}
	for _, t := range w.Tablets {
		primary := fact.EqualTo(w.Primary, t.Alias)
		joined = append(joined,
			fact.Or(primary,
				fact.And(fact.Holds(t.Status.Server.Responding), fact.Equal(t.Status.PrimaryTerm, w.Term))))
	}
	return fact.And(joined...)
}

// sameCause reports whether a past recovery had the same cause as f. For emergency reparents and
// misplaced primaries the tablet is ignored, because the same problem of the next primary is not a
// new cause.
func sameCause(p Attempt, f analysis.Finding) bool {
	anyTablet := f.Action == analysis.EmergencyReparent || f.Code == analysis.PrimaryMisplaced
	return p.Cause == f.Code && (p.Tablet == f.Tablet || anyTablet)
}

func latest(past []Attempt, f analysis.Finding) (Attempt, bool) {
	var last Attempt
	found := false
	for _, p := range past {
		if sameCause(p, f) && (!found || p.Order > last.Order) {
			last, found = p, true
		}
	}
	return last, found
}

// consecutive returns the most recent recoveries with f's cause, newest first, up to the first for
// which counts returns false.
func consecutive(past []Attempt, f analysis.Finding, counts func(Attempt) bool) []Attempt {
	matching := slices.DeleteFunc(slices.Clone(past), func(p Attempt) bool { return !sameCause(p, f) })
	slices.SortFunc(matching, func(a, b Attempt) int { return cmp.Compare(b.Order, a.Order) })
	n := 0
	for n < len(matching) && counts(matching[n]) {
		n++
	}
	return matching[:n]
}

// respondsStatement states that a tablet's agent is reachable and its server responds.
const respondsStatement = "%s answers"

// Statements returns the sorted list of known facts that could let a previously failed recovery
// succeed: which tablets respond, which are connected to the primary, and which holds the lease.
// Fewer facts yield fewer statements.
//
// Do not change the wording. Statements are stored in the journal and compared across releases.
func Statements(w *evidence.Snapshot) []string {
	var out []string
	add := func(t fact.Truth, format string, args ...any) {
		if t.IsTrue() {
			out = append(out, fmt.Sprintf(format, args...))
		}
	}
	if l, known := w.Lease.Get(); known {
		out = append(out, "the lease is "+l.String())
	}
	for _, t := range w.Tablets {
		add(fact.Holds(t.Status.Server.Responding), respondsStatement, t.Alias)
		add(fact.Holds(t.Status.Server.Running).Not(), "the server of %s does not run", t.Alias)
		add(fitStatement(t), "%s is fit for promotion", t.Alias)
		add(t.LostSource(), "%s has lost its source", t.Alias)
		add(t.Receiving(), "%s receives from its source", t.Alias)
		add(fact.Is(t.Own.Agent, func(c evidence.Contact) bool { return c.Reachability == evidence.Reachable }),
			"the agent of %s is reachable", t.Alias)
		add(fact.Is(t.Own.Server, func(c evidence.Contact) bool { return c.Reachability == evidence.Refused }),
			"the server of %s refuses connections", t.Alias)
	}
	slices.Sort(out)
	return out
}

// formatTime formats a time for use in a reason.
func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05Z") }
