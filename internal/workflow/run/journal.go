package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// Retention limits for finished workflows. A recovery record takes about 5 KB, so a thousand take
// about 5 MB.
const (
	KeepFinished      = 1000
	KeepFinishedFor   = 30 * 24 * time.Hour
	KeepFinishedBytes = 32 << 20
	// KeepFinishedDDL is the separate limit for DDL statements, of which one installer runs
	// hundreds.
	KeepFinishedDDL = 100
	// DeclineMergeWindow is the period in which a repeated decline updates the previous record
	// instead of creating a new one.
	DeclineMergeWindow = time.Hour
)

// topoRetryDelay is the delay before checking a write whose response was lost.
const topoRetryDelay = 100 * time.Millisecond

// errLocksLost indicates that this node has lost the operation's locks and may no longer write.
var errLocksLost = errors.New("the operation's locks were lost")

// Journal reads and writes the records of workflows. It is safe for concurrent use and has no state
// of its own.
type Journal struct {
	topo *topo.Topo
	log  *slog.Logger
}

// NewJournal creates a journal stored in the topology.
func NewJournal(t *topo.Topo, log *slog.Logger) *Journal { return &Journal{topo: t, log: log} }

// Get returns the open workflow with the given ID or, if there is none, the most recently finished
// one.
func (j *Journal) Get(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	e, err := j.Entry(ctx, id)
	return e.Record, err
}

// Entry is like Get but also returns the record's revision.
func (j *Journal) Entry(ctx context.Context, id string) (topo.WorkflowEntry, error) {
	if err := topo.ValidateWorkflowID(id); err != nil {
		return topo.WorkflowEntry{}, err
	}
	w, rev, err := j.topo.Workflow(ctx, id)
	if !errors.Is(err, topo.ErrNotFound) {
		return topo.WorkflowEntry{Record: w, Revision: rev}, err
	}
	ended, err := j.topo.FinishedWorkflow(ctx, id)
	if err != nil {
		return topo.WorkflowEntry{}, err
	}
	if len(ended) == 0 {
		return topo.WorkflowEntry{}, errcode.New(errcode.RecordMissing, "workflow", id)
	}
	return ended[len(ended)-1], nil
}

// Filter selects the workflows to list.
type Filter struct {
	// Keyspace and Kind match all workflows if they are empty.
	Keyspace, Kind string
	// Finished includes finished workflows.
	Finished bool
}

// List returns the matching workflows, newest first.
func (j *Journal) List(ctx context.Context, f Filter) ([]*workflowv1.Workflow, error) {
	entries, err := j.Entries(ctx, f)
	if err != nil {
		return nil, err
	}
	var out []*workflowv1.Workflow
	for _, e := range entries {
		out = append(out, e.Record)
	}
	return out, nil
}

// Entries is like List but also returns the revisions.
func (j *Journal) Entries(ctx context.Context, f Filter) ([]topo.WorkflowEntry, error) {
	entries, err := j.topo.OpenWorkflows(ctx, f.Keyspace)
	if err != nil {
		return nil, err
	}
	if f.Finished {
		ended, err := j.topo.FinishedWorkflows(ctx, f.Keyspace)
		if err != nil {
			return nil, err
		}
		entries = append(entries, ended...)
	}
	entries = slices.DeleteFunc(entries, func(e topo.WorkflowEntry) bool {
		return f.Kind != "" && f.Kind != e.Record.GetKind()
	})
	slices.SortStableFunc(entries, func(a, b topo.WorkflowEntry) int { return b.CreatedAt().Compare(a.CreatedAt()) })
	return entries, nil
}

