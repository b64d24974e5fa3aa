package movement

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/copier"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file has the part of TableAdapter that concerns the further databases of a reshard.

// maxStaleTables is about the number of tables of further databases that are copied again at once.
// Each is in the progress that a stream saves with every commit.
const maxStaleTables = 500

// databasesOutdated is Outdated for the further databases.
func (a TableAdapter) databasesOutdated(ctx context.Context, m *reshardv1.Movement) (bool, error) {
	wanted, err := a.Job.FurtherDatabases(ctx, m)
	if len(wanted)+len(m.GetDatabases()) == 0 || err != nil {
		return false, err
	}
	if len(wanted) != len(m.GetDatabases()) || len(leavingDatabases(m, wanted)) > 0 {
		return true, nil
	}
	obstacles := map[string]string{}
	work, err := a.furtherChanges(ctx, m, nil, wanted, nil, obstacles)
	return len(work)+len(obstacles) > 0, err
}

// leavingDatabases returns the names of the further databases that were dropped or spread. One that
// was spread, or created again, joins anew.
func leavingDatabases(m *reshardv1.Movement, wanted map[string]*topo.ResolvedDatabase) (names []string) {
	for _, d := range m.GetDatabases() {
		if db := wanted[d.GetName()]; db == nil || !sameDatabase(d, NewMovedDatabase(db)) {
			names = append(names, d.GetName())
		}
	}
	return names
}

// adaptDatabases removes and adds further databases, updates s.Movement and stale, and returns the
// work on their tables.
func (a TableAdapter) adaptDatabases(
	ctx context.Context, fence []topo.Cmp, s *Sessions, stale Staleness, wanted map[string]*topo.ResolvedDatabase,
	scope databaseSet, pass *adaptPass,
) ([]partChanges, error) {
	if pass.hadNoDatabases {
		return nil, nil
	}
	m := s.Movement
	var err error
	if leaving := leavingDatabases(m, wanted); len(leaving) > 0 {
		for _, name := range leaving {
			part := move.PartOf(m, move.FindDatabase(m, name))
			for _, table := range TableNames(part) {
				delete(stale.Suspended, move.TableID(part, table))
				delete(stale.Recopying, move.TableID(part, table))
			}
		}
		if m, err = a.removeDatabases(ctx, fence, leaving, wanted); err != nil {
			return nil, err
		}
		if err := s.setMovement(m); err != nil {
			return nil, err
		}
	}
	// Each change restarts the streams, which aborts an index build that may take hours. Most
	// scratch databases will be gone by then anyway.
	if stale.Copying {
		pass.deferred = true
		return nil, nil
	}
	joining, obstacles, err := a.Job.NewDatabases(ctx, m, wanted)
	if err != nil {
		return nil, err
	}
	for name, obstacle := range obstacles {
		pass.obstacles[move.DatabaseID(name)] = Cause(obstacle)
	}
	if len(joining) > 0 {
		// The targets could not answer a replica read of the database yet.
		reason := "database " + joining[0].GetName() + " must be copied"
		if m, err = a.update(ctx, fence, reason, nil, func(m *reshardv1.Movement) {
			for _, d := range joining {
				move.AddDatabase(m, d)
			}
		}); err != nil {
			return nil, err
		}
		if err := s.setMovement(m); err != nil {
			return nil, err
		}
		var empty []partChanges
		for _, d := range joining {
			scope.add(d.GetDbName())
			empty = append(empty, partChanges{part: move.PartOf(m, d)})
		}
		if err := a.createDatabases(ctx, empty); err != nil {
			return nil, err
		}
	}
	work, err := a.furtherChanges(ctx, m, stale.Suspended, wanted, scope, pass.obstacles)
	// A database is not divided, so that its foreign keys can be checked.
	room := maxStaleTables - len(stale.Recopying)
	for i, p := range work {
		if room <= 0 {
			pass.deferred = true
			return work[:i], err
		}
		room -= len(p.tables)
	}
	return work, err
}

// setMovement replaces the movement of s with a later one that has the same shards.
func (s *Sessions) setMovement(m *reshardv1.Movement) (err error) {
	s.Movement = m
	s.sourcesOf, err = move.StreamsInto(m)
	return err
}

