package onlineddl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// statusTimeout limits reading the state of one shard.
const statusTimeout = 3 * time.Second

// minPollInterval and maxPollInterval limit the pauses of awaitReady.
const minPollInterval, maxPollInterval = 10 * time.Millisecond, time.Second / 2

func (d Deps) status(ctx context.Context, t *topov1.Tablet) (*tabletv1.FullStatus, error) {
	ctx, cancel := d.Topo.WithTimeout(ctx, statusTimeout, 4)
	defer cancel()
	resp, err := d.Agents.Agent(t).GetFullStatus(ctx, connect.NewRequest(&tabletv1.GetFullStatusRequest{}))
	if err != nil {
		return nil, fmt.Errorf("read the status of %s: %w", t.GetAlias(), err)
	}
	return resp.Msg.GetStatus(), nil
}

// shardState combines a stream's saved progress with its agent's report.
type shardState struct {
	// progress has no phase if it could not be read.
	progress shadow.Progress
	stream   *tabletv1.StreamStatus
	// failure is the stream's permanent error. detail describes any problem or wait.
	failure error
	detail  string
}

// ready reports whether the stream has done all that the record asks of it.
func (s shardState) ready(c shadow.Change) bool {
	healthy := s.stream != nil && s.stream.Error == nil
	// The saved phase may belong to an earlier request, which asked for no new verification.
	current := s.progress.Request == c.GetRequest()
	done := s.progress.Phase == shadow.Ready || s.progress.Phase == shadow.Standby
	return healthy && current && done
}

func (d Deps) shardState(ctx context.Context, c shadow.Change, p *shards.Primary, conn *client.Conn) (s shardState) {
	progress, err := shadow.ReadProgress(ctx, conn, c)
	status, statusErr := d.status(ctx, p.Tablet)
	s.progress = progress
	for _, stream := range status.GetStreams().GetList() {
		if stream.GetWorkflow() == c.GetWorkflow() && stream.GetGeneration() == c.GetGeneration() &&
			stream.GetResumes() == c.GetRequest() {
			s.stream = stream
		}
	}
	switch err = cmp.Or(err, statusErr); {
	case s.stream.GetErrorPermanent():
		s.failure, s.detail = apierr.Restore(s.stream.GetError(), s.stream.GetErrorDetail()), s.stream.GetError()
	case err != nil:
		s.detail = err.Error()
	case s.stream.GetError() != "":
		s.detail = "retrying: " + s.stream.GetError()
	case s.stream.GetWaitsFor() != "":
		s.detail = "waiting for " + s.stream.GetWaitsFor()
	}
	return s
}

// shardStates reads the state of all shards.
func (d Deps) shardStates(ctx context.Context, c shadow.Change) []shardState {
	ctx, cancel := d.Topo.WithTimeout(ctx, statusTimeout+2*shards.FanOutTime(len(c.GetShards())), 4)
	defer cancel()
	d = d.forAllShards(c)
	out := make([]shardState, len(c.GetShards()))
	_ = shards.ForEach(ctx, len(out), func(i int) error { // each state has its own error
		p, conn, err := d.connect(ctx, c.GetKeyspace(), c.GetShards()[i])
		if err != nil {
			out[i].detail = err.Error()
			return nil
		}
		defer conn.Close()
		out[i] = d.shardState(ctx, c, p, conn)
		return nil
	})
	return out
}

// awaitReady waits until all streams are ready or one has failed. It outlasts failovers.
func (j *job) awaitReady(ctx context.Context, w *run.Work) error {
	if w.Dry() {
		w.Note(j.ID, "wait until the agents have copied and verified the rows")
		return nil
	}
	for start := time.Now(); ; {
		c, err := j.change(ctx)
		if err != nil {
			return err
		}
		ready := !c.GetPaused()
		for i, s := range j.deps.shardStates(ctx, c) {
			if s.failure != nil {
				// The stream of a plain change reports only the server's message.
				if c.GetPlain() && errno.Of(s.failure) != 0 {
					_ = w.Set(factServerError, workflow.Text(s.failure.Error())) // the error has the text too
				}
				return onShard(c.GetShards()[i], run.Permanent(s.failure))
			}
			ready = ready && s.ready(c)
		}
		if ready {
			return nil
		}
		w.Progress() // Condition reports a stream that does not advance
		// A client may be waiting, so the pause is a small part of the time so far.
		pause := min(max(time.Since(start)/8, minPollInterval), maxPollInterval)
		if err := retry.Sleep(ctx, pause+shards.FanOutTime(len(c.GetShards()))); err != nil {
			return err
		}
	}
}

