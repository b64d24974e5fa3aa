package txresolver

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// A transaction that waits in the hold step has survived its gateway, with its rows and locks. The
// resolver signals the decision to it and replays nothing.

// errHoldRemains means that the resolver has signaled the decision to a transaction in the hold
// step, but the transaction was still open when the resolver stopped waiting. For example, its
// commit waits for a semi-sync ACK.
var errHoldRemains = errors.New("the transaction has not ended since it got its decision")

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

// holdReplay leaves the replay on c in the hold step, so that its locks outlast this agent, and
// then resolves it.
func (j *job) holdReplay(ctx context.Context, c *client.Conn) (redo.Decision, error) {
	call, err := c.Query(ctx, j.steps(c).Hold(j.header.txnID, redo.NewTicket(0, rand.Text())))
	if err == nil {
		for call.Next() {
		}
		err = call.Err()
	}
	if err != nil {
		return "", fmt.Errorf("hold the replay of %s: %w", j.header.txnID, err)
	}
	// A signal lasts only while the resolver can wait for the step, so the step must show itself.
	limited, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	observer, err := dial(limited, j.r.cfg.Network, j.r.cfg.Addr, j.login, time.Second)
	if err != nil {
		return "", err
	}
	err = retry.Poll(limited, killPollInterval, func() (bool, error) {
		rows, err := query(limited, observer, redo.SelectHolds([]string{j.header.txnID}))
		return err == nil && rows[0][0] != "", err
	})
	_ = observer.Close()
	if err != nil { // it has only read
		return "", fmt.Errorf("hold the replay of %s: %w", j.header.txnID, err)
	}
	return j.endHold(ctx)
}

// ReleaseLocks ends the replays of BeforeOpen. They survive a fence and a restart of the agent, and
// would block replication. Call it after Stop, before the server becomes a replica.
func (r *Resolver) ReleaseLocks(ctx context.Context, db *dba.DB) error {
	if r.released.Load() {
		return nil
	}
	records, err := r.listAsAdmin(ctx, db)
	if errno.IsMissingTable(err) { // the server has not been set up or cloned yet
		return nil
	}
	for i := 0; err == nil && i < len(records); i++ {
		err = killHold(ctx, db, records[i][0])
	}
	if err != nil {
		return fmt.Errorf("end the replays of cross-shard transactions: %w", err)
	}
	r.released.Store(true)
	return nil
}

// killHold kills the connection that is in a transaction's hold step, if any. The process list
// cannot identify it, because it shows the procedure's definer.
func killHold(ctx context.Context, db *dba.DB, txnID string) error {
	res, err := db.Query(ctx, redo.SelectHolder(txnID)+", VERSION()")
	if err != nil || res.Text(0, 0) == "" {
		return err
	}
	id, idErr := strconv.ParseUint(res.Text(0, 0), 10, 64)
	fl, _, err := flavor.Detect(res.Text(0, 1))
	if err = errors.Join(err, idErr); err != nil {
		return err
	}
	if err = db.Exec(ctx, fl.Kill(id)); errno.Is(err, errno.NoSuchThread) {
		return nil
	}
	return err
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
	if err == nil || errors.Is(err, errHoldRemains) {
		// The record remains after a rollback, or if the transaction was killed meanwhile. Only its
		// row lock proves that the transaction exists.
		j.header.age, j.decision = 0, v // its connection must not be killed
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
	var rows [][]string
	_, err := c.Exec(ctx, redo.Signal(txnID, v, r.keys()...))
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
