// Package rewind lets a crashed former primary rejoin its shard without a clone. A MySQL commit
// that waits for a semi-sync ACK is in the binlog, but is only prepared in InnoDB. The package
// trims such transactions from the binlog before the server starts, so that crash recovery rolls
// them back.
//
// InnoDB stores a transaction's GTID atomically with its commit. A trimmed transaction that was
// already committed therefore reappears in gtid_executed, where it is errant and causes a clone.
// The exception is a commit by crash recovery, which stores no GTID. A binlog is thus trimmed only
// before the first start after a crash. See docs/design/rejoin.md.
//
// MariaDB trims its own binlog. For that flavor the package only detects a crashed primary.
package rewind

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/errant"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Config configures a Rewinder.
type Config struct {
	Server *mysqld.Server
	DB     *dba.DB
	// Save writes transactions to an errant transaction file before they are trimmed.
	Save    func(ctx context.Context, found errant.Found, term uint64) error
	Metrics prometheus.Registerer
	Log     *slog.Logger
}

// Rewinder rewinds one server. Calls other than Rewound must be serialized with the operations on
// that server.
type Rewinder struct {
	cfg     Config
	results *prometheus.CounterVec
	// armed mirrors armedFile. Its term is 0 if the server cannot be rewound.
	armed armedState
	// crashSeen is when CrashedFor first saw the current crash.
	crashSeen time.Time
}

// New creates a Rewinder and loads the state left by a previous agent.
func New(cfg Config) *Rewinder {
	r := &Rewinder{cfg: cfg, results: newResultCounter(cfg.Metrics)}
	if _, err := r.load(armedFile, &r.armed); err != nil { // the file is not synced, so it may be incomplete
		r.armed = armedState{}
	}
	return r
}

func (r *Rewinder) isMariaDB() bool { return r.cfg.Server.Binary().Flavor.IsMariaDB() }

// Arm records that the running server is the primary of term, which allows a rewind after a crash.
func (r *Rewinder) Arm(ctx context.Context, term uint64) error {
	if r.armed.Term == term {
		return nil
	}
	state := armedState{Term: term}
	if !r.isMariaDB() {
		res, err := r.cfg.DB.Query(ctx, "SELECT @@GLOBAL.server_uuid, @@GLOBAL.gtid_executed, "+
			"@@GLOBAL.innodb_flush_log_at_trx_commit = 1 AND @@GLOBAL.sync_binlog = 1 AND NOT EXISTS "+
			"(SELECT 1 FROM information_schema.engines WHERE xa = 'YES' AND engine <> 'InnoDB')")
		if err != nil {
			return fmt.Errorf("read the server's durability settings: %w", err)
		}
		state.UUID, state.Executed, state.CrashSafe = res.Text(0, 0), res.Text(0, 1), res.Text(0, 2) == "1"
	}
	r.armed = state
	return r.store(armedFile, state, os.WriteFile) // no sync, because a promotion waits for this
}

// Disarm forbids a rewind until the next Arm. Call it before every server start, and when the
// server has become a replica.
func (r *Rewinder) Disarm() error {
	if r.armed.Term == 0 {
		return nil
	}
	if err := r.remove(armedFile); err != nil {
		return err
	}
	r.armed, r.crashSeen = armedState{}, time.Time{}
	return nil
}

// CrashedFor reports whether the stopped server crashed as a primary, and how long that has been
// known. A server with an unreadable binlog counts as crashed.
func (r *Rewinder) CrashedFor() (elapsed time.Duration, crashed bool) {
	if r.armed.Term == 0 {
		return 0, false
	}
	// A clean shutdown clears the in-use flag of the binlog.
	if _, head, err := r.lastBinlog(); errors.Is(err, os.ErrNotExist) || err == nil && !head.InUse {
		return 0, false
	}
	if r.crashSeen.IsZero() {
		r.crashSeen = time.Now()
	}
	return time.Since(r.crashSeen), true
}

// Deposed reports whether the server runs MySQL and its last role was primary in a term before
// term.
func (r *Rewinder) Deposed(term uint64) bool {
	return !r.isMariaDB() && r.armed.Term > 0 && r.armed.Term < term
}

func (r *Rewinder) lastBinlog() (string, binlog.Head, error) {
	return errant.Binlogs{Dir: r.cfg.Server.DataDir()}.Last()
}

// plan describes how to trim a binlog.
type plan struct {
	tail
	path string
	// headSize is the end offset of the format description event.
	headSize int64
}

// plan finds the transactions that are not in keep, and fails if they must not be trimmed.
func (r *Rewinder) plan(keep gtid.Set) (plan, error) {
	path, head, err := r.lastBinlog()
	if err != nil {
		return plan{}, refuse(unreadable, "%v", err)
	}
	file, err := os.Open(path)
	if err != nil {
		return plan{}, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return plan{}, err
	}
	found, err := findTail(file, info.Size(), keep)
	if err != nil || found.gtids.Empty() {
		return plan{}, err
	}
	executed, err := gtid.ParseSet(r.armed.Executed)
	if err != nil {
		return plan{}, err
	}
	log, err := r.errorLog(0)
	switch {
	case err != nil:
		return plan{}, err
	// A clean shutdown commits the transactions that wait for an ACK.
	case !head.InUse:
		return plan{}, refuse(committed, "the server closed its binlog after %s", found.gtids)
	case !keep.Contains(executed):
		return plan{}, refuse(committed, "the server had committed %s", executed.Subtract(keep))
	case !r.armed.CrashSafe:
		return plan{}, refuse(unsupported, "a rewind requires sync_binlog=1, innodb_flush_log_at_trx_commit=1 "+
			"and InnoDB as the only transactional engine")
	case startInterrupted(log):
		return plan{}, refuse(unproven, "an interrupted crash recovery may have committed %s", found.gtids)
	}
	return plan{tail: found, path: path, headSize: head.End}, nil
}

