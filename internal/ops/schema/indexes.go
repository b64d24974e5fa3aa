package schema

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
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

func shardsOf(primaries []shards.Primary) (names []string) {
	for _, p := range primaries {
		names = append(names, p.Shard)
	}
	return names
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
	if pending := c.driver().AwaitIndexes(ctx, keyspace, unbuilt); pending != nil {
		return []string{pending.Error()}
	}
	return nil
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
	var putErr error
	fenced := false
	if err := c.driver().ChangeIndexes(ctx, servers, globalindex.PlanNextVSchema(before, keyspace, next), func() bool {
		warnings, putErr = putAndFence()
		fenced = putErr == nil && len(warnings) == 0
		return fenced
	}); err != nil {
		return nil, err
	}
	// A build would wait for the same gateways as the fence did.
	if !fenced || len(globalindex.NewlyUnbuilt(before, schemaOf(next, current), keyspace)) == 0 {
		return warnings, putErr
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

// indexServers implements ddldriver.Servers.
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
		query := func(sql string) (string, error) {
			values, err := s.query(ctx, p, sql, false)
			return strings.Join(values, ""), err
		}
		for _, step := range steps {
			sql, err := step.SQLFor(query)
			if err != nil {
				return err
			}
			if _, err := s.query(ctx, p, sql, true); step.Check(err) != nil {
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

func (s *indexServers) CheckSyntax(ctx context.Context, sql []byte) error {
	_, err := s.query(ctx, s.source, "PREPARE syntax_check FROM "+value.String(string(sql)), true)
	if errno.Is(err, errno.Syntax) {
		return err
	}
	return nil
}
