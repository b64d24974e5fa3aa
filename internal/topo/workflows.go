package topo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// WorkflowEntry is a workflow record at one revision. The caller owns the record.
type WorkflowEntry struct {
	Record *workflowv1.Workflow
	// Revision is the record's modification revision.
	Revision int64
	// Bytes is the encoded size of the record.
	Bytes int
	key   string
}

// ReservedError is returned when a new workflow reserves a resource that another workflow holds.
type ReservedError struct {
	// Reservation names the resource, and Holder is the ID of the workflow that holds it.
	Reservation, Holder string
}

// Error implements error.
func (e *ReservedError) Error() string {
	return fmt.Sprintf("%s is reserved by workflow %s", e.Reservation, e.Holder)
}

// CreateWorkflow creates an open workflow and acquires its reservations. It returns ErrExists if a
// workflow with this ID is open, a ReservedError if another workflow holds a reservation, and a
// plain ErrConflict if this same workflow has already finished or one of conds fails.
func (t *Topo) CreateWorkflow(ctx context.Context, rec *workflowv1.Workflow, conds ...Cmp) (int64, error) {
	id := rec.GetId()
	if err := ValidateWorkflowID(id); err != nil {
		return 0, err
	}
	op, err := encode(openKey(id), rec)
	if err != nil {
		return 0, err
	}
	// The second comparison keeps a retry from recreating a workflow that has finished meanwhile.
	cmps, ops := []Cmp{{Key: openKey(id)}, {Key: finishedKey(id, rec.GetCreatedAt().AsTime())}}, []Op{op}
	for _, c := range rec.GetReservations() {
		cmps = append(cmps, Cmp{Key: reservationKey(c)})
		ops = append(ops, Op{Key: reservationKey(c), Value: []byte(id)})
	}
	claims, err := ClaimOps(nil, rec)
	if err != nil {
		return 0, err
	}
	rev, err := t.Txn(ctx, append(cmps, conds...), append(ops, claims...))
	if errors.Is(err, ErrConflict) {
		err = t.explainCreateConflict(ctx, rec, err)
	}
	if err != nil {
		return 0, fmt.Errorf("create workflow %s: %w", id, err)
	}
	return rev, nil
}

// explainCreateConflict returns the specific cause of a CreateWorkflow conflict, or conflict itself
// if the cause no longer exists.
func (t *Topo) explainCreateConflict(ctx context.Context, rec *workflowv1.Workflow, conflict error) error {
	_, err := t.Get(ctx, openKey(rec.GetId()))
	switch {
	case err == nil:
		return existsOr(conflict)
	case !errors.Is(err, ErrNotFound):
		return err
	}
	return cmp.Or(t.CheckUnreserved(ctx, rec.GetReservations()), conflict)
}

// CheckUnreserved returns a ReservedError for the first of the reservations that a workflow holds.
func (t *Topo) CheckUnreserved(ctx context.Context, reservations []string) error {
	holderOf := func(reservation string) (string, error) { return t.ReservedBy(ctx, reservation) }
	if len(reservations) > MaxSingleReads {
		kvs, _, err := t.List(ctx, reservationsPrefix)
		if err != nil {
			return fmt.Errorf("list reservations: %w", err)
		}
		holders := make(map[string]string, len(kvs))
		for _, kv := range kvs {
			holders[kv.Key] = string(kv.Value)
		}
		holderOf = func(reservation string) (string, error) { return holders[reservationKey(reservation)], nil }
	}
	for _, reservation := range reservations {
		holder, err := holderOf(reservation)
		if err != nil {
			return err
		}
		if holder != "" {
			return &ReservedError{Reservation: reservation, Holder: holder}
		}
	}
	return nil
}

// ReservedBy returns the ID of the workflow that holds a reservation, or "" if the reservation is
// free.
func (t *Topo) ReservedBy(ctx context.Context, reservation string) (string, error) {
	kv, err := t.Get(ctx, reservationKey(reservation))
	if errors.Is(err, ErrNotFound) {
		return "", nil
	}
	return string(kv.Value), err
}

// Workflow returns an open workflow's record and revision. It returns ErrNotFound if the workflow
// has finished or never existed.
func (t *Topo) Workflow(ctx context.Context, id string) (*workflowv1.Workflow, int64, error) {
	rec := new(workflowv1.Workflow)
	rev, err := t.read(ctx, "workflow "+id, openKey(id), rec)
	if err != nil {
		return nil, 0, err
	}
	return rec, rev, nil
}

