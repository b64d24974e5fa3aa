package session

import (
	"cmp"
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/planfence"
	"github.com/pelorusdb/pelorus/internal/gatewayfence"
)

// enterFence makes fences wait for q until the statement ends or Backend.LeaveFence is called. It
// fails with planfence.ErrStale if q must be planned again. planned is the snapshot from before
// planning. q.snap can have a later catalog, with an index that the plan lacks.
func (s *Session) enterFence(q *query, planned *discovery.Snapshot) error {
	// The vschema does not route these statements, and an operator may need them for a repair.
	if s.back.Route.Scope.Shard != "" {
		return nil
	}
	if err := s.back.Fence.Begin(s.back.WaitContext(), planned, q.plan); err != nil {
		return cmp.Or(s.back.Interrupted(), err)
	}
	return nil
}

// planIsStale reports whether a statement failed because its plan had an old vschema or a global
// index that is gone, or lacked a new one.
func planIsStale(err error) bool {
	return errors.Is(err, exec.ErrIndexDropped) || errors.Is(err, planfence.ErrStale)
}

// requireVSchemas runs gatewayfence.Fence.Require for vschemas that the running statement has
// stored. The session must not have an open transaction that has written the tables.
func (s *Session) requireVSchemas(ctx context.Context, changes ...gatewayfence.Change) error {
	s.back.LeaveFence() // the fence would wait for this statement
	return s.shared.Fence.Require(ctx, changes...)
}
