package reparent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/topo/leadership"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
)

// emergencySteps returns the steps that replace a failed primary.
func (j *job) emergencySteps() []run.Step {
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "precheck", Changes: "checks the request against the topology records", ReadOnly: true,
			},
			Do: j.checkEmergency,
		},
		{
			Step: workflow.Step{
				Name: "revoke", Urgent: true,
				Changes: "the old primary is fenced or dead and gets no more semi-sync ACKs, the replicas' receivers " +
					"are stopped, and a candidate is selected",
			},
			Do: j.revoke, Undo: j.undoRevoke,
			Timeout: revokeTimeout + recovery.LeaseAllowance(leadership.MaxLeaseTTL) + callTimeout,
		},
		{
			Step: workflow.Step{
				Name: "catch up",
				Changes: "the candidate applies its relay log and fetches any transactions that only a " +
					"non-promotable replica has", Urgent: true,
			},
			Do:   j.catchUp,
			Undo: j.undoCatchUp,
			// A rollback cannot bring a dead primary back, and the next failover would have to wait
			// for the same backlog. An operator's --timeout still applies.
			OutlastsDeadline: j.spec.GetCause() != "" || j.manualWithoutTimeout(), Timeout: MaxTimeout,
		},
		j.swapStep(j.revokeAgain),
		j.establishStep(),
		j.retypeStep(),
	}
}

// checkEmergency rejects requests that the topology records alone show to be invalid.
func (j *job) checkEmergency(ctx context.Context, _ *run.Work) error {
	shard, err := j.records(ctx)
	if err != nil {
		return err
	}
	// PlanEmergency refuses both cases before it reads any evidence, and words the error.
	if shard.Record.GetTerm() == 0 || j.spec.GetNewPrimary() != "" &&
		j.spec.GetNewPrimary() == shard.Record.GetPrimary() {
		_, err = recovery.PlanEmergency(shard.Shard, recovery.Evidence{}, j.spec.GetNewPrimary(), j.spec.GetForce())
		return run.Permanent(err)
	}
	return nil
}

// revoke ends the old primary term and selects the new primary.
func (j *job) revoke(ctx context.Context, w *run.Work) error {
	shard, err := j.records(ctx)
	if err != nil {
		return err
	}
	r := newRevocation(j, w, shard)
	r.pollStatus(ctx)
	// Agents may have stored a later term than a restored record shows. The next term would then be
	// assigned twice.
	if err := shard.CheckRecordCurrent(); err != nil {
		return run.Permanent(err)
	}
	if w.Dry() {
		return r.dryRun(ctx)
	}
	// A workflow resumed after a control node died may be based on outdated evidence. Operator
	// requests skip this check, because an operator may want to replace a healthy primary.
	if j.spec.GetCause() != "" && recovery.Serves(r.shard.Tablets[r.old].Status, j.spec.GetTerm()).IsTrue() {
		return errors.Join(
			run.Permanent(errcode.New(errcode.RefusedByState, r.old+" accepts writes again, so no failover is needed")),
			w.Set(recovery.FactUnneeded, workflow.Text(r.old+" accepts writes again")))
	}
	plan, proof, err := r.perform(ctx)
	if err != nil {
		// The policy treats the return of one of these replicas as a reason to try again.
		return errors.Join(err, w.Set(recovery.FactUnresponsive, workflow.Texts(r.unresponsive())))
	}
	// These two proofs last only while the old primary does not acquire its lease again, so the
	// update of the shard record is conditional on the lease. Revision 0 means no lease.
	var leaseRevision *int64
	switch proof {
	case recovery.Dead:
		leaseRevision = &r.leaseRevision
	case recovery.LeaseExpired:
		leaseRevision = new(int64)
	}
	if leaseRevision == nil {
		// Clear the condition of an earlier attempt, which may have had a different proof.
		err = w.Set(factLease, nil)
	} else {
		err = w.Set(factLease, workflow.Number(*leaseRevision))
	}
	lastWrite := j.LastWrite(r.old, j.spec.GetTerm())
	// A server without an agent writes no heartbeats, but serves its clients until it is fenced.
	if fenced, ok := w.Facts().Time(factFencedAt); ok && j.spec.GetCause() == string(analysis.PrimaryAgentDead) {
		lastWrite = fenced
	}
	// This is read last, because the old primary could change its settings until its term ended.
	if j.SemiSyncSince != nil {
		r.ev.SemiSyncSince = j.SemiSyncSince(r.old, j.spec.GetTerm())
	}
	return errors.Join(err, recordPlan(w, plan), r.recordReceived(plan), recordOutage(w, lastWrite),
		w.Set(factKeepsCommits, workflow.Flag(recovery.KeepsCommits(r.known, r.ev, plan))),
		w.Set(factPromotionPosition, workflow.Text(plan.PromotionPosition.String())))
}

// recordReceived stores the position that the candidate must apply before it is promoted.
func (r *revocation) recordReceived(p recovery.Plan) error {
	reported := r.shard.Tablets[p.New].CombinedPosition(r.ev.Stopped[p.New])
	if !reported.Known() {
		return r.w.Set(factReceived, nil) // possible only with force
	}
	return r.w.Set(factReceived, workflow.Text(reported.String()))
}

