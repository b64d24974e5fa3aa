package main

import (
	"cmp"
	"encoding/xml"
	"flag"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/flood"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

var (
	phaseSeconds = flag.String("phase-seconds", "3", "length of each phase of TestOverloadBench")
	scanMillis   = flag.String("scan-ms", "20", "server CPU time of a scan in TestOverloadBench")
	resultsDir   = flag.String("out", "", "directory in which TestOverloadBench keeps its results")
)

// TestOverloadBench runs every scenario as a subtest. No timing is asserted.
func TestOverloadBench(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			cfg, err := parseFlags([]string{
				"-flavor", flavor, "-phase-seconds", *phaseSeconds, "-scan-ms", *scanMillis,
				"-pelorus", cluster.Binary(t), "-out", cmp.Or(*resultsDir, t.TempDir()),
			}, io.Discard)
			if err != nil {
				t.Fatal(err)
			}
			err = runOverloadBench(t.Context(), cfg, t.Output(), func(name string, measure func() error) error {
				t.Run(name, func(t *testing.T) {
					if err := measure(); err != nil {
						t.Error(err)
					}
				})
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// TestSurgeSummary evaluates invented arrivals, of which one in four is served during the surge.
func TestSurgeSummary(t *testing.T) {
	for _, tt := range []struct {
		// relapse is a second in which every request needs a retry.
		relapse time.Duration
		want    string
	}{
		{15, "normal again after 0 s"},
		{22, "normal again after 3 s"},
		{24, "over 80 %: MISSED; goal of recovery within 5 s: met"},
		{25, "within 5 s: MISSED"},
		{29, "75 % of the capacity of 100 a second; not normal again"},
	} {
		var arrivals []flood.Arrival
		for i, due := range flood.Schedule(10*time.Second, 50, 300, 50) {
			inSurge := due/(10*time.Second) == 1
			a := flood.Arrival{Due: due, Ended: due, Attempts: 1, Served: !inSurge || i%4 == 0}
			if due/time.Second == tt.relapse {
				a.Attempts++
			}
			arrivals = append(arrivals, a)
		}
		surge := summarizeSurge(arrivals, 10, 100)
		surge.Gateways = 1
		r := &overloadReport{Config: overloadConfig{PhaseSeconds: 10}, Surges: []surgeResult{surge}}
		var out strings.Builder
		r.print(&out)
		if !strings.Contains(out.String(), tt.want) {
			t.Errorf("the report lacks %q:\n%s", tt.want, &out)
		}
		var plot struct {
			Line struct {
				Points string `xml:"points,attr"`
			} `xml:"polyline"`
		}
		if err := xml.Unmarshal([]byte(r.plot()), &plot); err != nil || len(strings.Fields(plot.Line.Points)) != 30 {
			t.Errorf("the plot has the points %q, want one for each second: %v", plot.Line.Points, err)
		}
	}
}

// TestLatencySummary checks that a request that began late counts as slow.
func TestLatencySummary(t *testing.T) {
	var arrivals []flood.Arrival
	for i, due := range flood.Schedule(2*time.Second, 100) {
		late := due + time.Duration(i)*time.Millisecond
		arrivals = append(arrivals, flood.Arrival{Due: due, Began: late, Ended: late})
	}
	if l := summarizeLatencies(arrivals, flood.Counts{}); l.P50 != 100 || l.P99 != 198 || l.Worst[0] != 99 {
		t.Errorf("got %+v", l)
	}
}
