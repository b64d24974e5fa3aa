package session

import (
	"cmp"
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const (
	// maxBatchWait is how long a statement waits for replicas. It then runs, because most jobs
	// survive being slow, but not an error.
	maxBatchWait      = 10 * time.Second
	batchPollInterval = 50 * time.Millisecond
)

// batchPacer makes a session's batch writes wait while replicas lag.
type batchPacer struct {
	s *Session
	// unpaced has the databases of the last batch write that could not wait, because its
	// transaction held locks. The next transaction waits instead. Otherwise a job whose
	// transactions begin with a read would never yield.
	unpaced []string
}

// await returns nil if st may go on, and errRestart after a wait. It must precede the gate and the
// fence, so that no cutover or DDL waits for a statement that is itself waiting.
func (b *batchPacer) await(st *statement) error {
	if !st.ticket.Batch || st.hasAwaitedReplicas {
		return nil
	}
	s := b.s
	written := b.writtenDatabases(st)
	if s.back.Tx.OnServers() {
		if written != nil {
			b.unpaced = written
		}
		return nil
	}
	var shards []*discovery.Shard
	switch {
	case written != nil:
		shards = b.shardsOfWrite(st, written)
	case !st.local && !s.autocommits():
		shards = shardsOfDatabases(st.snap, b.unpaced)
	default:
		return nil
	}
	b.unpaced = nil
	lagging := b.lagging(shards)
	if lagging == nil {
		return nil
	}

	st.hasAwaitedReplicas = true
	s.gate.EndTxn() // the next attempt announces the transaction again
	s.planning.release()
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), maxBatchWait)
	defer cancel()
	for lagging != nil && retry.Sleep(ctx, batchPollInterval) == nil {
		lagging = b.lagging(shards)
	}
	if lagging != nil {
		st.ticket.Warn(errcode.New(errcode.BatchDelayed, maxBatchWait, lagging.Alias))
	}
	// The transaction has yet to reach a server, and must not be rolled back because of this wait.
	s.back.Tx.Age.Restart()
	return cmp.Or(s.back.Interrupted(), errRestart)
}

// lagging asks about every shard, so that all of them are measured during the same wait.
func (b *batchPacer) lagging(shards []*discovery.Shard) (replica *discovery.Endpoint) {
	for _, sh := range shards {
		replica = cmp.Or(replica, b.s.shared.Backend.Replicas.Lagging(sh))
	}
	return replica
}

// writtenDatabases returns the databases of st if it changes rows, and otherwise nil.
func (b *batchPacer) writtenDatabases(st *statement) []string {
	if load, ok := st.tree.(*parse.LoadDataStmt); ok {
		return []string{cmp.Or(load.Table.Schema.Name, b.s.back.Route.Scope.Database)}
	}
	if st.local || !st.plan.Writes() || st.plan.Class == plan.DDL {
		return nil
	}
	return st.plan.Databases
}

// shardsOfWrite returns the shards that st may change, as far as they are known before it runs.
func (b *batchPacer) shardsOfWrite(st *statement, databases []string) []*discovery.Shard {
	if st.local || st.plan.Fast == nil {
		return shardsOfDatabases(st.snap, databases)
	}
	var params []vindex.Value
	if st.prepared != nil {
		var err error
		if params, err = st.prepared.Values(&b.s.buf.execute); err != nil {
			return nil // runForwarded reports it
		}
	}
	// The statement is routed again when it runs, and its key must count as one use.
	router := &b.s.back.Route
	keys := router.Keys
	router.Keys = nil
	sh, err := router.Find(st.snap, st.plan.Fast, st.sql, st.slots, params)
	router.Keys = keys
	if err != nil {
		return shardsOfDatabases(st.snap, databases)
	}
	return []*discovery.Shard{sh}
}

func shardsOfDatabases(snap *discovery.Snapshot, names []string) (shards []*discovery.Shard) {
	for _, name := range names {
		if db := snap.Databases[name]; db != nil {
			shards = append(shards, db.Shards...)
		}
	}
	return shards
}
