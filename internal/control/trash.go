package control

import (
	"context"
	"strings"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/trash"
)

func (s *Server) trash() trash.Service {
	return trash.Service{
		Client: s.schemas(), Trash: s.Agents.Trash,
		ApplyVSchema: func(ctx context.Context, req *controlv1.ApplyVSchemaRequest) error {
			_, err := keyspaceService{s}.ApplyVSchema(ctx, connect.NewRequest(req))
			return err
		},
	}
}

// logTrashLeftBehind logs the entries that a reshard, given as KEYSPACE.NAME, leaves on its old
// shards. No operator sees the reconciler complete it.
func (s *Server) logTrashLeftBehind(ctx context.Context, workflow string) {
	keyspace, _, _ := strings.Cut(workflow, ".")
	list, err := s.trash().ListDropped(ctx, connect.NewRequest(new(controlv1.ListDroppedRequest)))
	if err != nil {
		s.Log.Warn("trash_not_read", "workflow", workflow, "error", err)
		return
	}
	for _, e := range list.Msg.GetEntries() {
		if e.GetKeyspace() == keyspace && e.Obstacle != nil {
			s.Log.Warn("trash_left_behind", "workflow", workflow, "id", e.GetId(), "database", e.GetDatabase(),
				"tables", e.GetTables(), "reason", e.GetObstacle())
		}
	}
}