// removeDatabases drops further databases on the targets and removes them from the movement, which
// it returns.
func (a TableAdapter) removeDatabases(
	ctx context.Context, fence []topo.Cmp, names []string, wanted map[string]*topo.ResolvedDatabase,
) (*reshardv1.Movement, error) {
	staleReason := ""
	for _, name := range names {
		if wanted[name] != nil { // clients can read it
			staleReason = "database " + name + " must be copied again"
		}
	}
	// The entries stay until their copies are gone, so that a cancel finds those. Without its ID,
	// an entry matches no database, and so leaves in the next pass if this one is interrupted.
	if _, err := a.update(ctx, fence, staleReason, nil, func(m *reshardv1.Movement) {
		for _, name := range names {
			d := move.FindDatabase(m, name)
			d.Id = nil
			d.Tables = nil
			d.Objects = nil
		}
	}); err != nil {
		return nil, err
	}
	m, revision, err := a.Job.Topo.Movement(ctx, a.Job.ID)
	if err != nil {
		return nil, err
	}
	var parts []*reshardv1.Movement
	for _, name := range names {
		parts = append(parts, move.PartOf(m, move.FindDatabase(m, name)))
	}
	find := a.Job.Finder(len(m.GetTargets()))
	if err := cmp.Or(shards.ForEach(ctx, len(m.GetTargets()), func(at int) error {
		e := m.GetTargets()[at]
		return a.Job.applyOn(ctx, find, e, revision, dropRequests(parts, e))
	})...); err != nil {
		return nil, err
	}
	return a.update(ctx, fence, "", nil, func(m *reshardv1.Movement) {
		for _, name := range names {
			move.RemoveDatabase(m, name)
		}
	})
}

// createDatabases creates the further databases among some parts on the targets that lack them.
func (a TableAdapter) createDatabases(ctx context.Context, work []partChanges) error {
	var parts []*reshardv1.Movement
	for _, p := range work {
		if move.IsFurtherPart(p.part) {
			parts = append(parts, p.part)
		}
	}
	if len(parts) == 0 {
		return nil
	}
	m, revision, err := a.Job.Topo.Movement(ctx, a.Job.ID)
	if err != nil {
		return err
	}
	return a.Job.syncDatabases(ctx, m, revision, parts)
}

// furtherChanges lists the tables of further databases that need work. It looks for new tables only
// in scope. Every further database of m must be in wanted.
func (a TableAdapter) furtherChanges(
	ctx context.Context, m *reshardv1.Movement, suspended map[string]string,
	wanted map[string]*topo.ResolvedDatabase, scope databaseSet, obstacles map[string]string,
) ([]partChanges, error) {
	parts := move.Parts(m)[1:]
	inScope := slices.DeleteFunc(slices.Clone(parts), func(part *reshardv1.Movement) bool { return !scope.has(part) })
	joining, err := a.Job.unmovedFurtherTables(ctx, m, inScope)
	if err != nil {
		return nil, err
	}
	var work []partChanges
	for _, part := range parts {
		name := move.SourceDatabase(part)
		// The tables of a compact database have no placements that could change.
		if !wanted[name].Spread && len(suspended)+len(joining[name]) == 0 {
			continue
		}
		db, err := NewDatabase(wanted[name])
		if err != nil {
			obstacles[move.DatabaseID(name)] = Cause(err)
			continue
		}
		p := partChanges{part: part, source: db, target: db}
		if move.Imports(m) {
			p.source, p.target = db.ImportSides(part)
		}
		p.list(suspended, joining[name])
		if len(p.tables) > 0 {
			work = append(work, p)
		}
	}
	return work, nil
}

// baseTablesSQL is a query for forEachDatabaseSQL.
const baseTablesSQL = "SELECT table_schema, table_name FROM information_schema.tables " +
	"WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') AND table_schema = "

// unmovedFurtherTables is UnmovedTables for some further parts on all their sources, by database.
func (j *Job) unmovedFurtherTables(
	ctx context.Context, m *reshardv1.Movement, parts []*reshardv1.Movement,
) (map[string][]string, error) {
	bySource := map[string][]*reshardv1.Movement{}
	for _, part := range parts {
		for _, e := range part.GetSources() {
			bySource[e.GetShard()] = append(bySource[e.GetShard()], part)
		}
	}
	var mu sync.Mutex
	found := map[string][]string{}
	err := cmp.Or(shards.ForEach(ctx, len(m.GetSources()), func(at int) error {
		source := m.GetSources()[at : at+1]
		suspects, err := j.withOtherTables(ctx, source, bySource[source[0].GetShard()])
		if err != nil {
			return err
		}
		for batch := range slices.Chunk(suspects, maxPartsReadSingly) {
			known := map[string]map[string]bool{}
			names := map[string]string{}
			for _, part := range batch {
				dbName := part.GetSources()[0].GetDatabase()
				known[dbName] = move.NameSet(TableNames(part))
				names[dbName] = move.SourceDatabase(part)
			}
			rows, err := j.queryEach(ctx, source, forEachDatabaseSQL(baseTablesSQL, batch)+" ORDER BY 1, 2")
			if err != nil {
				return err
			}
			mu.Lock()
			for _, row := range rows[0] {
				dbName, table := row[0], row[1]
				if tables, isAsked := known[dbName]; isAsked && !tables[table] && !staysBehind(m, table) {
					found[names[dbName]] = append(found[names[dbName]], table)
				}
			}
			mu.Unlock()
		}
		return nil
	})...)
	for name, tables := range found {
		slices.Sort(tables)
		found[name] = slices.Compact(tables)
	}
	return found, err
}

