package digests

import (
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// validText returns text that protobuf and Prometheus accept.
func validText(s string) string { return strings.ToValidUTF8(s, "?") }

// Sample is a statement of a digest, with invented values.
type Sample struct {
	*Shape
	Database string
	Mode     parse.Mode
	Type     plan.Type
}

// Sample returns the digest's latest statement in database, or in any database if that is "".
func (r *Recorder) Sample(id uint64, database string) (s Sample, ok bool) {
	st, latest := &r.stripes[id%stripes], int64(0)
	st.mu.Lock()
	defer st.mu.Unlock()
	for k, e := range st.entries {
		inDatabase := database == "" || k.database == database
		if k.id == id && inDatabase && e.last > latest {
			s, ok = Sample{e.shape, k.database, e.mode, e.typ}, true
			latest = e.last
		}
	}
	return s, ok
}

// Digests implements InsightService.GetDigests. It calls advise for each digest with details.
func (r *Recorder) Digests(
	req *gatewayv1.GetDigestsRequest, advise func(Sample) []*controlv1.VindexAdvice,
) *gatewayv1.GetDigestsResponse {
	filter, search, details := req.GetFilter(), strings.ToLower(req.GetFilter().GetSearch()), map[string]bool{}
	for _, digest := range req.GetDetails() {
		details[digest] = true
	}
	res := &gatewayv1.GetDigestsResponse{Evicted: new(uint64(0))}
	var keys []key
	var e entry
	for i := range r.stripes {
		st := &r.stripes[i]
		st.mu.Lock()
		*res.Evicted += st.evicted
		keys = keys[:0]
		for k := range st.entries {
			keys = append(keys, k)
		}
		st.mu.Unlock()
		for _, k := range keys { // statements wait for at most one copy
			digest := insight.FormatDigest(k.id)
			requested := len(details) == 0 || details[digest]
			if !requested || !insight.Matches(filter, digest, k.user, k.database) {
				continue
			}
			if !st.copyEntry(k, &e) { // it was evicted meanwhile
				continue
			}
			matchesType := filter.GetPlanType() == "" || filter.GetPlanType() == e.typ.String()
			matchesText := search == "" || strings.Contains(strings.ToLower(e.shape.Text), search)
			if !matchesType || !matchesText {
				continue
			}
			d := e.report(k)
			if len(details) > 0 {
				d.Totals.Text, d.Totals.Advice = new(e.shape.Text), advise(Sample{e.shape, k.database, e.mode, e.typ})
				if filter.GetHistory() {
					d.Minutes = e.history()
				}
			}
			res.Digests = append(res.Digests, d)
		}
	}
	return res
}

func (st *stripe) copyEntry(k key, to *entry) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	e := st.entries[k]
	if e != nil {
		*to = *e
	}
	return e != nil
}

func (e *entry) report(k key) *gatewayv1.Digest {
	t := e.earlier
	t.merge(&e.recent)
	totals := &controlv1.QueryDigest{
		Digest: new(insight.FormatDigest(k.id)), User: new(validText(k.user)), Keyspace: new(validText(k.database)),
		PlanType: new(t.typ.String()), Calls: new(t.calls), Errors: new(t.errors),
		TotalTime: durationpb.New(t.total), Max: durationpb.New(t.longest),
		RowsReturned: new(t.returned), RowsAffected: new(t.affected), Shards: new(t.shards),
		FirstSeen: timestamppb.New(time.Unix(0, t.first)), LastSeen: timestamppb.New(time.Unix(0, t.last)),
	}
	if t.errno != 0 {
		totals.LastErrno = new(uint32(t.errno))
	}
	return &gatewayv1.Digest{Totals: totals, Latency: t.latency.Counts()}
}

func (e *entry) history() (out []*gatewayv1.Minute) {
	for _, m := range e.minutes {
		if m.calls > 0 {
			out = append(out, &gatewayv1.Minute{
				Number: &m.number, Calls: new(uint64(m.calls)), Errors: new(uint64(m.errors)),
				TotalNanos: new(int64(m.total)), MaxNanos: new(int64(m.longest)),
			})
		}
	}
	return out
}
