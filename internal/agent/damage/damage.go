// Package damage decides whether a managed server keeps exiting because its data is damaged. Only
// then can a clone repair it. The agent reports the verdict, and the orchestrator acts on it.
//
// The decision uses exit statuses and experiments, never the text of the error log. The data is
// blamed only if all of the following hold:
//
//   - The server has exited by itself three times in a row, during or shortly after its startup.
//     A server in a long crash recovery has not exited, and one that was killed does not count.
//   - After none of these exits was its port taken, its disk full or a file unusable.
//   - The same server version and options have run on this tablet before.
//   - Just before the last exit, that version and those options started on an empty data directory.
//
// See docs/design/rejoin.md.
package damage

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
)

const (
	// stableUptime is how long a server must run for its start to count as a success.
	stableUptime = time.Minute
	// failuresBeforeTrial is the number of consecutive failures after which a server counts as
	// failing. One is not enough: MariaDB's first start may only have refused to truncate.
	failuresBeforeTrial = 2
	// trialTimeout bounds the creation and start of an empty server, which take a few seconds.
	trialTimeout = 3 * time.Minute
	// logTailBytes and firstErrorBytes limit the parts of the error log in a status.
	logTailBytes    = 2000
	firstErrorBytes = 160
)

// Detector follows the starts and exits of one server. Failing, Report and MayHoldUnappliedAcks are
// safe for concurrent use. The other calls must be serialized with the operations on the server.
type Detector struct {
	srv   *mysqld.Server
	alias string
	log   *slog.Logger
	// observed is Exit.Start of the last exit that Observe has counted.
	observed uint64
	// runningSince is when Running first saw the current process, or zero.
	runningSince time.Time
	// confirmed is true once lastRun has the version and options of the current process.
	confirmed bool

	mu      sync.Mutex
	history history
	// problem describes the last exit in one line, and logTail is the error log after it. problem
	// is cleared before each start.
	problem error
	logTail string
	lastRun *lastRun
}

// New creates a Detector for the server of the tablet alias.
func New(srv *mysqld.Server, alias string, log *slog.Logger) *Detector {
	return &Detector{srv: srv, alias: alias, log: log, lastRun: loadLastRun(srv)}
}

// trial is the result of starting the server's binary and options on an empty data directory.
type trial int

const (
	notTried trial = iota
	emptyStarts
	emptyFails
)

// history summarizes the server's consecutive failures.
type history struct {
	// failures counts them. unexplained counts the latest ones that had no cause outside the data.
	failures, unexplained int
	// trial is that of the current or last start. An earlier one proves nothing about this start.
	trial   trial
	damaged bool
	// keepBinlog is true if the next start must not truncate the binlog.
	keepBinlog bool
}

// after returns the history that follows an exit. explained is true if a cause outside the data
// was found.
func (h history) after(exit mysqld.Exit, explained bool) history {
	if !exit.Failed || exit.Uptime >= stableUptime {
		return history{}
	}
	h.failures++
	h.unexplained++
	if explained {
		h.unexplained = 0
	}
	h.damaged = h.trial == emptyStarts && h.unexplained > failuresBeforeTrial
	// A former MariaDB primary that starts as a replica truncates its uncommitted transactions. If
	// DDL follows one of them, it refuses, leaves them prepared and exits. A start without
	// truncation commits them. The server then rejoins, or is cloned for its errant transactions.
	h.keepBinlog = exit.MayTruncate && !exit.Responded
	return h
}

// Observe examines the last exit of a server that is not running. It reports whether this call
// has found the data damaged. An exit is counted once.
func (d *Detector) Observe() (damaged bool) {
	d.runningSince = time.Time{}
	d.confirmed = false
	if d.srv.Starts() == d.observed {
		return false
	}
	exit, ok := d.srv.LastExit()
	if !ok || exit.Start <= d.observed {
		return false
	}
	d.observed = exit.Start
	var cause error
	if exit.Failed {
		cause = d.otherCause()
	}
	tail := d.srv.LogTail(logTailBytes)

	d.mu.Lock()
	defer d.mu.Unlock()
	d.history = d.history.after(exit, cause != nil)
	// A single crash of a running server needs no explanation, because the server just restarts.
	if exit.Responded && d.history.failures < failuresBeforeTrial {
		d.problem = nil
		d.logTail = ""
		return false
	}
	d.problem = describe(exit, d.history, cause, d.alias)
	d.logTail = tail
	return d.history.damaged
}

// otherCause returns a cause of a failure that a clone would not remove, or nil if there is none.
func (d *Detector) otherCause() error {
	if err := checkHost(d.srv); err != nil {
		return err
	}
	return d.recordedRun().checkUnchanged(d.srv)
}

