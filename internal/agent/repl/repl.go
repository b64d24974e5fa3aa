// Package repl configures a server as a primary or a replica. Each operation is idempotent and
// bounded by its context. Steps are ordered so that no acknowledged transaction is lost on either
// flavor.
//
// The package does not read the topology or choose the primary. It never stops an applier without
// first waiting for it to apply the relay log. It never lets a commit succeed without its semi-sync
// ACK: clients are disconnected before such commits are unblocked.
package repl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Errors that callers can test with errors.Is.
var (
	// ErrTimeout means that the server did not reach the requested state in time. Nothing was
	// rolled back unless the error states otherwise.
	ErrTimeout = errors.New("timed out")
	// ErrRefused means that the server's state does not allow the operation.
	ErrRefused = errors.New("refused")
	// ErrInvalid means that the request is malformed.
	ErrInvalid = errors.New("invalid")
)

const (
	// pollInterval is the delay between checks while waiting for a state change. It is short
	// because applications may be waiting and a check takes under 0.5 ms.
	pollInterval = 5 * time.Millisecond
	// applyTimeout is how long a source change waits for an applier that it must not interrupt.
	applyTimeout = 10 * time.Second
	// backlogTimeout is how long a change to the shard's primary waits for the applier otherwise.
	// Transactions not applied by then are fetched again, which is much faster than applying them.
	// The new primary's commits may be waiting for this replica's ACK.
	backlogTimeout = 500 * time.Millisecond
	// historyCheckTimeout is how long a new source gets to catch up with this server.
	historyCheckTimeout = 5 * time.Second
	// remoteQueryBudget is the time normally allowed for one query to another server.
	remoteQueryBudget = 500 * time.Millisecond
	// minSourcePollDelay and maxSourcePollDelay bound the backoff between such queries. It starts
	// short because commits may be waiting for this replica's ACK. It grows so that a diverged
	// server does not load the primary.
	minSourcePollDelay = 10 * time.Millisecond
	maxSourcePollDelay = 250 * time.Millisecond
	// threadRetryInterval is the minimum time between attempts to restart a failed replication
	// thread.
	threadRetryInterval = 10 * time.Second
)

// Source is where a replica replicates from.
type Source struct {
	Host string
	Port uint32
	// Term is the primary term in which this source applies.
	Term uint64
	// Acks is true if this replica sends semi-sync ACKs.
	Acks bool
	// KeepReceiverStopped leaves a stopped receiver stopped.
	KeepReceiverStopped bool
	// Temporary is true if the source is not the shard's primary. The primary may hold the only
	// other copy of transactions that this replica acknowledged, so no received transaction is
	// discarded.
	Temporary bool
}

// Progress holds a replica's positions. A nil field is unknown.
type Progress struct {
	Received, Applied *string
	// Required is the position that the server had received before it lost unapplied transactions,
	// or empty if it lost none. If it is not empty, Received is nil, because more may be missing.
	Required *string
	// Incomplete is true if Received is nil because transactions may have been lost.
	Incomplete bool
}

