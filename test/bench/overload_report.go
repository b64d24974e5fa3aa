package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/flood"
)

// The goals of the overload benchmark, which apply to gateways.
const (
	goalShare           = 0.8
	goalRecoverySeconds = 5
	goalP99Millis       = 250
)

// normalShare is the part of a second's arrivals that must succeed at their first attempt for that
// second to count as normal.
const normalShare = 0.95

// overloadReport is the result of the overload benchmark.
type overloadReport struct {
	Started    time.Time      `json:"started"`
	Machine    string         `json:"machine"`
	Server     string         `json:"server"`
	Config     overloadConfig `json:"config"`
	ScanRows   int            `json:"scan_rows"`
	ScanMillis float64        `json:"scan_cpu_milliseconds"`
	Surges     []surgeResult  `json:"surges"`
	Scans      []scansResult  `json:"scanning_clients"`
}

// surgeResult describes the three phases of a surge.
type surgeResult struct {
	Gateways int     `json:"gateways"`
	Capacity float64 `json:"capacity_per_second"`
	// Useful has, for each second, the answers that reached a client before its timeout.
	Useful []int `json:"useful_by_second"`
	// Share is the mean of Useful during the surge, divided by Capacity.
	Share float64 `json:"share_of_capacity"`
	// Recovery is the time from the end of the surge until all remaining seconds are normal. It is
	// nil if the last second is not.
	Recovery *int         `json:"recovery_seconds"`
	Attempts flood.Counts `json:"attempts"`
	// GeneratorLag is the longest time by which a request began late.
	GeneratorLag time.Duration `json:"generator_lag_nanoseconds"`
}

// summarizeSurge evaluates the arrivals of three phases of the given number of seconds.
func summarizeSurge(arrivals []flood.Arrival, phase int, capacity float64) surgeResult {
	seconds := 3 * phase
	r := surgeResult{Capacity: capacity, Useful: make([]int, seconds)}
	arrived, servedAtOnce := make([]float64, seconds), make([]float64, seconds)
	for _, a := range arrivals {
		r.GeneratorLag = max(r.GeneratorLag, a.Began-a.Due)
		arrived[a.Due/time.Second]++
		if a.Served && a.Attempts == 1 {
			servedAtOnce[a.Due/time.Second]++
		}
		if ended := int(a.Ended / time.Second); a.Served && ended < seconds {
			r.Useful[ended]++
		}
	}
	for _, n := range r.Useful[phase : 2*phase] {
		r.Share += float64(n)
	}
	r.Share /= capacity * float64(phase)
	for s := seconds - 1; s >= 2*phase && servedAtOnce[s] >= normalShare*arrived[s]; s-- {
		r.Recovery = new(s - 2*phase)
	}
	return r
}

// scansResult describes requests by key beside the scanning clients.
type scansResult struct {
	Gateways       int          `json:"gateways"`
	Alone          latencies    `json:"alone"`
	SameUser       latencies    `json:"same_user"`
	OtherUser      latencies    `json:"other_user"`
	Scans          flood.Counts `json:"scans"`
	ScansPerSecond float64      `json:"scans_per_second"`
}

// latencies are in milliseconds and include failed requests. They count from the time at which a
// request was due, so that a stalled generator cannot hide a delay.
type latencies struct {
	P50 float64 `json:"p50_milliseconds"`
	P99 float64 `json:"p99_milliseconds"`
	// Worst has the highest latency among each second's arrivals.
	Worst  []float64    `json:"worst_milliseconds_by_second"`
	Counts flood.Counts `json:"counts"`
}

func summarizeLatencies(arrivals []flood.Arrival, counts flood.Counts) latencies {
	l := latencies{Counts: counts}
	if len(arrivals) == 0 {
		return l
	}
	l.Worst = make([]float64, arrivals[len(arrivals)-1].Due/time.Second+1)
	all := make([]float64, len(arrivals))
	for i, a := range arrivals {
		all[i] = float64(a.Ended-a.Due) / float64(time.Millisecond)
		l.Worst[a.Due/time.Second] = max(l.Worst[a.Due/time.Second], all[i])
	}
	slices.Sort(all)
	l.P50, l.P99 = all[len(all)/2], all[len(all)*99/100]
	return l
}

func routeName(gateways int) string {
	switch gateways {
	case 0:
		return "direct connection"
	case 1:
		return "1 gateway"
	}
	return fmt.Sprint(gateways, " gateways")
}

