package ddljournal

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// topoTimeout limits the requests to etcd that precede a statement.
	topoTimeout = 5 * time.Second
	// clientTimeout is how long a client waits for a statement that makes no progress. A control
	// node then goes on without it.
	clientTimeout = 30 * time.Second
	// maxRestarts limits the restarts of a statement that have not followed a wait for a lock.
	maxRestarts = 8
	// pruneInterval is the number of statements after which a process deletes old records. Control
	// nodes do that too rarely for a test suite, and there may be none.
	pruneInterval = 50
)

// errStale means that a statement was planned from a state that no longer holds.
var errStale = errors.New("the schema keeps changing, or this process cannot load it")

// Run plans a statement, and runs it unless Result.Remaining is set. An error other than
// errcode.DDLOutcomeUnknown means that the statement has had the effect of a failure on a single
// server, which is usually none. A server's error is returned as it is. ctx must outlast the
// client.
func (r *Runner) Run(ctx context.Context, c Client, st *Statement) (*Result, error) {
	if st.Progress.began.IsZero() {
		st.Progress.began = time.Now()
	}
	x := newExecution(r, c, st)
	result, err := x.run(ctx)
	if err == nil {
		result.Notices = append(result.Notices, x.notices...)
		if d := x.planned; d != nil {
			result.Notices = append(result.Notices, x.runFollowups(ctx, d, d.Followups...)...)
		}
		return result, nil
	}
	// By now the statement has released its claims, for which a running event could be waiting.
	if x.handOver != nil && errors.Is(err, errStale) {
		err = cmp.Or(x.handEventsOver(ctx), err)
	}
	err = x.restartIfStale(err)
	x.undoDetour(ctx, err)
	return nil, err
}

// restartIfStale turns errStale into ErrRestart, until the statement has no restarts left.
func (x *execution) restartIfStale(err error) error {
	st := x.Statement
	if errors.Is(err, errStale) && st.Progress.restarts < maxRestarts {
		st.Progress.restarts++
		// The watch of the topology, or a failover, needs a moment.
		delay := retry.Backoff{Min: 5 * time.Millisecond, Max: time.Second}.Delay(st.Progress.restarts)
		if retry.Sleep(st.Interrupt, delay) != nil {
			return context.Cause(st.Interrupt)
		}
		return ErrRestart
	}
	if errors.Is(err, errStale) {
		return errcode.Refused("cannot run the statement in database %s: %v", x.database, err)
	}
	return err
}

func (x *execution) run(ctx context.Context) (*Result, error) {
	if err := x.avoidInstantBug(ctx); err != nil {
		return nil, err
	}
	x.keeps = x.wantsKeeping(ctx)
	if x.AtHome && !x.keeps {
		return &Result{Remaining: x.SQL}, nil
	}
	// A journaled statement is planned again under its claims, from a fresh catalog.
	d, err := x.decide(ctx, false)
	isFinal := err != nil || !d.needsJournal || len(d.Inert) > 0
	if isFinal && len(x.databases) > 0 {
		d, err = x.decide(ctx, true)
	}
	if err != nil {
		return nil, err
	}
	if err := x.takeDetour(ctx, d); err != nil {
		return nil, err
	}
	if x.returnsTriggers(ctx, d) {
		if err := x.awaitDatabase(ctx, d); err != nil {
			return nil, err
		}
		return &Result{Notices: d.Warnings}, x.move(ctx, d)
	}
	if !d.needsJournal {
		if err := d.check(ctx); err != nil {
			return nil, err
		}
		if ddl.AltersTable(x.ddl) {
			if done, err := x.alterOnline(ctx, d); done || err != nil {
				return &Result{}, err
			}
		}
		if err := d.carrySwaps(ctx); err != nil {
			return nil, err
		}
		return &Result{Remaining: d.SQL, Redefined: redefinitionFences(d.redefined())}, nil
	}
	if x.NotUTF8 && !x.hasASCIINames() {
		return nil, errcode.New(errcode.Unsupported, "a name with non-ASCII characters in this character set",
			"run SET NAMES utf8mb4 first")
	}

	if note, err := x.noEffect(ctx, d); note != nil || err != nil {
		return &Result{OK: wire.OK{Warnings: 1}, Warnings: note}, err
	}
	mayActBeforeJournal := d.Moves != nil || len(d.Spread)+len(d.Inert) > 0 || MayRename(x.Tree)
	if mayActBeforeJournal {
		if err := x.awaitDatabase(ctx, d); err != nil {
			return nil, err
		}
	}
	if done, err := x.delegate(ctx, d); done || err != nil {
		return &Result{Notices: d.Warnings}, err
	}
	if err := d.carrySwaps(ctx); err != nil {
		return nil, err
	}
	return x.journal(ctx, d)
}

