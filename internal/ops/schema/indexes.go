package schema

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// This file makes changes of a schema or vschema treat global indexes as parts of their tables. See
// docs/design/global-indexes.md.

// maxListedTables limits the tables that a warning names.
const maxListedTables = 5

// checkIndexSyntax refuses statements that name an index table.
func checkIndexSyntax(statements []string) error {
	// Every versioned comment counts, because some server runs it.
	mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}
	for _, sql := range statements {
		for _, token := range parse.Lexemes([]byte(sql), mode) {
			if reserved.IsIndexTable(token.Name) {
				return errcode.New(errcode.ForbiddenObject, token.Name)
			}
		}
	}
	return nil
}

// mayHaveIndexes reports whether a keyspace, which may be nil, can have global indexes.
func mayHaveIndexes(db *vschema.Database) bool {
	return db != nil && db.Sharded && len(db.Tables()) > 0
}

// indexedBatch runs a batch one statement at a time, with the work on index tables in between.
type indexedBatch struct {
	*batch
	servers  *indexServers
	vschemas *vschema.Cluster
	// onlyDrops is true if a statement may not run on all shards, or may have run already.
	onlyDrops bool
	// first is the schema before the first statement.
	first constraint.Schema
	// draft predicts the tables before the next statement, because reading them for each would make
	// a long file slow. It is nil if they must be read.
	draft *ddl.Draft
	// tables names those that the statements so far have acted on.
	tables []string
	// changed names the index tables that Apply must announce.
	changed []string
	// created has the names that the statements so far may have given to a table.
	created map[string]bool
}

// newIndexedBatch returns nil if the statements cannot affect a global index. current may be nil.
func (c Client) newIndexedBatch(
	ctx context.Context, b *batch, vschemas *vschema.Cluster, keyspace string, current *catalog.Database,
	onSomeShards bool,
) (*indexedBatch, error) {
	if !mayHaveIndexes(vschemas.Database(keyspace)) {
		return nil, nil
	}
	x := &indexedBatch{
		batch: b, vschemas: vschemas, onlyDrops: onSomeShards || b.call.Retry, created: map[string]bool{},
		servers: &indexServers{Client: c, keyspace: keyspace, database: b.database, source: b.primaries[0]},
	}
	// A canceled reshard can leave its tables on shards that do not serve. The index tables there
	// belong to those copies.
	serving := servingShardNames(vschemas.Database(keyspace))
	if !slices.ContainsFunc(b.primaries, func(p shards.Primary) bool { return slices.Contains(serving, p.Shard) }) {
		x.servers.only = shardsOf(b.primaries)
	}
	if current == nil {
		var err error
		if current, err = x.readCatalog(ctx); err != nil {
			return nil, err
		}
	}
	x.first = schemaOf(vschemas, current)
	x.predictFrom(current)
	return x, nil
}

// readCatalog reads only shards that the batch changes, because the others may be down.
func (x *indexedBatch) readCatalog(ctx context.Context) (*catalog.Database, error) {
	sample := x.primaries[:min(len(x.primaries), fanout.Shards)]
	return x.ReadCatalog(ctx, x.servers.keyspace, shardsOf(sample)...)
}

func shardsOf(primaries []shards.Primary) (names []string) {
	for _, p := range primaries {
		names = append(names, p.Shard)
	}
	return names
}

// predictFrom starts a new draft, unless that would be wrong for some shard.
func (x *indexedBatch) predictFrom(current *catalog.Database) {
	x.draft = nil
	// Events have no bearing on indexes, and most exist on the home shard alone.
	differs := slices.ContainsFunc(current.Drifts(), func(d *catalog.Drift) bool { return d.Kind != "event" })
	if !x.onlyDrops && !differs {
		x.draft = ddl.NewDraft(current, x.first.Mode)
	}
}

func (x *indexedBatch) run(ctx context.Context) {
	for i := 0; i < len(x.statements) && x.isRunning(); i++ {
		if err := x.runStatement(ctx, i); err != nil {
			x.stop(err)
		}
	}
}

