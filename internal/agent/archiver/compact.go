package archiver

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// compactInterval is the pause between two compactions. It is also the time that readers have to
// finish a listing before packed segments are deleted.
const compactInterval = time.Minute

// compactLoop packs the shard's log while this server is its primary, until ctx is done.
func (a *Archiver) compactLoop(ctx context.Context) {
	// settled is a head at which nothing was left to do. An idle shard thus makes few requests.
	var settled backup.SegmentRef
	isFailing := false
	for retry.Sleep(ctx, compactInterval) == nil {
		var head backup.SegmentRef
		a.update(func() { head = a.head })
		shard, isPrimary := a.cfg.Shard()
		archive, err := a.cfg.Archive()
		if !isPrimary || err != nil || head == settled {
			continue
		}
		packs, err := archive.Log(backup.RefOf(shard)).Compact(ctx, time.Now().Add(-backup.PackAge))
		if err != nil && !isFailing && ctx.Err() == nil {
			a.cfg.Log.Warn("cannot compact the archived binlog; retrying", "error", err)
		}
		isFailing = err != nil
		if packs == 0 && err == nil {
			settled = head
		}
	}
}
