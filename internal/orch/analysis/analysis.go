// Package analysis detects problems in a shard. It evaluates a table of rules against a shard
// snapshot. Each rule has either a recovery action or advice for the operator.
//
// A condition is true, false or unknown, and only a true condition can lead to a recovery. The
// analysis is monotonic: removing facts from a snapshot never causes an additional recovery.
//
// The package is pure: it has no side effects, state or clock. Packages decision and recovery take
// account of how long a condition has held, of operator policy and of earlier attempts.
package analysis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
)

// Code identifies a rule for operators and scripts. The meaning of a code never changes.
type Code string

// Scope specifies whether a rule is evaluated once per shard or once per tablet.
type Scope uint8

// Rule scopes.
const (
	ShardScope Scope = iota
	TabletScope
)

// Recovery is a kind of recovery action.
type Recovery string

// Recovery actions.
const (
	NoRecovery        Recovery = ""
	EmergencyReparent Recovery = "emergency_reparent" // replace a failed primary
	PlannedReparent   Recovery = "planned_reparent"   // replace a reachable primary
	SetWritable       Recovery = "set_writable"       // make the primary writable
	DetachPrimary     Recovery = "detach_primary"     // remove the primary's replication source
	FenceTablet       Recovery = "fence_tablet"       // block writes on a non-primary
	SetSource         Recovery = "set_source"         // point a replica at the primary
	StartReplication  Recovery = "start_replication"  // restart stopped replication threads
	SetSemiSync       Recovery = "set_semi_sync"      // apply the durability policy
	SetType           Recovery = "set_type"           // correct a tablet's type in the topology
	RestoreRecord     Recovery = "restore_record"     // update an outdated shard record to the latest term
	Rejoin            Recovery = "rejoin"             // save errant transactions, then rewind or reclone
	Clone             Recovery = "clone"              // reclone a replica without errant transactions
)

// MayClone reports whether the action may clone a server's data. Such an action can take a long
// time but affects only one tablet.
func (r Recovery) MayClone() bool { return r == Rejoin || r == Clone }

// rule detects one kind of problem.
type rule struct {
	code  Code
	scope Scope
	// description explains the problem to the operator.
	description string
	// when is the detection condition. A shard-scoped rule receives the primary, which may be a
	// placeholder with no known facts.
	when func(*analyzer, *evidence.Tablet) fact.Truth
	// action is the recovery action. For a rule without one, advice explains why and what the
	// operator can do.
	action Recovery
	advice string
	// precondition, if not nil, must also hold before the recovery may run. preconditionText
	// describes it. Each of its conjuncts uses require to explain its own failure.
	precondition     func(*analyzer, *evidence.Tablet) fact.Truth
	preconditionText string
	// after is how long both conditions must have held.
	after time.Duration
	// detail, if not nil, detects a related circumstance. When it holds, detailText is appended to
	// the description. It does not affect the recovery.
	detail     func(*analyzer, *evidence.Tablet) fact.Truth
	detailText string
	// cause, if not nil, returns the reported cause of a true condition, for the description.
	cause func(*evidence.Tablet) string
	// blocks lists the findings whose recovery is suppressed unless this rule is known to be false.
	blocks []Code
}

// Status classifies a finding by whether it can be acted on.
type Status uint8

// Finding statuses.
const (
	Unknown     Status = iota // the condition is unknown
	Observed                  // true, but the rule has no recovery action
	Unconfirmed               // true, but the precondition is false or unknown
	Suppressed                // true, but another finding must be resolved or ruled out first
	Repair                    // true, and the recovery action applies
)

// String returns the name of the status.
func (v Status) String() string {
	switch v {
	case Observed:
		return "observed"
	case Unconfirmed:
		return "unconfirmed"
	case Suppressed:
		return "suppressed"
	case Repair:
		return "repair"
	}
	return "unknown"
}

// UsedFact is a fact that a rule read.
type UsedFact struct {
	// Subject is a tablet alias or "shard". Name identifies the fact, such as "server.running".
	Subject, Name string
	// Text is the value with its source and time, or the reason why it is unknown.
	Text  string
	Known bool
	// Value, Source and At are the components of Text for a known fact. Source and At are zero if
	// they were not recorded.
	Value, Source string
	At            time.Time
}

