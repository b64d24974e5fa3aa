package onlineddl

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	apirequest "github.com/pelorusdb/pelorus/internal/api/request"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// maxStatementBytes limits the statement, which the journal stores.
	maxStatementBytes = 32 << 10
	// settleTimeout limits the wait for a short phase that a request must not interrupt.
	settleTimeout = 8 * time.Second
	// earlyCheckTimeout limits reportEarly.
	earlyCheckTimeout = 5 * time.Second
	// expiryInterval is how often the revert windows are checked.
	expiryInterval = time.Second
	// maxListed limits the finished migrations in a list.
	maxListed = 200
)

// Service implements controlv1connect.MigrationServiceHandler.
type Service struct {
	Deps
	Workflows *run.Runner
	// Steps converts workflow steps to their API form.
	Steps func([]*workflowv1.Step) []*controlv1.Step
	// ClockLead returns an upper bound on how far this node's clock is ahead of the tablets'.
	ClockLead func() time.Duration
	Log       *slog.Logger
}

// Handlers returns the handlers for the requests of gateways.
func (s *Service) Handlers() []bus.Handler {
	return []bus.Handler{bus.Handle(s.createForGateway), bus.Handle(s.listForGateway), bus.Handle(s.endWindow)}
}

// Run completes migrations whose revert windows have ended, and lets gateways read moved tables on
// replicas. It returns when ctx is done. Every control node may run it.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.settleAll(ctx) })

	// A change of placement has no record in its revert window, and only a claim.
	recordUpdates, claimUpdates := s.Topo.WatchSchemaChanges(ctx), s.Topo.WatchHolders(ctx)
	var records []*migrationv1.SchemaChange
	var holders []*workflowv1.Holder
	ends := map[string]time.Time{}
	tick := time.NewTicker(expiryInterval)
	defer tick.Stop()
	for ok := true; ok; {
		select {
		case records, ok = <-recordUpdates:
		case holders, ok = <-claimUpdates:
		case <-tick.C:
			var ids []string
			for _, h := range holders {
				if slices.ContainsFunc(h.GetClaims(), mayMoveBack) {
					ids = append(ids, h.GetId())
				}
			}
			for _, c := range records {
				ids = append(ids, c.GetWorkflow())
			}
			slices.Sort(ids)
			ends = s.expireAll(ctx, slices.Compact(ids), ends)
		}
	}
}

func mayMoveBack(c *claim.Claim) bool { return claim.Mode(c.GetMode()) == claim.MayMoveBack }

// expireAll calls expire for the workflows whose windows are not known to be open, and returns the
// ends of the windows. A later operation can only postpone an end.
func (s *Service) expireAll(ctx context.Context, ids []string, known map[string]time.Time) map[string]time.Time {
	ends := map[string]time.Time{}
	for _, id := range ids {
		end := known[id]
		if !end.After(time.Now()) {
			var err error
			if end, err = s.expire(ctx, id); err != nil && ctx.Err() == nil {
				s.Log.Debug("migration_not_completed", "workflow", id, "error", err)
			}
		}
		ends[id] = end
	}
	return ends
}

// expire completes a migration after its revert window, and returns the end of that, if any. It
// deletes a record that has no workflow, which a restored topology can contain.
func (s *Service) expire(ctx context.Context, id string) (end time.Time, _ error) {
	w, _, err := s.Topo.Workflow(ctx, id)
	if errors.Is(err, topo.ErrNotFound) {
		return end, s.Topo.DeleteSchemaChange(ctx, id)
	}
	if err != nil || w.GetKind() != Kind {
		return end, err
	}
	spec := new(migrationv1.Spec)
	if err := w.GetSpec().UnmarshalTo(spec); err != nil {
		return end, err
	}
	// The old table has the only copy of dropped columns, so a wrong clock must not end the window.
	if end = windowEnd(w, spec); !end.IsZero() && time.Now().After(end.Add(s.ClockLead())) {
		_, err = s.Workflows.Operate(ctx, id, Complete, nil, "the end of the revert window", 0)
	}
	return end, err
}

