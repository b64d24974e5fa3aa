package control

import (
	"context"
	"crypto/subtle"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/control/apierror"
	"github.com/pelorusdb/pelorus/internal/control/orchestration"
	"github.com/pelorusdb/pelorus/internal/control/resharding"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/orch/fleet"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/orch/loop"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/web"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// maxRequest bounds a request: a vschema is at most a topology record of 1 MiB, a schema file may be longer.
	maxRequest = 16 << 20
	// maxCall bounds one call, so that a client which went away cannot keep work alive: a schema change may take long.
	maxCall = 30 * time.Minute
	// topoTime bounds calls that only read the topology: an election of etcd takes 3 s, a long list a few more. Who waits for longer waits
	// for a quorum that is lost.
	topoTime = 8 * time.Second
	// lookTimeout bounds looking into the topology for /healthz.
	lookTimeout = time.Second
	// followTimeout is how long a replica may take to have what its primary has now.
	followTimeout = 3 * time.Second
)

// Parts is what a Server is made of.
type Parts struct {
	Topo   *topo.Topo
	Fleet  *fleet.Fleet
	Agents *fleet.Dialer
	// Workflows must know the kinds of package reparent.
	Workflows *run.Runner
	// Streams is the account of streams.
	Streams credentials.Login
	// Hooks and Orchestrator may be nil.
	Hooks        *hooks.Hooks
	Orchestrator *loop.Loop
	// Name is this node's, for those who wait for its locks.
	Name string
	Log  *slog.Logger
	// Token is the secret of callers; empty means that none is needed.
	Token string
}

// Server answers the API.
type Server struct {
	Parts
	registry *prometheus.Registry
	calls    *prometheus.HistogramVec
}

// New makes a server.
func New(parts Parts) *Server {
	s := &Server{Parts: parts, registry: obs.NewRegistry("control"), calls: prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "pelorus_control_call_seconds", Help: "Calls of the control API by procedure and code.",
		Buckets: []float64{0.001, 0.01, 0.1, 1, 10, 100},
	}, []string{"procedure", "code"})}
	s.registry.MustRegister(s.calls, newShardCollector(s))
	if s.Hooks != nil {
		s.registry.MustRegister(s.Hooks.Collector())
	}
	if s.Orchestrator != nil {
		s.registry.MustRegister(s.Orchestrator.Collector())
	}
	return s
}

// Handler serves the API, the web page, /healthz and /metrics.
func (s *Server) Handler() http.Handler {
	mux := obs.NewMux(s.registry, s.ready)
	opts := []connect.HandlerOption{connect.WithInterceptors(s.interceptor()), connect.WithReadMaxBytes(maxRequest)}
	mount := func(path string, h http.Handler) { mux.Handle(path, s.authorised(h)) }
	mount(controlv1connect.NewClusterServiceHandler(clusterService{s}, opts...))
	mount(controlv1connect.NewKeyspaceServiceHandler(keyspaceService{s}, opts...))
	mount(controlv1connect.NewShardServiceHandler(shardService{s}, opts...))
	mount(controlv1connect.NewFleetServiceHandler(fleetService{s}, opts...))
	mount(controlv1connect.NewUserServiceHandler(userService{s}, opts...))
	mount(controlv1connect.NewWorkflowServiceHandler(workflowService{s}, opts...))
	mount(controlv1connect.NewOrchestratorServiceHandler(s.orchestration(), opts...))
	mount(controlv1connect.NewReshardServiceHandler(resharding.Service{Rows: moves.Deps{Topo: s.Topo, Agents: s.Agents, Login: s.Streams}, Workflows: s.Workflows, Steps: steps, Changes: s.Agents.Changes, Log: s.Log}, opts...))
	mount("GET /{$}", web.Page(s.page))
	return mux
}

// orchestration answers what is about the orchestrator.
func (s *Server) orchestration() orchestration.Service {
	out := orchestration.Service{Node: s.Name, Topo: s.Topo, Journal: s.Workflows.Journal(), Keyspaces: s.Fleet.Keyspaces, Now: time.Now, Log: s.Log}
	if s.Orchestrator != nil {
		out.Looks = s.Orchestrator
	}
	return out
}

// ready says whether the node can do its job: it has read the topology and reaches it now.
func (s *Server) ready(ctx context.Context) error {
	select {
	case <-s.Fleet.Listed():
	default:
		return errors.New("the topology has not been read yet")
	}
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	_, err := s.Topo.Keyspaces(ctx)
	return err
}

// authorised lets a request through that carries the token: as bearer token, or as password for browsers.
func (s *Server) authorised(h http.Handler) http.Handler {
	if s.Token == "" {
		return h
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		given, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		if !ok {
			_, given, _ = r.BasicAuth()
		}
		if subtle.ConstantTimeCompare([]byte(given), []byte(s.Token)) != 1 {
			w.Header().Set("WWW-Authenticate", `Basic realm="pelorus"`)
			http.Error(w, "the token is missing or wrong", http.StatusUnauthorized)
			return
		}
		h.ServeHTTP(w, r)
	})
}

// interceptor bounds each call, turns errors into the API's codes, counts and logs.
func (s *Server) interceptor() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			procedure, limit := req.Spec().Procedure, maxCall
			if readsTopology(procedure) {
				limit = topoTime
			}
			ctx, cancel := context.WithTimeout(ctx, limit)
			defer cancel()
			began := time.Now()
			resp, err := next(ctx, req)
			if _, coded := errcode.Of(err); err != nil && !coded && limit == topoTime && errors.Is(ctx.Err(), context.DeadlineExceeded) {
				err = errcode.Wrap(errcode.TopoUnreachable, err)
			}
			code := "ok"
			if err != nil {
				err = apierror.Of(err)
				code = connect.CodeOf(err).String()
			}
			s.calls.WithLabelValues(procedure, code).Observe(time.Since(began).Seconds())
			level := slog.LevelInfo
			if reads(procedure) && err == nil {
				level = slog.LevelDebug
			}
			s.Log.Log(ctx, level, "call", "procedure", procedure, "code", code, "peer", req.Peer().Addr,
				"took", time.Since(began).Round(time.Millisecond), obs.Err(err))
			return resp, err
		}
	}
}

// readsTopology says whether a procedure reads the topology, or what this node has read of it, and asks nobody else.
func readsTopology(procedure string) bool {
	switch procedure[strings.LastIndexByte(procedure, '/')+1:] {
	case "GetStatus", "GetVersion", "GetRoutingRules", "ListKeyspaces", "GetKeyspace", "GetVSchema", "ListShards", "GetShard", "ListTablets", "GetTablet",
		"ListUsers", "ListWorkflows", "ListFindings", "GetPolicy", "ListRecoveries", "GetRecovery":
		return true
	}
	return false
}

// reads says whether a procedure changes nothing.
func reads(procedure string) bool {
	name := procedure[strings.LastIndexByte(procedure, '/')+1:]
	return strings.HasPrefix(name, "Get") || strings.HasPrefix(name, "List") || strings.HasPrefix(name, "Run")
}

// refused is an error about the state of the cluster.
func refused(reason string) error { return errcode.New(errcode.RefusedByState, reason) }
