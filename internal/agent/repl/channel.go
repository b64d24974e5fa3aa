package repl

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// defaultChannel is like status, but tolerates additional replication channels. A replica that has
// some must still report its position, or it would block the failover to another replica.
func (r *Repl) defaultChannel(ctx context.Context) (st flavor.ReplicaStatus, ok bool, err error) {
	res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
	if err != nil {
		return st, false, fmt.Errorf("read the replica status: %w", err)
	}
	for i := range res.Rows {
		// The default channel has an empty name. MySQL and MariaDB call the column differently.
		if row := res.Map(i); row["Channel_Name"]+row["Connection_name"] == "" {
			return r.fl.ParseReplicaStatus(row), true, nil
		}
	}
	if len(res.Rows) == 0 {
		return st, false, nil
	}
	return r.status(ctx)
}