func (s *Service) listForGateway(
	ctx context.Context, req *controlv1.ListMigrationsRequest,
) (*controlv1.ListMigrationsResponse, error) {
	return s.list(ctx, req.GetKeyspace())
}

// endWindow completes a migration whose database is about to be dropped, or whose shards are
// about to stop serving.
func (s *Service) endWindow(ctx context.Context, req *busv1.EndRevertWindow) (*busv1.Done, error) {
	w, err := s.get(ctx, req.GetWorkflow())
	if err == nil && !windowEnd(w, nil).IsZero() {
		s.complete(ctx, w.GetId(), "DROP DATABASE or the traffic switch of a reshard")
	}
	return new(busv1.Done), nil // the sender finds out whether the workflow is still open
}

func (s *Service) createForGateway(
	ctx context.Context, req *controlv1.CreateMigrationRequest,
) (*controlv1.CreateMigrationResponse, error) {
	w, _, err := s.create(ctx, req)
	return &controlv1.CreateMigrationResponse{Workflow: &workflowv1.Workflow{Id: new(w.GetId())}}, err
}

// CreateMigration implements the API.
func (s *Service) CreateMigration(
	ctx context.Context, req *connect.Request[controlv1.CreateMigrationRequest],
) (*connect.Response[controlv1.CreateMigrationResponse], error) {
	w, steps, err := s.create(ctx, req.Msg)
	return respond(&controlv1.CreateMigrationResponse{Workflow: w, Steps: s.Steps(steps)}, err)
}

// notInName matches the characters of a table name that a workflow name cannot have.
var notInName = regexp.MustCompile(`[^A-Za-z0-9_]`)

func (s *Service) create(
	ctx context.Context, req *controlv1.CreateMigrationRequest,
) (*workflowv1.Workflow, []*workflowv1.Step, error) {
	spec := req.GetSpec()
	if spec.GetSpread() || len(spec.GetInertEvents()) > 0 {
		return s.createSpread(ctx, req)
	}
	database := spec.GetKeyspace()
	statement, err := checkSpec(spec)
	if err != nil {
		return nil, nil, err
	}
	// Agents take the statement from the spec, and pass its clauses to their servers.
	spec = proto.CloneOf(spec)
	spec.Sql = new(ddl.RewriteGlobal(spec.GetSql(), ddl.ModeOf(spec.GetSqlMode(), "")))
	d, err := s.resolve(ctx, database)
	if err != nil {
		return nil, nil, err
	}
	title := "alter table " + database + "." + statement.Table + " online"
	claims := claim.Migration(pathOf(d, statement.Table), spec.GetPlain())
	if statement.Moves {
		title = "change the placement of table " + database + "." + prose.List(statement.Tables(), 3)
		claims = claim.Placement(pathOf(d, statement.Tables()...))
		spec.Plain = nil // no server could run the statement instead
	}
	request := run.Request{
		ID:   newID(d.Keyspace, statement.Table),
		Kind: Kind, Spec: spec, By: req.GetBy(), Title: title,
		Claims: claims,
	}
	conflicts, err := run.Conflicts(ctx, s.Topo, request.ID, claims[0])
	if err != nil {
		return nil, nil, err
	}
	previous := conflicts.With(claim.Yield)
	switch {
	case statement.Moves && !req.GetDryRun():
		if err := s.reportEarly(ctx, request); err != nil {
			return nil, nil, err
		}
	case req.GetDryRun() || len(previous) > 0: // a rejected statement must not end the revert window
		if steps, err := s.Workflows.DryRun(ctx, request); err != nil || req.GetDryRun() {
			return nil, steps, err
		}
	}
	// The dry run tries the statement on a temporary table, which finds only common mistakes. A
	// named constraint cannot be rehearsed, because the previous helper table may have its name.
	if len(previous) > 0 && len(statement.Constraints) == 0 && !statement.Moves {
		rehearsal := &job{Job: &movement.Job{Deps: s.Deps.Deps, ID: request.ID + " rehearsal"}, deps: s.Deps,
			spec: spec}
		if err := rehearsal.rehearse(ctx); err != nil {
			return nil, nil, err
		}
	}
	for _, c := range previous {
		s.complete(ctx, c.Holder.GetId(), request.ID)
	}
	w, err := s.Workflows.Begin(ctx, request)
	return w, nil, err
}

