package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/sim/engine"

	"google.golang.org/protobuf/proto"
)

const (
	statusTimeout    = 700 * time.Millisecond
	fenceTimeout     = 2 * time.Second
	rpcTimeout       = 5 * time.Second
	preattachTimeout = 2 * time.Second
	repointTimeout   = time.Second
	promoteTimeout   = 15 * time.Second
)

// step is a recovery step with its simulated implementation.
type step struct {
	workflow.Step
	do, undo func(*driver) error
	done     func(*driver) fact.Truth
}

// steps returns the steps of a recovery. Reparents use the same step names as the real workflows.
func (w *world) steps(action analysis.Recovery) []step {
	precheck := step{Step: workflow.Step{Name: "precheck", Changes: "nothing", ReadOnly: true}, do: (*driver).precheck}
	revoke := step{
		Step: workflow.Step{Name: "revoke", Changes: "the old primary term is ended", Urgent: true},
		do:   (*driver).revoke, undo: (*driver).undoRevoke,
	}
	catchUp := step{
		Step: workflow.Step{Name: "catch up", Changes: "the new primary has all transactions", Urgent: true},
		do:   (*driver).catchUp, undo: noop,
	}
	swap := step{
		Step: workflow.Step{
			Name: "update shard record", Changes: "the shard's record", Urgent: true, Tries: 3,
			NoReturn: "the new primary term has started",
		},
		do: (*driver).swapRevoked, done: (*driver).swapped,
	}
	establish := step{
		Step: workflow.Step{Name: "promote", Changes: "the servers' roles", Urgent: true}, do: (*driver).establish,
	}
	retype := step{
		Step: workflow.Step{Name: "set tablet types", Changes: "the tablets' types"}, do: (*driver).updateTabletTypes,
	}
	switch action {
	case analysis.Rejoin, analysis.Clone:
		return rejoinSteps()
	case analysis.EmergencyReparent:
		if w.bug(bugFencesLate) {
			return []step{
				precheck, {Step: catchUp.Step, do: (*driver).chooseUnfenced, undo: noop}, swap, establish, retype,
				{Step: revoke.Step, do: (*driver).fenceLate},
			}
		}
		return []step{precheck, revoke, catchUp, swap, establish, retype}
	case analysis.PlannedReparent:
		plan := step{Step: precheck.Step, do: (*driver).plan}
		keepUp := step{
			Step: workflow.Step{Name: "catch up", Changes: "nothing", ReadOnly: true}, do: (*driver).waitForCandidate,
		}
		preattach := step{
			Step: workflow.Step{Name: "attach replica", Changes: "a replica's source", Urgent: true},
			do:   (*driver).preattachReplica, undo: (*driver).undoPreattach,
		}
		demote := step{
			Step: workflow.Step{Name: "demote", Changes: "the old primary is fenced", Urgent: true},
			do:   (*driver).demote, undo: (*driver).undoDemote,
		}
		swap.do = (*driver).swapDemoted
		return []step{plan, keepUp, preattach, demote, swap, establish, retype}
	}
	return []step{
		{
			Step: workflow.Step{Name: "repair", Changes: "a server's settings", Tries: 5},
			do:   (*driver).repair, undo: noop,
		},
	}
}

// Steps returns the simulated steps of a recovery, for comparison with the real ones.
func Steps(action analysis.Recovery) []workflow.Step {
	var out []workflow.Step
	for _, s := range (&world{}).steps(action) {
		out = append(out, s.Step)
	}
	return out
}

func noop(*driver) error { return nil }

func (d *driver) term() uint64 { return d.spec.GetTerm() }

// shard reads the shard record. It returns a permanent error if the term has changed since the
// recovery started.
func (d *driver) shard() (*topov1.Shard, int64, error) {
	v, err := d.readRecords()
	if err != nil {
		return nil, 0, err
	}
	if v.shard.GetTerm() != d.term() {
		err = permanentError{fmt.Errorf("the shard is in term %d", v.shard.GetTerm())}
	}
	return v.shard, v.shardRev, err
}

// readRecords reads the shard's records from the topology.
func (d *driver) readRecords() (*snapshot, error) {
	e := d.n.w.etcd
	v, err := callEtcd(&client{e, d.p}, func() (*snapshot, error) { return e.snapshot(), nil })
	if err == nil {
		d.records = v
	}
	return v, err
}

// runConcurrently runs fn concurrently for each tablet and waits for all calls to finish.
func runConcurrently(p *engine.Proc, tablets []*tablet, fn func(q *engine.Proc, t *tablet)) {
	left := len(tablets)
	var ended engine.Signal
	for _, t := range tablets {
		p.Actor.Spawn(func(q *engine.Proc) {
			fn(q, t)
			left--
			ended.Fire()
		})
	}
	for left > 0 {
		p.Wait(&ended, time.Minute)
	}
}

