package streamer

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// misfitRetryDelay is the pause after a permanent error. The stream recovers when the
	// application corrects the row.
	misfitRetryDelay = 2 * time.Second
	// pauseCheckInterval is how often a schema change looks for `workflow pause`.
	pauseCheckInterval = time.Second
)

// shadowStream runs the stream of an online schema change. Its movement exists only in memory. It
// leads from this shard to itself, for the throttler and the status.
type shadowStream struct {
	*stream
	change shadow.Change
}

// schemaChangeLoop runs the streams of online schema changes until ctx is done.
func (m *Streamer) schemaChangeLoop(ctx context.Context) {
	updates := m.cfg.Topo.WatchSchemaChanges(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.schemaCleanupLoop(ctx) })
	var list []*migrationv1.SchemaChange
	for {
		select {
		case all, ok := <-updates:
			if !ok {
				return
			}
			local := m.localChanges(all)
			m.schemaChanges.Store(&local)
			list = local
		case <-pollIf(len(list) > 0):
		case <-ctx.Done():
			return
		}
		m.reconcileShadows(ctx, &wg, list)
	}
}

// localChanges returns the changes of this shard. A restored copy of a keyspace has helper tables
// with the same IDs, but the records are not its own.
func (m *Streamer) localChanges(all []*migrationv1.SchemaChange) []*migrationv1.SchemaChange {
	return slices.DeleteFunc(all, func(c *migrationv1.SchemaChange) bool {
		return c.GetKeyspace() != m.cfg.Keyspace || !slices.Contains(c.GetShards(), m.cfg.Shard)
	})
}

func (m *Streamer) reconcileShadows(ctx context.Context, wg *sync.WaitGroup, list []*migrationv1.SchemaChange) {
	wanted := map[string]*migrationv1.SchemaChange{}
	for _, c := range list {
		// A plain change cannot be reverted, so it needs no stream after its cutover.
		hasStream := c.GetGeneration() == 1 || c.GetGeneration() > 1 && !c.GetPlain()
		if hasStream && !c.GetPaused() && m.cfg.IsPrimary() {
			wanted[c.GetId()] = c
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, s := range m.shadows {
		if !s.runs(wanted[id]) {
			s.stop()
			delete(m.shadows, id)
		}
	}
	for id, c := range wanted {
		if m.shadows[id] != nil {
			continue
		}
		local := []*reshardv1.MovementEnd{{Keyspace: c.Keyspace, Shard: &m.cfg.Shard, Database: c.Database}}
		s := &shadowStream{change: shadow.Change{SchemaChange: c}, stream: &stream{
			Streamer: m, serverID: m.nextReaderID(),
			movement: &reshardv1.Movement{Workflow: c.Workflow, Generation: c.Generation, Sources: local,
				Targets: local},
		}}
		streamCtx, stop := context.WithCancel(ctx)
		s.stop, s.status.resumes, m.shadows[id] = stop, c.GetRequest(), s
		wg.Go(func() { s.run(streamCtx) })
	}
}

// runs reports whether the stream is the one that a record asks for.
func (s *shadowStream) runs(c *migrationv1.SchemaChange) bool {
	if c == nil || c.GetPaused() {
		return false
	}
	return c.GetGeneration() == s.change.GetGeneration() && c.GetRequest() == s.change.GetRequest()
}

func (s *shadowStream) run(ctx context.Context) {
	backoff := retry.Backoff{Min: minRetryDelay, Max: misfitRetryDelay}
	for failures := 1; ; failures++ {
		start := time.Now()
		err := s.runUntilPaused(ctx)
		if rolledBack, ok := errors.AsType[*tailer.RollbackError](err); ok {
			s.rolledBack = append(s.rolledBack, rolledBack.Ranges...)
		}
		if time.Since(start) > maxRetryDelay {
			failures = 1
		}
		delay, remedy := backoff.Delay(failures), ""
		if shadow.IsPermanent(err) {
			delay, remedy = misfitRetryDelay, move.RemedyNone
		}
		if errors.Is(err, errStopped) {
			delay = pollInterval
		} else if changed, permanent := s.status.setError(err, remedy); changed &&
			retry.Sleep(ctx, pollInterval) == nil { // a cutover ends the stream before its record changes
			s.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "stream_stalled", slog.String("workflow", s.change.GetWorkflow()),
				slog.Bool("error_permanent", permanent), obs.Err(err))
		}
		if retry.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// checkAllowed reads the topology, because a workflow changes it before it fences the stream.
func (s *shadowStream) checkAllowed(ctx context.Context) error {
	current, _, err := s.cfg.Topo.SchemaChange(ctx, s.change.GetWorkflow())
	if err != nil {
		return err
	}
	w, _, err := s.cfg.Topo.Workflow(ctx, s.change.GetWorkflow())
	if err != nil {
		return err
	}
	// After the decision the swap must finish, and it needs the stream to drain.
	paused := w.GetState() == workflowv1.State_STATE_PAUSED && !current.GetDecided()
	if paused || !s.runs(current) {
		return errStopped
	}
	return nil
}

func (s *shadowStream) runUntilPaused(ctx context.Context) error {
	if err := s.checkAllowed(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	wg.Go(func() {
		for retry.Sleep(ctx, pauseCheckInterval) == nil {
			if err := s.checkAllowed(ctx); errors.Is(err, errStopped) {
				cancel(err)
			}
		}
	})
	err := s.copyTable(ctx)
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

func (s *shadowStream) copyTable(ctx context.Context) error {
	conn, err := s.dialSource(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	sizes, err := tabledef.EstimateRows(ctx, conn, s.change.GetDatabase())
	if err != nil {
		return err
	}
	s.status.start(map[string]uint64{s.change.GetTable(): sizes[s.change.GetTable()]})
	rowBytes, err := averageRowBytes(ctx, conn, s.change.GetDatabase(), s.change.GetTable())
	if err != nil {
		return err
	}
	throttler := newThrottler(s.stream, conn, s.change.GetNoThrottle())
	return shadow.Run(ctx, shadow.Config{
		Change: s.change, Shard: s.cfg.Shard, Sessions: sessionCount(), CheckAllowed: s.checkAllowed,
		Dial: func(ctx context.Context) (*client.Conn, error) {
			return s.cfg.DialCleanup(ctx, move.SessionSQL())
		},
		DialBinlog: s.dialSource, ServerID: s.serverID, Hub: s.hub, RolledBack: s.rolledBack,
		ScoutServerID: s.nextReaderID(),
		Servers: deferred.Shard{
			Topo: s.cfg.Topo, Keyspace: s.cfg.Keyspace, Name: s.cfg.Shard, Agent: s.cfg.Agent,
			OnWait: s.status.setWaitingFor,
		},
		Throttle: func(ctx context.Context) error {
			return throttler.throttleCopy(ctx, func() {})
		},
		OnProgress: func(p shadow.Progress) {
			s.status.meter.observe(p.Rows, p.Rows*rowBytes, p.Phase == shadow.Ready, time.Now())
			// Any advance clears the error of an earlier run.
			s.status.setCaughtUp(copier.Progress{Rows: p.Rows, Done: p.Phase == shadow.Ready})
		},
	})
}
