package fault

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"
	"github.com/pelorusdb/pelorus/test/harness/site"

	"golang.org/x/sys/unix"
)

const (
	// diskBytes is the size of each tablet's disk. A new server uses a quarter of it, which leaves
	// replicas enough space to be promoted.
	diskBytes = 1 << 30
	// nearlyFullFreeBytes is the free space on a nearly full disk. It lets the server keep writing
	// for a while.
	nearlyFullFreeBytes = 16 << 20
)

// diskFaults require a separate disk for each tablet.
var diskFaults = []fault{
	{
		name: "disk_fills_up", inject: func(s *siteFixture) func() { return s.fillPrimaryDisk(nearlyFullFreeBytes) },
		wantNewPrimary: true, target: "no client error",
	},
	// A server with no free space may fail to become read-only, and each attempt disconnects its
	// clients.
	{
		name: "disk_full", inject: func(s *siteFixture) func() { return s.fillPrimaryDisk(0) }, wantNewPrimary: true,
		maxUnknown: math.MaxInt, allowedErrors: diskErrors, target: "writes resume",
	},
}

// diskErrors are substrings of the server errors for a full disk.
var diskErrors = []string{"is full", "No space left on device", "disk full"}

// TestFullDisk runs the part of the fault table that requires a separate disk for each tablet.
func TestFullDisk(t *testing.T) {
	testenv.Require(t, testenv.Long)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			runFaults(t, site.Options{Flavor: flavor, Controls: controls, Gateways: 2, DiskBytes: diskBytes},
				diskFaults)
		})
	}
}

// fillPrimaryDisk fills the primary's disk until only left bytes are free. It waits until another
// tablet is primary and the old primary rejects writes.
func (s *siteFixture) fillPrimaryDisk(left uint64) (restore func()) {
	s.t.Helper()
	before, err := s.PrimaryTerm(s.shard())
	if err != nil {
		s.t.Fatal(err)
	}
	ballast := filepath.Join(s.Host(before.Primary).Path(s.TabletDir(before.Primary)), "ballast")
	if err := fillDisk(ballast, left); err != nil {
		s.t.Fatal(err)
	}
	s.waitReplaced(before.Primary)
	s.waitNotWritable(before.Primary)
	// The full disk may crash the server before the orchestrator reacts.
	if cause, title := s.lastReparentCause(); !strings.HasPrefix(cause, "primary_disk_") &&
		!strings.Contains(title, "its disk is full") {
		s.t.Errorf("the reparent was caused by %s (%s), want a full disk", cause, title)
	}
	return func() {
		if err := os.Remove(ballast); err != nil {
			s.t.Error(err)
		}
	}
}

// fillDisk creates a file so large that only left bytes remain free.
func fillDisk(file string, left uint64) error {
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	defer f.Close()
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &disk); err != nil {
		return err
	}
	free := disk.Bavail * uint64(disk.Bsize)
	if free <= left {
		return fmt.Errorf("only %d bytes are free on the disk of %s", free, file)
	}
	err = unix.Fallocate(int(f.Fd()), 0, 0, int64(free-left))
	if left > 0 || err != nil && !errors.Is(err, unix.ENOSPC) {
		return err
	}
	// The free space may have changed meanwhile. Write until ENOSPC.
	if _, err := f.Seek(0, io.SeekEnd); err != nil {
		return err
	}
	for err = nil; err == nil; _, err = f.Write(make([]byte, 4096)) {
	}
	if !errors.Is(err, unix.ENOSPC) {
		return err
	}
	return nil
}

// waitNotWritable waits until a server is read-only or not running.
func (s *siteFixture) waitNotWritable(alias string) {
	s.t.Helper()
	db := s.Server(alias)
	s.WaitFor(alias+" to reject writes", func() error {
		if s.Pid(alias, site.Server) == 0 {
			return nil
		}
		var readOnly bool
		err := db.QueryRow("SELECT @@GLOBAL.read_only").Scan(&readOnly)
		if err == nil && !readOnly {
			err = errors.New("it is writable")
		}
		return err
	})
}

// lastReparentCause returns the finding code and title of the most recent recovery by reparent.
func (s *siteFixture) lastReparentCause() (code, title string) {
	s.t.Helper()
	for _, r := range s.listRecoveries() {
		if strings.HasSuffix(r.GetAction(), "_reparent") {
			return r.GetCause(), r.GetTitle()
		}
	}
	return "nothing", ""
}
