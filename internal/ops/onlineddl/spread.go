package onlineddl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// spreadLockTTL is how long the shard locks outlive a control node that crashes while spreading.
const spreadLockTTL = 10 * time.Second

// ddlPollInterval is how often awaitDDL reads the claims.
const ddlPollInterval = 50 * time.Millisecond

const spreadStepName = "create database on all shards"

// spreadStep returns the step that defines a compact database on all shards of its keyspace. It
// does nothing for a spread one. A database stays spread if a later step fails.
func (j *job) spreadStep() run.Step {
	return run.Step{
		Step: workflow.Step{
			Name: spreadStepName, Tries: maxAttempts,
			Changes: "creates the database with all its definitions on the other shards",
		},
		Locks: []string{"spreads/" + changeID(j.spec.GetKeyspace())},
		Do:    j.spread,
		Undo: func(ctx context.Context, w *run.Work) error {
			db, err := j.Resolve(ctx, j.spec.GetKeyspace())
			if errors.Is(err, topo.ErrNotFound) || err == nil && !db.Barriers.HasOwn(j.ID, vschema.DDLBarrier) {
				return nil
			}
			if err != nil {
				return err
			}
			return j.endSpread(ctx, w)
		},
	}
}

func (j *job) servingShards(ctx context.Context, keyspace string) (names []string, _ error) {
	shards, err := j.Topo.Shards(ctx, keyspace)
	for _, shard := range shards {
		if shard.GetServing() {
			names = append(names, shard.GetName())
		}
	}
	slices.SortFunc(names, topo.CompareShards)
	return names, err
}

// spreading is a database with the shards that it must get to.
type spreading struct {
	*movement.Database
	// serving names all serving shards of the keyspace, and missing those that lack the database.
	serving, missing []string
}

func (j *job) readSpreading(ctx context.Context) (s spreading, err error) {
	name := j.spec.GetKeyspace()
	if s.Database, err = j.Resolve(ctx, name); errors.Is(err, topo.ErrNotFound) {
		err = run.Permanent(errcode.New(errcode.NoSuchDatabase, name))
	}
	if err != nil {
		return s, err
	}
	if len(s.Shards) == 0 {
		return s, run.Refused("database %s has no serving shards", name)
	}
	s.serving, err = j.servingShards(ctx, s.Keyspace)
	s.missing = slices.DeleteFunc(slices.Clone(s.serving), func(shard string) bool {
		return slices.Contains(s.Shards, shard)
	})
	return s, err
}

// checkSpread returns the obstacles to spreading the database.
func (j *job) checkSpread(ctx context.Context) error {
	s, err := j.readSpreading(ctx)
	if err != nil || len(s.missing) == 0 {
		return err
	}
	_, err = j.readObjects(ctx, s)
	conflicts, readErr := run.Conflicts(ctx, j.Topo, j.ID, s.claim())
	errs := []error{err, readErr}
	for _, c := range conflicts {
		errs = append(errs, preflight.Obstacle("database "+s.Name,
			"it cannot be created on the other shards while "+c.Reason(), c.Remedy()))
	}
	return errors.Join(errs...)
}

func (j *job) spread(ctx context.Context, w *run.Work) error {
	s, err := j.readSpreading(ctx)
	switch {
	case err != nil:
		return err
	case w.Dry():
		return preflight.Report(j.checkSpread(ctx))
	case s.Doc.Sharded && !s.Barriers.HasOwn(j.ID, vschema.DDLBarrier):
		return nil
	}
	if !s.Doc.Sharded {
		if len(s.missing) > 0 {
			if err := j.copyDefinitions(ctx, w, s); err != nil {
				return err
			}
		}
		before, err := j.Topo.CompileVSchemas(ctx)
		if err != nil {
			return err
		}
		if err := j.handEventsOverToSpread(ctx, before, s.Name); err != nil {
			return err
		}
		if err := w.Point("defined"); err != nil {
			return err
		}
		if err := j.storeSpread(ctx, w, s); err != nil {
			return err
		}
		// No barrier has kept clients from creating events in the other databases meanwhile.
		if err := j.handEventsOverToSpread(ctx, before, s.Name); err != nil {
			return err
		}
	}
	if err := w.Point("spread"); err != nil {
		return err
	}
	return j.endSpread(ctx, w)
}

