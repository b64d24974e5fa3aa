package ddljournal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// factPlan is the plan, and factBaselines has a baseline for each statement and shard. Both are
	// JSON.
	factPlan, factBaselines = "plan", "baselines"
	// factError and factErrorNumber are the client's error for a statement that has had an effect.
	factError, factErrorNumber = "error", "error number"
	// factFilled is set once a new table has its rows.
	factFilled = "filled"

	// resumeWindow is how long after its planning a control node still starts a statement. Its
	// client has given up by then, and nothing should drop a table hours later.
	resumeWindow = time.Minute
	// minGiveUpDelay leaves time to record a failure.
	minGiveUpDelay = 2 * time.Second
)

// Kind returns the kind with which a control node takes statements over.
func Kind(t *topo.Topo, cluster Cluster, log *slog.Logger) run.Kind {
	return kind{func() *job { return newJob(t, cluster, log) }}
}

type kind struct{ job func() *job }

// Name implements run.Kind.
func (kind) Name() string { return topo.DDLKind }

// Operation implements run.Kind.
func (k kind) Operation(w *workflowv1.Workflow, name string, _ *anypb.Any) (run.Operation, error) {
	if name != run.FirstOperation {
		return run.Operation{}, errcode.New(errcode.WorkflowInvalid, "a DDL statement has no operation "+name)
	}
	j := k.job()
	if err := w.GetSpec().UnmarshalTo(j.spec); err != nil {
		return run.Operation{}, fmt.Errorf("workflow %s: decode spec: %w", w.GetId(), err)
	}
	return run.Operation{
		CancelHint: "let it finish, and then run the opposite statement",
		Close:      j.close,
		Steps: []run.Step{{
			Step: workflow.Step{Name: "check",
				Changes: "waits for the tables, and tries the statement where it can fail"},
			Do: j.attempt(j.check), Undo: j.attempt(j.undo),
		}, {
			Step: workflow.Step{
				Name: "decide", Changes: "runs the statement on one shard, and then on the others",
				NoReturn: "a shard has run the statement",
			},
			Do: j.attempt(j.decide), Done: j.isDecided,
		}, {
			Step: workflow.Step{Name: "finish",
				Changes: "completes all shards, stores the vschemas and tells the gateways"},
			Do: j.attempt(j.finish),
		}},
	}, nil
}

// job is what the steps of one owner share.
type job struct {
	topo    *topo.Topo
	cluster Cluster
	log     *slog.Logger
	spec    *ddlv1.Spec
	// first is nil in a control node that has taken over.
	first *firstOwner

	plan *plan
	// targets has those of each statement of the plan, in the order of its shards.
	targets      [][]*target
	hasBaselines bool
	hold         *hold
	// leftHold is true if the gateways may still buffer writes because of an earlier attempt.
	leftHold bool
	// stopped is set from the time that this owner stops the writes until it lets them go on.
	stopped *writeStop
	// isChecked is true from the end of the first step on.
	isChecked bool
	// chosen is set while the checks of prepare hold.
	chosen *choice
	// indexes is nil unless this owner has prepared the index tables for the statement.
	indexes *indexddl.Operation

	// hasCalledKeep is true if this owner has asked for the tables to be kept, and isReturned if
	// they are known to be back.
	hasCalledKeep, isReturned bool
	// cannotComplete is true if a server has refused the statement, or if it must be planned again.
	cannotComplete bool
	// failedDecisions counts this owner's failed attempts of the second step.
	failedDecisions int

	decided bool
	// isPublished is true once the vschemas are stored and the gateways know all.
	isPublished bool
	isConfirmed bool
	// isRevoked is true if the new table or the new keys must be taken away again.
	isRevoked bool
	// failure is the error of the latest attempt of a step, if that was no rollback.
	failure error
	// rejection is the client's error for a statement that has been decided.
	rejection error
	result    Result
}

func newJob(t *topo.Topo, cluster Cluster, log *slog.Logger) *job {
	return &job{topo: t, cluster: cluster, log: log, spec: new(ddlv1.Spec)}
}

