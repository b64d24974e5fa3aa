package schemawatch

import (
	"fmt"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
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
	shop := func(p progress) []databaseState { return []databaseState{{name: "shop", progress: p}} }
	read := shop(progress{summary: summary})
	for name, tt := range map[string]struct {
		state         state
		known, behind bool
	}{
		"not watched":        {state{}, false, false},
		"current":            {state{databases: read, checkedAt: now}, true, false},
		"server unreachable": {state{databases: read, checkedAt: long}, false, false},
		"a short first read": {state{databases: shop(progress{}), checkedAt: now, readingSince: now}, false, false},
		"a long first read":  {state{databases: shop(progress{}), checkedAt: long, readingSince: long}, true, true},
		"any long read":      {state{databases: read, checkedAt: long, readingSince: long}, true, true},
		"a change waits": {
			state{databases: shop(progress{summary: summary, outdatedSince: long}), checkedAt: now}, true, true,
		},
		"reads fail": {
			state{databases: shop(progress{summary: summary, failingSince: long}), checkedAt: now}, false, false,
		},
	} {
		all := tt.state.versions(now)
		v := all.Of("shop")
		if behind := v != nil && (v.Behind || all.Behind); (v != nil) != tt.known || behind != tt.behind {
			t.Errorf("%s: got %+v in %+v", name, v, all)
		}
	}

	published := *state{databases: read, checkedAt: now}.versions(now)
	temporary, failed := published, published
	temporary.Baseline.Finished.Creates++
	failed.Baseline.Finished.Alters++
	changed := bus.SchemaVersions{Databases: map[string]*bus.SchemaVersion{
		"shop": {Summary: &shardschema.Summary{Fingerprint: 2}},
	}}
	for name, tt := range map[string]struct {
		next bus.SchemaVersions
		age  time.Duration
		want bool
	}{
		"no change":           {published, time.Hour, false},
		"temporary tables":    {temporary, time.Hour, false},
		"a failed statement":  {failed, time.Second, false},
		"the same, later":     {failed, baselineSpacing, true},
		"a change":            {changed, time.Second, true},
		"a change, too early": {changed, time.Millisecond, false},
	} {
		if got := isDue(&published, &tt.next, tt.age, time.Second); got != tt.want {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}

func TestManyDatabases(t *testing.T) {
	now := time.Now()
	f := newFollower(nil, "shop", false, nil)
	f.binlog = new(binlogTail)
	var names []string
	for i := range 2000 {
		names = append(names, fmt.Sprint("tenant", i))
	}
	f.setDatabases(names)
	alter := shardschema.ParseLogged([]byte("ALTER TABLE t ADD b int"), "tenant7", parse.Mode{})
	f.noteLogged(alter)
	if due := f.due(now); len(due) != 2001 || due[0].name != "tenant7" || due[1].name != "shop" {
		t.Errorf("the first reads start with %s and %s, want the changed database and the first",
			due[0].name, due[1].name)
	}

	for name, d := range f.databases {
		*d = database{name: name, schema: new(shardschema.Schema)}
	}
	f.noteLogged(alter)
	if due := f.due(now); len(due) != 1 {
		t.Errorf("DDL in one database makes %d due", len(due))
	}
	// A failed statement, when the background budget is used up.
	f.background.charge(now.Add(-2*burst), now)
	f.noteUnexplained(shardschema.Changes{All: true}, now)
	if due := f.due(now); len(due) != 2 {
		t.Errorf("%d databases are due, want the changed one and the first", len(due))
	}
	if due := f.due(now.Add(backgroundFactor * burst)); len(due) != 2001 {
		t.Errorf("%d databases are due later, want all", len(due))
	}
}
