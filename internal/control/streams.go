package control

import (
	"context"
	"fmt"
	"strconv"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/condition"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/orphans"
)

// ListStreams implements the API.
func (s ReshardService) ListStreams(
	ctx context.Context, req *connect.Request[controlv1.ListStreamsRequest],
) (*connect.Response[controlv1.ListStreamsResponse], error) {
	list, err := s.Movement.Topo.Movements(ctx)
	if id := req.Msg.GetWorkflow(); id != "" && err == nil {
		if _, err = s.movementWorkflow(ctx, id); err != nil {
			return nil, err
		}
	}
	out := &controlv1.ListStreamsResponse{}
	for _, m := range list {
		selected := req.Msg.GetWorkflow() == m.GetWorkflow()
		if m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING ||
			req.Msg.GetWorkflow() != "" && !selected {
			continue
		}
		for i, e := range m.GetSources() {
			stream := &controlv1.WorkflowStream{
				Workflow: m.Workflow, Source: condition.SourceStream(ctx, s.Movement, m, e),
				Stopped: proto.Bool(m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING),
			}
			if selected {
				targets, err := move.TargetsOf(m, i)
				if err != nil {
					return nil, err
				}
				for _, t := range targets {
					stream.Targets = append(stream.Targets, s.targetStream(ctx, m.GetTargets()[t], move.StreamID(m, i)))
				}
			}
			out.Streams = append(out.Streams, stream)
		}
	}
	return respond(out, err)
}

// targetStream returns the stream position stored on a target shard, or the reason why it is
// unavailable.
func (s ReshardService) targetStream(ctx context.Context, e *reshardv1.MovementEnd, id string) *controlv1.TargetStream {
	out := &controlv1.TargetStream{Shard: proto.String(e.GetKeyspace() + "/" + e.GetShard())}
	err := func() error {
		p, err := movement.FindPrimary(ctx, s.Movement.Topo, e.GetKeyspace(), e.GetShard())
		if err != nil {
			return err
		}
		conn, err := movement.Dial(ctx, p.Tablet, s.Movement.Login)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
		if err != nil {
			return err
		}
		if len(rows) != 1 {
			return fmt.Errorf("the target has no record of stream %s", id)
		}
		epoch, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
		out.Epoch = &epoch
		out.Position = proto.String(rows[0][1].String())
		return err
	}()
	if err != nil {
		out.Error = proto.String(err.Error())
	}
	return out
}

// FindOrphans implements the API.
func (s ReshardService) FindOrphans(
	ctx context.Context, req *connect.Request[controlv1.FindOrphansRequest],
) (*connect.Response[controlv1.FindOrphansResponse], error) {
	found, unknown, err := orphans.Find(ctx, s.Movement)
	if err != nil {
		return nil, err
	}
	out := &controlv1.FindOrphansResponse{Unknown: unknown}
	for _, l := range found {
		msg := &controlv1.Orphan{Kind: &l.Kind, Location: &l.Where, Description: &l.What, Hint: &l.Hint, Kept: &l.Kept}
		if req.Msg.GetRemove() && l.Remove != nil {
			err := l.Remove(ctx)
			msg.Removed = proto.Bool(err == nil)
			if err != nil {
				msg.Error = proto.String(err.Error())
			}
		}
		out.Orphans = append(out.Orphans, msg)
	}
	return respond(out, nil)
}
