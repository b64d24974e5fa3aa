package control

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
)

const (
	// reconnectTimeout is how long a call waits to learn whether the topology is suspended. It
	// covers the client's reconnection delay after etcd has restarted.
	reconnectTimeout = 1500 * time.Millisecond
	// rebuildWait is how long a call waits for an automatic rebuild before it is refused.
	rebuildWait, rebuildPollInterval = 6 * time.Second, 100 * time.Millisecond
	// maxListedReasons limits the reasons that a finding spells out.
	maxListedReasons = 5
)

// topologyPhase returns the cached phase of the topology.
func (s *Server) topologyPhase() lineage.Phase {
	if s.Guard == nil {
		return lineage.Active
	}
	return s.Guard.Header().Phase
}

// suspension describes why the topology is suspended, or returns nil if it is not.
func (s *Server) suspension() *controlv1.Finding {
	if phase := s.topologyPhase(); phase != lineage.Active {
		return describeSuspension(phase, s.Rebuilder.WaitingFor())
	}
	return nil
}

func describeSuspension(phase lineage.Phase, reasons []string) *controlv1.Finding {
	code, cause := "topology_lost", "etcd has lost its data"
	next := "run \"pelorus cluster topo import --file FILE\", or \"pelorus cluster topo resume\" to rebuild it from " +
		"the tablets"
	switch phase {
	case lineage.Lost:
	case lineage.Importing:
		cause, next = "a topology import has not finished",
			"if it was interrupted, repeat \"pelorus cluster topo import\""
	default:
		code, cause = "topology_unverified", "the topology was restored and is being compared with the tablets"
		next = "wait a few seconds"
		if len(reasons) > 0 {
			n := min(len(reasons), maxListedReasons)
			cause = "the restored topology may be out of date: " + strings.Join(reasons[:n], "; ")
			if n < len(reasons) {
				cause += fmt.Sprintf("; and %d more", len(reasons)-n)
			}
			next = "start the missing tablets, or run \"pelorus cluster topo resume --force\" to lose what only " +
				"they know"
		}
	}
	return &controlv1.Finding{
		Severity: doctor.Failure.Enum(), Code: &code, Scope: new("cluster"), Hint: &next,
		Message: new(cause + "; running primaries and gateways keep serving, but no failover can run"),
	}
}

func (s *Server) suspendedGauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pelorus_control_topology_suspended", Help: "1 while the topology is suspended because etcd lost data.",
	}, func() float64 {
		if s.topologyPhase() == lineage.Active {
			return 0
		}
		return 1
	})
}

// suspensionInterceptor refuses the calls that would block or act on a suspended topology.
func (s *Server) suspensionInterceptor() connect.UnaryInterceptorFunc {
	return func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
			if s.Guard == nil || usesOnlyHostRegistry(req.Spec().Procedure) {
				return next(ctx, req)
			}
			check, cancel := context.WithTimeout(ctx, reconnectTimeout)
			_ = s.Guard.Check(check) // the call itself reports an unreachable etcd
			cancel()
			phase := s.topologyPhase()
			if phase != lineage.Active && allowedWhileSuspended(req.Spec().Procedure, phase) {
				return next(lineage.Bypass(ctx), req)
			}
			if phase == lineage.Restored || phase == lineage.Imported {
				wait, cancel := context.WithTimeout(ctx, rebuildWait)
				_ = retry.Poll(wait, rebuildPollInterval, func() (bool, error) { // checked below
					return s.topologyPhase() != phase, nil
				})
				cancel()
			}
			if f := s.suspension(); f != nil {
				return nil, errcode.New(errcode.RefusedByState, f.GetMessage()+"; "+f.GetHint())
			}
			return next(ctx, req)
		}
	}
}

// usesOnlyHostRegistry reports whether a procedure works without the topology. Certificates must
// renew, and tokens be revocable, however long a suspension lasts.
func usesOnlyHostRegistry(procedure string) bool {
	switch path.Base(procedure) {
	case "GetTrust", "SyncHost", "ReadAccessFile", "WriteAccessFile":
		return true
	}
	return false
}

func allowedWhileSuspended(procedure string, phase lineage.Phase) bool {
	switch path.Base(procedure) {
	case "RunDoctor", "GetTabletStatus", "ImportTopology", "ResumeTopology", "CreateKeyspace":
		return true
	case "CreateShard", "InitShard", "SetUser", "ApplyVSchema":
		return phase == lineage.Lost
	}
	return readsOnlyTopology(procedure)
}

// awaitListed waits until the node has read the topology or knows that it is suspended.
func (s *Server) awaitListed(ctx context.Context) error {
	for s.topologyPhase() == lineage.Active {
		select {
		case <-s.Fleet.Listed():
			return nil
		case <-time.After(rebuildPollInterval):
		case <-ctx.Done():
			return errcode.Wrap(errcode.TopoUnreachable, ctx.Err())
		}
	}
	return nil
}

// addSuspension reports a suspension in a status. No shard is healthy while it cannot fail over.
func (s *Server) addSuspension(status *controlv1.GetStatusResponse) {
	if status.Topology = s.suspension(); status.Topology == nil {
		return
	}
	for _, keyspace := range status.GetKeyspaces() {
		for _, shard := range keyspace.GetShards() {
			if shard.GetHealth() == controlv1.Health_HEALTH_OK {
				shard.Health = controlv1.Health_HEALTH_DEGRADED.Enum()
			}
			shard.Reasons = append(shard.Reasons, "the topology is suspended")
		}
	}
}

// topologyService implements TopologyService.
type topologyService struct{ *Server }

// ExportTopology implements the API.
func (s topologyService) ExportTopology(
	ctx context.Context, _ *connect.Request[controlv1.ExportTopologyRequest],
) (*connect.Response[controlv1.ExportTopologyResponse], error) {
	a, err := archive.Export(ctx, s.Topo)
	if err != nil {
		return nil, err
	}
	data, err := a.Encode()
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ExportTopologyResponse{Archive: data}), nil
}

// ImportTopology implements the API.
func (s topologyService) ImportTopology(
	ctx context.Context, req *connect.Request[controlv1.ImportTopologyRequest],
) (*connect.Response[controlv1.ImportTopologyResponse], error) {
	plan, err := s.Rebuilder.Import(ctx, req.Msg.GetArchive(), req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ImportTopologyResponse{AlreadyImported: new(plan == nil)}
	if plan != nil {
		resp.Corrections = plan.Corrections
		if len(plan.Unproven) > 0 {
			resp.Pending = describeSuspension(lineage.Imported, plan.Unproven)
		}
	}
	return connect.NewResponse(resp), nil
}

// ResumeTopology implements the API.
func (s topologyService) ResumeTopology(
	ctx context.Context, req *connect.Request[controlv1.ResumeTopologyRequest],
) (*connect.Response[controlv1.ResumeTopologyResponse], error) {
	plan, err := s.Rebuilder.Resume(ctx, req.Msg.GetForce(), req.Msg.GetDryRun())
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ResumeTopologyResponse{}
	if plan != nil {
		resp.Corrections = plan.Corrections
	}
	return connect.NewResponse(resp), nil
}