// statuses fetches the status from each agent, replicas first.
func (d *driver) statuses(rec *topov1.Shard) recovery.Shard {
	s := recovery.Shard{Keyspace: d.n.view.keyspace, Record: rec, Tablets: map[string]recovery.Tablet{}}
	primary := d.n.w.tablet(rec.GetPrimary())
	for _, group := range [][]*tablet{d.n.w.tabletsExcept(primary), {primary}} {
		runConcurrently(d.p, group, func(q *engine.Proc, t *tablet) {
			got := recovery.Tablet{Record: d.n.w.record(d.records, t.alias)}
			st, err := engine.Call(q, t.agent.Actor, statusTimeout, func(r *engine.Proc) (*tabletv1.FullStatus, error) {
				if t.agent.view == nil || t.server.Up() && t.agent.stall() != tabletv1.Stall_STALL_HUNG &&
					!t.server.waitResponsive(r, queryTimeout) {
					return nil, errServerTimeout
				}
				return t.agent.status(), nil
			})
			got.Status = st
			if err != nil {
				got.Unreachable = err.Error()
			}
			s.Tablets[t.alias] = got
		})
	}
	return s
}

// precheck fails if the shard record no longer permits the recovery.
func (d *driver) precheck() error {
	_, _, err := d.shard()
	return err
}

// catchUp waits for the candidate to apply its relay log. If an ineligible replica is further
// ahead, the candidate replicates the missing transactions from it.
func (d *driver) catchUp() error {
	next := d.candidate()
	alias, ok := d.text("catch up from")
	if !ok {
		return d.apply(next)
	}
	from := d.n.w.tablet(alias)
	has, err := engine.Call(d.p, from.agent.Actor, rpcTimeout, func(q *engine.Proc) (progress, error) {
		return from.agent.stopReceiverCall(q, d.term())
	})
	if err != nil {
		return err
	}
	if has.received == nil {
		return errors.New("the received position of " + from.alias + " is unknown")
	}
	if err := d.waitForPosition(from, *has.received); err != nil {
		return err
	}
	_, err = engine.Call(d.p, next.agent.Actor, rpcTimeout, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, next.agent.setSourceCall(q, d.term(), from, false)
	})
	if err != nil {
		return err
	}
	if err := d.waitForPosition(next, *has.received); err != nil {
		return err
	}
	_, err = engine.Call(d.p, next.agent.Actor, rpcTimeout, func(q *engine.Proc) (progress, error) {
		return next.agent.stopReceiverCall(q, d.term())
	})
	return err
}

// apply waits for the candidate to apply its relay log before the shard record is updated. If that
// times out, the candidate must at least still have the transactions.
func (d *driver) apply(next *tablet) error {
	position, known := d.text("received")
	if !known || d.n.w.bug(bugPromotesUnapplied) {
		return nil
	}
	want, err := gtid.Parse(d.n.w.flavor(), position)
	if err != nil {
		return err
	}
	reached, err := engine.Call(d.p, next.agent.Actor, applyTimeout, func(q *engine.Proc) (bool, error) {
		return next.agent.waitForPositionCall(q, want, applyTimeout)
	})
	if err == nil && reached {
		return nil
	}
	has, err := engine.Call(d.p, next.agent.Actor, rpcTimeout, func(q *engine.Proc) (progress, error) {
		return next.agent.stopReceiverCall(q, d.term())
	})
	if err != nil {
		return err
	}
	t := recovery.Tablet{Record: d.n.w.record(d.n.view, next.alias)}
	switch gtid.Compare(t.CombinedPosition(recovery.ReportedPosition{Received: has.received, Applied: &has.applied}),
		want) {
	case gtid.Equal, gtid.Ahead:
		return nil
	}
	return permanentError{fmt.Errorf("%s has lost transactions that it had received", next.alias)}
}

// preattachReplica points one replica at the candidate before the promotion.
func (d *driver) preattachReplica() error {
	rec, _, err := d.shard()
	if err != nil {
		return err
	}
	if alias := recovery.ChoosePreattach(d.statuses(rec), d.candidate().alias); alias != "" {
		if t := d.n.w.tablet(alias); d.repoint(t, d.candidate(), true, preattachTimeout) != nil {
			_ = d.repoint(t, d.n.w.tablet(rec.GetPrimary()), true, repointTimeout)
		}
	}
	return nil
}

// undoPreattach points the replicas back at the old primary.
func (d *driver) undoPreattach() error {
	rec, _, err := d.topo.Shard(ctx, keyspaceName, shardName)
	if err != nil || rec.GetTerm() != d.term() {
		return err
	}
	old, records := d.n.w.tablet(rec.GetPrimary()), d.n.w.records(d.n.view)
	ackers := durability.Ackers(d.n.view.keyspace, records, old.alias)
	for _, alias := range durability.Ackers(d.n.view.keyspace, records, d.candidate().alias) {
		if t := d.n.w.tablet(alias); t != old {
			_ = d.repoint(t, old, slices.Contains(ackers, alias), repointTimeout)
		}
	}
	return nil
}

