package estimate

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const gib = 1 << 30

func tablet(alias, disk string, free, total uint64) Tablet {
	return Tablet{alias, &tabletv1.FullStatus{
		OwnType: topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(),
		Server:  &tabletv1.ServerStatus{DiskId: &disk, DiskFreeBytes: &free, DiskTotalBytes: &total},
	}}
}

func TestShortage(t *testing.T) {
	shard := Shard{"shop", "-"}
	roomy := tablet("a", "1", 30*gib, 300*gib)
	for name, tt := range map[string]struct {
		bytes   uint64
		other   Tablet
		isShort bool
	}{
		"separate disks, 90 % full": {10 * gib, tablet("b", "2", 30*gib, 300*gib), false},
		"a shared disk":             {10 * gib, tablet("b", "1", 30*gib, 300*gib), true},
		"no room for the binlog":    {10 * gib, tablet("b", "2", 15*gib, 300*gib), true},
		"no free space":             {10 * gib, tablet("b", "2", 0, 300*gib), true},
		"unknown":                   {10 * gib, Tablet{Alias: "b"}, false},
		"a tiny table":              {1 << 16, tablet("b", "2", 20<<20, gib), false},
	} {
		var w Work
		w.AddRebuild(shard, Size{Data: tt.bytes})
		if got := w.On(map[Shard][]Tablet{shard: {roomy, tt.other}}).Shortage(); (got != "") != tt.isShort {
			t.Errorf("%s: the shortage is %q", name, got)
		}
	}
}

// TestTargetsGetEveryRowOnce moves a table between random sets of shards.
func TestTargetsGetEveryRowOnce(t *testing.T) {
	rng := testenv.Rand(t)
	partition := func() (out []Shard) {
		start := ""
		for at := 1 + rng.IntN(300); at < 256; at += 1 + rng.IntN(100) {
			end := fmt.Sprintf("%02x", at)
			out = append(out, Shard{"shop", start + "-" + end})
			start = end
		}
		return append(out, Shard{"shop", start + "-"})
	}
	byID := &reshardv1.Placement{Vindex: new("hash"), Columns: []string{"id"}}
	for range 500 {
		m := Move{
			Table:   &reshardv1.MovedTable{OnSources: byID, OnTargets: byID},
			Sources: partition(), Targets: partition(), KeepsIDs: rng.IntN(2) == 0,
		}
		var want, got float64
		for range m.Sources {
			size := Size{Rows: 1e6, Data: gib + rng.Uint64N(gib)}
			m.Sizes = append(m.Sizes, size)
			want += Cost(size.Rows, size.Data)
		}
		if becomesReference := rng.IntN(4) == 0; becomesReference {
			m.Table.OnTargets = nil
			want *= float64(len(m.Targets))
		}
		var w Work
		w.AddMove(m)
		for _, l := range w.loads {
			got += l.written
		}
		if math.Abs(got/want-1) > 0.001 {
			t.Fatalf("%+v writes %.0f, want %.0f", m, got, want)
		}
	}
}

func TestMergeNeedsMoreThanSplit(t *testing.T) {
	byID := &reshardv1.Placement{Vindex: new("hash"), Columns: []string{"id"}}
	var w Work
	w.AddMove(Move{
		Table: &reshardv1.MovedTable{OnSources: byID, OnTargets: byID}, KeepsIDs: true,
		Sources: []Shard{{"k", "-80"}, {"k", "80-"}}, Sizes: []Size{{Rows: 9, Data: gib}, {Rows: 9, Data: gib}},
		Targets: []Shard{{"k", "-40"}, {"k", "60-a0"}},
	})
	if split, merged := w.on(Shard{"k", "-40"}).need, w.on(Shard{"k", "60-a0"}).need; merged.Copy <= split.Copy {
		t.Errorf("as many rows need %+v from two sources and %+v from one", merged, split)
	}
}

func TestMeasuredRateReplacesAssumption(t *testing.T) {
	shard := Shard{"shop", "-"}
	var w Work
	w.AddRebuild(shard, Size{Data: 60 << 20})
	tablets := map[Shard][]Tablet{shard: {tablet("a", "1", gib, gib)}}
	if text := fmt.Sprint(w.On(tablets).Lines()); !strings.Contains(text, "assuming") {
		t.Errorf("without a measurement: %s", text)
	}
	tablets[shard][0].Status.CopyRate = new(float64(1 << 20))
	if e := w.On(tablets); e.Duration != time.Minute || !strings.Contains(fmt.Sprint(e.Lines()), "measured") {
		t.Errorf("with a measurement: %s", e.Lines())
	}
}
