package schematrack

import (
	"context"
	"maps"
	"slices"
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

// holdTimeout replaces bufferTimeout once DDL may be running. It allows a control node to take over
// from a gateway that has died.
const holdTimeout = 15 * time.Second

// Cutovers tracks the cutovers of online schema changes. It buffers new statements during one, so
// that none sees some shards before and others after it. It rejects a transaction that is older
// than a cutover and then uses the table, because its snapshot can lack rows of the new table.
type Cutovers struct {
	mu    sync.Mutex
	state atomic.Pointer[cutoverState]
	// transactions has a *transaction as key for each session that has begun one.
	transactions sync.Map
}

// cutoverState is immutable.
type cutoverState struct {
	epoch     uint64 // counts the finished swaps
	buffering bool   // some cutover is in progress
	tables    map[Name]cutover
	pauses    []*pause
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
	// held is true while open transactions are affected too; see bus.Hold.
	held bool
	// onlyWrites is true while statements that do not change the tables may pass.
	onlyWrites bool
	// copy is nil unless the cutover is a blocking copy that is in progress.
	copy *blockingCopy
	// onlyTxns is true while no statement is buffered for using the tables; see bus.Drain.
	onlyTxns bool
	// holdsTxnsUntil limits how long new transactions wait. Most do not use the table, and must go
	// on if a cutover is slow.
	holdsTxnsUntil time.Time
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
		next.pauses = current.pauses
		next.tables = maps.Clone(current.tables)
	}
	x := next.tables[key]
	x.names = change.Names
	x.findDependents(db)
	if x.expiry != nil {
		x.expiry.Stop()
	}
	ends := change.Phase == bus.Release || change.Phase == bus.Resume
	// The statements must find the new state when they start again. Reads go on after HoldWrites.
	wakes := ends || change.Phase == bus.HoldWrites && !x.onlyWrites
	if wakes && x.released != nil {
		defer close(x.released)
		x.released = nil
	}
	x.held = change.Phase == bus.Hold || change.Phase == bus.HoldWrites
	if ends {
		// Once the swap has begun, the agents may complete it without the control node. A gateway
		// that missed its announcement learns of it from Succeeded.
		if x.swapping || change.Succeeded {
			next.epoch++
			x.swappedAt = next.epoch
		}
		x.expiry = nil
		x.copy = nil
		x.swapping = false
		x.holdsTxnsUntil = time.Time{}
	} else {
		x.onlyTxns = change.Phase == bus.Drain && x.released == nil
		if x.onlyTxns {
			x.holdsTxnsUntil = time.Now().Add(bufferTimeout)
		}
		if x.released == nil {
			x.released = make(chan struct{})
		}
		if change.Phase == bus.BufferWrites {
			x.copy = newBlockingCopy(db, change.Names)
		}
		x.swapping = x.swapping || change.Phase == bus.Swap
		letsReadsPass := change.Phase == bus.BufferWrites || change.Phase == bus.HoldWrites
		x.onlyWrites = letsReadsPass && !x.swapping
		timeout := bufferTimeout
		if x.held {
			timeout = holdTimeout
		}
		release := change
		release.Phase = bus.Release
		x.expiry = time.AfterFunc(timeout, func() { c.Apply(release, db) })
	}
	next.tables[key] = x
	// Every DDL statement would otherwise leave an entry, and only a swap matters afterward.
	if x.released == nil && x.swappedAt == 0 {
		delete(next.tables, key)
	}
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
	txn   *transaction // nil until the session's first one
	// blocksSwap is true if the transaction may hold a lock that a blocking copy needs.
	blocksSwap bool
	// awaited is the table for whose blocking copy the transaction has last waited.
	awaited Name
}

// Observe must be called before each statement reads the catalog. inTxn says whether the session
// has a transaction on a server.
func (c *Cutovers) Observe(o *Observer, inTxn bool) {
	o.state = c.state.Load()
	o.inTxn = inTxn
	// The last statement that starts outside a transaction is the one that begins it on a server.
	if o.state != nil && !inTxn {
		o.epoch = o.state.epoch
		o.blocksSwap = false
		o.awaited = Name{}
	}
}

