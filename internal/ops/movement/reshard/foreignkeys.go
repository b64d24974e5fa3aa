package reshard

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// checkOwnKeys checks the foreign keys within a spread database, or only those from and to one
// table. Keys that gateways enforce are not on the servers, and need nothing of a reshard.
func checkOwnKeys(
	ctx context.Context, conn *client.Conn, db *movement.Database, table string, moved []*reshardv1.MovedTable,
	targets int,
) error {
	keys, err := tabledef.Reader(ctx, conn, db.DBName).ForeignKeys()
	if err != nil {
		return err
	}
	keys = slices.DeleteFunc(keys, func(k catalog.Reference) bool {
		// The helper tables of a migration have keys for a moment, during its trial and its swap.
		isTemporary := reserved.IsHelperTable(k.ChildTable) || reserved.IsHelperTable(k.ParentTable)
		return isTemporary || k.ParentDatabase != ""
	})
	doc := db.Doc
	// A single target holds all rows, so no foreign key can link different shards.
	if targets == 1 {
		doc = nil
	}
	return preflight.CheckKeys(keys, table, db.DBName, moved, doc)
}

// keysAcrossDatabasesSQL lists the foreign keys of a server whose tables are in two databases.
// MariaDB opens every table for it, so it is not run for each database.
const keysAcrossDatabasesSQL = "SELECT constraint_schema, table_name, constraint_name, unique_constraint_schema, " +
	"referenced_table_name FROM information_schema.referential_constraints " +
	"WHERE CAST(constraint_schema AS BINARY) <> CAST(unique_constraint_schema AS BINARY) ORDER BY 1, 2, 3"

// checkKeysAcrossDatabases reports the foreign keys on the servers whose child and parent would not
// stay together.
func (j *job) checkKeysAcrossDatabases(ctx context.Context, m *reshardv1.Movement) error {
	// Every source has the same spread databases, but its own compact ones.
	asked := map[int]bool{0: true}
	for _, d := range m.GetDatabases() {
		if !d.GetSpread() {
			asked[move.ShardOf(m.GetSources(), d.GetHome())] = true
		}
	}
	sources := slices.Sorted(maps.Keys(asked))
	return errors.Join(shards.ForEach(ctx, len(sources), func(i int) error {
		e := m.GetSources()[sources[i]]
		p, err := j.Primary(ctx, e.GetKeyspace(), e.GetShard())
		if err != nil {
			return err
		}
		rows, err := j.PagedAdminQuery(ctx, p)(keysAcrossDatabasesSQL)
		errs := []error{err}
		for _, row := range rows {
			errs = append(errs, checkKeyAcrossDatabases(m, catalog.Reference{
				ChildDatabase: row[0], ChildTable: row[1],
				ForeignKey: catalog.ForeignKey{Name: row[2], ParentDatabase: row[3], ParentTable: row[4]},
			}))
		}
		return errors.Join(errs...)
	})...)
}

// checkKeyAcrossDatabases checks one key, which names its databases as the servers do.
func checkKeyAcrossDatabases(m *reshardv1.Movement, k catalog.Reference) error {
	child, parent := movement.FindOnServers(m, k.ChildDatabase), movement.FindOnServers(m, k.ParentDatabase)
	// The cutover waits for the restore that has a guard table.
	if child == nil && parent == nil || trash.IsGuardDatabase(k.ChildDatabase) {
		return nil
	}
	if child == nil || parent == nil {
		return preflight.UnmovedKeyObstacle(k, "")
	}
	childID, childIsUnsharded := keyspaceID(m, child, k.ChildTable)
	parentID, parentIsUnsharded := keyspaceID(m, parent, k.ParentTable)
	object := "foreign key " + k.Name + " of table " + move.SourceDatabase(child) + "." + k.ChildTable
	// Gateways allow any other key on the servers only if its rows are together on every set of
	// shards.
	if childIsUnsharded && parentIsUnsharded && movement.Separates(m, childID, parentID) {
		return movement.SeparationObstacle(object, child, parent)
	}
	return nil
}

// keyspaceID returns the keyspace ID of all rows of a part's table, if they have one.
func keyspaceID(m, part *reshardv1.Movement, table string) (id []byte, isUnsharded bool) {
	tables := m.GetTables()
	if d := move.FindDatabase(m, move.SourceDatabase(part)); d != nil {
		if !d.GetSpread() {
			return d.GetHome(), true
		}
		tables = d.GetTables()
	}
	for _, t := range tables {
		if t.GetName() == table {
			id = move.PinnedID(t.GetOnSources())
		}
	}
	return id, id != nil
}
