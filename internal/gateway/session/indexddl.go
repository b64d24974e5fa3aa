package session

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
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

// beginIndexDDL prepares the index tables for q, if that is DDL. Unless it fails, publishDDL must
// follow the statement.
func (s *Session) beginIndexDDL(q *query) error {
	x := ddl.Of(q.tree)
	// The name of a temporary table can be that of a table with global indexes.
	if x == nil || s.shared.Schemas == nil || q.plan.StaysOnPinnedShard() {
		return nil
	}
	database := s.databaseOfDDL(x)
	if db := q.snap.VSchema.Database(database); db == nil || !db.Sharded {
		return nil
	}
	// An operator must be able to repair a selected shard whose schema cannot be read.
	onAllShards := s.back.Route.Scope.Shard == ""
	if err := s.loadDatabase(database, onAllShards); err != nil {
		return err
	}

	before := s.env(s.back.Route.Snapshot()).Schema()
	change, err := globalindex.PlanDDL(before, database, q.sql, x)
	if err != nil {
		return err
	}
	// TRUNCATE would empty a temporary table of that name instead, and report success.
	mayMissTable := x.Verb == "TRUNCATE" && s.back.Tx.MayHaveTemporaryTables()
	if !onAllShards || mayMissTable {
		change.OnlyDrops()
	}
	// Unknown syntax could do anything to the rows, but is usually a typing mistake. That must not
	// cost a large table its indexes.
	if len(x.Opaque) > 0 && len(change.Drop) > 0 {
		if err := s.checkSyntax(q, database); err != nil {
			return err
		}
	}

	operation, err := indexddl.Begin(s.back.WaitContext(), indexServers{s, database}, change, s.log)
	if err != nil {
		return cmp.Or(s.back.Interrupted(), err)
	}
	s.stmt.indexes = indexWork{database: database, operation: operation, before: before}
	if onAllShards {
		s.stmt.indexes.tables = change.Tables
	}
	return nil
}

// checkSyntax returns a server's syntax error for q, without running it.
func (s *Session) checkSyntax(q *query, database string) error {
	to, err := s.back.DescribeTarget(q.snap, &plan.Plan{Fast: &plan.Fast{Database: database}})
	if err != nil {
		return err
	}
	text := s.shared.Prepared.Table.Retain(string(q.sql))
	defer s.shared.Prepared.Table.Release(text)
	if _, _, err := s.back.Describe(to, text); errno.Is(err, errno.Syntax) {
		return err
	}
	return nil
}

// endIndexDDL follows the statement of beginIndexDDL. announcement, which may be nil, is what the
// caller will announce about that statement.
func (s *Session) endIndexDDL(succeeded bool, announcement *bus.SchemaChange) {
	work := &s.stmt.indexes
	if work.operation == nil {
		return
	}
	changed := work.operation.End(s.ctx, succeeded)
	work.operation = nil
	switch {
	case len(changed) == 0:
	case announcement != nil && announcement.Shard == "" && announcement.Database == work.database:
		announcement.Names = append(announcement.Names, changed...) // this saves a round through etcd
	default:
		_ = indexServers{s, work.database}.Announce(s.ctx, changed) // gateways also learn by themselves
	}
}

// storeVSchema stores a vschema, and changes the index tables to match it.
func (s *Session) storeVSchema(c VSchemaChange) error {
	isSharded := c.Before.Database(c.Database).Sharded || c.After.Database(c.Database).Sharded
	if !isSharded || s.shared.Schemas == nil {
		_, err := s.putVSchema(c)
		return err
	}
	if err := s.loadDatabase(c.Database, true); err != nil {
		return err
	}
	before := constraint.Schema{VSchema: c.Before, Catalog: s.shared.Targets.Current().Catalog}
	change := globalindex.PlanNextVSchema(before, c.Database, c.After)
	operation, err := indexddl.Begin(s.back.WaitContext(), indexServers{s, c.Database}, change, s.log)
	if err != nil {
		return cmp.Or(s.back.Interrupted(), err)
	}
	s.stmt.indexes = indexWork{database: c.Database, operation: operation, before: before, vschemas: c.After}
	for _, t := range c.After.Database(c.Database).Tables() {
		s.stmt.indexes.tables = append(s.stmt.indexes.tables, t.Name)
	}
	fenced, err := s.putVSchema(c)
	s.endIndexDDL(fenced, nil)
	return err
}

// putVSchema writes a vschema to the topology, and reports whether all gateways use it. If they may
// not, the statement gets a warning.
func (s *Session) putVSchema(c VSchemaChange) (fenced bool, _ error) {
	if err := c.Put(); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(s.back.WaitContext(), gatewayfence.ApplyTimeout)
	defer cancel()
	err := s.requireVSchemas(ctx, gatewayfence.Between(c.Before, c.After, c.Database))
	if err != nil {
		s.AddWarnings([]backend.Warning{warningOf(err)})
	}
	return err == nil, nil
}

