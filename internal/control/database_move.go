package control

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/movedatabase"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// MoveDatabase implements the API.
func (s databaseService) MoveDatabase(
	ctx context.Context, req *connect.Request[controlv1.MoveDatabaseRequest],
) (*connect.Response[controlv1.MoveDatabaseResponse], error) {
	m := req.Msg
	if (m.GetToShard() == "") == (m.GetBeside() == "") {
		return nil, errcode.New(errcode.WorkflowInvalid,
			"name either the shard to move to, or a database to move beside")
	}
	if err := move.CheckCopyFrom(m.GetCopyFrom()); err != nil {
		return nil, fmt.Errorf("%w: %w", topo.ErrInvalid, err)
	}
	spec, err := s.moveSpec(ctx, m)
	if err != nil {
		return nil, err
	}
	// After its cutover, an open move has already given the database the requested home.
	if w, err := s.continueMove(ctx, spec, m); w != nil || err != nil {
		return respond(&controlv1.MoveDatabaseResponse{Workflow: w}, err)
	}
	if bytes.Equal(spec.GetOldHome(), spec.GetNewHome()) {
		return connect.NewResponse(new(controlv1.MoveDatabaseResponse)), nil
	}
	request := run.Request{
		ID: run.NewID(spec.GetKeyspace(), "move", time.Now()), Kind: movedatabase.Kind, Spec: spec, By: m.GetBy(),
		Title: fmt.Sprintf("move database %s from %s to %s", m.GetName(), spec.GetSourceShard(), spec.GetTargetShard()),
		// The reservation lets others find the move by the name of its database.
		Reservations: []string{topo.HomeReservation(m.GetName())},
	}
	path := claim.Path{
		Keyspace: spec.GetKeyspace(), Database: spec.GetDatabase(),
		Shards: []string{spec.GetSourceShard(), spec.GetTargetShard()},
	}
	request.Claims = claim.MoveDatabase(path, !spec.GetSpread())
	if !movedatabase.MovesRows(spec) {
		request.Title = fmt.Sprintf("move database %s beside %s", m.GetName(), m.GetBeside())
		request.Claims = claim.Rehome(path)
	}
	steps, err := ReshardService{Workflows: s.Workflows}.preflight(ctx, request, m.GetDryRun())
	if err != nil || m.GetDryRun() {
		return respond(&controlv1.MoveDatabaseResponse{Steps: apiSteps(steps)}, err)
	}
	w, err := s.Workflows.Begin(ctx, request)
	return respond(&controlv1.MoveDatabaseResponse{Workflow: w}, err)
}

// moveSpec chooses the new home. It is the present one if the database is where it should be.
func (s databaseService) moveSpec(
	ctx context.Context, m *controlv1.MoveDatabaseRequest,
) (*reshardv1.MoveDatabaseSpec, error) {
	d, err := s.resolve(ctx, m.GetName())
	if err != nil {
		return nil, err
	}
	source := d.HomeShard()
	if source == nil {
		return nil, errcode.Refused("no serving shard contains the home of database %s", d.Name)
	}
	spec := &reshardv1.MoveDatabaseSpec{
		Database: &d.Name, Keyspace: &d.Keyspace, Id: new(d.Record.GetId()), Spread: &d.Spread,
		SourceShard: source.Name, OldHome: d.Home(), NewHome: d.Home(), KeepOld: m.KeepOld, NoSwitch: m.NoSwitch,
		NoThrottle: m.NoThrottle, Priority: m.Priority, CopyFrom: m.GetCopyFrom(),
	}
	if m.GetBeside() != "" {
		other, err := s.resolve(ctx, m.GetBeside())
		switch {
		case err != nil:
			return nil, err
		case other.Keyspace != d.Keyspace:
			return nil, errcode.Refused("database %s is in keyspace %s, and %s in %s; move its tables with "+
				"`pelorus database move-tables`", d.Name, d.Keyspace, other.Name, other.Keyspace)
		case other.HomeShard() == nil:
			return nil, errcode.Refused("no serving shard contains the home of database %s", other.Name)
		}
		spec.Beside = m.Beside
		spec.TargetShard = other.HomeShard().Name
		spec.NewHome = other.Home()
		return spec, nil
	}
	target := strings.TrimPrefix(m.GetToShard(), d.Keyspace+"/")
	shards, err := s.Topo.Shards(ctx, d.Keyspace)
	if err != nil {
		return nil, err
	}
	isTarget := func(shard *topov1.Shard) bool { return shard.GetName() == target && shard.GetServing() }
	if !slices.ContainsFunc(shards, isTarget) {
		return nil, errcode.New(errcode.RecordMissing, "serving shard", d.Keyspace+"/"+target)
	}
	spec.TargetShard = &target
	if target != source.GetName() {
		spec.NewHome, err = databases.RandomHome(target)
	}
	return spec, err
}

// continueMove returns the open workflow that moves the database as spec would, or nil. It repeats
// the workflow's switch or complete if that has failed.
func (s databaseService) continueMove(
	ctx context.Context, spec *reshardv1.MoveDatabaseSpec, m *controlv1.MoveDatabaseRequest,
) (*workflowv1.Workflow, error) {
	home := topo.HomeReservation(spec.GetDatabase())
	id, err := s.Topo.ReservedBy(ctx, home)
	if id == "" || err != nil {
		return nil, err
	}
	w, err := s.Workflows.Journal().Get(ctx, id)
	if err != nil {
		return nil, err
	}
	open, err := movedatabase.SpecOf(w)
	if err != nil {
		return nil, err
	}
	isSame := open.GetTargetShard() == spec.GetTargetShard() && open.GetBeside() == spec.GetBeside()
	if !isSame || m.GetDryRun() {
		return nil, claim.Taken(home, id)
	}
	last := w.GetOperation()
	isAutomatic := last.GetName() == movement.Switch || last.GetName() == movement.Complete
	if !isIdle(w) || !last.GetRollback() || !isAutomatic {
		return w, nil
	}
	return s.Workflows.Operate(ctx, id, last.GetName(), nil, m.GetBy(), 0)
}
