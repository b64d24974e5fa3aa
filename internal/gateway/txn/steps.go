package txn

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
)

func steps(c *pool.Conn) redo.Steps {
	return redo.Steps{
		Procedure: redo.CommitProcedure, Key: c.Pool().RecordKey(), ConnID: c.ConnectionID(),
		SnapshotIsolation: c.Has(flavor.SnapshotIsolation),
	}
}

// deleteRecord deletes a redo record inside the connection's transaction. The result counts the
// deleted rows.
func deleteRecord(ctx context.Context, c *pool.Conn, id string) (wire.OK, error) {
	ok, err := c.Exec(ctx, steps(c).Delete(id))
	if errno.Is(err, redo.NoRecord) {
		return wire.OK{}, nil
	}
	ok.Affected = 1
	return ok, err
}

// SnapshotStep returns redo.Steps.Snapshot for a connection.
func SnapshotStep(c *pool.Conn) string { return steps(c).Snapshot() }
