package control

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/support"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	// One source gets a third of the time, because up to three depend on each other.
	bundleStages = 3
	// bundleConcurrency limits the processes, and bundleSchemaConcurrency the databases, that are
	// read at once. All databases may be on one server.
	bundleConcurrency, bundleSchemaConcurrency = 32, 4
	maxBundleDatabases, maxBundleQueries       = 200, 500
	maxFinishedWorkflows                       = 100
)

func (s *Server) reporter() support.Reporter {
	hostLogs := func(context.Context, int) []support.Entry { return s.hostLogs.Entries() }
	return support.Reporter{Log: s.Log, Metrics: s.registry, Extra: hostLogs}
}

// receiveHostLogs stores an upload under the name in the caller's certificate.
func (s *Server) receiveHostLogs(w http.ResponseWriter, r *http.Request) {
	if err := s.hostLogs.Receive(access.Caller(r.Context()).Name, r.Body); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

// bundle is one request for a support bundle.
type bundle struct {
	*Server
	insight       *insight.Cluster
	limits        support.Limits
	sourceTimeout time.Duration
	out           *support.Stream
	// hostsWithLogs has the names of the hosts for which some control node has an upload.
	hostsWithLogs sync.Map
}

func (s *Server) bundleHandler(gateways *insight.Cluster) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		limits, err := support.ParseLimits(r.URL.Query())
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), limits.Time)
		defer cancel()
		b := &bundle{
			Server: s, insight: gateways, limits: limits, sourceTimeout: limits.Time / bundleStages,
			out: support.NewStream(w, limits),
		}
		// Sources that wait for etcd must not use up the time of those that do not need it.
		var wg sync.WaitGroup
		wg.Go(func() { b.addState(ctx) })
		wg.Go(func() { b.addDatabases(ctx) })
		wg.Go(func() { b.addProcesses(ctx) })
		spec := addResponse(ctx, b, "cluster/spec", specService{s}.GetSpec, nil)
		wg.Wait()
		b.addUnreported(spec.GetProviders())
		b.out.End()
	}
}

// addResponse adds the response of a handler as NAME.json, and returns it, or nil after an error.
// A nil req is an empty request. The direct call bypasses the interceptor that would open sealed
// row values for an admin.
func addResponse[Req, Res any](
	ctx context.Context, b *bundle, name string,
	handler func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), req *Req,
) *Res {
	ctx, cancel := context.WithTimeout(ctx, b.sourceTimeout)
	defer cancel()
	if req == nil {
		req = new(Req)
	}
	res, err := handler(ctx, connect.NewRequest(req))
	if err != nil {
		b.out.Send(support.NewEntry(name+".json", "", err))
		return nil
	}
	text, err := support.RedactMessage(any(res.Msg).(proto.Message))
	b.out.Send(support.NewEntry(name+".json", text, err))
	return res.Msg
}

