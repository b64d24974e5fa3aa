package verify

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// indexUnitPrefix starts the names of the units that check global indexes. It sorts after the name
// of every keyspace, and so after the units of all shards.
const indexUnitPrefix = "~indexes "

// furtherIndexUnitPrefix is the same for databases other than the first, and sorts after it.
const furtherIndexUnitPrefix = "~indexes~"

// checkIndexes looks for rows that a readable global index lacks, and for duplicates across shards.
func (j *job) checkIndexes(ctx context.Context, w *run.Work, b *checkpoint, databases []*topo.Database) error {
	if j.Indexes == nil || w.Dry() {
		return nil
	}
	// The checkpoint is a single name, so the databases must be in the order of their units.
	byQualifier := func(a, b *topo.Database) int { return cmp.Compare(a.Qualifier(), b.Qualifier()) }
	for _, db := range slices.SortedFunc(slices.Values(databases), byQualifier) {
		if !db.IsOnEveryShard() { // only sharded tables have global indexes
			continue
		}
		if err := j.checkIndexesOf(ctx, w, b, db); err != nil {
			return err
		}
	}
	return nil
}

// checkIndexesOf is checkIndexes for one database.
func (j *job) checkIndexesOf(ctx context.Context, w *run.Work, b *checkpoint, db *topo.Database) error {
	prefix := indexUnitPrefix
	if name := db.Qualifier(); name != "" {
		prefix = furtherIndexUnitPrefix + name + "\x00"
	}
	checker, err := j.Indexes.NewChecker(ctx, db.Name, j.spec.GetTables())
	if checker == nil || err != nil {
		return err
	}
	defer checker.Close()
	checker.Repair = j.spec.GetRepair()
	add := func(fact string, n int64) error {
		before, _ := w.Facts().Number(fact)
		return w.Set(fact, workflow.Number(before+n))
	}
	for _, table := range checker.Tables() {
		// No name has a zero byte, so the units are in the order of the tables.
		unitOf := func(shard string) string { return prefix + table + "\x00" + shard }
		todo := slices.DeleteFunc(checker.Shards(), func(shard string) bool {
			only := j.spec.GetShards()
			return len(only) > 0 && !slices.Contains(only, shard) || b.passed(unitOf(shard))
		})
		if len(todo) == 0 {
			continue
		}
		orphans, err := checker.Compare(ctx, table, todo, w.Progress)
		if err != nil {
			return fmt.Errorf("compare %s with its global indexes: %w", table, err)
		}
		for _, shard := range todo {
			start := func(keyDigest uint64) (move.Key, bool) { return b.beginUnit(unitOf(shard), keyDigest) }
			record := func(upto move.Key, faults []indexes.Fault) error {
				j.announceDuplicates(ctx, w, db.Name, table, faults)
				var wrong []finding
				var repaired int64
				for _, f := range faults {
					if checker.Repair && !f.Duplicate {
						repaired++
						continue
					}
					id := table
					if name := db.Qualifier(); name != "" {
						id = move.QualifiedID(name, table)
					}
					where := j.spec.GetKeyspace() + "/" + shard + " " + id
					wrong = append(wrong, finding{where, describeFault(w, f), "primary"})
				}
				w.Progress()
				if repaired > 0 {
					if err := add(FactRepaired, repaired); err != nil {
						return err
					}
				}
				return b.record(ctx, upto, 0, 0, wrong)
			}
			if err := checker.Check(ctx, table, shard, start, record); err != nil {
				return fmt.Errorf("check the global indexes of %s: %w", table, err)
			}
		}
		if orphans > 0 {
			err = add(FactOrphans, orphans)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// announceDuplicates makes the gateways read the index again if one of the faults is a duplicate. A
// gateway that remembers the shard of one row would lock and change only that one.
func (j *job) announceDuplicates(ctx context.Context, w *run.Work, database, table string, faults []indexes.Fault) {
	if !slices.ContainsFunc(faults, func(f indexes.Fault) bool { return f.Duplicate }) {
		return
	}
	change := bus.SchemaChange{Database: database, Verb: bus.FoundDuplicates, Object: "TABLE", Names: []string{table}}
	if err := bus.Announce(ctx, j.Indexes.Topo, change); err != nil {
		w.Warn(fmt.Sprintf("cannot tell all gateways of the duplicates in %s: %v; run verify again", table, err))
	}
}

func describeFault(w *run.Work, f indexes.Fault) string {
	row := "a row"
	if len(f.Key) > 0 {
		row = "(" + w.Seal(f.Key.Printable()) + ")"
	}
	if f.Duplicate {
		return row + " has the same value in unique index " + f.Index + " as a row on another shard"
	}
	return row + " has no entry in global index " + f.Index + "; add it with --repair"
}
