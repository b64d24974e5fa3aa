// Package control holds the handlers of the cluster's admin API. A handler validates an operator's
// request, hands it to the topology, the agents, or a workflow of package ops or orch, and converts
// the result. Package control/node runs the process that serves them.
package control

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1/binlogv1connect"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/hostv1/hostv1connect"
	"github.com/pelorusdb/pelorus/internal/api/rehearsalv1/rehearsalv1connect"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/control/counters"
	"github.com/pelorusdb/pelorus/internal/control/health"
	"github.com/pelorusdb/pelorus/internal/control/laghistory"
	"github.com/pelorusdb/pelorus/internal/control/sizes"
	"github.com/pelorusdb/pelorus/internal/control/web"
	"github.com/pelorusdb/pelorus/internal/deploy/hosts"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/ops/advisor"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs"
	"github.com/pelorusdb/pelorus/internal/ops/changefeed"
	"github.com/pelorusdb/pelorus/internal/ops/condition"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/ops/trash"
	"github.com/pelorusdb/pelorus/internal/ops/undo"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/orch/hooks"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/support"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/rebuild"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxRequestBytes limits the request size. It equals the limit of a vschema document.
	maxRequestBytes = 16 << 20
	// callTimeout limits a call, so that a vanished client cannot keep work running.
	callTimeout = 30 * time.Minute
	// topoTimeout limits calls that only read the topology. An etcd election takes 3s and a long
	// listing a few more. A longer wait means that etcd has lost quorum.
	topoTimeout = 8 * time.Second
	// topoRequests is the number of consecutive requests for which a call allows if etcd is slow.
	topoRequests = 30
	// maxParallelShards limits how many shards one call asks at once.
	maxParallelShards = 32
	// probeTimeout limits quick checks, such as the topology read for /healthz.
	probeTimeout = time.Second
	// catchUpTimeout is how long a replica may take to reach the primary's current position.
	catchUpTimeout = 3 * time.Second
)

// Parts holds the dependencies of a Server.
type Parts struct {
	Topo   *topo.Topo
	Fleet  *discovery.Fleet
	Agents *discovery.Dialer
	// Workflows must have the workflow kinds of package reparent registered.
	Workflows *run.Runner
	// Streams is the MySQL account used by streams.
	Streams credentials.Login
	// DBA is the MySQL account used to inspect a primary whose agent is down.
	DBA credentials.Login
	// App is the MySQL account of gateways, with which schema apply reads and locks tables.
	App credentials.Login
	// Sealer opens the row values in errors and results for admins.
	Sealer rowdata.Sealer
	// TopoSpace is etcd.Store.Space. It may be nil.
	TopoSpace func(context.Context) (topo.Space, error)
	// Guard is the store of Topo. It and Rebuilder are either both set or both nil.
	Guard     *lineage.Guard
	Rebuilder *rebuild.Rebuilder
	// ClusterVersion follows the cluster's version. If it is nil, the version stays unknown.
	ClusterVersion *clusterversion.Tracker
	// Hooks, Orchestrator and Backups may be nil.
	Backups      *backups.Manager
	Hooks        *hooks.Hooks
	Orchestrator *orch.Orchestrator
	// Hosts is nil unless the node runs on a joined host. New sets its Cluster.
	Hosts *hosts.Manager
	// Name identifies this node as a lock holder.
	Name     string
	Log      *slog.Logger
	Security Security
	// Suggestions is a kind of workflow that New completes with the API's handlers. It may be nil.
	Suggestions *advisor.Applier
	// Restores is another such kind, for restores from the trash.
	Restores *trash.Service
	// BinlogStorage is described at binlogs.Config.
	BinlogStorage storage.Config
}

// Server implements the control API.
type Server struct {
	// Counters compares counters with the limits of their columns.
	Counters *counters.Monitor

	Parts
	// Lags is the history that the console charts. The owner of the Server calls its Run.
	Lags laghistory.History
	// Binlogs has the merged binlogs. The owner of the Server calls its Run.
	Binlogs  *binlogs.Service
	ddl      *ddljournal.Runner
	registry *prometheus.Registry
	calls    *prometheus.HistogramVec
	sizes    sizes.Cache
	hostLogs support.Inbox
}

