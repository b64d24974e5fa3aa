package txresolver

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// errUndecided means that the coordinator's transaction is in the middle of its commit.
var errUndecided = errors.New("the coordinator is committing")

// coordinatorLockTimeout is how long an abort waits for the coordinator's transaction, which may be
// committing.
const coordinatorLockTimeout = 2 * time.Second

// resolveDecision returns a transaction's decision from the coordinator's shard, and records an
// abort if there is none. The result is durable under that shard's durability policy. For an
// aborted transaction, it also kills the connection on the coordinator's server.
func (r *Resolver) resolveDecision(ctx context.Context, h *header) (redo.Decision, error) {
	v, err := r.decide(ctx, h)
	if ctx.Err() == nil {
		r.recordReachability(h.coordinator, err == nil || errors.Is(err, errUndecided))
	}
	return v, err
}

// decide implements resolveDecision without recording the shard's reachability.
func (r *Resolver) decide(ctx context.Context, h *header) (redo.Decision, error) {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timings.RemoteTimeout)
	defer cancel()
	c, err := r.dialShard(ctx, h.coordinator)
	if err != nil {
		return "", err
	}
	defer c.Close()
	v, err := settle(coordinatorLog{ctx, c, h})
	if err == nil && v == redo.Abort {
		err = killCoordinatorConn(ctx, c, h)
	}
	if err != nil {
		return "", fmt.Errorf("decide %s on %s: %w", h.txnID, h.coordinator, err)
	}
	return v, nil
}

// dialShard connects to a shard's primary as a peer, whose writes a stale primary rejects. A shard
// whose data has moved to other shards locks the gateways' accounts, but not this one, because it
// still holds its decisions.
func (r *Resolver) dialShard(ctx context.Context, shard string) (*client.Conn, error) {
	addr, err := r.cfg.Shards.Primary(ctx, shard)
	if err != nil {
		return nil, fmt.Errorf("find the primary of %s: %w", shard, err)
	}
	return dial(ctx, "tcp", addr, r.cfg.Peer, coordinatorLockTimeout)
}

// coordinatorLog is the decisionLog of one exchange with the coordinator's primary.
type coordinatorLog struct {
	ctx  context.Context
	conn *client.Conn
	txn  *header
}

func (l coordinatorLog) read() (redo.Decision, error) {
	rows, err := query(l.ctx, l.conn, redo.PeerSelectDecision(l.txn.txnID))
	if err != nil || len(rows) == 0 {
		return "", err
	}
	return redo.Decision(rows[0][0]), nil
}

func (l coordinatorLog) insertAbort() error {
	shards := []string{l.txn.coordinator, l.txn.participant}
	_, err := l.conn.Exec(l.ctx, redo.PeerInsertAbort(l.txn.txnID, shards))
	return err
}

func (l coordinatorLog) barrier() error { return barrier(l.ctx, l.conn) }

// barrier waits until every commit that is visible on the server has received its semi-sync ACK.
func barrier(ctx context.Context, c *client.Conn) error {
	if err := checkNotBlocked(ctx, c); err != nil {
		return err
	}
	for _, sql := range redo.PeerBarrier("barrier-" + rand.Text()) {
		if _, err := c.Exec(ctx, sql); err != nil {
			return fmt.Errorf("wait for earlier commits: %w", err)
		}
	}
	return nil
}

// checkNotBlocked fails if a commit has been blocked for 2 s. A barrier would block too, and would
// keep its server connection after the timeout. Repeated attempts would exhaust max_connections, so
// that no replica could connect to end the wait.
func checkNotBlocked(ctx context.Context, c *client.Conn) error {
	fl, _, err := flavor.Detect(c.ServerVersion())
	if err != nil {
		return err
	}
	rows, err := query(ctx, c, redo.PeerSelectSlowCommits())
	if err != nil {
		return fmt.Errorf("check for blocked commits: %w", err)
	}
	for _, row := range rows {
		if fl.IsStuckCommit(row[1]) {
			return fmt.Errorf("commits on the server are blocked (connection %s: %s)", row[0], row[1])
		}
	}
	return nil
}

// killCoordinatorConn kills the coordinator's transaction if a stalled gateway still has it open.
// The transaction can no longer commit but still holds its locks.
func killCoordinatorConn(ctx context.Context, c *client.Conn, h *header) error {
	killed, err := query(ctx, c, redo.PeerKillTransaction(h.coordConnID, h.ageNow().Microseconds()))
	if err != nil && !errno.Is(err, errno.NoSuchThread) {
		return fmt.Errorf("kill the coordinator's transaction: %w", err)
	}
	if len(killed) == 0 {
		return nil
	}
	for {
		rows, err := query(ctx, c, redo.PeerSelectSession(h.coordConnID))
		if err != nil {
			return fmt.Errorf("find the coordinator's connection: %w", err)
		}
		if len(rows) == 0 {
			return nil
		}
		if retry.Sleep(ctx, killPollInterval) != nil {
			return fmt.Errorf("wait for the coordinator's connection to close: %w", ctx.Err())
		}
	}
}

// killPollInterval is the interval between checks for a killed connection, which normally exits
// within milliseconds.
const killPollInterval = 10 * time.Millisecond
