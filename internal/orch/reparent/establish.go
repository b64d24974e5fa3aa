package reparent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// promoteTimeout limits the wait for the new primary to become writable. Its agent continues on
	// its own afterward. The workflow must end because the orchestrator may need to replace the new
	// primary too.
	promoteTimeout = 15 * time.Second
	// swapCacheTTL is how long the records read for the swap may be reused by the next step.
	swapCacheTTL = time.Second
	// defaultRepointTimeout is the default for Deps.RepointTimeout.
	defaultRepointTimeout = 300 * time.Millisecond
)

// errLeftToAgent ends the wait for a slow replica. It is not a failure.
var errLeftToAgent = errors.New("its agent completes the change of source in the background")

// swapStep returns the step that updates the shard record. verify rechecks the previous step's
// guarantees in case another control node has intervened.
func (j *job) swapStep(verify func(context.Context, *run.Work) error) run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: "update shard record", Changes: "the shard's record names the new primary and its term",
			Urgent: true, Tries: 3,
			NoReturn: "the shard record names the new primary, and agents and gateways already act on it",
		},
		Do: func(ctx context.Context, w *run.Work) error {
			if err := verify(ctx, w); err != nil {
				return err
			}
			return j.swap(ctx, w)
		},
		Done: j.swapped,
	}
}

// swap writes the new term with a compare-and-swap on the shard record. The write also requires
// that the locks are held and that the old lease was not reacquired after the old term was proven
// over.
func (j *job) swap(ctx context.Context, w *run.Work) error {
	record, change, err := j.nextRecord(ctx, w)
	if err != nil {
		return err
	}
	conds := w.Fence()
	if lease, ok := w.Facts().Number(factLease); ok {
		conds = append(conds, topo.LeaseAt(j.spec.GetKeyspace(), j.spec.GetShard(), lease))
	}
	return w.Act(ctx, j.path(), describeTerm(record), func(ctx context.Context) error {
		if err := j.Topo.Commit(ctx, change, topo.Change{If: conds}); err != nil {
			return fmt.Errorf("write shard %s: %w", j.path(), err)
		}
		return nil
	})
}

// swapChange returns the swap as a single topology change. It is for callers that fenced the old
// primary through its agent, and so need no condition on the lease.
func (j *job) swapChange(ctx context.Context, w *run.Work) (topo.Change, error) {
	record, change, err := j.nextRecord(ctx, w)
	if err != nil {
		return topo.Change{}, err
	}
	w.Note(j.path(), describeTerm(record))
	return change, nil
}

// nextRecord returns the shard record for the new term and the change that stores it. It caches
// the records for the next step, during which client writes are buffered.
func (j *job) nextRecord(ctx context.Context, w *run.Work) (*topov1.Shard, topo.Change, error) {
	// A failed attempt must not leave the records of an earlier one for the next step.
	j.swapCache.Store(nil)
	next, err := successor(w)
	if err != nil {
		return nil, topo.Change{}, err
	}
	shard, err := j.records(ctx)
	if err != nil {
		return nil, topo.Change{}, err
	}
	if _, ok := shard.Tablets[next]; !ok {
		return nil, topo.Change{}, run.Permanent(fmt.Errorf("tablet %s is no longer registered", next))
	}
	sessions, err := loadIdleSessions(w.Facts())
	if err != nil {
		return nil, topo.Change{}, err
	}
	record := proto.Clone(shard.Record).(*topov1.Shard)
	record.Term = new(j.newTerm(w))
	record.Primary = &next
	record.PrimarySince = timestamppb.Now()
	// The values of the previous term must not survive, even if this one has none.
	record.Switchover = sessions
	record.PromotionPosition = nil
	if position, ok := w.Facts().Text(factPromotionPosition); ok {
		record.PromotionPosition = &topov1.PromotionPosition{Term: record.Term, Position: &position}
	}
	// A planned reparent has waited for the old primary's final position, and an initial one has no
	// old primary.
	keepsCommits, _ := w.Facts().Flag(factKeepsCommits)
	var change topo.Change
	if mayLoseCommits := j.isEmergency && (j.spec.GetForce() || !keepsCommits); mayLoseCommits {
		change, err = topo.LossChange(record, shard.Revision, "a failover of shard "+record.GetName())
	} else {
		change, err = topo.ShardChange(record, shard.Revision)
	}
	if err != nil {
		return nil, topo.Change{}, err
	}
	cached := &cachedShard{shard: *shard, at: time.Now()}
	cached.shard.Record = record
	j.swapCache.Store(cached)
	return record, change, nil
}

