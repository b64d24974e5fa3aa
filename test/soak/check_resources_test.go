package soak

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// processID identifies one life of a process in one role. The agent of a primary runs services that
// that of a replica does not, so only its counts in the same role can be compared.
type processID struct {
	name       string
	pid        int
	tabletType string
}

// usage has the values of a process's metrics by name.
type usage map[string]float64

// slack returns the watched metrics, each with the growth that pools and caches explain.
func slack() usage {
	return usage{"go_goroutines": 60, "process_open_fds": 60, heapGoal: 64 << 20}
}

const (
	heapGoal = "go_memstats_next_gc_bytes"
	// heapSettleTime covers two collections of an idle process, which Go runs every two minutes.
	// The second one empties the pools of buffers.
	heapSettleTime = 5 * time.Minute
)

// Resources checks that no process keeps accumulating goroutines, descriptors or memory. Memory is
// the collector's goal, which is a multiple of the live heap.
func (checks) Resources(s *soak) {
	roles := map[string]certs.Role{
		devcluster.RoleGateway: certs.Gateway, devcluster.RoleControl: certs.Control,
		devcluster.RoleTablet: certs.Tablet,
	}
	for _, p := range s.Processes() {
		role, watched := roles[p.Role]
		if !watched || p.Pid == nil {
			continue
		}
		var now usage
		measure := func() {
			s.WaitFor("the metrics of "+p.Name, func() (err error) {
				now, err = scrape(s.t.Context(), s.HTTP(role), cmp.Or(p.HTTPPort, p.Port))
				return err
			})
		}
		id := processID{p.Name, *p.Pid, p.TabletType}
		seriesOf := func(metric string) (series []float64) {
			for _, u := range s.usage[id] {
				series = append(series, u[metric])
			}
			return append(series, now[metric])
		}
		measure()
		// The goal dates from the last collection, which may have run during a backup or a copy.
		// Memory has leaked only if it is still in use after the collections of the idle process.
		began := time.Now()
		for grows(seriesOf(heapGoal), slack()[heapGoal]) && time.Since(began) < heapSettleTime {
			s.sleep(time.Second)
			measure()
		}
		var summary []string
		for metric, allowed := range slack() {
			if series := seriesOf(metric); grows(series, allowed) {
				s.t.Errorf("%s of %s keeps growing: %.0f", metric, p.Name, series)
			}
			summary = append(summary, fmt.Sprintf("%s %.0f", metric, now[metric]))
		}
		s.usage[id] = append(s.usage[id], now)
		slices.Sort(summary)
		s.faults.Record("%s at its checkpoint %d: %s", p.Name, len(s.usage[id]), strings.Join(summary, ", "))
		if p.Name == "gateway-2" || p.Name == "control-2" {
			s.logf("%s: %s", p.Name, strings.Join(summary, ", "))
		}
	}
}

// grows reports whether the last two values of a series both exceed its first two by more than
// slack. Pairs keep one busy or quiet moment from deciding.
func grows(series []float64, slack float64) bool {
	if len(series) < 4 {
		return false
	}
	return slices.Min(series[len(series)-2:]) > slices.Max(series[:2])+slack
}

func TestGrows(t *testing.T) {
	for _, tt := range []struct {
		series []float64
		want   bool
	}{
		{[]float64{10, 20, 30}, false},
		{[]float64{10, 20, 31, 40}, true},
		{[]float64{10, 12, 11, 90}, false},
		{[]float64{10, 12, 90, 90, 11, 12}, false},
	} {
		if got := grows(tt.series, 10); got != tt.want {
			t.Errorf("grows(%v) = %t", tt.series, got)
		}
	}
}

// scrape reads the watched metrics of the process that serves HTTP on a port.
func scrape(ctx context.Context, client *http.Client, port int) (usage, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://127.0.0.1:%d/metrics", port), nil)
	if err != nil {
		return nil, err
	}
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	watched := slack()
	found := usage{}
	for lines := bufio.NewScanner(res.Body); lines.Scan(); {
		name, text, _ := strings.Cut(lines.Text(), " ")
		if _, ok := watched[name]; ok {
			if found[name], err = strconv.ParseFloat(text, 64); err != nil {
				return nil, err
			}
		}
	}
	if len(found) != len(watched) {
		return nil, fmt.Errorf("%s has only %v", res.Status, found)
	}
	return found, nil
}
