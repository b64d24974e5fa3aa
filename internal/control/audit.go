package control

import (
	"context"
	"errors"
	"slices"
	"sync"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// ListAudit implements the API.
func (s activityService) ListAudit(
	ctx context.Context, req *connect.Request[activityv1.ListAuditRequest],
) (*connect.Response[activityv1.ListAuditResponse], error) {
	out := new(activityv1.ListAuditResponse)
	var mu sync.Mutex
	merge := func(process string, entries []*activityv1.AuditEntry) {
		for _, e := range entries {
			e.Process = &process
		}
		mu.Lock()
		defer mu.Unlock()
		out.Entries = append(out.Entries, entries...)
		slices.SortFunc(out.Entries, func(a, b *activityv1.AuditEntry) int {
			return b.GetTime().AsTime().Compare(a.GetTime().AsTime())
		})
		out.Entries = out.Entries[:min(len(out.Entries), maxAuditEntries)]
	}
	merge(s.Name, insight.AuditEntries(s.Security.Audit.Recent()))
	if req.Msg.GetLocal() {
		return connect.NewResponse(out), nil
	}

	var missing gaps
	listing, cancel := context.WithTimeout(ctx, activityTimeout)
	defer cancel()
	tablets, err := s.listServers(listing, "")
	if err != nil {
		missing.add("all agents", err.Error())
	}
	nodes, err := s.Topo.Nodes(listing)
	if err != nil {
		missing.add("other control nodes", err.Error())
	}
	missing.askAll(ctx, len(nodes), func(ctx context.Context, i int) (string, error) {
		name := nodes[i].GetName()
		if name == s.Name {
			return name, nil
		}
		// Each attempt would add a denial to the log that it is meant to read.
		if s.Security.Tokens != nil && s.Security.Node.Mode() == transport.Off {
			return name, errors.New("control nodes need certificates to read each other's entries")
		}
		peer := activityv1connect.NewActivityServiceClient(s.peers, "http://"+nodes[i].GetAddress(), apierr.Typed(),
			connect.WithReadMaxBytes(maxRequestBytes))
		res, err := peer.ListAudit(ctx, connect.NewRequest(&activityv1.ListAuditRequest{Local: new(true)}))
		if err == nil {
			merge(name, res.Msg.GetEntries())
		}
		return name, err
	})
	gateways := s.callableGateways(ctx, &missing)
	missing.askAll(ctx, len(gateways), func(ctx context.Context, i int) (string, error) {
		g := gateways[i]
		res, err := g.Activity.ReadGatewayAudit(ctx, connect.NewRequest(&activityv1.ReadGatewayAuditRequest{}))
		if err == nil {
			merge(g.Name, res.Msg.GetEntries())
		}
		return g.Name, err
	})
	missing.askAll(ctx, len(tablets), func(ctx context.Context, i int) (string, error) {
		agent := s.Agents.Activity(tablets[i].record)
		res, err := agent.ReadAgentAudit(ctx, connect.NewRequest(&activityv1.ReadAgentAuditRequest{}))
		if err == nil {
			merge(tablets[i].GetTablet(), res.Msg.GetEntries())
		}
		return tablets[i].GetTablet(), err
	})
	out.Missing = missing
	return connect.NewResponse(out), nil
}
