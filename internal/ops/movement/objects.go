package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// The serving side holds the true definitions of views, routines, triggers and events. The other
// side gets copies when the workflow is created and before each switch. The movement records only
// names. See docs/design/whole-schemas.md.

const (
	// maxObjects limits the objects of a database, which the movement record lists. It also limits
	// the triggers of one target, which are created while writes are stopped.
	maxObjects = 2000
	// databasesPerRequest limits the databases of one ApplyObjects request.
	databasesPerRequest = 16
)

// objectPlan holds the objects of the serving side that move.
type objectPlan struct {
	source *tabletv1.ReadObjectsResponse
	stored.Selection
	// database is the part's entry in the movement when the plan was made, or nil for the main
	// part.
	database *reshardv1.MovedDatabase
	// triggers maps the triggers in Objects to their inert or original form for the targets. It is
	// nil if they keep their form.
	triggers map[*stored.Object]*stored.Object
	// redefines is true if those go to a spread database, whose gateways must learn their form.
	redefines bool
	// inertEvents is true for the events that gateways run on the targets. checkObjects sets it.
	inertEvents map[stored.ID]bool
}

// objectPlans maps the source database of each part to its plan.
type objectPlans map[string]*objectPlan

// review plans and checks the objects of the parts of one movement. It is safe for concurrent use
// on different parts.
type review struct {
	*Job
	whole *reshardv1.Movement
	// compile calls Deps.Compile once. It is nil if that is.
	compile func() (*vschema.Cluster, error)
}

func (j *Job) newReview(ctx context.Context, m *reshardv1.Movement) *review {
	r := &review{Job: j, whole: m}
	if j.Compile != nil {
		r.compile = sync.OnceValues(func() (*vschema.Cluster, error) { return j.Compile(ctx) })
	}
	return r
}

func (j *Job) readAllObjects(
	ctx context.Context, find shards.PrimaryFinder, e *reshardv1.MovementEnd,
) (*tabletv1.ReadObjectsResponse, error) {
	p, err := find(ctx, e.GetKeyspace(), e.GetShard())
	if err != nil {
		return nil, err
	}
	resp, err := j.Agents.Agent(p.Tablet).ReadObjects(ctx,
		connect.NewRequest(&tabletv1.ReadObjectsRequest{Database: e.Database}))
	if err != nil {
		return nil, fmt.Errorf("read the views and stored code of %s: %w", p.Path(), err)
	}
	return resp.Msg, nil
}

// homeOf returns the index of the one of a part's sources or targets that has the home of its
// database, or -1 if a reshard does not involve the home.
func (j *Job) homeOf(ctx context.Context, part *reshardv1.Movement, ends []*reshardv1.MovementEnd) (int, error) {
	switch {
	case move.Reshards(part), move.Imports(part):
		return move.ShardOf(ends, move.Home(part)), nil
	case len(ends) == 1:
		return 0, nil
	}
	db, err := j.Topo.Database(ctx, move.DatabaseOf(ends[0]))
	if err != nil {
		return 0, err
	}
	return move.ShardOf(ends, db.Home()), nil
}

// objectSource returns the index of the source whose objects count. Only the home has them all.
func (j *Job) objectSource(ctx context.Context, part *reshardv1.Movement) (int, error) {
	at, err := j.homeOf(ctx, part, part.GetSources())
	return max(at, 0), err
}

// planObjects selects the objects of a part. The result may have obstacles.
func (r *review) planObjects(ctx context.Context, part *reshardv1.Movement) (*objectPlan, error) {
	at, err := r.objectSource(ctx, part)
	if err != nil {
		return nil, err
	}
	source, err := r.readObjects(ctx, r.Primary, part.GetSources()[at])
	if err != nil {
		return nil, err
	}
	plan := r.emptyPlan(part)
	plan.source = source
	plan.Selection = stored.Select(source, r.scope(part))
	return plan, nil
}

// emptyPlan returns the plan of a part without objects.
func (r *review) emptyPlan(part *reshardv1.Movement) *objectPlan {
	return &objectPlan{database: move.FindDatabase(r.whole, move.SourceDatabase(part))}
}