// addState calls only handlers that a viewer may call. Others return statements, rows or hashes.
func (b *bundle) addState(ctx context.Context) {
	cluster := clusterService{b.Server, b.insight}
	queries := queryService{b.Server, b.insight}
	orchestrator := b.orchestratorService()
	versions := &controlv1.GetVersionRequest{Cluster: new(true)}
	digests := &controlv1.ListDigestsRequest{Limit: proto.Uint32(maxBundleQueries)}
	slow := &controlv1.ListSlowQueriesRequest{Limit: proto.Uint32(maxBundleQueries)}

	var wg sync.WaitGroup
	wg.Go(func() { addResponse(ctx, b, "cluster/status", cluster.GetStatus, nil) })
	wg.Go(func() { addResponse(ctx, b, "cluster/doctor", cluster.RunDoctor, nil) })
	wg.Go(func() { addResponse(ctx, b, "cluster/versions", cluster.GetVersion, versions) })
	wg.Go(func() { addResponse(ctx, b, "cluster/routing-rules", cluster.GetRoutingRules, nil) })
	wg.Go(func() { b.addWorkflows(ctx) })
	wg.Go(func() { addResponse(ctx, b, "cluster/migrations", b.Migrations().ListMigrations, nil) })
	wg.Go(func() { addResponse(ctx, b, "cluster/recoveries", orchestrator.ListRecoveries, nil) })
	wg.Go(func() { addResponse(ctx, b, "cluster/findings", orchestrator.ListFindings, nil) })
	wg.Go(func() { addResponse(ctx, b, "cluster/policy", orchestrator.GetPolicy, nil) })
	wg.Go(func() { addResponse(ctx, b, "queries/digests", queries.ListDigests, digests) })
	wg.Go(func() { addResponse(ctx, b, "queries/slow", queries.ListSlowQueries, slow) })
	wg.Go(func() { addResponse(ctx, b, "queries/traffic", queries.GetTraffic, nil) })
	wg.Go(func() { addResponse(ctx, b, "queries/rules", queries.ListQueryRules, nil) })
	if b.Backups != nil {
		wg.Go(func() { addResponse(ctx, b, "cluster/backups", b.Backups.ListBackups, nil) })
	}
	wg.Wait()
}

// addWorkflows adds the list, which lacks steps and evidence, and the full records of the open and
// the newest workflows.
func (b *bundle) addWorkflows(ctx context.Context) {
	service := workflowService{b.Server}
	list := addResponse(ctx, b, "cluster/workflows", service.ListWorkflows,
		&controlv1.ListWorkflowsRequest{Finished: new(true)})
	fanout.Do(bundleConcurrency, list.GetWorkflows(), func(i int, w *workflowv1.Workflow) { // newest first
		if i < maxFinishedWorkflows || !workflow.Final(w.GetState()) {
			addResponse(ctx, b, "workflows/"+w.GetId(), service.GetWorkflow, &controlv1.GetWorkflowRequest{Id: w.Id})
		}
	})
}

func (b *bundle) addDatabases(ctx context.Context) {
	list := addResponse(ctx, b, "cluster/databases", databaseService{b.Server, b.insight}.ListDatabases, nil)
	if list == nil {
		b.out.Send(support.Entry{Name: "databases", Missing: "the databases could not be listed"})
	}
	databases := list.GetDatabases()
	if len(databases) > maxBundleDatabases {
		b.out.Send(support.Entry{Name: "databases", Missing: fmt.Sprintf(
			"only the first %d of %d schemas are included", maxBundleDatabases, len(databases))})
		databases = databases[:maxBundleDatabases]
	}
	keyspaces := keyspaceService{b.Server}
	fanout.Do(bundleSchemaConcurrency, databases, func(_ int, d *controlv1.DatabaseSummary) {
		dir := "databases/" + d.GetName()
		addResponse(ctx, b, dir+"/vschema", keyspaces.GetVSchema, &controlv1.GetVSchemaRequest{Database: d.Name})
		addResponse(ctx, b, dir+"/schema", keyspaces.GetSchema, &controlv1.GetSchemaRequest{Database: d.Name})
	})
}

// reportSource is another process, whose report goes into the directory dir.
type reportSource struct {
	dir, addr string
	dialer    transport.Dialer
	header    http.Header
}

func (b *bundle) addProcesses(ctx context.Context) {
	sources := b.reportSources(ctx)
	logBytes := b.limits.LogBytes(len(sources) + 1)
	var group errgroup.Group
	group.SetLimit(bundleConcurrency)
	group.Go(func() error {
		b.addReport("controls/"+b.Name, b.reporter().Report(ctx, logBytes))
		return nil
	})
	for _, source := range sources {
		group.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, b.sourceTimeout)
			defer cancel()
			client := source.dialer.Client()
			defer client.CloseIdleConnections()
			entries, err := support.FetchReport(ctx, client, source.addr, source.header, logBytes)
			if err != nil {
				b.out.Send(support.NewEntry(source.dir, "", err))
			}
			b.addReport(source.dir, entries)
			return nil
		})
	}
	_ = group.Wait() // no task returns an error
}

