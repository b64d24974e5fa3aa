package backups

import (
	"cmp"
	"context"
	"fmt"

	"golang.org/x/sync/semaphore"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
)

const (
	// DefaultParallelShards is the default of Limits.ParallelShards.
	DefaultParallelShards = 8
	// minBandwidth is in bytes per second. A lower limit is probably a number without its unit.
	minBandwidth = 1 << 20
)

// Limits bounds the load of each backup that has no limits of its own.
type Limits struct {
	// Bandwidth is the number of bytes per second that are copied from each shard, before their
	// compression. 0 is unlimited.
	Bandwidth uint64
	// ParallelShards is how many shards are copied or verified at once. 0 selects the default.
	ParallelShards uint32
}

// with returns the limits with those of one backup.
func (l Limits) with(own *backupv1.Limits) Limits {
	return Limits{
		Bandwidth:      cmp.Or(own.GetBytesPerSecond(), l.Bandwidth),
		ParallelShards: cmp.Or(own.GetParallelShards(), l.ParallelShards),
	}
}

func (l Limits) validate() error {
	if l.Bandwidth > 0 && l.Bandwidth < minBandwidth {
		return fmt.Errorf("a backup bandwidth of %d bytes per second is too low; use at least 1MiB", l.Bandwidth)
	}
	return nil
}

// bound returns a function that lets ParallelShards calls of f run at once.
func (l Limits) bound(f func(context.Context, string) error) func(context.Context, string) error {
	slots := semaphore.NewWeighted(int64(cmp.Or(l.ParallelShards, DefaultParallelShards)))
	return func(ctx context.Context, shard string) error {
		if err := slots.Acquire(ctx, 1); err != nil {
			return err
		}
		defer slots.Release(1)
		return f(ctx, shard)
	}
}
