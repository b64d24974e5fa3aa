package shards

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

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

func TestForEachReportsProgress(t *testing.T) {
	var reports atomic.Int32
	ForEach(WithProgress(t.Context(), func() { reports.Add(1) }), 100, func(int) error { return nil })
	if got := reports.Load(); got != 100 {
		t.Errorf("100 shards have reported progress %d times", got)
	}
}

func TestLock(t *testing.T) {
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
		err := Lock(len(calls), func(i int) error {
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
	for _, count := range []int{1, topo.MaxSingleReads + 1} {
		find := NewPrimaryFinder(tp, count)
		p, err := find(ctx, "k", "-40")
		if err != nil || p.Tablet.GetUid() != 1 {
			t.Fatalf("%d shards: got %v, %v", count, p, err)
		}
		revisions = append(revisions, p.Revision)
		if _, err := find(ctx, "k", "40-80"); !errcode.Has(err, errcode.NoPrimary) {
			t.Errorf("%d shards, no primary: %v", count, err)
		}
		// Cleanup skips a missing shard, but waits for a missing tablet.
		if _, err := find(ctx, "k", "80-c0"); !errors.Is(err, topo.ErrNotFound) ||
			errcode.Has(err, errcode.RecordMissing) {
			t.Errorf("%d shards, no tablet: %v", count, err)
		}
		if _, err := find(ctx, "k", "c0-"); !errcode.Has(err, errcode.RecordMissing) {
			t.Errorf("%d shards, no shard: %v", count, err)
		}
	}
	if revisions[0] != revisions[1] {
		t.Errorf("the revisions differ: %v", revisions)
	}
}
