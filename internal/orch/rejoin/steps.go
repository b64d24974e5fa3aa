package rejoin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Names of workflow facts in the journal.
const (
	// factUnneeded is set if the finding has cleared, so that the remaining steps are skipped.
	factUnneeded = "unneeded"
	// factType is the tablet's original type. factDonor is the most recent donor.
	factType  = "type_before"
	factDonor = "donor"
	// factFile, factErrant and factRows describe the saved transactions: the file path, the GTIDs,
	// and the row counts per table.
	factFile   = "errant_file"
	factErrant = "errant_transactions"
	factRows   = "errant_rows"
)

// attempt is one execution of a step.
type attempt struct {
	kind
	work  *run.Work
	spec  *orchv1.RecoverySpec
	shard *discovery.Shard
}

// do adapts fn to a step function that is skipped if the workflow is no longer needed.
func (k kind) do(fn func(context.Context, *attempt) error) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		a := &attempt{kind: k, work: w, spec: new(orchv1.RecoverySpec)}
		if err := w.Spec(a.spec); err != nil {
			return err
		}
		if unneeded, _ := w.Facts().Flag(factUnneeded); unneeded {
			return nil
		}
		return fn(ctx, a)
	}
}

func (a *attempt) alias() string                         { return a.spec.GetTablet() }
func (a *attempt) status() *tabletv1.FullStatus          { return a.shard.Tablets[a.alias()].Status }
func (a *attempt) primary() string                       { return a.shard.Record.GetPrimary() }
func (a *attempt) path() string                          { return a.spec.GetKeyspace() + "/" + a.spec.GetShard() }
func (a *attempt) clone() *tabletv1.CloneStatus          { return cloneWithID(a.status(), a.work.ID()) }
func (a *attempt) permanentf(why string, b ...any) error { return run.Permanent(fmt.Errorf(why, b...)) }

// cloneWithID returns the clone status in st if it has the given workflow ID, and nil otherwise.
func cloneWithID(st *tabletv1.FullStatus, id string) *tabletv1.CloneStatus {
	if st.GetClone().GetId() != id {
		return nil
	}
	return st.GetClone()
}

// installStarted reports whether this workflow's clone is replacing or has replaced the server's
// data. From then on the workflow cannot roll back.
func (a *attempt) installStarted() bool {
	switch a.clone().GetPhase() {
	case tabletv1.ClonePhase_CLONE_PHASE_INSTALLING, tabletv1.ClonePhase_CLONE_PHASE_JOINING,
		tabletv1.ClonePhase_CLONE_PHASE_DONE:
		return true
	}
	return false
}

// refresh rereads the shard. It fails permanently if the tablet has become primary. Other reparents
// are tolerated, because a clone may take hours.
func (a *attempt) refresh(ctx context.Context) error {
	shard, err := discovery.Refresher{Topo: a.deps.Topo, Agents: a.deps.Agents}.Refresh(ctx, a.spec.GetKeyspace(),
		a.spec.GetShard())
	if err != nil {
		return err
	}
	a.shard = shard
	if _, ok := shard.Tablets[a.alias()]; !ok {
		return a.permanentf("%s no longer has tablet %s", a.path(), a.alias())
	}
	// Once the installation has started, the workflow cannot roll back and must finish.
	if a.primary() == a.alias() && !a.installStarted() {
		return a.permanentf("cannot replace the data of %s: it is the primary of %s", a.alias(), a.path())
	}
	return nil
}

// check verifies that a donor is available and, unless an operator requested the workflow, that the
// finding still holds.
func check(ctx context.Context, a *attempt) error {
	if err := a.refresh(ctx); err != nil {
		return err
	}
	if now := a.shard.Record.GetTerm(); now != a.spec.GetTerm() {
		return a.permanentf("the recovery was planned in term %d, but %s is now in term %d",
			a.spec.GetTerm(), a.path(), now)
	}
	if a.spec.GetCause() != "" {
		all := a.observer().Findings(a.shard.Shard, a.alias())
		i := slices.IndexFunc(all, func(f analysis.Finding) bool { return f.Code == analysis.Code(a.spec.GetCause()) })
		if i < 0 {
			a.work.Note(a.alias(), "the finding has cleared; nothing to do")
			return a.work.Set(factUnneeded, workflow.Flag(true))
		}
		f := all[i]
		// The error is not permanent, because a finding that is unknown now may be confirmed on the
		// next attempt.
		if f.Status != analysis.Repair {
			return fmt.Errorf("%s: %s: %s", f.Code, f.Status, f.Reason)
		}
		a.work.Note(a.alias(), fmt.Sprintf("%s: %s", f.Code, f.Description))
	}
	if !a.spec.GetForce() && !a.installStarted() {
		if err := recovery.CheckOutOfService(a.shard.Shard, a.alias()); err != nil {
			return err
		}
	}
	donor, err := recovery.ChooseDonor(a.shard.Shard, a.alias(), a.spec.GetSource())
	// A busy donor is no obstacle, because the clone step waits for it.
	if err != nil && !errors.Is(err, recovery.ErrDonorBusy) {
		return err
	}
	a.work.Note(donor, "available as a donor")
	return nil
}

