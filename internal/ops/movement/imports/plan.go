package imports

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourcecheck"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourceusers"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// firstRecord returns the import's record as the workflow creates it.
func (j *job) firstRecord() *topov1.Import {
	return &topov1.Import{
		Workflow: &j.ID, Source: j.spec.GetFirstSource(), Databases: &topov1.DatabaseNames{List: j.databaseNames()},
		HostShard: &j.spec.GetShards()[0], SourceServes: new(true),
	}
}

// check is the preflight. It needs neither the import's record nor its databases. It leaves the
// worker account on the source only if the import goes on.
func (j *job) check(ctx context.Context, w *run.Work) error {
	err := j.checkAll(ctx, w)
	source := j.spec.GetFirstSource()
	if source.GetWorkerUser() == "" || err == nil && !w.Dry() {
		return err
	}
	// A dry run can have the name of a running import, whose accounts have the same prefix.
	if _, readErr := j.Topo.Import(ctx, j.ID); !errors.Is(readErr, topo.ErrNotFound) {
		return cmp.Or(err, readErr)
	}
	dropErr := j.tryToDropAccounts(ctx, w, source)
	return cmp.Or(err, dropErr)
}

func (j *job) checkAll(ctx context.Context, w *run.Work) error {
	rec := j.firstRecord()
	tablet, err := j.Topo.SourceTablet(ctx, rec)
	if err != nil {
		return err
	}
	common := *j.Job
	early := &job{Job: &common, deps: j.deps, record: j.record, spec: j.spec}
	early.Switcher = early
	early.AssumePrimary(shards.NewPrimary(topo.SourceShardRecord(rec), tablet, 0))

	checked, ofServer := j.checkSource(ctx, rec.GetSource())
	if checked.Flavor == "" {
		return preflight.Report(ofServer)
	}
	if err := createWorkerAccount(ctx, rec.GetSource(), j.Login, j.databaseNames(), checked); err != nil {
		if errors.Is(err, external.ErrNoAccount) && ofServer != nil { // it names the missing privileges
			err = nil
		}
		return preflight.Report(ofServer, err)
	}
	ofServer = errors.Join(ofServer, early.checkDefaults(ctx, w))
	m, ofTables := early.Planned(ctx, w)
	if ofTables == nil {
		ofTables = early.CheckSize(ctx, w, m)
	}
	err = preflight.Report(ofServer, ofTables)
	// A missing privilege also keeps the tables from being read.
	if _, isReport := errors.AsType[*preflight.ReportError](err); !isReport && ofServer != nil {
		return preflight.Report(ofServer)
	}
	if err == nil {
		w.Note(tablet.GetAlias(), fmt.Sprintf("copy %s of %s", prose.Count(move.CountTables(m), "table"),
			prose.List(j.databaseNames(), maxListed)))
	}
	return err
}

// maxListed limits the names in a message.
const maxListed = 5

// checkSource describes a source. Its error joins the obstacles in the privileges and settings.
func (j *job) checkSource(ctx context.Context, source *topov1.ExternalServer) (sourcecheck.Result, error) {
	conn, err := external.DialImporter(ctx, source, j.Login, client.Config{InitSQL: move.SessionSQL()})
	if err != nil {
		return sourcecheck.Result{}, fmt.Errorf("connect to the source %s: %w", external.Addr(source), err)
	}
	defer conn.Close()
	result, err := sourcecheck.Check(ctx, conn,
		sourcecheck.Options{Databases: j.databaseNames(), ReplaceDefiners: j.spec.GetReplaceDefiners()})
	if result.Flavor != "mariadb" {
		return result, err
	}
	if result.NeedsWorkerAccount && source.GetWorkerUser() == "" {
		err = errors.Join(err, preflight.Obstacle("the account "+source.GetUser(),
			"it has received EXECUTE since the import began",
			"run `pelorus import set-source`, which creates an account without it"))
	}
	return result, errors.Join(err, sourceusers.CheckGrantors(ctx, conn, j.databaseNames()))
}

