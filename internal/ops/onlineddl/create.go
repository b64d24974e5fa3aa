package onlineddl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/ops/sizing"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// factMethod is "instant", "copy", "blocking copy", methodMove or methodNone.
const factMethod = "method"

func (j *job) createSteps() []run.Step {
	return []run.Step{{
		Step: workflow.Step{
			Name: "check", Changes: "checks that the table can be altered online", ReadOnly: true, Tries: 2,
		},
		Do: j.check, Observes: true,
	}, {
		Step: workflow.Step{Name: "register", Changes: "registers the change in the topology", Tries: maxAttempts},
		Do:   j.register, Undo: j.remove,
	}, {
		Step: workflow.Step{
			Name: "create shadow tables", Changes: "creates and alters an empty copy of the table on each shard",
			Tries: manyAttempts,
		},
		Do: j.createShadows, Undo: undoneByRegister,
	}, {
		Step: workflow.Step{
			Name: "copy", Changes: "waits until the agents have copied and verified all rows", ReadOnly: true,
			Tries: manyAttempts,
		},
		Do: j.awaitReady, Observes: true,
	}}
}

// undoneByRegister is the Undo of steps whose effects the rollback of "register" removes.
func undoneByRegister(context.Context, *run.Work) error { return nil }

// settings returns those of the spec, or else the defaults of the servers.
func (j *job) settings(ctx context.Context, keyspace string, names []string) (sqlMode, timeZone *string, _ error) {
	if j.spec.SqlMode != nil && j.spec.TimeZone != nil {
		return j.spec.SqlMode, j.spec.TimeZone, nil
	}
	reported := make([][2]string, len(names))
	if err := cmp.Or(shards.ForEach(ctx, len(names), func(i int) error {
		_, conn, err := j.deps.connect(ctx, keyspace, names[i])
		if err != nil {
			return err
		}
		defer conn.Close()
		_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.sql_mode, @@GLOBAL.time_zone")
		if err == nil {
			reported[i] = [2]string{rows[0][0].String(), rows[0][1].String()}
		}
		return err
	})...); err != nil {
		return nil, nil, err
	}
	defaults, err := ddl.CommonSettings(reported)
	if err != nil {
		return nil, nil, run.Permanent(err)
	}
	return cmp.Or(j.spec.SqlMode, &defaults[0]), cmp.Or(j.spec.TimeZone, &defaults[1]), nil
}

// plan returns the record for the spec, without the fields that need a shadow table.
func (j *job) plan(ctx context.Context) (shadow.Change, error) {
	c := shadow.Change{SchemaChange: &migrationv1.SchemaChange{
		Workflow: &j.ID, Id: new(changeID(j.ID)), Sql: j.spec.Sql, NoThrottle: j.spec.NoThrottle,
		Plain: j.spec.Plain, SkipForeignKeyChecks: j.spec.SkipForeignKeyChecks,
	}}
	d, err := j.deps.resolve(ctx, j.spec.GetKeyspace())
	if err != nil {
		return c, permanent(err)
	}
	c.Keyspace = &d.Keyspace
	c.Database = &d.DBName
	if d.Name != d.Keyspace {
		c.DatabaseName = &d.Name
	}
	if c.Shards = shardNames(d); len(c.Shards) == 0 {
		return c, run.Refused("database %s has no serving shards", d.Name)
	}

	_, conn, err := j.deps.connect(ctx, d.Keyspace, c.Shards[0])
	if err != nil {
		return c, err
	}
	defer conn.Close()
	_, letterCase, err := conn.QueryAll(ctx, "SELECT @@lower_case_table_names")
	if err != nil {
		return c, err
	}
	if c.SqlMode, c.TimeZone, err = j.settings(ctx, d.Keyspace, c.Shards); err != nil {
		return c, err
	}
	s, err := ddl.ParseAlter(c.GetSql(), ddl.ModeOf(c.GetSqlMode(), conn.ServerVersion()))
	if err != nil {
		return c, run.Permanent(err)
	}
	c.Table = &s.Table
	if shadow.ReadsClock(s) {
		// A server reads SET timestamp as a floating-point number. Multiples of 1/64 s are exact.
		c.FillTimeMicros = new(time.Now().Truncate(time.Second / 64).UnixMicro())
	}
	// Only a plain statement may change remote keys, because a revert could not give them back.
	if c.GetPlain() && j.deps.ServerSQL != nil {
		sql, err := j.deps.ServerSQL(ctx, c.SchemaChange)
		if err != nil {
			return c, permanentIfRefusal(err)
		}
		if sql != c.GetSql() {
			c.SubmittedSql = c.Sql
		}
		c.Sql = &sql
	}
	t, err := tabledef.LoadOne(ctx, conn, d.DBName, s.Table)
	if errors.Is(err, tabledef.ErrNoTable) {
		return c, nil // the check reports it
	}
	if err != nil {
		return c, err
	}
	// Foreign keys and the binlog have the server's spelling.
	if foldsNames := letterCase[0][0].String() != "0"; foldsNames {
		c.Table = &t.Name
	}
	if len(c.Shards) > 1 && s.NumbersRows(t.Definition) {
		c.Numbering, err = j.numbering(ctx, d.Name, c.GetTable())
	}
	return c, err
}

