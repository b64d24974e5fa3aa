package site

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// With Options.ClockJumps, each host has a file with the offset of its wall clock. The database
// server reads it through libfaketime, and the Pelorus process is the command in the directory
// shifted. Monotonic clocks do not move, as in a real jump.
//
// Three things differ from a real jump. The server notices it up to a second after the agent. The
// kernel stamps files with the true time. A timed wait that a server has already begun keeps its
// length, whereas the kernel would shorten or extend it.

// faketimeLibrary is where Debian's package libfaketime has the variant for threads.
const faketimeLibrary = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1"

// shiftedBinary builds the command in the directory shifted, unless PELORUS_SHIFTED_BIN names it.
// It skips the test if clocks cannot be simulated on this machine.
func shiftedBinary(t testing.TB) string {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("clock jumps are simulated only on amd64")
	}
	if _, err := os.Stat(faketimeLibrary); err != nil {
		t.Skipf("cannot move the servers' clocks: %v (install the package libfaketime)", err)
	}
	if path := os.Getenv("PELORUS_SHIFTED_BIN"); path != "" {
		return path
	}
	out := filepath.Join(servers.TempDir(t), "pelorus")
	if text, err := exec.Command("go", "build", "-o", out,
		"github.com/pelorusdb/pelorus/test/harness/site/shifted").CombinedOutput(); err != nil {
		t.Fatalf("build pelorus with a shifted clock: %v\n%s", err, text)
	}
	return out
}

func (c *Cluster) clockFile(name string) string { return filepath.Join(c.Dir, name+".clock") }

// clockEnv returns the variables that make a host's processes follow its clock file.
func (c *Cluster) clockEnv(name string) []string {
	return []string{
		"LD_PRELOAD=" + faketimeLibrary, "FAKETIME_TIMESTAMP_FILE=" + c.clockFile(name), "FAKETIME_CACHE_DURATION=1",
		"FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0", "NO_FAKE_STAT=1",
	}
}

// SetClock sets a host's wall clock to the true time plus offset, in whole seconds. It requires
// Options.ClockJumps. The host's processes follow within about a second.
func (c *Cluster) SetClock(name string, offset time.Duration) {
	c.t.Helper()
	file := c.clockFile(name)
	c.must(os.WriteFile(file+".new", fmt.Appendf(nil, "%+d\n", int64(offset/time.Second)), 0o600))
	c.must(os.Rename(file+".new", file))
}
