package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// report holds the results of a run.
type report struct {
	Started       time.Time    `json:"started"`
	Machine       string       `json:"machine"`
	Server        string       `json:"server"`
	RouterVersion string       `json:"router,omitempty"`
	Config        *config      `json:"config"`
	Rows          []row        `json:"summary"`
	Goals         []goalResult `json:"goals,omitempty"`
	RSS           []memory     `json:"memory"`
	Samples       []sample     `json:"samples"`
}

// row summarizes one target under one workload. Ratios are medians of per-round ratios, so that
// noise within a round cancels out.
type row struct {
	Workload  string  `json:"workload"`
	Mode      string  `json:"mode"`
	Threads   int     `json:"threads"`
	Target    string  `json:"target"`
	Median    float64 `json:"queries_per_second_median"`
	Min       float64 `json:"queries_per_second_min"`
	Max       float64 `json:"queries_per_second_max"`
	ToDirect  float64 `json:"to_direct,omitempty"`
	ToRouter  float64 `json:"to_router,omitempty"`
	ToMulti   float64 `json:"to_multi,omitempty"` // for targetShards only
	P95       float64 `json:"p95_milliseconds"`
	ProxyCPU  float64 `json:"proxy_cpu_seconds_per_million"`
	ServerCPU float64 `json:"server_cpu_seconds_per_million"`
}

// goal is the throughput, relative to Router, that text point selects should reach.
type goal struct {
	target  string
	threads int
	ratio   float64
}

func goals() []goal {
	return []goal{{targetPlain, 8, 1.15}, {targetPlain, 32, 1.05}, {targetShards, 8, 0.95}, {targetShards, 32, 0.75}}
}

// goalResult records whether a goal was met.
type goalResult struct {
	Target  string  `json:"target"`
	Threads int     `json:"threads"`
	Want    float64 `json:"want"`
	Got     float64 `json:"got"`
	Met     bool    `json:"met"`
}

// summarize computes the summary rows and goal results from the samples.
func (r *report) summarize() {
	r.Rows, r.Goals = nil, nil
	for _, load := range r.Config.Workloads {
		for _, mode := range r.Config.Modes {
			for _, threads := range r.Config.Threads {
				for _, t := range r.Config.Targets {
					if rw, ok := r.row(load, mode, threads, t); ok {
						r.Rows = append(r.Rows, rw)
					}
				}
			}
		}
	}
	for _, p := range goals() {
		for _, rw := range r.Rows {
			if rw.Workload == "point_select" && rw.Mode == modeText && rw.Target == p.target &&
				rw.Threads == p.threads && rw.ToRouter > 0 {
				r.Goals = append(r.Goals, goalResult{p.target, p.threads, p.ratio, rw.ToRouter, rw.ToRouter >= p.ratio})
			}
		}
	}
}

func (r *report) row(load, mode string, threads int, target string) (row, bool) {
	samplesOf := func(name string) []sample {
		var out []sample
		for _, s := range r.Samples {
			if s.Workload == load && s.Mode == mode && s.Threads == threads && s.Target == name {
				out = append(out, s)
			}
		}
		return out
	}
	samples := samplesOf(target)
	if len(samples) == 0 {
		return row{}, false
	}
	get := func(f func(*sample) float64) []float64 {
		out := make([]float64, len(samples))
		for i := range samples {
			out[i] = f(&samples[i])
		}
		return out
	}
	qps := get(func(s *sample) float64 { return s.QPS })
	var multi []sample
	if target == targetShards {
		multi = samplesOf(targetMulti)
	}
	return row{
		ToMulti:  ratio(samples, multi),
		Workload: load, Mode: mode, Threads: threads, Target: target,
		Median: median(qps), Min: slices.Min(qps), Max: slices.Max(qps),
		ToDirect: ratio(samples, samplesOf(targetDirect)), ToRouter: ratio(samples, samplesOf(targetRouter)),
		P95:       median(get(func(s *sample) float64 { return s.P95 })),
		ProxyCPU:  median(get(func(s *sample) float64 { return s.ProxyCPU })),
		ServerCPU: median(get(func(s *sample) float64 { return s.ServerCPU })),
	}, true
}

