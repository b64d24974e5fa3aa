package movetables

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Plan implements movement.TrafficSwitcher. Its errors are permanent, except those caused by an
// unreachable component.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	from, to, err := j.databases(ctx)
	if err != nil {
		return nil, err
	}
	sources, err := j.Primaries(ctx, from.Keyspace, j.spec.GetSourceShards(), true)
	if err != nil {
		return nil, err
	}
	targets, err := j.Primaries(ctx, to.Keyspace, j.spec.GetTargetShards(), true)
	if err != nil {
		return nil, err
	}
	found := []error{j.CheckTablets(ctx, sources, targets)}
	m := &reshardv1.Movement{
		Workflow: &j.ID, Generation: proto.Uint32(1), State: reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(),
		NoThrottle: j.spec.NoThrottle, CopyFrom: j.spec.GetCopyFrom(), OnDdl: j.spec.OnDdl, Priority: j.spec.Priority,
		Sources: from.Ends(j.spec.GetSourceShards()), Targets: to.Ends(j.spec.GetTargetShards()),
	}
	m.Tables, err = movement.SourceTables(ctx, sources, func(at int) ([]*reshardv1.MovedTable, error) {
		return j.tables(ctx, sources[at], m.GetSources()[at].GetDatabase(), from, to)
	})
	found = append(found, err)
	switch n := len(m.GetTables()); {
	case n == 0:
		return nil,
			cmp.Or(preflight.Report(found...), run.Refused("database %s has no tables to move", j.spec.GetSource()))
	case n > MaxTables:
		found = append(found, preflight.Obstacle("workflow "+j.ID, fmt.Sprintf("it cannot switch %d tables at once", n),
			fmt.Sprintf("list at most %d with --tables and move the others afterward", MaxTables)))
	}
	found = append(found, j.PlanSchema(ctx, m), j.checkRoutingRules(ctx, m), j.checkLookupVindexes(ctx, m),
		j.checkTargetTablesAbsent(ctx, targets, m))
	return m, preflight.Report(found...)
}

// databases returns the workflow's source and target, whichever of them serves.
func (j *job) databases(ctx context.Context) (from, to *movement.Database, err error) {
	if from, err = j.Resolve(ctx, j.spec.GetSource()); err != nil {
		return nil, nil, err
	}
	to, err = j.Resolve(ctx, j.spec.GetTarget())
	return from, to, err
}

// checkTargetTablesAbsent rejects targets that already have tables with these names, because the
// routing rules would hide them.
func (j *job) checkTargetTablesAbsent(ctx context.Context, targets []*shards.Primary, m *reshardv1.Movement) error {
	moved := move.NameSet(movement.TableNames(m))
	return errors.Join(shards.ForEach(ctx, len(targets), func(i int) error {
		conn, err := shards.Dial(ctx, targets[i].Tablet, j.Login)
		if err != nil {
			return err
		}
		existing, err := tabledef.Load(ctx, conn, m.GetTargets()[i].GetDatabase(), nil)
		errs := []error{err, conn.Close()}
		for _, t := range existing {
			if moved[t.Name] {
				errs = append(errs, preflight.Obstacle("table "+t.Name,
					"database "+j.spec.GetTarget()+" already has a table "+t.Name, "drop it or rename one of the two"))
			}
		}
		return errors.Join(errs...)
	})...)
}

// checkLookupVindexes rejects active lookup vindexes owned by the tables in the database that will
// serve them. Their lookup tables lack the moved rows, so gateways would not find those rows.
func (j *job) checkLookupVindexes(ctx context.Context, m *reshardv1.Movement) error {
	compiled, err := j.deps.VSchema(ctx)
	if err != nil {
		return err
	}
	database := move.TargetDatabase(m)
	db := compiled.Database(database)
	if db == nil {
		return fmt.Errorf("database %s no longer exists", database)
	}
	errs := []error{checkVSchemaReferences(compiled, m)}
	for _, name := range movement.TableNames(m) {
		t := db.Table(name)
		if t == nil {
			continue
		}
		for _, cv := range t.ColumnVindexes {
			if lookup, ok := cv.Vindex.(vindex.Lookup); ok && cv.Owned && !lookup.Table().WriteOnly {
				errs = append(errs,
					preflight.Obstacle(fmt.Sprintf("lookup vindex %s of table %s.%s", cv.Name, database, name),
						"it has no entries for the moved rows",
						"remove it from the vschema, and after switching traffic run "+
							constraint.IndexInsteadOf(t, &cv)))
			}
		}
	}
	return errors.Join(errs...)
}