// pathOf returns the path of a database, or of some of its tables.
func pathOf(d *topo.ResolvedDatabase, tables ...string) claim.Path {
	p := claim.Path{Keyspace: d.Keyspace, Database: d.Name, Tables: tables}
	// A database that every shard has is a part of every reshard.
	if !d.IsOnEveryShard() {
		p.Shards = shardNames(d)
	}
	return p
}

// newID returns the ID for a migration of a table or a database.
func newID(keyspace, object string) string {
	return fmt.Sprintf("%s.%.30s-%.6s", keyspace, notInName.ReplaceAllString(object, "_"), strings.ToLower(rand.Text()))
}

// reportEarly runs the checks of a request, because the journal would keep only the beginning of a
// list of obstacles. If they take longer than a gateway waits, it leaves them to the workflow.
func (s *Service) reportEarly(ctx context.Context, request run.Request) error {
	limited, cancel := context.WithTimeout(ctx, earlyCheckTimeout)
	defer cancel()
	_, err := s.Workflows.DryRun(limited, request)
	if limited.Err() != nil {
		return ctx.Err()
	}
	return err
}

func (s *Service) createSpread(
	ctx context.Context, req *controlv1.CreateMigrationRequest,
) (*workflowv1.Workflow, []*workflowv1.Step, error) {
	d, err := s.resolve(ctx, req.GetSpec().GetKeyspace())
	if err != nil {
		return nil, nil, err
	}
	request := run.Request{
		ID: newID(d.Keyspace, "spread_"+d.Name), Kind: Kind, By: req.GetBy(),
		Spec:   &migrationv1.Spec{Keyspace: &d.Name, Spread: new(true)},
		Title:  "create database " + d.Name + " on all shards",
		Claims: []*claim.Claim{claim.Uses.On(pathOf(d))},
	}
	if tables := req.GetSpec().GetInertTables(); len(tables) > 0 {
		request.ID = newID(d.Keyspace, "triggers_"+tables[0])
		request.Spec = &migrationv1.Spec{Keyspace: &d.Name, Spread: new(true), InertTables: tables}
		request.Title = "let gateways fire the triggers of table " + d.Name + "." + prose.List(tables, 3)
	}
	if events := req.GetSpec().GetInertEvents(); len(events) > 0 {
		request.ID = newID(d.Keyspace, "events_"+d.Name)
		request.Spec = &migrationv1.Spec{Keyspace: &d.Name, InertEvents: events}
		request.Title = "let gateways run some events of database " + d.Name
	}
	if req.GetDryRun() {
		steps, err := s.Workflows.DryRun(ctx, request)
		return nil, steps, err
	}
	if err := s.reportEarly(ctx, request); err != nil {
		return nil, nil, err
	}
	w, err := s.Workflows.Begin(ctx, request)
	return w, nil, err
}

// Spread defines a compact database on all shards of its keyspace, and returns when its vschema
// says so. The workflow goes on if ctx ends. by names who asks for it.
func (s *Service) Spread(ctx context.Context, database, by string) error {
	// The call's ID is not this workflow's: a repeated call must not take it for its own result.
	w, _, err := s.createSpread(apirequest.With(ctx, apirequest.Call{}),
		&controlv1.CreateMigrationRequest{Spec: &migrationv1.Spec{Keyspace: &database}, By: &by})
	if err != nil {
		return err
	}
	id := w.GetId()
	w, err = s.Workflows.Journal().Follow(ctx, id, func(w *workflowv1.Workflow) bool { return len(w.GetHistory()) > 0 })
	if len(w.GetHistory()) == 0 {
		return fmt.Errorf("wait for workflow %s: %w", id, cmp.Or(err, errors.New("it has stopped")))
	}
	if ended := w.GetHistory()[0]; ended.GetEnd() != workflowv1.End_END_DONE {
		return fmt.Errorf("workflow %s: %w", id, cmp.Or(apierr.From(ended), errors.New("it was canceled")))
	}
	return nil
}