// ratio returns the median per-round ratio, or 0 if no round has both samples.
func ratio(samples, other []sample) float64 {
	var out []float64
	for _, m := range samples {
		for _, o := range other {
			if o.Round == m.Round && o.QPS > 0 {
				out = append(out, m.QPS/o.QPS)
			}
		}
	}
	if len(out) == 0 {
		return 0
	}
	return median(out)
}

// median returns the median of a non-empty slice.
func median(v []float64) float64 {
	s := slices.Sorted(slices.Values(v))
	n := len(s)
	return (s[(n-1)/2] + s[n/2]) / 2
}

// print writes the tables.
func (r *report) print(w io.Writer) {
	fmt.Fprintf(w,
		"\n%s\nserver %s, no replicas, no semi-sync, binlog and commit flushed to disk; %d rows in one table\n",
		r.Machine, r.Server, r.Config.Rows)
	if r.RouterVersion != "" {
		fmt.Fprintf(w, "router %s; both proxies reach the server over TCP; TLS on both sides: %v\n",
			r.RouterVersion, r.Config.TLS)
	} else if r.Config.Flavor == flavorMariaDB {
		fmt.Fprintln(w, "MySQL Router does not support MariaDB: comparing with direct connections only")
	}
	fmt.Fprintf(w, "%d rounds of %d s; ratios are medians of the rounds' ratios; CPU is seconds per million queries\n",
		r.Config.Rounds, r.Config.Seconds)
	if len(r.Samples) > 0 {
		others := make([]float64, len(r.Samples))
		for i := range r.Samples {
			others[i] = r.Samples[i].Others
		}
		fmt.Fprintf(w, "other processes used %.0f %% of the machine meanwhile (median; at most %.0f %%)\n\n",
			median(others), slices.Max(others))
	}
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw,
		"workload\tmode\tthreads\ttarget\tqueries/s\tmin-max\tx direct\tx router\tx multi\tp95 ms\t"+
			"proxy CPU\tserver CPU")
	for _, rw := range r.Rows {
		fmt.Fprintf(tw, "%s\t%s\t%d\t%s\t%.0f\t%.0f-%.0f\t%s\t%s\t%s\t%.2f\t%s\t%.1f\n",
			rw.Workload, rw.Mode, rw.Threads, rw.Target,
			rw.Median, rw.Min, rw.Max, optional(rw.ToDirect), optional(rw.ToRouter), optional(rw.ToMulti), rw.P95,
			optional(rw.ProxyCPU), rw.ServerCPU)
	}
	fmt.Fprintln(tw)
	_ = tw.Flush()
	var mem []string
	for _, m := range r.RSS {
		mem = append(mem, fmt.Sprintf("%s %.0f", m.Process, m.MB))
	}
	fmt.Fprintf(w, "resident memory at the end, MiB: %s\n", strings.Join(mem, ", "))
	if len(r.Goals) > 0 {
		fmt.Fprintln(w, "\nGoals: text point select throughput relative to Router")
	}
	for _, p := range r.Goals {
		word := "met"
		if !p.Met {
			word = "MISSED"
		}
		fmt.Fprintf(w, "  %-10s %2d threads: %.2f, goal %.2f: %s\n", p.Target, p.Threads, p.Got, p.Want, word)
	}
}

func optional(v float64) string {
	if v == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f", v)
}

// save writes the report as JSON and returns the file's path.
func (r *report) save(dir string) (string, error) {
	return saveJSON(dir, r.Started.Format("2006-01-02T150405")+"-"+r.Config.Flavor+".json", r)
}

func saveJSON(dir, name string, r any) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("save results: %w", err)
	}
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return "", fmt.Errorf("save results: %w", err)
	}
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, append(b, '\n'), 0o644); err != nil {
		return "", fmt.Errorf("save results: %w", err)
	}
	return path, nil
}