// resolve finds a database. It returns errcode.RecordMissing if there is none.
func (d Deps) resolve(ctx context.Context, name string) (*topo.ResolvedDatabase, error) {
	database, err := d.Topo.ResolveDatabase(ctx, name)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, errcode.Wrap(errcode.RecordMissing, err, "database", name)
	}
	return database, err
}

func shardNames(d *topo.ResolvedDatabase) (names []string) {
	for _, s := range d.Shards {
		names = append(names, s.GetName())
	}
	return names
}

// numbering returns SchemaChange.numbering for a table that gets an AUTO_INCREMENT column.
func (j *job) numbering(ctx context.Context, database, table string) (*migrationv1.Numbering, error) {
	vschemas, err := j.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	db := vschemas.Database(database)
	if db == nil {
		return nil, run.Refused("database %s has been dropped", database)
	}
	if db.Err() != nil { // the placement of its tables is unknown
		return nil, run.Permanent(db.Err())
	}
	t := db.Table(table)
	switch {
	case t == nil || t.Placement() == vschema.Unsharded:
		return nil, nil
	case t.Placement() == vschema.Reference:
		return migrationv1.Numbering_NUMBERING_EQUAL.Enum(), nil
	}
	return migrationv1.Numbering_NUMBERING_DISTINCT.Enum(), nil
}

// each runs fn on the primaries of all shards concurrently. It also does so in a dry run.
func (d Deps) each(ctx context.Context, c shadow.Change, fn movement.Action) error {
	d = d.forAllShards(c)
	return forEach(c.GetShards(), func(i int, shard string) error {
		p, conn, err := d.connect(ctx, c.GetKeyspace(), shard)
		if err != nil {
			return err
		}
		defer conn.Close()
		return onShard(shard, permanent(fn(ctx, i, p, conn)))
	})
}

func (j *job) check(ctx context.Context, _ *run.Work) error {
	c, err := j.plan(ctx)
	if err != nil {
		return err
	}
	if err := j.checkBinlog(ctx, c); err != nil {
		return err
	}
	if err := j.deps.each(ctx, c, func(ctx context.Context, _ int, p *shards.Primary, conn *client.Conn) error {
		err := shadow.CheckTable(ctx, conn, j.admin(p), c)
		if errcode.Has(err, errcode.NotOnline) && prefersInstant(j.spec) { // that needs no copy
			err = nil
		}
		return cmp.Or(err, shadow.CheckStatement(ctx, conn, c))
	}); err != nil {
		return err
	}
	return j.checkDDL(ctx, c)
}

// checkBinlog refuses a change that the replicas of a merged binlog could not follow.
func (j *job) checkBinlog(ctx context.Context, c shadow.Change) error {
	statement, err := checkSpec(j.spec)
	if err != nil || !c.GeneratesValues(statement) {
		return permanent(err)
	}
	keyspace, _, err := j.Topo.Keyspace(ctx, c.GetKeyspace())
	if err != nil || keyspace.GetBinlog() == nil {
		return err
	}
	return run.Permanent(ddl.Refuse("replicas of the keyspace's binlog would fill the column with other values; " +
		"add it without a default or AUTO_INCREMENT, and fill it with UPDATE"))
}

// checkDDL applies the rules of a direct ALTER TABLE.
func (j *job) checkDDL(ctx context.Context, c shadow.Change) error {
	return permanentIfRefusal(j.deps.CheckDDL(ctx, c.SchemaChange, j.spec.GetSql()))
}