func (r *review) scope(part *reshardv1.Movement) stored.Scope {
	scope := r.objectScope(part)
	if move.Reshards(part) || move.Imports(part) {
		scope.MovesDatabase = func(dbName string) bool { return FindOnServers(r.whole, dbName) != nil }
	}
	return scope
}

func (j *Job) objectScope(m *reshardv1.Movement) stored.Scope {
	return stored.Scope{
		From: m.GetSources()[0].GetDatabase(), To: m.GetTargets()[0].GetDatabase(), Tables: TableNames(m),
		Everything: movesWholeDatabases(m) || j.AllTables && !move.IsReverse(m), Known: stored.Index(m.GetObjects()),
		SameDatabase: movesWholeDatabases(m),
	}
}

// checkObjects returns the obstacles of a plan, including those on the other shards. It adds the
// objects to part.
func (r *review) checkObjects(ctx context.Context, part *reshardv1.Movement, plan *objectPlan) error {
	errs := []error{preflight.Join(plan.Obstacles), r.checkStayTogether(part, plan)}
	if len(plan.Objects) > maxObjects {
		errs = append(errs, preflight.Obstacle("workflow "+r.ID,
			fmt.Sprintf("it would move %d views, routines, triggers and events, and the limit is %d",
				len(plan.Objects), maxObjects), "move fewer tables at once"))
	}
	// An import has its own check, for the few objects that it changes on its source.
	if !move.Imports(r.whole) && slices.ContainsFunc(plan.Objects, func(o *stored.Object) bool {
		return slices.Contains(plan.source.GetProtectedDefiners(), o.GetDefiner())
	}) {
		errs = append(errs, preflight.Obstacle("the agent's account",
			"it cannot drop or restore the objects of definers that have SYSTEM_USER, such as root",
			"run GRANT SYSTEM_USER ON *.* TO the dba account of the credentials file on the source server"))
	}
	find := r.Finder(shardCount(part))
	errs = append(errs, checkStoredCode(ctx, find, part, plan, move.Imports(r.whole)))
	existing := map[stored.ID]bool{}
	// The workflow has created everything that a further database has on the targets.
	concernsObjects := len(plan.Objects) > 0 || plan.sourceHasSequences() || move.Reshards(part)
	mayMeetObjects := !move.IsFurtherPart(part) && concernsObjects
	if mayMeetObjects {
		var existingMu sync.Mutex
		obstacles := make([]error, len(part.GetTargets()))
		if err := cmp.Or(shards.ForEach(ctx, len(obstacles), func(i int) error {
			target, err := r.readObjects(ctx, find, part.GetTargets()[i])
			if err == nil {
				existingMu.Lock()
				defer existingMu.Unlock()
				obstacles[i] = checkNamesFree(part, plan, part.GetTargets()[i], target, existing)
			}
			return err
		})...); err != nil {
			return err
		}
		errs = append(errs, obstacles...)
	}
	// The scope depends on the objects that are recorded so far.
	ofSources, first, err := r.readSources(ctx, find, part, plan)
	if err != nil {
		return err
	}
	errs = append(errs, r.vouchFor(ctx, part, plan.Objects))
	recordObjects(part, plan, existing)
	r.markHomeOnly(part, plan)
	errs = append(errs, r.findInertEvents(ctx, part, plan))
	errs = append(errs, r.planTriggers(ctx, part, plan))

	recorded := stored.Index(part.GetObjects())
	onEveryShard := func(list []*stored.Object) []*stored.Object {
		return slices.DeleteFunc(slices.Clone(list), func(o *stored.Object) bool {
			return recorded[stored.IDOf(o)].GetHomeOnly()
		})
	}
	sources := part.GetSources()
	for i, selected := range ofSources {
		if i != first {
			errs = append(errs,
				checkSameObjects(onEveryShard(plan.Objects), onEveryShard(selected), sources[first], sources[i]))
		}
	}
	return errors.Join(errs...)
}

// checkSameObjects reports the objects in which two sources differ.
func checkSameObjects(a, b []*stored.Object, first, second *reshardv1.MovementEnd) error {
	var errs []error
	inA, inB := stored.Index(a), stored.Index(b)
	for _, o := range slices.Concat(a, b) {
		x, y := inA[stored.IDOf(o)], inB[stored.IDOf(o)]
		missing := x == nil || y == nil
		if missing || !stored.SameCode(x, y) {
			errs = append(errs, preflight.Obstacle(stored.Describe(o),
				"it differs between shards "+first.GetShard()+" and "+second.GetShard(),
				"create it in the same way on all shards"))
		}
	}
	return errors.Join(errs...)
}