// newTerm returns the number of the new term. It is the previous term plus one, unless an initial
// reparent chose another.
func (j *job) newTerm(w *run.Work) uint64 {
	if term, chosen := w.Facts().Number(factTerm); chosen {
		return uint64(term)
	}
	return j.spec.GetTerm() + 1
}

func describeTerm(record *topov1.Shard) string {
	return fmt.Sprintf("term %d, primary %s", record.GetTerm(), record.GetPrimary())
}

// swapped reports whether the shard record was updated. A later term in the record counts as true,
// because the new term then started and has already ended.
func (j *job) swapped(ctx context.Context, w *run.Work) fact.Truth {
	next, err := successor(w)
	if err != nil {
		return fact.False
	}
	record, _, err := j.Topo.Shard(ctx, j.spec.GetKeyspace(), j.spec.GetShard())
	switch {
	case errors.Is(err, topo.ErrNotFound):
		return fact.False
	// The write may have succeeded, and a rollback would then reinstate a deposed primary.
	case err != nil:
		return fact.Unknown
	case record.GetTerm() == j.newTerm(w):
		return fact.Of(record.GetPrimary() == next)
	}
	return fact.Of(record.GetTerm() > j.spec.GetTerm())
}

func (j *job) establishStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: "promote", Changes: "the new primary accepts writes, and the other tablets replicate from it",
			Urgent: true,
		},
		Do: j.establish,
	}
}

// establish applies the new shard record to the servers. It promotes the primary and repoints the
// replicas concurrently, because under semi-sync the first commit waits for a replica. It returns
// when the primary is writable, is dead, or has timed out. Agents that are late converge on the
// record by themselves.
func (j *job) establish(ctx context.Context, w *run.Work) error {
	next, err := successor(w)
	if err != nil {
		return err
	}
	// The first primary of a shard ends no outage, and its replicas may not have started yet.
	if j.spec.GetTerm() > 0 {
		if err := w.Set(recovery.FactWriteTerm, workflow.Number(int64(j.newTerm(w)))); err != nil {
			return err
		}
	}
	shard, err := j.shardAfterSwap(ctx)
	if errors.Is(err, topo.ErrNotFound) {
		// The shard was deleted. This step is past the point of no return, so an error would only
		// be retried.
		return nil
	}
	if err != nil {
		return err
	}
	term := j.newTerm(w)
	// Another reparent has followed, and the servers must apply its record instead.
	if !w.Dry() && (shard.Record.GetTerm() != term || shard.Record.GetPrimary() != next) {
		w.Note(j.path(), fmt.Sprintf("%s is now primary in term %d", shard.Record.GetPrimary(), shard.Record.GetTerm()))
		return nil
	}
	if _, ok := shard.Tablets[next]; !ok {
		w.Note(next, "the tablet is no longer registered")
		return nil
	}
	// The new primary must acquire its lease first.
	bounded, cancel := j.Topo.WithTimeout(ctx, promoteTimeout, 8)
	defer cancel()
	repointCtx, cancelRepoint := context.WithCancelCause(bounded)
	defer cancelRepoint(nil)
	var wg sync.WaitGroup
	for _, alias := range j.replicasToRepoint(w, shard, next) {
		wg.Go(func() { j.repoint(repointCtx, w, shard, alias, next) })
	}
	err = unlessStalled(bounded, shard, []string{next}, func(ctx context.Context) error {
		return j.promote(ctx, w, shard, next)
	})
	if err == nil {
		// The type change signals gateways to stop buffering. If it fails, the next step retries
		// it.
		_ = j.setType(ctx, w, next, topov1.TabletType_TABLET_TYPE_PRIMARY)
	}
	// A slow or dead replica must not prolong the reparent. Its agent reads the record itself.
	timer := time.AfterFunc(j.RepointTimeout, func() { cancelRepoint(errLeftToAgent) })
	wg.Wait()
	timer.Stop()
	// This node was interrupted, which says nothing about the primary. The step must run again.
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		// The step succeeds nevertheless. Retrying would keep the shard locked against the recovery
		// that may have to replace this primary.
		why := cmp.Or(promotionWaitReason(ctx, shard, next), err.Error())
		return w.Set(recovery.FactNotWritable,
			workflow.Text(
				fmt.Sprintf("%s is the primary of term %d but was not yet writable when the reparent ended; its "+
					"agent continues the promotion (see \"pelorus status\"); cause: %s", next, term, why)))
	}
	return w.Set(recovery.FactNotWritable, nil)
}

