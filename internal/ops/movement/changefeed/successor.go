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
}

// check returns an error if the feed should have seen the successors by the given position.
func (e *successorCheck) check(ctx context.Context, position string) error {
	if time.Since(e.lastCheck) < servingCheckInterval {
		return nil
	}
	e.lastCheck = time.Now()
	if !e.limit.Known() {
		if !e.stoppedServing(ctx) {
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
	return errcode.New(errcode.RefusedByState,
		"shard "+e.cursor.GetKeyspace()+"/"+e.shard+
			" is no longer serving and did not record its successors; restart the feed without a cursor")
}

// stoppedServing reports whether the shard is known to be non-serving and its cutover has finished.
// It returns false on errors, so the next check tries again.
func (e *successorCheck) stoppedServing(ctx context.Context) bool {
	ctx, cancel := e.Movement.Topo.WithTimeout(ctx, time.Second, 6)
	defer cancel()
	if rec, _, err := e.Movement.Topo.Shard(ctx, e.cursor.GetKeyspace(), e.shard); err != nil || rec.GetServing() {
		return false
	}
	all, err := e.Movement.Topo.Movements(ctx)
	for _, m := range all {
		if !move.IsReshardTarget([]*reshardv1.Movement{m}, e.cursor.GetKeyspace(), e.shard) {
			continue
		}
		if w, _, err := e.Movement.Topo.Workflow(ctx, m.GetWorkflow()); !errors.Is(err, topo.ErrNotFound) &&
			(err != nil || w.GetOperation().GetEndedAt() == nil) {
			return false
		}
	}
	return err == nil
}