// attempt wraps a function of a step. It keeps the error as it is, because the journal has only its
// text, and limits how long a client waits for steps that fail.
func (j *job) attempt(step func(context.Context, *run.Work) error) func(context.Context, *run.Work) error {
	return func(ctx context.Context, w *run.Work) error {
		o := j.first
		if o == nil {
			return step(ctx, w)
		}
		o.giveUp.Stop()
		err := step(ctx, w)
		if err == nil {
			o.failingSince = time.Time{}
			o.giveUp.Reset(clientTimeout)
			return nil
		}
		if o.failingSince.IsZero() {
			o.failingSince = time.Now()
		}
		remaining := max(minGiveUpDelay, clientTimeout-time.Since(o.failingSince))
		if errors.Is(err, ErrNoBinlog) {
			remaining = 0
		} else if j.interruption() != nil {
			remaining = minGiveUpDelay
		}
		o.giveUp.Reset(remaining)
		return err
	}
}

// interruption returns why the client has given the statement up, or nil.
func (j *job) interruption() error {
	if j.first == nil {
		return nil
	}
	return context.Cause(j.first.Interrupt)
}

// holdsLocks reports whether LOCK TABLES is in effect on the connections of AsClient. Any other
// connection that needs a locked table would wait for a client that is waiting for it.
func (j *job) holdsLocks() bool { return j.first != nil && j.first.HoldsLocks }

// interruptible returns a context that also ends when the client gives the statement up.
func (j *job) interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	if j.first == nil {
		return context.WithCancel(ctx)
	}
	return j.first.interruptible(ctx)
}