// PutWorkflow writes an open workflow's record if it is still at revision rev and conds, such as
// Lock.Cmp, hold. A workflow with claims needs PutWorkflowWith and ClaimOps.
func (t *Topo) PutWorkflow(ctx context.Context, rec *workflowv1.Workflow, rev int64, conds ...Cmp) (int64, error) {
	op, err := encode(openKey(rec.GetId()), rec)
	if err != nil {
		return 0, err
	}
	return t.changeWorkflow(ctx, rec, rev, []Op{op}, conds)
}

// PutWorkflowWith is like PutWorkflow but applies another Change in the same transaction.
func (t *Topo) PutWorkflowWith(
	ctx context.Context, rec *workflowv1.Workflow, rev int64, with Change, conds ...Cmp,
) (int64, error) {
	op, err := encode(openKey(rec.GetId()), rec)
	if err != nil {
		return 0, err
	}
	return t.changeWorkflow(ctx, rec, rev, append([]Op{op}, with.Do...), append(slices.Clone(with.If), conds...))
}

// FinishWorkflow moves a record from the open to the finished workflows and releases its
// reservations, if it is still at revision rev.
func (t *Topo) FinishWorkflow(ctx context.Context, rec *workflowv1.Workflow, rev int64, conds ...Cmp) (int64, error) {
	op, err := encode(finishedKey(rec.GetId(), rec.GetCreatedAt().AsTime()), rec)
	if err != nil {
		return 0, err
	}
	ops := []Op{op, {Key: openKey(rec.GetId()), Delete: true}}
	for _, c := range rec.GetReservations() {
		ops = append(ops, Op{Key: reservationKey(c), Delete: true})
	}
	for key := range holdersByKey(rec.GetId(), rec.GetClaims()) {
		ops = append(ops, Op{Key: key, Delete: true})
	}
	return t.changeWorkflow(ctx, rec, rev, ops, conds)
}

func (t *Topo) changeWorkflow(
	ctx context.Context, rec *workflowv1.Workflow, rev int64, ops []Op, conds []Cmp,
) (int64, error) {
	if rev == 0 {
		return 0, fmt.Errorf("update workflow %s: a nonzero revision is required: %w", rec.GetId(), ErrInvalid)
	}
	newRev, err := t.Txn(ctx, append([]Cmp{{Key: openKey(rec.GetId()), Revision: rev}}, conds...), ops)
	if err != nil {
		return 0, fmt.Errorf("write workflow %s: %w", rec.GetId(), err)
	}
	return newRev, nil
}

// AddFinishedWorkflow records a finished workflow that was never open. It returns ErrExists if one
// has the same ID and creation time.
func (t *Topo) AddFinishedWorkflow(ctx context.Context, rec *workflowv1.Workflow) error {
	if err := ValidateWorkflowID(rec.GetId()); err != nil {
		return err
	}
	key := finishedKey(rec.GetId(), rec.GetCreatedAt().AsTime())
	op, err := encode(key, rec)
	if err != nil {
		return err
	}
	if _, err := t.Txn(ctx, []Cmp{{Key: key}}, []Op{op}); err != nil {
		return fmt.Errorf("write workflow %s: %w", rec.GetId(), existsOr(err))
	}
	return nil
}

// PutFinishedWorkflow writes a finished workflow's record if it is still at revision rev. The ID
// and creation time must be unchanged.
func (t *Topo) PutFinishedWorkflow(ctx context.Context, rec *workflowv1.Workflow, rev int64) error {
	key := finishedKey(rec.GetId(), rec.GetCreatedAt().AsTime())
	op, err := encode(key, rec)
	if err != nil {
		return err
	}
	if rev == 0 {
		return fmt.Errorf("update workflow %s: a nonzero revision is required: %w", rec.GetId(), ErrInvalid)
	}
	if _, err := t.Txn(ctx, []Cmp{{Key: key, Revision: rev}}, []Op{op}); err != nil {
		return fmt.Errorf("write workflow %s: %w", rec.GetId(), err)
	}
	return nil
}

// OpenWorkflows returns the unfinished workflows of a keyspace, sorted by ID. An empty keyspace
// selects all.
func (t *Topo) OpenWorkflows(ctx context.Context, keyspace string) ([]WorkflowEntry, error) {
	return t.workflows(ctx, workflowPrefixFor(openPrefix, keyspace))
}