// New creates a Server.
func New(parts Parts) *Server {
	if parts.ClusterVersion == nil {
		parts.ClusterVersion = clusterversion.NewTracker(parts.Topo, upgrade.Own(), nil, parts.Log)
	}
	s := &Server{
		Parts: parts, registry: obs.NewRegistry("control"), calls: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "pelorus_control_call_seconds",
			Help:    "Duration of control API calls in seconds, by procedure and status code.",
			Buckets: []float64{0.001, 0.01, 0.1, 1, 10, 100},
		}, []string{"procedure", "code"}),
	}
	// The name differs from that under which this node would take the statement over.
	s.ddl = &ddljournal.Runner{Topo: s.Topo, Owner: s.Name + " (schema apply)", Sealer: s.Sealer, Log: s.Log}
	s.Binlogs = binlogs.New(binlogs.Config{
		Feed: changefeed.Deps{Movement: s.movementDeps(), Agent: s.Agents.Changes}, Keyspaces: s.Fleet.Keyspaces,
		Storage: s.BinlogStorage, App: s.App, Name: s.Name, Node: s.Security.Node, Log: s.Log,
	})
	s.Counters = counters.New(s.schemas())
	s.registry.MustRegister(s.Counters.Collector())
	// A scrape has no context of its own, but needs the TLS policy to reach servers.
	scrape := s.Security.Node.WithServerPolicy(context.Background())
	openWorkflows := func() ([]*workflowv1.Workflow, error) { return s.openWorkflows(scrape, "") }
	s.registry.MustRegister(s.calls, s.suspendedGauge(), s.health().Collector(scrape),
		condition.NewCollector(openWorkflows, s.Fleet.Keyspaces), s.Binlogs.Collector())
	s.Security.Node.Register(s.registry)
	if s.Hooks != nil {
		s.registry.MustRegister(s.Hooks.Collector())
	}
	if s.Orchestrator != nil {
		s.registry.MustRegister(s.Orchestrator.Collector())
	}
	if s.Backups != nil {
		s.Backups.Control = backups.Control{
			Workflows: s.Workflows, InitShard: s.initShard, Schemas: s.schemas(), Steps: apiSteps,
			Indexes: s.indexes(),
		}
		s.registry.MustRegister(s.Backups)
	}
	if s.Hosts != nil {
		s.Hosts.Cluster = hostCluster{s}
	}
	if s.Restores != nil {
		*s.Restores = s.trash()
	}
	if s.Suggestions != nil {
		*s.Suggestions = s.applier()
	}
	return s
}

// initShard elects a tablet as its shard's first primary.
func (s *Server) initShard(ctx context.Context, keyspace, shard, primary string) error {
	_, err := shardService{s}.InitShard(ctx,
		connect.NewRequest(&controlv1.InitShardRequest{Keyspace: &keyspace, Name: &shard, Primary: &primary}))
	return err
}

