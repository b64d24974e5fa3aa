package control

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/ops/rehearse"
)

func (s *Server) rehearsals(gateways *insight.Cluster) *rehearse.Service {
	return &rehearse.Service{
		Deps: s.movementDeps(), Migrations: s.Migrations().Deps, Gateways: gateways, Sealer: s.Sealer,
		Log: s.Log,
	}
}

// DriveRehearsals drives the rehearsals for whose keys owns returns true, until ctx is done.
func (s *Server) DriveRehearsals(ctx context.Context, owns func(key string) bool) {
	gateways := insight.NewCluster(s.Topo, s.Security.Node, nil)
	defer gateways.Close()
	s.rehearsals(gateways).Run(ctx, owns)
}