// runStatement returns an error if the statement has run on no shard.
func (x *indexedBatch) runStatement(ctx context.Context, i int) error {
	src := []byte(x.statements[i])
	stmt, syntaxErr := parse.Parse(src, x.first.Mode)
	if syntaxErr != nil {
		stmt = nil
	}
	tree := ddl.Of(stmt)
	current, err := x.schemaFor(ctx, tree)
	if err != nil {
		return err
	}
	schema := schemaOf(x.vschemas, current)
	var change *globalindex.Change
	if tree == nil {
		change = globalindex.PlanBypass(schema, x.servers.keyspace, src, stmt)
	} else if change, err = globalindex.PlanDDL(schema, x.servers.keyspace, src, tree); err != nil {
		return err
	}
	if x.onlyDrops {
		change.OnlyDrops()
	}
	// Unknown syntax could do anything to the rows, but is usually a typing mistake. That must not
	// cost a large table its indexes.
	isUnknown := syntaxErr != nil || tree != nil && len(tree.Opaque) > 0
	if isUnknown && len(change.Drop) > 0 {
		if err := x.servers.checkSyntax(ctx, x.statements[i]); err != nil {
			return err
		}
	}

	operation, err := indexddl.Begin(ctx, x.servers, change, x.Log)
	if err != nil {
		return err
	}
	x.runUntil(ctx, i+1)
	x.changed = append(x.changed, operation.End(ctx, !x.hasFailed())...)
	x.tables = append(x.tables, change.Tables...)
	if tree != nil && tree.Verb != "DROP" {
		for _, name := range change.Tables {
			x.created[name] = true
		}
	}

	x.onlyDrops = x.onlyDrops || x.hasFailed()
	// A draft lacks the columns that come from a query.
	fillsTable := tree != nil && tree.Object == "TABLE" && tree.Query != nil
	switch {
	case x.onlyDrops, isUnknown, fillsTable:
		x.draft = nil
	case x.draft != nil && tree != nil:
		x.draft.Apply(src, tree)
	}
	return nil
}

// schemaFor returns the schema before the next statement. tree is nil unless that is DDL.
func (x *indexedBatch) schemaFor(ctx context.Context, tree *parse.DDLStmt) (*catalog.Database, error) {
	if x.draft == nil {
		current, err := x.readCatalog(ctx)
		if err == nil {
			x.predictFrom(current)
		}
		return current, err
	}
	shard := x.draft.Shard
	if x.concernsNoIndexTable(tree) {
		return catalog.Merge(x.servers.keyspace, &shard), nil
	}
	// A control node builds indexes meanwhile, so the index tables are read and not predicted.
	indexTables, err := x.servers.readIndexTables(ctx)
	if err != nil {
		return nil, err
	}
	shard.Tables = maps.Clone(shard.Tables)
	maps.Copy(shard.Tables, indexTables)
	return catalog.Merge(x.servers.keyspace, &shard), nil
}

// concernsNoIndexTable recognizes the bulk of a schema file: CREATE TABLE and DROP TABLE IF EXISTS
// for a table that is absent, and has had no index table.
func (x *indexedBatch) concernsNoIndexTable(tree *parse.DDLStmt) bool {
	if tree == nil || tree.Object != "TABLE" || len(tree.Tables) != 1 {
		return false
	}
	name := tree.Tables[0].Name.Name
	first := x.first.Catalog.Database(x.servers.keyspace)
	hadIndexTables := first.Table(name) != nil || len(first.IndexTablesOf(name)) > 0 || x.created[name]
	return x.draft.Tables[name] == nil && !hadIndexTables
}

// await waits for the indexes that the statements have added or invalidated, and returns warnings.
func (x *indexedBatch) await(ctx context.Context) []string {
	if len(x.tables) == 0 || x.servers.only != nil {
		return nil
	}
	slices.Sort(x.tables)
	return x.awaitIndexes(ctx, x.first, x.vschemas, x.servers.keyspace, slices.Compact(x.tables)...)
}

// awaitIndexes waits for the indexes that the named tables, or all, have come to lack since before.
// It returns a warning if some are still not readable.
func (c Client) awaitIndexes(
	ctx context.Context, before constraint.Schema, vschemas *vschema.Cluster, keyspace string, tables ...string,
) (warnings []string) {
	// The change has ended on all shards, so one of them is enough.
	current, err := c.ReadCatalog(ctx, keyspace, checkedShardNames(vschemas.Database(keyspace))[:1]...)
	if err != nil {
		return []string{fmt.Sprintf("the global indexes of %s were not checked: %v", keyspace, err)}
	}
	unbuilt := globalindex.NewlyUnbuilt(before, schemaOf(vschemas, current), keyspace, tables...)
	if len(unbuilt) == 0 {
		return nil
	}
	outcome := indexbuild.Await(ctx, c.Topo, c.Log, indexbuild.Request{Database: keyspace, Tables: unbuilt})
	if outcome.Pending == "" {
		return nil
	}
	pending := errcode.New(errcode.GlobalIndexPending, prose.List(unbuilt, maxListedTables), outcome.Pending)
	return []string{pending.Error()}
}

