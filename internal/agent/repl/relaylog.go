package repl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// A restarted MariaDB replica still has its relay log files, but deletes them when replication
// starts in GTID mode. Relay log recovery runs before that, once per server process. It scans the
// files, persists their last complete transaction as the required position, and replays them by
// file and offset. Progress follows from the files and gtid_slave_pos, so recovery simply starts
// again after a crash of the server or the agent.

// relayRecoveryTurn is how long an operation waits for relay log recovery before it lets other
// operations run.
const relayRecoveryTurn = time.Second

// RelayLogFiles gives access to the relay log of a server that Pelorus starts.
type RelayLogFiles interface {
	// Instance identifies the running server process. It must be safe for concurrent use.
	Instance() (string, error)
	// RelayLogs returns the paths of the files, oldest first.
	RelayLogs() ([]string, error)
}

// WithRelayLogFiles enables relay log recovery on MariaDB, and returns r. It requires a
// PositionStore.
func (r *Repl) WithRelayLogFiles(files RelayLogFiles) *Repl {
	if !r.fl.Has(flavor.KeepsRelayLog) {
		r.relayFiles = files
	}
	return r
}

// relayRecovery is the state of an unfinished relay log recovery. It is replaced, never modified,
// because status readers share it.
type relayRecovery struct {
	instance string
	// scan has yet to read the files in unread. Both are nil once the replay has been started.
	scan   *binlog.RelayScan
	unread []string
	// target is the position at the end of the relay log, or "" while the scan is running.
	target string
}

// relayRecoveryState reports whether the running server needs no further recovery. If it does, rec
// is the recovery in progress, or nil if none has begun.
func (r *Repl) relayRecoveryState() (rec *relayRecovery, done bool) {
	if r.relayFiles == nil {
		return nil, true
	}
	instance, err := r.relayFiles.Instance()
	if err != nil || instance == r.positions.ServerStartTime() {
		return nil, err == nil
	}
	// A recovery that belongs to an earlier server process must start again.
	if rec = r.relayRecovery.Load(); rec == nil || rec.instance != instance {
		return nil, false
	}
	return rec, false
}

// receivedAfterRestart returns the received position of a MariaDB replica that reports none because
// it has not reached its source since it started. It returns nil if that is unknown. The required
// position accounts for transactions that recovery could not apply.
func (r *Repl) receivedAfterRestart(applier string, applied *string) *string {
	switch rec, done := r.relayRecoveryState(); {
	case r.relayFiles == nil, !done && (rec == nil || rec.target == ""):
		return nil
	// The replay is running, so the server will reach the target without a source.
	case !done && applier == "Yes":
		return &rec.target
	}
	return applied
}

// recoverRelayLog advances the recovery until it is done. It returns ErrTimeout when timeout fires,
// which may be nil, and ErrRefused if the applier has failed. The relay log is kept in both cases.
func (r *Repl) recoverRelayLog(ctx context.Context, timeout <-chan time.Time) error {
	return r.advanceRelayRecovery(ctx, timeout, true)
}

// advanceRelayRecovery implements recoverRelayLog. If replay is false, it persists the required
// position but does not start the applier.
func (r *Repl) advanceRelayRecovery(ctx context.Context, timeout <-chan time.Time, replay bool) error {
	for {
		rec, done := r.relayRecoveryState()
		if done {
			return nil
		}
		select {
		case <-timeout:
			return fmt.Errorf("the server is still applying the relay log from before its restart: %w", ErrTimeout)
		default:
		}
		var err error
		switch {
		case ctx.Err() != nil:
			err = ctx.Err()
		case rec == nil:
			err = r.beginRelayScan(ctx)
		case len(rec.unread) > 0:
			err = r.scanRelayFile(ctx, *rec)
		case rec.target == "":
			err = r.beginReplay(ctx, rec, replay)
		default:
			err = r.checkReplay(ctx, rec)
		}
		if err != nil {
			return fmt.Errorf("recover the relay log: %w", err)
		}
	}
}

// replayStatus is like status, but Applied excludes the server's own writes. The column
// Gtid_Slave_Pos includes them, so an errant transaction would hide a received one.
func (r *Repl) replayStatus(ctx context.Context) (flavor.ReplicaStatus, bool, error) {
	rs, configured, err := r.status(ctx)
	if err != nil || !configured {
		return rs, false, err
	}
	res, err := r.db.Query(ctx, r.fl.AppliedQuery())
	if err != nil {
		return rs, false, fmt.Errorf("read the applied position: %w", err)
	}
	rs.Applied = new(res.Text(0, 0))
	return rs, true, nil
}

