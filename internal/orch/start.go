package orch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/orch/reparent"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// startTimeout limits calling the hooks and recording a recovery. After a timeout, the decision
	// is made again. The write itself is limited to evidence.RecordsMaxAge.
	startTimeout = 30 * time.Second
	// maxIDAttempts limits the retries after an ID collision, which occurs when two recoveries in a
	// keyspace start in the same microsecond.
	maxIDAttempts = 4
)

// startRecovery submits a recovery workflow in the background, so that analysis of the shard
// continues.
func (w *watcher) startRecovery(ctx context.Context, wg *sync.WaitGroup, in decision.Input, a decision.Actions) {
	w.mu.Lock()
	w.starting = true
	w.mu.Unlock()
	req := w.request(in, a)
	wg.Go(func() {
		attempt, cancel := context.WithTimeout(ctx, startTimeout)
		defer cancel()
		var err error
		for range maxIDAttempts {
			req.ID = run.NewID(w.keyspace, strings.ReplaceAll(req.Kind, "_", "-"), time.Now())
			if _, err = w.orch.cfg.Workflows.Begin(attempt, req); !isCode(err, errcode.RecordExists) {
				break
			}
		}
		w.mu.Lock()
		w.starting = false
		w.attempts[a.Start.Key()] = startAttempt{err: err, at: time.Now()}
		maps.DeleteFunc(w.attempts, func(_ string, last startAttempt) bool {
			return time.Since(last.at) > startFailureTTL
		})
		w.mu.Unlock()
		w.wake()
		attrs := []slog.Attr{
			slog.String("workflow", req.ID), slog.String("action", req.Kind),
			slog.String("cause", req.Evidence.GetProblem()), slog.String("tablet", a.Start.Tablet),
			slog.String("reason", req.Evidence.GetDecision()), slog.Any("evidence", hooks.Evidence(req.Evidence)),
		}
		if err != nil {
			if ctx.Err() == nil {
				obs.Warn(ctx, w.log, eventStartFailed, append(attrs, obs.Err(err))...)
			}
			return
		}
		w.orch.metrics.started.WithLabelValues(req.Kind).Inc()
		obs.Warn(ctx, w.log, eventStarted, attrs...)
	})
}

// recheck returns an error if the recovery should no longer start. The shard or the policy may have
// changed while the hooks ran.
func (w *watcher) recheck(finding string) error {
	all := w.latestView().Findings
	i := slices.IndexFunc(all, func(d decision.Decided) bool {
		return d.Key() == finding && d.Status == analysis.Repair
	})
	switch {
	case i < 0:
		return errors.New("the finding has cleared or is no longer certain")
	case all[i].Decision.BlockedBy != recovery.NotBlocked:
		return errors.New(all[i].Decision.Reason)
	}
	return nil
}

// startAttempt is the result of the last attempt to start the recovery for a finding.
type startAttempt struct {
	// err is nil if the recovery started.
	err error
	at  time.Time
}

func (w *watcher) lastAttempt(finding string) startAttempt {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.attempts[finding]
}

// refused returns, by finding key, when a recovery last failed to start. The caller must hold w.mu.
func (w *watcher) refused() map[string]time.Time {
	out := map[string]time.Time{}
	for finding, last := range w.attempts {
		if last.err != nil {
			out[finding] = last.at
		}
	}
	return out
}

func isCode(err error, code errcode.Code) bool {
	e, ok := errcode.Of(err)
	return ok && e.Code() == code
}

// request builds the workflow request for a recovery. The caller sets the ID.
func (w *watcher) request(in decision.Input, a decision.Actions) run.Request {
	b := a.Start
	return run.Request{
		Kind: string(b.Action), Title: fmt.Sprintf("%s of %s: %s", b.Action, w.subject(b.Finding), b.Description),
		Spec:         w.spec(in, b.Finding, b.Statements),
		Reservations: policy.RecoveryReservations(b.Action, w.keyspace, w.shard, b.Tablet),
		Evidence: w.evidence(b.Decided, a.Findings,
			fmt.Sprintf("%s, because %s; %s", b.Action, b.Description, b.Decision.Reason)),
		By:            "orchestrator on " + w.orch.cfg.Name,
		CreateTimeout: evidence.RecordsMaxAge, Precondition: func() error { return w.recheck(b.Key()) },
	}
}

// subject returns the tablet alias or KEYSPACE/SHARD that a finding concerns.
func (w *watcher) subject(f analysis.Finding) string {
	if f.Scope == analysis.TabletScope {
		return f.Tablet
	}
	return w.name
}

// spec builds the spec of a started or declined recovery.
func (w *watcher) spec(in decision.Input, f analysis.Finding, statements []string) *orchv1.RecoverySpec {
	s := &orchv1.RecoverySpec{
		Keyspace: &w.keyspace, Shard: &w.shard, Term: new(in.Evidence.Shard.GetTerm()),
		Cause: new(string(f.Code)), Statements: statements,
	}
	if f.Tablet != "" {
		s.Tablet = &f.Tablet
	}
	for _, t := range in.Evidence.Tablets {
		if f.Action == analysis.EmergencyReparent && t.GetAlias() == f.Tablet {
			s.Timeout = durationpb.New(reparent.EmergencyTimeout(t))
		}
	}
	return s
}

// evidence builds the journal evidence for a decision: the known facts with their sources and
// times, the unknown facts, and the rejected alternatives.
func (w *watcher) evidence(d decision.Decided, all []decision.Decided, decided string) *workflowv1.Evidence {
	e := &workflowv1.Evidence{
		Problem: new(string(d.Code)), Scope: new(w.subject(d.Finding)), Decision: &decided,
	}
	for _, u := range d.Facts {
		if !u.Known {
			e.Unknown = append(e.Unknown, u.String())
			continue
		}
		o := &workflowv1.Observation{Fact: new(u.Subject + " " + u.Name), Value: &u.Value, Source: &u.Source}
		if !u.At.IsZero() {
			o.At = timestamppb.New(u.At)
		}
		e.Observations = append(e.Observations, o)
	}
	for _, other := range all {
		if other.Key() == d.Key() || other.Action == analysis.NoRecovery || other.Status == analysis.Unknown {
			continue
		}
		e.Alternatives = append(e.Alternatives, &workflowv1.Alternative{
			What:   new(fmt.Sprintf("%s of %s for %s", other.Action, w.subject(other.Finding), other.Code)),
			WhyNot: new(other.Decision.Reason),
		})
	}
	return e
}
