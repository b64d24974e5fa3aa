package failover

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

// diskSize is the size of the sparse disk image for one tablet.
const diskSize = 2 << 30

// TestDiskStalls freezes the primary's filesystem, so that the server and agent keep running but
// their writes block. Another tablet must be promoted although the agent cannot persist the end of
// its term. The shard must become healthy when the disk thaws.
func TestDiskStalls(t *testing.T) {
	withDiskFault(t, func(fx *fixture, d *disk) {
		before, alias := fx.recoveryIDs(), fx.primary()
		d.freeze()
		fx.waitFailover(alias, before, "primary_disk_stalled")
		d.thaw()
		fx.waitHealthy()
	})
}

// TestCommitsStall blocks the primary's commits while the agent's disk probe succeeds and the
// server answers reads.
func TestCommitsStall(t *testing.T) {
	withDiskFault(t, func(fx *fixture, d *disk) {
		before, alias := fx.recoveryIDs(), fx.primary()
		// Move the probe to another file system.
		d.run("ln", "-sf", filepath.Join(fx.Dir, "disk.probe"), filepath.Join(d.mountPoint, "disk.probe"))
		d.freeze()
		fx.waitFailover(alias, before, "primary_commit_stalled")
		d.thaw()
		fx.waitHealthy()
	})
}

// TestDiskTurnsReadOnly aborts the primary's filesystem, as an I/O error would. Another tablet must
// be promoted whether or not the server crashes, and the findings must name the disk.
func TestDiskTurnsReadOnly(t *testing.T) {
	withDiskFault(t, func(fx *fixture, d *disk) {
		alias := fx.primary()
		d.run("mount", "-o", "remount,abort", d.mountPoint)
		fx.WaitFor("a new primary", func() error {
			if fx.primary() == alias {
				return fmt.Errorf("%s is still primary:\n%s", alias, fx.Pelorus("orchestrator", "recovery", "list"))
			}
			return nil
		})
		fx.waitWrites(20)
		fx.t.Log(fx.Pelorus("orchestrator", "recovery", "list"))
		fx.WaitFor("a finding about the disk", func() error {
			if out := fx.Pelorus("orchestrator", "analyse"); !strings.Contains(out,
				alias+" server.disk_read_only: true") {
				return errors.New(out)
			}
			return nil
		})
	})
}

// withDiskFault injects a fault into the disk of a primary under write load, for each flavor. No
// acknowledged write may be lost.
func withDiskFault(t *testing.T, inject func(*fixture, *disk)) {
	testenv.Require(t, testenv.Full)
	if os.Geteuid() != 0 {
		t.Skip("needs root to mount a disk image")
	}
	forEachFlavor(t, options{controls: 2, shortLease: true}, func(fx *fixture) {
		alias := fx.primary()
		d := mount(fx.t, fx.Cluster, alias)
		fx.waitHealthy()
		if fx.primary() != alias { // the other tablets started first and failed over
			fx.Pelorus("reparent", "planned", keyspace+"/"+shard, "--new-primary", alias)
			fx.waitHealthy()
		}
		fx.startWorkload()
		inject(fx, d)
		fx.checkHistory()
	})
}

// disk is a loop-mounted filesystem for one tablet.
type disk struct {
	t          *testing.T
	mountPoint string
	frozen     bool
}

// mount stops the cluster, moves a tablet's data to a separate filesystem, and restarts the
// cluster.
func mount(t *testing.T, c *cluster.Cluster, alias string) *disk {
	t.Helper()
	d := &disk{t: t, mountPoint: filepath.Join(c.Dir, "tablets", alias)}
	image, old := filepath.Join(c.Dir, "disk.ext4"), d.mountPoint+".old"
	c.Down()
	f, err := os.Create(image)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(f.Truncate(diskSize), f.Close(), os.Rename(d.mountPoint, old),
		os.Mkdir(d.mountPoint, 0o750)); err != nil {
		t.Fatal(err)
	}
	d.run("mkfs.ext4", "-q", "-F", image)
	if out, err := exec.CommandContext(t.Context(), "mount", "-o", "loop,errors=remount-ro", image,
		d.mountPoint).CombinedOutput(); err != nil {
		t.Skipf("cannot mount a disk image on this machine: %v: %s", err, out)
	}
	t.Cleanup(func() { // before the cluster's directory is removed
		d.thaw()
		c.Down()
		d.run("umount", d.mountPoint)
	})
	d.run("cp", "-a", old+"/.", d.mountPoint)
	c.Up()
	return d
}

func (d *disk) run(name string, args ...string) {
	d.t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		d.t.Errorf("%s %v: %v: %s", name, args, err, out)
	}
}

func (d *disk) freeze() { d.run("fsfreeze", "-f", d.mountPoint); d.frozen = true }

func (d *disk) thaw() {
	if d.frozen {
		d.run("fsfreeze", "-u", d.mountPoint)
	}
	d.frozen = false
}