// StoreVSchema calls put, which replaces the vschemas from with to, and changes the index tables of
// the keyspace to match. It returns when all gateways use the vschema and the new indexes are
// readable, or else with a warning.
func (c Client) StoreVSchema(
	ctx context.Context, keyspace string, from, to map[string]vschema.Input, put func() error,
) (warnings []string, _ error) {
	old, _ := vschema.NewCluster(from, "", 0) // the caller has reported the problems
	next, _ := vschema.NewCluster(to, "", 0)
	had, has := mayHaveIndexes(old.Database(keyspace)), mayHaveIndexes(next.Database(keyspace))
	putAndFence := func() (unfenced []string, _ error) {
		if err := put(); err != nil {
			return nil, err
		}
		return c.RequireVSchema(ctx, gatewayfence.Between(old, next, keyspace)), nil
	}
	db := next.Database(keyspace)
	if !had && !has || len(db.Shards) == 0 {
		return putAndFence()
	}

	limited, cancel := c.Topo.WithTimeout(ctx, ReadTimeout+time.Duration(len(db.Tables()))*readTimePerTable, 8)
	servers, current, err := c.readForIndexes(limited, db)
	cancel()
	// A vschema must be repairable while servers are down, and can precede the first primary.
	if err != nil {
		c.Log.Info("a control node will adapt the global indexes to the vschema", "keyspace", keyspace, "error", err)
		return putAndFence()
	}
	before := schemaOf(old, current)
	operation, err := indexddl.Begin(ctx, servers, globalindex.PlanNextVSchema(before, keyspace, next), c.Log)
	if err != nil {
		return nil, err
	}
	warnings, err = putAndFence()
	fenced := err == nil && len(warnings) == 0
	changed := operation.End(ctx, fenced)
	if len(changed) > 0 {
		c.announce(ctx, bus.SchemaChange{Database: keyspace, Object: "TABLE", Names: changed})
	}
	// A build would wait for the same gateways as the fence did.
	if !fenced || len(globalindex.NewlyUnbuilt(before, schemaOf(next, current), keyspace)) == 0 {
		return warnings, err
	}
	return c.awaitIndexes(ctx, before, next, keyspace), nil
}

// RequireVSchema raises the fence for a vschema that has been stored. A failure is only a warning,
// because a vschema must be repairable while servers are down.
func (c Client) RequireVSchema(ctx context.Context, change gatewayfence.Change) (warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, gatewayfence.ApplyTimeout)
	defer cancel()
	if err := c.Fence().Require(ctx, change); err != nil {
		return []string{err.Error()}
	}
	return nil
}

// DropIndexesForCutover drops the global indexes whose entries the cutover of an online ALTER TABLE
// invalidates, or its revert. The caller must call swapped after it has tried to swap the tables.
func (c Client) DropIndexesForCutover(
	ctx context.Context, keyspace, sql, sqlMode string, reverts bool,
) (swapped func(), _ error) {
	vschemas, err := c.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	db := vschemas.Database(keyspace)
	if !mayHaveIndexes(db) {
		return func() {}, nil
	}
	servers, current, err := c.readForIndexes(ctx, db)
	if err != nil {
		return nil, err
	}
	schema := schemaOf(vschemas, current)
	schema.Mode = schema.Mode.WithSQLMode(sqlMode)
	// A copy converts values under the statement's sql_mode, as the server would.
	schema.Session.Lenient = !strings.Contains(sqlMode, "STRICT_")
	alter, err := ddl.ParseAlter(sql, schema.Mode)
	if err != nil {
		return nil, err
	}
	var change *globalindex.Change
	if reverts {
		change = globalindex.PlanRevert(schema, keyspace, alter.Stmt)
	} else if change, err = globalindex.PlanDDL(schema, keyspace, []byte(sql), alter.Stmt); err != nil {
		// The declaration was accepted when the migration began, and does no harm.
		change = globalindex.PlanRebuild(schema, keyspace, alter.Table)
	}
	// The attempt can fail, and an agent can finish it later, so no identity is changed here.
	change.OnlyDrops()
	operation, err := indexddl.Begin(ctx, servers, change, c.Log)
	if err != nil {
		return nil, err
	}
	return func() {
		if changed := operation.End(ctx, false); len(changed) > 0 {
			_ = servers.Announce(ctx, changed) // gateways also learn by themselves
		}
	}, nil
}

