package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// directory is a Store in a local or network file system. Names that start with a dot are
// unfinished writes.
type directory string

const unfinishedPrefix = ".new-"

func (d directory) path(key string) string { return filepath.Join(string(d), filepath.FromSlash(key)) }

// checkMounted fails if the directory has lost its marker. An unmounted file system would otherwise
// look like an empty storage, and objects would be written to the mount point.
func (d directory) checkMounted() error {
	if _, err := os.Stat(d.path(MarkerKey)); err != nil {
		return fmt.Errorf("the directory is not mounted, or is not shared with the control nodes: %v", err)
	}
	return nil
}

// Put implements Store.
func (d directory) Put(_ context.Context, key string, data []byte, replace bool) error {
	if key != MarkerKey {
		if err := d.checkMounted(); err != nil {
			return err
		}
	}
	path := d.path(key)
	if err := makeDirs(filepath.Dir(path)); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), unfinishedPrefix)
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if _, err = f.Write(data); err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if !replace {
		err = os.Link(f.Name(), path)
	}
	if errors.Is(err, fs.ErrExist) {
		return ErrExists
	}
	// After one of these errors the key may be taken, and the rename would replace its object.
	if slices.ContainsFunc([]error{syscall.EIO, syscall.ENOSPC, syscall.EDQUOT, syscall.ESTALE},
		func(failure error) bool { return errors.Is(err, failure) }) {
		return err
	}
	if replace || err != nil { // some file systems have no hard links
		if err := os.Rename(f.Name(), path); err != nil {
			return err
		}
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}

// makeDirs is like os.MkdirAll, but makes each new directory durable.
func makeDirs(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDirs(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(dir))
}

// Get implements Store.
func (d directory) Get(_ context.Context, key string) ([]byte, error) {
	info, err := os.Stat(d.path(key))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := d.checkMounted(); err != nil && key != MarkerKey {
			return nil, err
		}
		return nil, ErrNotFound
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular() || info.Size() > maxObjectBytes:
		return nil, nil // fails the checksum
	}
	return os.ReadFile(d.path(key))
}

// List implements Store.
func (d directory) List(ctx context.Context, dir string, recursive bool) ([]string, error) {
	var names []string
	root := d.path(dir) + "/" // follows a symbolic link
	err := filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil || path == root:
			return err
		case !strings.HasPrefix(e.Name(), ".") && !(recursive && e.IsDir()):
			names = append(names, path[len(root):])
		}
		if e.IsDir() && (!recursive || strings.HasPrefix(e.Name(), ".")) {
			return fs.SkipDir
		}
		return ctx.Err()
	})
	if err == nil {
		err = d.checkMounted()
	}
	slices.Sort(names)
	return names, err
}

// Delete implements Store. It also removes the directories that become empty.
func (d directory) Delete(_ context.Context, key string) error {
	if err := d.checkMounted(); err != nil {
		return err
	}
	if err := os.Remove(d.path(key)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for dir := filepath.Dir(d.path(key)); dir != string(d) && os.Remove(dir) == nil; {
		dir = filepath.Dir(dir)
	}
	return nil
}

// deleteAll removes a directory, including the unfinished writes of killed processes.
func (d directory) deleteAll(dir string) error {
	if err := d.checkMounted(); err != nil {
		return err
	}
	return os.RemoveAll(d.path(dir))
}

// deleteUnfinished removes the files that killed writers have left directly in a directory.
func (d directory) deleteUnfinished(dir string) error {
	names, err := fs.Glob(os.DirFS(d.path(dir)), unfinishedPrefix+"*")
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(d.path(dir+"/"+name)))
	}
	return err
}