func (r *Repl) beginRelayScan(ctx context.Context) error {
	instance, err := r.relayFiles.Instance()
	if err != nil {
		return err
	}
	rs, configured, err := r.replayStatus(ctx)
	switch {
	case err != nil:
		return err
	case !configured || rs.Received != nil: // no relay log, or the receiver has run since the start
		return r.positions.SetServerStartTime(instance)
	case text(rs.Receiver) != "No" || text(rs.Applier) != "No" && isTrue(rs.AutoPosition):
		return r.abandonRelayLog(ctx, errors.New("replication was started before the relay log was read"))
	case text(rs.Applier) != "No": // a previous agent began the replay; the scan needs a stable position
		if err := r.checkApplierNotBlocked(ctx); err != nil {
			return err
		}
		return r.db.Exec(ctx, r.fl.StopReplication())
	}
	applied, err := gtid.ParseDomains(text(rs.Applied))
	if err != nil {
		return fmt.Errorf("parse the applied position: %w", err)
	}
	files, err := r.relayFiles.RelayLogs()
	if err != nil {
		return r.abandonRelayLog(ctx, err)
	}
	r.relayRecovery.Store(&relayRecovery{instance: instance, scan: &binlog.RelayScan{Applied: applied}, unread: files})
	return nil
}

func (r *Repl) scanRelayFile(ctx context.Context, rec relayRecovery) error {
	path := rec.unread[0]
	err := readRelayFile(rec.scan, path)
	if err == nil {
		rec.unread = rec.unread[1:]
		r.relayRecovery.Store(&rec)
		return nil
	}
	// The scan is now incomplete, so it must not be continued.
	r.relayRecovery.Store(nil)
	return r.abandonRelayLog(ctx, fmt.Errorf("read %s: %w", path, err))
}

func readRelayFile(scan *binlog.RelayScan, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	return scan.Read(path, f, st.Size())
}

// beginReplay persists the result of the scan and, if replay is true, starts the applier.
func (r *Repl) beginReplay(ctx context.Context, rec *relayRecovery, replay bool) error {
	scan := rec.scan
	if len(scan.Pending) == 0 {
		return r.endRelayRecovery(ctx)
	}
	received, err := scan.Applied.Union(scan.Pending)
	if err != nil {
		return r.abandonRelayLog(ctx, err)
	}
	target := received.String()
	// The position is persisted before anything can discard the files.
	if err := r.raiseRequiredPosition(target); err != nil {
		return err
	}
	r.relayRecovery.Store(&relayRecovery{instance: rec.instance, target: target})
	if !replay {
		return r.abandonRelayLog(ctx, errors.New("another primary has begun a later term"))
	}
	if scan.Discontinuous {
		return r.abandonRelayLog(ctx, errors.New("the relay log does not continue from the applied position"))
	}
	for _, torn := range scan.Torn { // the applier would stop there without finishing earlier transactions
		if err := os.Truncate(torn.File, torn.Offset); err != nil {
			return fmt.Errorf("remove a partly written event: %w", err)
		}
	}
	r.log.Info("relay_log_replay", "applied", scan.Applied.String(), "received", target)
	return r.db.Exec(ctx, r.fl.ReplayRelayLog(filepath.Base(scan.Start.File), scan.Start.Offset)...)
}

// raiseRequiredPosition adds position to the required position, unless that is unknown.
func (r *Repl) raiseRequiredPosition(position string) error {
	stored, _ := r.requiredPosition()
	switch bound, resumed := strings.CutPrefix(stored, unknownMarker); {
	case stored == unknownMarker, covers(&bound, position):
		return nil
	case resumed:
		return r.setRequiredPosition(unknownMarker + r.withRequiredPosition(position))
	}
	return r.setRequiredPosition(r.withRequiredPosition(position))
}

// checkReplay ends the recovery once the applier has reached the target. It retries a failed replay
// at most once per threadRetryInterval.
func (r *Repl) checkReplay(ctx context.Context, rec *relayRecovery) error {
	rs, configured, err := r.replayStatus(ctx)
	stored, _ := r.requiredPosition()
	switch {
	case err != nil:
		return err
	case !configured || covers(rs.Applied, rec.target):
		return r.endRelayRecovery(ctx)
	case text(rs.Applier) == "Yes" && !isTrue(rs.AutoPosition):
		return sleepOrTimeout(ctx, pollInterval)
	case stored == "": // the operator has accepted the data loss
		return r.abandonRelayLog(ctx, errors.New("the applier has stopped and the transactions are not required"))
	case !flavor.SkipsOnRestart(num(rs.LastSQLErrno)) && r.allowThreadRetry():
		// The recovery starts over with a new scan from the current applied position.
		r.relayRecovery.Store(nil)
		return nil
	}
	return fmt.Errorf("the applier stopped at %s before reaching %s (error %d: %s); fix the cause on this server, or "+
		"discard the transactions with \"pelorus tablet start --accept-data-loss\": %w",
		text(rs.Applied), rec.target, num(rs.LastSQLErrno), text(rs.LastSQLError), ErrRefused)
}

