package sqlfuzz

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

// replayer makes each participant of a cross-shard commit lose its transaction after the decision,
// and runs the agents' resolvers, which replay it. Only one commit may run at a time.
type replayer struct {
	t      *testing.T
	shards map[string]*resolvedShard // by KEYSPACE/SHARD
	// count is the number of commits with a replay.
	count atomic.Int64
	// isOff lets commits run as usual.
	isOff atomic.Bool
	// beforeLoss runs while the participants have their locks, and afterLoss when they have lost
	// them.
	beforeLoss, afterLoss atomic.Pointer[func()]
	// staysOpen selects the replay that follows a KILL, instead of that after a crash.
	staysOpen atomic.Bool
}

type resolvedShard struct {
	*txresolver.Resolver
	addr string
	db   *dba.DB
}

// Primary implements txresolver.Shards.
func (r *replayer) Primary(_ context.Context, shard string) (string, error) {
	return r.shards[shard].addr, nil
}

// attach starts a resolver for each server of c. r may be nil.
func (r *replayer) attach(t *testing.T, creds credentials.Credentials, c *cluster) {
	if r == nil {
		return
	}
	r.t = t
	r.shards = map[string]*resolvedShard{}
	timings := txresolver.DefaultTimings()
	timings.Poll = 250 * time.Millisecond
	timings.Collect = time.Second
	timings.BusyPoll = timings.Poll
	timings.Grace = time.Minute // a slow test must not lose its transaction before the decision
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, keyspace := range []string{script.Unsharded, script.Sharded} {
		ranges, err := vindex.SplitEven(len(c.serversOf(keyspace)))
		must(t, err)
		for i, s := range c.serversOf(keyspace) {
			execute(t, s.conn, "DELETE FROM _pelorus.redo", "DELETE FROM _pelorus.decision")
			shard := &resolvedShard{addr: s.Addr, db: dba.Open(dba.Config{Network: "tcp", Addr: s.Addr, User: "root"})}
			shard.Resolver = txresolver.New(txresolver.Config{
				Network: "tcp", Addr: s.Addr, App: creds.App, Admin: creds.DBA, Shards: r,
				Peer:    credentials.ClusterPeerOf(creds.App),
				Log:     slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})),
				Timings: timings,
			})
			r.shards[keyspace+"/"+ranges[i].Name()] = shard
			running.Go(func() {
				shard.Run(t.Context())
				shard.Close()
				shard.db.Close()
			})
		}
	}
}

// hooks returns gateway.Config.CommitHooks. r may be nil.
func (r *replayer) hooks() *txn.Hooks {
	if r == nil {
		return nil
	}
	return &txn.Hooks{
		At:     r.at,
		Active: func(f txn.Fault) bool { return !r.isOff.Load() && (f == txn.NoHold || f == txn.LoseParticipants) },
	}
}

func (r *replayer) at(step string) {
	switch step {
	case "decided":
		if f := r.beforeLoss.Load(); f != nil {
			(*f)()
		}
		for _, shard := range r.shards {
			shard.Stop()
		}
	case txn.StepLost:
		r.count.Add(1)
		if f := r.afterLoss.Load(); f != nil {
			(*f)()
		}
		for _, shard := range r.shards {
			if !r.staysOpen.Load() {
				// Unlike a crash, a disconnect leaves the transaction until the server notices it.
				_, err := shard.db.Query(r.t.Context(), "SELECT seq FROM _pelorus.redo FOR UPDATE")
				if err = errors.Join(err, shard.BeforeOpen(r.t.Context(), shard.db, hangTimeout)); err != nil {
					r.t.Errorf("replay: %v", err)
				}
			}
			shard.Start()
		}
	}
}

// awaitFailing returns the one transaction whose replay has been refused, with its resolver. That
// is nil if done is closed first.
func (r *replayer) awaitFailing(t *testing.T, done <-chan struct{}) (found txresolver.Transaction, _ *resolvedShard) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	must(t, retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
		for _, shard := range r.shards {
			// A resolver that is stopped lists nothing.
			if list, _ := shard.List(ctx); len(list) == 1 && list[0].ReplayFailed {
				found = list[0]
				return true, nil
			}
		}
		select {
		case <-done:
			return true, nil
		default:
			return false, nil
		}
	}))
	return found, r.shards[found.Participant]
}
