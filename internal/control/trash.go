package control

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/ops/trash"
	"github.com/pelorusdb/pelorus/internal/workflow"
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

// checkTrashBeforeCancel refuses to cancel a reversed reshard while an entry of the trash can be
// restored only on its targets. Until then, switching the traffic brings the entry back. This is
// not a step, because a cancel that has begun cannot roll back. force skips unreachable shards.
func (s ReshardService) checkTrashBeforeCancel(ctx context.Context, w *workflowv1.Workflow, force bool) error {
	hasBegun := w.GetCancelling() != nil || w.GetOperation().GetCancels() || workflow.Final(w.GetState())
	if w.GetKind() != reshard.Kind || hasBegun || s.Movement.Stranded == nil {
		return nil
	}
	if w.GetStage() == movement.Switched && !inOperation(w, movement.Reverse) {
		return nil // the workflow refuses the cancel itself
	}
	plan := new(reshardv1.ReshardSpec)
	if err := w.GetSpec().UnmarshalTo(plan); err != nil {
		return fmt.Errorf("decode the spec of %s: %w", w.GetId(), err)
	}
	views, err := s.Movement.Topo.ReadShards(ctx, plan.GetKeyspace())
	if err != nil {
		return err
	}
	// A target that has not served in this reshard must not delay the cancel, even if it is down.
	served := slices.DeleteFunc(plan.GetTargetShards(), func(name string) bool {
		return views[name] == nil || views[name].Shard.GetServedUntil().AsTime().Before(w.GetCreatedAt().AsTime())
	})
	if len(served) == 0 {
		return nil
	}
	stranded, unread, err := s.Movement.Stranded(ctx, plan.GetKeyspace(), served, true)
	switch {
	case err != nil:
		return err
	case len(stranded) > 0:
		return errcode.New(errcode.DroppedUnavailable, "all of the trash if "+w.GetId()+" is canceled now",
			prose.List(stranded, 3)+" (`switch-traffic`), wait until it has expired, or give it up with "+
				"`pelorus undo trash purge`")
	case len(unread) > 0 && !force:
		return errcode.Refused("cannot check the trash before canceling %s: %s; repair the shard, or repeat the "+
			"command with --force-unreachable", w.GetId(), unread[0])
	}
	return nil
}
