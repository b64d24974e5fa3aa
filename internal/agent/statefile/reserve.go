package statefile

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// A failover needs every semi-sync replica to persist that it has stopped its receiver, and the old
// primary its demotion. A full disk must not prevent either, so the agent keeps a second file whose
// space it can write to.

// reserveBytes is the size of a new reserve. A state takes a few hundred bytes.
const reserveBytes = 4096

func reservePath(dir string) string { return filepath.Join(dir, "agent.reserve") }

// ensureReserve creates the reserve unless it exists. A failure only leaves the agent without one.
func ensureReserve(dir string) {
	if info, err := os.Stat(reservePath(dir)); err != nil || info.Size() == 0 {
		_ = os.WriteFile(reservePath(dir), make([]byte, reserveBytes), 0o640)
	}
}

// isDiskFull reports whether a write failed for lack of space.
func isDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// writeToReserve atomically replaces the state file without allocating space.
func writeToReserve(dir string, content []byte) error {
	// O_TRUNC would release the file's space, and the server might take it.
	f, err := os.OpenFile(reservePath(dir), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err := errors.Join(err, f.Truncate(int64(len(content))), f.Sync(), f.Close()); err != nil {
		return err
	}
	// The exchange makes the old state file the reserve for the next write.
	err = unix.Renameat2(unix.AT_FDCWD, reservePath(dir), unix.AT_FDCWD, path(dir), unix.RENAME_EXCHANGE)
	if err != nil { // there is no state file yet, or the file system cannot exchange files
		err = os.Rename(reservePath(dir), path(dir))
	}
	if err != nil {
		return err
	}
	return atomicfile.SyncDir(dir)
}
