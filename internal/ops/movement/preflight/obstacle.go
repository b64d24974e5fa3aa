// Package preflight finds what would keep a movement from copying rows faithfully: server settings,
// table definitions, foreign keys and counters. A check returns an Obstacle for each finding
// instead of stopping at the first, so that an operator can fix them all from one Report.
package preflight

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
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

// Join returns the obstacles that an agent or an earlier report has listed as one error.
func Join(list []*reshardv1.Obstacle) error {
	var errs []error
	for _, o := range list {
		errs = append(errs, Obstacle(o.GetObject(), o.GetProblem(), o.GetFix()))
	}
	return errors.Join(errs...)
}

// In names a database in the obstacles of err that concern its tables or objects. It adds the name
// to the text of any other error.
func In(database string, err error) error {
	switch e := err.(type) { //nolint:errorlint // as in Report
	case nil:
		return nil
	case *obstacleError:
		// The others are about a server or an account, and thus the same for all databases.
		if strings.HasPrefix(e.GetObject(), "the ") {
			return e
		}
		return Obstacle(e.GetObject()+" in database "+database, e.GetProblem(), e.GetFix())
	case *ReportError:
		return In(database, Join(e.Report.GetObstacles()))
	case interface{ Unwrap() []error }:
		var parts []error
		for _, part := range e.Unwrap() {
			parts = append(parts, In(database, part))
		}
		return errors.Join(parts...)
	}
	return fmt.Errorf("database %s: %w", database, err)
}

// maxReported limits the obstacles of a report. Thousands of tenants can have the same ones.
const maxReported = 1000

// ReportError lists everything that prevents a workflow. It is permanent.
type ReportError struct {
	error
	Report *reshardv1.PreflightReport
}

// Unwrap returns the permanent error with its code.
func (e *ReportError) Unwrap() error { return e.error }

// Report combines the results of checks. If one of them could not finish, it returns that error.
// Otherwise it returns a *ReportError with each distinct obstacle, or nil if there is none.
func Report(results ...error) error {
	report := new(reshardv1.PreflightReport)
	seen := map[[3]string]bool{}
	var failed error
	var add func(err error)
	add = func(err error) {
		switch e := err.(type) { //nolint:errorlint // a wrapped list would lose its context
		case nil:
		case *obstacleError:
			// Every source shard reports the same obstacles of the schema.
			if key := [3]string{e.GetObject(), e.GetProblem(), e.GetFix()}; !seen[key] {
				seen[key] = true
				report.Obstacles = append(report.Obstacles, e.Obstacle)
			}
		case *ReportError:
			add(Join(e.Report.GetObstacles()))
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
	total := len(report.GetObstacles())
	report.Obstacles = report.Obstacles[:min(total, maxReported)]
	var text strings.Builder
	text.WriteString(english.Plural(total, "obstacle prevents", "obstacles prevent"))
	text.WriteString(" the move:\n")
	for i, o := range report.GetObstacles() {
		fix := strings.TrimSuffix(o.GetFix(), ".")
		if !strings.HasSuffix(fix, ";") { // a statement must be fit for pasting
			fix += "."
		}
		fmt.Fprintf(&text, "\n%d. %s: %s.\n   Fix: %s", i+1, o.GetObject(), o.GetProblem(), fix)
	}
	if total > maxReported {
		fmt.Fprintf(&text, "\n... and %d more.", total-maxReported)
	}
	return &ReportError{run.Permanent(errcode.New(errcode.RefusedByState, text.String())), report}
}
