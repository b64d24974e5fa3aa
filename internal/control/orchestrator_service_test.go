package control_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/control"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/orch"
	"github.com/pelorusdb/pelorus/internal/orch/analysis"
	"github.com/pelorusdb/pelorus/internal/orch/decision"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// fakeAnalyses maps KEYSPACE/SHARD to its analysis.
type fakeAnalyses map[string]orch.View

func (l fakeAnalyses) Shard(keyspace, shard string) (orch.View, bool) {
	v, ok := l[keyspace+"/"+shard]
	return v, ok
}

// orchFixture is a service with an in-memory store and a fixed clock. It has the keyspace shop with
// shards -80 and 80-.
type orchFixture struct {
	control.OrchestratorService
	now time.Time
}

func newOrchFixture(t *testing.T, l fakeAnalyses) *orchFixture {
	t.Helper()
	store := mem.New()
	t.Cleanup(func() { store.Close() })
	log := slog.New(slog.DiscardHandler)
	tp := topo.New(store).WithLogger(log)
	if err := tp.CreateKeyspace(t.Context(), &topov1.Keyspace{Name: new("shop")}); err != nil {
		t.Fatal(err)
	}
	view := &topo.KeyspaceView{Name: "shop", Shards: map[string]*topov1.Shard{}}
	for _, name := range []string{"80-", "-80"} {
		rec := &topov1.Shard{Keyspace: new("shop"), Name: &name, Term: proto.Uint64(7)}
		view.Shards[name] = rec
		if err := tp.CreateShard(t.Context(), rec); err != nil {
			t.Fatal(err)
		}
	}
	b := &orchFixture{now: time.Date(2026, 11, 21, 12, 0, 0, 0, time.UTC)}
	b.OrchestratorService = control.OrchestratorService{
		Node: "c1", Topo: tp, Journal: run.NewJournal(tp, log), Log: log, Now: func() time.Time { return b.now },
		Keyspaces: func() map[string]*topo.KeyspaceView { return map[string]*topo.KeyspaceView{"shop": view} },
	}
	if l != nil {
		b.Analyses = l
	}
	return b
}

// mustCall calls a method that must succeed.
func mustCall[Req, Res any](
	t *testing.T, f func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), req *Req,
) *Res {
	t.Helper()
	res, err := f(t.Context(), connect.NewRequest(req))
	if err != nil {
		t.Fatal(err)
	}
	return res.Msg
}

// wantErrorCode calls a method that must fail with code. Code 0 accepts any error.
func wantErrorCode[Req, Res any](
	t *testing.T, code errcode.Code, f func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error),
	req *Req,
) {
	t.Helper()
	_, err := f(t.Context(), connect.NewRequest(req))
	if e, ok := errcode.Of(err); err == nil || code != 0 && (!ok || e.Code() != code) {
		t.Errorf("%v: %v, want %v", req, err, code)
	}
}

