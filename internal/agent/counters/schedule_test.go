package counters

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

func TestSchedule(t *testing.T) {
	quiet := func(int) observation { return observation{next: "1"} }
	for _, c := range []struct {
		name      string
		poll      func(second int) observation
		delay     time.Duration
		failUntil int
		want      []int // the seconds of the reports
	}{
		{name: "an idle table is reported once", poll: quiet, want: []int{0}},
		{name: "a delay", poll: quiet, delay: 3 * time.Second, want: []int{3}},
		{name: "a failure is retried", poll: quiet, failUntil: 3, want: []int{0, 2, 4}},
		{name: "a single write", want: []int{0, 5}, poll: func(second int) observation {
			return observation{next: fmt.Sprint(second >= 5)}
		}},
		{name: "a busy table, and its last change", want: []int{0, 10, 15}, poll: func(second int) observation {
			return observation{next: fmt.Sprint(min(second, 14))}
		}},
		{name: "a failover of a busy counter", want: []int{0, 4, 14}, poll: func(second int) observation {
			return observation{next: fmt.Sprint(second), term: uint64(min(second/4, 1))}
		}},
	} {
		var s schedule
		var got []int
		for second := range 20 {
			now := time.Unix(int64(second), 0)
			if s.observe(c.poll(second), now, c.delay) {
				got = append(got, second)
				s.finish(second >= c.failUntil, now, c.delay)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: reports at %v, want %v", c.name, got, c.want)
		}
	}
}

func TestNextBatches(t *testing.T) {
	tablesOf := func(databases, each int) (tables []*vschema.Table) {
		for range databases {
			db := new(vschema.Database)
			for range each {
				tables = append(tables, &vschema.Table{Database: db})
			}
		}
		return tables
	}
	for _, c := range []struct{ databases, each, batches, last int }{
		{1, 3, 1, 3}, {1, 1000, 1, pollTables}, {2000, 1, pollDatabases, 1}, {2000, 30, 7, 20},
	} {
		got := nextBatches(tablesOf(c.databases, c.each))
		if len(got) != c.batches || len(got[len(got)-1]) != c.last {
			t.Errorf("%+v: got %d batches, the last with %d tables", c, len(got), len(got[len(got)-1]))
		}
	}
}
