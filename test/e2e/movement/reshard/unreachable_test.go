package reshard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/orphans"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// orphanReport returns the findings of `workflow doctor` as text.
func (w *workflowEnv) orphanReport() string {
	w.t.Helper()
	found, unknown, err := orphans.Find(context.Background(),
		movement.Deps{Topo: w.topo, Agents: w.dialer, Login: w.creds.Stream})
	must(w.t, err)
	var out []string
	for _, f := range found {
		out = append(out, f.Where+" "+f.Kind+": "+f.What)
	}
	return strings.Join(append(out, unknown...), "\n")
}

// TestCancelWithUnreachableTarget checks that a cancel waits for an unreachable target until the
// operator forces it. The target's agent performs the pending cleanup when it returns. Until then,
// the same workflow cannot be created again.
func TestCancelWithUnreachableTarget(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, source := range []string{"shop", mainKeyspace} {
		for _, flavor := range servers.Flavors() {
			t.Run(flavor+" "+source, func(t *testing.T) {
				w := newWorkflowEnv(t, flavor, source)
				w.create()
				w.stopAgent(highShard)
				w.killServer(highShard)
				w.withRunner(func(ctx context.Context, r *run.Runner) {
					_, err := r.Cancel(ctx, workflowID, nil, "a test")
					must(t, err)
					w.await("the cancel reports the unreachable shard", func() error {
						rec, _, err := w.topo.Workflow(ctx, workflowID)
						if err != nil {
							return err
						}
						for _, s := range rec.GetOperation().GetSteps() {
							if strings.Contains(s.GetLastError(), "--force-unreachable") {
								return nil
							}
						}
						return errors.New("not reported yet")
					})
					_, err = r.Cancel(ctx, workflowID, &reshardv1.CancelArgs{ForceUnreachable: new(true)},
						"a test")
					w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_CANCELLED, err)
					rec, err := r.Begin(ctx,
						w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
					if err == nil {
						rec, err = r.Journal().Follow(ctx, workflowID, func(w *workflowv1.Workflow) bool {
							return w.GetState() == workflowv1.State_STATE_FAILED
						})
					}
					if err != nil || rec.GetState() != workflowv1.State_STATE_FAILED {
						t.Errorf("the workflow was created again: %v, %v", rec, err)
					}
				})
				if report := w.orphanReport(); !strings.Contains(report, "shop/80- pending_cleanup") {
					t.Errorf("the doctor finds %q", report)
				}
				w.startAgent(highShard)
				w.await("the agent finishes the pending cleanup", func() error {
					if report := w.orphanReport(); report != "" {
						return fmt.Errorf("the doctor finds %s", report)
					}
					return nil
				})
				if now := w.state(t); now != w.initialState {
					t.Errorf("state is\n%s\nwant\n%s", now, w.initialState)
				}
				w.create()
				w.switchOver()
				w.withRunner(func(ctx context.Context, r *run.Runner) {
					_, err := r.Operate(ctx, workflowID, movement.Complete,
						&reshardv1.CompleteArgs{RemoveShards: new(source == "shop")}, "", 0)
					w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_DONE, err)
				})
				if report := w.orphanReport(); report != "" {
					t.Errorf("the doctor finds %s", report)
				}
				if source == "shop" {
					w.checkShardRemoved(sourceShard)
				}
			})
		}
	}
}

// checkShardRemoved checks that a shard has no records in the topology and that its server is down.
func (w *workflowEnv) checkShardRemoved(shard string) {
	w.t.Helper()
	ctx := context.Background()
	if _, _, err := w.topo.Shard(ctx, w.keyspace(shard), shard); !errors.Is(err, topo.ErrNotFound) {
		w.t.Errorf("the record of %s: %v", shard, err)
	}
	if tablets, err := w.topo.Tablets(ctx, w.keyspace(shard), shard); err != nil || len(tablets) > 0 {
		w.t.Errorf("%s has the tablets %v (%v)", shard, tablets, err)
	}
	if err := w.sql(shard); err == nil {
		w.t.Errorf("the server of %s is still running", shard)
	}
}

