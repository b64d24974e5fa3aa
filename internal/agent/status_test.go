package agent

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/presence"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// TestHiddenFields verifies that hidden fields are omitted from responses but kept in the agent's
// own status.
func TestHiddenFields(t *testing.T) {
	s := &tabletv1.FullStatus{
		Term: proto.Uint64(7), Server: &tabletv1.ServerStatus{Running: new(true), Pid: proto.Uint32(1)},
	}
	paths, err := presence.ParsePaths(s, "10,12.1")
	if err != nil {
		t.Fatal(err)
	}
	a := &Agent{hidden: paths}
	got := a.visibleStatus(s)
	if got.Term != nil || got.Server.Running != nil || got.Server.GetPid() != 1 || s.GetTerm() != 7 ||
		!s.Server.GetRunning() {
		t.Errorf("got %v for %v", got, s)
	}
	a.hidden = nil
	if a.visibleStatus(s) != s {
		t.Error("the status was copied although no fields are hidden")
	}
}
