package control

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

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

// addGateways adds the registered gateways to a status, and those that have stopped.
func (s *Server) addGateways(ctx context.Context, status *controlv1.GetStatusResponse) {
	if status.Gateways, status.GatewaysUnknown = s.gateways(ctx); status.GatewaysUnknown != nil {
		return
	}
	var running []string
	for _, g := range status.GetGateways() {
		running = append(running, g.GetName())
	}
	ctx, cancel := s.Topo.WithTimeout(ctx, workflowsTimeout, topoRequests)
	defer cancel()
	stopped, err := bus.Stopped(ctx, s.Topo, running)
	if err != nil {
		status.GatewaysUnknown = new(err.Error())
	}
	for _, g := range stopped {
		out := &controlv1.StoppedGateway{Name: &g.Name, Release: &g.Release, Cell: &g.Cell}
		if !g.ShutDown.IsZero() {
			out.ShutDownAt = timestamppb.New(g.ShutDown)
		}
		status.StoppedGateways = append(status.StoppedGateways, out)
	}
}
