package movement

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// recopyPollInterval is how often an operation checks on the recopies for which it waits.
const recopyPollInterval = 500 * time.Millisecond

// Staleness describes the tables whose rows on the targets are out of date.
type Staleness struct {
	// Suspended lists the tables that need a request to be copied again, and Recopying those that
	// have one. Both map table IDs to reasons.
	Suspended, Recopying map[string]string
	// Copying is true if the copy phase is incomplete.
	Copying bool
}

// add adds the state of the streams from the given sources into one target.
func (s *Staleness) add(ctx context.Context, conn *client.Conn, m *reshardv1.Movement, sources []int) error {
	if s.Suspended == nil {
		s.Suspended = map[string]string{}
		s.Recopying = map[string]string{}
	}
	for _, source := range sources {
		p, err := copier.ReadProgress(ctx, conn, move.StreamID(m, source))
		if err != nil {
			return err
		}
		s.Copying = s.Copying || !p.Done
		// Most of the time nothing is stale, and a movement can have tens of thousands of tables.
		isCurrent := len(p.Stale) == 0 && p.AllSuspended == nil && p.Request >= m.GetRecopies()
		if isCurrent && !isPreparing(m) {
			continue
		}
		for id, t := range move.TablesFrom(m, source) {
			request := t.GetRecopy()
			_, stale := p.Stale[id]
			switch suspension := p.Suspension(id, request.GetNumber()); {
			case request.GetPreparing():
				s.Suspended[id] = request.GetReason()
			// The stream has either not seen the request yet or is working on it.
			case request.GetNumber() > p.Request, stale && suspension == "":
				s.Recopying[id] = request.GetReason()
			case suspension != "":
				s.Suspended[id] = suspension
			}
		}
	}
	return nil
}

// Staleness reads the state of all streams from the targets.
func (s *Sessions) Staleness(ctx context.Context) (out Staleness, err error) {
	for at, conn := range s.Targets {
		if err := out.add(ctx, conn, s.Movement, s.sourcesOf[at]); err != nil {
			return out, err
		}
	}
	return out, nil
}

func isPreparing(m *reshardv1.Movement) bool {
	prepares := func(t *reshardv1.MovedTable) bool { return t.GetRecopy().GetPreparing() }
	return slices.ContainsFunc(m.GetTables(), prepares) ||
		slices.ContainsFunc(m.GetDatabases(), func(d *reshardv1.MovedDatabase) bool {
			return slices.ContainsFunc(d.GetTables(), prepares)
		})
}

// reason returns why a table is stale, or "".
func (s Staleness) reason(id string) string { return cmp.Or(s.Suspended[id], s.Recopying[id]) }

// err returns an error that names one stale table, or nil if there is none. The error is permanent
// if the table cannot be copied again.
func (s Staleness) err(m *reshardv1.Movement) error {
	rebuilds := func(t *reshardv1.MovedTable) bool { return t.GetRecopy().GetRebuilds() }
	if len(s.Suspended)+len(s.Recopying) == 0 && !slices.ContainsFunc(m.GetTables(), rebuilds) {
		return nil
	}
	// Obstacles come first, so that a table that is merely being copied does not hide one.
	for id := range move.AllTables(m) {
		if obstacle := m.GetObstacles()[id]; obstacle != "" && s.Suspended[id] != "" {
			return run.Permanent(errcode.New(errcode.RefusedByState, describeObstacle(id, s.Suspended[id], obstacle)))
		}
	}
	for id, t := range move.AllTables(m) {
		if reason := s.reason(id); reason != "" || rebuilds(t) {
			return errcode.Refused("table %s is being copied again (%s); check the progress with %s and retry",
				id, cmp.Or(reason, t.GetRecopy().GetReason()), command(m, "show"))
		}
	}
	return nil
}

func describeObstacle(table, reason, obstacle string) string {
	return fmt.Sprintf("table %s is not replicated (%s) and cannot be copied again yet: %s", table, reason, obstacle)
}

// obstacleCondition reports a suspended table that cannot be copied again, or returns nil.
func obstacleCondition(m *reshardv1.Movement, s *tabletv1.StreamStatus) *workflowv1.Condition {
	for _, r := range s.GetRecopies().GetList() {
		if obstacle := m.GetObstacles()[r.GetTable()]; r.GetSuspended() && obstacle != "" {
			return workflow.NewCondition(workflow.Stalled, describeObstacle(r.GetTable(), r.GetReason(), obstacle),
				"the table is copied again as soon as the cause is removed")
		}
	}
	return nil
}

// DescribeObstacles appends to each name the reason why that table has not joined a movement.
func DescribeObstacles(m *reshardv1.Movement, tables []string) []string {
	out := slices.Clone(tables)
	for i, name := range out {
		if obstacle := m.GetObstacles()[name]; obstacle != "" {
			out[i] += " (" + obstacle + ")"
		}
	}
	return out
}

// checkCurrent returns an error if a table is stale on a target. The streams from the given sources
// must have caught up.
func checkCurrent(ctx context.Context, conn *client.Conn, m *reshardv1.Movement, sources []int) error {
	var s Staleness
	if err := s.add(ctx, conn, m, sources); err != nil {
		return err
	}
	return s.err(m)
}

// checkCurrent is like the function of the same name for all targets, but allows the tables that
// pressingStaleness omits.
func (s *Sessions) checkCurrent(ctx context.Context) error {
	stale, err := s.pressingStaleness(ctx)
	return cmp.Or(err, stale.err(s.Movement))
}

// awaitRecopies adapts the movement to the sources, in place of the Supervisor, and waits until no
// table is stale. It returns at once during the copy phase, which the caller handles.
func (j *Job) awaitRecopies(ctx context.Context, w *run.Work) error {
	return j.awaitRecopiesFor(ctx, w, j.maxLag())
}

// awaitRecopiesFor is awaitRecopies with another limit than that of the lag.
func (j *Job) awaitRecopiesFor(ctx context.Context, w *run.Work, limit time.Duration) error {
	if err := j.awaitIndexDDL(ctx, w); err != nil {
		return err
	}
	for began := time.Now(); !w.Dry(); w.Progress() {
		if err := j.Adapter.Adapt(shards.WithProgress(ctx, w.Progress), w.Fence()); err != nil {
			return err
		}
		var stale Staleness
		var unfinished error
		err := j.withSessions(ctx, w, func(s *Sessions, ctx context.Context) (err error) {
			if stale, err = s.pressingStaleness(ctx); err != nil || stale.Copying {
				return err
			}
			if unfinished = stale.err(s.Movement); run.IsPermanent(unfinished) {
				return unfinished
			} else if unfinished != nil {
				return retry.Sleep(ctx, recopyPollInterval)
			}
			if err := s.waitCaughtUpWithin(ctx, j.maxLag()); err != nil {
				return err
			}
			unfinished = s.checkCurrent(ctx) // the backlog can suspend a table
			return nil
		})
		if err != nil || unfinished == nil {
			return err
		}
		if time.Since(began) >= limit {
			return run.Permanent(unfinished)
		}
	}
	return nil
}

// sortedNames returns the keys of a map of tables.
func sortedNames[T any](tables map[string]T) []string { return slices.Sorted(maps.Keys(tables)) }
