package reshard

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/ops/movement/orphans"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// checkIndexes returns an error unless a shard's copied tables have exactly the secondary indexes
// that the source had when the copy began.
func (w *workflowEnv) checkIndexes(shard string) error {
	got, err := w.rows(shard,
		"SELECT DISTINCT CONCAT(table_name, '.', index_name) FROM information_schema.statistics WHERE table_schema = "+
			"'shop' AND index_name <> 'PRIMARY' AND index_comment = '' ORDER BY 1")
	if list := strings.Join(got, " "); err == nil && list != "country.both item.name" {
		err = fmt.Errorf("the indexes of %s are %q", shard, list)
	}
	return err
}

// TestCancelAfterConcurrentDDL alters one table and drops another during the copy. A cancel with
// --keep-data must finish and add the originally planned indexes. An unreachable target gets them
// when its agent returns.
func TestCancelAfterConcurrentDDL(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			w := newWorkflowEnv(t, flavor, "shop")
			must(t, w.sql(sourceShard, "ALTER TABLE item ADD KEY name (name), STATS_AUTO_RECALC = 0",
				"ALTER TABLE country ADD name VARCHAR(9), ADD KEY `both` (name, code), STATS_AUTO_RECALC = 0"))
			must(t, w.sql(sourceShard, append(fakeLargeSQL("item"), fakeLargeSQL("country")...)...))
			alter := sync.OnceFunc(func() { // the step may be retried
				if err := w.sql(sourceShard, "ALTER TABLE item ADD note INT, ADD KEY note (note)",
					"DROP TABLE country"); err != nil {
					t.Error(err)
				}
			})
			w.withHookedRunner(func(p run.Point) error {
				if p.Step == "start" && p.At == run.BeforeDo {
					alter()
				}
				return nil
			}, func(ctx context.Context, r *run.Runner) {
				_, err := r.Begin(ctx, w.request(workflowID, []string{sourceShard}, []string{lowShard, highShard}))
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_IDLE, err)
				w.stopAgent(highShard)
				w.killServer(highShard)
				_, err = r.Cancel(ctx, workflowID,
					&reshardv1.CancelArgs{KeepData: new(true), ForceUnreachable: new(true)}, "a test")
				w.waitIdle(ctx, r, workflowID, workflowv1.State_STATE_CANCELLED, err)
			})
			must(t, w.checkIndexes(lowShard))
			w.startAgent(highShard)
			w.await("the agent finishes the pending cleanup", func() error {
				if report := w.orphanReport(); strings.Contains(report, orphans.PendingCleanup) {
					return errors.New(report)
				}
				return w.checkIndexes(highShard)
			})
		})
	}
}
