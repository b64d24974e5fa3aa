package insight

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

type historyFixture struct {
	*Cluster
	t   testing.TB
	now time.Time
}

func newHistoryFixture(t testing.TB) *historyFixture {
	store := mem.New()
	t.Cleanup(func() { _ = store.Close() })
	return &historyFixture{NewCluster(topo.New(store), nil, nil), t, time.Date(2026, 11, 21, 15, 4, 5, 0, time.UTC)}
}

func (f *historyFixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *historyFixture) snapshot() snapshot {
	snap, err := f.history.snapshot(f.t.Context())
	f.must(err)
	return snap
}

func (f *historyFixture) collect(running ...*gatewayv1.Backlog) {
	f.t.Helper()
	f.must(f.history.store(f.t.Context(), f.snapshot(), running, f.now))
}

// read returns the sum of a period that starts and ends some time before now.
func (f *historyFixture) read(since, until time.Duration) (all *mergedDigests, calls uint64) {
	f.t.Helper()
	req := &controlv1.ListDigestsRequest{
		Since: timestamppb.New(f.now.Add(-since)), Until: timestamppb.New(f.now.Add(-until)),
	}
	period, err := periodOf(req, f.now)
	f.must(err)
	all, err = f.readPeriod(f.t.Context(), new(survey), req, period, f.now)
	f.must(err)
	for _, row := range all.rows {
		calls += row.GetCalls()
	}
	return all, calls + all.omittedCalls
}

func (f *historyFixture) wantCalls(since, until time.Duration, want uint64) {
	f.t.Helper()
	if _, calls := f.read(since, until); calls != want {
		f.t.Errorf("from %v to %v ago: %d calls, want %d", since, until, calls, want)
	}
}

func (f *historyFixture) stored() (kvs []topo.KV, revision int64) {
	kvs, revision, err := f.topo.List(f.t.Context(), "")
	f.must(err)
	return kvs, revision
}

func rowWith(digest, calls uint64, latency time.Duration) *gatewayv1.SummaryRow {
	var h Histogram
	for range calls {
		h.Add(latency)
	}
	return &gatewayv1.SummaryRow{
		Digest: &digest, Calls: &calls, Latency: h.Counts(),
		MaxNanos: new(int64(latency)), TotalNanos: new(int64(calls) * int64(latency)),
	}
}

func backlogWith(gateway string, number uint64, start time.Time, rows ...*gatewayv1.SummaryRow) *gatewayv1.Backlog {
	return &gatewayv1.Backlog{Gateway: &gateway, Batches: []*gatewayv1.Batch{
		{Number: &number, Start: new(start.Truncate(time.Minute).Unix()), Summary: &gatewayv1.Summary{Rows: rows}},
	}}
}

// TestHistoryAges adds one call per batch for more than a week, each time from a new gateway.
func TestHistoryAges(t *testing.T) {
	f := newHistoryFixture(t)
	var added []time.Time
	run := func(length, every time.Duration) {
		for end := f.now.Add(length); f.now.Before(end); {
			f.now = f.now.Add(every)
			f.collect(backlogWith(f.now.String(), 1, f.now, rowWith(1, 1, time.Millisecond)))
			added = append(added, f.now)
		}
	}
	run(Retention, time.Hour)
	run(13*time.Hour, 10*time.Minute)
	run(80*time.Minute, time.Minute)

	index := f.snapshot().index
	kvs, _ := f.stored()
	if n := len(index.GetBuckets()); n < 280 || n > maxBuckets-maxChangedBuckets || len(kvs) != n+1 {
		t.Errorf("the index has %d buckets, and etcd %d keys", n, len(kvs))
	}
	if n := len(index.GetCursors()); n != 90 {
		t.Errorf("%d cursors, want those of the last three hours", n)
	}
	for _, c := range []struct{ since, until, widenedTo time.Duration }{
		{15 * time.Minute, 5 * time.Minute, time.Minute},
		{6 * time.Hour, 2 * time.Hour, 10 * time.Minute},
		{Retention, 24 * time.Hour, time.Hour},
	} {
		first := f.now.Add(-c.since).Truncate(c.widenedTo)
		end := f.now.Add(-c.until).Truncate(c.widenedTo).Add(c.widenedTo)
		want := uint64(0)
		for _, at := range added {
			if !at.Before(first) && at.Before(end) {
				want++
			}
		}
		f.wantCalls(c.since, c.until, want)
	}

	// After an idle day, one update cannot merge all buckets. No call is lost meanwhile.
	f.now = f.now.Add(24 * time.Hour)
	_, before := f.read(Retention, 0)
	_, revision := f.stored()
	f.collect()
	if _, after := f.stored(); after != revision {
		t.Error("an idle cluster has written to etcd")
	}
	late := &gatewayv1.Backlog{Gateway: new("late")}
	for i := range uint64(40) {
		start := f.now.Add(time.Duration(i)*time.Minute - 40*time.Minute)
		late.Batches = append(late.Batches, backlogWith("late", i+1, start, rowWith(1, 1, 0)).GetBatches()...)
	}
	for range 4 {
		f.collect(late)
	}
	f.wantCalls(Retention, 0, before+40)
}

