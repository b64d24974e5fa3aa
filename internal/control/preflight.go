package control

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// preflightTimeout limits the dry run that precedes a real request.
const preflightTimeout = 8 * time.Second

// preflight returns the dry run of a request to move tables. The error for obstacles carries their
// report as a detail, because a journal keeps only the start of an error. Unless dry is true, it
// ignores other errors, which the workflow retries or reports itself.
func (s ReshardService) preflight(ctx context.Context, request run.Request, dry bool) ([]*workflowv1.Step, error) {
	if !dry {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, preflightTimeout)
		defer cancel()
	}
	steps, err := s.Workflows.DryRun(ctx, request)
	if _, hasObstacles := errors.AsType[*preflight.ReportError](err); hasObstacles {
		return nil, withReport(err)
	}
	// The journal would cut a list of holders short too.
	if excluded, ok := errors.AsType[*claim.Error](err); ok && excluded.Conflicts.Answer() == claim.Refuse {
		return nil, err
	}
	if !dry {
		return nil, nil
	}
	return steps, err
}

// withReport adds the report of a *preflight.ReportError as a detail. It returns other errors
// unchanged.
func withReport(err error) error {
	refusal, ok := errors.AsType[*preflight.ReportError](err)
	if !ok {
		return err
	}
	out := connect.NewError(connect.CodeFailedPrecondition, err)
	if detail, err := connect.NewErrorDetail(refusal.Report); err == nil {
		out.AddDetail(detail)
	}
	return out
}
