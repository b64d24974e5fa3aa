package backups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file removes what unfinished workflows have left on restored shards, and compares the
// shards.

const (
	// factDriftReported is set once the restore has stopped to report different definitions.
	factDriftReported = "drift_reported"
	// maxReportBytes bounds the details in a result, which the journal keeps only if it is short.
	maxReportBytes = 600
)

// shardsOf returns the restored shards of a keyspace, by its new name.
func (r *restore) shardsOf(keyspace string) (names []string) {
	for _, path := range r.shards() {
		if shard, ok := strings.CutPrefix(path, keyspace+"/"); ok {
			names = append(names, shard)
		}
	}
	return names
}

// repairIndexes completes the global indexes of a keyspace, and sets k.keptIndexes. A failure does
// not stop the restore: the indexes are then dropped, and a control node builds them again.
func (r *restore) repairIndexes(ctx context.Context, k *restoredKeyspace) error {
	archive, err := r.sourceArchive()
	if err != nil {
		return err
	}
	cuts := map[string]*backupv1.Cut{}
	for _, shard := range r.shardsOf(k.name) {
		cuts[shard] = r.cuts[k.name+"/"+shard]
	}
	repaired, err := r.Indexes.RepairRestored(ctx, k.name, archive, cuts)
	// A build can take hours, which a lost connection should not cost.
	for attempt := 1; err != nil && attempt < maxAttempts; attempt++ {
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
		repaired, err = r.Indexes.RepairRestored(ctx, k.name, archive, cuts)
	}
	if err != nil {
		r.work.Note(k.name, "its global indexes will be built again: "+err.Error())
	}
	unproven := slices.Sorted(maps.Keys(repaired.Unproven))
	for _, name := range unproven[:min(len(unproven), maxDatabaseNotes)] {
		r.work.Note(name, "this global index will be built again: "+repaired.Unproven[name].Error())
	}
	k.keptIndexes = repaired.Complete
	return ctx.Err()
}

// removeOrphans drops the helper tables, the index tables other than k.keptIndexes and the plan's
// orphans from a keyspace. It can be repeated.
func (r *restore) removeOrphans(ctx context.Context, k *restoredKeyspace) error {
	orphans := map[*topo.Database][]*backupv1.Orphan{}
	for _, o := range r.plan.GetOrphans() {
		d := k.stored[k.names[backup.OrphanDatabase(o)]]
		if o.GetKeyspace() != k.original || d == nil {
			continue
		}
		if err := r.keepTablesWithRows(ctx, d, o); err != nil {
			return err
		}
		orphans[d] = append(orphans[d], o)
	}
	var paths []string
	for _, shard := range r.shardsOf(k.name) {
		paths = append(paths, k.name+"/"+shard)
	}
	return r.work.Each(ctx, paths, run.Quorum{}, "remove the tables of open workflows",
		func(ctx context.Context, path string) error {
			return r.removeOnShard(ctx, k, strings.TrimPrefix(path, k.name+"/"), orphans)
		})
}

// keepTablesWithRows takes the application's own tables off the list of tables that the restore
// drops for an unfinished workflow. A workflow is recorded before it checks its target, and gives
// up if it finds a table with rows there. So if it had not started, such a table is not its own.
func (r *restore) keepTablesWithRows(ctx context.Context, d *topo.Database, o *backupv1.Orphan) error {
	if o.GetStarted() {
		return nil
	}
	for _, table := range slices.Clone(o.GetDrop()) {
		for _, shard := range r.shardsOf(d.Keyspace) {
			if !d.BelongsOn(shard) {
				continue
			}
			row, err := r.execute(ctx, d.Keyspace, shard, d.DBName,
				"SELECT 1 FROM "+value.Ident(table)+move.NoView+" LIMIT 1")
			if err != nil {
				return err
			}
			if row != "" {
				r.work.Note(d.Name, "table "+table+" stays, because it had rows before "+o.GetWorkflow()+" began")
				o.Drop = slices.DeleteFunc(o.Drop, func(name string) bool { return name == table })
				break
			}
		}
	}
	return nil
}