// checkRoutingRules rejects tables that have conflicting routing rules.
func (j *job) checkRoutingRules(ctx context.Context, m *reshardv1.Movement) error {
	rules, _, err := j.rules(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range movement.TableNames(m) {
		if rule := conflictingRule(rules, j.spec.GetSource(), j.spec.GetTarget(), name); rule != "" {
			errs = append(errs, preflight.Obstacle("the routing rule from "+rule,
				"it conflicts with moving table "+name,
				"remove it with `pelorus vschema routing-rules apply`"))
		}
	}
	return errors.Join(errs...)
}

// tables returns the tables to move from a source, with their primary vindexes in both databases.
func (j *job) tables(
	ctx context.Context, p *shards.Primary, database string, from, to *movement.Database,
) ([]*reshardv1.MovedTable, error) {
	conn, err := shards.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	list, err := tabledef.Load(ctx, conn, database, j.spec.GetTables())
	if errors.Is(err, tabledef.ErrNoTable) {
		return nil, run.Permanent(errcode.Wrap(errcode.RefusedByState, err))
	}
	if err != nil {
		return nil, err
	}
	sequence := func(t *move.Table) bool {
		return from.Doc.Tables[t.Name].Type == vschema.TypeSequence
	}
	var out []*reshardv1.MovedTable
	var names []string
	var errs []error
	for _, t := range list {
		// The target builds its own global indexes.
		if reserved.IsInternalTable(t.Name) {
			continue
		}
		if sequence(t) {
			if len(j.spec.GetTables()) > 0 {
				errs = append(errs,
					preflight.Obstacle("table "+t.Name, "it is a sequence and cannot be moved", "omit it"))
			}
			continue
		}
		onSources, sourceErr := from.Placement(t)
		onTargets, err := to.Placement(t)
		out = append(out, &reshardv1.MovedTable{
			Name: &t.Name, OnSources: onSources, OnTargets: onTargets,
		})
		names = append(names, t.Name)
		errs = append(errs, sourceErr, err)
	}
	if len(names) == 0 {
		return nil, errors.Join(errs...)
	}
	// PlanSchema checks the objects of the database itself.
	inDatabase := func(object []string) bool { return object[1] == database }
	return out, errors.Join(append(errs, preflight.CheckGTIDs(ctx, conn),
		preflight.CheckTables(ctx, conn, database, names),
		j.checkDependents(ctx, p, database, names, inDatabase),
		j.checkAutoIncrement(ctx, conn, database, out, from.Doc, to.Doc),
		preflight.CheckForeignKeys(j.AdminSchema(ctx, p, database), out, to.Doc))...)
}

// checkVSchemaReferences rejects tables that gateways access in a fixed database: lookup tables,
// the sources of reference tables, and the tables of remote foreign keys.
func checkVSchemaReferences(compiled *vschema.Cluster, m *reshardv1.Movement) error {
	from := move.SourceDatabase(m)
	names := movement.TableNames(m)
	moved := func(t *vschema.Table) bool {
		return t != nil && t.Database.Name == from && slices.Contains(names, t.Name)
	}
	var errs []error
	for _, db := range compiled.Databases() {
		for _, t := range db.Tables() {
			if moved(t.Source) {
				errs = append(errs, preflight.Obstacle("table "+t.Source.String(),
					"it is the source of reference table "+t.String(),
					"first remove its `source` from the vschema of "+db.Name))
			}
			for _, k := range t.ForeignKeys {
				if moved(k.Child) || moved(k.Parent) {
					errs = append(errs, checkRemoteKey(k, moved, compiled.Database(move.TargetDatabase(m))))
				}
			}
			for _, cv := range t.ColumnVindexes {
				if moved(cv.Lookup) {
					errs = append(errs, preflight.Obstacle("table "+cv.Lookup.String(),
						"it backs the lookup vindex "+cv.Name+" of "+t.String()+" and cannot be moved", "omit it"))
				}
			}
		}
	}
	return errors.Join(errs...)
}

// checkRemoteKey rejects a foreign key that gateways enforce and that involves a moved table,
// unless the target's vschema has it too. It is not on the servers, so it would not move.
func checkRemoteKey(k *vschema.ForeignKey, moved func(*vschema.Table) bool, target *vschema.Database) error {
	object := "foreign key " + k.Name + " of table " + k.Child.String()
	drop := "ALTER TABLE " + value.Ident(k.Child.Name) + " DROP FOREIGN KEY " + value.Ident(k.Name)
	// The copy of a key with one table would refer to a parent that the target lacks, or leave the
	// parent with two children of which only one is current.
	if !moved(k.Child) || !moved(k.Parent) {
		return preflight.Obstacle(object, "it links that table to "+k.Parent.String()+", and only one of them moves",
			"move both tables, or run "+drop)
	}
	isSame := func(other *vschema.ForeignKey) bool { return reflect.DeepEqual(other.ForeignKey, k.ForeignKey) }
	if child := target.Table(k.Child.Name); child != nil && slices.ContainsFunc(child.ForeignKeys, isSame) {
		return nil
	}
	return preflight.Obstacle(object, "gateways enforce it by the vschema, which does not move",
		"copy the table's foreign_keys from `pelorus vschema show "+k.Child.Database.Name+"` into the vschema of "+
			target.Name+", or run "+drop+" and add the key again after switching traffic")
}

// checkDependents rejects tables that a view, routine, event or trigger in any database of the
// server refers to. It passes over the objects for which skip is true (see dependsOn).
func (j *job) checkDependents(
	ctx context.Context, p *shards.Primary, database string, names []string, skip func(object []string) bool,
) error {
	rows, err := j.ObjectsNaming(ctx, p, database)
	if err != nil {
		return err
	}
	var errs []error
	for _, r := range rows {
		if table := dependsOn(r, database, names); table != "" && !skip(r) {
			errs = append(errs, preflight.Obstacle(fmt.Sprintf("%s %s.%s of %s", r[0], r[1], r[2], p.Path()),
				"it uses table "+table+" and would break", "drop it and recreate it in the table's new database"))
		}
	}
	return errors.Join(errs...)
}

// checkNewDependents prevents dropping tables that have gained dependent objects since the workflow
// started.
func (j *job) checkNewDependents(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if force, err := j.Force(w); force || err != nil { // some shards are unreachable
		return err
	}
	return j.Cleanup(ctx, w, m.GetTargets(), "check that nothing uses these tables",
		func(ctx context.Context, at int, p *shards.Primary, _ *client.Conn) error {
			database := m.GetTargets()[at].GetDatabase()
			others, err := j.RemainingDependents(ctx, m, m.GetTargets()[at])
			if err != nil {
				return err
			}
			return preflight.Report(j.checkDependents(ctx, p, database, movement.TableNames(m), func(o []string) bool {
				return o[1] == database && !slices.Contains(others, o[0]+" "+o[2])
			}), preflight.CheckForeignKeys(j.AdminSchema(ctx, p, database), m.GetTables(), nil))
		})
}

// dependsOn returns the first of the tables that an object mentions, or "". The object is a row of
// kind, database, name and text. An object in another database must also mention database.
func dependsOn(object []string, database string, names []string) string {
	if object[1] != database && !move.Mentions(object[3], database) {
		return ""
	}
	for _, name := range names {
		if move.Mentions(object[3], name) {
			return name
		}
	}
	return ""
}

// checkAutoIncrement rejects tables whose new rows would get no ID or conflicting IDs on the
// target.
func (j *job) checkAutoIncrement(
	ctx context.Context, conn *client.Conn, database string, list []*reshardv1.MovedTable, from, to *vschema.Document,
) error {
	definitions, err := movement.AutoIncrementTables(ctx, conn, database, list)
	if err != nil {
		return err
	}
	var errs []error
	for _, t := range list {
		name := t.GetName()
		column := ""
		if c := definitions[name].AutoIncrement(); c != nil {
			column = c.Name
		}
		errs = append(errs, checkTableAutoIncrement(name, column, from.Tables[name], to.Tables[name],
			func() error {
				isSplit := len(j.spec.GetTargetShards()) > 1 && !move.IsPinned(t.GetOnTargets())
				if !isSplit || !to.IsShardLocal(name, vschema.AutoIncrement) {
					return nil
				}
				return preflight.CheckLocalCounter(definitions[name], t.GetOnTargets().GetColumns())
			}))
	}
	return errors.Join(errs...)
}

// checkTableAutoIncrement checks one table. column is its AUTO_INCREMENT column, or "". It calls
// checkCounter if the table is split among the targets and has no sequence there.
func checkTableAutoIncrement(name, column string, from, to vschema.TableDoc, checkCounter func() error) error {
	switch {
	case to.AutoIncrement != nil:
	case column != "" && to.Type != vschema.TypeReference && to.Pinned == "":
		return checkCounter()
	case column == "" && from.AutoIncrement != nil:
		return preflight.Obstacle("table "+name,
			"it takes "+from.AutoIncrement.Column+" from a sequence but has none on the target",
			"give the table an `auto_increment` in the target vschema")
	}
	return nil
}
