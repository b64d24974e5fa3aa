package repl

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/fence"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// fenceTimeout bounds the fence of a healthy primary, which takes milliseconds.
	fenceTimeout = 10 * time.Second
	// tryQuiesceTimeout is how long TryQuiesce waits for the applier.
	tryQuiesceTimeout = 2 * time.Second
)

// Promotion holds the parameters of a primary term.
type Promotion struct {
	Term  uint64
	Alias string
	// Database is the keyspace's database. It is created if it is missing.
	Database string
	// SemiSync is true if commits must wait for an ACK. Without semi-sync, a server may be promoted
	// although it lost relay log transactions, because no other server is guaranteed to have them.
	SemiSync bool
}

// DemoteResult is the final state of a demoted primary.
type DemoteResult struct {
	// Position is final as long as PreparedXA is zero.
	Position   string
	PreparedXA int
	// IdleSessions lists the connection IDs of application sessions that were seen idle after the
	// server became read-only. A statement sent on one of them that got no response before the
	// disconnect changed nothing. The list is empty if the server was already read-only.
	IdleSessions []uint32
}

// IsPrimary reports whether the server is already the writable primary of term. A source may still
// be configured, provided that the receiver is stopped.
func (r *Repl) IsPrimary(ctx context.Context, term uint64) (bool, error) {
	st, err := r.state(ctx)
	if err != nil {
		return false, err
	}
	if st.ReadOnly == nil || *st.ReadOnly || isTrue(st.OfflineMode) {
		return false, nil
	}
	if rs, configured, err := r.status(ctx); err != nil || configured && text(rs.Receiver) != "No" {
		return false, err
	}
	// A writable server may still be the primary of an earlier term.
	last, err := r.lastTermMarker(ctx)
	return last == term, err
}

func (r *Repl) lastTermMarker(ctx context.Context) (uint64, error) {
	res, err := r.db.Query(ctx, "SELECT MAX(term) FROM "+flavor.Sidecar+".term_marker")
	if err != nil {
		return 0, fmt.Errorf("read the last term marker: %w", err)
	}
	v := res.Text(0, 0)
	if v == "" {
		return 0, nil
	}
	term, err := strconv.ParseUint(v, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("parse the last term marker: %w", err)
	}
	return term, nil
}

// Promote makes the server the primary of a term but leaves it fenced. It stops the receiver,
// applies the relay log and writes the term marker as the term's first transaction. It then enables
// semi-sync if requested. It is idempotent. The source stays configured until ResetSource, which is
// not on the critical path.
//
// The marker is written before semi-sync is enabled, because no replica may be connected yet. Only
// the marker and an empty database can be lost that way.
func (r *Repl) Promote(ctx context.Context, promotion Promotion) (position string, err error) {
	defer r.hurry()()
	last, err := r.lastTermMarker(ctx)
	if err != nil {
		return "", err
	}
	// The marker is replicated with the data, so it protects even an agent that has lost its own
	// state.
	if last > promotion.Term {
		return "", fmt.Errorf("the server has already seen term %d, so it cannot be promoted in term %d: %w",
			last, promotion.Term, ErrRefused)
	}
	if _, err := r.quiesce(ctx, nil); err != nil {
		return "", err
	}
	if err := r.checkHasData(ctx, promotion.Term); err != nil {
		return "", err
	}
	// Without semi-sync, losing the last transactions is accepted, but losing all data is not.
	if promotion.SemiSync || r.dataLost() {
		if err := r.checkRequiredPosition(ctx); err != nil {
			return "", err
		}
	}
	semiSync, err := r.readSemiSyncState(ctx)
	if err != nil {
		return "", err
	}
	// The DBA account is about to write, so afterward only a fence makes a replica again.
	defer r.admitsDBA.Store(false)
	// If the marker exists, this is a retry or a restart within the term.
	if last < promotion.Term {
		if semiSync, err = r.disableSemiSyncForMarker(ctx, semiSync); err != nil {
			return "", err
		}
		if err := r.writeTermMarker(ctx, promotion); err != nil {
			return "", err
		}
	}
	// If MySQL starts waiting for ACKs with no replica connected, it notices the first one up to a
	// second late.
	if promotion.SemiSync && !isTrue(semiSync.SourceEnabled) {
		if err := r.awaitAcker(ctx, semiSync.plugin); err != nil {
			return "", err
		}
	}
	if _, err := r.applySemiSync(ctx, semiSync, promotion.SemiSync, false); err != nil {
		return "", err
	}
	st, err := r.state(ctx)
	if err != nil {
		return "", err
	}
	return text(st.Executed), nil
}

