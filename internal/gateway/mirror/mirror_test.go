package mirror

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func TestSampling(t *testing.T) {
	r := &run{record: &rehearsalv1.Rehearsal{Databases: []string{"shop"}}, queue: make(chan *session.Sample, 1)}
	inside, outside := &plan.Plan{Tables: []string{"shop.t"}}, &plan.Plan{Tables: []string{"wiki.t"}}
	wanted := func(p *plan.Plan, n int) (count int) {
		for range n {
			if r.Wants(nil, p, 1) {
				count++
			}
		}
		return count
	}
	if got := wanted(inside, 100); got != firstSamples {
		t.Errorf("without a share, %d statements of a new digest are taken", got)
	}
	r.threshold.Store(1 << 32 / 10)
	if got := wanted(inside, 100_000); got < 9000 || got > 11_000 {
		t.Errorf("a tenth of 100,000 is %d", got)
	}
	if got := wanted(outside, 1000); got > 0 {
		t.Errorf("%d statements of another database are taken", got)
	}
	if n := testing.AllocsPerRun(10, func() { wanted(inside, 100) }); n > 0 {
		t.Errorf("deciding allocates %v times", n)
	}
	r.Offer(new(session.Sample))
	r.Offer(new(session.Sample))
	if r.tally.dropped.Load() != 1 || r.active.Load() != 1 {
		t.Errorf("a queue for one has dropped %d of two", r.tally.dropped.Load())
	}
}

func TestSuspectWaitsForALaterMark(t *testing.T) {
	s := suspects{byDigest: map[uint64]int{}}
	earlier := s.advance(0)
	s.add(&suspect{sample: &session.Sample{Shape: new(digests.Shape)}})
	later := s.advance(earlier)
	if s.next() != nil {
		t.Error("a mark from before the read has released it")
	}
	s.advance(later)
	if s.next() == nil || len(s.byDigest) > 0 {
		t.Error("a mark from after the read has not released it")
	}
}

func TestJudge(t *testing.T) {
	same := attempt{outcome: outcome{kind: mismatch}, servingPrint: 1, otherPrint: 2}
	for name, c := range map[string]struct {
		last attempt
		want kind
	}{
		"persists":        {same, different},
		"caught up":       {attempt{outcome: outcome{kind: equal}}, equal},
		"serving changes": {attempt{outcome: same.outcome, servingPrint: 3, otherPrint: 2}, skipped},
		"other changes":   {attempt{outcome: same.outcome, servingPrint: 1, otherPrint: 3}, skipped},
		"fails":           {attempt{outcome{kind: mismatch, err: errors.New("no")}, 1, 2}, refused},
	} {
		x := suspect{serving: 1}
		for round := range confirmations - 1 {
			if got := x.judge(same).kind; got != mismatch {
				t.Fatalf("round %d has decided on %d", round, got)
			}
		}
		if got := x.judge(c.last).kind; got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