// String formats the fact for display.
func (u UsedFact) String() string { return u.Subject + " " + u.Name + ": " + u.Text }

// Finding is the result of a rule whose condition is true or unknown.
type Finding struct {
	Code  Code
	Scope Scope
	// Tablet is the alias of the affected tablet. For a shard-scoped finding it is the primary, or
	// empty if the primary is unknown.
	Tablet string
	// Description explains the problem, including any known detail. Status classifies the finding,
	// and Reason explains the status.
	Description string
	Status      Status
	Reason      string
	// Undetermined is true if the finding is unconfirmed only because facts are missing.
	Undetermined bool
	// Action is the rule's recovery action. It is set even if the action must not run now. After is
	// how long the finding must persist before the action runs.
	Action Recovery
	After  time.Duration
	// Priority orders recoveries: 0 comes first.
	Priority int
	// Facts lists the facts that the rule read, including unknown ones.
	Facts []UsedFact
}

// Key identifies a finding across analysis passes.
func (f Finding) Key() string { return string(f.Code) + "@" + f.Tablet }

// UnknownFacts returns the facts that the rule read but that were unknown.
func (f Finding) UnknownFacts() []UsedFact {
	return slices.DeleteFunc(slices.Clone(f.Facts), func(u UsedFact) bool { return u.Known })
}

// String formats the finding as one line.
func (f Finding) String() string {
	subject := f.Tablet
	if subject == "" {
		subject = "shard"
	}
	return fmt.Sprintf("%s (%s): %s; %s: %s", f.Code, subject, f.Description, f.Status, f.Reason)
}

// Analyze evaluates all rules in priority order and returns a finding for each condition that is
// true or unknown.
func Analyze(w *evidence.Snapshot) []Finding {
	s := newAnalyzer(w)
	// All conditions are evaluated first, because any rule may suppress another's recovery.
	states := s.evaluate()
	var out []Finding
	for i, r := range rules {
		for _, c := range states[i] {
			if c.state != fact.False {
				out = append(out, s.finding(i, r, c, states))
			}
		}
	}
	return out
}

// ruleResult is the result of one rule for one tablet.
type ruleResult struct {
	tablet *evidence.Tablet
	state  fact.Truth
}

// evaluate evaluates each rule's condition, for the shard or for every tablet depending on the
// rule's scope.
func (s *analyzer) evaluate() [][]ruleResult {
	out := make([][]ruleResult, len(rules))
	for i, r := range rules {
		if r.scope == ShardScope {
			out[i] = []ruleResult{{s.primary, r.when(s, s.primary)}}
			continue
		}
		for _, t := range s.snapshot.Tablets {
			out[i] = append(out[i], ruleResult{t, r.when(s, t)})
		}
	}
	return out
}

func (s *analyzer) finding(i int, r rule, c ruleResult, states [][]ruleResult) Finding {
	f := Finding{
		Code: r.code, Scope: r.scope, Tablet: c.tablet.Alias, Description: r.description, Action: r.action,
		After: r.after, Priority: i,
	}
	// Only findings need their facts, so the condition is evaluated again with tracing.
	s.trace = &trace{used: make([]UsedFact, 0, typicalFactCount)}
	r.when(s, c.tablet)
	precondition := fact.True
	if r.precondition != nil && c.state == fact.True {
		s.trace.unmet = ""
		precondition = r.precondition(s, c.tablet)
	}
	unmet := cmp.Or(s.trace.unmet, "it requires that "+r.preconditionText)
	f.Facts, s.trace = s.trace.used, nil
	switch {
	case c.state == fact.Unknown:
		f.Status, f.Reason = Unknown, "missing facts: "+f.missingFacts()
	case r.action == NoRecovery:
		f.Status, f.Reason = Observed, r.advice
	case precondition == fact.False:
		f.Status, f.Reason = Unconfirmed, "recovery precondition not met: "+unmet
	case precondition == fact.Unknown:
		f.Undetermined = true
		f.Status, f.Reason = Unconfirmed, "cannot determine whether "+r.preconditionText+"; missing: "+f.missingFacts()
	default:
		f.Status, f.Reason = Repair, "all recovery preconditions are met"
		if by := s.blockedBy(r.code, c.tablet, states); by != "" {
			f.Status, f.Reason = Suppressed, by
		}
	}
	if r.cause != nil && c.state == fact.True {
		f.Description += ": " + r.cause(c.tablet)
	}
	if r.detail != nil && c.state == fact.True {
		s.trace = &trace{used: slices.Clone(f.Facts)}
		if r.detail(s, c.tablet).IsTrue() {
			f.Description, f.Facts = f.Description+", and "+r.detailText, s.trace.used
		}
		s.trace = nil
	}
	return f
}