func (r *overloadReport) print(w io.Writer) {
	verdicts := map[bool]string{true: "met", false: "MISSED"}
	fmt.Fprintf(w, "\n%s\nserver %s; a scan reads %d rows in %.1f ms of CPU time; phases of %d s\n",
		r.Machine, r.Server, r.ScanRows, r.ScanMillis, r.Config.PhaseSeconds)
	for _, s := range r.Scans {
		fmt.Fprintf(w, "\nRequests by key beside %d scanning clients, %s\n", scanningClients, routeName(s.Gateways))
		fmt.Fprintf(w, "  scans: %.0f a second; %s\n", s.ScansPerSecond, s.Scans)
		line := func(name string, l latencies) {
			fmt.Fprintf(w, "  %s: p50 %.1f ms, p99 %.1f ms; %s\n    worst by second: %.0f\n",
				name, l.P50, l.P99, l.Counts, l.Worst)
		}
		line("before the scans", s.Alone)
		line("same user", s.SameUser)
		line("other user", s.OtherUser)
		fast := max(s.SameUser.P99, s.OtherUser.P99) < goalP99Millis
		failures := s.SameUser.Counts.Errors() + s.OtherUser.Counts.Errors()
		fmt.Fprintf(w, "  goal of a p99 under %d ms without errors: %s\n",
			goalP99Millis, verdicts[fast && failures == 0])
	}
	for _, s := range r.Surges {
		recovery := "not normal again by the end"
		if s.Recovery != nil {
			recovery = fmt.Sprintf("normal again after %d s", *s.Recovery)
		}
		fmt.Fprintf(w, "\nSurge to %d times capacity, %s\n", surgeLoad, routeName(s.Gateways))
		fmt.Fprintf(w, "  useful throughput: %.0f %% of the capacity of %.0f a second; %s\n",
			100*s.Share, s.Capacity, recovery)
		fmt.Fprintf(w, "    by second: %v\n", slices.Collect(slices.Chunk(s.Useful, r.Config.PhaseSeconds)))
		fmt.Fprintf(w, "  attempts: %s\n  the generator was late by at most %s\n",
			s.Attempts, s.GeneratorLag.Round(time.Millisecond))
		if s.Gateways > 0 {
			recovered := s.Recovery != nil && *s.Recovery <= goalRecoverySeconds
			fmt.Fprintf(w, "  goal of over %.0f %%: %s; goal of recovery within %d s: %s\n",
				100*goalShare, verdicts[s.Share > goalShare], goalRecoverySeconds, verdicts[recovered])
		}
	}
}

// save writes the report as JSON and the plot as SVG into dir, and prints their paths.
func (r *overloadReport) save(dir string, w io.Writer) error {
	path, err := saveJSON(dir, r.Started.Format("overload-20060102-150405.json"), r)
	if err != nil {
		return err
	}
	plot := strings.TrimSuffix(path, ".json") + ".svg"
	if err := os.WriteFile(plot, []byte(r.plot()), 0o644); err != nil {
		return fmt.Errorf("save the plot: %w", err)
	}
	fmt.Fprintf(w, "\nFull results: %s\nPlot: %s\n", path, plot)
	return nil
}

// plot returns an SVG image of the useful throughput during each surge.
func (r *overloadReport) plot() string {
	// The edges of the plotted area, in pixels.
	const left, right, top, bottom = 60.0, 740.0, 56.0, 296.0
	phase := float64(r.Config.PhaseSeconds)
	highest := 1.1
	for _, s := range r.Surges {
		highest = max(highest, float64(slices.Max(s.Useful))/s.Capacity)
	}
	x := func(second float64) float64 { return left + (right-left)*second/(3*phase) }
	y := func(share float64) float64 { return bottom - (bottom-top)*share/highest }
	var svg strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&svg, format+"\n", args...) }
	label := func(x, y float64, anchor, text string) {
		add(`<text x="%.0f" y="%.0f" text-anchor="%s">%s</text>`, x, y, anchor, text)
	}
	add(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 360" font-family="sans-serif" font-size="13">`)
	// The background keeps the text readable on a dark page.
	add(`<rect width="760" height="360" fill="white"/>`)
	add(`<rect x="%.0f" y="%.0f" width="%.0f" height="%.0f" fill="#f2f2f2"/>`, x(phase), top, x(phase)-left, bottom-top)
	label(left, 22, "start", "Useful throughput, as a share of the server's capacity")
	for i, load := range []float64{normalLoad, surgeLoad, normalLoad} {
		label(x((float64(i)+0.5)*phase), top-8, "middle", fmt.Sprintf("arrivals at %g × capacity", load))
	}
	for share := 0.0; share <= highest; share += 0.2 {
		add(`<path d="M%.0f %.0fH%.0f" stroke="#d8d8d8"/>`, left, y(share), right)
		label(left-8, y(share)+4, "end", fmt.Sprintf("%.0f %%", 100*share))
	}
	for second := 0.0; second <= 3*phase; second += phase / 2 {
		label(x(second), bottom+20, "middle", fmt.Sprintf("%g s", second))
	}
	strokes := map[int]string{
		0: `stroke="#d55e00" stroke-dasharray="2 3"`, 1: `stroke="#0072b2"`,
		overloadGateways: `stroke="#009e73" stroke-dasharray="8 3"`,
	}
	for i, s := range r.Surges {
		var points []string
		for second, n := range s.Useful {
			points = append(points, fmt.Sprintf("%.0f,%.0f", x(float64(second)+0.5), y(float64(n)/s.Capacity)))
		}
		add(`<polyline points="%s" fill="none" stroke-width="2" %s/>`, strings.Join(points, " "), strokes[s.Gateways])
		legend := left + 170*float64(i)
		add(`<path d="M%.0f %.0fh30" stroke-width="2" %s/>`, legend, bottom+44, strokes[s.Gateways])
		label(legend+38, bottom+48, "start", routeName(s.Gateways))
	}
	add(`</svg>`)
	return svg.String()
}