// permanentIfRefusal marks an error of those rules. One with a code is their refusal.
func permanentIfRefusal(err error) error {
	if e, coded := errcode.Of(err); coded && e.Code() != errcode.NoPrimary && e.Code() != errcode.EvidenceMissing {
		return run.Permanent(err)
	}
	return err
}

// claimTable claims the table as the servers spell it, which can differ from the request.
func (j *job) claimTable(ctx context.Context, w *run.Work, c shadow.Change) error {
	d, err := j.deps.resolve(ctx, c.ClientDatabase())
	if err != nil {
		return err
	}
	return w.Claim(ctx, claim.Migration(pathOf(d, c.GetTable()), j.spec.GetPlain())...)
}

func (j *job) register(ctx context.Context, w *run.Work) error {
	if _, err := j.change(ctx); !run.IsPermanent(err) {
		return err // an earlier attempt has succeeded, or etcd is unreachable
	}
	c, err := j.plan(ctx)
	if err == nil {
		err = j.claimTable(ctx, w, c)
	}
	if err != nil {
		return err
	}
	return w.Act(ctx, j.ID, fmt.Sprintf("alter table %s (shards: %d)", c.GetTable(), len(c.GetShards())),
		func(ctx context.Context) error {
			return j.Topo.CreateSchemaChange(ctx, c.SchemaChange, w.Fence()...)
		})
}

// createShadows chooses one method for all shards, and starts the streams.
func (j *job) createShadows(ctx context.Context, w *run.Work) error {
	if w.Dry() {
		w.Note(j.ID, "alter an empty copy of the table on each shard, and choose the method")
		return j.previewCopy(ctx, w)
	}
	c, err := j.change(ctx)
	if err != nil {
		return err
	}
	if c.GetGeneration() == 0 {
		if c, err = j.startStreams(ctx, w, c); err != nil {
			return err
		}
	}
	if c.InstantAlgorithm != nil {
		return w.Set(factMethod, workflow.Text("instant"))
	}
	if c.GetBlocking() {
		return w.Set(factMethod, workflow.Text("blocking copy"))
	}
	return w.Set(factMethod, workflow.Text("copy"))
}

func (j *job) startStreams(ctx context.Context, w *run.Work, c shadow.Change) (shadow.Change, error) {
	trials := make([]trial, len(c.GetShards()))
	if err := j.deps.each(ctx, c, func(ctx context.Context, i int, p *shards.Primary, conn *client.Conn) (err error) {
		trials[i], err = j.runTrial(ctx, c, p, conn)
		return err
	}); err != nil {
		return c, err
	}
	for i, t := range trials {
		if t.noInstant != "" && prefersInstant(j.spec) {
			w.Note(c.GetShards()[i], "the table is copied, because "+t.noInstant)
		}
	}
	result, err := chooseMethod(c, trials)
	if err != nil {
		return c, err
	}
	instant := result.InstantAlgorithm != nil
	result.Generation = new(uint32(1))
	proto.Merge(c.SchemaChange, result)
	if !instant {
		if err := j.checkCopySize(ctx, w, c); err != nil {
			return c, sizing.Refused(err)
		}
	}
	if err := j.deps.each(ctx, c, func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
		return shadow.Start(ctx, conn, c, instant)
	}); err != nil {
		return c, err
	}
	return c, j.update(ctx, w, func(record *migrationv1.SchemaChange) error {
		if record.GetGeneration() == 0 {
			proto.Merge(record, result)
		}
		return nil
	})
}

// rehearse runs the trial on the first shard and removes its table again. It returns an error only
// if the trial shows that the migration would be refused.
func (j *job) rehearse(ctx context.Context) error {
	c, err := j.plan(ctx)
	if err != nil {
		return err
	}
	server, p, err := j.lock(ctx, j.helperTables(c.GetKeyspace(), c.GetDatabase()), c.GetShards()[0])
	if err != nil {
		return err
	}
	defer server.Conn.Close()
	// If this fails, the agent drops the table, because it has no record.
	defer func() { _ = server.Remove(ctx) }()
	result, err := j.runTrial(ctx, c, p, server.Conn)
	if err == nil {
		_, err = chooseMethod(c, []trial{result})
	}
	// Other errors may be due to the previous migration. Its helper table still exists, and on
	// MySQL has the names that this one would give to its CHECK constraints.
	if errors.Is(err, shadow.ErrRejected) || errcode.Has(err, errcode.NotOnline) {
		return err
	}
	return nil
}

