package movement

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func endsOf(shards ...string) (out []*reshardv1.MovementEnd) {
	for _, s := range shards {
		out = append(out, &reshardv1.MovementEnd{Keyspace: new("k"), Shard: &s})
	}
	return out
}

func TestShardGroups(t *testing.T) {
	for name, c := range map[string]struct {
		sources, targets []string
		want             []shardGroup
	}{
		"split": {
			[]string{"80-", "-80"}, []string{"-40", "c0-", "40-80", "80-c0"},
			[]shardGroup{{[]int{1}, []int{0, 2}}, {[]int{0}, []int{3, 1}}},
		},
		"merge": {
			[]string{"-40", "40-80", "80-c0", "c0-"}, []string{"-80", "80-"},
			[]shardGroup{{[]int{0, 1}, []int{0}}, {[]int{2, 3}, []int{1}}},
		},
		"no common bound": {
			[]string{"-55", "55-aa", "aa-"}, []string{"-80", "80-"},
			[]shardGroup{{[]int{0, 1, 2}, []int{0, 1}}},
		},
	} {
		got, err := shardGroups(&reshardv1.Movement{Sources: endsOf(c.sources...), Targets: endsOf(c.targets...)})
		if err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %v, %v, want %v", name, got, err, c.want)
		}
	}
}

func TestLockShards(t *testing.T) {
	errBusy := errors.New("busy")
	for name, c := range map[string]struct {
		failures []int // by shard
		want     []int // calls by shard
		err      error
	}{
		"few shards get one attempt each": {[]int{0, 1, 0}, []int{1, 1, 0}, errBusy},
		"only stragglers are repeated":    {[]int{0, 1, 0, 1, 0}, []int{1, 2, 1, 2, 1}, nil},
		"a second failure ends it":        {[]int{0, 2, 0, 1, 0}, []int{1, 2, 1, 1, 1}, errBusy},
	} {
		var mu sync.Mutex
		calls := make([]int, len(c.failures))
		err := LockShards(len(calls), func(i int) error {
			mu.Lock()
			defer mu.Unlock()
			calls[i]++
			if calls[i] <= c.failures[i] {
				return errBusy
			}
			return nil
		})
		if !errors.Is(err, c.err) || !slices.Equal(calls, c.want) {
			t.Errorf("%s: got %v, %v, want %v, %v", name, calls, err, c.want, c.err)
		}
	}
}

// TestPrimaryFinder checks that a list of the keyspace gives the same answers as single reads.
func TestPrimaryFinder(t *testing.T) {
	ctx, tp := t.Context(), topo.New(mem.New())
	shard := func(name, primary string) *topov1.Shard {
		return &topov1.Shard{Keyspace: new("k"), Name: &name, Primary: &primary}
	}
	if err := errors.Join(
		tp.CreateKeyspace(ctx, &topov1.Keyspace{Name: new("k")},
			shard("-40", topo.Alias("z", 1)), shard("40-80", ""), shard("80-c0", topo.Alias("z", 2))),
		tp.CreateTablet(ctx, &topov1.Tablet{
			Alias: new(topo.Alias("z", 1)), Cell: new("z"), Uid: new(uint32(1)), Keyspace: new("k"), Shard: new("-40"),
		})); err != nil {
		t.Fatal(err)
	}
	var revisions []int64
	for _, shards := range []int{1, MaxShards} {
		find := NewPrimaryFinder(tp, shards)
		p, err := find(ctx, "k", "-40")
		if err != nil || p.Tablet.GetUid() != 1 {
			t.Fatalf("%d shards: got %v, %v", shards, p, err)
		}
		revisions = append(revisions, p.Revision)
		if _, err := find(ctx, "k", "40-80"); !errcode.Has(err, errcode.NoPrimary) {
			t.Errorf("%d shards, no primary: %v", shards, err)
		}
		// Cleanup skips a missing shard, but waits for a missing tablet.
		if _, err := find(ctx, "k", "80-c0"); !errors.Is(err, topo.ErrNotFound) ||
			errcode.Has(err, errcode.RecordMissing) {
			t.Errorf("%d shards, no tablet: %v", shards, err)
		}
		if _, err := find(ctx, "k", "c0-"); !errcode.Has(err, errcode.RecordMissing) {
			t.Errorf("%d shards, no shard: %v", shards, err)
		}
	}
	if revisions[0] != revisions[1] {
		t.Errorf("the revisions differ: %v", revisions)
	}
}

// TestTableLists checks that a list means the same in both forms, as a fact and in the movement.
func TestTableLists(t *testing.T) {
	m := &reshardv1.Movement{JoinedTables: []string{"t3"}}
	for i := range 4 {
		m.Tables = append(m.Tables, &reshardv1.MovedTable{Name: new(fmt.Sprint("t", i))})
	}
	want := []string{"t0", "t2"}
	for name, facts := range map[string]workflow.Facts{
		"plain":      {factCreated + "-": workflow.Texts(slices.Clone(want))},
		"complement": {factExcept + factCreated + "-": workflow.Texts([]string{"t1"})},
	} {
		if got := tableList(facts, m, factCreated+"-"); !slices.Equal(got, want) {
			t.Errorf("%s: the fact has %v, want %v", name, got, want)
		}
		target := endsOf("-")[0]
		recordCreatedTables(facts, target)
		if got := move.CreatedTables(m, target); !slices.Equal(got, want) {
			t.Errorf("%s: the movement has %v, want %v", name, got, want)
		}
		move.ForgetCreatedTable(m, target, "t0")
		if got := move.CreatedTables(m, target); !slices.Equal(got, []string{"t2"}) {
			t.Errorf("%s: %v remain, want t2", name, got)
		}
	}
	all := workflow.Facts{factExcept + factCreated + "-": workflow.Texts(nil)}
	if got := tableList(all, m, factCreated+"-"); len(got) != 3 {
		t.Errorf("an empty complement gives %v, want all initial tables", got)
	}
}

func TestForEachPanicsInCaller(t *testing.T) {
	defer func() {
		if text, _ := recover().(string); !strings.HasPrefix(text, "shard 1\n") {
			t.Errorf("recovered %q, want the panic of shard 1", text)
		}
	}()
	ForEach(t.Context(), 3, func(i int) error {
		if i == 1 {
			panic("shard 1")
		}
		return nil
	})
}
