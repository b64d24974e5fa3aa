package control

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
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
	if _, err := s.database(ctx, req.Msg.GetDatabase()); err != nil {
		return nil, err
	}
	return respond(s.advisor.SuggestVSchema(ctx, req.Msg))
}

// ApplySuggestion implements the API.
func (s advisorService) ApplySuggestion(
	ctx context.Context, req *connect.Request[controlv1.ApplySuggestionRequest],
) (*connect.Response[controlv1.ApplySuggestionResponse], error) {
	d, err := s.database(ctx, req.Msg.GetDatabase())
	if err != nil {
		return nil, err
	}
	if len(req.Msg.GetStatements()) == 0 {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the request has no statements"))
	}
	w, err := s.Workflows.Begin(ctx, advisor.NewRequest(d.Keyspace, req.Msg, time.Now()))
	return respond(&controlv1.ApplySuggestionResponse{Workflow: w}, err)
}

// applier returns an Applier that uses the handlers behind `pelorus schema apply`.
func (s *Server) applier() advisor.Applier {
	return advisor.Applier{
		Workflows: s.Workflows, ReadCatalog: s.schemas().ReadCatalog,
		CreateMigration: func(ctx context.Context, m *controlv1.CreateMigrationRequest) (*workflowv1.Workflow, error) {
			res, err := s.Migrations().CreateMigration(ctx, connect.NewRequest(m))
			if err != nil {
				return nil, err
			}
			return res.Msg.GetWorkflow(), nil
		},
		ApplySchema: func(
			ctx context.Context, m *controlv1.ApplySchemaRequest,
		) (*controlv1.ApplySchemaResponse, error) {
			res, err := keyspaceService{s}.ApplySchema(ctx, connect.NewRequest(m))
			if err != nil {
				return nil, err
			}
			return res.Msg, nil
		},
	}
}

// DiffSchema implements the API.
func (s advisorService) DiffSchema(
	ctx context.Context, req *connect.Request[controlv1.DiffSchemaRequest],
) (*connect.Response[controlv1.DiffSchemaResponse], error) {
	if _, err := s.database(ctx, req.Msg.GetDatabase()); err != nil {
		return nil, err
	}
	return respond(s.advisor.DiffSchema(ctx, req.Msg))
}