// helperTables returns a change that identifies only the workflow's helper tables.
func (j *job) helperTables(keyspace, database string) shadow.Change {
	return shadow.Change{SchemaChange: &migrationv1.SchemaChange{
		Id: new(changeID(j.ID)), Keyspace: &keyspace, Database: &database,
	}}
}

// runTrial creates and alters the shadow table on one shard.
func (j *job) runTrial(
	ctx context.Context, c shadow.Change, p *shards.Primary, conn *client.Conn,
) (out trial, err error) {
	s, err := ddl.ParseAlter(c.GetSql(), ddl.ModeOf(c.GetSqlMode(), conn.ServerVersion()))
	if err != nil {
		return out, run.Permanent(err)
	}
	out.noInstant = whyNotInstant(j.spec, s)
	if c.Numbering != nil {
		out.noInstant = cmp.Or(out.noInstant, "each server would number its own rows")
	}
	var askServer blockers.Query
	if out.noInstant == "" {
		askServer = j.admin(p)
	}
	var instant shadow.Instant
	if out.Layout, instant, err = shadow.CreateShadow(ctx, conn, c, askServer); err != nil {
		return out, err
	}
	out.algorithm = instant.Algorithm
	out.noInstant = cmp.Or(out.noInstant, instant.Obstacle)
	out.noCopy = shadow.CheckCopy(ctx, conn, j.admin(p), c, out.Layout, revertWindow(j.spec) > 0)
	if out.noCopy != nil && !errcode.Has(out.noCopy, errcode.NotOnline) {
		return out, out.noCopy
	}
	out.needsBlock = shadow.NeedsBlock(out.noCopy) && j.spec.GetAllowBlocking() && !s.ForbidsBlocking()
	if c.GetPlain() && c.Numbering != nil {
		_, rows, err := conn.QueryAll(ctx, fmt.Sprintf("SELECT 1 FROM %s.%s LIMIT 1 OFFSET %d",
			value.Ident(c.GetDatabase()), value.Ident(c.GetTable())+move.NoView, maxSmallRows))
		out.small = len(rows) == 0
		return out, err
	}
	return out, nil
}

func (j *job) removeStep(completes bool) run.Step {
	s := run.Step{
		Step: workflow.Step{
			Name: "drop shadow tables", Changes: "stops the streams and drops the table that does not serve",
			Tries: manyAttempts,
		},
		Do: j.remove,
	}
	if completes {
		s.NoReturn = "the table that does not serve is being dropped"
		s.Done = func(context.Context, *run.Work) fact.Truth { return fact.Unknown } // it is safe to repeat
	}
	return s
}

// remove deletes the record, which stops the streams, and then the helper tables. It leaves a shard
// that keeps failing to its agent, which drops helper tables that have no record.
func (j *job) remove(ctx context.Context, w *run.Work) error {
	return j.removeWith(ctx, w, func(context.Context, *shadow.Cutover) error { return nil })
}

// removeWith is like remove, and calls first on each shard before it drops the tables.
func (j *job) removeWith(ctx context.Context, w *run.Work, first func(context.Context, *shadow.Cutover) error) error {
	d, err := j.Topo.ResolveDatabase(ctx, j.spec.GetKeyspace())
	dropped := errors.Is(err, topo.ErrNotFound) // along with its helper tables
	if err != nil && !dropped {
		return err
	}
	if !dropped {
		if err := j.keepCopies(ctx, w); err != nil {
			return err
		}
	}
	if err := w.Act(ctx, j.ID, "stop the streams", func(ctx context.Context) error {
		if err := j.rememberStaging(ctx, w); err != nil {
			return err
		}
		return j.Topo.DeleteSchemaChange(ctx, j.ID, w.Fence()...)
	}); err != nil || dropped {
		return err
	}
	c := j.helperTables(d.Keyspace, d.DBName)
	shards := shardNames(d)
	return w.Each(ctx, shards, run.Quorum{}, "drop the helper tables", func(ctx context.Context, shard string) error {
		server, _, err := j.lock(ctx, c, shard)
		if err == nil {
			defer server.Conn.Close()
			err = first(ctx, server)
		}
		if err == nil {
			err = server.Remove(ctx)
		}
		if err == nil {
			err = abandonStaging(ctx, w, server, d)
		}
		if err != nil && w.Attempt() >= cleanupAttempts && ctx.Err() == nil {
			w.Warn(shard + ": its agent will drop the helper tables: " + prose.OneLine(err.Error()))
			return nil
		}
		return err
	})
}
