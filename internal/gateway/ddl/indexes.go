package ddl

import (
	"cmp"
	"context"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file makes DDL treat global indexes as parts of their tables. See
// docs/design/global-indexes.md.

// maxListedTables limits the tables that a warning names.
const maxListedTables = 5

// indexWork is what the running statement has yet to do for global indexes.
type indexWork struct {
	database  string
	operation *indexddl.Operation // nil once it has ended

	// tables are those whose new indexes the statement waits for, if it succeeds.
	tables []string
	before constraint.Schema
	// vschemas is the result of ALTER VSCHEMA, which the gateway's snapshot may not have yet.
	vschemas *vschema.Cluster
	// lacksEtcd is true if the statement could not be announced, so no control node can be asked.
	lacksEtcd bool
}

// beginIndexDDL prepares the index tables for q, if that is DDL. Unless it fails, Publish must
// follow the statement.
func (r *Runner) beginIndexDDL(q Statement) error {
	x := sqlddl.Of(q.Tree)
	// The name of a temporary table can be that of a table with global indexes.
	if x == nil || r.meta.Schemas == nil || q.Plan.StaysOnPinnedShard() {
		return nil
	}
	database := r.databaseOfDDL(x)
	if db := q.Snapshot.VSchema.Database(database); db == nil || !db.Sharded {
		return nil
	}
	// An operator must be able to repair a selected shard whose schema cannot be read.
	onAllShards := r.back.Route.Scope.Shard == ""
	if err := r.meta.LoadDatabase(database, onAllShards); err != nil {
		return err
	}

	before := r.session.Env(r.back.Route.Snapshot()).Schema()
	change, err := globalindex.PlanDDL(before, database, q.SQL, x)
	if err != nil {
		return err
	}
	// TRUNCATE would empty a temporary table of that name instead, and report success.
	mayMissTable := x.Verb == "TRUNCATE" && r.back.Tx.MayHaveTemporaryTables()
	if !onAllShards || mayMissTable {
		change.OnlyDrops()
	}
	// Unknown syntax could do anything to the rows, but is usually a typing mistake. That must not
	// cost a large table its indexes.
	if len(x.Opaque) > 0 && len(change.Drop) > 0 {
		if err := r.checkSyntax(q, database); err != nil {
			return err
		}
	}

	operation, err := indexddl.Begin(r.back.WaitContext(), indexServers{r, database}, change, r.cfg.Log)
	if err != nil {
		return cmp.Or(r.back.Interrupted(), err)
	}
	r.stmt.indexes = indexWork{database: database, operation: operation, before: before}
	if onAllShards {
		r.stmt.indexes.tables = change.Tables
	}
	return nil
}

// checkSyntax returns a server's syntax error for q, without running it.
func (r *Runner) checkSyntax(q Statement, database string) error {
	to, err := r.back.DescribeTarget(q.Snapshot, &plan.Plan{Fast: &plan.Fast{Database: database}})
	if err != nil {
		return err
	}
	text := r.cfg.Prepared.Table.Retain(string(q.SQL))
	defer r.cfg.Prepared.Table.Release(text)
	if _, _, err := r.back.Describe(to, text); errno.Is(err, errno.Syntax) {
		return err
	}
	return nil
}

// endIndexDDL follows the statement of beginIndexDDL. announcement, which may be nil, is what the
// caller will announce about that statement.
func (r *Runner) endIndexDDL(succeeded bool, announcement *bus.SchemaChange) {
	work := &r.stmt.indexes
	if work.operation == nil {
		return
	}
	changed := work.operation.End(r.ctx, succeeded)
	work.operation = nil
	switch {
	case len(changed) == 0:
	case announcement != nil && announcement.Shard == "" && announcement.Database == work.database:
		announcement.Names = append(announcement.Names, changed...) // this saves a round through etcd
	default:
		_ = indexServers{r, work.database}.Announce(r.ctx, changed) // gateways also learn by themselves
	}
}

// StoreVSchema stores a vschema, and changes the index tables to match it.
func (r *Runner) StoreVSchema(c VSchemaChange) error {
	isSharded := c.Before.Database(c.Database).Sharded || c.After.Database(c.Database).Sharded
	if !isSharded || r.meta.Schemas == nil {
		_, err := r.putVSchema(c)
		return err
	}
	if err := r.meta.LoadDatabase(c.Database, true); err != nil {
		return err
	}
	before := constraint.Schema{VSchema: c.Before, Catalog: r.meta.Targets.Current().Catalog}
	change := globalindex.PlanNextVSchema(before, c.Database, c.After)
	operation, err := indexddl.Begin(r.back.WaitContext(), indexServers{r, c.Database}, change, r.cfg.Log)
	if err != nil {
		return cmp.Or(r.back.Interrupted(), err)
	}
	r.stmt.indexes = indexWork{database: c.Database, operation: operation, before: before, vschemas: c.After}
	for _, t := range c.After.Database(c.Database).Tables() {
		r.stmt.indexes.tables = append(r.stmt.indexes.tables, t.Name)
	}
	fenced, err := r.putVSchema(c)
	r.endIndexDDL(fenced, nil)
	return err
}

// putVSchema writes a vschema to the topology, and reports whether all gateways use it. If they may
// not, the statement gets a warning.
func (r *Runner) putVSchema(c VSchemaChange) (fenced bool, _ error) {
	if err := c.Put(); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(r.back.WaitContext(), gatewayfence.ApplyTimeout)
	defer cancel()
	err := r.requireVSchemas(ctx, gatewayfence.Between(c.Before, c.After, c.Database))
	if err != nil {
		r.session.AddWarnings([]backend.Warning{backend.WarningOf(err)})
	}
	return err == nil, nil
}

// AwaitIndexes waits until the indexes that the running statement has added or invalidated are
// readable. The statement has succeeded and was announced, so whatever ends the wait early, even
// KILL, only causes a warning.
func (r *Runner) AwaitIndexes() []backend.Warning {
	work := &r.stmt.indexes
	if len(work.tables) == 0 {
		return nil
	}
	// The database has become idle during an online schema change. Without its new schema, the
	// statement merely does not wait.
	if r.meta.Schemas != nil {
		_ = r.meta.LoadDatabase(work.database, false)
	}
	after := r.session.Env(r.meta.Targets.Current()).Schema()
	after.VSchema = cmp.Or(work.vschemas, after.VSchema)
	tables := globalindex.NewlyUnbuilt(work.before, after, work.database, work.tables...)
	if len(tables) == 0 {
		return nil
	}

	// With autocommit off, the session counts as in a transaction after DDL, which has committed.
	if isDDL := work.vschemas == nil; isDDL && !r.back.Tx.Locked() {
		_ = r.back.Commit() // there is nothing to lose
	}
	var reason string
	switch {
	case r.back.Tx.OnServers(): // the build would wait for this session
		reason = "the session holds table locks or has an open transaction"
	case work.lacksEtcd || !r.meta.HasControlNode():
		reason = "no control node is reachable"
	default:
		reason = r.awaitIndexBuild(work.database, tables...).Pending
	}
	if reason == "" {
		return nil
	}
	if r.back.Interrupted() != nil {
		reason = "the wait was interrupted, and the build goes on"
	}
	pending := errcode.New(errcode.GlobalIndexPending, prose.List(tables, maxListedTables), reason)
	return []backend.Warning{backend.WarningOf(pending)}
}

// indexServers implements indexddl.Servers.
type indexServers struct {
	r        *Runner
	database string
}

func (x indexServers) Run(ctx context.Context, steps []globalindex.Step) error {
	return x.r.back.RunIndexSteps(ctx, x.database, steps)
}

func (x indexServers) HasRows(ctx context.Context, check globalindex.Check) (bool, error) {
	return x.r.back.HasRows(ctx, x.database, check)
}

func (x indexServers) Announce(ctx context.Context, tables []string) error {
	return x.r.meta.Schemas.Changed(ctx,
		bus.SchemaChange{Database: x.database, Object: "TABLE", Names: tables, Succeeded: true})
}

func (x indexServers) Schema(context.Context) (*catalog.Database, error) {
	// The database becomes idle during a long statement, and its catalog then stays as it was.
	err := x.r.meta.LoadDatabase(x.database, false)
	return x.r.meta.Targets.Current().Catalog.Database(x.database), err
}

// awaitIndexBuild has a control node build the global indexes that some tables lack, after DDL of
// this session has ended on all shards. If the statement is killed or the client leaves, the
// outcome is pending and the build goes on.
func (r *Runner) awaitIndexBuild(database string, tables ...string) indexbuild.Outcome {
	r.back.LeaveFence() // the build would wait for it
	defer r.session.KillOnHangUp()()
	return indexbuild.Await(r.back.WaitContext(), r.meta.Topo, r.cfg.Log,
		indexbuild.Request{Database: database, Tables: tables})
}

// VSchemaChange is a new vschema of a database that has passed its checks.
type VSchemaChange struct {
	Database      string
	Before, After *vschema.Cluster
	// Put writes the vschema to the topology.
	Put func() error
}