// awaitIndexes waits until the indexes that the running statement has added or invalidated are
// readable. The statement has succeeded and was announced, so whatever ends the wait early, even
// KILL, only causes a warning.
func (s *Session) awaitIndexes() []backend.Warning {
	work := &s.stmt.indexes
	if len(work.tables) == 0 {
		return nil
	}
	// The database has become idle during an online schema change. Without its new schema, the
	// statement merely does not wait.
	if s.shared.Schemas != nil {
		_ = s.loadDatabase(work.database, false)
	}
	after := s.env(s.shared.Targets.Current()).Schema()
	after.VSchema = cmp.Or(work.vschemas, after.VSchema)
	tables := globalindex.NewlyUnbuilt(work.before, after, work.database, work.tables...)
	if len(tables) == 0 {
		return nil
	}

	// With autocommit off, the session counts as in a transaction after DDL, which has committed.
	if isDDL := work.vschemas == nil; isDDL && !s.back.Tx.Locked() {
		_ = s.back.Commit() // there is nothing to lose
	}
	var reason string
	switch {
	case s.back.Tx.OnServers(): // the build would wait for this session
		reason = "the session holds table locks or has an open transaction"
	case work.lacksEtcd || !s.hasControlNode():
		reason = "no control node is reachable"
	default:
		reason = s.awaitIndexBuild(work.database, tables...).Pending
	}
	if reason == "" {
		return nil
	}
	if s.back.Interrupted() != nil {
		reason = "the wait was interrupted, and the build goes on"
	}
	pending := errcode.New(errcode.GlobalIndexPending, prose.List(tables, maxListedTables), reason)
	return []backend.Warning{warningOf(pending)}
}

// hasControlNode reports whether a control node is registered. A call would need seconds to find
// that there is none.
func (s *Session) hasControlNode() bool {
	ctx, cancel := s.shared.Topo.WithTimeout(s.back.WaitContext(), topoTimeout, 1)
	defer cancel()
	nodes, _ := s.shared.Topo.Nodes(ctx) // without etcd, none is reachable
	return len(nodes) > 0
}

// bypassedIndexes returns the name of a table whose global indexes st may leave incomplete, or "".
// A write to a selected shard is not analyzed, and so claims no entries.
func (s *Session) bypassedIndexes(st *statement) string {
	if s.back.Route.Scope.Shard == "" || st.plan.Class != plan.Write {
		return ""
	}
	for _, need := range st.plan.Needs {
		db := st.snap.VSchema.Database(need.Database)
		if need.AnyOf != grant.Insert && need.AnyOf != grant.Update || db == nil {
			continue
		}
		t := db.Table(need.Table)
		if t == nil {
			continue
		}
		for _, index := range s.env(st.snap).GlobalIndexes(t) {
			if s.parse(st.text) != nil || mayNeedEntries(st.tree, index) {
				return t.String()
			}
		}
	}
	return ""
}

// mayNeedEntries reports whether a write can add a row or change a column that an index watches.
func mayNeedEntries(stmt parse.Statement, index *globalindex.Index) bool {
	update, isUpdate := stmt.(*parse.UpdateStmt)
	if !isUpdate {
		return true
	}
	return slices.ContainsFunc(index.Watched, func(at int) bool {
		column := &index.Def.Columns[at]
		isAssigned := slices.ContainsFunc(update.Set, func(a parse.Assignment) bool {
			return strings.EqualFold(a.Column.Name.Name, column.Name)
		})
		return isAssigned || column.Generated != "" || column.OnUpdate != ""
	})
}

// warningOf returns an error of the gateway as a warning.
func warningOf(err error) backend.Warning {
	my := toMySQLError(err)
	return backend.Warning{Level: "Warning", Code: my.Errno, Text: my.Message}
}

// indexServers implements indexddl.Servers.
type indexServers struct {
	s        *Session
	database string
}

func (x indexServers) Run(ctx context.Context, steps []globalindex.Step) error {
	return x.s.back.RunIndexSteps(ctx, x.database, steps)
}

func (x indexServers) HasRows(ctx context.Context, check globalindex.Check) (bool, error) {
	return x.s.back.HasRows(ctx, x.database, check)
}

func (x indexServers) Announce(ctx context.Context, tables []string) error {
	return x.s.shared.Schemas.Changed(ctx,
		bus.SchemaChange{Database: x.database, Object: "TABLE", Names: tables, Succeeded: true})
}

func (x indexServers) Schema(context.Context) (*catalog.Database, error) {
	// The database becomes idle during a long statement, and its catalog then stays as it was.
	err := x.s.loadDatabase(x.database, false)
	return x.s.shared.Targets.Current().Catalog.Database(x.database), err
}