// Plan implements movement.TrafficSwitcher. Its errors are permanent, except those caused by an
// unreachable component.
func (j *job) Plan(ctx context.Context) (*reshardv1.Movement, error) {
	source, err := j.Primary(ctx, topo.SourceKeyspace(j.ID), topo.SourceShard)
	if err != nil {
		return nil, err
	}
	targets, err := j.Primaries(ctx, j.spec.GetIntoKeyspace(), j.spec.GetShards(), true)
	if err != nil {
		return nil, err
	}
	databases, compiled, err := j.plannedDatabases(ctx)
	if err != nil {
		return nil, err
	}
	first := databases[j.spec.GetDatabases()[0].GetName()]
	m := &reshardv1.Movement{
		Workflow: &j.ID, Kind: move.KindImport.Enum(), Generation: new(uint32(1)),
		State:      reshardv1.MovementState_MOVEMENT_STATE_STOPPED.Enum(),
		NoThrottle: j.spec.NoThrottle, Priority: j.spec.Priority, Home: first.Home(),
		Sources: []*reshardv1.MovementEnd{j.sourceEnd()}, Targets: first.Ends(j.spec.GetShards()),
	}
	for _, name := range j.databaseNames()[1:] {
		db := databases[name]
		move.AddDatabase(m, movement.NewMovedDatabase(&topo.ResolvedDatabase{Database: db.Database, Spread: db.Spread}))
	}

	found := []error{j.CheckTablets(ctx, []*shards.Primary{source}, targets)}
	parts := move.Parts(m)
	found = append(found, movement.ForEachPart(ctx, parts, func(i int) error {
		part := parts[i]
		db := databases[move.SourceDatabase(part)]
		err := errors.Join(j.checkEmpty(ctx, part), j.planTables(ctx, part, db))
		if len(parts) > 1 {
			err = preflight.In(db.Name, err)
		}
		return err
	})...)
	for _, part := range parts {
		move.StorePart(m, part)
	}
	// The checks of stored code need the vschemas that the databases will have.
	planner := *j.Job
	planner.Compile = func(context.Context) (*vschema.Cluster, error) { return compiled, nil }
	return m, preflight.Report(append(found, j.checkForeignKeys(ctx, m, ""), planner.PlanSchema(ctx, m))...)
}

// plannedDatabases returns the databases by name, as they are once the workflow has created them
// and stored their vschemas. A *preflight.ReportError lists those that cannot be imported.
func (j *job) plannedDatabases(ctx context.Context) (map[string]*movement.Database, *vschema.Cluster, error) {
	keyspace := j.spec.GetIntoKeyspace()
	ks, _, err := j.Topo.Keyspace(ctx, keyspace)
	if err != nil {
		return nil, nil, err
	}
	shards, err := j.Topo.Shards(ctx, keyspace)
	if err != nil {
		return nil, nil, err
	}
	databases := map[string]*movement.Database{}
	inputs := map[string]vschema.Input{}
	var obstacles []error
	for _, d := range j.spec.GetDatabases() {
		name := d.GetName()
		stored, err := j.Topo.Database(ctx, name)
		isNew := errors.Is(err, topo.ErrNotFound)
		if isNew {
			rec := &topov1.Database{Name: &name, Keyspace: &keyspace, Home: j.spec.GetHome()}
			stored = &topo.Database{Name: name, Keyspace: keyspace, DBName: name, Record: rec}
		} else if err != nil {
			return nil, nil, err
		}
		resolved := stored.Resolve(shards)
		wasSpread := resolved.Spread
		if d.Vschema != nil {
			resolved.VSchema = d.GetVschema()
		}
		db, err := movement.NewDatabase(resolved)
		if err != nil {
			return nil, nil, err
		}
		db.Spread = wasSpread || db.Doc.Sharded

		refuse := func(problem, fix string) {
			obstacles = append(obstacles, preflight.Obstacle("database "+name, problem, fix))
		}
		needsMoreShards := db.Spread && !wasSpread && !db.IsPermanent()
		const dropIt = "drop it, so that the import creates it"
		isOnHomeShard := slices.ContainsFunc(j.spec.GetShards(), func(shard string) bool {
			return db.IsHome(shard) && (&topo.Database{Record: &topov1.Database{Home: j.spec.GetHome()}}).IsHome(shard)
		})
		switch other := topo.ImportOf(ks, name); {
		case other != nil && other.GetWorkflow() != j.ID:
			refuse("workflow "+other.GetWorkflow()+" imports it", "complete or cancel that import")
		case db.Keyspace != keyspace:
			refuse("it exists in keyspace "+db.Keyspace, "import it into that keyspace, or drop it")
		case db.DBName != name:
			refuse("its name on the servers is "+db.DBName, "import it into another keyspace")
		case !isNew && (!db.IsVisible() || db.IsDropped()):
			refuse("it has been dropped, or is being created or dropped", "run CREATE DATABASE "+value.Ident(name))
		case !isNew && needsMoreShards:
			refuse("it exists on only one shard, and the vschema needs all", dropIt)
		case !isOnHomeShard:
			refuse("its home is on another shard than that of the other databases", dropIt)
		}
		databases[name] = db
		input := db.Input()
		input.Shards = j.spec.GetShards()
		inputs[name] = input
	}
	compiled, problems := vschema.NewCluster(inputs, "", 0)
	for _, problem := range problems {
		obstacles = append(obstacles, preflight.Obstacle("the vschema", problem.Error(), "correct it"))
	}
	return databases, compiled, preflight.Report(obstacles...)
}

