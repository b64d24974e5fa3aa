package movedatabase

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/schema/ddljournal"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// MaxTables limits the tables of a move, so that a cutover can block them all within the minute
// that its step has. Sixteen sessions take up to 80 ms for a table.
const MaxTables = 10_000

// moves reports whether a table's rows are on the home shard.
func moves(db *movement.Database, table string) bool {
	if reserved.IsInternalTable(table) {
		return false
	}
	return !db.Spread || databases.FollowsHome(db.Doc, table)
}

// Plan implements movement.TrafficSwitcher.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	db, err := j.database(ctx)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(db.Home(), j.spec.GetOldHome()) {
		return nil, run.Refused("database %s has moved since %s was requested", db.Name, j.ID)
	}
	from, to := j.spec.GetSourceShard(), j.spec.GetTargetShard()
	primaries, err := j.Primaries(ctx, db.Keyspace, []string{from, to}, true)
	if err != nil {
		return nil, err
	}
	m := &reshardv1.Movement{
		Workflow: &j.ID, Kind: move.KindDatabase.Enum(), Generation: new(uint32(1)),
		State:   reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(),
		Sources: db.Ends([]string{from}), Targets: db.Ends([]string{to}),
		NoThrottle: j.spec.NoThrottle, CopyFrom: j.spec.GetCopyFrom(), Priority: j.spec.Priority,
	}
	found := []error{j.OnPrimary(ctx, m.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) error {
		return errors.Join(addTables(ctx, conn, db, m), j.CheckStrayTables(ctx, conn, db.DBName))
	})}
	// A table that is left out joins later, if it turns out to be unsharded.
	isSettled, err := j.settledTables(ctx, db)
	if err != nil {
		return nil, err
	}
	m.Tables = slices.DeleteFunc(m.Tables, func(t *reshardv1.MovedTable) bool { return !isSettled(t.GetName()) })
	names := movement.TableNames(m)
	if len(names) > MaxTables {
		found = append(found, preflight.Obstacle("database "+db.Name,
			fmt.Sprintf("it has %d tables to move, and the limit is %d", len(names), MaxTables),
			"move some of them to another database with `pelorus database move-tables`"))
	}
	found = append(found, j.CheckTablets(ctx, primaries[:1], primaries[1:]))
	found = append(found, j.checkTarget(ctx, db, m), j.PlanSchema(ctx, m), j.checkTies(ctx, db, m))
	return m, preflight.Report(found...)
}

// settledTables returns a function that is like moves, but false for a table whose DDL is still
// running. A new or renamed sharded table exists before its entry in the vschema, and so looks
// unsharded. A stream would copy its rows to a shard that serves them, where they would appear
// twice. The caller must have seen the table on the source before this call.
func (j *job) settledTables(ctx context.Context, db *movement.Database) (func(table string) bool, error) {
	if !db.Spread {
		return func(table string) bool { return moves(db, table) }, nil
	}
	open, err := j.Topo.OpenDDL(ctx, db.Keyspace, "")
	if err != nil {
		return nil, err
	}
	var edited []string
	for _, entry := range open {
		names, err := ddljournal.EditedTables(entry.Record, db.Name)
		if err != nil {
			return nil, err
		}
		edited = append(edited, names...)
	}
	// Any statement that has ended by now has stored its entries.
	current, err := j.database(ctx)
	return func(table string) bool { return !slices.Contains(edited, table) && moves(current, table) }, err
}

// addTables gives m its tables. They need no placements, because there is one source and one
// target.
func addTables(ctx context.Context, conn *client.Conn, db *movement.Database, m *reshardv1.Movement) error {
	tables, err := tabledef.Load(ctx, conn, db.DBName, nil)
	if err != nil {
		return err
	}
	var errs []error
	for _, t := range tables {
		if moves(db, t.Name) {
			_, err := onOneShard(db).Placement(t)
			errs = append(errs, err)
			m.Tables = append(m.Tables, &reshardv1.MovedTable{Name: &t.Name})
		}
	}
	if len(m.GetTables()) > 0 {
		errs = append(errs, preflight.CheckGTIDs(ctx, conn),
			preflight.CheckTables(ctx, conn, db.DBName, movement.TableNames(m)))
	}
	return errors.Join(errs...)
}

// onOneShard returns db as one in which no table has a placement.
func onOneShard(db *movement.Database) *movement.Database {
	compact := *db
	compact.Spread = false
	return &compact
}

// PlacingDatabases implements movement.Placer.
func (j *job) PlacingDatabases(
	ctx context.Context, _ *reshardv1.Movement,
) (source, target *movement.Database, _ error) {
	db, err := j.database(ctx)
	if err != nil {
		return nil, nil, err
	}
	return onOneShard(db), onOneShard(db), nil
}