func (a *attempt) observer() recovery.Observer {
	return recovery.Observer{Name: a.deps.Name, Release: a.deps.Release, Now: time.Now()}
}

// save writes the tablet's errant transactions to a file on its host.
func save(ctx context.Context, a *attempt) error {
	if err := a.refresh(ctx); err != nil {
		return err
	}
	var resp *connect.Response[tabletv1.SaveErrantResponse]
	err := a.work.Act(ctx, a.alias(), "save errant transactions to a file", func(ctx context.Context) (err error) {
		resp, err = a.shard.Agent(a.alias()).SaveErrant(ctx,
			connect.NewRequest(&tabletv1.SaveErrantRequest{Term: a.shard.Record.Term}))
		return err
	})
	switch {
	case err != nil && a.spec.GetForce():
		a.work.Warn(a.alias() + ": forced: errant transactions could not be determined and will be discarded")
		return nil
	case err != nil, a.work.Dry():
		return err
	}
	if unsaved := resp.Msg.GetUnsaved(); unsaved != "" {
		if !a.spec.GetForce() {
			return a.permanentf("cannot save errant transactions: the binlogs of %s no longer have %s; review their "+
				"effects, then use --force to discard them", a.alias(), unsaved)
		}
		a.work.Warn(a.alias() + ": forced: discarding these transactions without saving them: " + unsaved)
	}
	f := resp.Msg.GetFile()
	if f == nil && resp.Msg.Errant == nil {
		a.work.Warn(a.alias() + ": the server's binlogs cannot be read, so its old data directory will not be deleted")
		return nil
	}
	if f == nil {
		a.work.Note(a.alias(), "the server has no errant transactions")
		return nil
	}
	rows := make([]string, 0, len(f.GetTables()))
	for _, t := range f.GetTables() {
		rows = append(rows, fmt.Sprintf("%s: %d inserted, %d updated, %d deleted",
			t.GetName(), t.GetInserted(), t.GetUpdated(), t.GetDeleted()))
	}
	a.work.Note(a.alias(), fmt.Sprintf("saved %s to %s", prose.Count(f.GetTransactions(), "transaction"), f.GetName()))
	return errors.Join(
		a.work.Set(factFile, workflow.Text(f.GetPath())),
		a.work.Set(factErrant, workflow.Text(prose.Clip(f.GetGtids(), maxGTIDBytes))),
		a.work.Set(factRows, workflow.Texts(rows[:min(len(rows), maxRows)])),
	)
}

// Limits on the summary of saved transactions in the journal. The file is always complete.
const (
	maxGTIDBytes = 4 << 10
	maxRows      = 100
)

// keepFile is the rollback of save. It leaves the file in place.
func keepFile(context.Context, *attempt) error { return nil }

// setRestore records the tablet's type in the journal and then takes the tablet out of service.
func setRestore(ctx context.Context, a *attempt) error {
	if err := a.refresh(ctx); err != nil {
		return err
	}
	// On a retry the record may already say RESTORE, so the first attempt's value must be kept.
	if _, known := a.work.Facts().Number(factType); !known {
		typ := a.shard.Tablets[a.alias()].Record.GetType()
		if typ == topov1.TabletType_TABLET_TYPE_PRIMARY || typ == topov1.TabletType_TABLET_TYPE_UNSPECIFIED {
			typ = topov1.TabletType_TABLET_TYPE_REPLICA // it was the primary of an earlier term
		}
		if err := a.work.Set(factType, workflow.Number(int64(typ))); err != nil {
			return err
		}
		// The type must be in the journal before it is overwritten, or a node that takes over could
		// not restore it.
		if err := a.work.Save(ctx); err != nil {
			return err
		}
	}
	const restore = topov1.TabletType_TABLET_TYPE_RESTORE
	return a.work.Act(ctx, a.alias(), "set the tablet type to "+recovery.TypeName(restore), a.takeOutOfService)
}

