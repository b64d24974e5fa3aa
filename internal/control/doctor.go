package control

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/control/counters"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// RunDoctor implements the API.
func (s clusterService) RunDoctor(
	ctx context.Context, req *connect.Request[controlv1.RunDoctorRequest],
) (*connect.Response[controlv1.RunDoctorResponse], error) {
	topoCtx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	status, err := s.status(topoCtx, req.Msg.GetKeyspace())
	if err != nil {
		return nil, err
	}
	f := new(doctor.Findings)
	if status.Topology != nil {
		ctx = lineage.Bypass(topoCtx)
		f.List = append(f.List, status.Topology)
	} else if _, err := s.Topo.Keyspaces(topoCtx); err != nil {
		ctx = topoCtx // do not wait for etcd again in later reads
		f.Add(doctor.Failure, "topology_unreachable", "cluster", errcode.Wrap(errcode.TopoUnreachable, err).Error(),
			"restore etcd; until then, gateways keep serving from their cached topology")
	} else if err := s.checkVSchemas(ctx, f); err != nil {
		return nil, err
	}
	resp := &controlv1.RunDoctorResponse{TabletsChecked: proto.Uint32(0), ShardsChecked: proto.Uint32(0)}
	if len(status.GetKeyspaces()) == 0 && status.Topology == nil {
		f.Add(doctor.Info, "no_keyspace", "cluster", "the cluster has no keyspaces",
			"create one: pelorus keyspace create NAME --shards ...")
	}
	for _, ks := range status.GetKeyspaces() {
		f.CheckKeyspace(ks)
		for _, shard := range ks.GetShards() {
			*resp.ShardsChecked++
			f.CheckShard(shard, ks.GetKeyspace().GetDurability())
			if s.Orchestrator != nil {
				view, _ := s.Orchestrator.Shard(shard.GetKeyspace(), shard.GetName())
				f.AddOrchestratorFindings(shard.GetKeyspace()+"/"+shard.GetName(), view.Findings)
			}
			for _, t := range shard.GetTablets() {
				*resp.TabletsChecked++
				f.CheckTablet(t)
			}
			f.CheckBlockedAppliers(shard)
		}
	}
	f.CheckWorkflows(s.listWorkflows(topoCtx, run.Filter{Keyspace: req.Msg.GetKeyspace()}))
	status.Gateways, status.GatewaysUnknown = s.gateways(topoCtx)
	f.CheckDeployment(status)
	if s.Orchestrator != nil && s.DBA.User == "" {
		f.Add(doctor.Warning, "control_without_credentials", s.Name,
			"this control node cannot move data, or fence a server whose agent is down",
			"restart it with --credentials")
	}
	resp.Upgrade = s.checkReleases(ctx, f, status)
	seesAllProcesses := req.Msg.GetKeyspace() == "" && status.Topology == nil && status.GatewaysUnknown == nil
	if seesAllProcesses {
		s.checkClusterVersion(ctx, f, resp.Upgrade)
	}
	if status.Topology == nil {
		s.checkHosts(topoCtx, f)
	}
	if s.TopoSpace != nil {
		// Another finding reports an etcd that does not answer.
		if space, err := s.TopoSpace(topoCtx); err == nil {
			f.CheckTopologySpace(space)
		}
	}
	s.checkUsers(topoCtx, f, status)
	// Another finding reports a topology from which the gateways cannot be listed.
	if overload, err := s.insight.Overload(ctx, req.Msg.GetKeyspace()); err == nil {
		f.CheckOverload(overload)
	}
	s.checkSchemas(ctx, f, status)
	s.checkDatabases(ctx, f, status)
	s.checkSecurity(ctx, f, status)
	s.checkPrivileges(ctx, f, status.GetKeyspaces())
	if s.Backups != nil {
		s.Backups.Check(ctx, f, req.Msg.GetKeyspace())
	}
	slices.SortStableFunc(f.List, func(a, b *controlv1.Finding) int {
		return int(b.GetSeverity()) - int(a.GetSeverity())
	})
	resp.Findings = f.List
	return connect.NewResponse(resp), nil
}

// checkVSchemas compiles all vschemas as a gateway would and adds a finding for each problem.
func (s *Server) checkVSchemas(ctx context.Context, f *doctor.Findings) error {
	inputs, err := s.Topo.VSchemaInputs(ctx)
	if err != nil {
		return err
	}
	rules, _, err := s.Topo.RoutingRules(ctx)
	if err != nil {
		return err
	}
	_, problems := vschema.NewCluster(inputs, rules.GetJson(), 0)
	for _, p := range problems {
		f.Add(doctor.Failure, "vschema_problem", "cluster", p.Error(),
			"fix the definition and apply it with pelorus vschema apply or pelorus vschema routing-rules apply")
	}
	return nil
}

