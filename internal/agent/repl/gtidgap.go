package repl

import (
	"context"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// gapApplyTimeout is how long the applier gets, after the receiver stops, to apply everything
// except the GTID gap.
const gapApplyTimeout = 2 * time.Second

// GTIDGap returns the transactions that a MySQL replica received but skipped: those below its
// highest applied GTID from the same server. With replica_preserve_commit_order the applier never
// returns to them. A gap arises if the replica briefly has the same server_id as its source.
// MariaDB positions cannot show gaps.
func GTIDGap(received, applied gtid.Set) gtid.Set {
	return received.Intersect(applied.FillGaps()).Subtract(applied)
}

// unapplied returns the transactions that a MySQL replica has received but not applied, and the
// GTID gap among them.
func unapplied(rs flavor.ReplicaStatus) (all, gap gtid.Set, err error) {
	if rs.Received == nil || rs.Applied == nil {
		return all, gap, nil
	}
	received, err := gtid.ParseSet(*rs.Received)
	if err != nil {
		return all, gap, fmt.Errorf("parse the received position: %w", err)
	}
	applied, err := gtid.ParseSet(*rs.Applied)
	if err != nil {
		return all, gap, fmt.Errorf("parse the applied position: %w", err)
	}
	return received.Subtract(applied), GTIDGap(received, applied), nil
}

// hasPersistentGap reports whether a MySQL replica has a GTID gap that the previous call also saw.
// A new gap may be transient if transactions commit out of order.
func (r *Repl) hasPersistentGap(rs flavor.ReplicaStatus) (bool, error) {
	if r.fl.IsMariaDB() {
		return false, nil
	}
	_, gap, err := unapplied(rs)
	if err != nil {
		return false, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	persistent := !gap.Intersect(r.lastGap).Empty()
	r.lastGap = gap
	return persistent, nil
}

// refetchGap makes a replica fetch its skipped transactions again, which discards the relay log.
// All other received transactions are applied first, because they may exist nowhere else. If that
// takes too long, the receiver is restarted and a later pass retries.
func (r *Repl) refetchGap(ctx context.Context, source flavor.Source) (changed bool, err error) {
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		return false, fmt.Errorf("stop the receiver: %w", err)
	}
	waitCtx, cancel := context.WithTimeout(ctx, gapApplyTimeout)
	defer cancel()
	for {
		rs, configured, err := r.status(waitCtx)
		if err != nil || !configured {
			return true, err
		}
		all, gap, err := unapplied(rs)
		if err != nil {
			return true, err
		}
		// Without an applier the wait cannot end, and a gap that has closed needs no refetch.
		if text(rs.Applier) != "Yes" || gap.Empty() {
			return true, r.db.Exec(ctx, r.fl.StartReceiver())
		}
		if all.Equal(gap) {
			r.log.Warn("transactions_fetched_again", "skipped", gap.String())
			if err = r.stopAfterApply(ctx); err == nil {
				err = r.db.Exec(ctx, r.fl.ChangeSource(source), r.fl.StartReplication())
			}
			if err != nil {
				return true, fmt.Errorf("refetch skipped transactions %s: %w", gap, err)
			}
			return true, nil
		}
		if retry.Sleep(waitCtx, pollInterval) != nil {
			return true, r.db.Exec(ctx, r.fl.StartReceiver())
		}
	}
}
