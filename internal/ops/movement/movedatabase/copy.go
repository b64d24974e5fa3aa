package movedatabase

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// factWasEmpty records that the target of a spread database had no rows in the moved tables. Until
// then, a rollback must not empty them.
const factWasEmpty = "target_was_empty"

// createCopy creates a compact database on the target, without tables.
func (j *job) createCopy(ctx context.Context, w *run.Work) error {
	name, target := j.spec.GetDatabase(), []string{j.spec.GetTargetShard()}
	return w.Act(ctx, j.spec.GetTargetShard(), "create database "+name, func(ctx context.Context) error {
		// A restored record can list the shard although its servers lack the database. The check
		// has shown that they do.
		if err := databases.RemoveShards(ctx, j.Topo, name, target); err != nil {
			return err
		}
		err := databases.AddShards(ctx, j.Topo, name, target)
		if errcode.Has(err, errcode.UnmanagedDatabase) {
			return run.Permanent(err)
		}
		return err
	})
}

// checkOldCopy keeps a complete from dropping a table that exists nowhere else. Stored code or a
// client of the server itself can create one during the cutover.
func (j *job) checkOldCopy(ctx context.Context, _ *run.Work) error {
	m, _, err := j.Movement(ctx)
	// A spread database keeps its tables, and only those of the movement are emptied.
	if m == nil || err != nil || j.spec.GetSpread() {
		return err
	}
	old := m.GetTargets()[0]
	names, err := j.unmovedTables(ctx, m, old)
	if err != nil || len(names) == 0 {
		return err
	}
	return run.Refused("the old copy on shard %s has tables that were not moved: %s; copy them through a gateway "+
		"if they are needed, drop them on that shard's primary, and complete %s again",
		old.GetShard(), prose.List(names, maxListedTables), j.ID)
}

// removeCopy removes the copy on the shard that is not the home. The streams must be stopped.
func (j *job) removeCopy(ctx context.Context, w *run.Work) error {
	if !j.spec.GetSpread() {
		name, shards := j.spec.GetDatabase(), []string{j.spec.GetSourceShard(), j.spec.GetTargetShard()}
		return w.Act(ctx, name, "drop the copy that does not serve", func(ctx context.Context) error {
			return databases.RemoveShards(ctx, j.Topo, name, shards) // it never drops the home's
		})
	}
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if wasEmpty, _ := w.Facts().Flag(factWasEmpty); wasEmpty {
		if err := j.emptyTargets(ctx, w, m); err != nil {
			return err
		}
	}
	if err := j.RestoreTargetObjects(ctx, w); err != nil {
		return err
	}
	return j.blocker().UnblockTargets(ctx, w, m)
}

// emptyTargets truncates the moved tables on the shard that is not the home.
func (j *job) emptyTargets(ctx context.Context, w *run.Work, m *reshardv1.Movement) error {
	db, err := j.Resolve(ctx, j.spec.GetDatabase())
	if err != nil {
		return err
	}
	if shard := m.GetTargets()[0].GetShard(); db.IsHome(shard) {
		return run.Refused("shard %s is the home of database %s, so its tables are not emptied", shard, db.Name)
	}
	return j.Each(ctx, w, m.GetTargets(), "empty the unsharded tables",
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			if err := movement.ExecAll(ctx, conn, "SET foreign_key_checks = 0, lock_wait_timeout = 2"); err != nil {
				return err
			}
			for _, name := range movement.TableNames(m) {
				// A forced change of the vschema may have given the table rows of its own here.
				if !moves(db, name) {
					w.Warn(name + ": the table is not emptied, because it is no longer unsharded")
					continue
				}
				// Change feeds omit a statement with this comment.
				_, err := conn.Exec(ctx, marker.ChangeComment+j.ID+" */ TRUNCATE TABLE "+
					value.Ident(db.DBName)+"."+value.Ident(name))
				if err != nil && !errno.IsMissingTable(err) {
					return err
				}
				w.Progress()
			}
			return nil
		})
}
