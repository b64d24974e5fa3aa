package rehearsal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A digest is slower if its median grows by both slowerFactor and slowerMargin. The margin is above
// the cost of asking several shards instead of one. Fewer than minTimed reads prove nothing, since
// the first ones find cold caches.
const (
	slowerFactor = 3
	slowerMargin = 5 * time.Millisecond
	minTimed     = 5
)

// maxStoredBytes limits the digests in a stored report, which must fit into one record when sealed.
const maxStoredBytes = 256 << 10

// Failures returns the number of statements that were different or refused.
func Failures(c *rehearsalv1.Counts) uint64 { return c.GetDifferent() + c.GetRefused() }

// Add returns the sum of two counts, either of which may be nil.
func Add(a, b *rehearsalv1.Counts) *rehearsalv1.Counts {
	return &rehearsalv1.Counts{
		Equal:       new(a.GetEqual() + b.GetEqual()),
		Different:   new(a.GetDifferent() + b.GetDifferent()),
		Refused:     new(a.GetRefused() + b.GetRefused()),
		Planned:     new(a.GetPlanned() + b.GetPlanned()),
		Skipped:     new(a.GetSkipped() + b.GetSkipped()),
		Unconfirmed: new(a.GetUnconfirmed() + b.GetUnconfirmed()),
		Dropped:     new(a.GetDropped() + b.GetDropped()),
	}
}

// Merge returns the sum of some reports, with the latencies' quantiles and in the order of
// Report.digests. It does not modify them.
func Merge(reports ...*rehearsalv1.Report) *rehearsalv1.Report {
	sum := &rehearsalv1.Report{Totals: Add(nil, nil)}
	byKey := map[[2]string]*rehearsalv1.Digest{}
	for _, report := range reports {
		sum.Totals = Add(sum.Totals, report.GetTotals())
		for _, d := range report.GetDigests() {
			key := [2]string{d.GetDigest(), d.GetDatabase()}
			into := byKey[key]
			if into == nil {
				into = &rehearsalv1.Digest{Digest: d.Digest, Database: d.Database, Text: d.Text}
				byKey[key] = into
				sum.Digests = append(sum.Digests, into)
			}
			into.Counts = Add(into.Counts, d.GetCounts())
			into.SkipReason = cmp.Or(into.SkipReason, d.SkipReason)
			into.Error = cmp.Or(into.Error, d.Error)
			into.Example = cmp.Or(into.Example, d.Example)
			into.Serving = addLatencies(into.Serving, d.GetServing())
			into.Other = addLatencies(into.Other, d.GetOther())
			into.Slower = new(isSlower(into.Serving, into.Other))
		}
	}
	slices.SortFunc(sum.Digests, func(a, b *rehearsalv1.Digest) int {
		return cmp.Or(slices.Compare(importance(b), importance(a)), strings.Compare(a.GetDigest(), b.GetDigest()))
	})
	return sum
}

func importance(d *rehearsalv1.Digest) []uint64 {
	c := d.GetCounts()
	var slower uint64
	if d.GetSlower() {
		slower = 1
	}
	return []uint64{Failures(c), slower, c.GetEqual() + c.GetPlanned() + c.GetSkipped()}
}

func addLatencies(a, b *rehearsalv1.Latency) *rehearsalv1.Latency {
	var h insight.Histogram
	h.Merge(a.GetBuckets())
	h.Merge(b.GetBuckets())
	if h.Total() == 0 {
		return nil
	}
	return &rehearsalv1.Latency{
		P50: durationpb.New(h.Quantile(0.5)), P99: durationpb.New(h.Quantile(0.99)), Buckets: h.Counts(),
	}
}

func isSlower(serving, other *rehearsalv1.Latency) bool {
	var h insight.Histogram
	h.Merge(other.GetBuckets())
	before, after := serving.GetP50().AsDuration(), other.GetP50().AsDuration()
	return h.Total() >= minTimed && after > slowerFactor*before && after > before+slowerMargin
}

// StoreReport saves the report of one run of a gateway. Its digests are sealed, and the least
// important ones may be left out. Without a password, only the totals are saved.
func StoreReport(
	ctx context.Context, t *topo.Topo, sealer rowdata.Sealer, id, run string, report *rehearsalv1.Report,
) error {
	digests := &rehearsalv1.Report{}
	size := 0
	for _, d := range Merge(report).GetDigests() {
		size += proto.Size(d)
		if size > maxStoredBytes {
			break
		}
		digests.Digests = append(digests.Digests, d)
	}
	plain, err := proto.Marshal(digests)
	if err != nil {
		return err
	}
	stored := &rehearsalv1.StoredReport{Totals: report.GetTotals()}
	if sealed, ok := sealer.SealData(plain); ok {
		stored.SealedDigests = sealed
	}
	data, err := proto.Marshal(stored)
	if err == nil {
		_, err = t.Txn(ctx, nil, []topo.Op{{Key: reportsRange + id + "/" + run, Value: data}})
	}
	return err
}

// StoredReports returns the reports of a rehearsal by run. A report has only its totals if the
// passwords have been replaced since it was stored.
func StoredReports(
	ctx context.Context, t *topo.Topo, sealer rowdata.Sealer, id string,
) (map[string]*rehearsalv1.Report, error) {
	prefix := reportsRange + id + "/"
	kvs, _, err := t.List(ctx, prefix)
	if err != nil {
		return nil, fmt.Errorf("read the reports of a rehearsal: %w", err)
	}
	reports := map[string]*rehearsalv1.Report{}
	for _, kv := range kvs {
		stored, report := new(rehearsalv1.StoredReport), new(rehearsalv1.Report)
		err := topo.Unmarshal(kv.Value, stored)
		if plain, ok := sealer.OpenData(stored.GetSealedDigests()); ok && err == nil {
			err = proto.Unmarshal(plain, report)
		}
		if err != nil {
			return nil, fmt.Errorf("decode %s: %w", kv.Key, err)
		}
		report.Totals = stored.GetTotals()
		reports[strings.TrimPrefix(kv.Key, prefix)] = report
	}
	return reports, nil
}
