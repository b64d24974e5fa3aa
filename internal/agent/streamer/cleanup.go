package streamer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// cleanupInterval is how often the streamer looks for orphaned objects. cleanupTimeout limits
	// one pass.
	cleanupInterval, cleanupTimeout = 10 * time.Second, time.Minute
	// writeBlockCheckInterval is how often write blocks are checked during a cross-keyspace
	// movement. A block that no workflow requires is removed after writeBlockGracePeriod. By then
	// the cutover that created it has finished or crashed.
	writeBlockCheckInterval, writeBlockGracePeriod = time.Second, 7 * time.Second
	// A pass is followed by cleanupCostFactor times its duration without one.
	cleanupCostFactor = 10
	// These determine blockSearch.rest.
	blockSearchCostFactor, maxBlockSearchRest = 200, 5 * time.Minute
	// maxInvalidateAttempts limits the attempts to rewrite a movement record that is being modified
	// concurrently.
	maxInvalidateAttempts, invalidateTimeout = 10, time.Second
)

// cleanupLoop removes objects left by movements into this shard whenever the tablet is primary. It
// runs until ctx is done.
func (m *Streamer) cleanupLoop(ctx context.Context) {
	lastMsg, last := "", time.Time{}
	for {
		full := time.Since(last) >= cleanupInterval
		if !m.cfg.IsPrimary() {
			m.blockSearch = blockSearch{} // the server may restart or get other data meanwhile
		} else if full || m.mayHaveWriteBlocks.Load() {
			if full {
				last = time.Now()
			}
			began := time.Now()
			lastMsg = m.logIfChanged(ctx, lastMsg, m.cleanupOnce(ctx, full))
			// MariaDB visits every table to list the blocks, and a server can have tens of
			// thousands. The select below checks ctx.
			_ = retry.Sleep(ctx, min(cleanupCostFactor*time.Since(began), writeBlockGracePeriod/2))
		}
		select {
		case <-retry.NextTick(writeBlockCheckInterval):
		case <-ctx.Done():
			return
		}
	}
}

// indexBuildLoop builds the indexes that workflows could not build on this shard, whenever the
// tablet is primary. It runs until ctx is done. It is separate from cleanupLoop because a build can
// take hours, and blocked tables cannot wait that long.
func (m *Streamer) indexBuildLoop(ctx context.Context) {
	for lastMsg := ""; retry.Tick(ctx, cleanupInterval) == nil; {
		if m.cfg.IsPrimary() {
			lastMsg = m.logIfChanged(ctx, lastMsg, m.buildPendingIndexes(ctx))
		}
	}
}

func (m *Streamer) buildPendingIndexes(ctx context.Context) error {
	conn, err := m.cfg.DialCleanup(ctx, move.SessionSQL())
	if err != nil {
		return err
	}
	defer conn.Close()
	buildCtx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for retry.Sleep(buildCtx, pollInterval) == nil {
			if m.cfg.InPlannedReparent() { // an index build blocks SET read_only
				stop()
			}
		}
	}()
	return m.runPendingCleanups(buildCtx, conn, true)
}

// killIndexBuilds kills the workflow's DDL statements, which the server keeps running after the
// client disconnects.
func (m *Streamer) killIndexBuilds(ctx context.Context, workflow string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	conn, err := m.cfg.DialCleanup(ctx, move.SessionSQL())
	if err != nil {
		return err
	}
	defer conn.Close()
	return tabledef.Kill(ctx, workflow, conn)
}

// logIfChanged logs err unless its text equals lastMsg. It returns the lastMsg for the next call.
func (m *Streamer) logIfChanged(ctx context.Context, lastMsg string, err error) string {
	if err == nil {
		return ""
	}
	if ctx.Err() == nil && err.Error() != lastMsg {
		m.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "cleanup_failed", obs.Err(err))
	}
	return err.Error()
}

