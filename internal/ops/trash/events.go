package trash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Gateways cannot hold the writes of a scheduled event, or those of stored code in another
// database. During a restore, a replica of the merged binlog would apply such a write to rows that
// the server does not have yet. Gateways do hold the calls of code whose text and definer do not
// show what it writes; see schematrack.Reach.

const eventTimeout = 30 * time.Second

// checkUnstoppedCode refuses a logged restore while such code may use one of the tables, which are
// listed by database.
func (s Service) checkUnstoppedCode(ctx context.Context, r restore, tablesOf map[string][]string) error {
	for database, tables := range tablesOf {
		d, err := s.Topo.Database(ctx, database)
		switch {
		case errors.Is(err, topo.ErrNotFound):
			continue
		case err != nil:
			return err
		case d.IsDropped(), len(tables) == 0:
			continue
		}
		keyspace, _, err := s.Topo.Keyspace(ctx, d.Keyspace)
		if err != nil {
			return err
		}
		if keyspace.GetBinlog() == nil {
			continue
		}
		var names []unstopped.QualifiedName
		for _, table := range tables {
			names = append(names, unstopped.QualifiedName{Database: d.DBName, Name: table})
		}
		primaries, err := shards.Primaries(ctx, s.Topo, d.Name, nil)
		if err != nil {
			return err
		}
		if err := fanout.All(fanout.Shards, primaries, func(_ int, p shards.Primary) error {
			obstacle, err := s.findUnstoppedCode(ctx, p, names)
			if err != nil {
				return fmt.Errorf("read the stored code on %s: %w", p.Path(), err)
			}
			if obstacle != "" {
				return errcode.New(errcode.DroppedUnavailable, r.id(), obstacle)
			}
			return nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// findUnstoppedCode describes the code on a primary that prevents a restore, or returns "".
func (s Service) findUnstoppedCode(
	ctx context.Context, p shards.Primary, tables []unstopped.QualifiedName,
) (obstacle string, _ error) {
	conn, err := shards.Dial(ctx, p.Tablet, s.DBA)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	access, err := unstopped.ReadAccess(ctx, conn.EachRow, tables)
	if err != nil {
		return "", err
	}
	code, err := access.ReadCode(ctx)
	if err != nil {
		return "", err
	}
	code = slices.DeleteFunc(code, func(c unstopped.Code) bool { return c.IsDisabled })
	const harm = " may write its tables or their parents meanwhile, " +
		"which would stop the replicas of the merged binlog; "
	switch found := unstopped.Find(code, tables); {
	case found == nil:
		// This comes last, because a server disables an event when its last execution begins.
		if haveEnded, err := access.AwaitRunningEvents(ctx, eventTimeout); haveEnded || err != nil {
			return "", err
		}
		return "an event is running and may write its tables; retry when it has ended", nil
	case found.IsEvent:
		return "event " + found.String() + harm +
			"run ALTER EVENT ... DISABLE, restore, and enable the event again", nil
	default:
		return "the stored code of " + found.String() + harm +
			"drop that view, routine or trigger, restore, and create it again", nil
	}
}

// handEventsOver gives the gateways the events of a database that need them after a restore. The
// agents restore an event in its old form, although another database may have been spread since.
func (s Service) handEventsOver(ctx context.Context, database string) error {
	vschemas, err := s.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	now := constraint.Schema{VSchema: vschemas}
	return s.HandEventsOver(ctx, now, now, database)
}
