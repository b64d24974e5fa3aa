package agent

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pelorusdb/pelorus/internal/agent/servermetrics"
	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/support"
)

// serve serves the agent's RPCs, /healthz and /metrics until ctx is done.
func (a *Agent) serve(ctx context.Context, l net.Listener) error {
	audited := connect.WithHandlerOptions(apierr.Typed(),
		connect.WithInterceptors(apierr.SealRowData(a.creds.Sealer())),
		connect.WithInterceptors(access.Interceptor{Object: a.cfg.Alias, Audit: a.audit}, a.measureCalls()))
	mux := http.NewServeMux()
	path, forTablet := tabletv1connect.NewTabletServiceHandler(&service{Rejoin: a.rejoin, agent: a}, audited)
	_, forSource := tabletv1connect.NewTabletServiceHandler(sourceService{agent: a}, audited)
	mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
		if external.IsForSource(r.Header) {
			forSource.ServeHTTP(w, r)
			return
		}
		forTablet.ServeHTTP(w, r)
	})
	mux.Handle(tabletv1connect.NewBackupServiceHandler(a.backups, audited))
	mux.Handle(tabletv1connect.NewDefinitionServiceHandler(a.definitions, audited))
	mux.Handle(tabletv1connect.NewAgentTrashServiceHandler(a.trash, audited))
	mux.Handle(activityv1connect.NewAgentActivityServiceHandler(a.newInspector(), audited))
	mux.Handle(undov1connect.NewAgentUndoServiceHandler(a.newUndoLog(), audited))
	mux.Handle(a.streamer.Handler(audited))
	mux.HandleFunc("GET /healthz", a.healthz)
	mux.Handle("GET /metrics", promhttp.HandlerFor(a.registry, promhttp.HandlerOpts{}))
	mux.Handle("GET /security", a.node.ReportHandler(a.reportServerTLS))
	mux.Handle("GET /diagnostics", support.Reporter{Log: a.log, Metrics: a.registry, Extra: a.serverDiagnostics})
	a.log.Info("agent_listening", "addr", l.Addr().String())
	guard := access.NewGuard(a.node, access.AgentRules(), nil, a.audit)
	return a.node.Serve(ctx, l, guard.Wrap(a.confineAgents(mux)), 0)
}

func (a *Agent) registerServerMetrics() {
	labels := prometheus.Labels{"tablet": a.cfg.Alias, "keyspace": a.cfg.Keyspace, "shard": a.cfg.Shard}
	servermetrics.Register(prometheus.WrapRegistererWith(labels, a.registry), a.db, func() *tabletv1.FullStatus {
		last, _ := a.hub.Last()
		return last
	})
}

// measureCalls registers the metric of the unary RPCs and returns the interceptor that updates it.
func (a *Agent) measureCalls() connect.UnaryInterceptorFunc {
	calls := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:        "pelorus_tablet_call_seconds",
		Help:        "Duration of the agent's API calls in seconds, by procedure and status code.",
		Buckets:     []float64{0.001, 0.01, 0.1, 1, 10, 100},
		ConstLabels: prometheus.Labels{"tablet": a.cfg.Alias, "keyspace": a.cfg.Keyspace, "shard": a.cfg.Shard},
	}, []string{"procedure", "code"})
	a.registry.MustRegister(calls)
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			began := time.Now()
			code := "ok"
			resp, err := next(ctx, req)
			if err != nil {
				code = connect.CodeOf(err).String()
			}
			calls.WithLabelValues(req.Spec().Procedure, code).Observe(time.Since(began).Seconds())
			return resp, err
		}
	}
}

// healthz reports success only if the server has its assigned role and enough free disk space.
func (a *Agent) healthz(w http.ResponseWriter, _ *http.Request) {
	a.role.mu.Lock()
	ready, why := a.role.ready, a.role.lastError
	a.role.mu.Unlock()
	if ready {
		last, _ := a.hub.Last()
		if s := last.GetServer(); s != nil && s.DiskFreeBytes != nil && s.GetDiskFreeBytes() < a.cfg.MinFreeBytes {
			ready = false
			why = fmt.Sprintf("only %d bytes are free on the server's disk", s.GetDiskFreeBytes())
		}
	}
	if !ready {
		if why == "" {
			why = "the server has no role yet"
		}
		http.Error(w, why, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}
