package insight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// collectDelay follows the end of each minute. It lets all gateways complete their batches, so
	// that the minute's bucket is written only once.
	collectDelay   = 5 * time.Second
	collectTimeout = 50 * time.Second
)

// KeepHistory moves the gateways' digests into the history once a minute, until ctx is done. It
// skips the minutes in which isResponsible returns false. If two callers collect at once, one of
// them changes nothing.
func (c *Cluster) KeepHistory(ctx context.Context, isResponsible func() bool, log *slog.Logger) {
	for {
		next := time.Now().Truncate(time.Minute).Add(time.Minute + collectDelay)
		if retry.Sleep(ctx, time.Until(next)) != nil {
			return
		}
		if !isResponsible() {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, collectTimeout)
		err := c.Collect(attempt, time.Now())
		cancel()
		if err != nil && !errors.Is(err, topo.ErrConflict) && ctx.Err() == nil {
			log.Warn("cannot extend the history of query digests; gateways keep theirs for an hour", "error", err)
		}
	}
}

// Collect moves the complete batches of all gateways into the history. A gateway that does not
// answer keeps its batches for the next call. Collect returns topo.ErrConflict if another caller
// has changed the history meanwhile.
func (c *Cluster) Collect(ctx context.Context, now time.Time) error {
	snap, err := c.history.snapshot(ctx)
	if err != nil {
		return err
	}
	s, err := c.survey(ctx)
	if err != nil {
		return err
	}
	return c.history.store(ctx, snap, askForBacklogs(ctx, s, snap, nil), now)
}

// askForBacklogs returns the batches of the running gateways that snap lacks. See
// gatewayv1.GetBacklogRequest for the filter.
func askForBacklogs(
	ctx context.Context, s *survey, snap snapshot, filter *controlv1.ListDigestsRequest,
) (backlogs []*gatewayv1.Backlog) {
	request := func(g Gateway) *gatewayv1.GetBacklogRequest {
		return &gatewayv1.GetBacklogRequest{After: new(snap.cursor(g.id)), Filter: filter}
	}
	for _, res := range askEach(ctx, s, gatewayv1connect.InsightServiceClient.GetBacklog, request) {
		backlogs = append(backlogs, res.GetBacklog())
	}
	return backlogs
}

// update is a change of the history that is being planned.
type update struct {
	now     time.Time
	kept    []*gatewayv1.HistoryBucket // unchanged
	dropped []*gatewayv1.HistoryBucket // expired, or among the sources
	changes map[span]*change
	cursors map[string]*gatewayv1.HistoryCursor
	batches int // the number added
}

// change lists what a new bucket consists of.
type change struct {
	sources []*gatewayv1.HistoryBucket
	added   Sum
}

// newUpdate plans what the passing of time requires: it drops the expired buckets and cursors, and
// merges aged buckets into longer ones.
func newUpdate(index *gatewayv1.HistoryIndex, now time.Time) *update {
	u := &update{now: now, changes: map[span]*change{}, cursors: map[string]*gatewayv1.HistoryCursor{}}
	for gateway, cursor := range index.GetCursors() {
		if cursor.GetStored() > now.Add(-cursorAge).Unix() {
			u.cursors[gateway] = cursor
		}
	}
	buckets := index.GetBuckets()
	for i, b := range buckets {
		isExcess := len(buckets)-i > maxBuckets-maxChangedBuckets
		if isExcess || b.GetEnd() <= now.Add(-Retention).Unix() {
			u.dropped = append(u.dropped, b)
		} else {
			u.kept = append(u.kept, b)
		}
	}
	for _, b := range slices.Clone(u.kept) {
		if due := bucketSpan(b.GetStart(), now); due.length() > spanOf(b).length() {
			u.changeOf(due) // at the limit, a later update merges the bucket
		}
	}
	return u
}

