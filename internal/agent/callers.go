package agent

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// confineAgents returns a handler that refuses most calls from the agents of other shards. It must
// run behind an access.Guard, which has checked the caller's role.
func (a *Agent) confineAgents(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller := access.Caller(r.Context())
		if caller.Role != certs.Tablet || a.admits(certs.ShardsOf(transport.PeerOf(r.Context()).Cert), r.URL.Path) {
			h.ServeHTTP(w, r)
			return
		}
		denial := connect.NewError(connect.CodePermissionDenied, fmt.Errorf(
			"%s may not call %s on %s: its certificate lists neither shard %s/%s nor one that streams rows into it",
			caller, r.URL.Path, a.cfg.Alias, a.cfg.Keyspace, a.cfg.Shard))
		_ = connect.NewErrorWriter().Write(w, r, denial) // the client may have disconnected
	})
}

// admits reports whether an agent whose certificate lists some shards may call a procedure.
func (a *Agent) admits(shards certs.Shards, procedure string) bool {
	if shards.Has(a.cfg.Keyspace, a.cfg.Shard) {
		return true
	}
	switch procedure {
	case tabletv1connect.TabletServiceGetFullStatusProcedure: // a stream pauses for a lagging target
		return true
	case tabletv1connect.TabletServiceGetStreamPasswordProcedure, tabletv1connect.TabletServiceSortIndexesProcedure:
		return a.receivesRowsFrom(shards)
	}
	return false
}

// receivesRowsFrom reports whether the agents of some shards run a stream into this one.
func (a *Agent) receivesRowsFrom(shards certs.Shards) bool {
	_, keyspace := a.shardView()
	return slices.ContainsFunc(a.streamer.Sources(), func(source *reshardv1.MovementEnd) bool {
		// The source of an import has no agent, so a shard of this keyspace stands in for it.
		for _, rec := range keyspace.GetImports().GetList() {
			if source.GetKeyspace() == topo.SourceKeyspace(rec.GetWorkflow()) {
				return shards.Has(a.cfg.Keyspace, rec.GetHostShard())
			}
		}
		return shards.Has(source.GetKeyspace(), source.GetShard())
	})
}

// GetStreamPassword implements the API. confineAgents has checked the caller.
func (s *service) GetStreamPassword(
	context.Context, *connect.Request[tabletv1.GetStreamPasswordRequest],
) (*connect.Response[tabletv1.GetStreamPasswordResponse], error) {
	return connect.NewResponse(&tabletv1.GetStreamPasswordResponse{Password: new(s.agent.creds.Stream.Secret())}), nil
}
