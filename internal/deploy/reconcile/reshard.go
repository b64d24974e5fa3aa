package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

const (
	// A failed operation of a reshard is repeated after operationRetryDelay. After
	// maxOperationFailures it needs an operator, because each cutover reads all rows and buffers
	// writes.
	operationRetryDelay  = 30 * time.Second
	maxOperationFailures = 3
	// trashRetryDelay is the pause after a completion that an entry of the trash has prevented.
	trashRetryDelay = 10 * time.Minute
	// verificationMaxAge is how long a comparison of all rows counts for a cutover in a window.
	verificationMaxAge = 24 * time.Hour
)

func describeShards(names []string) string {
	return prose.Pick(len(names), "shard ", "shards ") + prose.List(names, 8)
}

// ranges parses shard names, which the spec and the topology have validated.
func ranges(names []string) []vindex.KeyRange {
	out := make([]vindex.KeyRange, len(names))
	for i, name := range names {
		out[i], _ = vindex.ParseShardName(name)
	}
	return out
}

// without returns the shards whose key ranges are not among others. "0" and "-" are the same range.
func without(names, others []string) []string {
	excluded := ranges(others)
	var out []string
	for i, r := range ranges(names) {
		if !slices.ContainsFunc(excluded, r.Equal) {
			out = append(out, names[i])
		}
	}
	return out
}

func (k *keyspace) wantsAll(shards []string) bool {
	return len(without(shards, k.want.Shards.Ranges)) == 0
}

// hasData reports whether a serving shard may have rows. Until then, the reconciler changes the
// keyspace's layout by deleting and creating shards, without a reshard.
func (k *keyspace) hasData() bool {
	return slices.ContainsFunc(k.selectShards((*shard).serves), func(s *shard) bool {
		return s.seen.Record.GetTerm() > 0 || len(s.unmanaged()) > 0
	})
}

// reconcileLayout starts a reshard if the serving shards are not the declared ones.
func (k *keyspace) reconcileLayout() {
	var current []string
	isElecting := false
	for _, s := range k.selectShards((*shard).serves) {
		current = append(current, s.name)
		isElecting = isElecting || k.isCalling(s.path) || s.seen.Recovery != ""
	}
	hasData := k.hasData()
	old := without(current, k.want.Shards.Ranges)
	missing := without(k.want.Shards.Ranges, current)
	// A cutover that is already running can still take the traffic away from the declared shards.
	r := k.state.GetReshard()
	isIdle := k.cluster.Workflows[r.GetWorkflow()].GetState() == workflowv1.State_STATE_IDLE && !k.isCalling(k.name)
	mayLeave := r != nil && (!isIdle || !k.wantsAll(r.GetTargets()))
	// An earlier spec has discarded these empty shards, so they must be created again afterward.
	isDiscarded := len(without(current, k.state.GetRetiring())) < len(current)
	if len(old)+len(missing) == 0 && !mayLeave && !isDiscarded {
		k.finish(taskShards)
	}
	if r != nil {
		k.advanceReshard(r)
		return
	}
	if len(k.state.GetRetiring()) > 0 {
		return
	}
	if !k.has(taskShards) {
		if len(old)+len(missing) > 0 {
			k.note(drift, k.name, "it is served by %s, and the spec has %s", describeShards(current),
				describeShards(k.want.Shards.Ranges))
		}
		for _, s := range k.selectShards(func(s *shard) bool { return s.seen.Record != nil && !s.serves() }) {
			if k.state.GetKept()[s.name] == nil {
				k.note(drift, s.path, "the shard does not serve, and is kept until you run `pelorus shard delete`")
			}
		}
		return
	}

	isAbsent := func(name string) bool { return k.shard(name).seen.Record == nil }
	switch {
	case isElecting && !hasData:
		// The API would refuse to delete the one shard that gets a primary, and leave a gap.
		k.note(working, k.name, "its shards are changed after the election of a first primary")
		return
	case len(old) > 0 && !hasData:
		k.state.Retiring = old
		return
	case !hasData && slices.ContainsFunc(missing, isAbsent):
		k.create()
		return
	case vindex.CheckPartition(ranges(current)) != nil:
		// New, empty shards would hide the loss of the rows.
		k.note(failed, k.name, "its serving shards do not cover all keyspace IDs; see `pelorus doctor`")
		return
	}

	// A reshard covers one contiguous key range. Further ranges follow one after the other.
	first := slices.Index(current, old[0])
	count := 1
	for count < len(old) && current[first+count] == old[count] {
		count++
	}
	sources := old[:count]
	span := vindex.KeyRange{Start: ranges(sources)[0].Start, End: ranges(sources)[count-1].End}
	targets := filter(missing, func(name string) bool { return span.Covers(ranges([]string{name})[0]) })
	slices.SortFunc(targets, topo.CompareShards)
	if k.waitsForClaims("", slices.Concat(sources, targets)) {
		return
	}
	for _, name := range slices.Concat(sources, targets) {
		// Rows are copied between servers of one version.
		if k.shard(name).isRollingOut() {
			k.note(working, k.name, "the reshard follows the rollout")
			return
		}
	}
	if k.awaitsKept(targets) || k.isBlocked("the reshard", sources) {
		return
	}
	k.event(k.name, "reshard from %s to %s", describeShards(sources), describeShards(targets))
	k.state.Reshard = &reconcilev1.Reshard{
		Workflow: k.newWorkflowID(),
		Sources:  sources, Targets: targets, Created: filter(targets, isAbsent), Generation: k.Record.Generation,
	}
	addTask(k.state, taskTablets)
}

