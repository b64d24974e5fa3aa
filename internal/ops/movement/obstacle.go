package movement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"google.golang.org/protobuf/proto"
)

// obstacleError is one entry of a preflight report.
type obstacleError struct {
	error
	*reshardv1.Obstacle
}

// Unwrap returns the permanent error with its code.
func (e *obstacleError) Unwrap() error { return e.error }

// Obstacle returns the permanent error for an object that cannot be moved, such as "table orders".
// A check joins all that it finds, and Report lists them.
func Obstacle(object, problem, fix string) error {
	return &obstacleError{
		run.Permanent(errcode.New(errcode.RefusedByState, object+": "+problem+"; "+fix)),
		&reshardv1.Obstacle{Object: &object, Problem: &problem, Fix: &fix},
	}
}

func obstacleErrors(list []*reshardv1.Obstacle) error {
	var errs []error
	for _, o := range list {
		errs = append(errs, Obstacle(o.GetObject(), o.GetProblem(), o.GetFix()))
	}
	return errors.Join(errs...)
}

// PreflightError lists everything that prevents a workflow. It is permanent.
type PreflightError struct {
	error
	Report *reshardv1.PreflightReport
}

// Unwrap returns the permanent error with its code.
func (e *PreflightError) Unwrap() error { return e.error }

// Report combines the results of checks. If one of them could not finish, it returns that error.
// Otherwise it returns a *PreflightError with each distinct obstacle, or nil if there is none.
func Report(results ...error) error {
	report, failed := new(reshardv1.PreflightReport), error(nil)
	var add func(err error)
	add = func(err error) {
		switch e := err.(type) { //nolint:errorlint // a wrapped list would lose its context
		case nil:
		case *obstacleError:
			if !slices.ContainsFunc(report.Obstacles,
				func(o *reshardv1.Obstacle) bool { return proto.Equal(o, e.Obstacle) }) {
				report.Obstacles = append(report.Obstacles, e.Obstacle)
			}
		case *PreflightError:
			add(obstacleErrors(e.Report.GetObstacles()))
		case interface{ Unwrap() []error }:
			for _, part := range e.Unwrap() {
				add(part)
			}
		default:
			failed = cmp.Or(failed, err)
		}
	}
	add(errors.Join(results...))
	if failed != nil || len(report.GetObstacles()) == 0 {
		return failed
	}
	text := english.Plural(len(report.GetObstacles()), "obstacle prevents", "obstacles prevent") + " the move:\n"
	for i, o := range report.GetObstacles() {
		text += fmt.Sprintf("\n%d. %s: %s.\n   Fix: %s.", i+1, o.GetObject(), o.GetProblem(),
			strings.TrimSuffix(o.GetFix(), "."))
	}
	return &PreflightError{run.Permanent(errcode.New(errcode.RefusedByState, text)), report}
}
