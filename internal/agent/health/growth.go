package health

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A disk's trend has trendPeriods periods of trendPeriod each.
	trendPeriods, trendPeriod = 3, 20 * time.Minute
	// purgeLagInterval is how long a reading of the purge lag is reported.
	purgeLagInterval = 5 * time.Second
)

// diskTrend has the free space at the ends of the last periods, oldest first.
type diskTrend []diskSample

type diskSample struct {
	free uint64
	at   time.Time
}

// observe returns the bytes per hour by which the disk has filled in its slowest period, so that
// one large file is no trend. It returns nil until all periods have passed.
func (t *diskTrend) observe(free uint64, now time.Time) *uint64 {
	samples := *t
	if len(samples) == 0 || now.Sub(samples[len(samples)-1].at) >= trendPeriod {
		samples = append(samples[max(0, len(samples)-trendPeriods):], diskSample{free, now})
		*t = samples
	}
	if len(samples) <= trendPeriods {
		return nil
	}
	var rates [trendPeriods]uint64
	for i := range rates {
		before, after := samples[i], samples[i+1]
		used := before.free - min(before.free, after.free)
		rates[i] = uint64(float64(used) / after.at.Sub(before.at).Hours())
	}
	return new(slices.Min(rates[:]))
}

// describeDisk adds the identity and the trend of a disk whose free space has been read.
func (r *Reader) describeDisk(g *statusBuilder) {
	server := g.out.Server
	// Containers on one host have its boot ID and its device numbers.
	var dir unix.Stat_t
	if boot := g.out.GetHost().GetBootId(); boot != "" && unix.Stat(r.dir, &dir) == nil {
		server.DiskId = new(fmt.Sprintf("%s/%x", boot, dir.Dev))
	} else {
		g.out.Unknowns["server.disk_id"] = "the host's boot ID or the disk's device cannot be read"
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	server.DiskGrowthPerHour = r.trend.observe(server.GetDiskFreeBytes(), time.Now())
	if server.DiskGrowthPerHour == nil {
		g.out.Unknowns["server.disk_growth_per_hour"] = "the agent has run for less than an hour"
	}
}

// purgeReading is the result of one query for the purge lag.
type purgeReading struct {
	lag uint64
	err error
	at  time.Time
}

func (r *Reader) purgeLag(ctx context.Context, g *statusBuilder) {
	last := r.purge.Load()
	if last == nil || time.Since(last.at) >= purgeLagInterval {
		last = &purgeReading{at: time.Now()}
		last.lag, last.err = r.readPurgeLag(ctx, g.fl.IsMariaDB())
		r.purge.Store(last)
	}
	if last.err != nil {
		g.unknown("server.purge_lag", last.err)
		return
	}
	g.out.Server.PurgeLag = new(last.lag)
}

func (r *Reader) readPurgeLag(ctx context.Context, isMariaDB bool) (uint64, error) {
	query := "SELECT name, `count` FROM information_schema.innodb_metrics " +
		"WHERE name = 'trx_rseg_history_len' AND status = 'enabled'"
	if isMariaDB {
		query = "SHOW GLOBAL STATUS LIKE 'Innodb_history_list_length'"
	}
	res, err := r.db.Query(ctx, query)
	if err != nil {
		return 0, err
	}
	if len(res.Rows) == 0 {
		return 0, errors.New("the server does not report the length of its history list")
	}
	return strconv.ParseUint(res.Text(0, 1), 10, 64)
}
