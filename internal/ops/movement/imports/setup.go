package imports

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourceusers"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file creates and removes what an import needs besides its movement.

// createRecord adds the import to its keyspace.
func (j *job) createRecord(ctx context.Context, w *run.Work) error {
	return w.Act(ctx, j.spec.GetIntoKeyspace(), "record the import", func(ctx context.Context) error {
		ks, revision, err := j.Topo.Keyspace(ctx, j.spec.GetIntoKeyspace())
		if err != nil || topo.FindImport(ks, j.ID) != nil {
			return err
		}
		for _, name := range j.databaseNames() {
			if other := topo.ImportOf(ks, name); other != nil {
				return run.Refused("workflow %s imports database %s; complete or cancel it", other.GetWorkflow(), name)
			}
		}
		ks.Imports = &topov1.Imports{List: append(ks.GetImports().GetList(), j.firstRecord())}
		change, err := topo.KeyspaceChange(ks, revision)
		if err != nil {
			return err
		}
		// An earlier import of this name may have left its watcher's last write.
		return j.Topo.Commit(ctx, change, topo.Change{If: w.Fence(), Do: []topo.Op{topo.DirectWritesDeletion(j.ID)}})
	})
}

// removeRecord undoes createRecord.
func (j *job) removeRecord(ctx context.Context, w *run.Work) error {
	// The record goes now, and the workflow is what remains to show them.
	direct, _, err := j.Topo.DirectWrites(ctx, j.ID)
	if err != nil {
		return err
	}
	for _, writer := range direct.GetWriters() {
		if writer.GetAfterSwitch() {
			w.Warn("only the source has these changes: " + directwrites.Describe(writer))
		}
	}
	return w.Act(ctx, j.spec.GetIntoKeyspace(), "remove the import's record", func(ctx context.Context) error {
		source, err := j.currentSource(ctx)
		if err != nil {
			return err
		}
		if err := j.Topo.DeleteImport(ctx, j.ID, w.Fence()...); err != nil {
			return err
		}
		if j.Completing != nil { // no gateway has forwarded since the switch
			return nil
		}
		// Gateways have created accounts until now.
		return j.tryToDropAccounts(ctx, w, source)
	})
}

func (j *job) databaseClient() databases.Client {
	return databases.Client{Topo: j.Topo, Fence: j.deps.Fence.Require}
}

// isOwn reports whether this workflow has created a database.
func (j *job) isOwn(d *topo.Database) bool {
	return d.Record.GetCreatedAt().AsTime().Equal(j.record.GetCreatedAt().AsTime())
}

// createDatabases creates the missing databases, and stores the vschemas.
func (j *job) createDatabases(ctx context.Context, w *run.Work) error {
	for _, d := range j.spec.GetDatabases() {
		if d.GetCreate() {
			create := func(ctx context.Context) error { return j.createDatabase(ctx, d) }
			if err := w.Act(ctx, d.GetName(), "create the database", create); err != nil {
				return err
			}
		}
		if d.GetCreate() && d.Vschema == nil {
			continue
		}
		prepare := func(ctx context.Context) error { return j.storeVSchema(ctx, w, d) }
		if err := w.Act(ctx, d.GetName(), "store the vschema, and wait for the gateways", prepare); err != nil {
			return err
		}
	}
	return nil
}

func (j *job) createDatabase(ctx context.Context, d *reshardv1.ImportedDatabase) error {
	doc, err := vschema.Parse(d.GetVschema())
	if err != nil {
		return run.Permanent(err)
	}
	keyspace := j.spec.GetIntoKeyspace()
	definition := databases.Definition{
		Name: d.GetName(), Keyspace: keyspace, Sharding: topov1.Sharding_SHARDING_MANUAL,
		Predecessor: &topov1.Database{Name: d.Name, Keyspace: &keyspace, Home: j.spec.GetHome()},
		CreatedAt:   j.record.GetCreatedAt(),
	}
	if doc.Sharded { // only this creates a database on every shard
		definition.Sharding = topov1.Sharding_SHARDING_AUTO
	}
	_, err = j.databaseClient().Create(ctx, definition)
	if errcode.Has(err, errcode.DatabaseExists) {
		stored, readErr := j.Topo.Database(ctx, d.GetName())
		if readErr != nil {
			return readErr
		}
		if !j.isOwn(stored) {
			return run.Permanent(err)
		}
		err = nil
	}
	if err == nil && doc.Sharded {
		_, err = j.databaseClient().SetSharding(ctx, d.GetName(), topov1.Sharding_SHARDING_MANUAL)
	}
	return err
}

