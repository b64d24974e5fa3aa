package mysqld

import (
	"fmt"
	"os"
	"slices"
	"testing"
)

// TestRenumber verifies that a new server_id survives an agent restart, and is ignored by another
// tablet with a copy of the directory.
func TestRenumber(t *testing.T) {
	s := server(t, "8.4.3")
	id, err := s.Renumber()
	if err != nil || id != s.ID() || !slices.Contains(s.optionLines(1), fmt.Sprintf("server-id = %d", id)) {
		t.Fatalf("Renumber returned %d, ID returned %d: %v", id, s.ID(), err)
	}
	for configured, want := range map[uint32]uint32{101: id, 102: 102} {
		next := &Server{cfg: Config{Dir: s.Dir(), ServerID: configured}}
		if err := next.readID(); err != nil || next.ID() != want {
			t.Errorf("tablet %d gets %d, want %d: %v", configured, next.ID(), want, err)
		}
	}
	for _, damaged := range []string{"", "101", "101 0", "101 4294967296"} {
		if err := os.WriteFile(s.idFile(), []byte(damaged), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := s.readID(); err == nil {
			t.Errorf("%q was accepted", damaged)
		}
	}
}
