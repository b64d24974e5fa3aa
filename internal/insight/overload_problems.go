package insight

import (
	"fmt"
	"hash/crc32"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

const (
	// sheddingPause is the time without a shed statement after which an overload has ended. It
	// exceeds the 10 s for which a statement can wait before it is shed.
	sheddingPause = 15 * time.Second
	// hotRowWait is the wait from which the queue of a row is a problem rather than a burst.
	hotRowWait = time.Second
	// expensiveCost is the cost from which a concurrency limit is suggested. Cheaper statements are
	// the application's ordinary traffic, which a low limit would bring to a halt.
	expensiveCost = 50 * time.Millisecond
)

// IsShedding reports whether statements for a server were shed in the last 15 seconds.
func IsShedding(s *controlv1.ServerQueue) bool {
	return s.SinceShed != nil && s.GetSinceShed().AsDuration() < sheddingPause
}

// demand estimates how many seconds of its server a flow has asked for in the latest overload.
func demand(s *controlv1.ServerQueue, f *controlv1.FlowQueue) float64 {
	hasEnded := s.SinceShed != nil && !IsShedding(s)
	// The flow's count can be from an earlier overload with another cause.
	isFromLatest := f.GetSinceShed().AsDuration() < s.GetSinceShed().AsDuration()+sheddingPause
	var statements uint64
	if !hasEnded {
		statements += uint64(f.GetRunning())
	}
	// Batch work waits and is shed because it yields to others.
	if !hasEnded && !f.GetBatch() {
		statements += uint64(f.GetWaiting())
	}
	if isFromLatest && !f.GetBatch() {
		statements += f.GetShed()
	}
	// Without the bound, one report that has run for an hour would outweigh every flood.
	return float64(statements) * min(f.GetCost().AsDuration(), time.Second).Seconds()
}

// CauseOf returns the narrowest workload with more than half of the demand on a server, or nil. The
// statements that are shed most often need not belong to it. isExpensive is true if most of its
// demand is from statements that take 50 ms or more.
func CauseOf(s *controlv1.ServerQueue) (_ *controlv1.Workload, isExpensive bool) {
	type workload = controlv1.Workload
	total := 0.0
	for _, f := range s.GetFlows() {
		total += demand(s, f)
	}
	for _, widen := range []func(*workload) *workload{
		func(w *workload) *workload { return w },
		func(w *workload) *workload { return &workload{Digest: w.Digest, Text: w.Text, User: w.User} },
		func(w *workload) *workload { return &workload{Digest: w.Digest, Text: w.Text} },
		func(w *workload) *workload { return &workload{User: w.User, Database: w.Database} },
		func(w *workload) *workload { return &workload{User: w.User} },
	} {
		all, expensive := map[mergeKey]float64{}, map[mergeKey]float64{}
		for _, f := range s.GetFlows() {
			if f.Workload == nil {
				continue
			}
			w := widen(f.Workload)
			key := workloadKey(w, "")
			all[key] += demand(s, f)
			if f.GetCost().AsDuration() >= expensiveCost {
				expensive[key] += demand(s, f)
			}
			if all[key] > total/2 {
				return w, expensive[key] > all[key]/2
			}
		}
	}
	return nil, false
}

// incident is the shedding on all servers with the same cause. A scatter overloads every shard.
type incident struct {
	cause                 *controlv1.Workload
	isExpensive, hasEnded bool
	tablets               []string
	shed                  uint64
	waiting               uint32
	sinceShed             time.Duration
}

// sheddingProblems returns a problem for each incident, divided by whether it has ended.
func sheddingProblems(servers []*controlv1.ServerQueue) (current, ended []*controlv1.OverloadProblem) {
	var incidents []*incident
	for _, s := range servers {
		if s.SinceShed == nil { // a queue alone is how a burst is absorbed
			continue
		}
		cause, isExpensive := CauseOf(s)
		incidents = append(incidents, &incident{
			cause: cause, isExpensive: isExpensive, hasEnded: !IsShedding(s), tablets: []string{s.GetTablet()},
			shed: s.GetShed(), waiting: s.GetWaiting(), sinceShed: s.GetSinceShed().AsDuration(),
		})
	}
	for _, in := range mergeBy(incidents, (*incident).key, (*incident).add) {
		p := &controlv1.OverloadProblem{
			Code: new("overload"), Scopes: in.tablets, Message: new(in.message()), Cause: in.cause,
			Remedies: in.remedies(), Ended: &in.hasEnded,
		}
		if in.hasEnded {
			ended = append(ended, p)
		} else {
			current = append(current, p)
		}
	}
	return current, ended
}

func (in *incident) key() mergeKey { return workloadKey(in.cause, strconv.FormatBool(in.hasEnded)) }

func (in *incident) add(other *incident) {
	in.isExpensive = in.isExpensive || other.isExpensive
	in.tablets = append(in.tablets, other.tablets...)
	in.shed += other.shed
	in.waiting += other.waiting
	in.sinceShed = min(in.sinceShed, other.sinceShed)
}

func (in *incident) message() string {
	source := "many different statements and users"
	if in.cause != nil {
		source = describe(in.cause)
	}
	shed := prose.Count(in.shed, "statement")
	if len(in.tablets) > 1 {
		shed += " (a scatter counts on each server)"
	}
	if in.hasEnded {
		return fmt.Sprintf("an overload ended %v ago, after the gateways had shed %s.\nMost of the load came from %s.",
			in.sinceShed.Round(time.Second), shed, source)
	}
	return fmt.Sprintf("the %s overloaded.\nThe gateways have shed %s with error PLR1315, and %d %s waiting.\n"+
		"Most of the load comes from %s.", prose.Pick(len(in.tablets), "server is", "servers are"),
		shed, in.waiting, prose.Pick(in.waiting, "is", "are"), source)
}

func (in *incident) remedies() []*controlv1.Remedy {
	digest := in.cause.GetDigest()
	// A limit for a whole user would also stop its cheap statements, which admission lets pass.
	if digest == "" {
		return []*controlv1.Remedy{remedy("see which statements take the most time",
			"queries top --since 10m"+option("user", in.cause.GetUser())+option("database", in.cause.GetDatabase()))}
	}
	if !in.isExpensive {
		return []*controlv1.Remedy{
			remedy("see whether its calls have jumped", "queries show "+digest),
			remedy("look for a hot key before you add capacity", "queries hot"),
		}
	}
	explain := remedy("look for a missing index", "queries explain "+digest+option("database", in.cause.GetDatabase()))
	if in.hasEnded {
		return []*controlv1.Remedy{explain}
	}
	limit := setRule("overload", in.cause) + " --max-concurrency 2 --expires-in 1h"
	return []*controlv1.Remedy{explain, remedy("limit it further for an hour", limit)}
}

func hotRowProblems(rows []*controlv1.HotRowQueue) (problems []*controlv1.OverloadProblem) {
	for _, r := range rows {
		wait := r.GetLongestWait().AsDuration()
		if wait < hotRowWait && r.GetFailed() == 0 {
			continue
		}
		message := fmt.Sprintf("%s waiting for a hot row",
			prose.Count(r.GetWaiting(), "statement")+prose.Pick(r.GetWaiting(), " is", " are"))
		if n := r.GetFailed(); n > 0 {
			message += fmt.Sprintf(", and %d %s failed", n, prose.Pick(n, "has", "have"))
		}
		message += fmt.Sprintf(".\nThe oldest is %s, which has waited %v.",
			describe(r.Workload), wait.Round(time.Second/10))
		problems = append(problems, &controlv1.OverloadProblem{
			Code: new("hot_row"), Scopes: []string{displayName(r.GetTable())}, Message: &message,
			Cause: r.Workload, Ended: new(false),
			Remedies: []*controlv1.Remedy{remedy("find the transaction that holds the row", "queries activity locks")},
		})
	}
	return problems
}

func blockProblems(blocks []*controlv1.QueryRuleStatus, now time.Time) (problems []*controlv1.OverloadProblem) {
	for _, b := range blocks {
		rule, crash := b.GetRule(), b.GetRule().GetCrash()
		if crash == nil {
			continue
		}
		cause := &controlv1.Workload{Digest: rule.Digest, Text: crash.Text, User: rule.User, Database: rule.Keyspace}
		subject := describe(cause)
		// No remedy may send the statement to a server, not even with EXPLAIN.
		remedies := []*controlv1.Remedy{remedy("see when it was sent", "queries show "+rule.GetDigest())}
		if crash.GetOneStatement() { // an operator's rule would block all its other values too
			subject = "one set of values for " + subject
		} else {
			remedies = append(remedies, remedy("keep it blocked", setRule("block", cause)+" --block"))
		}
		remedies = append(remedies, remedy("allow it again", "queries rule delete "+rule.GetName()))
		left := max(rule.GetExpiresAt().AsTime().Sub(now), time.Second).Round(time.Second)
		message := fmt.Sprintf("a statement is blocked for another %v, because it was running at %d server crashes.\n"+
			"The crashes were on %s, and the gateways have since rejected it %s.\nThe block covers %s.",
			left, crash.GetCrashes(), prose.List(crash.GetServers(), 4), prose.Count(b.GetRejected(), "time"), subject)
		problems = append(problems, &controlv1.OverloadProblem{
			Code: new("statement_blocked"), Scopes: []string{"cluster"}, Message: &message,
			Cause: cause, Remedies: remedies, Ended: new(false),
		})
	}
	return problems
}

// describe names a workload, as in "statement 5f0c2a9e41b7d3c8 of user web in database shop".
func describe(w *controlv1.Workload) string {
	text := "several statements"
	if w.GetDigest() != "" {
		text = "statement " + w.GetDigest()
	}
	if w.GetUser() != "" {
		text += " of user " + displayName(w.GetUser())
	}
	if w.GetDatabase() != "" {
		text += " in database " + displayName(w.GetDatabase())
	}
	return text
}

// setRule returns the arguments that set a rule for a workload with a digest, up to the actions.
func setRule(prefix string, w *controlv1.Workload) string {
	conditions := "--digest " + w.GetDigest() + option("user", w.GetUser()) + option("keyspace", w.GetDatabase())
	// The rule for one tenant must not replace the rule for another.
	return fmt.Sprintf("queries rule set %s-%08x %s", prefix, crc32.ChecksumIEEE([]byte(conditions)), conditions)
}

func remedy(purpose, arguments string) *controlv1.Remedy {
	return &controlv1.Remedy{Purpose: &purpose, Command: new("pelorus " + arguments)}
}

var plainName = regexp.MustCompile(`^\w[\w.-]*$`)

func displayName(name string) string {
	if plainName.MatchString(name) {
		return name
	}
	return strconv.Quote(name)
}

// option returns a flag with its value for a POSIX shell, after a space, or "" for an empty name.
// Clients choose the names of databases, so a name must never become a command of the operator's.
func option(flag, name string) string {
	isUnsafe := func(r rune) bool { return !unicode.IsPrint(r) || r == '\\' }
	switch {
	case name == "":
		return ""
	// A terminal would interpret a control character, and some shells a quoted backslash.
	case strings.ContainsFunc(name, isUnsafe):
		var octal strings.Builder
		for _, b := range []byte(name) {
			fmt.Fprintf(&octal, `\%03o`, b)
		}
		return fmt.Sprintf(` --%s="$(printf '%s')"`, flag, &octal)
	case plainName.MatchString(name):
		return " --" + flag + " " + name
	}
	return " --" + flag + "='" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}