// claim returns the claim that a workflow holds while it spreads the database.
func (s spreading) claim() *claim.Claim {
	c := claim.Spreads.On(claim.Path{Keyspace: s.Keyspace, Database: s.Name})
	c.Step = new(spreadStepName)
	return c
}

// copyDefinitions stops DDL on the database, and creates it on the shards that lack it.
func (j *job) copyDefinitions(ctx context.Context, w *run.Work, s spreading) error {
	if err := w.Claim(ctx, s.claim()); err != nil {
		return err
	}
	// The code below removes the database from its extra shards, so those must be its own.
	if !s.Barriers.Has(vschema.DDLBarrier, "") && len(s.Record.GetExtraShards()) > 0 {
		return run.Refused("a move has left database %s on other shards; see `pelorus workflow doctor`", s.Name)
	}
	fencing, cancel := j.Topo.WithTimeout(ctx, fenceTimeout, attemptRequests)
	defer cancel()
	barrier := vschema.Barrier{Workflow: j.ID, Class: vschema.DDLBarrier}
	if err := j.deps.Schemas.Fence().Raise(fencing, barrier, []string{s.Name}, w.Fence()...); err != nil {
		return err
	}
	if err := j.awaitDDL(ctx, s); err != nil {
		return err
	}
	marked, err := j.readSpreading(ctx)
	if err != nil {
		return err
	}
	objects, err := j.readObjects(ctx, marked)
	if err := preflight.Report(err); err != nil {
		return err
	}
	tables, err := j.readTables(ctx, marked, objects)
	if err != nil {
		return err
	}

	// What an earlier attempt has created may be incomplete or out of date.
	if err := databases.RemoveShards(ctx, j.Topo, s.Name, marked.Record.GetExtraShards()); err != nil {
		return err
	}
	err = databases.AddShards(ctx, j.Topo, s.Name, s.missing)
	if errcode.Has(err, errcode.UnmanagedDatabase) {
		return run.Permanent(err)
	}
	if err != nil {
		return err
	}
	current, err := j.Topo.Database(ctx, s.Name)
	if err != nil {
		return err
	}
	request := &tabletv1.ApplyObjectsRequest{
		Workflow: &j.ID, Spreads: &s.Name, Revision: &current.VSchemaRevision, Database: &s.DBName,
		Create: objects.code,
	}
	for _, o := range objects.code {
		if o.GetKind() == stored.Trigger && !slices.Contains(request.TriggerTables, o.GetTable()) {
			request.TriggerTables = append(request.TriggerTables, o.GetTable())
		}
	}
	return j.Each(ctx, w, s.Ends(s.missing), "create the tables, views and stored code",
		func(ctx context.Context, _ int, p *shards.Primary, conn *client.Conn) error {
			if err := movement.PrepareForCreate(ctx, conn, s.DBName); err != nil {
				return err
			}
			if err := conn.ExecAll(ctx, "SET SESSION foreign_key_checks = 0"+allowNonStandardKeys); err != nil {
				return err
			}
			for _, sql := range tables {
				w.Progress()
				if err := conn.ExecAll(ctx, sql); err != nil {
					return err
				}
			}
			if len(request.GetCreate()) == 0 {
				return nil
			}
			_, err := j.Agents.Agent(p.Tablet).ApplyObjects(ctx, connect.NewRequest(request))
			return err
		})
}