// Repl controls replication on one server. Operations must not overlap, except WaitPosition and
// FenceOnLeaseLoss.
type Repl struct {
	db *dba.DB
	fl *flavor.Flavor
	// login is the replication account. dba is the account used to query a source's position.
	login, dba credentials.Login
	// apps lists the users that are disconnected when the server is fenced.
	apps []string
	// streamUser is the account of streams and workflows.
	streamUser string
	log        *slog.Logger
	// adopted is true for an externally managed server. It may have external replicas, so
	// source-side semi-sync is left enabled.
	adopted bool
	// beforeDisconnect is a test hook. Demote calls it after the last check of the sessions and
	// before it disconnects them.
	beforeDisconnect func()
	settings         SemiSyncReader
	positions        PositionStore // nil: nothing is persisted
	security         Security      // nil: the TLS settings are never changed
	securedAt        time.Time     // the last attempt to change them
	identity         Identity      // nil: server_id is never changed
	unblocker        Unblocker     // nil: no session is ended for holding a lock
	commits          CommitDrainer // nil: no planned fence waits for cross-shard commits
	relayFiles       RelayLogFiles // nil: no relay log recovery
	relayRecovery    atomic.Pointer[relayRecovery]
	// idVerifiedStart is one more than the value of Identity.Starts when the server_id was last
	// verified to be safe.
	idVerifiedStart atomic.Uint64
	// usualNetTimeout is the slave_net_timeout to restore after a search, or 0.
	usualNetTimeout atomic.Int64
	// wrongSettings is the result of WrongSettings. hasStaleSessions and hasStaleApplier are true
	// from the correction of a setting until nothing has the earlier value.
	wrongSettings                     atomic.Pointer[string]
	hasStaleSessions, hasStaleApplier atomic.Bool
	// unloggedDDL counts the statements that AdmitUnloggedDDL has admitted. admitsDBA is true while
	// super_read_only may be off for them.
	unloggedDDL atomic.Int32
	admitsDBA   atomic.Bool

	mu              sync.Mutex
	sourcePassword  string    // the replication password that the server is assumed to have stored
	ackRetries      int       // consecutive retries by restoreAcks
	ackRetryAt      time.Time // next attempt; zero while ACKs are being sent
	threadRetriedAt time.Time
	lastGap         gtid.Set  // the GTID gap at the last check
	refetchedAt     *string   // the applied position at which an unreadable relay log was last discarded
	demotedAt       time.Time // when demotedTerm ended
	demotedTerm     uint64
}

// replicationDeferral is how long a primary that was demoted in a planned reparent waits before it
// starts replicating. Setting up replication takes as long as a promotion. On shared CPUs it would
// delay the new primary and the reparents of other shards, and clients would wait for both.
const replicationDeferral = 3 * time.Second

// DeferReplication records that a planned reparent ended term and that the next primary has another
// semi-sync replica, so this server can start replicating later.
func (r *Repl) DeferReplication(term uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.demotedAt, r.demotedTerm = time.Now(), term
}

// ReplicationDeferred reports whether replication in term must wait because DeferReplication was
// just called for the previous term.
func (r *Repl) ReplicationDeferred(term uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return term == r.demotedTerm+1 && time.Since(r.demotedAt) < replicationDeferral
}

// New creates a Repl for a server of the given flavor.
func New(db *dba.DB, fl *flavor.Flavor, creds credentials.Credentials, log *slog.Logger) *Repl {
	return &Repl{
		db: db, fl: fl, login: creds.Repl, dba: creds.DBA, apps: []string{creds.App.User},
		streamUser: creds.Stream.User, log: log,
	}
}

// WithAdopted sets whether the server is externally managed, and returns r.
func (r *Repl) WithAdopted(adopted bool) *Repl {
	r.adopted = adopted
	return r
}

// Flavor returns the server's flavor.
func (r *Repl) Flavor() *flavor.Flavor { return r.fl }

// state reads the variables that determine the server's role and position.
func (r *Repl) state(ctx context.Context) (flavor.State, error) { return ReadState(ctx, r.db, r.fl) }

// ReadState reads the variables that determine a server's role and position.
func ReadState(ctx context.Context, db *dba.DB, fl *flavor.Flavor) (flavor.State, error) {
	res, err := db.Query(ctx, fl.StateQuery())
	if err != nil {
		return flavor.State{}, fmt.Errorf("read the server's state: %w", err)
	}
	if len(res.Rows) != 1 {
		return flavor.State{}, fmt.Errorf("read the server's state: %d rows instead of one", len(res.Rows))
	}
	return fl.ParseState(res.Map(0)), nil
}

// status reads the replica status. ok is false if no source is configured.
func (r *Repl) status(ctx context.Context) (st flavor.ReplicaStatus, ok bool, err error) {
	res, err := r.db.Query(ctx, r.fl.ReplicaStatusQuery())
	if err != nil {
		return st, false, fmt.Errorf("read the replica status: %w", err)
	}
	switch len(res.Rows) {
	case 0:
		return st, false, nil
	case 1:
		return r.fl.ParseReplicaStatus(res.Map(0)), true, nil
	}
	return st, false,
		fmt.Errorf("the server replicates from %d sources, but only one is supported; remove the others: %w",
			len(res.Rows), ErrRefused)
}