// waitsForClaims reports whether other operations exclude a reshard, and adds a note for each.
func (k *keyspace) waitsForClaims(self string, shards []string) bool {
	wanted := claim.Reshards.On(claim.Path{Keyspace: k.name, Shards: shards})
	conflicts := claim.Check([]*claim.Claim{wanted}, k.seen.Holders, self, k.now)
	for _, c := range conflicts {
		k.note(waiting, k.name, "the reshard waits, because %s; %s", c.Reason(), c.Remedy()).Workflow = c.Holder.Id
	}
	return len(conflicts) > 0
}

// newWorkflowID names a reshard after the event that the caller has just recorded.
func (k *keyspace) newWorkflowID() *string {
	return new(fmt.Sprintf("%s.reshard-%s-%d", k.name, k.now.UTC().Format("20060102T150405"),
		k.Events[len(k.Events)-1].GetSequence()))
}

func (k *keyspace) advanceReshard(r *reconcilev1.Reshard) {
	if call := k.cluster.Calls[k.name]; call.Running && call.Failures < toleratedFailures {
		k.note(working, k.name, "%s", call.Description)
		return
	}
	w := k.cluster.Workflows[r.GetWorkflow()]
	if w == nil && !r.GetStarted() {
		k.prepareReshard(r)
		return
	}
	if w == nil || workflow.Final(w.GetState()) {
		k.endReshard(r, w)
		return
	}
	r.Started = new(true)
	r.Generation = k.Record.Generation
	isSwitched := w.GetStage() == movement.Switched
	if isSwitched != (r.SwitchedAt != nil) {
		r.ApprovedAt = nil
		r.SwitchedAt = nil
		if isSwitched {
			r.SwitchedAt = timestamppb.New(k.now)
			r.Abandoned = nil // any cancel came too late, and the spec may yet keep the targets
		}
	}

	isIdle := w.GetState() == workflowv1.State_STATE_IDLE
	isCanceling := w.GetCancelling() != nil || w.GetOperation().GetCancels()
	// While migrations follow each other, there may always be a table to copy again.
	backlog := k.cluster.Backlogs[w.GetId()]
	if backlog == RecopyBacklog && len(k.openMigrations(r).With(claim.Wait)) > 0 {
		backlog = ""
	}
	switch {
	case mustCancel(r, w, k.want.Shards.Ranges) && !isCanceling:
		r.Abandoned = new(true)
		k.call(k.name, &controlv1.CancelReshardRequest{Id: r.Workflow, By: new(Requester)}, "cancel the reshard")
	case !isIdle || isCanceling:
		k.noteWorkflow(w)
	case isSwitched && !k.wantsAll(r.GetSources()):
		k.completeReshard(r, w)
	case w.GetCondition() != nil:
		k.noteWorkflow(w)
	case !k.has(taskShards):
		k.note(drift, k.name, "an operator has moved the traffic of workflow %s away from the spec's shards",
			w.GetId()).Workflow = w.Id
	case backlog != "":
		k.note(working, k.name, "workflow %s: %s", w.GetId(), backlog).Workflow = w.Id
	default:
		k.cutOver(r, w)
	}
}

