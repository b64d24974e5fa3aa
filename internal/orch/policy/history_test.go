package policy_test

import (
	"reflect"
	"slices"
	"testing"
	"time"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/policy"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

var start = time.Unix(1_800_000_000, 0).UTC()

// at returns the time that is the given number of seconds after start.
func at(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }

// ended returns the record of a finished workflow.
func ended(t *testing.T, kind string, state workflowv1.State, seconds int, spec proto.Message) *workflowv1.Workflow {
	t.Helper()
	packed, err := anypb.New(spec)
	if err != nil {
		t.Fatal(err)
	}
	return &workflowv1.Workflow{
		Id: new("shop.x"), Kind: &kind, State: &state, Spec: packed,
		CreatedAt: timestamppb.New(at(seconds - 1)), UpdatedAt: timestamppb.New(at(seconds)),
		Evidence: &workflowv1.Evidence{Decision: new("it was so")},
	}
}

// inOrder assigns revisions to the records, starting at 1.
func inOrder(list ...*workflowv1.Workflow) []topo.Finished {
	var out []topo.Finished
	for i, w := range list {
		out = append(out, topo.Finished{Record: w, Revision: int64(i + 1)})
	}
	return out
}

func spec(shard, cause string) *orchv1.RecoverySpec {
	return &orchv1.RecoverySpec{
		Keyspace: new("shop"), Shard: &shard, Term: proto.Uint64(7), Cause: &cause,
		Tablet: new("a-1"), Statements: []string{"a-2 answers"},
	}
}

func TestHistory(t *testing.T) {
	const done, failed, cancelled, declined = workflowv1.State_STATE_DONE, workflowv1.State_STATE_FAILED,
		workflowv1.State_STATE_CANCELLED, workflowv1.State_STATE_DECLINED
	unreadable := ended(t, "rejoin", failed, 9, spec("0", "x"))
	unreadable.Spec.Value = []byte{0xff}
	v := &topo.WorkflowsView{
		Reservations: map[string]string{
			policy.ShardReservation("shop", "0"): "shop.now", "tables of shop": "shop.other",
			policy.RecoveryReservations(analysis.Clone, "shop", "-80", "a-2")[0]: "shop.copy",
		},
		Finished: inOrder(
			ended(t, "emergency_reparent", failed, 10, spec("0", "primary_server_dead")),
			ended(t, "emergency_reparent", done, 20, spec("0", "primary_server_dead")),
			ended(t, "set_type", cancelled, 30, spec("0", "type_mismatch")),
			ended(t, "set_type", declined, 40, spec("0", "type_mismatch")),
			ended(t, "set_type", done, 50, spec("-80", "type_mismatch")),
			ended(t, "reshard", done, 60, &orchv1.Scope{}),
			unreadable,
		),
	}
	b := policy.ReadHistory(v, nil, at(70))
	if got := b.Running("shop", "0"); got != "shop.now" {
		t.Errorf("running: %q", got)
	}
	if got := b.Running("shop", "-80"); got != "" {
		t.Errorf("a clone must not count as the shard's running recovery, got %q", got)
	}
	if got := b.Copying(); len(got) != 1 || got["a-2"] != "shop.copy" {
		t.Errorf("Copying() = %v", got)
	}
	if got := policy.RecoveryReservations(analysis.SetType, "shop", "0", "a-2"); len(got) != 1 ||
		got[0] != policy.ShardReservation("shop", "0") {
		t.Errorf("a repair reservations %v", got)
	}
	rec := &orchv1.Policy{Acknowledgements: []*orchv1.Acknowledgement{
		{Keyspace: new("shop"), Shard: new("0"), Revision: proto.Int64(1)},
		{Keyspace: new("shop"), Shard: new("-80"), Revision: proto.Int64(99)},
	}}
	past := func(code, action string, seconds int, o recovery.Outcome, acknowledged bool) recovery.Attempt {
		return recovery.Attempt{
			Cause: analysis.Code(code), Action: analysis.Recovery(action), Tablet: "a-1", Term: 7,
			Order: int64(seconds / 10), Ended: at(seconds), ObservedEnd: at(70), Outcome: o, Acknowledged: acknowledged,
			Evidence: []string{"a-2 answers"},
		}
	}
	want := []recovery.Attempt{
		past("primary_server_dead", "emergency_reparent", 10, recovery.Failed, true),
		past("primary_server_dead", "emergency_reparent", 20, recovery.Done, false),
		past("type_mismatch", "set_type", 30, recovery.Cancelled, false),
	}
	if got := b.Past("shop", "0", rec); !reflect.DeepEqual(got, want) {
		t.Errorf("past:\n%+v\nwant\n%+v", got, want)
	}
	if got := b.Past("shop", "0", nil); got[0].Acknowledged {
		t.Error("Past modified the history's acknowledgements")
	}
	if got := b.Past("shop", "80-", rec); len(got) != 0 {
		t.Errorf("a shard without recoveries has some: %+v", got)
	}
}

// TestTimeoutWithoutStepErrorIsNotFailure checks that a recovery that times out without a step
// error counts as canceled.
func TestTimeoutWithoutStepErrorIsNotFailure(t *testing.T) {
	for text, want := range map[string]recovery.Outcome{"": recovery.Cancelled, "no response": recovery.Failed} {
		w := ended(t, "emergency_reparent", workflowv1.State_STATE_FAILED, 10, spec("0", "primary_host_dead"))
		w.Operation = &workflowv1.Operation{
			Steps: []*workflowv1.Step{{Name: new("precheck")}, {Name: new("revoke")}},
		}
		if text != "" {
			w.Operation.Steps[1].LastError = &text
		}
		past := policy.ReadHistory(&topo.WorkflowsView{Finished: inOrder(w)}, nil, at(20)).Past("shop", "0", nil)
		if len(past) != 1 || past[0].Outcome != want {
			t.Errorf("%q: %+v, want outcome %v", text, past, want)
		}
	}
}

// TestUnneededOutcome checks that an emergency reparent does not count as failed if it stopped
// because the primary recovered.
func TestUnneededOutcome(t *testing.T) {
	w := ended(t, "emergency_reparent", workflowv1.State_STATE_FAILED, 10, spec("0", "primary_host_dead"))
	w.Facts = workflow.Facts{recovery.FactUnneeded: workflow.Text("a-1 takes writes again")}
	past := policy.ReadHistory(&topo.WorkflowsView{Finished: inOrder(w)}, nil, at(20)).Past("shop", "0", nil)
	if len(past) != 1 || past[0].Outcome != recovery.Unneeded {
		t.Errorf("past = %+v", past)
	}
}

// TestUnresponsiveReplicasRecorded checks that the history lists the replicas that did not respond
// to a failed emergency reparent.
func TestUnresponsiveReplicasRecorded(t *testing.T) {
	w := ended(t, "emergency_reparent", workflowv1.State_STATE_FAILED, 10, spec("0", "primary_host_dead"))
	w.Facts = workflow.Facts{recovery.FactUnresponsive: workflow.Texts([]string{"a-2"})}
	past := policy.ReadHistory(&topo.WorkflowsView{Finished: inOrder(w)}, nil, at(20)).Past("shop", "0", nil)
	if len(past) != 1 || !slices.Equal(past[0].Unresponsive, []string{"a-2"}) {
		t.Errorf("past = %+v", past)
	}
}

// TestVetoed checks that the history reports the declined recoveries that a hook vetoed, with the
// time.
func TestVetoed(t *testing.T) {
	refused := ended(t, "set_type", workflowv1.State_STATE_DECLINED, 10, spec("0", "type_mismatch"))
	refused.Id = new(policy.DeclinedID("shop", "0", analysis.SetType, "type_mismatch@a-1", recovery.ByHook))
	other := ended(t, "set_type", workflowv1.State_STATE_DECLINED, 20, spec("0", "replica_stopped"))
	other.Id = new(policy.DeclinedID("shop", "0", analysis.SetType, "replica_stopped@a-1", recovery.ByMode))
	b := policy.ReadHistory(&topo.WorkflowsView{Finished: inOrder(refused, other)}, nil, at(70))
	if got := b.Vetoed("shop", "0"); !reflect.DeepEqual(got, map[string]time.Time{"type_mismatch@a-1": at(70)}) {
		t.Errorf("refused by hooks: %v", got)
	}
	if got := b.Vetoed("shop", "80-"); got != nil {
		t.Errorf("in another shard: %v", got)
	}
}

// TestHistoryChanges checks that changes are reported per shard and that each outcome is counted
// once.
func TestHistoryChanges(t *testing.T) {
	first := &topo.WorkflowsView{
		Reservations: map[string]string{policy.ShardReservation("shop", "0"): "shop.now"},
		Finished:     inOrder(ended(t, "set_type", workflowv1.State_STATE_DONE, 10, spec("-80", "type_mismatch"))),
	}
	a := policy.ReadHistory(first, nil, start)
	if got := policy.ReadHistory(first, a, start).Changed(a); len(got) != 0 {
		t.Errorf("nothing has changed: %v", got)
	}
	second := &topo.WorkflowsView{Finished: append(first.Finished, topo.Finished{
		Record: ended(t, "set_type", workflowv1.State_STATE_FAILED, 20, spec("80-", "type_mismatch")), Revision: 2,
	})}
	b := policy.ReadHistory(second, a, start)
	if got := b.Changed(a); !reflect.DeepEqual(got, []string{"shop/0", "shop/80-"}) {
		t.Errorf("changed: %v", got)
	}
	if got := b.Ended(a); !reflect.DeepEqual(got,
		map[analysis.Recovery][]recovery.Outcome{"set_type": {recovery.Failed}}) {
		t.Errorf("ended: %v", got)
	}
}

// TestEndTimeWithClockSkew checks that end times use the local clock, regardless of the writer's
// skew. A node that observes the end has the exact time. A node that starts later never
// overestimates the time since the end.
func TestEndTimeWithClockSkew(t *testing.T) {
	const ago = 3 * time.Minute
	for _, skew := range []time.Duration{-10 * time.Minute, 0, 10 * time.Minute} {
		w := ended(t, "set_type", workflowv1.State_STATE_FAILED, 0, spec("0", "type_mismatch"))
		w.UpdatedAt = timestamppb.New(start.Add(skew))
		with := &topo.WorkflowsView{Finished: inOrder(w)}
		observedEnd := func(b *policy.History) time.Time { return b.Past("shop", "0", nil)[0].ObservedEnd }

		seen := policy.ReadHistory(with, policy.ReadHistory(&topo.WorkflowsView{}, nil, start.Add(-time.Hour)), start)
		if later := policy.ReadHistory(with, seen, start.Add(ago)); !observedEnd(seen).Equal(start) ||
			!observedEnd(later).Equal(start) {
			t.Errorf("skew %s: the observed end is off by %s, and by %s on a later read",
				skew, observedEnd(seen).Sub(start), observedEnd(later).Sub(start))
		}
		fresh := observedEnd(policy.ReadHistory(with, nil, start.Add(ago)))
		if fresh.Before(start) || fresh.After(start.Add(ago)) {
			t.Errorf("skew %s: on a node started %s later, the end is off by %s", skew, ago, fresh.Sub(start))
		}
		if old := observedEnd(policy.ReadHistory(with, nil, start.Add(time.Hour))); old.After(
			start.Add(skew + policy.MaxSkew)) {
			t.Errorf("skew %s: an hour later, the end is off by %s", skew, old.Sub(start))
		}
	}
}

func TestShardReservation(t *testing.T) {
	if shard, ok := policy.ParseShardReservation(policy.ShardReservation("shop", "-80")); !ok || shard != "shop/-80" {
		t.Errorf("%q, %v", shard, ok)
	}
	if _, ok := policy.ParseShardReservation("tables of shop"); ok {
		t.Error("an unrelated reservation was parsed as a recovery reservation")
	}
}

func TestFromRecord(t *testing.T) {
	got := policy.FromRecord(&orchv1.Policy{
		Modes: []*orchv1.Mode{
			{Observe: new(true), By: new("ann")},
			{Scope: &orchv1.Scope{Keyspace: new("shop"), Shard: new("0")}},
		},
		Windows: []*orchv1.Window{{
			Scope: &orchv1.Scope{Keyspace: new("shop")}, Freeze: new(true), Owner: new("bob"),
			Reason: new("move"),
			From:   timestamppb.New(at(1)), Until: timestamppb.New(at(2)),
		}},
	})
	want := recovery.Policy{
		Modes: []recovery.Mode{{Observe: true, By: "ann"}, {Scope: recovery.Scope{Keyspace: "shop", Shard: "0"}}},
		Windows: []recovery.Window{{
			Scope: recovery.Scope{Keyspace: "shop"}, Freeze: true, Owner: "bob", Reason: "move", Until: at(2),
		}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%+v\nwant\n%+v", got, want)
	}
}
