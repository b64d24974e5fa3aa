package control

import (
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/trash"
)

func (s *Server) trash() trash.Service {
	return trash.Service{
		Client: s.schemas(), Trash: s.Agents.Trash,
		ApplyVSchema: func(ctx context.Context, req *controlv1.ApplyVSchemaRequest) error {
			_, err := keyspaceService{s}.ApplyVSchema(ctx, connect.NewRequest(req))
			return err
		},
	}
}
