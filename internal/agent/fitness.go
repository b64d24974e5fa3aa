package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/fitness"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

const (
	// fitnessTimeout bounds a fitness check, and an unfit replica's poll of the other agents.
	fitnessTimeout = time.Second
	// ackPollInterval is the time between such polls.
	ackPollInterval = 500 * time.Millisecond
	// ackWithholdTime is how long an unfit replica keeps sending ACKs after it had to resume them.
	ackWithholdTime = 30 * time.Second
	// lostAckLag is the lag from which a replica asks whether the primary's commits wait for an
	// ACK.
	lostAckLag = 3 * time.Second
)

// withheldAcks is the state of an unfit replica that leaves semi-sync ACKs to other replicas. It is
// not persisted: a restarted agent enables ACKs and decides again.
type withheldAcks struct {
	// term is the term in which ACKs are withheld, or 0.
	term uint64
	// acknowledged contains all transactions that the replica has acknowledged. It is nil until the
	// receiver runs without semi-sync, and becomes nil before ACKs resume.
	acknowledged *string
	resumedAt    time.Time
}

func (w withheldAcks) in(term uint64) bool { return w.term != 0 && w.term == term }

func (a *Agent) newFitness() *fitness.Monitor {
	if a.srv == nil {
		return fitness.New(a.db, a.cfg.Dir)
	}
	return fitness.New(a.db, a.srv.DataDir())
}

// checkFitness reads the server's fitness now, unless the caller has just read the rows.
func (a *Agent) checkFitness(ctx context.Context, rows fitness.Rows) (*tabletv1.FitnessStatus, error) {
	rp, err := a.currentRepl()
	if err != nil {
		return nil, err
	}
	s, marked, err := a.fitness.Check(ctx, rp.Flavor(), rows)
	if err != nil {
		return nil, err
	}
	if marked {
		a.log.Warn("tablet_unfit", "reason", s.GetDivergence())
		a.triggerReconcile() // persists the record
	}
	s.AcksWithheld = new(a.ackState().in(a.stateFile.State().Term))
	return s, nil
}

// reportFitness adds the fitness to a status whose server fields have been read.
func (a *Agent) reportFitness(ctx context.Context, s *tabletv1.FullStatus, rows fitness.Rows) {
	if !s.GetServer().GetResponding() {
		a.fitness.Invalidate()
		s.Unknowns["fitness"] = "the server does not respond"
		return
	}
	ctx, cancel := context.WithTimeout(ctx, fitnessTimeout)
	defer cancel()
	var err error
	if s.Fitness, err = a.checkFitness(ctx, rows); err != nil {
		s.Unknowns["fitness"] = err.Error()
	}
}

// publishFitnessLoop copies the server's fitness into the tablet record, where gateways read it,
// until ctx is done.
func (a *Agent) publishFitnessLoop(ctx context.Context) {
	for retry.Tick(ctx, ackPollInterval) == nil {
		own, _ := a.hub.Last()
		view, _ := a.shardView()
		if own.GetFitness() == nil || view == nil {
			continue
		}
		a.clearRestarting(ctx, view)
		a.publishSpareDisk(ctx, own, view.Tablets[a.cfg.Alias])
		unfit := own.GetFitness().GetSettings() != "" || own.GetFitness().GetDivergence() != ""
		if rec := view.Tablets[a.cfg.Alias]; rec == nil || rec.GetUnfit() == unfit {
			continue
		}
		attempt, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
		err := a.topo.UpdateTablet(attempt, a.cfg.Alias, func(rec *topov1.Tablet) error {
			rec.Unfit = &unfit
			return nil
		})
		cancel()
		if err != nil && ctx.Err() == nil {
			a.log.Warn("failed to update the fitness in the tablet record", "error", err)
		}
	}
}

// publishSpareDisk copies the disk's spare space into the tablet record, which may be nil.
func (a *Agent) publishSpareDisk(ctx context.Context, own *tabletv1.FullStatus, rec *topov1.Tablet) {
	room, known := throttle.Room(own)
	if !known || rec == nil {
		return
	}
	// Each write wakes all gateways. So the record gets three quarters of the room, and stays as it
	// is for as long as it promises neither too much nor less than about half.
	const noise = 64 << 20
	if spare := rec.GetSpareBytes(); rec.SpareBytes != nil && spare <= room && room <= 2*spare+noise {
		return
	}
	attempt, cancel := a.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	err := a.topo.UpdateTablet(attempt, a.cfg.Alias, func(rec *topov1.Tablet) error {
		rec.SpareBytes = new(room / 4 * 3)
		return nil
	})
	if err != nil && ctx.Err() == nil {
		a.log.Warn("failed to update the spare disk space in the tablet record", "error", err)
	}
}

