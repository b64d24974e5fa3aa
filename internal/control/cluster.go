package control

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
)

// clusterService implements ClusterService. See vschema.go for routing rules and doctor.go for
// RunDoctor.
type clusterService struct {
	*Server
	insight *insight.Cluster
}

// GetStatus implements the API. It responds from the watch cache, so it works while etcd is
// unavailable.
func (s clusterService) GetStatus(
	ctx context.Context, req *connect.Request[controlv1.GetStatusRequest],
) (*connect.Response[controlv1.GetStatusResponse], error) {
	resp, err := s.status(ctx, req.Msg.GetKeyspace())
	if err != nil {
		return nil, err
	}
	var wg sync.WaitGroup // all wait for a timeout while etcd is down
	wg.Go(func() { s.addGateways(ctx, resp) })
	wg.Go(func() { resp.Overload, _ = s.insight.Overload(ctx, req.Msg.GetKeyspace()) }) // absent means unknown
	wg.Go(func() { resp.Spec = s.specStatus(ctx) })
	wg.Go(func() { s.addBinlogStatus(ctx, resp.GetKeyspaces()) })
	s.addWorkflowStatus(ctx, req.Msg.GetKeyspace(), resp)
	wg.Wait()
	return connect.NewResponse(resp), nil
}

func (s *Server) addBinlogStatus(ctx context.Context, keyspaces []*controlv1.KeyspaceStatus) {
	var records []*topov1.Keyspace
	for _, k := range keyspaces {
		records = append(records, k.GetKeyspace())
	}
	logs := s.Binlogs.Statuses(ctx, records...)
	for _, k := range keyspaces {
		k.Binlog = logs[k.GetName()]
	}
}

func (s *Server) status(ctx context.Context, only string) (*controlv1.GetStatusResponse, error) {
	if err := s.awaitListed(ctx); err != nil {
		return nil, err
	}
	resp := &controlv1.GetStatusResponse{
		ControlVersion: proto.String(version.Version), TakenAt: timestamppb.New(time.Now()),
	}
	views := s.Fleet.Keyspaces()
	names := make([]string, 0, len(views))
	for name := range views {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		if only == "" || only == name {
			resp.Keyspaces = append(resp.Keyspaces, s.health().Keyspace(ctx, views[name]))
		}
	}
	s.addSuspension(resp)
	if only != "" && len(resp.Keyspaces) == 0 && resp.Topology == nil {
		return nil, errcode.New(errcode.RecordMissing, "keyspace", only)
	}
	return resp, nil
}

// GetVersion implements the API.
func (s clusterService) GetVersion(
	ctx context.Context, req *connect.Request[controlv1.GetVersionRequest],
) (*connect.Response[controlv1.GetVersionResponse], error) {
	resp := &controlv1.GetVersionResponse{
		ControlVersion: proto.String(version.Version), ClusterVersion: apiVersion(s.ClusterVersion.Version()),
	}
	if !req.Msg.GetCluster() {
		return connect.NewResponse(resp), nil
	}
	tablets, err := s.Topo.Tablets(ctx, "", "")
	if err != nil {
		return nil, err
	}
	resp.Gateways, _ = s.gateways(ctx) // status reports why they are unknown
	slices.SortFunc(tablets, func(a, b *topov1.Tablet) int { return strings.Compare(a.GetAlias(), b.GetAlias()) })
	for _, t := range tablets {
		c := &controlv1.ComponentVersion{Tablet: t.Alias, Flavor: t.Flavor, ServerVersion: t.ServerVersion}
		if o := s.Fleet.Observe(t); !o.Stale(time.Now()) {
			c.AgentVersion = o.Status.AgentVersion
			if v := o.Status.GetServer(); v.GetVersion() != "" {
				c.ServerVersion = v.Version
			}
		}
		resp.Components = append(resp.Components, c)
	}
	return connect.NewResponse(resp), nil
}
