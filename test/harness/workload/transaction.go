package workload

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// numTxnClients clients each write a transaction of transactionRows rows every txnInterval.
	// With several groups they use crossShardTxnInterval, because such a transaction costs the
	// servers ten commits and should not dominate the load.
	numTxnClients         = 2
	transactionRows       = 3
	txnInterval           = 100 * time.Millisecond
	crossShardTxnInterval = time.Second
	// txnErrorPrefix marks errors of statements inside a transaction.
	txnErrorPrefix = "in a transaction: "
)

// AddTransactions adds clients that write multi-row transactions, spread over the groups. Before
// COMMIT, a transaction may be rolled back with a retryable error. After COMMIT, all of its rows or
// none must exist.
func (w *Workload) AddTransactions() {
	interval := txnInterval
	if w.groups > 1 {
		interval = crossShardTxnInterval
	}
	for i := range numTxnClients {
		c := &client{group: i % w.groups, transactional: true}
		w.mu.Lock()
		w.txnClients = append(w.txnClients, c)
		w.mu.Unlock()
		w.done.Go(func() { w.writeLoop(c, fmt.Sprintf("transaction client %d", i), interval, w.transaction) })
	}
}

// writers returns all clients that write.
func (w *Workload) writers() []*client {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Concat(w.clients[:], w.txnClients)
}

// transaction writes rows and commits them.
func (w *Workload) transaction(ctx context.Context, c *client, conn *sql.Conn) ([]uint64, error) {
	ids := make([]uint64, transactionRows)
	for k := range ids {
		ids[k] = w.nextID((c.group + k) % w.groups)
	}
	if _, err := conn.ExecContext(ctx, "BEGIN"); err != nil {
		return ids, fmt.Errorf("BEGIN: %w", err)
	}
	for _, id := range ids {
		if err := insert(ctx, conn, id); err != nil {
			return ids, fmt.Errorf(txnErrorPrefix+"%w", err)
		}
	}
	if _, err := conn.ExecContext(ctx, "COMMIT"); err != nil {
		return ids, fmt.Errorf("COMMIT: %w", err)
	}
	return ids, nil
}

// isRolledBack reports whether err guarantees that a retry is safe. That is so if the transaction
// was rolled back or never began on a server, or if a gateway rejected the statement during
// shutdown.
func isRolledBack(err error) bool {
	text := err.Error()
	return strings.Contains(text, "PLR1204") || strings.Contains(text, "PLR1208") || strings.Contains(text,
		"PLR1425") || strings.HasPrefix(text, txnErrorPrefix) && strings.Contains(text, "PLR1304")
}
