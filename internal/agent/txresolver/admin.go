package txresolver

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// Errors returned to an operator who inspects unresolved transactions.
var (
	// ErrNotPrimary means that the server is not the writable primary, so it resolves no
	// transactions.
	ErrNotPrimary = errors.New(
		"this server is not its shard's writable primary; send the request to the primary's agent")
	// ErrNoTransaction means that the server has no redo record for the transaction.
	ErrNoTransaction = errors.New("no redo record for this transaction: it is already resolved or was never prepared")
	// ErrInUse means that another session has the redo record locked.
	ErrInUse = errors.New("a gateway is still committing this transaction; retry later (the agent takes it over " +
		"after 30 seconds)")
)

// Transaction is this server's part of a cross-shard transaction.
type Transaction struct {
	TxnID, Participant, Coordinator string
	Age                             time.Duration
	// Working is true while a recovery job runs. Attempts counts consecutive failures, and Err is
	// the latest. ReplayFailed means that the transaction is committed on other shards but its
	// statements fail here.
	Working      bool
	Attempts     int
	Err          error
	ReplayFailed bool
	// Database and Statements are what a replay runs; only Find fills them in. Of a record with
	// parts, Statements has only the beginning.
	Database   string
	Statements []redo.Statement

	record *record
}

// List returns up to 256 of the oldest unresolved transactions.
func (r *Resolver) List(ctx context.Context) ([]Transaction, error) {
	rows, err := r.queryOnNewConn(ctx, redo.SelectHeaders(maxHeaders))
	if err != nil {
		return nil, err
	}
	heads, err := parseHeaders(rows)
	if err != nil {
		return nil, err
	}
	out := make([]Transaction, len(heads))
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, h := range heads {
		out[i] = Transaction{
			TxnID: h.txnID, Participant: h.participant, Coordinator: h.coordinator, Age: h.age,
			Working: r.jobs[h.txnID] != nil,
		}
		if t := r.retries[h.txnID]; t != nil {
			out[i].Attempts, out[i].Err, out[i].ReplayFailed = t.attempts, t.err, t.replayFailed
		}
	}
	return out, nil
}

// Find returns one transaction with its statements, or ErrNoTransaction.
func (r *Resolver) Find(ctx context.Context, txnID string) (Transaction, error) {
	all, err := r.List(ctx)
	if err != nil {
		return Transaction{}, err
	}
	rows, err := r.queryOnNewConn(ctx, redo.SelectRecord(txnID))
	if err != nil {
		return Transaction{}, err
	}
	if len(rows) == 0 {
		return Transaction{}, ErrNoTransaction
	}
	t := Transaction{TxnID: txnID}
	for _, one := range all {
		if one.TxnID == txnID {
			t = one
		}
	}
	t.Database = rows[0][0]
	if t.record, err = parseRecord(txnID, rows[0]); err != nil {
		return t, err
	}
	size := 0
	for st, err := range r.statements(ctx, r.cfg.App, t.record) {
		if err != nil {
			return t, err
		}
		if st.Kind.IsCheck() {
			break
		}
		t.Statements = append(t.Statements, st)
		size += len(st.SQL)
		if t.record.manifest != nil && size > maxShown*maxShownBytes {
			break
		}
	}
	return t, nil
}