// ReplicateFrom makes the server a read-only replica of src, and reports whether it changed
// anything. It returns ErrRefused if the server has transactions that the source lacks. The server
// then stays read-only, and on MySQL offline_mode stays on if it was on.
func (r *Repl) ReplicateFrom(ctx context.Context, src Source) (changed bool, err error) {
	st, err := r.state(ctx)
	if err != nil {
		return false, err
	}
	// A former primary is fenced first, so that no client commits once semi-sync is off.
	if !r.isReadOnlyReplica(st) {
		if err := r.fence(ctx, true); err != nil {
			return false, err
		}
		changed = true
	}
	if err := r.restoreSuperReadOnly(ctx); err != nil {
		return changed, err
	}
	toggled, err := r.setSemiSync(ctx, false, src.Acks)
	if err != nil {
		return changed, err
	}
	if !toggled && !src.Acks && !src.KeepReceiverStopped { // an earlier change may not have taken effect
		link, err := r.readReceiverState(ctx)
		if err != nil {
			return changed, err
		}
		toggled = isTrue(link.acks)
	}
	// Both steps must precede the start of the receiver, which would make MariaDB discard an unread
	// relay log, or skip transactions with this server's ID.
	if err := r.recoverBeforeConnecting(ctx, src); err != nil {
		return changed, err
	}
	if err := r.ensureSafeServerID(ctx, src); err != nil {
		return changed, err
	}
	reconfigured, err := r.connect(ctx, src, toggled)
	// A reset discards the relay log, which is not allowed during a failover or for a temporary
	// source.
	if err != nil && !src.KeepReceiverStopped && !src.Temporary {
		reconfigured, err = r.resetIfDamaged(ctx, src, reconfigured, err)
	}
	if err != nil {
		return changed, err
	}
	// Clients are admitted last, so that a server with errant transactions stays closed to readers.
	// st predates the fence above, which may have set offline_mode.
	if isTrue(st.OfflineMode) || changed {
		if err := r.db.Exec(ctx, r.fl.AdmitClients()...); err != nil {
			return true, fmt.Errorf("allow client connections: %w", err)
		}
	}
	changed = changed || toggled || reconfigured
	// A receiver that has just been started has had no time to send ACKs.
	if src.Acks && !src.KeepReceiverStopped && !changed {
		return r.restoreAcks(ctx)
	}
	return changed, nil
}

// connect points replication to the source and keeps it running.
func (r *Repl) connect(ctx context.Context, src Source, restartReceiver bool) (changed bool, err error) {
	rs, configured, err := r.status(ctx)
	if err == nil && configured {
		err = r.detectRestart(ctx, rs)
	}
	if err != nil {
		return false, err
	}
	target := flavor.Source{
		Host: src.Host, Port: int(src.Port), User: r.login.User, Password: r.login.Secret(), First: !configured,
	}
	// It may have an old password.
	lockedOut := text(rs.Receiver) != "Yes" && errno.DeniesLogin(num(rs.LastIOErrno)) && r.allowThreadRetry()
	outdatedTLS, err := r.secure(ctx, &target, rs, src)
	if err != nil {
		return false, err
	}
	rotated := r.passwordRotated(rs, src)
	// The password and the TLS settings can be replaced only by setting the source again.
	outdatedLogin := lockedOut || rotated || outdatedTLS
	if configured && hasSource(rs, src) && !outdatedLogin {
		hasGap, err := r.hasPersistentGap(rs)
		mustRefetch := err == nil && hasGap && threadsRun(rs)
		if mustRefetch && r.allowThreadRetry() {
			return r.refetchGap(ctx, target)
		}
		changed, running := r.ensureThreadsRunning(ctx, rs, src, restartReceiver)
		return changed, errors.Join(err, running)
	}
	var statements []string
	applying := configured && isTrue(rs.AutoPosition) && text(rs.Applier) == "Yes"
	// MySQL can change the source while the applier runs, so ACKs resume without waiting for the
	// backlog. MariaDB must stop both threads, which discards its relay log.
	if applying && r.fl.Has(flavor.KeepsRelayLog) {
		if err := r.stopReceiverAndCheck(ctx, rs, src); err != nil {
			return false, err
		}
		statements = []string{r.fl.RepointReceiver(target)}
		if !src.KeepReceiverStopped {
			statements = append(statements, r.fl.StartReceiver())
		}
	} else {
		if err := r.prepareSourceChange(ctx, rs, configured, src); err != nil {
			return false, err
		}
		statements = []string{r.fl.ChangeSource(target), r.fl.StartReplication()}
		if src.KeepReceiverStopped {
			statements[1] = r.fl.StartApplier()
		}
	}
	if err := r.db.Exec(ctx, statements...); err != nil {
		return true, fmt.Errorf("replicate from %s:%d: %w", src.Host, src.Port, err)
	}
	return true, nil
}

