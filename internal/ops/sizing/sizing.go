// Package sizing reads the table sizes and the disks from which package estimate predicts bulk
// work, and refuses work that does not fit. All operations of a control node share it.
package sizing

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move/estimate"
	"github.com/pelorusdb/pelorus/internal/move/pause"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// statusTimeout is how long a tablet may take before its disk counts as unknown.
const statusTimeout = 2 * time.Second

// Sizer estimates work on one cluster.
type Sizer struct {
	Topo  *topo.Topo
	Agent func(*topov1.Tablet) tabletv1connect.TabletServiceClient
}

// Tables returns the sizes of the named tables, or of all if there are none, from the statistics of
// a primary. dbName is the name of their database on the server.
func (s Sizer) Tables(
	ctx context.Context, p *shards.Primary, dbName string, names ...string,
) (map[string]estimate.Size, error) {
	res, err := s.Agent(p.Tablet).GetSchema(ctx,
		connect.NewRequest(&tabletv1.GetSchemaRequest{Database: &dbName, Tables: names, SizesOnly: new(true)}))
	if err != nil {
		return nil, fmt.Errorf("read the table sizes of %s: %w", p.Path(), err)
	}
	sizes := map[string]estimate.Size{}
	for _, t := range res.Msg.GetTables() {
		sizes[t.GetName()] = estimate.SizeOf(t)
	}
	return sizes, nil
}

// Estimate predicts work on the present tablets of its shards. It fails only if etcd does.
func (s Sizer) Estimate(ctx context.Context, work *estimate.Work) (*estimate.Estimate, error) {
	isUsed := map[estimate.Shard]bool{}
	keyspaces := map[string]bool{}
	for _, shard := range work.Shards() {
		isUsed[shard] = true
		if !topo.IsSourceKeyspace(shard.Keyspace) {
			keyspaces[shard.Keyspace] = true
		}
	}
	var tablets []*topov1.Tablet
	for keyspace := range keyspaces {
		all, err := s.Topo.Tablets(ctx, keyspace, "")
		if err != nil {
			return nil, err
		}
		tablets = append(tablets, slices.DeleteFunc(all, func(t *topov1.Tablet) bool { return !isUsed[ShardOf(t)] })...)
	}
	return s.EstimateOn(ctx, work, tablets), nil
}

// EstimateOn is Estimate for work that uses only the given tablets.
func (s Sizer) EstimateOn(ctx context.Context, work *estimate.Work, tablets []*topov1.Tablet) *estimate.Estimate {
	byShard := map[estimate.Shard][]estimate.Tablet{}
	for i, status := range pause.Statuses(ctx, s.Agent, tablets, statusTimeout) {
		shard := ShardOf(tablets[i])
		byShard[shard] = append(byShard[shard], estimate.Tablet{Alias: tablets[i].GetAlias(), Status: status})
	}
	return work.On(byShard)
}

// ShardOf returns the shard of a tablet.
func ShardOf(t *topov1.Tablet) estimate.Shard {
	return estimate.Shard{Keyspace: t.GetKeyspace(), Name: t.GetShard()}
}

// ShortageError refuses work that does not fit.
type ShortageError struct{ Problem, Fix string }

func (e *ShortageError) Error() string { return e.Problem + "; " + e.Fix }

// Refused turns a *ShortageError into the permanent refusal of a step, and returns other errors
// unchanged.
func Refused(err error) error {
	if shortage, ok := errors.AsType[*ShortageError](err); ok {
		return run.Refused("%v", shortage)
	}
	return err
}

// Check estimates work and passes the result to Judge.
func (s Sizer) Check(ctx context.Context, w *run.Work, keyspace string, work *estimate.Work) error {
	if work.IsTiny() && !w.Dry() {
		return nil
	}
	e, err := s.Estimate(ctx, work)
	if err != nil {
		return err
	}
	return s.Judge(ctx, w, keyspace, e)
}

// Judge records an estimate in the notes of a step, and returns a *ShortageError if the work does
// not fit. It only warns if the keyspace has turned the check off, or does not exist and so cannot.
func (s Sizer) Judge(ctx context.Context, w *run.Work, keyspace string, e *estimate.Estimate) error {
	for _, line := range e.Lines() {
		w.Note(line.Topic, line.Text)
	}
	problem := e.Shortage()
	if problem == "" {
		return nil
	}
	record, _, err := s.Topo.Keyspace(ctx, keyspace)
	if errors.Is(err, topo.ErrNotFound) || record.GetSkipsDiskCheck() {
		w.Warn(problem)
		return nil
	}
	if err != nil {
		return err
	}
	return &ShortageError{
		Problem: problem,
		Fix:     "add disk space, or start anyway after `pelorus keyspace set " + keyspace + " --disk-check=false`",
	}
}
