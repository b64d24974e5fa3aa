package health

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// clockCheckInterval is how often the agent reads the clock to detect pauses. A delay longer
	// than minPause counts as a pause.
	clockCheckInterval = 250 * time.Millisecond
	minPause           = time.Second
	// pauseRetention is how long a pause stays in the status.
	pauseRetention = time.Minute
	// diskProbeInterval is how often a small file next to the data is written and synced.
	diskProbeInterval = time.Second
	// probeShutdownTimeout is how long the agent's shutdown waits for a running disk probe.
	probeShutdownTimeout = time.Second
)

// HostMonitor detects host pauses, blocked disk writes and blocked heartbeat commits. It is safe
// for concurrent use.
type HostMonitor struct {
	bootID string
	steps  hostpause.Steps

	mu sync.Mutex
	// pausedFor and pausedUntil describe the longest recent pause. They are zero if there was none.
	pausedFor   time.Duration
	pausedUntil time.Time
	// disk and commit track the disk probe and the heartbeat commit.
	disk, commit writeProbe
	// committedAt is when a heartbeat last succeeded.
	committedAt time.Time
	// readOnly is true if the last disk probe failed with EROFS. Mount flags are not enough: on
	// newer kernels, ext4 still reports itself writable after an error has made it read-only.
	readOnly bool
	// starting is true if this agent has launched the server and it does not respond yet.
	starting bool
}

// writeProbe tracks a periodic write. Its state is unknown until the first attempt.
type writeProbe struct {
	tried bool
	// failing is true if the last write failed and still counts as running.
	failing bool
	// since is when the running write started, or zero if none is running.
	since time.Time
}

// NewHostMonitor creates a HostMonitor and reads the host's boot ID.
func NewHostMonitor() *HostMonitor {
	m := &HostMonitor{}
	if b, err := os.ReadFile("/proc/sys/kernel/random/boot_id"); err == nil {
		m.bootID = strings.TrimSpace(string(b))
	}
	return m
}

// BootID returns the host's boot ID, or "" if it cannot be read.
func (m *HostMonitor) BootID() string { return m.bootID }

// ClockSteps returns the forward jumps of the host's clock that WatchClock has seen.
func (m *HostMonitor) ClockSteps() *hostpause.Steps { return &m.steps }

// BeginCommit records the start of a heartbeat commit. Call done with its result. Consecutive
// commits that fail with storage errors count as one blocked commit.
func (m *HostMonitor) BeginCommit() (done func(error)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.commit.failing {
		m.commit = writeProbe{tried: true, since: time.Now()}
	}
	return func(err error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if err == nil {
			m.committedAt = time.Now()
		}
		if m.commit.failing = isStorageError(err); !m.commit.failing {
			m.commit.since = time.Time{}
		}
	}
}

// Writes is the state of the agent's periodic writes.
type Writes struct {
	// Disk and Commit are how long the disk probe and the heartbeat have been blocked, or zero.
	Disk, Commit time.Duration
	// Heartbeats is true while heartbeats are written. CommitFailing is true if the last one failed
	// with a storage error.
	Heartbeats, CommitFailing bool
	// CommittedAt is when a heartbeat last succeeded, or zero.
	CommittedAt time.Time
}

// Writes returns the state of the disk probe and the heartbeat at the time now.
func (m *HostMonitor) Writes(now time.Time) Writes {
	m.mu.Lock()
	defer m.mu.Unlock()
	return Writes{
		Disk: m.disk.blockedFor(now).AsDuration(), Commit: m.commit.blockedFor(now).AsDuration(),
		Heartbeats: m.commit.tried, CommitFailing: m.commit.failing, CommittedAt: m.committedAt,
	}
}

// ResetCommit marks the commit state as unknown because heartbeats are no longer written.
func (m *HostMonitor) ResetCommit() { m.reset(&m.commit) }

// track records the start of a write. Call done when the write returns, even with an error.
func (m *HostMonitor) track(p *writeProbe) (done func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p.tried, p.since = true, time.Now()
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		p.since = time.Time{}
	}
}

// reset marks the state of a discontinued probe as unknown.
func (m *HostMonitor) reset(p *writeProbe) {
	m.mu.Lock()
	defer m.mu.Unlock()
	*p = writeProbe{}
}

