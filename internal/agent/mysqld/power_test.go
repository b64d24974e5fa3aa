package mysqld

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/lan"
)

func TestInstalledDirectorySurvivesPowerLoss(t *testing.T) {
	testenv.Require(t, testenv.Full)
	dir := filepath.Join(t.TempDir(), "disk")
	network := lan.New(t)
	network.SkipWithoutDisks()
	host := network.Host("a")
	disk, err := host.AttachDisk(dir, 64<<20)
	if err != nil {
		t.Fatal(err)
	}
	building, data := filepath.Join(host.Path(dir), "building"), filepath.Join(host.Path(dir), "data")
	if err := errors.Join(os.MkdirAll(filepath.Join(building, "mysql"), 0o700),
		os.WriteFile(filepath.Join(building, "mysql", "table"), []byte("rows"), 0o600),
		installDir(building, data), disk.Cut(), disk.Remount()); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(data, "mysql", "table")); string(got) != "rows" {
		t.Errorf("after the power loss, the file has %q: %v", got, err)
	}
}
