package moves

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/copy"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/reshard/sides"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
)

const (
	// callTime bounds one call of an agent, pause is between two looks.
	callTime, pause = 2 * time.Second, 5 * time.Millisecond
)

func (j *Job) lag() time.Duration {
	if d := j.Switching.GetMaxLag(); d != nil {
		return d.AsDuration()
	}
	return DefaultLag
}

// look refuses a switch while rows are missing, or a stream stands still.
func (j *Job) look(ctx context.Context, w *run.Work) error {
	m, err := j.known(ctx, w)
	if err != nil {
		return err
	}
	if err := w.Set(factLeg, workflow.Number(int64(m.GetLeg()))); err != nil {
		return err
	}
	if lost, _ := w.Facts().Flag(factLost); lost {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, "there is no way back: the other side was given up with --force-unreachable, and lacks what was written since. "+
			"If the targets serve, `complete` it, else `cancel` it"))
	}
	if m.GetState() != reshardv1.MovementState_MOVEMENT_STATE_RUNNING && !w.Dry() {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, "its streams are stopped: `resume` it first"))
	}
	if err := j.Front.Look(ctx, w, m); err != nil {
		return err
	}
	if err := j.places(ctx, m); err != nil {
		return err
	}
	for _, e := range m.GetSources() {
		if err := j.flows(ctx, m, e); err != nil {
			return err
		}
	}
	if err := j.copied(ctx, w, m); err != nil {
		return err
	}
	if err := j.compared(w, m); err != nil {
		return err
	}
	return j.settled(ctx, w, j.lag())
}

// comeNear waits until little is left that writes would have to wait for.
func (j *Job) comeNear(ctx context.Context, w *run.Work) error {
	if err := j.onSides(ctx, w, (*sides.Sides).Thin); err != nil {
		return err
	}
	return j.settled(ctx, w, j.lag())
}

// flows refuses a stream that stands still.
func (j *Job) flows(ctx context.Context, m *reshardv1.Movement, e *reshardv1.MovementEnd) error {
	p, err := servers.Find(ctx, j.Topo, e.GetKeyspace(), e.GetShard())
	if err != nil {
		return err
	}
	s, err := StreamOf(ctx, j.Agents.Agent(p.Tablet), m)
	switch {
	case err != nil:
		return fmt.Errorf("the stream from %s: %w", p.Path(), err)
	case s.GetError() == "":
		return nil
	}
	err = errcode.New(errcode.RefusedByState, fmt.Sprintf("the stream from %s stands still: %s", p.Path(), s.GetError()))
	if s.GetNeverHeals() {
		return run.NeverHeals(err)
	}
	return err
}

// StreamOf asks the agent of a source's primary about its stream; an empty status if it runs none yet.
func StreamOf(ctx context.Context, agent interface {
	GetFullStatus(context.Context, *connect.Request[tabletv1.GetFullStatusRequest]) (*connect.Response[tabletv1.GetFullStatusResponse], error)
}, m *reshardv1.Movement) (*tabletv1.StreamStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	resp, err := agent.GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, err
	}
	for _, s := range resp.Msg.GetStatus().GetStreams().GetList() {
		if s.GetWorkflow() == m.GetWorkflow() && s.GetLeg() == m.GetLeg() {
			return s, nil
		}
	}
	return &tabletv1.StreamStatus{}, nil
}

// copied refuses a switch, or a verdict on the rows, while rows of the first copy are missing.
func (j *Job) copied(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	into, err := move.StreamsInto(m)
	if err != nil || w.Dry() {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "has all rows", func(ctx context.Context, at int, _ *servers.Primary, conn *client.Conn) error {
		for _, source := range into[at] {
			id := move.StreamID(m, source)
			_, rows, err := conn.QueryAll(ctx, move.ReadStream(id))
			if err != nil {
				return err
			}
			var p copy.Progress
			if len(rows) == 1 && rows[0][2].String() != "" {
				if err := json.Unmarshal([]byte(rows[0][2].String()), &p); err != nil {
					return run.NeverHeals(fmt.Errorf("the progress of the stream %s: %w", id, err))
				}
			}
			if !p.Done {
				return run.NeverHeals(errcode.New(errcode.RefusedByState, fmt.Sprintf("not all rows of %s are copied yet: see `show %s`", m.GetSources()[source].GetShard(), j.ID)))
			}
		}
		return nil
	})
}

// settled waits until the targets have all that the sources have now.
func (j *Job) settled(ctx context.Context, w *run.Work, limit time.Duration) error {
	return j.onSides(ctx, w, func(s *sides.Sides, ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		if err := s.Settle(ctx); err != nil {
			return fmt.Errorf("the streams are more than %s behind: %w", limit, err)
		}
		return nil
	})
}

// onSides does something with sessions on both sides.
func (j *Job) onSides(ctx context.Context, w *run.Work, do func(*sides.Sides, context.Context) error) error {
	m, err := j.known(ctx, w)
	if err != nil || w.Dry() {
		return err
	}
	s, err := j.openSides(ctx, m, false)
	if err != nil {
		return err
	}
	defer s.Close()
	return do(s, ctx)
}

func sleep(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Await calls ok every few milliseconds until it returns no error. When ctx ends it returns the last one.
func Await(ctx context.Context, ok func() error) error {
	for {
		err := ok()
		if err == nil || run.Hopeless(err) {
			return err
		}
		if !sleep(ctx, 10*pause) {
			return errors.Join(err, ctx.Err())
		}
	}
}

// compared refuses a switch that does not compare the rows if nobody ever has and several shards have been copied into one: a row that has changed its shard
// while it was copied may be missing, and nobody knows.
func (j *Job) compared(w *run.Work, m *reshardv1.Movement) error {
	into, err := move.StreamsInto(m)
	compares := slices.Contains(j.types, writes) && !j.Switching.GetUnverified()
	if err != nil || compares || m.GetLeg() > 1 || !slices.ContainsFunc(into, func(sources []int) bool { return len(sources) > 1 }) {
		return err
	}
	if leg, _ := w.Facts().Number(factEqual); leg == int64(m.GetLeg()) {
		return nil
	}
	return run.NeverHeals(errcode.New(errcode.RefusedByState, "several shards become one, and nobody knows whether all of their rows are equal there: `verify` it first"))
}
