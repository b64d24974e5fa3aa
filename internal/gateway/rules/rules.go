// Package rules applies the cluster's query rules, and the directives in comments, to a gateway's
// statements. It counts the rules' effects and enforces their concurrency limits. The session and
// the executor apply the other actions, which they find in a Ticket.
package rules

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// maxWait is how long a statement waits for all its concurrency limits together.
const maxWait = time.Second

// maxWarnings limits the warnings that rules and directives give one statement.
const maxWarnings = 32

type rule struct {
	*topov1.QueryRule
	running                   chan struct{} // one element per running statement; nil without a limit
	matched, rejected, warned atomic.Uint64
}

// index is an immutable set of rules. A rule with a digest is only in byDigest.
type index struct {
	all      []*rule
	byDigest map[uint64][]*rule
	byUser   map[string][]*rule
}

// Set holds the current rules. The zero value has none. It is safe for concurrent use, except that
// calls of Load must not overlap.
type Set struct{ current atomic.Pointer[index] }

func (s *Set) list() []*rule {
	if x := s.current.Load(); x != nil {
		return x.all
	}
	return nil
}

// Load replaces the rules. An unchanged rule keeps its counts and its running statements. An
// invalid rule, such as one with only the actions of a later release, is logged and ignored.
func (s *Set) Load(records []*topov1.QueryRule, log *slog.Logger) {
	old := map[string]*rule{}
	for _, r := range s.list() {
		old[r.GetName()] = r
	}
	x := &index{byDigest: map[uint64][]*rule{}, byUser: map[string][]*rule{}}
	for _, rec := range records {
		if err := insight.CheckRule(rec); err != nil {
			log.Warn("ignoring a query rule", "rule", rec.GetName(), "error", err)
			continue
		}
		r := old[rec.GetName()]
		if r == nil || !proto.Equal(r.QueryRule, rec) {
			r = &rule{QueryRule: rec}
			if rec.GetMaxConcurrency() > 0 {
				r.running = make(chan struct{}, rec.GetMaxConcurrency())
			}
		}
		x.all = append(x.all, r)
		if id, err := insight.ParseDigest(rec.GetDigest()); err == nil {
			x.byDigest[id] = append(x.byDigest[id], r)
		} else {
			x.byUser[rec.GetUser()] = append(x.byUser[rec.GetUser()], r)
		}
	}
	// Without rules, Admit returns after one atomic load.
	if x.all == nil {
		x = nil
	}
	s.current.Store(x)
}

// Ticket is the result of the rules for a session's running statement. A session reuses one Ticket.
type Ticket struct {
	Timeout  time.Duration // 0 if no rule sets one
	Replicas bool          // a read may use a replica
	Batch    bool          // the statement yields to others and to replica lag
	// Warnings are the gateway's own, which the session adds to a successful response.
	Warnings []error
	// HoldsLocks is an input of Set.Admit. It lets the statement exceed a concurrency limit, whose
	// running statements may all be waiting for this session.
	HoldsLocks bool

	matched, held []*rule

	hasTimeoutDirective, allowsScatter bool
	// hasScattered is true once scatterErr is the result of AdmitScatter.
	hasScattered bool
	scatterErr   error
}

// Warn adds a warning for the client.
func (t *Ticket) Warn(warning error) {
	if len(t.Warnings) < maxWarnings {
		t.Warnings = append(t.Warnings, warning)
	}
}

// warnOf reports the effect that a rule would have if it did not only warn.
func (t *Ticket) warnOf(r *rule, effect string) {
	r.warned.Add(1)
	t.Warn(errcode.New(errcode.RuleWarning, r.GetName(), effect))
}

// AwaitsScatter reports whether a rule against scatters has yet to judge the statement.
func (t *Ticket) AwaitsScatter() bool {
	return !t.hasScattered && slices.ContainsFunc(t.matched, (*rule).GetNoScatter)
}

// AdmitScatter returns errcode.ScatterForbidden if the statement may not search all shards. The
// rules count a statement once, however many of its routes scatter.
func (t *Ticket) AdmitScatter() error {
	if t.hasScattered {
		return t.scatterErr
	}
	t.hasScattered = true
	for _, r := range t.matched {
		switch {
		case !r.GetNoScatter(), r.GetScatterOverride() && t.allowsScatter:
		case r.GetWarnOnly():
			t.warnOf(r, "reject this statement, because it searches all shards")
		default:
			r.rejected.Add(1)
			t.scatterErr = errcode.New(errcode.ScatterForbidden, r.GetName())
		}
	}
	return t.scatterErr
}

