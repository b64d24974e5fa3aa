package onlineddl

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/schema/indexbuild"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// indexBuildWait limits the wait for global indexes after a cutover, because the migration cannot
// be reverted meanwhile. A longer build goes on by itself.
const indexBuildWait = 30 * time.Second

// buildIndexes has the global indexes built that the table lacks after a cutover. The cutover has
// succeeded in any case, and the indexes.Supervisor makes up for a failure here.
func (j *job) buildIndexes(ctx context.Context, w *run.Work, database, table string, shards []string) {
	ctx, cancel := context.WithTimeout(ctx, indexBuildWait)
	defer cancel()
	w.Progress()
	if len(shards) < 2 {
		return
	}
	needed, err := indexes.Deps{Deps: j.Deps}.NeedsBuild(ctx, database, shards[0], table)
	if !needed || err != nil {
		return
	}
	outcome := indexbuild.Await(ctx, j.Topo, slog.New(slog.DiscardHandler),
		indexbuild.Request{Database: database, Tables: []string{table}, ForWorkflow: j.ID})
	if outcome.Pending != "" {
		w.Warn(table + ": its global indexes are not built yet: " + prose.OneLine(outcome.Pending))
	}
}

// describeIndexBuild says which workflow is building the global indexes of a migration's table, or
// returns "". A client's ALTER TABLE waits for that build after the migration has become idle.
func (d Deps) describeIndexBuild(ctx context.Context, id, database, table string) string {
	keyspace, _, _ := strings.Cut(id, ".")
	open, _ := d.Topo.OpenWorkflows(ctx, keyspace) // the migration can be described without this
	for _, entry := range open {
		if indexes.Builds(entry.Record, database, table) {
			return "the table is in use; workflow " + entry.Record.GetId() +
				" is building its global indexes, and ALTER TABLE waits for that"
		}
	}
	return ""
}
