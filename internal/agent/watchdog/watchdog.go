// Package watchdog distinguishes a server that makes no progress from one that is merely slow. It
// combines the ages of three probes (a query, a disk write and the heartbeat commit) with the
// kernel's view of the server process. It reports a verdict and never changes the server.
//
// The design is described in docs/design/hung-servers.md.
package watchdog

import (
	"context"
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/health"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	sampleInterval = 250 * time.Millisecond
	queryInterval  = 500 * time.Millisecond
)

// Config configures a Watchdog.
type Config struct {
	// Timeout is how long a probe may be blocked while the server shows no activity.
	Timeout time.Duration
	// Server is used for a dedicated connection, so that other work cannot delay the query probe.
	Server dba.Config
	// Dir is a directory on the server's disk.
	Dir string
	// Host tracks the disk probe and the heartbeat commit. Reader explains a blocked commit.
	Host   *health.HostMonitor
	Reader *health.Reader
	// Process returns the server's PID, or 0 if it is unknown. up is false while the server is not
	// expected to answer.
	Process func() (pid int, up bool)
}

// Watchdog watches one server. It is safe for concurrent use.
type Watchdog struct {
	cfg Config

	mu sync.Mutex
	// askedAt is when the oldest unanswered query was sent, or zero.
	askedAt     time.Time
	commitStuck bool
	verdict     tabletv1.Stall
	verdictAt   time.Time
}

// New creates a Watchdog. It does nothing until Run is called.
func New(cfg Config) *Watchdog {
	return &Watchdog{cfg: cfg, verdict: tabletv1.Stall_STALL_NONE, verdictAt: time.Now()}
}

// Verdict returns the current verdict and for how long it has held.
func (w *Watchdog) Verdict() (tabletv1.Stall, time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.verdict, time.Since(w.verdictAt)
}

// Run watches the server until ctx is done.
func (w *Watchdog) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { w.queryLoop(ctx) })
	d, device := detector{timeout: w.cfg.Timeout}, deviceStatPath(w.cfg.Dir)
	var seen counters
	for last := time.Now(); retry.Tick(ctx, sampleInterval) == nil; {
		now := time.Now()
		s := w.probes(now)
		if max(s.query, s.disk, s.commit) < sampleInterval {
			seen = counters{} // a healthy server is not inspected
		} else if pid, up := w.cfg.Process(); up {
			s.activity, seen = readActivity(pid, device, seen)
		} else {
			// A server that is stopped or starting is not hung.
			s = sample{}
		}
		verdict := d.step(s, now.Sub(last))
		last = now
		w.mu.Lock()
		if verdict != w.verdict {
			w.verdict, w.verdictAt = verdict, now
		}
		w.mu.Unlock()
	}
}

// probes returns a sample without activity.
func (w *Watchdog) probes(now time.Time) sample {
	writes := w.cfg.Host.Writes(now)
	w.mu.Lock()
	defer w.mu.Unlock()
	s := sample{disk: writes.Disk, commit: writes.Commit, heartbeats: writes.Heartbeats, commitStuck: w.commitStuck}
	if !w.askedAt.IsZero() {
		// A server that commits is not hung. Under a flood of logins, the query may never get its
		// connection, and the kernel says nothing about an adopted server.
		s.query = max(min(now.Sub(w.askedAt), now.Sub(writes.CommittedAt)), 0)
	}
	return s
}

// queryLoop queries the server until ctx is done. While the heartbeat is blocked, the query asks
// for the cause.
func (w *Watchdog) queryLoop(ctx context.Context) {
	// A slow login must not start again at the end of the server's backlog, where it would never
	// complete.
	server := w.cfg.Server
	server.DialTimeout = busyFactor * w.cfg.Timeout
	db := dba.Open(server)
	defer db.Close()
	for primary := false; retry.Tick(ctx, queryInterval) == nil; {
		writes := w.cfg.Host.Writes(time.Now())
		if writes.Heartbeats && !primary {
			db.Reset() // a session from before the account was fully set up cannot see other sessions
		}
		primary = writes.Heartbeats
		w.mu.Lock()
		// A query that timed out does not restart the clock.
		if w.askedAt.IsZero() {
			w.askedAt = time.Now()
		}
		w.mu.Unlock()
		stuck, err := w.query(ctx, db, writes)
		w.mu.Lock()
		w.commitStuck = stuck
		if !isSilence(err) {
			w.askedAt = time.Time{}
		}
		w.mu.Unlock()
	}
}

func (w *Watchdog) query(ctx context.Context, db *dba.DB, writes health.Writes) (commitStuck bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, busyFactor*w.cfg.Timeout)
	defer cancel()
	if writes.Commit >= queryInterval {
		return w.cfg.Reader.HeartbeatStuck(ctx, db, writes.CommitFailing)
	}
	return false, db.Exec(ctx, "DO 0")
}

// isSilence reports whether err means that the server did not react. An error from the server,
// such as "too many connections", is a reaction. EAGAIN means that the socket's backlog is full.
func isSilence(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) ||
		errors.Is(err, syscall.EAGAIN)
}