// promotionWaitReason explains why the new primary is still read-only, if its applier is the cause.
// The error of a timed-out Promote call does not include that.
func promotionWaitReason(ctx context.Context, shard *discovery.Shard, alias string) string {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	resp, err := shard.Agent(alias).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return ""
	}
	return evidence.PromotionWaitReason(resp.Msg.GetStatus())
}

// shardAfterSwap returns the shard's records after the swap. It reuses those cached by the swap if
// they are recent.
func (j *job) shardAfterSwap(ctx context.Context) (*discovery.Shard, error) {
	if last := j.swapCache.Swap(nil); last != nil && time.Since(last.at) < j.Topo.Allow(swapCacheTTL, 2) {
		return &last.shard, nil
	}
	return j.refresher().Records(ctx, j.spec.GetKeyspace(), j.spec.GetShard())
}

// replicasToRepoint returns the sorted aliases of the tablets to point at the new primary.
func (j *job) replicasToRepoint(w *run.Work, shard *discovery.Shard, next string) []string {
	only, limited := w.Facts().Texts(factReplicas)
	var out []string
	for alias := range shard.Tablets {
		if alias != next && (!limited || slices.Contains(only, alias)) {
			out = append(out, alias)
		}
	}
	slices.Sort(out)
	return out
}

// promote promotes the new primary and waits until it accepts writes. Its agent may first have to
// resolve cross-shard transactions.
func (j *job) promote(ctx context.Context, w *run.Work, shard *discovery.Shard, next string) error {
	term := j.newTerm(w)
	semiSync := durability.SemiSync(shard.Keyspace, records(shard), next)
	return w.Act(ctx, next, fmt.Sprintf("promote in term %d, semi-sync %v", term, semiSync),
		func(ctx context.Context) error {
			agent := shard.Agent(next)
			if _, complete := w.Facts().Text(factReceived); !complete && j.spec.GetForce() {
				// The agent would otherwise stay fenced because of transactions lost in a restart.
				// If this call fails, the agent reports why.
				_, _ = agent.StartServer(ctx,
					connect.NewRequest(&tabletv1.StartServerRequest{AcceptDataLoss: new(true)}))
			}
			for {
				resp, err := agent.Promote(ctx, connect.NewRequest(&tabletv1.PromoteRequest{
					Term: &term, Durability: shard.Keyspace.GetDurability().Enum(),
					Wait:     durationpb.New(promoteTimeout),
					SemiSync: &semiSync,
				}))
				if err == nil && !resp.Msg.GetOpen() {
					err = waitWritable(ctx, shard, next, term)
				}
				if errors.Is(err, syscall.ECONNREFUSED) && j.serverRefuses(ctx, shard.Tablets[next].Record) {
					// Waiting would delay the next failover.
					return fmt.Errorf("the new primary's server and agent refuse connections: %w", err)
				}
				// Retry unless the agent has refused the promotion.
				if err == nil || connect.CodeOf(err) == connect.CodeFailedPrecondition ||
					retry.Sleep(ctx, retryDelay) != nil {
					return err
				}
			}
		})
}

func records(shard *discovery.Shard) map[string]*topov1.Tablet {
	out := make(map[string]*topov1.Tablet, len(shard.Tablets))
	for alias, t := range shard.Tablets {
		out[alias] = t.Record
	}
	return out
}