// noEffect returns a server's note for CREATE TABLE IF NOT EXISTS or DROP TABLE IF EXISTS if no
// shard has anything to do, and otherwise nil. Applications send the first at every start, which
// must neither need etcd nor wait for transactions. A dump has the second for each table.
//
// The statement is not sent, because it could reach some shards before a concurrent one that
// creates or drops the table, and others after it.
func (x *execution) noEffect(ctx context.Context, d *decision) ([]Warning, error) {
	isConditional := x.ddl.Object == "TABLE" && (x.ddl.IfNotExists || x.ddl.IfExists)
	creates, drops := x.ddl.Verb == "CREATE", x.ddl.Verb == "DROP" && len(x.objects) == 1
	if !isConditional || !creates && !drops {
		return nil, nil
	}
	// Only the session's own connections know what its locks and temporary tables mean for the
	// name.
	dependsOnSession := x.HoldsLocks || x.MayHaveTemporary
	if dependsOnSession || len(d.Documents) > 0 || len(x.ddl.Opaque) > 0 {
		return nil, nil
	}
	table := d.nameOf(x.objects[0]).Table
	current := d.before.Catalog.Database(x.database)
	exists := current.Table(table) != nil
	if exists != creates || drops && len(current.IndexTablesOf(table)) > 0 {
		return nil, nil
	}

	var differs atomic.Bool
	err := fanout.All(fanout.Shards, shardNames(d.db), func(_ int, shard string) error {
		return withConn(ctx, x.client, AsSystem, Session{}, x.database, shard, func(c *Conn) error {
			def, err := readDefinition(ctx, c, object{Object: ddl.Object{Kind: ddl.TableKind, Name: table}})
			if def.exists() != exists {
				differs.Store(true)
			}
			return err
		})
	})
	switch {
	case errno.IsLockConflict(err): // another statement is changing the table
		return nil, nil
	case err != nil, differs.Load():
		return nil, err
	case creates:
		return []Warning{{"Note", errno.TableExists, fmt.Sprintf("Table '%s' already exists", table)}}, nil
	}
	return []Warning{{"Note", errno.DropMissingTable, fmt.Sprintf("Unknown table '%s.%s'", x.database, table)}}, nil
}

// journal records the statement, and runs its steps for as long as they make progress.
func (x *execution) journal(ctx context.Context, d *decision) (*Result, error) {
	running, stop := context.WithCancel(ctx)
	defer stop()
	j := newJob(x.runner.Topo, x.client, x.runner.Log)
	j.first = &firstOwner{execution: x, ctx: ctx, planned: d}
	// The client gets the outcome, and a failed statement is no event for the log.
	runner, err := run.New(run.Config{
		Topo: x.runner.Topo, Owner: x.runner.Owner, Kinds: []run.Kind{kind{func() *job { return j }}},
		Sealer: x.runner.Sealer, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return nil, err
	}
	created, err := x.create(ctx, runner, d)
	if err != nil {
		return nil, err
	}

	j.first.giveUp = time.AfterFunc(clientTimeout, stop)
	w := runner.Execute(running, created)
	j.first.giveUp.Stop()
	if errors.Is(j.failure, ErrNoBinlog) && x.hasControlNode(ctx) {
		waiting, cancel := context.WithTimeout(x.Interrupt, clientTimeout)
		defer cancel()
		last, _ := runner.Journal().Follow(waiting, w.GetId(), IsSettled) // the error is that of the wait
		w = cmp.Or(last, w)
	}

	if x.runner.finished.Add(1)%pruneInterval == 0 {
		limited, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 4)
		defer cancel()
		_ = runner.Journal().PruneDDL(limited, d.keyspace) // the next call catches up
	}
	return x.outcome(ctx, j, w)
}

// IsSettled reports whether a workflow is final or needs an operator.
func IsSettled(w *workflowv1.Workflow) bool { return workflow.Next(w).Type == workflow.Nothing }

// HasSucceeded reports whether the client of a DDL workflow got, or would have got, no error.
func HasSucceeded(w *workflowv1.Workflow) bool {
	return w.GetState() == workflowv1.State_STATE_DONE && recordedRejection(w) == nil
}

