// Package tracing exports OpenTelemetry traces of a gateway's statements over OTLP/gRPC. A
// statement's span has a child for each query on a shard. Spans contain no literals.
//
// A statement continues the trace in a comment such as /*traceparent='00-...-...-01'*/. The value
// is that of W3C Trace Context, and the comment has the format of sqlcommenter.
package tracing

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/gateway/digests"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	// The exporter drops spans instead of delaying statements when its queue is full.
	maxQueuedSpans = 8192
	batchDelay     = time.Second
	flushTimeout   = 3 * time.Second
)

// Tracer creates the spans of statements. A nil Tracer traces nothing. It is safe for concurrent
// use.
type Tracer struct {
	provider *sdktrace.TracerProvider
	tracer   trace.Tracer
	rate     float64
}

// Open returns a Tracer that exports to an http:// or https:// URL, or nil if url is empty. rate is
// the fraction of the statements without a traceparent that it traces. It does not wait for a
// connection. The exporter also reads the OTEL_EXPORTER_OTLP_* environment variables.
func Open(ctx context.Context, url string, rate float64, log *slog.Logger) (*Tracer, error) {
	if url == "" {
		return nil, nil
	}
	exporter, err := otlptracegrpc.New(ctx, otlptracegrpc.WithEndpointURL(url))
	if err != nil {
		return nil, fmt.Errorf("create the trace exporter: %w", err)
	}
	res, err := resource.New(ctx, resource.WithAttributes(attribute.String("service.name", "pelorus-gateway"),
		attribute.String("service.version", version.Version)), resource.WithHost(), resource.WithFromEnv())
	if err != nil {
		log.Warn("some trace resource attributes are missing", "error", err)
	}
	provider := sdktrace.NewTracerProvider(sdktrace.WithResource(res), sdktrace.WithSampler(sdktrace.AlwaysSample()),
		sdktrace.WithBatcher(newLoggingExporter(exporter, log), sdktrace.WithMaxQueueSize(maxQueuedSpans),
			sdktrace.WithBatchTimeout(batchDelay)))
	return &Tracer{provider: provider, tracer: provider.Tracer("pelorus/gateway"), rate: rate}, nil
}

// loggingExporter reports failures in the process log, at most once a minute.
type loggingExporter struct {
	sdktrace.SpanExporter
	log       *slog.Logger
	sometimes *rate.Sometimes
}

func newLoggingExporter(e sdktrace.SpanExporter, log *slog.Logger) loggingExporter {
	return loggingExporter{e, log, &rate.Sometimes{Interval: time.Minute}}
}

// ExportSpans implements sdktrace.SpanExporter.
func (e loggingExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	if err := e.SpanExporter.ExportSpans(ctx, spans); err != nil {
		e.sometimes.Do(func() { e.log.Warn("cannot export traces; check --otlp-endpoint", "error", err) })
	}
	return nil
}

// Close exports the remaining spans, for up to three seconds.
func (t *Tracer) Close() {
	if t != nil {
		ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
		defer cancel()
		_ = t.provider.Shutdown(ctx) // the spans are then lost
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
	s := &Span{tracer: t.tracer}
	s.ctx, s.span = t.tracer.Start(ctx, "statement", trace.WithSpanKind(trace.SpanKindServer))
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
	ShardSpan{s.span}.End(st.Errno != 0)
	st.TraceID = s.span.SpanContext().TraceID().String()
}

// ShardSpan is the span of a query on a shard. The zero value records nothing.
type ShardSpan struct{ span trace.Span }

// Shard starts a child span for an operation, such as "query". It is safe for concurrent use.
func (s *Span) Shard(operation string, sh *discovery.Shard) ShardSpan {
	if s == nil {
		return ShardSpan{}
	}
	_, span := s.tracer.Start(s.ctx, operation+" "+sh.Keyspace.Name+"/"+sh.Name,
		trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(
			attribute.String("pelorus.keyspace", sh.Keyspace.Name), attribute.String("pelorus.shard", sh.Name)))
	return ShardSpan{span}
}

// End completes the span. It records no message, because that could quote data.
func (s ShardSpan) End(failed bool) {
	if s.span == nil {
		return
	}
	if failed {
		s.span.SetStatus(codes.Error, "")
	}
	s.span.End()
}