// checkNamesFree reports the objects that would replace something that a target keyspace uses. It
// adds those that the target may keep to existing.
func checkNamesFree(
	m *reshardv1.Movement, plan *objectPlan, e *reshardv1.MovementEnd, target *tabletv1.ReadObjectsResponse,
	existing map[stored.ID]bool,
) error {
	var errs []error
	there := stored.Index(target.GetObjects())
	known := stored.Index(m.GetObjects())
	to := stored.Destination{From: m.GetSources()[0].GetDatabase(), To: e.GetDatabase(),
		Names: stored.Names(plan.source)}
	planned := stored.Index(plan.Objects)
	isMoved := func(table string) bool {
		return slices.ContainsFunc(m.GetTables(), func(t *reshardv1.MovedTable) bool { return t.GetName() == table })
	}
	creating := m.GetState() == reshardv1.MovementState_MOVEMENT_STATE_STOPPED
	for _, o := range target.GetObjects() {
		id := stored.IDOf(o)
		firesOnMovedTable := o.GetKind() == stored.Trigger && isMoved(o.GetTable())
		onlyOnTarget := known[id] == nil && planned[id] == nil
		if creating && firesOnMovedTable && onlyOnTarget {
			errs = append(errs,
				preflight.Obstacle(stored.Describe(o), "only shard "+e.GetShard()+" has it, and streams would fire it",
					"drop it there"))
		}
		if isPlaceholder(o) && onlyOnTarget && move.AcrossDatabases(m) {
			errs = append(errs, preflight.Obstacle(stored.Describe(o),
				"a moved table has used it, but it does not move",
				"remove it from the table's defaults, and drop its copy in database "+move.DatabaseOf(e)))
		}
	}
	for _, o := range plan.Objects {
		id := stored.IDOf(o)
		other := there[id]
		// Views, sequences and tables share their names.
		isNamedLikeTable := o.GetKind() == stored.View || stored.IsSequence(o)
		// Two of these are different objects even if they have the same definition.
		hasState := o.GetKind() == stored.Event || stored.IsSequence(o)
		takenByTable := isNamedLikeTable && slices.Contains(target.GetTables(), o.GetName())
		switch {
		case known[id] != nil: // the movement has created or accepted it earlier
		case other == nil && !takenByTable, isPlaceholder(other):
		case stored.IsSequence(other) && move.KindOf(m) == move.KindDatabase: // the unused copy of a spread database
		case other != nil && o.GetKind() == stored.Trigger && isMoved(other.GetTable()):
			// The movement replaces all triggers of its tables.
		case other != nil && move.Reshards(m),
			other != nil && !hasState && stored.SameCode(to.Translate(o, o.GetDefiner()), other):
			existing[id] = true
		default:
			errs = append(errs,
				preflight.Obstacle(stored.Describe(o), "database "+move.DatabaseOf(e)+" has another one with that name",
					"drop or rename one of the two"))
		}
	}
	return errors.Join(errs...)
}

// recordObjects makes m.Objects match a plan. Objects that no longer move stay in the list, so that
// their copies are dropped. existing holds the objects that the targets already have.
func recordObjects(m *reshardv1.Movement, plan *objectPlan, existing map[stored.ID]bool) {
	known := stored.Index(m.GetObjects())
	planned := stored.Index(plan.Objects)
	for _, o := range plan.Objects {
		id := stored.IDOf(o)
		r := known[id]
		if r == nil {
			r = &reshardv1.MovedObject{Kind: o.Kind, Name: o.Name, Preexisting: new(existing[id] && !move.IsReverse(m))}
			// Every shard of a spread database keeps a copy, and a compact one is dropped as a
			// whole.
			if stored.IsSequence(o) && move.KindOf(m) == move.KindDatabase {
				r.Preexisting = new(true)
			}
			m.Objects = append(m.Objects, r)
		}
		r.Shared = new(plan.Shared[id])
		// In the reverse direction the definers are the mapped ones, which must not replace the
		// originals. Neither must a substitute that a reversal has left on an import's source.
		isSubstitute := external.IsSubstitute(o.GetDefiner()) && r.OriginalDefiner != nil
		if !move.IsReverse(m) && !isSubstitute {
			r.OriginalDefiner = o.Definer
		}
		if o.Enabled != nil {
			r.Enabled = o.Enabled
		}
	}
	for _, r := range m.GetObjects() {
		r.Gone = new(planned[stored.IDOf(r)] == nil)
	}
}

