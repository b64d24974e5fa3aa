package cli

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

var noon = time.Date(2026, 11, 21, 12, 0, 0, 0, time.UTC)

// fakeOrchestrator records the last request and returns fixed responses.
type fakeOrchestrator struct {
	controlv1connect.UnimplementedOrchestratorServiceHandler
	mu          sync.Mutex // top sends concurrent requests
	lastRequest proto.Message
}

func respond[Res any](f *fakeOrchestrator, req proto.Message, res *Res) (*connect.Response[Res], error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lastRequest = req
	return connect.NewResponse(res), nil
}

func sampleRecoveries() []*controlv1.Recovery {
	return []*controlv1.Recovery{
		{
			Id: new("shop.rejoin-2"), Action: new("rejoin"), Keyspace: new("shop"),
			Shard: new("-80"), Tablet: new("zone1-101"), Cause: new("errant_transactions"),
			Term: proto.Uint64(8), State: workflowv1.State_STATE_DECLINED.Enum(), BeganAt: timestamppb.New(noon),
			EndedAt: timestamppb.New(noon.Add(time.Hour)), DeclineCount: proto.Uint32(3),
			Reason: new("keyspace shop is in observe mode (set by ann)"),
		},
		{
			Id: new("shop.emergency-reparent-1"), Action: new("emergency_reparent"),
			Title: new("replace the primary of shop/-80"), Keyspace: new("shop"),
			Shard: new("-80"), Cause: new("primary_server_dead"),
			Term: proto.Uint64(7), State: workflowv1.State_STATE_FAILED.Enum(), BeganAt: timestamppb.New(noon),
			EndedAt: timestamppb.New(noon.Add(1500 * time.Millisecond)),
			Reason:  new("no reachable replica"), CreatedBy: new("orchestrator on c1"),
			Node: new("c1"), Acknowledged: new(true),
		},
	}
}

func (f *fakeOrchestrator) ListRecoveries(
	_ context.Context, r *connect.Request[controlv1.ListRecoveriesRequest],
) (*connect.Response[controlv1.ListRecoveriesResponse], error) {
	return respond(f, r.Msg, &controlv1.ListRecoveriesResponse{Recoveries: sampleRecoveries()})
}

func (f *fakeOrchestrator) GetRecovery(
	_ context.Context, r *connect.Request[controlv1.GetRecoveryRequest],
) (*connect.Response[controlv1.GetRecoveryResponse], error) {
	w := sampleWorkflow(workflowv1.State_STATE_FAILED, workflowv1.StepState_STEP_STATE_DONE)
	return respond(f, r.Msg, &controlv1.GetRecoveryResponse{
		Recovery: sampleRecoveries()[1], Workflow: w, Statements: []string{"zone1-102 is reachable"},
	})
}

func (f *fakeOrchestrator) AcknowledgeRecovery(
	_ context.Context, r *connect.Request[controlv1.AcknowledgeRecoveryRequest],
) (*connect.Response[controlv1.AcknowledgeRecoveryResponse], error) {
	c := &orchv1.Acknowledgement{Keyspace: new("shop"), Shard: new("-80")}
	return respond(f, r.Msg, &controlv1.AcknowledgeRecoveryResponse{
		Acknowledgement: c, Recoveries: sampleRecoveries()[1:],
	})
}

