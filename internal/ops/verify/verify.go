// Package verify implements the workflow that compares each replica with its primary while both
// stay online. In a spread database it also checks that every row is on the shard that the vschema
// assigns to it, and has its entries in the global indexes and a parent for each foreign key that
// gateways enforce.
//
// The workflow repairs nothing but missing entries, and those only on request. It stores its
// findings and a checkpoint in the workflow's facts, so another control node can resume it.
package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/indexes"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "verify"

const (
	// maxAttempts is high enough to outlast a server outage of several minutes.
	maxAttempts = 20
	// progressTimeout is long because a table without a key is read in one statement.
	progressTimeout = 10 * time.Minute
	// checkpointInterval is how often the checkpoint is saved.
	checkpointInterval = 5 * time.Second
	// maxListedFindings limits the findings that are stored with their row keys. Further findings
	// are only counted.
	maxListedFindings = 50
)

// Deps holds the dependencies of the workflow.
type Deps struct {
	Topo *topo.Topo
	// Agent returns a client for a tablet's agent. If it is nil, divergence records are not
	// updated.
	Agent func(*topov1.Tablet) tabletv1connect.TabletServiceClient
	// Login is the account for copies and streams.
	Login credentials.Login
	// DBA is the account that reads the IDs of tables.
	DBA credentials.Login
	// VSchema compiles the current vschemas of all databases.
	VSchema func(ctx context.Context) (*vschema.Cluster, error)
	// Indexes is nil if global indexes are not to be checked.
	Indexes *indexes.Deps
}

// Kinds returns the verify workflow kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"a verify workflow has no operation "+name)
	}
	spec := new(reshardv1.VerifySpec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	if spec.GetKeyspace() == "" {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "the spec of "+w.GetId()+" names no keyspace")
	}
	j := &job{Deps: k.Deps, spec: spec}
	return run.Operation{Steps: []run.Step{{
		Step: workflow.Step{
			Name: "compare", Changes: "reads the tables of " + j.scope(), ReadOnly: true,
			Tries: maxAttempts,
		},
		Do: j.compare, Observes: true, ProgressTimeout: progressTimeout + spec.GetEvery().AsDuration(),
	}}}, nil
}

// job holds the state of one verification.
type job struct {
	Deps
	spec *reshardv1.VerifySpec
}

// scope returns the name that the operator has given.
func (j *job) scope() string { return cmp.Or(j.spec.GetDatabase(), j.spec.GetKeyspace()) }

// databases returns the databases to verify, sorted by name. A list of tables refers to one.
func (j *job) databases(ctx context.Context) ([]*topo.Database, error) {
	if j.spec.GetDatabase() != "" || len(j.spec.GetTables()) > 0 {
		db, err := j.Topo.Database(ctx, j.scope())
		if errors.Is(err, topo.ErrNotFound) {
			return nil, run.Permanent(err)
		}
		return []*topo.Database{db}, err
	}
	all, err := j.Topo.Databases(ctx, j.spec.GetKeyspace())
	return slices.DeleteFunc(all, func(db *topo.Database) bool { return !db.IsVisible() }), err
}

// compare runs one round or, if the spec has an interval, repeats until it finds a wrong row.
func (j *job) compare(ctx context.Context, w *run.Work) error {
	for {
		err := j.runRound(ctx, w)
		every := j.spec.GetEvery().AsDuration()
		repeats := every > 0 && !w.Dry()
		wrong, _ := w.Facts().Number(FactWrong)
		if err != nil || !repeats || wrong > 0 {
			return err
		}
		rounds, _ := w.Facts().Number(FactRounds)
		if err := errors.Join(w.Set(FactRounds, workflow.Number(rounds+1)), w.Save(ctx)); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, every); err != nil {
			return err
		}
		// Reset the counts of the previous round.
		if err := errors.Join(w.Set(FactRows, nil), w.Set(FactUnverified, nil), w.Set(FactSkipped, nil),
			w.Set(FactOrphans, nil)); err != nil {
			return err
		}
	}
}

// runRound verifies all shards, starting at the saved checkpoint.
func (j *job) runRound(ctx context.Context, w *run.Work) error {
	shards, err := j.Topo.Shards(ctx, j.spec.GetKeyspace())
	if err != nil {
		return err
	}
	databases, err := j.databases(ctx)
	if err != nil {
		return err
	}
	shards = slices.DeleteFunc(shards, func(s *topov1.Shard) bool {
		isSelected := len(j.spec.GetShards()) == 0 || slices.Contains(j.spec.GetShards(), s.GetName())
		isOnShard := func(db *topo.Database) bool { return db.BelongsOn(s.GetName()) }
		return !isSelected || !slices.ContainsFunc(databases, isOnShard)
	})
	if len(shards) == 0 {
		return run.Permanent(fmt.Errorf("%s has none of the shards %s",
			j.scope(), strings.Join(j.spec.GetShards(), ", ")))
	}
	// The checkpoint is a single name, so the units must be processed in name order.
	slices.SortFunc(shards, func(a, b *topov1.Shard) int { return cmp.Compare(a.GetName(), b.GetName()) })
	cluster, err := j.VSchema(ctx)
	if err != nil {
		return err
	}
	movements, err := j.Topo.Movements(ctx)
	if err != nil {
		return err
	}
	b := loadCheckpoint(w)
	for _, s := range shards {
		if w.Dry() {
			w.Note(j.spec.GetKeyspace()+"/"+s.GetName(),
				"compare each replica with the primary and check for misplaced rows")
			continue
		}
		v := shardCheck{
			job: j, work: w, checkpoint: b, shard: s, databases: databases, vschemas: cluster,
			movements: movements,
		}
		if err := v.run(ctx); err != nil {
			w.Explain(b.partialResult(j.scope()))
			return errors.Join(err, b.setFacts())
		}
	}
	err = j.checkIndexes(ctx, w, b, databases)
	if err == nil {
		err = j.checkForeignKeys(ctx, w, b, databases)
	}
	if err != nil {
		w.Explain(b.partialResult(j.scope()))
		return errors.Join(err, b.setFacts())
	}
	return b.finish(j.scope())
}