// awaitDDL waits for the journaled statements on the database. Unlike others, they outlive their
// sessions, and so the fence.
func (j *job) awaitDDL(ctx context.Context, s spreading) error {
	ctx, cancel := j.Topo.WithTimeout(ctx, fenceTimeout, attemptRequests)
	defer cancel()
	wanted := claim.CopiesSchema.On(claim.Path{Keyspace: s.Keyspace, Database: s.Name})
	if err := retry.Poll(ctx, ddlPollInterval, func() (bool, error) {
		conflicts, err := run.Conflicts(ctx, j.Topo, j.ID, wanted)
		return len(conflicts) == 0, err
	}); err != nil {
		return fmt.Errorf("wait for the DDL statements on %s: %w", s.Name, err)
	}
	return nil
}

// definedObjects is what the other shards need of a database.
type definedObjects struct {
	tables, sequences []string
	// code has the routines, views and triggers, in an order in which they can be created. Events
	// belong on the home shard alone while no table is sharded.
	code []*stored.Object
}

// readObjects returns the objects that the other shards may get. Its error may be a list of
// obstacles.
func (j *job) readObjects(ctx context.Context, s spreading) (definedObjects, error) {
	objects, err := j.listObjects(ctx, s)
	database := coderegistry.Database{Name: s.Name, DBName: s.DBName}
	return objects, errors.Join(err, movement.Vouch(ctx, j.Topo, database, objects.code))
}

// listObjects lists the objects on the home shard. Its error may be a list of obstacles.
func (j *job) listObjects(ctx context.Context, s spreading) (out definedObjects, _ error) {
	home, err := j.Primary(ctx, s.Keyspace, s.Shards[0])
	if err != nil {
		return out, err
	}
	resp, err := j.Agents.Agent(home.Tablet).ReadObjects(ctx,
		connect.NewRequest(&tabletv1.ReadObjectsRequest{Database: &s.DBName}))
	if err != nil {
		return out, fmt.Errorf("read the views and stored code of %s: %w", s.Name, err)
	}
	out.tables = slices.DeleteFunc(resp.Msg.GetTables(), reserved.IsHelperTable)
	views := &tabletv1.ReadObjectsResponse{Tables: out.tables}
	var errs []error
	for _, o := range resp.Msg.GetObjects() {
		switch kind := o.GetKind(); {
		case kind == stored.Event, kind == stored.Trigger && reserved.IsHelperTable(o.GetTable()):
		case kind == stored.Sequence:
			out.sequences = append(out.sequences, o.GetName())
		case kind == stored.View:
			views.Objects = append(views.Objects, o)
		case len(o.GetSql()) == 0:
			errs = append(errs, preflight.Obstacle(stored.Describe(o), "it cannot be copied to the other shards: "+
				cmp.Or(o.GetProblem(), "packages are not supported there"), "repair or drop it"))
		case stored.MixesCharsets(o):
			errs = append(errs, preflight.Obstacle(stored.Describe(o), ddl.MixedCharsetsProblem, ddl.MixedCharsetsFix))
		default:
			out.code = append(out.code, o)
		}
	}
	if len(views.GetObjects()) == 0 {
		return out, errors.Join(errs...)
	}

	// Unlike stored code, a view cannot be created without the databases that it reads. A database
	// that is on two shards is on all.
	other, err := j.Primary(ctx, s.Keyspace, s.missing[0])
	if err != nil {
		return out, err
	}
	rows, err := j.PagedAdminQuery(ctx, other)("SELECT schema_name FROM information_schema.schemata ORDER BY 1")
	if err != nil {
		return out, err
	}
	views.Databases = slices.DeleteFunc(resp.Msg.GetDatabases(), func(name string) bool {
		return slices.ContainsFunc(rows, func(row []string) bool { return row[0] == name })
	})
	ordered := stored.Select(views, stored.Scope{From: s.DBName, To: s.DBName, Tables: out.tables, Everything: true})
	out.code = append(out.code, ordered.Objects...)
	return out, errors.Join(append(errs, preflight.Join(ordered.Obstacles))...)
}