// disableSemiSyncForMarker disables semi-sync so that the term marker can commit, and returns the
// new settings. It leaves a writable server unchanged. That is a primary whose marker was deleted,
// and its clients' commits must not succeed without an ACK.
func (r *Repl) disableSemiSyncForMarker(ctx context.Context, semiSync semiSyncState) (semiSyncState, error) {
	if !isTrue(semiSync.SourceEnabled) {
		return semiSync, nil
	}
	st, err := r.state(ctx)
	if err != nil || !r.isReadOnlyReplica(st) {
		return semiSync, err
	}
	if _, err := r.applySemiSync(ctx, semiSync, false, false); err != nil {
		return semiSync, err
	}
	return r.readSemiSyncState(ctx)
}

// Quiesce stops the receiver of a read-only promotion candidate and waits until its relay log is
// applied.
func (r *Repl) Quiesce(ctx context.Context) error { return r.quiesceIfReadOnly(ctx, nil) }

// TryQuiesce is like Quiesce but returns ErrTimeout if the applier needs more than two seconds. The
// caller retries. An applier can be blocked for hours, and other operations, such as a demotion in
// favor of another server, must be able to run in between.
func (r *Repl) TryQuiesce(ctx context.Context) error {
	return r.quiesceIfReadOnly(ctx, time.After(tryQuiesceTimeout))
}

func (r *Repl) quiesceIfReadOnly(ctx context.Context, timeout <-chan time.Time) error {
	st, err := r.state(ctx)
	if err != nil || !r.isReadOnlyReplica(st) {
		return err
	}
	_, err = r.quiesce(ctx, timeout)
	return err
}

func (r *Repl) quiesce(ctx context.Context, timeout <-chan time.Time) (configured bool, err error) {
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return configured, err
	}
	defer r.hurry()()
	if _, done := r.relayRecoveryState(); !done {
		if err := r.recoverRelayLog(ctx, timeout); err != nil {
			return true, err
		}
		return r.quiesce(ctx, timeout)
	}
	// The required position shows that the relay log may hold the only copy of acknowledged
	// transactions.
	if stored, _ := r.requiredPosition(); stored != "" && r.startDiscardsRelayLog(rs) {
		return true,
			fmt.Errorf("cannot promote this tablet: its applier has stopped, and restarting it makes MariaDB discard "+
				"the relay log (received %s, applied %s); promote a tablet that has these transactions with "+
				"\"pelorus reparent emergency\", or accept the data loss with \"pelorus tablet start "+
				"--accept-data-loss\": %w", text(rs.Received), text(rs.Applied), ErrRefused)
	}
	if err := r.resumeApplier(ctx, rs); err != nil { // must precede stopping the receiver
		return true, err
	}
	if text(rs.Receiver) != "No" {
		if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
			return true, fmt.Errorf("stop the receiver: %w", err)
		}
	}
	if err := r.waitApplied(ctx, timeout); err != nil {
		return true, fmt.Errorf("apply the relay log before the promotion: %w", err)
	}
	return true, nil
}

// resumeApplier starts an applier that stopped without an error or with a transient one. On MariaDB
// this discards the relay log unless the receiver is running.
func (r *Repl) resumeApplier(ctx context.Context, rs flavor.ReplicaStatus) error {
	failure := flavor.ApplierFailure(num(rs.LastSQLErrno))
	if text(rs.Applier) != "No" || failure != flavor.NoFailure && failure != flavor.Transient {
		return nil
	}
	return wrap("start the applier", r.db.Exec(ctx, r.fl.StartApplier()))
}

