package orch

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
)

// Log event names.
const (
	eventFinding        obs.EventName = "finding"
	eventFindingCleared obs.EventName = "finding_cleared"
	eventStarted        obs.EventName = "recovery_started"
	eventStartFailed    obs.EventName = "recovery_start_failed"
)

// minStepInterval is the minimum time between two analysis passes over a shard.
const minStepInterval = 10 * time.Millisecond

// records holds the topology records of one shard. They are shared and must not be modified.
type records struct {
	keyspace *topov1.Keyspace
	shard    *topov1.Shard
	tablets  []*topov1.Tablet
}

// watcher analyzes one shard in the run goroutine. It starts recoveries and probes servers in
// separate goroutines.
type watcher struct {
	orch            *Orchestrator
	keyspace, shard string
	name            string
	log             *slog.Logger
	stop            context.CancelFunc
	woken           chan struct{}
	declines        declines

	// Only run uses state, clocks and reported. clocks is the reading from the previous step.
	state  decision.State
	clocks hostpause.Reading
	// resumed is when the host last resumed from suspension.
	resumed  time.Time
	reported map[string]string

	mu      sync.Mutex
	records records
	// servers holds the probe results by alias. probing and polling mark the probes and polls in
	// flight.
	servers map[string]fact.Fact[evidence.Contact]
	probing map[string]bool
	polling map[string]bool
	// starting is true while a recovery is being submitted, which hooks can delay. attempts holds
	// the last start attempt by finding key.
	starting bool
	attempts map[string]startAttempt
	view     View
}

func newWatcher(l *Orchestrator, keyspace, shard string, r records, stop context.CancelFunc) *watcher {
	name := keyspace + "/" + shard
	return &watcher{
		orch: l, keyspace: keyspace, shard: shard, name: name, log: l.cfg.Log.With("shard", name), stop: stop,
		woken:    make(chan struct{}, 1),
		reported: map[string]string{}, records: r, servers: map[string]fact.Fact[evidence.Contact]{},
		probing: map[string]bool{}, polling: map[string]bool{},
		attempts: map[string]startAttempt{},
	}
}

// update replaces the shard's records and wakes the watcher if they have changed.
func (w *watcher) update(r records) {
	w.mu.Lock()
	same := w.records.shard == r.shard && w.records.keyspace == r.keyspace && sameTablets(w.records.tablets, r.tablets)
	w.records = r
	maps.DeleteFunc(w.servers, func(alias string, _ fact.Fact[evidence.Contact]) bool {
		return !slices.ContainsFunc(r.tablets, func(t *topov1.Tablet) bool { return t.GetAlias() == alias })
	})
	w.mu.Unlock()
	if !same {
		w.wake()
	}
}

// sameTablets reports whether a and b hold the same records in any order. Unchanged records keep
// their pointer.
func sameTablets(a, b []*topov1.Tablet) bool {
	if len(a) != len(b) {
		return false
	}
	known := make(map[*topov1.Tablet]bool, len(a))
	for _, t := range a {
		known[t] = true
	}
	return !slices.ContainsFunc(b, func(t *topov1.Tablet) bool { return !known[t] })
}

// wake requests an immediate analysis pass.
func (w *watcher) wake() {
	select {
	case w.woken <- struct{}{}:
	default: // already requested
	}
}

func (w *watcher) latestView() View {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.view
}

// run analyzes the shard after each change and at each deadline until ctx is done.
func (w *watcher) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	var last time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-w.woken:
			// A burst of changes is analyzed in one pass.
			if wait := minStepInterval - time.Since(last); wait > 0 {
				timer.Reset(wait)
				continue
			}
		}
		last = time.Now()
		timer.Reset(max(0, time.Until(w.step(ctx, &wg))))
	}
}

