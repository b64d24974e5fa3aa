package digests

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// databasesPerMinute limits the databases that are kept of a complete minute.
const databasesPerMinute = 256

// databaseMinute has the load of the databases in one minute.
type databaseMinute struct {
	start  time.Time
	total  databaseLoad // including the databases that were dropped from byName
	byName map[string]databaseLoad
}

// addToMinute adds the loads of the interval at start. The caller must hold the lock.
func (t *traffic) addToMinute(start time.Time, loads map[string]databaseLoad) {
	start = start.Truncate(time.Minute)
	if n := len(t.minutes); n == 0 || !t.minutes[n-1].start.Equal(start) {
		if n > 0 {
			previous := &t.minutes[n-1]
			kept := map[string]databaseLoad{}
			for _, name := range busiest(previous.byName, databasesPerMinute) {
				kept[name] = previous.byName[name]
			}
			previous.byName = kept
		}
		t.minutes = append(t.minutes, databaseMinute{start: start, byName: map[string]databaseLoad{}})
		t.minutes = last(t.minutes, int(insight.MaxWindow/time.Minute)+1)
	}
	m := &t.minutes[len(t.minutes)-1]
	for name, load := range loads {
		m.byName[name] = m.byName[name].plus(load)
		m.total = m.total.plus(load)
	}
}

// busiest returns the names of up to limit databases, by descending time.
func busiest(loads map[string]databaseLoad, limit int) []string {
	names := slices.SortedFunc(maps.Keys(loads), func(a, b string) int {
		return cmp.Compare(loads[b].total, loads[a].total)
	})
	return names[:min(len(names), limit)]
}

// HotDatabases returns the part of InsightService.GetKeyCounts that describes databases. It lacks
// the current interval of up to five seconds.
func (r *Recorder) HotDatabases(req *gatewayv1.GetKeyCountsRequest) *gatewayv1.GetKeyCountsResponse {
	var total databaseLoad
	sums := map[string]databaseLoad{}
	r.traffic.mu.Lock()
	for _, m := range r.traffic.minutes {
		if m.start.Unix() < req.GetSince() {
			continue
		}
		total = total.plus(m.total)
		for name, load := range m.byName {
			if req.GetDatabase() == "" || req.GetDatabase() == name {
				sums[name] = sums[name].plus(load)
			}
		}
	}
	r.traffic.mu.Unlock()
	res := &gatewayv1.GetKeyCountsResponse{TotalNanos: new(int64(total.total))}
	for _, name := range busiest(sums, insight.MaxHotSpots) {
		res.Databases = append(res.Databases, &controlv1.HotDatabase{
			Database: new(validText(name)), Calls: new(sums[name].calls), TotalTime: durationpb.New(sums[name].total),
		})
	}
	return res
}
