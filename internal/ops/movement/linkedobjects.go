package movement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// This file has the checks of objects that concern several databases, or the home of one.

// all plans and checks the objects of the given parts, and records them in the movement. more, if
// not nil, adds checks for a part. errs has the obstacles or the failure of each part.
func (r *review) all(
	ctx context.Context, parts []*reshardv1.Movement, more func(part *reshardv1.Movement, plan *objectPlan) error,
) (_ objectPlans, errs []error, _ error) {
	mayHaveObjects, err := r.findObjects(ctx, parts)
	if err != nil {
		return nil, nil, err
	}
	list := make([]*objectPlan, len(parts))
	errs = ForEachPart(ctx, parts, func(i int) (err error) {
		part := parts[i]
		list[i] = r.emptyPlan(part)
		if mayHaveObjects(part) {
			if list[i], err = r.planObjects(ctx, part); err != nil {
				return err
			}
			err = r.checkObjects(ctx, part, list[i])
		}
		if more != nil {
			err = errors.Join(err, more(part, list[i]))
		}
		return err
	})
	plans := objectPlans{}
	for i, part := range parts {
		move.StorePart(r.whole, part)
		if list[i] != nil {
			plans[move.SourceDatabase(part)] = list[i]
		}
	}
	return plans, errs, nil
}

// maxPartsReadSingly is the number of databases up to which it is cheaper to ask about each than
// about the whole server.
const maxPartsReadSingly = 64

// databasesWithObjectsSQL lists the databases that have anything but base tables. MariaDB reads the
// definition of every table for it.
const databasesWithObjectsSQL = "SELECT routine_schema FROM information_schema.routines" +
	" UNION SELECT table_schema FROM information_schema.tables WHERE table_type IN ('VIEW', 'SEQUENCE')" +
	" UNION SELECT event_schema FROM information_schema.events" +
	" UNION SELECT trigger_schema FROM information_schema.triggers ORDER BY 1"

// findObjects returns a function that is false for the parts that have no objects and have had
// none.
func (r *review) findObjects(
	ctx context.Context, parts []*reshardv1.Movement,
) (func(part *reshardv1.Movement) bool, error) {
	if len(parts) <= maxPartsReadSingly {
		return func(*reshardv1.Movement) bool { return true }, nil
	}
	found, err := r.queryEach(ctx, r.whole.GetSources(), databasesWithObjectsSQL)
	names := databaseSet{}
	for _, row := range slices.Concat(found...) {
		names.add(row[0])
	}
	return func(part *reshardv1.Movement) bool {
		return !move.IsFurtherPart(part) || hasObjects(part) || names.has(part)
	}, err
}

// FindOnServers returns the part of a reshard whose database has the given name on the servers, or
// nil. That of a further database lacks its tables and objects, which others may be changing.
func FindOnServers(m *reshardv1.Movement, dbName string) *reshardv1.Movement {
	if m.GetSources()[0].GetDatabase() == dbName {
		return m
	}
	for _, d := range m.GetDatabases() {
		if d.GetDbName() == dbName {
			bare := &reshardv1.MovedDatabase{Name: d.Name, DbName: d.DbName, Home: d.Home, Spread: d.Spread}
			return move.PartOf(m, bare)
		}
	}
	return nil
}

// Separates reports whether a reshard takes two keyspace IDs from one shard to two.
func Separates(m *reshardv1.Movement, a, b []byte) bool {
	source := move.ShardOf(m.GetSources(), a)
	wereTogether := source >= 0 && source == move.ShardOf(m.GetSources(), b)
	return wereTogether && move.ShardOf(m.GetTargets(), a) != move.ShardOf(m.GetTargets(), b)
}

// SeparationObstacle returns the Obstacle for an object of one part that needs the unsharded tables
// of another.
func SeparationObstacle(object string, part, other *reshardv1.Movement) error {
	moved, stays := move.SourceDatabase(part), move.SourceDatabase(other)
	// The first database is often the largest.
	if !move.IsFurtherPart(part) {
		moved, stays = stays, moved
	}
	return preflight.Obstacle(object,
		"it uses database "+move.SourceDatabase(other)+", which the reshard would put on another shard",
		"run `pelorus database move "+moved+" --beside "+stays+"` first, or drop it")
}

