package movement

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file has what a reshard does to whole databases other than the keyspace's first. It creates
// them on the targets, and so may drop them there. See docs/design/reshard-databases.md.

// databaseSet holds names of databases on the servers. They are in lower case, as in a
// copier.DDLLog. The nil set stands for all databases.
type databaseSet map[string]bool

func (s databaseSet) add(dbName string) {
	if s != nil {
		s[strings.ToLower(dbName)] = true
	}
}

func (s databaseSet) hasName(dbName string) bool { return s == nil || s[strings.ToLower(dbName)] }

func (s databaseSet) has(part *reshardv1.Movement) bool {
	return s.hasName(part.GetSources()[0].GetDatabase())
}

func (s databaseSet) isEmpty() bool { return s != nil && len(s) == 0 }

// furtherParts returns the parts of those further databases of m that are in the set.
func (s databaseSet) furtherParts(m *reshardv1.Movement) []*reshardv1.Movement {
	if s == nil {
		return move.Parts(m)[1:]
	}
	var parts []*reshardv1.Movement
	for _, d := range m.GetDatabases() {
		if s.hasName(d.GetDbName()) {
			parts = append(parts, move.PartOf(m, d))
		}
	}
	return parts
}

// isCompact reports whether a part of m is a compact database.
func isCompact(m, part *reshardv1.Movement) bool {
	d := move.FindDatabase(m, move.SourceDatabase(part))
	return d != nil && !d.GetSpread()
}

// FurtherDatabases returns the databases that a reshard must move besides the first, by name. They
// are all spread ones, and the compact ones whose homes it involves. One that is still being
// created may not be on the servers yet. An import keeps the databases with which it began.
func (d Deps) FurtherDatabases(ctx context.Context, m *reshardv1.Movement) (map[string]*topo.ResolvedDatabase, error) {
	if move.Imports(m) {
		return d.importedDatabases(ctx, m)
	}
	if !move.Reshards(m) {
		return nil, nil
	}
	all, err := d.Topo.Databases(ctx, m.GetSources()[0].GetKeyspace())
	if err != nil {
		return nil, err
	}
	ranges, err := move.KeyRanges(m.GetSources())
	if err != nil {
		return nil, err
	}
	found := map[string]*topo.ResolvedDatabase{}
	for _, db := range all {
		if db.IsFirst() || isDropping(db) {
			continue
		}
		resolved := db.Resolve(nil)
		hasHome := func(keys vindex.KeyRange) bool { return keys.Contains(db.Home()) }
		if resolved.Spread || slices.ContainsFunc(ranges, hasHome) {
			found[db.Name] = resolved
		}
	}
	return found, nil
}

// importedDatabases is FurtherDatabases for an import.
func (d Deps) importedDatabases(ctx context.Context, m *reshardv1.Movement) (map[string]*topo.ResolvedDatabase, error) {
	if len(m.GetDatabases()) == 0 {
		return nil, nil
	}
	keyspace, _, _ := strings.Cut(m.GetWorkflow(), ".")
	all, err := d.Topo.Databases(ctx, keyspace)
	if err != nil {
		return nil, err
	}
	found := map[string]*topo.ResolvedDatabase{}
	for _, db := range all {
		if move.FindDatabase(m, db.Name) != nil {
			found[db.Name] = db.Resolve(nil)
		}
	}
	for _, moved := range m.GetDatabases() {
		// The adapter would drop the copy of a changed database, and that may be the source's.
		if db := found[moved.GetName()]; db == nil || !sameDatabase(moved, NewMovedDatabase(db)) {
			return nil, run.Refused("database %s was dropped, moved or spread during import %s", moved.GetName(),
				m.GetWorkflow())
		}
	}
	return found, nil
}

