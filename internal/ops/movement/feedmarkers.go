package movement

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file writes the markers by which change feeds follow rows that move within their database.

func writeMarker(ctx context.Context, conn *client.Conn, marker *changev1.Marker) error {
	statements, err := move.MarkerSQL(marker)
	if err == nil {
		err = execInTxn(ctx, conn, slices.Values(statements))
	}
	if err != nil {
		return fmt.Errorf("write a marker for change feeds: %w", err)
	}
	return nil
}

// MarkCutover keeps the changes to each row in order, for the feeds of a database whose rows change
// shards. conn is a session on a target that takes no writes of the moved rows yet, and ends has
// the final positions of the sources. The marker is harmless if the cutover is abandoned.
func MarkCutover(ctx context.Context, conn *client.Conn, m *reshardv1.Movement, ends []gtid.Position) error {
	// The feeds of the other kinds leave the old shards, or are those of another database.
	if kind := move.KindOf(m); kind != move.KindPlacement && kind != move.KindDatabase {
		return nil
	}
	marker := &changev1.Marker{Database: m.GetTargets()[0].Database}
	for i, e := range m.GetSources() {
		marker.After = append(marker.After, &changev1.ShardPosition{Shard: e.Shard, Position: new(ends[i].String())})
	}
	return writeMarker(ctx, conn, marker)
}

// announceNewHome tells the feeds on the old home of a database where to continue. It must follow
// the switch and precede reverse replication. starts has the position at which the new home took
// over.
func (j *Job) announceNewHome(ctx context.Context, w *run.Work, m *reshardv1.Movement, starts []gtid.Position) error {
	if move.KindOf(m) != move.KindDatabase {
		return nil
	}
	db, err := j.Topo.Database(ctx, move.SourceDatabase(m))
	if err != nil {
		return err
	}
	marker := &changev1.Marker{
		Database: new(db.DBName), Home: db.Home(),
		MovedTo: &changev1.ShardPosition{Shard: m.GetSources()[0].Shard, Position: new(starts[0].String())},
	}
	return j.Each(ctx, w, m.GetTargets(), "tell change feeds of the new home",
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return writeMarker(ctx, conn, marker)
		})
}

// AnnounceSpread makes the feeds of a compact database read all serving shards of its keyspace.
// Call it just before the vschema says so, and the result just after. A feed that starts in between
// would miss the first marker.
func (d Deps) AnnounceSpread(ctx context.Context, db *topo.Database) (again func(context.Context) error, _ error) {
	primaries, err := d.ServingPrimaries(ctx, db.Keyspace)
	if err != nil {
		return nil, err
	}
	home := slices.IndexFunc(primaries, func(p *shards.Primary) bool { return db.IsHome(p.Shard) })
	if home < 0 {
		return nil, fmt.Errorf("no shard of %s serves the home of database %s", db.Keyspace, db.Name)
	}
	onServer := func(ctx context.Context, p *shards.Primary, do func(*client.Conn) error) error {
		conn, err := shards.Dial(ctx, p.Tablet, d.Login)
		if err != nil {
			return fmt.Errorf("connect to the primary of %s: %w", p.Path(), err)
		}
		defer conn.Close()
		return do(conn)
	}
	others := slices.Delete(slices.Clone(primaries), home, home+1)
	// A merged binlog reads the other shards already. Their rows must follow the statements that
	// only the home has logged. A feed starts after this marker.
	afterHome := &changev1.Marker{Database: new(db.DBName)}
	if err := onServer(ctx, primaries[home], func(conn *client.Conn) error {
		position, err := tailer.Position(ctx, conn)
		end := &changev1.ShardPosition{Shard: primaries[home].Record.Name, Position: new(position.String())}
		afterHome.After = append(afterHome.After, end)
		return err
	}); err != nil {
		return nil, err
	}
	marker := &changev1.Marker{Database: new(db.DBName), SpreadTo: make([]*changev1.ShardPosition, len(others))}
	if err := cmp.Or(shards.ForEach(ctx, len(others), func(i int) error {
		return onServer(ctx, others[i], func(conn *client.Conn) error {
			if err := writeMarker(ctx, conn, afterHome); err != nil {
				return err
			}
			position, err := tailer.Position(ctx, conn)
			marker.SpreadTo[i] = &changev1.ShardPosition{Shard: others[i].Record.Name, Position: new(position.String())}
			return err
		})
	})...); err != nil {
		return nil, err
	}
	announce := func(ctx context.Context) error {
		if len(others) == 0 {
			return nil
		}
		return onServer(ctx, primaries[home], func(conn *client.Conn) error { return writeMarker(ctx, conn, marker) })
	}
	return announce, announce(ctx)
}
