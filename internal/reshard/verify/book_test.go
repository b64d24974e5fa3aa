package verify

import (
	"context"
	"errors"
	"slices"
	"testing"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// TestBegin: who goes on does no part again that was done, and the one that was under way from its last row on.
func TestBegin(t *testing.T) {
	parts := []string{"shop/-80 zone1-101 a", "shop/-80 zone1-101 b", "shop/-80 zone1-102 a", "shop/80- zone1-201 a"}
	if !slices.IsSorted(parts) {
		t.Fatal("the parts must come in order")
	}
	b := &book{at: parts[1], mark: bookmark{After: move.Place{"7"}, Order: 1}}
	if !b.passed("shop/-80 zone1-100 \xff") || b.passed("shop/-80 zone1-101 \xff") {
		t.Error("a tablet counts as done before its last table")
	}
	for i, want := range []struct {
		todo  bool
		after string
	}{{false, ""}, {true, "7"}, {true, ""}, {true, ""}} {
		after, todo := b.begin(parts[i], 1)
		if todo != want.todo || after.String() != want.after {
			t.Errorf("%s: to do %v behind %q, want %+v", parts[i], todo, after, want)
		}
	}
	if _, todo := b.begin(parts[1], 1); todo {
		t.Error("a part was done, and is to be done again")
	}
}

// kept stands for a workflow's record.
type kept workflow.Facts

func (k kept) Facts() workflow.Facts                      { return workflow.Facts(k) }
func (k kept) Set(name string, v *workflowv1.Value) error { k[name] = v; return nil }
func (kept) Save(context.Context) error                   { return nil }
func (kept) Explain(*workflowv1.Evidence)                 {}

// TestBookmark: the next attempt goes on behind the very same bytes, or does again what it can't be sure of, and counts no row twice.
func TestBookmark(t *testing.T) {
	const shard, primary, part = "shop/-80", "zone1-101", "shop/-80 zone1-102 b"
	at := move.Place{"_latin1'M\xfcller'", "7"}
	for name, c := range map[string]struct {
		then   func(*book) error
		tables string
		order  uint64
		after  move.Place
		want   counts
	}{
		"all as it was":    {nil, "a b", 1, at, counts{105, 2, 0, 2, 0}},
		"another key":      {nil, "a b", 2, nil, counts{5, 1, 0, 1, 0}},
		"other tables":     {nil, "b c", 1, at, counts{105, 2, 0, 2, 1}},
		"both":             {nil, "b c", 2, nil, counts{5, 1, 0, 1, 1}},
		"an older program": {func(b *book) error { return b.work.Set(factAfter, workflow.Texts(at)) }, "a b", 1, nil, counts{}},
		"the next round":   {func(b *book) error { return b.close("shop") }, "a b", 1, nil, counts{}},
	} {
		b := open(kept{})
		b.reign(shard, primary, "a b")
		b.rows, b.wrong, b.named = 5, 1, []string{"in an earlier part"}
		b.begin(part, 1)
		err := errors.Join(b.note(t.Context(), at, 100, 0, []finding{{}}), b.save(t.Context()))
		if c.then != nil {
			err = errors.Join(err, c.then(b))
		}
		b = open(b.work)
		b.reign(shard, primary, c.tables)
		if after, todo := b.begin(part, c.order); err != nil || !todo || !slices.Equal(after, c.after) || b.counts() != c.want {
			t.Errorf("%s: it goes on behind %q with %v: %v", name, after, b.counts(), err)
		}
	}
}

// TestReign: when another reigns the shard is done again from its beginning, and what was found in it until then does not count.
func TestReign(t *testing.T) {
	b := &book{rows: 5, wrong: 1, named: []string{"before"}}
	b.reign("shop/-80", "zone1-101", "a")
	b.begin("shop/-80 zone1-102 a", 1)
	b.rows, b.wrong, b.named = 50, 3, append(b.named, "x", "y")
	b.reign("shop/-80", "zone1-101", "a")
	if b.rows != 50 || !b.passed("shop/-80 zone1-101 a") {
		t.Errorf("the same primary, and it is at %q with %d rows", b.at, b.rows)
	}
	b.reign("shop/-80", "zone1-102", "a")
	if _, todo := b.begin("shop/-80 zone1-101 a", 1); !todo || b.rows != 5 || b.wrong != 1 || len(b.named) != 1 {
		t.Errorf("after a change of primary: %+v", b)
	}
	b.reign("shop/80-", "zone1-201", "a")
	b.begin("shop/80- zone1-201 a", 1)
	at := b.at
	if b.reign("shop/-80", "zone1-103", "a"); b.at != at {
		t.Errorf("a shard that was done is done again")
	}
}

// TestResult: the words say how many rows are wrong, and the first ones are named.
func TestResult(t *testing.T) {
	b := &book{rows: 10}
	if e := b.result("shop"); e.GetProblem() != "no_difference" || len(e.GetObservations()) != 0 {
		t.Errorf("nothing is wrong: %v", e)
	}
	b.restless = 3
	if e := b.result("shop"); e.GetProblem() != "not_all_compared" || e.GetDecision() != "10 rows were looked at, and no difference was found; 3 changed too fast to be compared" {
		t.Errorf("of some rows nobody knows: %v", e)
	}
	f := finding{table: "shop/-80 item", row: "(1) is missing", tablet: "zone1-102"}
	b.wrong, b.restless, b.named = 2, 3, []string{f.String()}
	e := b.result("shop")
	const want = "10 rows were compared, and 2 are not as they should be, of which the first 1 are named; 3 changed too fast to be compared"
	if o := e.GetObservations(); e.GetDecision() != want || len(o) != 1 || o[0].GetFact() != f.table || o[0].GetValue() != f.row || o[0].GetSource() != f.tablet {
		t.Errorf("%v", e)
	}
}