// addDroppedDatabases gives a reshard that is about to be reversed an entry for each database that
// is being dropped. The stopped sources may still have it, and only the shards that serve next will
// finish the statement. An entry without an ID makes the adapter drop that copy.
func (j *Job) addDroppedDatabases(ctx context.Context, m *reshardv1.Movement) error {
	if !move.Reshards(m) {
		return nil
	}
	all, err := j.Topo.Databases(ctx, m.GetSources()[0].GetKeyspace())
	for _, db := range all {
		if db.IsFirst() || !isDropping(db) || move.FindDatabase(m, db.Name) != nil {
			continue
		}
		d := NewMovedDatabase(db.Resolve(nil))
		d.Id = nil
		if len(move.PartOf(m, d).GetSources()) > 0 {
			move.AddDatabase(m, d)
		}
	}
	return err
}

func isDropping(db *topo.Database) bool {
	return db.Record.GetState() == topov1.DatabaseState_DATABASE_STATE_DROPPING
}

// NewMovedDatabase returns the entry for a database in a movement, without tables.
func NewMovedDatabase(db *topo.ResolvedDatabase) *reshardv1.MovedDatabase {
	return &reshardv1.MovedDatabase{
		Name: new(db.Name), DbName: new(db.DBName), Id: new(db.Record.GetId()), Home: db.Home(), Spread: new(db.Spread),
	}
}

// sameDatabase reports whether two entries describe the same database on the same shards.
func sameDatabase(a, b *reshardv1.MovedDatabase) bool {
	sameShards := a.GetSpread() == b.GetSpread() && bytes.Equal(a.GetHome(), b.GetHome())
	return a.GetId() == b.GetId() && sameShards
}

// NewDatabases returns entries for those results of FurtherDatabases that m lacks, sorted by name.
// It omits the ones that their sources do not have. obstacles has the ones that cannot join, by
// name.
func (j *Job) NewDatabases(
	ctx context.Context, m *reshardv1.Movement, wanted map[string]*topo.ResolvedDatabase,
) (list []*reshardv1.MovedDatabase, obstacles map[string]error, _ error) {
	var parts []*reshardv1.Movement
	var candidates []*reshardv1.MovedDatabase
	for _, name := range sortedNames(wanted) {
		if move.FindDatabase(m, name) == nil {
			d := NewMovedDatabase(wanted[name])
			candidates = append(candidates, d)
			parts = append(parts, move.PartOf(m, d))
		}
	}
	if len(parts) == 0 {
		return nil, nil, nil
	}
	present, err := j.readCollations(ctx, m, parts)
	if err != nil {
		return nil, nil, err
	}
	obstacles = map[string]error{}
	for i, part := range parts {
		name := candidates[i].GetName()
		if !slices.ContainsFunc(part.GetSources(), present.has) {
			continue
		}
		var existing []*reshardv1.MovementEnd
		for _, e := range part.GetTargets() {
			if present.has(e) {
				existing = append(existing, e)
			}
		}
		switch obstacle := j.checkNoTables(ctx, existing...); {
		case obstacle == nil:
			list = append(list, candidates[i])
		case run.IsPermanent(obstacle):
			obstacles[name] = obstacle
		default:
			return nil, nil, obstacle
		}
	}
	return list, obstacles, nil
}

// checkNoTables returns an Obstacle if a database has tables on any of its targets. The workflow
// would later take them for its own.
func (j *Job) checkNoTables(ctx context.Context, targets ...*reshardv1.MovementEnd) error {
	if len(targets) == 0 {
		return nil
	}
	rows, err := j.queryEach(ctx, targets, "SELECT table_name FROM information_schema.tables WHERE table_schema = "+
		value.String(targets[0].GetDatabase())+" ORDER BY 1")
	if err != nil {
		return err
	}
	var occupied []string
	for i, e := range targets {
		if len(rows[i]) > 0 {
			occupied = append(occupied, shardPath(e.GetKeyspace(), e.GetShard()))
		}
	}
	if len(occupied) == 0 {
		return nil
	}
	const maxNamed = 16
	problem := prose.List(occupied, maxNamed) + " already " + prose.Pick(len(occupied), "has", "have") + " tables in it"
	return preflight.Obstacle("database "+move.DatabaseOf(targets[0]), problem, "drop the database there")
}

