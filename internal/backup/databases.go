package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file decides which databases a restore brings back. A snapshot follows its change by some
// time, and a record changes before or after the servers do. So the snapshots only offer versions
// of each database, and the restored servers show which one fits.

// Versions holds the archived versions of one database around a restore point, the most likely
// first. It is never empty.
type Versions []*topo.Database

// Databases returns the versions of the databases of a keyspace at the point of a plan, by name.
// They include databases that may not have existed then.
func (a Archive) Databases(ctx context.Context, plan *backupv1.Plan, keyspace string) (map[string]Versions, error) {
	var snapshots []*Topology
	for _, name := range append([]string{plan.GetSnapshot()}, plan.GetNearbySnapshots()...) {
		t, err := a.Topology(ctx, name)
		isRequired := len(snapshots) == 0
		if err != nil && (isRequired || storage.IsUnavailable(err)) {
			return nil, err
		}
		if err == nil {
			snapshots = append(snapshots, t)
		}
	}
	return versionsOf(snapshots, keyspace, plan.GetPoint().AsTime().UnixMicro()), nil
}

// versionsOf collects the databases of a keyspace from the snapshot of a restore, which comes
// first, and from those near it. point is in Unix microseconds.
func versionsOf(snapshots []*Topology, keyspace string, point int64) map[string]Versions {
	all := map[string]Versions{}
	// A name can pass from one keyspace to another, and only one of them can be restored with it.
	owners := map[string]string{}
	for _, t := range snapshots {
		for name, d := range t.Databases {
			owners[name] = cmp.Or(owners[name], d.Keyspace)
			isKnown := func(other *topo.Database) bool {
				return other.Generation == d.Generation && other.VSchema == d.VSchema &&
					proto.Equal(other.Record, d.Record)
			}
			isOwn := d.Keyspace == keyspace && owners[name] == keyspace
			if !isOwn || slices.ContainsFunc(all[name], isKnown) {
				continue
			}
			// A generation is the time of the write, so it shows a change that the snapshot lacks.
			precedesPoint := d.Generation <= uint64(point)
			if len(all[name]) > 0 && precedesPoint && d.Generation > all[name][0].Generation {
				all[name] = slices.Insert(all[name], 0, d)
			} else {
				all[name] = append(all[name], d)
			}
		}
	}
	// The entries of such a version may or may not fit the servers. It is safer to start from an
	// earlier one, to which WithMissingEntries adds what the rows need.
	for _, versions := range all {
		earlier := slices.IndexFunc(versions, func(d *topo.Database) bool {
			return d.Generation < versions[0].Generation && !isChanging(d)
		})
		if earlier > 0 && isChanging(versions[0]) {
			versions[0], versions[earlier] = versions[earlier], versions[0]
		}
	}
	return all
}

// isChanging reports whether a vschema was stored in the middle of a DDL statement.
func isChanging(d *topo.Database) bool { return d.Barriers.Has(vschema.NameBarrier, "") }

// Existing returns the first version whose home shard has the database, or nil. isPresent says
// whether a shard has it.
func (v Versions) Existing(shards []string, isPresent func(shard string) bool) *topo.Database {
	for _, d := range v {
		hasDatabase := func(shard string) bool { return d.IsHome(shard) && isPresent(shard) }
		if d.IsPermanent() || slices.ContainsFunc(shards, hasDatabase) {
			return d
		}
	}
	return nil
}

// WithMissingEntries returns a vschema with those entries of the versions that it lacks and that
// the rows need. Without an entry, gateways would see only a table's rows on the home shard.
// hasRowsElsewhere says whether any other shard has rows of a table.
func (v Versions) WithMissingEntries(text string, hasRowsElsewhere func(table string) (bool, error)) (string, error) {
	doc := new(vschema.Document)
	if text != "" {
		var err error
		if doc, err = vschema.Parse(text); err != nil {
			return text, nil // it is restored as it was
		}
	}
	for _, d := range v {
		other, err := vschema.Parse(d.VSchema)
		if err != nil || !other.Sharded {
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(other.Tables)) {
			if doc.Placement(name) != vschema.Unsharded || other.Placement(name) == vschema.Unsharded {
				continue
			}
			isNeeded, err := hasRowsElsewhere(name)
			if err != nil {
				return "", err
			}
			if isNeeded {
				copyEntry(doc, other, name)
				text = doc.Encode()
			}
		}
	}
	return text, nil
}

// copyEntry copies the entry of a table with its vindexes.
func copyEntry(to, from *vschema.Document, table string) {
	to.Sharded = true
	if to.Tables == nil {
		to.Tables = map[string]vschema.TableDoc{}
	}
	if to.Vindexes == nil {
		to.Vindexes = map[string]vschema.VindexDoc{}
	}
	to.Tables[table] = from.Tables[table]
	for _, c := range from.Tables[table].ColumnVindexes {
		if _, exists := to.Vindexes[c.Name]; !exists {
			to.Vindexes[c.Name] = from.Vindexes[c.Name]
		}
	}
}

// CopyName returns the name of a database other than the first in a keyspace that is restored as
// into: INTO_NAME, or a shortened form with a hash if that is too long or isTaken.
func CopyName(into, name string, isTaken func(string) bool) string {
	plain := into + "_" + name
	if topo.ValidateDatabaseName(plain) == nil && !isTaken(plain) {
		return plain
	}
	const kept = 55 // characters, which leaves room for the hash
	runes := []rune(plain)
	sum := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%s_%x", string(runes[:min(len(runes), kept)]), sum[:4])
}

// OrphanDatabase returns the name that clients use for the database of an orphan.
func OrphanDatabase(o *backupv1.Orphan) string { return cmp.Or(o.GetDatabase(), o.GetKeyspace()) }