// repoint makes t replicate from another tablet within the outgoing term.
func (d *driver) repoint(t, at *tablet, acks bool, limit time.Duration) error {
	_, err := engine.Call(d.p, t.agent.Actor, limit, func(q *engine.Proc) (struct{}, error) {
		return struct{}{}, t.agent.setSourceCall(q, d.term(), at, acks)
	})
	return err
}

func (d *driver) candidate() *tablet {
	alias, _ := d.text("new")
	return d.n.w.tablet(alias)
}

func (d *driver) waitForPosition(t *tablet, position string) error {
	at, err := gtid.Parse(d.n.w.flavor(), position)
	if err != nil {
		return err
	}
	reached, err := engine.Call(d.p, t.agent.Actor, rpcTimeout, func(q *engine.Proc) (bool, error) {
		return t.agent.waitForPositionCall(q, at, rpcTimeout)
	})
	if err == nil && !reached {
		err = fmt.Errorf("%s did not reach position %s", t.alias, position)
	}
	return err
}

// swapRevoked updates the shard record in a failover. On a retry it first repeats the revocation
// and candidate selection, because another node may have intervened.
func (d *driver) swapRevoked() error {
	if d.attempt > 1 {
		before := d.candidate()
		if err := d.revoke(); err != nil {
			return err
		}
		if now := d.candidate(); now != before {
			d.facts["new"] = workflow.Text(before.alias)
			return fmt.Errorf("the candidate changed from %s to %s", before.alias, now.alias)
		}
		if err := d.catchUp(); err != nil {
			return err
		}
	}
	return d.swap()
}

func (d *driver) swapDemoted() error {
	if d.attempt > 1 {
		if err := d.demote(); err != nil {
			return err
		}
	}
	return d.swap()
}

// swap writes the new primary and term to the shard record.
func (d *driver) swap() error {
	rec, rev, err := d.shard()
	if err != nil {
		return err
	}
	conds := slices.Clone(d.held)
	if lease, ok := d.number("lease revision"); ok && !d.n.w.bug(bugSkipsLeaseWait) {
		conds = append(conds, topo.LeaseAt(keyspaceName, shardName, lease))
	}
	next := proto.CloneOf(rec)
	next.Term, next.Primary = new(d.term()+1), new(d.candidate().alias)
	if position, ok := d.text("promotion_position"); ok && !d.n.w.bug(bugOmitsPromotionPosition) {
		next.PromotionPosition = &topov1.PromotionPosition{Term: next.Term, Position: &position}
	}
	_, err = d.topo.PutShard(ctx, next, rev, conds...)
	return err
}

func (d *driver) swapped() fact.Truth {
	rec, _, err := d.topo.Shard(ctx, keyspaceName, shardName)
	switch {
	case err != nil:
		return fact.Unknown
	case rec.GetTerm() == d.term()+1:
		return fact.Of(rec.GetPrimary() == d.candidate().alias)
	}
	return fact.Of(rec.GetTerm() > d.term()+1)
}

// establish applies the new shard record to the servers. It returns when the primary is writable or
// on timeout. Agents that miss the RPC reconcile with the record by themselves.
func (d *driver) establish() error {
	next, term := d.candidate(), d.term()+1
	rec, _, err := d.topo.Shard(ctx, keyspaceName, shardName)
	if err != nil || rec.GetTerm() != term || rec.GetPrimary() != next.alias {
		return err
	}
	records := d.n.w.records(d.n.view)
	semi, ackers := durability.SemiSync(d.n.view.keyspace, records, next.alias),
		durability.Ackers(d.n.view.keyspace, records, next.alias)
	var repointing []*engine.Proc
	for _, t := range d.n.w.tabletsExcept(next) {
		repointing = append(repointing, d.n.Spawn(func(q *engine.Proc) {
			_, _ = engine.Call(q, t.agent.Actor, rpcTimeout, func(r *engine.Proc) (struct{}, error) {
				return struct{}{}, t.agent.setSourceCall(r, term, next, slices.Contains(ackers, t.alias))
			}) // on failure the agent reconciles by itself
		}))
	}
	d.p.Until(promoteTimeout, 100*time.Millisecond, func() bool {
		_, err := engine.Call(d.p, next.agent.Actor, rpcTimeout, func(r *engine.Proc) (struct{}, error) {
			return struct{}{}, next.agent.promoteCall(r, term, semi)
		})
		return errors.Is(err, errRejected) || errors.Is(err, errOldTerm) || err == nil && next.server.acceptsWrites()
	})
	d.p.Sleep(time.Second)
	for _, p := range repointing {
		p.End()
	}
	return nil
}