// create stores a new workflow. If the response is lost, it retries and recognizes its own record.
func (j *Journal) create(ctx context.Context, w *workflowv1.Workflow) (topo.WorkflowEntry, error) {
	at := topo.WorkflowEntry{Record: w}
	if err := checkLarge(w); err != nil {
		return at, err
	}
	var failure error
	for ambiguous := false; ; ambiguous = true {
		err := withClaims(ctx, j.topo, w.GetId(), topo.HeldClaims(w), func(unchanged []topo.Cmp) (err error) {
			at.Revision, err = j.topo.CreateWorkflow(ctx, w, unchanged...)
			return err
		})
		var reserved *topo.ReservedError
		switch {
		case err == nil || errors.Is(err, topo.ErrInvalid):
			return at, err
		case errors.As(err, &reserved):
			return at, claim.Taken(reserved.Reservation, reserved.Holder)
		case errors.Is(err, topo.ErrConflict), errcode.Has(err, errcode.WorkflowConflict):
			// Only after a lost response can the existing record be this call's own. The creation
			// time tells it from another workflow with the same ID.
			if now, readErr := j.Entry(ctx, w.GetId()); ambiguous && readErr == nil &&
				now.CreatedAt().Equal(w.GetCreatedAt().AsTime()) {
				return now, nil
			}
			if errors.Is(err, topo.ErrExists) {
				return at, nameTaken(w.GetId())
			}
			return at, err
		}
		// An attempt that the deadline has cut short says less than the one before it.
		if failure == nil || ctx.Err() == nil {
			failure = err
		}
		if retry.Sleep(ctx, topoRetryDelay) != nil {
			return at, fmt.Errorf("cannot determine whether workflow %s was created: %w (%w)",
				w.GetId(), context.Cause(ctx), failure)
		}
	}
}

// checkLarge returns errcode.WorkflowInvalid if next is a large record that cannot be stored. A
// record that passes has room for the results of all later steps, so a workflow can always record
// its failure and roll back.
func checkLarge(next *workflowv1.Workflow) error {
	if !workflow.IsLarge(next) {
		return nil
	}
	growing := &workflowv1.Workflow{
		Facts: next.GetFacts(), Reservations: next.GetReservations(), Claims: next.GetClaims(),
	}
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(growing)
	if err != nil || len(encoded) <= workflow.MaxCompressedBytes {
		return err
	}
	compressed, err := topo.Compress(encoded)
	if err != nil || len(compressed) <= workflow.MaxCompressedBytes {
		return err
	}
	return errcode.New(errcode.WorkflowInvalid, fmt.Sprintf(
		"the facts of workflow %s take %d bytes after compression, the limit is %d; use fewer shards or tables",
		next.GetId(), len(compressed), workflow.MaxCompressedBytes))
}

func nameTaken(id string) error {
	return fmt.Errorf("%w; choose another name, or see `pelorus workflow show %s`",
		errcode.New(errcode.RecordExists, "workflow", id), id)
}

// checkAvailable returns the error that create would return for a name or reservation that is in
// use.
func (j *Journal) checkAvailable(ctx context.Context, w *workflowv1.Workflow) error {
	if _, _, err := j.topo.Workflow(ctx, w.GetId()); !errors.Is(err, topo.ErrNotFound) {
		return cmp.Or(err, nameTaken(w.GetId()))
	}
	if err := j.topo.CheckUnreserved(ctx, w.GetReservations()); err != nil {
		if reserved, ok := errors.AsType[*topo.ReservedError](err); ok {
			return claim.Taken(reserved.Reservation, reserved.Holder)
		}
		return err
	}
	return checkLarge(w)
}

// Decline records that a workflow was considered but not started. times is the number of declines
// since the last call, and the plan's evidence gives the reason. If the same ID was declined within
// DeclineMergeWindow, that record is updated.
func (j *Journal) Decline(ctx context.Context, p workflow.Plan, times uint32) error {
	now := time.Now()
	w, err := workflow.Declined(p, times, now)
	if err != nil {
		return err
	}
	entries, err := j.topo.FinishedWorkflow(ctx, p.ID)
	if err != nil {
		return err
	}
	if n := len(entries); n > 0 {
		last := entries[n-1]
		if merged, ok := workflow.MergeDeclined(last.Record, w); ok &&
			now.Sub(last.Record.GetUpdatedAt().AsTime()) < DeclineMergeWindow {
			return j.topo.PutFinishedWorkflow(ctx, merged, last.Revision)
		}
	}
	return j.topo.AddFinishedWorkflow(ctx, w)
}