// ResetSource removes the replication source from a promoted server. It takes longer than the rest
// of a promotion, so it runs after writes are enabled.
func (r *Repl) ResetSource(ctx context.Context) error {
	configured, err := r.quiesce(ctx, nil)
	if err == nil {
		err = r.setRequiredPosition("") // a primary has no required position
	}
	if err != nil || !configured {
		return err
	}
	if err = r.stopAfterPromotion(ctx); err == nil {
		err = r.db.Exec(ctx, r.fl.ResetReplica())
	}
	return wrap("reset the replication source", err)
}

// writeTermMarker creates the keyspace's database if necessary, and inserts the term's row into the
// sidecar database. The DBA account can write to a read-only server once super_read_only is
// off.
func (r *Repl) writeTermMarker(ctx context.Context, promotion Promotion) error {
	existing, err := r.db.Query(ctx,
		"SELECT 1 FROM information_schema.schemata WHERE schema_name = "+value.String(promotion.Database))
	if err != nil {
		return fmt.Errorf("check for the keyspace's database: %w", err)
	}
	var statements []string
	if r.fl.Has(flavor.SuperReadOnly) {
		statements = append(statements, "SET GLOBAL super_read_only=OFF")
	}
	// The marker comes last, because a promotion that finds it does not return here. An interrupted
	// first promotion would otherwise leave the shard without its database.
	if len(existing.Rows) == 0 {
		statements = append(statements,
			"CREATE DATABASE "+value.Ident(promotion.Database)+" DEFAULT CHARACTER SET utf8mb4")
	}
	// With the marker, the keys precede their first use in this term in every binlog.
	keys, err := r.db.Query(ctx, marker.ReadSQL)
	if err != nil {
		return fmt.Errorf("read the keys of the binlog's markers: %w", err)
	}
	statements = append(statements, "BEGIN")
	statements = append(statements, marker.LogSQL(keys.Pairs(), rand.Text())...)
	statements = append(statements,
		fmt.Sprintf("REPLACE INTO %s.term_marker (term, alias, started_at) VALUES (%d, %s, UTC_TIMESTAMP(6))",
			flavor.Sidecar, promotion.Term, value.String(promotion.Alias)),
		"COMMIT")
	if err := r.db.Session(ctx, func(c *dba.Conn) error { return c.Exec(ctx, statements...) }); err != nil {
		return fmt.Errorf("write the term marker: %w", err)
	}
	return nil
}

// EnableWrites unfences a promoted server, so that applications can write to it.
func (r *Repl) EnableWrites(ctx context.Context) error {
	if err := r.db.Exec(ctx, r.fl.Unfence()...); err != nil {
		return fmt.Errorf("enable writes: %w", err)
	}
	// A primary that accepts writes has every transaction of its own.
	r.markServerIDVerified()
	return nil
}

// DisconnectClients ends all application sessions. On MySQL, clients cannot reconnect until
// EnableWrites or ReplicateFrom is called.
func (r *Repl) DisconnectClients(ctx context.Context) error {
	if err := r.db.Exec(ctx, r.fl.DisconnectClients(r.apps)...); err != nil {
		return fmt.Errorf("disconnect clients: %w", err)
	}
	return nil
}

