package reshard

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
)

// TestSweepSchemaChange is like TestSweep for an online schema change and its revert.
func TestSweepSchemaChange(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range sampleFlavors(t) {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, mainKeyspace)
			w.kindOverride = onlineddl.Kinds(onlineddl.Deps{
				Deps:          movement.Deps{Topo: w.topo, Agents: w.dialer, Login: w.creds.Stream},
				Trusted:       []string{w.creds.Stream.User, w.creds.DBA.User},
				DBA:           w.creds.DBA,
				Schemas:       schema.Client{Topo: w.topo, Agents: w.dialer, Streams: w.creds.Stream, DBA: w.creds.DBA},
				CheckDDL:      func(context.Context, *migrationv1.SchemaChange, string) error { return nil },
				ResetCounters: func(context.Context, string, string, string) {},
				DropIndexes: func(context.Context, string, string, string, bool) (func(), error) {
					return func() {}, nil
				},
			})[0]
			begin := func(ctx context.Context, r *run.Runner) (string, error) {
				_, err := r.Begin(ctx, run.Request{
					ID: workflowID, Kind: onlineddl.Kind, Title: "test", By: "a test",
					Spec: &migrationv1.Spec{Keyspace: new("shop"), Sql: new("ALTER TABLE t MODIFY n bigint")},
				})
				return workflowID, err
			}
			for _, operation := range []string{run.FirstOperation, onlineddl.Revert} {
				t.Run(operation, func(t *testing.T) {
					workflowtest.Sweep(t, sweepOptions(), func(t *testing.T) workflowtest.Trial {
						w.t = t
						w.resetSchemaChange()
						trial := workflowtest.Trial{
							Topo: w.topo, Kind: w.kind, Disturb: w.disturbances(), Start: begin,
							State: func(*testing.T) (text string) {
								w.pendingRestarts.Wait()
								w.await("the state settles", func() (err error) {
									text, err = w.schemaChangeState()
									return err
								})
								return text
							},
						}
						if operation == onlineddl.Revert {
							w.withRunner(func(ctx context.Context, r *run.Runner) {
								_, err := begin(ctx, r)
								w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
							})
							trial.Start = func(ctx context.Context, r *run.Runner) (string, error) {
								_, err := r.Operate(ctx, workflowID, operation, nil, "a test", 0)
								return workflowID, err
							}
						}
						return trial
					})
				})
				w.t = t
			}
		})
	}
}

// resetSchemaChange ends the workflow and recreates its table.
func (w *workflowEnv) resetSchemaChange() {
	w.pendingRestarts.Wait()
	if _, _, err := w.topo.Workflow(w.t.Context(), workflowID); err == nil {
		w.withRunner(func(ctx context.Context, r *run.Runner) {
			_, err := r.Operate(ctx, workflowID, onlineddl.Complete, nil, "a test", 0)
			w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_DONE, err)
		})
	}
	for _, shard := range []string{lowShard, highShard} {
		w.await("the table is created", func() error {
			return w.sql(shard, "DROP TABLE IF EXISTS t", "CREATE TABLE t (id int PRIMARY KEY, n int)",
				"INSERT INTO t VALUES (1, 2), (3, 4)")
		})
	}
}

// schemaChangeState describes the tables of both shards. It returns an error while a write block
// or an orphaned helper table exists, because agents remove those.
func (w *workflowEnv) schemaChangeState() (string, error) {
	objects, err := w.targetRows("SELECT CONCAT(table_name, ' ', data_type) FROM information_schema.columns WHERE " +
		"table_schema = 'shop' AND column_name = 'n' UNION ALL SELECT CONCAT(id, ' ', n) FROM t ORDER BY 1")
	c, _, recordErr := w.topo.SchemaChange(context.Background(), workflowID)
	if errors.Is(recordErr, topo.ErrNotFound) {
		recordErr = w.checkTargetRowCount("SHOW TABLES LIKE '%plr%'", 0)
	}
	return fmt.Sprint(c.GetGeneration(), c.GetDecided(), objects),
		errors.Join(err, recordErr, w.checkTargetRowCount("SHOW TRIGGERS", 0))
}
