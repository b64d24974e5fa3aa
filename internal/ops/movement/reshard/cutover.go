package reshard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// factTerm and factIdle, followed by a shard name, hold the primary term in which the shard was
// fenced and the sessions that were idle at that time.
const factTerm, factIdle = "term ", "idle "

const (
	// drainTimeout is how long an open transaction may run before its connection is killed.
	drainTimeout = time.Second
	// agentCallTimeout limits an agent RPC, in addition to drainTimeout.
	agentCallTimeout = time.Second
	// maxIdleSessions limits the idle sessions that a cutover records for all sources together,
	// because they are part of its topology transaction. A gateway does not retry a write that was
	// lost on a session that is left out.
	maxIdleSessions = 1 << 15
)

// Precheck implements movement.TrafficSwitcher. It rejects new tables that could not join the
// movement.
func (j *job) Precheck(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if err := j.warnOfTrash(ctx, w); err != nil {
		return err
	}
	if w.Dry() {
		return nil
	}
	if err := j.checkNoNewTables(ctx, w, m); err != nil {
		return err
	}
	if err := preflight.Report(j.recheckCounters(ctx, m), j.checkKeysAcrossDatabases(ctx, m)); err != nil {
		return err
	}
	if err := materialize.AwaitFollowers(ctx, j.Deps, m.GetTargets()); err != nil {
		return err
	}
	if err := j.waitForCommits(ctx, w, m, precheckCommitTimeout); err != nil {
		return err
	}
	// The targets may have served before, and still have the trigger that paused their commits
	// then.
	return j.resumeCrossShardCommits(ctx, w, m.GetTargets())
}

// recheckCounters repeats checkAutoIncrement before a forward switch, because a vschema or a key
// may have changed.
func (j *job) recheckCounters(ctx context.Context, m *reshardv1.Movement) error {
	if !slices.Contains(j.spec.GetSourceShards(), m.GetSources()[0].GetShard()) {
		return nil
	}
	parts := []*reshardv1.Movement{m}
	for _, d := range m.GetDatabases() {
		if d.GetSpread() {
			parts = append(parts, move.PartOf(m, d))
		}
	}
	return errors.Join(movement.ForEachPart(ctx, parts, func(i int) error {
		part := parts[i]
		doc, err := j.VSchemaDocument(ctx, move.SourceDatabase(part))
		if err != nil {
			return err
		}
		from := part.GetSources()[0]
		return j.OnPrimary(ctx, from, func(_ *shards.Primary, conn *client.Conn) error {
			return j.checkAutoIncrement(ctx, conn, from.GetDatabase(), part.GetTables(), doc)
		})
	})...)
}

// checkNoNewTables rejects a cutover that would leave behind tables that are not part of the
// movement.
func (j *job) checkNoNewTables(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	return j.Each(ctx, w, m.GetSources(), "check for new tables",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			dbName := m.GetSources()[at].GetDatabase()
			if err := preflight.Report(j.CheckStrayTables(ctx, conn, dbName)); err != nil {
				return err
			}
			others, err := movement.UnmovedTables(ctx, conn, dbName, m)
			if err == nil && len(others) > 0 {
				err = run.Refused("%s has new tables that have not joined %s: %s; retry when they have, or drop them",
					p.Path(), j.ID, strings.Join(movement.DescribeObstacles(m, others), ", "))
			}
			return err
		})
}