// objectWriter returns an Action that gives a target the planned objects for which want is true. m
// must be the movement at the given revision. If want accepts triggers, the streams must be
// stopped.
func (j *Job) objectWriter(
	ctx context.Context, m *reshardv1.Movement, revision int64, plans objectPlans,
	want func(part *reshardv1.Movement, kind string) bool,
) (Action, error) {
	definers, err := j.readDefiners(ctx, m)
	if err != nil {
		return nil, err
	}
	var writers []*partWriter
	var startsEvents []*reshardv1.Movement // the parts whose events get their status; see events.go
	for _, part := range move.Parts(m) {
		plan := plans[move.SourceDatabase(part)]
		if plan == nil || len(part.GetObjects()) == 0 {
			continue
		}
		writer := &partWriter{part: part, plan: plan, want: func(kind string) bool { return want(part, kind) }}
		writer.definer = definers.of(part)
		writer.shardDefiner = definers.userOf
		if err := j.createOwner(ctx, definers, part, plan); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(part.GetObjects(), (*reshardv1.MovedObject).GetHomeOnly) {
			if writer.home, err = j.homeOf(ctx, part, part.GetTargets()); err != nil {
				return nil, err
			}
		}
		writers = append(writers, writer)
		if move.Reshards(m) && j.Switching != nil && writer.want(stored.Event) {
			startsEvents = append(startsEvents, part)
		}
	}
	return func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
		fl, _, err := flavor.Detect(conn.ServerVersion())
		if err != nil {
			return err
		}
		var plain, linked []*tabletv1.ApplyObjectsRequest
		for _, writer := range writers {
			req := writer.request(m.GetTargets()[at], fl)
			err := writer.registrar.register(ctx, j.Topo, writer.part, m.GetTargets()[at], req.GetCreate())
			if err != nil {
				return err
			}
			switch {
			case req == nil:
			case len(writer.plan.Databases) > 0:
				linked = append(linked, req)
			default:
				plain = append(plain, req)
			}
		}
		if err := j.applyObjects(ctx, p, revision, plain); err != nil {
			return err
		}
		// The agent finds an order for the views that use each other, if it gets them together.
		if err := j.applyTogether(ctx, p, revision, linked); err != nil {
			return err
		}
		statuses := requestsFor(startsEvents, (*reshardv1.Movement).GetTargets, m.GetTargets()[at],
			func(part *reshardv1.Movement) *tabletv1.ApplyObjectsRequest {
				return &tabletv1.ApplyObjectsRequest{EventStatus: eventsOf(part)}
			})
		return j.applyObjects(ctx, p, revision, statuses)
	}, nil
}

// partWriter builds the requests of objectWriter for one part.
type partWriter struct {
	part    *reshardv1.Movement
	plan    *objectPlan
	want    func(kind string) bool
	definer func(*stored.Object) newDefiner
	// shardDefiner gives StoredObject.shard_definer.
	shardDefiner func(*stored.Object) *string
	// home is the index of the target that gets the objects with MovedObject.home_only.
	home      int
	registrar registrar
}

