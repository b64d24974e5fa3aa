package declared

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

const gib = 1 << 30

func withShards(shards any, lines ...string) string {
	return file(fmt.Sprint("replicas: 0, shards: ", shards), lines...)
}

func (w *world) serving() []string { return w.truth.Keyspace("shop").Serving() }

func (w *world) chosen() []string { return w.rec.GetKeyspaces()["shop"].GetShards() }

// shuffleSizes gives each serving shard a new size.
func (w *world) shuffleSizes() {
	w.sizes = reconcile.Sizes{}
	for _, name := range w.serving() {
		w.sizes[name] = gib * (1 + w.rand.Uint64N(100))
	}
}

func TestOneShardMoreOrLess(t *testing.T) {
	forSeeds(t, 4, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed, 0)
		w.apply(withShards(pick(w, 4, 5, 6)))
		w.settle()
		w.flaky = true
		direction := pick(w, -1, 1)
		var history [][]string
		for range 2 {
			before := w.serving()
			history = append(history, before)
			w.shuffleSizes()
			w.apply(withShards(len(before) + direction))
			copied := slices.DeleteFunc(slices.Clone(before), func(s string) bool {
				return slices.Contains(w.chosen(), s)
			})
			bytes, _ := w.sizes.Sum(copied)
			for i, name := range before {
				if direction > 0 {
					w.require(len(copied) == 1 && bytes >= w.sizes[name], "split %v of %v", copied, w.sizes)
				} else if i > 0 {
					pair := w.sizes[before[i-1]] + w.sizes[name]
					w.require(len(copied) == 2 && bytes <= pair, "merged %v of %v", copied, w.sizes)
				}
			}
			for range 3 {
				w.run(time.Duration(w.rand.IntN(50)) * tick)
				w.shuffleSizes()
				stored := w.rec
				w.apply(stored.GetDocument())
				w.require(proto.Equal(stored, w.rec), "a second apply has changed the record")
			}
			w.settle()
		}
		for _, earlier := range slices.Backward(history) {
			w.shuffleSizes()
			w.apply(withShards(len(earlier)))
			w.settle()
			w.require(slices.Equal(w.serving(), earlier), "went back to %v instead of %v", w.serving(), earlier)
		}
	})
}

// TestNumbersCanBeTakenBack makes several edits in a row, and then applies the first file.
func TestNumbersCanBeTakenBack(t *testing.T) {
	forSeeds(t, 4, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed, 0)
		first := withShards(pick(w, 2, 3, 4), "revert_within: 1h")
		w.apply(first)
		w.settle()
		primaries := w.primaries()
		for range 3 {
			w.shuffleSizes()
			w.apply(withShards(fmt.Sprint(1+w.rand.IntN(9), pick(w, "", "", ", layout: even")), "revert_within: 1h"))
			var ranges []vindex.KeyRange
			for _, name := range w.chosen() {
				r, err := vindex.ParseShardName(name)
				w.require(err == nil, "%v", err)
				ranges = append(ranges, r)
			}
			w.require(vindex.CheckPartition(ranges) == nil, "chose %v", w.chosen())
			w.run(time.Duration(w.rand.IntN(40)) * tick)
		}
		w.apply(first)
		w.settle()
		w.require(slices.Equal(w.primaries(), primaries), "the primaries were %v, and are %v", primaries, w.primaries())
	})
}

func TestChoiceOfRanges(t *testing.T) {
	skewed := reconcile.Sizes{"-40": gib, "40-80": 2 * gib, "80-c0": 90 * gib, "c0-": gib}
	similar := reconcile.Sizes{"-40": 99 * gib, "40-80": 96 * gib, "80-c0": 95 * gib, "c0-": 98 * gib}
	const tenant = "8000000000000001-8000000000000002"
	for _, c := range []struct {
		from, to any
		sizes    reconcile.Sizes
		want     any
	}{
		{4, 5, skewed, "[-40 40-80 80-a0 a0-c0 c0-]"},
		{4, 6, skewed, "[-40 40-80 80-95 95-aa aa-c0 c0-]"},
		{4, 6, similar, "[-20 20-40 40-60 60-80 80-c0 c0-]"},
		{4, 8, skewed, spec.EvenShards(8)},
		{4, 2, skewed, spec.EvenShards(2)},
		{1, 3, nil, spec.EvenShards(3)},
		{4, "5, layout: even", skewed, spec.EvenShards(5)},
		{"[-10, 10-]", 2, nil, "[-10 10-]"},
		{"[-01, 01-]", 3, reconcile.Sizes{"-01": gib, "01-": 0}, "[-0080 0080-01 01-]"},
		// The shard without a size must not pass for an empty one.
		{"[-40, 40-80, 80-]", 2, reconcile.Sizes{"-40": gib, "40-80": gib}, spec.EvenShards(2)},
		{"[-40, 40-80, 80-]", 4, reconcile.Sizes{"-40": gib, "40-80": gib}, spec.EvenShards(4)},
		{
			"[-8000000000000001, " + tenant + ", 8000000000000002-]", 4,
			reconcile.Sizes{"-8000000000000001": gib, tenant: 90 * gib, "8000000000000002-": 0},
			"[-40 40-8000000000000001 " + tenant + " 8000000000000002-]",
		},
	} {
		w := start(t, 0, withShards(c.from))
		w.sizes = c.sizes
		w.apply(withShards(c.to))
		if fmt.Sprint(w.chosen()) != fmt.Sprint(c.want) {
			t.Errorf("from %v to %v: chose %v, want %v", c.from, c.to, w.chosen(), c.want)
		}
	}
}

func TestCanceledSplitStaysCanceled(t *testing.T) {
	w := start(t, 0, withShards(2))
	three := withShards(3, "cutover: approval")
	w.apply(three)
	w.untilNote("APPROVAL")
	w.truth.AssumeCalled(&controlv1.CancelReshardRequest{Id: new(w.shard("-80").Movement)}, w.now)
	w.converge()
	w.sizes = reconcile.Sizes{"-80": 0, "80-": gib}
	for _, document := range []string{three, withShards(2)} {
		w.apply(document)
		w.staysIdle("DRIFT shop/-40: the shard does not serve")
	}
}

func TestNumberAcceptsTheRangesThatExist(t *testing.T) {
	w := start(t, 0, withShards(2))
	w.apply(withShards(3))
	w.settle()
	w.truth.Epoch++
	w.apply(withShards(3))
	w.staysIdle("")

	restored := w.serving()
	w = newWorld(t, 1, 0)
	w.distort = func(c *reconcile.Cluster) {
		c.Keyspace("shop").Restore = new(workflowv1.Workflow)
		c.Keyspace("shop").RestoredShards = restored
	}
	w.apply(withShards("3, restore: {keyspace: old}"))
	w.step()
	w.require(slices.Equal(w.chosen(), restored), "the restored shards would be resharded to %v", w.chosen())
}