// queryEach runs a query through the agent of each shard's primary, and returns the rows by shard.
// The stream account sees only the databases that it has been granted. See PagedAdminQuery.
func (j *Job) queryEach(ctx context.Context, ends []*reshardv1.MovementEnd, sql string) ([][][]string, error) {
	rows := make([][][]string, len(ends))
	find := j.Finder(len(ends))
	return rows, cmp.Or(shards.ForEach(ctx, len(ends), func(i int) error {
		p, err := find(ctx, ends[i].GetKeyspace(), ends[i].GetShard())
		if err != nil {
			return err
		}
		if rows[i], err = j.pagedAdminQuery(ctx, p, schemaPageRows)(sql); err != nil {
			return fmt.Errorf("read the schema of %s: %w", p.Path(), err)
		}
		return nil
	})...)
}

// forEachDatabaseSQL returns the union of a query for the databases of some parts. The query must
// end where it needs the name. Of a list with IN, MariaDB may find only one of two names that
// differ in case.
func forEachDatabaseSQL(query string, parts []*reshardv1.Movement) string {
	queries := make([]string, len(parts))
	for i, part := range parts {
		queries[i] = query + value.String(part.GetSources()[0].GetDatabase())
	}
	return strings.Join(queries, " UNION ALL ")
}

// collations maps a shard and the name of a database on it to the database's default collation.
type collations map[[2]string]string

func (c collations) of(e *reshardv1.MovementEnd) string {
	return c[[2]string{e.GetShard(), e.GetDatabase()}]
}

// has reports whether the shard of e has its database.
func (c collations) has(e *reshardv1.MovementEnd) bool { return c.of(e) != "" }

// readCollations lists the databases on the sources and targets of some parts of m.
func (j *Job) readCollations(
	ctx context.Context, m *reshardv1.Movement, parts []*reshardv1.Movement,
) (collations, error) {
	involved := map[string]bool{}
	for _, part := range parts {
		for _, e := range slices.Concat(part.GetSources(), part.GetTargets()) {
			involved[e.GetShard()] = true
		}
	}
	shards := slices.DeleteFunc(slices.Concat(m.GetSources(), m.GetTargets()), func(e *reshardv1.MovementEnd) bool {
		return !involved[e.GetShard()]
	})
	sql := "SELECT schema_name, default_collation_name FROM information_schema.schemata"
	// MariaDB reads a file for each database that the condition admits.
	if len(parts) <= maxPartsReadSingly {
		sql = forEachDatabaseSQL(sql+" WHERE schema_name = ", parts)
	}
	found, err := j.queryEach(ctx, shards, sql+" ORDER BY 1")
	out := collations{}
	for i, rows := range found {
		for _, row := range rows {
			out[[2]string{shards[i].GetShard(), row[0]}] = row[1]
		}
	}
	return out, err
}

// syncDatabases creates the databases of some further parts on their targets, or gives them the
// default collation of the source. It skips one that the source has dropped. m must be the movement
// at the given revision.
func (j *Job) syncDatabases(
	ctx context.Context, m *reshardv1.Movement, revision int64, parts []*reshardv1.Movement,
) error {
	// Both sides of an import have its databases throughout.
	if len(parts) == 0 || move.Imports(m) {
		return nil
	}
	present, err := j.readCollations(ctx, m, parts)
	if err != nil {
		return err
	}
	options := make([]*string, len(parts))
	lacks := func(e *reshardv1.MovementEnd) bool { return !present.has(e) }
	if err := cmp.Or(ForEachPart(ctx, parts, func(i int) (err error) {
		source := parts[i].GetSources()[0]
		if present.has(source) && slices.ContainsFunc(parts[i].GetTargets(), lacks) {
			options[i], err = j.databaseOptions(ctx, source)
		}
		return err
	})...); err != nil {
		return err
	}
	find := j.Finder(len(m.GetTargets()))
	return cmp.Or(shards.ForEach(ctx, len(m.GetTargets()), func(at int) error {
		var requests []*tabletv1.ApplyObjectsRequest
		for i, part := range parts {
			e := move.EndOn(part.GetTargets(), m.GetTargets()[at])
			switch want := present.of(part.GetSources()[0]); {
			case e == nil, want == "", want == present.of(e):
			case present.has(e):
				requests = append(requests, &tabletv1.ApplyObjectsRequest{Database: e.Database, Collation: &want})
			case options[i] != nil:
				create := &tabletv1.ApplyObjectsRequest{Database: e.Database, CreateDatabase: options[i]}
				requests = append(requests, create)
			}
		}
		return j.applyOn(ctx, find, m.GetTargets()[at], revision, requests)
	})...)
}