// Trim saves the transactions that are not in keep and removes them from the stopped server's
// binlog. keep must contain every transaction that survived into term. If trimming is unsafe, Trim
// logs the reason and returns nil. After an error the server must stay down until a retry succeeds.
func (r *Rewinder) Trim(ctx context.Context, term uint64, keep gtid.Set) error {
	if !r.Deposed(term) {
		return nil
	}
	p, err := r.plan(keep)
	if err == nil && p.gtids.Empty() {
		return nil
	}
	// The transactions are saved and recorded for Verify before the binlog changes. Until then,
	// giving up is harmless.
	if err == nil {
		err = r.cfg.Save(ctx, errant.InRange(p.gtids, p.path, p.headSize, p.start, p.end), term)
	}
	if err == nil {
		err = r.recordTrim(p.gtids)
	}
	if errors.Is(ctx.Err(), context.Canceled) { // the next agent retries
		return ctx.Err()
	}
	if err != nil {
		r.fallBack(err)
		return nil
	}
	// Another server may have received the trimmed transactions. With its old UUID, this server
	// would reuse their GTIDs. With its old server_id, it would skip them if a later primary sent
	// them.
	if _, err := r.cfg.Server.Renumber(); err != nil {
		return err
	}
	if err := r.remove(uuidFile); err != nil {
		return err
	}
	file, err := os.OpenFile(p.path, os.O_WRONLY, 0)
	if err == nil {
		err = errors.Join(file.Truncate(p.start), file.Sync(), file.Close())
	}
	if err != nil {
		return fmt.Errorf("trim the binlog: %w", err)
	}
	r.cfg.Log.Info("binlog_trimmed", "gtids", p.gtids.String(), "path", p.path, "offset", p.start)
	return nil
}

// ErrRestart means that a Rewinder has stopped the server, which must be started again.
var ErrRestart = errors.New("the server is restarting for a rewind; no action is needed")

// Verify checks that crash recovery rolled back all trimmed transactions, and otherwise leaves the
// server with errant GTIDs. It must return nil before a started server gets a role or takes part in
// a failover. It may return ErrRestart.
func (r *Rewinder) Verify(ctx context.Context) error {
	var state trimmedState
	if found, err := r.load(trimmedFile, &state); !found || err != nil {
		return err
	}
	res, err := r.cfg.DB.Query(ctx, "SELECT @@GLOBAL.server_uuid, @@GLOBAL.gtid_executed")
	if err != nil {
		return fmt.Errorf("verify the rewind: %w", err)
	}
	executed, executedErr := gtid.ParseSet(res.Text(0, 1))
	trimmed, err := gtid.ParseSet(state.GTIDs)
	if err = errors.Join(err, executedErr); err != nil {
		return fmt.Errorf("verify the rewind: %w", err)
	}
	var failure error
	remaining := trimmed.Intersect(executed)
	switch log, err := r.errorLog(state.LogOffset); {
	// An unreadable log proves nothing either. Adding the GTIDs to gtid_purged makes them errant,
	// so that the server is cloned.
	case err != nil || recoveryFailed(log):
		failure = refuse(unproven, "crash recovery may have failed; see %s", r.cfg.Server.ErrorLog())
		if missing := trimmed.Subtract(executed); !missing.Empty() {
			if err := r.cfg.DB.Exec(ctx, "SET GLOBAL gtid_purged = "+value.String("+"+missing.String())); err != nil {
				return fmt.Errorf("mark the transactions %s as errant: %w", missing, err)
			}
		}
	case !remaining.Empty():
		failure = refuse(committed, "InnoDB had committed %s", remaining)
	default:
		r.Rewound(state.GTIDs)
		return r.remove(trimmedFile)
	}
	// The old UUID is back, so this is the start after the restart below.
	if res.Text(0, 0) == state.UUID {
		r.fallBack(failure)
		return r.remove(trimmedFile)
	}
	// A failover recognizes errant transactions by the UUID of the server that has them.
	if err := r.restoreUUID(state.UUID); err != nil {
		return err
	}
	_, err = r.cfg.Server.Stop(ctx)
	return errors.Join(ErrRestart, err)
}

// KillIfRewindable kills a running deposed primary and returns ErrRestart if all its transactions
// that are not in keep still wait for an ACK. Every other way to end that wait commits them. It
// returns nil if a rewind is unnecessary or impossible. It calls keep only if commits are waiting.
func (r *Rewinder) KillIfRewindable(ctx context.Context, term uint64, keep func() (gtid.Set, error)) error {
	if !r.Deposed(term) {
		return nil
	}
	// gtid_owned holds the commits that wait for an ACK.
	res, err := r.cfg.DB.Query(ctx, "SELECT @@GLOBAL.gtid_executed FROM DUAL WHERE @@GLOBAL.gtid_owned <> '' "+
		"AND NOT @@GLOBAL.read_only")
	if err != nil || len(res.Rows) == 0 {
		return err
	}
	r.armed.Executed = res.Text(0, 0)
	set, err := keep()
	if err != nil {
		// Disarm, so that the attempt is not repeated in every reconcile pass.
		r.Abandon(err)
		return r.Disarm()
	}
	p, err := r.plan(set)
	if err != nil {
		r.fallBack(err)
		return r.Disarm()
	}
	if p.gtids.Empty() {
		return nil
	}
	r.cfg.Log.Warn("server_killed", "reason", "only crash recovery can roll back commits that wait for an ACK",
		"gtids", p.gtids.String())
	return errors.Join(ErrRestart, r.cfg.Server.Kill())
}