func (d *driver) updateTabletTypes() error {
	v, err := d.readRecords()
	if err != nil {
		return err
	}
	for _, t := range d.n.w.tablets {
		primary := t.alias == v.shard.GetPrimary()
		if primary == (d.n.w.record(v, t.alias).GetType() == topov1.TabletType_TABLET_TYPE_PRIMARY) {
			continue
		}
		want := wantedType(primary)
		if err := d.topo.UpdateTablet(ctx, t.alias, func(rec *topov1.Tablet) error {
			rec.Type = &want
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

func (d *driver) undoDemote() error { return d.rollBack(false) }

func (d *driver) undoRevoke() error { return d.rollBack(true) }

// rollBack restores the old primary. Agents that do not respond in time recover by themselves.
func (d *driver) rollBack(receivers bool) error {
	rec, _, err := d.topo.Shard(ctx, keyspaceName, shardName)
	if err != nil || rec.GetTerm() != d.term() {
		return err
	}
	_ = d.topo.UnblockLease(ctx, keyspaceName, shardName, d.term()) // on failure the block expires
	runConcurrently(d.p, d.n.w.tablets, func(q *engine.Proc, t *tablet) {
		isPrimary := t.alias == rec.GetPrimary()
		if !isPrimary && !receivers {
			return
		}
		q.Until(rpcTimeout, 100*time.Millisecond, func() bool {
			_, err := engine.Call(q, t.agent.Actor, rpcTimeout, func(r *engine.Proc) (struct{}, error) {
				if isPrimary {
					return struct{}{}, t.agent.undoDemoteCall(r, d.term())
				}
				return struct{}{}, t.agent.startReceiverCall(r, d.term())
			})
			return err == nil || isAgentError(err)
		})
	})
	return nil
}

// plan selects the candidate of a planned reparent.
func (d *driver) plan() error {
	rec, _, err := d.shard()
	if err != nil {
		return err
	}
	var plan recovery.Plan
	if d.spec.GetCause() == string(analysis.PrimaryMisplaced) {
		plan, err = recovery.PlanReturn(d.statuses(rec))
	} else {
		plan, err = recovery.PlanSwitchover(d.statuses(rec), "", false)
	}
	if err != nil {
		return permanentError{err}
	}
	d.recordPlan(plan)
	return nil
}

func (d *driver) recordPlan(plan recovery.Plan) {
	d.n.w.chosen = plan.New
	d.facts["new"], d.facts["old"], d.facts["catch up from"] = workflow.Text(plan.New), workflow.Text(plan.Old), nil
	if plan.CatchUp != "" {
		d.facts["catch up from"] = workflow.Text(plan.CatchUp)
	}
}

func (d *driver) waitForCandidate() error {
	rec, _, err := d.shard()
	if err != nil {
		return err
	}
	s := d.statuses(rec)
	return d.waitForPosition(d.candidate(), s.Tablets[rec.GetPrimary()].Status.GetServer().GetExecuted())
}

// demote fences the old primary and waits for the candidate to reach its final position.
func (d *driver) demote() error {
	alias, _ := d.text("old")
	old := d.n.w.tablet(alias)
	at, err := engine.Call(d.p, old.agent.Actor, rpcTimeout, func(q *engine.Proc) (gtid.Position, error) {
		return old.agent.demoteCall(q, d.term())
	})
	if err != nil {
		return err
	}
	d.facts["promotion_position"] = workflow.Text(at.String())
	return d.waitForPosition(d.candidate(), at.String())
}

// repair implements all recoveries other than reparents and clones, through the agent of the
// affected tablet.
func (d *driver) repair() error {
	rec, _, err := d.shard()
	if err != nil {
		return err
	}
	primary := d.n.w.tablet(rec.GetPrimary())
	t := primary
	if alias := d.spec.GetTablet(); alias != "" {
		t = d.n.w.tablet(alias)
	}
	acks := slices.Contains(durability.Ackers(d.n.view.keyspace, d.n.w.records(d.n.view), primary.alias), t.alias)
	_, err = engine.Call(d.p, t.agent.Actor, promoteTimeout, func(q *engine.Proc) (struct{}, error) {
		var err error
		switch analysis.Recovery(d.rec.GetKind()) {
		case analysis.FenceTablet:
			err = t.agent.command(q, d.term(), func(s *server) error { return s.fence(q, fenceTimeout, true) })
		case analysis.SetSource, analysis.StartReplication:
			err = t.agent.setSourceCall(q, d.term(), primary, acks)
		default:
			t.agent.wake.Fire() // the agent's reconcile loop handles it
		}
		return struct{}{}, err
	})
	if err == nil && analysis.Recovery(d.rec.GetKind()) == analysis.SetType {
		err = d.updateTabletTypes()
	}
	return err
}
