package shards

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
)

// FanOutTime returns the time that this node may need to reach that many shards. A timeout that
// covers requests to all of them grows by it, and so does the interval of a poll.
func FanOutTime(shards int) time.Duration { return time.Duration(shards) * 5 * time.Millisecond }

// PollInterval returns the interval at which each of that many shards can be polled at the same
// time, if base suits a few. All polls together then stay below 50,000 a second.
func PollInterval(base time.Duration, shards int) time.Duration {
	return max(base, time.Duration(shards)*20*time.Microsecond)
}

// progressKey is the key under which a context has the function that reports a step's progress.
type progressKey struct{}

// WithProgress returns a context with which ReportProgress calls progress. ForEach does so after
// each shard.
func WithProgress(ctx context.Context, progress func()) context.Context {
	return context.WithValue(ctx, progressKey{}, progress)
}

// ReportProgress tells the step that has called WithProgress, if any, that its work advances.
func ReportProgress(ctx context.Context) {
	if progress, ok := ctx.Value(progressKey{}).(func()); ok {
		progress()
	}
}

// ForEach is fanout.Errors for the indexes of n shards. Each shard that it finishes counts as
// progress of the workflow's step, which therefore does not time out in a large keyspace.
func ForEach(ctx context.Context, n int, fn func(i int) error) []error {
	return fanout.Errors(fanout.Shards, make([]struct{}, n), func(i int, _ struct{}) error {
		defer ReportProgress(ctx)
		return fn(i)
	})
}

// maxSerialLocks is the number of shards up to which Lock takes only one at a time.
const maxSerialLocks = 4

// Lock calls lock for the indexes of n shards and returns the first error that remains. lock
// takes a metadata lock for a short time, gives up after a short wait, and is safe to repeat.
//
// Requests on two shards at once can deadlock with cross-shard transactions, and no server sees
// that. One shard at a time would block the first ones for too long if there are many. So all are
// tried at once, which a timeout ends at worst, and then those that failed one at a time.
func Lock(n int, lock func(i int) error) error {
	locked := make([]bool, n)
	if n > maxSerialLocks {
		fanout.Do(n, locked, func(i int, _ bool) { locked[i] = lock(i) == nil })
	}
	for i := range n {
		if locked[i] {
			continue
		}
		if err := lock(i); err != nil {
			return err
		}
	}
	return nil
}