// hasSource reports whether a replica is configured for src with GTID auto-positioning.
func hasSource(rs flavor.ReplicaStatus, src Source) bool {
	return text(rs.SourceHost) == src.Host && num(rs.SourcePort) == src.Port && isTrue(rs.AutoPosition)
}

// threadsRun reports whether the receiver is connected and the applier is running.
func threadsRun(rs flavor.ReplicaStatus) bool {
	return text(rs.Receiver) == "Yes" && text(rs.Applier) == "Yes"
}

// checkTempSource verifies that a temporary source responds before the replica leaves a working
// one.
func (r *Repl) checkTempSource(ctx context.Context, rs flavor.ReplicaStatus, src Source) error {
	if !src.Temporary || text(rs.Receiver) != "Yes" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*remoteQueryBudget)
	defer cancel()
	source, addr := r.dialSource(src)
	defer source.Close()
	if _, err := ReadState(ctx, source, r.fl); err != nil {
		return fmt.Errorf("the new source %s does not respond: %w", addr, err)
	}
	return nil
}

// dialSource returns a DBA connection pool for the source. The caller must close it.
func (r *Repl) dialSource(src Source) (db *dba.DB, addr string) {
	addr = net.JoinHostPort(src.Host, strconv.FormatUint(uint64(src.Port), 10))
	return dba.Open(dba.Config{Network: "tcp", Addr: addr, User: r.dba.User, Password: r.dba.Secret()}), addr
}

// stopReceiverAndCheck stops the receiver and verifies that the next source has all received
// transactions. It does not wait for the applier, because commits may be waiting for this replica's
// ACK.
func (r *Repl) stopReceiverAndCheck(ctx context.Context, rs flavor.ReplicaStatus, src Source) error {
	if err := r.checkTempSource(ctx, rs, src); err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		return fmt.Errorf("stop the receiver: %w", err)
	}
	// The position is read after the stop, so that nothing can arrive after the check.
	current, err := r.progress(ctx)
	if err != nil {
		return err
	}
	if current.Received == nil {
		return errors.New("the server does not report its received position")
	}
	return r.checkHistory(ctx, *current.Received, src)
}