// checkStayTogether reports the objects whose databases a reshard separates.
func (r *review) checkStayTogether(part *reshardv1.Movement, plan *objectPlan) error {
	var errs []error
	for _, o := range plan.Objects {
		for _, dbName := range plan.Databases[stored.IDOf(o)] {
			if other := FindOnServers(r.whole, dbName); Separates(r.whole, move.Home(part), move.Home(other)) {
				errs = append(errs, SeparationObstacle(stored.Describe(o), part, other))
			}
		}
	}
	return errors.Join(errs...)
}

// markHomeOnly sets MovedObject.home_only for the recorded objects of a plan.
func (r *review) markHomeOnly(part *reshardv1.Movement, plan *objectPlan) {
	// One target then replaces one source, and gets what that has.
	if shardCount(part) == 2 {
		return
	}
	namesCompact := func(dbName string) bool { return isCompact(r.whole, FindOnServers(r.whole, dbName)) }
	for _, o := range part.GetObjects() {
		id := stored.IDOf(o)
		// A server creates stored code whose tables are missing, but no such view.
		needsCompact := o.GetKind() == stored.View && slices.ContainsFunc(plan.Databases[id], namesCompact)
		o.HomeOnly = nil
		if needsCompact || o.GetKind() == stored.Event {
			o.HomeOnly = new(true)
		}
	}
}

// findInertEvents sets plan.inertEvents.
func (r *review) findInertEvents(ctx context.Context, part *reshardv1.Movement, plan *objectPlan) error {
	plan.inertEvents = map[stored.ID]bool{}
	for _, o := range plan.Objects {
		if o.GetKind() == stored.Event {
			plan.inertEvents[stored.IDOf(o)] = o.GetInert()
		}
	}
	if IsExternal(part.GetTargets()[0]) {
		clear(plan.inertEvents)
	}
	if r.compile == nil || len(plan.inertEvents) == 0 {
		return nil
	}
	schema, shard, err := r.targetSchema(ctx, part)
	if err != nil {
		return err
	}
	database := move.TargetDatabase(part)
	// A reshard spreads the first database, even one without a vschema.
	getsSpreadNeighbor := move.IsFurtherPart(part) && len(r.whole.GetTargets()) > 1
	if !getsSpreadNeighbor && !constraint.EventsMayNeedGateway(schema.VSchema, schema.VSchema.Database(database)) {
		clear(plan.inertEvents)
		return nil
	}
	if !move.Reshards(part) { // the triggers may become inert too; see planTriggers
		schema = schema.AsCreated(database)
	}
	// The catalog lacks the events that are inert already, which stay so.
	var obstacles []error
	for _, event := range shard.Routines {
		if event.Kind != stored.Event {
			continue
		}
		needsGateway, err := schema.GatewaysRunEvent(database, event)
		if err == nil && getsSpreadNeighbor && schema.EventLeavesDatabase(database, event) {
			needsGateway = true
			_, err = program.OfRoutine(schema.Catalog.Database(database), event)
		}
		if err != nil {
			obstacles = append(obstacles, preflight.Obstacle("event "+event.Name, err.Error(), "change or drop it"))
		}
		plan.inertEvents[stored.ID{Kind: stored.Event, Name: strings.ToLower(event.Name)}] = needsGateway
	}
	return errors.Join(obstacles...)
}

// checkTriggerCount reports a target that would get too many triggers from several databases.
func checkTriggerCount(m *reshardv1.Movement) error {
	if len(m.GetDatabases()) == 0 {
		return nil // checkObjects has the same limit
	}
	counts := map[string]int{}
	for _, part := range move.Parts(m) {
		for _, o := range part.GetObjects() {
			if o.GetKind() != stored.Trigger || o.GetGone() {
				continue
			}
			for _, e := range part.GetTargets() {
				counts[e.GetShard()]++
			}
		}
	}
	var errs []error
	for _, shard := range sortedNames(counts) {
		if counts[shard] > maxObjects {
			errs = append(errs, preflight.Obstacle("shard "+shard,
				fmt.Sprintf("it would get %d triggers while writes are stopped, and the limit is %d", counts[shard],
					maxObjects), "use more target shards, or move some databases with `pelorus database move`"))
		}
	}
	return errors.Join(errs...)
}