// request returns the request for the shard of a target, or nil if there is nothing to do.
func (pw *partWriter) request(shard *reshardv1.MovementEnd, fl *flavor.Flavor) *tabletv1.ApplyObjectsRequest {
	m := pw.part
	e := move.EndOn(m.GetTargets(), shard)
	if e == nil {
		return nil
	}
	isHome := pw.home >= 0 && m.GetTargets()[pw.home] == e
	known := stored.Index(m.GetObjects())
	to := stored.Destination{
		From: m.GetSources()[0].GetDatabase(), To: e.GetDatabase(), Names: stored.Names(pw.plan.source),
		MySQL8: fl.Has(flavor.StrictSQLModes),
	}
	req := &tabletv1.ApplyObjectsRequest{}
	for _, o := range pw.plan.Objects {
		// The original source keeps using a shared object, as does a database that had it before.
		r := known[stored.IDOf(o)]
		hadItBefore := r.GetPreexisting()
		if move.IsReverse(m) {
			hadItBefore = r.GetOriginalDefiner() != ""
		}
		own := !move.Reshards(m) && r.GetShared() && hadItBefore
		belongsHere := isHome || !r.GetHomeOnly()
		if pw.want(o.GetKind()) && belongsHere && !own {
			definer := pw.definer(o)
			translated := to.Translate(cmp.Or(pw.plan.triggers[o], o), definer.account)
			if o.GetKind() == stored.Event {
				translated.Inert = new(pw.plan.inertEvents[stored.IDOf(o)])
			}
			translated.MayReplaceDefiner = &definer.mayBeReplaced
			translated.ShardDefiner = pw.shardDefiner(o)
			req.Create = append(req.Create, translated)
		}
	}
	req.Drop = recorded(m, func(r *reshardv1.MovedObject) bool {
		isSurplus := r.GetGone() || r.GetHomeOnly() && !isHome
		return isSurplus && !r.GetShared() && pw.want(r.GetKind())
	})
	if pw.want(stored.Trigger) {
		req.TriggerTables = TableNames(m)
	}
	if proto.Size(req) == 0 {
		return nil
	}
	req.Database = e.Database
	return req
}

// recorded returns the recorded objects that match, except for triggers.
func recorded(m *reshardv1.Movement, match func(*reshardv1.MovedObject) bool) (out []*stored.Object) {
	for _, r := range m.GetObjects() {
		if r.GetKind() != stored.Trigger && match(r) {
			out = append(out, &stored.Object{Kind: r.Kind, Name: r.Name, Enabled: new(r.GetEnabled())})
		}
	}
	return out
}

// requestsFor returns the requests that build makes for the parts of which a shard is a source or
// target. build may return nil.
func requestsFor(
	parts []*reshardv1.Movement, ends func(*reshardv1.Movement) []*reshardv1.MovementEnd, shard *reshardv1.MovementEnd,
	build func(part *reshardv1.Movement) *tabletv1.ApplyObjectsRequest,
) (requests []*tabletv1.ApplyObjectsRequest) {
	for _, part := range parts {
		e := move.EndOn(ends(part), shard)
		if e == nil {
			continue
		}
		if req := build(part); proto.Size(req) > 0 {
			req.Database = e.Database
			requests = append(requests, req)
		}
	}
	return requests
}

// applyObjects sends the requests for several databases to the agent of a primary, some at a time.
func (j *Job) applyObjects(
	ctx context.Context, p *shards.Primary, revision int64, requests []*tabletv1.ApplyObjectsRequest,
) error {
	for batch := range slices.Chunk(requests, databasesPerRequest) {
		if err := j.applyTogether(ctx, p, revision, batch); err != nil {
			return err
		}
	}
	return nil
}

// applyTogether is like applyObjects with a single RPC.
func (j *Job) applyTogether(
	ctx context.Context, p *shards.Primary, revision int64, requests []*tabletv1.ApplyObjectsRequest,
) error {
	if len(requests) == 0 {
		return nil
	}
	defer shards.ReportProgress(ctx)
	req := proto.CloneOf(requests[0])
	req.Workflow = &j.ID
	req.Revision = &revision
	req.Others = requests[1:]
	_, err := j.Agents.Agent(p.Tablet).ApplyObjects(ctx, connect.NewRequest(req))
	return err
}

