package mysqld

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// sparseBlockSize is the granularity at which runs of zeros are deallocated.
const sparseBlockSize = 64 << 10

// copyTree copies a directory of ordinary files and directories and flushes it to the disk.
func copyTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		target := filepath.Join(to, rel)
		switch {
		case d.IsDir():
			return os.MkdirAll(target, 0o750)
		case d.Type().IsRegular():
			return CopyFile(path, target)
		}
		return fmt.Errorf("%s is neither a file nor a directory", path)
	})
}

// installDir flushes a finished directory tree and gives it its final name. Without the flush, a
// power loss could leave empty files under a name that says that they are complete.
func installDir(building, final string) error {
	if err := filepath.WalkDir(building, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), f.Close())
	}); err != nil {
		return err
	}
	if err := os.Rename(building, final); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(final))
}

// CopyFile copies a file and syncs it to disk. It uses a reflink if the file system supports one,
// and otherwise makes a sparse copy. The destination must not exist.
func CopyFile(from, to string) (err error) {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o640)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	if unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) == nil {
		return out.Sync()
	}
	if err := copyData(out, in); err != nil {
		return fmt.Errorf("copy %s to %s: %w", from, to, err)
	}
	return out.Sync()
}

// copyData copies only the allocated ranges of a sparse file.
func copyData(out, in *os.File) error {
	info, err := in.Stat()
	if err != nil {
		return err
	}
	for at := int64(0); ; {
		if at, err = in.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) { // no more data
			return out.Truncate(info.Size())
		} else if err != nil {
			return err
		}
		end, err := in.Seek(at, unix.SEEK_HOLE)
		if err != nil {
			return err
		}
		if _, err := io.CopyN(io.NewOffsetWriter(out, at), io.NewSectionReader(in, at, end-at), end-at); err != nil {
			return err
		}
		at = end
	}
}

// sparsifyTree deallocates the zero-filled blocks of all files in dir, if the file system supports
// sparse files. A new data directory is mostly zeros, so this makes it faster to copy.
func sparsifyTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		return errors.Join(sparsify(f), f.Close())
	})
}

func sparsify(f *os.File) error {
	buf, zeroes := make([]byte, sparseBlockSize), make([]byte, sparseBlockSize)
	for at := int64(0); ; at += sparseBlockSize {
		if _, err := f.ReadAt(buf, at); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if bytes.Equal(buf, zeroes) {
			// Best effort.
			_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, sparseBlockSize)
		}
	}
}
