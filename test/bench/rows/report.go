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

// Report is the document that a run leaves.
type Report struct {
	Started time.Time `json:"started"`
	Machine string    `json:"machine"`
	Config  Config    `json:"config"`
	Samples []Sample  `json:"samples"`
}

// aim is what a measurement is to reach, or with most to stay under; to is the measurement it is set in relation to.
type aim struct {
	what string
	want float64
	most bool
	to   string
}

func aims() []aim {
	return []aim{
		{what: Copy, want: 150_000}, {what: Compare, want: 700_000}, {what: CatchUp, want: 50_000}, {what: Mixed, want: 50_000},
		{what: Busy, want: 0.7, to: Idle}, {what: Memory, want: 300, most: true},
	}
}

// peers are what is compared with what.
func peers() map[string]string {
	return map[string]string{Copy: Dump, Compare: Checksum, Busy: Idle}
}

func (r *Report) of(what string) []float64 {
	var out []float64
	for _, s := range r.Samples {
		if s.What == what {
			out = append(out, s.Rate)
		}
	}
	return out
}

// ratio is the median of the rounds' ratios.
func (r *Report) ratio(what, to string) float64 {
	a, b := r.of(what), r.of(to)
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

// Print writes the table, and what became of the aims.
func (r *Report) Print(w io.Writer) {
	fmt.Fprintf(w, "\n%s\n%s, %d rows of about 200 bytes from one shard to two, a backlog of %d changes in transactions of %d, %d writes/s meanwhile (not for the peers); binlog and commit flushed to disk\n\n",
		r.Machine, r.Config.Flavor, r.Config.Rows, r.Config.Changes, perTxn, r.Config.Writes)
	tw := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(tw, "what\tper second\tmin-max\tx peer")
	for _, what := range []string{Copy, Dump, Floor, Compare, Checksum, CatchUp, Mixed, Written, Idle, Busy, Memory} {
		v := r.of(what)
		if len(v) == 0 {
			continue
		}
		ratio := "-"
		if to := peers()[what]; to != "" && len(r.of(to)) > 0 {
			ratio = fmt.Sprintf("%.2f", r.ratio(what, to))
		}
		fmt.Fprintf(tw, "%s\t%.0f\t%.0f-%.0f\t%s\n", what, median(v), slices.Min(v), slices.Max(v), ratio)
	}
	_ = tw.Flush()
	if len(r.of(Floor)) > 0 {
		fmt.Fprintf(w, "\nThe copy has %.2f of the speed that the targets have alone.\n", r.ratio(Copy, Floor))
	}
	fmt.Fprintln(w, "\nAims")
	for _, a := range aims() {
		v := r.of(a.what)
		if len(v) == 0 {
			continue
		}
		got, word := median(v), "held"
		if a.to != "" {
			got = r.ratio(a.what, a.to)
		}
		if (got < a.want) != a.most {
			word = "NOT HELD"
		}
		fmt.Fprintf(w, "  %-36s %.4g, aim %.4g: %s\n", a.what, got, a.want, word)
	}
}

// Save writes the report as JSON and returns the file's path.
func (r *Report) Save(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("save the figures: %w", err)
	}
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return "", fmt.Errorf("save the figures: %w", err)
	}
	path := filepath.Join(dir, r.Started.Format("2006-01-02T150405")+"-rows-"+r.Config.Flavor+".json")
	return path, os.WriteFile(path, append(b, '\n'), 0o644)
}
