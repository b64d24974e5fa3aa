package insight

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxPoints limits the points of a digest's history in a period.
const maxPoints = 90

func hasPeriod(req *controlv1.ListDigestsRequest) bool {
	return req.Since != nil || req.Until != nil || req.Window != nil
}

// periodOf returns the period of a request, widened to whole buckets.
func periodOf(req *controlv1.ListDigestsRequest, now time.Time) (span, error) {
	oldest := now.Add(-Retention)
	until := now
	if req.Until != nil && req.GetUntil().AsTime().Before(now) {
		until = req.GetUntil().AsTime()
	}
	since := oldest
	if req.Since != nil {
		since = req.GetSince().AsTime()
	} else if req.Window != nil {
		since = until.Add(-req.GetWindow().AsDuration())
	}
	problem := ""
	switch {
	case req.Since != nil && req.Window != nil:
		problem = "a period has either a start or a window"
	case !until.After(oldest):
		problem = "the period ends before the history starts, which is a week ago"
	case !since.Before(until):
		problem = fmt.Sprintf("the period must start before %s, where it ends", until.UTC().Format(time.RFC3339))
	}
	if problem != "" {
		return span{}, errcode.New(errcode.BadQueryRequest, problem)
	}
	first := max(since.Unix(), oldest.Unix())
	last := until.Add(-time.Nanosecond).Unix() // a period that ends at 15:00 lacks that minute
	return span{bucketSpan(first, now).start, bucketSpan(last, now).end}, nil
}

// stepOf returns the seconds per point of a period's history. No bucket falls into two points.
func stepOf(period span, now time.Time) int64 {
	longest := bucketSpan(period.start, now).length()
	points := (period.length() + longest - 1) / longest
	return longest * ((points + maxPoints - 1) / maxPoints)
}

// Selects reports whether a row passes the filters of a request.
func Selects(filter *controlv1.ListDigestsRequest, row *gatewayv1.SummaryRow) bool {
	if !Matches(filter, FormatDigest(row.GetDigest()), row.GetUser(), row.GetDatabase()) {
		return false
	}
	matchesType := filter.GetPlanType() == "" || filter.GetPlanType() == row.GetPlanType()
	search := strings.ToLower(filter.GetSearch())
	return matchesType && (search == "" || strings.Contains(strings.ToLower(row.GetText()), search))
}

// readPeriod merges the stored history of a period with the batches that are not yet part of it.
func (c *Cluster) readPeriod(
	ctx context.Context, s *survey, req *controlv1.ListDigestsRequest, period span, now time.Time,
) (*mergedDigests, error) {
	snap, all, err := c.history.read(ctx, req, period)
	if err != nil {
		return nil, err
	}
	var backlogs []*gatewayv1.Backlog
	for _, left := range snap.left {
		backlogs = append(backlogs, left.Backlog)
	}
	// A gateway that is stopping can both answer and have left its backlog.
	counted := map[string]uint64{}
	for _, backlog := range append(backlogs, askForBacklogs(ctx, s, snap, req)...) {
		gateway := backlog.GetGateway()
		for _, batch := range backlog.GetBatches() {
			if batch.GetNumber() <= max(snap.cursor(gateway), counted[gateway]) {
				continue
			}
			counted[gateway] = batch.GetNumber()
			if start := startOf(batch, now); period.overlaps(span{start, start + 1}) {
				all.addSummary(req, start, batch.GetSummary())
			}
		}
	}
	return all, nil
}

// read merges the buckets of a period. It also returns the snapshot that they belong to.
func (h *history) read(
	ctx context.Context, req *controlv1.ListDigestsRequest, period span,
) (snapshot, *mergedDigests, error) {
	previous := int64(-1)
	for {
		snap, err := h.snapshot(ctx)
		if err != nil {
			return snap, nil, err
		}
		// A bucket is missing if a collection has just replaced it. If it is still missing with the
		// same index, it was deleted by hand.
		skipsMissing := snap.revision == previous
		previous = snap.revision
		all := new(mergedDigests)
		complete := true
		for _, b := range snap.index.GetBuckets() {
			if !spanOf(b).overlaps(period) {
				continue
			}
			summary, err := h.bucket(ctx, b)
			if errors.Is(err, topo.ErrNotFound) {
				complete = false
			} else if err != nil {
				return snap, nil, err
			}
			all.addSummary(req, b.GetStart(), summary)
		}
		if complete || skipsMissing {
			return snap, all, nil
		}
	}
}

// addSummary adds the rows that req selects. start is in seconds since 1970.
func (all *mergedDigests) addSummary(req *controlv1.ListDigestsRequest, start int64, summary *gatewayv1.Summary) {
	all.Omit(summary.GetOmittedCalls(), summary.GetOmittedNanos())
	for _, row := range summary.GetRows() {
		if !Selects(req, row) {
			continue
		}
		all.AddRow(row)
		if req.GetHistory() {
			all.addPoint(keyOf(row), point{
				start: start, calls: row.GetCalls(), errors: row.GetErrors(),
				totalNanos: row.GetTotalNanos(), maxNanos: row.GetMaxNanos(),
			})
		}
	}
}

func (all *mergedDigests) describe(period span, step int64, now time.Time) *controlv1.DigestPeriod {
	return &controlv1.DigestPeriod{
		Since:        timestamppb.New(time.Unix(period.start, 0)),
		Until:        timestamppb.New(time.Unix(min(period.end, now.Unix()), 0)),
		Step:         durationpb.New(time.Duration(step) * time.Second),
		OmittedCalls: &all.omittedCalls,
		OmittedTime:  durationpb.New(time.Duration(all.omittedNanos)),
	}
}
