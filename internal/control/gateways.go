package control

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

func (s *Server) registeredGateways(ctx context.Context) ([]bus.Gateway, error) {
	ctx, cancel := s.Topo.WithTimeout(ctx, workflowsTimeout, topoRequests)
	defer cancel()
	return bus.Gateways(ctx, s.Topo)
}

// gateways returns the registered gateways, or the reason why they are unknown.
func (s *Server) gateways(ctx context.Context) (list []*controlv1.GatewayStatus, unknown *string) {
	registered, err := s.registeredGateways(ctx)
	if err != nil {
		return nil, new(err.Error())
	}
	for _, g := range registered {
		list = append(list, &controlv1.GatewayStatus{
			Name: &g.Name, Release: &g.Release, Cell: &g.Cell, Address: &g.Address, HttpAddress: &g.HTTP,
			TlsMode: &g.Security.Mode, Problem: &g.Problem,
		})
	}
	return list, nil
}