func (m *Streamer) cleanupOnce(ctx context.Context, full bool) error {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	conn, err := m.cfg.DialCleanup(ctx, move.SessionSQL())
	if err != nil {
		return err
	}
	defer conn.Close()
	err = m.removeStaleWriteBlocks(ctx, conn)
	if full && m.cfg.Imported == nil {
		err = errors.Join(err, m.runPendingCleanups(ctx, conn, false), m.dropOrphanedStreams(ctx, conn))
	}
	return err
}

// blockSearch describes the last search for write blocks if it found none, and is otherwise zero.
// MariaDB visits every table for it, so a slow one is rarely repeated while no trigger is created.
type blockSearch struct {
	at   time.Time
	took time.Duration
	// counter is the server's Com_create_trigger before the search, or "" if that was not read.
	counter string
	// isConfirmed is set if the previous search had the same counter. A server counts a statement
	// when it starts, so one search can miss a trigger that has been counted.
	isConfirmed bool
}

// rest returns how long the result can stand in for another search.
func (s blockSearch) rest() time.Duration {
	return min(blockSearchCostFactor*s.took, maxBlockSearchRest)
}

// removeStaleWriteBlocks removes the write blocks that no workflow requires any longer.
func (m *Streamer) removeStaleWriteBlocks(ctx context.Context, conn *client.Conn) error {
	before := m.blockSearch
	m.blockSearch = blockSearch{}
	var counter string
	if before.rest() > cleanupInterval && !m.mayHaveWriteBlocks.Load() {
		_, status, err := conn.QueryAll(ctx, "SHOW GLOBAL STATUS LIKE 'Com_create_trigger'")
		if err != nil {
			return err
		}
		if len(status) == 1 {
			counter = status[0][1].String()
		}
	}
	sameCounter := counter != "" && counter == before.counter
	if sameCounter && before.isConfirmed && time.Since(before.at) < before.rest() {
		m.blockSearch = before
		return nil
	}
	began := time.Now()
	_, rows, err := conn.QueryAll(ctx, m.listWriteBlocksSQL())
	if err != nil {
		return err
	}
	if len(rows) == 0 {
		m.blockSearch = blockSearch{at: began, took: time.Since(began), counter: counter, isConfirmed: sameCounter}
		return nil
	}
	// Read the movements after listing the blocks, so that a block is kept if its cutover committed
	// in between.
	list, err := m.cfg.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	var failed error
	for _, r := range rows {
		database, table := r[0].String(), r[1].String()
		seconds, err := strconv.Atoi(r[2].String())
		if err != nil {
			return fmt.Errorf("parse age of the write block on table %s: %w", table, err)
		}
		if time.Duration(seconds)*time.Second < writeBlockGracePeriod ||
			move.RequiresWriteBlock(list, m.cfg.Keyspace, m.cfg.Shard, database, table) {
			continue
		}
		// A running cutover holds the shard lock.
		if busy, err := m.cfg.Topo.ReparentInProgress(ctx, m.cfg.Keyspace, m.cfg.Shard); busy || err != nil {
			return errors.Join(failed, err)
		}
		unblocked, err := m.unblockTable(ctx, list, database, table)
		if unblocked {
			m.cfg.Log.Info("table_unblocked", "table", database+"."+table,
				"reason", "no workflow requires the write block")
		}
		failed = errors.Join(failed, err) // continue with the remaining tables
	}
	return failed
}

// listWriteBlocksSQL omits the other databases of an external server, whose blocks may belong to
// another import or cluster.
func (m *Streamer) listWriteBlocksSQL() string {
	if m.cfg.Imported == nil {
		return move.ListWriteBlocksSQL()
	}
	queries := make([]string, len(m.cfg.Imported))
	for i, database := range m.cfg.Imported {
		queries[i] = move.ListWriteBlocksInSQL(database)
	}
	return strings.Join(queries, " UNION ALL ")
}

