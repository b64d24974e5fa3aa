package movement

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file chooses the tables that get their secondary indexes after the copy. The streams build
// them, or else a cancel that keeps the tables. See docs/design/large-copies.md.

// maxRecordedIndexBytes limits the index definitions in a movement record. The smallest tables that
// do not fit have their indexes during the copy.
const maxRecordedIndexBytes = 256 << 10

// deferral says which indexes of a table the targets get after the copy.
type deferral struct {
	deferred.Options
	// keys is the value for MovedTable.keys, and bytes the expected size on a target.
	keys  string
	bytes uint64
}

// deferrals has the large tables of a movement by ID.
type deferrals map[string]deferral

// apply returns the statement that creates a table on the targets.
func (all deferrals) apply(id, definition string) string {
	// Only recorded indexes are built, and the table may have been altered since.
	if d, isLarge := all[id]; isLarge && deferred.Indexes(definition) == d.keys {
		return deferred.WithPlaceholders(definition, d.Options)
	}
	return definition
}

// deferIndexes chooses the tables of the registered movement m that are large for the targets'
// buffer pools. It records their indexes there, because the sources may lose them before they are
// built. It must precede the creation of the tables, and can be repeated.
func (j *Job) deferIndexes(ctx context.Context, w *run.Work, m *reshardv1.Movement) (deferrals, error) {
	if j.EarlyIndexes || w.Dry() {
		return nil, nil
	}
	large, err := j.findLargeTables(shards.WithProgress(ctx, w.Progress), m)
	if err != nil || len(large) == 0 {
		return nil, err
	}
	largestFirst := slices.SortedFunc(maps.Keys(large), func(a, b string) int {
		return cmp.Compare(large[b].bytes, large[a].bytes)
	})
	recorded := deferrals{}
	return recorded, j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
		clear(recorded)
		tables := maps.Collect(move.AllTables(m))
		remaining := maxRecordedIndexBytes
		for _, id := range largestFirst {
			t, d := tables[id], large[id]
			// An earlier attempt may have created tables that need the indexes that it recorded.
			hasOtherKeys := t.GetKeys() != "" && t.GetKeys() != d.keys
			if t == nil || hasOtherKeys || len(d.keys) > remaining {
				continue
			}
			remaining -= len(d.keys)
			t.Keys = &d.keys
			recorded[id] = d
		}
		return true, nil
	}, w.Fence()...)
}

// findLargeTables returns the large tables that have indexes to defer.
func (j *Job) findLargeTables(ctx context.Context, m *reshardv1.Movement) (deferrals, error) {
	var threshold uint64
	if err := j.OnPrimary(ctx, m.GetTargets()[0], func(_ *shards.Primary, conn *client.Conn) (err error) {
		threshold, err = deferred.Threshold(ctx, conn)
		return err
	}); err != nil {
		return nil, err
	}
	// Consumers must not get a unique key while streams fill several shards (see consumerkeys.go).
	defersUnique := true
	if move.FillsLoggedTables(m) && len(m.GetTargets()) > 1 {
		keyspace, _, err := j.Topo.Keyspace(ctx, m.GetTargets()[0].GetKeyspace())
		if err != nil {
			return nil, err
		}
		defersUnique = keyspace.GetBinlog() == nil
	}
	var mu sync.Mutex
	all := deferrals{}
	parts := slices.DeleteFunc(move.Parts(m), func(p *reshardv1.Movement) bool { return len(p.GetTables()) == 0 })
	return all, cmp.Or(ForEachPart(ctx, parts, func(i int) error {
		sizes, err := j.sizesAbove(ctx, parts[i], threshold)
		if err != nil || len(sizes) == 0 {
			return err
		}
		return j.OnPrimary(ctx, parts[i].GetSources()[0], func(_ *shards.Primary, conn *client.Conn) error {
			found, err := planDeferrals(ctx, conn, parts[i], sizes, defersUnique)
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(all, found)
			return err
		})
	})...)
}

