// Package provider connects something that can run processes with the reconciler of a declared
// cluster. The local cluster, each joined host and the Kubernetes operator implement Provider and
// call Run. Package providertest has the tests that each must pass.
//
// A provider decides nothing. The reconciler changes an assignment only when that is safe, and the
// provider carries it out at once.
package provider

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

const (
	// A provider reports every idleInterval, and every busyInterval while an instance changes. It
	// learns of a new assignment at once.
	idleInterval = 5 * time.Second
	busyInterval = 250 * time.Millisecond
	// startPeriod is how long a new process that is not ready counts as changing.
	startPeriod = time.Minute
	// syncTimeout limits one report and its call.
	syncTimeout = 30 * time.Second
	// retryDelay follows a failed call of Ensure.
	retryDelay = 3 * time.Second
	// maxParallel limits the concurrent calls of Ensure.
	maxParallel = 32
)

// Provider supplies and removes instances. Its methods are called concurrently, but Ensure never
// twice at once for one instance.
type Provider interface {
	// Report lists what the provider offers and every instance that it has, including stopped ones
	// and those that it created by itself. An instance whose process has crashed keeps its state.
	// Report returns an error rather than an incomplete list, and does not wait for Ensure.
	Report(ctx context.Context) (*specv1.Report, error)
	// Ensure creates, restarts, stops or deletes an instance. It returns once every process with
	// other settings has exited and the new ones are launched, without waiting for their readiness.
	// The result outlasts a restart of the provider. Ensure can be repeated after an interruption
	// at any point, and disturbs no instance that is already as assigned.
	Ensure(ctx context.Context, instance *specv1.Instance) error
}

// Control is the part of the control API that a provider calls.
type Control interface {
	SyncProvider(
		context.Context, *connect.Request[controlv1.SyncProviderRequest],
	) (*connect.Response[controlv1.SyncProviderResponse], error)
}

// Run reports to the control nodes and carries out their assignments until ctx is done. While they
// do not answer, it starts no change. It never touches an instance that they do not list.
func Run(ctx context.Context, p Provider, control Control, log *slog.Logger) {
	r := &runner{provider: p, control: control, log: log, began: time.Now(), attempts: map[string]*attempt{}}
	defer r.workers.Wait()
	failures := 0
	for ctx.Err() == nil {
		err := r.sync(ctx)
		if err == nil {
			failures = 0
			continue
		}
		failures++
		if failures == 1 && ctx.Err() == nil {
			log.WarnContext(ctx, "cannot get the assigned instances; retrying", obs.Err(err))
		}
		backoff := retry.Backoff{Min: 50 * time.Millisecond, Max: idleInterval}
		_ = retry.Sleep(ctx, backoff.Delay(failures)) // the loop checks ctx
	}
}

type runner struct {
	provider Provider
	control  Control
	log      *slog.Logger
	began    time.Time
	workers  sync.WaitGroup
	revision int64
	attempts map[string]*attempt
}

// attempt is the latest call of Ensure for an instance.
type attempt struct {
	instance *specv1.Instance
	cancel   context.CancelFunc
	// result is nil once collect has moved the outcome to err and endedAt. Until then, err is that
	// of the previous attempt, so that a lasting failure stays in the reports.
	result  chan error
	err     error
	endedAt time.Time
}

func (r *runner) sync(ctx context.Context) error {
	callCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	// Outcomes are collected first, so that the report is newer than every attempt that has ended.
	running, isBusy := r.collect()
	report, err := r.provider.Report(callCtx)
	if err != nil {
		return fmt.Errorf("list the instances: %w", err)
	}
	reported := r.addOutcomes(report)
	wait := idleInterval
	if isBusy || r.awaitsReadiness(reported) {
		wait = busyInterval
	}
	res, err := r.control.SyncProvider(callCtx, connect.NewRequest(&controlv1.SyncProviderRequest{
		Report: report, KnownRevision: new(r.revision), Wait: durationpb.New(wait),
	}))
	if err != nil {
		return err
	}
	r.revision = res.Msg.GetRevision()

	assigned := map[string]bool{}
	for _, want := range res.Msg.GetInstances() {
		assigned[want.GetName()] = true
		last := r.attempts[want.GetName()]
		have := reported[want.GetName()].GetInstance()
		isRepetition := last != nil && proto.Equal(last.instance, want)
		// An attempt that failed may have stopped the instance without changing its report.
		hasFailed := last != nil && last.err != nil
		switch {
		case last != nil && last.result != nil:
			if !isRepetition {
				last.cancel()
			}
		case !isUnderstood(want), running >= maxParallel:
		case spec.Fulfills(have, want) && !hasFailed:
		case isRepetition && time.Since(last.endedAt) < retryDelay:
		default:
			next := r.start(ctx, have, want)
			if isRepetition {
				next.err = last.err
			}
			running++
		}
	}
	for name, a := range r.attempts {
		if !assigned[name] && a.result == nil {
			delete(r.attempts, name)
		}
	}
	return nil
}

