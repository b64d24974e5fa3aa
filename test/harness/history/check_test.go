package history

import (
	"maps"
	"slices"
	"testing"
	"time"
)

func TestCheck(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	first := Write{ID: "a", Stored: Versions{1, 1}, Acknowledged: at(10), Committed: true}
	unknown := Write{ID: "b", Stored: Versions{1, 0, 1}}
	found := Write{ID: "b", Stored: Versions{1, 0, 1}, Committed: true}
	later := Write{ID: "c", Stored: Versions{2}, Acknowledged: at(20), Committed: true}
	for name, c := range map[string]struct {
		writes []Write
		read   Read
		want   []Anomaly
	}{
		"before":             {[]Write{first}, Read{at(5), Versions{}, Snapshot}, nil},
		"after":              {[]Write{first}, Read{at(15), Versions{1, 1}, Snapshot}, nil},
		"part, no snapshot":  {[]Write{first}, Read{at(5), Versions{1, 0}, Scan}, []Anomaly{FracturedRead}},
		"part":               {[]Write{first}, Read{at(5), Versions{0, 1}, Snapshot}, []Anomaly{FracturedRead}},
		"part of an earlier": {[]Write{first, later}, Read{at(5), Versions{2, 0}, Snapshot}, []Anomaly{FracturedRead}},
		"stale":              {[]Write{first, later}, Read{at(15), Versions{}, Scan}, []Anomaly{StaleRead}},
		"part, separately":   {[]Write{first}, Read{at(5), Versions{0, 1}, Separate}, nil},
		"stale, separately":  {[]Write{first}, Read{at(15), Versions{0, 1}, Separate}, []Anomaly{StaleRead}},
		"rolled back":        {[]Write{first, unknown}, Read{}, nil},
		"lost":               {[]Write{first, found}, Read{}, []Anomaly{LostUpdate}},
	} {
		if got := Check(c.writes, []Read{c.read}); !slices.Equal(slices.Sorted(maps.Keys(got)), c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
