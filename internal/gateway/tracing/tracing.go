// Package tracing creates the OpenTelemetry traces of a gateway's statements. A statement's span
// has a child for each query on a shard, each temporary table of a gather, and each step of an
// atomic commit. Spans contain no literals.
//
// A statement continues the trace in a comment such as /*traceparent='00-...-...-01'*/. The value
// is that of W3C Trace Context, and the comment has the format of sqlcommenter.
package tracing

import (
	"bytes"
	"context"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Tracer creates the spans of statements. A nil Tracer traces nothing. It is safe for concurrent
// use.
type Tracer struct {
	exporter *traces.Exporter
	rate     float64
}

// Open returns a Tracer, or nil if tracing is off. rate is the fraction of the statements without a
// traceparent that it traces.
func Open(ctx context.Context, cfg traces.Config, rate float64, log *slog.Logger) (*Tracer, error) {
	exporter, err := traces.Open(ctx, cfg, "gateway", log)
	if exporter == nil {
		return nil, err
	}
	return &Tracer{exporter: exporter, rate: rate}, nil
}

// Close exports the remaining spans.
func (t *Tracer) Close() {
	if t != nil {
		t.exporter.Close()
	}
}

// Span is the span of a statement. A nil Span records nothing.
type Span struct {
	tracer trace.Tracer
	ctx    context.Context
	span   trace.Span
}

// Start returns the span for a statement with the given slots, or nil if it is not sampled. It then
// does not allocate.
func (t *Tracer) Start(sql []byte, slots []parse.Slot) *Span {
	if t == nil {
		return nil
	}
	ctx := context.Background()
	switch parent := findParent(sql, slots); {
	case parent != nil && !bytes.ContainsAny(parent[parentLength-1:], "13579bdf"): // the sampled flag
		return nil
	case parent != nil:
		ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{"traceparent": string(parent)})
	}
	if !trace.SpanContextFromContext(ctx).IsValid() && rand.Float64() >= t.rate {
		return nil
	}
	s := &Span{tracer: t.exporter}
	s.ctx, s.span = t.exporter.Start(ctx, "statement", trace.WithSpanKind(trace.SpanKindServer))
	return s
}

const parentLength = len("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")

// findParent returns the parentLength bytes that follow "traceparent=" in a comment, or nil.
func findParent(sql []byte, slots []parse.Slot) []byte {
	for _, slot := range slots {
		if slot.Kind != parse.SlotComment {
			continue
		}
		_, value, _ := bytes.Cut(sql[slot.Start:slot.End], []byte("traceparent="))
		if value = bytes.TrimLeft(value, `'"`); len(value) >= parentLength {
			return value[:parentLength]
		}
	}
	return nil
}

// End completes the span, and sets st.TraceID.
func (s *Span) End(st *digests.Statement) {
	shape := st.Recorded()
	if verb, _, _ := strings.Cut(shape.Text, " "); !strings.HasPrefix(verb, "(") {
		s.span.SetName(strings.TrimSpace(verb + " " + st.Database))
	}
	system := "mysql"
	if st.Mode.MariaDB {
		system = "mariadb"
	}
	s.span.SetAttributes(attribute.String("db.system.name", system), attribute.String("db.namespace", st.Database),
		attribute.String("db.query.text", shape.Text), attribute.Int64("db.response.returned_rows", int64(st.Returned)),
		attribute.String("client.address", st.Host), attribute.String("user.name", strings.ToValidUTF8(st.User, "?")),
		attribute.String("pelorus.digest", insight.FormatDigest(shape.ID)),
		attribute.String("pelorus.plan_type", st.Type.String()), attribute.Int("pelorus.shards", len(st.Shards)))
	if st.Errno != 0 {
		s.span.SetAttributes(attribute.String("db.response.status_code", strconv.Itoa(int(st.Errno))))
	}
	traces.Span{Span: s.span}.End(st.Errno != 0)
	st.TraceID = s.span.SpanContext().TraceID().String()
}

// Shard starts a child span for an operation, such as "query". It is safe for concurrent use.
func (s *Span) Shard(operation string, sh *discovery.Shard) traces.Span {
	if s == nil {
		return traces.Span{}
	}
	return s.On(operation, sh.Keyspace.Name, sh.Name)
}

// On is Shard for a caller that has only the names.
func (s *Span) On(operation, keyspace, shard string) traces.Span {
	if s == nil {
		return traces.Span{}
	}
	_, span := s.tracer.Start(s.ctx, operation+" "+keyspace+"/"+shard,
		trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(
			attribute.String("pelorus.keyspace", keyspace), attribute.String("pelorus.shard", shard)))
	return traces.Span{Span: span}
}
