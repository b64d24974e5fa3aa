package control

import (
	"context"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports"
)

// importService implements ImportService. ReshardService has the other operations of an import.
type importService struct{ *Server }

func (s importService) requests() imports.Requests {
	return imports.Requests{Topo: s.Topo, App: s.App, Stream: s.Streams}
}

// CreateImport implements the API.
func (s importService) CreateImport(
	ctx context.Context, req *connect.Request[controlv1.CreateImportRequest],
) (*connect.Response[controlv1.CreateImportResponse], error) {
	request, warnings, err := s.requests().Create(ctx, req.Msg)
	if err != nil {
		return nil, withReport(err)
	}
	out := &controlv1.CreateImportResponse{Warnings: warnings}
	steps, err := s.reshards().preflight(ctx, request, req.Msg.GetDryRun())
	if err != nil || req.Msg.GetDryRun() {
		out.Steps = apiSteps(steps)
		return respond(out, err)
	}
	out.Workflow, err = s.Workflows.Begin(ctx, request)
	return respond(out, err)
}

// ListImports implements the API.
func (s importService) ListImports(
	ctx context.Context, _ *connect.Request[controlv1.ListImportsRequest],
) (*connect.Response[controlv1.ListImportsResponse], error) {
	records, err := s.Topo.Imports(ctx)
	if err != nil {
		return nil, err
	}
	out := new(controlv1.ListImportsResponse)
	for _, rec := range records {
		rec.Source.SealedPasswords = nil
		rec.Source.Ca = nil
		direct, _, err := s.Topo.DirectWrites(ctx, rec.GetWorkflow())
		if err != nil {
			return nil, err
		}
		out.Imports = append(out.Imports, &controlv1.ImportStatus{Record: rec, DirectWrites: direct})
	}
	return connect.NewResponse(out), nil
}

// SetImportSource implements the API.
func (s importService) SetImportSource(
	ctx context.Context, req *connect.Request[controlv1.SetImportSourceRequest],
) (*connect.Response[controlv1.SetImportSourceResponse], error) {
	warnings, err := s.requests().SetSource(ctx, req.Msg)
	return respond(&controlv1.SetImportSourceResponse{Warnings: warnings}, withReport(err))
}
