// Package onlineddl implements the workflow that alters a table online on all shards of a
// database. The agents fill and verify the shadow tables (see package shadow). The workflow checks
// the request, waits for them, and swaps the tables of all shards after one decision in the
// topology. See docs/design/schema-changes.md.
//
// The same workflow changes the placement of a table, and spreads a compact database. See
// docs/design/placement.md.
package onlineddl

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/schema"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/ddldriver"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow kind.
const Kind = "migration"

// Stages of an idle workflow.
const (
	// Ready means that a postponed change waits for its cutover.
	Ready = "ready"
	// Switched and Reverted mean that the table has the new or the old definition, and that the
	// other one is kept current until the revert window ends.
	Switched, Reverted = "switched", "reverted"
)

// Operations on an idle workflow.
const CutOver, Revert, Complete = "cutover", "revert", "complete"

const (
	// maxAttempts limits the attempts of steps that can fail during a reparent.
	maxAttempts = 8
	// manyAttempts is for steps that wait for a lock or a server. They last about eight hours.
	manyAttempts = 1000
	// agentTimeout limits the wait for the lock of a change, which an agent has while it cleans up.
	agentTimeout = 5 * time.Second
)

// Deps holds the dependencies of the steps.
type Deps struct {
	movement.Deps
	// Trusted lists the server accounts that a cutover neither blocks nor kills.
	Trusted []string
	// DBA is the account that creates triggers again, with their definers.
	DBA credentials.Login
	// Schemas reads catalogs and fences vschemas for a change of placement.
	Schemas schema.Client
	// CheckDDL refuses a statement that would break a constraint across shards or hide rows.
	// submitted is the statement of the spec, and c has that for the servers.
	CheckDDL func(ctx context.Context, c *migrationv1.SchemaChange, submitted string) error
	// ServerSQL returns the statement of a plain change without its remote foreign keys. It may be
	// nil.
	ServerSQL func(ctx context.Context, c *migrationv1.SchemaChange) (string, error)
	// EditVSchemas returns the vschemas that change when the tables are swapped, by a cutover or
	// a revert. They are stored in the same transaction as the decision. It may be nil.
	EditVSchemas func(
		ctx context.Context, c *migrationv1.SchemaChange, submitted string, forward bool,
	) ([]topo.VSchemaEdit, error)
	// ResetCounters makes a sharded table's counter follow an AUTO_INCREMENT in the statement.
	// dbName is the database's name on the servers.
	ResetCounters func(ctx context.Context, database, dbName, sql string)
	// DropIndexes drops the global indexes whose entries a cutover or a revert of the statement
	// invalidates. The caller calls the result after it has tried to swap the tables.
	DropIndexes func(ctx context.Context, database, sql, sqlMode string, reverts bool) (func(), error)

	// find, if set, replaces shards.FindPrimary.
	find shards.PrimaryFinder
}

// Kinds returns the workflow kind.
func Kinds(d Deps) []run.Kind { return []run.Kind{kind{d}} }

type kind struct{ Deps }

// Name implements run.Kind.
func (kind) Name() string { return Kind }

// job holds the state of one operation.
type job struct {
	*movement.Job
	deps Deps
	spec *migrationv1.Spec
	args *migrationv1.CutoverArgs
	// replyTime is the bus.ReplyTime of the gateways during a cutover.
	replyTime time.Duration
}

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, args *anypb.Any) (run.Operation, error) {
	j := &job{
		Job: &movement.Job{Deps: k.Deps.Deps, ID: w.GetId(), HidesDDL: true}, deps: k.Deps, spec: new(migrationv1.Spec),
		args: new(migrationv1.CutoverArgs),
	}
	j.CreatedAt = w.GetCreatedAt().AsTime()
	err := w.GetSpec().UnmarshalTo(j.spec)
	if err == nil && args != nil && name != run.CancelOperation {
		err = args.UnmarshalTo(j.args)
	}
	if err != nil {
		return run.Operation{}, errcode.Wrap(errcode.WorkflowInvalid, err, "the request for "+j.ID+" cannot be read")
	}
	op, err := j.operation(w, name)
	if statement := movesTable(j.spec); statement != nil && err == nil {
		m := newMover(j, statement, name)
		op = m.operation(w, name)
		op.Steps = m.describeDryRun(op.Steps)
	}
	op.Steps = movement.WithProgressTimeouts(op.Steps)
	return op, err
}

