package control

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"

	"connectrpc.com/connect"
)

// Verify implements the API.
func (s keyspaceService) Verify(
	ctx context.Context, req *connect.Request[controlv1.VerifyRequest],
) (*connect.Response[controlv1.VerifyResponse], error) {
	if _, err := s.keyspace(ctx, req.Msg.GetKeyspace()); err != nil {
		return nil, err
	}
	res, err := startVerify(ctx, s.Topo, s.Workflows, req.Msg)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(res), nil
}
