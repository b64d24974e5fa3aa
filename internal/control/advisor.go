package control

import (
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/advisor"
)

// advisorService implements AdvisorService.
type advisorService struct {
	*Server
	advisor advisor.Advisor
}

// SuggestVSchema implements the API.
func (s advisorService) SuggestVSchema(
	ctx context.Context, req *connect.Request[controlv1.SuggestVSchemaRequest],
) (*connect.Response[controlv1.SuggestVSchemaResponse], error) {
	if _, err := s.keyspace(ctx, req.Msg.GetKeyspace()); err != nil {
		return nil, err
	}
	return respond(s.advisor.SuggestVSchema(ctx, req.Msg))
}

// DiffSchema implements the API.
func (s advisorService) DiffSchema(
	ctx context.Context, req *connect.Request[controlv1.DiffSchemaRequest],
) (*connect.Response[controlv1.DiffSchemaResponse], error) {
	if _, err := s.database(ctx, req.Msg.GetKeyspace()); err != nil {
		return nil, err
	}
	return respond(s.advisor.DiffSchema(ctx, req.Msg))
}
