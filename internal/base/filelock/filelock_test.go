package filelock_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/filelock"
)

func TestOneOwner(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	first, err := filelock.TryAcquire(path, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := filelock.TryAcquire(path, 0o600); !errors.Is(err, filelock.ErrHeld) {
		t.Fatalf("the second try: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := filelock.Acquire(ctx, path, 0o600); !errors.Is(err, filelock.ErrHeld) ||
		!errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("Acquire with a timeout: %v", err)
	}
	taken := make(chan error, 1)
	go func() {
		l, err := filelock.Acquire(t.Context(), path, 0o600)
		if err == nil {
			err = l.Unlock()
		}
		taken <- err
	}()
	if err := first.Unlock(); err != nil {
		t.Fatal(err)
	}
	if err := <-taken; err != nil {
		t.Fatal(err)
	}
	if _, err := filelock.TryAcquire(filepath.Join(path, "below"), 0o600); err == nil ||
		errors.Is(err, filelock.ErrHeld) {
		t.Fatalf("invalid path: %v", err)
	}
}

// TestUnlockWithDuplicateDescriptor duplicates the descriptor, as a child process does between fork
// and exec.
func TestUnlockWithDuplicateDescriptor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	l, err := filelock.TryAcquire(path, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	fd, err := unix.FcntlInt(l.File.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer os.NewFile(uintptr(fd), path).Close()
	if err := l.Unlock(); err != nil {
		t.Fatal(err)
	}
	if l, err = filelock.TryAcquire(path, 0o600); err != nil {
		t.Fatalf("after Unlock: %v", err)
	}
	if err := l.Unlock(); err != nil {
		t.Fatal(err)
	}
}