// takeOutOfService sets the tablet type to RESTORE. It first rechecks that the shard can spare the
// tablet, because another one may have left service since the precheck. The shard lock serializes
// these changes.
func (a *attempt) takeOutOfService(ctx context.Context) error {
	lock, err := a.deps.Topo.Lock(ctx, topo.ShardLock(a.spec.GetKeyspace(), a.spec.GetShard()), a.deps.Name, lockTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	ctx, done := lock.Context(ctx)
	defer done()
	now, err := discovery.Refresher{Topo: a.deps.Topo, Agents: a.deps.Agents}.Records(ctx, a.spec.GetKeyspace(),
		a.spec.GetShard())
	if err != nil {
		return err
	}
	for alias, t := range now.Tablets { // reuse recent statuses instead of polling under the lock
		t.Status = a.shard.Tablets[alias].Status
		now.Tablets[alias] = t
	}
	switch {
	case now.Record.GetPrimary() == a.alias():
		return a.permanentf("%s has become the primary of %s", a.alias(), a.path())
	case !a.spec.GetForce():
		if err := recovery.CheckOutOfService(now.Shard, a.alias()); err != nil {
			return err
		}
	}
	before, _ := a.work.Facts().Number(factType)
	// The restore record bounds what this tablet has acknowledged by the primary's position. A
	// status from before a reparent, or none, gives no such bound.
	if !a.spec.GetForce() && (now.Record.GetTerm() != a.shard.Record.GetTerm() ||
		!now.Tablets[now.Record.GetPrimary()].Executed().Known()) {
		return fmt.Errorf("cannot take %s out of service: the position of the primary %s is not known",
			a.alias(), now.Record.GetPrimary())
	}
	restore := recovery.NewRestore(now.Shard, topov1.TabletType(before))
	return a.writeType(ctx, topov1.TabletType_TABLET_TYPE_RESTORE, restore, lock.Cmp())
}

// resetType restores the recorded tablet type. It does nothing if the type has since been changed
// or the tablet was deleted.
func resetType(ctx context.Context, a *attempt) error {
	before, known := a.work.Facts().Number(factType)
	if !known {
		return nil
	}
	rec, _, err := a.deps.Topo.TabletByAlias(ctx, a.alias())
	if err == nil && rec.GetType() == topov1.TabletType_TABLET_TYPE_RESTORE {
		err = a.putType(ctx, topov1.TabletType(before))
	}
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	return err
}

func (a *attempt) putType(ctx context.Context, typ topov1.TabletType) error {
	return a.work.Act(ctx, a.alias(), "set the tablet type to "+recovery.TypeName(typ),
		func(ctx context.Context) error { return a.writeType(ctx, typ, nil) })
}

func (a *attempt) writeType(
	ctx context.Context, typ topov1.TabletType, restore *topov1.Restore, conds ...topo.Cmp,
) error {
	rec, rev, err := a.deps.Topo.Tablet(ctx, a.spec.GetKeyspace(), a.spec.GetShard(), a.alias())
	// A retry keeps the restore record of the first attempt.
	if err != nil || rec.GetType() == typ {
		return err
	}
	rec.Type, rec.Restore = &typ, restore
	_, err = a.deps.Topo.PutTablet(ctx, rec, rev, append(a.work.Fence(), conds...)...)
	return err
}

// copyData starts a clone and waits for it to complete. It resumes a clone that another control
// node started.
func copyData(ctx context.Context, a *attempt) error {
	if err := a.refresh(ctx); err != nil {
		return err
	}
	// The clone has the workflow's ID, so a retry finds one that is still running and does not
	// start over.
	if c := a.clone(); c == nil || c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED {
		donor, err := a.waitForDonor(ctx)
		if err != nil {
			return err
		}
		if err := a.work.Set(factDonor, workflow.Text(donor)); err != nil {
			return err
		}
		id := a.work.ID()
		err = a.work.Act(ctx, a.alias(), "clone from "+donor, func(ctx context.Context) error {
			_, err := a.shard.Agent(a.alias()).Clone(ctx,
				connect.NewRequest(&tabletv1.CloneRequest{Term: a.shard.Record.Term, Id: &id, Donor: &donor}))
			return err
		})
		if err != nil {
			return err
		}
	}
	if a.work.Dry() {
		return nil
	}
	return a.waitForClone(ctx, func(c *tabletv1.CloneStatus) (bool, error) {
		switch {
		case c == nil:
			return false, errors.New("the agent no longer reports the clone")
		case c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED:
			return false, errors.New(c.GetError())
		}
		return c.GetPhase() >= tabletv1.ClonePhase_CLONE_PHASE_READY, nil
	})
}

// waitForDonor selects a donor and waits until it serves no other clone. The wait ends, because
// that clone either completes or fails for lack of progress.
func (a *attempt) waitForDonor(ctx context.Context) (string, error) {
	for first := true; ; first = false {
		donor, err := recovery.ChooseDonor(a.shard.Shard, a.alias(), a.spec.GetSource())
		switch {
		case !errors.Is(err, recovery.ErrDonorBusy):
			return donor, err
		case a.work.Dry():
			return donor, nil
		case first:
			a.work.Note(a.alias(), "waiting: "+err.Error())
		}
		if cause := retry.Sleep(ctx, 2*pollInterval); cause != nil {
			return "", errors.Join(cause, err)
		}
		if err := a.refresh(ctx); err != nil {
			return "", err
		}
	}
}

// waitForClone polls the clone status until cond returns true or an error. Failed polls are
// retried for unreachableTimeout.
func (a *attempt) waitForClone(ctx context.Context, cond func(*tabletv1.CloneStatus) (bool, error)) error {
	agent := a.shard.Agent(a.alias())
	var last error
	responded := time.Now()
	ctxErr := retry.Poll(ctx, pollInterval, func() (bool, error) {
		pollCtx, cancel := context.WithTimeout(ctx, discovery.StatusTimeout)
		resp, err := agent.GetFullStatus(pollCtx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
		cancel()
		if err != nil && time.Since(responded) > unreachableTimeout {
			last = fmt.Errorf("the agent of %s has not responded for %s; restart it: %w",
				a.alias(), unreachableTimeout, err)
			return true, nil
		}
		last = err
		if err == nil {
			responded = time.Now()
			st := cloneWithID(resp.Msg.GetStatus(), a.work.ID())
			done, err := cond(st)
			if done || err != nil {
				last = err
				return true, nil
			}
			last = fmt.Errorf("the clone is in phase %v with %d of about %d bytes copied: %s",
				st.GetPhase(), st.GetBytes(), st.GetTotalBytes(), st.GetError())
		}
		return false, nil
	})
	if ctxErr != nil {
		return errors.Join(ctxErr, last)
	}
	return last
}

// abandon cancels and removes the clone. An unreachable agent cleans up when the next clone starts.
func abandon(ctx context.Context, a *attempt) error {
	shard, err := discovery.Refresher{Topo: a.deps.Topo, Agents: a.deps.Agents}.Records(ctx, a.spec.GetKeyspace(),
		a.spec.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil // the shard was deleted
	}
	if err != nil {
		return err
	}
	if _, ok := shard.Tablets[a.alias()]; !ok {
		return nil
	}
	id := a.work.ID()
	err = a.work.Act(ctx, a.alias(), "cancel and remove the clone", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, discovery.StatusTimeout)
		defer cancel()
		_, err := shard.Agent(a.alias()).AbandonClone(ctx, connect.NewRequest(&tabletv1.AbandonCloneRequest{Id: &id}))
		return err
	})
	switch connect.CodeOf(err) {
	case connect.CodeUnavailable, connect.CodeDeadlineExceeded:
		a.work.Warn(a.alias() + ": the agent does not respond; the partial clone remains until the next one starts")
		return nil
	}
	return err
}

