package streamer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// minSessions and maxSessions bound the result of sessionCount.
	minSessions, maxSessions = 2, 8
)

// sessionCount returns the number of sessions that read rows during a copy: one per two CPUs. The
// same number of write sessions is divided among the targets, with at least one each.
func sessionCount() int { return min(max(runtime.GOMAXPROCS(0)/2, minSessions), maxSessions) }

// runOnce connects, resumes the stream from its saved position and runs it until an error occurs.
func (s *stream) runOnce(ctx context.Context) error {
	source, err := s.dialSource(ctx)
	if err != nil {
		return err
	}
	defer source.Close()
	movesManyDatabases := move.Reshards(s.movement) || move.Imports(s.movement)
	cfg := copier.Config{
		Dial: s.dialSource, Readers: sessionCount(), ServerID: s.serverID, Hub: s.hub, RolledBack: s.rolledBack,
		Acks: s.cfg.Acks, CheckAllowed: s.checkRunning, IgnoreTriggers: move.MovesObjects(s.movement),
		LogsDDL: movesManyDatabases, Hidden: move.IsHiddenFromFeeds(s.movement),
		WritesToSource: move.WritesToSource(s.movement),
		OnAlter:        func(t copier.Table) { s.cache.parts.Delete(t.Database) },
		OnProgress:     s.status.setProgress, OnCaughtUp: s.status.setCaughtUp,
		OnDDL: ddlPolicies[s.movement.GetOnDdl()], Owner: s.movement.GetWorkflow(), OnWait: s.status.setWaitingFor,
	}
	if !movesManyDatabases { // those keep their names
		cfg.TargetDatabase = s.movement.GetTargets()[0].GetDatabase()
	}
	if s.fillsLoggedShards() {
		cfg.HasConsumers = func() bool { return s.mayHaveConsumers(ctx) }
	}
	s.configureReplicas(&cfg)
	throttler := newThrottler(s, source, s.movement.GetNoThrottle())
	cfg.Throttle = throttler.throttleCopy
	cfg.ThrottleBacklog = throttler.throttleBacklog
	if s.movement.GetNoThrottle() {
		cfg.ThrottleBacklog = nil
	}
	defer func() {
		for _, t := range cfg.Targets {
			for _, c := range append(t.ExtraConns, t.Conn) {
				_ = c.Close() // uncommitted work is redone on resume
			}
		}
	}()
	targetIndexes, err := move.TargetsOf(s.movement, s.source)
	if err != nil {
		return err
	}
	into, err := move.StreamsInto(s.movement)
	if err != nil {
		return err
	}
	useLoadData := true
	for _, i := range targetIndexes {
		localInfile, err := s.connectTarget(ctx, &cfg, i, into[i], sessionCount()/len(targetIndexes))
		if err != nil {
			to := s.movement.GetTargets()[i]
			return fmt.Errorf("connect to target %s/%s: %w", to.GetKeyspace(), to.GetShard(), err)
		}
		useLoadData = useLoadData && localInfile
	}
	s.mixedFlavors = source.IsMariaDB() != cfg.Targets[0].Conn.IsMariaDB()
	cfg.OnWrite = func(i int) func() {
		to := s.movement.GetTargets()[targetIndexes[i]]
		return s.status.beginWrite(to.GetKeyspace() + "/" + to.GetShard())
	}
	s.configureIndexBuilds(&cfg, targetIndexes, into)
	if cfg.MaxLeadBytes, err = maxLeadBytes(ctx, cfg.Targets); err != nil {
		return err
	}
	parts := s.parts(targetIndexes)
	if err := s.configureRecovery(ctx, &cfg, source, parts); err != nil {
		return err
	}
	s.abortObsoleteBuilds(cfg.Recovery)
	if err := s.loadTables(ctx, source, &cfg, parts, useLoadData); err != nil {
		return err
	}
	isAltering := false
	cfg.BeforeDDL = func(t copier.Table) {
		isAltering = true
		// The statement would wait for the build, and all other tables with it.
		s.builds.abort(func(build *indexBuild) bool { return build.table == t.ID() })
	}
	err = copier.Run(ctx, cfg)
	// A stopped stream must not leave its ALTER TABLE running on a target.
	if ctx.Err() != nil && isAltering && !errors.Is(err, copier.ErrRestart) {
		for _, i := range targetIndexes {
			s.killIndexBuilds(ctx, s.movement.GetTargets()[i])
		}
	}
	return err
}

// maxLeadBytes returns the copier.Config.MaxLeadBytes with which the pages between the fastest and
// the slowest source stay in a target's buffer pool.
func maxLeadBytes(ctx context.Context, targets []copier.Target) (uint64, error) {
	busiest := slices.MaxFunc(targets,
		func(a, b copier.Target) int { return len(a.OtherStreams) - len(b.OtherStreams) })
	if len(busiest.OtherStreams) == 0 {
		return 0, nil
	}
	cached, err := deferred.Threshold(ctx, busiest.Conn)
	// A copy can be up to two marks ahead.
	return cached / 2 * uint64(len(targets)) / uint64(1+len(busiest.OtherStreams)), err
}

// fillsLoggedShards reports whether a merged binlog would get a table's rows from several targets.
func (s *stream) fillsLoggedShards() bool {
	return move.FillsLoggedTables(s.movement) && len(s.movement.GetTargets()) > 1
}

// mayHaveConsumers is false if the keyspace of the targets is known to have no merged binlog.
func (s *stream) mayHaveConsumers(ctx context.Context) bool {
	const timeout = 10 * time.Second
	ctx, cancel := s.cfg.Topo.WithTimeout(ctx, timeout, 1)
	defer cancel()
	keyspace, _, err := s.cfg.Topo.Keyspace(ctx, s.movement.GetTargets()[0].GetKeyspace())
	return err != nil || keyspace.GetBinlog() != nil
}