// blockedBy returns a message naming the rule that defers the recovery for code, or "" if there is
// none.
func (s *analyzer) blockedBy(code Code, t *evidence.Tablet, states [][]ruleResult) string {
	for i, r := range rules {
		if !slices.Contains(r.blocks, code) {
			continue
		}
		for _, c := range states[i] {
			// An unknown condition blocks too. Otherwise losing a fact could allow a recovery.
			if c.state == fact.False || r.scope == TabletScope && c.tablet != t {
				continue
			}
			if c.state == fact.True {
				return fmt.Sprintf("%s must be resolved first", r.code)
			}
			return fmt.Sprintf("cannot rule out %s, which would have to be resolved first", r.code)
		}
	}
	return ""
}

// missingFacts returns the comma-separated names of the unknown facts.
func (f Finding) missingFacts() string {
	var out strings.Builder
	for _, u := range f.Facts {
		if u.Known {
			continue
		}
		if out.Len() > 0 {
			out.WriteString(", ")
		}
		out.WriteString(u.Subject + " " + u.Name)
	}
	return out.String()
}

// RuleInfo describes a rule. It is used to generate documentation and to determine which rules are
// disabled when an older agent does not report a fact.
type RuleInfo struct {
	Code        Code
	Scope       Scope
	Description string
	Action      Recovery
	// Reason is the precondition of the recovery, or the advice of a rule without a recovery.
	Reason string
	// Detail is appended to the description when it is known to apply.
	Detail string
	// After is how long the condition must persist before the recovery runs.
	After time.Duration
	// Needs lists the facts that the rule reads. Facts of the shard and of the tablet itself are
	// unqualified. Others are prefixed with "primary's" or "replica's".
	Needs []string
}

// Rules describes all rules in priority order. It finds the facts that a rule reads by tracing the
// rule on a snapshot in which only the tablet list and the primary are known.
func Rules() []RuleInfo {
	var out []RuleInfo
	for _, r := range rules {
		self, other, primary := "self", "primary", "primary"
		if r.scope == ShardScope {
			other, primary = "replica", "self"
		}
		blank := &evidence.Snapshot{
			Release: "0.0.0", Tablets: []*evidence.Tablet{{Alias: self}, {Alias: other}},
			Listed: fact.Known(true, time.Time{}, ""), Primary: fact.Known(primary, time.Time{}, ""),
		}
		s := newAnalyzer(blank)
		s.trace = new(trace)
		r.when(s, blank.Tablets[0])
		a := RuleInfo{
			Code: r.code, Scope: r.scope, Description: r.description, Action: r.action, After: r.after,
			Reason: r.advice, Detail: r.detailText,
		}
		if r.precondition != nil {
			r.precondition(s, blank.Tablets[0])
			a.Reason = "only if " + r.preconditionText
		}
		for _, u := range s.trace.used {
			name := u.Name
			if u.Subject != self && u.Subject != shard {
				name = u.Subject + "'s " + name
			}
			if !slices.Contains(a.Needs, name) && !strings.HasSuffix(name, " of "+other) {
				a.Needs = append(a.Needs, name)
			}
		}
		out = append(out, a)
	}
	return out
}