// install replaces the server's data with the clone once no transaction would be lost.
func install(ctx context.Context, a *attempt) error {
	if err := a.waitUntilDiscardable(ctx); err != nil {
		return err
	}
	if a.shard.Record.GetTerm() != a.spec.GetTerm() && !a.installStarted() {
		// The new primary may lack transactions that the old one had.
		if err := save(ctx, a); err != nil {
			return err
		}
	}
	id, discard := a.work.ID(), a.spec.GetForce()
	err := a.work.Act(ctx, a.alias(), "restart the server on the clone", func(ctx context.Context) error {
		// An earlier attempt has already made the call, and only the wait remains.
		if a.installStarted() {
			return nil
		}
		_, err := a.shard.Agent(a.alias()).InstallClone(ctx,
			connect.NewRequest(&tabletv1.InstallCloneRequest{
				Term: a.shard.Record.Term, Id: &id, DiscardErrant: &discard,
			}))
		return err
	})
	if err != nil || a.work.Dry() {
		return err
	}
	return a.waitForClone(ctx, func(c *tabletv1.CloneStatus) (bool, error) {
		// The agent has given up on this clone, so there is nothing left to install.
		if c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_FAILED {
			return false, a.permanentf("%s", c.GetError())
		}
		return c.GetPhase() >= tabletv1.ClonePhase_CLONE_PHASE_JOINING, nil
	})
}

