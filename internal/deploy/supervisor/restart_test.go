package supervisor

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// fakeProcess stands in for a group with one process, which runs until exitAt.
type fakeProcess struct{ exitAt time.Time }

const fakeName = "gateway-1"

func (f *fakeProcess) Identify(int) string {
	if time.Now().Before(f.exitAt) {
		return fakeName
	}
	return ""
}

func (f *fakeProcess) PIDs(name string) ([]int, error) {
	if f.Identify(1) == name {
		return []int{1}, nil
	}
	return nil, nil
}

func (f *fakeProcess) ExitError(string) error { return errors.New("it has exited") }

func TestRestartDelays(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const s = time.Second
		uptimes := []time.Duration{s, s, s, s, s, s, s, 2 * stableAfter, s, s}
		var delays []time.Duration
		exits := 0
		restarter := Restarter{OnExit: func(string) { exits++ }}
		fake := &fakeProcess{exitAt: time.Now()}
		for ; len(delays) < len(uptimes); <-time.After(CheckInterval) {
			if err := restarter.Check(fake, fakeName, func() error {
				delays = append(delays, time.Since(fake.exitAt))
				fake.exitAt = time.Now().Add(uptimes[len(delays)-1])
				return nil
			}); err != nil {
				t.Fatal(err)
			}
		}
		want := []time.Duration{0, s / 2, s, 2 * s, 4 * s, 8 * s, 10 * s, 10 * s, 0, s / 2}
		if !slices.Equal(delays, want) || exits != len(uptimes)-1 {
			t.Errorf("%d exits were reported, and the delays were %v, want %v", exits, delays, want)
		}
		if restarter.Err(fakeName) == nil {
			t.Error("the failed start is not reported")
		}
	})
}