// readTables returns the statements that give an empty database its sequences and tables.
func (j *job) readTables(ctx context.Context, s spreading, objects definedObjects) (statements []string, _ error) {
	_, conn, err := j.deps.connect(ctx, s.Keyspace, s.Shards[0])
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	// The new copies of the database have the default encryption of their servers.
	_, defaults, err := conn.QueryAll(ctx, tabledef.DefaultEncryptionSQL+" WHERE schema_name = "+value.String(s.DBName))
	if err != nil {
		return nil, fmt.Errorf("read the default encryption of %s: %w", s.Name, err)
	}
	if len(defaults) > 0 && defaults[0][1].String() != "" {
		statements = append(statements, tabledef.SetDefaultEncryptionSQL(s.DBName, defaults[0][1].String()))
	}
	// The default of a column can name a sequence. Only the home shard's is ever used.
	for _, name := range objects.sequences {
		_, rows, err := conn.QueryAll(ctx, "SHOW CREATE SEQUENCE "+value.Ident(s.DBName)+"."+value.Ident(name))
		if err == nil {
			err = ddl.CheckSequence(rows[0][1].String(), name)
		}
		if err != nil {
			return nil, fmt.Errorf("read sequence %s: %w", name, err)
		}
		statements = append(statements, rows[0][1].String())
	}
	for _, name := range objects.tables {
		text, err := tabledef.ReadDefinition(ctx, conn, s.DBName, name)
		if err != nil {
			return nil, err
		}
		// The other servers may have other default collations.
		statements = append(statements, tabledef.WithExplicitCollations(text))
	}
	return statements, nil
}

// storeSpread sets sharded in the vschema, unless other shards serve than those that were prepared.
func (j *job) storeSpread(ctx context.Context, w *run.Work, s spreading) error {
	// The cutover of a reshard holds these from its last look at the databases until its switch.
	var names []string
	for _, shard := range s.serving {
		names = append(names, topo.ShardLock(s.Keyspace, shard))
	}
	lock, err := j.Topo.LockAll(ctx, names, j.ID, spreadLockTTL)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	serving, err := j.servingShards(ctx, s.Keyspace)
	if err != nil {
		return err
	}
	if !slices.Equal(serving, s.serving) {
		return fmt.Errorf("keyspace %s has been resharded meanwhile", s.Keyspace)
	}
	vschemas, err := j.Topo.CompileVSchemas(ctx)
	if err != nil {
		return err
	}
	text, err := placement.SpreadDocument(vschemas, s.Name)
	if err != nil {
		return run.Permanent(err)
	}
	change, err := j.Topo.VSchemaChange(ctx,
		editsOf(constraint.Schema{VSchema: vschemas}, map[string]string{s.Name: text}))
	if err != nil {
		return err
	}
	// The change feeds of a compact database read only its home shard.
	announceAgain, err := j.AnnounceSpread(ctx, s.Database.Database)
	if err != nil {
		return err
	}
	if err := j.Topo.Commit(ctx, change, topo.Change{If: append(w.Fence(), lock.Cmp())}); err != nil {
		return err
	}
	return announceAgain(ctx)
}

// endSpread drops the database from the shards that do not need it, if any, and lets DDL run again.
// A gateway that has not seen the result yet still holds its DDL, so no fence is needed.
func (j *job) endSpread(ctx context.Context, w *run.Work) error {
	db, err := j.Resolve(ctx, j.spec.GetKeyspace())
	if err != nil || !db.Barriers.HasOwn(j.ID, vschema.DDLBarrier) {
		return err
	}
	if err := databases.RemoveShards(ctx, j.Topo, db.Name, db.Record.GetExtraShards()); err != nil {
		if w.Attempt() < cleanupAttempts || ctx.Err() != nil {
			return err
		}
		w.Warn(db.Name + ": some shards may keep an empty copy: " + prose.OneLine(err.Error()))
	}
	return j.Topo.LowerBarriers(ctx, db.Name, j.ID, vschema.DDLBarrier, w.Fence()...)
}