// PrepareShutdown ends all application sessions before the server is stopped. MariaDB lets clients
// reconnect, and during shutdown may report success for commits without an ACK, so it is also made
// read-only.
func (r *Repl) PrepareShutdown(ctx context.Context) error {
	if !r.fl.IsMariaDB() {
		return r.DisconnectClients(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, fenceTimeout/2)
	defer cancel()
	if err := r.Fence(ctx); err != nil {
		return err
	}
	return r.session(ctx, func(c fence.Conn) error { return r.releaseLateCommits(ctx, c) })
}

// releaseLateCommits ends the wait for an ACK of commits on a MariaDB server that is read-only
// already. Administrators and their events can still begin such commits. A shutdown stops the
// thread that receives ACKs and then waits for all sessions, so it would never end.
func (r *Repl) releaseLateCommits(ctx context.Context, c fence.Conn) error {
	states, err := c.States(ctx, r.fl.StatesQuery())
	if err != nil {
		return fmt.Errorf("list unacknowledged commits: %w", err)
	}
	if !slices.ContainsFunc(slices.Collect(maps.Values(states)), r.fl.AwaitsAck) {
		return nil
	}
	server := fence.Server{Flavor: r.fl, Apps: r.apps}
	return server.ReleaseCommits(ctx, c, states)
}

// Fence forces a writable server to become read-only. It disconnects applications first. If commits
// that wait for a semi-sync ACK block read_only, it then unblocks them. No client sees those
// commits succeed, but their rows become visible here and may exist nowhere else.
func (r *Repl) Fence(ctx context.Context) error {
	st, err := r.state(ctx)
	if err != nil || isReadOnly(st) {
		return err
	}
	return r.fence(ctx, true)
}

// FenceOnLeaseLoss fences a primary whose leadership can no longer be confirmed. It disconnects
// applications and tries to set read_only until ctx is done. Commits that wait for an ACK stay
// blocked, because the lease may be regained and the ACK may still arrive. Their clients never see
// success. It uses connections from db and may run concurrently with other operations.
func (r *Repl) FenceOnLeaseLoss(ctx context.Context, db *dba.DB) error {
	own := &Repl{db: db, fl: r.fl, apps: r.apps, log: r.log}
	st, err := own.state(ctx)
	// MariaDB has no offline_mode, so read_only is all that can be checked.
	keepsClientsOut := r.fl.IsMariaDB() || isTrue(st.OfflineMode)
	if err == nil && isReadOnly(st) && keepsClientsOut {
		return nil
	}
	return own.fence(ctx, false)
}

// CommitDrainer lets the cross-shard commits in progress finish, and admits no others until the
// caller calls end.
type CommitDrainer interface {
	Drain(ctx context.Context) (end func())
}

// WithCommitDrainer makes a planned demotion wait for d.
func (r *Repl) WithCommitDrainer(d CommitDrainer) { r.commits = d }

// Demote ends a primary term. Open application transactions get the drain time to finish. Then the
// server is made read-only and all clients are disconnected. If commits are blocked waiting for an
// ACK, it returns ErrTimeout and leaves the server without clients but not read-only.
//
// The returned position includes the transactions that the server had to apply before becoming
// writable, even if it has lost them. It may be the only replica that acknowledged them.
func (r *Repl) Demote(ctx context.Context, drain time.Duration) (DemoteResult, error) {
	var out DemoteResult
	st, err := r.state(ctx)
	if err != nil {
		return out, err
	}
	wasWritable := !isTrue(st.ReadOnly)
	if !isReadOnly(st) {
		// Applications would otherwise wait for the rollback, behind read_only.
		if r.unloggedDDL.Load() > 0 {
			r.EndUnloggedDDL(ctx)
		}
		wait := writeGracePeriod
		if drain > 0 {
			wait = plannedWriteGracePeriod
			if err := r.drain(ctx, drain); err != nil {
				return out, err
			}
			if r.commits != nil {
				defer r.commits.Drain(ctx)()
			}
		}
		bounded, cancel := context.WithTimeout(ctx, fenceTimeout)
		defer cancel()
		if out.IdleSessions, err = r.fenceGracefully(bounded, wait); err != nil {
			return out, err
		}
	} else if err := r.DisconnectClients(ctx); err != nil {
		// An earlier fence may have been interrupted before this step.
		return out, err
	}
	// MySQL lets a client commit a prepared XA transaction on a read-only server, which would move
	// the position.
	xa, err := r.db.Query(ctx, r.fl.PreparedXAQuery())
	if err != nil {
		return out, fmt.Errorf("list prepared XA transactions: %w", err)
	}
	// The position is final only now that no client can commit.
	if st, err = r.state(ctx); err != nil {
		return out, err
	}
	if st.Executed == nil {
		return out, errors.New("the server does not report its GTID position")
	}
	out.Position = r.withRequiredPosition(*st.Executed)
	out.PreparedXA = len(xa.Rows)
	if !wasWritable { // a writable server has applied everything, and buffered writes are waiting
		out.Position, err = r.withReceived(ctx, out.Position)
	}
	return out, err
}

// withReceived returns the union of position and the transactions that the server received as a
// replica.
func (r *Repl) withReceived(ctx context.Context, position string) (string, error) {
	progress, err := r.progress(ctx)
	if errors.Is(err, ErrRefused) { // it has several sources, so it was not elected for its received position
		return position, nil
	}
	if err != nil {
		return "", err
	}
	if progress.Received == nil {
		if r.fl.Has(flavor.KeepsRelayLog) {
			return "", errors.New("the server does not report its received position")
		}
		return position, nil // restarted: the required position covers it
	}
	own, err := gtid.Parse(r.fl.Kind(), position)
	received, cause := gtid.Parse(r.fl.Kind(), *progress.Received)
	if err = errors.Join(err, cause); err == nil {
		own, err = own.Union(received)
	}
	if err != nil {
		return "", fmt.Errorf("compute the union of the executed and received GTID sets: %w", err)
	}
	return own.String(), nil
}

// drain waits up to limit for the currently open application transactions to end. A timeout is not
// an error. It ignores transactions that start later, because a busy server always has some.
func (r *Repl) drain(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	query := "SELECT trx_mysql_thread_id, trx_started, trx_id FROM information_schema.innodb_trx WHERE " +
		"trx_mysql_thread_id IN (" + r.fl.SessionsQuery(r.apps) + ")"
	var open map[string]openTrx
	for {
		res, err := r.db.Query(ctx, query)
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("list open transactions: %w", err)
		}
		if err != nil {
			return nil
		}
		still := make(map[string]openTrx, len(res.Rows))
		for i := range res.Rows {
			session, now := res.Text(i, 0), openTrx{started: res.Text(i, 1), id: res.Text(i, 2)}
			// The first poll fixes the transactions to wait for. Later polls only remove from that
			// set.
			if before, known := open[session]; open == nil || known && before.same(now) {
				still[session] = now
			}
		}
		open = still
		if len(open) == 0 || retry.Sleep(ctx, trxPollInterval) != nil {
			return nil
		}
	}
}

