package control

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/ops/trash"
)

func (s *Server) trash() trash.Service {
	return trash.Service{
		Client: s.schemas(), Trash: s.Agents.Trash, Workflows: s.Workflows,
		ApplyVSchema: func(ctx context.Context, req *controlv1.ApplyVSchemaRequest) error {
			_, err := keyspaceService{s}.ApplyVSchema(ctx, connect.NewRequest(req))
			return err
		},
	}
}

// undoLosses returns a note for each loss that the deletion of a spec's old shards will cause.
func (s *Server) undoLosses(
	ctx context.Context, stored *reconcilev1.Record, next *spec.Spec, cluster *reconcile.Cluster,
) (notes []*specv1.Note, _ error) {
	for _, k := range next.Keyspaces {
		shards, at := reconcile.OldShards(stored, cluster, next, k.Name, time.Now())
		if len(shards) == 0 {
			continue
		}
		losses, _, err := s.trash().Losses(ctx, k.Name, shards, at)
		if err != nil {
			return nil, err
		}
		stranded, unread, err := s.trash().Stranded(ctx, k.Name, shards, false)
		if err != nil {
			return nil, err
		}
		for _, warning := range append(stranded, unread...) {
			notes = append(notes, &specv1.Note{
				Kind: specv1.NoteKind_NOTE_KIND_SCHEDULED.Enum(), Scope: &k.Name, Message: &warning,
			})
		}
		for _, loss := range losses {
			notes = append(notes, &specv1.Note{
				Kind: specv1.NoteKind_NOTE_KIND_SCHEDULED.Enum(), Scope: &k.Name,
				Message: new(loss + " cannot be undone once the old shards are deleted, at " +
					at.UTC().Format(time.RFC3339) + " or later (retire_after)"),
			})
		}
	}
	return notes, nil
}