// Release ends the statement's share of the concurrency limits and clears the ticket.
func (t *Ticket) Release() {
	for _, r := range t.held {
		<-r.running
	}
	*t = Ticket{matched: t.matched[:0], held: t.held[:0]}
}

// Admit applies the rules to a statement and fills t, which must be clear. It returns an error if a
// rule rejects the statement or ctx ends. The caller must call t.Release in either case. Admit does
// not allocate in the steady state unless it waits or fails.
func (s *Set) Admit(ctx context.Context, t *Ticket, digest uint64, user, database string) error {
	x := s.current.Load()
	if x == nil {
		return nil
	}
	for _, candidates := range [...][]*rule{x.byDigest[digest], x.byUser[user]} {
		for _, r := range candidates {
			matchesUser := r.GetUser() == "" || r.GetUser() == user
			matchesDatabase := r.GetKeyspace() == "" || r.GetKeyspace() == database
			// A permanent rule does not need the clock.
			isExpired := r.ExpiresAt != nil && insight.IsExpired(r.QueryRule, time.Now())
			if matchesUser && matchesDatabase && !isExpired {
				r.matched.Add(1)
				t.matched = append(t.matched, r)
			}
		}
	}
	for _, r := range t.matched {
		if r.GetBlock() && r.GetWarnOnly() {
			t.warnOf(r, "block this statement")
		} else if r.GetBlock() {
			r.rejected.Add(1)
			return errcode.New(errcode.QueryBlocked, r.GetName())
		}
		if d := r.GetTimeout().AsDuration(); d > 0 && (t.Timeout == 0 || d < t.Timeout) {
			t.Timeout = d
		}
		t.Replicas = t.Replicas || r.GetUseReplicas()
		t.Batch = t.Batch || r.GetBatch()
	}
	return t.acquire(ctx)
}

// acquire waits for each concurrency limit. All statements take the limits in the same order.
func (t *Ticket) acquire(ctx context.Context) error {
	var expired <-chan time.Time
	for _, r := range t.matched {
		if r.running == nil {
			continue
		}
		select {
		case r.running <- struct{}{}:
		default:
			if t.HoldsLocks {
				continue
			}
			if r.GetWarnOnly() {
				t.warnOf(r, "delay or reject this statement, because of its concurrency limit")
				continue
			}
			// A timer allocates, so only a statement that waits gets one. It covers all limits.
			if expired == nil {
				expired = time.After(maxWait)
			}
			select {
			case r.running <- struct{}{}:
			case <-expired:
				r.rejected.Add(1)
				return errcode.New(errcode.QueryThrottled, r.GetName(), r.GetMaxConcurrency())
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		t.held = append(t.held, r)
	}
	return nil
}

// Records returns the rules. The caller must not modify them.
func (s *Set) Records() (out []*topov1.QueryRule) {
	for _, r := range s.list() {
		out = append(out, r.QueryRule)
	}
	return out
}

// Status returns the rules with their counts.
func (s *Set) Status() (out []*controlv1.QueryRuleStatus) {
	for _, r := range s.list() {
		out = append(out, &controlv1.QueryRuleStatus{
			Rule: r.QueryRule, Matched: new(r.matched.Load()), Rejected: new(r.rejected.Load()),
			Warned: new(r.warned.Load()),
		})
	}
	return out
}

var (
	matchedDesc = prometheus.NewDesc("pelorus_gateway_rule_matches_total",
		"Statements that a query rule matched.", []string{"rule"}, nil)
	rejectedDesc = prometheus.NewDesc("pelorus_gateway_rule_rejections_total",
		"Statements that a query rule rejected, and transactions that it rolled back.", []string{"rule"}, nil)
	warnedDesc = prometheus.NewDesc("pelorus_gateway_rule_warnings_total",
		"Statements that a query rule would have rejected if it did not only warn.", []string{"rule"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Set) Describe(ch chan<- *prometheus.Desc) {
	ch <- matchedDesc
	ch <- rejectedDesc
	ch <- warnedDesc
}

// Collect implements prometheus.Collector.
func (s *Set) Collect(ch chan<- prometheus.Metric) {
	for _, r := range s.list() {
		ch <- prometheus.MustNewConstMetric(matchedDesc, prometheus.CounterValue, float64(r.matched.Load()),
			r.GetName())
		ch <- prometheus.MustNewConstMetric(warnedDesc, prometheus.CounterValue, float64(r.warned.Load()), r.GetName())
		ch <- prometheus.MustNewConstMetric(rejectedDesc, prometheus.CounterValue, float64(r.rejected.Load()),
			r.GetName())
	}
}
