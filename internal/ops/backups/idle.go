package backups

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// idlePollInterval is how often the primaries are asked whether they are idle. The answers are
	// stored each time while anything else changes, and otherwise every idleStoreInterval.
	idlePollInterval, idleStoreInterval = 2 * time.Second, time.Minute
	// idleDemandPeriod is how long the answers are kept current after a reason for that.
	idleDemandPeriod = 10 * time.Second
	maxIdlePolls     = 64
)

// demandIdleReports makes the restorable range of idle shards follow the present for a while.
func (m *Manager) demandIdleReports() { m.idleDemandedAt.Store(time.Now().UnixNano()) }

// recordIdle stores which shards are idle, so that they need not upload their heartbeats. It runs
// until ctx is done.
func (m *Manager) recordIdle(ctx context.Context) {
	var reports *backupv1.IdleShards // nil unless this node has read or written them last
	var storedAt time.Time
	isFailing := false
	for retry.Sleep(ctx, idlePollInterval) == nil {
		a, err := m.archive()
		isDemanded := time.Since(time.Unix(0, m.idleDemandedAt.Load())) < idleDemandPeriod
		isResponsible := isDemanded || m.Owns("idle shards")
		if err != nil || !isResponsible {
			reports = nil
			continue
		}
		if reports == nil {
			if reports, err = a.Idle(ctx); err != nil {
				reports = nil
				continue
			}
		}

		// While the reports cannot be stored, no poll renews the agents' permission.
		if !isFailing {
			idle, others := m.pollIdle(ctx, reports)
			isUrgent := others > 0 || isDemanded
			if idle == 0 || (!isUrgent && time.Since(storedAt) < idleStoreInterval) {
				continue
			}
		}
		isFailing = a.PutIdle(ctx, reports) != nil // the agents then report the outage
		storedAt = time.Now()
	}
}

// pollIdle updates the reports of all serving shards. It counts those that are idle, and the rest.
func (m *Manager) pollIdle(ctx context.Context, reports *backupv1.IdleShards) (idle, others int) {
	ctx, cancel := context.WithTimeout(ctx, idlePollInterval)
	defer cancel()
	open, err := m.Topo.OpenWorkflows(ctx, "")
	if err != nil {
		return 0, 0
	}
	// A backup waits until the archive has its position. A clone lacks the binlog before its own,
	// so it could not continue the archive as a primary.
	isBusy := map[string]bool{}
	for _, w := range open {
		if w.Record.GetState() != workflowv1.State_STATE_IDLE {
			keyspace, _, _ := strings.Cut(w.Record.GetId(), ".")
			isBusy[keyspace] = true
		}
	}

	previous := reports.GetShards()
	reports.Shards = map[string]*backupv1.Idle{}
	var mu sync.Mutex
	var serving []*topov1.Shard
	for _, view := range m.Fleet.Keyspaces() {
		serving = append(serving, servingShards(view)...)
	}
	fanout.Do(maxIdlePolls, serving, func(_ int, shard *topov1.Shard) {
		report := m.pollShard(ctx, shard, !isBusy[shard.GetKeyspace()])
		path := backup.Path(backup.RefOf(shard))
		mu.Lock()
		defer mu.Unlock()
		if report != nil {
			idle++
		} else {
			others++
		}
		// An earlier report stays true, and may be the last that a lost shard has made.
		if report = cmp.Or(report, previous[path]); report != nil {
			reports.Shards[path] = report
		}
	})
	return idle, others
}

// pollShard returns nil unless the shard's primary answers that it is idle.
func (m *Manager) pollShard(ctx context.Context, shard *topov1.Shard, mayIdle bool) *backupv1.Idle {
	for _, c := range m.candidates(shard.GetKeyspace(), shard.GetName()) {
		// A report in this node's storage would say nothing about the archive in another.
		if !c.primary || c.status.GetArchive().GetUrl() != m.Storage.URL {
			continue
		}
		req := connect.NewRequest(&tabletv1.PollIdleRequest{MayIdle: &mayIdle})
		if res, err := m.Agents.Backups(c.Tablet).PollIdle(ctx, req); err == nil {
			return res.Msg.GetIdle()
		}
	}
	return nil
}