// isUnderstood reports whether this release knows the role and the state of an assignment.
func isUnderstood(instance *specv1.Instance) bool {
	role, state := int32(instance.GetRole()), int32(instance.GetState())
	knowsRole := role != 0 && specv1.Role_name[role] != ""
	return knowsRole && state != 0 && specv1.InstanceState_name[state] != ""
}

// collect notes the attempts that have ended. isBusy stays true for a while after a success,
// because the new process is about to become ready.
func (r *runner) collect() (running int, isBusy bool) {
	for _, a := range r.attempts {
		select {
		case a.err = <-a.result:
			a.result = nil
			a.endedAt = time.Now()
		default:
		}
		if a.result != nil {
			running++
		} else if a.err == nil && time.Since(a.endedAt) < idleInterval {
			isBusy = true
		}
	}
	return running, isBusy || running > 0
}

// awaitsReadiness reports whether the reconciler waits to hear that a new process is ready. A new
// cluster's gateways are ready only once its servers are.
func (r *runner) awaitsReadiness(reported map[string]*specv1.InstanceReport) bool {
	for name, entry := range reported {
		startedAt := r.began // a provider starts some processes by itself
		if a := r.attempts[name]; a != nil {
			startedAt = a.endedAt
		}
		runs := entry.GetInstance().GetState() == specv1.InstanceState_INSTANCE_STATE_RUNNING && entry.GetError() == ""
		isUnready := entry.GetInstance().GetRole() != specv1.Role_ROLE_TABLET && !entry.GetReady()
		if runs && isUnready && time.Since(startedAt) < startPeriod {
			return true
		}
	}
	return false
}

// addOutcomes adds failures and completed deletions to a report, and returns its entries by name.
// A deletion is reported explicitly, because the reconciler concludes nothing from an absence.
func (r *runner) addOutcomes(report *specv1.Report) map[string]*specv1.InstanceReport {
	entries := map[string]*specv1.InstanceReport{}
	for _, entry := range report.GetInstances() {
		entries[entry.GetInstance().GetName()] = entry
	}
	for name, a := range r.attempts {
		isDeletion := a.instance.GetState() == specv1.InstanceState_INSTANCE_STATE_DELETED
		switch {
		case a.err != nil:
			if entries[name] == nil {
				entries[name] = &specv1.InstanceReport{Instance: &specv1.Instance{Name: &name}}
			}
			entries[name].Error = new(a.err.Error())
		case isDeletion && a.result == nil && entries[name] == nil:
			entries[name] = &specv1.InstanceReport{Instance: a.instance}
		}
		if a.result != nil { // its state is unknown until the attempt ends
			entries[name] = &specv1.InstanceReport{
				Instance: &specv1.Instance{Name: &name}, Error: new(entries[name].GetError()),
			}
		}
	}
	report.Instances = nil
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		report.Instances = append(report.Instances, entries[name])
	}
	return entries
}

func (r *runner) start(ctx context.Context, have, want *specv1.Instance) *attempt {
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan error, 1)
	a := &attempt{instance: want, cancel: cancel, result: result}
	r.attempts[want.GetName()] = a
	r.workers.Go(func() {
		defer cancel()
		exists := have.GetRole() != specv1.Role_ROLE_UNSPECIFIED
		isSameShard := have.GetKeyspace() == want.GetKeyspace() && have.GetShard() == want.GetShard()
		if exists && !isSameShard {
			result <- errors.New("the provider has a tablet of another shard with this name, and leaves it alone")
			return
		}
		err := r.provider.Ensure(ctx, proto.CloneOf(want))
		r.log.InfoContext(ctx, "assignment handled", "instance", want.GetName(), "state", want.GetState().String(),
			obs.Err(err))
		result <- err
	})
	return a
}
