package lan

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

const (
	// shutdownRequest is EXT4_IOC_SHUTDOWN. With the argument noLogFlush, the file system writes
	// nothing more: neither cached data nor the open transaction of its journal.
	shutdownRequest, noLogFlush = 0x8004587d, 2

	// exitTimeout only guards against a killed process that never exits.
	exitTimeout  = time.Minute
	exitInterval = 20 * time.Millisecond

	bootIDFile = "/proc/sys/kernel/random/boot_id"
)

// Disk is an ext4 file system on a loop device, which can lose what has not been flushed. It is
// mounted only in its host's namespace, so the kernel releases the mount and the device with the
// host, however the test ends.
//
// The loss is that of the page cache. The device itself neither reorders nor tears writes.
type Disk struct {
	host       *Host
	image, dir string
}

// SkipWithoutDisks skips the test if AttachDisk cannot work on this machine.
func (l *Lan) SkipWithoutDisks() {
	l.t.Helper()
	_, toolErr := exec.LookPath("mkfs.ext4")
	_, deviceErr := os.Stat("/dev/loop-control")
	if err := errors.Join(toolErr, deviceErr); err != nil {
		l.t.Skipf("cannot create ext4 file systems on loop devices: %v", err)
	}
}

// AttachDisk mounts a new file system on dir, which it creates. The sparse image is dir.img.
func (h *Host) AttachDisk(dir string, bytes int64) (*Disk, error) {
	d := &Disk{host: h, image: dir + ".img", dir: dir}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := h.command("mkfs.ext4", "-q", "-m0", d.image, fmt.Sprintf("%dk", bytes>>10)); err != nil {
		return nil, err
	}
	if err := d.mount(); err != nil {
		return nil, err
	}
	return d, os.Chmod(h.Path(dir), 0o700)
}

func (d *Disk) mount() error {
	return d.host.command("mount", "-t", "ext4", "-o", "loop,noinit_itable", d.image, d.dir)
}

// Cut discards everything that has not been flushed. All access fails until Remount.
func (d *Disk) Cut() error {
	root, err := os.Open(d.host.Path(d.dir))
	if err != nil {
		return err
	}
	defer root.Close()
	if err := unix.IoctlSetPointerInt(int(root.Fd()), shutdownRequest, noLogFlush); err != nil {
		return fmt.Errorf("shut down the file system of %s: %w", d.host.name, err)
	}
	return nil
}

// Remount mounts the disk again, which recovers its journal. Kill its users first.
func (d *Disk) Remount() error {
	// The last thread of a killed process can keep its files open for a moment.
	if err := retryUntilExit(func() error { return d.host.command("umount", d.dir) }); err != nil {
		return err
	}
	return d.mount()
}

// KillProcesses kills the host's processes and waits until they are gone. Unlike after PowerOff,
// the host can start new ones.
func (h *Host) KillProcesses() error {
	return retryUntilExit(func() error {
		list, err := h.Processes()
		if err != nil || len(list) == 0 {
			return err
		}
		for _, p := range list {
			_ = syscall.Kill(p.Pid, syscall.SIGKILL) // it may have exited; the next attempt checks
		}
		return fmt.Errorf("%s still runs %v", h.name, list)
	})
}

// ChangeBootID makes the host's processes read a new boot ID from /proc. It keeps the ID in a new
// file in dir.
func (h *Host) ChangeBootID(dir string) error {
	id := rand.Text()
	file := filepath.Join(dir, "boot-"+id)
	if err := os.WriteFile(file, []byte(id+"\n"), 0o600); err != nil {
		return err
	}
	return h.command("mount", "--bind", file, bootIDFile)
}

// retryUntilExit calls attempt until it succeeds. After exitTimeout it returns the last error.
func retryUntilExit(attempt func() error) error {
	deadline := time.Now().Add(exitTimeout)
	return retry.Poll(context.Background(), exitInterval, func() (bool, error) {
		if err := attempt(); err == nil || time.Now().After(deadline) {
			return true, err
		}
		return false, nil
	})
}

// command runs a program on the host. An error includes its output.
func (h *Host) command(name string, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), exitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	var output strings.Builder
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := h.Run(cmd); err != nil {
		return fmt.Errorf("run %s on %s: %w: %s", cmd, h.name, err, output.String())
	}
	return nil
}
