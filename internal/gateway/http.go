package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/pprof"
	"runtime/debug"
	"syscall"

	rpc "connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1/gatewayv1connect"
	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1/rehearsalv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/changes/undo"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/clients"
	"github.com/pelorusdb/pelorus/internal/gateway/ddl"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/gateway/plancache"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/support"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// maxRehearsalRequest is the limit of a request to a control node, which passes statements on.
const maxRehearsalRequest = 16 << 20

// serveHTTP starts the server for metrics, health checks and query statistics. The returned
// function stops it.
func (g *gateway) serveHTTP() (stop func(), err error) {
	lis, err := listen(g.cfg.HTTP, g.cfg.ReusePort)
	if err != nil {
		return nil, fmt.Errorf("listen for metrics: %w", err)
	}
	g.reg.MustRegister(&g.rules, poolCollector{g}, queueCollector{g}, memoryCollector{g.memory, g.buffer, &g.evictions})
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(g.reg, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		if reason := g.notReadyReason(); reason != "" {
			http.Error(w, reason, http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte("ok\n"))
	})
	path, service := gatewayv1connect.NewInsightServiceHandler(insightService{g}, apierr.Typed(),
		rpc.WithReadMaxBytes(1<<20))
	mux.Handle(path, insight.RequireKey(g.insightKey, service)) // the key is published once g.shared is set
	path, service = activityv1connect.NewGatewayActivityServiceHandler(activityService{g}, apierr.Typed(),
		rpc.WithReadMaxBytes(1<<20), rpc.WithInterceptors(access.Interceptor{Audit: g.audit}))
	mux.Handle(path, insight.RequireKey(g.insightKey, service))
	path, service = undov1connect.NewGatewayUndoServiceHandler(&g.undoSessions, apierr.Typed(),
		rpc.WithReadMaxBytes(undo.MaxMessageBytes), rpc.WithInterceptors(access.Interceptor{Audit: g.audit}))
	mux.Handle(path, insight.RequireKey(g.insightKey, service))
	path, service = rehearsalv1connect.NewGatewayRehearsalServiceHandler(&g.rehearsals, apierr.Typed(),
		rpc.WithReadMaxBytes(maxRehearsalRequest))
	mux.Handle(path, insight.RequireKey(g.insightKey, service))
	if g.cfg.Profiling {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	g.node.Register(g.reg)
	mux.Handle("GET /security", g.node.ReportHandler())
	// The log has the slow queries, so it needs the same key as the statistics.
	mux.Handle("GET /diagnostics", insight.RequireKey(g.insightKey, support.Reporter{Log: g.log, Metrics: g.reg}))
	handler := access.NewGuard(g.node, access.GatewayRules(), nil, g.audit).Wrap(mux)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := g.node.Serve(ctx, lis, handler, 0); err != nil {
			g.log.Error("metrics server failed", "error", err)
		}
	}()
	return func() {
		cancel()
		<-done
	}, nil
}

// notReadyReason returns the reason why the gateway is not ready, or "" if it is ready.
func (g *gateway) notReadyReason() string {
	if g.draining.Load() {
		return "the gateway is shutting down"
	}
	if !g.ready.Load() {
		return "the server version is not known yet"
	}
	if g.logins.misconfigured() {
		return "no server has accepted the gateway's login; check --credentials and the certificates"
	}
	// One shard without a primary would otherwise remove all gateways from a load balancer.
	reason := ""
	for _, ks := range g.targets.Current().Keyspaces {
		for _, sh := range ks.Shards {
			if sh.Primary != nil {
				return ""
			}
			reason = "no shard has a primary"
		}
	}
	return reason
}

// registerSessionMetrics registers the session metrics and returns the error counter.
func (g *gateway) registerSessionMetrics(registry *clients.Registry, plans *plancache.Cache) (errs prometheus.Counter) {
	errs = prometheus.NewCounter(prometheus.CounterOpts{
		Name: "pelorus_gateway_errors_total", Help: "Statements that failed with an error generated by the gateway.",
	})
	g.reg.MustRegister(errs, g.accounts.OldPasswordLogins,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "pelorus_gateway_sessions", Help: "Client connections."},
			func() float64 { return float64(registry.Count()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "pelorus_gateway_plans", Help: "Plans in the cache."},
			func() float64 { return float64(plans.Len()) }))
	return errs
}

// newLocations returns the gateway's cache of locations, and registers its metrics.
func (g *gateway) newLocations() *locations.Cache {
	cache := locations.New(g.cfg.KeyLocations)
	for result, count := range map[string]func() float64{
		"hit":   func() float64 { return float64(cache.Stats().Hits) },
		"miss":  func() float64 { return float64(cache.Stats().Misses) },
		"wrong": func() float64 { return float64(cache.Stats().Wrong) },
	} {
		g.reg.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "pelorus_gateway_key_locations_total", ConstLabels: prometheus.Labels{"result": result},
			Help: "Lookups of the remembered shard of a unique global key. A hit that finds no row is also wrong.",
		}, count))
	}
	return cache
}

