package movement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/dustin/go-humanize/english"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/privilege"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// The serving side holds the true definitions of views, routines, triggers and events. The other
// side gets copies when the workflow is created and before each switch. The movement records only
// names. See docs/design/whole-schemas.md.

// maxObjects limits the objects of a workflow, which the movement record lists.
const maxObjects = 2000

// objectPlan holds the objects of the serving side that move.
type objectPlan struct {
	source *tabletv1.ReadObjectsResponse
	stored.Selection
}

func (j *Job) readAllObjects(
	ctx context.Context, find PrimaryFinder, e *reshardv1.MovementEnd,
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

// planObjects selects the objects of the first source. The result may have obstacles.
func (j *Job) planObjects(ctx context.Context, m *reshardv1.Movement) (*objectPlan, error) {
	source, err := j.readObjects(ctx, j.Primary, m.GetSources()[0])
	if err != nil {
		return nil, err
	}
	return &objectPlan{source, stored.Select(source, j.objectScope(m))}, nil
}

func (j *Job) objectScope(m *reshardv1.Movement) stored.Scope {
	return stored.Scope{
		From: m.GetSources()[0].GetDatabase(), To: m.GetTargets()[0].GetDatabase(), Tables: TableNames(m),
		Everything: movesWholeDatabases(m) || j.AllTables && !isReverse(m), Known: stored.Index(m.GetObjects()),
	}
}

// checkObjects returns the obstacles of a plan, including those on the other shards. It adds the
// objects to m.
func (j *Job) checkObjects(ctx context.Context, m *reshardv1.Movement, plan *objectPlan) error {
	errs := []error{preflight.Join(plan.Obstacles)}
	if len(plan.Objects) > maxObjects {
		errs = append(errs, preflight.Obstacle("workflow "+j.ID,
			fmt.Sprintf("it would move %d views, routines, triggers and events, and the limit is %d",
				len(plan.Objects), maxObjects), "move fewer tables at once"))
	}
	if slices.ContainsFunc(plan.Objects, func(o *stored.Object) bool {
		return slices.Contains(plan.source.GetProtectedDefiners(), o.GetDefiner())
	}) {
		errs = append(errs, preflight.Obstacle("the agent's account",
			"it cannot drop or restore the objects of definers that have SYSTEM_USER, such as root",
			"run GRANT SYSTEM_USER ON *.* TO the dba account of the credentials file on the source server"))
	}
	sources := m.GetSources()[1:]
	obstacles := make([]error, len(sources))
	scope := j.objectScope(m)
	find := j.Finder(shardCount(m))
	if err := cmp.Or(ForEach(ctx, len(sources), func(i int) error {
		other, err := j.readObjects(ctx, find, sources[i])
		if err == nil {
			selected := stored.Select(other, scope).Objects
			obstacles[i] = checkSameObjects(plan.Objects, selected, m.GetSources()[0], sources[i])
		}
		return err
	})...); err != nil {
		return err
	}
	errs = append(errs, obstacles...)
	existing := map[stored.ID]bool{}
	if len(plan.Objects) > 0 || move.Reshards(m) {
		var existingMu sync.Mutex
		obstacles := make([]error, len(m.GetTargets()))
		if err := cmp.Or(ForEach(ctx, len(obstacles), func(i int) error {
			target, err := j.readObjects(ctx, find, m.GetTargets()[i])
			if err == nil {
				existingMu.Lock()
				defer existingMu.Unlock()
				obstacles[i] = checkNamesFree(m, plan, m.GetTargets()[i], target, existing)
			}
			return err
		})...); err != nil {
			return err
		}
		errs = append(errs, obstacles...)
	}
	recordObjects(m, plan, existing)
	return errors.Join(errs...)
}

// checkSameObjects reports the objects in which two sources differ. Each shard has its own start
// time for an event, so only the names of events are compared.
func checkSameObjects(a, b []*stored.Object, first, second *reshardv1.MovementEnd) error {
	var errs []error
	inA, inB := stored.Index(a), stored.Index(b)
	for _, o := range slices.Concat(a, b) {
		x, y := inA[stored.IDOf(o)], inB[stored.IDOf(o)]
		missing := x == nil || y == nil
		if missing || o.GetKind() != stored.Event && !stored.SameCode(x, y) {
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
	}
	for _, o := range plan.Objects {
		id := stored.IDOf(o)
		other := there[id]
		// Views and tables share their names.
		takenByTable := o.GetKind() == stored.View && slices.Contains(target.GetTables(), o.GetName())
		switch {
		case known[id] != nil: // the movement has created or accepted it earlier
		case other == nil && !takenByTable:
		case other != nil && o.GetKind() == stored.Trigger && isMoved(other.GetTable()):
			// The movement replaces all triggers of its tables.
		case other != nil && move.Reshards(m),
			other != nil && o.GetKind() != stored.Event && stored.SameCode(to.Translate(o, o.GetDefiner()), other):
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
			r = &reshardv1.MovedObject{Kind: o.Kind, Name: o.Name, Preexisting: new(existing[id] && !isReverse(m))}
			m.Objects = append(m.Objects, r)
		}
		r.Shared = new(plan.Shared[id])
		// In the reverse direction the definers are the mapped ones, which must not replace the
		// originals.
		if !isReverse(m) {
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

// definerMap returns a function that gives an object's definer on the targets. An object of a
// gateway user stays with that user. The targets lack other accounts, so the keyspace's owner takes
// those objects, and the original source gets its own definers back.
func (j *Job) definerMap(ctx context.Context, m *reshardv1.Movement) (func(*stored.Object) string, error) {
	const owner = flavor.OwnerAccount + "@%"
	accounts := map[string]string{}
	known := stored.Index(m.GetObjects())
	if move.AcrossKeyspaces(m) { // a user has one account per keyspace
		list, err := j.Topo.Users(ctx)
		if err != nil {
			return nil, err
		}
		for _, rec := range list {
			for _, user := range users.Accounts(rec) {
				in := func(e *reshardv1.MovementEnd) string {
					return privilege.AccountName(user.Name, e.GetKeyspace()) + "@%"
				}
				accounts[in(m.GetSources()[0])] = in(m.GetTargets()[0])
			}
		}
	}
	return func(o *stored.Object) string {
		switch definer, original := o.GetDefiner(), known[stored.IDOf(o)].GetOriginalDefiner(); {
		case accounts[definer] != "":
			return accounts[definer]
		case strings.HasPrefix(definer, flavor.UserAccountPrefix):
			return definer
		case isReverse(m) && original != "":
			return original
		}
		return owner
	}, nil
}

// objectWriter returns an Action that gives a target the objects of a plan for which want is true.
// m must be the movement at the given revision. If want accepts triggers, the streams must be
// stopped.
func (j *Job) objectWriter(
	ctx context.Context, m *reshardv1.Movement, revision int64, plan *objectPlan, want func(kind string) bool,
) (Action, error) {
	definer, err := j.definerMap(ctx, m)
	if err != nil {
		return nil, err
	}
	known := stored.Index(m.GetObjects())
	names := stored.Names(plan.source)
	return func(ctx context.Context, at int, p *Primary, conn *client.Conn) error {
		fl, _, err := flavor.Detect(conn.ServerVersion())
		if err != nil {
			return err
		}
		to := stored.Destination{
			From: m.GetSources()[0].GetDatabase(), To: m.GetTargets()[at].GetDatabase(), Names: names,
			MySQL8: fl.Has(flavor.StrictSQLModes),
		}
		req := &tabletv1.ApplyObjectsRequest{}
		for _, o := range plan.Objects {
			// The original source keeps using a shared object, as does a keyspace that had it
			// before.
			r := known[stored.IDOf(o)]
			hadItBefore := r.GetPreexisting()
			if isReverse(m) {
				hadItBefore = r.GetOriginalDefiner() != ""
			}
			own := !move.Reshards(m) && r.GetShared() && hadItBefore
			if want(o.GetKind()) && !own {
				req.Create = append(req.Create, to.Translate(o, definer(o)))
			}
		}
		req.Drop = recorded(m, func(r *reshardv1.MovedObject) bool {
			return r.GetGone() && !r.GetShared() && want(r.GetKind())
		})
		if want(stored.Trigger) {
			req.TriggerTables = TableNames(m)
		}
		return j.applyObjects(ctx, p, m.GetTargets()[at], revision, req)
	}, nil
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

func (j *Job) applyObjects(
	ctx context.Context, p *Primary, e *reshardv1.MovementEnd, revision int64, req *tabletv1.ApplyObjectsRequest,
) error {
	if proto.Size(req) == 0 {
		return nil
	}
	// Callers share one request among the goroutines of all shards.
	req = proto.CloneOf(req)
	req.Workflow, req.Revision, req.Database = &j.ID, &revision, e.Database
	_, err := j.Agents.Agent(p.Tablet).ApplyObjects(ctx, connect.NewRequest(req))
	return err
}

func isNotTrigger(kind string) bool { return kind != stored.Trigger }

// copyObjects gives the targets the current views, routines and events of the sources. The events
// are disabled.
func (j *Job) copyObjects(ctx context.Context, w *run.Work) error {
	m, revision, err := j.Movement(ctx)
	if m == nil || !move.MovesObjects(m) || err != nil {
		return err
	}
	plan, err := j.planObjects(ctx, m)
	if err != nil {
		return err
	}
	before := proto.CloneOf(m)
	if err := preflight.Report(j.checkObjects(ctx, m, plan)); err != nil || w.Dry() {
		return err
	}
	// The names are recorded before the objects are created, so that a cancel can find them.
	if !proto.Equal(m, before) {
		if revision, err = j.saveObjects(ctx, w, m, revision); err != nil {
			return err
		}
	}
	j.copiedObjects = plan
	if len(m.GetObjects()) == 0 {
		return nil
	}
	write, err := j.objectWriter(ctx, m, revision, plan, isNotTrigger)
	if err != nil {
		return err
	}
	return j.Each(ctx, w, m.GetTargets(), "create views, routines and events", write)
}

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

// dropObjects drops the recorded objects that match on the shards that do not serve them.
func (j *Job) dropObjects(ctx context.Context, w *run.Work, match func(*reshardv1.MovedObject) bool) error {
	m, revision, err := j.Movement(ctx)
	req := &tabletv1.ApplyObjectsRequest{Drop: recorded(m, match)}
	if len(req.GetDrop()) == 0 || err != nil {
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "drop views, routines and events",
		func(ctx context.Context, at int, p *Primary, _ *client.Conn) error {
			return j.applyObjects(ctx, p, m.GetTargets()[at], revision, req)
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
	// This comes first because the collation is copied only into a database without tables.
	if move.MovesObjects(m) && j.objectScope(m).Everything && !w.Dry() {
		if err := j.copyDefaultCollation(ctx, w, m); err != nil {
			return err
		}
	}
	if err := j.createTables(ctx, w); err != nil {
		return err
	}
	if !w.Dry() {
		return errors.Join(j.copyObjects(ctx, w), j.dropTargetTriggers(ctx, w)) // empty tables may have had some
	}
	for _, kind := range []string{stored.View, stored.Function, stored.Procedure, stored.Event, stored.Trigger} {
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

// copyDefaultCollation gives the targets' databases the default collation of the source, if they
// are empty and know it.
func (j *Job) copyDefaultCollation(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	const read = "SELECT default_collation_name FROM information_schema.schemata WHERE schema_name = "
	var collation string
	err := j.OnPrimary(ctx, m.GetSources()[0], func(_ *Primary, conn *client.Conn) error {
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
		func(ctx context.Context, at int, _ *Primary, conn *client.Conn) error {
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
	s := stored.Select(there, stored.Scope{From: e.GetDatabase(), To: e.GetDatabase(), Tables: TableNames(m)})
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
