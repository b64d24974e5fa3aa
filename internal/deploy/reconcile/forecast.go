package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// forecastBudget limits the sum of the members over all passes of a forecast, to a few seconds.
const forecastBudget = 300_000

// Forecast returns the whole plan for a record: it repeats Step on the assumption that every call
// and every start succeeds. The notes say what would remain. It modifies rec and c.
func Forecast(rec *reconcilev1.Record, c *Cluster, now time.Time) (plan []*specv1.Event, notes []*specv1.Note) {
	declared, err := storedSpec(rec)
	if err != nil {
		return nil, Step(rec, c, now).Record.GetStatus().GetNotes()
	}
	add := func(scope, format string, args ...any) {
		plan = append(plan, &specv1.Event{Scope: &scope, Message: new(fmt.Sprintf(format, args...))})
	}
	providers := filter(sortedKeys(c.Reports), func(name string) bool { return IsCurrent(c.Reports[name], now) })
	c.assumeWorkflowsEnd(rec, declared, now)
	hasWaited := false
	for spent := 0; spent < forecastBudget; spent += 10 + len(rec.GetMembers()) {
		now = now.Add(typeDelay)
		for _, name := range providers {
			c.Reports[name].ReceivedAt = timestamppb.New(now)
			for _, instance := range Assignments(rec, c.Epoch, c.Reports[name]) {
				c.AssumeEnsured(name, instance)
			}
		}
		for _, m := range rec.GetMembers() {
			isStarting := m.GetPhase() == joining || m.GetPhase() == restarting
			if t := c.tabletOf(m.GetInstance()); t != nil && isStarting && !t.Failing {
				*t = Tablet{Record: t.Record, Server: t.Server, Responding: true, Healthy: true, ReportedAt: now}
			}
		}
		d := Step(rec, c, now)
		clear(c.Calls)
		for _, e := range d.Events {
			add(e.GetScope(), "%s", e.GetMessage())
		}
		for _, call := range d.Calls {
			c.AssumeCalled(call.Request, now)
			c.Calls[call.Scope] = CallState{Description: call.Description}
		}
		isStill := proto.Equal(d.Record, rec)
		rec = d.Record
		if !isStill {
			hasWaited = hasWaited && len(d.Events) == 0
			continue
		}
		notes = rec.GetStatus().GetNotes()
		if awaited := c.assumeHoldersEnd(rec); len(awaited) > 0 {
			plan = append(plan, awaited...)
			continue
		}
		if hasWaited {
			return plan, notes
		}

		// Only time or an operator can advance the work now.
		hasWaited = true
		var pause time.Duration
		for _, name := range sortedKeys(rec.GetKeyspaces()) {
			r := rec.GetKeyspaces()[name].GetReshard()
			want := declared.Keyspace(name)
			switch {
			case !r.GetStarted() && len(rec.GetKeyspaces()[name].GetKept()) > 0:
				period := keepPeriod(declared, c.Keyspaces[name])
				pause = max(pause, period)
				kept, remedy := sortedKeys(rec.GetKeyspaces()[name].GetKept()), ""
				if want != nil && len(without(kept, want.Shards.Ranges)) < len(kept) {
					remedy = "; the reshard needs their names, and `retire_after: 0s` gives them up now"
				}
				add(name, "keep the old shards running for undo until %v after the cutover (retire_after)%s",
					period, remedy)
			case !r.GetStarted() || want == nil:
			case r.SwitchedAt != nil && len(without(r.GetSources(), want.Shards.Ranges)) > 0:
				pause = declared.RevertPeriod()
				add(name, "wait until %v after the cutover (revert_within)", pause)
			case r.ApprovedAt == nil && (declared.Cutover == spec.CutoverApproval || declared.CutoverWindow != ""):
				r.ApprovedAt = timestamppb.New(now)
				pause = max(pause, typeDelay)
				add(name, "wait for %s",
					cmp.Or(string(declared.CutoverWindow), "`pelorus cluster spec approve "+name+"`"))
			}
		}
		hasFiles := slices.ContainsFunc(rec.GetMembers(), func(m *reconcilev1.Member) bool {
			return m.GetPhase() == retired && slices.Contains(providers, m.GetProvider())
		})
		if pause == 0 && hasFiles {
			pause = declared.RetireAfter.Or(spec.DefaultRetireAfter)
			add("cluster", "wait until the old tablets have been stopped for %v (retire_after)", pause)
		}
		now = now.Add(pause)
	}
	add("cluster", "and so on; the rest of the plan is too long to compute")
	return plan, nil
}