func (f *fakeOrchestrator) ListFindings(
	_ context.Context, r *connect.Request[controlv1.ListFindingsRequest],
) (*connect.Response[controlv1.ListFindingsResponse], error) {
	s := &controlv1.ShardFindings{
		Keyspace: new("shop"), Shard: new("-80"), AnalyzedAt: timestamppb.New(noon),
		StandbyReason: new("owned by c2"), Running: new("shop.set-type-1"),
		Findings: []*controlv1.ShardFinding{
			{
				Code:        new("primary_server_dead"),
				Description: new("the agent reports that its server is not running"),
				Status:      controlv1.FindingStatus_FINDING_STATUS_SUPPRESSED.Enum(),
				Reason:      new("a failover is running"),
				Action:      new("emergency_reparent"), BlockedReason: new("a failover is running"),
				Starts: new(false),
				Facts: []*controlv1.UsedFact{
					{
						Subject: new("zone1-101"), Name: new("server.running"),
						Known: new(true), Text: new("false (zone1-101 at 12:00:00.000)"),
					},
					{
						Subject: new("zone1-102"), Name: new("replication.silent_for"),
						Known: new(false), Text: new("unknown: never reported (zone1-102)"),
					},
				},
			},
			{
				Code: new("type_mismatch"), Tablet: new("zone1-103"),
				Description: new("the type is incorrect"),
				Status:      controlv1.FindingStatus_FINDING_STATUS_REPAIR.Enum(), Reason: new("confirmed"),
				Action: new("set_type"), BlockedReason: new("shard shop/-80 is frozen"),
				Starts: new(false),
			},
			{
				Code: new("stale_primary"), Tablet: new("zone1-103"),
				Description: new("the primary term is old"),
				Status:      controlv1.FindingStatus_FINDING_STATUS_UNKNOWN.Enum(),
				Reason:      new("facts are missing: zone1-103 fenced"), Facts: []*controlv1.UsedFact{
					{
						Subject: new("zone1-103"), Name: new("fenced"), Known: new(false),
						Text: new("unknown: unreachable: connection refused"),
					},
				},
			},
		},
	}
	healthy := &controlv1.ShardFindings{
		Keyspace: new("shop"), Shard: new("80-"), AnalyzedAt: timestamppb.New(noon),
	}
	return respond(f, r.Msg, &controlv1.ListFindingsResponse{
		Node: new("c1"), Shards: []*controlv1.ShardFindings{s, healthy},
	})
}

func samplePolicy() (modes []*orchv1.Mode, windows []*orchv1.Window) {
	shop := &orchv1.Scope{Keyspace: new("shop")}
	return []*orchv1.Mode{{Scope: shop, Observe: new(true), By: new("ann"), At: timestamppb.New(noon)}},
		[]*orchv1.Window{
			{
				Id: new("m1"), Scope: shop, Freeze: new(true), Owner: new("ann"),
				Reason: new("new disks"), From: timestamppb.New(noon),
				Until: timestamppb.New(noon.Add(time.Hour)),
			},
		}
}

func (f *fakeOrchestrator) GetPolicy(
	_ context.Context, r *connect.Request[controlv1.GetPolicyRequest],
) (*connect.Response[controlv1.GetPolicyResponse], error) {
	modes, windows := samplePolicy()
	return respond(f, r.Msg, &controlv1.GetPolicyResponse{Modes: modes, Windows: windows})
}

func (f *fakeOrchestrator) SetMode(
	_ context.Context, r *connect.Request[controlv1.SetModeRequest],
) (*connect.Response[controlv1.SetModeResponse], error) {
	return respond(f, r.Msg, &controlv1.SetModeResponse{})
}

func (f *fakeOrchestrator) StartMaintenance(
	_ context.Context, r *connect.Request[controlv1.StartMaintenanceRequest],
) (*connect.Response[controlv1.StartMaintenanceResponse], error) {
	_, windows := samplePolicy()
	return respond(f, r.Msg, &controlv1.StartMaintenanceResponse{Window: windows[0]})
}

func (f *fakeOrchestrator) EndMaintenance(
	_ context.Context, r *connect.Request[controlv1.EndMaintenanceRequest],
) (*connect.Response[controlv1.EndMaintenanceResponse], error) {
	_, windows := samplePolicy()
	return respond(f, r.Msg, &controlv1.EndMaintenanceResponse{Window: windows[0]})
}

// serve runs a fake control node until the test ends and returns its address.
func serve(t *testing.T, f *fakeOrchestrator) string {
	t.Helper()
	mux := http.NewServeMux()
	mux.Handle(controlv1connect.NewOrchestratorServiceHandler(f))
	srv := httptest.NewServer(mux)
	t.Cleanup(srv.Close)
	return strings.TrimPrefix(srv.URL, "http://")
}

