package obs

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pelorusdb/pelorus/internal/base/version"
)

// NewRegistry creates a registry with the process and Go runtime metrics, and pelorus_build_info
// labeled with the role.
func NewRegistry(role string) *prometheus.Registry {
	reg := prometheus.NewRegistry()
	reg.MustRegister(BuildInfo(role), collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return reg
}

// BuildInfo returns the metric pelorus_build_info for a role.
func BuildInfo(role string) prometheus.Collector {
	in := version.Get()
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pelorus_build_info", Help: "Always 1. The labels identify the running build.",
		ConstLabels: prometheus.Labels{"role": role, "version": in.Version, "revision": in.Revision, "go": in.Go},
	})
	build.Set(1)
	return build
}

// Ready is a readiness check. It returns nil if the role can serve, and it must return quickly.
type Ready func(ctx context.Context) error

// readyTimeout bounds one call of Ready.
const readyTimeout = 2 * time.Second

// NewMux creates a mux that serves /metrics from reg, and /healthz. The latter responds with 200
// "ok" if ready returns nil, and with 503 and the reason otherwise. The caller may add paths.
func NewMux(reg *prometheus.Registry, ready Ready) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(reg, promhttp.HandlerOpts{Registry: reg, MaxRequestsInFlight: 4}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), readyTimeout)
		defer cancel()
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("Cache-Control", "no-store")
		if err := ready(ctx); err != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintln(w, err)
			return
		}
		fmt.Fprintln(w, "ok")
	})
	return mux
}