// windowEnd returns when an idle workflow completes by itself, or the zero time. A failed revert
// starts the window again, so that the old table is not dropped while the operator corrects a row.
func windowEnd(w *workflowv1.Workflow, spec *migrationv1.Spec) time.Time {
	if w.GetState() != workflowv1.State_STATE_IDLE || w.GetStage() == Ready {
		return time.Time{}
	}
	return w.GetOperation().GetEndedAt().AsTime().Add(revertWindow(spec))
}

// lastSwap returns the name of the last operation that has swapped the tables successfully.
func lastSwap(w *workflowv1.Workflow) string {
	for _, ended := range slices.Backward(w.GetHistory()) {
		if ended.GetEnd() == workflowv1.End_END_DONE && (ended.GetName() == CutOver || ended.GetName() == Revert) {
			return ended.GetName()
		}
	}
	return ""
}

// The names of the steps in the states cutting_over and cleaning_up.
var (
	cutoverSteps = []string{"request", "check again", "cut over", "finish cutover"}
	cleanupSteps = []string{
		"drop shadow tables", "restore foreign keys", "restore names", "replace indexes", returnStepName,
	}
)

// stateOf returns controlv1.Migration.state. copying is true if a shard is in its copy phase.
func stateOf(w *workflowv1.Workflow, paused, copying bool) string {
	op := w.GetOperation()
	step := workflow.CurrentStep(w).GetName()
	switch state := w.GetState(); {
	case workflow.Final(state) && lastSwap(w) == Revert:
		return Reverted
	case state == workflowv1.State_STATE_DONE:
		return "complete"
	case workflow.Final(state):
		return workflow.StateName(state)
	case paused || state == workflowv1.State_STATE_PAUSED:
		return "paused"
	case state == workflowv1.State_STATE_IDLE:
		return w.GetStage()
	case op.GetRollback() || op.GetCancels() || slices.Contains(cleanupSteps, step):
		return "cleaning_up"
	case op.GetName() == Revert:
		return "reverting"
	case step == "copy" && copying:
		return "copying"
	case step == "copy" || step == "verify":
		return "verifying"
	case slices.Contains(cutoverSteps, step):
		return "cutting_over"
	}
	return "preparing"
}

// Describe summarizes a workflow. It asks the servers if the workflow is open. The condition is nil
// unless a stream keeps the change from proceeding.
func (d Deps) Describe(ctx context.Context, w *workflowv1.Workflow) (*controlv1.Migration, *workflowv1.Condition) {
	m := &controlv1.Migration{Id: w.Id, Spec: new(migrationv1.Spec), CreatedAt: w.GetCreatedAt()}
	_ = w.GetSpec().UnmarshalTo(m.Spec) // it was validated when the workflow began
	if s, err := ddl.ParseAlter(m.Spec.GetSql(), ddl.ModeOf(m.Spec.GetSqlMode(), "")); err == nil {
		m.Table = &s.Table
		m.FurtherTables = s.Tables()[1:]
	}
	if method, ok := workflow.Facts(w.GetFacts()).Text(factMethod); ok {
		m.Method = &method
	}
	if end := windowEnd(w, m.Spec); !end.IsZero() {
		m.EndsAt = timestamppb.New(end)
	}
	var c shadow.Change
	if !workflow.Final(w.GetState()) {
		c.SchemaChange, _, _ = d.Topo.SchemaChange(ctx, w.GetId()) // it may not exist yet
	}
	var states []shardState
	if c.GetGeneration() > 0 {
		states = d.shardStates(ctx, c)
	}
	var condition *workflowv1.Condition
	details := []string{w.GetWaitingFor()}
	// One failure is usually a reparent and not worth showing. In a cutover, it names the
	// transaction that is in the way.
	step := workflow.CurrentStep(w)
	struggling := step.GetFailures() > 1 || (step.GetFailures() == 1 && step.GetName() == "cut over")
	if (struggling || step.GetInterruptions() > 0) && !workflow.Final(w.GetState()) {
		details = append(details, workflow.CurrentRetryReason(w, time.Now()))
	}
	for i, s := range states {
		m.Shards = append(m.Shards, s.describe(c.GetShards()[i]))
		condition = workflow.Worse(condition, s.condition(w, c, c.GetShards()[i]))
		if s.failure != nil && w.GetStage() == Switched {
			details = append(details, "it cannot be reverted now: "+s.detail)
		} else if s.detail != "" && !c.GetDecided() {
			details = append(details, "shard "+c.GetShards()[i]+": "+s.detail)
		}
	}
	copying := slices.ContainsFunc(states, func(s shardState) bool {
		return s.progress.Phase == shadow.Copy || s.progress.Phase == shadow.Index
	})
	if c.GetMove().GetStreaming() && !c.GetDecided() {
		m.Shards, condition = d.describeStreams(ctx, c)
		copying = true // its copy step verifies nothing
		details = append(details, condition.GetCause())
	}
	m.State = new(stateOf(w, c.GetPaused(), copying))
	if condition.GetState() == workflow.Failed {
		m.State = new(workflow.Failed)
	}
	if failure := w.GetOperation().GetError(); failure != "" && w.GetStage() != "" {
		details = append(details, "the last "+w.GetOperation().GetName()+" command failed in "+failure)
	}
	isEnding := step.GetName() == "replace indexes" || step.GetName() == returnStepName
	hasCutOver := w.GetStage() == Switched || w.GetStage() == Reverted || isEnding
	if hasCutOver && !workflow.Final(w.GetState()) {
		details = append(details, d.describeIndexBuild(ctx, w.GetId(), m.Spec.GetKeyspace(), m.GetTable()))
	}
	if detail := cmp.Or(append(details, w.GetOperation().GetError())...); detail != "" {
		m.Detail = &detail
	}
	return m, condition
}