// invalidateCutovers rewrites the movement records that include the table. A cutover commits only
// if its record's revision is unchanged, so this fails any cutover that still assumes the table is
// blocked. It reports whether a record or a cutover now requires the block.
func (m *Streamer) invalidateCutovers(
	ctx context.Context, list []*reshardv1.Movement, database, table string,
) (blocked bool, err error) {
	ctx, cancel := m.cfg.Topo.WithTimeout(ctx, invalidateTimeout, 1+2*len(list)) // the table is locked
	defer cancel()
	// A cutover that has begun since the caller's check reads the revision only after it has
	// created its inactive write blocks, and could miss the rewrite below.
	if busy, err := m.cfg.Topo.ReparentInProgress(ctx, m.cfg.Keyspace, m.cfg.Shard); busy || err != nil {
		return busy, err
	}
	for _, mv := range list {
		hasTable := func(e *reshardv1.MovementEnd) bool {
			return m.isLocalShard(e) && move.HasTableOn(mv, e, database, table)
		}
		if !slices.ContainsFunc(slices.Concat(mv.GetSources(), mv.GetTargets()), hasTable) {
			continue
		}
		for attempt := 1; ; attempt++ {
			current, rev, err := m.cfg.Topo.Movement(ctx, mv.GetWorkflow())
			if errors.Is(err, topo.ErrNotFound) {
				break
			}
			if err != nil {
				return false, err
			}
			if move.RequiresWriteBlock([]*reshardv1.Movement{current}, m.cfg.Keyspace, m.cfg.Shard, database, table) {
				return true, nil
			}
			if _, err = m.cfg.Topo.PutMovement(ctx, current, rev); err == nil {
				break
			}
			if !errors.Is(err, topo.ErrConflict) || attempt == maxInvalidateAttempts {
				return false, err
			}
		}
	}
	return false, nil
}

// unblockTable removes a table's write block in a separate session, unless the block was recreated
// after it was listed. The table lock prevents a concurrent cutover from recreating it.
func (m *Streamer) unblockTable(
	ctx context.Context, list []*reshardv1.Movement, database, table string,
) (unblocked bool, err error) {
	conn, err := m.cfg.DialCleanup(ctx, move.SessionSQL())
	if err != nil {
		return false, err
	}
	defer conn.Close()
	for _, sql := range []string{
		"SET SESSION lock_wait_timeout = 1",
		"LOCK TABLES " + value.Ident(database) + "." + value.Ident(table) + " WRITE",
	} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return false, fmt.Errorf("unblock writes to table %s: %w", table, err)
		}
	}
	// A cutover may have recreated the block before the lock was granted, so its age is read again.
	_, rows, err := conn.QueryAll(ctx, move.ListWriteBlocksInSQL(database))
	if err != nil {
		return false, err
	}
	for _, r := range rows {
		if r[0].String() == database && r[1].String() == table {
			if seconds, err := strconv.Atoi(r[2].String()); err != nil ||
				time.Duration(seconds)*time.Second < writeBlockGracePeriod {
				return false, err
			}
			// A stalled cutover could otherwise commit after writes have resumed.
			if blocked, err := m.invalidateCutovers(ctx, list, database, table); blocked || err != nil {
				return false, err
			}
			return true, applier.UnblockWrites(ctx, conn, database, table)
		}
	}
	return false, nil
}

// isLocalShard reports whether a source or target of a movement is this shard.
func (m *Streamer) isLocalShard(e *reshardv1.MovementEnd) bool {
	return e.GetKeyspace() == m.cfg.Keyspace && e.GetShard() == m.cfg.Shard
}

// dropOrphanedStreams removes the streams that belong to no movement.
func (m *Streamer) dropOrphanedStreams(ctx context.Context, conn *client.Conn) error {
	_, rows, err := conn.QueryAll(ctx, move.ListStreamsSQL())
	if err != nil {
		return fmt.Errorf("list the streams into this shard: %w", err)
	}
	for _, r := range rows {
		id := r[0].String()
		workflow, generation, ok := move.ParseStreamID(id)
		if !ok {
			continue // created by a later release
		}
		// Read each movement after listing the streams. A movement is stored in the topology before
		// its streams are created.
		current, _, err := m.cfg.Topo.Movement(ctx, workflow)
		if err != nil && !errors.Is(err, topo.ErrNotFound) {
			return err
		}
		// Only the streams of earlier generations are left over from a cutover.
		if err == nil && current.GetGeneration() <= generation {
			continue
		}
		if err := applier.DropStream(ctx, conn, id); err != nil {
			return err
		}
		m.cfg.Log.Info("stream_removed", "stream", id, "reason", "the stream belongs to no workflow")
	}
	return nil
}

