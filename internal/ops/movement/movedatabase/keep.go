package movedatabase

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/databases"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// keepTimeout is the progress timeout for keeping the rows of one table, which is one statement.
const keepTimeout = 6 * time.Hour

// keepSteps returns the steps of a cancel with --keep-data. The target goes on serving, so they
// must leave the stale rows where no statement or later workflow takes them for current ones.
// remove describes removeCopy.
func (j *job) keepSteps(remove string) []run.Step {
	if !j.spec.GetSpread() {
		return []run.Step{{
			Step: workflow.Step{Name: "keep copy", Changes: "leaves the copy as a database that no gateway serves"},
			Do:   j.releaseCopy,
		}}
	}
	return []run.Step{{
		Step: workflow.Step{Name: "keep rows", Changes: "saves the copied rows in hidden tables"},
		Do:   j.keepRows, ProgressTimeout: keepTimeout,
	}, {
		Step: workflow.Step{Name: "drop tables", Changes: remove},
		Do:   j.removeCopy,
	}}
}

// releaseCopy turns the copy of a compact database into one that Pelorus does not manage.
func (j *job) releaseCopy(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil {
		return err
	}
	if err := j.blocker().UnblockTargets(ctx, w, m); err != nil {
		return err
	}
	name, target := j.spec.GetDatabase(), j.spec.GetTargetShard()
	w.Warn(fmt.Sprintf("the servers of shard %s keep a copy of database %s; drop it on their primary before you "+
		"move the database there or shard one of its tables", target, name))
	return w.Act(ctx, target, "keep the copy", func(ctx context.Context) error {
		return databases.ForgetShards(ctx, j.Topo, name, []string{j.spec.GetSourceShard(), target})
	})
}

// keepRows copies the moved tables of a spread database on the target. The shard needs the tables
// themselves, empty and with their foreign keys, which a rename would take along.
func (j *job) keepRows(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if len(m.GetTables()) == 0 || err != nil {
		return err
	}
	prefix := movement.HelperName("kept", j.ID)
	w.Warn(fmt.Sprintf("shard %s keeps the rows in tables whose names start with %s; select that shard to read or "+
		"drop them", j.spec.GetTargetShard(), prefix))
	database, isMoved := m.GetTargets()[0].GetDatabase(), move.NameSet(movement.TableNames(m))
	return j.Each(ctx, w, m.GetTargets(), "keep the rows",
		func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			tables, err := tabledef.Load(ctx, conn, database, nil)
			if err != nil {
				return err
			}
			if err := conn.ExecAll(ctx, "SET sql_mode = CONCAT(@@sql_mode, ',NO_AUTO_VALUE_ON_ZERO')"); err != nil {
				return err
			}
			for i, t := range slices.DeleteFunc(tables, func(t *move.Table) bool { return !isMoved[t.Name] }) {
				// The number tells apart the names that are cut to fit.
				kept := t.WithName(database, strings.TrimSpace(fmt.Sprintf("%s_%d_%.24s", prefix, i, t.Name))).String()
				var names []string
				for _, at := range t.WritableColumns() {
					names = append(names, value.Ident(t.Columns[at].Name))
				}
				columns := strings.Join(names, ", ")
				err := movement.ExecAll(ctx, conn,
					"DROP TABLE IF EXISTS "+kept, "CREATE TABLE "+kept+" LIKE "+t.String(),
					"INSERT INTO "+kept+" ("+columns+") SELECT "+columns+" FROM "+t.String()+move.NoView)
				if err != nil {
					return err
				}
				w.Progress()
			}
			return nil
		})
}
