package schematrack

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// bufferTimeout is how long statements are buffered after the last announcement of a cutover. It
// releases them if the control node dies.
const bufferTimeout = 5 * time.Second

// Cutovers tracks the cutovers of online schema changes. It buffers new statements during one, so
// that none sees some shards before and others after it. It rejects a transaction that is older
// than a cutover and then uses the table, because its snapshot can lack rows of the new table.
type Cutovers struct {
	mu    sync.Mutex
	state atomic.Pointer[cutoverState]
}

// cutoverState is immutable.
type cutoverState struct {
	epoch     uint64 // counts the finished swaps
	buffering bool   // some cutover is in progress
	tables    map[Name]cutover
}

// cutover describes the latest cutover of a table.
type cutover struct {
	names []string // the table, and the parents and children of its foreign keys
	// users reach the table. buffered also has those that reach the other names.
	users, buffered *dependents
	// released is closed when the cutover ends, and nil afterward.
	released chan struct{}
	expiry   *time.Timer
	swapping bool
	// onlyWrites is true while statements that do not change the tables may pass.
	onlyWrites bool
	// swappedAt is the epoch that began with the table's last swap.
	swappedAt uint64
}

func (x *cutover) findDependents(db *catalog.Database) {
	x.users = dependentsOf(db, x.names[0])
	x.buffered = x.users
	if len(x.names) > 1 {
		x.buffered = dependentsOf(db, x.names...)
	}
}

// refresh makes the cutovers that are in progress in a database use its new schema.
func (c *Cutovers) refresh(db *catalog.Database) {
	c.mu.Lock()
	defer c.mu.Unlock()
	current := c.state.Load()
	if current == nil || !current.buffering {
		return
	}
	next := *current
	next.tables = maps.Clone(current.tables)
	for key, x := range next.tables {
		if key.Database == db.Name && x.released != nil {
			x.findDependents(db)
			next.tables[key] = x
		}
	}
	c.state.Store(&next)
}

// Apply applies an announced phase of a cutover. k is the database's schema, or nil.
func (c *Cutovers) Apply(change bus.SchemaChange, db *catalog.Database) {
	key := Name{change.Database, change.Names[0]} // the others are related tables
	c.mu.Lock()
	defer c.mu.Unlock()
	// Statements read the state without a lock, so it is replaced as a whole.
	next := cutoverState{tables: map[Name]cutover{}}
	if current := c.state.Load(); current != nil {
		next.epoch = current.epoch
		next.tables = maps.Clone(current.tables)
	}
	x := next.tables[key]
	x.names = change.Names
	x.findDependents(db)
	if x.expiry != nil {
		x.expiry.Stop()
	}
	if change.Phase == bus.Release {
		// The statements must find the new state when they start again.
		if x.released != nil {
			defer close(x.released)
		}
		// Once the swap has begun, the agents may complete it without the control node. A gateway
		// that missed its announcement learns of it from Succeeded.
		if x.swapping || change.Succeeded {
			next.epoch++
			x.swappedAt = next.epoch
		}
		x.released, x.expiry, x.swapping = nil, nil, false
	} else {
		if x.released == nil {
			x.released = make(chan struct{})
		}
		x.swapping = x.swapping || change.Phase == bus.Swap
		x.onlyWrites = change.Phase == bus.BufferWrites && !x.swapping
		release := change
		release.Phase = bus.Release
		x.expiry = time.AfterFunc(bufferTimeout, func() { c.Apply(release, db) })
	}
	next.tables[key] = x
	for _, x := range next.tables {
		next.buffering = next.buffering || x.released != nil
	}
	c.state.Store(&next)
}

// Observer is one session's view of the cutovers. The zero value has seen none.
type Observer struct {
	state *cutoverState // when the running statement began
	epoch uint64        // when the transaction began
	inTxn bool
}

// Observe must be called before each statement reads the catalog. inTxn says whether the session
// has a transaction on a server.
func (c *Cutovers) Observe(o *Observer, inTxn bool) {
	o.state = c.state.Load()
	o.inTxn = inTxn
	// The last statement that starts outside a transaction is the one that begins it on a server.
	if o.state != nil && !inTxn {
		o.epoch = o.state.epoch
	}
}

// MayApply reports whether Admit must be called for the running statement. It does not allocate.
func (o *Observer) MayApply() bool {
	return o.state != nil && (o.state.buffering || o.epoch != o.state.epoch)
}

// Admit decides about the running statement, which uses the given objects. If it reaches a table
// that is being cut over, Admit waits until that ends or ctx is done. The statement must then start
// again with the new catalog. Without a wait, an error is errcode.TxnRolledBack, and the caller
// must roll the transaction back.
func (o *Observer) Admit(ctx context.Context, uses Uses) (waited bool, err error) {
	for table, x := range o.state.tables {
		// A transaction is never buffered, because the cutover may be waiting for its locks.
		if o.inTxn {
			olderThanSwap := x.swapping || x.swappedAt > o.epoch
			if olderThanSwap && x.users.reachedBy(uses, table.Database) {
				return false, errcode.New(errcode.TxnRolledBack, "table "+table.Name+" was altered after it began")
			}
			continue
		}
		relevant := uses
		if x.onlyWrites {
			relevant.Tables = uses.Written
		}
		if x.released == nil || !x.buffered.reachedBy(relevant, table.Database) {
			continue
		}
		select {
		case <-x.released:
			return true, nil
		case <-ctx.Done():
			return true, ctx.Err()
		}
	}
	return false, nil
}

// Receive handles an announcement. Statements are released only once the catalog has the new
// definition, or must wait for it.
func (t *Tracker) Receive(ctx context.Context, c bus.SchemaChange) {
	t.mu.Lock()
	defer t.mu.Unlock()
	db := t.database(c.Database)
	changesSchema := c.Phase == "" || c.Phase == bus.Release && c.Succeeded
	if db != nil && changesSchema {
		t.apply(ctx, db, c)
	}
	if c.Phase != "" && len(c.Names) > 0 {
		t.Cutovers.Apply(c, t.targets.Current().Catalog.Database(c.Database))
	}
}