func (r *restore) removeOnShard(
	ctx context.Context, k *restoredKeyspace, shard string, orphans map[*topo.Database][]*backupv1.Orphan,
) error {
	t, err := r.primary(ctx, k.name, shard, anyStatus)
	if err != nil {
		return err
	}
	guards := map[string]bool{}
	helpers := map[string][]string{} // by name of the database on the server
	// Agents also drop the helper tables of schema changes, but only after the shard has begun to
	// serve.
	if err := (schema.Client{Agents: r.Agents}).QueryPages(ctx,
		shards.Primary{Keyspace: t.GetKeyspace(), Shard: shard, Tablet: t},
		"SELECT table_schema, table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE' AND "+
			flavor.HasPrefixSQL("table_name", "_")+" ORDER BY BINARY table_schema, 2",
		func(row []string) {
			if trash.IsGuardDatabase(row[0]) {
				guards[row[0]] = true
			}
			if slices.Contains(k.keptIndexes[row[0]], row[1]) {
				return
			}
			if reserved.IsGeneratedTable(row[1]) || strings.HasPrefix(row[1], reserved.StagingTablePrefix) {
				helpers[row[0]] = append(helpers[row[0]], row[1])
			}
		}); err != nil {
		return fmt.Errorf("list the helper tables: %w", err)
	}
	// The cut lies in a restore from the trash, which nothing continues on these servers.
	for database := range guards {
		drop := &tabletv1.ExecuteSqlRequest{Sql: new("DROP DATABASE IF EXISTS " + value.Ident(database))}
		if _, err := r.Agents.Agent(t).ExecuteSql(ctx, connect.NewRequest(drop)); err != nil {
			return fmt.Errorf("drop the guard tables in %s: %w", database, err)
		}
	}
	for _, d := range k.stored {
		if !d.BelongsOn(shard) {
			continue
		}
		own := slices.DeleteFunc(helpers[d.DBName], func(name string) bool { return isStray(name, orphans[d]) })
		if err := r.removeInDatabase(ctx, t, d, own, orphans[d]); err != nil {
			return fmt.Errorf("database %s: %w", d.Name, err)
		}
	}
	return nil
}

// isStray reports whether a table is named like the staging table of a materialization that the
// restore does not remove. It then belongs to the application.
func isStray(table string, orphans []*backupv1.Orphan) bool {
	result, isStaging := strings.CutPrefix(table, reserved.StagingTablePrefix)
	isResult := func(name string) bool { return strings.EqualFold(name, result) }
	dropsResult := func(o *backupv1.Orphan) bool { return slices.ContainsFunc(o.GetDrop(), isResult) }
	return isStaging && !slices.ContainsFunc(orphans, dropsResult)
}

// removeInDatabase drops some tables and the orphans of a database on the primary t.
func (r *restore) removeInDatabase(
	ctx context.Context, t *topov1.Tablet, d *topo.Database, tables []string, orphans []*backupv1.Orphan,
) error {
	shard := t.GetShard()
	var statements []string
	for _, o := range orphans {
		if o.GetShard() != "" && o.GetShard() != shard {
			continue
		}
		// This shard was receiving the unsharded tables. It must never be the one that has them.
		if o.GetShard() != "" && o.Since == nil {
			for _, table := range o.GetTruncate() {
				if !d.IsHome(shard) {
					statements = append(statements, "TRUNCATE TABLE "+value.Ident(table)) // it fires no trigger
				}
			}
			continue
		}
		tables = append(tables, o.GetDrop()...)
		for _, table := range o.GetTruncate() {
			// TRUNCATE fails for a parent. No user can replace the table between these statements,
			// because the shard does not serve yet.
			statements = append(statements, "DO (SELECT 1 FROM "+value.Ident(table)+move.NoView+" LIMIT 0)",
				"DELETE FROM "+value.Ident(table))
		}
		for _, object := range o.GetObjects() {
			// The kind becomes SQL, and comes from the storage.
			if slices.Contains([]string{stored.View, stored.Function, stored.Procedure, stored.Event},
				object.GetKind()) {
				statements = append(statements, "DROP "+object.GetKind()+" IF EXISTS "+value.Ident(object.GetName()))
			}
		}
	}
	if len(tables) > 0 {
		// The parents and children of foreign keys can be among the tables in any order.
		drop := "DROP TABLE IF EXISTS " + move.IdentList(slices.Compact(slices.Sorted(slices.Values(tables))))
		statements = append(statements, drop)
	}
	for _, sql := range statements {
		_, err := r.Agents.Agent(t).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{
			Sql: &sql, Database: &d.DBName, SkipForeignKeyChecks: new(true),
		}))
		if err != nil && !errno.Is(err, errno.NoSuchTable) {
			return fmt.Errorf("%.100s: %w", sql, err)
		}
	}
	return nil
}