// trxPollInterval is the interval between reads of information_schema.innodb_trx. Both flavors
// refresh that table only after 100 ms without a read, so faster polling would never see a
// transaction end.
const trxPollInterval = 110 * time.Millisecond

// openTrx is the transaction that a session has open.
type openTrx struct{ started, id string }

// same reports whether a session still has the same transaction open. A transaction that has not
// written yet has no real ID: it shows 0 or a value derived from a memory address.
func (t openTrx) same(now openTrx) bool {
	const minAddressDigits = 15 // real transaction IDs count up from 1
	hadNoID := t.id == "0" || len(t.id) >= minAddressDigits
	return t.started == now.started && (t.id == now.id || hadNoID)
}

// fence fences the server. If unblockWaiters is true, it releases commits that block the fence
// while waiting for an ACK.
func (r *Repl) fence(ctx context.Context, unblockWaiters bool) error {
	// The fence disconnects only applications. An operator's long write or LOCK TABLES blocks
	// read_only too.
	defer r.hurry()()
	server := fence.Server{Flavor: r.fl, Apps: r.apps, Session: r.session}
	if unblockWaiters {
		server.Release = r.unblockSemiSyncWaiters
	}
	err := server.Fence(ctx)
	if errors.Is(err, fence.ErrBlocked) {
		return fmt.Errorf("%w: %w", ErrTimeout, err)
	}
	return err
}