// StopWrites implements movement.TrafficSwitcher. It fences the serving primaries as a planned
// reparent does.
func (j *job) StopWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	j.pauseCalls(ctx, w, m)
	if !w.Dry() {
		if err := j.pauseCrossShardCommits(ctx, w, m); err != nil {
			return err
		}
	}
	callTimeout := w.Stretch(drainTimeout+agentCallTimeout) + shards.FanOutTime(len(m.GetSources()))
	err := w.Each(ctx, movement.ShardNames(m.GetSources()), run.Quorum{},
		"stop writes", func(ctx context.Context, shard string) error {
			p, err := j.Primary(ctx, j.spec.GetKeyspace(), shard)
			if err != nil {
				return err
			}
			ctx, cancel := j.Topo.WithTimeout(ctx, callTimeout, 1)
			defer cancel()
			resp, err := j.Agents.Agent(p.Tablet).Demote(ctx,
				connect.NewRequest(&tabletv1.DemoteRequest{Term: p.Record.Term, Drain: durationpb.New(drainTimeout)}))
			if err != nil {
				return fmt.Errorf("make the primary %s read-only: %w", p.Tablet.GetAlias(), err)
			}
			if resp.Msg.Position == nil {
				return errors.New("the agent did not report a final position")
			}
			// They could commit after the final position, and the targets would never get their
			// rows.
			if n := resp.Msg.GetPreparedXa(); n > 0 {
				return run.Refused(
					"the shard has %d prepared XA transactions; commit them or roll them back (see XA RECOVER)",
					n)
			}
			sessions := resp.Msg.GetIdleSessions()
			if share := maxIdleSessions / len(m.GetSources()); len(sessions.GetIds()) > share {
				sessions.Ids = sessions.Ids[:share]
			}
			idle, err := proto.Marshal(&topov1.Switchover{Term: p.Record.Term, Idle: sessions})
			if err != nil {
				return err
			}
			return errors.Join(movement.RecordFinalPosition(w, shard, resp.Msg.GetPosition()),
				w.Set(factTerm+shard, workflow.Number(int64(p.Record.GetTerm()))),
				w.Set(factIdle+shard, workflow.Data(idle)))
		})
	if err != nil || w.Dry() {
		return err
	}
	// A table may have been created since the precheck.
	if err := j.checkNoNewTables(ctx, w, m); err != nil {
		return err
	}
	// Only now are the counters final.
	if err := j.copyCounters(ctx, w, m); err != nil {
		return err
	}
	// The changes of a record that remains on a fenced source would never reach the new shards.
	return j.waitForCommits(ctx, w, m, 0)
}

// pauseCalls pauses the databases that have procedures. A gateway cannot repeat a call that the
// fence has interrupted. Other databases need no pause, and go on using the uninvolved shards.
func (j *job) pauseCalls(ctx context.Context, w *run.Work, m *reshardv1.Movement) {
	isProcedure := func(o *reshardv1.MovedObject) bool { return o.GetKind() == stored.Procedure && !o.GetGone() }
	j.paused = nil
	for _, part := range move.Parts(m) {
		if slices.ContainsFunc(part.GetObjects(), isProcedure) {
			j.paused = append(j.paused, move.SourceDatabase(part))
		}
	}
	j.Announce(ctx, w, bus.PauseTxns, j.paused)
}

// resumeCalls undoes pauseCalls. The pause of another control node expires by itself.
func (j *job) resumeCalls(ctx context.Context, w *run.Work) {
	j.Announce(context.WithoutCancel(ctx), w, bus.ResumeTxns, j.paused)
}

// ResumeWrites implements movement.TrafficSwitcher.
func (j *job) ResumeWrites(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	defer j.resumeCalls(ctx, w)
	find := shards.NewPrimaryFinder(j.Topo, len(m.GetSources()))
	err := w.Each(ctx, movement.ShardNames(m.GetSources()), run.Quorum{},
		"resume writes", func(ctx context.Context, shard string) error {
			return movement.Await(ctx, func() error {
				p, err := find(ctx, j.spec.GetKeyspace(), shard)
				if err != nil {
					return err
				}
				if err := j.CheckOwnership(ctx, w); err != nil {
					return err
				}
				_, err = j.Agents.Agent(p.Tablet).UndoDemote(ctx,
					connect.NewRequest(&tabletv1.UndoDemoteRequest{Term: p.Record.Term}))
				if connect.CodeOf(err) == connect.CodeFailedPrecondition {
					return nil // a new primary term has started
				}
				return err
			})
		})
	if err == nil && !w.Dry() {
		_ = j.resumeCrossShardCommits(ctx, w, m.GetSources()) // on failure the pause expires after commitPauseDuration
	}
	return err
}