func (x *execution) interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(x.Interrupt, func() { cancel(context.Cause(x.Interrupt)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// statementContext returns the context for a statement of the client; see firstOwner.ctx.
func (j *job) statementContext(ctx context.Context) context.Context {
	if j.first == nil {
		return ctx
	}
	return j.first.ctx
}

func (j *job) lockDeadline(ctx context.Context) time.Time {
	if j.first == nil {
		return j.plan.Planned.Add(resumeWindow)
	}
	deadline := j.first.lockDeadline(ctx)
	if limit := j.first.Progress.needsRenameSince.Add(maxRenameWait); j.plan.MayRename && limit.Before(deadline) {
		return limit
	}
	return deadline
}

// load reads the plan and the baselines from the journal, unless this owner has them.
func (j *job) load(w *run.Work) error {
	facts := w.Facts()
	if data, isRecorded := facts.Data(factPlan); isRecorded && j.plan == nil {
		p := new(plan)
		if err := json.Unmarshal(data, p); err != nil || len(p.Statements) == 0 {
			return run.Permanent(fmt.Errorf("decode the plan: %w", cmp.Or(err, errors.New("it has no statement"))))
		}
		j.adopt(w, p)
		j.isChecked = true // the first step records the plan at its end
	}
	if j.plan == nil {
		return run.Permanent(errcode.New(errcode.DDLAbandoned, w.ID(), "its first owner has stopped"))
	}
	data, isRecorded := facts.Data(factBaselines)
	if !isRecorded || j.hasBaselines {
		return nil
	}
	var baselines []baseline
	all := slices.Concat(j.targets...)
	if err := json.Unmarshal(data, &baselines); err != nil || len(baselines) != len(all) {
		return run.Permanent(fmt.Errorf("decode the baselines: %w", cmp.Or(err, errors.New("their number is wrong"))))
	}
	for i, t := range all {
		t.baseline = baselines[i]
	}
	j.hasBaselines = true
	return nil
}

func (j *job) adopt(w *run.Work, p *plan) {
	// The account follows from the spec, which the access rules of etcd check.
	p.Session.User = j.spec.GetUser()
	j.plan = p
	j.targets = make([][]*target, len(p.Statements))
	for i := range p.Statements {
		for _, shard := range p.Statements[i].Shards {
			t := &target{shardStatement: &p.Statements[i], shard: shard, lock: lockName(w.ID(), i, shard)}
			t.timestamp = p.timestamp()
			p.addNotes(t, fmt.Sprint(w.ID(), " ", i))
			j.targets[i] = append(j.targets[i], t)
		}
	}
}

func setJSON(w *run.Work, name string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return run.Permanent(fmt.Errorf("encode the %s: %w", name, err))
	}
	return w.Set(name, workflow.Data(data))
}

// check is the first step. It changes nothing but marks, redefinitions and index tables.
func (j *job) check(ctx context.Context, w *run.Work) (err error) {
	defer func() {
		j.failure = err
		if err != nil {
			j.stop(ctx)
		}
	}()
	if j.first != nil {
		j.isChecked = false
		if err := j.topo.CheckLocksHeld(ctx, j.first.Locks); err != nil {
			return err
		}
		if err := j.first.checkScans(ctx); err != nil {
			return err
		}
		p, err := j.first.makePlan(ctx)
		if err != nil {
			return err
		}
		j.adopt(w, p)
		d := j.first.planned
		j.result = Result{Before: d.before, Database: j.first.database, Tables: j.first.indexes.Tables}
		if d.Moves != nil {
			j.result.Tables = p.Reindexed
		}
	} else if err := j.load(w); err != nil {
		return err
	}
	j.hasBaselines = false // no shard has run the statement, so they are read anew
	if err := j.prepare(ctx, w); err != nil {
		return err
	}

	var baselines []baseline
	for _, t := range slices.Concat(j.targets...) {
		baselines = append(baselines, t.baseline)
	}
	j.isChecked = true
	return cmp.Or(setJSON(w, factPlan, j.plan), setJSON(w, factBaselines, baselines))
}

// prepare does all that must directly precede the first shard, and sets j.chosen.
func (j *job) prepare(ctx context.Context, w *run.Work) error {
	if err := j.checkInTime(w); err != nil {
		return err
	}
	waiting, cancel := j.interruptible(ctx)
	defer cancel()
	if err := j.awaitLocks(waiting, w); err != nil {
		// The first attempt got the statement's own tables, so only the trash may need these locks.
		if j.plan.MayRename && !j.mustComplete() && waiting.Err() == nil {
			return j.failKeeping(err)
		}
		return err
	}
	if err := j.checkRowsAgain(waiting); err != nil {
		return err
	}
	if err := j.mark(waiting, w); err != nil {
		return err
	}
	// This follows the fence of the marks, after which no gateway creates the table either.
	if !j.hasBaselines {
		for _, targets := range j.targets {
			if err := eachTarget(targets, func(t *target) error { return j.readBaseline(waiting, t) }); err != nil {
				return err
			}
		}
		j.hasBaselines = true
		if err := j.dropLeftCopies(waiting); err != nil {
			return err
		}
		if err := j.checkCatalog(); err != nil {
			return err
		}
	}

	var chosen choice
	if len(j.plan.main().SQL) == 0 {
		filled, err := j.filledTargets(waiting)
		if err == nil && len(filled) > 0 {
			err = errHasRows
		}
		if err != nil {
			return err
		}
	} else {
		if _, err := j.connect(waiting, w, j.targets[0]); err != nil {
			return err
		}
		if err := j.findTemporary(waiting); err != nil {
			return err
		}
		// A trial is ended by KILL QUERY. Canceling it would close a connection that may hold the
		// session's table locks.
		var err error
		if chosen, err = j.chooseFirst(ctx); err != nil {
			return err
		}
	}
	if err := j.beginIndexes(waiting, chosen); err != nil {
		return err
	}
	j.chosen = &chosen
	return nil
}

// checkInTime abandons a statement that a control node has taken over after resumeWindow.
func (j *job) checkInTime(w *run.Work) error {
	isLate := j.first == nil && time.Since(j.plan.Planned) > resumeWindow
	if isLate && !j.mayHaveRunUnseen() && !j.mustComplete() {
		return run.Permanent(errcode.New(errcode.DDLAbandoned, w.ID(), "no control node took it over in time"))
	}
	return nil
}

// mayHaveRunUnseen reports whether a shard may have run the statement although nothing shows it.
// Such a statement redefines a routine, an event or the database, and can be repeated.
func (j *job) mayHaveRunUnseen() bool {
	main := j.plan.main()
	isHidden := !slices.ContainsFunc(main.Objects, func(o object) bool { return o.IsTarget && o.Kind == ddl.TableKind })
	tree, _ := parse.Parse(main.SQL, j.plan.Mode)
	x := ddl.Of(tree)
	redefines := x != nil && (x.Verb == "ALTER" || x.OrReplace)
	return j.hasBaselines && isHidden && redefines
}

// checkCatalog makes sure that the vschemas were planned for the tables that the servers have. An
// entry for a table that unexpectedly exists already would hide its rows.
func (j *job) checkCatalog() error {
	targets := j.targets[0]
	for i, o := range j.plan.main().Objects {
		exists := slices.ContainsFunc(targets, func(t *target) bool { return t.definitions[i].exists() })
		// With IF NOT EXISTS, an existing table gets no rows, and must not be dropped.
		if i == 0 && exists && !j.plan.main().NoTrace {
			j.plan.Fills = false
		}
		if j.first == nil || !o.IsTarget || o.Kind != ddl.TableKind {
			continue
		}
		// The catalog lacks the helper tables of migrations, and tables that a server cannot open.
		if j.plan.main().Verb == "DROP" && exists && j.first.Progress.restarts > 1 {
			continue
		}
		d := j.first.planned
		isKnown := d.before.Catalog.Table(o.Database, o.Name) != nil
		if exists != isKnown && d.before.Catalog.Database(o.Database) != nil {
			return fmt.Errorf("%w: table %s is not as the catalog has it", errStale, o.Name)
		}
	}
	return nil
}

// undo is the rollback of check.
func (j *job) undo(ctx context.Context, w *run.Work) error {
	// Without a plan in the journal, no owner has reached the step that keeps tables.
	_ = j.load(w)
	err := j.giveBack(ctx, w)
	j.stop(ctx)
	if err != nil {
		return err
	}
	return cmp.Or(j.closeRedefinitions(ctx, w, false), j.store(ctx, w, nil, false))
}

// stop ends all that this owner has begun for a statement that no shard has run.
func (j *job) stop(ctx context.Context) {
	j.chosen = nil
	j.disconnect()
	if j.indexes != nil {
		j.announceIndexTables(ctx, j.spec.GetDatabase(), j.indexes.End(ctx, false))
		j.indexes = nil
	}
	j.resumeWrites(ctx)
	j.release(ctx)
}

// close is called when this owner stops, whatever the state of the statement.
func (j *job) close() {
	ctx := j.statementContext(context.Background())
	if j.plan == nil {
		return
	}
	j.chosen = nil
	j.disconnect()
	// A control node builds or drops the index tables that are unfinished.
	j.indexes = nil
	if j.hasRun() == fact.False {
		j.release(ctx)
	}
	j.abandonHold(ctx)
	// Another owner may go on from here.
	for _, t := range withProgress(slices.Concat(j.targets...), pending) {
		t.progress = unknown
	}
}

// hasRun reports whether a shard has run the client's statement, as far as this owner knows.
func (j *job) hasRun() fact.Truth {
	targets := j.targets[0]
	switch {
	case j.decided, len(withProgress(targets, done)) > 0:
		return fact.True
	// Without a statement, the decision is the end of its step in the journal.
	case len(j.plan.main().SQL) == 0, len(withProgress(targets, unknown)) == 0:
		return fact.False
	}
	return fact.Unknown
}

// isDecided reports whether the second step has taken effect.
func (j *job) isDecided(ctx context.Context, w *run.Work) fact.Truth {
	if j.load(w) != nil {
		return fact.Unknown
	}
	_ = j.inspectDecision(ctx) // the step reports the error
	if j.hasRun() == fact.False && j.mustComplete() {
		return fact.Unknown // the journal then repeats the step, and does not roll back
	}
	return j.hasRun()
}

// inspectDecision asks the shards whether one has run the statement, unless that is known.
func (j *job) inspectDecision(ctx context.Context) error {
	if j.hasRun() != fact.Unknown {
		return nil
	}
	err := eachTarget(j.targets[0], func(t *target) error { return j.inspect(ctx, t) })
	j.decided = j.hasRun() == fact.True
	if j.decided { // a shard that is down no longer matters
		return nil
	}
	return err
}

// decide is the second step.
func (j *job) decide(ctx context.Context, w *run.Work) (err error) {
	if err := j.load(w); err != nil {
		return err
	}
	defer func() {
		j.failure = err
		if err == nil {
			return
		}
		j.failedDecisions++
		switch {
		case j.hasRun() == fact.False && j.mustComplete():
			j.stop(ctx)
		case j.hasRun() == fact.False:
			// The gateways still hold the tables. The rollback repeats this if it fails.
			_ = j.giveBack(ctx, w)
			j.stop(ctx)
		default:
			j.chosen = nil
			j.abandonHold(ctx)
		}
	}()
	if err := j.inspectDecision(ctx); err != nil || j.decided {
		return err
	}
	// Applications may have used the tables since another attempt checked them.
	if j.chosen == nil {
		if err := j.prepare(ctx, w); err != nil {
			return err
		}
	}
	if err := j.interruption(); err != nil {
		return err
	}
	if t := j.chosen.target; t != nil {
		if err := j.keep(ctx, w); err != nil {
			return err
		}
		// The rows would be gone for good, and the agents may have taken long to refuse them.
		if j.isReturned {
			if err := cmp.Or(j.interruption(), j.checkInTime(w)); err != nil {
				return err
			}
		}
		if err := j.runFirst(ctx, w, t); err != nil {
			j.cannotComplete = isRefusal(err)
			return err
		}
	}
	j.decided = true
	if err := w.Point("decided"); err != nil {
		return err
	}
	// The other shards need not wait for etcd. The next step repeats what fails here.
	_ = j.runRest(ctx, w, 0)
	return nil
}

// runFirst runs the statement on the shard that decides. It returns nil if that has had an effect.
func (j *job) runFirst(ctx context.Context, w *run.Work, t *target) error {
	stopWatching := func() {}
	if t.conn.Watch != nil && !j.mustComplete() {
		stopWatching = t.conn.Watch()
	}
	err := j.exec(ctx, t)
	stopWatching()
	if err == nil {
		return nil
	}
	wasAnswered := isAnswer(err)
	if inspectErr := j.inspect(ctx, t); inspectErr != nil {
		return fmt.Errorf("%w; the statement returned: %s", inspectErr, err.Error())
	}
	switch {
	case t.progress == done && wasAnswered:
		// The other shards must do the same part of the statement.
		return j.reject(w, err)
	case t.progress == done:
		return nil
	// The shard has a new primary, which has not seen the statement.
	case !wasAnswered, errno.Is(err, errno.OptionPrevents, errno.ReadOnlyMode):
		return fmt.Errorf("%w: shard %s: %s", errStale, t.shard, err.Error())
	}
	return err
}

// EditedTables returns the tables of a database whose entries in the vschema a DDL workflow has yet
// to change, if it is open. The shards run a statement first, so such a table may exist already.
func EditedTables(w *workflowv1.Workflow, database string) (names []string, _ error) {
	data, isPlanned := workflow.Facts(w.GetFacts()).Data(factPlan)
	if !isPlanned {
		return nil, nil
	}
	var p plan
	if err := json.Unmarshal(data, &p); err != nil {
		return nil, fmt.Errorf("read the plan of %s: %w", w.GetId(), err)
	}
	for _, e := range p.Edits {
		if e.Database == database {
			names = slices.AppendSeq(names, maps.Keys(e.Tables))
		}
	}
	return names, nil
}

// MayAffect reports whether a DDL workflow may define stored code or a view, or change a table of
// this name in any database. It is true until the statement has been planned.
func MayAffect(w *workflowv1.Workflow, table string) bool {
	var p plan
	data, isPlanned := workflow.Facts(w.GetFacts()).Data(factPlan)
	if !isPlanned || json.Unmarshal(data, &p) != nil {
		return true
	}
	isTable := func(o object) bool { return strings.EqualFold(o.Name, table) }
	return slices.ContainsFunc(p.Statements, func(s shardStatement) bool {
		return s.Object != "TABLE" && s.Object != "INDEX" || slices.ContainsFunc(s.Objects, isTable)
	})
}