// mustCancel reports whether a reshard is no longer wanted and has not begun to switch writes.
//
// A running switch may reach that step before the cancel arrives. Both are recorded by a
// compare-and-swap on the workflow, so the cancel is then refused. A later pass reverses the
// traffic instead.
func mustCancel(r *reconcilev1.Reshard, w *workflowv1.Workflow, declaredShards []string) bool {
	isUnwanted := r.GetAbandoned() || len(without(r.GetTargets(), declaredShards)) > 0
	_, _, isIrreversible := workflow.PastPointOfNoReturn(w)
	isSwitchingWrites := isIrreversible && w.GetOperation().GetName() == movement.Switch
	return isUnwanted && !isSwitchingWrites && w.GetStage() != movement.Switched
}

// prepareReshard creates the targets, and starts the workflow when they are ready.
func (k *keyspace) prepareReshard(r *reconcilev1.Reshard) {
	isCalling := k.isCalling(k.name) ||
		slices.ContainsFunc(r.GetTargets(), func(name string) bool { return k.isCalling(k.shard(name).path) })
	sourcesServe := !slices.ContainsFunc(r.GetSources(), func(name string) bool { return !k.shard(name).serves() })
	if !isCalling && (!k.wantsAll(r.GetTargets()) || !sourcesServe) {
		k.event(k.name, "give up the reshard, which has copied nothing")
		k.state.Retiring = append(k.state.Retiring, r.GetCreated()...)
		k.state.Reshard = nil
		return
	}
	if !k.mayCreate(r.GetTargets()) {
		return
	}
	for _, name := range r.GetTargets() {
		if s := k.shard(name); s.seen.Record == nil {
			k.call(s.path, &controlv1.CreateShardRequest{
				Keyspace: &k.name, Name: &name, Serving: new(false), IfNotExists: new(true),
			}, "create the shard")
		}
	}
	for _, name := range slices.Concat(r.GetTargets(), r.GetSources()) {
		if s := k.shard(name); !s.primary().Healthy || k.isCalling(s.path) {
			k.note(working, k.name, "the copy starts when %s has a healthy primary", s.path)
			return
		}
	}
	if k.isBlocked("the reshard", slices.Concat(r.GetSources(), r.GetTargets())) {
		return
	}
	// Another move may have started while the servers did.
	if k.waitsForClaims(r.GetWorkflow(), slices.Concat(r.GetSources(), r.GetTargets())) {
		return
	}
	k.call(k.name, &controlv1.CreateReshardRequest{
		Id: r.Workflow, SourceShards: r.GetSources(), TargetShards: r.GetTargets(), By: new(Requester),
	}, "copy the rows to %s", describeShards(r.GetTargets()))
}

// obstacleRetryDelay is the pause between the checks of a reshard that has an obstacle.
const obstacleRetryDelay = time.Minute

// endReshard retires the side that has lost. w is nil if its record has been pruned.
func (k *keyspace) endReshard(r *reconcilev1.Reshard, w *workflowv1.Workflow) {
	hasFailed := w.GetState() == workflowv1.State_STATE_FAILED
	isStillWanted := hasFailed && r.GetGeneration() == k.Record.GetGeneration()
	// A workflow gives up within seconds, so an agent that restarts is enough to fail it.
	isRetryable := w.GetOperation().GetErrorClass() == workflowv1.ErrorClass_ERROR_CLASS_RETRYABLE
	// Another movement, such as that of a database, ends without any change of the spec.
	hadConflict := false
	for _, step := range w.GetOperation().GetSteps() {
		hadConflict = hadConflict || step.GetFailed() && step.GetName() == movement.RegisterStep
	}
	mayPass := isRetryable || hadConflict
	// The first step only checks, and the journal does not say which of its obstacles end by
	// themselves, as a half-created table does. So each is reported, and checked again.
	steps := w.GetOperation().GetSteps()
	metObstacle := len(steps) > 0 && steps[0].GetFailed()
	repeats := isStillWanted && (mayPass || metObstacle)
	switch {
	case w.GetState() == workflowv1.State_STATE_DONE:
		k.keep(cmp.Or(r.GetSwitchedAt(), timestamppb.New(k.now)), r.GetSources()...)
	case isStillWanted && mayPass && !k.elapsed(w.GetOperation().GetEndedAt(), operationRetryDelay):
		k.note(working, k.name, "the reshard was rolled back and will be repeated: %s",
			w.GetOperation().GetError()).Workflow = w.Id
		return
	case repeats && !mayPass && !k.elapsed(w.GetOperation().GetEndedAt(), obstacleRetryDelay):
		k.note(failed, k.name, "the reshard cannot start, and is checked again every minute: %s",
			w.GetOperation().GetError()).Workflow = w.Id
		return
	case repeats:
		k.event(k.name, "repeat the reshard, because workflow %s has failed", w.GetId())
		r.Workflow = k.newWorkflowID()
		r.Started = nil
		// The next pass starts it, after the record has its name.
		k.note(working, k.name, "the reshard will be repeated")
		return
	case isStillWanted:
		k.note(failed, k.name, "the reshard was rolled back: %s; remove the cause and run `pelorus apply "+
			"--correct-drift`, or change the spec back", w.GetOperation().GetError()).Workflow = w.Id
		return
	case hasFailed || r.GetAbandoned():
		// Targets that have served before the traffic was reversed have mistakes of their own.
		for _, name := range r.GetCreated() {
			if until := k.shard(name).seen.Record.GetServedUntil(); until != nil {
				k.keep(until, name)
			} else {
				k.state.Retiring = append(k.state.Retiring, name)
			}
		}
	default:
		// The operator may have kept the rows on purpose, and does not want another attempt.
		k.event(k.name, "keep the shards of workflow %s, which an operator has ended", r.GetWorkflow())
		k.finish(taskShards)
	}
	k.state.Reshard = nil
}

