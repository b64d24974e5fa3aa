package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
)

// statusAt returns the status of two shards. The first has a primary at the given GTID position and
// replicas with known lag. The second has one replica with unknown lag.
func statusAt(at time.Time, flavor, executed string) *controlv1.GetStatusResponse {
	tablet := func(alias string, typ topov1.TabletType, st *tabletv1.FullStatus) *controlv1.TabletStatus {
		st.TakenAt = timestamppb.New(at)
		return &controlv1.TabletStatus{
			Tablet: &topov1.Tablet{
				Alias: &alias, Keyspace: new("shop"), Shard: new("-80"), Type: &typ,
			}, Status: st, Health: controlv1.Health_HEALTH_OK.Enum(),
		}
	}
	replica := topov1.TabletType_TABLET_TYPE_REPLICA
	return &controlv1.GetStatusResponse{
		TakenAt: timestamppb.New(at), Keyspaces: []*controlv1.KeyspaceStatus{
			{Name: new("shop"), Shards: []*controlv1.ShardStatus{
				{
					Keyspace: new("shop"), Name: new("-80"),
					Health: controlv1.Health_HEALTH_DEGRADED.Enum(),
					Shard:  &topov1.Shard{Term: proto.Uint64(7), Primary: new("zone1-101")},
					Tablets: []*controlv1.TabletStatus{
						tablet("zone1-101", topov1.TabletType_TABLET_TYPE_PRIMARY, &tabletv1.FullStatus{
							Server: &tabletv1.ServerStatus{
								Flavor: &flavor, Executed: &executed, ThreadsRunning: proto.Uint32(3),
							},
						}),
						tablet("zone1-102", replica, &tabletv1.FullStatus{
							Lag: &tabletv1.LagStatus{HeartbeatLag: durationpb.New(1200 * time.Millisecond)},
						}),
						tablet("zone1-103", replica, &tabletv1.FullStatus{
							Lag: &tabletv1.LagStatus{SecondsBehind: proto.Uint64(2)},
						}),
					},
				},
				{
					Keyspace: new("shop"), Name: new("80-"),
					Health: controlv1.Health_HEALTH_UNKNOWN.Enum(), Shard: &topov1.Shard{Term: proto.Uint64(0)},
					Tablets: []*controlv1.TabletStatus{tablet("zone1-201", replica, &tabletv1.FullStatus{})},
				},
			}},
		},
	}
}

func sampleSnapshot(at time.Time, flavor, executed string) *topSnapshot {
	modes, windows := samplePolicy()
	f := new(fakeOrchestrator)
	findings, _ := f.ListFindings(context.Background(), connect.NewRequest(&controlv1.ListFindingsRequest{}))
	w := sampleWorkflow(workflowv1.State_STATE_WAITING, workflowv1.StepState_STEP_STATE_BEGUN)
	w.CreatedAt, w.WaitingFor = timestamppb.New(at.Add(-90*time.Second)), new("the disk is full")
	return &topSnapshot{
		scope: new(orchv1.Scope), at: at, status: statusAt(at, flavor, executed), findings: findings.Msg,
		policy:    &controlv1.GetPolicyResponse{Modes: modes, Windows: windows},
		workflows: &controlv1.ListWorkflowsResponse{Workflows: []*workflowv1.Workflow{w}},
	}
}

func TestTopView(t *testing.T) {
	before := sampleSnapshot(noon, "mariadb", "0-1-1000")
	got := strings.Join(sampleSnapshot(noon.Add(2*time.Second), "mariadb", "0-1-1300,1-1-100").lines(before), "\n")
	want := `pelorus 2026-11-21 12:00:02 2 shards 1 degraded 1 unknown (as seen by c1)
observe mode: shop (by ann)
freeze: shop until 2026-11-21T13:00:00Z (ann: new disks)

SHARD HEALTH PRIMARY TERM REPLICAS LAG COMMITS/S THREADS FINDINGS RECOVERY
shop/-80 degraded zone1-101 7 2/2 2.0s 200 3 2 + 1 unknown shop.set-type-1
shop/80- unknown - 0 1/1 unknown - unknown 0 -

SHARD TABLET FINDING DESCRIPTION NEXT
shop/-80 - primary_server_dead the agent reports that its server is not running a failover is running
shop/-80 zone1-103 type_mismatch the type is incorrect shard shop/-80 is frozen

WORKFLOW KIND STATE AGE REASON
shop.move restore waiting for an operator 1m30s the disk is full`
	if d := cmp.Diff(want, squeeze(got)); d != "" {
		t.Error(d)
	}
	uuid := "3e11fa47-71ca-11e1-9e33-c80aa9429562:"
	if got := sampleSnapshot(noon.Add(time.Second), "mysql", uuid+"1-150").lines(sampleSnapshot(noon, "mysql",
		uuid+"1-100")); !strings.Contains(strings.Join(got, "\n"), " 50 ") {
		t.Errorf("rate of MySQL:\n%s", strings.Join(got, "\n"))
	}
	partial := sampleSnapshot(noon, "mariadb", "0-1-1000")
	partial.findings, partial.policy, partial.workflows, partial.missing = nil, nil, nil, "unavailable"
	if got := strings.Join(partial.lines(nil), "\n"); !strings.Contains(got, "unavailable") ||
		!strings.Contains(squeeze(got), "3 unknown unknown") {
		t.Errorf("output with only the status:\n%s", got)
	}
}