// revokeAgain repeats the revocation on a retry and verifies that it selects the same candidate.
// Another control node may have changed the shard in between.
func (j *job) revokeAgain(ctx context.Context, w *run.Work) error {
	// On the first attempt, the earlier steps' results still hold.
	if w.Attempt() == 1 {
		return nil
	}
	before, err := successor(w)
	if err != nil {
		return err
	}
	if err := j.revoke(ctx, w); err != nil {
		return err
	}
	now, err := successor(w)
	if err != nil {
		return err
	}
	// The earlier steps prepared the first candidate, and a rollback must undo them on that one.
	if now != before {
		return errors.Join(fmt.Errorf("%s was selected for promotion, but the best candidate is now %s", before, now),
			w.Set(factNew, workflow.Text(before)))
	}
	return j.catchUp(ctx, w)
}

// catchUp has the candidate apply its relay log, or fetch missing transactions from a
// non-promotable replica. It is idempotent.
func (j *job) catchUp(ctx context.Context, w *run.Work) error {
	next, shard, err := j.successorAndShard(ctx, w)
	if err != nil {
		return err
	}
	from, ok := w.Facts().Text(factCatchUp)
	if !ok {
		return unlessStalled(ctx, shard, []string{next}, func(ctx context.Context) error {
			return recordUnresponsive(w, j.apply(ctx, w, shard, next), next)
		})
	}
	if _, registered := shard.Tablets[from]; !registered {
		return run.Permanent(fmt.Errorf("tablet %s is no longer registered, but %s needs its transactions", from, next))
	}
	err = w.Act(ctx, next, "catch up from "+from+" before promotion", func(ctx context.Context) error {
		// An operator may replace a primary that is alive. A rollback then lets it accept writes
		// again, so it is this wait that blocks them.
		if j.manualWithoutTimeout() && statusOf(ctx, shard, shard.Record.GetPrimary()).GetServer().GetResponding() {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, ManualTimeout)
			defer cancel()
		}
		return j.fetch(ctx, shard, next, from)
	})
	return recordUnresponsive(w, err, next, from)
}

// recordUnresponsive returns err. If err is an RPC error, it also records the given replicas as
// unresponsive.
func recordUnresponsive(w *run.Work, err error, replicas ...string) error {
	// Other errors, such as a failed applier, do not go away when a replica responds again.
	if _, isRPC := errors.AsType[*connect.Error](err); !isRPC {
		return err
	}
	return errors.Join(err, w.Set(recovery.FactUnresponsive, workflow.Texts(replicas)))
}

// apply waits for the candidate to apply its relay log before the shard record names it. Gateways
// then send it reads that must be current, and MariaDB loses its unapplied relay log on restart.
// After applyTimeout the reparent proceeds anyway, provided that the candidate still has all
// transactions.
func (j *job) apply(ctx context.Context, w *run.Work, shard *discovery.Shard, next string) error {
	position, known := w.Facts().Text(factReceived)
	if _, registered := shard.Tablets[next]; !registered || !known {
		return nil // forced, or the record swap will reject it
	}
	return w.Act(ctx, next, "apply the relay log", func(ctx context.Context) error {
		waitCtx, cancel := context.WithTimeout(ctx, applyTimeout)
		defer cancel()
		waitErr := waitForPosition(waitCtx, shard, next, position)
		if waitErr == nil || ctx.Err() != nil {
			return waitErr
		}
		// A slow applier only postpones writes, but a stopped one would never let the new primary
		// become writable.
		if why := applierStopReason(ctx, shard, next); why != "" {
			return run.Permanent(
				fmt.Errorf("%s is the most advanced replica but cannot apply its relay log: %s; repair it (see "+
					"\"pelorus tablet show %s\"), or promote another with \"pelorus reparent emergency --force "+
					"--new-primary\" and lose the transactions that only it has", next, why, next))
		}
		// The call is idempotent and returns the current positions. They show whether a restart has
		// lost the relay log in the meantime.
		resp, err := shard.Agent(next).StopReceiver(ctx,
			connect.NewRequest(&tabletv1.StopReceiverRequest{Term: j.spec.Term}))
		if err != nil {
			return errors.Join(waitErr, err)
		}
		t := shard.Tablets[next]
		required := t.CombinedPosition(recovery.ReportedPosition{Received: &position, Applied: &position})
		switch gtid.Compare(t.CombinedPosition(recovery.ReportedPosition{
			Received: resp.Msg.Received, Applied: resp.Msg.Applied,
		}), required) {
		case gtid.Equal, gtid.Ahead:
		default:
			return run.Permanent(fmt.Errorf("%s no longer has the transactions that it had received: %w",
				next, waitErr))
		}
		w.Note(next, "it is far behind and is promoted before it has applied its whole relay log")
		return nil
	})
}

