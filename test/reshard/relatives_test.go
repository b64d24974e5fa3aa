package reshard

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/control/vschemas"
	"github.com/pelorusdb/pelorus/internal/reshard/backfill"
	"github.com/pelorusdb/pelorus/internal/reshard/changes"
	"github.com/pelorusdb/pelorus/internal/reshard/materialize"
	"github.com/pelorusdb/pelorus/internal/reshard/moves"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/reshard/verify"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/internal/workflow/workflowtest"
	real "github.com/pelorusdb/pelorus/test/servers"

	"google.golang.org/protobuf/proto"
)

// relativesVSchema has results of queries, and a table with a lookup vindex that is not used yet.
const relativesVSchema = `{"sharded": true, "vindexes": {"hash": {"type": "xxhash"},
	"by_name": {"type": "consistent_lookup", "owner": "parcel", "params": {"table": "shop.parcel_name", "from": "name", "to": "keyspace_id", "write_only": "true"}}}, "tables": {
	"names": {"column_vindexes": [{"column": "id", "name": "hash"}]}, "later": {"column_vindexes": [{"column": "id", "name": "hash"}]},
	"parcel": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "name", "name": "by_name"}]}, "parcel_name": {"column_vindexes": [{"column": "name", "name": "hash"}]}}}`

// TestSweepRelatives is TestSweep for the other workflows on data. The short form has one family, another one in the next run perhaps.
func TestSweepRelatives(t *testing.T) {
	families := real.Families()
	if os.Getenv("PELORUS_LONG") == "" {
		families = families[time.Now().UnixNano()%int64(len(families)):][:1]
	}
	for _, family := range families {
		t.Run(family, func(t *testing.T) {
			w := newWorld(t, family, main)
			w.resetVSchema()
			deps := moves.Deps{Topo: w.topo, Agents: w.dialer, Login: w.creds.Stream}
			compiled := func(ctx context.Context) (*vschema.Cluster, error) { return vschemas.Compile(ctx, w.topo) }
			sweep := func(name string, prepare func(), start func(context.Context, *run.Runner) error, state func() (string, error)) {
				t.Run(name, func(t *testing.T) {
					workflowtest.Sweep(t, sweepOptions(), func(t *testing.T) workflowtest.Trial {
						w.t = t
						w.away.Wait()
						prepare()
						return workflowtest.Trial{
							Topo: w.topo, Kind: w.kind, Disturb: w.disturbances(),
							Start: func(ctx context.Context, r *run.Runner) (string, error) { return id, start(ctx, r) },
							State: func(*testing.T) (text string) {
								w.away.Wait()
								w.await("all comes to rest", func() (err error) { text, err = state(); return err })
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

			w.other = materialize.Kinds(deps)[0]
			t.Run("priority", func(t *testing.T) { w.t = t; w.priorities() })
			sweep("materialize", func() { w.end(id) }, begin(view(id, "names", 0)), w.materialized)
			sweep("materialize cancel", func() {
				w.end(id)
				w.node(func(ctx context.Context, r *run.Runner) {
					w.rest(ctx, r, id, workflowv1.State_STATE_RESTING, begin(view(id, "names", 0))(ctx, r))
				})
			}, func(ctx context.Context, r *run.Runner) error { _, err := r.Cancel(ctx, id, nil, "a test"); return err }, w.materialized)
			w.end(id)

			for _, shard := range []string{low, high} { // the same rows on both: each is misplaced once
				must(t, w.sql(shard, "CREATE TABLE parcel (id BIGINT PRIMARY KEY, name VARCHAR(50) NOT NULL)",
					"CREATE TABLE parcel_name (name VARCHAR(50) NOT NULL, keyspace_id VARBINARY(128) NOT NULL, PRIMARY KEY (name, keyspace_id))",
					"INSERT INTO parcel WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < 300) SELECT i, CONCAT('parcel ', i) FROM n"))
			}
			w.other = verify.Kinds(verify.Deps{Topo: w.topo, Login: w.creds.Stream, VSchema: compiled})[0]
			sweep("verify", func() { w.forget() },
				begin(run.Request{ID: id, Kind: verify.Kind, Title: "test", By: "a test", Spec: &reshardv1.VerifySpec{Keyspace: proto.String("shop")}}), w.verified)

			w.other = backfill.Kinds(backfill.Deps{Deps: deps, VSchema: compiled})[0]
			sweep("backfill", func() {
				w.resetVSchema()
				w.await("the lookup table is empty", func() error {
					return errors.Join(w.sql(low, "TRUNCATE parcel_name"), w.sql(high, "TRUNCATE parcel_name"))
				})
			}, begin(run.Request{ID: id, Kind: backfill.Kind, Title: "test", By: "a test", Spec: &reshardv1.BackfillSpec{Keyspace: proto.String("shop"), Vindex: proto.String("by_name")}}), w.filled)

			t.Run("a feed ends on a shard that has ceased to serve without a word", func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				err := changes.Deps{Rows: deps, Agent: w.dialer.Changes}.Watch(ctx, &controlv1.WatchChangesRequest{Keyspace: proto.String(main)}, func(*controlv1.WatchChangesResponse) error {
					return w.topo.UpdateShard(ctx, main, one, func(s *topov1.Shard) error { s.Serving = proto.Bool(false); return nil })
				})
				if !strings.Contains(err.Error(), "serves no more") {
					t.Error(err)
				}
			})
		})
	}
}

func (w *world) resetVSchema() {
	_, rev, err := w.topo.VSchema(w.t.Context(), "shop")
	must(w.t, err)
	_, err = w.topo.PutVSchema(w.t.Context(), "shop", &topov1.VSchema{Json: proto.String(relativesVSchema)}, rev)
	must(w.t, err)
}

// view asks for a table with the names of items.
func view(name, into string, priority int32) run.Request {
	return run.Request{ID: name, Kind: materialize.Kind, Title: "test", By: "a test", Spec: &reshardv1.MaterializeSpec{
		Source: proto.String(main), Target: proto.String("shop"), SourceShards: []string{one}, TargetShards: []string{low, high},
		Query: proto.String("SELECT id, UPPER(name) AS name FROM item"), Into: &into, Priority: &priority,
	}}
}

// end cancels a workflow if it has not ended.
func (w *world) end(name string) {
	w.node(func(ctx context.Context, r *run.Runner) {
		if rec, _, err := w.topo.Workflow(ctx, name); err == nil && !workflow.Final(rec.GetState()) {
			_, err := r.Cancel(ctx, name, nil, "a test")
			w.rest(ctx, r, name, workflowv1.State_STATE_CANCELLED, err)
		}
	})
}

// forget removes the record of the workflow, which has ended.
func (w *world) forget() {
	list, err := w.topo.FinishedWorkflow(w.t.Context(), id)
	must(w.t, err)
	must(w.t, w.topo.ForgetWorkflows(w.t.Context(), list))
}

// both reads one column on both shards of shop.
func (w *world) both(query string) ([]string, error) {
	a, err := w.rows(low, query)
	b, also := w.rows(high, query)
	return append(a, b...), errors.Join(err, also)
}

// materialized is what is there of a materialized query, once that has all rows or is no more.
func (w *world) materialized() (string, error) {
	things, err := w.both("SELECT table_name FROM information_schema.tables WHERE table_schema = 'shop' UNION ALL SELECT CONCAT(COUNT(*), ' triggers') FROM information_schema.triggers " +
		"WHERE trigger_schema = 'shop' UNION ALL SELECT CONCAT(COUNT(*), ' streams') FROM _pelorus.stream ORDER BY 1")
	if _, also := w.rows(one, "SELECT 1"); err != nil || also != nil {
		return "", errors.Join(err, also)
	}
	m, _, err := w.topo.Movement(context.Background(), id)
	if errors.Is(err, topo.ErrNotFound) {
		return fmt.Sprint("nothing moves ", things), nil
	}
	if err != nil {
		return "", err
	}
	return fmt.Sprint(m.GetState(), things), w.has("SELECT id FROM names WHERE name = CONCAT('ITEM ', id)", 500)
}

// has fails unless both shards of shop have so many rows for a query.
func (w *world) has(query string, n int) error {
	rows, err := w.both(query)
	if err == nil && len(rows) != n {
		err = fmt.Errorf("%s: %d rows, want %d", query, len(rows), n)
	}
	return err
}

// verified is what a comparison has found, if it has come to its end: each misplaced row once, however often it was taken up.
func (w *world) verified() (string, error) {
	rec, _, err := w.topo.Workflow(context.Background(), id)
	if err != nil || rec.GetState() != workflowv1.State_STATE_DONE {
		return "nothing", nil
	}
	if wrong, _ := workflow.Facts(rec.GetFacts()).Number(verify.FactWrong); wrong != 300 {
		w.t.Errorf("%d rows are said to be wrong, want 300", wrong)
	}
	return "compared", nil
}

// filled says whether the lookup vindex is used, which it may be only if it finds all rows.
func (w *world) filled() (string, error) {
	rec, _, err := w.topo.VSchema(context.Background(), "shop")
	if err != nil || strings.Contains(rec.GetJson(), "write_only") {
		return "only written", err
	}
	return "used", w.has("SELECT name FROM parcel_name", 300)
}

// priorities: a copy waits while one of a higher priority is under way on the same shards, and goes on when that has ended.
func (w *world) priorities() {
	const first, second = "shop.first", "shop.second"
	stuck, err := w.dial(low, w.creds.DBA)
	must(w.t, err)
	defer stuck.Close()
	w.nodeWith(func(p run.Point) (err error) {
		if p.Workflow == first && p.Step == "start" && p.At == run.BeforeDo {
			if _, err = stuck.Exec(context.Background(), "BEGIN"); err == nil {
				_, _, err = stuck.QueryAll(context.Background(), "SELECT 1 FROM _pelorus.stream WHERE id = '"+first+"#1/-' FOR UPDATE")
			}
		}
		return err
	}, func(ctx context.Context, r *run.Runner) {
		for _, req := range []run.Request{view(first, "names", 1), view(second, "later", 0)} {
			_, err := r.Begin(ctx, req)
			w.rest(ctx, r, req.ID, workflowv1.State_STATE_RESTING, err)
		}
		p, err := servers.Find(ctx, w.topo, main, one)
		must(w.t, err)
		m, _, err := w.topo.Movement(ctx, second)
		must(w.t, err)
		w.await("the second waits for the first", func() error {
			s, err := moves.StreamOf(ctx, w.dialer.Agent(p.Tablet), m)
			if err == nil && (s.GetCopied() || !strings.Contains(s.GetWaitsFor(), first)) {
				err = fmt.Errorf("it says %v", s)
			}
			return err
		})
	})
	_, err = stuck.Exec(w.t.Context(), "COMMIT")
	must(w.t, err)
	w.await("both have all rows", func() error { return w.has("SELECT id FROM names UNION ALL SELECT id FROM later", 1000) })
	w.end(first)
	w.end(second)
}