func TestOrchestratorOutput(t *testing.T) {
	addr := serve(t, new(fakeOrchestrator))
	tests := []struct{ args, want string }{
		{"orchestrator recovery list", `
RECOVERY                   SHARD     CAUSE                ACTION                TABLET     STATE                 STARTED                 TOOK  OUTAGE  REASON
shop.rejoin-2              shop/-80  errant_transactions  rejoin              zone1-101  declined              2026-11-21T12:00:00Z  -     -       keyspace shop is in observe mode (set by ann) (3 times, last seen 2026-11-21T13:00:00Z)
shop.emergency-reparent-1  shop/-80  primary_server_dead  emergency_reparent  -          failed, acknowledged  2026-11-21T12:00:00Z  1.5s  -       no reachable replica
`},
		{"orchestrator recovery show shop.emergency-reparent-1", `
recovery    shop.emergency-reparent-1
title       replace the primary of shop/-80
shard       shop/-80, term 7
cause       primary_server_dead
action      emergency_reparent
state       failed; acknowledged
reason      no reachable replica
started     2026-11-21T12:00:00Z by orchestrator on c1
took        1.5s
node        c1

shop/-80: replaced (dead_primary)
FACT      SOURCE     AT            VALUE
receiver  zone1-102  15:00:00.000  stopped
unknown: zone1-103: never reported
rejected alternative: waiting: both replicas agree

STEP         STATE  ATTEMPTS  TOOK  DESCRIPTION           ERROR
copy         done   1         1.5s  tables on the targets  -
  zone1-101  -      -         1s    create t              -
`},
		{"orchestrator recovery acknowledge shop/-80",
			"\nrecoveries of shop/-80 are allowed again; acknowledged 1 failure\n"},
		{"orchestrator mode", `
SCOPE    MODE     BY   SINCE
cluster  act      -    -
shop     observe  ann  2026-11-21T12:00:00Z
`},
		{"orchestrator mode observe shop/-80", "\nshop/-80: observe\n"},
		{"orchestrator analyse shop", `
shop/-80: 2 findings, plus 1 unknown
  this node only observes: owned by c2
  in progress: shop.set-type-1

  primary_server_dead, the shard: the agent reports that its server is not running
    suppressed: a failover is running
    emergency_reparent not started
      zone1-102 replication.silent_for: unknown: never reported (zone1-102)
      zone1-101 server.running: false (zone1-101 at 12:00:00.000)

  type_mismatch, zone1-103: the type is incorrect
    repair: confirmed
    set_type not started: shard shop/-80 is frozen

  unknown, no action taken: facts about zone1-103 are missing (unreachable: connection refused)
    stale_primary

shop/80-: no problems found

2 shards, as seen by c1
`},
		{"orchestrator maintenance list", `
ID  SCOPE  TYPE    FROM                  UNTIL                 OWNER  REASON
m1  shop   freeze  2026-11-21T12:00:00Z  2026-11-21T13:00:00Z  ann    new disks
`},
		{"orchestrator maintenance start shop --freeze --for 1h --reason disks",
			"\nfreeze of shop is active until 2026-11-21T13:00:00Z; end it early with " +
				"`pelorus orchestrator maintenance end m1`\n"},
		{"orchestrator maintenance end m1", "\nfreeze of shop has ended\n"},
	}
	for _, tt := range tests {
		code, out, errOut := runAgainst(t.Context(), t, addr, strings.Fields(tt.args)...)
		if d := cmp.Diff(squeeze(tt.want), squeeze("\n"+out)); code != 0 || d != "" {
			t.Errorf("%s: exit code %d, %s\n%s", tt.args, code, errOut, d)
		}
		code, out, _ = runAgainst(t.Context(), t, addr, append(strings.Fields(tt.args), "--json")...)
		var doc map[string]any
		if err := json.Unmarshal([]byte(out), &doc); code != 0 || err != nil {
			t.Errorf("%s --json: exit code %d, %v in %s", tt.args, code, err, out)
		}
	}
}

// squeeze collapses runs of spaces within lines, because column widths are not part of the
// contract.
func squeeze(s string) string {
	lines := strings.Split(s, "\n")
	for i, l := range lines {
		indent := l[:len(l)-len(strings.TrimLeft(l, " "))]
		lines[i] = indent + strings.Join(strings.Fields(l), " ")
	}
	return strings.Join(lines, "\n")
}

