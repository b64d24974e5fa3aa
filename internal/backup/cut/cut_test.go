package cut

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	save   = backupv1.MarkKind_MARK_KIND_SAVE
	decide = backupv1.MarkKind_MARK_KIND_DECIDE
	commit = backupv1.MarkKind_MARK_KIND_COMMIT
	second = int64(1_000_000)
)

// simulate returns the logs of four shards that commit cross-shard transactions for ten seconds.
// Their clocks differ by up to skew.
func simulate(rng *rand.Rand, skew int64) map[string]*Log {
	type entry struct {
		at int64
		Mark
	}
	entries, shards := map[string][]entry{}, []string{"a", "b", "c", "d"}
	for i := range 300 {
		rng.Shuffle(len(shards), func(i, j int) { shards[i], shards[j] = shards[j], shards[i] })
		id, began, all := fmt.Sprint(i), rng.Int64N(10*second), slices.Clone(shards[:2+rng.IntN(3)])
		decided := began + second/100 + rng.Int64N(second/10)
		if rng.IntN(10) > 0 { // the others are aborted
			entries[all[0]] = append(entries[all[0]], entry{decided, Mark{Kind: decide, TxnID: id, Shards: all}})
			for _, p := range all[1:] {
				entries[p] = append(entries[p], entry{
					decided + 1 + rng.Int64N(second/10), Mark{Kind: commit, TxnID: id, Shards: all[:1], SavedAt: began},
				})
			}
		}
		for _, p := range all[1:] {
			entries[p] = append(entries[p], entry{began + rng.Int64N(second/100), Mark{Kind: save, TxnID: id}})
		}
	}
	logs := map[string]*Log{}
	for _, shard := range shards {
		l, offset := new(Log), rng.Int64N(skew)
		slices.SortFunc(entries[shard], func(x, y entry) int { return cmp.Compare(x.at, y.at) })
		for i, e := range entries[shard] {
			e.At = i
			l.Txns, l.Marks = append(l.Txns, Txn{e.at + offset, e.at + offset}), append(l.Marks, e.Mark)
		}
		logs[shard] = l
	}
	return logs
}

// halves counts the transactions that are restored on only some of their shards.
func halves(logs map[string]*Log) (n int) {
	has := func(shard, id string, kind backupv1.MarkKind) bool {
		return slices.ContainsFunc(logs[shard].Marks[:logs[shard].End], func(m Mark) bool {
			return m.TxnID == id && m.Kind == kind
		})
	}
	for shard, l := range logs {
		for _, m := range l.Marks {
			if m.Kind != decide {
				continue
			}
			decided := has(shard, m.TxnID, decide)
			if slices.ContainsFunc(m.Shards[1:], func(p string) bool {
				return decided != (has(p, m.TxnID, commit) || decided && has(p, m.TxnID, save))
			}) {
				n++
			}
		}
	}
	return n
}

func TestConsistent(t *testing.T) {
	rng, brokenByTime := testenv.Rand(t), 0
	for range 40 {
		const skew = second / 2
		logs, target := simulate(rng, skew), 2*second+rng.Int64N(6*second)
		for _, l := range logs {
			l.CutAt(target)
		}
		brokenByTime += min(halves(logs), 1)
		Consistent(logs)
		if n := halves(logs); n > 0 {
			t.Fatalf("%d transactions are half restored at %d", n, target)
		}
		for shard, l := range logs {
			if l.Point() < target-skew {
				t.Errorf("shard %s moved back by %d µs, which exceeds the skew", shard, target-l.Point())
			}
		}
	}
	if brokenByTime == 0 {
		t.Error("cutting by time alone broke nothing, so the test is inconclusive")
	}
}

func TestShortLogs(t *testing.T) {
	txns := func(times ...int64) (out []Txn) {
		for _, at := range times {
			out = append(out, Txn{at * second, at * second})
		}
		return out
	}
	// A replay commits at 1000 s a transaction that was saved at 100 s.
	build := func(coordinatorEnd int64) map[string]*Log {
		return map[string]*Log{
			"a": {Txns: txns(950, coordinatorEnd), End: 2},
			"b": {Txns: txns(950, 1000), End: 2, Marks: []Mark{
				{At: 1, Kind: commit, TxnID: "x", Shards: []string{"a"}, SavedAt: 100 * second},
			}},
		}
	}
	logs := build(1001)
	if needed := Consistent(logs); logs["b"].End != 1 || needed > 100*second {
		t.Errorf("without evidence of the decision: cut at %d, needs the log from %d", logs["b"].End, needed)
	}
	logs = build(1020)
	if needed := Consistent(logs); logs["b"].End != 2 || needed < 950*second {
		t.Errorf("long before the coordinator's cut: cut at %d, needs the log from %d", logs["b"].End, needed)
	}
}
