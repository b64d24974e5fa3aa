package reshard

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
)

// TestRecopyBeforeSwitch corrupts rows on the targets. Verification must find them, and a switch
// must recopy them first.
func TestRecopyBeforeSwitch(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			w.create()
			// verify returns the number of rows reported as wrong.
			verify := func(ctx context.Context, r *run.Runner) (int64, *workflowv1.Evidence) {
				_, err := r.Operate(ctx, workflowID, movement.Verify, nil, "", 0)
				must(t, err)
				rec, err := r.Journal().Follow(ctx, workflowID, func(w *workflowv1.Workflow) bool {
					return workflow.Next(w).Type == workflow.Nothing
				})
				must(t, err)
				n, _ := workflow.Facts(rec.GetFacts()).Number(movement.FactWrong)
				return n, rec.GetEvidence()
			}
			// Move a row to the wrong target. The source and the targets still have the same set of
			// rows.
			misplaced, err := w.rows(lowShard, "SELECT id FROM item ORDER BY id DESC LIMIT 1 OFFSET 1")
			must(t, err)
			must(t, w.sql(lowShard, "DELETE FROM item WHERE id = "+misplaced[0]))
			must(t, w.sql(highShard, fmt.Sprintf("INSERT INTO item VALUES (%s, 'item %[1]s')", misplaced[0])))
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				if n, evidence := verify(ctx, r); n != 1 ||
					!strings.Contains(runnerSealer().Open(evidence.String()), "("+misplaced[0]+") is misplaced") {
					t.Errorf("%d rows reported as wrong, want 1 misplaced row: %v", n, evidence)
				}
			})
			for _, shard := range []string{lowShard, highShard} {
				must(t,
					w.sql(shard, "DELETE FROM item ORDER BY id LIMIT 1",
						"UPDATE item SET name = 'wrong' ORDER BY id DESC LIMIT 1",
						"INSERT INTO item VALUES (-5, 'not on the source')", "DELETE FROM country"))
			}
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				if n, evidence := verify(ctx, r); n < 6 { // the added row is on both targets and may count once
					t.Errorf("%d rows reported as wrong, want at least 6: %v", n, evidence)
				}
				_, err := r.Operate(ctx, workflowID, movement.Switch, &reshardv1.SwitchArgs{}, "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
			})
			total := 0
			for _, shard := range []string{lowShard, highShard} {
				rows, err := w.rows(shard,
					"SELECT CONCAT(COUNT(*), '/', SUM(id < 0 OR name = 'wrong'), '/', (SELECT COUNT(*) FROM "+
						"country)) FROM item")
				must(t, err)
				var n, wrong, countries int
				if _, err := fmt.Sscanf(rows[0], "%d/%d/%d", &n, &wrong, &countries); err != nil || wrong != 0 ||
					countries != 2 {
					t.Errorf("%s has %s (%v)", shard, rows[0], err)
				}
				total += n
			}
			if total != 500 {
				t.Errorf("%d rows, want 500", total)
			}
			if rows, err := w.rows(lowShard, "SELECT name FROM item WHERE id = "+misplaced[0]); err != nil ||
				len(rows) != 1 {
				t.Errorf("the misplaced row was not moved to its shard: %v", err)
			}
		})
	}
}

// TestMergeWithStaleStream moves a row to another shard and back while that shard's stream to the
// common target is stalled. The stream then delivers stale changes, which must be corrected before
// the cutover.
func TestMergeWithStaleStream(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			_, rev, err := w.topo.VSchema(t.Context(), "shop")
			must(t, err)
			_, err = w.topo.PutVSchema(t.Context(), "shop", &topov1.VSchema{
				Json: new(`{"sharded": true, "vindexes": {"hash": {"type": "xxhash"}}, "tables": {
				"item": {"column_vindexes": [{"column": "name", "name": "hash"}]}, "country": {"type": "reference"}}}`),
			}, rev)
			must(t, err)
			w.create()
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				_, err := r.Operate(ctx, workflowID, movement.Switch, skipVerify(), "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				// Both shards now stream to the old shard for reverse replication.
				lowNames, err := w.rows(lowShard, "SELECT name FROM item ORDER BY id LIMIT 2")
				must(t, err)
				highNames, err := w.rows(highShard, "SELECT name FROM item LIMIT 1")
				must(t, err)
				key, err := w.rows(lowShard, fmt.Sprintf("SELECT id FROM item WHERE name = '%s'", lowNames[0]))
				must(t, err)
				checkRow := func() error {
					rows, err := w.rows(sourceShard, "SELECT name FROM item WHERE id = "+key[0])
					if err == nil && (len(rows) != 1 || rows[0] != lowNames[0]) {
						err = fmt.Errorf("the row is %q, want %q", rows, lowNames[0])
					}
					return err
				}
				for attempt := 1; checkRow() == nil; attempt++ {
					// Harmless if the insert and delete arrive in one batch.
					if attempt > 20 {
						t.Fatal("stale changes never corrupted the row, so the test is inconclusive")
					}
					lowNames[0], lowNames[1] = lowNames[1], lowNames[0]
					w.moveRowAndReturn(attempt, key[0], highNames[0], lowNames[0], checkRow)
				}
				_, err = r.Operate(ctx, workflowID, movement.Reverse, skipVerify(), "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				must(t, checkRow())
			})
		})
	}
}