// mayOperate reports whether an idle workflow's next operation may start after its recent failures.
func (k *keyspace) mayOperate(r *reconcilev1.Reshard, w *workflowv1.Workflow) bool {
	var failures []*workflowv1.Ended
	for _, e := range slices.Backward(w.GetHistory()) {
		if e.GetEnd() == workflowv1.End_END_DONE || e.GetEndedAt().AsTime().Before(r.GetApprovedAt().AsTime()) {
			break
		}
		if delay, isPassing := passingRefusal(apierr.From(e)); isPassing {
			if k.elapsed(e.GetEndedAt(), delay) {
				break
			}
			k.note(waiting, k.name, "%q will be repeated: %s", e.GetName(), e.GetError()).Workflow = w.Id
			return false
		}
		failures = append(failures, e)
	}
	switch {
	case len(failures) >= maxOperationFailures:
		k.note(failed, k.name, "%q has failed %d times; remove the cause and run `pelorus cluster spec approve %s`: %s",
			failures[0].GetName(), len(failures), k.name, failures[0].GetError()).Workflow = w.Id
	case len(failures) > 0 && !k.elapsed(failures[0].GetEndedAt(), operationRetryDelay):
		k.note(working, k.name, "%q was rolled back and will be repeated: %s", failures[0].GetName(),
			failures[0].GetError()).Workflow = w.Id
	default:
		return !k.isBlocked("the reshard", slices.Concat(r.GetSources(), r.GetTargets()))
	}
	return false
}

// passingRefusal reports whether an operation has failed before it stopped any writes, for a reason
// that ends without an operator. It also returns the pause before the next attempt.
func passingRefusal(err error) (delay time.Duration, isPassing bool) {
	switch {
	case errcode.Has(err, errcode.DroppedUnavailable): // the entry of the trash expires
		return trashRetryDelay, true
	// The other workflow may be DDL, which can wait for minutes behind an idle transaction.
	case errcode.Has(err, errcode.WorkflowConflict):
		return operationRetryDelay, true
	}
	return 0, false
}

// openMigrations returns the migrations that a cutover must wait for or complete.
func (k *keyspace) openMigrations(r *reconcilev1.Reshard) claim.Conflicts {
	retires := claim.RetiresShards.On(claim.Path{
		Keyspace: k.name, Shards: slices.Concat(r.GetSources(), r.GetTargets()),
	})
	return claim.Check([]*claim.Claim{retires}, k.seen.Holders, r.GetWorkflow(), k.now)
}