// complete ends a migration's revert window, and waits for a while until it has released its claim.
func (s *Service) complete(ctx context.Context, id, by string) {
	// A concurrent request may have begun this. The caller's Begin reports a workflow that stays
	// open. The call's ID belongs to the new workflow: a repeated call must not take this step for
	// it.
	_, _ = s.Workflows.Operate(apirequest.With(ctx, apirequest.Call{}), id, Complete, nil, by, 0)
	settle, cancel := s.Topo.WithTimeout(ctx, settleTimeout, 20)
	defer cancel()
	_, _ = s.Workflows.Journal().Follow(settle, id, func(*workflowv1.Workflow) bool { return false })
}

func (s *Service) get(ctx context.Context, id string) (*workflowv1.Workflow, error) {
	w, err := s.Workflows.Journal().Get(ctx, id)
	if errors.Is(err, topo.ErrNotFound) || err == nil && w.GetKind() != Kind {
		return nil, errcode.New(errcode.RecordMissing, "migration", id)
	}
	return w, err
}

// list describes the migrations of a database. The name of a keyspace selects all its databases,
// and "" those of the cluster.
func (s *Service) list(ctx context.Context, name string) (*controlv1.ListMigrationsResponse, error) {
	keyspace := name
	var createdAt time.Time
	if name != "" {
		if d, err := s.Topo.Database(ctx, name); err == nil { // a deleted keyspace still has a history
			keyspace = d.Keyspace
			createdAt = d.Record.GetCreatedAt().AsTime()
		}
	}
	all, err := s.Workflows.Journal().List(ctx, run.Filter{Keyspace: keyspace, Kind: Kind, Finished: true})
	all = slices.DeleteFunc(all, func(w *workflowv1.Workflow) bool {
		// A drop waits for the open migrations, so only finished ones can be a predecessor's.
		if workflow.Final(w.GetState()) && w.GetCreatedAt().AsTime().Before(createdAt) {
			return true
		}
		spec := new(migrationv1.Spec)
		return keyspace != name && (w.GetSpec().UnmarshalTo(spec) != nil || spec.GetKeyspace() != name)
	})
	finished := 0
	all = slices.DeleteFunc(all, func(w *workflowv1.Workflow) bool {
		if workflow.Final(w.GetState()) {
			finished++
		}
		return workflow.Final(w.GetState()) && finished > maxListed
	})
	out := &controlv1.ListMigrationsResponse{Migrations: make([]*controlv1.Migration, len(all))}
	return out, cmp.Or(err, forEach(all, func(i int, w *workflowv1.Workflow) error {
		out.Migrations[i], _ = s.Describe(ctx, w)
		return nil
	}))
}

// ListMigrations implements the API.
func (s *Service) ListMigrations(
	ctx context.Context, req *connect.Request[controlv1.ListMigrationsRequest],
) (*connect.Response[controlv1.ListMigrationsResponse], error) {
	return respond(s.list(ctx, req.Msg.GetKeyspace()))
}

// GetMigration implements the API.
func (s *Service) GetMigration(
	ctx context.Context, req *connect.Request[controlv1.GetMigrationRequest],
) (*connect.Response[controlv1.GetMigrationResponse], error) {
	w, err := s.get(ctx, req.Msg.GetId())
	if err != nil {
		return nil, err
	}
	m, condition := s.Describe(ctx, w)
	w.Condition = condition
	return respond(&controlv1.GetMigrationResponse{Migration: m, Workflow: w}, nil)
}

// request is any request that changes a migration.
type request interface {
	GetId() string
	GetBy() string
	GetDryRun() bool
}

