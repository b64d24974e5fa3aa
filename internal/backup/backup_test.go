package backup

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const second = int64(1_000_000)

// run returns the segments first to last of a run. Segment n ends at second 100 n.
func run(r Run, first, last uint64) (out Chain) {
	for seq := first; seq <= last; seq++ {
		out = append(out, SegmentRef{Run: r, Seq: seq, Time: int64(seq) * 100 * second})
	}
	return out
}

func chains(segments ...Chain) []Chain {
	var names []string
	for _, s := range slices.Concat(segments...) {
		names = append(names, s.Name(), s.stem()+".events/STREAM/00000000")
	}
	slices.Sort(names)
	entries, _ := parseListing(names)
	return chainsOf(entries)
}

func TestChains(t *testing.T) {
	first, next := Run{Term: 1, ID: 10, Chain: 10}, Run{Term: 2, ID: 20, Chain: 10, Parent: 10}
	late := Run{Term: 1, ID: 25, Chain: 10, Parent: 10} // a deposed primary's agent has restarted
	fork, fresh := Run{Term: 3, ID: 30, Chain: 10, Parent: 10, Fork: true}, Run{Term: 4, ID: 40, Chain: 40}
	got := chains(run(first, 0, 3), run(late, 2, 4), run(next, 3, 1001), run(fork, 2, 3), run(fresh, 0, 1))
	want := []Chain{
		slices.Concat(run(first, 0, 2), run(next, 3, 1001)), slices.Concat(run(first, 0, 1), run(fork, 2, 3)),
		run(fresh, 0, 1),
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func shardAt(name string) *topov1.Shard {
	return &topov1.Shard{Keyspace: new("k"), Name: &name, CreatedAt: timestamppb.New(time.Unix(0, 0))}
}

// backupOf returns a backup that lies in one segment.
func backupOf(s *topov1.Shard, at SegmentRef) Backup {
	t := timestamppb.New(time.UnixMicro(at.Time - second))
	return Backup{Manifest: &backupv1.Manifest{
		Id: new(fmt.Sprint("k.", at.Seq)), StartedAt: t, FinishedAt: t, Bases: []*backupv1.Base{{
			Shard: RefOf(s), FirstSeq: &at.Seq, End: Found{Ref: at}.Location(), ReadyAt: t,
		}},
	}}
}

func TestRestorable(t *testing.T) {
	old, target := shardAt("-"), shardAt("0")
	log, targetLog := run(Run{ID: 1, Chain: 1}, 0, 9), run(Run{ID: 2, Chain: 2}, 0, 12)
	targetLog[0].Origin = true
	c := &Catalog{periods: []period{
		{Range: Range{0, 800 * second}, serving: map[string][]*backupv1.ShardRef{"k": {RefOf(old)}}},
		{Range: Range{803 * second, math.MaxInt64}, serving: map[string][]*backupv1.ShardRef{"k": {RefOf(target)}}},
	}}
	damaged := backupOf(old, log[2])
	damaged.Verification = &backupv1.Verification{Damaged: new(true)}
	for name, tt := range map[string]struct {
		log     []Chain
		backups []Backup
		horizon int64
		want    []Range
	}{
		"through a reshard": {chains(log), []Backup{backupOf(old, log[2])}, 0, []Range{{200, 1200}}},
		"no backup":         {chains(log), nil, 0, []Range{{803, 1200}}},
		"damaged backup":    {chains(log), []Backup{damaged}, 0, []Range{{803, 1200}}},
		"pruned":            {chains(log), []Backup{backupOf(old, log[2])}, 500, []Range{{500, 1200}}},
		"missing segment": {
			chains(log[:4], log[5:]), []Backup{backupOf(old, log[2]), backupOf(old, log[6])}, 0,
			[]Range{{200, 300}, {600, 1200}},
		},
		"purged before archived": {
			chains(log[:4], run(Run{Term: 1, ID: 5, Chain: 5}, 6, 9)), []Backup{backupOf(old, log[2])}, 0,
			[]Range{{200, 300}, {803, 1200}},
		},
	} {
		got := c.Restorable(&Inventory{
			Keyspace: "k", Backups: tt.backups, horizon: tt.horizon * second,
			shards: []*backupv1.ShardRef{RefOf(old), RefOf(target)},
			chains: map[string][]Chain{shardDir(RefOf(old)): tt.log, shardDir(RefOf(target)): {targetLog}},
		})
		for i := range got {
			got[i] = Range{got[i].From / second, got[i].To / second}
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: %d, want %d", name, got, tt.want)
		}
	}
}

func TestRetention(t *testing.T) {
	s, gone, target := shardAt("-80"), shardAt("-"), shardAt("80-")
	log := run(Run{ID: 1, Chain: 1}, 0, 9)
	backups := []Backup{backupOf(s, log[2]), backupOf(s, log[5]), backupOf(s, log[8]), backupOf(s, log[9])}
	backups[3].Verification = &backupv1.Verification{Damaged: new(true)}
	for _, tt := range []struct{ keep, since, want int }{{1, 1000, 2}, {2, 1000, 1}, {0, 600, 1}, {1, 300, 0},
		{4, 1000, -1}, {1, 100, -1}} {
		if oldest, ok := Retain(backups, tt.keep, time.Unix(int64(tt.since), 0)); ok != (tt.want >= 0) || ok &&
			oldest != tt.want {
			t.Errorf("keep %d since %d: oldest %d, %v, want %d", tt.keep, tt.since, oldest, ok, tt.want)
		}
	}
	inv := &Inventory{shards: []*backupv1.ShardRef{RefOf(s), RefOf(gone), RefOf(target)}, chains: map[string][]Chain{
		shardDir(RefOf(s)): {log}, shardDir(RefOf(gone)): {log[:3]}, shardDir(RefOf(target)): {log},
	}}
	var got []string
	isLive := func(ref *backupv1.ShardRef) bool { return ref.GetName() != "-" }
	trims, err := Archive{}.Trims(t.Context(), inv, backups[1:], isLive)
	must(t, err)
	for _, trim := range trims {
		got = append(got, fmt.Sprint(trim.Shard.GetName(), " ", trim.Before))
	}
	if want := []string{"-80 4", "- 3"}; !slices.Equal(got, want) {
		t.Errorf("trims %q, want %q", got, want)
	}
}

func TestChooseCluster(t *testing.T) {
	successive := []Activity{{"a", Range{0, 10}}, {"b", Range{20, 30}}}
	overlapping := []Activity{{"a", Range{0, 40}}, {"drill", Range{20, 30}}}
	for _, tt := range []struct {
		clusters []Activity
		at       int64
		want     string
	}{
		{successive, math.MaxInt64, "b"}, {successive, 5, "a"}, {overlapping, 5, "a"}, {overlapping, 25, ""},
		{overlapping, math.MaxInt64, ""}, {nil, 5, ""},
	} {
		if got, err := ChooseCluster(tt.clusters, tt.at); got != tt.want || (err == nil) == (got == "") {
			t.Errorf("%v at %d: %q, %v, want %q", tt.clusters, tt.at, got, err, tt.want)
		}
	}
}

// TestDetachVSchema checks that a restored copy compiles next to its original, writes to no other
// keyspace, and leaves the live vschemas valid.
func TestDetachVSchema(t *testing.T) {
	inputs := map[string]vschema.Input{
		"main": {Shards: []string{"-"}, JSON: `{"tables": {"seq": {"type": "sequence"}, "by_name": {}, "country": {}}}`},
		"shop": {Shards: []string{"-80", "80-"}, JSON: `{"sharded": true, "vindexes": {"hash": {"type": "hash"},
"name": {"type": "lookup", "owner": "t", "params": {"table": "main.by_name", "from": "name", "to": "ksid"}},
"mail": {"type": "lookup", "owner": "t", "params": {"table": "shop.by_mail", "from": "mail", "to": "ksid"}}},
"tables": {"country": {"type": "reference", "source": "main.country"},
"by_mail": {"column_vindexes": [{"column": "mail", "name": "hash"}]},
"t": {"auto_increment": {"column": "id", "sequence": "seq"}, "column_vindexes": [{"column": "id", "name": "hash"},
{"column": "name", "name": "name"}, {"column": "mail", "name": "mail"}]}}}`},
	}
	for _, name := range []string{"main", "shop"} {
		text, _, err := DetachVSchema(inputs[name].JSON, name, map[string]string{name: name + "_old"})
		if err != nil || strings.Contains(text, `"main.`) || strings.Contains(text, `"shop.`) {
			t.Fatalf("%v\n%s", err, text)
		}
		inputs[name+"_old"] = vschema.Input{JSON: text, Shards: inputs[name].Shards}
	}
	cluster, problems := vschema.NewCluster(inputs, "", 0)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	if !cluster.Database("shop_old").RequireExplicitRouting {
		t.Error("the tables of the copy can make a name in another vschema ambiguous")
	}
	if n := len(cluster.Database("shop_old").Table("t").ColumnVindexes); n != 2 {
		t.Errorf("the copy has %d vindexes, want 2", n)
	}
	placedByLookup := strings.Replace(inputs["shop"].JSON, `{"column": "id", "name": "hash"},`, "", 1)
	if text, _, err := DetachVSchema(placedByLookup, "shop", map[string]string{"shop": "shop_old"}); err == nil {
		t.Errorf("a copy would find its rows through a live lookup table:\n%s", text)
	}
}

func FuzzNames(f *testing.F) {
	segment, _ := proto.Marshal(&backupv1.Segment{
		Flavor: new("mariadb"), From: new("0-1-1"), Transactions: []*backupv1.Transaction{{Gtid: new("0-1-2")}, {}},
	})
	f.Add(run(Run{Term: 1, ID: 2, Chain: 1, Parent: 1, Fork: true}, 1, 1)[0].Name()+" "+SnapshotRef{}.Name(), segment)
	f.Fuzz(func(t *testing.T, text string, data []byte) {
		names := slices.Sorted(strings.FieldsSeq(text))
		entries, _ := parseListing(names)
		planPacks(entries, math.MaxInt64)
		if pack := new(backupv1.Pack); len(entries) > 0 && proto.Unmarshal(data, pack) == nil {
			entriesOfPack(entries[0], pack)
		}
		for _, c := range chainsOf(entries) {
			c.Tail().between(0, 1)
		}
		for _, name := range names {
			parseSnapshot(name)
		}
		if s := new(backupv1.Segment); proto.Unmarshal(data, s) == nil {
			_, _ = PositionAt(s, 1)
		}
	})
}

func TestCounterpart(t *testing.T) {
	at := func(seconds ...int64) (out []Notable) {
		for _, s := range seconds {
			out = append(out, Notable{Time: s * second})
		}
		return out
	}
	for name, c := range map[string]struct {
		own, other []Notable
		rank, want int
	}{
		"this shard was slow":       {at(8, 9), at(0, 9), 0, 0},
		"the other shard was slow":  {at(0, 9), at(8, 9), 0, 0},
		"the repetition":            {at(8, 9), at(0, 9), 1, 1},
		"one failed on this shard":  {at(600), at(0, 601), 0, 1},
		"the lists are out of step": {at(0, 600, 1200), at(599, 1199, 1799), 1, 0},
	} {
		if got := counterpart(c.own, c.rank, c.own[c.rank].Time, c.other); got.Time != c.other[c.want].Time {
			t.Errorf("%s: got the execution at %d, want %d", name, got.Time, c.other[c.want].Time)
		}
	}
}
