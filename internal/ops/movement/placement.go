package movement

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Database is a database with its parsed vschema, which together place its rows. To try another
// vschema, change Doc and Spread in a copy.
type Database struct {
	*topo.Database
	// Doc is empty if the database has no vschema.
	Doc *vschema.Document
	// Spread is true if every shard has the database. Shards names the serving ones that have it.
	Spread bool
	Shards []string
}

// Resolve reads a database that clients can use.
func (d Deps) Resolve(ctx context.Context, name string) (*Database, error) {
	resolved, err := d.Topo.ResolveDatabase(ctx, name)
	if err != nil {
		return nil, err
	}
	return NewDatabase(resolved)
}

// ResolveForReshard reads a database in any state, without its Shards. A first database counts as
// spread, which it is once the targets of the reshard serve.
func (d Deps) ResolveForReshard(ctx context.Context, name string) (*Database, error) {
	db, err := d.Topo.Database(ctx, name)
	if err != nil {
		return nil, err
	}
	resolved := db.Resolve(nil)
	resolved.Spread = db.IsOnEveryShard()
	return NewDatabase(resolved)
}

// NewDatabase parses the vschema of a database. Its error is permanent.
func NewDatabase(resolved *topo.ResolvedDatabase) (*Database, error) {
	doc, err := vschema.Parse(resolved.VSchema)
	if err != nil {
		return nil, run.Permanent(fmt.Errorf("parse vschema of %s: %w", resolved.Name, err))
	}
	db := &Database{Database: resolved.Database, Doc: doc, Spread: resolved.Spread}
	for _, shard := range resolved.Shards {
		db.Shards = append(db.Shards, shard.GetName())
	}
	return db, nil
}

// Database returns the name of a database on its servers.
func (d Deps) Database(ctx context.Context, name string) (string, error) {
	db, err := d.Topo.Database(ctx, name)
	if err != nil {
		return "", err
	}
	return db.DBName, nil
}

// VSchemaDocument returns the uncompiled vschema of a database, or an empty one if it has none.
func (d Deps) VSchemaDocument(ctx context.Context, database string) (*vschema.Document, error) {
	rec, _, err := d.Topo.VSchema(ctx, database)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return nil, err
	}
	doc, err := vschema.Parse(rec.GetJson())
	if err != nil {
		return nil, run.Permanent(fmt.Errorf("parse vschema of %s: %w", database, err))
	}
	return doc, nil
}

// Ends returns the database on the given shards as the sources or targets of a movement.
func (db *Database) Ends(shards []string) []*reshardv1.MovementEnd {
	ends := make([]*reshardv1.MovementEnd, len(shards))
	for i, shard := range shards {
		ends[i] = &reshardv1.MovementEnd{Keyspace: new(db.Keyspace), Shard: &shard, Database: new(db.DBName)}
		if name := db.Qualifier(); name != "" {
			ends[i].LogicalDatabase = &name
		}
	}
	return ends
}

// ImportSides returns what places the rows of db on the sources and on the targets of an import's
// part. The external server has all of them.
func (db *Database) ImportSides(part *reshardv1.Movement) (source, target *Database) {
	whole := &Database{Database: db.Database, Doc: new(vschema.Document)}
	if move.IsReverse(part) {
		return db, whole
	}
	return whole, db
}

// PlacementOf returns how the vschema distributes a table's rows, without checking that they can be
// moved. It returns nil if every shard that has the database holds all rows.
func (db *Database) PlacementOf(table string) *reshardv1.Placement {
	switch placement := db.Doc.Placement(table); {
	case !db.Spread, placement == vschema.Reference:
		return nil
	case placement == vschema.Sharded:
		return PrimaryVindex(db.Doc, table)
	}
	return move.Pinned(hex.EncodeToString(db.Doc.KeyspaceID(table, db.Home())))
}

// Placement is like PlacementOf, but returns an Obstacle if the table cannot be moved.
func (db *Database) Placement(t *move.Table) (*reshardv1.Placement, error) {
	return db.PlacementAs(t, t.Name, func(column string) string { return column })
}

