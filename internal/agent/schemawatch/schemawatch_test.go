package schemawatch

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

func TestSpacing(t *testing.T) {
	for shard, want := range map[string]time.Duration{
		"0": spacingPerShard, "80-": 2 * spacingPerShard, "01-02": 256 * spacingPerShard, "-0040": maxSpacing,
		"ffffffffffffffff-": maxSpacing,
	} {
		if got := spacingOf(shard); got != want {
			t.Errorf("shard %s announces every %v, want %v", shard, got, want)
		}
	}
	if maxSpacing+behindAfter+2*checkInterval >= bus.VersionDelay {
		t.Error("gateways would trust a version that an agent has had no time to replace")
	}
}

func TestWhatIsAnnounced(t *testing.T) {
	now := time.Now()
	summary, long := &shardschema.Summary{Fingerprint: 1}, now.Add(-time.Minute)
	for name, tt := range map[string]struct {
		state      state
		ok, behind bool
	}{
		"not watched":        {state{}, false, false},
		"current":            {state{summary: summary, checkedAt: now}, true, false},
		"server unreachable": {state{summary: summary, checkedAt: long}, false, false},
		"a short first read": {state{checkedAt: now, outdatedSince: now, reading: true}, false, false},
		"a long first read":  {state{checkedAt: long, outdatedSince: long, reading: true}, true, true},
		"reads fail":         {state{summary: summary, checkedAt: long, outdatedSince: long}, false, true},
	} {
		if v, ok := tt.state.version(now); ok != tt.ok || v.Behind != tt.behind {
			t.Errorf("%s: got %+v and %v", name, v, ok)
		}
	}

	published := bus.SchemaVersion{Summary: summary}
	temporary, unrelated := published, published
	temporary.Baseline.Finished.Creates++
	unrelated.Baseline.Finished.Alters++
	changed := bus.SchemaVersion{Summary: &shardschema.Summary{Fingerprint: 2}}
	for name, tt := range map[string]struct {
		next bus.SchemaVersion
		age  time.Duration
		want bool
	}{
		"no change":           {published, time.Hour, false},
		"temporary tables":    {temporary, time.Hour, false},
		"another database":    {unrelated, time.Second, false},
		"the same, later":     {unrelated, baselineSpacing, true},
		"a change":            {changed, time.Second, true},
		"a change, too early": {changed, time.Millisecond, false},
	} {
		if got := isDue(published, tt.next, tt.age, time.Second); got != tt.want {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}