// copyObjects gives the targets the current views, routines and events of the main part and of the
// further databases in scope. The events do not run yet. unsettled, if not nil, is called after the
// objects were read. The databases that it returns may have changed meanwhile, and are left out.
func (j *Job) copyObjects(
	ctx context.Context, w *run.Work, scope databaseSet, unsettled func() (databaseSet, error),
) error {
	m, revision, err := j.Movement(ctx)
	if m == nil || !move.MovesObjects(m) || err != nil {
		return err
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	before := proto.CloneOf(m)
	parts := append([]*reshardv1.Movement{m}, scope.furtherParts(m)...)
	plans, errs, err := j.newReview(ctx, m).all(ctx, parts, nil)
	if err != nil {
		return err
	}
	var skipped databaseSet
	if unsettled != nil && len(parts) > 1 {
		if skipped, err = unsettled(); err != nil {
			return err
		}
	}
	if j.copiedObjects == nil {
		j.copiedObjects = objectPlans{}
	}
	for i, part := range parts {
		name := move.SourceDatabase(part)
		delete(j.copiedObjects, name)
		if i > 0 && skipped != nil && skipped.has(part) {
			delete(plans, name)
			errs[i] = nil
		}
	}
	errs = append(errs, checkTriggerCount(m), j.checkOwners(ctx, m, plans))
	if err := preflight.Report(errs...); err != nil || w.Dry() {
		return err
	}
	// The names are recorded before the objects are created, so that a cancel can find them.
	if !proto.Equal(m, before) {
		if revision, err = j.saveObjects(ctx, w, m, revision); err != nil {
			return err
		}
	}
	if err := j.syncDatabases(ctx, m, revision, parts[1:]); err != nil {
		return err
	}
	if slices.ContainsFunc(parts, hasObjects) {
		write, err := j.objectWriter(ctx, m, revision, plans,
			func(_ *reshardv1.Movement, kind string) bool { return kind != stored.Trigger })
		if err != nil {
			return err
		}
		if err := j.Each(ctx, w, m.GetTargets(), "create views, routines and events", write); err != nil {
			return err
		}
	}
	maps.Copy(j.copiedObjects, plans)
	return nil
}

func hasObjects(part *reshardv1.Movement) bool { return len(part.GetObjects()) > 0 }

// saveObjects writes m, if the record still has the given revision, and returns the new revision.
// Calls of new objects are routed to the sources from the same moment.
func (j *Job) saveObjects(ctx context.Context, w *run.Work, m *reshardv1.Movement, revision int64) (int64, error) {
	change, err := topo.MovementChange(m, revision)
	if err == nil && move.AcrossDatabases(m) {
		var routing topo.Change
		routing, err = j.Switcher.RoutingChange(ctx, w, m, nil, false)
		change.If = append(change.If, routing.If...)
		change.Do = append(change.Do, routing.Do...)
	}
	if err != nil {
		return 0, err
	}
	return j.Topo.Txn(ctx, append(change.If, w.Fence()...), change.Do)
}

// dropObjects drops the recorded objects that match on the shards that do not serve them. Those of
// further databases go with their databases.
func (j *Job) dropObjects(ctx context.Context, w *run.Work, match func(*reshardv1.MovedObject) bool) error {
	m, revision, err := j.Movement(ctx)
	drop := recorded(m, match)
	if len(drop) == 0 || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop views, routines and events",
		func(ctx context.Context, at int, p *shards.Primary, _ *client.Conn) error {
			req := &tabletv1.ApplyObjectsRequest{Database: m.GetTargets()[at].Database, Drop: drop}
			return j.applyTogether(ctx, p, revision, []*tabletv1.ApplyObjectsRequest{req})
		})
}

// createdByWorkflow and leftBehind select the objects that a cancel and a complete drop.
func createdByWorkflow(r *reshardv1.MovedObject) bool { return !r.GetPreexisting() }
func leftBehind(r *reshardv1.MovedObject) bool        { return !r.GetShared() }

