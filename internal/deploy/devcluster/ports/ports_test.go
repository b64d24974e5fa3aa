package ports

import (
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
)

// freePort returns an unused ephemeral port.
func freePort(t *testing.T) int {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := l.Addr().(*net.TCPAddr).Port
	if _, ok := Reserve(port); ok {
		t.Error("reserved a port that is in use")
	}
	if pid := process.Listener(port); pid != os.Getpid() {
		t.Errorf("process %d listens, want this one, %d", pid, os.Getpid())
	}
	l.Close()
	if pid := process.Listener(port); pid != 0 {
		t.Errorf("process %d listens on a closed port", pid)
	}
	return port
}

func TestReserve(t *testing.T) {
	port := freePort(t)
	lock, ok := Reserve(port)
	if !ok {
		t.Fatal("a free port is refused")
	}
	if _, ok := Reserve(port); ok {
		t.Error("reserved twice")
	}
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	again, ok := Reserve(port)
	if !ok {
		t.Fatal("a released port cannot be reserved")
	}
	again.Close()
}

func TestClaim(t *testing.T) {
	port, owner := freePort(t), filepath.Join(t.TempDir(), "state.json")
	if err := os.WriteFile(owner, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	lock, ok := ReserveUnclaimed(port)
	if !ok {
		t.Fatal("a free port is refused")
	}
	if err := lock.Claim("/a nonexistent path that is longer than the next one" + owner); err != nil {
		t.Fatal(err)
	}
	if err := lock.Claim(owner); err != nil {
		t.Fatal(err)
	}
	lock.Close()
	if _, ok := ReserveUnclaimed(port); ok {
		t.Error("ReserveUnclaimed returned a claimed port")
	}
	mine, ok := Reserve(port)
	if !ok || mine.Owner() != owner {
		t.Fatal("the owner does not get its port back")
	}
	mine.Close()
	if err := os.Remove(owner); err != nil {
		t.Fatal(err)
	}
	free, ok := ReserveUnclaimed(port)
	if !ok {
		t.Fatal("the claim outlives its owner")
	}
	free.Close()
}

// TestUnsafeLockDir checks that a lock directory that another user could have prepared is rejected.
func TestUnsafeLockDir(t *testing.T) {
	port := freePort(t)
	tmp := t.TempDir()
	t.Setenv("PELORUS_PORT_LOCKS", tmp)
	if err := CheckLockDir(); err != nil {
		t.Fatal(err)
	}
	dir, err := lockDir()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	if _, ok := Reserve(port); ok || CheckLockDir() == nil {
		t.Error("a world-writable lock directory was accepted")
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(t.TempDir(), dir); err != nil {
		t.Fatal(err)
	}
	if _, ok := Reserve(port); ok || CheckLockDir() == nil {
		t.Error("a symlinked lock directory was accepted")
	}
}
