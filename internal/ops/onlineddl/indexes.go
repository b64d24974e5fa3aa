package onlineddl

import (
	"context"
	"log/slog"
	"time"

	"github.com/pelorusdb/pelorus/internal/indexbuild"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// indexBuildWait limits the wait for global indexes after a cutover, because the migration cannot
// be reverted meanwhile. A longer build goes on by itself.
const indexBuildWait = 30 * time.Second

// buildIndexes has the global indexes built that the table lacks after a cutover. The cutover has
// succeeded in any case, and the indexes.Supervisor makes up for a failure here.
func (j *job) buildIndexes(ctx context.Context, w *run.Work) {
	ctx, cancel := context.WithTimeout(ctx, indexBuildWait)
	defer cancel()
	w.Progress()
	c, err := j.change(ctx)
	if err != nil || len(c.GetShards()) < 2 {
		return
	}
	needed, err := indexes.Deps{Deps: j.Deps}.NeedsBuild(ctx, c.ClientDatabase(), c.GetShards()[0], c.GetTable())
	if !needed || err != nil {
		return
	}
	outcome := indexbuild.Await(ctx, j.Topo, slog.New(slog.DiscardHandler),
		indexbuild.Request{Database: c.ClientDatabase(), Tables: []string{c.GetTable()}, ForWorkflow: j.ID})
	if outcome.Pending != "" {
		w.Note(c.GetTable(), "its global indexes are not built yet: "+prose.OneLine(outcome.Pending))
	}
}
