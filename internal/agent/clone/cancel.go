package clone

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// cancelTimeout bounds the cancellation of a clone. donorCancelTimeout is the part of it spent
	// on a responsive donor.
	cancelTimeout      = 45 * time.Second
	donorCancelTimeout = 30 * time.Second
	// donorLossGracePeriod is how long the recipient gets to close its connections to a donor that
	// has just died.
	donorLossGracePeriod = 2 * time.Second
	// cancelPollInterval is how often a canceled clone is checked for completion.
	cancelPollInterval = 50 * time.Millisecond
)

// These queries select the CLONE INSTANCE thread on a MySQL recipient, and the donor threads that
// send data to the querying host.
const (
	receivingThreads = "SELECT id FROM information_schema.processlist WHERE info LIKE 'CLONE INSTANCE FROM%'"
	sendingThreads   = "SELECT id FROM information_schema.processlist WHERE command = 'clone' AND host LIKE " +
		"CONCAT(SUBSTRING_INDEX(USER(), '@', -1), ':%')"
)

// mayBeCloning reports whether the server may be running a clone. MySQL continues CLONE INSTANCE
// after its client disconnects, so no agent need be waiting for it.
func (c *Cloner) mayBeCloning() bool {
	_, err := c.cfg.Server.Find()
	return err == nil && !c.cfg.Server.Binary().Flavor.IsMariaDB()
}

// cancelServerClone cancels the clone that a MySQL server is running and waits for it to end.
//
// It interrupts the clone at the donor. KILL on the recipient races with the statement to close the
// donor connection and can then spin forever (seen on 9.7 on a busy machine). That also hangs the
// process list and blocks further clones until the server restarts. KILL on the recipient is
// therefore used only if the donor is down or unresponsive.
func (c *Cloner) cancelServerClone(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	res, err := c.cfg.DB.Query(ctx, "SELECT @@clone_valid_donor_list")
	if err != nil {
		return fmt.Errorf("query the server's last clone donor: %w", err)
	}
	donors := strings.Split(res.Text(0, 0), ",") // a relay may precede the donor
	donor := c.dial(donors[len(donors)-1])
	defer donor.Close()
	if c.waitForCloneEnd(ctx, donorCancelTimeout, func(ctx context.Context) error {
		return killQueries(ctx, donor, sendingThreads)
	}) == nil {
		return nil
	}
	if c.waitForCloneEnd(ctx, donorLossGracePeriod, nil) == nil {
		return nil
	}
	if err = killQueries(ctx, c.cfg.DB, receivingThreads); err == nil {
		err = c.waitForCloneEnd(ctx, cancelTimeout, nil)
	}
	if err != nil {
		return fmt.Errorf("cancel the server's running clone (restart the server if this persists): %w", err)
	}
	return nil
}

// waitForCloneEnd polls until the server is running no clone. If onRunning is not nil, it is called
// after each poll that finds one, and its error ends the wait.
func (c *Cloner) waitForCloneEnd(
	ctx context.Context, limit time.Duration, onRunning func(context.Context) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return retry.Poll(ctx, cancelPollInterval, func() (bool, error) {
		res, err := c.cfg.DB.Query(ctx, receivingThreads)
		if err != nil || len(res.Rows) == 0 {
			return true, err
		}
		if onRunning != nil {
			return false, onRunning(ctx)
		}
		return false, nil
	})
}

// killQueries runs KILL QUERY for each thread ID that the threads query returns.
func killQueries(ctx context.Context, server *dba.DB, threads string) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	res, err := server.Query(ctx, threads)
	if err != nil {
		return err
	}
	for i := range res.Rows {
		// Ignore the error: the thread may have just exited.
		_ = server.Exec(ctx, "KILL QUERY "+res.Text(i, 0))
	}
	return ctx.Err()
}
