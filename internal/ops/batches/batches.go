// Package batches is the workflow of a batched DELETE or UPDATE. It finds the position on the
// shards, and asks a gateway for one batch after the other. See docs/design/batches.md.
package batches

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/move/batchdml"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "batch"

// FactProgress describes the work so far in one line.
const FactProgress = "progress"

// maxPerUser keeps one user from taking all workflows of the control nodes.
const maxPerUser = 8

// Deps implements run.Kind.
type Deps struct {
	movement.Deps
	Gateways *insight.Cluster
	Fence    gatewayfence.Fence
	Sealer   rowdata.Sealer
	// ReadCatalog reads a database from the named shards, or from all.
	ReadCatalog func(ctx context.Context, database string, only ...string) (*catalog.Database, error)
}

// Name implements run.Kind.
func (Deps) Name() string { return Kind }

// Operation implements run.Kind.
func (d Deps) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"a batched statement has no operation "+name)
	}
	spec := new(batchv1.Spec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the spec of "+w.GetId()+" cannot be read")
	}
	step := func(f func(*job, context.Context) error) func(context.Context, *run.Work) error {
		return func(ctx context.Context, w *run.Work) error { return f(&job{Deps: d, spec: spec, work: w}, ctx) }
	}
	return run.Operation{Steps: []run.Step{
		{
			Step: workflow.Step{
				Name: "run batches", WaitOnFailure: true,
				Changes: "commits one range of rows after the other; a cancel keeps the committed ones",
			},
			Do: step((*job).run), Undo: step((*job).close),
		},
		{
			Step: workflow.Step{Name: "report", Changes: "fails if a batch was rejected", ReadOnly: true},
			Do:   step((*job).failIfRejected),
		},
	}}, nil
}

// Starter answers the requests of gateways.
type Starter struct{ Workflows *run.Runner }

// Start begins the workflow of a statement that a gateway has checked. It fails with
// errcode.WorkflowConflict if a claim excludes it or its user has too many, and with
// errcode.NotBatchable if the same statement is still running.
func (s Starter) Start(ctx context.Context, spec *batchv1.Spec) (*batchv1.Started, error) {
	path := claim.Path{Keyspace: spec.GetKeyspace(), Database: spec.GetDatabase(), Tables: []string{spec.GetTable()}}
	request := run.Request{
		ID: run.NewID(spec.GetKeyspace(), Kind, time.Now()), Kind: Kind, Spec: spec, By: "SQL user " + spec.GetUser(),
		Title:  fmt.Sprintf("BATCH %s of %s.%s", spec.GetVerb(), spec.GetDatabase(), spec.GetTable()),
		Claims: []*claim.Claim{claim.Batches.On(path)},
	}
	for slot := 1; ; slot++ {
		request.Reservations = []string{
			// A client that has lost its connection is likely to send its statement again.
			"the same batched statement (" + spec.GetDigest() + ")",
			fmt.Sprintf("batched statement %d of %d of user %s", slot, maxPerUser, spec.GetUser()),
		}
		_, err := s.Workflows.Begin(ctx, request)
		taken := errcode.Arg(err, errcode.WorkflowConflict, "object")
		if taken == request.Reservations[0] { // the number of a conflict would invite yet another try
			return nil, batchdml.Refuse("the same statement is already running: %s",
				errcode.Arg(err, errcode.WorkflowConflict, "holders"))
		}
		if taken != request.Reservations[1] || slot == maxPerUser {
			return &batchv1.Started{Workflow: &request.ID}, err
		}
	}
}

// Interrupt cancels a DELETE, which a client can send again, or pauses an UPDATE.
func (s Starter) Interrupt(ctx context.Context, req *batchv1.Interrupt) (*busv1.Done, error) {
	w, err := s.Workflows.Journal().Get(ctx, req.GetWorkflow())
	if err != nil || workflow.Final(w.GetState()) {
		return new(busv1.Done), err
	}
	// This fails for any other kind of workflow, which a gateway must not stop.
	spec := new(batchv1.Spec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return nil, err
	}
	if spec.GetVerb() == "DELETE" {
		_, err = s.Workflows.Cancel(ctx, w.GetId(), nil, "KILL QUERY")
	} else {
		_, err = s.Workflows.Pause(ctx, w.GetId())
	}
	return new(busv1.Done), err
}
