// Package indexes builds, checks and drops the global indexes that package globalindex defines.
//
// A workflow builds the indexes of some tables: it creates their index tables, fences the gateways,
// writes the entry of every row, and makes the tables readable. DDL requests it through package
// indexbuild, and a Supervisor starts it for whatever else is missing. Statements are correct
// without an index, so a build yields to the workflows of operators. See
// docs/design/global-indexes.md.
package indexes

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "index"

const (
	// maxTables limits the tables of one workflow, each of which takes a claim.
	maxTables = 50
	// maxAttempts lets a step wait for a shard for about eight hours.
	maxAttempts = 1000
)

// Deps holds the dependencies of the package.
type Deps struct {
	movement.Deps
	// DBA is the account with which the fence lists and ends connections.
	DBA credentials.Login
}

func (d Deps) schemas() schema.Client { return schema.Client{Topo: d.Topo, Agents: d.Agents} }

// reservation returns the name that a workflow reserves while it builds indexes of a table.
func reservation(database, table string) string { return "global indexes of " + database + "." + table }

// Request returns the request that starts a build in a database of the keyspace. The spec's field
// keyspace names the database.
func Request(keyspace string, spec *reshardv1.IndexSpec, by string) run.Request {
	verb := "build"
	if spec.GetRebuild() {
		verb = "rebuild"
	}
	r := run.Request{
		ID: run.NewID(keyspace, Kind, time.Now()), Kind: Kind, Spec: spec, By: by,
		Title:  fmt.Sprintf("%s the global indexes of %s", verb, prose.List(spec.GetTables(), 4)),
		Claims: []*claim.Claim{claim.Uses.On(claim.Path{Keyspace: keyspace, Database: spec.GetKeyspace()})},
	}
	if spec.GetKeyspace() != keyspace {
		r.Title += " in " + spec.GetKeyspace()
	}
	for _, table := range spec.GetTables() {
		r.Reservations = append(r.Reservations, reservation(spec.GetKeyspace(), table))
	}
	// After an upgrade or a restore every table needs a build, and they must not all scan at once.
	if spec.GetAutomatic() {
		r.Reservations = append(r.Reservations, automaticReservation(keyspace))
	}
	return r
}

func automaticReservation(keyspace string) string { return "automatic index builds of " + keyspace }

// Starter answers the requests of package indexbuild.
type Starter struct {
	Deps
	Workflows *run.Runner
}

// Start starts a build of the first tables of a request, or names a build that uses one of them.
func (s Starter) Start(ctx context.Context, r *busv1.BuildIndexes) (*busv1.IndexBuild, error) {
	tables := slices.Compact(slices.Sorted(slices.Values(r.GetTables())))
	tables = tables[:min(len(tables), maxTables)]
	d, err := s.Topo.Database(ctx, r.GetDatabase())
	if err != nil {
		return nil, err
	}
	spec := &reshardv1.IndexSpec{Keyspace: r.Database, Tables: tables, ForWorkflow: r.ForWorkflow}
	request := Request(d.Keyspace, spec, "DDL")
	for {
		w, err := s.Workflows.Begin(ctx, request)
		if !errcode.Has(err, errcode.WorkflowConflict) {
			return &busv1.IndexBuild{Workflow: new(w.GetId()), Tables: tables}, err
		}
		// If no reservation is held any more, the other build has just ended.
		for _, c := range request.Reservations {
			if holder, err := s.Topo.ReservedBy(ctx, c); holder != "" || err != nil {
				return &busv1.IndexBuild{Workflow: &holder}, err
			}
		}
	}
}

// Kinds returns the workflow kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"it has no operation "+name)
	}
	b := &build{Deps: k.Deps, spec: new(reshardv1.IndexSpec), runTable: movement.HelperName("sort", w.GetId())}
	if err := w.GetSpec().UnmarshalTo(b.spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	if len(b.spec.GetTables()) == 0 {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "the spec of "+w.GetId()+" names no table")
	}
	// A rollback leaves the index tables. Gateways do not read an unfinished one, and the next
	// build or the Supervisor takes it over.
	step := func(name, changes string, do func(context.Context, *run.Work) error) run.Step {
		return run.Step{
			Step: workflow.Step{Name: name, Changes: changes, ReadOnly: true, Tries: maxAttempts},
			Do: func(ctx context.Context, w *run.Work) error {
				if w.Dry() {
					return nil
				}
				return do(ctx, w)
			},
		}
	}
	fill := step("fill", "adds the entries of the existing rows", b.fill)
	fill.ReadOnly, fill.Undo = false, b.dropRuns
	create := step("create", "creates empty index tables, in which gateways start to write entries", nil)
	create.Do = func(ctx context.Context, w *run.Work) error {
		if err := b.checkSize(ctx, w); err != nil || w.Dry() {
			return err
		}
		return b.create(ctx, w)
	}
	return run.Operation{Steps: movement.WithProgressTimeouts([]run.Step{
		create,
		step("fence", "waits for the writes that gateways have planned without these tables", b.fence),
		fill,
		step("publish", "lets gateways read the indexes, and drops those that they replace", b.publish),
	})}, nil
}

// Builds reports whether an open workflow builds the global indexes of a table.
func Builds(w *workflowv1.Workflow, database, table string) bool {
	return slices.Contains(w.GetReservations(), reservation(database, table))
}
