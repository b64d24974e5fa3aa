package lan

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestCutLosesOnlyUnflushedData(t *testing.T) {
	testenv.Require(t, testenv.Full)
	dir := filepath.Join(t.TempDir(), "disk")
	l := New(t)
	l.SkipWithoutDisks()
	h := l.Host("a")
	disk, err := h.AttachDisk(dir, 64<<20)
	if err != nil {
		t.Fatal(err)
	}
	flushed, cached := filepath.Join(h.Path(dir), "flushed"), filepath.Join(h.Path(dir), "cached")
	// The later flush commits the journal, but must not save the other file's data.
	if err := errors.Join(os.WriteFile(cached, []byte("data"), 0o600), atomicfile.Write(flushed, []byte("data"), 0o600),
		disk.Cut(), disk.Remount()); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(flushed); string(got) != "data" {
		t.Errorf("the flushed file has %q: %v", got, err)
	}
	if got, _ := os.ReadFile(cached); string(got) == "data" {
		t.Error("data that was never flushed has survived")
	}
}
