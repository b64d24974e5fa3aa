// Package filelock provides exclusive locks between processes, for resources such as a directory or
// a port. The kernel releases a lock when its process exits, even after a crash.
//
// Locks are advisory (flock). Never delete a lock file while it is held: a second process could
// recreate the file and lock it too.
package filelock

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/retry"
)

// ErrHeld means that another process holds the lock.
var ErrHeld = errors.New("another process holds the lock")

// retryInterval is how often Acquire retries.
const retryInterval = 20 * time.Millisecond

// Lock is an acquired file lock.
type Lock struct {
	// File is open for reading and writing. The caller must not close it.
	File *os.File
}

// TryAcquire locks a file, creating it if necessary. It returns ErrHeld if the file is already
// locked.
func TryAcquire(path string, mode fs.FileMode) (*Lock, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, mode)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		return &Lock{File: f}, nil
	}
	f.Close()
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, fmt.Errorf("%s: %w", path, ErrHeld)
	}
	return nil, fmt.Errorf("lock %s: %w", path, err)
}

// Acquire is like TryAcquire but waits for the lock. If ctx is done first, the error wraps both
// ErrHeld and ctx.Err().
func Acquire(ctx context.Context, path string, mode fs.FileMode) (*Lock, error) {
	var l *Lock
	var err error
	ctxErr := retry.Poll(ctx, retryInterval, func() (bool, error) {
		l, err = TryAcquire(path, mode)
		return !errors.Is(err, ErrHeld), nil
	})
	if ctxErr != nil {
		return nil, errors.Join(err, ctxErr)
	}
	return l, err
}

// Unlock releases the lock and closes the file. Closing alone is not enough, because a child
// process shares the descriptor between fork and exec.
func (l *Lock) Unlock() error {
	return errors.Join(unix.Flock(int(l.File.Fd()), unix.LOCK_UN), l.File.Close())
}