// runPendingCleanups performs the cleanups that workflows skipped because this shard was
// unreachable. If indexes is true, it runs those that build indexes. Otherwise it runs the others.
func (m *Streamer) runPendingCleanups(ctx context.Context, conn *client.Conn, indexes bool) error {
	list, err := m.cfg.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	for _, mv := range list {
		if mv.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			continue
		}
		for _, d := range mv.GetPendingCleanups() {
			if !m.isLocalCleanup(d) || move.BuildsIndexes(d) != indexes {
				continue
			}
			if err := m.runPendingCleanup(ctx, conn, list, mv, d); err != nil {
				return fmt.Errorf("clean up after workflow %s: %w", mv.GetWorkflow(), err)
			}
		}
	}
	return nil
}

// reasonToKeepTables returns why the tables must not be removed, or "". They are kept if the shard
// has started serving or another workflow moves them. Serving is no reason in a cross-keyspace
// movement, whose target serves throughout.
func (m *Streamer) reasonToKeepTables(
	ctx context.Context, list []*reshardv1.Movement, owner *reshardv1.Movement,
) (reason string, err error) {
	shard, _, err := m.cfg.Topo.Shard(ctx, m.cfg.Keyspace, m.cfg.Shard)
	if err != nil {
		return "", err
	}
	if move.Reshards(owner) && (shard.GetServing() || shard.GetReads() != nil) {
		return "the shard is serving", nil
	}
	for _, other := range list {
		if move.ShareRows(owner, other) && other.GetWorkflow() != owner.GetWorkflow() &&
			other.GetState() != reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING {
			return "workflow " + other.GetWorkflow() + " is moving the tables", nil
		}
	}
	return "", nil
}

func (m *Streamer) isLocalCleanup(d *reshardv1.PendingCleanup) bool {
	return d.GetKeyspace() == m.cfg.Keyspace && d.GetShard() == m.cfg.Shard
}

// runPendingCleanup removes the streams first, so that they cannot refill the tables. It then
// removes the tables, builds the deferred indexes of those that remain, and clears the pending
// cleanup.
func (m *Streamer) runPendingCleanup(
	ctx context.Context, conn *client.Conn, list []*reshardv1.Movement, mv *reshardv1.Movement,
	d *reshardv1.PendingCleanup,
) error {
	// The session serves the cleanups of all movements.
	if move.KeepsSchema(mv) {
		ddlnote.Hide(conn)
	} else {
		ddlnote.Sign(conn)
	}
	_, rows, err := conn.QueryAll(ctx, move.ListStreamsSQL())
	if err != nil {
		return err
	}
	for _, r := range rows {
		if workflow, _, ok := move.ParseStreamID(r[0].String()); ok && workflow == mv.GetWorkflow() {
			if err := applier.DropStream(ctx, conn, r[0].String()); err != nil {
				return err
			}
		}
	}
	reason, err := m.reasonToKeepTables(ctx, list, mv)
	if err != nil {
		return err
	}
	drop, empty := d.GetDrop(), d.GetEmpty()
	var newer []string
	if !move.Reshards(mv) {
		// Applications have been using this shard throughout. A table created since belongs to
		// them, and a pre-existing table may hold their rows.
		if drop, newer, err = divideByCreateTime(ctx, conn, d); err != nil {
			return err
		}
		empty = nil
	}
	if reason == "" {
		if err := applier.RemoveTables(ctx, conn, d.GetDatabase(), drop, empty); err != nil {
			return err
		}
	}
	if reason == "" && d.GetDropDatabases() {
		if err := m.dropFurtherDatabases(ctx, conn, mv); err != nil {
			return err
		}
	}
	if reason == "" && len(newer) > 0 {
		return fmt.Errorf("tables %v were created or changed after the workflow ended; drop them, or keep them and "+
			"run `pelorus workflow doctor --fix`", newer)
	}
	if err := m.buildKeptIndexes(ctx, conn, mv, d); err != nil {
		// The server keeps building the index after this session has closed.
		if ctx.Err() != nil {
			err = errors.Join(err, m.killIndexBuilds(ctx, mv.GetWorkflow()))
		}
		return err
	}
	if err := m.cfg.Topo.RemovePendingCleanup(ctx, mv.GetWorkflow(), m.cfg.Keyspace, m.cfg.Shard); err != nil {
		return err
	}
	m.cfg.Log.Info("pending_cleanup_done", "workflow", mv.GetWorkflow(), "dropped", drop, "emptied", empty,
		"indexed", d.GetIndex(), "kept_reason", reason)
	return nil
}

