package reshard

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/changefeed"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/materialize"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/ops/verify"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
)

// otherWorkflowsVSchema has tables for materialized queries and a table with a write-only lookup
// vindex.
const otherWorkflowsVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "xxhash"},
	"by_name": {"type": "consistent_lookup", "owner": "parcel", "params": {"table": "shop.parcel_name", "from": "name", "to": "keyspace_id", "write_only": "true"}}}, "tables": {
	"names": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "later": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"parcel": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "name", "name": "by_name"}]}, "parcel_name": {"column_vindexes": [{"column": "name", "name": "hash"}]}}}`

// TestSweepOtherWorkflows is like TestSweep for materialize and verify. The full tier
// picks one flavor at random.
func TestSweepOtherWorkflows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range sampleFlavors(t) {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, mainKeyspace)
			w.resetVSchema()
			deps := movement.Deps{Topo: w.topo, Agents: w.dialer, Login: w.creds.Stream}
			compiled := func(ctx context.Context) (*vschema.Cluster, error) {
				return w.topo.CompileVSchemas(ctx)
			}
			sweep := func(
				name string, prepare func(), start func(context.Context, *run.Runner) error,
				state func() (string, error),
			) {
				t.Run(name, func(t *testing.T) {
					workflowtest.Sweep(t, sweepOptions(), func(t *testing.T) workflowtest.Trial {
						w.t = t
						w.pendingRestarts.Wait()
						prepare()
						return workflowtest.Trial{
							Topo: w.topo, Kind: w.kind, Disturb: w.disturbances(),
							Start: func(ctx context.Context, r *run.Runner) (string, error) {
								return workflowID, start(ctx, r)
							},
							State: func(*testing.T) (text string) {
								w.pendingRestarts.Wait()
								w.await("the state settles", func() (err error) { text, err = state(); return err })
								return text
							},
						}
					})
				})
				w.t = t
			}
			begin := func(req run.Request) func(context.Context, *run.Runner) error {
				return func(ctx context.Context, r *run.Runner) error { _, err := r.Begin(ctx, req); return err }
			}

			w.kindOverride = materialize.Kinds(deps)[0]
			t.Run("priority", func(t *testing.T) { w.t = t; w.checkCopyPriority() })
			sweep("materialize", func() { w.cancelIfActive(workflowID) },
				begin(materializeRequest(workflowID, "names", 0)), w.materializeState)
			sweep("materialize cancel", func() {
				w.cancelIfActive(workflowID)
				w.withRunner(func(ctx context.Context, r *run.Runner) {
					w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE,
						begin(materializeRequest(workflowID, "names", 0))(ctx, r))
				})
			}, func(ctx context.Context, r *run.Runner) error {
				_, err := r.Cancel(ctx, workflowID, nil, "a test")
				return err
			}, w.materializeState)
			w.cancelIfActive(workflowID)

			for _, shard := range []string{lowShard, highShard} {
				// Each row is on both shards, so one copy is misplaced.
				must(t, w.sql(shard, "CREATE TABLE parcel (id BIGINT PRIMARY KEY, name VARCHAR(50) NOT NULL)",
					"CREATE TABLE parcel_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, "+
						"PRIMARY KEY (name, keyspace_id))",
					"INSERT INTO parcel WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < "+
						"300) SELECT i, CONCAT('parcel ', i) FROM n"))
			}
			w.kindOverride = verify.Kinds(verify.Deps{
				Topo: w.topo, Login: w.creds.Stream, DBA: w.creds.DBA, VSchema: compiled,
			})[0]
			sweep("verify", func() { w.deleteWorkflowRecord() },
				begin(run.Request{
					ID: workflowID, Kind: verify.Kind, Title: "test", By: "a test",
					Spec: &reshardv1.VerifySpec{Keyspace: new("shop")},
				}), w.verifyState)

			t.Run("a feed ends when its shard stops serving without a cutover", func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				defer cancel()
				err := changefeed.Deps{Movement: deps, Agent: w.dialer.Changes}.Watch(ctx,
					&controlv1.WatchChangesRequest{Database: new(mainKeyspace)},
					func(*controlv1.WatchChangesResponse) error {
						return w.topo.UpdateShard(ctx, mainKeyspace, sourceShard, func(s *topov1.Shard) error {
							s.Serving = new(false)
							return nil
						})
					})
				if !strings.Contains(err.Error(), "no longer serving") {
					t.Error(err)
				}
			})
		})
	}
}

func (w *workflowEnv) resetVSchema() {
	_, rev, err := w.topo.VSchema(w.t.Context(), "shop")
	must(w.t, err)
	_, err = w.topo.PutVSchema(w.t.Context(), "shop", &topov1.VSchema{Json: new(otherWorkflowsVSchema)}, rev)
	must(w.t, err)
}

// materializeRequest returns a request to materialize the item names into a table.
func materializeRequest(name, into string, priority int32) run.Request {
	return run.Request{ID: name, Kind: materialize.Kind, Title: "test", By: "a test", Spec: &reshardv1.MaterializeSpec{
		Source: new(mainKeyspace), Target: new("shop"), SourceShards: []string{sourceShard},
		TargetShards: []string{lowShard, highShard},
		Query:        new("SELECT id, UPPER(name) AS name FROM item"), Into: &into, Priority: &priority,
	}}
}

// cancelIfActive cancels a workflow if it has not ended.
func (w *workflowEnv) cancelIfActive(name string) {
	w.withRunner(func(ctx context.Context, r *run.Runner) {
		if rec, _, err := w.topo.Workflow(ctx, name); err == nil && !workflow.Final(rec.GetState()) {
			_, err := r.Cancel(ctx, name, nil, "a test")
			w.waitIdle(ctx, r, name, workflowv1.State_STATE_CANCELLED, err)
		}
	})
}

// deleteWorkflowRecord removes the record of the finished workflow.
func (w *workflowEnv) deleteWorkflowRecord() {
	list, err := w.topo.FinishedWorkflow(w.t.Context(), workflowID)
	must(w.t, err)
	must(w.t, w.topo.DeleteFinishedWorkflows(w.t.Context(), list))
}

// targetRows reads one column on both shards of shop.
func (w *workflowEnv) targetRows(query string) ([]string, error) {
	a, err := w.rows(lowShard, query)
	b, otherErr := w.rows(highShard, query)
	return append(a, b...), errors.Join(err, otherErr)
}

// materializeState describes the objects of a materialized query. It returns an error until all
// rows are copied or the workflow is gone.
func (w *workflowEnv) materializeState() (string, error) {
	objects, err := w.targetRows(
		"SELECT table_name FROM information_schema.tables WHERE table_schema = 'shop' UNION ALL SELECT " +
			"CONCAT(COUNT(*), ' triggers') FROM information_schema.triggers " +
			"WHERE trigger_schema = 'shop' UNION ALL SELECT CONCAT(COUNT(*), ' streams') FROM " +
			"_pelorus.stream ORDER BY 1")
	if _, otherErr := w.rows(sourceShard, "SELECT 1"); err != nil || otherErr != nil {
		return "", errors.Join(err, otherErr)
	}
	m, _, err := w.topo.Movement(context.Background(), workflowID)
	if errors.Is(err, topo.ErrNotFound) {
		return fmt.Sprint("no movement ", objects), nil
	}
	if err != nil {
		return "", err
	}
	return fmt.Sprint(m.GetState(), objects),
		w.checkTargetRowCount("SELECT id FROM names WHERE name = CONCAT('ITEM ', id)", 500)
}

// checkTargetRowCount returns an error unless a query yields n rows across both shards of shop.
func (w *workflowEnv) checkTargetRowCount(query string, n int) error {
	rows, err := w.targetRows(query)
	if err == nil && len(rows) != n {
		err = fmt.Errorf("%s: %d rows, want %d", query, len(rows), n)
	}
	return err
}

// verifyState describes the verify workflow. If it is done, it must have counted each misplaced row
// once, however often it was resumed.
func (w *workflowEnv) verifyState() (string, error) {
	rec, _, err := w.topo.Workflow(context.Background(), workflowID)
	if err != nil || rec.GetState() != workflowv1.State_STATE_DONE {
		return "nothing", nil
	}
	if wrong, _ := workflow.Facts(rec.GetFacts()).Number(verify.FactWrong); wrong != 300 {
		w.t.Errorf("%d rows reported as wrong, want 300", wrong)
	}
	return "compared", nil
}

// checkCopyPriority checks that a copy waits for a higher-priority copy on the same shards and
// resumes when that one ends.
func (w *workflowEnv) checkCopyPriority() {
	const first, second = "shop.first", "shop.second"
	lockConn, err := w.dial(lowShard, w.creds.DBA)
	must(w.t, err)
	defer lockConn.Close()
	w.withHookedRunner(func(p run.Point) (err error) {
		if p.Workflow == first && p.Step == "start" && p.At == run.BeforeDo {
			if _, err = lockConn.Exec(context.Background(), "BEGIN"); err == nil {
				_, _, err = lockConn.QueryAll(context.Background(),
					"SELECT 1 FROM _pelorus.stream WHERE id = '"+first+"#1/-' FOR UPDATE")
			}
		}
		return err
	}, func(ctx context.Context, r *run.Runner) {
		for _, req := range []run.Request{
			materializeRequest(first, "names", 1), materializeRequest(second, "later", 0),
		} {
			_, err := r.Begin(ctx, req)
			w.waitIdle(ctx, r, req.ID, workflowv1.State_STATE_IDLE, err)
		}
		p, err := shards.FindPrimary(ctx, w.topo, mainKeyspace, sourceShard)
		must(w.t, err)
		m, _, err := w.topo.Movement(ctx, second)
		must(w.t, err)
		w.await("the second waits for the first", func() error {
			s, err := movement.StreamStatus(ctx, w.dialer.Agent(p.Tablet), m)
			if err == nil && (s.GetCopied() || !strings.Contains(s.GetWaitsFor(), first)) {
				err = fmt.Errorf("stream status: %v", s)
			}
			return err
		})
	})
	_, err = lockConn.Exec(w.t.Context(), "COMMIT")
	must(w.t, err)
	w.await("both have all rows", func() error {
		return w.checkTargetRowCount("SELECT id FROM names UNION ALL SELECT id FROM later", 1000)
	})
	w.cancelIfActive(first)
	w.cancelIfActive(second)
}