// applierStopReason returns why a replica's applier has stopped permanently, or "" if it has not.
func applierStopReason(ctx context.Context, shard *discovery.Shard, alias string) string {
	resp, err := shard.Agent(alias).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return ""
	}
	r := resp.Msg.GetStatus().GetReplication()
	if r.GetApplier() != "No" {
		return ""
	}
	switch flavor.ApplierFailure(r.GetLastSqlErrno()) {
	case flavor.NoFailure, flavor.Transient:
		// A MySQL applier can be started again on its relay log, so the stop is not permanent
		// there.
		if resp.Msg.GetStatus().GetServer().GetFlavor() == "mariadb" {
			return "its applier has stopped, and MariaDB discards the relay log if the applier is started while the " +
				"receiver is stopped"
		}
		return ""
	}
	return fmt.Sprintf("error %d: %.300s", r.GetLastSqlErrno(), r.GetLastSqlError())
}

// undoCatchUp points the candidate back at the old primary. If that is dead, the candidate's agent
// keeps retrying.
func (j *job) undoCatchUp(ctx context.Context, w *run.Work) error {
	next, _ := w.Facts().Text(factNew)
	// Only a candidate that fetched from another replica has changed its source.
	if _, ok := w.Facts().Text(factCatchUp); !ok {
		return nil
	}
	shard, err := j.refresher().Records(ctx, j.spec.GetKeyspace(), j.spec.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	old := shard.Record.GetPrimary()
	source, registered := shard.Tablets[old]
	// The rollback needs both tablets, and must not override the sources of a later term.
	if _, ok := shard.Tablets[next]; !ok || !registered || shard.Record.GetTerm() != j.spec.GetTerm() {
		return nil
	}
	acks := slices.Contains(durability.Ackers(shard.Keyspace, records(shard), old), next)
	err = w.Act(ctx, next, "replicate from "+old+" again", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		_, err := shard.Agent(next).SetSource(ctx, connect.NewRequest(&tabletv1.SetSourceRequest{
			Term: j.spec.Term, SourceAlias: &old, Host: source.Record.Host, Port: source.Record.MysqlPort, Acks: &acks,
		}))
		return err
	})
	// An unreachable candidate must not hold up the rollback, which keeps the shard locked.
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil
}

// fetch makes next replicate from the tablet from until it has everything that tablet received. It
// then stops the receiver of next again.
func (j *job) fetch(ctx context.Context, shard *discovery.Shard, next, from string) error {
	stopReceiver := func(alias string) (*connect.Response[tabletv1.StopReceiverResponse], error) {
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return shard.Agent(alias).StopReceiver(ctx,
			connect.NewRequest(&tabletv1.StopReceiverRequest{Term: j.spec.Term}))
	}
	// The receiver is already stopped. The call is repeated for the current positions.
	resp, err := stopReceiver(from)
	if err != nil {
		return fmt.Errorf("%s: %w", from, err)
	}
	combined := shard.Tablets[from].CombinedPosition(recovery.ReportedPosition{
		Received: resp.Msg.Received, Applied: resp.Msg.Applied,
	})
	if !combined.Known() {
		return errcode.New(errcode.EvidenceMissing, "which transactions "+from+" has received")
	}
	// A replica passes on only what it has applied, because only that is in its binlog.
	if err := waitWhileApplying(ctx, shard, from, combined.String()); err != nil {
		return err
	}
	source, acks := shard.Tablets[from].Record, false
	bounded, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if _, err := shard.Agent(next).SetSource(bounded, connect.NewRequest(&tabletv1.SetSourceRequest{
		Term: j.spec.Term, SourceAlias: &from, Host: source.Host, Port: source.MysqlPort, Acks: &acks,
	})); err != nil {
		return err
	}
	if err := waitWhileApplying(ctx, shard, next, combined.String()); err != nil {
		return err
	}
	// SetSource started the receiver. Stopping it returns the candidate to the state that the
	// revocation left it in.
	_, err = stopReceiver(next)
	return err
}

// waitWhileApplying waits until a replica has applied a position. It gives up only when the replica
// has applied nothing for callTimeout.
func waitWhileApplying(ctx context.Context, shard *discovery.Shard, alias, position string) error {
	return repeatWhileAdvancing(ctx, callTimeout,
		func() string { return statusOf(ctx, shard, alias).GetServer().GetExecuted() },
		func(ctx context.Context) error { return waitForPosition(ctx, shard, alias, position) })
}

// repeatWhileAdvancing calls wait with a timeout of period, and again after each failure during
// which the result of position has changed. position returns "" to end the wait.
func repeatWhileAdvancing(
	ctx context.Context, period time.Duration, position func() string, wait func(context.Context) error,
) error {
	for before := position(); ; {
		bounded, cancel := context.WithTimeout(ctx, period)
		err := wait(bounded)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		now := position()
		if now == "" || now == before {
			return err
		}
		before = now
	}
}

// statusOf returns a tablet's status, or nil if the tablet is not registered or does not respond.
func statusOf(ctx context.Context, shard *discovery.Shard, alias string) *tabletv1.FullStatus {
	if _, registered := shard.Tablets[alias]; !registered {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	resp, err := shard.Agent(alias).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil
	}
	return resp.Msg.GetStatus()
}
