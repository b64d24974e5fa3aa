package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// storedObjects returns the database with the given name on the server.
func (a *Agent) storedObjects(name string) objects.Database {
	return objects.Database{DB: cmp.Or(a.rootDB(), a.db), Name: name}
}

// ReadObjects describes the views, routines, triggers and events of the keyspace's database.
func (s *service) ReadObjects(
	ctx context.Context, req *connect.Request[tabletv1.ReadObjectsRequest],
) (*connect.Response[tabletv1.ReadObjectsResponse], error) {
	first, err := s.agent.resolveDatabase(ctx, "")
	if err != nil {
		return nil, err
	}
	name := cmp.Or(req.Msg.GetDatabase(), first)
	resp, err := s.agent.storedObjects(name).Read(ctx)
	// A client may drop its database at any time. A workflow learns that from the topology.
	if errno.Is(err, errno.NoSuchDatabase) && name != first {
		return connect.NewResponse(&tabletv1.ReadObjectsResponse{}), nil
	}
	if err != nil {
		return nil, executeError(err)
	}
	if s.agent.srv == nil && slices.ContainsFunc(resp.GetObjects(), (*stored.Object).GetEnabled) &&
		s.agent.events.Dormant(ctx) {
		disableEvents(resp)
	}
	if err := s.agent.correctEventStatus(ctx, name, resp.GetObjects()); err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(resp), nil
}

// correctEventStatus marks the events as disabled that the server wrongly shows as enabled. The
// event manager repairs those only after a few seconds, in which a move could copy their status.
func (a *Agent) correctEventStatus(ctx context.Context, database string, list []*stored.Object) error {
	if !slices.ContainsFunc(list, (*stored.Object).GetEnabled) {
		return nil
	}
	isDisabled, err := a.events.Disabled(ctx, database)
	if err != nil {
		return err
	}
	for _, o := range list {
		if o.GetEnabled() && isDisabled(o.GetName()) {
			o.Enabled = new(false)
		}
	}
	return nil
}

// disableEvents describes the events of a server whose scheduler is off. A move must not start
// them.
func disableEvents(resp *tabletv1.ReadObjectsResponse) {
	for _, o := range resp.GetObjects() {
		if o.GetEnabled() {
			o.Enabled = new(false)
		}
	}
}

// guardedRevision returns the revision that a request must name. It also sets the fields of target
// that depend on the request's workflow.
func (a *Agent) guardedRevision(
	ctx context.Context, req *tabletv1.ApplyObjectsRequest, target *objects.Database,
) (revision int64, _ error) {
	if req.Spreads == nil {
		m, revision, err := a.topo.Movement(ctx, req.GetWorkflow())
		target.IsHidden = move.KeepsSchema(m)
		target.KeepsInertTriggers = move.KindOf(m) == move.KindDatabase
		return revision, err
	}
	d, err := a.topo.Database(ctx, req.GetSpreads())
	if err != nil {
		return 0, err
	}
	// The restore of a database also sends such requests.
	target.IsHidden = d.Barriers.Has(vschema.DDLBarrier, "")
	return d.VSchemaRevision, nil
}

// ApplyObjects creates and drops views, routines, triggers and events for a workflow.
func (s *service) ApplyObjects(
	ctx context.Context, req *connect.Request[tabletv1.ApplyObjectsRequest],
) (*connect.Response[tabletv1.ApplyObjectsResponse], error) {
	first, err := s.agent.resolveDatabase(ctx, "")
	if err != nil {
		return nil, err
	}
	if names := req.Msg.GetInertEvents(); len(names) > 0 {
		return s.agent.handEventsOver(ctx, cmp.Or(req.Msg.GetDatabase(), first), names)
	}
	// A canceled request still waits for its running statement.
	statements, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	for _, r := range append([]*tabletv1.ApplyObjectsRequest{req.Msg}, req.Msg.GetOthers()...) {
		if err := s.agent.awaitNamedOwner(ctx, r); err != nil {
			return nil, executeError(err)
		}
		if err := s.agent.blockNewProcedures(statements, r); err != nil {
			return nil, executeError(err)
		}
	}
	return s.agent.applyObjects(ctx, s.agent.storedObjects(first), req)
}