// ensureThreadsRunning starts stopped replication threads. It retries a failed thread at most once
// per threadRetryInterval, and never restarts an applier that would skip a transaction.
func (r *Repl) ensureThreadsRunning(
	ctx context.Context, rs flavor.ReplicaStatus, src Source, restartReceiver bool,
) (changed bool, err error) {
	startReceiver, applierStopped := text(rs.Receiver) == "No", text(rs.Applier) == "No"
	keepsRelayLog := r.fl.Has(flavor.KeepsRelayLog) || !applierStopped || text(rs.Receiver) != "No"
	if src.KeepReceiverStopped {
		startReceiver, restartReceiver = false, false
	}
	stopReceiver := false
	if applierStopped && !r.fl.Has(flavor.KeepsRelayLog) {
		// Restarting the receiver would discard the relay log, so restoreAcks does it later. A
		// receiver that must stop sending ACKs is stopped now. The next pass restarts it if the
		// source has the unapplied transactions.
		stopReceiver = restartReceiver && !startReceiver && !src.Acks
		restartReceiver = false
	}
	var statements []string
	if stopReceiver || restartReceiver && !startReceiver {
		statements = append(statements, r.fl.StopReceiver())
	}
	if restartReceiver && !startReceiver {
		statements = append(statements, r.fl.StartReceiver())
	}
	// After some errors, a restarted applier would skip the failed transaction.
	wouldSkip := flavor.SkipsOnRestart(num(rs.LastSQLErrno))
	// During a failover, the relay log may have the only copy of an acknowledged transaction.
	wouldDiscard := src.KeepReceiverStopped && r.startDiscardsRelayLog(rs)
	safeToStart := !wouldSkip && !wouldDiscard
	startApplier := applierStopped && !stopReceiver && safeToStart
	receiverFailed := startReceiver && num(rs.LastIOErrno) != 0
	applierFailed := applierStopped && num(rs.LastSQLErrno) != 0
	failing := receiverFailed || applierFailed
	wanted := startApplier || startReceiver && !r.blockedByPurge(rs)
	// A thread that stopped without an error is started at once. A failed one would probably fail
	// again.
	if wanted && (!failing || r.allowThreadRetry()) {
		if startReceiver {
			statements = append(statements, r.fl.StartReceiver())
		}
		if startApplier {
			statements = append(statements, r.fl.StartApplier())
		}
	}
	if len(statements) > 0 {
		if r.startDiscardsRelayLog(rs) {
			if err := r.checkReceived(ctx, src); err != nil {
				return false,
					fmt.Errorf(
						"replication stays stopped because starting it would discard unapplied relay log "+
							"transactions: %w", err)
			}
		}
		// The required position must be on disk before a statement can discard the relay log.
		if err := r.persistReceived(rs, keepsRelayLog, src.KeepReceiverStopped); err != nil {
			return false, err
		}
	}
	if err := r.db.Exec(ctx, statements...); err != nil {
		return true, fmt.Errorf("start replication: %w", err)
	}
	// The failure is reported even after a restart, which may not have helped.
	switch {
	case applierFailed:
		return len(statements) > 0, fmt.Errorf("the applier stopped with error %d: %s",
			num(rs.LastSQLErrno), text(rs.LastSQLError))
	case receiverFailed:
		return len(statements) > 0, fmt.Errorf("the receiver stopped with error %d: %s",
			num(rs.LastIOErrno), text(rs.LastIOError))
	}
	return len(statements) > 0, nil
}

func (r *Repl) allowThreadRetry() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.threadRetriedAt) < threadRetryInterval {
		return false
	}
	r.threadRetriedAt = time.Now()
	return true
}

// prepareSourceChange prepares the server for a new source and verifies that their histories are
// compatible. A replica first applies its relay log, which MariaDB would discard. A former primary
// adds its own writes to its replication position.
func (r *Repl) prepareSourceChange(ctx context.Context, rs flavor.ReplicaStatus, configured bool, src Source) error {
	// The new primary may be waiting for this replica's ACK, or the candidate for its transactions.
	// Other replicas, and one that only renews its login, can wait for their readers.
	awaited := src.Acks || src.Temporary
	urgent := awaited && !hasSource(rs, src) && r.unblocker != nil
	var lockTimeout time.Duration
	if urgent {
		defer r.hurry()()
		lockTimeout = unblockTimeout
	}
	if !configured {
		if err := errors.Join(r.checkExecuted(ctx, src), r.checkNoGlobalLock(ctx, lockTimeout)); err != nil {
			return err
		}
		if err := r.db.Exec(ctx, r.fl.BecomeReplica()...); err != nil {
			return fmt.Errorf("add the server's own writes to its replication position: %w", err)
		}
		return nil
	}
	applies := text(rs.Applier) == "Yes"
	if src.Temporary && !applies {
		return fmt.Errorf(
			"cannot change the source: the applier is not running, so received transactions would be lost: %w",
			ErrRefused)
	}
	if err := errors.Join(r.awaitApplierUnblocked(ctx, lockTimeout), r.checkTempSource(ctx, rs, src)); err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
		return fmt.Errorf("stop the receiver: %w", err)
	}
	var err error
	if applies {
		err = r.leaveRelayLog(ctx, src)
	} else {
		err = r.checkExecuted(ctx, src)
	}
	if err != nil {
		return err
	}
	// rs was read before the receiver stopped, so its positions are outdated.
	rs, _, err = r.status(ctx)
	if err == nil {
		err = r.persistReceived(rs, false, src.KeepReceiverStopped)
	}
	if err != nil {
		return err
	}
	// The statement waits for an applier that waits for a row lock, and a failover would queue
	// behind it.
	defer r.hurry()()
	if err := r.db.Exec(ctx, r.fl.StopReplication()); err != nil {
		return fmt.Errorf("stop replication: %w", err)
	}
	return nil
}