// ddlPolicies maps API values to DDL policies. Any other value stops the stream at a DDL statement.
var ddlPolicies = map[reshardv1.OnDdl]copier.OnDDL{
	reshardv1.OnDdl_ON_DDL_APPLY: copier.ApplyDDL, reshardv1.OnDdl_ON_DDL_IGNORE: copier.IgnoreDDL,
}

// connectTarget opens this stream's share of the given number of sessions on a target and adds the
// target to cfg. sources are all that stream into it. It reports whether the target allows LOAD
// DATA LOCAL. The caller must close the sessions, even after an error.
func (s *stream) connectTarget(
	ctx context.Context, cfg *copier.Config, targetIndex int, sources []int, sessions int,
) (useLoadData bool, err error) {
	to := s.movement.GetTargets()[targetIndex]
	grouped := move.Materializes(s.movement)
	t := copier.Target{
		Stream: move.StreamID(s.movement, s.source), SkipConflictKeys: grouped,
		Dial: func(ctx context.Context) (*client.Conn, error) { return s.dial(ctx, to) },
	}
	for _, other := range sources {
		if other != s.source {
			t.OtherStreams = append(t.OtherStreams, move.StreamID(s.movement, other))
		}
	}
	if t.Range, err = vindex.ParseShardName(to.GetShard()); err != nil {
		return false, err
	}
	if t.Conn, err = s.dial(ctx, to); err != nil {
		return false, err
	}
	defer func() { cfg.Targets = append(cfg.Targets, t) }()
	_, localInfile, err := t.Conn.QueryAll(ctx, "SELECT @@GLOBAL.local_infile")
	if err != nil {
		return false, err
	}
	epoch, err := applier.CurrentEpoch(ctx, t.Conn, t.Stream)
	if err != nil {
		return false, err
	}
	// One epoch must supersede the owners on all targets.
	cfg.Epoch = max(cfg.Epoch, epoch+1)
	// Sessions that update the same groups would contend. And a change feed recognizes a hidden
	// transaction by the progress that it saves first, which further sessions do not.
	needsOneSession := grouped || cfg.Hidden
	for !needsOneSession && 1+len(t.ExtraConns) < sessions/len(sources) {
		extraConn, err := s.dial(ctx, to)
		if err != nil {
			return false, err
		}
		t.ExtraConns = append(t.ExtraConns, extraConn)
	}
	return localInfile[0][0].String() == "1", nil
}

// killIndexBuilds kills the workflow's DDL statements on a target. The server keeps running them
// after the client disconnects.
func (s *stream) killIndexBuilds(ctx context.Context, to *reshardv1.MovementEnd) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxRetryDelay)
	defer cancel()
	conn, err := s.dial(ctx, to)
	if err == nil {
		defer conn.Close()
		err = tabledef.Kill(ctx, s.movement.GetWorkflow(), conn)
	}
	if err != nil {
		s.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "index_build_kill_failed",
			slog.String("shard", to.GetKeyspace()+"/"+to.GetShard()), obs.Err(err))
	}
}

// checkRunning reads the topology directly to check that the stream may run. A workflow marks a
// stream as stopped in the topology before it revokes ownership on the targets.
func (s *stream) checkRunning(ctx context.Context) error {
	current, _, err := s.cfg.Topo.Movement(ctx, s.movement.GetWorkflow())
	switch {
	case errors.Is(err, topo.ErrNotFound):
		return errStopped
	case err != nil:
		return err
	case !sameMovement(current, s.movement) || current.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING ||
		!s.canStream():
		return errStopped
	}
	return nil
}

// primary returns the primary tablet of a shard.
func (s *stream) primary(ctx context.Context, to *reshardv1.MovementEnd) (*topov1.Tablet, error) {
	shard, _, err := s.cfg.Topo.Shard(ctx, to.GetKeyspace(), to.GetShard())
	if err != nil {
		return nil, err
	}
	if shard.GetPrimary() == "" {
		return nil, errcode.New(errcode.NoPrimary, to.GetKeyspace()+"/"+to.GetShard())
	}
	t, _, err := s.cfg.Topo.Tablet(ctx, to.GetKeyspace(), to.GetShard(), shard.GetPrimary())
	return t, err
}

// dial opens a session on the primary of a shard. If that server is no longer primary, it rejects
// the writes.
func (s *stream) dial(ctx context.Context, to *reshardv1.MovementEnd) (*client.Conn, error) {
	t, err := s.primary(ctx, to)
	if err != nil {
		return nil, err
	}
	s.dialed.LoadOrStore(to.GetShard(), t.GetAlias())
	// If this host disappears, the target must not hold the session's locks for hours. copier.Run
	// pings idle sessions before the timeout expires.
	session := append(applier.SessionSQL(), "SET SESSION wait_timeout = 60")
	cfg := client.Config{FoundRows: true, LocalFiles: true, InitSQL: session}
	if source := t.GetSourceOf().GetImport().GetSource(); source != nil {
		return external.Dial(ctx, source, s.cfg.SourceHolder, cfg)
	}
	cfg.Addr = topo.ServerAddr(t)
	cfg.User = s.cfg.Login.User
	if cfg.Password, err = s.passwordOf(ctx, t); err != nil {
		return nil, err
	}
	conn, err := client.DialReserved(ctx, cfg)
	if err == nil && s.fillsLoggedShards() {
		ddlnote.Sign(conn)
	}
	// The targets of a reshard are not in a merged binlog while streams write to them.
	if err == nil && move.KeepsSchema(s.movement) && !move.Reshards(s.movement) {
		ddlnote.Hide(conn)
	}
	return conn, err
}
