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

func TestMemoryMetrics(t *testing.T) {
	var evictions evictionCounts
	evictions.forConnection.Add(2)
	evictions.forMemory.Add(3)
	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(memoryCollector{budget.New(1<<20, time.Minute), route.NewBufferLimiter(1, 1), &evictions})
	page := httptest.NewRecorder()
	request := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil)
	promhttp.HandlerFor(reg, promhttp.HandlerOpts{}).ServeHTTP(page, request)
	lines := strings.Split(page.Body.String(), "\n")

	for _, want := range []string{
		`clients_disconnected_total{for="connection"} 2`, `clients_disconnected_total{for="memory"} 3`,
		`memory_reservations_total{result="waited"} 0`, `memory_reservations_total{result="refused"} 0`,
		"buffered_statements 0", "buffer_rejected_total 0",
	} {
		if !slices.Contains(lines, "pelorus_gateway_"+want) {
			t.Errorf("missing sample %q in:\n%s", want, page.Body)
		}
	}
}