// TestSourceLostAfterCutover kills the source after the targets have started serving. The switch
// must wait until the operator gives up reverse replication. The workflow can then be completed.
func TestSourceLostAfterCutover(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for i, flavor := range servers.Flavors() {
		source := []string{"shop", mainKeyspace}[i%2]
		t.Run(flavor+" "+source, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, source)
			w.create()
			var killOnce sync.Once
			w.withHookedRunner(func(p run.Point) error {
				if p.Step == "reverse streams" && p.At == run.BeforeDo {
					killOnce.Do(func() { w.stopAgent(sourceShard); w.killServer(sourceShard) })
				}
				return nil
			}, func(ctx context.Context, r *run.Runner) {
				service := control.ReshardService{
					Movement: movement.Deps{Topo: w.topo, Agents: w.dialer, Login: w.creds.Stream}, Workflows: r,
				}
				switchTraffic := func(args *reshardv1.SwitchArgs) error {
					_, err := service.SwitchTraffic(ctx,
						connect.NewRequest(&controlv1.SwitchTrafficRequest{Id: new(workflowID), Args: args}))
					return err
				}
				must(t, switchTraffic(skipVerify()))
				w.await("the switch suggests forcing it", func() error {
					rec, _, err := w.topo.Workflow(ctx, workflowID)
					if steps := rec.GetOperation().GetSteps(); err == nil &&
						!strings.Contains(steps[len(steps)-1].GetLastError(), "--force-unreachable") {
						err = errors.New("not reported yet")
					}
					return err
				})
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE,
					switchTraffic(&reshardv1.SwitchArgs{ForceUnreachable: new(true)}))
				_, err := r.Operate(ctx, workflowID, movement.Reverse, skipVerify(), "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				rec, _, err := w.topo.Workflow(ctx, workflowID)
				if err != nil || rec.GetStage() != movement.Switched ||
					!strings.Contains(rec.GetOperation().GetError(), "reverse replication was abandoned") {
					t.Errorf("stage after the attempt to reverse traffic is %s: %s (%v)",
						rec.GetStage(), rec.GetOperation().GetError(), err)
				}
				_, err = r.Operate(ctx, workflowID, movement.Complete,
					&reshardv1.CompleteArgs{ForceUnreachable: new(true)}, "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_DONE, err)
			})
			w.startAgent(sourceShard)
			w.await("the agent finishes the pending cleanup", func() error {
				if report := w.orphanReport(); report != "" {
					return errors.New(report)
				}
				return nil
			})
		})
	}
}

// TestCancelAfterReads cancels after read traffic was switched. No reads may go to the targets
// afterward, and --keep-data must leave usable tables.
func TestCancelAfterReads(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			w.create()
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				_, err := r.Operate(ctx, workflowID, movement.Switch,
					&reshardv1.SwitchArgs{Types: []string{"replica", "rdonly"}}, "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				rec, _, err := w.topo.Shard(ctx, "shop", lowShard)
				if err != nil || !rec.GetReads().GetReplica() || rec.GetServing() {
					t.Errorf("the record of a target is %v (%v)", rec, err)
				}
				for range 2 {
					_, err = r.Cancel(ctx, workflowID, &reshardv1.CancelArgs{KeepData: new(true)}, "a test")
					w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_CANCELLED, err)
				}
				if rec, _, err = w.topo.Shard(ctx, "shop", lowShard); err != nil || rec.GetReads() != nil {
					t.Errorf("after the cancel it is %v (%v)", rec, err)
				}
			})
			total := 0
			for _, shard := range []string{lowShard, highShard} {
				rows, err := w.rows(shard, "SELECT COUNT(*) FROM item")
				must(t, err)
				var n int
				_, err = fmt.Sscan(rows[0], &n)
				must(t, err)
				total += n
			}
			if total != 500 {
				t.Errorf("%d rows were kept, want 500", total)
			}
			if report := w.orphanReport(); strings.Count(report, orphans.KeptTables) != 2 {
				t.Errorf("the doctor finds %s", report)
			}
		})
	}
}

// TestWritesResumeAfterControlDies kills the only control node while writes are blocked for a
// cutover. The tablets must detect the abandoned workflow and accept writes again.
func TestWritesResumeAfterControlDies(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, source := range []string{"shop", mainKeyspace} {
		for _, flavor := range servers.Flavors() {
			t.Run(flavor+" "+source, func(t *testing.T) {
				w := newWorkflowEnv(t, flavor, source)
				w.create()
				ctx, crash := context.WithCancel(t.Context())
				defer crash()
				r, err := run.New(run.Config{
					Topo: w.topo, Owner: "crashing", Kinds: []run.Kind{w.kind()}, Log: slog.New(slog.DiscardHandler),
					Failpoint: func(p run.Point) error {
						if p.Step != "stop writes" || p.At != run.AfterDo {
							return nil
						}
						crash() // a runner that stayed alive would resume the workflow
						return run.ErrCrashed
					},
				})
				must(t, err)
				done := make(chan struct{})
				go func() { defer close(done); r.Run(ctx) }()
				_, err = r.Operate(t.Context(), workflowID, movement.Switch, skipVerify(), "", 0)
				must(t, err)
				<-done
				began := time.Now()
				write := func() error {
					c, err := w.dial(sourceShard, w.creds.App)
					if err != nil {
						return err
					}
					defer c.Close()
					_, err = c.Exec(t.Context(), "DELETE FROM item WHERE id = 1")
					return err
				}
				if write() == nil {
					t.Error("writes were not blocked, so the test is inconclusive")
				}
				w.await("writes resume", write)
				t.Logf("writes were blocked for %.1f s", time.Since(began).Seconds())
			})
		}
	}
}

