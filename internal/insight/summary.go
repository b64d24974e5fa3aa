package insight

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// MaxSummaryRows limits the rows of a batch and of a bucket.
	MaxSummaryRows = 500
	// otherUsers is the user of a row that sums a digest's minor users and databases.
	otherUsers = "(others)"
	// unplanned is the plan type of a statement that failed before it had a plan.
	unplanned = "none"
)

type rowKey struct {
	digest         uint64
	user, database string
}

func keyOf(row *gatewayv1.SummaryRow) rowKey {
	return rowKey{row.GetDigest(), row.GetUser(), row.GetDatabase()}
}

// Sum merges statistics. The zero value is empty. It never modifies its inputs.
type Sum struct {
	rows         map[rowKey]*gatewayv1.SummaryRow
	omittedCalls uint64
	omittedNanos int64
}

// Add adds a summary, which may be nil.
func (s *Sum) Add(summary *gatewayv1.Summary) {
	s.Omit(summary.GetOmittedCalls(), summary.GetOmittedNanos())
	for _, row := range summary.GetRows() {
		s.AddRow(row)
	}
}

// Omit counts statements whose digests are not known.
func (s *Sum) Omit(calls uint64, nanos int64) {
	s.omittedCalls += calls
	s.omittedNanos += nanos
}

// AddRow adds the statistics of one digest, user and database.
func (s *Sum) AddRow(in *gatewayv1.SummaryRow) {
	out := s.rows[keyOf(in)]
	if out == nil {
		if s.rows == nil {
			s.rows = map[rowKey]*gatewayv1.SummaryRow{}
		}
		s.rows[keyOf(in)] = proto.CloneOf(in)
		return
	}
	out.Calls = new(out.GetCalls() + in.GetCalls())
	out.Errors = new(out.GetErrors() + in.GetErrors())
	out.RowsReturned = new(out.GetRowsReturned() + in.GetRowsReturned())
	out.RowsAffected = new(out.GetRowsAffected() + in.GetRowsAffected())
	out.Shards = new(out.GetShards() + in.GetShards())
	out.TotalNanos = new(out.GetTotalNanos() + in.GetTotalNanos())
	out.MaxNanos = new(max(out.GetMaxNanos(), in.GetMaxNanos()))
	out.FirstSeen = new(min(out.GetFirstSeen(), in.GetFirstSeen()))
	later := in.GetLastSeen() > out.GetLastSeen()
	if later {
		out.LastSeen = in.LastSeen
	}
	if in.LastErrno != nil && (later || out.LastErrno == nil) {
		out.LastErrno = in.LastErrno
	}
	if in.GetPlanType() != unplanned && (later || out.GetPlanType() == unplanned) {
		out.PlanType = in.PlanType
	}
	var latency Histogram
	latency.Merge(out.GetLatency())
	latency.Merge(in.GetLatency())
	out.Latency = latency.Counts()
}

// Summary returns the sum in at most limit rows, without losing any call from the totals. The
// result shares its rows with s.
//
// A statement that runs in thousands of databases is minor in each. The rows that do not fit are
// therefore first merged by digest, and a fifth of the limit is kept for the results.
func (s *Sum) Summary(limit int) *gatewayv1.Summary {
	out := &gatewayv1.Summary{Rows: slices.Collect(maps.Values(s.rows))}
	omitted := Sum{omittedCalls: s.omittedCalls, omittedNanos: s.omittedNanos}
	if len(out.Rows) > limit {
		var named []*gatewayv1.SummaryRow
		var byDigest Sum
		for _, row := range byImportance(out.Rows) {
			if len(named) < limit*4/5 && row.GetUser() != otherUsers {
				named = append(named, row)
				continue
			}
			row = proto.CloneOf(row)
			row.User = new(otherUsers)
			row.Database = nil
			byDigest.AddRow(row)
		}
		out.Rows = named
		for _, row := range byImportance(slices.Collect(maps.Values(byDigest.rows))) {
			if len(out.Rows) < limit {
				out.Rows = append(out.Rows, row)
			} else {
				omitted.Omit(row.GetCalls(), row.GetTotalNanos())
			}
		}
	}
	slices.SortFunc(out.Rows, compareKeys) // equal texts become neighbors, which compress well
	out.OmittedCalls = &omitted.omittedCalls
	out.OmittedNanos = &omitted.omittedNanos
	return out
}

func compareKeys(a, b *gatewayv1.SummaryRow) int {
	if a.GetDigest() != b.GetDigest() {
		return cmp.Compare(a.GetDigest(), b.GetDigest())
	}
	return cmp.Or(cmp.Compare(a.GetUser(), b.GetUser()), cmp.Compare(a.GetDatabase(), b.GetDatabase()))
}

// byImportance sorts rows by their best rank in any of the orders that a reader is likely to
// choose. Ranking by time alone would lose a statement that fails at once.
func byImportance(rows []*gatewayv1.SummaryRow) []*gatewayv1.SummaryRow {
	measures := []func(*gatewayv1.SummaryRow) uint64{
		func(r *gatewayv1.SummaryRow) uint64 { return uint64(r.GetTotalNanos()) },
		func(r *gatewayv1.SummaryRow) uint64 { return uint64(r.GetMaxNanos()) },
		func(r *gatewayv1.SummaryRow) uint64 { return r.GetRowsReturned() + r.GetRowsAffected() },
		(*gatewayv1.SummaryRow).GetCalls,
		(*gatewayv1.SummaryRow).GetErrors,
	}
	best := make(map[*gatewayv1.SummaryRow]int, len(rows))
	for _, row := range rows {
		best[row] = len(rows)
	}
	slices.SortFunc(rows, compareKeys) // the stable sorts below then break ties alike in every minute
	for _, measure := range measures {
		ranked := slices.Clone(rows)
		slices.SortStableFunc(ranked, func(a, b *gatewayv1.SummaryRow) int {
			return cmp.Compare(measure(b), measure(a))
		})
		for rank, row := range ranked {
			if measure(row) > 0 {
				best[row] = min(best[row], rank)
			}
		}
	}
	slices.SortStableFunc(rows, func(a, b *gatewayv1.SummaryRow) int { return cmp.Compare(best[a], best[b]) })
	return rows
}

// encodeWithin compresses the message that build returns for a number of rows per summary. It
// lowers that number until the result has at most maxBytes.
func encodeWithin(maxBytes int, build func(rows int) proto.Message) ([]byte, error) {
	for rows := MaxSummaryRows; ; rows = rows * 3 / 4 {
		plain, err := proto.Marshal(build(rows))
		if err != nil {
			return nil, fmt.Errorf("encode query digests: %w", err)
		}
		value, err := topo.Compress(plain)
		if err != nil || len(value) <= maxBytes {
			return value, err
		}
		if rows == 0 {
			return nil, fmt.Errorf("encode query digests: their totals alone exceed %d bytes", maxBytes)
		}
	}
}
