package streamer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/retry"
)

const (
	// maxCutoverDuration is how long a write block may have an owner before the agent kills it.
	maxCutoverDuration = 30 * time.Second
	// recoveryStepTimeout limits reading the topology and draining a stream while a table is
	// blocked.
	recoveryStepTimeout = 2 * time.Second
)

// schemaCleanupLoop finishes or undoes abandoned cutovers of schema changes, and drops helper
// tables that have no record. It runs until ctx is done.
func (m *Streamer) schemaCleanupLoop(ctx context.Context) {
	// blockedSince holds the time when each change's write block was first seen.
	lastMsg := ""
	last := time.Time{}
	blockedSince := map[string]time.Time{}
	for retry.Tick(ctx, writeBlockCheckInterval) == nil {
		watched := m.schemaChanges.Load()
		if !m.cfg.IsPrimary() || watched == nil {
			continue
		}
		// Without a record there can only be orphans, which can wait for the longer interval.
		if len(*watched) == 0 && time.Since(last) < cleanupInterval {
			continue
		}
		last = time.Now()
		lastMsg = m.logIfChanged(ctx, lastMsg, m.cleanUpSchemaChanges(ctx, *watched, blockedSince))
	}
}

func (m *Streamer) cleanUpSchemaChanges(
	ctx context.Context, watched []*migrationv1.SchemaChange, blockedSince map[string]time.Time,
) error {
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	conn, err := m.cfg.DialCleanup(ctx, move.SessionSQL())
	if err != nil {
		return err
	}
	defer conn.Close()
	traces, err := shadow.Traces(ctx, conn)
	for id := range blockedSince {
		if !slices.ContainsFunc(traces, func(t shadow.Trace) bool { return t.Blocked && t.GetId() == id }) {
			delete(blockedSince, id)
		}
	}
	for _, t := range traces {
		record := findChange(watched, t.GetId())
		// A change that has a record and blocks nothing is simply in progress.
		if record != nil && !t.Blocked {
			continue
		}
		if blockedSince[t.GetId()].IsZero() {
			blockedSince[t.GetId()] = time.Now()
		}
		c := &shadow.Cutover{Change: t.Change, Conn: conn, Admin: m.adminQuery, Exempt: m.cfg.Trusted}
		failure := c.Lock(ctx, 0)
		// A control node holds the lock. It is left alone unless it keeps the table blocked for too
		// long.
		if errors.Is(failure, shadow.ErrBusy) {
			failure = nil
			if time.Since(blockedSince[t.GetId()]) > m.cfg.Topo.Allow(maxCutoverDuration, 4) {
				failure = c.BreakLock(ctx)
			}
		} else if failure == nil {
			failure = m.recoverSchemaChange(ctx, c, record)
		}
		if failure != nil {
			err = errors.Join(err, fmt.Errorf("clean up after schema change %s: %w", t.GetId(), failure))
		}
	}
	return err
}

func findChange(list []*migrationv1.SchemaChange, id string) *migrationv1.SchemaChange {
	if i := slices.IndexFunc(list, func(c *migrationv1.SchemaChange) bool { return c.GetId() == id }); i >= 0 {
		return list[i]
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

func finishSwap(ctx context.Context, c *shadow.Cutover) error {
	swapped, instant, err := c.Swapped(ctx)
	if err != nil || swapped {
		return err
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
