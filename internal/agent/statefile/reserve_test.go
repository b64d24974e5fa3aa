package statefile

import (
	"os"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// TestFullDisk verifies that one state after another is persisted while no file can grow.
func TestFullDisk(t *testing.T) {
	dir := t.TempDir()
	store, err := Open(dir)
	if err == nil {
		err = store.RecordTerm(1, "")
	}
	if err == nil {
		err = os.Symlink("/dev/full", path(dir)+atomicfile.TempSuffix)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, term := range []uint64{1000, 7, 8} { // a shorter state must leave nothing of a longer one
		if err := store.Revoke(func(s *State) { s.RevokedTerm = term }); err != nil {
			t.Fatal(err)
		}
		if stored, err := load(dir); err != nil || stored.RevokedTerm != term {
			t.Fatalf("got %+v, %v; want the revoked term %d", stored, err, term)
		}
	}
}
