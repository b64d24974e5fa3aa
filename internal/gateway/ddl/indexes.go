package ddl

import (
	"cmp"
	"context"

	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file makes DDL treat global indexes as parts of their tables. See
// docs/design/global-indexes.md.

// indexWork is what the running statement has yet to do for global indexes.
type indexWork struct {
	database string
	// tables are those whose new indexes the statement waits for, if it succeeds.
	tables []string
	before constraint.Schema
	// vschemas is the result of ALTER VSCHEMA, which the gateway's snapshot may not have yet.
	vschemas *vschema.Cluster
	// lacksEtcd is true if the statement could not be announced, so no control node can be asked.
	lacksEtcd bool
}

// VSchemaChange is a new vschema of a database that has passed its checks.
type VSchemaChange struct {
	Database      string
	Before, After *vschema.Cluster
	// Put writes the vschema to the topology.
	Put func() error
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
	var putErr error
	err := r.cfg.Driver.ChangeIndexes(r.back.WaitContext(), indexServers{r, c.Database}, change, func() (fenced bool) {
		fenced, putErr = r.putVSchema(c)
		return fenced
	})
	if err != nil {
		return cmp.Or(r.back.Interrupted(), err)
	}
	r.stmt.indexes = indexWork{database: c.Database, before: before, vschemas: c.After}
	for _, t := range c.After.Database(c.Database).Tables() {
		r.stmt.indexes.tables = append(r.stmt.indexes.tables, t.Name)
	}
	return putErr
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
	var pending error
	switch {
	case r.back.Tx.OnServers(): // the build would wait for this session
		pending = ddldriver.IndexesPending(tables, "the session holds table locks or has an open transaction")
	// An interruption also ends the search for a control node.
	case work.lacksEtcd || !r.meta.HasControlNode() && r.back.Interrupted() == nil:
		pending = ddldriver.IndexesPending(tables, "no control node is reachable")
	default:
		r.back.LeaveFence() // the build would wait for it
		defer r.session.KillOnHangUp()()
		pending = r.cfg.Driver.AwaitIndexes(r.back.WaitContext(), work.database, tables)
	}
	if pending == nil {
		return nil
	}
	return []backend.Warning{backend.WarningOf(pending)}
}

// indexServers implements ddldriver.Servers.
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

func (x indexServers) CheckSyntax(_ context.Context, sql []byte) error {
	r := x.r
	to, err := r.back.DescribeTarget(r.back.Route.Snapshot(), &plan.Plan{Fast: &plan.Fast{Database: x.database}})
	if err != nil {
		return err
	}
	text := r.cfg.Prepared.Table.Retain(string(sql))
	defer r.cfg.Prepared.Table.Release(text)
	if _, _, err := r.back.Describe(to, text); errno.Is(err, errno.Syntax) {
		return err
	}
	return nil
}