func TestBatchCountsOnce(t *testing.T) {
	f := newHistoryFixture(t)
	fast := backlogWith("a", 1, f.now, rowWith(7, 98, time.Millisecond))
	slow := backlogWith("b", 1, f.now, rowWith(7, 2, time.Second))
	stale := f.snapshot()
	f.collect(fast)
	err := f.history.store(t.Context(), stale, []*gatewayv1.Backlog{fast}, f.now)
	if !errors.Is(err, topo.ErrConflict) {
		t.Errorf("a second collector got %v", err)
	}
	f.collect(fast) // as after a lost response
	f.must(LeaveBacklog(t.Context(), f.topo, fast))
	f.wantCalls(time.Hour, 0, 98)

	// Gateway b stops while a collector already has its batch.
	f.must(LeaveBacklog(t.Context(), f.topo, slow))
	f.wantCalls(time.Hour, 0, 100)
	f.collect(slow)
	if left := f.snapshot().left; len(left) > 0 {
		t.Errorf("backlogs remain: %v", left)
	}

	f.now = f.now.Add(24 * time.Hour)
	f.collect(backlogWith("c", 1, f.now, rowWith(8, 1, 0)))
	all, calls := f.read(48*time.Hour, time.Hour)
	d := all.ranked(controlv1.DigestOrder_DIGEST_ORDER_CALLS)[0]
	p50, p99 := d.GetP50().AsDuration().Round(time.Millisecond), d.GetP99().AsDuration().Round(time.Second/4)
	if calls != 100 || p50 != time.Millisecond || p99 != time.Second {
		t.Errorf("%d calls in the merged bucket: %v", calls, d)
	}
}

// incompressibleRows returns rows of one call each, with the longest texts.
func incompressibleRows(rng *rand.Rand, n int) (rows []*gatewayv1.SummaryRow) {
	for range n {
		text := make([]byte, 2048)
		for i := range text {
			text[i] = byte('!' + rng.IntN(90))
		}
		row := rowWith(rng.Uint64(), 1, time.Millisecond)
		row.Text = new(string(text))
		rows = append(rows, row)
	}
	return rows
}

func TestHistoryIsBounded(t *testing.T) {
	testenv.Require(t, testenv.Full)
	f := newHistoryFixture(t)
	rows := incompressibleRows(testenv.Rand(t), 40)
	for i := range backlogSlots + 1 {
		err := LeaveBacklog(t.Context(), f.topo, backlogWith(fmt.Sprint("stopped", i), 1, f.now, rows[:i%2*39+1]...))
		if isFull := i == backlogSlots; isFull != (err != nil) {
			t.Fatalf("backlog %d: %v", i, err)
		}
	}
	checkSizes := func() {
		kvs, _ := f.stored()
		for _, kv := range kvs {
			if kv.Key != indexKey && len(kv.Value) > maxBucketBytes {
				t.Errorf("%s has %d bytes", kv.Key, len(kv.Value))
			}
		}
	}
	checkSizes()
	// The largest transaction: all cursors, and as many full buckets as one update may change.
	var running []*gatewayv1.Backlog
	for i := range maxCursors {
		start := f.now.Add(-time.Duration(i%maxChangedBuckets) * time.Minute)
		b := backlogWith(fmt.Sprintf("%026d", i), 1<<20, start)
		if i < maxChangedBuckets {
			b.Batches[0].Summary.Rows = rows
		}
		running = append(running, b)
	}
	f.collect(running...)
	checkSizes()
	if n := len(f.snapshot().index.GetCursors()); n != maxCursors {
		t.Errorf("%d cursors", n)
	}
	f.wantCalls(time.Hour, 0, backlogSlots/2*41+maxChangedBuckets*40)
}

func TestSummaryKeepsWhatMatters(t *testing.T) {
	var sum Sum
	for i := range 3000 {
		tenant := rowWith(1, 2, time.Millisecond)
		tenant.Database = new(fmt.Sprint("tenant", i))
		sum.AddRow(tenant)
		sum.AddRow(rowWith(uint64(100+i), 3, time.Millisecond))
	}
	failing := rowWith(2, 1, time.Microsecond)
	failing.Errors = new(uint64(1))
	sum.AddRow(failing)
	summary := sum.Summary(MaxSummaryRows)
	calls := map[uint64]uint64{}
	total := summary.GetOmittedCalls()
	for _, row := range summary.GetRows() {
		calls[row.GetDigest()] += row.GetCalls()
		total += row.GetCalls()
	}
	if len(summary.GetRows()) != MaxSummaryRows || total != 15001 {
		t.Errorf("%d rows with %d calls", len(summary.GetRows()), total)
	}
	if calls[1] != 6000 || calls[2] != 1 {
		t.Errorf("%d calls of the tenants' statement, and %d of the failing one", calls[1], calls[2])
	}
}

