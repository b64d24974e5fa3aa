package watchdog

import (
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

const (
	// busyFactor multiplies the timeout for a server that shows activity but completes nothing.
	busyFactor = 10
	// minWriteBytes per sample count as activity. A heartbeat's binlog entry is larger.
	minWriteBytes = 256
	// bulkWriteBytes per sample count as progress. A large transaction blocks all other commits
	// while the server copies it to the binlog.
	bulkWriteBytes = 64 << 10
)

// sample is one observation of the server.
type sample struct {
	// query, disk and commit are the ages of the unanswered probes, or zero.
	query, disk, commit time.Duration
	// heartbeats is true if the agent writes heartbeats, so that commit is meaningful.
	heartbeats bool
	// commitStuck is true if no lock, missing ACK or full disk explains the blocked commit.
	commitStuck bool
	activity
}

// activity is what the kernel reports about the server since the previous sample.
type activity struct {
	// known is false if the process cannot be inspected.
	known bool
	// runnable is true if a thread runs or waits for a CPU. inIO is true if one is in
	// uninterruptible sleep.
	runnable, inIO bool
	// pagedIn is true after a major page fault. deviceWrote is true if the block device completed
	// a write.
	pagedIn, deviceWrote bool
	// written is the number of bytes that the process wrote to files.
	written uint64
}

// timer measures for how long a probe has been blocked: in total, and without server activity.
type timer struct{ total, idle time.Duration }

// advance adds elapsed time. Neither value exceeds the probe's age, so an answer resets both. I/O
// restarts the idle time. CPU use only suspends it, because a deadlocked server still runs
// background threads now and then.
func (t *timer) advance(elapsed, age time.Duration, didIO, runnable bool) {
	switch {
	case didIO:
		t.idle = 0
	case !runnable:
		t.idle += elapsed
	}
	t.total, t.idle = min(t.total+elapsed, age), min(t.idle, age)
}

func (t *timer) expired(timeout time.Duration) bool {
	return t.idle >= timeout || t.total >= busyFactor*timeout
}

// detector turns samples into a verdict. It performs no I/O.
type detector struct {
	timeout             time.Duration
	query, disk, commit timer
}

// step returns the verdict after a sample that was taken elapsed after the previous one.
func (d *detector) step(s sample, elapsed time.Duration) tabletv1.Stall {
	// A long gap means that the agent was not running, which says nothing about the server.
	elapsed = min(elapsed, 2*sampleInterval)
	if s.heartbeats { // a disk that completes commits is not stalled
		s.disk = min(s.disk, s.commit)
	}
	if !s.commitStuck {
		s.commit = 0
	}
	// A large write shows that the disk and the commit path are working, however long the probes
	// wait.
	if s.written >= bulkWriteBytes {
		s.disk, s.commit = 0, 0
	}
	wrote := s.written >= minWriteBytes
	d.query.advance(elapsed, s.query, wrote || s.pagedIn, s.runnable)
	// CPU use does not excuse a blocked disk probe, which the agent performs.
	d.disk.advance(elapsed, s.disk, wrote || s.deviceWrote, false)
	waitsForBusyDevice := s.inIO && s.deviceWrote
	// If the process cannot be inspected, only the long timeout applies.
	d.commit.advance(elapsed, s.commit, wrote || s.pagedIn || waitsForBusyDevice, s.runnable || !s.known)
	// A stalled disk also blocks queries and commits, so it is checked first.
	switch {
	case d.disk.expired(d.timeout):
		return tabletv1.Stall_STALL_DISK
	case d.query.expired(d.timeout):
		return tabletv1.Stall_STALL_HUNG
	case d.commit.expired(d.timeout):
		return tabletv1.Stall_STALL_COMMIT
	}
	return tabletv1.Stall_STALL_NONE
}