// assumeWorkflowsEnd lets the running workflows succeed, unless the spec cancels them.
func (c *Cluster) assumeWorkflowsEnd(rec *reconcilev1.Record, declared *spec.Spec, now time.Time) {
	clear(c.Calls)
	clear(c.Backlogs)
	for _, k := range c.Keyspaces {
		k.RestartBlocker = ""
	}
	for name, k := range rec.GetKeyspaces() {
		w := c.Workflows[k.GetReshard().GetWorkflow()]
		want := declared.Keyspace(name)
		awaitsCancel := want != nil && mustCancel(k.GetReshard(), w, want.Shards.Ranges) &&
			!w.GetOperation().GetCancels()
		if w.GetState() == workflowv1.State_STATE_RUNNING && !awaitsCancel {
			c.assumeOperation(w.GetId(), w.GetOperation().GetName(), now)
		}
	}
}

// assumeHoldersEnd removes the claims of the other operations for which the record's notes wait,
// and returns a step of the plan for each.
func (c *Cluster) assumeHoldersEnd(rec *reconcilev1.Record) (steps []*specv1.Event) {
	for _, n := range rec.GetStatus().GetNotes() {
		k := c.Keyspaces[n.GetScope()]
		isOwn := n.GetWorkflow() == rec.GetKeyspaces()[n.GetScope()].GetReshard().GetWorkflow()
		if k == nil || isOwn || n.GetKind() != waiting {
			continue
		}
		if k.release(n.GetWorkflow()) {
			steps = append(steps, &specv1.Event{Scope: n.Scope, Message: n.Message})
		}
	}
	return steps
}

// release removes the claims of a workflow, and reports whether it had any.
func (k *Keyspace) release(id string) bool {
	before := len(k.Holders)
	k.Holders = slices.DeleteFunc(k.Holders, func(h *workflowv1.Holder) bool { return h.GetId() == id })
	return len(k.Holders) < before
}

func (c *Cluster) tabletOf(instance *specv1.Instance) *Tablet {
	if k := c.Keyspaces[instance.GetKeyspace()]; k != nil && k.Shards[instance.GetShard()] != nil {
		return k.Shards[instance.GetShard()].Tablets[instance.GetName()]
	}
	return nil
}

// ShardOf returns the shard in which a tablet is registered, or nil.
func (c *Cluster) ShardOf(alias string) *Shard {
	for _, k := range c.Keyspaces {
		for _, s := range k.Shards {
			if s.Tablets[alias] != nil {
				return s
			}
		}
	}
	return nil
}

// AssumeEnsured changes c as a provider would that carries out an assignment.
func (c *Cluster) AssumeEnsured(provider string, instance *specv1.Instance) {
	report := c.Reports[provider]
	entry := &specv1.InstanceReport{Instance: instance, Ready: new(true)}
	i := slices.IndexFunc(report.GetInstances(), func(e *specv1.InstanceReport) bool {
		return e.GetInstance().GetName() == instance.GetName()
	})
	switch {
	case i < 0:
		report.Instances = append(report.Instances, entry)
	case spec.Fulfills(report.Instances[i].GetInstance(), instance):
		return
	default:
		report.Instances[i] = entry
	}
	t := c.tabletOf(instance)
	if instance.GetRole() != specv1.Role_ROLE_TABLET || t == nil && instance.GetState() != running {
		return
	}
	if t == nil {
		t = &Tablet{Record: &topov1.Tablet{Alias: instance.Name, Cell: instance.Cell, Type: instance.InitialType}}
		c.Keyspace(instance.GetKeyspace()).Shard(instance.GetShard()).Tablets[instance.GetName()] = t
	}
	*t = Tablet{Record: t.Record, Server: instance.GetSettings().GetServer()}
}

