package txn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/retry"
)

const (
	// resolveTimeout is how long a client waits for the outcome of an in-doubt commit. It covers a
	// worst-case emergency reparent and is well below the minute for which decisions are retained.
	resolveTimeout = 15 * time.Second
	// resolveRetryDelay is the delay between attempts. The shard record may name a primary that is
	// already fenced or not yet writable.
	resolveRetryDelay = 20 * time.Millisecond
	// errnoDuplicate on inserting a decision means that one already exists.
	errnoDuplicate = 1062
)

// errNoPrimaryLookup means that an in-doubt commit cannot be resolved because Participant.Primary
// is nil.
var errNoPrimaryLookup = errors.New("cannot locate the coordinator's primary to resolve the commit")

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
	if committed, err := confirmed(); committed || err != nil {
		return redo.Commit, err
	}
	_, err = primary.ExecOverflow(ctx, []byte(redo.InsertDecision(id, redo.Abort, all)))
	if my, ok := errors.AsType[*wire.MySQLError](err); !ok || my.Errno != errnoDuplicate {
		return redo.Abort, err
	}
	// A decision was recorded concurrently, and it is final.
	if committed, err := confirmed(); committed || err != nil {
		return redo.Commit, err
	}
	return redo.Abort, nil
}

func participantNames(parts []Participant) []string {
	out := make([]string, len(parts))
	for i := range parts {
		out[i] = parts[i].name()
	}
	return out
}