// storeVSchema starts a generation even if the vschema stays. The fence then stops the gateways
// that know the database but not the import, and would serve the incomplete copy.
func (j *job) storeVSchema(ctx context.Context, w *run.Work, d *reshardv1.ImportedDatabase) error {
	stored, err := j.Topo.Database(ctx, d.GetName())
	if err != nil {
		return err
	}
	change, _, err := stored.Change(topo.DatabaseEdit{VSchema: cmp.Or(d.Vschema, &stored.VSchema)})
	if err != nil {
		return err
	}
	if err := j.Topo.Commit(ctx, change, topo.Change{If: w.Fence()}); err != nil {
		return err
	}
	return j.deps.Fence.Require(ctx, gatewayfence.Change{Database: d.GetName(), AllTables: true})
}

// dropDatabases drops the databases that the workflow created, unless a cancel keeps the data.
func (j *job) dropDatabases(ctx context.Context, w *run.Work) error {
	args := new(reshardv1.CancelArgs)
	if _, err := w.CancelArgs(args); err != nil {
		return err
	}
	if args.GetKeepData() {
		// Only a switch gives the copy its triggers and enables its events.
		w.Warn("gateways now serve the copy, which has no triggers and whose events are disabled; " +
			"it no longer follows the source, and lacks rows unless it was complete")
		return nil
	}
	for _, d := range j.spec.GetDatabases() {
		stored, err := j.Topo.Database(ctx, d.GetName())
		if errors.Is(err, topo.ErrNotFound) || err == nil && !j.isOwn(stored) {
			continue
		}
		if err != nil {
			return err
		}
		if err := w.Act(ctx, d.GetName(), "drop the database", func(ctx context.Context) error {
			_, err := j.databaseClient().Drop(ctx, d.GetName(), databases.DropOptions{User: j.ID, Workflow: j.ID})
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// copyUsers creates the source's users.
func (j *job) copyUsers(ctx context.Context, w *run.Work) error {
	conn, err := external.DialImporter(ctx, j.spec.GetFirstSource(), j.Login, client.Config{})
	if err != nil {
		return err
	}
	defer conn.Close()
	plan, err := sourceusers.Read(ctx, conn, j.databaseNames())
	if err != nil {
		return fmt.Errorf("read the source's users: %w", err)
	}
	names, notes := plan.Names(), plan.Notes
	if !w.Dry() {
		var more []string
		if names, more, err = plan.Apply(ctx, j.Topo); err != nil {
			return err
		}
		notes = append(notes, more...)
	}
	if len(names) > 0 {
		w.Note("users", "create "+prose.List(names, maxListedUsers))
	}
	for _, note := range notes[:min(len(notes), maxListedUsers)] {
		w.Warn(note)
	}
	if len(notes) > maxListedUsers {
		w.Warn(fmt.Sprintf("there are %d more warnings about users; compare with `pelorus user list`",
			len(notes)-maxListedUsers))
	}
	return nil
}

// maxListedUsers limits the users and the notes about them that the workflow records.
const maxListedUsers = 20

// factTouched records that a switch has begun to write to the source.
const factTouched = "source_written"

// sidecarTables maps the tables that streams and write blocks need to their definitions.
func sidecarTables() map[string]string {
	return map[string]string{
		move.StreamTable: move.StreamTableDefinition, move.ConflictTable: move.ConflictTableDefinition,
		move.WritePassTable: move.WritePassTableDefinition,
	}
}

// markerTable returns an empty table that shows other imports, also those of other clusters, that
// this one needs the sidecar. A cutover does so before it has stored a stream or a pass there.
func (j *job) markerTable() string {
	return fmt.Sprintf("%s.import_%.8x", flavor.Sidecar, sha256.Sum256([]byte(j.ID+" "+j.sourceEnd().GetDatabase())))
}

// lockSidecar keeps other imports from creating or dropping the sidecar until the session ends.
func lockSidecar(ctx context.Context, conn *client.Conn) error {
	// If this host disappears, the server holds the lock until wait_timeout expires.
	if err := conn.ExecAll(ctx, "SET SESSION wait_timeout = 30"); err != nil {
		return err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT GET_LOCK("+value.String(flavor.Sidecar)+", 2)")
	if err == nil && rows[0][0].String() != "1" {
		return errors.New("another import is creating or dropping the database " + flavor.Sidecar)
	}
	return err
}

// createSidecar gives the source the tables of reverse replication. It precedes the write block, so
// that a missing privilege stops the switch while nothing depends on it.
func (j *job) createSidecar(ctx context.Context, w *run.Work) error {
	if err := errors.Join(w.Set(factTouched, workflow.Flag(true)), w.Save(ctx)); err != nil {
		return err
	}
	return j.Each(ctx, w, []*reshardv1.MovementEnd{j.sourceEnd()}, "create the database "+flavor.Sidecar,
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			if err := lockSidecar(ctx, conn); err != nil {
				return err
			}
			statements := []string{
				"CREATE DATABASE IF NOT EXISTS " + flavor.Sidecar,
				"CREATE TABLE IF NOT EXISTS " + j.markerTable() + " (id int PRIMARY KEY) ENGINE = InnoDB",
			}
			for name, definition := range sidecarTables() {
				statements = append(statements, "CREATE TABLE IF NOT EXISTS "+name+" ("+definition+") ENGINE = InnoDB")
			}
			return movement.ExecAll(ctx, conn, statements...)
		})
}

// dropSidecar undoes createSidecar, unless another import, an agent or a write block needs it.
func (j *job) dropSidecar(ctx context.Context, w *run.Work) error {
	if touched, _ := w.Facts().Flag(factTouched); !touched {
		return nil
	}
	return j.Cleanup(ctx, w, []*reshardv1.MovementEnd{j.sourceEnd()}, "drop the database "+flavor.Sidecar,
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			if err := lockSidecar(ctx, conn); err != nil {
				return err
			}
			if err := movement.ExecAll(ctx, conn, "DROP TABLE IF EXISTS "+j.markerTable()); err != nil {
				return err
			}
			_, tables, err := conn.QueryAll(ctx, "SELECT CONCAT(table_schema, '.', table_name) "+
				"FROM information_schema.tables WHERE table_schema = "+value.String(flavor.Sidecar))
			if err != nil {
				return err
			}
			for _, row := range tables {
				name := row[0].String()
				if sidecarTables()[name] == "" { // it is an agent's, or the marker of another import
					return nil
				}
				if name == move.WritePassTable {
					// Triggers reject writes without their pass. They may be this import's own,
					// if a rollback could not drop them.
					if _, passes, err := conn.QueryAll(ctx, move.ListWritePassesSQL); err != nil || len(passes) > 0 {
						return err
					}
				}
				if name != move.StreamTable {
					continue
				}
				_, streams, err := conn.QueryAll(ctx, move.ListStreamsSQL())
				isOthers := func(row []client.Value) bool { return !strings.HasPrefix(row[0].String(), j.ID+"#") }
				if err != nil || slices.ContainsFunc(streams, isOthers) {
					return err
				}
			}
			return movement.ExecAll(ctx, conn, "DROP DATABASE IF EXISTS "+flavor.Sidecar)
		})
}

// removeWriteBlocks ends the protection of the side that does not serve. A cancel also removes what
// a failed switch may have left on the source, which no agent will read much longer.
func (j *job) removeWriteBlocks(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	touched, _ := w.Facts().Flag(factTouched)
	if !touched || j.Completing.GetKeepWriteBlock() {
		return nil
	}
	if err := j.blocker().UnblockTargets(ctx, w, m); err != nil || j.Completing != nil {
		return err
	}
	move.Reverse(m)
	return j.blocker().UnblockTargets(ctx, w, m)
}