// create records the statement. If it has to wait for a claim, it returns ErrRestart afterward.
func (x *execution) create(ctx context.Context, runner *run.Runner, d *decision) (*run.Created, error) {
	name := cmp.Or(x.Name, time.Now().UTC().Format("20060102T150405")) + "-" + strings.ToLower(rand.Text()[:10])
	request := run.Request{
		ID: topo.DDLWorkflowID(d.keyspace, name), Kind: topo.DDLKind, Title: x.title(), By: x.By,
		Claims: d.claims(),
		Spec: &ddlv1.Spec{
			Database: &x.database, Vschemas: d.vschemas(), User: x.Session.User, RequestDigest: x.RequestDigest,
		},
	}
	limited, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 6+len(request.Claims))
	defer cancel()
	created, err := runner.Create(limited, request)
	switch excluded, isExcluded := errors.AsType[*claim.Error](err); {
	case err == nil:
		return created, nil
	case isExcluded:
		return nil, x.await(ctx, excluded.Conflicts)
	case errcode.Has(err, errcode.RecordExists), errcode.Has(err, errcode.WorkflowInvalid):
		return nil, err
	case errors.Is(err, topo.ErrConflict): // other statements in the database have kept coming first
		return nil, ErrRestart
	}
	return nil, x.withoutEtcd(err)
}

func (x *execution) withoutEtcd(cause error) error {
	return errcode.Wrap(errcode.DDLNeedsEtcd, cause, x.database)
}

// outcome returns the response for the client. w is the last record that this process has seen.
func (x *execution) outcome(ctx context.Context, j *job, w *workflowv1.Workflow) (*Result, error) {
	result := &j.result
	result.Notices = append(j.first.planned.Warnings, result.Notices...)
	// The job knows more than the record if etcd has become unavailable.
	switch {
	case j.rejection != nil && (j.decided || workflow.Final(w.GetState())):
		return nil, j.rejection
	case w.GetState() == workflowv1.State_STATE_DONE:
		return result, recordedRejection(w)
	case workflow.Final(w.GetState()), w.GetOperation().GetRollback():
		return nil, x.afterRollback(ctx, j, w)
	}

	// A server's error is kept as text, because it is no response to the statement.
	reason := rowdata.Sprintf("etcd does not respond, or the workflow was paused")
	if j.failure != nil {
		reason = rowdata.Message(j.failure)
	}
	x.runner.Log.Warn("leaving a DDL statement to a control node", "workflow", w.GetId(), "error", j.failure)
	// A control node may still have to undo these.
	mayBeRejected := j.plan == nil || j.plan.Fills || len(j.plan.NewKeys) > 0
	if !j.decided || mayBeRejected || len(j.plan.Statements[0].SQL) == 0 {
		return nil, errcode.New(errcode.DDLOutcomeUnknown, w.GetId(), reason)
	}
	result.Notices = append(result.Notices, errcode.New(errcode.DDLUnfinished, w.GetId(), reason))
	return result, nil
}

// afterRollback returns the error of a statement that has changed nothing, or has it start again.
func (x *execution) afterRollback(ctx context.Context, j *job, w *workflowv1.Workflow) error {
	err := j.failure
	switch {
	case x.Interrupt.Err() != nil:
		return context.Cause(x.Interrupt)
	case w.GetState() == workflowv1.State_STATE_CANCELLED, w.GetCancelling() != nil:
		return errcode.New(errcode.DDLAbandoned, w.GetId(), "an operator has canceled it")
	// This process has lost its lock. The statement is still wanted, and gives its own error again.
	case err == nil, w.GetOwner().GetName() != x.runner.Owner:
		return fmt.Errorf("%w: %s", errStale, rowdata.Strip(w.GetOperation().GetError()))
	case errors.Is(err, errHasRows):
		return ErrRestart
	// After DISABLE KEYS or ENABLE KEYS, a server shows a locked table to no other connection. The
	// statement would wait for its own session.
	case errno.IsLockConflict(err) && x.HoldsLocks && !j.hasBaselines:
		return errcode.New(errcode.Unsupported, "changing a table whose definition LOCK TABLES keeps unreadable",
			"run UNLOCK TABLES first")
	// A transaction has reached the table after the check. The table has just been stalled, and
	// needs time to catch up.
	case errno.IsLockConflict(err) && time.Now().Before(x.lockDeadline(ctx)):
		if retry.Sleep(x.Interrupt, time.Second) != nil {
			return context.Cause(x.Interrupt)
		}
		return ErrRestart
	}
	return err
}

// recordedRejection returns the error with which another owner has ended a statement, or nil.
func recordedRejection(w *workflowv1.Workflow) error {
	facts := workflow.Facts(w.GetFacts())
	number, isRejected := facts.Number(factErrorNumber)
	if !isRejected {
		return nil
	}
	text, _ := facts.Text(factError)
	return wire.Errorf(uint16(number), "%s", rowdata.Strip(text))
}

// hasControlNode reports whether a control node is registered. A call would need seconds to find
// that there is none.
func (x *execution) hasControlNode(ctx context.Context) bool {
	ctx, cancel := x.runner.Topo.WithTimeout(ctx, topoTimeout, 1)
	defer cancel()
	nodes, _ := x.runner.Topo.Nodes(ctx) // without etcd, none is reachable
	return len(nodes) > 0
}
