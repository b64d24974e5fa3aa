package console

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/control/web"
	"github.com/pelorusdb/pelorus/internal/security/access"
	"github.com/pelorusdb/pelorus/internal/security/access/accesstest"
)

const fakeShards = 1000

// TestThousandShards measures the browser only: the API is a fake. Run it with -v for the timings.
func TestThousandShards(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runScenario(t, "thousandShards", startFake(t), nil)
}

// TestRareStates shows states that are hard to reach on a real cluster.
func TestRareStates(t *testing.T) {
	testenv.Require(t, testenv.Full)
	runScenario(t, "rareStates", startFake(t), nil)
	runScenario(t, "failedRollout", startFake(t), nil)
}

func TestSingleSignOn(t *testing.T) {
	testenv.Require(t, testenv.Full)
	issuer := accesstest.NewIssuer(t)
	mux := http.NewServeMux()
	web.Register(mux)
	access.NewLogin(nil, issuer.Tokens, nil).Register(mux)
	const session = controlv1connect.ConsoleServiceGetSessionProcedure
	mux.Handle(session, connect.NewUnaryHandlerSimple(session,
		func(ctx context.Context, _ *emptypb.Empty) (*controlv1.GetSessionResponse, error) {
			caller := access.Caller(ctx)
			return &controlv1.GetSessionResponse{Name: &caller.Name, Role: new(string(caller.Role))}, nil
		}))
	srv := httptest.NewServer(access.NewGuard(nil, access.ControlRules(), issuer.Tokens, nil).Wrap(mux))
	defer srv.Close()
	runScenario(t, "singleSignOn", srv.URL, func(words []string) string {
		if words[0] == "confirm" {
			issuer.Confirm(strings.Join(words[1:], ""))
		}
		return fmt.Sprint(issuer.Issued())
	})
}

// startFake serves the real console with a fake API, and returns its URL. Other calls fail.
func startFake(t *testing.T) string {
	mux := http.NewServeMux()
	web.Register(mux)
	var polls atomic.Int64
	serve(mux, controlv1connect.ConsoleServiceGetSessionProcedure, func() *controlv1.GetSessionResponse {
		return &controlv1.GetSessionResponse{Node: new("FAKE API with simulated shards")}
	})
	serve(mux, controlv1connect.ConsoleServiceGetClusterMapProcedure, func() *controlv1.GetClusterMapResponse {
		return fakeMap(int(polls.Add(1)))
	})
	serve(mux, controlv1connect.ConsoleServiceGetSizesProcedure, func() *controlv1.GetSizesResponse {
		resp := new(controlv1.GetSizesResponse)
		for i := range fakeShards {
			resp.Shards = append(resp.Shards, &controlv1.ShardSize{
				Keyspace: new("fake"), Shard: shardName(i), Bytes: new(uint64(100+i*37%90) << 30),
			})
		}
		return resp
	})
	serve(mux, controlv1connect.QueryServiceGetTrafficProcedure, func() *controlv1.GetTrafficResponse {
		resp := &controlv1.GetTrafficResponse{Gateways: &controlv1.GatewayCoverage{Answered: []string{"fake"}}}
		for i := range fakeShards {
			resp.Shards = append(resp.Shards, &controlv1.ShardLoad{
				Keyspace: new("fake"), Shard: shardName(i),
				QueriesPerSecond: new(float64((i*i + 97*int(polls.Load())) % 4001)),
			})
		}
		return resp
	})
	serve(mux, controlv1connect.BackupServiceListBackupsProcedure, fakeBackups)
	serve(mux, controlv1connect.SpecServiceGetSpecProcedure, fakeSpec)
	srv := httptest.NewServer(mux)
	t.Cleanup(srv.Close)
	return srv.URL
}

// serve answers a procedure without looking at the request.
func serve[Resp any](mux *http.ServeMux, procedure string, respond func() *Resp) {
	mux.Handle(procedure, connect.NewUnaryHandlerSimple(procedure,
		func(context.Context, *emptypb.Empty) (*Resp, error) { return respond(), nil }))
}

func shardName(i int) *string {
	bound := func(n int) string {
		if n%fakeShards == 0 {
			return ""
		}
		return fmt.Sprintf("%04x", n<<16/fakeShards)
	}
	return new(bound(i) + "-" + bound(i+1))
}