// Follow calls visit with a workflow's current record and again after each change, until visit
// returns true, the workflow is final, or ctx is done. It returns the last record seen. Rapid
// changes are coalesced. An etcd outage only delays the calls.
func (j *Journal) Follow(
	ctx context.Context, id string, visit func(*workflowv1.Workflow) bool,
) (*workflowv1.Workflow, error) {
	first, err := j.Get(ctx, id)
	if err != nil {
		return nil, err
	}
	watch, stop := context.WithCancel(ctx)
	defer stop()
	last := first
	for e := range j.topo.WatchWorkflow(watch, id) {
		w := e.Record
		if w == nil || !w.GetCreatedAt().AsTime().Equal(first.GetCreatedAt().AsTime()) {
			// The workflow has finished, and a new one may already use its ID.
			if w, err = j.finalRecord(ctx, first); err != nil {
				return last, err
			}
		}
		last = w
		if visit(w) || workflow.Final(w.GetState()) {
			return w, nil
		}
	}
	return last, fmt.Errorf("stopped waiting for workflow %s, which continues in the background: %w",
		id, context.Cause(ctx))
}

// finalRecord returns the final record of a formerly open workflow. It retries while etcd is
// unavailable.
func (j *Journal) finalRecord(ctx context.Context, w *workflowv1.Workflow) (*workflowv1.Workflow, error) {
	for {
		entries, err := j.topo.FinishedWorkflow(ctx, w.GetId())
		for _, e := range entries {
			if e.CreatedAt().Equal(w.GetCreatedAt().AsTime()) {
				return e.Record, nil
			}
		}
		if err == nil {
			return nil, fmt.Errorf("workflow %s has finished and its record has been pruned: %w",
				w.GetId(), topo.ErrNotFound)
		}
		if retry.Sleep(ctx, topoRetryDelay) != nil {
			return nil, fmt.Errorf("%w (%w)", context.Cause(ctx), err)
		}
	}
}

// change applies an operator's event to the current record.
func (j *Journal) change(
	ctx context.Context, id string, event func(*workflowv1.Workflow) (workflow.Event, error),
) (*workflowv1.Workflow, error) {
	if err := topo.ValidateWorkflowID(id); err != nil {
		return nil, err
	}
	w, rev, err := j.topo.Workflow(ctx, id)
	if errors.Is(err, topo.ErrNotFound) {
		if w, err = j.Get(ctx, id); err == nil {
			return w, errcode.New(errcode.WorkflowRefused, id, workflow.StateName(w.GetState()),
				"it has already finished")
		}
	}
	if err != nil {
		return nil, err
	}
	e, err := j.write(ctx, topo.WorkflowEntry{Record: w, Revision: rev}, event)
	return e.Record, err
}

// write applies an event and stores the result with a compare-and-swap. After a conflict or a lost
// response it retries on the current record; the revision check ensures that the event is applied
// only once. It returns errLocksLost if one of lockCmps fails.
func (j *Journal) write(
	ctx context.Context, at topo.WorkflowEntry, event func(*workflowv1.Workflow) (workflow.Event, error),
	lockCmps ...topo.Cmp,
) (topo.WorkflowEntry, error) {
	for {
		ev, err := event(at.Record)
		if err != nil {
			return at, err
		}
		next, err := workflow.Apply(at.Record, ev, time.Now())
		if err != nil {
			return at, err
		}
		if err := checkLarge(next); err != nil {
			return at, err
		}
		rev, err := j.put(ctx, at, next, lockCmps)
		if err == nil {
			return topo.WorkflowEntry{Record: next, Revision: rev}, nil
		}
		if errors.Is(err, topo.ErrInvalid) || errcode.Has(err, errcode.WorkflowConflict) {
			return at, err
		}
		var committed bool
		if at, committed, err = j.resolveFailedWrite(ctx, at, next, err); committed || err != nil {
			return at, err
		}
	}
}