// tableDigestsSQL returns the number of tables and views of each database, and the sum of the
// checksums of their names. It uses no other column, so that MariaDB only lists directories.
const tableDigestsSQL = "SELECT CAST(table_schema AS BINARY), COUNT(*), SUM(CRC32(table_name)) " +
	"FROM information_schema.tables GROUP BY 1 ORDER BY 1"

// withOtherTables returns those of the parts for which one source may have other tables.
func (j *Job) withOtherTables(
	ctx context.Context, source []*reshardv1.MovementEnd, parts []*reshardv1.Movement,
) ([]*reshardv1.Movement, error) {
	if len(parts) <= maxPartsReadSingly {
		return parts, nil
	}
	rows, err := j.queryEach(ctx, source, tableDigestsSQL)
	if err != nil {
		return nil, err
	}
	digests := map[string]string{}
	for _, row := range rows[0] {
		digests[row[0]] = row[1] + " " + row[2]
	}
	return slices.DeleteFunc(slices.Clone(parts), func(part *reshardv1.Movement) bool {
		digest, hasTables := digests[part.GetSources()[0].GetDatabase()]
		return !hasTables || digest == tableDigest(part)
	}), nil
}

// tableDigest returns what tableDigestsSQL finds for a database that has just the tables and views
// of its part.
func tableDigest(part *reshardv1.Movement) string {
	names := TableNames(part)
	for _, o := range part.GetObjects() {
		isListed := o.GetKind() == stored.View || o.GetKind() == stored.Sequence
		if isListed && !o.GetGone() {
			names = append(names, o.GetName())
		}
	}
	var sum uint64
	for _, name := range names {
		sum += uint64(crc32.ChecksumIEEE([]byte(name)))
	}
	return fmt.Sprint(len(names), sum)
}

// addStreams creates the streams that a reshard lacks after change. The first source streams to all
// targets only if some table is a reference table.
func (a TableAdapter) addStreams(
	ctx context.Context, fence []topo.Cmp, s *Sessions, change func(*reshardv1.Movement),
) error {
	m := s.Movement
	hasFirst := func(sources []int) bool { return slices.Contains(sources, 0) }
	lacksFirst := func(sources []int) bool { return !hasFirst(sources) }
	if !slices.ContainsFunc(s.sourcesOf, lacksFirst) {
		return nil
	}
	next := proto.CloneOf(m)
	change(next)
	into, err := move.StreamsInto(next)
	if err != nil || slices.ContainsFunc(into, lacksFirst) {
		return err
	}
	id := move.StreamID(m, 0)
	// One row has the position and the progress that belong together.
	_, rows, err := s.Targets[slices.IndexFunc(s.sourcesOf, hasFirst)].QueryAll(ctx, move.ReadStreamSQL(id))
	if err != nil || len(rows) != 1 {
		return cmp.Or(err, applier.ErrNoStream)
	}
	position := rows[0][1].String()
	own, err := copier.ParseProgress(id, position, rows[0][2].String())
	if err != nil {
		return err
	}
	for at, sources := range s.sourcesOf {
		if hasFirst(sources) {
			continue
		}
		peer, err := copier.ReadProgress(ctx, s.Targets[at], move.StreamID(m, sources[0]))
		if err != nil {
			return err
		}
		progress, err := copier.BranchProgress(own, peer)
		if err != nil {
			return err
		}
		if err := a.Job.Topo.CheckLocksHeld(ctx, fence); err != nil {
			return err
		}
		// An earlier reference table, or an interrupted call, may have left an older position.
		if err := ExecAll(ctx, s.Targets[at], move.DropStreamSQL(id),
			move.CreateStreamSQL(id, 0, position, progress)); err != nil {
			return err
		}
	}
	return nil
}
