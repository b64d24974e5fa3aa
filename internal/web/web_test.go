package web

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
)

func cluster() Cluster {
	at := timestamppb.New(time.Date(2026, 11, 21, 12, 0, 0, 0, time.UTC))
	shop := &orchv1.Scope{Keyspace: proto.String("shop")}
	return Cluster{
		Status: &controlv1.GetStatusResponse{
			TakenAt: at, Keyspaces: []*controlv1.KeyspaceStatus{
				{Name: proto.String("shop"), Keyspace: &topov1.Keyspace{}, Shards: []*controlv1.ShardStatus{
					{
						Keyspace: proto.String("shop"), Name: proto.String("-80"),
						Health: controlv1.Health_HEALTH_DOWN.Enum(), Shard: &topov1.Shard{Term: proto.Uint64(7)},
					},
					{
						Keyspace: proto.String("shop"), Name: proto.String("80-"),
						Health: controlv1.Health_HEALTH_OK.Enum(), Shard: &topov1.Shard{},
					},
				}},
			},
		},
		Findings: &controlv1.ListFindingsResponse{Shards: []*controlv1.ShardFindings{{
			Keyspace: proto.String("shop"), Shard: proto.String("-80"), AnalyzedAt: at,
			Running: proto.String("shop.fence-tablet-1"), Findings: []*controlv1.ShardFinding{
				{
					Code: proto.String("primary_server_dead"), Description: proto.String("it is <dead>"),
					Status: controlv1.FindingStatus_FINDING_STATUS_SUPPRESSED.Enum(), Reason: proto.String("w"),
					BlockedReason: proto.String("it must wait"),
				},
				{
					Code: proto.String("type_mismatch"), Tablet: proto.String("zone1-103"),
					Status: controlv1.FindingStatus_FINDING_STATUS_REPAIR.Enum(), Action: proto.String("set_type"),
					Starts: proto.Bool(true),
				},
			},
		}}},
		Policy: &controlv1.GetPolicyResponse{
			Modes: []*orchv1.Mode{
				{Scope: shop, Observe: proto.Bool(true), By: proto.String("ann")},
				{Observe: proto.Bool(false), By: proto.String("bob")},
			},
			Windows: []*orchv1.Window{
				{
					Scope: shop, Freeze: proto.Bool(true), Owner: proto.String("eve"),
					Reason: proto.String("disks"), Until: at,
				},
			},
		},
	}
}

func page(c Cluster, err error) (int, string) {
	w := httptest.NewRecorder()
	Page(func(context.Context) (Cluster, error) { return c, err }).ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
	return w.Code, w.Body.String()
}

func TestUnknownFindingIsNotShown(t *testing.T) {
	c := cluster()
	c.Findings.Shards[0].Findings[0].Status = controlv1.FindingStatus_FINDING_STATUS_UNKNOWN.Enum()
	if _, body := page(c, nil); strings.Contains(body, "primary_server_dead") || !strings.Contains(body, "set_type") {
		t.Error(body)
	}
}

func TestPage(t *testing.T) {
	code, body := page(cluster(), nil)
	for _, want := range []string{
		"observe mode: keyspace shop (by ann)", "freeze: keyspace shop until 2026-11-21 12:00:00 UTC (eve: disks)",
		"in progress: shop.fence-tablet-1",
		"<td>primary_server_dead</td><td></td><td>it is &lt;dead&gt;</td>", ">suppressed</td><td>it must wait</td>",
		"<td>set_type is starting</td>", "term unknown",
	} {
		if !strings.Contains(body, want) {
			t.Errorf("%q is not in\n%s", want, body)
		}
	}
	if code != 200 || strings.Contains(body, "bob") || strings.Count(body, "<th>finding</th>") != 1 {
		t.Errorf("%d:\n%s", code, body)
	}
	// Unavailable sections are omitted without a placeholder.
	bare := cluster()
	bare.Findings, bare.Policy = nil, nil
	if code, body := page(bare, nil); code != 200 || !strings.Contains(body, "shop/-80") ||
		strings.Contains(body, "finding") || strings.Contains(body, "observe") {
		t.Errorf("%d:\n%s", code, body)
	}
	if code, body := page(Cluster{}, errors.New("etcd is down")); code != 503 ||
		!strings.Contains(body, "etcd is down") {
		t.Errorf("%d:\n%s", code, body)
	}
}
