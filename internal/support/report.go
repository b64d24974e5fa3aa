// Package support makes support bundles. See docs/guides/support-bundle.md.
//
// Each process serves a report about itself. A control node streams all reports and the cluster's
// state to the CLI, which writes the archive. Text is redacted by the process that reads it first.
package support

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"runtime/pprof"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
)

// maxReportBytes allows for the report of a control node whose Inbox is full.
const maxReportBytes = 48 << 20

// Entry is a file of a bundle, or the reason why a file or directory is missing.
type Entry struct {
	// Name is a relative path with slashes.
	Name    string `json:"name"`
	Text    string `json:"text,omitempty"`
	Missing string `json:"missing,omitempty"`
}

// NewEntry returns a file with text that is already redacted, or a missing one if err is not nil.
func NewEntry(name, text string, err error) Entry {
	if err != nil {
		return Entry{Name: name, Missing: Redact(err.Error())}
	}
	return Entry{Name: name, Text: text}
}

// Reporter describes the running process.
type Reporter struct {
	// Log must come from NewLogger. Otherwise the log is reported as missing.
	Log     *slog.Logger
	Metrics prometheus.Gatherer
	// Extra returns the entries that only this role has. It may be nil.
	Extra func(ctx context.Context, logBytes int) []Entry
}

// Report returns the goroutines, metrics and heap profile, and about the last logBytes of each log.
func (r Reporter) Report(ctx context.Context, logBytes int) []Entry {
	var stacks strings.Builder
	// Level 2 would print the arguments of functions, which can be row values.
	err := pprof.Lookup("goroutine").WriteTo(&stacks, 1)
	entries := []Entry{
		recentLog(r.Log, logBytes), NewEntry("goroutines.txt", stacks.String(), err), r.metrics(),
		{Name: "heap.txt", Text: heapProfile()},
	}
	if r.Extra != nil {
		entries = append(entries, r.Extra(ctx, logBytes)...)
	}
	return entries
}

func (r Reporter) metrics() Entry {
	var text strings.Builder
	gathered, err := r.Metrics.Gather()
	for _, metric := range gathered {
		_, writeErr := expfmt.MetricFamilyToText(&text, metric)
		err = errors.Join(err, writeErr)
	}
	return NewEntry("metrics.txt", text.String(), err)
}

// ServeHTTP serves the report as a JSON array. The parameter log_bytes is optional.
func (r Reporter) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	logBytes, err := strconv.Atoi(req.URL.Query().Get("log_bytes"))
	if err != nil || logBytes <= 0 {
		logBytes = MaxLogBytes
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(r.Report(req.Context(), min(logBytes, MaxLogBytes))) // the client may have left
}

// Client sends HTTP requests with the caller's credentials.
type Client interface {
	Do(*http.Request) (*http.Response, error)
}

// FetchReport returns the report of the process at HOST:PORT. header may be nil.
func FetchReport(ctx context.Context, client Client, addr string, header http.Header, logBytes int) ([]Entry, error) {
	body, err := get(ctx, client, fmt.Sprintf("http://%s/diagnostics?log_bytes=%d", addr, logBytes), header)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	var entries []Entry
	if err := json.NewDecoder(io.LimitReader(body, maxReportBytes)).Decode(&entries); err != nil {
		return nil, fmt.Errorf("read the report of %s: %w", addr, err)
	}
	return entries, nil
}

func get(ctx context.Context, client Client, url string, header http.Header) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	if header != nil {
		req.Header = header
	}
	res, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	if res.StatusCode == http.StatusOK {
		return res.Body, nil
	}
	defer res.Body.Close()
	if res.StatusCode == http.StatusNotFound {
		return nil, fmt.Errorf("%s does not serve %s", req.URL.Host, req.URL.Path)
	}
	var refusal struct{ Message string }
	_ = json.NewDecoder(io.LimitReader(res.Body, 4<<10)).Decode(&refusal) // a proxy sends only a status
	return nil, fmt.Errorf("%s answers %s: %s", req.URL.Host, res.Status, refusal.Message)
}