// checkEmpty returns an Obstacle if a part's database has anything on a target. Gateways would hide
// it, and a cancel would drop it.
func (j *job) checkEmpty(ctx context.Context, part *reshardv1.Movement) error {
	name := value.String(move.TargetDatabase(part))
	query := "SELECT table_name FROM information_schema.tables WHERE table_schema = " + name +
		" UNION ALL SELECT routine_name FROM information_schema.routines WHERE routine_schema = " + name +
		" UNION ALL SELECT event_name FROM information_schema.events WHERE event_schema = " + name + " LIMIT 1"
	return errors.Join(shards.ForEach(ctx, len(part.GetTargets()), func(at int) error {
		e := part.GetTargets()[at]
		p, err := j.Primary(ctx, e.GetKeyspace(), e.GetShard())
		if err != nil {
			return err
		}
		rows, err := j.AdminQuery(ctx, p, query)
		if err != nil || len(rows) == 0 {
			return err
		}
		return preflight.Obstacle("the target",
			"database "+e.GetDatabase()+" is not empty in keyspace "+e.GetKeyspace(),
			"drop that database or all that it has")
	})...)
}

// planTables sets the tables of a part, and returns their obstacles.
func (j *job) planTables(ctx context.Context, part *reshardv1.Movement, db *movement.Database) error {
	return j.OnPrimary(ctx, part.GetSources()[0], func(_ *shards.Primary, conn *client.Conn) error {
		tables, err := tabledef.Load(ctx, conn, db.Name, nil)
		if err != nil {
			return err
		}
		errs := []error{
			preflight.CheckTables(ctx, conn, db.Name, nil), j.CheckStrayTables(ctx, conn, db.Name), checkVSchema(db),
		}
		for _, t := range tables {
			if reserved.IsInternalTable(t.Name) {
				continue
			}
			placement, err := db.Placement(t)
			part.Tables = append(part.Tables, &reshardv1.MovedTable{Name: &t.Name, OnTargets: placement})
			errs = append(errs, err, checkCounter(db, t, placement))
		}
		for _, name := range slices.Sorted(maps.Keys(db.Doc.Tables)) {
			isNamed := func(t *move.Table) bool { return t.Name == name }
			// A misspelled name would leave the table that was meant unsharded.
			if j.hasOwnVSchema(db.Name) && !slices.ContainsFunc(tables, isNamed) {
				errs = append(errs, preflight.Obstacle("table "+name, "the vschema has it, but the source does not",
					"correct or remove its entry"))
			}
		}
		return errors.Join(errs...)
	})
}

