package control

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/migrate/schemachange"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// ddlChecker returns schemachange.Deps.CheckDDL.
func ddlChecker(tp *topo.Topo, agents *discovery.Dialer) func(ctx context.Context, keyspace, sql string) error {
	s := &Server{Parts: Parts{Topo: tp, Agents: agents}}
	return func(ctx context.Context, keyspace, sql string) error {
		vschemas, err := CompileVSchemas(ctx, tp)
		if err != nil {
			return err
		}
		return s.checkDDL(ctx, vschemas, keyspace, []string{sql})
	}
}

// migrations returns the handler for MigrationService.
func (s *Server) migrations() *schemachange.Service {
	return &schemachange.Service{
		Deps: schemachange.Deps{Deps: s.migrateDeps()}, Workflows: s.Workflows, Steps: apiSteps, Log: s.Log,
	}
}