// session runs f on a dedicated connection.
func (r *Repl) session(ctx context.Context, f func(fence.Conn) error) error {
	return r.db.Session(ctx, func(c *dba.Conn) error { return f(fenceConn{c}) })
}

// fenceConn adapts a DBA connection to fence.Conn.
type fenceConn struct{ *dba.Conn }

// maxSessions bounds a list of sessions.
const maxSessions = 100_000

func (a fenceConn) States(ctx context.Context, query string) (map[string]string, error) {
	res, err := a.Query(ctx, query, maxSessions)
	if err != nil {
		return nil, err
	}
	out := make(map[string]string, len(res.Rows))
	for i := range res.Rows {
		out[res.Text(i, 0)] = res.Text(i, 1)
	}
	return out, nil
}

// unblockSemiSyncWaiters disables semi-sync to release the commits that wait for an ACK. Their
// clients must already be disconnected.
func (r *Repl) unblockSemiSyncWaiters(ctx context.Context, c fence.Conn) error {
	plugin, st, err := r.semiSync(ctx)
	if err != nil || plugin == nil || !isTrue(st.SourceEnabled) {
		return nil // the cause is different or unknown; the fence keeps waiting
	}
	// offline_mode spares administrators, who must not receive OK either. On MariaDB, the fence has
	// already killed their sessions.
	if r.fl.Has(flavor.OfflineMode) {
		if err := killSessions(ctx, c, r.fl.StatesQuery(), r.fl.IsStuckCommit); err != nil {
			return fmt.Errorf("disconnect the sessions whose commits are blocked: %w", err)
		}
	}
	r.log.Warn("commits_released",
		"reason", "commits without a semi-sync ACK were blocking read_only; their clients were disconnected")
	return c.Exec(ctx, plugin.DisableSource()...)
}

func wrap(doing string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", doing, err)
	}
	return nil
}

// WaitPosition waits until the server has applied a position. It also returns the server's current
// position.
func (r *Repl) WaitPosition(
	ctx context.Context, position string, timeout time.Duration,
) (reached bool, at string, err error) {
	want, err := gtid.Parse(r.fl.Kind(), position)
	if err != nil {
		return false, "", fmt.Errorf("wait for a position: %w: %w", ErrInvalid, err)
	}
	// The server's own wait should expire first, so that the position can still be read.
	ctx, cancel := context.WithTimeout(ctx, max(timeout, pollInterval)+time.Second)
	defer cancel()
	// MASTER_GTID_WAIT looks only at replicated transactions, so on a MariaDB primary it would
	// never succeed.
	waits := !r.fl.IsMariaDB()
	if !waits {
		if _, waits, err = r.status(ctx); err != nil {
			return false, "", err
		}
	}
	if waits {
		res, err := r.db.Query(ctx, r.fl.WaitPosition(position, timeout))
		if err == nil {
			_, err = r.fl.ParseWaitResult(res.Text(0, 0))
		}
		if err != nil {
			return false, "", fmt.Errorf("wait for position %s: %w", position, err)
		}
	}
	// MariaDB's wait function compares only sequence numbers, so compare the full positions.
	st, err := r.state(ctx)
	if err != nil {
		return false, "", err
	}
	have, err := gtid.Parse(r.fl.Kind(), text(st.Executed))
	if err != nil {
		return false, "", fmt.Errorf("read the server's position: %w", err)
	}
	switch gtid.Compare(have, want) {
	case gtid.Equal, gtid.Ahead:
		return true, text(st.Executed), nil
	// A MySQL server with extra transactions may still catch up with the position. A MariaDB server
	// has a different transaction under the same sequence number.
	case gtid.Diverged:
		if !r.fl.IsMariaDB() {
			return false, text(st.Executed), nil
		}
		return false, text(st.Executed), fmt.Errorf("the server's position %s has diverged from %s: %w",
			text(st.Executed), position, ErrRefused)
	}
	return false, text(st.Executed), nil
}