// sizesAbove returns the expected bytes on one target, by name, of the tables that reach threshold.
func (j *Job) sizesAbove(ctx context.Context, part *reshardv1.Movement, threshold uint64) (map[string]uint64, error) {
	sources := part.GetSources()
	onSources := make([]map[string]uint64, len(sources))
	if err := cmp.Or(shards.ForEach(ctx, len(sources), func(i int) error {
		return j.OnPrimary(ctx, sources[i], func(_ *shards.Primary, conn *client.Conn) (err error) {
			onSources[i], err = tabledef.EstimateBytes(ctx, conn, sources[i].GetDatabase(), TableNames(part))
			return err
		})
	})...); err != nil {
		return nil, err
	}
	large := map[string]uint64{}
	for _, t := range part.GetTables() {
		var bytes uint64
		for i, sizes := range onSources {
			if i == 0 || t.GetOnSources() != nil {
				bytes += sizes[t.GetName()]
			}
		}
		if t.GetOnTargets() != nil && !move.IsPinned(t.GetOnTargets()) {
			bytes /= uint64(len(part.GetTargets()))
		}
		// All targets need the same definition, so a choice of an earlier attempt stays.
		if bytes >= threshold || t.GetKeys() != "" {
			large[t.GetName()] = bytes
		}
	}
	return large, nil
}

// planDeferrals reads the tables in sizes from the first source of a part.
func planDeferrals(
	ctx context.Context, source *client.Conn, part *reshardv1.Movement, sizes map[string]uint64, defersUnique bool,
) (deferrals, error) {
	database := part.GetSources()[0].GetDatabase()
	lookups, err := keyLookups(ctx, source, part)
	if err != nil {
		return nil, err
	}
	definitions, err := tabledef.Definitions(ctx, source, database, sortedNames(sizes))
	if err != nil {
		return nil, err
	}
	found := deferrals{}
	for _, definition := range definitions {
		shards.ReportProgress(ctx)
		t, err := move.NewTable(database, definition)
		if err != nil {
			return nil, err
		}
		// Without a key, streams use the other indexes to find rows.
		if !t.Copyable() {
			continue
		}
		text, err := tabledef.ReadDefinition(ctx, source, database, t.Name)
		if IsRejected(err) { // a client has just dropped the table
			continue
		}
		if err != nil {
			return nil, err
		}
		if move.KindOf(part) == move.KindPlacement { // a shadow table gets its foreign keys at the cutover
			text = tabledef.StripConstraints(text)
		}
		// Streams name the index of the scan key, and choose it among the unique keys.
		o := deferred.Options{Unique: defersUnique && t.ScansPrimaryKey(), Lookups: lookups[t.Name]}
		if deferred.PlaceholderClauses(text, o) != "" {
			id := move.TableID(part, t.Name)
			found[id] = deferral{Options: o, keys: deferred.Indexes(text), bytes: sizes[t.Name]}
		}
	}
	return found, nil
}

// keyLookups returns the deferred.Options.Lookups that foreign keys need on the targets, by table.
func keyLookups(ctx context.Context, source *client.Conn, part *reshardv1.Movement) (map[string][][]string, error) {
	database := part.GetSources()[0].GetDatabase()
	if move.KindOf(part) != move.KindPlacement {
		return tabledef.ReferencedColumns(ctx, source, database)
	}
	// Shadow tables have no foreign keys, but the streams repeat the cascades among them.
	keys, err := tabledef.CascadingKeys(ctx, source, database)
	moved := tablesByName(part)
	lookups := map[string][][]string{}
	for _, k := range keys {
		if moved[k.ChildTable] != nil && moved[k.ParentTable] != nil {
			lookups[k.ChildTable] = append(lookups[k.ChildTable], k.Columns)
			lookups[k.ParentTable] = append(lookups[k.ParentTable], k.ParentColumns)
		}
	}
	return lookups, err
}

