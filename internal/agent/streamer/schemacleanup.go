package streamer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

const (
	// maxCutoverDuration is how long a write block may have an owner before the agent kills it.
	maxCutoverDuration = 30 * time.Second
	// recoveryStepTimeout limits reading the topology and draining a stream while a table is
	// blocked.
	recoveryStepTimeout = 2 * time.Second
	// searchShare limits the time spent on searching all databases, to one part in this many.
	// maxSearchInterval limits the resulting pause.
	searchShare, maxSearchInterval = 200, 5 * time.Minute
	// lockedPause is the pause after a removal has waited in vain for a table. Each such wait also
	// delays the application's statements on that table.
	lockedPause = 30 * time.Second
)

// schemaCleanupLoop finishes or undoes abandoned cutovers of schema changes, and drops helper
// tables that have no record. It runs until ctx is done.
func (m *Streamer) schemaCleanupLoop(ctx context.Context) {
	lastMsg := ""
	search := &traceSearch{
		databases: map[string]bool{}, blockedSince: map[traceKey]time.Time{}, lockedAt: map[traceKey]time.Time{},
	}
	for retry.Tick(ctx, writeBlockCheckInterval) == nil {
		watched := m.schemaChanges.Load()
		if !m.cfg.IsPrimary() || watched == nil {
			search.nextFull = time.Time{} // the previous primary may leave orphans
			continue
		}
		for _, c := range *watched {
			search.databases[c.GetDatabase()] = true
		}
		if len(search.databases) > 0 || !time.Now().Before(search.nextFull) {
			lastMsg = m.logIfChanged(ctx, lastMsg, m.cleanUpSchemaChanges(ctx, *watched, search))
		}
	}
}

// traceSearch finds the traces of schema changes without reading thousands of databases each time.
type traceSearch struct {
	// databases holds those that have a record, or that had a trace in the last search.
	databases map[string]bool
	// nextFull is when all databases are searched. Only that finds the orphans of a change whose
	// record the agent has never seen.
	nextFull time.Time
	// blockedSince holds the time when each change's write block was first seen.
	blockedSince map[traceKey]time.Time
	// lockedAt holds the time when the removal of a change last failed because a table was in use.
	lockedAt map[traceKey]time.Time
}

// traceKey includes the database, because dynamic SQL can use a change's ID in any other one.
type traceKey struct{ database, id string }

func keyOf(t shadow.Trace) traceKey { return traceKey{t.GetDatabase(), t.GetId()} }

func (s *traceSearch) find(ctx context.Context, conn *client.Conn) (traces []shadow.Trace, _ error) {
	start := time.Now()
	isFull := !start.Before(s.nextFull)
	databases := slices.Collect(maps.Keys(s.databases))
	if isFull {
		databases = []string{""}
	}
	for _, database := range databases {
		found, err := shadow.Traces(ctx, conn, database)
		if err != nil {
			return nil, err
		}
		traces = append(traces, found...)
	}
	if isFull {
		s.nextFull = time.Now().Add(min(max(cleanupInterval, searchShare*time.Since(start)), maxSearchInterval))
	}
	clear(s.databases)
	for _, t := range traces {
		s.databases[t.GetDatabase()] = true
	}
	maps.DeleteFunc(s.blockedSince, func(key traceKey, _ time.Time) bool {
		return !slices.ContainsFunc(traces, func(t shadow.Trace) bool { return t.Blocked && keyOf(t) == key })
	})
	maps.DeleteFunc(s.lockedAt, func(_ traceKey, at time.Time) bool { return time.Since(at) > lockedPause })
	return traces, nil
}

func (m *Streamer) cleanUpSchemaChanges(
	ctx context.Context, watched []*migrationv1.SchemaChange, search *traceSearch,
) error {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	conn, err := m.cfg.DialCleanup(ctx, move.SessionSQL())
	if err != nil {
		return err
	}
	defer conn.Close()
	traces, err := search.find(ctx, conn)
	blockedSince := search.blockedSince
	for _, t := range traces {
		record := findChange(watched, t.GetId())
		// A change that has a record and blocks nothing is simply in progress.
		if record != nil && !t.Blocked {
			continue
		}
		// An imitation in another database must not make the agent break the real cutover's lock.
		if record != nil && !strings.EqualFold(record.GetDatabase(), t.GetDatabase()) {
			continue
		}
		key := keyOf(t)
		if _, isPaused := search.lockedAt[key]; isPaused && !t.Blocked {
			continue
		}
		if blockedSince[key].IsZero() {
			blockedSince[key] = time.Now()
		}
		c := &shadow.Cutover{
			Change: t.Change, Conn: conn, Admin: m.adminQuery, DialAdmin: m.dialSource,
			Exempt: m.cfg.Trusted,
		}
		failure := c.Lock(ctx, 0)
		// A control node holds the lock. It is left alone unless it keeps the table blocked for too
		// long. A blocking copy takes any time, and its session times out if the node stalls.
		if errors.Is(failure, shadow.ErrBusy) {
			failure = nil
			overdue := time.Since(blockedSince[key]) > m.cfg.Topo.Allow(maxCutoverDuration, 4)
			// Only a control node can finish a decided move, however long it has been blocked. Each
			// attempt that took longer than a pass of this loop would be killed.
			needsControl := record.GetMove() != nil && record.GetDecided()
			if overdue && !record.GetBlocking() && !needsControl {
				failure = c.BreakLock(ctx)
			}
		} else if failure == nil {
			failure = m.recoverSchemaChange(ctx, c, record)
		}
		if errors.Is(failure, shadow.ErrLocked) {
			search.lockedAt[key] = time.Now()
		}
		if failure != nil {
			err = errors.Join(err, fmt.Errorf("clean up after schema change %s: %w", t.GetId(), failure))
		}
	}
	return err
}

