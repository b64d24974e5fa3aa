package coderegistry_test

import (
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// starts queues the event e many times at one moment, each time for a new gateway unless one is
// given. It returns the number of executions.
func (r registry) starts(gateway *coderegistry.Registry, definer string, at time.Time) (n int) {
	r.t.Helper()
	event := &catalog.Routine{
		Kind: catalog.Event, Name: "e", Definer: definer, Body: "DO 1",
		Charsets: catalog.CodeCharsets{Client: "utf8mb4", Connection: "c"},
	}
	for range 20 {
		asked := gateway
		if asked == nil {
			asked = coderegistry.New(r.topo)
		}
		if err := asked.StartEvent(r.t.Context(), "shop", event, "", false, at); err == nil {
			n++
		} else if !errcode.Has(err, errcode.RefusedByState) {
			r.t.Fatal(err)
		}
	}
	return n
}

func TestEventRunsOnlyWhenDue(t *testing.T) {
	const day = 24 * time.Hour
	for schedule, executions := range map[string]map[time.Duration]int{
		"AT NOW()":                 {0: 1, day: 0},
		"EVERY 1 DAY DISABLE":      {0: 0, day: 0},
		"EVERY 1 DAY":              {0: 1, time.Hour: 0, day: 1, 4 * day: 3},
		"EVERY '1:30' HOUR_MINUTE": {0: 1, time.Minute: 0, time.Hour: 1},
		"EVERY 1 MONTH":            {0: 1, day: 0, 28 * day: 1},
		"EVERY 1 HOUR":             {0: 1, day: 12}, // the queue keeps no more
	} {
		r := newRegistry(t)
		r.define("ann", "utf8mb4", "CREATE EVENT e ON SCHEDULE "+schedule+" DO DO 1")
		defined := time.Now()
		for _, after := range []time.Duration{0, time.Minute, time.Hour, day, 4 * day, 28 * day} {
			want, isQueued := executions[after]
			if !isQueued {
				continue
			}
			if got := r.starts(nil, "ann", defined.Add(after)); got != want {
				t.Errorf("%s: %d executions after %v, want %d", schedule, got, after, want)
			}
		}
	}
}

func TestEventFollowsItsChanges(t *testing.T) {
	r := newRegistry(t)
	r.define("ann", "utf8mb4", "CREATE EVENT e ON SCHEDULE AT NOW() DO DO 1")
	for _, c := range []struct {
		definer, change string
		want            int
	}{
		{"root", "DISABLE", 0}, {"root", "COMMENT 'x'", 0}, {"ann", "ENABLE", 1}, {"root", "ENABLE", 0},
		{"root", "ON SCHEDULE AT NOW()", 1}, {"root", "ON SCHEDULE EVERY 30 SECOND", 1}, {"root", "DO DO 1", 0},
	} {
		if err := r.alterEvent(c.definer, "ALTER EVENT e "+c.change, "DO 1"); err != nil {
			t.Fatal(err)
		}
		if got := r.starts(r.asked, c.definer, time.Now()); got != c.want {
			t.Errorf("%+v: %d executions", c, got)
		}
	}
}

func TestCopyOfEventRunsNoMoreOften(t *testing.T) {
	for _, c := range []struct {
		defined, printed string
		isCopied         bool
	}{
		{"EVERY 90 HOUR_MINUTE", "EVERY '1:30' HOUR_MINUTE", true}, {"EVERY 1 + 1 DAY", "EVERY 2 DAY", true},
		{"EVERY 1 DAY", "EVERY 1 SECOND", false}, {"AT NOW()", "EVERY 1 DAY", false},
		{"EVERY 1 DAY DISABLE", "EVERY 1 DAY", false},
	} {
		r := newRegistry(t)
		r.define("ann", "utf8mb4", "CREATE EVENT e ON SCHEDULE "+c.defined+" DO DO 1")
		o := object(stored.Event, "e", "ON SCHEDULE "+c.printed+" DISABLE DO DO 1")
		o.Enabled = new(true)
		if r.has(o) != c.isCopied {
			t.Errorf("%+v: wrong", c)
		}
	}
}