func (j *job) hasOwnVSchema(database string) bool {
	return slices.ContainsFunc(j.spec.GetDatabases(), func(d *reshardv1.ImportedDatabase) bool {
		return d.GetName() == database && d.Vschema != nil
	})
}

// checkVSchema rejects the entries that rely on tables which only gateways fill.
func checkVSchema(db *movement.Database) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(db.Doc.Tables)) {
		if db.Doc.Tables[name].AutoIncrement != nil {
			errs = append(errs, preflight.Obstacle("table "+name, "its vschema entry takes IDs from a sequence table",
				"remove `auto_increment` from the entry; gateways continue the column's own counter"))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(db.Doc.Vindexes)) {
		if db.Doc.Vindexes[name].Owner != "" {
			errs = append(errs, preflight.Obstacle("lookup vindex "+name,
				"it would have no entries for the imported rows",
				"remove it; unique keys get global indexes after the switch"))
		}
	}
	return errors.Join(errs...)
}

// checkCounter rejects a table for which several shards would generate the same keys, because
// reverse replication could not merge those rows.
func checkCounter(db *movement.Database, t *move.Table, placement *reshardv1.Placement) error {
	isSplit := placement != nil && !move.IsPinned(placement)
	if !isSplit || t.Definition.AutoIncrement() == nil || !db.Doc.IsShardLocal(t.Name, vschema.AutoIncrement) {
		return nil
	}
	return preflight.CheckLocalCounter(t.Definition, placement.GetColumns())
}

// checkForeignKeys checks the keys of the source from and to one table, or all for "". m is a
// movement or a part that reads the source.
func (j *job) checkForeignKeys(ctx context.Context, m *reshardv1.Movement, table string) error {
	source, err := j.Primary(ctx, topo.SourceKeyspace(j.ID), topo.SourceShard)
	if err != nil {
		return err
	}
	databases, _, err := j.plannedDatabases(ctx)
	if err != nil {
		return err
	}
	isAtHome := func(database, table string) bool {
		placement := databases[database].PlacementOf(table)
		return !databases[database].Spread || move.IsPinned(placement)
	}
	var errs []error
	for _, part := range move.Parts(m) {
		name := move.SourceDatabase(part)
		keys, err := j.AdminSchema(ctx, source, name).AllForeignKeys()
		if err != nil {
			return err
		}
		// The databases share a home shard, so a key between their unsharded tables stays enforced.
		keys = slices.DeleteFunc(keys, func(k catalog.Reference) bool {
			child, parent := cmp.Or(k.ChildDatabase, name), cmp.Or(k.ParentDatabase, name)
			isBetweenImported := child != parent && databases[child] != nil && databases[parent] != nil
			return isBetweenImported && isAtHome(child, k.ChildTable) && isAtHome(parent, k.ParentTable)
		})
		var doc *vschema.Document
		if databases[name].Spread && len(part.GetTargets()) > 1 {
			doc = databases[name].Doc
		}
		errs = append(errs, preflight.CheckKeys(keys, table, name, part.GetTables(), doc))
	}
	return errors.Join(errs...)
}

// Joins implements movement.TableRules. An import moves all tables, in both directions.
func (*job) Joins(_ context.Context, _ *reshardv1.Movement, tables []string) ([]string, error) {
	return tables, nil
}

// Admit implements movement.TableRules.
func (j *job) Admit(ctx context.Context, m *reshardv1.Movement, _ *client.Conn, t *reshardv1.MovedTable, _ bool) error {
	if move.IsReverse(m) { // the source gets all rows
		return nil
	}
	only := proto.CloneOf(m)
	only.Databases = nil
	return j.checkForeignKeys(ctx, only, t.GetName())
}

// RouteToSources implements movement.TableRules. No client reads the targets.
func (*job) RouteToSources(context.Context, *reshardv1.Movement, []string) (topo.Change, error) {
	return topo.Change{}, nil
}

// Protect implements movement.TableRules.
func (j *job) Protect(ctx context.Context, m *reshardv1.Movement, target int, table string) error {
	return j.blocker().Protect(ctx, m, target, table)
}
