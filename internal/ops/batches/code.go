package batches

import (
	"cmp"
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
)

// checkStoredCode rejects the statement if the servers have code that may disturb the scan where no
// gateway sees it. It must follow the barrier, which keeps new code of that kind away.
func (j *job) checkStoredCode(ctx context.Context) error {
	name := j.spec.GetDatabase()
	if err := schema.AwaitStatements(ctx, j.Topo, j.spec.GetKeyspace(), j.spec.GetTable()); err != nil {
		return err
	}
	// A call that began before the barrier may still be running, even if its sender is gone.
	calls := gatewayfence.Swapping(name)
	calls.Orphans = true
	if err := j.Fence.Require(ctx, calls); err != nil {
		return err
	}
	db, err := j.Topo.Database(ctx, name)
	if err != nil {
		return err
	}
	vschemas, err := j.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	definitions, err := j.ReadCatalog(ctx, name)
	if err != nil {
		return err
	}
	servers, err := shards.Primaries(ctx, j.Topo, name, nil)
	if err != nil {
		return err
	}
	scan := batchdml.Scan{Database: vschemas.Database(name), Barrier: j.barrier()}
	if scan.Database == nil {
		return errors.New("the database has no valid vschema")
	}
	isHarmful := func(c unstopped.Code) bool {
		if c.IsUpdatableView {
			c.Body = "CREATE VIEW AS " + c.Body
		}
		return scan.IsDisturbedByBody(definitions, c.Database == db.DBName, c.Body)
	}
	return fanout.Earliest(fanout.Shards, servers, func(_ int, p shards.Primary) error {
		conn, err := j.Fence.Dial(ctx, p.Tablet)
		if err != nil {
			return err
		}
		defer conn.Close()
		access, err := unstopped.ReadAccess(ctx, conn.EachRow, []unstopped.QualifiedName{{Database: db.DBName}})
		if err != nil {
			return err
		}
		code, err := access.ReadCode(ctx)
		if err != nil {
			return err
		}
		if found := unstopped.FindHarmful(code, db.DBName, isHarmful); found != nil {
			return rejection{batchdml.Refuse("the stored code of %s may replace the table or change its key "+
				"meanwhile; drop that event, routine, trigger or view, and create it again afterward", found)}
		}
		// An execution goes on after its event has been dropped.
		if haveEnded, err := access.AwaitRunningEvents(ctx, callTimeout); !haveEnded {
			return cmp.Or(err, errors.New("an event that began before the statement is still running"))
		}
		return nil
	})
}