// operate starts an operation. If the migration is already waiting for a lock in its cutover, it
// passes the arguments on.
func (s *Service) operate(
	ctx context.Context, req request, name string, args *migrationv1.CutoverArgs,
) (*workflowv1.Workflow, []*controlv1.Step, error) {
	w, err := s.get(ctx, req.GetId())
	if err != nil {
		return nil, nil, err
	}
	if args == nil {
		args = new(migrationv1.CutoverArgs)
	}
	if req.GetDryRun() {
		steps, err := s.Workflows.DryOperate(ctx, req.GetId(), name, args)
		return nil, s.Steps(steps), err
	}
	current := w.GetOperation().GetName()
	running := !workflow.Final(w.GetState()) && !isIdle(w)
	cuttingOver := running && workflow.CurrentStep(w).GetName() == "cut over"
	// A migration that was not postponed cuts over within its first operation.
	if cuttingOver && (name == current || name == CutOver) {
		w, err = s.Workflows.Amend(ctx, req.GetId(), current, args)
		return w, nil, err
	}
	w, err = s.Workflows.Operate(ctx, req.GetId(), name, args, req.GetBy(), 0)
	return w, nil, err
}

// CutOverMigration implements the API.
func (s *Service) CutOverMigration(
	ctx context.Context, req *connect.Request[controlv1.CutOverMigrationRequest],
) (*connect.Response[controlv1.CutOverMigrationResponse], error) {
	w, steps, err := s.operate(ctx, req.Msg, CutOver, req.Msg.GetArgs())
	return respond(&controlv1.CutOverMigrationResponse{Workflow: w, Steps: steps}, err)
}

// RevertMigration implements the API.
func (s *Service) RevertMigration(
	ctx context.Context, req *connect.Request[controlv1.RevertMigrationRequest],
) (*connect.Response[controlv1.RevertMigrationResponse], error) {
	w, steps, err := s.operate(ctx, req.Msg, Revert, req.Msg.GetArgs())
	return respond(&controlv1.RevertMigrationResponse{Workflow: w, Steps: steps}, err)
}

// CompleteMigration implements the API.
func (s *Service) CompleteMigration(
	ctx context.Context, req *connect.Request[controlv1.CompleteMigrationRequest],
) (*connect.Response[controlv1.CompleteMigrationResponse], error) {
	w, steps, err := s.operate(ctx, req.Msg, Complete, nil)
	return respond(&controlv1.CompleteMigrationResponse{Workflow: w, Steps: steps}, err)
}

// CancelMigration implements the API. It waits for the end of a cutover attempt, which may fail.
func (s *Service) CancelMigration(
	ctx context.Context, req *connect.Request[controlv1.CancelMigrationRequest],
) (*connect.Response[controlv1.CancelMigrationResponse], error) {
	id := req.Msg.GetId()
	w, err := s.get(ctx, id)
	if err != nil {
		return nil, err
	}
	args, err := movement.MergeCancelArgs(w, &reshardv1.CancelArgs{KeepData: req.Msg.KeepData})
	if err != nil {
		return nil, err
	}
	if req.Msg.GetDryRun() {
		steps, err := s.Workflows.DryCancel(ctx, id, args)
		return respond(&controlv1.CancelMigrationResponse{Steps: s.Steps(steps)}, err)
	}
	settle, cancel := s.Topo.WithTimeout(ctx, settleTimeout, 20)
	defer cancel()
	// The attempt of a blocking change lasts as long as its copy, unless a pause ends it.
	_ = s.Topo.UpdateSchemaChange(ctx, id, func(record *migrationv1.SchemaChange) error {
		if !record.GetBlocking() || record.GetDecided() || record.GetGeneration() != 1 {
			return errors.New("no copy is blocking the table")
		}
		record.Paused = new(true)
		return nil
	})
	_, _ = s.Workflows.Journal().Follow(settle, id, func(w *workflowv1.Workflow) bool { // Cancel reports the state
		_, _, past := workflow.PastPointOfNoReturn(w)
		return !past || w.GetState() == workflowv1.State_STATE_IDLE
	})
	w, err = s.Workflows.Cancel(ctx, id, args, req.Msg.GetBy())
	return respond(&controlv1.CancelMigrationResponse{Workflow: w}, err)
}

