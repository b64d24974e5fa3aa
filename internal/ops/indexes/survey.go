package indexes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// survey compares the indexes of a database with those that it should have.
type survey struct {
	*globalindex.Comparison
	schema   constraint.Schema
	database *vschema.Database
}

// survey reads the schema of a database from the given shards, or from all if there are none. It
// fails if one of them cannot be read, and permanently if the database is gone.
func (d Deps) survey(ctx context.Context, database string, shards ...string) (*survey, error) {
	vschemas, err := d.Topo.CompileVSchemas(ctx)
	if err != nil {
		return nil, err
	}
	return d.surveyUnder(ctx, vschemas, database, shards)
}

// surveyUnder is like survey, for given vschemas.
func (d Deps) surveyUnder(
	ctx context.Context, vschemas *vschema.Cluster, database string, shards []string,
) (*survey, error) {
	db := vschemas.Database(database)
	if db == nil {
		return nil, run.Refused("database %s does not exist", database)
	}
	own, err := d.schemas().ReadCatalog(ctx, database, shards...)
	if err != nil {
		return nil, err
	}
	loaded := []*catalog.Database{own}
	// The column types of a lookup table decide whether its vindex already enforces a key.
	for _, other := range lookupDatabases(db) {
		if other == db || len(other.Shards) == 0 {
			continue
		}
		c, err := d.schemas().ReadCatalog(ctx, other.Name, other.Shards[0].Name)
		if err != nil {
			return nil, err
		}
		loaded = append(loaded, c)
	}
	s := constraint.Schema{VSchema: vschemas, Catalog: catalog.New(0, loaded...), Mode: constraint.ModeOf(own)}
	return &survey{Comparison: globalindex.Compare(s, database), schema: s, database: db}, nil
}

// lookupDatabases returns the databases of the lookup tables that db uses.
func lookupDatabases(db *vschema.Database) (out []*vschema.Database) {
	for _, t := range db.Tables() {
		for _, cv := range t.ColumnVindexes {
			if cv.Lookup != nil && !slices.Contains(out, cv.Lookup.Database) {
				out = append(out, cv.Lookup.Database)
			}
		}
	}
	return out
}

func (s *survey) indexTables() []*catalog.IndexTable {
	return s.schema.Catalog.Database(s.database.Name).IndexTables()
}

// readableAmong returns those of the named index tables that gateways read.
func (s *survey) readableAmong(names []string) (out []string) {
	for _, t := range s.indexTables() {
		if t.State == catalog.Readable && len(t.Identities) == 1 && slices.Contains(names, t.Name) {
			out = append(out, t.Name)
		}
	}
	return out
}

// allowsBuilds reports whether the database has several shards. On one shard an index would only
// add a commit to each insert, and gateways do not look for one there.
func (s *survey) allowsBuilds() bool { return len(s.database.Shards) > 1 }

// wantedOf returns the wanted indexes of a table.
func (s *survey) wantedOf(table string) (out []*globalindex.Index) {
	db := s.schema.Catalog.Database(s.database.Name)
	for _, x := range s.Wanted {
		if x.Table.Name == table || db.FoldNames && strings.EqualFold(x.Table.Name, table) {
			out = append(out, x)
		}
	}
	return out
}

// unfinished returns the index table of x that a build can finish, or nil.
func unfinished(x *globalindex.Index) *catalog.IndexTable {
	for _, t := range x.Tables {
		if t.State == catalog.Building {
			return t
		}
	}
	return nil
}

// others holds the workflows to which a build yields.
type others struct {
	// database is the one whose indexes are to change, in keyspace.
	database, keyspace string
	holders            []*workflowv1.Holder
	// open has the other builds, and movements says which tables streams fill.
	open      []*workflowv1.Workflow
	movements []*reshardv1.Movement
	// automatic is true if no client waits for the work.
	automatic bool
	now       time.Time
}

// readOthers reads the workflows of the cluster. It leaves out the one with the ID except.
func (d Deps) readOthers(ctx context.Context, database string, automatic bool, except string) (*others, error) {
	stored, err := d.Topo.Database(ctx, database)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, run.Refused("database %s does not exist", database)
	}
	if err != nil {
		return nil, err
	}
	holders, _, claimsErr := d.Topo.Holders(ctx, claim.Uses.On(claim.Path{
		Keyspace: stored.Keyspace, Database: database,
	}))
	entries, openErr := d.Topo.OpenWorkflows(ctx, stored.Keyspace)
	movements, err := d.Topo.Movements(ctx)
	if err := errors.Join(claimsErr, openErr, err); err != nil {
		return nil, err
	}
	o := &others{
		database: database, keyspace: stored.Keyspace, movements: movements, automatic: automatic, now: time.Now(),
		holders: slices.DeleteFunc(holders, func(h *workflowv1.Holder) bool { return h.GetId() == except }),
	}
	for _, e := range entries {
		if e.Record.GetKind() == Kind && e.Record.GetId() != except {
			o.open = append(o.open, e.Record)
		}
	}
	return o, nil
}

// obstacle returns the reason why a claim on some tables, or on the database, must wait, or "".
func (o *others) obstacle(mode claim.Mode, tables ...string) string {
	wanted := mode.On(claim.Path{Keyspace: o.keyspace, Database: o.database, Tables: tables})
	if conflicts := claim.Check([]*claim.Claim{wanted}, o.holders, "", o.now); len(conflicts) > 0 {
		return conflicts[0].Reason()
	}
	return ""
}

// keyspaceObstacle returns the reason why no index table of the database may change now, or "".
func (o *others) keyspaceObstacle() string {
	if o.automatic {
		return o.obstacle(claim.TidiesIndexes)
	}
	return o.obstacle(claim.WritesIndexes)
}

// streamInto returns the workflow whose streams write the rows of a table, or "".
func (o *others) streamInto(table string) string {
	for _, m := range o.movements {
		if move.FillsTable(m, o.database, table) {
			return m.GetWorkflow()
		}
	}
	return ""
}

// tableObstacle returns the reason why a table cannot get a new index table now, or "".
func (o *others) tableObstacle(table string) string {
	if id := o.streamInto(table); id != "" {
		return fmt.Sprintf("workflow %s writes the rows of %s", id, table)
	}
	if o.automatic {
		return o.obstacle(claim.RepairsIndex, table)
	}
	return o.obstacle(claim.AddsIndex, table)
}

// holder returns the workflow that has a reservation, or nil.
func (o *others) holder(name string) *workflowv1.Workflow {
	for _, w := range o.open {
		if slices.Contains(w.GetReservations(), name) {
			return w
		}
	}
	return nil
}
