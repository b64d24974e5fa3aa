package txresolver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// A transaction that waits in the hold step has survived its gateway, with its rows and locks. The
// resolver signals the decision to it and replays nothing.

// errHoldRemains means that a transaction has not ended after its decision was signaled. Its commit
// may be waiting for a semi-sync ACK.
var errHoldRemains = errors.New("the transaction has not ended since it got its decision")

// abandonedInHold reports whether the transaction waits for a gateway that is gone or too slow.
func (h *header) abandonedInHold(t Timings) bool {
	return h.hold == redo.HoldOrphaned || h.hold == redo.HoldWaiting && h.age >= t.KillAfter
}

// readHolds sets the hold state of the records.
func (r *Resolver) readHolds(ctx context.Context, heads []header) error {
	ids := make([]string, len(heads))
	for i, h := range heads {
		ids[i] = h.txnID
	}
	rows, err := r.queryLocal(ctx, redo.SelectHolds(ids))
	if err != nil {
		return fmt.Errorf("read the state of prepared transactions: %w", err)
	}
	for i, state := range rows[0] {
		heads[i].hold = state
	}
	return nil
}

// endHold resolves a transaction in the hold step.
func (j *job) endHold(ctx context.Context) (redo.Decision, error) {
	j.markReady()
	v, err := j.r.resolveDecision(ctx, &j.header)
	if err != nil && j.r.acquireWaitSlot(j) {
		v, err = j.waitForDecision(ctx)
	}
	if err == nil {
		err = j.signal(ctx, v)
	}
	if err == nil {
		// The record remains after a rollback, or if the transaction was killed meanwhile.
		j.header.age = 0 // its connection must not be killed
		_, err = j.replayOrDrop(ctx)
	}
	return v, err
}

// signal sends a decision to the hold step. It does not start after Stop.
func (j *job) signal(ctx context.Context, v redo.Decision) error {
	j.r.commits.RLock()
	defer j.r.commits.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	c, err := dial(ctx, j.r.cfg.Network, j.r.cfg.Addr, j.login, time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	return j.r.signal(ctx, c, j.header.txnID, v)
}

// signal sends a decision to the hold step on c, and waits for the step to end.
func (r *Resolver) signal(ctx context.Context, c *client.Conn, txnID string, v redo.Decision) error {
	const waitSeconds = 2 // the step checks for signals at least once a second
	var keys [][]byte
	for _, password := range r.cfg.App.Accepted() {
		keys = append(keys, redo.Key(password))
	}
	var rows [][]string
	_, err := c.Exec(ctx, redo.Signal(txnID, v, keys...))
	if err == nil {
		rows, err = query(ctx, c, redo.AwaitHold(txnID, waitSeconds))
	}
	if err == nil && rows[0][0] != "1" {
		err = errHoldRemains
	}
	if err != nil {
		return fmt.Errorf("signal %s to %s: %w", v, txnID, err)
	}
	return nil
}

// abortOrphan rolls back a transaction in the hold step if its gateway is gone.
func (r *Resolver) abortOrphan(ctx context.Context, c *client.Conn, txnID string) error {
	rows, err := query(ctx, c, redo.SelectHolds([]string{txnID}))
	if err != nil || rows[0][0] != redo.HoldOrphaned {
		return err
	}
	return r.signal(ctx, c, txnID, redo.Abort)
}