// checkDefinitions compares the shards of each restored keyspace, and returns a clause for the
// result, which is empty if they agree. A difference that the archive does not explain stops the
// workflow once, so that an operator sees it. resumed is true after that.
func (r *restore) checkDefinitions(ctx context.Context, resumed bool) (string, error) {
	var unexplained, explained []string
	for _, keyspace := range slices.Sorted(maps.Keys(r.keyspaces())) {
		k, err := r.readKeyspace(ctx, keyspace)
		if err != nil {
			return "", err
		}
		for _, original := range slices.Sorted(maps.Keys(k.names)) {
			d := k.stored[k.names[original]]
			if d == nil || !d.IsVisible() {
				continue
			}
			names, err := r.differingObjects(ctx, d)
			if err != nil {
				return "", err
			}
			for _, name := range names {
				if cause := r.plan.GetPartialDdl()[original+"."+name]; cause != "" {
					explained = append(explained,
						fmt.Sprintf("%s.%s (as in the original cluster: %s)", d.Name, name, cause))
				} else {
					unexplained = append(unexplained, d.Name+"."+name)
				}
			}
		}
	}
	accepted := resumed || r.spec.GetAllowDrift()
	if len(unexplained) > 0 && !accepted {
		if err := errors.Join(r.work.Set(factDriftReported, workflow.Flag(true)), r.work.Save(ctx)); err != nil {
			return "", err
		}
		return "", run.Permanent(fmt.Errorf("the restored shards serve, but differ in the definition of %s; "+
			"`pelorus schema diff` prints the repair; to finish with or without it, run `pelorus workflow resume %s` "+
			"or repeat `pelorus up`", prose.List(unexplained, 3), r.work.ID()))
	}
	all := slices.Concat(unexplained, explained)
	if len(all) == 0 {
		return "", nil
	}
	return ", but the shards differ in the definition of " + prose.Clip(prose.List(all, 3), maxReportBytes) +
		"; `pelorus schema diff` prints the repair", nil
}

// differingObjects returns the names of the objects of a database that are not the same on all its
// shards.
func (r *restore) differingObjects(ctx context.Context, d *topo.Database) (names []string, _ error) {
	keyspace := d.Keyspace
	shards := slices.DeleteFunc(r.shardsOf(keyspace), func(shard string) bool { return !d.BelongsOn(shard) })
	if len(shards) < 2 {
		return nil, nil
	}
	// The others are compared with the first, which must therefore not be the home.
	if d.IsHome(shards[0]) {
		slices.Reverse(shards)
	}
	var first schemadiff.Schema
	for i, shard := range shards {
		t, err := r.primary(ctx, keyspace, shard, anyStatus)
		if err != nil {
			return nil, err
		}
		res, err := r.Agents.Definitions(t).ReadDefinitions(ctx,
			connect.NewRequest(&tabletv1.ReadDefinitionsRequest{Database: &d.DBName}))
		if err != nil {
			return nil, fmt.Errorf("read the definitions of %s/%s: %w", keyspace, shard, err)
		}
		current := schema.Defined(res.Msg.GetCurrent())
		if i == 0 {
			first = current
			continue
		}
		// An event that uses no sharded table exists only at the home.
		if d.IsHome(shard) {
			current.Objects = slices.DeleteFunc(current.Objects, func(o schemadiff.Object) bool {
				isSame := func(other schemadiff.Object) bool { return other.Kind == o.Kind && other.Name == o.Name }
				return o.Kind == schemadiff.Event && !slices.ContainsFunc(first.Objects, isSame)
			})
		}
		fl, _, err := flavor.Detect(res.Msg.GetServerVersion())
		if err != nil {
			return nil, err
		}
		changes, err := schemadiff.Diff(current, first,
			parse.Mode{MariaDB: fl.IsMariaDB(), Version: fl.Version().Number()})
		// Diff also fails for equal schemas, if they have unknown syntax or a foreign key without a
		// parent.
		if err != nil {
			names = append(names, differingTexts(current, first)...)
		}
		for _, c := range changes {
			names = append(names, c.Name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names))), nil
}

// differingTexts returns the names of the objects whose CREATE statements differ between two
// schemas.
func differingTexts(a, b schemadiff.Schema) (names []string) {
	type definition struct{ kind, name, text string }
	count := map[definition]int{}
	for _, o := range slices.Concat(a.Objects, b.Objects) {
		d := definition{o.Kind, o.Name, tabledef.StripCounter(o.Create)}
		if o.Kind == schemadiff.Event { // each shard has computed its start time
			d.text = ""
		}
		count[d]++
	}
	for d, n := range count {
		if n == 1 {
			names = append(names, d.name)
		}
	}
	return names
}