// SetStarting records whether this agent has launched the server and it does not respond yet.
func (m *HostMonitor) SetStarting(on bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.starting = on
}

// Starting reports whether this agent has launched the server and it does not respond yet.
func (m *HostMonitor) Starting() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.starting
}

// recordTick records the time between two clock checks.
func (m *HostMonitor) recordTick(gap time.Duration, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.pausedUntil) > pauseRetention {
		m.pausedFor, m.pausedUntil = 0, time.Time{}
	}
	gap -= clockCheckInterval
	// A short pause must not hide a longer one that is still being reported.
	if gap > minPause && gap >= m.pausedFor {
		m.pausedFor, m.pausedUntil = gap, now
	}
}

// Fill adds the host's health to a status. managed is true if the agent starts the server, and
// therefore knows whether it is starting.
func (m *HostMonitor) Fill(s *tabletv1.FullStatus, managed bool, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s.Host = &tabletv1.HostStatus{}
	if m.bootID != "" {
		s.Host.BootId = new(m.bootID)
	}
	s.Host.PausedFor = durationpb.New(0)
	if m.pausedFor > 0 && now.Sub(m.pausedUntil) <= pauseRetention {
		s.Host.PausedFor, s.Host.PausedUntil = durationpb.New(m.pausedFor), timestamppb.New(m.pausedUntil)
	}
	if managed {
		s.Server.Starting = new(m.starting)
	}
	if m.readOnly {
		s.Server.DiskReadOnly = new(true)
	}
	s.Server.DiskBlockedFor, s.Server.CommitBlockedFor = m.disk.blockedFor(now), m.commit.blockedFor(now)
}

func (p writeProbe) blockedFor(now time.Time) *durationpb.Duration {
	switch {
	case !p.tried:
		return nil
	case p.since.IsZero():
		return durationpb.New(0)
	}
	return durationpb.New(now.Sub(p.since))
}

// WatchClock detects pauses of the agent, which are usually host pauses, until ctx is done. It
// calls resumed after a pause that Go's monotonic clock missed, because all cached data is then
// older than it appears.
func (m *HostMonitor) WatchClock(ctx context.Context, resumed func()) {
	m.watchClock(ctx, hostpause.Read, resumed)
}

func (m *HostMonitor) watchClock(ctx context.Context, read func() hostpause.Reading, resumed func()) {
	last := read()
	m.steps.Observe(last)
	for retry.Tick(ctx, clockCheckInterval) == nil {
		now := read()
		m.steps.Observe(now)
		suspended := now.PausedSince(last)
		m.recordTick(now.Now.Sub(last.Now)+suspended, now.Now)
		if suspended > minPause {
			resumed()
		}
		last = now
	}
}

// WatchDisk periodically writes and syncs a small file in dir until ctx is done. A blocked write
// appears in the status. A failed write does not count as blocked and is logged once. At shutdown a
// blocked write is abandoned.
func (m *HostMonitor) WatchDisk(ctx context.Context, dir string, log *slog.Logger) {
	path, failing := filepath.Join(dir, "disk.probe"), false
	for retry.Tick(ctx, diskProbeInterval) == nil {
		done := m.track(&m.disk)
		written := make(chan error, 1)
		// A write to a stalled disk cannot be interrupted, and must not block the shutdown.
		go func() { written <- writeFlushed(path) }()
		var err error
		select {
		case err = <-written:
		case <-ctx.Done():
			select {
			case err = <-written:
			case <-time.After(probeShutdownTimeout):
				return
			}
		}
		done()
		m.mu.Lock()
		m.readOnly = errors.Is(err, syscall.EROFS)
		m.mu.Unlock()
		if (err != nil) != failing {
			failing = err != nil
			log.Warn("disk_probe", "failing", failing, "error", err)
		}
	}
}

func writeFlushed(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o640)
	if err != nil {
		return fmt.Errorf("probe the disk: %w", err)
	}
	_, err = f.WriteString(time.Now().UTC().Format(time.RFC3339Nano) + "\n")
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("probe the disk: %w", err)
	}
	return nil
}
