// Package atomicfile replaces small files atomically and durably. After a power loss a file has
// either its old or its new contents.
//
// It does not create directories. Callers must serialize writes to the same path.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// TempSuffix is appended to the path of the temporary file, which remains if a write is
// interrupted.
const TempSuffix = ".new"

// Write writes PATH.new and renames it to path. It returns when the contents and the directory
// entry are on disk. After an error, path may hold either version.
func Write(path string, content []byte, mode fs.FileMode) error {
	tmp := path + TempSuffix
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Rename(tmp, path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir flushes a directory's entries to disk.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
