// Package loop runs the reconciler of a declared cluster. Each pass observes the cluster, lets
// package reconcile decide, stores the decision by compare-and-swap, and then makes its calls.
package loop

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// The pause between passes grows from minPause while nothing changes: to workingPause if work
	// is in progress, and otherwise to idlePause. A new spec or report ends it.
	minPause, workingPause, idlePause = 100 * time.Millisecond, time.Second, 5 * time.Second
	passTimeout                       = time.Minute
	callTimeout                       = 15 * time.Minute
	// maxCalls limits the concurrent calls. Later passes request the others again.
	maxCalls = 64
	// failureMemory is how long after its retry time a failed call still lengthens the next delay.
	failureMemory = time.Minute
)

// Loop reconciles the cluster on one control node.
type Loop struct {
	Store
	Movement movement.Deps
	// Tablets returns what the node knows about a shard's tablets, by alias.
	Tablets func(*topo.ShardView) map[string]*reconcile.Tablet
	// ClockLead returns reconcile.Cluster.ClockLead.
	ClockLead func() time.Duration
	// Call passes a request to its handler of the control API.
	Call func(context.Context, proto.Message) error
	Log  *slog.Logger

	// Only Run's goroutine uses the remaining fields.
	calls      map[string]reconcile.CallState
	results    chan result
	running    int
	workers    sync.WaitGroup
	generation uint64
}

type result struct {
	call reconcile.Call
	err  error
}

// Run reconciles until ctx is done, whenever isOwner returns true. Two owners at once only waste
// work: one of them fails to store its decision, and every call can be repeated.
func (l *Loop) Run(ctx context.Context, isOwner func() bool) {
	l.calls = map[string]reconcile.CallState{}
	l.results = make(chan result, maxCalls)
	defer l.workers.Wait()
	records := l.Topo.WatchRange(ctx, topo.SpecKey)
	reports := l.Topo.WatchRange(ctx, topo.ProvidersRange)
	pause := minPause
	hasRecord, isFailing := false, false
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-records:
			hasRecord = len(r.Records) > 0
			pause = minPause
		case <-reports:
		case r := <-l.results:
			l.finish(ctx, r)
			pause = minPause
		case <-time.After(pause):
		}
		for len(l.results) > 0 {
			l.finish(ctx, <-l.results)
		}
		if !hasRecord || !isOwner() {
			pause = workingPause
			continue
		}

		began := time.Now()
		isWorking, err := l.pass(ctx)
		hasFailed := err != nil && !errors.Is(err, topo.ErrConflict) && ctx.Err() == nil
		if hasFailed && !isFailing {
			l.Log.WarnContext(ctx, "cannot reconcile the spec; retrying", obs.Err(err))
		}
		isFailing = hasFailed
		pause = min(pause+pause/10, workingPause)
		if !isWorking && err == nil {
			pause = idlePause
		}
		// On a large cluster, passes leave at least half of the time to the orchestrator.
		_ = retry.Sleep(ctx, min(time.Since(began), idlePause)) // the select checks ctx
	}
}

func (l *Loop) pass(ctx context.Context) (isWorking bool, err error) {
	passCtx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	rec, revision, err := l.Record(passCtx)
	if err != nil || rec.GetDocument() == "" {
		return false, err
	}
	cluster, err := l.Observe(passCtx, rec)
	if err != nil {
		return false, err
	}
	isNewSpec := rec.GetGeneration() != l.generation
	l.generation = rec.GetGeneration()
	maps.DeleteFunc(l.calls, func(_ string, c reconcile.CallState) bool {
		hasFailed := !c.Running && c.Failures > 0
		return hasFailed && (isNewSpec || time.Since(c.RetryAt) > failureMemory)
	})
	cluster.Calls = l.calls
	d := reconcile.Step(rec, cluster, time.Now())
	// The write also proves that the spec has not changed since it was read.
	if len(d.Calls) > 0 && l.running < maxCalls || !proto.Equal(d.Record, rec) {
		if err := l.write(passCtx, topo.SpecKey, d.Record, revision); err != nil {
			return true, err
		}
	}

	maps.DeleteFunc(l.calls, func(_ string, c reconcile.CallState) bool { return !c.Running && c.Failures == 0 })
	for _, e := range d.Events {
		l.Log.InfoContext(ctx, "reconciling", "scope", e.GetScope(), "step", e.GetMessage())
	}
	for _, call := range d.Calls {
		l.start(ctx, call)
	}
	return slices.ContainsFunc(d.Record.GetStatus().GetNotes(), func(n *specv1.Note) bool {
		return n.GetKind() == specv1.NoteKind_NOTE_KIND_WORKING || n.GetKind() == specv1.NoteKind_NOTE_KIND_WAITING
	}), nil
}

func (l *Loop) start(ctx context.Context, call reconcile.Call) {
	state := l.calls[call.Scope]
	if state.Description != call.Description {
		state = reconcile.CallState{Description: call.Description}
	}
	if l.running == maxCalls {
		// As a failure it is requested again, and without another event.
		state.Failures = max(state.Failures, 1)
		state.RetryAt = time.Now()
		l.calls[call.Scope] = state
		return
	}
	state.Running = true
	l.calls[call.Scope] = state
	l.running++
	l.workers.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		l.results <- result{call, l.Call(ctx, call.Request)}
	})
}

func (l *Loop) finish(ctx context.Context, r result) {
	l.running--
	last := l.calls[r.call.Scope]
	next := reconcile.CallState{Description: last.Description}
	if r.err != nil {
		next.Failures = last.Failures + 1
		next.Error = r.err.Error()
		backoff := retry.Backoff{Min: time.Second, Max: 30 * time.Second}
		if _, interruptsWrites := r.call.Request.(*controlv1.ReparentPlannedRequest); interruptsWrites {
			backoff.Max = 10 * time.Minute
		}
		next.RetryAt = time.Now().Add(backoff.Delay(next.Failures))
		l.Log.WarnContext(ctx, "a step of the reconciler failed", "scope", r.call.Scope, "step", last.Description,
			obs.Err(r.err))
	}
	l.calls[r.call.Scope] = next
}
