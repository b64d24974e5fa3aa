package cluster

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// failpointBuild builds pelorus with the failpoint tag, unless PELORUS_FAILPOINT_BIN names one.
func failpointBuild(t testing.TB) string {
	t.Helper()
	if p := os.Getenv("PELORUS_FAILPOINT_BIN"); p != "" {
		return p
	}
	out := filepath.Join(servers.TempDir(t), "pelorus")
	if text, err := exec.Command("go", "build", "-tags", "failpoint", "-ldflags", "-s -w", "-o", out,
		"github.com/pelorusdb/pelorus/cmd/pelorus").CombinedOutput(); err != nil {
		t.Fatalf("build pelorus with failpoints: %v\n%s", err, text)
	}
	return out
}

// Failpoint activates a txn.Fault in all gateways until the test ends. The names kill-STEP and
// stop-STEP instead make the first gateway that reaches a commit step kill or pause itself. The
// result waits for that. It requires Options.Failpoints.
func (c *Cluster) Failpoint(name string) (await func()) {
	c.t.Helper()
	file := filepath.Join(c.failpoints, name)
	if c.failpoints == "" || os.WriteFile(file, nil, 0o600) != nil {
		c.t.Fatalf("cannot set failpoint %s in %q", name, c.failpoints)
	}
	c.t.Cleanup(func() { _ = os.Remove(file) }) // a gateway may have removed it
	return func() {
		c.t.Helper()
		c.WaitFor("failpoint "+name, func() error {
			if _, err := os.Stat(file); err == nil {
				return errors.New("no gateway has reached it")
			}
			return nil
		})
	}
}

// ClearFailpoint deactivates a txn.Fault before the test ends.
func (c *Cluster) ClearFailpoint(name string) {
	c.t.Helper()
	if err := os.Remove(filepath.Join(c.failpoints, name)); err != nil {
		c.t.Fatalf("cannot clear failpoint %s: %v", name, err)
	}
}
