package txresolver

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/hostpause"
	"github.com/pelorusdb/pelorus/internal/redo"
)

func TestClockJumpDoesNotAgeAborts(t *testing.T) {
	steps := new(hostpause.Steps)
	jump := func() {
		earlier := hostpause.Read()
		earlier.Suspended -= 2*time.Hour + time.Second/2 // the next reading differs by that much
		steps.Observe(earlier)
	}
	r := &Resolver{cfg: Config{Timings: DefaultTimings(), ClockSteps: steps}}
	jump()
	if _, err := r.oldDecisions(func(sql string) ([][]string, error) {
		if want := redo.SelectOldDecisions(60, 3*3600, gcBatchSize); sql != want {
			t.Errorf("the query is %s, want %s", sql, want)
		}
		return nil, nil
	}); err != nil {
		t.Error(err)
	}
	rows, err := r.oldDecisions(func(string) ([][]string, error) {
		jump()
		return [][]string{{"aborted"}}, nil
	})
	if err == nil || len(rows) > 0 {
		t.Errorf("after a jump during the query, the old decisions are %q: %v", rows, err)
	}
}

// A new primary's clock may be ahead of the one by which the aborts were stored.
func TestNewPrimaryKeepsAborts(t *testing.T) {
	r := &Resolver{cfg: Config{Timings: DefaultTimings(), ClockSteps: new(hostpause.Steps)}}
	r.Start()
	if _, err := r.oldDecisions(func(sql string) ([][]string, error) {
		never := int((hostpause.Unbounded + time.Hour) / time.Second)
		if want := redo.SelectOldDecisions(60, never, gcBatchSize); sql != want {
			t.Errorf("the query is %s, want %s", sql, want)
		}
		return nil, nil
	}); err != nil {
		t.Error(err)
	}
}