func TestOrchestratorRequests(t *testing.T) {
	t.Setenv("USER", "ann")
	shop, shard := new("shop"), new("-80")
	tests := []struct {
		args string
		want proto.Message
	}{
		{"orchestrator recovery list --keyspace shop --shard -80 --since 2026-11-21T12:00:00Z --declined --action " +
			"rejoin",
			&controlv1.ListRecoveriesRequest{
				Keyspace: shop, Shard: shard, Since: timestamppb.New(noon), Action: new("rejoin"),
				Outcome: controlv1.RecoveryOutcome_RECOVERY_OUTCOME_DECLINED.Enum()}},
		{"orchestrator recovery list shop/-80 --run", &controlv1.ListRecoveriesRequest{
			Keyspace: shop, Shard: shard, Outcome: controlv1.RecoveryOutcome_RECOVERY_OUTCOME_RUN.Enum(),
		}},
		{"orchestrator recovery list", &controlv1.ListRecoveriesRequest{}},
		{"orchestrator recovery acknowledge shop.x", &controlv1.AcknowledgeRecoveryRequest{
			Id: new("shop.x"), By: new("ann"),
		}},
		{"orchestrator recovery acknowledge shop/-80", &controlv1.AcknowledgeRecoveryRequest{
			Keyspace: shop, Shard: shard, By: new("ann"),
		}},
		{"orchestrator mode observe", &controlv1.SetModeRequest{
			Scope: &orchv1.Scope{}, Observe: new(true), By: new("ann"),
		}},
		{"orchestrator mode act shop", &controlv1.SetModeRequest{
			Scope: &orchv1.Scope{Keyspace: shop}, Observe: new(false), By: new("ann"),
		}},
		{"orchestrator mode inherit --keyspace shop --shard -80",
			&controlv1.SetModeRequest{Scope: &orchv1.Scope{Keyspace: shop, Shard: shard}, By: new("ann")}},
		{"orchestrator analyse", &controlv1.ListFindingsRequest{}},
		{"orchestrator maintenance start shop --for 90m --reason disks", &controlv1.StartMaintenanceRequest{
			Scope: &orchv1.Scope{Keyspace: shop}, Duration: durationpb.New(90 * time.Minute), Freeze: new(false),
			Owner: new("ann"), Reason: new("disks")}},
		{"orchestrator maintenance start --until 2026-11-21T12:00:00Z --owner bob --freeze",
			&controlv1.StartMaintenanceRequest{
				Scope: &orchv1.Scope{}, Until: timestamppb.New(noon), Freeze: new(true),
				Owner:  new("bob"),
				Reason: new("")}},
		{"orchestrator maintenance end m1",
			&controlv1.EndMaintenanceRequest{Id: new("m1"), By: new("ann")}},
	}
	for _, tt := range tests {
		f := new(fakeOrchestrator)
		if code, _, errOut := runAgainst(t.Context(), t, serve(t, f), strings.Fields(tt.args)...); code != 0 {
			t.Errorf("%s: exit code %d, %s", tt.args, code, errOut)
		}
		if !proto.Equal(f.lastRequest, tt.want) {
			t.Errorf("%s sent %s, want %s", tt.args, protojson.Format(f.lastRequest), protojson.Format(tt.want))
		}
	}
}

func TestOrchestratorUsageErrors(t *testing.T) {
	for _, args := range []string{
		"orchestrator recovery list a b", "orchestrator recovery list shop/",
		"orchestrator recovery list shop --keyspace shop", "orchestrator recovery list --shard -80",
		"orchestrator recovery list --since yesterday", "orchestrator recovery list --run --declined",
		"orchestrator recovery show", "orchestrator recovery acknowledge", "orchestrator recovery acknowledge /x",
		"orchestrator mode loud",
		"orchestrator mode observe a b", "orchestrator mode --keyspace shop", "orchestrator analyse /",
		"orchestrator maintenance start --reason x",
		"orchestrator maintenance start --reason x --for 1h --until 2026-11-21T12:00:00Z",
		"orchestrator maintenance start --until soon", "orchestrator maintenance end",
	} {
		f := new(fakeOrchestrator)
		code, out, errOut := runAgainst(t.Context(), t, serve(t, f), strings.Fields(args)...)
		if code != exitUsage || out != "" || f.lastRequest != nil {
			t.Errorf("%s: exit code %d, output %q, error output %q", args, code, out, errOut)
		}
	}
}
