package rows

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"text/tabwriter"
	"time"
)

// Report holds the results of a run.
type Report struct {
	Started time.Time `json:"started"`
	Machine string    `json:"machine"`
	Config  Config    `json:"config"`
	Samples []Sample  `json:"samples"`
}

// baselines maps each measurement to the one it is compared with.
func baselines() map[string]string {
	return map[string]string{
		Copy: Floor, Merge: Copy, Dump: Floor, CatchUp: Backlog, Mixed: MixedBacklog, Compare: Checksum, Busy: Idle,
	}
}

func (r *Report) rates(what string) []float64 {
	var out []float64
	for _, s := range r.Samples {
		if s.What == what {
			out = append(out, s.Rate)
		}
	}
	return out
}

// ratio returns the median per-round ratio.
func (r *Report) ratio(what, to string) float64 {
	a, b := r.rates(what), r.rates(to)
	var out []float64
	for i := range min(len(a), len(b)) {
		out = append(out, a[i]/b[i])
	}
	return median(out)
}

func median(v []float64) float64 {
	s := slices.Sorted(slices.Values(v))
	n := len(s)
	return (s[(n-1)/2] + s[n/2]) / 2
}

// Print writes the result table.
func (r *Report) Print(w io.Writer) {
	fmt.Fprintf(w,
		"\n%s\n%s, %d rows of about 200 bytes from one shard to two, a backlog of %d changes in transactions of %d, "+
			"%d concurrent writes/s (none for the baselines); binlog and commit flushed to disk\n\n",
		r.Machine, r.Config.Flavor, r.Config.Rows, r.Config.Changes, perTxn, r.Config.Writes)
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, "measurement\tper second\tmin-max\tratio")
	for _, what := range []string{
		Copy, Merge, Dump, Floor, Compare, Checksum, CatchUp, Backlog, Mixed, MixedBacklog, Written, Idle, Busy, Memory,
	} {
		v := r.rates(what)
		if len(v) == 0 {
			continue
		}
		ratio := "-"
		if to := baselines()[what]; to != "" && len(r.rates(to)) > 0 {
			ratio = fmt.Sprintf("%.2f x %s", r.ratio(what, to), to)
		}
		fmt.Fprintf(tw, "%s\t%.0f\t%.0f-%.0f\t%s\n", what, median(v), slices.Min(v), slices.Max(v), ratio)
	}
	_ = tw.Flush()
}

// Save writes the report as JSON and returns the file's path.
func (r *Report) Save(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("save results: %w", err)
	}
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return "", fmt.Errorf("save results: %w", err)
	}
	path := filepath.Join(dir, r.Started.Format("2006-01-02T150405")+"-rows-"+r.Config.Flavor+".json")
	return path, os.WriteFile(path, append(b, '\n'), 0o644)
}