// checkTarget reports what the target already has of the things that a cancel would remove.
func (j *job) checkTarget(ctx context.Context, db *movement.Database, m *reshardv1.Movement) error {
	return j.OnPrimary(ctx, m.GetTargets()[0], func(p *shards.Primary, conn *client.Conn) error {
		if !db.Spread {
			// The stream account does not see a database on which it has no grants.
			rows, err := j.AdminQuery(ctx, p,
				"SELECT 1 FROM information_schema.schemata WHERE schema_name = "+value.String(db.DBName))
			if len(rows) == 0 {
				return err
			}
			return preflight.Obstacle("shard "+p.Path(), "its servers already have a database "+db.DBName,
				"check that the copy is not needed, and drop it on the shard's primary")
		}
		var errs []error
		for _, name := range movement.TableNames(m) {
			exists, err := applier.TableExists(ctx, conn, db.DBName, name)
			var rows [][]client.Value
			if exists {
				_, rows, err = conn.QueryAll(ctx,
					"SELECT 1 FROM "+value.Ident(db.DBName)+"."+value.Ident(name)+move.NoView+" LIMIT 1")
			}
			if err != nil {
				return err
			}
			if len(rows) > 0 {
				errs = append(errs, preflight.Obstacle("table "+name,
					"it has rows on shard "+p.Path()+", which is not its home",
					"insert them through a gateway if they are needed, and delete them on that shard"))
			}
		}
		return errors.Join(errs...)
	})
}

// Objects implements movement.ObjectFilter.
func (j *job) Objects(
	ctx context.Context, e *reshardv1.MovementEnd, read func() (*tabletv1.ReadObjectsResponse, error),
) (*tabletv1.ReadObjectsResponse, error) {
	// A cancel needs this too, so it must not refuse a database that has changed.
	db, err := j.Resolve(ctx, j.spec.GetDatabase())
	if err != nil {
		return nil, err
	}
	if !db.IsKeptOn(e.GetShard()) { // the workflow has yet to create it
		return new(tabletv1.ReadObjectsResponse), nil
	}
	all, err := read()
	if err != nil || !j.spec.GetSpread() {
		return all, err
	}
	// Every shard keeps its views and routines. Triggers are listed because no stream may fire
	// them.
	all.Tables = slices.DeleteFunc(all.Tables, func(table string) bool { return !moves(db, table) })
	all.Objects = slices.DeleteFunc(all.Objects, func(o *stored.Object) bool {
		switch o.GetKind() {
		case stored.Trigger:
			return !moves(db, o.GetTable())
		case stored.Event: // only the home has it
			return false
		case stored.Sequence: // every shard has a copy, but its position is at the home
			return false
		}
		return true
	})
	return all, nil
}

// Joins implements movement.TableRules.
func (j *job) Joins(ctx context.Context, _ *reshardv1.Movement, tables []string) ([]string, error) {
	db, err := j.database(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(tables, func(table string) bool { return !moves(db, table) }), nil
}

// Admit implements movement.TableRules. The precheck of a cutover examines the foreign keys.
func (j *job) Admit(
	ctx context.Context, m *reshardv1.Movement, _ *client.Conn, t *reshardv1.MovedTable, joins bool,
) error {
	if joins && len(m.GetTables()) > MaxTables {
		return run.Refused("a workflow can move at most %d tables", MaxTables)
	}
	if !joins || !j.spec.GetSpread() {
		return nil
	}
	db, err := j.database(ctx)
	if err != nil {
		return err
	}
	isSettled, err := j.settledTables(ctx, db)
	if err != nil {
		return err
	}
	if !isSettled(t.GetName()) {
		return run.Refused("DDL is still giving it its placement")
	}
	// CREATE TABLE reaches the home first, and would fail on a shard where the workflow was faster.
	e := m.GetTargets()[0]
	return j.OnPrimary(ctx, e, func(p *shards.Primary, conn *client.Conn) error {
		exists, err := applier.TableExists(ctx, conn, e.GetDatabase(), t.GetName())
		if exists {
			return nil
		}
		return cmp.Or(err, run.Refused("shard %s does not have it yet", p.Path()))
	})
}

// RouteToSources implements movement.TableRules. No query reaches the targets before the cutover.
func (j *job) RouteToSources(context.Context, *reshardv1.Movement, []string) (topo.Change, error) {
	return topo.Change{}, nil
}

// Protect implements movement.TableRules.
func (j *job) Protect(ctx context.Context, m *reshardv1.Movement, target int, table string) error {
	return j.blocker().Protect(ctx, m, target, table)
}

// unmovedTables returns the tables on a source or target that belong in the movement but are not.
func (j *job) unmovedTables(ctx context.Context, m *reshardv1.Movement, e *reshardv1.MovementEnd) ([]string, error) {
	var names []string
	err := j.OnPrimary(ctx, e, func(_ *shards.Primary, conn *client.Conn) (err error) {
		names, err = movement.UnmovedTables(ctx, conn, e.GetDatabase(), m)
		return err
	})
	if err != nil || len(names) == 0 {
		return nil, err
	}
	return j.Joins(ctx, m, names)
}