// newDeferredKeyEnv prepares a move of table item, whose unique key is built after the copy.
func newDeferredKeyEnv(t *testing.T, flavor string) *workflowEnv {
	w := newWorkflowEnv(t, flavor, mainKeyspace)
	must(t, w.sql(sourceShard, "ALTER TABLE item ADD UNIQUE KEY name (name), STATS_AUTO_RECALC = 0"))
	for _, sql := range fakeLargeSQL("item") {
		must(t, w.sql(sourceShard, strings.ReplaceAll(sql, "shop", mainKeyspace)))
	}
	return w
}

// TestDuplicateOnLastTarget fakes a duplicate on one target while the other has its unique key. The
// frozen stream must fail with advice, and continue once the operator has followed it.
func TestDuplicateOnLastTarget(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newDeferredKeyEnv(t, flavor)
			w.withHookedRunner(func(p run.Point) error {
				if p.Step != "start" || p.At != run.BeforeDo {
					return nil
				}
				return errors.Join(w.sql(lowShard, "REPLACE INTO item VALUES (-1, 'low'), (-2, 'low')"),
					w.sql(highShard, "ALTER TABLE item DROP KEY name, ADD UNIQUE KEY name (name)"))
			}, func(ctx context.Context, r *run.Runner) {
				_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				w.waitStream("the build fails", func(s *tabletv1.StreamStatus) bool {
					return s.GetErrorPermanent() && strings.Contains(s.GetError(), "on this target's primary")
				})
				must(t, w.sql(sourceShard, "DELETE FROM item WHERE id > 400"))
				must(t, w.sql(lowShard, "DELETE FROM item WHERE id < 0"))
				w.await("the stream applies changes", func() error {
					return w.checkTargetRowCount("SELECT id FROM item", 400)
				})
				w.waitStream("the error ends", func(s *tabletv1.StreamStatus) bool { return s.GetError() == "" })
			})
			w.wantRows(lowShard, "SELECT non_unique FROM information_schema.statistics WHERE "+
				"table_schema = 'shop' AND index_name = 'name'", "0")
		})
	}
}

// TestUnbuiltUniqueKey fakes duplicates on the targets of a table move. The stream must go on
// applying changes, and a forced cancel must not leave the table to clients without its key.
func TestUnbuiltUniqueKey(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newDeferredKeyEnv(t, flavor)
			w.withHookedRunner(func(p run.Point) error {
				if p.Step != "start" || p.At != run.BeforeDo {
					return nil
				}
				return errors.Join(w.sql(lowShard, "REPLACE INTO item VALUES (-1, 'low'), (-2, 'low')"),
					w.sql(highShard, "REPLACE INTO item VALUES (-3, 'high'), (-4, 'high')"))
			}, func(ctx context.Context, r *run.Runner) {
				_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				w.waitStream("the build fails", (*tabletv1.StreamStatus).GetErrorPermanent)
				must(t, w.sql(sourceShard, "DELETE FROM item WHERE id > 400"))
				w.await("the stream applies changes", func() error {
					return w.checkTargetRowCount("SELECT id FROM item WHERE id > 0", 400)
				})
				w.stopAgent(highShard)
				w.killServer(highShard)
				_, err = r.Cancel(ctx, workflowID,
					&reshardv1.CancelArgs{KeepData: new(true), ForceUnreachable: new(true)}, "a test")
				must(t, err)
				_, err = r.Journal().Follow(ctx, workflowID, func(rec *workflowv1.Workflow) bool {
					return strings.Contains(rec.String(), "build the unique keys of the kept tables")
				})
				w.startAgent(highShard)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_CANCELLED, err)
			})
			for _, shard := range []string{lowShard, highShard} {
				w.wantRows(shard, "SELECT non_unique FROM information_schema.statistics WHERE "+
					"table_schema = 'shop' AND index_name = 'name'", "0")
			}
		})
	}
}