// cutOver moves the traffic to the other side when the spec's policy allows it.
func (k *keyspace) cutOver(r *reconcilev1.Reshard, w *workflowv1.Workflow) {
	if !k.mayOperate(r, w) {
		return
	}
	isReverse := w.GetStage() == movement.Switched
	to := r.GetTargets()
	if isReverse {
		to = r.GetSources()
	}
	// A switch waits for running migrations itself, and keeps new ones from overtaking it. A
	// postponed one would fail it, and failures are counted.
	migrations := k.openMigrations(r)
	running := migrations.With(claim.Wait, claim.Refuse)
	if postponed := running.Idle(); len(postponed) > 0 {
		for _, c := range postponed {
			k.note(waiting, k.name, "the cutover waits, because %s; %s", c.Reason(), c.Remedy()).Workflow = c.Holder.Id
		}
		return
	}
	args := &reshardv1.SwitchArgs{}
	switch window := k.spec.CutoverWindow; {
	case r.ApprovedAt != nil:
	case k.spec.Cutover == spec.CutoverApproval:
		k.note(approval, k.name, "the cutover to %s waits for `pelorus cluster spec approve %s`", describeShards(to),
			k.name).Workflow = w.Id
		return
	case window != "":
		// The comparison can take hours. As a part of the cutover, it would outlast the window.
		// An unverified switch still compares the tables that have been copied again since.
		last := w.GetHistory()[len(w.GetHistory())-1]
		if last.GetName() == movement.Verify && last.GetEnd() == workflowv1.End_END_DONE {
			args.Unverified = new(!k.elapsed(last.GetEndedAt(), verificationMaxAge))
		}
		// A cutover that has failed is repeated with its own comparison. One that must wait for a
		// migration has its own too, because the swap would fail a comparison that began now.
		hasFailed := last.GetName() != movement.Verify && last.GetEnd() != workflowv1.End_END_DONE
		if !args.GetUnverified() && !hasFailed && len(running) == 0 {
			k.call(k.name, &controlv1.VerifyReshardRequest{Id: r.Workflow, By: new(Requester)}, "verify the rows")
			return
		}
		if !window.Contains(k.now) {
			k.note(waiting, k.name,
				"the cutover to %s waits for the window %s UTC, or for `pelorus cluster spec approve %s`",
				describeShards(to), window, k.name).Workflow = w.Id
			return
		}
		args.MigrationWait = durationpb.New(window.Remaining(k.now))
	}
	for _, name := range to {
		if problem := k.shard(name).unhealthyTablet(nil); problem != "" {
			k.note(waiting, k.shard(name).path, "the cutover waits: %s", problem)
			return
		}
	}
	verb := "verify the rows and switch"
	if args.GetUnverified() {
		verb = "switch"
	}
	losses := ""
	for _, c := range migrations {
		losses += ", and end the revert window of " + c.Holder.GetId()
	}
	if isReverse {
		k.call(k.name, &controlv1.ReverseTrafficRequest{Id: r.Workflow, Args: args, By: new(Requester)},
			"%s the traffic back to %s%s", verb, describeShards(to), losses)
		return
	}
	k.call(k.name, &controlv1.SwitchTrafficRequest{Id: r.Workflow, Args: args, By: new(Requester)},
		"%s the traffic to %s%s", verb, describeShards(to), losses)
}

func (k *keyspace) completeReshard(r *reconcilev1.Reshard, w *workflowv1.Workflow) {
	period := k.spec.RevertPeriod()
	if !k.expired(r.GetSwitchedAt(), period) {
		kind := scheduled
		if k.has(taskShards) { // the next reshard needs these shards
			kind = waiting
		}
		k.note(kind, k.name, "the last reshard can be reverted until %s, and is then completed; "+
			"`revert_within: 0s` completes it now", formatDeadline(r.GetSwitchedAt(), period)).Workflow = w.Id
		return
	}
	if k.mayOperate(r, w) {
		// The old rows go with the tablets' files, after retire_after.
		args := &reshardv1.CompleteArgs{KeepData: new(true)}
		k.call(k.name, &controlv1.CompleteReshardRequest{Id: r.Workflow, Args: args, By: new(Requester)},
			"complete the reshard, which ends the replication to %s", describeShards(r.GetSources()))
	}
}

// noteWorkflow describes the progress of a workflow, or why it makes none.
func (k *keyspace) noteWorkflow(w *workflowv1.Workflow) {
	kind := working
	step := workflow.CurrentStep(w)
	detail := cmp.Or(step.GetName(), workflow.StateName(w.GetState()))
	if c := w.GetCondition(); c != nil {
		kind = waiting
		if c.GetCritical() {
			kind = failed
		}
		detail = c.GetCause() + "; " + c.GetHint()
	}
	k.note(kind, k.name, "workflow %s: %s", w.GetId(), detail).Workflow = w.Id
}
