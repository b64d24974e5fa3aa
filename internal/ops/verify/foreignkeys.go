package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/keycheck"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// keyUnitPrefix starts the names of the units that check foreign keys. It sorts after the units of
// the global indexes.
const keyUnitPrefix = "~keys "

// checkForeignKeys looks for the orphans of the foreign keys that gateways enforce.
func (j *job) checkForeignKeys(ctx context.Context, w *run.Work, b *checkpoint, databases []*topo.Database) error {
	if w.Dry() {
		return nil
	}
	// The earlier units can take hours, so the vschemas from before them may be stale.
	cluster, err := j.VSchema(ctx)
	if err != nil {
		return err
	}
	var keys []keycheck.Key
	for _, d := range databases {
		for _, key := range remoteKeys(cluster, d.Name) {
			if only := j.spec.GetTables(); len(only) == 0 || slices.Contains(only, key.Table) {
				keys = append(keys, key)
			}
		}
	}
	slices.SortFunc(keys, func(a, b keycheck.Key) int { return cmp.Compare(unitsOfKey(a), unitsOfKey(b)) })
	for _, key := range keys {
		if err := j.checkForeignKey(ctx, w, b, key); err != nil {
			return fmt.Errorf("check foreign key %s of table %s.%s: %w", key.Name, key.Database, key.Table, err)
		}
	}
	return nil
}

func remoteKeys(cluster *vschema.Cluster, database string) (keys []keycheck.Key) {
	db := cluster.Database(database)
	if db == nil {
		return nil
	}
	for _, t := range db.Tables() {
		for _, key := range t.ForeignKeys {
			keys = append(keys, keycheck.KeyOf(key))
		}
	}
	return keys
}

// unitsOfKey returns the start of the names of a key's units. No name has a zero byte, so they are
// in the order of the keys.
func unitsOfKey(key keycheck.Key) string {
	return keyUnitPrefix + key.Database + "\x00" + key.Table + "\x00" + key.Name + "\x00"
}

func (j *job) checkForeignKey(ctx context.Context, w *run.Work, b *checkpoint, key keycheck.Key) error {
	var shardNames []string
	for _, shard := range key.Shards {
		isSelected := len(j.spec.GetShards()) == 0 || slices.Contains(j.spec.GetShards(), shard.Name)
		if isSelected && !b.passed(unitsOfKey(key)+shard.Name) {
			shardNames = append(shardNames, shard.Name)
		}
	}
	if len(shardNames) == 0 {
		return nil
	}
	slices.Sort(shardNames)

	var primaries []*shards.Primary
	dial := func(ctx context.Context, database, shard string) (*client.Conn, func(), error) {
		p, conn, err := j.dialDatabase(ctx, database, shard)
		primaries = append(primaries, p)
		return conn, func() { _ = conn.Close() }, err // it has nothing to commit
	}
	checker, err := keycheck.Open(ctx, key, dial)
	if err != nil {
		return err
	}
	defer checker.Close()
	for _, shard := range shardNames {
		where := j.spec.GetKeyspace() + "/" + shard + " " + key.Database + "." + key.Table
		start := func(keyDigest uint64) (move.Key, bool) { return b.beginUnit(unitsOfKey(key)+shard, keyDigest) }
		// A chunk is recorded as a whole, because the checkpoint cannot point into one.
		var wrong []finding
		var unlisted, undecided int
		record := func(r keycheck.Result) error {
			w.Progress()
			if len(r.Orphans) > 0 {
				if err := j.checkUnchanged(ctx, key, primaries); err != nil {
					return err
				}
			}
			for _, orphan := range r.Orphans {
				if len(wrong) == maxListedFindings {
					unlisted++
					continue
				}
				wrong = append(wrong, finding{where, describeOrphan(w, key, orphan), "primary"})
			}
			undecided += r.Undecided
			if r.Partial {
				return nil
			}
			b.wrong += int64(unlisted)
			err := b.record(ctx, r.Upto, 0, uint64(undecided), wrong)
			wrong = nil
			unlisted = 0
			undecided = 0
			return err
		}
		// An entry can precede its table, and outlast it.
		if err := checker.Check(ctx, shard, start, record); err != nil && !errors.Is(err, tabledef.ErrNoTable) {
			return err
		}
	}
	return nil
}

// dialDatabase connects to the primary of a shard, with a database as the default.
func (j *job) dialDatabase(ctx context.Context, database, shard string) (*shards.Primary, *client.Conn, error) {
	d, err := j.Topo.Database(ctx, database)
	if err != nil {
		return nil, nil, err
	}
	p, err := shards.FindPrimary(ctx, j.Topo, d.Keyspace, shard)
	if err != nil {
		return nil, nil, err
	}
	conn, err := shards.Dial(ctx, p.Tablet, j.Login)
	if err != nil {
		return nil, nil, err
	}
	if err := conn.InitDB(ctx, d.DBName); err != nil {
		return nil, nil, errors.Join(err, conn.Close())
	}
	return p, conn, nil
}

// checkUnchanged fails if the rows of a key may no longer be where the check looks for them, as
// after a failover, a reshard or SHARD BY. The next attempt starts from the new topology.
func (j *job) checkUnchanged(ctx context.Context, key keycheck.Key, primaries []*shards.Primary) error {
	cluster, err := j.VSchema(ctx)
	if err != nil {
		return err
	}
	isSame := func(other keycheck.Key) bool { return reflect.DeepEqual(other, key) }
	if !slices.ContainsFunc(remoteKeys(cluster, key.Database), isSame) {
		return errors.New("the key or the placement of its tables has changed")
	}
	for _, p := range primaries {
		now, err := shards.FindPrimary(ctx, j.Topo, p.Keyspace, p.Shard)
		if err != nil {
			return err
		}
		if now.Record.GetTerm() != p.Record.GetTerm() {
			return fmt.Errorf("%s has a new primary", p.Path())
		}
	}
	return nil
}

func describeOrphan(w *run.Work, key keycheck.Key, orphan keycheck.Orphan) string {
	row := "a row"
	if len(orphan.Row) > 0 {
		row = "(" + w.Seal(orphan.Row.Printable()) + ")"
	}
	return row + " violates foreign key " + key.Name + ": table " + key.ParentTable + " has no row with (" +
		w.Seal(orphan.Value.Printable()) + ")"
}