// FinishedWorkflows returns the finished workflows of a keyspace, sorted by ID and then oldest
// first. An empty keyspace selects all.
func (t *Topo) FinishedWorkflows(ctx context.Context, keyspace string) ([]WorkflowEntry, error) {
	return t.workflows(ctx, workflowPrefixFor(finishedPrefix, keyspace))
}

// FinishedWorkflow returns the finished workflows with the given ID, oldest first.
func (t *Topo) FinishedWorkflow(ctx context.Context, id string) ([]WorkflowEntry, error) {
	return t.workflows(ctx, finishedPrefix+id+"/")
}

// workflowPrefixFor narrows a key prefix to the workflow IDs of one keyspace.
func workflowPrefixFor(prefix, keyspace string) string {
	if keyspace == "" {
		return prefix
	}
	return prefix + keyspace + "."
}

func (t *Topo) workflows(ctx context.Context, prefix string) ([]WorkflowEntry, error) {
	kvs, _, err := t.List(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("list workflows: %w", err)
	}
	out := make([]WorkflowEntry, 0, len(kvs))
	for _, kv := range kvs {
		rec := new(workflowv1.Workflow)
		if err := Unmarshal(kv.Value, rec); err != nil {
			// One corrupt record must not keep the other workflows from being resumed.
			t.log.Warn("cannot decode workflow record; skipping it", "key", kv.Key, "error", err)
			continue
		}
		out = append(out, WorkflowEntry{Record: rec, Revision: kv.ModRevision, Bytes: len(kv.Value), key: kv.Key})
	}
	return out, nil
}

// deleteBatchSize is the number of finished workflows that one transaction deletes.
const deleteBatchSize = 50

// DeleteFinishedWorkflows deletes finished workflow records that are unchanged since they were
// read. Concurrent deletion is not an error.
func (t *Topo) DeleteFinishedWorkflows(ctx context.Context, entries []WorkflowEntry) error {
	for batch := range slices.Chunk(entries, deleteBatchSize) {
		if err := t.deleteUnchanged(ctx, batch); err != nil {
			return fmt.Errorf("delete %d finished workflows: %w", len(batch), err)
		}
	}
	return nil
}

// deleteUnchanged deletes the entries in one transaction. After a conflict it splits the batch to
// isolate the entries that have changed.
func (t *Topo) deleteUnchanged(ctx context.Context, batch []WorkflowEntry) error {
	var cmps []Cmp
	var ops []Op
	for _, e := range batch {
		cmps = append(cmps, Cmp{Key: e.key, Revision: e.Revision})
		ops = append(ops, Op{Key: e.key, Delete: true})
	}
	if _, err := t.Txn(ctx, cmps, ops); !errors.Is(err, ErrConflict) {
		return err
	}
	if half := len(batch) / 2; half > 0 {
		return errors.Join(t.deleteUnchanged(ctx, batch[:half]), t.deleteUnchanged(ctx, batch[half:]))
	}
	return nil
}

// WatchWorkflow sends an open workflow's record initially and after each change. The entry has a
// nil Record while the workflow is not open. Changes are coalesced for a slow receiver. The channel
// is closed when ctx ends.
func (t *Topo) WatchWorkflow(ctx context.Context, id string) <-chan WorkflowEntry {
	out := make(chan WorkflowEntry)
	key := openKey(id)
	go func() {
		defer close(out)
		last := int64(-1)
		for snap := range t.watchPrefix(ctx, key) {
			kv := snap.kvs[key] // the prefix may also match longer IDs
			if kv.ModRevision == last {
				continue
			}
			last = kv.ModRevision
			e := WorkflowEntry{Revision: kv.ModRevision, Bytes: len(kv.Value), key: key}
			if kv.ModRevision != 0 {
				rec := new(workflowv1.Workflow)
				if err := Unmarshal(kv.Value, rec); err != nil {
					t.log.Warn("cannot decode workflow record; ignoring the change", "key", key, "error", err)
					continue
				}
				e.Record = rec
			}
			select {
			case out <- e:
			case <-ctx.Done():
			}
		}
	}()
	return out
}

// CreatedAt returns the workflow's creation time.
func (e WorkflowEntry) CreatedAt() time.Time { return e.Record.GetCreatedAt().AsTime() }
