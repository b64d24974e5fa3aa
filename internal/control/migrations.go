package control

import (
	"context"
	"log/slog"

	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/orch/discovery"
)

// schemaChangeDeps gives migrations the checks and follow-ups of a direct `schema apply`.
func schemaChangeDeps(d movement.Deps, agents *discovery.Dialer, trusted []string) onlineddl.Deps {
	s := &Server{Parts: Parts{Topo: d.Topo, Agents: agents, Log: slog.Default()}}
	return onlineddl.Deps{
		Deps: d, Trusted: trusted,
		CheckDDL: func(ctx context.Context, keyspace, sql string) error {
			vschemas, err := CompileVSchemas(ctx, d.Topo)
			if err != nil {
				return err
			}
			return s.checkDDL(ctx, vschemas, keyspace, []string{sql})
		},
		ResetCounters: func(ctx context.Context, keyspace, database, sql string) {
			vschemas, err := CompileVSchemas(ctx, d.Topo)
			if primaries, primariesErr := s.primaries(ctx, keyspace, nil); err == nil && primariesErr == nil {
				s.resetCounters(ctx, vschemas.Keyspace(keyspace), database, primaries, []string{sql})
			}
		},
	}
}

// migrations returns the handler for MigrationService.
func (s *Server) migrations() *onlineddl.Service {
	return &onlineddl.Service{
		Deps: onlineddl.Deps{Deps: s.migrateDeps()}, Workflows: s.Workflows, Steps: apiSteps, Log: s.Log,
	}
}
