package repl

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
)

// HasAcker reports whether the server counts a connected semi-sync replica.
func (r *Repl) HasAcker(ctx context.Context) (bool, error) {
	plugin, _, err := r.semiSync(ctx)
	if err != nil || plugin == nil {
		return false, err
	}
	return r.hasAcker(ctx, plugin)
}

// SuspendWrites fences a semi-sync primary and releases the commits that wait for an ACK, as Fence
// does. It disconnects the replicas first, because the server keeps counting one that is hung. It
// leaves semi-sync enabled. It is idempotent.
func (r *Repl) SuspendWrites(ctx context.Context) error {
	st, err := r.state(ctx)
	if err != nil {
		return err
	}
	if !isReadOnly(st) {
		err := r.session(ctx, func(c fence.Conn) error {
			return killSessions(ctx, c, r.fl.AccountSessionsQuery(r.login.User), func(string) bool {
				return true
			})
		})
		if err != nil {
			return fmt.Errorf("disconnect the replicas: %w", err)
		}
		if err := r.fence(ctx, true); err != nil {
			return err
		}
	}
	// The fence may have disabled semi-sync to release the commits. It must be on again before
	// writes resume.
	semiSync, err := r.readSemiSyncState(ctx)
	if err != nil || isTrue(semiSync.SourceEnabled) {
		return err
	}
	_, err = r.applySemiSync(ctx, semiSync, true, false)
	return err
}

// killSessions runs a query for session IDs and states, and kills the sessions whose state matches.
func killSessions(ctx context.Context, c fence.Conn, query string, match func(state string) bool) error {
	states, err := c.States(ctx, query)
	if err != nil {
		return err
	}
	for id, state := range states {
		if !match(state) {
			continue
		}
		// The session may have ended since it was listed.
		if err := c.Exec(ctx, "KILL CONNECTION "+id); err != nil && !errno.Is(err, errno.NoSuchThread) {
			return err
		}
	}
	return nil
}