func packSpec(t *testing.T, m proto.Message) *anypb.Any {
	t.Helper()
	a, err := anypb.New(m)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// put stores a recovery record in the given state.
func (b *orchFixture) put(t *testing.T, id, shard string, state workflowv1.State, began, ended time.Duration) {
	t.Helper()
	w := &workflowv1.Workflow{
		Id: &id, Kind: new("emergency_reparent"), State: &state, Title: new("replace the primary"),
		CreatedBy: new("orchestrator on c1"),
		Spec: packSpec(t, &orchv1.RecoverySpec{
			Keyspace: new("shop"), Shard: &shard, Term: proto.Uint64(7),
			Cause: new("primary_server_dead"), Statements: []string{"zone1-102 is reachable"},
		}),
		CreatedAt: timestamppb.New(b.now.Add(began)), UpdatedAt: timestamppb.New(b.now.Add(ended)),
		Owner:    &workflowv1.Owner{Name: new("c2")},
		Evidence: &workflowv1.Evidence{Decision: new("frozen by ann")},
	}
	if state == workflowv1.State_STATE_FAILED {
		w.Operation = &workflowv1.Operation{Error: new("no reachable replica")}
	}
	if state == workflowv1.State_STATE_DONE {
		w.Facts = workflow.Facts{recovery.FactNotWritable: workflow.Text("it is not open")}
	}
	var err error
	if workflow.Final(state) {
		err = b.Topo.AddFinishedWorkflow(t.Context(), w)
	} else {
		_, err = b.Topo.CreateWorkflow(t.Context(), w)
	}
	if err != nil {
		t.Fatal(err)
	}
}

const (
	stateRunning  = workflowv1.State_STATE_RUNNING
	stateDone     = workflowv1.State_STATE_DONE
	stateFailed   = workflowv1.State_STATE_FAILED
	stateDeclined = workflowv1.State_STATE_DECLINED
)

func TestListRecoveries(t *testing.T) {
	b := newOrchFixture(t, nil)
	b.put(t, "shop.a", "-80", stateDone, -3*time.Hour, -3*time.Hour+time.Second)
	b.put(t, "shop.b", "80-", stateFailed, -2*time.Hour, -2*time.Hour+time.Second)
	b.put(t, "shop.c", "-80", stateDeclined, -time.Hour, -time.Hour)
	b.put(t, "shop.d", "-80", stateRunning, -4*time.Hour, -time.Minute)
	other := &workflowv1.Workflow{
		Id: new("shop.move"), Kind: new("reshard"), State: stateDone.Enum(),
		Spec: packSpec(t, &orchv1.Scope{}), CreatedAt: timestamppb.New(b.now), UpdatedAt: timestamppb.New(b.now),
	}
	if err := b.Topo.AddFinishedWorkflow(t.Context(), other); err != nil {
		t.Fatal(err)
	}
	run := controlv1.RecoveryOutcome_RECOVERY_OUTCOME_RUN.Enum()
	tests := []struct {
		req  *controlv1.ListRecoveriesRequest
		want string
	}{
		{&controlv1.ListRecoveriesRequest{}, "shop.c shop.b shop.a shop.d"},
		{&controlv1.ListRecoveriesRequest{Keyspace: new("shop"), Shard: new("-80")},
			"shop.c shop.a shop.d"},
		{&controlv1.ListRecoveriesRequest{
			Keyspace: new("shop"), Since: timestamppb.New(b.now.Add(time.Hour)),
			Outcome: controlv1.RecoveryOutcome_RECOVERY_OUTCOME_DECLINED.Enum(),
		}, ""},
		{&controlv1.ListRecoveriesRequest{Since: timestamppb.New(b.now.Add(-150 * time.Minute))},
			"shop.c shop.b shop.d"},
		{&controlv1.ListRecoveriesRequest{Outcome: run}, "shop.b shop.a shop.d"},
		{&controlv1.ListRecoveriesRequest{Outcome: controlv1.RecoveryOutcome_RECOVERY_OUTCOME_DECLINED.Enum()},
			"shop.c"},
		{&controlv1.ListRecoveriesRequest{Action: new("rejoin")}, ""},
	}
	for _, tt := range tests {
		var got []string
		for _, r := range mustCall(t, b.ListRecoveries, tt.req).GetRecoveries() {
			got = append(got, r.GetId())
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%v: %v, want %s", tt.req, got, tt.want)
		}
	}
	wantErrorCode(t, 0, b.ListRecoveries, &controlv1.ListRecoveriesRequest{Shard: new("-80")})
	wantErrorCode(t, errcode.RecordMissing, b.ListRecoveries,
		&controlv1.ListRecoveriesRequest{Keyspace: new("other")})
	wantErrorCode(t, 0, b.ListRecoveries, &controlv1.ListRecoveriesRequest{Action: new("failover")})
	byID := map[string]*controlv1.Recovery{}
	for _, r := range mustCall(t, b.ListRecoveries, &controlv1.ListRecoveriesRequest{}).GetRecoveries() {
		byID[r.GetId()] = r
	}
	if r := byID["shop.c"]; r.GetReason() != "frozen by ann" || r.GetCause() != "primary_server_dead" ||
		r.Acknowledged != nil {
		t.Errorf("declined: %v", r)
	}
	if r := byID["shop.b"]; r.GetReason() != "no reachable replica" || r.Acknowledged == nil || r.GetAcknowledged() ||
		r.GetNode() != "c2" {
		t.Errorf("failed: %v", r)
	}
	if r := byID["shop.a"]; r.GetReason() != "it is not open" {
		t.Errorf("done, with a primary that is still read-only: %v", r)
	}
	if r := byID["shop.d"]; r.EndedAt != nil || r.Reason != nil {
		t.Errorf("running: %v", r)
	}
	shown := mustCall(t, b.GetRecovery, &controlv1.GetRecoveryRequest{Id: new("shop.b")})
	if shown.GetWorkflow().GetId() != "shop.b" || shown.GetRecovery().GetTerm() != 7 ||
		len(shown.GetStatements()) != 1 {
		t.Errorf("%v", shown)
	}
	wantErrorCode(t, errcode.RecordMissing, b.GetRecovery, &controlv1.GetRecoveryRequest{Id: new("shop.move")})
	wantErrorCode(t, errcode.RecordMissing, b.GetRecovery, &controlv1.GetRecoveryRequest{Id: new("shop.none")})
}

func TestAllowRecovery(t *testing.T) {
	b := newOrchFixture(t, nil)
	by := new("ann")
	shard := func(name string) *controlv1.AcknowledgeRecoveryRequest {
		return &controlv1.AcknowledgeRecoveryRequest{Keyspace: new("shop"), Shard: &name, By: by}
	}
	wantErrorCode(t, errcode.RefusedByState, b.AcknowledgeRecovery, shard("-80"))
	b.put(t, "shop.a", "-80", stateFailed, -2*time.Hour, -time.Hour)
	b.put(t, "shop.b", "-80", stateFailed, -time.Second, time.Second) // the writer's clock is ahead
	b.put(t, "shop.c", "80-", stateDone, -time.Hour, -time.Hour)
	wantErrorCode(t, errcode.RefusedByState, b.AcknowledgeRecovery, shard("80-"))
	wantErrorCode(t, errcode.RefusedByState, b.AcknowledgeRecovery,
		&controlv1.AcknowledgeRecoveryRequest{Id: new("shop.c"), By: by})
	wantErrorCode(t, errcode.RecordMissing, b.AcknowledgeRecovery,
		&controlv1.AcknowledgeRecoveryRequest{Id: new("shop.x"), By: by})
	wantErrorCode(t, errcode.RecordMissing, b.AcknowledgeRecovery, shard("c0-"))
	wantErrorCode(t, errcode.PolicyInvalid, b.AcknowledgeRecovery,
		&controlv1.AcknowledgeRecoveryRequest{Id: new("shop.a")})
	got := mustCall(t, b.AcknowledgeRecovery, &controlv1.AcknowledgeRecoveryRequest{Id: new("shop.a"), By: by})
	if len(got.GetRecoveries()) != 2 || got.GetAcknowledgement().GetShard() != "-80" ||
		got.GetAcknowledgement().GetBy() != "ann" {
		t.Errorf("%v", got)
	}
	for _, r := range mustCall(t, b.ListRecoveries,
		&controlv1.ListRecoveriesRequest{Keyspace: new("shop"), Shard: new("-80")}).GetRecoveries() {
		if !r.GetAcknowledged() {
			t.Errorf("%s is not acknowledged", r.GetId())
		}
	}
	wantErrorCode(t, errcode.RefusedByState, b.AcknowledgeRecovery, shard("-80"))
}

func TestModesAndMaintenance(t *testing.T) {
	b := newOrchFixture(t, nil)
	by, shop := new("ann"), &orchv1.Scope{Keyspace: new("shop")}
	shard := &orchv1.Scope{Keyspace: new("shop"), Shard: new("-80")}
	mustCall(t, b.SetMode, &controlv1.SetModeRequest{Scope: shop, Observe: new(true), By: by})
	mustCall(t, b.SetMode, &controlv1.SetModeRequest{Scope: shard, Observe: new(false), By: by})
	if got := mustCall(t, b.GetPolicy, &controlv1.GetPolicyRequest{}).GetModes(); len(got) != 2 ||
		!got[0].GetObserve() || got[1].GetObserve() {
		t.Errorf("modes %v", got)
	}
	if got := mustCall(t, b.SetMode, &controlv1.SetModeRequest{Scope: shop, By: by}).GetModes(); len(got) != 1 {
		t.Errorf("modes %v", got)
	}
	wantErrorCode(t, errcode.RecordMissing, b.SetMode,
		&controlv1.SetModeRequest{Scope: &orchv1.Scope{Keyspace: new("none")}, By: by})
	wantErrorCode(t, errcode.RecordMissing, b.SetMode, &controlv1.SetModeRequest{
		Scope: &orchv1.Scope{Keyspace: new("shop"), Shard: new("c0-")}, By: by,
	})

	start := func(s *orchv1.Scope, change func(*controlv1.StartMaintenanceRequest)) *controlv1.StartMaintenanceRequest {
		req := &controlv1.StartMaintenanceRequest{
			Scope: s, Duration: durationpb.New(time.Hour), Owner: by, Reason: new("disks"),
		}
		if change != nil {
			change(req)
		}
		return req
	}
	first := mustCall(t, b.StartMaintenance, start(shard, nil)).GetWindow()
	second := mustCall(t, b.StartMaintenance, start(nil, func(r *controlv1.StartMaintenanceRequest) {
		r.Duration, r.Until, r.Freeze = nil, timestamppb.New(b.now.Add(2*time.Hour)), new(true)
	})).GetWindow()
	if !first.GetUntil().AsTime().Equal(b.now.Add(time.Hour)) || first.GetFreeze() || !second.GetFreeze() ||
		first.GetId() == second.GetId() {
		t.Errorf("windows %v, %v", first, second)
	}
	wantErrorCode(t, 0, b.StartMaintenance,
		start(shop, func(r *controlv1.StartMaintenanceRequest) { r.Until = timestamppb.New(b.now.Add(time.Hour)) }))
	wantErrorCode(t, 0, b.StartMaintenance,
		start(shop, func(r *controlv1.StartMaintenanceRequest) { r.Duration = nil }))
	wantErrorCode(t, errcode.PolicyInvalid, b.StartMaintenance,
		start(shop, func(r *controlv1.StartMaintenanceRequest) { r.Reason = nil }))
	wantErrorCode(t, errcode.PolicyInvalid, b.StartMaintenance,
		start(shop, func(r *controlv1.StartMaintenanceRequest) { r.Duration = durationpb.New(1000 * time.Hour) }))
	wantErrorCode(t, errcode.RecordMissing, b.EndMaintenance,
		&controlv1.EndMaintenanceRequest{Id: new("m0"), By: by})
	b.now = b.now.Add(90 * time.Minute)
	if got := mustCall(t, b.GetPolicy, &controlv1.GetPolicyRequest{}).GetWindows(); len(got) != 1 ||
		got[0].GetId() != second.GetId() {
		t.Errorf("an expired window is listed: %v", got)
	}
	mustCall(t, b.EndMaintenance, &controlv1.EndMaintenanceRequest{Id: second.Id, By: by})
	if p, _, err := b.Topo.Policy(t.Context()); err != nil || len(p.GetWindows()) != 0 {
		t.Errorf("an expired window is still stored: %v %v", p.GetWindows(), err)
	}
}

func TestListFindings(t *testing.T) {
	at := time.Date(2026, 11, 21, 11, 59, 59, 0, time.UTC)
	decided := decision.Decided{
		Finding: analysis.Finding{
			Code: "primary_server_dead", Scope: analysis.ShardScope, Tablet: "zone1-101", Description: "it is dead",
			Status: analysis.Repair, Reason: "confirmed", Action: analysis.EmergencyReparent,
			Facts: []analysis.UsedFact{
				{
					Subject: "zone1-101", Name: "server.running", Text: "false (zone1-101 at ...)", Known: true,
					Value: "false", Source: "zone1-101", At: at,
				},
				{Subject: "zone1-102", Name: "replication.receiver", Text: "unknown: never reported"},
			},
		},
		Since: at, Decision: recovery.Decision{Reason: "frozen by ann", Until: at.Add(time.Hour)},
	}
	tabletFinding := decided
	tabletFinding.Code, tabletFinding.Scope, tabletFinding.Action, tabletFinding.Since, tabletFinding.Status =
		"host_paused", analysis.TabletScope, analysis.NoRecovery, time.Time{}, analysis.Observed
	b := newOrchFixture(t, fakeAnalyses{
		"shop/-80": {
			At: at, NotOwnerReason: "c2 acts", Findings: []decision.Decided{decided, tabletFinding},
			Input: decision.Input{History: recovery.History{Running: fact.Known("", at, "topology")}},
		},
	})
	got := mustCall(t, b.ListFindings, &controlv1.ListFindingsRequest{})
	if got.GetNode() != "c1" || len(got.GetShards()) != 2 || got.GetShards()[0].GetShard() != "-80" {
		t.Fatalf("%v", got)
	}
	s, fresh := got.GetShards()[0], got.GetShards()[1]
	if fresh.AnalyzedAt != nil || fresh.Running != nil || len(fresh.GetFindings()) != 0 {
		t.Errorf("shard that was never analyzed: %v", fresh)
	}
	if s.GetStandbyReason() != "c2 acts" || s.Running == nil || s.GetRunning() != "" || len(s.GetFindings()) != 2 {
		t.Errorf("%v", s)
	}
	f, other := s.GetFindings()[0], s.GetFindings()[1]
	if f.Tablet != nil || f.GetStatus() != controlv1.FindingStatus_FINDING_STATUS_REPAIR || f.GetStarts() ||
		f.GetBlockedReason() != "frozen by ann" || f.GetAction() != "emergency_reparent" || f.GetUntil() == nil {
		t.Errorf("%v", f)
	}
	if other.GetTablet() != "zone1-101" || other.Action != nil || other.Since != nil ||
		other.GetStatus() != controlv1.FindingStatus_FINDING_STATUS_OBSERVED {
		t.Errorf("%v", other)
	}
	if a, u := f.GetFacts()[0], f.GetFacts()[1]; a.GetValue() != "false" || a.GetSource() != "zone1-101" ||
		a.At == nil || u.Value != nil || u.At != nil || u.GetKnown() {
		t.Errorf("facts %v, %v", a, u)
	}
	if one := mustCall(t, b.ListFindings, &controlv1.ListFindingsRequest{
		Keyspace: new("shop"), Shard: new("80-"),
	}); len(one.GetShards()) != 1 {
		t.Errorf("%v", one)
	}
	wantErrorCode(t, errcode.RecordMissing, b.ListFindings,
		&controlv1.ListFindingsRequest{Keyspace: new("none")})
	wantErrorCode(t, errcode.RefusedByState, newOrchFixture(t, nil).ListFindings, &controlv1.ListFindingsRequest{})
}