// leaveRelayLog returns nil once the running applier may be stopped for a change to src, which
// discards the rest of the relay log. The receiver must be stopped.
func (r *Repl) leaveRelayLog(ctx context.Context, src Source) error {
	// A temporary source may lack the unapplied transactions, so they must not be discarded.
	timeout := backlogTimeout
	if src.Temporary {
		timeout = applyTimeout
	}
	err := r.waitApplied(ctx, time.After(timeout))
	switch {
	case err == nil:
		return r.checkExecuted(ctx, src)
	case src.Temporary, ctx.Err() != nil:
		return err
	}
	// The rest is discarded, so the source must have it.
	if err := r.checkReceived(ctx, src); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	return r.awaitLargeTransaction(ctx)
}

// waitApplied waits until all received transactions are applied. The receiver must be stopped. It
// gives up when timeout fires, which, unlike ctx, never interrupts a statement. timeout may be nil.
func (r *Repl) waitApplied(ctx context.Context, timeout <-chan time.Time) error {
	for {
		rs, configured, err := r.status(ctx)
		if err != nil || !configured {
			return err
		}
		done, err := r.allApplied(rs)
		if text(rs.Applier) != "Yes" && !(done && r.fl.Has(flavor.KeepsRelayLog)) {
			// rollBackPartial leaves the applier stopped.
			return fmt.Errorf(
				"the applier is not running, so received transactions cannot be applied (error %d: %s): %w",
				num(rs.LastSQLErrno), text(rs.LastSQLError), ErrRefused)
		}
		if done || err != nil {
			return err
		}
		select {
		case <-timeout:
			return fmt.Errorf("the server is still applying its relay log: received %s, applied %s: %w",
				text(rs.Received), text(rs.Applied), ErrTimeout)
		default:
		}
		if err := sleepOrTimeout(ctx, pollInterval); err != nil {
			return fmt.Errorf("received %s, applied %s: %w", text(rs.Received), text(rs.Applied), err)
		}
	}
}

// allApplied reports whether all received transactions are applied. A restarted MariaDB replica has
// no received position, and nothing left to apply after relay log recovery.
func (r *Repl) allApplied(rs flavor.ReplicaStatus) (bool, error) {
	if rs.Received == nil && r.fl.IsMariaDB() {
		return true, nil
	}
	if rs.Received == nil || rs.Applied == nil {
		return false, errors.New("the server does not report its received and applied positions")
	}
	received, err := gtid.Parse(r.fl.Kind(), *rs.Received)
	if err != nil {
		return false, fmt.Errorf("parse the received position: %w", err)
	}
	applied, err := gtid.Parse(r.fl.Kind(), *rs.Applied)
	if err != nil {
		return false, fmt.Errorf("parse the applied position: %w", err)
	}
	missing, err := received.Subtract(applied)
	if err != nil {
		return false, fmt.Errorf("compare the received and applied positions: %w", err)
	}
	return missing.Empty(), nil
}

// IsReplicating reports whether the server has a source and both replication threads are running.
func (r *Repl) IsReplicating(ctx context.Context) (bool, error) {
	rs, configured, err := r.status(ctx)
	return err == nil && configured && threadsRun(rs), err
}

