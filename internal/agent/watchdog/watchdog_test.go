package watchdog

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/health"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestDetector(t *testing.T) {
	const (
		timeout, forever = 6 * time.Second, time.Hour
		late             = busyFactor * timeout
		none, hung       = tabletv1.Stall_STALL_NONE, tabletv1.Stall_STALL_HUNG
		disk, commit     = tabletv1.Stall_STALL_DISK, tabletv1.Stall_STALL_COMMIT
	)
	silent := sample{query: forever}
	stuck := sample{commit: forever, heartbeats: true, commitStuck: true}
	noDisk := sample{disk: forever, commit: forever, heartbeats: true, commitStuck: true}
	idle, busy := activity{known: true}, activity{known: true, runnable: true}
	for _, c := range []struct {
		name string
		// latency holds the time that each probe takes.
		latency  sample
		activity activity
		want     tabletv1.Stall
		after    time.Duration
	}{
		{"stopped", silent, idle, hung, timeout},
		{"stopped and adopted", silent, activity{}, hung, timeout},
		{"frozen on a shared disk", silent, activity{known: true, inIO: true, deviceWrote: true}, hung, timeout},
		{"stutters", sample{query: timeout - time.Second}, idle, none, 0},
		{"starved of CPU", sample{query: late / 2}, busy, none, 0},
		{"swapping", sample{query: late / 2}, activity{known: true, pagedIn: true}, none, 0},
		{"livelock", silent, busy, hung, late},
		{"lock or ACK wait", sample{commit: forever, heartbeats: true}, idle, none, 0},
		{"commit deadlock", stuck, idle, commit, timeout},
		{"commit deadlock under reads", stuck, busy, commit, late},
		{"commit deadlock and adopted", stuck, activity{}, commit, late},
		{"huge transaction", noDisk, activity{known: true, written: 1 << 20}, none, 0},
		{"stalled disk under reads", noDisk, busy, disk, timeout},
		{"stalled disk during promotion", sample{disk: forever}, idle, disk, timeout},
		{"slow disk", noDisk, activity{known: true, inIO: true, deviceWrote: true}, disk, late},
		{"only the disk probe blocks", sample{disk: forever, heartbeats: true}, idle, none, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			d, got, after := detector{timeout: timeout}, none, time.Duration(0)
			for now := sampleInterval; now < 3*late && got == none; now += sampleInterval {
				s := c.latency
				s.query, s.disk, s.commit = now%max(s.query, 1), now%max(s.disk, 1), now%max(s.commit, 1)
				s.activity = c.activity
				if got = d.step(s, sampleInterval); got != none {
					after = now
				}
			}
			if got != c.want || after != c.after {
				t.Errorf("got %v after %v, want %v after %v", got, after, c.want, c.after)
			}
			if got := d.step(sample{}, sampleInterval); got != none {
				t.Errorf("got %v after all probes were answered", got)
			}
			if got := d.step(c.latency, forever); got != none {
				t.Errorf("got %v directly after a pause of the agent", got)
			}
		})
	}
}

func TestServerThatCommitsIsNotHung(t *testing.T) {
	for heartbeat, want := range map[error]tabletv1.Stall{
		nil: tabletv1.Stall_STALL_NONE, os.ErrDeadlineExceeded: tabletv1.Stall_STALL_HUNG,
	} {
		testenv.Bubble(t, func(t *testing.T) {
			w, d := New(Config{Host: health.NewHostMonitor()}), detector{timeout: 6 * time.Second}
			w.askedAt = time.Now() // the query is never answered
			var got tabletv1.Stall
			for i := range 1000 {
				if i%16 == 0 {
					w.cfg.Host.BeginCommit()(heartbeat)
				}
				got = d.step(w.probes(<-time.After(sampleInterval)), sampleInterval)
			}
			if got != want {
				t.Errorf("heartbeats that end with %v: got %v, want %v", heartbeat, got, want)
			}
		})
	}
}

func TestReadActivity(t *testing.T) {
	device := filepath.Join(t.TempDir(), "stat")
	_, before := readActivity(os.Getpid(), device, counters{})
	if err := os.WriteFile(device, append([]byte(" 0 0 0 0 7 "), make([]byte, bulkWriteBytes)...), 0o600); err != nil {
		t.Fatal(err)
	}
	if a, _ := readActivity(os.Getpid(), device, before); !a.known || !a.deviceWrote || a.written < bulkWriteBytes {
		t.Errorf("activity after a write: %+v", a)
	}
	if a, _ := readActivity(0, device, before); a.known {
		t.Errorf("activity of an unknown process: %+v", a)
	}
}

func FuzzField(f *testing.F) {
	f.Add("a) R (b")
	f.Fuzz(func(t *testing.T, name string) {
		field(name, statMajorFaults)
		if got := field("7 ("+name+") T 1", statState); got != "T" {
			t.Errorf("the state of command %q is %q", name, got)
		}
	})
}
