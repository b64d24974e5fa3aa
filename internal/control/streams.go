package control

import (
	"context"
	"fmt"
	"strconv"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/condition"
	"github.com/pelorusdb/pelorus/internal/ops/movement/orphans"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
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
		stopped := m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING
		var streams []*controlv1.WorkflowStream
		for _, source := range condition.SourceStreams(ctx, s.Movement, m)[0] {
			streams = append(streams, &controlv1.WorkflowStream{Workflow: m.Workflow, Source: source,
				Stopped: &stopped})
		}
		if selected {
			if err := s.addTargets(ctx, m, streams); err != nil {
				return nil, err
			}
		}
		out.Streams = append(out.Streams, streams...)
	}
	return respond(out, err)
}

// addTargets adds to the stream of each source what its targets have stored. It connects to each
// target once, because between keyspaces every source streams to every target.
func (s ReshardService) addTargets(
	ctx context.Context, m *reshardv1.Movement, streams []*controlv1.WorkflowStream,
) error {
	into, err := move.StreamsInto(m)
	if err != nil {
		return err
	}
	find := shards.NewPrimaryFinder(s.Movement.Topo, len(into))
	states := make([][]*controlv1.TargetStream, len(into))
	_ = fanout.All(fanout.Shards, into, func(at int, _ []int) error { // each state carries its own error
		e := m.GetTargets()[at]
		var conn *client.Conn
		p, connectErr := find(ctx, e.GetKeyspace(), e.GetShard())
		if connectErr == nil {
			conn, connectErr = shards.Dial(ctx, p.Tablet, s.Movement.Login)
		}
		if connectErr == nil {
			defer conn.Close()
		}
		for _, source := range into[at] {
			state := &controlv1.TargetStream{Shard: new(e.GetKeyspace() + "/" + e.GetShard())}
			err := connectErr
			if err == nil {
				err = readTargetStream(ctx, conn, move.StreamID(m, source), state)
			}
			if err != nil {
				state.Error = new(err.Error())
			}
			states[at] = append(states[at], state)
		}
		return nil
	})
	for at, sources := range into {
		for i, source := range sources {
			streams[source].Targets = append(streams[source].Targets, states[at][i])
		}
	}
	return nil
}

// readTargetStream fills in the epoch and position that a target has stored for a stream.
func readTargetStream(ctx context.Context, conn *client.Conn, id string, out *controlv1.TargetStream) error {
	_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(id))
	if err != nil {
		return err
	}
	if len(rows) != 1 {
		return fmt.Errorf("the target has no record of stream %s", id)
	}
	epoch, err := strconv.ParseUint(rows[0][0].String(), 10, 64)
	out.Epoch = &epoch
	out.Position = new(rows[0][1].String())
	return err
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
			msg.Removed = new(err == nil)
			if err != nil {
				msg.Error = new(err.Error())
			}
		}
		out.Orphans = append(out.Orphans, msg)
	}
	return respond(out, nil)
}
