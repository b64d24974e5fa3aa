package orch

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/workflow"

	"google.golang.org/protobuf/types/known/anypb"
)

// Declined recoveries are recorded in the journal so that operators can see why they did not run.
// There is one record per cause, tablet and kind of reason, with the first time, the last time and
// a count. The journal keeps only a few thousand workflow records, so these writes are rate limited
// to avoid evicting recoveries that ran.
const (
	// declineDelay is how long a recovery must remain declined before it is recorded. Most findings
	// clear within that time. busyDeclineDelay applies to a recovery that only waits for another
	// one on the same shard.
	declineDelay, busyDeclineDelay = 10 * time.Second, time.Minute
	// minRewriteInterval is the minimum time between two writes of a record. refreshInterval is how
	// often an unchanged record is rewritten while the condition persists.
	minRewriteInterval, refreshInterval = time.Minute, 5 * time.Minute
	// startFailureTTL is how long a failed start counts as the reason for declining. It covers the
	// retry delay and a retry that runs until its timeout.
	startFailureTTL = decision.RetryDelay + startTimeout + 5*time.Second
	// maxBurst is the burst size for new records. Emergencies have the larger maxEmergencyBurst,
	// because one host failure can affect many primaries. newRecordRefill allows about 20 more
	// records per hour, and rewriteRefill allows one update of an existing record per second.
	maxBurst, maxEmergencyBurst, newRecordRefill, rewriteRefill = 50, 400, 3 * time.Minute, time.Second
	// declineTimeout limits one write. A failed write is retried.
	declineTimeout = 4 * time.Second
)

// tokenBucket limits the rate of journal writes. It is safe for concurrent use.
type tokenBucket struct {
	refill  time.Duration
	burst   float64
	mu      sync.Mutex
	tokens  float64
	updated time.Time
}

func newTokenBucket(burst float64, refill time.Duration, now time.Time) *tokenBucket {
	return &tokenBucket{refill: refill, burst: burst, tokens: burst, updated: now}
}

// take consumes a token and reports whether one was available.
func (a *tokenBucket) take(now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.tokens = min(a.burst, a.tokens+float64(now.Sub(a.updated))/float64(a.refill))
	a.updated = now
	if a.tokens < 1 {
		return false
	}
	a.tokens--
	return true
}

// Reasons for declining a recovery, in addition to those in package recovery. The values are hashed
// into record IDs and must not change.
const (
	reasonPrecondition recovery.BlockReason = "not given"         // the precondition is false or unknown
	reasonSuppressed   recovery.BlockReason = "suppressed"        // another finding takes priority
	reasonStartFailed  recovery.BlockReason = "start failed"      // the write failed or a claim is taken
	notDeclined        recovery.BlockReason = recovery.NotBlocked // started or about to start
)

// declines tracks the declined recoveries of a shard. Only the watcher's goroutine uses it.
type declines struct {
	// since maps a finding key to the time since which its recovery has been declined.
	since map[string]time.Time
	// refusals is keyed by finding key and reason.
	refusals map[string]*refusal
}

// refusal tracks one recovery that is declined for one reason.
type refusal struct {
	// why is the reason as text. plan builds the journal record.
	why  string
	plan func() workflow.Plan
	// emergency is true if the declined action is an emergency reparent.
	emergency bool
	// active is true while the recovery is being declined. times counts how often it became active
	// since the last write.
	active bool
	times  uint32
	// lastWrite is the time of the last write attempt. writtenReason is the reason that it stored,
	// or empty if nothing was stored.
	lastWrite     time.Time
	writtenReason string
	// result receives the result of the write in progress. It is nil if there is none.
	result chan error
	// id is the ID of the last record written.
	id string
}

// decline records the recoveries that policy blocks, and the persistent findings whose recovery
// precondition is not met.
func (w *watcher) decline(
	ctx context.Context, wg *sync.WaitGroup, in decision.Input, findings []decision.Decided, now time.Time,
) {
	d := &w.declines
	if len(findings) == 0 && len(d.since) == 0 && len(d.refusals) == 0 {
		return
	}
	before := d.since
	d.since = map[string]time.Time{}
	active := map[string]bool{}
	for _, f := range findings {
		reason, why := w.reason(in, f, now)
		// Every node analyzes every shard, but only the one that would act records the refusal.
		if reason == notDeclined || in.NotOwnerReason != "" && !f.Takeover {
			continue
		}
		since, ok := before[f.Key()]
		if !ok {
			since = now
		}
		d.since[f.Key()] = since
		if now.Sub(since) >= recordDelay(reason) {
			key := f.Key() + " " + string(reason)
			active[key] = true
			w.trackRefusal(ctx, key, f, why, func() workflow.Plan {
				return w.declinedPlan(in, f, findings, reason, why)
			})
		}
	}
	for key, r := range d.refusals {
		r.active = active[key]
		w.flushRefusal(ctx, wg, r, now)
		flushed := r.times == 0 && r.result == nil
		// The entry outlives its finding, so that a flapping finding does not bypass the rate
		// limit.
		if !r.active && flushed && now.Sub(r.lastWrite) > minRewriteInterval {
			delete(d.refusals, key)
		}
	}
}

