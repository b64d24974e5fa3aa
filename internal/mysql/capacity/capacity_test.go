package capacity

import (
	"testing"
	"time"
)

func TestLimits(t *testing.T) {
	for limit, want := range map[int][5]int{
		1000: {860, 880, 900, 920, 960},
		200:  {172, 176, 180, 184, 192},
		30:   {23, 24, 25, 26, 28},
		5:    {3, 3, 3, 3, 3},
	} {
		for p := Bulk; p <= Commit; p++ {
			last, beyond := Load{Connected: want[p], Max: limit}, Load{Connected: want[p] + 1, Max: limit}
			if !last.Admits(p) || !last.Full(p) || beyond.Admits(p) {
				t.Errorf("max_connections %d, priority %d: the limit is %d, want %d", limit, p, last.Limit(p), want[p])
			}
		}
	}
}

func TestUnknownLoadRestrictsNothing(t *testing.T) {
	var l Load
	if !l.Admits(Bulk) || l.Full(Bulk) || l.Short() {
		t.Error("an unknown load restricts logins")
	}
	if !l.Exempt(0) || l.IdleTime(0, time.Hour) != time.Hour {
		t.Error("an unknown load closes connections early")
	}
	l.Refused = true
	if !l.Full(Commit) || l.Logins(Commit) != 1 {
		t.Error("a refusal by the server is ignored")
	}
}

func TestLoginsSlowDownNearTheLimit(t *testing.T) {
	for load, want := range map[Load]int{
		{Connected: 10, Max: 1000}: 32,
		{Connected: 12, Max: 200}:  10,
		{Connected: 150, Max: 200}: 1,
		{Connected: 190, Max: 200}: 1,
	} {
		if got := load.Logins(Bulk); got != want {
			t.Errorf("%+v: %d logins at once, want %d", load, got, want)
		}
	}
}

func TestIdleTime(t *testing.T) {
	roomy, short := Load{Connected: 100, Max: 200}, Load{Connected: 150, Max: 200}
	for _, c := range []struct {
		load          Load
		rank          Rank
		longest, want time.Duration
	}{
		{short, 16, time.Minute, time.Minute},
		{short, 20, time.Minute, usualIdleTime},
		{short, 21, time.Minute, ShortIdleTime},
		{roomy, 21, time.Minute, usualIdleTime},
		{roomy, 21, time.Second, time.Second},
		{roomy, 1, 0, ShortIdleTime},
		{Load{Connected: 20, Max: 50}, 16, time.Minute, usualIdleTime},
	} {
		if got := c.load.IdleTime(c.rank, c.longest); got != c.want {
			t.Errorf("%+v, rank %d, at most %s: %s, want %s", c.load, c.rank, c.longest, got, c.want)
		}
	}
}