// checkReleases checks all components for version skew and for status fields that agents do not
// report.
func (s *Server) checkReleases(
	ctx context.Context, f *doctor.Findings, status *controlv1.GetStatusResponse,
) *controlv1.Upgrade {
	cluster := doctor.Cluster{Nodes: []doctor.Node{{Name: s.Name, Release: version.Version}}}
	nodes, err := s.Topo.Nodes(ctx)
	for _, n := range nodes {
		if n.GetName() != s.Name {
			cluster.Nodes = append(cluster.Nodes,
				doctor.Node{Name: n.GetName(), Release: n.GetRelease(), Capabilities: n.GetCapabilities().GetNames()})
		}
	}
	for _, ks := range status.GetKeyspaces() {
		for _, shard := range ks.GetShards() {
			for _, t := range shard.GetTablets() {
				cluster.Tablets = append(cluster.Tablets, tabletRelease(shard, t))
			}
		}
	}
	for _, g := range status.GetGateways() {
		cluster.Gateways = append(cluster.Gateways, doctor.Node{Name: g.GetName(), Release: g.GetRelease()})
	}
	for _, rule := range analysis.Rules() {
		cluster.Needs = append(cluster.Needs, doctor.AnalysisNeeds{Code: string(rule.Code), Facts: rule.Needs})
	}
	f.CheckServerVersions(cluster.Tablets)
	advice, skews := doctor.PlanUpgrade(cluster)
	if err != nil {
		advice.UnknownReleases = append(advice.UnknownReleases, "other control nodes: the topology cannot be read")
	}
	for _, skew := range skews {
		if skew.Unsupported {
			f.Add(doctor.Failure, "version_unsupported", skew.Scope, skew.Message, skew.Hint)
		} else {
			f.Add(doctor.Info, "version_skew", skew.Scope, skew.Message, skew.Hint)
		}
	}
	if n := len(advice.GetIncompleteAnalyses()); n > 0 {
		hint := "the agents are up to date, and a new tablet reports more once it has a role"
		if slices.ContainsFunc(cluster.Tablets, func(t doctor.Tablet) bool {
			return t.Status != nil && t.Status.GetAgentVersion() != advice.GetNewest()
		}) {
			hint = "upgrade these agents"
		}
		f.Add(doctor.Info, "analyses_limited", "cluster",
			fmt.Sprintf("%d of %d analyses %s limited because some agents do not report the facts they need",
				n, len(cluster.Needs), prose.Pick(n, "is", "are")),
			hint+"; the orchestrator does not act on missing facts")
	}
	return advice
}

// tabletRelease converts a tablet's status to the input of the upgrade check.
func tabletRelease(shard *controlv1.ShardStatus, t *controlv1.TabletStatus) doctor.Tablet {
	rec := t.GetTablet()
	out := doctor.Tablet{
		Alias: rec.GetAlias(), Shard: shard.GetKeyspace() + "/" + shard.GetName(),
		Primary: shard.GetShard().GetTerm() > 0 && shard.GetShard().GetPrimary() == rec.GetAlias(),
		Healthy: shard.GetHealth() == controlv1.Health_HEALTH_OK && t.GetHealth() == controlv1.Health_HEALTH_OK,
		Server:  serverVersion(rec.GetFlavor(), rec.GetServerVersion()),
	}
	if !t.GetStale() && t.GetStatus() != nil {
		out.Status = t.GetStatus()
		if v := out.Status.GetServer(); v.GetVersion() != "" {
			out.Server = serverVersion(v.GetFlavor(), v.GetVersion())
		}
	}
	return out
}

// serverVersion returns a version as the server itself reports it, including the MariaDB suffix.
func serverVersion(flavor, text string) string {
	if flavor == gtid.MariaDB.String() && !strings.Contains(strings.ToLower(text), flavor) {
		return text + "-" + flavor
	}
	return text
}

// checkPrivileges reports where the servers do not confine users yet, or cannot, and the
// objects on each primary that need attention. Other checks report a primary that does not respond.
func (s *Server) checkPrivileges(ctx context.Context, f *doctor.Findings, keyspaces []*controlv1.KeyspaceStatus) {
	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	primaries := f.CheckAccounts(keyspaces)
	objects, prepared := make([][]string, len(primaries)), make([]int, len(primaries))
	otherEngines := make([][]string, len(primaries))
	functions, reserved := make([][]string, len(primaries)), make([][]string, len(primaries))
	fanout.Do(maxParallelShards, primaries, func(i int, t *topov1.Tablet) {
		r, err := s.Agents.Agent(t).ReassignDefiners(ctx,
			connect.NewRequest(&tabletv1.ReassignDefinersRequest{DryRun: new(true)}))
		if err == nil {
			objects[i] = r.Msg.GetObjects()
		}
		if xa, err := s.Agents.Agent(t).ExecuteSql(ctx,
			connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: new("XA RECOVER")})); err == nil {
			prepared[i] = len(xa.Msg.GetRows())
		}
		listNames := func(query string) []string {
			names, _ := s.columnReader(t)(ctx, query+" LIMIT 100") // nil after an error
			return names
		}
		otherEngines[i] = listNames("SELECT CONCAT(TABLE_SCHEMA, '.', TABLE_NAME)" + ddl.OtherEnginesSQL)
		functions[i] = listNames(doctor.InvokerFunctionsSQL)
		reserved[i] = listNames(doctor.ReservedTablesSQL)
	})
	for i, t := range primaries {
		f.CheckDefiners(t, objects[i])
		f.CheckPreparedXA(t, prepared[i])
		f.CheckEngines(t, otherEngines[i])
		f.CheckInvokerFunctions(t, functions[i])
		f.CheckReservedTables(t, reserved[i])
	}
	// This comes last, because it opens every table.
	usage := s.Counters.Read(ctx, primaries)
	for _, keyspace := range slices.Sorted(maps.Keys(usage)) {
		f.CheckCounters(keyspace, counters.NearLimit(usage[keyspace]))
	}
}
