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
)

// holeBlock is the unit in which runs of zeroes become holes.
const holeBlock = 64 << 10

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

// CopyFile makes a copy that is on the disk when it returns: it shares the blocks of the file where the file system can, and keeps
// its holes where it cannot. A file of that name must not be there.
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

// copyData copies what is between the holes of a file.
func copyData(out, in *os.File) error {
	info, err := in.Stat()
	if err != nil {
		return err
	}
	for at := int64(0); ; {
		if at, err = in.Seek(at, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) { // there is no more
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

// hollowTree makes holes of the zeroes in a directory's files, where the file system has holes. They are most of a new data directory, which is copied the faster.
func hollowTree(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		return errors.Join(hollow(f), f.Close())
	})
}

func hollow(f *os.File) error {
	buf, zeroes := make([]byte, holeBlock), make([]byte, holeBlock)
	for at := int64(0); ; at += holeBlock {
		if _, err := f.ReadAt(buf, at); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if bytes.Equal(buf, zeroes) {
			_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, holeBlock) // else the zeroes stay
		}
	}
}