// changeOf returns the change of the bucket that covers at, and makes the stored buckets within it
// its sources. It returns nil if the update cannot change another bucket.
func (u *update) changeOf(at span) *change {
	// A control node whose clock is ahead may already have made a longer bucket.
	for _, b := range slices.Concat(u.kept, u.dropped) {
		if stored := spanOf(b); stored.overlaps(at) && stored.length() > at.length() {
			at = stored
		}
	}
	if c := u.changes[at]; c != nil || len(u.changes) == maxChangedBuckets {
		return c
	}
	c := new(change)
	u.changes[at] = c
	u.kept = slices.DeleteFunc(u.kept, func(b *gatewayv1.HistoryBucket) bool {
		if !spanOf(b).overlaps(at) {
			return false
		}
		c.sources = append(c.sources, b)
		u.dropped = append(u.dropped, b)
		return true
	})
	return c
}

// add adds the batches that follow the gateway's cursor. It reports false if some must wait for a
// later update.
func (u *update) add(backlog *gatewayv1.Backlog) (complete bool) {
	gateway := backlog.GetGateway()
	for _, batch := range backlog.GetBatches() {
		if batch.GetNumber() <= u.cursors[gateway].GetNumber() {
			continue
		}
		if u.cursors[gateway] == nil && len(u.cursors) >= maxCursors {
			return false
		}
		c := u.changeOf(bucketSpan(startOf(batch, u.now), u.now))
		if c == nil {
			return false
		}
		c.added.Add(batch.GetSummary())
		u.cursors[gateway] = &gatewayv1.HistoryCursor{Number: batch.Number, Stored: new(u.now.Unix())}
		u.batches++
	}
	return true
}

// startOf returns the start of a batch. A gateway's wrong clock cannot move it out of the history.
func startOf(batch *gatewayv1.Batch, now time.Time) int64 {
	return min(max(batch.GetStart(), now.Add(-Retention).Unix()), now.Unix())
}

// store adds the backlogs of snap and of the running gateways to the history. The buckets and the
// cursors change in one transaction, so each batch is added exactly once.
func (h *history) store(ctx context.Context, snap snapshot, running []*gatewayv1.Backlog, now time.Time) error {
	u := newUpdate(snap.index, now)
	cmps := []topo.Cmp{{Key: indexKey, Revision: snap.revision}}
	var ops []topo.Op
	for key, backlog := range snap.left {
		if u.add(backlog.Backlog) {
			cmps = append(cmps, topo.Cmp{Key: key, Revision: backlog.revision})
			ops = append(ops, topo.Op{Key: key, Delete: true})
		}
	}
	for _, backlog := range running {
		u.add(backlog) // the gateway keeps what does not fit
	}
	// Aging alone is no reason to write. Readers ignore expired buckets, and accept short ones.
	if u.batches == 0 && len(ops) == 0 && len(u.changes) < maxChangedBuckets {
		return nil
	}

	index := &gatewayv1.HistoryIndex{Buckets: u.kept, Cursors: u.cursors}
	for at, c := range u.changes {
		for _, source := range c.sources {
			summary, err := h.bucket(ctx, source)
			// If another collector has replaced the bucket, the transaction fails. If the key was
			// deleted by hand, the history must go on without it.
			if err != nil && !errors.Is(err, topo.ErrNotFound) {
				return err
			}
			c.added.Add(summary)
		}
		value, err := encodeWithin(maxBucketBytes, func(rows int) proto.Message { return c.added.Summary(rows) })
		if err != nil {
			return err
		}
		b := &gatewayv1.HistoryBucket{Start: &at.start, End: &at.end, Version: new(rand.Uint64())}
		index.Buckets = append(index.Buckets, b)
		ops = append(ops, topo.Op{Key: bucketKey(b), Value: value})
	}
	for _, b := range u.dropped {
		ops = append(ops, topo.Op{Key: bucketKey(b), Delete: true})
	}
	slices.SortFunc(index.Buckets, func(a, b *gatewayv1.HistoryBucket) int {
		return cmp.Compare(a.GetStart(), b.GetStart())
	})
	value, err := proto.Marshal(index)
	if err != nil {
		return fmt.Errorf("encode the history of query digests: %w", err)
	}
	if _, err := h.topo.Txn(ctx, cmps, append(ops, topo.Op{Key: indexKey, Value: value})); err != nil {
		return fmt.Errorf("store the history of query digests: %w", err)
	}
	return nil
}
