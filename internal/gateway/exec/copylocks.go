package exec

import (
	"context"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// copyLocks collects the queries that have locked rows on the first copy of a reference table. See
// plan.Plan.LocksCopies.
type copyLocks struct {
	mu      sync.Mutex
	queries []copyLock
}

type copyLock struct {
	database string
	sql      []byte
}

// note adds the queries of a route if it locks only reference tables. c may be nil.
func (c *copyLocks) note(route *plan.Route, queries ...[]byte) {
	if c == nil || !route.Lock || route.Dest.Kind != plan.DestAny {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, sql := range queries {
		c.queries = append(c.queries, copyLock{database: route.Database, sql: sql})
	}
}

// lockCopies repeats the collected queries on the other shards. It must follow the rest of the
// statement, which may be reading from the same connections.
func (e *Executor) lockCopies(ctx context.Context) error {
	if e.session.TablesLocked() { // no other session has row locks
		return nil
	}
	for _, lock := range e.copyLocks.queries {
		shards, err := e.session.Shards(lock.database)
		if err != nil {
			return err
		}
		// The first copy has put the exclusive lockers in one order, so the others need none.
		var others []ShardRef
		for _, shard := range shards[1:] {
			// No transaction can commit with the locks of a shard that is down.
			if ref := (ShardRef{lock.database, shard.Name}); e.session.IsUp(ref) {
				others = append(others, ref)
			}
		}
		if err := fanout.Earliest(MaxParallel, others, func(_ int, ref ShardRef) error {
			query := Query{SQL: lock.sql, Lock: true, Internal: true, Optional: true}
			err := ForEachRow(ctx, e.session, ref, query, func([][]byte) error { return nil })
			// IsUp knows of an outage only after a statement has met it.
			if survivesOutage(err) {
				return e.session.Interrupted()
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// survivesOutage reports whether a query has failed because its shard is down, and the transaction
// has survived that.
func survivesOutage(err error) bool {
	if errcode.Has(err, errcode.TxnRolledBack) {
		return false
	}
	has := func(code errcode.Code) bool { return errcode.Has(err, code) }
	outages := []errcode.Code{errcode.NoPrimary, errcode.ServerUnreachable, errcode.ServerLost, errcode.ServerStalled}
	return slices.ContainsFunc(outages, has)
}
