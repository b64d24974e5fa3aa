package changefeed

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// successorCheck detects a shard that stopped serving without recording its successors, as happens
// if it was unreachable during the cutover. A feed would otherwise wait on it forever.
type successorCheck struct {
	*watch
	shard     string
	lastCheck time.Time
	// limit is a position by which the shard has recorded any successors. It is unknown while the
	// shard may still be serving.
	limit gtid.Position
	// reason says why the feed cannot stay on the shard.
	reason string
}

// check returns an error if the feed should have seen the successors by the given position.
func (e *successorCheck) check(ctx context.Context, position string) error {
	if time.Since(e.lastCheck) < servingCheckInterval {
		return nil
	}
	e.lastCheck = time.Now()
	if !e.limit.Known() {
		if e.reason = e.reasonToLeave(ctx); e.reason == "" {
			return nil
		}
		// The cutover has finished, so any record of a successor precedes the current position.
		current, err := e.currentPosition(ctx, e.shard)
		if err == nil {
			e.limit, err = movement.ParsePosition(current.GetPosition())
		}
		if err != nil {
			return err
		}
	}
	if at, err := gtid.Parse(e.limit.Flavor(), position); err != nil || !at.Contains(e.limit).IsTrue() {
		return err
	}
	return errcode.New(errcode.RefusedByState, e.reason+"; restart the feed without a cursor")
}

// reasonToLeave returns why the shard is known not to serve all that the feed expects of it, once
// any cutover has finished. It returns "" otherwise and on errors, so the next check tries again.
func (e *successorCheck) reasonToLeave(ctx context.Context) string {
	ctx, cancel := e.Movement.Topo.WithTimeout(ctx, time.Second, 12)
	defer cancel()
	keyspace := e.cursor.GetKeyspace()
	rec, _, err := e.Movement.Topo.Shard(ctx, keyspace, e.shard)
	if err != nil {
		return ""
	}
	reason := "shard " + keyspace + "/" + e.shard + " is no longer serving and did not record its successors"
	if rec.GetServing() {
		reason = e.databaseLeft(ctx)
	}
	if reason == "" {
		return ""
	}
	all, err := e.Movement.Topo.Movements(ctx)
	if err != nil {
		return ""
	}
	for _, m := range all {
		movesHome := move.KindOf(m) == move.KindDatabase && move.UsesDatabase(m, e.cursor.GetDatabase())
		if !movesHome && !move.IsReshardTarget([]*reshardv1.Movement{m}, keyspace, e.shard) {
			continue
		}
		if w, _, err := e.Movement.Topo.Workflow(ctx, m.GetWorkflow()); !errors.Is(err, topo.ErrNotFound) &&
			(err != nil || w.GetOperation().GetEndedAt() == nil) {
			return ""
		}
	}
	return reason
}

// databaseLeft is reasonToLeave for a shard that serves.
func (e *successorCheck) databaseLeft(ctx context.Context) string {
	name := e.cursor.GetDatabase()
	if name == e.cursor.GetKeyspace() { // a first database is on every shard, for as long as the keyspace exists
		return ""
	}
	db, err := e.Movement.Topo.Database(ctx, name)
	if errors.Is(err, topo.ErrNotFound) || err == nil && db.Record.GetId() != e.cursor.GetDatabaseId() {
		return "database " + name + " was dropped"
	}
	if err != nil || !e.cursor.GetCompact() {
		return ""
	}
	// See noticeSpread for a keyspace with one shard.
	keys, _ := vindex.ParseShardName(e.shard) // validated with the cursor
	hasOtherShards := db.Resolve(nil).Spread && !keys.IsComplete()
	if hasOtherShards || !db.IsHome(e.shard) {
		return "database " + name + " is now on other shards, and its previous home did not record that"
	}
	return ""
}
