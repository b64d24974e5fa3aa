package doctor

import (
	"testing"
	"time"
)

func TestTokenExpiry(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	day := func(n int) time.Time { return now.AddDate(0, 0, n) }
	for name, c := range map[string]struct {
		created, expires time.Time
		want             string
	}{
		"no expiry":        {created: day(-80)},
		"far off":          {day(-70), day(20), ""},
		"soon":             {day(-80), day(10), "token_expiring"},
		"unknown creation": {expires: day(10), want: "token_expiring"},
		"just expired":     {day(-91), day(-1), "token_expired"},
		"long expired":     {day(-120), day(-30), ""},
		"short-lived":      {day(-1), day(1), ""},
	} {
		var f Findings
		f.CheckToken("ann", c.created, c.expires, now)
		got := ""
		for _, finding := range f.List {
			got += finding.GetCode()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
