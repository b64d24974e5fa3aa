package health

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// hostStatus returns a status filled in by the monitor.
func hostStatus(v *HostMonitor, managed bool, now time.Time) *tabletv1.FullStatus {
	s := &tabletv1.FullStatus{Server: &tabletv1.ServerStatus{}}
	v.Fill(s, managed, now)
	return s
}

func TestBlockedWrites(t *testing.T) {
	v, now := NewHostMonitor(), time.Now()
	if s := hostStatus(v, false, now).Server; s.DiskBlockedFor != nil || s.CommitBlockedFor != nil ||
		s.Starting != nil {
		t.Errorf("fields are set before the first probe: %v", s)
	}
	done := v.track(&v.disk)
	if got := hostStatus(v, true, time.Now().Add(time.Minute)).Server.DiskBlockedFor.AsDuration(); got < time.Minute {
		t.Errorf("a write that hangs: %s", got)
	}
	done()
	if s := hostStatus(v, true, now).Server; s.DiskBlockedFor == nil || s.DiskBlockedFor.AsDuration() != 0 ||
		s.CommitBlockedFor != nil || s.GetStarting() {
		t.Errorf("a completed write: %v", s)
	}
	v.reset(&v.disk)
	v.SetStarting(true)
	if s := hostStatus(v, true, now).Server; s.DiskBlockedFor != nil || !s.GetStarting() {
		t.Errorf("a reset probe and a starting server: %v", s)
	}
}

func TestHostPauses(t *testing.T) {
	v, now := NewHostMonitor(), time.Now()
	v.recordTick(clockCheckInterval+minPause, now)
	if h := hostStatus(v, true, now).Host; h.PausedFor == nil || h.PausedFor.AsDuration() != 0 || h.PausedUntil != nil {
		t.Errorf("a short gap was reported as a pause: %v", h)
	}
	v.recordTick(20*time.Second, now)
	v.recordTick(5*time.Second, now.Add(10*time.Second))
	h := hostStatus(v, true, now.Add(time.Second)).Host
	if h.PausedFor.AsDuration() != 20*time.Second-clockCheckInterval || !h.PausedUntil.AsTime().Equal(now) {
		t.Errorf("the longest pause: %v", h)
	}
	if h := hostStatus(v, true, now.Add(pauseRetention+1)).Host; h.PausedFor.AsDuration() != 0 || h.PausedUntil != nil {
		t.Errorf("an old pause: %v", h)
	}
}

func TestWatchClock(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		v := NewHostMonitor()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		v.WatchClock(ctx, func() { t.Error("it was suspended") })
		if h := hostStatus(v, true, time.Now()).Host; h.PausedFor.AsDuration() != 0 || h.PausedUntil != nil {
			t.Errorf("a clock that runs: %v", h)
		}
	})
}

// TestWatchClockDetectsSuspend verifies that a suspend is reported as a pause although Go's
// monotonic clock does not show it.
func TestWatchClockDetectsSuspend(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		v, readings, resumed := NewHostMonitor(), 0, 0
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		read := func() hostpause.Reading {
			r := hostpause.Reading{Now: time.Now(), Suspended: time.Hour}
			readings++
			if readings > 3 {
				r.Suspended += time.Minute
			}
			return r
		}
		v.watchClock(ctx, read, func() { resumed++ })
		if h := hostStatus(v, true, time.Now()).Host; resumed != 1 || h.PausedFor.AsDuration() != time.Minute {
			t.Errorf("resumed %d times, %v", resumed, h)
		}
	})
}

func TestWriteFlushed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "disk.probe")
	for range 2 {
		if err := writeFlushed(path); err != nil {
			t.Fatal(err)
		}
	}
	if b, err := os.ReadFile(path); err != nil || len(b) == 0 || len(b) > 64 {
		t.Errorf("%q, %v", b, err)
	}
	if err := writeFlushed(filepath.Join(path, "no", "directory")); err == nil {
		t.Error("a failed write returned no error")
	}
}