// moveRowAndReturn stalls the upper shard's stream, moves a row from the lower shard to the upper
// one and back under a new name, and then releases the stream.
func (w *workflowEnv) moveRowAndReturn(attempt int, key, highName, lowName string, checkRow func() error) {
	w.t.Helper()
	lockConn, err := w.dial(sourceShard, w.creds.DBA)
	must(w.t, err)
	defer lockConn.Close()
	for _, s := range []string{
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED", "BEGIN",
		"UPDATE _pelorus.stream SET epoch = epoch WHERE id LIKE '%/80-'",
	} {
		_, err := lockConn.Exec(w.t.Context(), s)
		must(w.t, err)
	}
	must(w.t, w.sql(lowShard, "DELETE FROM item WHERE id = "+key))
	must(w.t, w.sql(highShard, fmt.Sprintf("INSERT INTO item VALUES (%s, '%s')", key, highName)))
	w.await("the stream from 80- waits", func() error {
		rows, err := w.rows(sourceShard,
			"SELECT id FROM information_schema.processlist WHERE info LIKE 'UPDATE _pelorus.stream%/80-''%'")
		if err == nil && len(rows) == 0 {
			err = errors.New("no session is waiting")
		}
		return err
	})
	must(w.t, w.sql(highShard, "DELETE FROM item WHERE id = "+key))
	must(w.t, w.sql(lowShard, fmt.Sprintf("INSERT INTO item VALUES (%s, '%s')", key, lowName)))
	w.await("the row is back", checkRow)
	must(w.t, lockConn.Close())
	must(w.t, w.sql(highShard, fmt.Sprintf("INSERT INTO item VALUES (-%d, '%s')", attempt, highName)))
	w.await("the stream from 80- is up to date", func() error {
		rows, err := w.rows(sourceShard, fmt.Sprintf("SELECT id FROM item WHERE id = -%d", attempt))
		if err == nil && len(rows) == 0 {
			err = errors.New("its last row is missing")
		}
		return err
	})
}

// TestRecopyHotRow corrupts an unchanging column of a constantly updated row. Verification must not
// report the row as equal, and it must be correct after a switch. A trigger simulates a stream with
// a backlog, which may leave that column untouched.
func TestRecopyHotRow(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			must(t, w.sql(sourceShard, "ALTER TABLE item ADD n INT NOT NULL DEFAULT 0"))
			w.create()
			hot, err := w.rows(lowShard, "SELECT MIN(id) FROM item")
			must(t, err)
			must(t, w.sql(lowShard, "UPDATE item SET name = 'wrong' WHERE id = "+hot[0],
				"CREATE TRIGGER stays BEFORE INSERT ON item FOR EACH ROW SET NEW.name = IFNULL((SELECT name FROM "+
					"item WHERE id = NEW.id), NEW.name)"))
			app, err := w.dial(sourceShard, w.creds.App)
			must(t, err)
			defer app.Close()
			writing, stop := context.WithCancel(t.Context())
			stopped := make(chan struct{})
			defer func() { stop(); <-stopped }()
			go func() { // runs until writes to the source are blocked
				defer close(stopped)
				tick := time.NewTicker(2 * time.Millisecond)
				defer tick.Stop()
				for ; writing.Err() == nil; <-tick.C {
					if _, err := app.Exec(writing, "UPDATE item SET n = n + 1 WHERE id = "+hot[0]); err != nil {
						return
					}
				}
			}()
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				_, err := r.Operate(ctx, workflowID, movement.Verify, nil, "", 0)
				must(t, err)
				rec, err := r.Journal().Follow(ctx, workflowID, func(w *workflowv1.Workflow) bool {
					return workflow.Next(w).Type == workflow.Nothing
				})
				must(t, err)
				t.Log(rec.GetEvidence().GetDecision())
				if !rec.GetOperation().GetRollback() {
					t.Errorf("verification did not fail: %v", rec.GetEvidence())
				}
			})
			w.withRunner(func(ctx context.Context, r *run.Runner) {
				_, err := r.Operate(ctx, workflowID, movement.Switch, &reshardv1.SwitchArgs{}, "", 0)
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
			})
			if rows, err := w.rows(lowShard, "SELECT id FROM item WHERE name = 'wrong'"); err != nil || len(rows) != 0 {
				t.Errorf("%v is still wrong (%v)", rows, err)
			}
		})
	}
}