// applyOn is applyObjects for the primary of a shard.
func (j *Job) applyOn(
	ctx context.Context, find shards.PrimaryFinder, e *reshardv1.MovementEnd, revision int64,
	requests []*tabletv1.ApplyObjectsRequest,
) error {
	if len(requests) == 0 {
		return nil
	}
	p, err := find(ctx, e.GetKeyspace(), e.GetShard())
	if err != nil {
		return err
	}
	if err := j.applyObjects(ctx, p, revision, requests); err != nil {
		return fmt.Errorf("change the databases of %s: %w", p.Path(), err)
	}
	return nil
}

// databaseOptions returns ApplyObjectsRequest.create_database for the database of a source, or nil
// if that has been dropped.
func (j *Job) databaseOptions(ctx context.Context, source *reshardv1.MovementEnd) (*string, error) {
	p, err := j.Primary(ctx, source.GetKeyspace(), source.GetShard())
	if err != nil {
		return nil, err
	}
	name := value.Ident(source.GetDatabase())
	rows, err := j.AdminQuery(ctx, p, "SHOW CREATE DATABASE "+name)
	if errno.Is(err, errno.NoSuchDatabase) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	// Without sql_quote_show_create, the server quotes only the names that need it.
	for _, printed := range []string{name, source.GetDatabase()} {
		if options, ok := strings.CutPrefix(rows[0][1], "CREATE DATABASE "+printed); ok {
			return &options, nil
		}
	}
	return nil, fmt.Errorf("read the options of database %s: unexpected definition %.100q", name, rows[0][1])
}

// dropRequests returns the requests that drop the databases of some parts on one target.
func dropRequests(parts []*reshardv1.Movement, target *reshardv1.MovementEnd) []*tabletv1.ApplyObjectsRequest {
	return requestsFor(parts, (*reshardv1.Movement).GetTargets, target,
		func(*reshardv1.Movement) *tabletv1.ApplyObjectsRequest {
			return &tabletv1.ApplyObjectsRequest{DropDatabase: new(true)}
		})
}

// dropFurtherDatabases drops all further databases on the shards that do not serve them. It only
// empties those of an import, which may have existed before.
func (j *Job) dropFurtherDatabases(ctx context.Context, w *run.Work) error {
	m, revision, err := j.Movement(ctx)
	if len(m.GetDatabases()) == 0 || err != nil {
		return err
	}
	parts := move.Parts(m)[1:]
	return j.Cleanup(shards.WithProgress(ctx, w.Progress), w, m.GetTargets(), "drop the other databases",
		func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			if !move.Imports(m) {
				return j.applyObjects(ctx, p, revision, dropRequests(parts, m.GetTargets()[at]))
			}
			for _, part := range parts {
				if e := move.EndOn(part.GetTargets(), m.GetTargets()[at]); e != nil {
					if err := applier.RemoveTables(ctx, conn, e.GetDatabase(), TableNames(part), nil); err != nil {
						return err
					}
					w.Progress()
				}
			}
			return j.applyObjects(ctx, p, revision, requestsFor(parts, (*reshardv1.Movement).GetTargets,
				m.GetTargets()[at], func(part *reshardv1.Movement) *tabletv1.ApplyObjectsRequest {
					return &tabletv1.ApplyObjectsRequest{Drop: recorded(part, createdByWorkflow)}
				}))
		})
}
