package workflow_test

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/workflow"
)

// Each owner measures its share of the operation's time on its own clock, however large the skew.
func TestDeadlineWithClockSkew(t *testing.T) {
	const limit, used, wait = time.Minute, 20 * time.Second, 10 * time.Second
	for _, tt := range []struct {
		name string
		// ahead is the second owner's clock offset from the first. watched is true if the second
		// owner has measured the record's idle time.
		ahead   time.Duration
		watched bool
		// left is the time that remains at the takeover.
		left time.Duration
	}{
		{"no skew", 0, true, limit - used - wait},
		{"small skew", 2 * time.Second, true, limit - used - wait - 2*time.Second},
		{"ahead", 10 * time.Minute, true, limit - used - wait},
		{"behind", -10 * time.Minute, true, limit - used - wait},
		{"behind, idle time unknown", -10 * time.Minute, false, limit - used},
		{"idle time unknown", 0, false, limit - used - wait},
		{"ahead, idle time unknown: counted as elapsed", 10 * time.Minute, false, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := created(t, workflow.Operation{
				Name: "run", Deadline: epoch.Add(limit),
				Steps: []workflow.Step{step("a"), step("b"), step("c"), step("d")},
			})
			w = apply(t, w, take(1))
			at := func(now time.Time, ev workflow.Event) {
				t.Helper()
				next, err := workflow.Apply(w, ev, now)
				if err != nil {
					t.Fatal(err)
				}
				w = next
			}
			at(epoch.Add(used), outcome(w, ""))
			takeOver := workflow.TakeOver{Owner: "m", Token: 2}
			if tt.watched {
				takeOver.Idle = workflow.Idle{Written: w.GetUpdatedAt().AsTime(), For: wait}
			}
			taken := epoch.Add(used + wait + tt.ahead)
			at(taken, takeOver)
			if tt.left > 0 {
				at(taken.Add(tt.left-time.Second), outcome(w, ""))
				if w.GetOperation().GetRollback() {
					t.Fatalf("rolled back a second before the deadline: %s", w.GetOperation().GetError())
				}
				at(taken.Add(tt.left), outcome(w, ""))
			}
			if !w.GetOperation().GetRollback() {
				t.Errorf("state at the deadline is %s", workflow.StateName(w.GetState()))
			}
		})
	}
}

// The idle time measured for an older write does not apply to a newer one.
func TestStaleIdleTimeIsIgnored(t *testing.T) {
	w := apply(t,
		created(t, workflow.Operation{
			Name: "run", Deadline: epoch.Add(time.Minute), Steps: []workflow.Step{step("a")},
		}), take(1))
	w, err := workflow.Apply(w, workflow.TakeOver{
		Owner: "m", Token: 2, Idle: workflow.Idle{Written: epoch.Add(-time.Hour), For: time.Hour},
	}, epoch.Add(time.Second))
	if err != nil {
		t.Fatal(err)
	}
	if got := w.GetOperation().GetGiveUpAt().AsTime(); !got.Equal(epoch.Add(time.Minute)) {
		t.Errorf("deadline is %s", got.Sub(epoch))
	}
}

// A clock that is behind does not extend the retry delay, and a resume takes effect immediately on
// any clock.
func TestRetryWithClockSkew(t *testing.T) {
	retrying := step("a")
	retrying.Tries = 9
	w := apply(t, created(t, workflow.Operation{Name: "run", Steps: []workflow.Step{retrying}}), take(1))
	w = apply(t, w, outcome(w, "not yet"))
	behind := epoch.Add(-10 * time.Minute)
	taken, err := workflow.Apply(w, workflow.TakeOver{Owner: "m", Token: 2}, behind)
	if err != nil {
		t.Fatal(err)
	}
	if pause := workflow.Next(taken).At.Sub(behind); pause <= 0 || pause > time.Second {
		t.Errorf("retry delay is %s", pause)
	}
	// The owner's own clock may be set back too.
	if _, err := workflow.Apply(taken, workflow.Begin{Token: 2}, behind.Add(-time.Hour)); err != nil {
		t.Errorf("after the clock was set back: %v", err)
	}
	resumed := apply(t, taken, workflow.Resume{})
	if _, err := workflow.Apply(resumed, workflow.Begin{Token: 2}, behind); err != nil {
		t.Errorf("resume from a node whose clock is ahead: %v", err)
	}
}