// AssumeCalled changes c as a Call's request would that succeeds, together with its workflow.
func (c *Cluster) AssumeCalled(request proto.Message, now time.Time) {
	promote := func(keyspace, shard string, primary *string) {
		rec := c.Keyspace(keyspace).Shard(shard).Record
		rec.Primary = primary
		rec.Term = new(rec.GetTerm() + 1)
	}
	addShard := func(keyspace, name string, serves bool) {
		s := c.Keyspace(keyspace).Shard(name)
		s.Record = cmp.Or(s.Record, &topov1.Shard{Keyspace: &keyspace, Name: &name, Serving: &serves})
	}
	switch r := request.(type) {
	case *controlv1.CreateKeyspaceRequest:
		k := c.Keyspace(r.GetName())
		k.Record = cmp.Or(k.Record, &topov1.Keyspace{
			Name: r.Name, Durability: r.Durability, PrimaryCells: &topov1.NameList{Names: r.PrimaryCells},
		})
		for _, name := range r.GetShards() {
			addShard(r.GetName(), name, true)
		}
	case *controlv1.RestoreBackupRequest:
		// Only the archive knows its shards. The plan continues with the declared ones.
		c.Keyspace(r.GetSpec().GetInto()).Record = &topov1.Keyspace{Name: new(r.GetSpec().GetInto())}
	case *controlv1.UpdateKeyspaceRequest:
		record := c.Keyspace(r.GetName()).Record
		record.Durability = cmp.Or(r.Durability, record.Durability)
		record.TrashPeriod = cmp.Or(r.TrashPeriod, record.TrashPeriod)
		if r.PrimaryCells != nil {
			record.PrimaryCells = r.PrimaryCells
		}
		if r.VacatingTablets != nil {
			record.VacatingTablets = r.VacatingTablets
		}
	case *controlv1.SetBackupScheduleRequest:
		c.Keyspace(r.GetKeyspace()).Record.BackupSchedule = r.GetSchedule()
	case *controlv1.DeleteKeyspaceRequest:
		delete(c.Keyspaces, r.GetName())
	case *controlv1.CreateShardRequest:
		addShard(r.GetKeyspace(), r.GetName(), false)
	case *controlv1.DeleteShardRequest:
		delete(c.Keyspace(r.GetKeyspace()).Shards, r.GetName())
	case *controlv1.InitShardRequest:
		promote(r.GetKeyspace(), r.GetName(), r.Primary)
	case *controlv1.ReparentPlannedRequest:
		promote(r.GetKeyspace(), r.GetName(), r.NewPrimary)
	case *controlv1.SetTabletTypeRequest:
		if s := c.ShardOf(r.GetAlias()); s != nil {
			s.Tablets[r.GetAlias()].Record.Type = r.Type
		}
	case *controlv1.DeleteTabletRequest:
		if s := c.ShardOf(r.GetAlias()); s != nil {
			delete(s.Tablets, r.GetAlias())
		}
	case *controlv1.CreateReshardRequest:
		c.Workflows[r.GetId()] = &workflowv1.Workflow{Id: r.Id}
		for _, name := range slices.Concat(r.GetSourceShards(), r.GetTargetShards()) {
			c.keyspaceOf(r.GetId()).Shard(name).Movement = r.GetId()
		}
		c.assumeOperation(r.GetId(), run.FirstOperation, now)
	case *controlv1.VerifyReshardRequest:
		c.assumeOperation(r.GetId(), movement.Verify, now)
	case *controlv1.SwitchTrafficRequest:
		c.assumeOperation(r.GetId(), movement.Switch, now)
	case *controlv1.ReverseTrafficRequest:
		c.assumeOperation(r.GetId(), movement.Reverse, now)
	case *controlv1.CompleteReshardRequest:
		c.assumeOperation(r.GetId(), movement.Complete, now)
	case *controlv1.CancelReshardRequest:
		c.assumeOperation(r.GetId(), run.CancelOperation, now)
	}
}

func (c *Cluster) keyspaceOf(workflowID string) *Keyspace {
	name, _, _ := strings.Cut(workflowID, ".")
	return c.Keyspace(name)
}

func (c *Cluster) assumeOperation(id, name string, now time.Time) {
	w := c.Workflows[id]
	w.State = workflowv1.State_STATE_IDLE.Enum()
	w.Operation = &workflowv1.Operation{Name: &name}
	w.History = append(w.History, &workflowv1.Ended{
		Name: &name, End: workflowv1.End_END_DONE.Enum(), EndedAt: timestamppb.New(now),
	})
	switch name {
	case run.FirstOperation, movement.Reverse:
		w.Stage = new(movement.Running)
	case movement.Switch:
		w.Stage = new(movement.Switched)
	case movement.Complete:
		w.State = workflowv1.State_STATE_DONE.Enum()
	case run.CancelOperation:
		w.State = workflowv1.State_STATE_CANCELLED.Enum()
	}
	if workflow.Final(w.GetState()) {
		c.keyspaceOf(id).release(id)
	}
	for _, s := range c.keyspaceOf(id).Shards {
		switch {
		case s.Movement != id:
		case workflow.Final(w.GetState()):
			s.Movement = ""
		case name == movement.Switch || name == movement.Reverse:
			s.Record.Serving = new(!s.Record.GetServing())
		}
	}
}