// abandonRelayLog ends the recovery without applying the rest of the relay log. The required
// position keeps accounting for it, and becomes unknown if the scan did not finish.
func (r *Repl) abandonRelayLog(ctx context.Context, reason error) error {
	if rec, _ := r.relayRecoveryState(); rec == nil || rec.target == "" {
		if err := RecordRelayLogLoss(r.positions, r.fl, ""); err != nil {
			return err
		}
	}
	if err := r.endRelayRecovery(ctx); err != nil {
		return err
	}
	r.log.Warn("relay_log_discarded", "reason", reason.Error())
	return nil
}

// endRelayRecovery returns the server to GTID mode and records that its relay log is accounted for.
func (r *Repl) endRelayRecovery(ctx context.Context) error {
	instance, err := r.relayFiles.Instance()
	if err != nil {
		return err
	}
	rs, configured, err := r.status(ctx)
	if err != nil {
		return err
	}
	if configured && !isTrue(rs.AutoPosition) {
		if err := r.checkApplierNotBlocked(ctx); err != nil {
			return err
		}
		if err := r.db.Exec(ctx, r.fl.EndRelayLogReplay()...); err != nil {
			return fmt.Errorf("return to GTID replication: %w", err)
		}
	}
	return r.positions.SetServerStartTime(instance)
}

// recoverBeforeConnecting runs relay log recovery for a server that is about to replicate from src.
// The receiver cannot run meanwhile, and commits may be waiting for its ACKs. A slow or failed
// recovery is therefore abandoned if the source can send the transactions again, or if the replica
// sends no ACKs.
func (r *Repl) recoverBeforeConnecting(ctx context.Context, src Source) error {
	if _, done := r.relayRecoveryState(); done {
		return nil
	}
	rs, configured, err := r.status(ctx)
	if err != nil {
		return err
	}
	mayDiscard := !src.KeepReceiverStopped && !src.Temporary
	restarted := configured && rs.Received == nil
	otherSource := text(rs.SourceHost) != src.Host || num(rs.SourcePort) != src.Port
	missedReparent := restarted && otherSource
	// After a failover, replayed transactions that the new primary lacks would be errant.
	superseded := mayDiscard && missedReparent && r.sourceBeganTerm(ctx, src)
	err = r.advanceRelayRecovery(ctx, time.After(relayRecoveryTurn), !superseded)
	stuck := errors.Is(err, ErrTimeout) || errors.Is(err, ErrRefused)
	if !stuck || !mayDiscard {
		return err
	}
	// Otherwise the relay log may have the only copy of a transaction that this replica
	// acknowledged.
	if !src.Acks || r.sourceBeganTerm(ctx, src) {
		return r.abandonRelayLog(ctx, err)
	}
	return err
}

// sourceBeganTerm reports whether the source responds and has written its term marker. It then has
// every acknowledged transaction.
func (r *Repl) sourceBeganTerm(ctx context.Context, src Source) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*remoteQueryBudget)
	defer cancel()
	db, _ := r.dialSource(src)
	defer db.Close()
	last, err := (&Repl{db: db, fl: r.fl}).lastTermMarker(ctx)
	return err == nil && last >= src.Term
}

// recoverBeforeReporting gives relay log recovery one turn. An unfinished recovery is not an
// error, because the reported positions account for it.
func (r *Repl) recoverBeforeReporting(ctx context.Context) error {
	err := r.recoverRelayLog(ctx, time.After(relayRecoveryTurn))
	if errors.Is(err, ErrTimeout) || errors.Is(err, ErrRefused) {
		return nil
	}
	return err
}

// RecordRelayLogLoss records that the relay log may lack transactions that the replica
// acknowledged. bound is a position known to contain them, or "" if there is none.
func RecordRelayLogLoss(store PositionStore, fl *flavor.Flavor, bound string) error {
	stored, _ := store.RequiredPosition()
	if !fl.Has(flavor.KeepsRelayLog) && stored != "" && !strings.HasPrefix(stored, unknownMarker) {
		return nil // the receiver has not run since the exact position was stored
	}
	return store.SetRequiredPosition(unknownMarker + bound)
}