// describeStreams returns the progress of each source of a change of placement, and the reason why
// it does not proceed.
func (d Deps) describeStreams(
	ctx context.Context, c shadow.Change,
) (perShard []*controlv1.MigrationShard, condition *workflowv1.Condition) {
	ctx, cancel := d.Topo.WithTimeout(ctx, statusTimeout+shards.FanOutTime(len(c.GetShards())), 4)
	defer cancel()
	m, _, err := d.Topo.Movement(ctx, c.GetWorkflow())
	if err != nil {
		return nil, nil // the workflow is being canceled
	}
	statuses, errs := (&movement.Job{Deps: d.Deps}).CopyStatus(ctx, m)
	for i, e := range m.GetSources() {
		s := statuses[i]
		shard := &controlv1.MigrationShard{Shard: e.Shard}
		if s.GetWorkflow() != "" {
			shard.Phase = new(string(shadow.Copy))
			if s.GetCopied() {
				shard.Phase = new(string(shadow.Ready))
			}
			shard.Rows = s.Rows
			shard.TotalRows = s.TotalRows
		}
		if s.GetWaitsFor() != "" {
			shard.Detail = new("waiting for " + s.GetWaitsFor())
		}
		perShard = append(perShard, shard)
		condition = workflow.Worse(condition, movement.StreamCondition(m, e, s, errs[i]))
	}
	return perShard, condition
}

func (s shardState) describe(shard string) *controlv1.MigrationShard {
	out := &controlv1.MigrationShard{Shard: &shard}
	if s.progress.Phase != "" {
		out.Phase = new(strings.TrimSuffix(string(s.progress.Phase), "_extra"))
		out.Rows = &s.progress.Rows
	}
	if s.stream != nil {
		out.TotalRows = s.stream.TotalRows
	}
	// A verification reads both tables, so each of its passes counts half.
	switch total := out.GetTotalRows(); s.progress.Phase {
	case shadow.Verify:
		out.Rows = new(s.progress.Rows / 2)
	case shadow.VerifyExtra:
		out.Rows = new((total + s.progress.Rows) / 2)
	}
	if s.detail != "" {
		out.Detail = &s.detail
	}
	return out
}

// condition explains why a shard delays the change. After a cutover, a failed stream only rules
// out going back, which is normal once the application uses a wider column.
func (s shardState) condition(w *workflowv1.Workflow, c shadow.Change, shard string) *workflowv1.Condition {
	cancel := "`pelorus workflow cancel " + w.GetId() + "`"
	switch {
	case c.GetPaused():
		return workflow.NewCondition(workflow.Paused, "the migration is paused",
			"run `pelorus workflow resume "+w.GetId()+"`")
	case c.GetDecided(), c.GetGeneration() > 1 && isIdle(w):
		return nil
	case s.failure != nil:
		return workflow.NewCondition(workflow.Failed, "shard "+shard+": "+s.detail, "remove the cause, or run "+cancel)
	case s.progress.Phase == "", s.stream == nil && s.detail != "":
		return workflow.NewCondition(workflow.Unknown, "shard "+shard+": "+s.detail,
			"check the shard's primary with `pelorus status`")
	case s.stream.GetStalledFor().AsDuration() >= workflow.StalledAfter:
		return workflow.NewCondition(workflow.Stalled, "shard "+shard+": "+s.detail,
			"check the shard's primary, or run "+cancel)
	}
	return nil
}

// isIdle reports whether a workflow waits for its next command.
func isIdle(w *workflowv1.Workflow) bool { return w.GetState() == workflowv1.State_STATE_IDLE }
