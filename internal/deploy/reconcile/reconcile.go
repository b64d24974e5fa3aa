// Package reconcile decides how a declared cluster gets from its observed state to its spec. It is
// pure: package loop observes the cluster, stores each decision and then makes its calls. See
// docs/design/declared-clusters.md.
package reconcile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
)

// Requester names the reconciler in the workflows that it starts.
const Requester = "the spec"

const (
	maxEvents, maxNotes, maxNoteLength = 100, 100, 1000
	// toleratedFailures is how often a call may fail before its note is a failure. A shard's lock
	// or a replica's lag often refuses the first attempts.
	toleratedFailures = 5
	// startLimit is how long an instance may take to respond before its note is a failure.
	startLimit = 15 * time.Minute
)

// Short names for the generated constants.
const (
	joining    = reconcilev1.Phase_PHASE_JOINING
	serving    = reconcilev1.Phase_PHASE_SERVING
	draining   = reconcilev1.Phase_PHASE_DRAINING
	restarting = reconcilev1.Phase_PHASE_RESTARTING
	leaving    = reconcilev1.Phase_PHASE_LEAVING
	retired    = reconcilev1.Phase_PHASE_RETIRED

	working   = specv1.NoteKind_NOTE_KIND_WORKING
	waiting   = specv1.NoteKind_NOTE_KIND_WAITING
	approval  = specv1.NoteKind_NOTE_KIND_APPROVAL
	failed    = specv1.NoteKind_NOTE_KIND_FAILED
	drift     = specv1.NoteKind_NOTE_KIND_DRIFT
	scheduled = specv1.NoteKind_NOTE_KIND_SCHEDULED

	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	stopped = specv1.InstanceState_INSTANCE_STATE_STOPPED
	deleted = specv1.InstanceState_INSTANCE_STATE_DELETED

	replica = topov1.TabletType_TABLET_TYPE_REPLICA
	rdonly  = topov1.TabletType_TABLET_TYPE_RDONLY
	spare   = topov1.TabletType_TABLET_TYPE_SPARE
	drained = topov1.TabletType_TABLET_TYPE_DRAINED
)

// Decision is the result of one pass. The caller must store Record, by compare-and-swap, before it
// makes the calls.
type Decision struct {
	Record *reconcilev1.Record
	Calls  []Call
	// Events are those of this pass. Record keeps only the most recent.
	Events []*specv1.Event
}

// pass holds the state of one call of Step.
type pass struct {
	Decision
	spec    *spec.Spec
	cluster *Cluster
	now     time.Time
	notes   []*specv1.Note

	// providers holds the current reports in the order of their names.
	providers []*specv1.Report
	members   []*member
	// tabletsOn and primariesOn count by provider.
	tabletsOn, primariesOn map[string]int
	// restarts holds the shards and other instances that are in a restart, or about to begin one.
	restarts map[string]bool
	// rolloutFailed is true while a restarted instance has failed.
	rolloutFailed bool
}

// Step compares the record's spec with the cluster, and returns the next steps. The new record's
// status says what else the reconciler waits for. Step changes none of its arguments.
func Step(rec *reconcilev1.Record, c *Cluster, now time.Time) Decision {
	p := &pass{
		Decision: Decision{Record: proto.CloneOf(rec)}, cluster: c, now: now,
		tabletsOn: map[string]int{}, primariesOn: map[string]int{}, restarts: map[string]bool{},
	}
	var err error
	p.spec, err = storedSpec(rec)
	switch {
	case err != nil:
		p.note(failed, "cluster", "this control node cannot read the stored spec: %v; apply it again", err)
	case rec.GetEpoch() != c.Epoch:
		p.note(waiting, "cluster", "the topology was rebuilt, so the stored spec may be out of date; "+
			"run `pelorus apply` with the current file")
	default:
		p.loadMembers()
		p.noticeHosts()
		keyspaces := p.keyspaces()
		for _, k := range keyspaces {
			k.reconcile()
		}
		p.rebalance(keyspaces)
		p.reconcileServices()
		p.cleanUp()
	}

	order := []specv1.NoteKind{failed, approval, working, waiting, drift, scheduled}
	slices.SortStableFunc(p.notes, func(a, b *specv1.Note) int {
		return cmp.Compare(slices.Index(order, a.GetKind()), slices.Index(order, b.GetKind()))
	})
	hasWork := slices.ContainsFunc(p.notes, func(n *specv1.Note) bool {
		return n.GetKind() != drift && n.GetKind() != scheduled
	})
	// A pass that has changed the record may have enabled a step that only the next one sees.
	isConverged := !hasWork && proto.Equal(p.Record, rec)
	p.Record.Status = &specv1.Status{
		Generation: rec.Generation, Converged: &isConverged, Notes: p.notes[:min(len(p.notes), maxNotes)],
	}
	return p.Decision
}

func (p *pass) note(kind specv1.NoteKind, scope, format string, args ...any) *specv1.Note {
	message := prose.Clip(fmt.Sprintf(format, args...), maxNoteLength)
	n := &specv1.Note{Kind: &kind, Scope: &scope, Message: &message}
	p.notes = append(p.notes, n)
	return n
}

func (p *pass) event(scope, format string, args ...any) {
	events := p.Record.GetEvents()
	sequence := uint64(1)
	if len(events) > 0 {
		sequence += events[len(events)-1].GetSequence()
	}
	e := &specv1.Event{
		Sequence: &sequence, Time: timestamppb.New(p.now), Scope: &scope, Message: new(fmt.Sprintf(format, args...)),
	}
	p.Events = append(p.Events, e)
	p.Record.Events = append(events[max(0, len(events)+1-maxEvents):], e)
}

// call requests a call unless its scope has one, or the same call has just failed. It returns true
// in the one pass that follows the call's success.
func (p *pass) call(scope string, request proto.Message, format string, args ...any) (succeeded bool) {
	description := fmt.Sprintf(format, args...)
	last := p.cluster.Calls[scope]
	isRepetition := last.Description == description
	switch {
	case isRepetition && last.Failures >= toleratedFailures:
		p.note(failed, scope, "cannot %s (further attempts follow): %s", description, last.Error)
	case isRepetition && last.Error != "":
		p.note(working, scope, "%s; trying again after: %s", description, last.Error)
	default:
		p.note(working, scope, "%s", description)
	}
	switch {
	case p.isCalling(scope):
		return false
	case !isRepetition:
		p.event(scope, "%s", description)
	case last.Failures == 0:
		return true
	case p.now.Before(last.RetryAt):
		return false
	}
	p.Calls = append(p.Calls, Call{Scope: scope, Description: description, Request: request})
	return false
}

func (p *pass) isCalling(scope string) bool {
	return p.cluster.Calls[scope].Running || slices.ContainsFunc(p.Calls, func(c Call) bool { return c.Scope == scope })
}

// expired is elapsed for a period at whose end data is deleted. A wrong clock must not shorten it.
func (p *pass) expired(t *timestamppb.Timestamp, period time.Duration) bool {
	if period > 0 {
		period += p.cluster.ClockLead
	}
	return p.elapsed(t, period)
}

// elapsed reports whether a period has passed since t, which is false if t is nil.
func (p *pass) elapsed(t *timestamppb.Timestamp, period time.Duration) bool {
	return t != nil && p.now.Sub(t.AsTime()) >= period
}

func formatDeadline(since *timestamppb.Timestamp, period time.Duration) string {
	return since.AsTime().Add(period).Format("2006-01-02 15:04:05 UTC")
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(item T) bool { return !keep(item) })
}

// trueFirst orders two conditions for a sort.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