// setPaused stops or starts the streams. It waits for the record of a migration that has just
// begun.
func (s *Service) setPaused(
	ctx context.Context, req request, paused bool,
) (w *workflowv1.Workflow, steps []*controlv1.Step, err error) {
	settle, cancel := s.Topo.WithTimeout(ctx, settleTimeout, 20)
	defer cancel()
	var c shadow.Change
	if err := retry.Poll(settle, 50*time.Millisecond, func() (bool, error) {
		if w, err = s.get(ctx, req.GetId()); err != nil {
			return false, err
		}
		if workflow.Final(w.GetState()) {
			return false, errcode.New(errcode.WorkflowRefused, w.GetId(), workflow.StateName(w.GetState()),
				"it has ended")
		}
		if method, _ := workflow.Facts(w.GetFacts()).Text(factMethod); hasNoStreams(w, method) {
			return false, errcode.New(errcode.WorkflowRefused, w.GetId(), w.GetStage(), "it is copying nothing")
		}
		if req.GetDryRun() {
			return true, nil
		}
		err = s.Topo.UpdateSchemaChange(ctx, req.GetId(), func(record *migrationv1.SchemaChange) error {
			c.SchemaChange, record.Paused = record, &paused
			if paused && record.GetDecided() {
				return errcode.New(errcode.WorkflowRefused, w.GetId(), "cutting over", "some shards may have swapped")
			}
			return nil
		})
		if errors.Is(err, topo.ErrNotFound) {
			return false, nil
		}
		return true, err
	}); err != nil {
		return nil, nil, err
	}
	if c.Moves() {
		// Until the workflow has created the movement, there is nothing to stop or start.
		if _, err := s.syncStreams(ctx, req.GetId()); err != nil && !errors.Is(err, topo.ErrNotFound) {
			return nil, nil, err
		}
	}
	switch {
	case paused && c.Moves():
	case req.GetDryRun() && paused:
		steps = []*controlv1.Step{{Name: new("pause"), Detail: new("stops the streams on all shards")}}
	case req.GetDryRun():
		steps = []*controlv1.Step{{Name: new("resume"), Detail: new("starts the streams on all shards")}}
	case paused: // an agent that cannot be fenced stops when it sees the record
		_ = s.each(settle, c, func(ctx context.Context, _ int, _ *shards.Primary, conn *client.Conn) error {
			return applier.StopStream(ctx, conn, c.StreamID())
		})
	case w.GetState() != workflowv1.State_STATE_IDLE:
		w, err = s.Workflows.Resume(ctx, req.GetId())
	}
	return w, steps, err
}

// hasNoStreams reports whether a change of placement has nothing left to copy.
func hasNoStreams(w *workflowv1.Workflow, method string) bool {
	inRevertWindow := !windowEnd(w, nil).IsZero()
	return method == methodNone || method == methodMove && inRevertWindow
}

// PauseMigration implements the API.
func (s *Service) PauseMigration(
	ctx context.Context, req *connect.Request[controlv1.PauseMigrationRequest],
) (*connect.Response[controlv1.PauseMigrationResponse], error) {
	w, steps, err := s.setPaused(ctx, req.Msg, true)
	return respond(&controlv1.PauseMigrationResponse{Workflow: w, Steps: steps}, err)
}

// ResumeMigration implements the API.
func (s *Service) ResumeMigration(
	ctx context.Context, req *connect.Request[controlv1.ResumeMigrationRequest],
) (*connect.Response[controlv1.ResumeMigrationResponse], error) {
	w, steps, err := s.setPaused(ctx, req.Msg, false)
	return respond(&controlv1.ResumeMigrationResponse{Workflow: w, Steps: steps}, err)
}

func respond[T any](m *T, err error) (*connect.Response[T], error) {
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(m), nil
}
