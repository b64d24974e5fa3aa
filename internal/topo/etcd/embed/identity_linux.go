package embed

import (
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"
)

// fileIdentity describes a file in a way that survives a rename, a change of owner and a reboot,
// but not a copy. The inode number alone would not do, because a deleted file's number is reused at
// once. The time of creation is zero on a file system that does not keep it.
func fileIdentity(path string) (string, error) {
	var s unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO|unix.STATX_BTIME, &s); err != nil {
		return "", &fs.PathError{Op: "statx", Path: path, Err: err}
	}
	return fmt.Sprintf("%d %d.%09d\n", s.Ino, s.Btime.Sec, s.Btime.Nsec), nil
}