// handEventsOver serves ApplyObjectsRequest.inert_events.
func (a *Agent) handEventsOver(
	ctx context.Context, dbName string, names []string,
) (*connect.Response[tabletv1.ApplyObjectsResponse], error) {
	if !a.isWritablePrimary() {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the server is not a writable primary"))
	}
	d := a.storedObjects(dbName)
	d.IsHidden = true // the consumers of a merged binlog keep the original events
	if err := d.HandEventsOver(ctx, names, a.log); err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(&tabletv1.ApplyObjectsResponse{}), nil
}

// blockNewProcedures calls blockBeforeCreation for each procedure that a request creates.
func (a *Agent) blockNewProcedures(ctx context.Context, req *tabletv1.ApplyObjectsRequest) error {
	last, _ := a.hub.Last()
	for _, o := range req.GetCreate() {
		mode := ddl.ModeOf(o.GetSqlMode(), last.GetServer().GetVersion())
		if err := a.blockBeforeCreation(ctx, cmp.Or(req.GetDatabase(), a.database()), o.GetSql(), mode); err != nil {
			return err
		}
	}
	return nil
}

// awaitNamedOwner calls awaitOwner if a request gives an object to the owner of its database. The
// workflow may have created that user a moment ago.
func (a *Agent) awaitNamedOwner(ctx context.Context, req *tabletv1.ApplyObjectsRequest) error {
	desired := a.accounts.desired.Load()
	if desired == nil || len(req.GetCreate()) == 0 {
		return nil
	}
	database := desired.DatabaseNamed(cmp.Or(req.GetDatabase(), a.database()))
	owner := users.OwnerDefiner(a.cfg.Keyspace, database)
	if !slices.ContainsFunc(req.GetCreate(), func(o *stored.Object) bool { return o.GetDefiner() == owner }) {
		return nil
	}
	// An administrator may have dropped the owner, which must not hold up a reshard.
	if _, _, err := a.topo.User(ctx, users.Owner(database).User); errors.Is(err, topo.ErrNotFound) {
		return nil
	}
	return a.awaitOwner(ctx, database)
}

// applyObjects is ApplyObjects on the server of d.
func (a *Agent) applyObjects(
	ctx context.Context, d objects.Database, req *connect.Request[tabletv1.ApplyObjectsRequest],
) (*connect.Response[tabletv1.ApplyObjectsResponse], error) {
	select {
	case a.applyingObjects <- struct{}{}:
		defer func() { <-a.applyingObjects }()
	case <-ctx.Done():
		return nil, toRPCError(ctx.Err())
	}
	if !a.isWritablePrimary() {
		return nil, connect.NewError(connect.CodeUnavailable, errors.New("the server is not a writable primary"))
	}
	revision, err := a.guardedRevision(ctx, req.Msg, &d)
	if err != nil {
		return nil, toRPCError(err)
	}
	if revision != req.Msg.GetRevision() {
		return nil, connect.NewError(connect.CodeAborted,
			fmt.Errorf("the movement of %s has changed since the request was made", req.Msg.GetWorkflow()))
	}
	if err := a.checkMayDrop(ctx, req.Msg); err != nil {
		return nil, err
	}
	if err := d.Apply(ctx, req.Msg, a.log); err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(&tabletv1.ApplyObjectsResponse{}), nil
}

// checkMayDrop refuses a request that would drop the first database, or any on a serving shard.
func (a *Agent) checkMayDrop(ctx context.Context, req *tabletv1.ApplyObjectsRequest) error {
	drops := slices.DeleteFunc(append([]*tabletv1.ApplyObjectsRequest{req}, req.GetOthers()...),
		func(r *tabletv1.ApplyObjectsRequest) bool { return !r.GetDropDatabase() })
	if len(drops) == 0 {
		return nil
	}
	shard, _, err := a.topo.Shard(ctx, a.cfg.Keyspace, a.cfg.Shard)
	if err != nil {
		return toRPCError(err)
	}
	for _, r := range drops {
		if name := cmp.Or(r.GetDatabase(), a.database()); shard.GetServing() || name == a.database() {
			return connect.NewError(connect.CodeFailedPrecondition, fmt.Errorf(
				"cannot drop database %s for a workflow: the shard is serving, or it is the keyspace's first", name))
		}
	}
	return nil
}
