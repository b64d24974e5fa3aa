package presence_test

import (
	"slices"
	"strings"
	"testing"

	orchv1 "github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// TestEveryFieldHasPresence checks every message that the orchestrator uses as evidence. Without
// explicit presence, a field missing from an old agent's status or an old record would be read as a
// reported zero.
func TestEveryFieldHasPresence(t *testing.T) {
	for _, m := range []proto.Message{
		&tabletv1.FullStatus{}, &tabletv1.GetFullStatusResponse{}, &tabletv1.WatchStatusResponse{},
		&topov1.Keyspace{}, &topov1.Shard{}, &topov1.Tablet{}, &topov1.Lease{},
		&orchv1.ControlNode{},
		&tabletv1.ConfirmLeadershipResponse{}, &tabletv1.StopReceiverResponse{}, &tabletv1.FenceServerResponse{},
		&tabletv1.DemoteResponse{},
	} {
		// The unknowns map is exempt. It only explains why other fields are unset, and a missing
		// entry means that no reason was given.
		for _, p := range presence.Problems(m, "pelorus.tablet.v1.FullStatus.unknowns") {
			t.Error(p)
		}
	}
	if n := len(presence.Paths(&tabletv1.FullStatus{})); n < 95 {
		t.Errorf("only %d fields were visited; the traversal is broken", n)
	}
}

// TestProblemsAreFound checks that Problems detects fields without presence, using a message that
// is not part of a status.
func TestProblemsAreFound(t *testing.T) {
	if got := presence.Problems(&tabletv1.GetSchemaResponse{}); len(got) == 0 || !strings.Contains(got[0], "tables") {
		t.Errorf("unwrapped repeated fields were accepted: %v", got)
	}
	if got := presence.Problems(&tabletv1.FullStatus{}); len(got) != 1 {
		t.Errorf("want the unknowns map as the only problem, got %v", got)
	}
}

func sampleStatus() *tabletv1.FullStatus {
	peer := func(alias string) *tabletv1.Peer { return &tabletv1.Peer{Alias: &alias, Term: proto.Uint64(7)} }
	return &tabletv1.FullStatus{
		Alias: new("a-1"), TakenAt: timestamppb.New(timestamppb.Now().AsTime()),
		Server: &tabletv1.ServerStatus{Running: new(false), Pid: proto.Uint32(0)},
		Peers:  &tabletv1.Peers{List: []*tabletv1.Peer{peer("a-2"), peer("a-3")}},
	}
}

func TestHide(t *testing.T) {
	tests := []struct {
		text string
		want func(*tabletv1.FullStatus)
	}{
		{"", func(*tabletv1.FullStatus) {}},
		{"1", func(s *tabletv1.FullStatus) { s.Alias = nil }},
		{"12.1", func(s *tabletv1.FullStatus) { s.Server.Running = nil }},
		{"12, 7", func(s *tabletv1.FullStatus) { s.Server, s.TakenAt = nil, nil }},
		{"23.1.6", func(s *tabletv1.FullStatus) { s.Peers.List[0].Term, s.Peers.List[1].Term = nil, nil }},
		{"13.6", func(*tabletv1.FullStatus) {}}, // already unset
	}
	for _, tt := range tests {
		got, want := sampleStatus(), sampleStatus()
		want.TakenAt = got.TakenAt
		paths, err := presence.ParsePaths(got, tt.text)
		if err != nil {
			t.Errorf("%q: %v", tt.text, err)
			continue
		}
		presence.Hide(got, paths...)
		tt.want(want)
		if !proto.Equal(got, want) {
			t.Errorf("%q: got %v, want %v", tt.text, got, want)
		}
	}
}

func TestParsePathsRejectsInvalidPaths(t *testing.T) {
	for _, text := range []string{"0", "x", "12.999", "7.1", "1,", "12.1.1", "-1", "11,12.4,4711"} {
		if got, err := presence.ParsePaths(&tabletv1.FullStatus{}, text); err == nil {
			t.Errorf("%q gave %v", text, got)
		}
	}
}

func TestAbsent(t *testing.T) {
	s := sampleStatus()
	s.Term, s.Server.Pid = proto.Uint64(0), nil
	got := presence.Absent(s)
	for name, want := range map[string]bool{
		"alias": false, "term": false, "keyspace": true, "server": false, "server.running": false, "server.pid": true,
		"replication": true, "replication.receiver": false,
	} {
		if slices.Contains(got, name) != want {
			t.Errorf("%s: absent is %v in %v", name, !want, got)
		}
	}
}

func TestPathsAreInOrder(t *testing.T) {
	var got []string
	for _, p := range presence.Paths(&tabletv1.Peers{}) {
		got = append(got, p.String())
	}
	if want := []string{"1", "1.1", "1.2", "1.3", "1.4", "1.5", "1.6"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