// PlacementAs is like Placement for rows that go into a table named as. from maps a column of that
// table to a column of t, or to "" if there is none.
func (db *Database) PlacementAs(
	t *move.Table, as string, from func(column string) string,
) (*reshardv1.Placement, error) {
	refuse := func(problem, fix string) (*reshardv1.Placement, error) {
		return nil, preflight.Obstacle("table "+as, problem, fix)
	}
	if !t.Streamable() {
		return refuse("its key has a generated column, so it cannot be copied online",
			"add a unique key on NOT NULL columns that are not generated")
	}
	if !db.Spread {
		return nil, nil
	}
	doc := db.Doc.ForTable(as)
	if _, listed := doc.Tables[as]; !listed {
		// With lower_case_table_names, gateways would look for the rows by that entry.
		for name := range doc.Tables {
			if strings.EqualFold(name, as) {
				return refuse("it is spelled "+name+" in the vschema of "+db.Name,
					"use the same case so that gateways can find it")
			}
		}
	}
	out := db.PlacementOf(as)
	if out == nil || move.IsPinned(out) {
		return out, nil
	}
	for i, c := range out.Columns {
		if out.Columns[i] = from(c); out.Columns[i] == "" {
			return refuse("its sharding column "+c+" in the vschema of "+db.Name+
				" must be an unmodified column of table "+t.Name, "choose another column")
		}
	}
	placement, err := t.PlacementFromProto(out)
	if err == nil {
		err = placement.CheckStreamable()
	}
	if err != nil {
		fix := ""
		if e, ok := errors.AsType[*move.PlacementError](err); ok {
			err, fix = e.Problem, e.Fix // the refusal names the table itself
		}
		return refuse(err.Error(), cmp.Or(fix, "correct its primary vindex in the vschema of "+db.Name))
	}
	return out, nil
}

// PrimaryVindex returns the primary vindex of a table in a vschema, or nil if it has none.
func PrimaryVindex(doc *vschema.Document, table string) *reshardv1.Placement {
	doc = doc.ForTable(table)
	list := doc.Tables[table].ColumnVindexes
	if len(list) == 0 {
		return nil
	}
	v := doc.Vindexes[list[0].Name]
	out := &reshardv1.Placement{Vindex: &v.Type, Params: v.Params, Columns: slices.Clone(list[0].Columns)}
	if list[0].Column != "" {
		out.Columns = []string{list[0].Column}
	}
	return out
}

// Placer is a TrafficSwitcher that places rows otherwise than the stored vschemas do, for example
// because its cutover changes one.
type Placer interface {
	// PlacingDatabases replaces Job.Databases. It has another name, because a switcher that embeds
	// the Job would otherwise be a Placer that calls itself.
	PlacingDatabases(ctx context.Context, m *reshardv1.Movement) (source, target *Database, err error)
}

// Databases returns what places the rows on the current sources and targets of a movement.
func (j *Job) Databases(ctx context.Context, m *reshardv1.Movement) (source, target *Database, err error) {
	if placer, ok := j.Switcher.(Placer); ok {
		return placer.PlacingDatabases(ctx, m)
	}
	if move.Reshards(m) {
		source, err = j.ResolveForReshard(ctx, move.SourceDatabase(m))
		return source, source, err
	}
	if source, err = j.Resolve(ctx, move.SourceDatabase(m)); err != nil {
		return nil, nil, err
	}
	if move.Imports(m) {
		source, target = source.ImportSides(m)
		return source, target, nil
	}
	target, err = j.Resolve(ctx, move.TargetDatabase(m))
	return source, target, err
}

// checkPlacementsUnchanged rejects a cutover if a placement has changed, because the rows were
// distributed by the old one.
func (j *Job) checkPlacementsUnchanged(ctx context.Context, m *reshardv1.Movement) error {
	source, target, err := j.Databases(ctx, m)
	if err != nil {
		return err
	}
	for _, t := range m.GetTables() {
		if db := replacedIn(t, source, target); db != nil {
			return run.Refused("the vschema of %s has changed since %s started, and rows of table %s now belong "+
				"elsewhere; restore the vindex, or cancel and recreate the workflow", db.Name, j.ID, t.GetName())
		}
	}
	return nil
}

// replacedIn returns the database that no longer places a table as the movement does, or nil.
func replacedIn(t *reshardv1.MovedTable, source, target *Database) *Database {
	switch {
	case !proto.Equal(source.PlacementOf(t.GetName()), t.GetOnSources()):
		return source
	case !proto.Equal(target.PlacementOf(t.GetName()), t.GetOnTargets()):
		return target
	}
	return nil
}