// Handler serves the API, the web console, /healthz and /metrics.
func (s *Server) Handler() http.Handler {
	mux := obs.NewMux(s.registry, s.ready)
	opts := []connect.HandlerOption{
		apierr.Typed(),
		connect.WithInterceptors(apierr.FilterRowData(s.Sealer, access.MayReadRows)),
		connect.WithInterceptors(access.Interceptor{Audit: s.Security.Audit}, s.interceptor(),
			s.suspensionInterceptor(), s.repeatInterceptor()), connect.WithReadMaxBytes(maxRequestBytes),
	}
	mount := mux.Handle
	gateways := insight.NewCluster(s.Topo, s.Security.Node, nil)
	mount(controlv1connect.NewClusterServiceHandler(clusterService{s, gateways}, opts...))
	mount(controlv1connect.NewKeyspaceServiceHandler(keyspaceService{s}, opts...))
	mount(controlv1connect.NewShardServiceHandler(shardService{s}, opts...))
	mount(controlv1connect.NewFleetServiceHandler(fleetService{s}, opts...))
	mount(controlv1connect.NewUpgradeServiceHandler(upgradeService{s}, opts...))
	mount(controlv1connect.NewUserServiceHandler(userService{s}, opts...))
	mount(controlv1connect.NewQueryServiceHandler(queryService{s, gateways}, opts...))
	mount(activityv1connect.NewActivityServiceHandler(newActivityService(s, gateways), opts...))
	mount(undov1connect.NewUndoServiceHandler(undo.NewService(undo.Deps{
		Movement: s.movementDeps(), Agent: s.Agents.Undo, Gateways: gateways, Schemas: s.schemas(),
		Trash: s.trash(), Migrations: s.Migrations(), Workflows: s.Workflows,
	}), opts...))
	mount(rehearsalv1connect.NewRehearsalServiceHandler(s.rehearsals(gateways), opts...))
	mount(controlv1connect.NewDatabaseServiceHandler(databaseService{s, gateways}, opts...))
	mount(controlv1connect.NewAdvisorServiceHandler(advisorService{s, advisor.Advisor{
		Client: s.schemas(), Definitions: s.Agents.Definitions, Gateways: gateways,
	}}, opts...))
	mount(controlv1connect.NewWorkflowServiceHandler(workflowService{s}, opts...))
	mount(controlv1connect.NewOrchestratorServiceHandler(s.orchestratorService(), opts...))
	mount(controlv1connect.NewReshardServiceHandler(s.reshards(), opts...))
	mount(controlv1connect.NewImportServiceHandler(importService{s}, opts...))
	mount(controlv1connect.NewTrashServiceHandler(s.trash(), opts...))
	mount(controlv1connect.NewBinlogServiceHandler(s.Binlogs, opts...))
	// Other processes call these, also while the topology is suspended.
	mount(binlogv1connect.NewLogServiceHandler(s.Binlogs, connect.WithReadMaxBytes(maxRequestBytes)))
	mount(binlogv1connect.NewWriterServiceHandler(s.Binlogs, connect.WithReadMaxBytes(maxRequestBytes)))
	mount(controlv1connect.NewSpecServiceHandler(specService{s}, opts...))
	mount(controlv1connect.NewMigrationServiceHandler(s.Migrations(), opts...))
	if s.Backups != nil {
		mount(controlv1connect.NewBackupServiceHandler(s.Backups, opts...))
	}
	if s.Rebuilder != nil {
		mount(controlv1connect.NewTopologyServiceHandler(topologyService{s},
			connect.WithHandlerOptions(opts...), connect.WithReadMaxBytes(archive.MaxBytes)))
	}
	mount(controlv1connect.NewConsoleServiceHandler(consoleService{s}, opts...))
	mount(s.hostHandler(opts))
	web.Register(mux)
	access.NewLogin(s.Security.Node, s.Security.Tokens, s.Security.Audit).Register(mux)
	mount("GET /audit", http.HandlerFunc(s.listAudit))
	mount("GET /security", s.Security.Node.ReportHandler())
	mount("GET /diagnostics", s.reporter())
	mount("GET /support-bundle", s.bundleHandler(gateways))
	mount("POST /host-logs", http.HandlerFunc(s.receiveHostLogs))
	return access.NewGuard(s.Security.Node, access.ControlRules(), s.Security.Tokens, s.Security.Audit).Wrap(mux)
}

// Migrations returns the handler for MigrationService. The owner of the Server calls its Run.
func (s *Server) Migrations() *onlineddl.Service {
	return &onlineddl.Service{
		Deps: onlineddl.Deps{Deps: s.movementDeps(), Schemas: s.schemas()}, Workflows: s.Workflows, Steps: apiSteps,
		ClockLead: s.Fleet.ClockLead, Log: s.Log,
	}
}

func (s *Server) reshards() ReshardService {
	return ReshardService{
		Movement: s.movementDeps(), Workflows: s.Workflows,
		Steps: apiSteps, Changes: s.Agents.Changes, Log: s.Log,
	}
}

func (s *Server) movementDeps() movement.Deps {
	return movement.Deps{Topo: s.Topo, Agents: s.Agents, Login: s.Streams, Stranded: s.trash().Stranded}
}

func (s *Server) health() health.Reporter {
	return health.Reporter{Fleet: s.Fleet, Orchestrator: s.Orchestrator, DBA: s.DBA}
}