func (j *job) operation(w *workflowv1.Workflow, name string) (run.Operation, error) {
	refuse := func(reason string) (run.Operation, error) {
		return run.Operation{}, errcode.New(errcode.WorkflowRefused, j.ID, workflow.StateName(w.GetState()), reason)
	}
	command := func(verb string) string { return fmt.Sprintf("`pelorus workflow %s %s`", verb, j.ID) }
	revertHint := "wait for the cutover to finish, and run " + command("reverse-traffic")
	switch stage := w.GetStage(); {
	case name == run.FirstOperation && len(j.spec.GetInertEvents()) > 0:
		return run.Operation{Steps: []run.Step{j.eventsStep()}}, nil
	case name == run.FirstOperation && j.spec.GetSpread():
		return run.Operation{Steps: []run.Step{j.spreadStep(), j.inertStep(j.requestedTables)}}, nil
	case name == run.FirstOperation && j.spec.GetPlain():
		steps := slices.Concat(j.createSteps(), j.cutoverSteps(true), []run.Step{j.removeStep(true)})
		return run.Operation{Steps: withServerErrors(steps), CancelHint: "wait for the cutover to finish"}, nil
	case name == run.FirstOperation && j.spec.GetPostpone():
		return run.Operation{Steps: j.createSteps(), NextStage: Ready}, nil
	case name == run.FirstOperation:
		return run.Operation{
			Steps: append(j.createSteps(), j.cutoverSteps(true)...), NextStage: Switched, CancelHint: revertHint,
		}, nil
	case name == CutOver && stage == Switched:
		return refuse("the table already has the new definition")
	case name == CutOver:
		return run.Operation{
			Steps: append(j.requestSteps(true), j.cutoverSteps(true)...), NextStage: Switched, CancelHint: revertHint,
		}, nil
	case name == Revert && stage != Switched:
		return refuse("the table has its old definition; to end the migration, run " + command("cancel"))
	case name == Revert:
		return run.Operation{
			Steps: append(j.requestSteps(false), j.cutoverSteps(false)...), NextStage: Reverted,
			CancelHint: "wait for the revert to finish",
		}, nil
	case name == Complete && stage == Ready:
		return refuse("it has not been cut over; run " + command("switch-traffic") + " or " + command("cancel"))
	case name == run.CancelOperation && stage == Switched:
		return run.Operation{}, errcode.New(errcode.WorkflowNoReturn, j.ID, "the table has the new definition",
			"run "+command("reverse-traffic")+" or "+command("complete"))
	case name == Complete, name == run.CancelOperation:
		return run.Operation{Steps: []run.Step{j.removeStep(name == Complete)}, Cancels: name != Complete}, nil
	}
	return refuse("it has no operation " + name)
}

// changeID returns the SchemaChange.id of a workflow.
func changeID(workflowID string) string {
	return fmt.Sprintf("%.4x", sha256.Sum256([]byte(workflowID)))
}

// revertWindow returns how long the table that no longer serves is kept current.
func revertWindow(spec *migrationv1.Spec) time.Duration {
	if spec.GetPlain() {
		return 0
	}
	if spec.GetRevertWindow() == nil {
		return ddl.DefaultRevertWindow
	}
	return spec.GetRevertWindow().AsDuration()
}

// change reads the workflow's record.
func (j *job) change(ctx context.Context) (shadow.Change, error) {
	record, _, err := j.Topo.SchemaChange(ctx, j.ID)
	if errors.Is(err, topo.ErrNotFound) {
		err = run.Permanent(err)
	}
	return shadow.Change{SchemaChange: record}, err
}

// update changes the record while this node owns the workflow.
func (j *job) update(ctx context.Context, w *run.Work, fn func(*migrationv1.SchemaChange) error) error {
	return j.Topo.UpdateSchemaChange(ctx, j.ID, fn, w.Fence()...)
}

// forAllShards returns dependencies that suit one visit to all shards of a change.
func (d Deps) forAllShards(c shadow.Change) Deps {
	d.find = shards.NewPrimaryFinder(d.Topo, len(c.GetShards()))
	return d
}

// connect opens a session on a shard's primary.
func (d Deps) connect(ctx context.Context, keyspace, shard string) (*shards.Primary, *client.Conn, error) {
	find := d.find
	if find == nil {
		find = shards.NewPrimaryFinder(d.Topo, 1)
	}
	p, err := find(ctx, keyspace, shard)
	if err != nil {
		return nil, nil, err
	}
	conn, err := shards.Dial(ctx, p.Tablet, d.Login)
	if err != nil {
		return nil, nil, fmt.Errorf("connect to the primary of %s: %w", p.Path(), err)
	}
	return p, conn, nil
}

// lock opens a session on a shard's primary and takes the change's lock. It also returns the
// primary. The caller must close the session.
func (j *job) lock(ctx context.Context, c shadow.Change, shard string) (*shadow.Cutover, *shards.Primary, error) {
	p, conn, err := j.deps.connect(ctx, c.GetKeyspace(), shard)
	if err != nil {
		return nil, nil, err
	}
	out := &shadow.Cutover{
		Change: c, Conn: conn, Exempt: j.deps.Trusted, Force: j.args.GetForce(),
		// The session is idle while it waits for the other shards and the decision is recorded.
		ExtraIdleTime: j.Topo.Allow(2*shards.FanOutTime(len(c.GetShards())), 6),
		PollInterval:  shards.PollInterval(0, len(c.GetShards())),
		Admin:         j.admin(p),
		DialAdmin: func(ctx context.Context) (*client.Conn, error) {
			return shards.Dial(ctx, p.Tablet, j.deps.DBA)
		},
	}
	if err := out.Lock(ctx, agentTimeout); err != nil {
		_ = conn.Close() // it has changed nothing
		return nil, nil, err
	}
	return out, p, nil
}

// admin returns a function that runs statements as the administrator of a primary.
func (j *job) admin(p *shards.Primary) blockers.Query {
	return func(ctx context.Context, sql string) ([][]string, error) { return j.AdminQuery(ctx, p, sql) }
}

// factServerError is the message with which a server has refused a plain statement. Gateways send
// it to the client in place of the workflow's error.
const factServerError = ddldriver.FactServerError

// withServerErrors makes the steps record factServerError.
func withServerErrors(steps []run.Step) []run.Step {
	for i, step := range steps {
		steps[i].Do = func(ctx context.Context, w *run.Work) error {
			err := step.Do(ctx, w)
			if text, ok := shadow.ServerMessage(err); ok && run.IsPermanent(err) {
				_ = w.Set(factServerError, workflow.Text(w.Seal(text))) // the error has the text too
			}
			return err
		}
	}
	return steps
}

// permanent marks the errors that another attempt cannot resolve.
func permanent(err error) error {
	if errcode.Has(err, errcode.NotOnline) || errcode.Has(err, errcode.RecordMissing) ||
		errors.Is(err, shadow.ErrRejected) {
		return run.Permanent(err)
	}
	return err
}
