package verify

import (
	"context"
	"errors"
	"slices"
	"testing"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// TestBeginUnit checks that a resumed run skips finished units and continues the current one after
// its last key.
func TestBeginUnit(t *testing.T) {
	units := []string{"shop/-80 zone1-101 a", "shop/-80 zone1-101 b", "shop/-80 zone1-102 a", "shop/80- zone1-201 a"}
	if !slices.IsSorted(units) {
		t.Fatal("the units must be sorted")
	}
	b := &checkpoint{unit: units[1], cursor: unitCursor{After: move.Key{"7"}, KeyDigest: 1}}
	if !b.passed("shop/-80 zone1-100 \xff") || b.passed("shop/-80 zone1-101 \xff") {
		t.Error("a tablet counts as done before its last table")
	}
	for i, want := range []struct {
		todo  bool
		after string
	}{{false, ""}, {true, "7"}, {true, ""}, {true, ""}} {
		after, todo := b.beginUnit(units[i], 1)
		if todo != want.todo || after.String() != want.after {
			t.Errorf("%s: got todo %v after %q, want %+v", units[i], todo, after, want)
		}
	}
	if _, todo := b.beginUnit(units[1], 1); todo {
		t.Error("a finished unit was started again")
	}
}

// fakeStore replaces the workflow record.
type fakeStore workflow.Facts

func (k fakeStore) Facts() workflow.Facts                      { return workflow.Facts(k) }
func (k fakeStore) Set(name string, v *workflowv1.Value) error { k[name] = v; return nil }
func (fakeStore) Save(context.Context) error                   { return nil }
func (fakeStore) Explain(*workflowv1.Evidence)                 {}

// TestResumeFromCheckpoint checks that a retry resumes after the exact saved key, restarts work
// whose checkpoint is invalid, and counts no row twice.
func TestResumeFromCheckpoint(t *testing.T) {
	const shard, primary, unit = "shop/-80", "zone1-101", "shop/-80 zone1-102 b"
	at := move.Key{"_latin1'M\xfcller'", "7"}
	useUpRestarts := func(b *checkpoint) error {
		b.cursor.Restarts = maxRestartsForTables
		return b.setFacts()
	}
	for name, c := range map[string]struct {
		then      func(*checkpoint) error
		tables    string
		keyDigest uint64
		after     move.Key
		want      counts
	}{
		"unchanged":               {nil, "a b", 1, at, counts{105, 2, 0, 2, 0}},
		"another key":             {nil, "a b", 2, nil, counts{5, 1, 0, 1, 0}},
		"other tables":            {nil, "b c", 1, nil, counts{}},
		"other tables, too often": {useUpRestarts, "b c", 1, at, counts{105, 2, 0, 2, 1}},
		"also another key":        {useUpRestarts, "b c", 2, nil, counts{5, 1, 0, 1, 1}},
		"an unreadable cursor": {func(b *checkpoint) error { return b.work.Set(factCursor, workflow.Texts(at)) },
			"a b", 1, nil, counts{}},
		"the next round": {func(b *checkpoint) error { return b.finish("shop") }, "a b", 1, nil, counts{}},
	} {
		b := loadCheckpoint(fakeStore{})
		b.beginShard(shard, primary, "a b")
		b.rows, b.wrong, b.findings = 5, 1, []string{"in an earlier unit"}
		b.beginUnit(unit, 1)
		err := errors.Join(b.record(t.Context(), at, 100, 0, []finding{{}}), b.save(t.Context()))
		if c.then != nil {
			err = errors.Join(err, c.then(b))
		}
		b = loadCheckpoint(b.work)
		b.beginShard(shard, primary, c.tables)
		if after, todo := b.beginUnit(unit, c.keyDigest); err != nil || !todo || !slices.Equal(after, c.after) ||
			b.counts() != c.want {
			t.Errorf("%s: resumed after %q with %v: %v", name, after, b.counts(), err)
		}
	}
}

// TestReparentRestartsShard checks that a new primary restarts the shard and discards its earlier
// results.
func TestReparentRestartsShard(t *testing.T) {
	b := &checkpoint{rows: 5, wrong: 1, findings: []string{"before"}}
	b.beginShard("shop/-80", "zone1-101", "a")
	b.beginUnit("shop/-80 zone1-102 a", 1)
	b.rows, b.wrong, b.findings = 50, 3, append(b.findings, "x", "y")
	b.beginShard("shop/-80", "zone1-101", "a")
	if b.rows != 50 || !b.passed("shop/-80 zone1-101 a") {
		t.Errorf("same primary: at %q with %d rows", b.unit, b.rows)
	}
	b.beginShard("shop/-80", "zone1-102", "a")
	if _, todo := b.beginUnit("shop/-80 zone1-101 a", 1); !todo || b.rows != 5 || b.wrong != 1 || len(b.findings) != 1 {
		t.Errorf("after a reparent: %+v", b)
	}
	b.beginShard("shop/80-", "zone1-201", "a")
	b.beginUnit("shop/80- zone1-201 a", 1)
	at := b.unit
	b.beginShard("shop/-80", "zone1-103", "a")
	if b.unit != at {
		t.Errorf("a finished shard was restarted")
	}
}

// TestResult checks that the summary counts the wrong rows and lists the first ones.
func TestResult(t *testing.T) {
	b := &checkpoint{rows: 10}
	if e := b.result("shop"); e.GetProblem() != "no_difference" || len(e.GetObservations()) != 0 {
		t.Errorf("nothing is wrong: %v", e)
	}
	b.unverified = 3
	if e := b.result("shop"); e.GetProblem() != "not_all_compared" ||
		e.GetDecision() != "10 rows were checked, and no difference was found; 3 changed too fast to be compared" {
		t.Errorf("with unverified rows: %v", e)
	}
	f := finding{table: "shop/-80 item", row: "(1) is missing", tablet: "zone1-102"}
	b.wrong, b.unverified, b.findings = 2, 3, []string{f.String()}
	e := b.result("shop")
	const want = "10 rows were compared, and 2 differ or are misplaced, of which the first is listed; 3 changed " +
		"too fast to be compared"
	if o := e.GetObservations(); e.GetDecision() != want || len(o) != 1 || o[0].GetFact() != f.table ||
		o[0].GetValue() != f.row || o[0].GetSource() != f.tablet {
		t.Errorf("%v", e)
	}
}

func (fakeStore) Seal(text rowdata.Text) string             { return text.String() }
func (fakeStore) SealCheckpoint(data []byte) []byte         { return data }
func (fakeStore) OpenCheckpoint(data []byte) ([]byte, bool) { return data, true }
