//go:build !linux

package embed

import (
	"fmt"
	"os"
	"syscall"
)

// fileIdentity returns a file's inode number. Its time of creation has no portable interface.
func fileIdentity(path string) (string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	return fmt.Sprintln(info.Sys().(*syscall.Stat_t).Ino), nil
}
