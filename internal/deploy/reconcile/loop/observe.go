package loop

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/ops/condition"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// Observe reads the state of the cluster that a record refers to. It fails rather than omit
// anything.
func (l *Loop) Observe(ctx context.Context, rec *reconcilev1.Record) (*reconcile.Cluster, error) {
	c := reconcile.NewCluster()
	c.ClockLead = l.ClockLead()
	reports, err := l.Reports(ctx)
	if err != nil {
		return nil, err
	}
	for _, r := range reports {
		c.Reports[r.GetProvider()] = r
	}
	// Workflows are read before shards, so that the effects of a finished one are visible.
	reserved, err := l.observeWorkflows(ctx, rec, c)
	if err != nil {
		return nil, err
	}
	policy, _, err := l.Topo.Policy(ctx)
	if err != nil {
		return nil, err
	}
	names, err := l.Topo.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range rec.GetMembers() { // tablets register before a restore creates their keyspace
		if name := m.GetInstance().GetKeyspace(); name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}

	now := time.Now()
	for _, name := range names {
		k := c.Keyspace(name)
		k.Record, _, err = l.Topo.Keyspace(ctx, name)
		if errors.Is(err, topo.ErrNotFound) {
			k.Record = nil
		} else if err != nil {
			return nil, err
		}
		if k.Holders, _, err = l.Topo.Holders(ctx, claim.Reshards.On(claim.Path{Keyspace: name})); err != nil {
			return nil, err
		}
		restart := claim.Restarts.On(claim.Path{Keyspace: name})
		if conflicts := claim.Check([]*claim.Claim{restart}, k.Holders, "", now); len(conflicts) > 0 {
			k.RestartBlocker = conflicts[0].Holder.GetId()
		}
		views, err := l.Topo.ReadShards(ctx, name)
		if err != nil {
			return nil, err
		}
		for shard, view := range views {
			s := k.Shard(shard)
			s.Record = view.Shard
			s.Tablets = l.Tablets(view)
			s.Recovery = reserved[topo.RecoveryReservation(name, shard)]
			edit := claim.EditsShard.On(claim.Path{Keyspace: name, Shards: []string{shard}})
			if conflicts := claim.Check([]*claim.Claim{edit}, k.Holders, "", now); len(conflicts) > 0 {
				s.Movement = conflicts[0].Holder.GetId()
			}
			for _, w := range policy.GetWindows() {
				scope := w.GetScope()
				covers := cmp.Or(scope.GetKeyspace(), name) == name && cmp.Or(scope.GetShard(), shard) == shard
				isOpen := !now.Before(w.GetFrom().AsTime()) && now.Before(w.GetUntil().AsTime())
				if covers && isOpen {
					s.Maintenance = w.GetId()
				}
			}
		}
	}
	c.Epoch = l.Topo.Epoch()
	return c, nil
}

// observeWorkflows adds the workflows to c, and returns the holder of each reservation.
func (l *Loop) observeWorkflows(
	ctx context.Context, rec *reconcilev1.Record, c *reconcile.Cluster,
) (map[string]string, error) {
	entries, err := l.Topo.OpenWorkflows(ctx, "")
	if err != nil {
		return nil, err
	}
	reserved := map[string]string{}
	var followed []*workflowv1.Workflow
	for _, e := range entries {
		w := e.Record
		for _, name := range w.GetReservations() {
			reserved[name] = w.GetId()
		}
		keyspace, _, _ := strings.Cut(w.GetId(), ".")
		switch {
		case w.GetId() == rec.GetKeyspaces()[keyspace].GetReshard().GetWorkflow():
			c.Workflows[w.GetId()] = w
			followed = append(followed, w)
		case w.GetKind() == backups.KindRestore:
			restore := new(backupv1.RestoreSpec)
			if err := w.GetSpec().UnmarshalTo(restore); err != nil {
				return nil, fmt.Errorf("read workflow %s: %w", w.GetId(), err)
			}
			for _, path := range slices.Sorted(maps.Keys(backups.RestoredShards(restore, backups.RestorePlan(w)))) {
				name, shard, _ := strings.Cut(path, "/")
				k := c.Keyspace(name)
				k.Restore = w
				k.RestoredShards = append(k.RestoredShards, shard)
			}
			followed = append(followed, w)
		}
	}
	for _, k := range rec.GetKeyspaces() {
		id := k.GetReshard().GetWorkflow()
		if id == "" || c.Workflows[id] != nil {
			continue
		}
		finished, err := l.Topo.FinishedWorkflow(ctx, id)
		if err != nil {
			return nil, err
		}
		if len(finished) > 0 {
			c.Workflows[id] = finished[len(finished)-1].Record
		}
	}
	if err := l.observeBacklogs(ctx, c); err != nil {
		return nil, err
	}
	return reserved, condition.Set(ctx, l.Movement, followed...)
}

// observeBacklogs asks the source agents about the streams of the reshards in c.
func (l *Loop) observeBacklogs(ctx context.Context, c *reconcile.Cluster) error {
	if len(c.Workflows) == 0 {
		return nil
	}
	movements, err := l.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	movements = slices.DeleteFunc(movements, func(m *reshardv1.Movement) bool {
		return c.Workflows[m.GetWorkflow()].GetState() != workflowv1.State_STATE_IDLE
	})
	for i, streams := range condition.SourceStreams(ctx, l.Movement, movements...) {
		id := movements[i].GetWorkflow()
		c.Backlogs[id] = describeBacklog(streams, c.Workflows[id].GetOperation().GetError() != "")
	}
	return nil
}

// describeBacklog returns "" if every stream reports that it has copied its rows, and none lags.
// The text is coarse, because each change of it is written to etcd. hasFailed is true if the
// workflow's last operation was rolled back.
func describeBacklog(streams []*controlv1.ShardStream, hasFailed bool) string {
	var rows, total uint64
	var isCopying, isIndexing, isRecopying, lags bool
	// A cutover itself copies the small tables that a test runner keeps creating. Those are done
	// with their first batch, and never report rows. Nor does a large table while it is pruned, so
	// after a failed cutover every table counts.
	delaysCutover := func(r *tabletv1.TableRecopy) bool { return r.GetRows() > 0 || hasFailed }
	for _, stream := range streams {
		s := stream.GetStatus()
		if s.GetWorkflow() == "" {
			return "the stream from " + stream.GetShard() + " has yet to report"
		}
		rows += s.GetRows()
		total += max(s.GetTotalRows(), s.GetRows())
		isCopying = isCopying || !(s.GetCopied() || s.GetIndexing())
		isIndexing = isIndexing || s.GetIndexing()
		isRecopying = isRecopying || slices.ContainsFunc(s.GetRecopies().GetList(), delaysCutover)
		lags = lags || s.GetLag().AsDuration() > movement.DefaultLag
	}
	switch {
	case isCopying:
		return fmt.Sprintf("about %d %% of the rows are copied", min(99, 100*rows/max(1, total)))
	case isIndexing:
		return "the new shards are building their indexes"
	case isRecopying:
		return reconcile.RecopyBacklog
	case lags:
		return "the streams are catching up with the writes"
	}
	return ""
}
