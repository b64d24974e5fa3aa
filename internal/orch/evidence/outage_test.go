package evidence_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/orch/evidence"
	et "github.com/pelorusdb/pelorus/internal/orch/evidence/evidencetest"
)

func checkShardHealth(t *testing.T, s *et.Shard, probe evidence.Probe, want evidence.Health, cause string) {
	t.Helper()
	probe.Contact = s.Servers[et.Primary]
	got := evidence.ShardHealth(s.Shard, s.Keyspace, s.Reports, probe, s.Now)
	if got.Health != want || !strings.Contains(append(got.Reasons, "")[0], cause) {
		t.Errorf("got %s %q, want %s with cause %q", got.Health, got.Reasons, want, cause)
	}
}

func TestReportedOutages(t *testing.T) {
	type status = *tabletv1.FullStatus
	for name, tt := range map[string]struct {
		blocked int // seconds
		change  func(status)
		want    evidence.Health
		cause   string
	}{
		"busy": {0, func(s status) { s.Server.StuckCommits = new(uint32(9)) }, evidence.OK, ""},
		"slow commits": {8, func(s status) { s.Server.StuckCommits = new(uint32(9)) },
			evidence.Degraded, "9 commits"},
		"slow status":      {2, func(s status) { s.Server.Responding = new(false) }, evidence.Degraded, "in time"},
		"hung":             {11, func(s status) { s.Server.Responding = nil }, evidence.Down, "does not respond"},
		"idle, no acker":   {0, func(s status) { s.SemiSync.Clients = new(uint32(0)) }, evidence.Down, "no semi-sync"},
		"ackers unknown":   {0, func(s status) { s.SemiSync.Clients = nil }, evidence.Unknown, "not reported"},
		"silent ackers":    {6, func(s status) { s.SemiSync.WaitingForAck = new(true) }, evidence.Down, "ACK for 6s"},
		"lock":             {11, func(status) {}, evidence.Down, "blocked for 11s"},
		"full disk":        {6, func(s status) { s.Server.DiskFreeBytes = new(uint64(0)) }, evidence.Down, "full"},
		"unmonitored disk": {6, func(s status) { s.Server.DiskFreeBytes = nil }, evidence.OK, ""},
		"read-only disk":   {0, func(s status) { s.Server.DiskReadOnly = new(true) }, evidence.Down, "disk"},
		"offline":          {0, func(s status) { s.Server.OfflineMode = new(true) }, evidence.Down, "offline_mode"},
		"stalled disk": {
			11, func(s status) { s.Server.DiskBlockedFor = s.Server.CommitBlockedFor }, evidence.Down, "stalled",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := et.New("mysql")
			s.Status(et.Primary).Server.CommitBlockedFor = durationpb.New(time.Duration(tt.blocked) * time.Second)
			tt.change(s.Status(et.Primary))
			checkShardHealth(t, s, evidence.Probe{}, tt.want, tt.cause)
		})
	}
}

func TestOutagesWithoutAgent(t *testing.T) {
	type probe = evidence.Probe
	primary, all := []string{et.Primary}, et.Aliases()
	for name, tt := range map[string]struct {
		fault   func(*et.Shard, string)
		tablets []string
		probe   probe
		want    evidence.Health
		cause   string
	}{
		"processes dead":         {(*et.Shard).KillProcesses, primary, probe{}, evidence.Down, "refuses"},
		"all dead":               {(*et.Shard).KillProcesses, all, probe{}, evidence.Down, "refuses"},
		"host dead":              {(*et.Shard).KillHost, primary, probe{}, evidence.Down, "answers neither"},
		"observer isolated":      {(*et.Shard).Silence, all, probe{}, evidence.Unknown, "agent"},
		"only replicas reach it": {(*et.Shard).Silence, primary, probe{}, evidence.Degraded, "takes writes"},
		"agents dead": {(*et.Shard).KillAgent, all, probe{Writable: fact.True}, evidence.Degraded,
			"takes writes"},
		"read-only": {(*et.Shard).KillAgent, primary, probe{Writable: fact.False},
			evidence.Down, "read-only"},
		"no replicas": {(*et.Shard).KillAgent, all, probe{HasReplicas: fact.False}, evidence.Down,
			"no semi-sync"},
	} {
		t.Run(name, func(t *testing.T) {
			s := et.New("mariadb")
			for _, alias := range tt.tablets {
				tt.fault(s, alias)
			}
			s.Tick(4 * time.Second)
			checkShardHealth(t, s, tt.probe, tt.want, tt.cause)
		})
	}
}
