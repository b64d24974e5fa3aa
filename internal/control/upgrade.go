package control

import (
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

const (
	// releaseTimeout is how long an agent has to report its release. At most maxReleaseRequests are
	// asked at once.
	releaseTimeout     = 5 * time.Second
	maxReleaseRequests = 128
	// memberTimeout is how long an etcd member has for the same.
	memberTimeout = 2 * time.Second
)

// upgradeService implements UpgradeService.
type upgradeService struct{ *Server }

// GetUpgradeStatus implements the API.
func (s upgradeService) GetUpgradeStatus(
	ctx context.Context, _ *connect.Request[controlv1.GetUpgradeStatusRequest],
) (*connect.Response[controlv1.GetUpgradeStatusResponse], error) {
	ctx, cancel := s.Topo.WithTimeout(ctx, topoTimeout+releaseTimeout, topoRequests)
	defer cancel()
	status, err := clusterversion.Assess(ctx, s.Topo, s.surveyProcesses)
	if err != nil {
		return nil, err
	}
	resp := &controlv1.GetUpgradeStatusResponse{
		ClusterVersion: apiVersion(status.Cluster), TargetVersion: new(status.Target.String()),
		Finalized: new(status.Finalized()), Ready: new(!status.Finalized() && status.Check() == nil),
		PendingFeatures: pendingFeatures(status),
	}
	for _, p := range status.Processes {
		process := &controlv1.UpgradeProcess{Kind: &p.Kind, Name: &p.Name}
		if p.Release != "" {
			process.Release = &p.Release
		}
		if step := status.NextStep(p); step != "" {
			process.NextStep = &step
		}
		resp.Processes = append(resp.Processes, process)
	}
	return connect.NewResponse(resp), nil
}

// FinalizeUpgrade implements the API.
func (s upgradeService) FinalizeUpgrade(
	ctx context.Context, req *connect.Request[controlv1.FinalizeUpgradeRequest],
) (*connect.Response[controlv1.FinalizeUpgradeResponse], error) {
	ctx, cancel := context.WithTimeout(ctx, topoTimeout+2*releaseTimeout)
	defer cancel()
	before, err := clusterversion.Finalize(ctx, s.Topo, s.surveyProcesses, req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	if !req.Msg.GetDryRun() && !before.Finalized() {
		s.Log.Info("upgrade_finalized", "from", upgrade.Describe(before.Cluster), "to", before.Target.String())
		// A script's next command may need a new feature from this node. The version is set even if
		// this wait fails.
		_ = retry.Poll(ctx, 10*time.Millisecond, func() (bool, error) {
			return s.ClusterVersion.Active(upgrade.Feature{Since: before.Target}), nil
		})
	}
	return connect.NewResponse(&controlv1.FinalizeUpgradeResponse{
		PreviousVersion: apiVersion(before.Cluster), ClusterVersion: new(before.Target.String()),
		ActivatedFeatures: pendingFeatures(before),
	}), nil
}

// surveyProcesses implements clusterversion.Survey.
func (s *Server) surveyProcesses(ctx context.Context) ([]upgrade.Process, error) {
	nodes, err := s.Topo.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	gateways, err := bus.Gateways(ctx, s.Topo)
	if err != nil {
		return nil, err
	}
	tablets, err := s.Topo.Tablets(ctx, "", "")
	if err != nil {
		return nil, err
	}

	// A tablet's record outlives its agent, and an agent that started during an etcd outage has not
	// updated it. So only the agent's own answer counts.
	processes := make([]upgrade.Process, len(tablets))
	var requests errgroup.Group
	requests.SetLimit(maxReleaseRequests)
	for i, t := range tablets {
		requests.Go(func() error {
			processes[i] = upgrade.Process{
				Kind: upgrade.Agent, Name: t.GetAlias(), Release: s.agentRelease(ctx, t), LastRelease: t.GetRelease(),
			}
			return nil
		})
	}
	members := s.topoMembers(ctx)
	_ = requests.Wait() // the functions return nil

	processes = append(processes, members...)
	for _, g := range gateways {
		processes = append(processes, upgrade.Process{Kind: upgrade.Gateway, Name: g.Name, Release: g.Release})
	}
	self := upgrade.Process{Kind: upgrade.Control, Name: s.Name, Release: version.Version}
	for _, n := range nodes {
		if p := (upgrade.Process{Kind: upgrade.Control, Name: n.GetName(), Release: n.GetRelease()}); p != self {
			processes = append(processes, p)
		}
	}
	return append(processes, self), nil // this node counts even while its lease has lapsed
}

// topoMembers returns the members of `pelorus run topo` among this node's endpoints. The access
// rules of an old one refuse the keys that new features write. A member that does not answer is
// left out, because it may be an external etcd.
func (s *Server) topoMembers(ctx context.Context) []upgrade.Process {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	cfg, _ := s.Security.Etcd.Resolve() // the store logs an unusable file
	members := make([]upgrade.Process, len(cfg.Endpoints))
	fanout.Do(len(cfg.Endpoints), cfg.Endpoints, func(i int, e string) {
		members[i] = upgrade.Process{Kind: upgrade.Topo, Name: e, Release: cfg.MemberRelease(ctx, e, s.Log)}
	})
	return slices.DeleteFunc(members, func(p upgrade.Process) bool { return p.Release == "" })
}

// agentRelease asks a tablet's agent for its release, and returns "" if that stays unknown.
func (s *Server) agentRelease(ctx context.Context, t *topov1.Tablet) string {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	status, err := s.Agents.LatestStatus(ctx, t)
	// The address of a tablet that is down may belong to another one by now.
	if err != nil || status.GetAlias() != t.GetAlias() {
		return ""
	}
	return status.GetAgentVersion()
}

// checkClusterVersion adds doctor's findings about the cluster version.
func (s *Server) checkClusterVersion(ctx context.Context, f *doctor.Findings, components *controlv1.Upgrade) {
	cluster, err := clusterversion.Read(ctx, s.Topo)
	if err != nil {
		return // another finding reports the topology
	}
	processes := s.topoMembers(ctx)
	f.CheckTopoMembers(processes, upgrade.Own())
	for _, c := range components.GetComponents() {
		processes = append(processes, upgrade.Process{Kind: c.GetKind(), Name: c.GetName(), Release: c.GetRelease()})
	}
	f.CheckClusterVersion(upgrade.Assess(cluster, processes))
}

// apiVersion returns nil for an unknown version.
func apiVersion(f fact.Fact[upgrade.Version]) *string {
	if v, known := f.Get(); known {
		return new(v.String())
	}
	return nil
}

func pendingFeatures(status upgrade.Status) (names []string) {
	for _, f := range status.Pending(upgrade.Features()) {
		names = append(names, f.Name)
	}
	return names
}