// reason returns why the recovery for a finding is declined. It returns notDeclined if the recovery
// is starting or the finding has none.
func (w *watcher) reason(in decision.Input, d decision.Decided, now time.Time) (recovery.BlockReason, string) {
	idle := fact.EqualTo(in.History.Running, "")
	switch {
	case d.Action == analysis.NoRecovery:
		return notDeclined, ""
	case d.Action.MayClone() && in.History.Copying[d.Tablet] != "": // this recovery is already running
		return notDeclined, ""
	case d.Status == analysis.Repair && now.Before(d.Since.Add(d.After)):
		return notDeclined, "" // still within the grace period
	case d.Status == analysis.Repair:
		if last := w.lastAttempt(d.Key()); last.err != nil && now.Sub(last.at) < startFailureTTL &&
			!d.Decision.BlockedBy.Persistent() {
			return startFailureReason(last.err)
		}
		return d.Decision.BlockedBy, d.Decision.Reason
	case !idle.IsTrue(): // the running recovery may be the cause; check again afterward
		return notDeclined, ""
	case d.Decision.BlockedBy == recovery.ByMissingFacts:
		return d.Decision.BlockedBy, d.Decision.Reason
	case d.Status == analysis.Unconfirmed:
		return reasonPrecondition, d.Decision.Reason
	case d.Status == analysis.Suppressed:
		return reasonSuppressed, d.Decision.Reason
	}
	return notDeclined, ""
}

// startFailureReason converts the error from starting a recovery to a reason and its text.
func startFailureReason(err error) (recovery.BlockReason, string) {
	coded, ok := errcode.Of(err)
	switch {
	case !ok:
		return reasonStartFailed, "the recovery failed to start: " + err.Error()
	case coded.Code() == errcode.HookRefused:
		return recovery.ByHook, coded.Error() // omit the workflow ID, which changes with each attempt
	}
	return reasonStartFailed, "the recovery failed to start: " + coded.Error()
}

// recordDelay returns how long a recovery must be declined for reason r before it is recorded.
func recordDelay(r recovery.BlockReason) time.Duration {
	switch {
	case r.Persistent() || r == recovery.ByHook:
		return 0
	case r == recovery.ByRunning:
		return busyDeclineDelay
	}
	return declineDelay
}

// trackRefusal notes that a recovery is currently declined.
func (w *watcher) trackRefusal(
	ctx context.Context, key string, f decision.Decided, why string, plan func() workflow.Plan,
) {
	d := &w.declines
	r := d.refusals[key]
	if r == nil {
		r = &refusal{emergency: f.Action == analysis.EmergencyReparent}
		if d.refusals == nil {
			d.refusals = map[string]*refusal{}
		}
		d.refusals[key] = r
	}
	if !r.active {
		r.times++
		w.orch.metrics.declined.WithLabelValues(string(f.Action)).Inc()
		if f.Status == analysis.Unknown { // other findings were logged on detection
			obs.Warn(ctx, w.log, eventFinding, findingAttrs(f)...)
		}
	}
	r.why, r.plan = why, plan
}

// flushRefusal writes a refusal to the journal when it has changed, and periodically while it is
// active.
func (w *watcher) flushRefusal(ctx context.Context, wg *sync.WaitGroup, r *refusal, now time.Time) {
	// Only one write per record is in flight, so that an older reason cannot overwrite a newer one.
	if r.result != nil {
		select {
		case err := <-r.result:
			r.result = nil
			if err != nil && ctx.Err() == nil {
				// The failed write stored nothing, so mark the record as changed again.
				r.writtenReason = ""
				r.times = max(r.times, 1)
				w.log.WarnContext(ctx, "failed to record a declined recovery; will retry", "workflow",
					r.id, obs.Err(err))
			}
		default:
			return
		}
	}
	changed := r.times > 0 || r.active && r.why != r.writtenReason
	rewriteDue := changed && now.Sub(r.lastWrite) >= minRewriteInterval
	refreshDue := r.active && now.Sub(r.lastWrite) >= refreshInterval
	due := rewriteDue || refreshDue
	// Separate budgets keep a flood of declined repairs from hiding a declined failover.
	bucket := w.orch.rewrites
	switch {
	case r.writtenReason == "" && r.emergency:
		bucket = w.orch.emergencies
	case r.writtenReason == "":
		bucket = w.orch.writes
	}
	if !due || !bucket.take(now) {
		return
	}
	plan, times, result := r.plan(), r.times, make(chan error, 1)
	r.lastWrite, r.writtenReason, r.times, r.result, r.id = now, r.why, 0, result, plan.ID
	wg.Go(func() {
		attempt, cancel := w.orch.cfg.Topo.WithTimeout(ctx, declineTimeout, 3)
		defer cancel()
		result <- w.orch.cfg.Journal.Decline(attempt, plan, times)
		w.wake()
	})
}

// declinedPlan builds the journal record of a declined recovery. The same finding and reason always
// produce the same ID.
func (w *watcher) declinedPlan(
	in decision.Input, d decision.Decided, all []decision.Decided, reason recovery.BlockReason, why string,
) workflow.Plan {
	spec, err := anypb.New(w.spec(in, d.Finding, nil))
	if err != nil {
		w.log.Error("failed to encode the record of a declined recovery", obs.Err(err))
	}
	return workflow.Plan{
		ID: policy.DeclinedID(w.keyspace, w.shard, d.Action, d.Key(), reason), Kind: string(d.Action),
		Title:     fmt.Sprintf("%s of %s, declined: %s", d.Action, w.subject(d.Finding), d.Description),
		Spec:      spec,
		Evidence:  w.evidence(d, all, why),
		Operation: workflow.Operation{By: "orchestrator on " + w.orch.cfg.Name},
	}
}
