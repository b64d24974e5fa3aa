package trash

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Gateways cannot hold the writes of a scheduled event. During a restore, a replica of the merged
// binlog would apply such a write to rows that the server does not have yet.

const eventTimeout, eventPollInterval = 30 * time.Second, 100 * time.Millisecond

// checkEvents refuses a logged restore while an event of its database may use one of the tables.
func (s Service) checkEvents(ctx context.Context, r restore, tables []string) error {
	d, err := s.Topo.Database(ctx, r.into)
	if errors.Is(err, topo.ErrNotFound) || err == nil && d.IsDropped() {
		return nil
	}
	if err != nil {
		return err
	}
	keyspace, _, err := s.Topo.Keyspace(ctx, d.Keyspace)
	if err != nil || keyspace.GetBinlog() == nil {
		return err
	}
	primaries, err := shards.Primaries(ctx, s.Topo, d.Name, nil)
	if err != nil {
		return err
	}
	return fanout.All(fanout.Shards, primaries, func(_ int, p shards.Primary) error {
		code, err := s.Agents.Agent(p.Tablet).ReadObjects(ctx,
			connect.NewRequest(&tabletv1.ReadObjectsRequest{Database: &d.DBName}))
		if err != nil {
			return fmt.Errorf("read the events of %s on %s: %w", d.Name, p.Path(), err)
		}
		names := stored.EventsUsing(code.Msg.GetObjects(), d.DBName, tables)
		if len(names) == 0 {
			return nil
		}
		return errcode.New(errcode.DroppedUnavailable, r.id(), "event "+strings.Join(names, ", ")+
			" may write its tables or their parents meanwhile, which would stop the replicas of the merged binlog; "+
			"run ALTER EVENT ... DISABLE, restore, and enable the event again")
	})
}

// awaitRunningEvents waits for the executions that have begun in the database, because disabling an
// event does not end them. It ignores later ones, whose events checkEvents sees.
func (l logging) awaitRunningEvents(ctx context.Context) error {
	running := "SELECT ID FROM information_schema.PROCESSLIST WHERE COMMAND = 'Connect' " +
		"AND USER NOT IN ('system user', 'unauthenticated user') AND DB = " + value.String(l.db.DBName)
	giveUp := time.Now().Add(eventTimeout)
	return fanout.All(fanout.Shards, l.conns, func(_ int, conn *client.Conn) error {
		for query := running; time.Now().Before(giveUp); {
			var ids []string
			err := conn.EachRow(ctx, query, func(row []string) { ids = append(ids, row[0]) })
			if err != nil || len(ids) == 0 {
				return err
			}
			query = running + " AND ID IN (" + strings.Join(ids, ", ") + ")"
			if err := retry.Sleep(ctx, eventPollInterval); err != nil {
				return err
			}
		}
		return errcode.New(errcode.DroppedUnavailable, l.id(),
			"an event of database "+l.into+" is running and may write its tables; retry when it has ended")
	})
}
