package gateway

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pelorusdb/pelorus/internal/gateway/budget"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
)

// TestDeprecatedMetricNames checks that the names from release 0.1.0 report the same samples as
// their replacements.
func TestDeprecatedMetricNames(t *testing.T) {
	var evictions evictionCounts
	evictions.forConnection.Add(2)
	evictions.forMemory.Add(3)
	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(memoryCollector{budget.New(1<<20, time.Minute), route.NewBufferLimiter(1, 1), &evictions})
	page := httptest.NewRecorder()
	request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil)
	promhttp.HandlerFor(reg, promhttp.HandlerOpts{}).ServeHTTP(page, request)
	lines := strings.Split(page.Body.String(), "\n")

	for _, m := range []struct{ current, deprecated, kind, sample string }{
		{"clients_disconnected_total", "clients_cut_total", "counter", `{for="connection"} 2`},
		{"clients_disconnected_total", "clients_cut_total", "counter", `{for="memory"} 3`},
		{"memory_reservations_total", "memory_claims_total", "counter", `{result="waited"} 0`},
		{"memory_reservations_total", "memory_claims_total", "counter", `{result="refused"} 0`},
		{"buffered_statements", "held_statements", "gauge", " 0"},
		{"buffer_rejected_total", "held_refused_total", "counter", " 0"},
	} {
		current, deprecated := "pelorus_gateway_"+m.current, "pelorus_gateway_"+m.deprecated
		for _, want := range []string{
			current + m.sample,
			deprecated + m.sample,
			"# TYPE " + deprecated + " " + m.kind,
			"# HELP " + deprecated + " Deprecated: use " + current + ".",
		} {
			if !slices.Contains(lines, want) {
				t.Errorf("missing line %q in:\n%s", want, page.Body)
			}
		}
	}
}
