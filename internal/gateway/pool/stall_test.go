package pool

import (
	"strconv"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/activity"
)

func pendingCommit(position string, age time.Duration) activity.Sample {
	return activity.Sample{
		Position: position, CommitWait: activity.Ack, CommitAge: age, Replicas: 1,
		Statements: map[uint32]activity.Wait{1: activity.Ack, 2: activity.Running},
	}
}

func TestProgressIsNeverAStall(t *testing.T) {
	for name, step := range map[string]func(*stallDetector, int){
		"commits complete":     func(d *stallDetector, i int) { d.observe(pendingCommit(strconv.Itoa(i), time.Hour)) },
		"no GTIDs":             func(d *stallDetector, _ int) { d.observe(pendingCommit("", time.Second)) },
		"long statement":       func(d *stallDetector, _ int) { d.observe(activity.Sample{}) },
		"only the probe waits": func(d *stallDetector, _ int) { d.advance(true) },
	} {
		d := &stallDetector{tick: time.Second, timeout: 10 * time.Second}
		for i := range 100 {
			d.advance(false)
			step(d, i)
			if d.suspected() {
				t.Fatalf("%s: suspected after %d ticks", name, i)
			}
		}
	}
}

func TestOnlyWaitsForTheServerAreSlow(t *testing.T) {
	f := newFake(t)
	p := newPool(f, 1, time.Minute)
	defer p.Close()
	c := get(t, p, 0, nil)
	defer c.Release()
	for range 3 {
		if slow, _ := p.age(); slow {
			t.Fatal("a connection that only waits for its client would make the watchdog probe")
		}
	}
	done := make(chan error, 1)
	f.mu.Lock() // the server reads the statement but does not respond
	go func() {
		_, err := c.Exec(t.Context(), "SELECT 1")
		done <- err
	}()
	waitFor(t, "the statement counts as slow", func() bool {
		slow, _ := p.age()
		return slow
	})
	f.mu.Unlock()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestBlockedCommitsAbortOnlyWrites(t *testing.T) {
	d := &stallDetector{tick: time.Second, timeout: 10 * time.Second}
	for i := 1; i <= 10; i++ {
		d.advance(true)
		d.observe(pendingCommit("p", time.Hour))
		if d.suspected() != (i >= 3) || d.stalled() != (i == 10) {
			t.Fatalf("after %d ticks: %+v", i, d)
		}
	}
	for name, tt := range map[string]struct {
		id            uint32
		ticks         int
		writing, want bool
	}{
		"commit":                  {1, 11, true, true},
		"write behind a row lock": {2, 11, true, true},
		"read":                    {2, 11, false, false},
		"idle transaction":        {3, 11, true, false},
		"reused since the sample": {1, 0, false, false},
		"large transaction":       {1, 100, true, false},
	} {
		if got := d.aborts(tt.id, tt.ticks, tt.writing); got != tt.want {
			t.Errorf("%s: aborted = %v", name, got)
		}
	}
}