// fakeMap returns shards of three tablets, whose lag changes with each poll. Shard 1 is down, shard
// 2 is unknown, and every 150th is degraded.
func fakeMap(poll int) *controlv1.GetClusterMapResponse {
	keyspace := &controlv1.KeyspaceSummary{Name: new("fake")}
	for i := range fakeShards {
		shard := &controlv1.ShardSummary{
			Name: shardName(i), Health: controlv1.Health_HEALTH_OK.Enum(), Serving: new(true),
			Primary: new(fmt.Sprintf("fake-%d-a", i)),
		}
		for _, suffix := range "abc" {
			shard.Tablets = append(shard.Tablets, &controlv1.TabletSummary{
				Alias: new(fmt.Sprintf("fake-%d-%c", i, suffix)), Health: shard.Health,
				Type: topov1.TabletType_TABLET_TYPE_REPLICA.Enum(), Source: shard.Primary,
				Replicating: new(true), Lag: durationpb.New(time.Duration((i+poll*31)%900) * time.Millisecond),
			})
		}
		primary, replica := shard.Tablets[0], shard.Tablets[2]
		primary.Type, primary.Source, primary.Lag = topov1.TabletType_TABLET_TYPE_PRIMARY.Enum(), new(""), nil
		switch {
		case i == 1:
			shard.Health, shard.Reasons = controlv1.Health_HEALTH_DOWN.Enum(), []string{"the primary is dead"}
			primary.Health = shard.Health
		case i == 2:
			shard.Health, shard.Reasons = controlv1.Health_HEALTH_UNKNOWN.Enum(), []string{"there is no report"}
			for _, t := range shard.Tablets {
				t.Health, t.Source, t.Replicating, t.Lag = shard.Health, nil, nil, nil
			}
		case i%150 == 3:
			shard.Health, shard.Reasons = controlv1.Health_HEALTH_DEGRADED.Enum(), []string{"a replica has stopped"}
			replica.Health, replica.Replicating, replica.Lag = shard.Health, new(false), nil
		}
		keyspace.Shards = append(keyspace.Shards, shard)
	}
	return &controlv1.GetClusterMapResponse{Keyspaces: []*controlv1.KeyspaceSummary{keyspace}}
}

// fakeBackups has a gap in its restorable time, and a backup with each result of verification.
func fakeBackups() *controlv1.ListBackupsResponse {
	ago := func(hours time.Duration) *timestamppb.Timestamp {
		return timestamppb.New(time.Now().Add(-hours * time.Hour))
	}
	state := &controlv1.KeyspaceBackups{
		Keyspace: new("fake"), Schedule: &topov1.BackupSchedule{When: new("@daily")},
		NextBackupAt: ago(-14),
		Restorable:   []*controlv1.TimeRange{{From: ago(58), To: ago(40)}, {From: ago(34), To: ago(0)}},
		Archives:     []*controlv1.ShardArchive{{Shard: shardName(2), Problem: new("there is no report")}},
	}
	for i, verification := range []*backupv1.Verification{
		{At: ago(50), Error: new("a checksum differs"), Damaged: new(true)},
		{At: ago(30), Tables: proto.Uint64(4), Rows: proto.Uint64(100_000)}, nil,
	} {
		state.Backups = append(state.Backups, &controlv1.Backup{
			Manifest: &backupv1.Manifest{
				Id: new(fmt.Sprint("fake-", i)), FinishedAt: ago(time.Duration(58 - 24*i)),
			},
			Bytes: proto.Uint64(90 << 30), StoredBytes: proto.Uint64(20 << 30), Verification: verification,
		})
	}
	return &controlv1.ListBackupsResponse{
		Url: new("s3://fake"), Keyspaces: []*controlv1.KeyspaceBackups{state},
	}
}

// fakeSpec has a failed rollout, drift, and a host that no longer reports.
func fakeSpec() *controlv1.GetSpecResponse {
	note := func(kind specv1.NoteKind, scope, message string) *specv1.Note {
		return &specv1.Note{Kind: &kind, Scope: &scope, Message: &message}
	}
	generation := new(uint64(7))
	return &controlv1.GetSpecResponse{
		Document: new("keyspaces:\n  - name: fake\n    shards: 1000\n"), Generation: generation,
		Status: &specv1.Status{Generation: generation, Notes: []*specv1.Note{
			note(specv1.NoteKind_NOTE_KIND_WAITING, "fake/-80", "no host has room for another tablet"),
			note(specv1.NoteKind_NOTE_KIND_DRIFT, "zone1-104", "it was added by hand"),
			note(specv1.NoteKind_NOTE_KIND_APPROVAL, "fake", "the new shards are ready"),
			note(specv1.NoteKind_NOTE_KIND_FAILED, "zone1-101", "its server does not start: "+markup),
		}},
		Providers: []*controlv1.ProviderStatus{{
			Responding: new(true), Mode: specv1.ProviderMode_PROVIDER_MODE_ACTIVE.Enum(),
			Running: []string{"zone1-101", "gateway-1"},
			Report: &specv1.Report{Provider: new("db1"), Cell: new("zone1"), Instances: []*specv1.InstanceReport{{
				Instance: &specv1.Instance{Name: new("zone1-101")}, Error: new("the disk is full"),
			}}},
		}, {
			Responding: new(false), Mode: specv1.ProviderMode_PROVIDER_MODE_DRAINED.Enum(),
			Report: &specv1.Report{Provider: new("db2"), ReceivedAt: timestamppb.New(time.Now().Add(-time.Hour))},
		}},
	}
}
