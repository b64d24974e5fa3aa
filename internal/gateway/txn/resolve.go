package txn

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
)

const (
	// resolveTimeout is how long a client waits for the outcome of an in-doubt commit. It covers a
	// worst-case emergency reparent and is well below the minute for which decisions are retained.
	resolveTimeout = 15 * time.Second
	// applyTimeout is how long a client waits for a participant that failed after the decision. It
	// also covers the restart of a server without replicas.
	applyTimeout = 30 * time.Second
	// resolveRetryDelay is the delay between attempts. The shard record may name a primary that is
	// already fenced or not yet writable.
	resolveRetryDelay = 20 * time.Millisecond
)

// errNoPrimaryLookup means that an in-doubt commit cannot be resolved because Participant.Primary
// is nil.
var errNoPrimaryLookup = errors.New("cannot locate the shard's primary to resolve the commit")

var errRecordRemains = errors.New("its agent has not committed the redo record yet")

// resolve determines the outcome of a coordinator COMMIT whose response was lost, by querying the
// coordinator's current primary. If no decision exists, it records an abort. The row's primary key
// allows only one decision.
func (c *Committer) resolve(ctx context.Context, id string, parts []Participant) (redo.Decision, error) {
	coordinator := &parts[0]
	if coordinator.Primary == nil {
		return "", errNoPrimaryLookup
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	for {
		decision, err := resolveOnce(ctx, id, coordinator, participantNames(parts))
		if err == nil {
			c.log.Info("resolved in-doubt commit", "txn", id, "shard", coordinator.name(), "decision", decision)
			return decision, nil
		}
		if pool.StallCause(err) != nil || retry.Sleep(ctx, resolveRetryDelay) != nil {
			return "", fmt.Errorf("resolve in-doubt commit: %w", err)
		}
	}
}

// resolveOnce is one attempt of resolve.
func resolveOnce(ctx context.Context, id string, coordinator *Participant, all []string) (redo.Decision, error) {
	primary, err := coordinator.Primary(ctx)
	if err != nil {
		return "", err
	}
	confirmed := func() (bool, error) {
		ok, err := primary.ExecOverflow(ctx, []byte(redo.ConfirmCommit(id)))
		return ok.Affected == 1, err
	}
	// A read could see a commit that no replica has. This write waits for the semi-sync ACK.
	if committed, err := confirmed(); committed || err != nil {
		return redo.Commit, err
	}
	// The lost COMMIT may still arrive. Once this row exists, it can only fail.
	_, err = primary.ExecOverflow(ctx, []byte(redo.InsertDecision(id, redo.Abort, all)))
	if !errno.Is(err, errno.DuplicateEntry) {
		return redo.Abort, err
	}
	// A decision was recorded concurrently, and it is final.
	if committed, err := confirmed(); committed || err != nil {
		return redo.Commit, err
	}
	return redo.Abort, nil
}

// awaitApplied waits until recovery has committed the participants that failed after the decision.
func awaitApplied(ctx context.Context, id string, failed []*Participant) error {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	for _, p := range failed {
		for attempt := 1; ; attempt++ {
			err := checkApplied(ctx, id, p)
			if err == nil || errors.Is(err, route.ErrMoved) { // a cutover waits for all redo records
				break
			}
			delay := retry.Backoff{Min: resolveRetryDelay, Max: 10 * resolveRetryDelay}.Delay(attempt)
			if p.Primary == nil || retry.Sleep(ctx, delay) != nil {
				return fmt.Errorf("%s: %w", p.name(), err)
			}
		}
	}
	return nil
}

// checkApplied returns nil if a participant's primary durably lacks the redo record.
func checkApplied(ctx context.Context, id string, p *Participant) error {
	if p.Primary == nil {
		return errNoPrimaryLookup
	}
	primary, err := p.Primary(ctx)
	if err != nil {
		return err
	}
	c, err := primary.GetOverflow(ctx)
	if err != nil {
		return err
	}
	defer c.Release()
	// A replica can lack the record because it lags, and a restarted server because of a commit
	// that no replica has. The barrier excludes both for the second count.
	count := redo.CountRecord(id)
	for _, sql := range slices.Concat([]string{count}, redo.Barrier("barrier-"+rand.Text()), []string{count}) {
		_, rows, err := c.QueryAll(ctx, sql)
		if err != nil {
			_ = c.Close() // it may have a transaction
			return err
		}
		if sql == count && (len(rows) != 1 || rows[0][0].String() != "0") {
			return errRecordRemains
		}
	}
	return nil
}

func participantNames(parts []Participant) []string {
	out := make([]string, len(parts))
	for i := range parts {
		out[i] = parts[i].name()
	}
	return out
}
