package exec

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// listRoute returns a route whose text is a list, and its targets for the keys of each shard.
func listRoute(keysByShard ...[]int64) (route *plan.Route, targets []Target) {
	var members []*plan.Text
	for shard, keys := range keysByShard {
		target := Target{Shard: ShardRef{Shard: strconv.Itoa(shard)}}
		for _, key := range keys {
			target.keys = append(target.keys, listedKey{value: key, at: len(members)})
			members = append(members, plan.FixedText(fmt.Sprint(key)))
		}
		targets = append(targets, target)
	}
	return &plan.Route{Text: plan.ListText(members)}, targets
}

func describeParts(parts []Target) string {
	var list []string
	for _, part := range parts {
		list = append(list, fmt.Sprintf("%s(%s)", part.Shard.Shard, part.SQL))
	}
	return strings.Join(list, " ")
}

func TestDivideIntoRuns(t *testing.T) {
	for want, keys := range map[string][][]int64{
		"0(1, 2) 1(4) 0(5)":    {{1, 2, 5}, {4}},
		"0(-3, 1) 1(4, 4)":     {{-3, 1}, {4, 4}},
		"0(1, 2, 2) 1(2, 2)":   {{1, 2, 2}, {2, 2}},
		"0(1) 1(2) 2(3) 0(10)": {{1, 10}, {2}, {3}},
	} {
		if got := describeParts(divideIntoRuns(listRoute(keys...))); got != want {
			t.Errorf("the runs of %v are %s, want %s", keys, got, want)
		}
	}

	var even, odd []int64
	for key := int64(0); key < maxOrderedRows+6; key += 2 {
		even = append(even, key)
		odd = append(odd, key+1)
	}
	parts := divideIntoRuns(listRoute(even, odd))
	const want = "1(99) 0(100, 102, 104) 1(101, 103, 105)"
	if got := describeParts(parts[maxOrderedRows-1:]); got != want {
		t.Errorf("a long list ends with %s, want %s", got, want)
	}
}

func TestRivals(t *testing.T) {
	candidates := [][][]byte{{[]byte("a")}, {[]byte("b")}, {[]byte("c")}}
	expectTake := func(r *rival, count int, want string) {
		t.Helper()
		batch, _ := r.take(candidates, count, func(row [][]byte) string { return string(row[0]) })
		if got := fmt.Sprintf("%s", batch); got != want {
			t.Errorf("took %s, want %s", got, want)
		}
	}
	var rivals Rivals
	jobs := queueName{claim: "jobs"}
	first, _ := rivals.join(jobs)
	second, _ := rivals.join(jobs)
	unrelated, _ := rivals.join(queueName{claim: "mails"})
	expectTake(first, 1, "[[a]]")
	first.leave()
	expectTake(second, 3, "[[b] [c]]")
	expectTake(unrelated, 1, "[[a]]")

	// The rows may have been released before this statement began.
	late, others := rivals.join(jobs)
	expectTake(late, 2, "[[a] [b]]")
	for _, r := range []*rival{second, unrelated, late} {
		r.leave()
	}
	if others != 1 || len(rivals.queues) != 0 {
		t.Errorf("the last statement had %d rivals and %d queues remain, want 1 and 0", others, len(rivals.queues))
	}
}