// step runs one analysis pass, performs the resulting actions, and returns the deadline for the
// next pass.
func (w *watcher) step(ctx context.Context, wg *sync.WaitGroup) time.Time {
	w.orch.analysisSlots <- struct{}{} // no holder of a slot waits for I/O
	now := time.Now()
	// Go's monotonic clock stops while the host is suspended, so old reports would look fresh.
	clocks := hostpause.Read()
	suspended := clocks.PausedSince(w.clocks)
	w.clocks = clocks
	if suspended > evidence.MaxAge {
		w.resumed = now
	}
	in := w.gather(now)
	in.Suspended = suspended
	state, actions := decision.Step(w.state, in, now)
	<-w.orch.analysisSlots
	w.state = state
	// The view is published before a recovery starts, because recheck reads it.
	w.mu.Lock()
	w.view = View{At: now, NotOwnerReason: in.NotOwnerReason, Findings: actions.Findings, Input: in}
	w.mu.Unlock()
	for _, alias := range actions.Probe {
		w.probe(ctx, wg, alias, in.Evidence.Tablets)
	}
	for _, alias := range actions.Poll {
		w.poll(ctx, wg, alias, in.Evidence.Tablets)
	}
	if actions.Changed {
		w.reportFindings(ctx, in, actions.Findings)
	}
	if actions.Start != nil {
		w.startRecovery(ctx, wg, in, actions)
	}
	w.decline(ctx, wg, in, actions.Findings, now)
	w.orch.metrics.step.Observe(time.Since(now).Seconds())
	return actions.Next
}

// gather collects the current input for a decision.
func (w *watcher) gather(now time.Time) decision.Input {
	l := w.orch
	w.mu.Lock()
	r, servers, starting, refused := w.records, maps.Clone(w.servers), w.starting, w.refused()
	w.mu.Unlock()
	in := evidence.Input{
		Observer: l.cfg.Name, Release: l.cfg.Release, Keyspace: r.keyspace, Shard: r.shard, Tablets: r.tablets,
		RecordsAt: l.cache.confirmedAt(), Reports: make(map[string]evidence.Observation, len(r.tablets)),
		Servers: servers, RecordsDelay: l.cache.delay(),
	}
	if in.Tablets == nil {
		in.Tablets = []*topov1.Tablet{} // known to be empty; nil would mean unknown
	}
	for _, t := range r.tablets {
		in.Reports[t.GetAlias()] = l.cfg.Fleet.Observe(t)
	}
	_, primaryRegistered := in.Reports[r.shard.GetPrimary()]
	in.Lease = l.cache.lease(w.name, primaryRegistered)
	notOwner, takeoverDelay := l.cfg.Ownership.CheckOwner(w.name)
	history := l.cache.shardHistory(w.keyspace, w.shard, w.resumed, now)
	if notOwner != "" {
		// A node whose clock is ahead must not take over while the owner still honors a maintenance
		// window.
		history.Skew = policy.MaxSkew
	}
	return decision.Input{
		Evidence: in, History: history, NotOwnerReason: notOwner, TakeoverDelay: takeoverDelay, Starting: starting,
		Refused: refused,
	}
}

// reportFindings logs new and cleared findings and notifies the hooks. A non-owner reports only the
// findings that it takes over.
func (w *watcher) reportFindings(ctx context.Context, in decision.Input, findings []decision.Decided) {
	owned := in.NotOwnerReason == ""
	current := make(map[string]string, len(findings))
	for _, d := range findings {
		// Unknown findings appear whenever a report is missing, and would flood the log and the
		// hooks.
		if d.Status == analysis.Unknown {
			continue
		}
		key, summary := d.Key(), d.Status.String()+": "+d.Decision.Reason
		current[key] = summary
		if !owned && !d.Takeover || w.reported[key] == summary {
			continue
		}
		if d.Status == analysis.Observed {
			obs.Event(ctx, w.log, eventFinding, findingAttrs(d)...)
		} else {
			obs.Warn(ctx, w.log, eventFinding, findingAttrs(d)...)
		}
		w.orch.cfg.Hooks.Fire(ctx, hooks.Event{
			Moment: hooks.Detected, Keyspace: w.keyspace, Shard: w.shard, Term: in.Evidence.Shard.GetTerm(),
			Tablet:  d.Tablet,
			Finding: string(d.Code), Description: d.Description, Status: d.Status.String(), Reason: d.Decision.Reason,
			Action: string(d.Action), WillRun: &d.Decision.Run,
			Evidence: hooks.Evidence(w.evidence(d, findings, d.Decision.Reason)),
		})
	}
	for key := range w.reported {
		if _, still := current[key]; !still && owned {
			obs.Event(ctx, w.log, eventFindingCleared, slog.String("finding", key))
		}
	}
	w.reported = current
}

func findingAttrs(d decision.Decided) []slog.Attr {
	return []slog.Attr{
		slog.String("code", string(d.Code)), slog.String("tablet", d.Tablet), slog.String("description", d.Description),
		slog.String("status", d.Status.String()), slog.String("action", string(d.Action)),
		slog.String("reason", d.Decision.Reason),
	}
}