// readForIndexes returns the servers and the schema of a keyspace.
func (c Client) readForIndexes(ctx context.Context, db *vschema.Database) (*indexServers, *catalog.Database, error) {
	primaries, err := shards.Primaries(ctx, c.Topo, db.Name, nil)
	if err != nil {
		return nil, nil, err
	}
	current, err := c.ReadCatalog(ctx, db.Name, checkedShardNames(db)...)
	if err != nil {
		return nil, nil, err
	}
	return &indexServers{Client: c, keyspace: db.Name, database: current.DBName, source: primaries[0]}, current, nil
}

// indexServers implements indexddl.Servers.
type indexServers struct {
	Client
	keyspace, database string
	// source is the primary to ask if one is enough.
	source shards.Primary
	// only names the shards to use instead of the serving ones.
	only []string
}

// each calls f for the primaries that serve now, which a reshard can change between two steps.
func (s *indexServers) each(ctx context.Context, f func(shards.Primary) error) error {
	primaries, err := shards.Primaries(ctx, s.Topo, s.keyspace, s.only)
	if err != nil {
		return err
	}
	return fanout.All(fanout.Shards, primaries, func(_ int, p shards.Primary) error {
		return f(p)
	})
}

// query sets a deadline, from which the agent derives the statement's lock timeout.
func (s *indexServers) query(ctx context.Context, p shards.Primary, sql string, asOwner bool) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*indexddl.LockTimeout)
	defer cancel()
	return s.ReadColumn(ctx, p, s.database, sql, asOwner)
}

func (s *indexServers) Run(ctx context.Context, steps []globalindex.Step) error {
	return s.each(ctx, func(p shards.Primary) error {
		for _, step := range steps {
			if _, err := s.query(ctx, p, step.SQL, true); step.Check(err) != nil {
				return err
			}
		}
		return nil
	})
}

func (s *indexServers) HasRows(ctx context.Context, check globalindex.Check) (bool, error) {
	var found atomic.Bool
	err := s.each(ctx, func(p shards.Primary) error {
		rows, err := s.query(ctx, p, check.SQL, check.OpensTable)
		if len(rows) > 0 {
			found.Store(true)
		}
		return err
	})
	return found.Load(), err
}

func (s *indexServers) Announce(ctx context.Context, tables []string) error {
	return bus.Announce(ctx, s.Topo,
		bus.SchemaChange{Database: s.keyspace, Object: "TABLE", Names: tables, Succeeded: true})
}

func (s *indexServers) Schema(ctx context.Context) (*catalog.Database, error) {
	tables, err := s.readIndexTables(ctx)
	if err != nil {
		return nil, err
	}
	return catalog.Merge(s.keyspace, &catalog.Shard{Tables: tables}), nil
}

// readIndexTables reads as much of the index tables as catalog.Merge uses. A step ends on all
// shards before the next starts, so one shard's state is at worst one step old.
func (s *indexServers) readIndexTables(ctx context.Context) (map[string]*catalog.Table, error) {
	where := " WHERE TABLE_SCHEMA = " + value.String(s.database) + " AND " +
		flavor.HasPrefixSQL("TABLE_NAME", reserved.IndexTablePrefix)
	tables := map[string]*catalog.Table{}
	err := s.QueryPages(ctx, s.source,
		"SELECT TABLE_NAME, TABLE_COMMENT FROM information_schema.TABLES"+where+" ORDER BY 1",
		func(row []string) { tables[row[0]] = &catalog.Table{Name: row[0], Comment: row[1]} })
	if err != nil || len(tables) == 0 {
		return tables, err
	}
	err = s.QueryPages(ctx, s.source,
		"SELECT TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS"+where+" ORDER BY 1, 2",
		func(row []string) {
			if t := tables[row[0]]; t != nil { // it may have been created meanwhile
				t.Columns = append(t.Columns, catalog.Column{Name: row[1]})
			}
		})
	return tables, err
}

// checkSyntax returns a server's syntax error for a statement, without running it.
func (s *indexServers) checkSyntax(ctx context.Context, sql string) error {
	_, err := s.query(ctx, s.source, "PREPARE syntax_check FROM "+value.String(sql), true)
	if errno.Is(err, errno.Syntax) {
		return err
	}
	return nil
}
