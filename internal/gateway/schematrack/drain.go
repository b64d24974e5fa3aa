package schematrack

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// A transaction that spans a cutover fails when it uses the table, and most frameworks do not
// repeat it. Which tables it will use is unknown. So a cutover first keeps the sessions of the
// database from beginning transactions, and lets the short ones end; see bus.Drain.

// drainPollInterval is how often a drain looks at the transactions.
const drainPollInterval = 2 * time.Millisecond

// transaction is the open transaction of one session. Only that session writes it.
type transaction struct {
	mu sync.Mutex
	// began is zero between transactions. database is the session's default database, or "".
	began    time.Time
	database string
}

// concerns reports whether a cutover in a database affects the transactions of a session. Without a
// default database, a session may use any.
func concerns(database, sessionDatabase string) bool {
	return sessionDatabase == "" || sessionDatabase == database
}

// BeginTxn must precede Observe for a statement that may begin a transaction on a server. A drain
// publishes its state before it looks at the transactions, so one of the two sees the other.
func (c *Cutovers) BeginTxn(o *Observer, database string) {
	if o.txn == nil {
		o.txn = new(transaction)
		c.transactions.Store(o.txn, nil)
	}
	o.txn.mu.Lock()
	defer o.txn.mu.Unlock()
	o.txn.began = time.Now()
	o.txn.database = database
}

// BeginCall is BeginTxn for a statement that is found to need it only after Observe. If it returns
// false, a drain may have missed the statement, which must start again.
func (c *Cutovers) BeginCall(o *Observer, database string) bool {
	c.BeginTxn(o, database)
	return c.state.Load() == o.state
}

// EndTxn records that no drain need wait for the session.
func (o *Observer) EndTxn() {
	if o.txn == nil || o.txn.began.IsZero() {
		return
	}
	o.txn.mu.Lock()
	defer o.txn.mu.Unlock()
	o.txn.began = time.Time{}
}

// Forget must be called when the session has ended.
func (c *Cutovers) Forget(o *Observer) {
	if o.txn != nil {
		c.transactions.Delete(o.txn)
	}
}

// awaitShortTxns returns when all transactions in the databases have ended or are no longer short.
func (c *Cutovers) awaitShortTxns(ctx context.Context, databases ...string) {
	ctx, cancel := context.WithTimeout(ctx, bus.ShortTxnTime)
	defer cancel()
	// After the timeout, the cutover goes on as it does for a long transaction.
	_ = retry.Poll(ctx, drainPollInterval, func() (bool, error) {
		for key := range c.transactions.Range {
			if slices.ContainsFunc(databases, key.(*transaction).isShort) {
				return false, nil
			}
		}
		return true, nil
	})
}

func (t *transaction) isShort(database string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.began.IsZero() && concerns(database, t.database) && time.Since(t.began) < bus.ShortTxnTime
}

// AdmitTxn waits if the running statement would begin a transaction during a cutover. It then
// returns the database of that cutover, and the statement must start again.
func (o *Observer) AdmitTxn(ctx context.Context) (database string, _ error) {
	if o.inTxn || o.txn == nil || o.txn.began.IsZero() {
		return "", nil
	}
	for table, x := range o.state.tables {
		remaining := time.Until(x.holdsTxnsUntil)
		if remaining <= 0 || !concerns(table.Database, o.txn.database) {
			continue
		}
		o.EndTxn()
		select {
		case <-x.released:
		case <-time.After(remaining):
		case <-ctx.Done():
		}
		return table.Database, ctx.Err()
	}
	return "", nil
}