// TestTopScreen checks truncation on a small terminal and the display when the control node is
// unreachable.
func TestTopScreen(t *testing.T) {
	var out bytes.Buffer
	top := &topRunner{app: &app{Out: &out}, last: sampleSnapshot(noon, "mariadb", "0-1-1")}
	long := sampleSnapshot(noon, "mariadb", "0-1-1")
	for i := range 60 {
		w := proto.Clone(long.workflows.Workflows[0]).(*workflowv1.Workflow)
		w.Id = new(fmt.Sprintf("shop.w%d", i))
		long.workflows.Workflows = append(long.workflows.Workflows, w)
	}
	if err := top.show(long, nil, true); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimPrefix(out.String(), cursorHome), "\r\n")
	if len(lines) != 40 || !strings.HasPrefix(lines[39], "... and ") ||
		!strings.HasSuffix(out.String(), eraseLine+eraseBelow) {
		t.Errorf("%d lines, the last %q", len(lines), lines[len(lines)-1])
	}
	for _, l := range lines {
		if n := len([]rune(strings.TrimSuffix(strings.TrimSuffix(l, eraseBelow), eraseLine))); n > 120 {
			t.Errorf("%d characters in %q", n, l)
		}
	}
	out.Reset()
	if err := top.show(nil, errors.New("gone"), true); err != nil || !strings.Contains(out.String(),
		"pelorus: gone; showing data from 12:00:00") || !strings.Contains(out.String(), "zone1-101") {
		t.Errorf("%v: %s", err, out.String())
	}
	out.Reset()
	if err := top.show(nil, errors.New("gone"), false); err != nil || out.String() != "pelorus: gone\n\n" {
		t.Errorf("%v: %q", err, out.String())
	}
}

// fakeCluster counts status calls and advances its GTID position by 100 transactions per call.
type fakeCluster struct {
	controlv1connect.UnimplementedClusterServiceHandler
	calls atomic.Int64
	after func(n int64)
}

func (f *fakeCluster) GetStatus(
	context.Context, *connect.Request[controlv1.GetStatusRequest],
) (*connect.Response[controlv1.GetStatusResponse], error) {
	n := f.calls.Add(1)
	if f.after != nil {
		f.after(n)
	}
	return connect.NewResponse(statusAt(noon.Add(time.Duration(n)*time.Second), "mariadb",
		fmt.Sprintf("0-1-%d", 100*n))), nil
}

func TestTopCommand(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cluster := new(fakeCluster)
	mux := http.NewServeMux()
	mux.Handle(controlv1connect.NewClusterServiceHandler(cluster))
	mux.Handle(controlv1connect.NewOrchestratorServiceHandler(new(fakeOrchestrator)))
	mux.Handle(controlv1connect.NewWorkflowServiceHandler(&fakeWorkflows{}))
	srv := httptest.NewServer(mux)
	defer srv.Close()
	addr := strings.TrimPrefix(srv.URL, "http://")

	code, out, errOut := runAgainst(ctx, t, addr, "cluster", "top", "--once", "shop/-80")
	if code != 0 || !strings.Contains(out, "shop/-80  degraded  zone1-101") || strings.Contains(out, "80-  unknown") {
		t.Errorf("exit code %d, %s\n%s", code, errOut, out)
	}
	code, out, _ = runAgainst(ctx, t, addr, "cluster", "top", "--json")
	var doc map[string]map[string]any
	if err := json.Unmarshal([]byte(out), &doc); code != 0 || err != nil || doc["status"]["keyspaces"] == nil ||
		doc["findings"]["node"] != "c1" || doc["policy"]["windows"] == nil {
		t.Errorf("exit code %d, %v\n%s", code, err, out)
	}
	cluster.after = func(n int64) {
		if n == 5 {
			cancel() // simulate Ctrl-C
		}
	}
	code, out, errOut = runAgainst(ctx, t, addr, "cluster", "top", "--interval", "100ms")
	if code != 0 || strings.Count(out, "SHARD") != 4 || !strings.Contains(squeeze(out), "2.0s 100 3") ||
		strings.Contains(out, "\x1b") {
		t.Errorf("exit code %d, %s\n%s", code, errOut, out)
	}
	if code, _, _ := runAgainst(t.Context(), t, addr, "cluster", "top", "--interval", "1ms"); code != exitUsage {
		t.Errorf("exit code %d of an interval that is too short", code)
	}
}
