package replicaread

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

func position(server uint32, seq int) gtid.Position {
	return gtid.FromDomains(gtid.Domains{{Server: server, Seq: uint64(seq)}})
}

func TestHistory(t *testing.T) {
	const samples = 20_000
	var h history
	for i := 1; i <= samples; i++ {
		h = h.add(sample{time.Unix(int64(i), 0), position(1, i)})
	}
	if len(h) > 200 {
		t.Errorf("%d samples are kept", len(h))
	}
	for lag := 0; lag < samples; lag = lag*2 + 1 {
		got := samples - int(h.applied(position(1, samples-lag), h[len(h)-1]).at.Unix())
		if got < lag || got > lag+lag/10 {
			t.Errorf("a lag of %d s is reported as %d s", lag, got)
		}
	}
	for name, p := range map[string]gtid.Position{"unknown": {}, "diverged": position(2, samples+1)} {
		if got := h.applied(p, h[0]); !got.at.IsZero() {
			t.Errorf("the %s position has the watermark %s", name, got.at)
		}
	}
}

func TestPick(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	for name, test := range map[string]struct {
		watermark, wrote, floor time.Time
		unfit, slow, waits      bool
		want                    outcome
	}{
		"current":           {watermark: at(95), wrote: at(94), want: selected},
		"new":               {want: unknownLag, waits: true},
		"down":              {slow: true, want: unknownLag},
		"lagging":           {watermark: at(89), slow: true, want: lagging},
		"unfit":             {watermark: at(100), unfit: true, want: unfit},
		"concurrent write":  {watermark: at(95), wrote: at(95), want: behind, waits: true},
		"cutover or schema": {watermark: at(95), floor: at(96), slow: true, want: behind},
	} {
		tr := newTracker(shardKey{tabletType: "replica"}, &discovery.Shard{Replicas: []*discovery.Endpoint{
			{Type: "rdonly"}, {Type: "replica", Unfit: test.unfit},
		}}, 1)
		tr.floor, tr.replicas[0].applied.at, tr.replicas[0].slow = test.floor, test.watermark, test.slow
		req := Request{MaxLag: 10 * time.Second, After: test.wrote}
		ep, got, changed := tr.pick(req, at(100))
		if got != test.want || (ep != nil) != (got == selected) || (changed != nil) != test.waits {
			t.Errorf("%s: outcome %d, endpoint %v, waits %t", name, got, ep, changed != nil)
		}
		if n := testing.AllocsPerRun(10, func() { tr.pick(req, at(100)) }); n > 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}

func TestPickPrefersCell(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	for name, test := range map[string]struct {
		// These describe the replica in the gateway's cell. The other one is current.
		watermark                      time.Time
		unfit, slow, anyCatalog, waits bool
		want                           string
	}{
		"within the lag limit": {watermark: at(96), slow: true, want: "local"},
		"lagging":              {watermark: at(89), slow: true, want: "remote"},
		"down":                 {slow: true, want: "remote"},
		"unfit":                {watermark: at(100), unfit: true, want: "remote"},
		"catching up":          {watermark: at(94), want: "remote", waits: true},
		"old catalog accepted": {watermark: at(94), anyCatalog: true, want: "local"},
	} {
		tr := newTracker(shardKey{tabletType: "rdonly"}, &discovery.Shard{Replicas: []*discovery.Endpoint{
			{Alias: "remote", Type: "rdonly"},
			{Alias: "another type", Type: "replica", Local: true},
			{Alias: "local", Type: "rdonly", Local: true, Unfit: test.unfit},
		}}, 1)
		tr.floor = at(95)
		tr.replicas[0].applied.at = at(100)
		tr.replicas[1].applied.at = test.watermark
		tr.replicas[1].slow = test.slow
		for seed := range uint32(2) {
			req := Request{MaxLag: 10 * time.Second, Seed: seed, anyCatalog: test.anyCatalog}
			ep, _, changed := tr.pick(req, at(100))
			if ep == nil || ep.Alias != test.want || (changed != nil) != test.waits {
				t.Errorf("%s: endpoint %v, waits %t", name, ep, changed != nil)
			}
			if n := testing.AllocsPerRun(10, func() { tr.pick(req, at(100)) }); n > 0 {
				t.Errorf("%s: %v allocations", name, n)
			}
		}
	}
}

func FuzzParseMode(f *testing.F) {
	f.Add("Read-Your-Writes")
	f.Add("strong")
	f.Fuzz(func(t *testing.T, text string) {
		m, err := ParseMode(text)
		if again, _ := ParseMode(m.String()); again != m || err != nil && m != Off {
			t.Errorf("%q parses as %s (%v), and then as %s", text, m, err, again)
		}
	})
}

func TestDelaysBatch(t *testing.T) {
	const polls = 100 // one each second
	for name, test := range map[string]struct {
		position func(second int) gtid.Position
		lag      int // in seconds; -1 if unknown
		delayed  int // polls after which batch work waits
	}{
		"idle":    {func(int) gtid.Position { return position(1, 1) }, 0, 0},
		"close":   {func(s int) gtid.Position { return position(1, s) }, 1, 0},
		"lagging": {func(s int) gtid.Position { return position(1, 1+s/30) }, 5, polls},
		"unknown": {func(s int) gtid.Position { return position(1, s) }, -1, polls},
		"stopped": {func(int) gtid.Position { return position(1, 1) }, 5, 62},
		"dead":    {func(int) gtid.Position { return gtid.Position{} }, -1, 11},
	} {
		r, delayed := &replica{endpoint: new(discovery.Endpoint)}, 0
		for second := 1; second <= polls; second++ {
			now := time.Unix(int64(second), 0)
			r.progress.note(test.position(second), test.lag != 0, now)
			if test.lag >= 0 {
				r.applied.at = time.Unix(int64(second-test.lag), 0)
			}
			if r.delaysBatch(now) {
				delayed++
			}
		}
		if delayed != test.delayed {
			t.Errorf("%s: delays batch work after %d polls, want %d", name, delayed, test.delayed)
		}
	}
}