// Retry clears a transaction's backoff, so that the next poll retries it. With acceptDifference,
// this agent commits it even if its rows differ from the original's.
func (r *Resolver) Retry(ctx context.Context, txnID string, acceptDifference bool) error {
	if _, err := r.Find(ctx, txnID); err != nil && !errors.Is(err, redo.ErrInvalidEncoding) {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.retries[txnID] = &retryState{acceptsDifference: acceptDifference}
	if acceptDifference {
		r.cfg.Log.Warn("txn_difference_accepted", "txn", txnID)
	}
	return nil
}

// discardRetryDelay suspends the recovery of a transaction while it is being discarded.
const discardRetryDelay = 5 * time.Second

// Discard deletes this server's part of a transaction, even if other shards have committed it, and
// logs its statements. It may return ErrNoTransaction or ErrInUse.
func (r *Resolver) Discard(ctx context.Context, txnID string) error {
	t, err := r.Find(ctx, txnID)
	if err != nil && !errors.Is(err, redo.ErrInvalidEncoding) {
		return err
	}
	r.mu.Lock()
	j := r.jobs[txnID]
	r.retries[txnID] = &retryState{
		next: time.Now().Add(discardRetryDelay), err: errors.New("the transaction is being discarded"),
	}
	r.mu.Unlock()
	if j != nil {
		j.cancel()
		select {
		case <-j.done:
		case <-ctx.Done():
			return fmt.Errorf("cancel the recovery of %s: %w", txnID, ctx.Err())
		}
	}
	c, err := dial(ctx, r.cfg.Network, r.cfg.Addr, r.cfg.App, time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := r.abortOrphan(ctx, c, txnID); err != nil {
		return fmt.Errorf("discard %s: %w", txnID, err)
	}
	// The record is the only copy of the statements.
	file, err := r.saveDiscarded(ctx, t.record)
	if err != nil {
		return fmt.Errorf("discard %s: save its statements: %w", txnID, err)
	}
	ok, err := c.Exec(ctx, redo.DeleteRecord(txnID))
	switch {
	case errno.Is(err, errno.LockWaitTimeout):
		return ErrInUse
	case err != nil:
		return fmt.Errorf("discard %s: %w", txnID, err)
	case ok.Affected == 0:
		return ErrNoTransaction
	}
	log := r.cfg.Log.With("txn", txnID)
	log.Warn("txn_discarded", "shard", t.Participant, "coordinator", t.Coordinator,
		"age", t.Age.Round(time.Millisecond), "statements", len(t.Statements), "file", file)
	for i := range t.Statements {
		log.Warn("txn_discarded_statement", "number", i+1, "database", cmp.Or(t.Statements[i].Database, t.Database),
			"sql", abbreviate(string(t.Statements[i].SQL)).String())
	}
	return nil
}

// saveDiscarded writes statements to a file that only the agent's account can read, because they
// contain rows. It returns the path.
func (r *Resolver) saveDiscarded(ctx context.Context, rec *record) (string, error) {
	if r.cfg.Dir == "" {
		return "", nil
	}
	path := filepath.Join(r.cfg.Dir, "discarded-"+url.PathEscape(rec.txnID)+".sql")
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", err
	}
	defer file.Close()
	// Flush reports the errors of the writes.
	out := bufio.NewWriter(file)
	current := rec.database
	_, _ = fmt.Fprintf(out, "USE %s;\n", value.Ident(current))
	for st, err := range r.statements(ctx, r.cfg.App, rec) {
		// Discarding is the only way to remove a damaged record, so the readable part must do.
		if errors.Is(err, redo.ErrInvalidEncoding) {
			_, _ = fmt.Fprintf(out, "-- %v\n", err)
			break
		}
		if err != nil {
			return "", err
		}
		if st.Kind.IsCheck() {
			break
		}
		if next := cmp.Or(st.Database, rec.database); next != current {
			_, _ = fmt.Fprintf(out, "USE %s;\n", value.Ident(next))
			current = next
		}
		if st.Kind == redo.RemoveNewRows {
			_, _ = out.WriteString("-- The rows below replace those that the triggers have added.\n")
			continue
		}
		_, _ = fmt.Fprintf(out, "%s;\n", st.SQL)
	}
	return path, errors.Join(out.Flush(), file.Sync(), atomicfile.SyncDir(r.cfg.Dir))
}

// queryOnNewConn runs one query on a dedicated connection.
func (r *Resolver) queryOnNewConn(ctx context.Context, sql string) ([][]string, error) {
	if !r.isOpen() {
		return nil, ErrNotPrimary
	}
	ctx, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	c, err := dial(ctx, r.cfg.Network, r.cfg.Addr, r.cfg.App, time.Second)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	rows, err := query(ctx, c, sql)
	if err != nil {
		return nil, fmt.Errorf("read redo records: %w", err)
	}
	return rows, nil
}