// StopReceiver stops the receiver, leaves the applier running and returns the replica's positions.
func (r *Repl) StopReceiver(ctx context.Context) (Progress, error) {
	if err := r.recoverBeforeReporting(ctx); err != nil {
		return Progress{}, err
	}
	rs, configured, err := r.defaultChannel(ctx)
	if err != nil {
		return Progress{}, err
	}
	if configured {
		if err := r.detectRestart(ctx, rs); err != nil {
			return Progress{}, err
		}
		if !r.fl.Has(flavor.KeepsRelayLog) && text(rs.Receiver) != "No" {
			// Starting the applier later would discard the relay log.
			if err := r.resumeApplier(ctx, rs); err != nil {
				r.log.Warn("failed to restart the applier", "error", err)
			}
		}
		if err := r.db.Exec(ctx, r.fl.StopReceiver()); err != nil {
			return Progress{}, fmt.Errorf("stop the receiver: %w", err)
		}
	}
	p, err := r.progress(ctx)
	if err != nil {
		return p, err
	}
	return r.finalizeProgress(p)
}

func (r *Repl) progress(ctx context.Context) (Progress, error) {
	rs, configured, err := r.defaultChannel(ctx)
	if err != nil {
		return Progress{}, err
	}
	st, err := r.state(ctx)
	if err != nil {
		return Progress{}, err
	}
	if !configured {
		// Without a source there is no relay log, so the server has received exactly what it has
		// executed.
		return Progress{Received: st.Executed, Applied: st.Executed}, nil
	}
	rs.Received = cmp.Or(rs.Received, r.receivedAfterRestart(text(rs.Applier), rs.Applied))
	return Progress{Received: Received(r.fl, rs, st), Applied: st.Executed}, nil
}

// Received returns all transactions that a replica has retrieved or executed, or nil if that is
// unknown.
func Received(fl *flavor.Flavor, rs flavor.ReplicaStatus, st flavor.State) *string {
	// Retrieved_Gtid_Set on MySQL covers only the current relay logs, so the executed set is added.
	// MariaDB's position is already complete.
	if fl.IsMariaDB() || rs.Received == nil || st.Executed == nil {
		return rs.Received
	}
	received, err := gtid.Parse(fl.Kind(), *rs.Received)
	if err != nil {
		return nil
	}
	executed, err := gtid.Parse(fl.Kind(), *st.Executed)
	if err != nil {
		return nil
	}
	all, err := received.Union(executed)
	if err != nil {
		return nil
	}
	s := all.String()
	return &s
}

// StartReceiver starts the receiver, if there is a source.
func (r *Repl) StartReceiver(ctx context.Context) error {
	if _, done := r.relayRecoveryState(); !done {
		return nil // ReplicateFrom starts it after the recovery
	}
	rs, configured, err := r.defaultChannel(ctx)
	if err != nil || !configured || text(rs.Receiver) != "No" {
		return err
	}
	if r.startDiscardsRelayLog(rs) || !r.serverIDVerified() {
		return nil // ReplicateFrom starts it after checking the source
	}
	if err := r.persistReceived(rs, text(rs.Applier) != "No", false); err != nil {
		return err
	}
	if err := r.db.Exec(ctx, r.fl.StartReceiver()); err != nil {
		return fmt.Errorf("start the receiver: %w", err)
	}
	return nil
}

// isReadOnly reports whether the server is known to have read_only on, and super_read_only if it is
// supported.
func isReadOnly(st flavor.State) bool {
	return isTrue(st.ReadOnly) && (st.SuperReadOnly == nil || *st.SuperReadOnly)
}

func isTrue(p *bool) bool { return p != nil && *p }

func text(p *string) string {
	if p == nil {
		return ""
	}
	return *p
}

func num(p *uint32) uint32 {
	if p == nil {
		return 0
	}
	return *p
}

// sleepOrTimeout waits for d. It returns ErrTimeout if ctx is done first.
func sleepOrTimeout(ctx context.Context, d time.Duration) error {
	if err := retry.Sleep(ctx, d); err != nil {
		return fmt.Errorf("%w: %w", ErrTimeout, err)
	}
	return nil
}
