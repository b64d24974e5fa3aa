package cut

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

const (
	oneSecond = int64(time.Second / time.Microsecond)
	oneHour   = 3600 * oneSecond
)

// executed returns a statement whose position is its time.
func executed(key string, t int64) Statement {
	return Statement{Key: key, Names: []string{key}, At: t, Time: t, DoneAt: t, DoneTime: t}
}

// TestWholeStatementsAtEveryMoment runs overlapping sessions on three shards, some of whose
// statements fail on a shard, and cuts between all commits. The result must be the latest moment at
// which no statement that succeeds everywhere is in progress.
func TestWholeStatementsAtEveryMoment(t *testing.T) {
	rng := testenv.Rand(t)
	for range 20 {
		logs := map[string][]Statement{}
		var spans [][2]int64
		var moments []int64
		for session := range 3 {
			now := rng.Int64N(100 * oneSecond)
			for n := range 6 {
				key := fmt.Sprint(session, "/", rng.IntN(2)) // statements repeat
				fails := rng.IntN(5) == 0
				if fails {
					key = fmt.Sprint(session, "/failed ", n)
				}
				var times []int64
				for shard := range 3 {
					if !fails || shard > 0 {
						at := now + 1 + rng.Int64N(20*oneSecond)
						logs[fmt.Sprint(shard)] = append(logs[fmt.Sprint(shard)], executed(key, at))
						times = append(times, at)
					}
				}
				// The shards on which it did succeed must still agree with each other.
				spans = append(spans, [2]int64{slices.Min(times), slices.Max(times)})
				moments = append(moments, times...)
				now = slices.Max(times) + rng.Int64N(30*oneSecond)
			}
		}
		for _, moment := range moments {
			histories := map[string]*History{}
			for shard, log := range logs {
				slices.SortFunc(log, func(a, b Statement) int { return int(a.Time - b.Time) })
				histories[shard] = &History{Statements: log, Until: oneHour, End: moment + 1,
					Running: map[string]int64{}}
			}
			want := moment
			for moved := true; moved; {
				moved = false
				for _, span := range spans {
					if span[0] <= want && want < span[1] {
						want = span[0] - 1
						moved = true
					}
				}
			}
			got := moment
			if omit, _ := WholeStatements(histories); len(omit) > 0 {
				got = omit[0].Time - 1
			}
			if got != want {
				t.Fatalf("the cut at %d moves to %d, want %d: %v", moment, got, want, logs)
			}
		}
	}
}

func TestStatementOnOneShard(t *testing.T) {
	const at = 5 * oneHour
	idle := map[string]int64{}
	swap := func(t int64, decided bool) Statement {
		s := executed("t", t)
		s.Swap = true
		s.Decided = decided
		return s
	}
	for name, c := range map[string]struct {
		own   Statement
		other History
		want  string
	}{
		"failed for good":          {other: History{Until: at + 10*oneSecond, Running: idle}, want: "partial"},
		"the archive ends at once": {other: History{Until: at + oneSecond, Running: idle}, want: "omit"},
		"no samples, ends soon":    {other: History{Until: at + 10*oneSecond}, want: "omit"},
		"no samples, ends later":   {other: History{Until: at + 60*oneSecond}, want: "partial"},
		"before the shard served":  {other: History{From: at + 1, Until: at + 2, Running: idle}, want: "keep"},
		"still running": {other: History{Until: 9 * oneHour, Running: map[string]int64{"t": at - 9}},
			want: "omit"},
		"another one is running": {other: History{Until: 9 * oneHour, Running: map[string]int64{"t": 6 * oneHour}},
			want: "partial"},
		"another table is changing": {
			other: History{Until: 9 * oneHour, Running: map[string]int64{"u": at}}, want: "partial",
		},
		"repaired soon": {
			other: History{Statements: []Statement{executed("t", at+oneHour/2)}, Until: 9 * oneHour}, want: "omit",
		},
		"repaired much later": {
			other: History{Statements: []Statement{executed("t", at+2*oneHour)}, Until: 9 * oneHour}, want: "partial",
		},
		"swapped much later": {
			own:   swap(at, false),
			other: History{Statements: []Statement{swap(at+99*oneHour, false)}, Until: 200 * oneHour}, want: "omit",
		},
		"decided, never swapped": {
			own: swap(at, true), other: History{Until: 9 * oneHour, Running: idle}, want: "omit",
		},
	} {
		if c.own.Key == "" {
			c.own = executed("t", at)
		}
		c.other.End = at + 1
		omit, partial := WholeStatements(map[string]*History{
			"a": {Statements: []Statement{c.own}, Until: 200 * oneHour, End: at + 1, Running: idle}, "b": &c.other,
		})
		got := "keep"
		if len(omit) > 0 {
			got = "omit"
		} else if len(partial) > 0 {
			got = "partial"
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// TestMatchAtTheEdges reads a window of a statement that repeats every minute, and that has only
// half of the first and the last execution.
func TestMatchAtTheEdges(t *testing.T) {
	var a, b []int64
	for minute := range int64(180) {
		b = append(b, (60*minute+5)*oneSecond)
		a = append(a, (60*minute+60)*oneSecond)
	}
	pairs := match(a, b, MaxSpread.Microseconds())
	if len(pairs) != 179 || slices.ContainsFunc(pairs, func(p [2]int) bool { return b[p[1]]-a[p[0]] != 5*oneSecond }) {
		t.Errorf("pairs: %v", pairs)
	}
}

// TestRoutineStatementFailedOnce has a statement that repeats every ten seconds, and failed on a
// shard twenty minutes before a disaster interrupted it.
func TestRoutineStatementFailedOnce(t *testing.T) {
	const last = oneHour
	a := &History{Until: last + oneSecond, End: Never, Running: map[string]int64{}}
	b := &History{Until: last, End: Never, Running: map[string]int64{}}
	for at := 10 * oneSecond; at <= last; at += 10 * oneSecond {
		if at != last-1200*oneSecond {
			a.Statements = append(a.Statements, executed("t", at))
		}
		if at != last {
			b.Statements = append(b.Statements, executed("t", at+1))
		}
	}
	omit, _ := WholeStatements(map[string]*History{"a": a, "b": b})
	if len(omit) != 1 || omit[0].Time != last {
		t.Errorf("%d executions are omitted, want only the last", len(omit))
	}
}
