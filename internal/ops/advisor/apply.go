package advisor

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Kind is the name of the workflow that runs the statements of a proposal.
const Kind = "suggestion"

const (
	// statementAttempts lets a statement outlast a reparent, or another change of its table.
	statementAttempts = 6
	// stepTimeout is only a backstop. A migration limits its own steps, and an operator may pause
	// it.
	stepTimeout = 30 * 24 * time.Hour
)

// Applier is the run.Kind that runs the statements of a proposal as `pelorus schema apply` would.
// Each statement is valid without the later ones, so a failure or a cancel leaves the earlier ones
// in effect. The fields must be set before a step runs.
type Applier struct {
	Workflows       *run.Runner
	CreateMigration func(context.Context, *controlv1.CreateMigrationRequest) (*workflowv1.Workflow, error)
	ApplySchema     func(context.Context, *controlv1.ApplySchemaRequest) (*controlv1.ApplySchemaResponse, error)
	ReadCatalog     func(ctx context.Context, database string, shards ...string) (*catalog.Database, error)
}

// NewRequest returns the request for the workflow of a database in a keyspace.
func NewRequest(keyspace string, m *controlv1.ApplySuggestionRequest, now time.Time) run.Request {
	return run.Request{
		ID: run.NewID(keyspace, "suggestion", now), Kind: Kind, Spec: m, By: m.GetBy(),
		Title:        "run " + prose.Count(len(m.GetStatements()), "suggested statement") + " in " + m.GetDatabase(),
		Claims:       []*claim.Claim{claim.Uses.On(claim.Path{Keyspace: keyspace, Database: m.GetDatabase()})},
		Reservations: []string{"placement of " + m.GetDatabase()},
	}
}

// Name implements run.Kind.
func (*Applier) Name() string { return Kind }

// Operation implements run.Kind.
func (a *Applier) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (op run.Operation, _ error) {
	spec := new(controlv1.ApplySuggestionRequest)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return op, errcode.Wrap(errcode.WorkflowInvalid, err, "the request for "+w.GetId()+" cannot be read")
	}
	if name != run.FirstOperation {
		return op, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
			"it has no operation "+name)
	}
	j := applyJob{Applier: a, id: w.GetId(), spec: spec}
	// An operation has a limited number of steps, so those of a long proposal take several
	// statements.
	perStep := len(spec.GetStatements())/workflow.MaxSteps + 1
	for batch := range slices.Chunk(spec.GetStatements(), perStep) {
		each := func(fn func(context.Context, *controlv1.SuggestedStatement) error) func(context.Context,
			*run.Work) error {
			return func(ctx context.Context, work *run.Work) error {
				for _, s := range batch {
					err := work.Act(ctx, s.GetTable(), s.GetSql(),
						func(ctx context.Context) error { return fn(ctx, s) })
					if err != nil {
						return err
					}
				}
				return nil
			}
		}
		op.Steps = append(op.Steps, run.Step{
			Step: workflow.Step{
				Name:    fmt.Sprintf("statement %d", len(op.Steps)*perStep+1),
				Changes: "runs " + batch[0].GetSql(), Tries: statementAttempts,
			},
			Timeout: stepTimeout, Do: each(j.run), Undo: each(j.stop),
		})
	}
	return op, nil
}

type applyJob struct {
	*Applier
	id   string
	spec *controlv1.ApplySuggestionRequest
}

// run returns when a statement has taken effect. It can be repeated.
func (j applyJob) run(ctx context.Context, s *controlv1.SuggestedStatement) error {
	if s.GetIndex() != "" {
		return j.createIndex(ctx, s)
	}
	m, err := j.migration(ctx, s)
	if err == nil && m == nil {
		m, err = j.CreateMigration(j.callFor(ctx, s), &controlv1.CreateMigrationRequest{
			Spec: &migrationv1.Spec{Keyspace: j.spec.Database, Sql: s.Sql}, By: j.spec.By,
		})
	}
	if err != nil {
		return err
	}
	if m, err = j.Workflows.Journal().Follow(ctx, m.GetId(), hasEnded); err != nil {
		return err
	}
	if !hasEnded(m) {
		return run.Permanent(fmt.Errorf("migration %s is %s", m.GetId(), workflow.StateName(m.GetState())))
	}
	if first := m.GetHistory()[0]; first.GetEnd() != workflowv1.End_END_DONE {
		cause := cmp.Or(apierr.From(first), errors.New("it was canceled"))
		return run.Permanent(fmt.Errorf("migration %s: %w", m.GetId(), cause))
	}
	return nil
}

// hasEnded reports whether a migration has been cut over or rolled back. It stays open for its
// revert window.
func hasEnded(m *workflowv1.Workflow) bool { return len(m.GetHistory()) > 0 }

// callFor returns a context under which the journal recognizes the migration of a statement. A node
// that takes over then waits for that migration, and starts no second one.
func (j applyJob) callFor(ctx context.Context, s *controlv1.SuggestedStatement) context.Context {
	return request.With(ctx, request.Call{ID: fmt.Sprintf("%x", sha256.Sum256([]byte(j.id+" "+s.GetSql())))})
}

// migration returns the migration that has been started for a statement, or nil.
func (j applyJob) migration(ctx context.Context, s *controlv1.SuggestedStatement) (*workflowv1.Workflow, error) {
	keyspace, _, _ := strings.Cut(j.id, ".")
	return j.Workflows.Journal().Requested(j.callFor(ctx, s), keyspace)
}

// stop cancels the migration of a statement, unless it is too late for that.
func (j applyJob) stop(ctx context.Context, s *controlv1.SuggestedStatement) error {
	m, err := j.migration(ctx, s)
	if m == nil || hasEnded(m) {
		return err
	}
	if _, err = j.Workflows.Cancel(ctx, m.GetId(), nil, j.id); errcode.Has(err, errcode.WorkflowNoReturn) {
		return nil
	}
	return err
}

// createIndex runs the statement directly, because an index needs no copy of its table.
func (j applyJob) createIndex(ctx context.Context, s *controlv1.SuggestedStatement) error {
	db, err := j.ReadCatalog(ctx, j.spec.GetDatabase())
	if err != nil {
		return err
	}
	// An earlier attempt may have succeeded. Control nodes fill the index by themselves.
	isCreated := func(x catalog.Index) bool { return x.Global && x.Name == s.GetIndex() }
	if def := db.Table(s.GetTable()); def != nil && slices.ContainsFunc(def.Indexes, isCreated) {
		return nil
	}
	res, err := j.ApplySchema(ctx, &controlv1.ApplySchemaRequest{Database: j.spec.Database, Sql: s.Sql})
	if err != nil || res.GetComplete() {
		return err
	}
	for _, r := range res.GetResults() {
		if err := apierr.From(r); err != nil {
			return fmt.Errorf("shard %s: %w", r.GetShard(), err)
		}
	}
	return errors.New("some shards did not run the statement")
}
