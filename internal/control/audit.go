package control

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/api/activityv1/activityv1connect"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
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

// ListAuditedTables implements the API.
func (s queryService) ListAuditedTables(
	ctx context.Context, _ *connect.Request[controlv1.ListAuditedTablesRequest],
) (*connect.Response[controlv1.ListAuditedTablesResponse], error) {
	ctx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	tables, err := s.Topo.AuditedTables(ctx)
	return respond(&controlv1.ListAuditedTablesResponse{Tables: tables}, err)
}

// SetAuditedTable implements the API.
func (s queryService) SetAuditedTable(
	ctx context.Context, req *connect.Request[controlv1.SetAuditedTableRequest],
) (*connect.Response[controlv1.SetAuditedTableResponse], error) {
	const maxBytes = 512 // two names of 64 characters
	setting := req.Msg.GetSetting()
	name := setting.GetTable()
	database, table, _ := strings.Cut(name, ".")
	hasBothParts := database != "" && table != ""
	// A pattern such as shop.order* would match nothing, and so audit nothing.
	isPattern := strings.Contains(database, "*") || table != "*" && strings.Contains(table, "*")
	if !hasBothParts || isPattern || len(name) > maxBytes {
		return nil, errcode.New(errcode.BadQueryRequest,
			fmt.Sprintf("cannot audit %.80q: write DATABASE.TABLE or DATABASE.*, without quotes", name))
	}
	warnings, err := s.changeRules(ctx, func(ctx context.Context) error { return s.Topo.SetAuditedTable(ctx, setting) })
	if err != nil {
		return nil, err
	}
	warnings = append(warnings, s.otherReleases(ctx)...)
	ctx, cancel := s.Topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	isAudited := setting.GetReads() || setting.GetWrites()
	if _, err := s.Topo.Database(ctx, database); isAudited && errors.Is(err, topo.ErrNotFound) {
		warnings = append(warnings, fmt.Sprintf("database %q does not exist; check its spelling and case", database))
	}
	return respond(&controlv1.SetAuditedTableResponse{Warnings: warnings}, nil)
}
