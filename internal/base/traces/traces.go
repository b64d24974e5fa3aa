// Package traces exports OpenTelemetry spans over OTLP, for every role that creates any.
package traces

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"path"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/time/rate"

	"github.com/pelorusdb/pelorus/internal/base/version"
)

const (
	// The exporter drops spans instead of delaying the work when its queue is full.
	maxQueuedSpans = 8192
	batchDelay     = time.Second
	flushTimeout   = 3 * time.Second
)

// The protocols, by their names in OpenTelemetry's specification.
const (
	GRPC = "grpc"
	HTTP = "http/protobuf"
)

// Config locates a receiver of traces.
type Config struct {
	// Endpoint is an http:// or https:// URL. If it is empty, tracing is off.
	Endpoint string
	// Protocol is GRPC or HTTP. The default is GRPC.
	Protocol string
}

// Validate returns an error if the configuration is invalid.
func (c Config) Validate() error {
	if c.Protocol != "" && c.Protocol != GRPC && c.Protocol != HTTP {
		return fmt.Errorf("otlp-protocol must be %s or %s", GRPC, HTTP)
	}
	if c.Endpoint == "" {
		return nil
	}
	if u, err := url.Parse(c.Endpoint); err == nil && u.Host != "" {
		isHTTP := u.Scheme == "http" || u.Scheme == "https"
		if isHTTP && (u.Port() != "" || c.Protocol == HTTP) { // gRPC has no default port
			return nil
		}
	}
	return errors.New("otlp-endpoint must be a URL such as http://collector:4317")
}

func (c Config) newExporter(ctx context.Context) (sdktrace.SpanExporter, error) {
	if c.Protocol != HTTP {
		return otlptracegrpc.New(ctx, otlptracegrpc.WithEndpointURL(c.Endpoint))
	}
	u, err := url.Parse(c.Endpoint)
	if err != nil {
		return nil, err
	}
	u.Path = path.Join("/", u.Path, "v1/traces") // as for OTEL_EXPORTER_OTLP_ENDPOINT
	return otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(u.String()))
}

// Exporter creates spans and sends them. It is safe for concurrent use.
type Exporter struct {
	trace.Tracer
	provider *sdktrace.TracerProvider
}

// Open returns the Exporter of a role, or nil if tracing is off. It does not wait for a connection.
// It also reads the OTEL_EXPORTER_OTLP_* environment variables.
func Open(ctx context.Context, cfg Config, role string, log *slog.Logger) (*Exporter, error) {
	if cfg.Endpoint == "" {
		return nil, nil
	}
	exporter, err := cfg.newExporter(ctx)
	if err != nil {
		return nil, fmt.Errorf("create the trace exporter: %w", err)
	}
	res, err := resource.New(ctx, resource.WithAttributes(attribute.String("service.name", "pelorus-"+role),
		attribute.String("service.version", version.Version)), resource.WithHost(), resource.WithFromEnv())
	if err != nil {
		log.Warn("some trace resource attributes are missing", "error", err)
	}
	logging := loggingExporter{exporter, log, &rate.Sometimes{Interval: time.Minute}}
	provider := sdktrace.NewTracerProvider(sdktrace.WithResource(res), sdktrace.WithSampler(sdktrace.AlwaysSample()),
		sdktrace.WithIDGenerator(idGenerator{}),
		sdktrace.WithBatcher(logging, sdktrace.WithMaxQueueSize(maxQueuedSpans), sdktrace.WithBatchTimeout(batchDelay)))
	return &Exporter{Tracer: provider.Tracer("pelorus/" + role), provider: provider}, nil
}

// Close exports the remaining spans, for up to three seconds. e may be nil.
func (e *Exporter) Close() {
	if e != nil {
		ctx, cancel := context.WithTimeout(context.Background(), flushTimeout)
		defer cancel()
		_ = e.provider.Shutdown(ctx) // the spans are then lost
	}
}

// StartIn starts a span without a parent. All spans with the same key belong to one trace, even if
// different processes create them. A nil Exporter returns the zero Span.
func (e *Exporter) StartIn(key, name string, attributes ...attribute.KeyValue) Span {
	if e == nil {
		return Span{}
	}
	sum := sha256.Sum256([]byte(key))
	ctx := context.WithValue(context.Background(), idGenerator{}, trace.TraceID(sum[:]))
	_, span := e.Start(ctx, name, trace.WithAttributes(attributes...))
	return Span{span}
}

// Span is an operation that is being traced. The zero value records nothing.
type Span struct{ Span trace.Span }

// End completes the span. It records no message, because that could quote data.
func (s Span) End(failed bool) {
	if s.Span == nil {
		return
	}
	if failed {
		s.Span.SetStatus(codes.Error, "")
	}
	s.Span.End()
}

// idGenerator chooses random IDs, except for the trace ID that StartIn puts into a context.
type idGenerator struct{}

// NewIDs implements sdktrace.IDGenerator.
func (g idGenerator) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	id, isChosen := ctx.Value(g).(trace.TraceID)
	if !isChosen {
		rand.Read(id[:])
	}
	return id, g.NewSpanID(ctx, id)
}

// NewSpanID implements sdktrace.IDGenerator.
func (idGenerator) NewSpanID(context.Context, trace.TraceID) (id trace.SpanID) {
	rand.Read(id[:])
	return id
}

// loggingExporter reports failures in the process log, at most once a minute.
type loggingExporter struct {
	sdktrace.SpanExporter
	log       *slog.Logger
	sometimes *rate.Sometimes
}

// ExportSpans implements sdktrace.SpanExporter.
func (e loggingExporter) ExportSpans(ctx context.Context, spans []sdktrace.ReadOnlySpan) error {
	if err := e.SpanExporter.ExportSpans(ctx, spans); err != nil {
		e.sometimes.Do(func() {
			e.log.Warn("cannot export traces; check --otlp-endpoint and --otlp-protocol", "error", err)
		})
	}
	return nil
}
