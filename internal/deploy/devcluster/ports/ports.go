// Package ports coordinates TCP ports on 127.0.0.1 among one user's commands and tests. A free port
// could be taken before its process starts listening, so the caller locks it until then. A
// cluster's state file can also claim a port, which keeps it reserved while the process is stopped.
//
// Reservations are advisory. Other programs can still bind a reserved port.
package ports

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/filelock"
)

// maxClaimBytes limits the size of a claim, which is a file path.
const maxClaimBytes = 4096

// Lock is a reserved port. Close releases it.
type Lock struct{ held *filelock.Lock }

// Close releases the lock. Call it once the process is listening on the port.
func (l *Lock) Close() error { return l.held.Unlock() }

// Claim keeps the port reserved after Close, for as long as the file at path owner exists.
func (l *Lock) Claim(owner string) error {
	if err := l.held.File.Truncate(0); err != nil {
		return fmt.Errorf("claim a port: %w", err)
	}
	if _, err := l.held.File.WriteAt([]byte(owner), 0); err != nil {
		return fmt.Errorf("claim a port: %w", err)
	}
	return nil
}

// Owner returns the file that claims the port, or "" if the port is unclaimed.
func (l *Lock) Owner() string {
	b := make([]byte, maxClaimBytes)
	n, err := l.held.File.ReadAt(b, 0)
	if n == 0 || n == maxClaimBytes && err == nil {
		return ""
	}
	owner := string(b[:n])
	if _, err := os.Stat(owner); err != nil {
		return ""
	}
	return owner
}

// Reserve locks a port if it is free and not locked. It ignores claims.
func Reserve(port int) (*Lock, bool) {
	l, ok := lock(port)
	if ok && !isFree(port) {
		l.Close()
		return nil, false
	}
	return l, ok
}

// ReserveUnclaimed is like Reserve but fails for a claimed port. Use it when any port will do.
func ReserveUnclaimed(port int) (*Lock, bool) {
	l, ok := lock(port)
	if ok && (l.Owner() != "" || !isFree(port)) {
		l.Close()
		return nil, false
	}
	return l, ok
}

// CheckLockDir returns an error if the lock directory is unusable, in which case no port can be
// reserved.
func CheckLockDir() error {
	_, err := lockDir()
	return err
}

// lockDir returns the directory of this user's locks and claims. Its parent is world-writable, so
// ownership is checked: another user who created it could redirect writes to arbitrary files.
func lockDir() (string, error) {
	// Test runs have a TMPDIR each but share the machine's ports, so they name a common parent.
	parent := cmp.Or(os.Getenv("PELORUS_PORT_LOCKS"), os.TempDir())
	dir := filepath.Join(parent, fmt.Sprintf("pelorus-ports-%d", os.Geteuid()))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("create the port lock directory: %w", err)
	}
	var st unix.Stat_t
	if err := unix.Lstat(dir, &st); err != nil {
		return "", fmt.Errorf("check the owner of the port lock directory: %w", err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR || int(st.Uid) != os.Geteuid() || st.Mode&0o022 != 0 {
		return "",
			fmt.Errorf("port lock directory %s must be a directory that only you can write to; remove it or set TMPDIR",
				dir)
	}
	return dir, nil
}

// lock locks a port without checking whether it is free.
func lock(port int) (*Lock, bool) {
	dir, err := lockDir()
	if err != nil {
		return nil, false
	}
	l, err := filelock.TryAcquire(filepath.Join(dir, strconv.Itoa(port)), 0o600)
	if err != nil {
		return nil, false
	}
	return &Lock{held: l}, true
}

// isFree reports whether the port can be bound. The caller must hold the port's lock, because the
// brief test bind could disturb a process that is about to listen.
func isFree(port int) bool {
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return false
	}
	return l.Close() == nil
}
