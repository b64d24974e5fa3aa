package binlogs

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// dumpObstacle returns LocateResponse.dump_obstacle for a keyspace, or "". During some operations
// the log has tables that gateways do not show, or show with other rows. A consumer that started
// from a dump would stop at their next row, or would differ.
func (s *Service) dumpObstacle(ctx context.Context, keyspace string) (string, error) {
	ctx, cancel := s.topo.WithTimeout(ctx, topoTimeout, topoRequests)
	defer cancel()
	describe := func(operation, until string) string {
		return operation + " fills tables that a dump would not have as the binlog does; take the dump " + until
	}
	movements, err := s.topo.Movements(ctx)
	if err != nil {
		return "", err
	}
	for _, m := range movements {
		if until := awaitedByDump(m, keyspace); until != "" {
			return describe("workflow "+m.GetWorkflow(), until), nil
		}
	}
	changes, err := s.topo.SchemaChanges(ctx)
	if err != nil {
		return "", err
	}
	for _, c := range changes {
		if c.GetKeyspace() == keyspace && (shadow.Change{SchemaChange: c}).Stages() {
			return describe("workflow "+c.GetWorkflow(), "after its next cutover, or after it has ended"), nil
		}
	}
	holders, _, err := s.topo.Holders(ctx, claim.Uses.On(claim.Path{Keyspace: keyspace}))
	for _, h := range holders {
		for _, c := range h.GetClaims() {
			if mode := claim.Mode(c.GetMode()); mode == claim.Restores || mode == claim.Untrashes {
				return describe(h.GetId(), "after it has ended"), nil
			}
		}
	}
	return "", err
}

// awaitedByDump says when a movement will let a keyspace be dumped, or returns "" if it does now.
func awaitedByDump(m *reshardv1.Movement, keyspace string) string {
	isInKeyspace := func(e *reshardv1.MovementEnd) bool { return e.GetKeyspace() == keyspace }
	fills := slices.ContainsFunc(m.GetTargets(), isInKeyspace)
	isStopped := m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_STOPPED
	switch {
	case m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING:
	case fills && move.Materializes(m) && m.GetTables()[0].GetRecopy().GetRebuilds():
		return "after it has rebuilt its result"
	case !move.FillsLoggedTables(m):
	case fills && move.AcrossKeyspaces(m):
		return "after its traffic has been switched to this keyspace, or after it has ended"
	case fills:
		return "after it has ended"
	// A cutover gives the consumers their unique keys back before it starts the reverse streams.
	case isStopped && m.GetGeneration() > 1 && slices.ContainsFunc(m.GetSources(), isInKeyspace):
		return "when its streams run again, or after it has ended"
	}
	return ""
}
