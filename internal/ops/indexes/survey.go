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
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/ops/movement/reshard"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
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

// quietTime is how long automatic work leaves a movement alone after an operation of it. Scripts
// run one operation after the other, and a new index table would delay the next.
const quietTime = time.Minute

// others holds the workflows to which a build yields.
type others struct {
	// database is the one whose indexes are to change, in keyspace.
	database, keyspace string
	open               []*workflowv1.Workflow
	movements          []*reshardv1.Movement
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
	// A move of tables out of the keyspace is listed under its target.
	entries, openErr := d.Topo.OpenWorkflows(ctx, "")
	movements, err := d.Topo.Movements(ctx)
	if err := errors.Join(openErr, err); err != nil {
		return nil, err
	}
	o := &others{
		database: database, keyspace: stored.Keyspace, movements: movements, automatic: automatic, now: time.Now(),
	}
	for _, e := range entries {
		if e.Record.GetId() != except {
			o.open = append(o.open, e.Record)
		}
	}
	return o, nil
}

func isIdle(w *workflowv1.Workflow) bool { return w.GetState() == workflowv1.State_STATE_IDLE }

// isActive reports whether a movement's workflow runs an operation, or is likely to start one.
func (o *others) isActive(w *workflowv1.Workflow) bool {
	return !isIdle(w) || o.automatic && o.now.Sub(w.GetUpdatedAt().AsTime()) < quietTime
}

// keyspaceObstacle returns the reason why no index table of the keyspace may change now, or "".
func (o *others) keyspaceObstacle() string {
	for _, w := range o.open {
		if !strings.HasPrefix(w.GetId(), o.keyspace+".") {
			continue
		}
		switch kind := w.GetKind(); {
		case kind == reshard.Kind && o.isActive(w):
			return fmt.Sprintf("reshard %s is active", w.GetId())
		// DDL and the copy of a server wait for each other.
		case kind == backups.KindBackup && o.automatic:
			return fmt.Sprintf("backup %s is running", w.GetId())
		}
	}
	return ""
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
	for _, w := range o.open {
		// Publishing alters the index table, so the streams copy it again. Until they have, reads
		// go to the sources, and the operator can neither switch nor reverse the traffic.
		isReshard := w.GetKind() == reshard.Kind && o.streamsWrite(w, table)
		if isReshard && o.automatic {
			return fmt.Sprintf("reshard %s has not been completed", w.GetId())
		}
		// Each of the following drops the table's indexes once, and must not find new ones
		// afterwards.
		if !isIdle(w) && slices.Contains(w.GetReservations(), topo.SchemaClaim(o.database, table)) {
			return fmt.Sprintf("migration %s is altering %s", w.GetId(), table)
		}
		if !isReshard && o.isActive(w) && o.streamsWrite(w, table) {
			return fmt.Sprintf("workflow %s is moving %s", w.GetId(), table)
		}
	}
	return ""
}

// streamsWrite reports whether a workflow has a movement that moves or maintains a table.
func (o *others) streamsWrite(w *workflowv1.Workflow, table string) bool {
	return slices.ContainsFunc(o.movements, func(m *reshardv1.Movement) bool {
		return m.GetWorkflow() == w.GetId() && move.WritesTable(m, o.database, table)
	})
}

// holder returns the workflow that holds a claim, or nil.
func (o *others) holder(claim string) *workflowv1.Workflow {
	for _, w := range o.open {
		if slices.Contains(w.GetReservations(), claim) {
			return w
		}
	}
	return nil
}