// orchestratorService returns the handler for OrchestratorService.
func (s *Server) orchestratorService() OrchestratorService {
	out := OrchestratorService{
		Node: s.Name, Topo: s.Topo, Journal: s.Workflows.Journal(), Keyspaces: s.Fleet.Keyspaces,
		Now: time.Now, Log: s.Log,
	}
	if s.Orchestrator != nil {
		out.Analyses = s.Orchestrator
		out.WriteObstacle = s.Orchestrator.WriteObstacle
	}
	return out
}

// ready returns nil if the node has loaded the topology and can currently reach etcd.
func (s *Server) ready(ctx context.Context) error {
	if s.topologyPhase() != lineage.Active {
		return nil // operators must be able to reach the node through a load balancer to import
	}
	select {
	case <-s.Fleet.Listed():
	default:
		return errors.New("the topology has not been read yet")
	}
	ctx, cancel := s.Topo.WithTimeout(ctx, probeTimeout, 2)
	defer cancel()
	_, err := s.Topo.Keyspaces(ctx)
	return err
}

// interceptor applies a timeout to each call, maps errors to API codes, records metrics and logs
// the call.
func (s *Server) interceptor() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			procedure := req.Spec().Procedure
			limit := callTimeout
			if readsOnlyTopology(procedure) {
				limit = topoTimeout
			}
			if !followsData(procedure) {
				var cancel context.CancelFunc
				ctx, cancel = s.Topo.WithTimeout(ctx, limit, topoRequests)
				defer cancel()
			}
			began := time.Now()
			resp, err := next(ctx, req)
			_, coded := errcode.Of(err)
			topoTimedOut := limit == topoTimeout && errors.Is(ctx.Err(), context.DeadlineExceeded)
			if err != nil && !coded && topoTimedOut {
				err = errcode.Wrap(errcode.TopoUnreachable, err)
			}
			code := "ok"
			if err != nil {
				err = apiError(err)
				code = connect.CodeOf(err).String()
			}
			s.calls.WithLabelValues(procedure, code).Observe(time.Since(began).Seconds())
			level := slog.LevelInfo
			isRoutine := isReadOnly(procedure) || procedure == controlv1connect.SpecServiceSyncProviderProcedure ||
				procedure == hostv1connect.HostServiceSyncHostProcedure
			if isRoutine && err == nil {
				level = slog.LevelDebug
			}
			s.Log.Log(ctx, level, "call", "procedure", procedure, "code", code, "peer", req.Peer().Addr,
				"took", time.Since(began).Round(time.Millisecond), obs.Err(err))
			return resp, err
		}
	}
}

// readsOnlyTopology reports whether a procedure only reads the topology or this node's cache of it.
func readsOnlyTopology(procedure string) bool {
	switch procedure[strings.LastIndexByte(procedure, '/')+1:] {
	case "GetStatus", "GetVersion", "GetRoutingRules", "ListKeyspaces", "GetKeyspace", "GetVSchema", "ListShards",
		"GetShard", "ListTablets", "GetTablet", "GetSession", "GetClusterMap", "GetLagHistory", "GetSpec",
		"ListHosts", "ReadAccessFile",
		"ListUsers", "ListWorkflows", "ListFindings", "GetPolicy", "ListRecoveries", "GetRecovery":
		return true
	}
	return false
}

// followsData reports whether the duration of a procedure depends on the size of the data, so that
// no fixed limit suits it. Such a call ends when the agent's does, or when the client leaves.
func followsData(procedure string) bool {
	switch procedure[strings.LastIndexByte(procedure, '/')+1:] {
	case "ApplySchema", "ListUndoable", "StartTablet", "StopTablet", "Undo":
		return true
	}
	return false
}

// isReadOnly reports whether a procedure changes no state.
func isReadOnly(procedure string) bool {
	name := procedure[strings.LastIndexByte(procedure, '/')+1:]
	return strings.HasPrefix(name, "Get") ||
		strings.HasPrefix(name, "List") ||
		strings.HasPrefix(name, "Run") ||
		strings.HasPrefix(name, "Explain")
}