// resolveFailedWrite reloads the record after a failed write and reports whether the write was
// committed anyway.
func (j *Journal) resolveFailedWrite(
	ctx context.Context, at topo.WorkflowEntry, wanted *workflowv1.Workflow, failure error,
) (topo.WorkflowEntry, bool, error) {
	// A conflict is certain to have changed nothing. After any other error the write may have been
	// committed.
	ambiguous := !errors.Is(failure, topo.ErrConflict)
	if ambiguous && ctx.Err() == nil {
		j.log.Warn("workflow record write has an unknown result; retrying", "workflow", at.Record.GetId(),
			"error", failure)
	}
	for {
		if ambiguous {
			if retry.Sleep(ctx, topoRetryDelay) != nil {
				return at, false, fmt.Errorf("%w (%w)", context.Cause(ctx), failure)
			}
		}
		w, rev, err := j.topo.Workflow(ctx, at.Record.GetId())
		if errors.Is(err, topo.ErrNotFound) {
			// The write that was lost may be the one that finished the workflow.
			if w, err = j.finalRecord(ctx, at.Record); err == nil && proto.Equal(w, wanted) {
				return topo.WorkflowEntry{Record: w}, true, nil
			}
			if err == nil {
				return topo.WorkflowEntry{Record: w}, false, errcode.New(errcode.WorkflowRefused, w.GetId(),
					workflow.StateName(w.GetState()), "it has already finished")
			}
		}
		if err != nil {
			failure, ambiguous = err, true
			continue
		}
		now := topo.WorkflowEntry{Record: w, Revision: rev}
		switch {
		case rev != at.Revision && proto.Equal(w, wanted):
			return now, true, nil
		case rev == at.Revision && errors.Is(failure, topo.ErrConflict):
			return now, false, errLocksLost // the record is unchanged, so a lock comparison failed
		}
		// A delayed write is harmless: it and the retry compare the same revision, so at most one
		// commits.
		return now, false, nil
	}
}

// Prune deletes the oldest finished workflows that exceed the retention limits.
func (j *Journal) Prune(ctx context.Context) error {
	ended, err := j.topo.FinishedWorkflows(ctx, "")
	if err != nil {
		return err
	}
	var statements, others []topo.WorkflowEntry
	for _, e := range ended {
		if e.Record.GetKind() == topo.DDLKind {
			statements = append(statements, e)
		} else {
			others = append(others, e)
		}
	}
	expired := slices.Concat(beyondLimits(statements, KeepFinishedDDL), beyondLimits(others, KeepFinished))
	if len(expired) == 0 {
		return nil
	}
	j.log.Info("pruning old workflows", "pruned", len(expired), "kept", len(ended)-len(expired))
	return j.topo.DeleteFinishedWorkflows(ctx, expired)
}

// PruneDDL is Prune for the DDL statements of one keyspace. It reads no other record.
func (j *Journal) PruneDDL(ctx context.Context, keyspace string) error {
	ended, err := j.topo.FinishedDDL(ctx, keyspace, "")
	if err != nil {
		return err
	}
	return j.topo.DeleteFinishedWorkflows(ctx, beyondLimits(ended, KeepFinishedDDL))
}

// beyondLimits sorts finished workflows, and returns those that are not to be kept.
func beyondLimits(ended []topo.WorkflowEntry, maxCount int) []topo.WorkflowEntry {
	slices.SortStableFunc(ended, func(a, b topo.WorkflowEntry) int {
		return b.Record.GetUpdatedAt().AsTime().Compare(a.Record.GetUpdatedAt().AsTime())
	})
	keep, bytes := 0, 0
	for _, e := range ended {
		bytes += e.Bytes
		if keep == maxCount || bytes > KeepFinishedBytes ||
			time.Since(e.Record.GetUpdatedAt().AsTime()) > KeepFinishedFor {
			break
		}
		keep++
	}
	return ended[keep:]
}
