package movement

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
)

// MaxShards limits the total number of source and target shards of a workflow. It allows for
// doubling 1,024 shards, and their records still fit into one topology transaction.
const MaxShards = 3072

// maxConcurrentParts limits the databases on which ForEachPart works at once. Unlike shards, they
// share their servers, which are serving.
const maxConcurrentParts = 8

// ForEachPart is like shards.ForEach for parts of a movement. The errors of a further database
// name it.
func ForEachPart(ctx context.Context, parts []*reshardv1.Movement, fn func(i int) error) []error {
	return fanout.Errors(maxConcurrentParts, parts, func(i int, part *reshardv1.Movement) error {
		defer shards.ReportProgress(ctx)
		if !move.IsFurtherPart(part) {
			return fn(i)
		}
		return preflight.In(move.SourceDatabase(part), fn(i))
	})
}