// MayApply reports whether Admit must be called for the running statement. It does not allocate.
func (o *Observer) MayApply() bool {
	if o.state == nil {
		return false
	}
	return o.state.buffering || len(o.state.pauses) > 0 || o.epoch != o.state.epoch
}

// Admit decides about the running statement, which uses the given objects. If it reaches a table
// that is being cut over, Admit waits until that ends or ctx is done. The statement must then start
// again with the new catalog. Without a wait, an error is ErrCopying, or errcode.TxnRolledBack,
// for which the caller must roll the transaction back.
func (o *Observer) Admit(ctx context.Context, uses Uses) (waited bool, err error) {
	for table, x := range o.state.tables {
		olderThanSwap := o.inTxn && (x.swapping || x.swappedAt > o.epoch)
		read := uses
		if table == o.awaited && !x.swapping {
			read = snapshotUses(uses, table)
		}
		if olderThanSwap && x.users.reachedBy(read, table.Database) {
			return false, errcode.New(errcode.TxnRolledBack, "table "+table.Name+" was altered after it began")
		}
		// A transaction is not buffered while the cutover may be waiting for its locks.
		if o.inTxn && !x.held {
			continue
		}
		relevant := uses
		if x.onlyWrites {
			relevant.Tables = uses.Written
		}
		if x.released == nil || x.onlyTxns || !x.buffered.reachedBy(relevant, table.Database) {
			continue
		}
		// A statement that needs the old snapshot would only fail after the wait.
		canAwaitCopy := x.copy != nil && !o.blocksSwap && !x.users.reachedBy(snapshotUses(uses, table), table.Database)
		if o.inTxn && canAwaitCopy {
			o.awaited = table
			return false, ErrCopying
		}
		// The transaction may have read the table, and the DDL would then wait for it in turn. A
		// server reports that as a deadlock too.
		if o.inTxn && x.onlyWrites {
			return false, errcode.New(errcode.TxnRolledBack, "table "+table.Name+" is being altered")
		}
		select {
		case <-x.released:
			return true, nil
		case <-ctx.Done():
			return true, ctx.Err()
		}
	}
	o.noteLocks(uses)
	return false, nil
}

// SwappedSince reports whether a table that the running statement reaches may have been replaced
// since Observe. A snapshot that the statement has taken before that can lack rows of the new
// table.
func (c *Cutovers) SwappedSince(o *Observer, uses func() Uses) bool {
	current := c.state.Load()
	if current == o.state {
		return false
	}
	var epoch uint64
	if o.state != nil {
		epoch = o.state.epoch
	}
	for table, x := range current.tables {
		swapped := x.swapping || x.swappedAt > epoch
		if swapped && x.users.reachedBy(uses(), table.Database) {
			return true
		}
	}
	return false
}

// AnnouncePhase applies a phase of a statement of this gateway, and has the others do the same.
func (t *Tracker) AnnouncePhase(ctx context.Context, c bus.SchemaChange) error {
	c.Origin = t.id
	t.Receive(ctx, c)
	return bus.Announce(ctx, t.store, c)
}

// Receive handles an announcement. Statements are released only once the catalog has the new
// definition, or must wait for it.
func (t *Tracker) Receive(ctx context.Context, c bus.SchemaChange) {
	if c.Phase == bus.Drain {
		// This runs without the lock, which the transactions may need for their catalogs.
		defer t.Cutovers.awaitShortTxns(ctx, c.Database)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	changesSchema := c.Phase == "" || c.Phase == bus.Release && c.Succeeded
	for _, name := range append([]string{c.Database}, c.OtherDatabases...) {
		if db := t.database(name); db != nil && changesSchema {
			t.apply(ctx, db, c)
		}
	}
	if c.Phase == "" {
		return
	}
	// Each replaced table needs an entry, which keeps older snapshots away from it.
	names := c.Names
	for i := range min(1+c.FurtherTables, len(names)) {
		c.Names = slices.Concat(names[i:], names[:i])
		t.Cutovers.Apply(c, t.targets.Current().Catalog.Database(c.Database))
	}
}
