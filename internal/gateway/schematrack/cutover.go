package schematrack

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// bufferTimeout is how long statements are held after the last announcement of a cutover. It ends the
// hold if the control node dies.
const bufferTimeout = 5 * time.Second

// Cutovers tracks the cutovers of online schema changes. It holds new statements during one, so
// that none sees some shards before and others after it. It rejects a transaction that is older
// than a cutover and then uses the table, because its snapshot can lack rows of the new table.
type Cutovers struct {
	mu    sync.Mutex
	state atomic.Pointer[cutoverState]
}

// cutoverState is immutable. epoch counts the finished swaps.
type cutoverState struct {
	epoch  uint64
	held   int
	tables map[[2]string]cutover // by keyspace and table
}

// cutover describes the latest cutover of a table.
type cutover struct {
	// names lists the table and the views and routines that use it. parents are held too.
	names, parents []string
	// released is closed at the end of the hold, and nil afterward.
	released chan struct{}
	expiry   *time.Timer
	swapping bool
	// swappedAt is the epoch that began with the table's last swap.
	swappedAt uint64
}

// handle applies an announced phase. k is the keyspace's schema, or nil.
func (c *Cutovers) handle(change bus.SchemaChange, k *catalog.Keyspace) {
	key := [2]string{change.Keyspace, change.Names[0]}
	c.mu.Lock()
	defer c.mu.Unlock()
	next := cutoverState{tables: map[[2]string]cutover{}}
	if current := c.state.Load(); current != nil {
		next.epoch, next.tables = current.epoch, maps.Clone(current.tables)
	}
	x := next.tables[key]
	x.names, x.parents = dependents(k, key[1]), change.Names[1:]
	if x.expiry != nil {
		x.expiry.Stop()
	}
	if change.Phase == bus.Release {
		if x.released != nil {
			defer close(x.released)
		}
		if x.swapping || change.Succeeded {
			next.epoch++
			x.swappedAt = next.epoch
		}
		x.released, x.expiry, x.swapping = nil, nil, false
	} else {
		if x.released == nil {
			x.released = make(chan struct{})
		}
		x.swapping, change.Phase = x.swapping || change.Phase == bus.Swap, bus.Release
		x.expiry = time.AfterFunc(bufferTimeout, func() { c.handle(change, k) })
	}
	next.tables[key] = x
	for _, x := range next.tables {
		if x.released != nil {
			next.held++
		}
	}
	c.state.Store(&next)
}

// dependents returns a table's name and those of the views and routines that may use it.
func dependents(k *catalog.Keyspace, table string) []string {
	names := []string{table}
	for i := 0; k != nil && i < len(names); i++ {
		add := func(name, body string) {
			if !slices.Contains(names, name) && move.Mentions(body, names[i]) {
				names = append(names, name)
			}
		}
		for _, t := range k.Tables() {
			if t.View != nil {
				add(t.Name, t.View.Definition)
			}
		}
		for _, r := range k.Routines() {
			add(r.Name, r.Body)
		}
	}
	return names
}

// Admit is called before each statement. epoch is the session's own variable. inTxn says whether
// the session has a transaction on a server, and keyspace is its default, or "". Admit waits while
// a table that the statement mentions is being cut over. It returns errcode.TxnRolledBack if the
// caller must roll the transaction back. It does not allocate unless there is such a table.
func (c *Cutovers) Admit(
	waitContext func() context.Context, epoch *uint64, inTxn bool, keyspace string, sql []byte,
) error {
	for {
		state := c.state.Load()
		if state == nil {
			return nil
		}
		if !inTxn {
			*epoch = state.epoch
		}
		if state.held == 0 && *epoch == state.epoch {
			return nil
		}
		var wait chan struct{}
		text := string(sql)
		mentioned := func(name string) bool { return move.Mentions(text, name) }
		for key, x := range state.tables {
			switch {
			case x.released == nil && x.swappedAt <= *epoch, keyspace != "" && keyspace != key[0] && !mentioned(key[0]):
			case inTxn && (x.swapping || x.swappedAt > *epoch) && slices.ContainsFunc(x.names, mentioned):
				return errcode.New(errcode.TxnRolledBack, "table "+key[1]+" was altered after it began")
			case !inTxn && (slices.ContainsFunc(x.names, mentioned) || slices.ContainsFunc(x.parents, mentioned)):
				wait = x.released
			}
		}
		if wait == nil {
			return nil
		}
		ctx := waitContext()
		select {
		case <-wait:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Receive handles an announcement. A cutover's hold lasts until the catalog has the new definition.
func (t *Tracker) Receive(ctx context.Context, c bus.SchemaChange) {
	if c.Phase == "" || c.Phase == bus.Release && c.Succeeded {
		reload := c
		reload.Succeeded = c.Succeeded && c.Phase == "" // a cutover runs more than one statement
		t.apply(ctx, reload)
	}
	if c.Phase != "" && len(c.Names) > 0 {
		t.Cutovers.handle(c, t.targets.Current().Catalog.Keyspace(c.Keyspace))
	}
}
