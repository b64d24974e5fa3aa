package mirror

import (
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/gateway/session"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/rehearsal/compare"
)

const (
	// maxDigests limits the digests of a report. Beyond it, the totals still count every statement,
	// and maxFailedDigests more are kept for differences and refusals.
	maxDigests       = 1000
	maxFailedDigests = 100
	// Lengths of the texts in an example.
	maxExampleStatement = 4096
	maxExampleRow       = 512
)

// kind is what has become of a sample.
type kind uint8

const (
	// ignored samples are outside the rehearsal.
	ignored kind = iota
	equal
	different
	refused
	planned
	skipped
	// A mismatch is a difference or a refusal that has yet to be confirmed.
	mismatch
	kinds
)

// outcome is a kind with its details.
type outcome struct {
	kind       kind
	reason     string // why it was skipped
	err        error  // of the other side
	difference compare.Difference

	isTimed                bool
	servingTook, otherTook time.Duration
}

type counts [kinds]uint64

func (c *counts) proto() *rehearsalv1.Counts {
	return &rehearsalv1.Counts{
		Equal: new(c[equal]), Different: new(c[different]), Refused: new(c[refused]), Planned: new(c[planned]),
		Skipped: new(c[skipped]), Unconfirmed: new(c[mismatch]),
	}
}

type digestKey struct {
	id       uint64
	database string
}

type digestTally struct {
	text             string
	counts           counts
	skipReason, code *string
	example          *rehearsalv1.Example
	serving, other   insight.Histogram
}

// tally counts the outcomes of a run. It is safe for concurrent use.
type tally struct {
	dropped atomic.Uint64

	mu      sync.Mutex
	totals  counts
	digests map[digestKey]*digestTally
}

// add counts the first outcome of a sample.
func (t *tally) add(sample *session.Sample, o outcome) {
	if o.kind == ignored {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if d := t.count(sample, o); d != nil && o.isTimed {
		d.serving.Add(o.servingTook)
		d.other.Add(o.otherTook)
	}
}

// resolve replaces the mismatch of a sample with its final outcome.
func (t *tally) resolve(sample *session.Sample, o outcome) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.totals[mismatch]--
	// The digest may have found no room at first.
	if d := t.count(sample, o); d != nil && d.counts[mismatch] > 0 {
		d.counts[mismatch]--
	}
}

// count returns the sample's digest, or nil if there is no room for it. The caller must hold t.mu.
func (t *tally) count(sample *session.Sample, o outcome) *digestTally {
	t.totals[o.kind]++
	failed := o.kind == different || o.kind == refused
	key := digestKey{sample.Shape.ID, sample.Database}
	d := t.digests[key]
	if d == nil {
		hasRoom := len(t.digests) < maxDigests || failed && len(t.digests) < maxDigests+maxFailedDigests
		if !hasRoom {
			return nil
		}
		if t.digests == nil {
			t.digests = map[digestKey]*digestTally{}
		}
		d = &digestTally{text: sample.Shape.Text}
		t.digests[key] = d
	}
	d.counts[o.kind]++
	if o.kind == skipped {
		d.skipReason = new(o.reason)
	}
	if o.kind == refused {
		d.code = new(codeOf(o.err))
	}
	if failed && d.example == nil {
		d.example = exampleOf(sample, o)
	}
	return d
}

func exampleOf(sample *session.Sample, o outcome) *rehearsalv1.Example {
	detail := o.difference.What
	if o.err != nil {
		detail = rowdata.Reveal(o.err)
	}
	return &rehearsalv1.Example{
		Statement: new(clip(string(sample.SQL), maxExampleStatement)), Detail: new(clip(detail, maxExampleStatement)),
		ServingRows: formatRows(o.difference.InA), OtherRows: formatRows(o.difference.InB),
	}
}

// clip returns a text that protobuf accepts.
func clip(text string, length int) string { return strings.ToValidUTF8(prose.Clip(text, length), "?") }

func formatRows(rows []compare.Row) (texts []string) {
	for _, row := range rows {
		values := make([]string, len(row))
		for i, value := range row {
			values[i] = "NULL"
			if value != nil {
				values[i] = strconv.Quote(string(value[:min(len(value), maxExampleRow)]))
			}
		}
		texts = append(texts, clip("("+strings.Join(values, ", ")+")", maxExampleRow))
	}
	return texts
}

func (t *tally) report(withDigests bool) *rehearsalv1.Report {
	t.mu.Lock()
	defer t.mu.Unlock()
	report := &rehearsalv1.Report{Totals: t.totals.proto()}
	report.Totals.Dropped = new(t.dropped.Load())
	if !withDigests {
		return report
	}
	for key, d := range t.digests {
		report.Digests = append(report.Digests, &rehearsalv1.Digest{
			Digest: new(insight.FormatDigest(key.id)), Database: new(clip(key.database, maxExampleRow)),
			Text: new(d.text), Counts: d.counts.proto(), SkipReason: d.skipReason, Error: d.code, Example: d.example,
			Serving: &rehearsalv1.Latency{Buckets: d.serving.Counts()},
			Other:   &rehearsalv1.Latency{Buckets: d.other.Counts()},
		})
	}
	return report
}
