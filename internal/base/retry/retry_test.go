package retry

import (
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const ms = time.Millisecond

func TestSleep(t *testing.T) {
	for _, tt := range []struct {
		d, want time.Duration
		wantErr error
	}{{-ms, 0, nil}, {10 * ms, 10 * ms, nil}, {time.Hour, 25 * ms, context.DeadlineExceeded}} {
		testenv.Bubble(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 25*ms)
			defer cancel()
			start := time.Now()
			if err := Sleep(ctx, tt.d); !errors.Is(err, tt.wantErr) || time.Since(start) != tt.want {
				t.Errorf("Sleep(%v) = %v after %v, want %v after %v", tt.d, err, time.Since(start), tt.wantErr, tt.want)
			}
		})
	}
}

func TestPoll(t *testing.T) {
	starts := []time.Duration{0, 10 * ms, 20 * ms}
	for _, tt := range []struct {
		name      string
		timeout   time.Duration
		condErr   error // returned by the third call; nil means done
		wantCalls int
		wantErr   error
	}{
		{"done", time.Hour, nil, 3, nil},
		{"error", time.Hour, io.EOF, 3, io.EOF},
		{"timeout while waiting", 15 * ms, nil, 2, context.DeadlineExceeded},
		{"timeout during the last call", 21 * ms, nil, 3, nil},
		{"already expired", 0, nil, 1, context.DeadlineExceeded},
	} {
		t.Run(tt.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.timeout)
				defer cancel()
				start := time.Now()
				var got []time.Duration
				err := Poll(ctx, 10*ms, func() (bool, error) {
					got = append(got, time.Since(start))
					<-time.After(3 * ms) // must not delay the next call
					if len(got) < len(starts) {
						return false, nil
					}
					return tt.condErr == nil, tt.condErr
				})
				if want := starts[:tt.wantCalls]; !errors.Is(err, tt.wantErr) || !slices.Equal(got, want) {
					t.Errorf("Poll = %v with calls at %v, want %v with calls at %v", err, got, tt.wantErr, want)
				}
			})
		})
	}
}

func TestBackoff(t *testing.T) {
	b := Backoff{Min: 10 * ms, Max: 50 * ms}
	for attempt, want := range map[int]time.Duration{
		0: 10 * ms, 1: 10 * ms, 2: 20 * ms, 3: 40 * ms, 4: 50 * ms, 5: 50 * ms, math.MaxInt: 50 * ms,
	} {
		if got := b.Delay(attempt); got != want {
			t.Errorf("Delay(%d) = %v, want %v", attempt, got, want)
		}
	}
}