// findChange returns the record for the helper tables with an ID, or nil.
func findChange(list []*migrationv1.SchemaChange, id string) *migrationv1.SchemaChange {
	for _, record := range list {
		for _, c := range (shadow.Change{SchemaChange: record}).Members() {
			if c.GetId() == id {
				return c.SchemaChange
			}
		}
	}
	return nil
}

// recoverSchemaChange acts on a change whose lock no control node holds. If the cutover was
// decided, it swaps the tables first, so that this shard does not accept rows that the others
// cannot store. Without etcd, it uses the last record that it has seen, which may be nil.
func (m *Streamer) recoverSchemaChange(ctx context.Context, c *shadow.Cutover, record *migrationv1.SchemaChange) error {
	limited, cancel := m.cfg.Topo.WithTimeout(ctx, recoveryStepTimeout, 2)
	all, err := m.cfg.Topo.SchemaChanges(limited)
	cancel()
	if err == nil {
		if record = findChange(m.localChanges(all), c.GetId()); record == nil {
			m.cfg.Log.Info("shadow_tables_dropped", "id", c.GetId(), "reason", "they belong to no schema change")
			return c.Remove(ctx)
		}
	}
	if isMove, moveErr := c.IsBlockedForMove(ctx); isMove || record.GetMove() != nil || moveErr != nil {
		if err := cmp.Or(err, moveErr); err != nil {
			return err // the table must stay blocked if the cutover was decided
		}
		return m.recoverMove(ctx, c, record)
	}
	// Without etcd, a missing record proves nothing, so the helper tables stay.
	if record == nil {
		return errors.Join(err, c.Unblock(ctx))
	}
	c.SchemaChange = record
	// A cached record may be outdated, so only one that was just read can justify a swap.
	if err == nil && record.GetDecided() {
		err = finishSwap(ctx, c)
	}
	m.cfg.Log.Info("cutover_recovered", "workflow", record.GetWorkflow(), "swapped", err == nil && record.GetDecided())
	return errors.Join(err, c.Unblock(ctx))
}

// recoverMove unblocks a table whose change of placement has not been decided. After the decision,
// only a control node can go on: no shard may swap before all gateways have the new vschema.
func (m *Streamer) recoverMove(ctx context.Context, c *shadow.Cutover, record *migrationv1.SchemaChange) error {
	limited, cancel := m.cfg.Topo.WithTimeout(ctx, recoveryStepTimeout, 3)
	defer cancel()
	// A control node that is only paused would otherwise decide without this shard's next writes.
	decided, err := m.cfg.Topo.PreventCutover(limited, record.GetWorkflow())
	if decided || err != nil {
		return err
	}
	c.SchemaChange = record
	m.cfg.Log.Info("cutover_recovered", "workflow", record.GetWorkflow(), "swapped", false)
	return c.Unblock(ctx)
}

func finishSwap(ctx context.Context, c *shadow.Cutover) error {
	swapped, instant, err := c.Swapped(ctx)
	if err != nil || swapped {
		return err
	}
	// If the table was unblocked after its copy, only a control node can copy it again: the values
	// that the shard generates depend on the other shards.
	if c.GetBlocking() {
		if filled, err := c.Filled(ctx); err != nil || !filled {
			return cmp.Or(err, errors.New("the table must be copied again"))
		}
		return c.Swap(ctx, false)
	}
	// The control node may have unblocked the table since its decision, so all steps are repeated.
	if !instant {
		err = c.Prepare(ctx)
	}
	if err == nil {
		err = c.Block(ctx)
	}
	if err == nil {
		err = c.Drain(ctx, recoveryStepTimeout)
	}
	if err != nil {
		return err
	}
	return c.Swap(ctx, instant)
}

// adminQuery implements blockers.Query.
func (m *Streamer) adminQuery(ctx context.Context, sql string) (out [][]string, _ error) {
	conn, err := m.dialSource(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, sql)
	for _, r := range rows {
		var texts []string
		for _, v := range client.Raw(r) {
			texts = append(texts, string(v))
		}
		out = append(out, texts)
	}
	return out, err
}
