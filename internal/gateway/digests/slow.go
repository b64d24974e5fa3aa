package digests

import (
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/insight"
)

const (
	maxSlowQueries = 256
	// In an outage every statement is slow, so the process log gets them at a limited rate.
	slowLinesPerSecond, slowLineBurst = 20, 200
)

type slowLog struct {
	count prometheus.Counter
	lines *rate.Limiter

	mu      sync.Mutex
	latest  []*controlv1.SlowQuery // oldest first
	omitted int                    // from the process log since its last line
}

func newSlowLog() slowLog {
	return slowLog{
		lines: rate.NewLimiter(slowLinesPerSecond, slowLineBurst),
		count: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "pelorus_gateway_slow_queries_total", Help: "Client statements that exceeded --slow-query-time.",
		}),
	}
}

func (l *slowLog) add(log *slog.Logger, s *Statement, took time.Duration, at time.Time) {
	shape := s.Recorded()
	q := &controlv1.SlowQuery{
		Time: timestamppb.New(at), Duration: durationpb.New(took), Digest: new(insight.FormatDigest(shape.ID)),
		User: new(validText(s.User)), Keyspace: new(validText(s.Database)), Text: new(shape.Text),
		PlanType: new(s.Type.String()), RowsReturned: new(s.Returned), RowsAffected: new(s.Affected),
		Shards: new(uint32(len(s.Shards))), ConnectionId: new(s.Connection), ClientHost: new(s.Host),
	}
	attrs := []any{
		"took", took.Round(time.Microsecond), "digest", q.GetDigest(), "user", s.User, "keyspace", s.Database,
		"client", s.Host, "conn", s.Connection, "plan_type", q.GetPlanType(), "shards", len(s.Shards),
		"rows_returned", s.Returned, "rows_affected", s.Affected, "query", shape.Text,
	}
	if s.Errno != 0 {
		q.Errno, attrs = new(uint32(s.Errno)), append(attrs, "errno", s.Errno)
	}
	if s.TraceID != "" {
		q.TraceId, attrs = new(s.TraceID), append(attrs, "trace_id", s.TraceID)
	}
	l.count.Inc()
	logged := l.lines.Allow()
	l.mu.Lock()
	l.latest = last(append(l.latest, q), maxSlowQueries)
	if !logged {
		l.omitted++
	} else if l.omitted > 0 {
		attrs, l.omitted = append(attrs, "omitted_before", l.omitted), 0
	}
	l.mu.Unlock()
	if logged {
		log.Info("slow query", attrs...)
	}
}

// SlowQueries returns copies of the latest slow queries, oldest first.
func (r *Recorder) SlowQueries() (out []*controlv1.SlowQuery) {
	r.slow.mu.Lock()
	latest := r.slow.latest
	r.slow.mu.Unlock()
	for _, q := range latest {
		out = append(out, proto.CloneOf(q))
	}
	return out
}