// RoutingChange implements movement.TrafficSwitcher by updating the source and target shard
// records. w is used only if types includes PRIMARY.
func (j *job) RoutingChange(
	ctx context.Context, w *run.Work, m *reshardv1.Movement, types []topov1.TabletType, targets bool,
) (topo.Change, error) {
	switchesWrites := slices.Contains(types, topov1.TabletType_TABLET_TYPE_PRIMARY)
	changes := make([]topo.Change, len(m.GetSources())+len(m.GetTargets()))
	read, err := j.shardReader(ctx)
	if err != nil {
		return topo.Change{}, err
	}
	var facts workflow.Facts
	if switchesWrites {
		facts = w.Facts()
	}
	ends := slices.Concat(m.GetSources(), m.GetTargets())
	if err := fanout.All(len(ends), ends, func(i int, e *reshardv1.MovementEnd) error {
		rec, rev, err := read(e.GetShard())
		if errors.Is(err, topo.ErrNotFound) && !switchesWrites {
			return nil // a deleted shard gets no traffic
		}
		if err != nil {
			return err
		}
		before := proto.CloneOf(rec)
		source := i < len(m.GetSources())
		if switchesWrites && source {
			if err := endServingTerm(rec, facts); err != nil && !w.Dry() {
				return err
			}
		}
		// A source serves if traffic is not to go to the targets, and a target if it is.
		topo.SetServing(rec, source != targets, types...)
		if !proto.Equal(before, rec) {
			changes[i], err = topo.ShardChange(rec, rev)
		}
		return err
	}); err != nil {
		return topo.Change{}, err
	}
	if targets {
		spread, err := j.spreadChange(ctx)
		if err != nil {
			return topo.Change{}, err
		}
		changes = append(changes, spread)
	}
	var out topo.Change
	for _, c := range changes {
		out.If, out.Do = append(out.If, c.If...), append(out.Do, c.Do...)
	}
	return out, nil
}

// shardReader returns a function that reads the record of one of the workflow's shards and its
// revision, at most once for each. If there are many, it lists them all in advance.
func (j *job) shardReader(ctx context.Context) (func(shard string) (*topov1.Shard, int64, error), error) {
	keyspace := j.spec.GetKeyspace()
	if j.shardCount() <= topo.MaxSingleReads {
		return func(shard string) (*topov1.Shard, int64, error) { return j.Topo.Shard(ctx, keyspace, shard) }, nil
	}
	views, err := j.Topo.ReadShards(ctx, keyspace)
	return func(shard string) (*topov1.Shard, int64, error) {
		view := views[shard]
		if view == nil || view.Shard == nil {
			return nil, 0, fmt.Errorf("read shard %s/%s: %w", keyspace, shard, topo.ErrNotFound)
		}
		return view.Shard, view.ShardRevision, nil
	}, err
}

// endServingTerm ends the primary term in which a shard served. The same tablet stays primary in
// the next term, with the application account locked.
func endServingTerm(rec *topov1.Shard, facts workflow.Facts) error {
	term, _ := facts.Number(factTerm + rec.GetName())
	// After a reparent, the new primary may have taken writes beyond the final position.
	if uint64(term) != rec.GetTerm() {
		return fmt.Errorf("%s/%s is in term %d but was fenced in term %d",
			rec.GetKeyspace(), rec.GetName(), rec.GetTerm(), term)
	}
	data, ok := facts.Data(factIdle + rec.GetName())
	if !ok {
		return run.Permanent(errors.New("the result of fencing the primary was not recorded"))
	}
	rec.Switchover = new(topov1.Switchover)
	if err := proto.Unmarshal(data, rec.Switchover); err != nil {
		return run.Permanent(err)
	}
	// The agent was demoted in the old term. A new one makes the server writable for the reverse
	// streams, and makes the agent reject a delayed UndoDemote.
	rec.Term = new(rec.GetTerm() + 1)
	rec.ServedUntil = timestamppb.Now()
	return nil
}