// requireUniqueKeys builds the deferred unique keys of the kept tables that clients can write after
// a cancel. It ignores --force-unreachable, because a primary without such a key would store
// duplicates, and those would stop a replica that has it.
func (j *Job) requireUniqueKeys(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if w.Dry() || !move.FillsLoggedTables(m) {
		return nil
	}
	parts := move.Parts(m)
	return cmp.Or(shards.ForEach(ctx, len(m.GetTargets()), func(at int) error {
		to := m.GetTargets()[at]
		tables := slices.DeleteFunc(move.DeferredTables(parts, to), func(t move.DeferredTable) bool {
			return !deferred.HasUnique(t.Spec.GetKeys())
		})
		if len(tables) == 0 {
			return nil
		}
		err := j.OnPrimary(ctx, to, func(_ *shards.Primary, conn *client.Conn) error {
			// An earlier step may have skipped this shard.
			if err := j.dropStreamsAndBuilds(ctx, conn, m); err != nil {
				return err
			}
			for _, t := range tables {
				w.Progress()
				state, err := deferred.TableOf(t).State(ctx, conn)
				if err == nil && state == deferred.LacksUniqueKeys {
					err = j.buildKept(ctx, w, to, conn, t)
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
		if err == nil || errcode.Has(err, errcode.RecordMissing) { // a deleted shard serves nothing
			return nil
		}
		return fmt.Errorf("build the unique keys of the kept tables on shard %s: %w; the step will be retried, "+
			"or repeat the command with --keep-data=false to drop the tables", to.GetShard(), err)
	})...)
}

// buildDeferredIndexes completes the tables of a cancel, whose streams are gone.
func (j *Job) buildDeferredIndexes(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	if w.Dry() {
		return nil
	}
	force, err := j.Force(w)
	if err != nil {
		return err
	}
	parts := move.Parts(m)
	return j.Cleanup(ctx, w, m.GetTargets(),
		"build indexes", func(ctx context.Context, at int, p *shards.Primary, conn *client.Conn) error {
			for _, t := range move.DeferredTables(parts, m.GetTargets()[at]) {
				w.Progress()
				err := j.buildKept(ctx, w, m.GetTargets()[at], conn, t)
				if force && IsRejected(err) && w.Attempt() >= maxStepAttempts {
					w.Warn(fmt.Sprintf("%s: table %s lacks its deferred indexes: %v", p.Shard, t.ID(), err))
					err = deferred.TableOf(t).Reset(ctx, conn)
				}
				if err != nil {
					return fmt.Errorf("%w; the step will be retried, or repeat the command with "+
						"--force-unreachable to keep table %s without its indexes", err, t.ID())
				}
			}
			return nil
		})
}

// buildKept builds the indexes of one table. An unfinished copy has rows of different ages, so it
// deletes those that the unique keys would have rejected during the copy. The sources have them.
func (j *Job) buildKept(
	ctx context.Context, w *run.Work, to *reshardv1.MovementEnd, conn *client.Conn, t move.DeferredTable,
) error {
	servers := deferred.Shard{Topo: j.Topo, Keyspace: to.GetKeyspace(), Name: to.GetShard(), Agent: j.Agents.Agent}
	table := deferred.TableOf(t)
	table.IsWanted = func(context.Context) (bool, error) {
		w.Progress()
		return true, nil
	}
	err := servers.Build(ctx, conn, table)
	hasDuplicates := errno.Is(err, errno.DuplicateEntry)
	// An earlier attempt may have crashed after its deletes.
	if hasDuplicates || w.Attempt() > 1 {
		w.Warn(fmt.Sprintf("%s: the copy of table %s keeps only one row for each unique value", to.GetShard(), t.ID()))
	}
	if !hasDuplicates {
		return err
	}
	if err := table.Duplicates(ctx, conn, func(loaded *move.Table, keys []move.Key) error {
		w.Progress()
		return j.OnPrimary(ctx, to, func(_ *shards.Primary, writer *client.Conn) error {
			if err := writer.ExecAll(ctx, applier.SessionSQL()...); err != nil {
				return err
			}
			// After a successor has finished the cancel, the rows belong to clients.
			if err := j.Topo.CheckLocksHeld(ctx, w.Fence()); err != nil {
				return err
			}
			hold := []string{move.HoldTablesSQL(loaded.String())}
			deletes := loaded.RecopySQL("INSERT", keys, nil, recopyStatementBytes)
			return execInTxn(ctx, writer, slices.Values(slices.AppendSeq(hold, deletes)))
		})
	}); err != nil {
		return err
	}
	return servers.Build(ctx, conn, table)
}