func (b *bundle) addReport(dir string, entries []support.Entry) {
	for _, e := range entries {
		if host, ok := strings.CutPrefix(path.Dir(e.Name), "hosts/"); ok {
			b.hostsWithLogs.Store(host, true)
		}
		e.Name = dir + "/" + e.Name
		b.out.Send(e)
	}
}

// reportSources lists the other processes, and adds a missing entry for each role that it cannot
// list. The tablets come from the watch cache, so they are known while etcd is down.
func (b *bundle) reportSources(ctx context.Context) (sources []reportSource) {
	ctx, cancel := context.WithTimeout(ctx, b.sourceTimeout)
	defer cancel()
	add := func(role certs.Role, dir, addr string, header http.Header) {
		sources = append(sources, reportSource{dir, addr, transport.Dialer{Node: b.Security.Node, Role: role}, header})
	}
	listed := func(dir string, err error) bool {
		if err != nil {
			b.out.Send(support.NewEntry(dir, "", fmt.Errorf("list the processes: %w", err)))
		}
		return err == nil
	}
	if status, err := b.status(ctx, ""); listed("tablets", err) {
		for _, keyspace := range status.GetKeyspaces() {
			for _, shard := range keyspace.GetShards() {
				for _, t := range shard.GetTablets() {
					rec := t.GetTablet()
					addr := net.JoinHostPort(rec.GetHost(), fmt.Sprint(rec.GetAgentPort()))
					add(certs.Tablet, "tablets/"+rec.GetAlias(), addr, nil)
				}
			}
		}
	}
	if gateways, err := b.registeredGateways(ctx); listed("gateways", err) {
		for _, g := range gateways {
			dir := "gateways/" + strings.ReplaceAll(g.Name, "/", "_") // the default name is HOST/ADDRESS
			add(certs.Gateway, dir, g.HTTP, insight.KeyHeader(g))
		}
	}
	if nodes, err := b.Topo.Nodes(ctx); listed("controls", err) {
		for _, n := range nodes {
			if n.GetName() != b.Name {
				add(certs.Control, "controls/"+n.GetName(), n.GetAddress(), nil)
			}
		}
	}
	members, err := b.Security.Etcd.Resolve()
	if !listed("topo", err) {
		return sources
	}
	if dialer, err := members.Dialer(b.Log); listed("topo", err) {
		for _, endpoint := range members.Endpoints {
			addr := strings.TrimPrefix(strings.TrimPrefix(endpoint, "http://"), "https://")
			sources = append(sources, reportSource{dir: "topo/" + addr, addr: addr, dialer: dialer})
		}
	}
	return sources
}

// addUnreported lists what only the providers know to be missing: their own logs, and the gateways
// and control nodes whose registrations have expired.
func (b *bundle) addUnreported(providers []*controlv1.ProviderStatus) {
	dirs := map[specv1.Role]string{specv1.Role_ROLE_GATEWAY: "gateways/", specv1.Role_ROLE_CONTROL: "controls/"}
	for _, p := range providers {
		name := p.GetReport().GetProvider()
		if _, ok := b.hostsWithLogs.Load(name); !ok {
			b.out.Send(support.Entry{Name: "hosts/" + name,
				Missing: "no control node has the log of this provider; --logs adds log files"})
		}
		for _, report := range p.GetReport().GetInstances() {
			instance := report.GetInstance()
			dir, registers := dirs[instance.GetRole()]
			shouldRun := instance.GetState() == specv1.InstanceState_INSTANCE_STATE_RUNNING
			isReady := p.GetResponding() && report.GetReady()
			if registers && shouldRun && !isReady {
				b.out.Send(support.Entry{Name: dir + instance.GetName(),
					Missing: "provider " + name + " does not report it as ready; it is included only if it answered"})
			}
		}
	}
}