// WaitWritable implements movement.TrafficSwitcher. The agents of the newly serving primaries
// enable writes on their own.
func (j *job) WaitWritable(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	defer j.resumeCalls(ctx, w)
	find := shards.NewPrimaryFinder(j.Topo, len(m.GetSources()))
	return w.Each(ctx, movement.ShardNames(m.GetSources()), run.Quorum{}, "wait until writes are accepted",
		func(ctx context.Context, shard string) error {
			return movement.Await(ctx, func() error {
				p, err := find(ctx, j.spec.GetKeyspace(), shard)
				if err != nil {
					return err
				}
				resp, err := j.Agents.Agent(p.Tablet).GetFullStatus(ctx,
					connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
				if err != nil {
					return err
				}
				if !acceptsWrites(resp.Msg.GetStatus()) {
					return fmt.Errorf("the primary of %s, %s, does not accept application writes yet",
						p.Path(), p.Tablet.GetAlias())
				}
				return nil
			})
		})
}

// acceptsWrites reports whether the status confirms that applications can log in and write.
func acceptsWrites(s *tabletv1.FullStatus) bool {
	server := s.GetServer()
	if server == nil { // also if s is nil
		return false
	}
	knownUnlocked := s.AppAccountLocked != nil && !s.GetAppAccountLocked()
	knownWritable := server.ReadOnly != nil && !server.GetReadOnly()
	return knownUnlocked && knownWritable
}

// removeShards stops the old shards' servers, which could not be managed afterward, and then
// deletes their records. A shard whose servers cannot be stopped stays in the topology.
func (j *job) removeShards(ctx context.Context, w *run.Work) error {
	force, err := j.Force(w)
	if err != nil {
		return err
	}
	return w.Each(ctx, j.spec.GetSourceShards(), run.Quorum{}, "stop its servers and remove its records",
		func(ctx context.Context, shard string) error {
			rec, rev, err := j.Topo.Shard(ctx, j.spec.GetKeyspace(), shard)
			if errors.Is(err, topo.ErrNotFound) {
				return nil
			}
			if err != nil {
				return err
			}
			if rec.GetServing() {
				return run.Permanent(fmt.Errorf("cannot remove %s/%s: the shard is serving",
					j.spec.GetKeyspace(), shard))
			}
			if j.AwaitRead != nil {
				if err := j.AwaitRead(ctx, j.spec.GetKeyspace(), shard); err != nil {
					return err
				}
			}
			tablets, err := j.Topo.Tablets(ctx, j.spec.GetKeyspace(), shard)
			if err != nil {
				return err
			}
			for _, t := range tablets {
				_, err := j.Agents.Agent(t).StopServer(ctx,
					connect.NewRequest(&tabletv1.StopServerRequest{KeepDown: new(true)}))
				if err != nil && (force || connect.CodeOf(err) == connect.CodeFailedPrecondition) {
					w.Warn(shard + ": " +
						fmt.Sprintf("the shard stays in the topology because the server of %s could not be stopped: "+
							"%v; stop it and run: pelorus shard delete %s/%s --recursive",
							t.GetAlias(), err, j.spec.GetKeyspace(), shard))
					return nil
				}
				if err != nil {
					return fmt.Errorf("stop the server of %s: %w", t.GetAlias(), err)
				}
			}
			for _, t := range tablets {
				if err := j.Topo.DeleteTablet(ctx, t.GetAlias()); err != nil && !errors.Is(err, topo.ErrNotFound) {
					return err
				}
			}
			return j.Topo.DeleteShard(ctx, j.spec.GetKeyspace(), shard, rev)
		})
}