// buildKeptIndexes builds the deferred indexes of the tables that a cancel has kept. It fails if a
// unique key has duplicates, because clients may have written those rows since.
func (m *Streamer) buildKeptIndexes(
	ctx context.Context, conn *client.Conn, mv *reshardv1.Movement, d *reshardv1.PendingCleanup,
) error {
	if !move.BuildsIndexes(d) {
		return nil
	}
	for _, t := range move.DeferredTables(move.Parts(mv), m.localEnd()) {
		state, err := deferred.TableOf(t).State(ctx, conn)
		if err != nil {
			return err
		}
		servers := m.serversOf(m.localEnd())
		// A client's duplicate would stop a replica that has the key before its primary.
		if state == deferred.LacksUniqueKeys && move.FillsLoggedTables(mv) {
			servers = deferred.Shard{}
			if err := deferred.TableOf(t).Reset(ctx, conn); err != nil {
				return err
			}
		}
		if err := servers.Build(ctx, conn, deferred.TableOf(t)); err != nil {
			return err
		}
	}
	return nil
}

func (m *Streamer) localEnd() *reshardv1.MovementEnd {
	return &reshardv1.MovementEnd{Keyspace: new(m.cfg.Keyspace), Shard: new(m.cfg.Shard)}
}

// dropFurtherDatabases drops this shard's copies of the further databases of a reshard.
func (m *Streamer) dropFurtherDatabases(ctx context.Context, conn *client.Conn, mv *reshardv1.Movement) error {
	// The account may have lost its privileges on a database that is gone, and a pass that timed
	// out has dropped some already.
	_, rows, err := conn.QueryAll(ctx, "SHOW DATABASES")
	if err != nil {
		return err
	}
	exists := map[string]bool{}
	for _, r := range rows {
		exists[r[0].String()] = true
	}
	for _, part := range move.Parts(mv)[1:] {
		e := move.EndOn(part.GetTargets(), m.localEnd())
		if e == nil || !exists[e.GetDatabase()] {
			continue
		}
		if err := conn.ExecAll(ctx, "SET foreign_key_checks = 0",
			"DROP DATABASE IF EXISTS "+value.Ident(e.GetDatabase())); err != nil {
			return fmt.Errorf("drop database %s: %w", e.GetDatabase(), err)
		}
	}
	return nil
}

// divideByCreateTime divides the tables to drop into those that existed when the cleanup was
// recorded and those created later, according to information_schema.
func divideByCreateTime(
	ctx context.Context, conn *client.Conn, d *reshardv1.PendingCleanup,
) (older, newer []string, err error) {
	_, rows, err := conn.QueryAll(ctx,
		"SELECT table_name, UNIX_TIMESTAMP(create_time) <= "+strconv.FormatInt(d.GetSince().GetSeconds(), 10)+
			" FROM information_schema.tables WHERE table_schema = "+value.String(d.GetDatabase()))
	if err != nil {
		return nil, nil, fmt.Errorf("read table creation times: %w", err)
	}
	for _, r := range rows {
		switch {
		case !slices.Contains(d.GetDrop(), r[0].String()):
		case r[1].String() == "1":
			older = append(older, r[0].String())
		default:
			newer = append(newer, r[0].String())
		}
	}
	return older, newer, nil
}
