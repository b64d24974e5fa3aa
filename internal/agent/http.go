package agent

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
)

// readHeaderTimeout bounds how long a client may take to send a request's header.
const readHeaderTimeout = 10 * time.Second

// serve serves the agent's RPCs, /healthz and /metrics until ctx is done.
func (a *Agent) serve(ctx context.Context, l net.Listener) error {
	mux := http.NewServeMux()
	mux.Handle(tabletv1connect.NewTabletServiceHandler(&service{Rejoin: a.rejoin, agent: a}))
	mux.Handle(a.streamer.Handler())
	mux.HandleFunc("GET /healthz", a.healthz)
	mux.Handle("GET /metrics", promhttp.HandlerFor(a.registry, promhttp.HandlerOpts{}))
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	srv := &http.Server{
		Handler: mux, Protocols: protocols, ReadHeaderTimeout: readHeaderTimeout,
		BaseContext: func(net.Listener) context.Context { return ctx },
	}
	stop := context.AfterFunc(ctx, func() { srv.Close() })
	defer stop()
	a.log.Info("agent_listening", "addr", l.Addr().String())
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve agent RPCs: %w", err)
	}
	return nil
}

// healthz reports success only if the server has its assigned role and enough free disk space.
func (a *Agent) healthz(w http.ResponseWriter, _ *http.Request) {
	a.mu.Lock()
	ready, why := a.ready, a.lastError
	a.mu.Unlock()
	if ready {
		last, _ := a.hub.Last()
		if s := last.GetServer(); s != nil && s.DiskFreeBytes != nil && s.GetDiskFreeBytes() < a.cfg.MinFreeBytes {
			ready, why = false, fmt.Sprintf("only %d bytes are free on the server's disk", s.GetDiskFreeBytes())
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
