package insight

import (
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

func TestQuantileError(t *testing.T) {
	for d := 4 * time.Microsecond; d < 17*time.Hour; d += d / 37 {
		var h Histogram
		h.Add(d)
		if got := h.Quantile(0.5); float64((got - d).Abs()) > 0.125*float64(d) {
			t.Fatalf("%v is estimated as %v", d, got)
		}
	}
}

func TestMergedPercentiles(t *testing.T) {
	all := mergedDigests{}
	for latency, calls := range map[time.Duration]uint64{time.Millisecond: 98, time.Second: 2} {
		var h Histogram
		for range calls {
			h.Add(latency)
		}
		totals := &controlv1.QueryDigest{Digest: new(FormatDigest(0xa)), Calls: &calls, Max: durationpb.New(latency)}
		all.AddRow(rowOf(&gatewayv1.Digest{Totals: totals, Latency: h.Counts()}))
	}
	all.AddRow(&gatewayv1.SummaryRow{Digest: new(uint64(0xb)), Calls: new(uint64(500))})
	list := all.ranked(controlv1.DigestOrder_DIGEST_ORDER_P99)
	if d := list[0]; d.GetCalls() != 100 || d.GetP50().AsDuration().Round(time.Millisecond) != time.Millisecond ||
		d.GetP99().AsDuration().Round(time.Second/4) != time.Second {
		t.Errorf("first by p99: %v", d)
	}
	if d := all.ranked(controlv1.DigestOrder_DIGEST_ORDER_CALLS)[0]; d.GetDigest() != FormatDigest(0xb) {
		t.Errorf("first by calls: %v", d)
	}
}

func parseText[M proto.Message](t *testing.T, m M, text string) M {
	t.Helper()
	if err := prototext.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestMergedTraffic(t *testing.T) {
	responses := []*gatewayv1.GetTrafficResponse{
		parseText(t, new(gatewayv1.GetTrafficResponse), `intervals {start: 5} intervals {start: 10 errors: 5 latency: [10]}
			intervals {start: 15 latency: [1]} shards {keyspace: "k" shard: "-" queries_per_second: 1}`),
		parseText(t, new(gatewayv1.GetTrafficResponse), `intervals {start: 10 latency: [0, 5]}
			shards {keyspace: "k" shard: "-" queries_per_second: 2}`),
	}
	got := &controlv1.GetTrafficResponse{
		Points: mergeIntervals(responses, time.Unix(14, 0)), Shards: mergeLoads(responses),
	}
	want := parseText(t, new(controlv1.GetTrafficResponse), `
		points {time {seconds: 5} queries_per_second: 0 errors_per_second: 0}
		points {time {seconds: 10} queries_per_second: 3 errors_per_second: 1 p50 {nanos: 500} p99 {nanos: 1500}}
		shards {keyspace: "k" shard: "-" queries_per_second: 3}`)
	if !proto.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
}

func TestCheckRule(t *testing.T) {
	for text, valid := range map[string]bool{
		`name: "a" user: "u" block: true`:                                      true,
		`name: "a" digest: "00000000000000ff" timeout {seconds: 1}`:            true,
		`name: "a" user: "u" batch: true expires_at {seconds: 5}`:              true,
		`name: "a" user: "u" no_scatter: true warn_only: true`:                 true,
		`name: "a" user: "u" warn_only: true`:                                  false,
		`name: "a" user: "u" batch: true warn_only: true`:                      false,
		`name: "a" user: "u" batch: true scatter_override: true`:               false,
		`name: "a" user: "u" max_transaction_age {}`:                           false,
		`name: "a b" user: "u" block: true`:                                    false,
		`name: "a" keyspace: "k" block: true`:                                  false,
		`name: "a" user: "u" block: false`:                                     false,
		`name: "a" user: "u" block: true use_replicas: true`:                   false,
		`name: "a" user: "u" timeout {seconds: -1}`:                            false,
		`name: "a" digest: "ff" block: true`:                                   false,
		`name: "a" digest: "00000000000000FF" max_concurrency: 1`:              false,
		`name: "a" digest: "00000000000000ff" user: "u" max_concurrency: 1000`: true,
	} {
		if err := CheckRule(parseText(t, new(topov1.QueryRule), text)); (err == nil) != valid {
			t.Errorf("%s: %v", text, err)
		}
	}
}
