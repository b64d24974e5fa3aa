package applier

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/footprint"
)

// commitPollInterval is how often in-flight cross-shard commits are polled.
const commitPollInterval = 5 * time.Millisecond

// WaitForCrossShardCommits waits for the cross-shard transactions that have started to commit on a
// server. If their gateway has crashed, the agents complete them from the redo records. It checks
// at least once and fails after timeout. A record that cannot be replayed counts only if it may
// have written one of the tables.
func WaitForCrossShardCommits(
	ctx context.Context, conn *client.Conn, tables footprint.Set, timeout time.Duration,
) error {
	list := redo.SelectAwaited(tables)
	_, rows, err := conn.QueryAll(ctx, list)
	if err != nil || len(rows) == 0 {
		return err
	}
	ids := make([]string, len(rows))
	for i, r := range rows {
		ids[i] = value.String(r[0].String())
	}
	for deadline := time.Now().Add(timeout); ; {
		// Only the transactions found above count, because new ones may keep arriving.
		_, rows, err := conn.QueryAll(ctx, list+" AND txn_id IN ("+strings.Join(ids, ", ")+")")
		if err != nil || len(rows) == 0 {
			return err
		}
		if time.Now().After(deadline) || retry.Sleep(ctx, commitPollInterval) != nil {
			return fmt.Errorf("%s %s; `pelorus queries transaction list` shows those that are stuck",
				prose.Count(len(rows), "cross-shard transaction")+
					prose.Pick(len(rows), " is still committing:", " are still committing, including"), rows[0][0])
		}
	}
}
