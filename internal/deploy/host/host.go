// Package host is the side of `pelorus host` that runs on a host: joining, and the daemon that
// keeps the host's secrets current and provides its processes. Package ops/hosts is the side of the
// control nodes. See docs/design/hosts.md.
package host

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/filelock"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// The paths of an installed host.
const (
	// DefaultDir is not below /var/lib/pelorus, because root must own every directory above the
	// binaries that it runs and the files that it writes.
	DefaultDir          = "/var/lib/pelorus-host"
	DefaultSettingsFile = "/etc/pelorus/host.yaml"
)

// The entries of Host.Dir, besides those of package process.
const (
	// privateDir is for the daemon alone.
	privateDir   = "private"
	configFile   = privateDir + "/config"
	instancesDir = privateDir + "/instances"
	lockFile     = privateDir + "/lock"
	// seatedFile exists once the host has started its first control node, and removedFile once it
	// has learned of its removal.
	seatedFile  = privateDir + "/seated"
	removedFile = privateDir + "/removed"
	// secretsDir has a directory for each role, which that role can read but not change.
	secretsDir  = "secrets"
	releasesDir = "releases"
	// These belong to Host.Service.
	homeDir      = "home"
	registryFile = homeDir + "/registry.age"
	topoDir      = "topo"
)

// Host locates the files and accounts of this machine.
type Host struct {
	// Dir is an absolute path without symbolic links.
	Dir          string
	SettingsFile string
	// Binary is the path at which packages install pelorus.
	Binary string
	// Gateway runs the gateways, and Service the other roles. Nil means the caller's account.
	Service, Gateway *syscall.Credential
}

// Installed returns the host that the package has set up, and creates its directory. It needs root.
func Installed() (h Host, err error) {
	if os.Geteuid() != 0 {
		return h, errors.New("this command manages the host's service and secrets; run it as root")
	}
	h.SettingsFile = DefaultSettingsFile
	if h.Service, err = account("pelorus"); err != nil {
		return h, err
	}
	if h.Gateway, err = account("pelorus-gateway"); err != nil {
		return h, err
	}
	if h.Binary, err = os.Executable(); err != nil {
		return h, err
	}
	if err := makeDir(DefaultDir, 0o755, nil); err != nil {
		return h, err
	}
	h.Dir, err = filepath.EvalSymlinks(DefaultDir)
	return h, err
}

func account(name string) (*syscall.Credential, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return nil, fmt.Errorf("%w; install the package, or run its postinstall.sh", err)
	}
	groups, err := u.GroupIds() // one of them may give access to the backup storage
	if err != nil {
		return nil, err
	}
	var ids []uint32
	for _, text := range append([]string{u.Uid, u.Gid}, groups...) {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("user %s: %w", name, err)
		}
		ids = append(ids, uint32(id))
	}
	return &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[2:]}, nil
}

func (h Host) path(elements ...string) string {
	return filepath.Join(h.Dir, filepath.Join(elements...))
}

func (h Host) has(file string) bool {
	_, err := os.Stat(h.path(file))
	return err == nil
}

func (h Host) secrets(role certs.Role) certs.Dir { return certs.Dir(h.path(secretsDir, string(role))) }

func (h Host) secret(role certs.Role, file string) string {
	return h.path(secretsDir, string(role), file)
}

// accountOf returns the account that uses a role's key. It is nil for the daemon and the CLI.
func (h Host) accountOf(role certs.Role) *syscall.Credential {
	switch role {
	case certs.Gateway:
		return h.Gateway
	case certs.Tablet, certs.Control, certs.Topo:
		return h.Service
	}
	return nil
}

// readerOf returns the owner of a role's secrets: root, with the group of the role's account.
func (h Host) readerOf(role certs.Role) *syscall.Credential {
	if account := h.accountOf(role); account != nil {
		return &syscall.Credential{Gid: account.Gid}
	}
	return nil
}

// lock creates the directories, and excludes the daemon and other commands that change them.
func (h Host) lock() (*filelock.Lock, error) {
	err := errors.Join(
		makeDir(h.path(privateDir), 0o700, nil),
		makeDir(h.path(instancesDir), 0o700, nil),
		makeDir(h.path(secretsDir), 0o755, nil),
		makeDir(h.path(releasesDir), 0o755, nil),
		makeDir(h.path(process.TabletsDir), 0o755, nil),
		makeDir(h.path(homeDir), 0o700, h.Service),
	)
	if err != nil {
		return nil, err
	}
	return filelock.TryAcquire(h.path(lockFile), 0o600)
}

// makeDir creates a directory if necessary, and sets its owner and mode whatever the umask is.
func makeDir(path string, mode fs.FileMode, owner *syscall.Credential) error {
	if err := os.Mkdir(path, mode); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if owner != nil {
		if err := os.Chown(path, int(owner.Uid), int(owner.Gid)); err != nil {
			return err
		}
	}
	return os.Chmod(path, mode)
}

// writeFile replaces a file atomically and durably. Unlike atomicfile.Write, it sets the owner
// before the file appears. It skips an unchanged file, so that a host can start on a full disk.
func writeFile(path string, content []byte, mode fs.FileMode, owner *syscall.Credential) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}
	f, err := os.CreateTemp(filepath.Dir(path), ".new-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(content)
	if owner != nil {
		err = errors.Join(err, f.Chown(int(owner.Uid), int(owner.Gid)))
	}
	if err := errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(path))
}