// SetDivergence records or clears the reason why the server's data may differ.
func (s *service) SetDivergence(
	ctx context.Context, req *connect.Request[tabletv1.SetDivergenceRequest],
) (*connect.Response[tabletv1.SetDivergenceResponse], error) {
	a := s.agent
	since := time.Now().Add(-req.Msg.GetOlderThan().AsDuration())
	err := s.runOperation(ctx, nil, func(ctx context.Context, _ *repl.Repl) error {
		if reason := req.Msg.GetReason(); reason != "" {
			a.fitness.Mark(fmt.Sprintf("%.500s", reason))
			return a.fitness.Flush()
		}
		now, err := a.checkFitness(ctx, fitness.Rows{})
		if err != nil {
			return err
		}
		if !a.fitness.Clear(since) {
			return fmt.Errorf("cannot clear the divergence record: %s; remove the cause first: %w",
				cmp.Or(now.GetSettings(), now.GetDivergence()), repl.ErrRefused)
		}
		return a.fitness.Flush()
	})
	return reply(&tabletv1.SetDivergenceResponse{}, err)
}

func (a *Agent) ackState() withheldAcks {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	return a.role.withheld
}

// resumeAcks stops withholding ACKs. Call it before anything enables them on the server.
func (a *Agent) resumeAcks() {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if a.role.withheld.term != 0 {
		a.role.withheld = withheldAcks{resumedAt: time.Now()}
		a.log.Info("acks_resumed")
		a.triggerReconcile()
	}
}

// replicateFrom calls rp.ReplicateFrom, without ACKs while they are withheld.
func (a *Agent) replicateFrom(ctx context.Context, rp *repl.Repl, source repl.Source) (changed bool, err error) {
	a.role.mu.Lock()
	if a.role.withheld.term != 0 && a.role.withheld.term != source.Term {
		a.role.withheld = withheldAcks{}
	}
	before := a.role.withheld
	a.role.mu.Unlock()
	source.Acks = source.Acks && before.term == 0
	changed, err = rp.ReplicateFrom(ctx, source)
	withholding := before.term != 0
	positionMissing := err == nil && before.acknowledged == nil
	if !withholding || (!changed && !positionMissing) {
		return changed, err
	}
	position, cause := rp.AcknowledgedPosition(ctx)
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	if a.role.withheld == before {
		a.role.withheld.acknowledged = position
	}
	return changed, cmp.Or(err, cause)
}

// ackLoop decides whether this replica withholds its ACKs, until ctx is done. It contacts other
// agents only while the replica is unfit, lags or has just resumed its ACKs.
func (a *Agent) ackLoop(ctx context.Context) {
	for retry.Tick(ctx, ackPollInterval) == nil {
		own, _ := a.hub.Last()
		view, keyspace := a.shardView()
		state := a.stateFile.State()
		d := computeDesiredState(a.cfg.Alias, view, keyspace, state)
		shouldAcknowledge := d.Role == roleReplica && d.Acks
		if own.GetFitness() == nil || !shouldAcknowledge || state.KeepsReceiverStopped(d.Term) {
			continue
		}
		w := a.ackState()
		hasJustResumed := time.Since(w.resumedAt) < ackWithholdTime
		// A lost ACK stops the primary's heartbeats too, so it shows as lag.
		sendsAcks := !w.in(d.Term) && own.GetServer().GetResponding() && own.GetSemiSync().GetReplicaActive()
		mayHaveLostAck := sendsAcks && own.GetLag().GetHeartbeatLag().AsDuration() > lostAckLag
		if hasJustResumed || mayHaveLostAck {
			if a.pollAgents(ctx, view, []string{d.Primary})[0].GetSemiSync().GetWaitingForAck() {
				a.acknowledgeReceived(ctx)
			}
		}
		switch {
		case hasJustResumed:
		case !fitness.Unfit(own):
			a.resumeAcks()
		default:
			others := slices.DeleteFunc(durability.Ackers(keyspace, view.Tablets, d.Primary),
				func(alias string) bool { return alias == a.cfg.Alias })
			all := a.pollAgents(ctx, view, append([]string{d.Primary}, others...))
			if !fitness.WithholdAcks(w.in(d.Term), own, all[0], all[1:]) {
				a.resumeAcks()
			} else if !w.in(d.Term) {
				a.withholdAcks(d.Term)
			}
		}
	}
}

func (a *Agent) withholdAcks(term uint64) {
	a.role.mu.Lock()
	defer a.role.mu.Unlock()
	a.role.withheld = withheldAcks{term: term}
	a.log.Info("acks_withheld", "term", term)
	a.triggerReconcile()
}

// acknowledgeReceived releases the commits that this replica has received but not acknowledged.
func (a *Agent) acknowledgeReceived(ctx context.Context) {
	err := a.runUnlessKeptStopped(ctx, func(ctx context.Context, rp *repl.Repl) error {
		return rp.AcknowledgeReceived(ctx)
	})
	if err != nil && ctx.Err() == nil {
		a.log.Warn("failed to acknowledge received transactions", "error", err)
	}
}

// pollAgents fetches the statuses of tablets in view. That of an unreachable agent is nil.
func (a *Agent) pollAgents(ctx context.Context, view *topo.ShardView, aliases []string) []*tabletv1.FullStatus {
	ctx, cancel := context.WithTimeout(ctx, fitnessTimeout)
	defer cancel()
	out := make([]*tabletv1.FullStatus, len(aliases))
	var wg sync.WaitGroup
	for i, alias := range aliases {
		wg.Go(func() {
			resp, err := a.peers.Client(view.Tablets[alias]).GetFullStatus(ctx,
				connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
			if err == nil {
				out[i] = resp.Msg.GetStatus()
			}
		})
	}
	wg.Wait()
	return out
}