// describe explains an exit and the next step in one line.
func describe(exit mysqld.Exit, h history, cause error, alias string) error {
	what := "the server cannot start"
	if exit.Responded {
		what = "the server exits soon after each start"
	}
	status := exit.Status
	if exit.FirstError != "" {
		status += ": " + prose.Clip(exit.FirstError, firstErrorBytes)
	}
	next := fmt.Sprintf("the agent will try again; see error_log_tail in \"pelorus tablet status %s\"", alias)
	switch {
	case !exit.Failed:
		next = "it was stopped from outside; check whether the host has run out of memory"
	case cause != nil:
		next = cause.Error()
	case h.damaged:
		next = fmt.Sprintf("its data is damaged; wait for the orchestrator to rebuild it, or run \"pelorus tablet "+
			"clone %s\"", alias)
	case h.trial == emptyFails:
		next = "it does not start on an empty data directory either; check its options, its binary and the " +
			"host's memory"
	}
	return fmt.Errorf("%s (%s); %s", what, status, next)
}

// Problem returns a one-line description of the last exit, or nil if there is nothing to explain.
func (d *Detector) Problem() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.problem
}

// BeforeStart withdraws the verdict, which the coming start may disprove. If the server keeps
// failing and mayTry is true, it first starts an empty server, which takes seconds. It reports
// whether MariaDB must start without truncating its binlog.
func (d *Detector) BeforeStart(ctx context.Context, mayTry bool) (keepBinlog bool) {
	d.mu.Lock()
	due := mayTry && d.history.unexplained >= failuresBeforeTrial
	d.mu.Unlock()
	result := notTried
	if due {
		result = d.tryEmpty(ctx)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.history.trial = result
	d.history.damaged = false
	d.problem = nil
	return d.history.keepBinlog
}

func (d *Detector) tryEmpty(ctx context.Context) trial {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	err := d.srv.WithEmpty(ctx, mysqld.Trial, func(*mysqld.Server) error { return nil })
	if err != nil {
		d.log.Warn("empty_server_failed", "error", err, "effect", "the server's data is not considered damaged")
		return emptyFails
	}
	return emptyStarts
}

// Running records that the server runs in its role. version is the version that it reports, and
// ackTerm is the term in which it sends semi-sync ACKs, or 0.
func (d *Detector) Running(version string, ackTerm uint64) error {
	if d.runningSince.IsZero() {
		d.runningSince = time.Now()
	}
	stable := time.Since(d.runningSince) >= stableUptime
	if stable {
		d.forget()
	}
	before := d.recordedRun()
	var run lastRun
	if before != nil {
		run = *before
	}
	// A new version or option replaces the recorded ones only after stableUptime, because it may
	// be what makes the server crash shortly after each start.
	confirm := !d.confirmed && (stable || before == nil)
	if confirm {
		options, err := d.srv.StartedOptions()
		if err != nil {
			return err
		}
		run.Version = version
		run.Options = options
	}
	run.AckTerm = ackTerm
	if before == nil || run != *before {
		if err := run.store(d.srv); err != nil {
			return err
		}
		d.mu.Lock()
		d.lastRun = &run
		d.mu.Unlock()
	}
	d.confirmed = d.confirmed || confirm
	return nil
}

func (d *Detector) recordedRun() *lastRun {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lastRun
}

// Reset forgets the server's failures. Call it when its data is replaced or an operator stops it.
func (d *Detector) Reset() {
	d.observed = d.srv.Starts()
	d.forget()
}

func (d *Detector) forget() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.history = history{}
	d.problem = nil
	d.logTail = ""
}

// Failing reports whether the server keeps exiting by itself, for whatever cause, or cannot be
// started because its keyring is missing.
func (d *Detector) Failing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.history.failures >= failuresBeforeTrial || d.srv.LacksKeyring()
}

// MayHoldUnappliedAcks reports whether the server's relay log may have acknowledged transactions
// that the primary of term lacks. A failover that was forced while the server was down did not
// look at that log.
func (d *Detector) MayHoldUnappliedAcks(term uint64) bool {
	run := d.recordedRun()
	return run == nil || run.AckTerm != 0 && run.AckTerm < term
}

// Report adds the verdict to a status. It does no disk I/O.
func (d *Detector) Report(s *tabletv1.ServerStatus) {
	d.mu.Lock()
	defer d.mu.Unlock()
	s.DataDamaged = new(d.history.damaged)
	s.ErrorLogTail = new(d.logTail)
}