// poolCollector exports the metrics of all connection pools.
type poolCollector struct{ g *gateway }

var (
	poolConnsDesc = prometheus.NewDesc("pelorus_gateway_pool_connections", "Connections to a server.",
		[]string{"server", "state"}, nil)
	poolUseDesc = prometheus.NewDesc("pelorus_gateway_pool_in_use",
		"Connections to a server that are not idle, by their use.", []string{"server", "use"}, nil)
	poolEventsDesc = prometheus.NewDesc("pelorus_gateway_pool_events_total", "Connection pool events per server.",
		[]string{"server", "event"}, nil)
	stalledDesc = prometheus.NewDesc("pelorus_gateway_server_stalled",
		"1 while the gateway rejects writes because the server is hung or cannot commit.", []string{"server"}, nil)
)

// Describe implements prometheus.Collector.
func (c poolCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- poolConnsDesc
	ch <- poolUseDesc
	ch <- poolEventsDesc
	ch <- stalledDesc
}

// Collect implements prometheus.Collector.
func (c poolCollector) Collect(ch chan<- prometheus.Metric) {
	for server, p := range c.g.targets.Pools() {
		st, stalled := p.Stats(), 0.0
		if p.Stalled() != nil {
			stalled = 1
		}
		ch <- prometheus.MustNewConstMetric(stalledDesc, prometheus.GaugeValue, stalled, server)
		for state, v := range map[string]int{"open": st.Open, "idle": st.Idle, "waiting": st.Waiting} {
			ch <- prometheus.MustNewConstMetric(poolConnsDesc, prometheus.GaugeValue, float64(v), server, state)
		}
		for use, v := range st.InUse {
			ch <- prometheus.MustNewConstMetric(poolUseDesc, prometheus.GaugeValue, float64(v), server,
				pool.Use(use).String())
		}
		for event, v := range map[string]uint64{
			"dial": st.Dials, "wait": st.Waits, "timeout": st.Timeouts, "refused": st.Refused, "reset": st.Resets,
			"stale": st.StaleDiscarded, "change_user": st.UserChanges, "yield": st.Yields,
		} {
			ch <- prometheus.MustNewConstMetric(poolEventsDesc, prometheus.CounterValue, float64(v), server, event)
		}
	}
}

func isTooManyFiles(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

func stack() string { return string(debug.Stack()) }

// AlterVSchema applies an ALTER VSCHEMA statement to the database's vschema using compare-and-swap.
func (g *gateway) AlterVSchema(
	ctx context.Context, database, sql string, store func(ddl.VSchemaChange) error,
) error {
	alter, err := vschema.ParseAlter(sql)
	if err != nil {
		return errcode.Wrap(errcode.SyntaxError, err)
	}
	database = cmp.Or(alter.Database, database)
	if g.targets.Current().Databases[database] == nil {
		return errcode.New(errcode.NoSuchDatabase, database)
	}
	// After a concurrent change, the statement is applied and checked again on the new document.
	const tries = 5
	for range tries {
		rec, rev, err := g.topo.VSchema(ctx, database)
		if err != nil {
			return err
		}
		text, err := vschema.Apply(rec.GetJson(), alter)
		if err != nil {
			return errcode.Wrap(errcode.InvalidVSchema, err, database)
		}
		if problems := vschema.Check(g.targets.VSchemas(), g.targets.RoutingRules(), database, text,
			vindex.Options{}); len(problems) > 0 {
			return errcode.New(errcode.InvalidVSchema, database, errors.Join(problems...).Error())
		}
		before := g.compileWith(database, rec.GetJson())
		after := g.compileWith(database, text)
		checkRows, err := g.checkVSchemaChange(ctx, database, before, after)
		if err != nil {
			return err
		}
		put := func() error {
			_, err := g.shared.Fence.Store(ctx, gatewayfence.CheckedVSchema{
				Database: database, Before: before, After: after, OldJSON: rec.GetJson(), NewJSON: text,
				Check: checkRows,
				Put: func() (int64, error) {
					return g.topo.PutVSchema(ctx, database, &topov1.VSchema{Json: &text}, rev)
				},
			})
			return err
		}
		err = store(ddl.VSchemaChange{Database: database, Before: before, After: after, Put: put})
		if err == nil || !errors.Is(err, topo.ErrConflict) {
			return err
		}
	}
	return fmt.Errorf("vschema of database %s: %w", database, topo.ErrConflict)
}