// createSchema creates the tables on the targets, and all objects except for the triggers.
func (j *Job) createSchema(ctx context.Context, w *run.Work) error {
	m, err := j.movementOrPlan(ctx, w)
	if err != nil {
		return err
	}
	if err := j.recordFirstPositions(ctx, w, m); err != nil {
		return err
	}
	// This comes first because the collation is copied only into a database without tables.
	if move.MovesObjects(m) && j.objectScope(m).Everything && !w.Dry() {
		parts := []*reshardv1.Movement{m}
		if move.Imports(m) { // a reshard creates its further databases with their collations
			parts = move.Parts(m)
		}
		for _, part := range parts {
			if err := j.copyDefaultCollation(ctx, w, part); err != nil {
				return err
			}
		}
	}
	if err := j.copyDefaultEncryption(ctx, w, m); err != nil {
		return err
	}
	large, err := j.deferIndexes(ctx, w, m)
	if err != nil {
		return err
	}
	if err := j.createTables(ctx, w, large); err != nil {
		return err
	}
	if err := j.createFurtherDatabases(ctx, w, large); err != nil {
		return err
	}
	if !w.Dry() {
		return j.copyFirstObjects(ctx, w, m)
	}
	if n := len(m.GetDatabases()); n > 0 {
		_, tables := move.CountUserTables(m)
		w.Note(j.ID, fmt.Sprintf("move %s with %s", prose.Count(n, "other database"),
			prose.Count(tables, "table")))
	}
	for _, kind := range []string{
		stored.Sequence, stored.View, stored.Function, stored.Procedure, stored.Event, stored.Trigger,
	} {
		var names []string
		for _, r := range m.GetObjects() {
			if r.GetKind() == kind {
				names = append(names, r.GetName())
			}
		}
		if len(names) > 0 {
			w.Note(j.ID, "move "+english.Plural(len(names), strings.ToLower(kind), "")+": "+strings.Join(names, ", "))
		}
	}
	return nil
}

// copyFirstObjects is copyObjects for a new workflow.
func (j *Job) copyFirstObjects(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	// Empty tables may have had triggers.
	err := errors.Join(j.copyObjects(ctx, w, databaseSet{}, nil), j.dropTargetTriggers(ctx, w))
	if err != nil || len(m.GetDatabases()) == 0 {
		return err
	}
	// No stream runs yet that could tell which databases are changing, and a view may use a table
	// that has yet to join. A switch copies the objects again and reports what still fails.
	if err := j.copyObjects(ctx, w, nil, nil); err != nil {
		w.Warn("some views, routines or events are copied later: " + prose.Clip(Cause(err), maxObstacleBytes))
	}
	return context.Cause(ctx)
}

// copyDefaultCollation gives the targets' databases the default collation of the source, if they
// are empty and know it.
func (j *Job) copyDefaultCollation(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	const read = "SELECT default_collation_name FROM information_schema.schemata WHERE schema_name = "
	var collation string
	err := j.OnPrimary(ctx, m.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) error {
		_, rows, err := conn.QueryAll(ctx, read+value.String(m.GetSources()[0].GetDatabase()))
		if len(rows) > 0 {
			collation = value.String(rows[0][0].String())
		}
		return err
	})
	if err != nil || collation == "" {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "set the default collation",
		func(ctx context.Context, at int, _ *shards.Primary, conn *client.Conn) error {
			database := m.GetTargets()[at].GetDatabase()
			_, rows, err := conn.QueryAll(ctx, read+value.String(database)+" AND default_collation_name <> "+collation+
				" AND EXISTS (SELECT 1 FROM information_schema.collations WHERE collation_name = "+collation+
				") AND NOT EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema = "+
				value.String(database)+")")
			if len(rows) > 0 {
				_, err = conn.Exec(ctx, "ALTER DATABASE "+value.Ident(database)+" COLLATE "+collation)
			}
			return err
		})
}

// RemainingDependents describes the objects on an old shard that use the moved tables and have not
// moved with them, because they were created there after the cutover.
func (j *Job) RemainingDependents(
	ctx context.Context, m *reshardv1.Movement, e *reshardv1.MovementEnd,
) (out []string, _ error) {
	if !move.MovesObjects(m) {
		return nil, nil
	}
	there, err := j.readObjects(ctx, j.Primary, e)
	if err != nil {
		return nil, err
	}
	s := stored.Select(there, stored.Scope{
		From: e.GetDatabase(), To: e.GetDatabase(), Tables: TableNames(m),
		SameDatabase: true, // a sequence is no obstacle here
	})
	known := stored.Index(m.GetObjects())
	for _, o := range s.Objects {
		if known[stored.IDOf(o)] == nil && !s.Shared[stored.IDOf(o)] {
			out = append(out, stored.Describe(o))
		}
	}
	for _, o := range s.Obstacles {
		out = append(out, o.GetObject())
	}
	return out, nil
}
