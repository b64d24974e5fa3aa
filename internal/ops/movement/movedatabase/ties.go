package movedatabase

import (
	"bytes"
	"cmp"
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// This file finds what ties a database to its shard: foreign keys on the servers, and the views
// and stored code of other databases.

// nextHome returns the home that the next cutover of a movement gives the database.
func (j *job) nextHome(m *reshardv1.Movement) []byte {
	if m.GetTargets()[0].GetShard() == j.spec.GetTargetShard() {
		return j.spec.GetNewHome()
	}
	return j.spec.GetOldHome()
}

// checkTies returns an Obstacle for everything that the next cutover of m would break.
func (j *job) checkTies(ctx context.Context, db *movement.Database, m *reshardv1.Movement) error {
	e := m.GetSources()[0]
	p, err := j.Primary(ctx, e.GetKeyspace(), e.GetShard())
	if err != nil {
		return err
	}
	errs := []error{j.checkBeside(ctx, j.nextHome(m)), j.checkKeys(ctx, db, p), j.checkReaders(ctx, db, p, m)}
	// The server has shown all ties of a compact database. Planning would read the catalog of every
	// tenant that has a remote key to the same parent.
	if db.Spread {
		errs = append(errs, j.checkHome(ctx, j.nextHome(m)))
	}
	return errors.Join(errs...)
}

// checkBeside reports that the database whose home was asked for has left it.
func (j *job) checkBeside(ctx context.Context, home []byte) error {
	if j.spec.GetBeside() == "" || !bytes.Equal(home, j.spec.GetNewHome()) {
		return nil
	}
	other, err := j.Topo.Database(ctx, j.spec.GetBeside())
	if err != nil || bytes.Equal(other.Home(), home) {
		return err
	}
	return preflight.Obstacle("database "+other.Name, "it has moved since "+j.ID+" was requested",
		"cancel the workflow and request the move again")
}

// keyObstacle returns the Obstacle for a foreign key that only one server can enforce.
func keyObstacle(key, database, table string) error {
	return preflight.Obstacle("foreign key "+key+" of table "+database+"."+table,
		"the servers enforce it, and the move would separate its two tables",
		"drop the key and add it again after the move; gateways then enforce it")
}

// checkKeys reports the foreign keys on the source's server of which only one side moves.
func (j *job) checkKeys(ctx context.Context, db *movement.Database, p *shards.Primary) error {
	keys, err := j.AdminSchema(ctx, p, db.DBName).AllForeignKeys()
	if err != nil {
		return err
	}
	var errs []error
	for _, k := range keys {
		childMoves := k.ChildDatabase == "" && moves(db, k.ChildTable)
		parentMoves := k.ParentDatabase == "" && moves(db, k.ParentTable)
		if childMoves == parentMoves || trash.IsGuardDatabase(k.ChildDatabase) {
			continue
		}
		// A stream does not see a cascade whose parent it does not copy.
		if childMoves && !k.Cascades() {
			everywhere, err := j.isReferenceTable(ctx, db, k.ParentDatabase, k.ParentTable)
			if err != nil {
				return err
			}
			if everywhere {
				continue
			}
		}
		errs = append(errs, keyObstacle(k.Name, cmp.Or(k.ChildDatabase, db.Name), k.ChildTable))
	}
	return errors.Join(errs...)
}

// isReferenceTable reports whether every shard has all rows of a table. dbName is the name of its
// database on the servers, or "" for db.
func (j *job) isReferenceTable(ctx context.Context, db *movement.Database, dbName, table string) (bool, error) {
	if dbName != "" {
		name, err := j.Topo.DatabaseOnServers(ctx, db.Keyspace, dbName)
		if name == "" {
			return false, err
		}
		if db, err = j.Resolve(ctx, name); err != nil {
			return false, err
		}
	}
	return db.Spread && db.Doc.Placement(table) == vschema.Reference, nil
}

// checkReaders reports the views and stored code of other databases that use what moves. The common
// checks report the objects of the database itself.
func (j *job) checkReaders(
	ctx context.Context, db *movement.Database, p *shards.Primary, m *reshardv1.Movement,
) error {
	objects, err := j.ObjectsNaming(ctx, p, db.DBName)
	if err != nil {
		return err
	}
	leaving := move.NameSet(movement.TableNames(m))
	for _, o := range objects {
		if o[1] == db.DBName {
			leaving[o[2]] = true
		}
	}
	var errs []error
	for _, o := range objects {
		kind, database, name, text := o[0], o[1], o[2], o[3]
		if used := firstUse(text, db.DBName, leaving); used != "" && database != db.DBName {
			errs = append(errs, preflight.Obstacle(kind+" "+database+"."+name,
				"it uses "+db.DBName+"."+used+" from another database", "drop it, or create it in database "+db.Name))
		}
	}
	return errors.Join(errs...)
}

// firstUse returns the first of the names that a definition qualifies with a database, or "". A
// bare mention does not count, because tenants have the same tables.
func firstUse(definition, dbName string, names map[string]bool) string {
	for t := parse.Lexemes([]byte(definition), parse.Mode{ANSIQuotes: true}); !t.Empty(); t.Next() {
		if t.At(0).Name == dbName && t.At(1).Word == "." && names[t.At(2).Name] {
			return t.At(2).Name
		}
	}
	return ""
}

// checkHome reports what the vschemas would no longer allow with another home, such as code that
// uses a pinned table together with an unsharded one.
func (j *job) checkHome(ctx context.Context, home []byte) error {
	vschemas, err := j.deps.Compile(ctx)
	if err != nil {
		return err
	}
	var catalogs []*catalog.Database
	for _, name := range placement.Related(vschemas, j.spec.GetDatabase()) {
		definitions, err := j.deps.ReadCatalog(ctx, name)
		if err != nil {
			return err
		}
		catalogs = append(catalogs, definitions)
	}
	schema := constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, catalogs...)}
	change, err := placement.PlanHome(schema, j.spec.GetDatabase(), home)
	if err != nil {
		return err
	}
	var errs []error
	for _, f := range change.Obstacles {
		errs = append(errs, preflight.Obstacle(f.Object, f.Reason, f.Fix))
	}
	// A remote key stays remote, which is correct with any home.
	for _, c := range change.Conversions {
		if c.ToRemote {
			errs = append(errs, keyObstacle(c.Key, c.Database, c.Table))
		}
	}
	return errors.Join(errs...)
}
