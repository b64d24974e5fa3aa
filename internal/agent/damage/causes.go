package damage

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
)

// minFreeBytes is the free space below which a full disk may be why a server exits. A start can
// recreate the redo log and the temporary tablespace.
const minFreeBytes = 256 << 20

// checkHost returns an error if the state of the host keeps a stopped server from running. An
// empty server does not reveal these causes, because it has its own files and no port.
func checkHost(srv *mysqld.Server) error {
	listener, err := net.Listen("tcp", srv.Addr())
	if err != nil {
		return fmt.Errorf("free its port: %w", err)
	}
	_ = listener.Close() // nothing was accepted
	var disk unix.Statfs_t
	if err := unix.Statfs(srv.DataDir(), &disk); err != nil {
		return fmt.Errorf("check the disk of %s: %w", srv.DataDir(), err)
	}
	// A file system that allocates inodes on demand reports none in total.
	noInodes := disk.Files > 0 && disk.Ffree == 0
	if disk.Bavail*uint64(disk.Bsize) < minFreeBytes || noInodes {
		return fmt.Errorf("its disk is full; free space in %s", srv.Dir())
	}
	for _, dir := range srv.WritableDirs() {
		if err := filepath.WalkDir(dir, checkAccess); err != nil {
			return fmt.Errorf("correct the owner and mode of its files: %w", err)
		}
	}
	// InnoDB and Aria lock these files against a second server on the same directory.
	for _, name := range []string{"ibdata1", "aria_log_control"} {
		if pid := lockHolder(filepath.Join(srv.DataDir(), name)); pid != 0 {
			return fmt.Errorf("process %d is using its data directory; stop that process", pid)
		}
	}
	return nil
}

// checkAccess is a fs.WalkDirFunc that fails unless this user, who also runs the server, can read
// and write the file. A link must lead somewhere, so a missing mount is no damage.
func checkAccess(path string, entry fs.DirEntry, err error) error {
	if err != nil {
		return err
	}
	mode := uint32(unix.R_OK | unix.W_OK)
	if entry.IsDir() {
		mode |= unix.X_OK
	}
	if err := unix.Access(path, mode); err != nil {
		return &fs.PathError{Op: "access", Path: path, Err: err}
	}
	return nil
}

// lockHolder returns the PID of a process that has a record lock on a file, or 0 if there is none.
func lockHolder(path string) int32 {
	f, err := os.Open(path)
	if err != nil {
		return 0
	}
	defer f.Close()
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock); err != nil || lock.Type == unix.F_UNLCK {
		return 0
	}
	if lock.Pid == 0 {
		return -1 // the holder is in another PID namespace
	}
	return lock.Pid
}

// lastRun describes the server when it last ran well.
type lastRun struct {
	// Version is the server version, and Options is the text of its option file.
	Version string `json:"version"`
	Options string `json:"options"`
	// AckTerm is the term in which the server sent semi-sync ACKs, or 0 if it sent none.
	AckTerm uint64 `json:"ack_term,omitempty"`
}

func lastRunPath(srv *mysqld.Server) string { return filepath.Join(srv.Dir(), "last-run.json") }

// loadLastRun returns nil if the record is missing or unreadable, which prevents a verdict.
func loadLastRun(srv *mysqld.Server) *lastRun {
	b, err := os.ReadFile(lastRunPath(srv))
	run := new(lastRun)
	if err != nil || json.Unmarshal(b, run) != nil {
		return nil
	}
	return run
}

func (r lastRun) store(srv *mysqld.Server) error {
	b, err := json.Marshal(r)
	if err == nil {
		err = atomicfile.Write(lastRunPath(srv), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("record the server's version and options: %w", err)
	}
	return nil
}

// checkUnchanged returns an error unless the server has the version and options of r, which may be
// nil. A downgrade, or the removal of an encryption plugin, works on an empty directory but not on
// intact data.
func (r *lastRun) checkUnchanged(srv *mysqld.Server) error {
	const orClone = "or rebuild it with \"pelorus tablet clone\""
	if r == nil {
		return errors.New("it has no recorded successful start; check its options and its binary, " + orClone)
	}
	if version := srv.Binary().Flavor.Version().String(); version != r.Version {
		return fmt.Errorf("its version has changed from %s to %s; reinstall %s, %s",
			r.Version, version, r.Version, orClone)
	}
	if srv.UpgradeUnfinished() {
		return errors.New("a newer server has begun to upgrade its data; install that server again, " + orClone)
	}
	if names := srv.ChangedExtraOptions(r.Options); len(names) > 0 {
		return fmt.Errorf("its options have changed since it last ran (%s); correct them, %s",
			strings.Join(names, ", "), orClone)
	}
	return nil
}