// waitWritable waits until a primary reports that it is writable in the given term.
func waitWritable(ctx context.Context, shard *discovery.Shard, alias string, term uint64) error {
	resp, err := shard.Agent(alias).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return err
	}
	// The server is usually writable by now, which saves opening a stream.
	if recovery.WritableInTerm(resp.Msg.GetStatus(), term).IsTrue() {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx) // ends the stream
	defer cancel()
	stream, err := shard.Agent(alias).WatchStatus(ctx, connect.NewRequest(&tabletv1.WatchStatusRequest{}))
	if err != nil {
		return err
	}
	defer stream.Close()
	for stream.Receive() {
		if recovery.WritableInTerm(stream.Msg().GetStatus(), term).IsTrue() {
			return nil
		}
	}
	if err := stream.Err(); err != nil {
		return fmt.Errorf("the primary does not accept writes yet: %w", err)
	}
	return errors.New("the agent closed its status stream before the primary accepted writes")
}

// repoint points a tablet at the new primary. Errors are ignored, because an unreachable agent
// applies the shard record when it returns.
func (j *job) repoint(ctx context.Context, w *run.Work, shard *discovery.Shard, alias, next string) {
	_ = j.setSource(ctx, w, shard, alias, next, j.newTerm(w))
}

// setSource makes a tablet replicate from another in the given term.
func (j *job) setSource(
	ctx context.Context, w *run.Work, shard *discovery.Shard, alias, sourceAlias string, term uint64,
) error {
	acks := slices.Contains(durability.Ackers(shard.Keyspace, records(shard), sourceAlias), alias)
	return w.Act(ctx, alias, "replicate from "+sourceAlias, func(ctx context.Context) error {
		source, ok := shard.Tablets[sourceAlias]
		if !ok {
			return fmt.Errorf("tablet %s is no longer registered", sourceAlias)
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		_, err := shard.Agent(alias).SetSource(ctx, connect.NewRequest(&tabletv1.SetSourceRequest{
			Term: &term, SourceAlias: &sourceAlias, Host: source.Record.Host,
			Port: source.Record.MysqlPort, Acks: &acks,
		}))
		if err != nil && errors.Is(context.Cause(ctx), errLeftToAgent) {
			w.Note(alias, errLeftToAgent.Error())
			return nil
		}
		return err
	})
}

func (j *job) retypeStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: "set tablet types", Changes: "the tablet types in the topology match the new primary",
		},
		Do: j.retype,
	}
}

// retype updates the types in the tablet records. The new primary comes first, because gateways
// release buffered statements when they see its type. Gateways identify the primary from the shard
// record, so a late update is safe.
func (j *job) retype(ctx context.Context, w *run.Work) error {
	defer j.releaseSlot()
	shard, err := j.refresher().Records(ctx, j.spec.GetKeyspace(), j.spec.GetShard())
	if errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	next := shard.Record.GetPrimary()
	// A dry run has not updated the shard record, which still names the old primary.
	if w.Dry() {
		if next, err = successor(w); err != nil {
			return err
		}
	}
	want := make(map[string]topov1.TabletType, len(shard.Tablets))
	for alias, t := range shard.Tablets {
		switch primary := t.Record.GetType() == topov1.TabletType_TABLET_TYPE_PRIMARY; {
		case alias == next && !primary:
			want[alias] = topov1.TabletType_TABLET_TYPE_PRIMARY
		case alias != next && primary:
			want[alias] = topov1.TabletType_TABLET_TYPE_REPLICA
		}
	}
	var errs []error
	for _, alias := range append([]string{next}, slices.Sorted(maps.Keys(want))...) {
		to, differs := want[alias]
		if !differs {
			continue
		}
		// The new primary occurs twice in the list.
		delete(want, alias)
		errs = append(errs, j.setType(ctx, w, alias, to))
	}
	return errors.Join(errs...)
}

// setType writes a tablet's type to its record, if the record still exists.
func (j *job) setType(ctx context.Context, w *run.Work, alias string, to topov1.TabletType) error {
	return w.Act(ctx, alias, "set the tablet type to "+recovery.TypeName(to), func(ctx context.Context) error {
		err := j.Topo.UpdateTablet(ctx, alias, func(rec *topov1.Tablet) error {
			rec.Type = to.Enum()
			return nil
		})
		if errors.Is(err, topo.ErrNotFound) {
			return nil
		}
		return err
	})
}
