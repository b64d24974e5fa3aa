package changes

import (
	"context"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/reshard/sides"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// ending notices a shard that has ceased to serve without naming its successors, as one does that could not be reached just then. A feed would wait there for ever.
type ending struct {
	*watch
	shard  string
	looked time.Time
	// before is a position before which it has named them, if it ever does; unknown while it may serve.
	before gtid.Position
}

// passed is an error if a feed that is at a position, and still reads the shard, should have heard of them.
func (e *ending) passed(ctx context.Context, position string) error {
	if time.Since(e.looked) < servesEvery {
		return nil
	}
	e.looked = time.Now()
	if !e.before.Known() {
		if !e.over(ctx) {
			return nil
		}
		now, err := e.present(ctx, e.shard)
		if err == nil {
			e.before, err = sides.ParsePosition(now.GetPosition())
		}
		if err != nil {
			return err
		}
	}
	if at, err := gtid.Parse(e.before.Family(), position); err != nil || !at.Contains(e.before).IsTrue() {
		return err
	}
	return errcode.New(errcode.RefusedByState, "shard "+e.at.GetKeyspace()+"/"+e.shard+" serves no more, and has not named those that do: begin anew without a cursor")
}

// over says that the shard is known not to serve, and that the switch which has brought that about has ended. What is not known now is asked again.
func (e *ending) over(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if rec, _, err := e.Rows.Topo.Shard(ctx, e.at.GetKeyspace(), e.shard); err != nil || rec.GetServing() {
		return false
	}
	all, err := e.Rows.Topo.Movements(ctx)
	for _, m := range all {
		if !move.Follows([]*reshardv1.Movement{m}, e.at.GetKeyspace(), e.shard) {
			continue
		}
		if w, _, err := e.Rows.Topo.Workflow(ctx, m.GetWorkflow()); !errors.Is(err, topo.ErrNotFound) && (err != nil || w.GetOperation().GetEndedAt() == nil) {
			return false
		}
	}
	return err == nil
}
