package digests

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func record(r *Recorder, sql string, took time.Duration, shards ...*discovery.Shard) *Shape {
	fingerprint, _, _ := parse.Fingerprint([]byte(sql), parse.Mode{}, nil)
	shape := r.Shape(fingerprint, []byte(sql), parse.Mode{})
	r.Record(&Statement{Shape: shape, User: "u", Began: r.Now() - took, Shards: shards})
	return shape
}

func TestFloodKeepsExpensiveDigest(t *testing.T) {
	r := New(Config{MaxDigests: 160}, prometheus.NewRegistry())
	expensive := record(r, "SELECT * FROM big", time.Hour)
	const flood = 20_000
	for i := range flood {
		want := fmt.Sprint("SELECT c", i)
		if got := record(r, want, 0).Text; got != want {
			t.Fatalf("the shape of %s is %s", want, got)
		}
	}
	res := r.Digests(new(gatewayv1.GetDigestsRequest), nil)
	if _, ok := r.Sample(expensive.ID, ""); !ok || len(res.GetDigests()) != 160 || res.GetEvicted() != flood+1-160 {
		t.Errorf("kept: %t, %d digests, %d evicted", ok, len(res.GetDigests()), res.GetEvicted())
	}
}

func callsIn(batches []*gatewayv1.Batch) (calls []uint64) {
	for _, b := range batches {
		n := b.GetSummary().GetOmittedCalls()
		for _, row := range b.GetSummary().GetRows() {
			n += row.GetCalls()
		}
		calls = append(calls, n)
	}
	return calls
}

func TestBatches(t *testing.T) {
	r := New(Config{MaxDigests: 160}, prometheus.NewRegistry())
	want := func(who string, req *gatewayv1.GetBacklogRequest, calls ...uint64) {
		t.Helper()
		if got := callsIn(r.Backlog(req)); !slices.Equal(got, calls) {
			t.Errorf("%s gets batches with %v calls, want %v", who, got, calls)
		}
	}
	reader := &gatewayv1.GetBacklogRequest{Filter: new(controlv1.ListDigestsRequest)}
	now := time.Now()
	shape := record(r, "SELECT 1", time.Hour)
	r.CompleteBatch(now)
	r.CompleteBatch(now) // an idle minute has no batch
	record(r, "SELECT 1", time.Hour)
	for i := range 1000 { // most of these are evicted
		record(r, fmt.Sprint("SELECT c", i), 0)
	}
	want("a reader", reader, 1, 1001)
	want("the collector", new(gatewayv1.GetBacklogRequest), 1)
	r.CompleteBatch(now)
	want("the next collector", &gatewayv1.GetBacklogRequest{After: new(uint64(1))}, 1001)
	want("a reader", reader, 1001)
	r.CompleteBatch(now.Add(2 * insight.BacklogAge))
	want("a late reader", reader)

	filter := &controlv1.ListDigestsRequest{Digest: new(insight.FormatDigest(shape.ID))}
	d := r.Digests(&gatewayv1.GetDigestsRequest{Filter: filter}, nil).GetDigests()[0]
	if d.GetTotals().GetCalls() != 2 || slices.Max(d.GetLatency()) != 2 {
		t.Errorf("since the start: %v", d)
	}
}

func TestTrafficIsBounded(t *testing.T) {
	r := New(Config{MaxDigests: 16}, prometheus.NewRegistry())
	shard := &discovery.Shard{Keyspace: &discovery.Keyspace{Name: "k"}, Name: "-"}
	for i := range maxIntervals + 10 {
		for range 10 {
			record(r, "SELECT 1", 0, shard)
		}
		r.completeInterval(time.Unix(int64(5*i), 0))
	}
	if res := r.Traffic(1 << 30); len(res.GetIntervals()) != maxIntervals || res.GetIntervals()[0].GetStart() != 50 ||
		res.GetShards()[0].GetQueriesPerSecond() != 2 {
		t.Errorf("%d intervals, load %v", len(res.GetIntervals()), res.GetShards())
	}
	// The last two minutes have 22 intervals.
	hot := r.HotDatabases(&gatewayv1.GetKeyCountsRequest{Since: new(int64(3540))}).GetDatabases()
	if len(hot) != 1 || hot[0].GetCalls() != 220 {
		t.Errorf("databases: %v", hot)
	}
}

func TestSlowLog(t *testing.T) {
	var out bytes.Buffer
	r := New(Config{MaxDigests: 16, SlowTime: time.Hour, Log: slog.New(slog.NewTextHandler(&out, nil))},
		prometheus.NewRegistry())
	record(r, "SELECT fast", 0)
	for range 2 * maxSlowQueries {
		record(r, "SELECT 'secret'", time.Hour)
	}
	if log := out.String(); len(r.SlowQueries()) != maxSlowQueries || !strings.Contains(log, `query="SELECT ?"`) ||
		strings.Contains(log, "secret") || strings.Contains(log, "fast") {
		t.Errorf("%d slow queries; log:\n%.1000s", len(r.SlowQueries()), log)
	}
}

// BenchmarkRecord measures the work that digests and metrics add to a statement.
func BenchmarkRecord(b *testing.B) {
	r := New(Config{MaxDigests: 5000}, prometheus.NewRegistry())
	sql := []byte("SELECT c FROM sbtest1 WHERE id=1")
	fingerprint, _, _ := parse.Fingerprint(sql, parse.Mode{}, nil)
	st := Statement{User: "app", Database: "shop", Type: plan.SingleShard, Shards: []*discovery.Shard{{}}}
	b.ReportAllocs()
	for b.Loop() {
		st.Began, st.Shape = r.Now(), r.Shape(fingerprint, sql, parse.Mode{})
		r.Record(&st)
	}
}
