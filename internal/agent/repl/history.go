package repl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// checkExecuted calls checkHistory with the server's executed position.
func (r *Repl) checkExecuted(ctx context.Context, src Source) error {
	st, err := r.state(ctx)
	if err != nil {
		return err
	}
	return r.checkHistory(ctx, text(st.Executed), src)
}

// checkReceived calls checkHistory with the server's received position, or with its executed
// position if the former is unknown.
func (r *Repl) checkReceived(ctx context.Context, src Source) error {
	current, err := r.progress(ctx)
	if err != nil || current.Received == nil {
		return errors.Join(err, r.checkExecuted(ctx, src))
	}
	return r.checkHistory(ctx, *current.Received, src)
}

// checkHistory fails if the given position has transactions that the source lacks. It retries for
// up to historyCheckTimeout, because a new primary may still be applying its relay log.
func (r *Repl) checkHistory(ctx context.Context, current string, src Source) error {
	localPos, err := gtid.Parse(r.fl.Kind(), current)
	if err != nil {
		return fmt.Errorf("read the server's position: %w", err)
	}
	// An empty server is compatible with any source, which then need not be reachable.
	if localPos.Empty() {
		return nil
	}
	source, addr := r.dialSource(src)
	defer source.Close()
	ctx, cancel := context.WithTimeout(ctx, historyCheckTimeout)
	defer cancel()
	backoff := retry.Backoff{Min: minSourcePollDelay, Max: maxSourcePollDelay}
	for attempt := 1; ; attempt++ {
		missingGTIDs, err := r.missingOnSource(ctx, localPos, source)
		if err != nil {
			return fmt.Errorf("compare the server's history with that of its new source: %w", err)
		}
		if missingGTIDs == "" {
			return nil
		}
		// Stop before the deadline can interrupt a query, so that the error names the missing
		// transactions.
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < 2*remoteQueryBudget ||
			retry.Sleep(ctx, backoff.Delay(attempt)) != nil {
			return r.missingOnSourceError(ctx, source, addr, localPos, missingGTIDs)
		}
	}
}

// missingOnSourceError returns the error for a source that has not executed missingGTIDs. It
// advises rebuilding this server only if the source is known not to have received them either.
func (r *Repl) missingOnSourceError(
	ctx context.Context, source *dba.DB, addr string, localPos gtid.Position, missingGTIDs string,
) error {
	sourceReceived := fact.Unknown
	if current, err := (&Repl{db: source, fl: r.fl}).progress(ctx); err == nil && current.Received != nil {
		if received, err := gtid.Parse(r.fl.Kind(), *current.Received); err == nil {
			sourceReceived = received.Contains(localPos)
		}
	}
	switch sourceReceived {
	case fact.True:
		return fmt.Errorf("%s has received but not yet applied %s; no action is needed, replication starts once they "+
			"are applied: %w", addr, missingGTIDs, ErrRefused)
	case fact.False:
		return fmt.Errorf("the server has errant transactions that %s lacks: %s; save them if needed, then rebuild "+
			"the server from a clone: %w", addr, missingGTIDs, ErrRefused)
	}
	return fmt.Errorf("%s has not executed %s and does not report whether it received them; keep this server's data, "+
		"which may be needed, until that server is primary: %w", addr, missingGTIDs, ErrRefused)
}

// missingOnSource returns the GTIDs in localPos that the source lacks, or "" if there are none.
func (r *Repl) missingOnSource(ctx context.Context, localPos gtid.Position, source *dba.DB) (string, error) {
	st, err := ReadState(ctx, source, r.fl)
	if err != nil {
		return "", err
	}
	sourcePos, err := gtid.Parse(r.fl.Kind(), text(st.Executed))
	if err != nil {
		return "", fmt.Errorf("read the position of the source: %w", err)
	}
	diff, err := localPos.Subtract(sourcePos)
	// On MySQL, a replica can have a transaction that its source still owns while it waits for an
	// ACK. The executed position omits it.
	if err == nil && !diff.Empty() && !r.fl.IsMariaDB() {
		waiting, cause := r.ownedGTIDs(ctx, source)
		if cause == nil {
			sourcePos, cause = sourcePos.Union(waiting)
		}
		if cause != nil {
			return "", cause
		}
		diff, err = localPos.Subtract(sourcePos)
	}
	if err != nil || diff.Empty() {
		return "", err
	}
	return diff.String(), nil
}