// waitUntilDiscardable polls until the other tablets confirm that this tablet's data can be
// discarded. It waits up to EvidenceTimeout in case they are restarting. A dry run does not wait,
// and force skips the check.
func (a *attempt) waitUntilDiscardable(ctx context.Context) error {
	timeout := time.NewTimer(a.deps.EvidenceTimeout)
	defer timeout.Stop()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		if err := a.refresh(ctx); err != nil || a.spec.GetForce() || a.installStarted() {
			return err
		}
		err := recovery.CheckDiscardData(a.shard.Shard, a.alias())
		if err == nil || a.work.Dry() {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		case <-timeout.C:
			return err
		case <-tick.C:
		}
	}
}

// installed reports whether the clone has replaced the server's data.
func (k kind) installed(ctx context.Context, w *run.Work) fact.Truth {
	a := &attempt{kind: k, work: w, spec: new(orchv1.RecoverySpec)}
	if w.Spec(a.spec) != nil {
		return fact.Unknown
	}
	if unneeded, _ := w.Facts().Flag(factUnneeded); unneeded {
		return fact.True
	}
	shard, err := discovery.Refresher{Topo: k.deps.Topo, Agents: k.deps.Agents}.Records(ctx, a.spec.GetKeyspace(),
		a.spec.GetShard())
	if err != nil {
		return fact.Unknown
	}
	if _, ok := shard.Tablets[a.alias()]; !ok {
		return fact.False
	}
	a.shard = shard
	shard.PollConcurrently(ctx, discovery.StatusTimeout)
	// The agent may be installing the clone, so neither a rollback nor the next step is safe yet.
	if a.status() == nil {
		return fact.Unknown
	}
	switch a.clone().GetPhase() {
	case tabletv1.ClonePhase_CLONE_PHASE_INSTALLING:
		return fact.Unknown // the agent may still restore the old data
	case tabletv1.ClonePhase_CLONE_PHASE_JOINING, tabletv1.ClonePhase_CLONE_PHASE_DONE:
		return fact.True
	}
	return fact.False
}

// join waits until the cloned tablet replicates from the current primary. If the tablet definitely
// cannot, this workflow cannot fix that, so it ends and allows another clone to start.
func join(ctx context.Context, a *attempt) error {
	shard, err := discovery.Refresher{Topo: a.deps.Topo, Agents: a.deps.Agents}.Records(ctx, a.spec.GetKeyspace(),
		a.spec.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil // the shard was deleted
	}
	if err != nil {
		return err
	}
	if _, ok := shard.Tablets[a.alias()]; !ok || a.work.Dry() {
		return nil
	}
	a.shard = shard
	var since, checkedAt time.Time // when it became stuck, and the last check
	return a.waitForClone(ctx, func(c *tabletv1.CloneStatus) (bool, error) {
		if c == nil { // rebuilt since, or its agent does not report clones
			a.work.Warn(a.alias() + ": stopped waiting for replication: the agent does not report this clone")
			return true, nil
		}
		if c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_DONE {
			return true, nil
		}
		// stuckReason polls the whole shard, so it runs less often than this callback.
		if time.Since(checkedAt) < a.deps.StuckTimeout/stuckChecks {
			return false, nil
		}
		checkedAt = time.Now()
		why := a.stuckReason(ctx)
		// The reason must persist, because a replica can look stuck while a reparent is running.
		switch {
		case why == "":
			since = time.Time{}
		case since.IsZero():
			since = checkedAt
		case checkedAt.Sub(since) >= a.deps.StuckTimeout:
			a.work.Warn(a.alias() + ": stopped waiting for replication: " + why)
			return true, nil
		}
		return false, nil
	})
}

// stuckReason returns why the cloned tablet will never replicate from the primary. It returns "" if
// it still might or if that is unknown.
func (a *attempt) stuckReason(ctx context.Context) string {
	shard, err := discovery.Refresher{Topo: a.deps.Topo, Agents: a.deps.Agents}.Refresh(ctx, a.spec.GetKeyspace(),
		a.spec.GetShard())
	if err != nil {
		return ""
	}
	return a.observer().StuckReason(shard.Shard, a.alias())
}
