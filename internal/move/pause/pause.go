// Package pause holds bulk work while a tablet that it writes to lags or is nearly out of disk
// space. It asks the tablets' agents, and package throttle has the limits.
package pause

import (
	"context"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/throttle"
)

const (
	// maxInterval is the time between polls while all disks have plenty of room, and pausedInterval
	// that during a pause. Both grow by tabletInterval for each tablet.
	maxInterval, pausedInterval, tabletInterval = 2 * time.Second, 500 * time.Millisecond, 2 * time.Millisecond
	// requestTimeout limits the wait for etcd, and that for each agent.
	requestTimeout = 500 * time.Millisecond
	// fastestFill is the rate, in bytes per second, at which a disk is assumed to fill at worst.
	fastestFill = 512 << 20
	// maxReportAge is how long a tablet's last report of its disk counts. One slow answer must not
	// end a pause, and a tablet that is gone must not prolong it.
	maxReportAge = 30 * time.Second
)

// Watch decides when one piece of bulk work pauses. What a tablet does not report causes no pause.
// It is safe for concurrent use.
type Watch struct {
	// Tablets lists the primaries and replicas that the work writes to. If it fails, the previous
	// list applies.
	Tablets func(ctx context.Context) ([]*topov1.Tablet, error)
	Agent   func(*topov1.Tablet) tabletv1connect.TabletServiceClient
	// IgnoresLag is for work that is not throttled. It still pauses for a disk.
	IgnoresLag bool
	// IsTiny, if it is not nil, reports whether the work is so far too small to matter to a disk.
	IsTiny func() bool

	mu      sync.Mutex
	tablets []*topov1.Tablet
	disks   map[string]diskReport // by alias
	// reason is the result of the last poll, which is valid until nextPoll.
	reason   string
	nextPoll time.Time
}

type diskReport struct {
	room uint64
	at   time.Time
}

// Wait returns when the work may write its next chunk. During a pause it calls report about twice a
// second with the Reason, and afterwards once with "". It fails if report does or ctx ends.
func (w *Watch) Wait(ctx context.Context, report func(reason string) error) error {
	reason := w.Reason(ctx)
	if reason == "" {
		return ctx.Err()
	}
	for ; reason != ""; reason = w.Reason(ctx) {
		if err := report(reason); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, pausedInterval); err != nil {
			return err
		}
	}
	return report("")
}

// Reason returns words that complete "waiting for", or "" if the work may go on. It polls the
// tablets only when that is due, so it can be called for each chunk.
func (w *Watch) Reason(ctx context.Context) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Now().Before(w.nextPoll) {
		return w.reason
	}
	statuses := w.poll(ctx)
	now := time.Now()
	isTiny := w.IsTiny != nil && w.IsTiny()

	var full, lagging string
	worstLag := throttle.MaxReplicaLag
	seconds := maxInterval.Seconds() // until a disk could reach its reserve
	disks := map[string]diskReport{}
	for i, t := range w.tablets {
		alias := t.GetAlias()
		if lag := throttle.ReplicaLag(statuses[i]); lag > worstLag && !w.IgnoresLag {
			lagging, worstLag = alias, lag
		}
		disk := w.disks[alias]
		if room, known := throttle.Room(statuses[i]); known {
			disk = diskReport{room: room, at: now}
		}
		if now.Sub(disk.at) > maxReportAge {
			continue
		}
		disks[alias] = disk
		seconds = min(seconds, float64(disk.room)/fastestFill)
		if disk.room == 0 && !isTiny {
			full = alias
		}
	}
	w.disks = disks

	interval := pausedInterval
	switch {
	case full != "":
		w.reason = throttle.DiskReason(full)
	case lagging != "":
		w.reason = fmt.Sprintf("the replica %s, which is %s behind", lagging, worstLag.Round(time.Second))
	default:
		w.reason = ""
		interval = time.Duration(seconds * float64(time.Second))
	}
	w.nextPoll = now.Add(interval + time.Duration(len(w.tablets))*tabletInterval)
	return w.reason
}

// poll updates w.tablets, and returns their statuses.
func (w *Watch) poll(ctx context.Context) []*tabletv1.FullStatus {
	listing, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if tablets, err := w.Tablets(listing); err == nil {
		w.tablets = tablets
	}
	return Statuses(ctx, w.Agent, w.tablets, requestTimeout)
}

// Statuses returns the current status of each tablet, or nil if it does not answer within timeout.
func Statuses(
	ctx context.Context, agent func(*topov1.Tablet) tabletv1connect.TabletServiceClient, tablets []*topov1.Tablet,
	timeout time.Duration,
) []*tabletv1.FullStatus {
	statuses := make([]*tabletv1.FullStatus, len(tablets))
	fanout.Do(fanout.Shards, tablets, func(i int, t *topov1.Tablet) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if res, err := agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{})); err == nil {
			statuses[i] = res.Msg.GetStatus()
		}
	})
	return statuses
}