func TestDeletedBucketIsSkipped(t *testing.T) {
	f := newHistoryFixture(t)
	earlier := f.now.Add(-time.Minute)
	f.collect(backlogWith("a", 1, f.now, rowWith(1, 1, 0)), backlogWith("b", 1, earlier, rowWith(1, 10, 0)))
	key := bucketKey(f.snapshot().index.GetBuckets()[0])
	_, err := f.topo.Txn(t.Context(), nil, []topo.Op{{Key: key, Delete: true}})
	f.must(err)
	f.wantCalls(time.Hour, 0, 1)
	f.collect(backlogWith("c", 1, earlier, rowWith(1, 100, 0)))
	f.wantCalls(time.Hour, 0, 101)
}

func TestPeriodOf(t *testing.T) {
	now := time.Date(2026, 11, 21, 15, 4, 5, 0, time.UTC)
	at := func(day, hour int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(2026, 11, day, hour, 0, 0, 0, time.UTC))
	}
	for _, c := range []struct {
		req  *controlv1.ListDigestsRequest
		want string
	}{
		{&controlv1.ListDigestsRequest{Window: durationpb.New(time.Hour)}, "21 14:04 to 21 15:05 by 60"},
		{&controlv1.ListDigestsRequest{Window: durationpb.New(6 * time.Hour)}, "21 09:00 to 21 15:05 by 600"},
		{&controlv1.ListDigestsRequest{Since: at(17, 14), Until: at(17, 15)}, "17 14:00 to 17 15:00 by 3600"},
		{&controlv1.ListDigestsRequest{Since: at(1, 0), Until: at(30, 0)}, "14 15:00 to 21 15:05 by 7200"},
		{&controlv1.ListDigestsRequest{Since: at(1, 0), Until: at(2, 0)}, "error"},
		{&controlv1.ListDigestsRequest{Since: at(20, 0), Until: at(19, 0)}, "error"},
		{&controlv1.ListDigestsRequest{Since: at(22, 0)}, "error"},
	} {
		got := "error"
		if period, err := periodOf(c.req, now); err == nil {
			format := func(s int64) string { return time.Unix(s, 0).UTC().Format("02 15:04") }
			got = fmt.Sprintf("%s to %s by %d", format(period.start), format(period.end), stepOf(period, now))
		}
		if got != c.want {
			t.Errorf("%v: %s, want %s", c.req, got, c.want)
		}
	}
}

// BenchmarkReadWeek reads a full history of statements like those of an ORM.
func BenchmarkReadWeek(b *testing.B) {
	f := newHistoryFixture(b)
	rng := rand.New(rand.NewPCG(1, 1))
	var rows []*gatewayv1.SummaryRow
	for i := range MaxSummaryRows {
		row := rowWith(rng.Uint64(), rng.Uint64N(5000), time.Duration(rng.Int64N(1e7)))
		text := "SELECT id"
		for column := range 12 {
			text += fmt.Sprintf(", `table%d`.`column%d`", i%60, column*(i%60))
		}
		row.Text = new(fmt.Sprintf("%s FROM table%d WHERE column%d = ?", text, i%60, i))
		row.FirstSeen = new(f.now.UnixNano() - rng.Int64N(1e10))
		row.LastSeen = new(f.now.UnixNano() + rng.Int64N(1e10))
		for range 20 {
			row.Latency = append(row.Latency, rng.Uint64N(200))
		}
		rows = append(rows, row)
	}
	week := span{f.now.Add(-Retention).Unix(), f.now.Unix()}
	for at := week.start; at < week.end; at = bucketSpan(at, f.now).end {
		f.collect(backlogWith("a", uint64(at), time.Unix(at, 0), rows...))
	}
	var all *mergedDigests
	for b.Loop() {
		all, _ = f.read(Retention, 0)
	}
	kvs, _ := f.stored()
	size := 0
	for _, kv := range kvs {
		size += len(kv.Value)
	}
	b.ReportMetric(float64(size)/(1<<20), "MiB-stored")
	b.ReportMetric(float64(len(all.rows)), "rows")
}

// FuzzBacklog checks that nothing that a gateway writes to etcd can stop the history.
func FuzzBacklog(f *testing.F) {
	seed, _ := proto.Marshal(backlogWith("a", 1, time.Unix(0, 0), rowWith(1, 2, time.Second)))
	f.Add(seed)
	f.Add([]byte{0, 1, 2})
	f.Fuzz(func(t *testing.T, value []byte) {
		h := newHistoryFixture(t)
		_, err := h.topo.Txn(t.Context(), nil, []topo.Op{{Key: topo.DigestBacklogsRange + "0", Value: value}})
		if err != nil {
			t.Skip(err)
		}
		h.read(Retention, 0)
		h.collect()
		all, _ := h.read(Retention, 0)
		all.ranked(controlv1.DigestOrder_DIGEST_ORDER_P99)
	})
}
