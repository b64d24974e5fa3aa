// Package devcluster runs a complete cluster on the local machine for development, demos and tests.
// It implements `pelorus up`, `down` and `local`. etcd, control nodes, gateways, agents and MySQL
// servers each run as a separate process and listen on 127.0.0.1 only. One directory holds all
// state.
//
// `up` starts etcd, a control node, a gateway and a provider, and applies a spec. The
// reconciler assigns everything else to the provider. The `local` commands make manual changes,
// which the reconciler adopts.
//
// Only a foreground `up` restarts processes that exit (see Cluster.Supervise). With --detach they
// stay down until the next `up` or `local restart`. The package never signals a process or deletes
// a file that does not belong to the cluster.
package devcluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/base/filelock"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/security/transport"
)

// Process roles, as shown by `local ps`.
const (
	RoleTopo    = "topo"
	RoleControl = "control"
	RoleGateway = "gateway"
	RoleTablet  = "tablet"
	RoleMysqld  = "mysqld"
)

const (
	stateFile   = "state.json"
	lockFile    = "lock"
	secretsFile = "credentials.yaml"
	locksDir    = "locks"
	topoDir     = "topo"
	binlogDir   = "binlogs"
	stateFormat = 1
)

// ErrNoCluster indicates that the directory contains no cluster.
var ErrNoCluster = errors.New("no local cluster found")

// ErrBusy indicates that another command is changing the cluster.
var ErrBusy = errors.New("another pelorus command is modifying this cluster")

// lockInterval is the time between attempts to take a lock in locksDir.
const lockInterval = 5 * time.Millisecond

// state is the content of state.json. Commands and the provider change it with directory.update.
type state struct {
	Format int `json:"format"`
	// File is what `up` has last asked for. `pelorus apply` may have replaced it in the topology.
	File *File `json:"file,omitempty"`
	// Applied is true once `up` has stored a spec, and Creating until the cluster has first matched
	// one. FirstBinaries has --bin by role for the members that the provider creates until then.
	Applied       bool              `json:"applied,omitempty"`
	Creating      bool              `json:"creating,omitempty"`
	FirstBinaries map[string]string `json:"first_binaries,omitempty"`
	// Offered lists the binaries of --offer-bin.
	Offered []string `json:"offered,omitempty"`
	// Removed lists the tablets that a command has removed and the reconciler may still assign.
	Removed []string `json:"removed,omitempty"`
	// Flavor, Mysqld and Series describe the default server.
	Flavor string `json:"flavor"`
	Mysqld string `json:"mysqld"`
	Series string `json:"series,omitempty"`
	// Etcd lists the endpoints of an external etcd and is empty for an embedded one. Prefix is the
	// cluster's key prefix.
	Etcd   []string `json:"etcd,omitempty"`
	Prefix string   `json:"prefix,omitempty"`
	// TLSMode is described at Access. ServerTLS is the --server-tls of all roles.
	TLSMode   string `json:"tls_mode,omitempty"`
	ServerTLS string `json:"server_tls,omitempty"`
	// Loaded lists the keyspaces whose schema and vschema files have been applied. Loading tracks
	// the keyspace in progress.
	Loaded  []string        `json:"loaded,omitempty"`
	Loading *schemaProgress `json:"loading,omitempty"`
	// BackupURL and BackupKeyFile are the flags of the same names. A URL in the spec takes
	// precedence. Restore is set until the cluster has been restored.
	BackupURL     string          `json:"backup_url,omitempty"`
	BackupKeyFile string          `json:"backup_key_file,omitempty"`
	Restore       *pendingRestore `json:"restore,omitempty"`
	// Stopped is set by `down` so that neither the supervisor nor the provider starts processes.
	Stopped   bool      `json:"stopped,omitempty"`
	Processes []*member `json:"processes"`
}

// schemaProgress tracks a schema file that is being applied. The first Done statements have run on
// every shard. The next one may have run on some.
type schemaProgress struct {
	Keyspace string `json:"keyspace"`
	Done     int    `json:"done"`
}

// directory is a cluster directory. lock, if set, excludes other commands but not the provider.
type directory struct {
	path    string
	lock    *filelock.Lock
	created bool // by openDir
	// createdSecrets is true if this run created the credentials file.
	createdSecrets bool
	// purging is true if the data is about to be deleted, so that a clean shutdown is worth little.
	purging bool
	// clients holds an *http.Client for each certs.Role.
	clients sync.Map

	// report, if set, receives a line about each long wait for a process.
	report func(string)

	// state is a snapshot. reload and update replace it, so they must not run beside its readers.
	state *state
}

// openDir takes the directory's lock. The state is nil if there is none yet.
func openDir(dir string, create bool) (*directory, error) {
	created := false
	if create {
		_, err := os.Stat(dir)
		created = errors.Is(err, fs.ErrNotExist)
		if err := os.MkdirAll(filepath.Join(dir, process.LogsDir), 0o700); err != nil {
			return nil, fmt.Errorf("create the cluster directory: %w", err)
		}
	}
	path, err := canonicalPath(dir)
	if err != nil {
		return nil, err
	}
	lock, err := filelock.TryAcquire(filepath.Join(path, lockFile), 0o600)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s: %w", path, ErrNoCluster)
	case errors.Is(err, filelock.ErrHeld):
		return nil, fmt.Errorf("%s: %w", path, ErrBusy)
	case err != nil:
		return nil, fmt.Errorf("lock the cluster directory: %w", err)
	}
	d := &directory{path: path, lock: lock, created: created}
	if d.state, err = readState(path); err != nil {
		lock.Unlock()
		return nil, err
	}
	return d, nil
}

// canonicalPath resolves symlinks so that a directory has exactly one name. Processes are tagged
// with that name.
func canonicalPath(dir string) (string, error) {
	path, err := filepath.Abs(dir)
	if err != nil {
		return "", fmt.Errorf("resolve the cluster directory: %w", err)
	}
	real, err := filepath.EvalSymlinks(path)
	if errors.Is(err, fs.ErrNotExist) {
		parent, err := filepath.EvalSymlinks(filepath.Dir(path))
		if err != nil {
			return path, nil // the parent does not exist either
		}
		return filepath.Join(parent, filepath.Base(path)), nil
	}
	if err != nil {
		return "", fmt.Errorf("resolve the cluster directory: %w", err)
	}
	return real, nil
}

// readState reads state.json. It returns nil and no error if the file does not exist.
func readState(path string) (*state, error) {
	b, err := os.ReadFile(filepath.Join(path, stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the cluster's state: %w", err)
	}
	var s state
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, fmt.Errorf("%s is corrupt: %w", filepath.Join(path, stateFile), err)
	}
	if s.Format != stateFormat {
		return nil, fmt.Errorf("%s has format %d, but this binary supports format %d; use the binary that created it",
			filepath.Join(path, stateFile), s.Format, stateFormat)
	}
	if s.File == nil {
		err = errors.New("it has no cluster file")
	} else {
		err = s.File.parse()
	}
	if err != nil {
		return nil, fmt.Errorf("%s is corrupt: %w", filepath.Join(path, stateFile), err)
	}
	return &s, nil
}

// tryAcquire takes the lock with a name, or returns filelock.ErrHeld.
func (d *directory) tryAcquire(name string) (*filelock.Lock, error) {
	if err := os.Mkdir(filepath.Join(d.path, locksDir), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return filelock.TryAcquire(filepath.Join(d.path, locksDir, name), 0o600)
}

// acquire waits for the lock with a name. A member's lock is taken before that of the state.
func (d *directory) acquire(ctx context.Context, name string) (lock *filelock.Lock, err error) {
	ctxErr := retry.Poll(ctx, lockInterval, func() (bool, error) {
		lock, err = d.tryAcquire(name)
		return !errors.Is(err, filelock.ErrHeld), nil
	})
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", name, cmp.Or(ctxErr, err))
	}
	return lock, nil
}

func (d *directory) reload() error {
	current, err := readDir(d.path)
	if err == nil {
		d.state = current.state
	}
	return err
}

// update applies change to the current state, and saves the result unless change fails.
func (d *directory) update(ctx context.Context, change func(*state) error) error {
	lock, err := d.acquire(ctx, stateFile)
	if err != nil {
		return err
	}
	defer lock.Unlock()
	if err := d.reload(); err != nil {
		return err
	}
	if err := change(d.state); err != nil {
		return err
	}
	return d.save()
}

// save writes state.json atomically if it has changed. Use update for an existing cluster.
func (d *directory) save() error {
	b, err := json.MarshalIndent(d.state, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the cluster's state: %w", err)
	}
	b = append(b, '\n')
	if stored, err := os.ReadFile(d.statePath()); err == nil && bytes.Equal(stored, b) {
		return nil
	}
	if err := atomicfile.Write(d.statePath(), b, 0o600); err != nil {
		return fmt.Errorf("write the cluster's state: %w", err)
	}
	return nil
}

// discard removes the files created by openDir and create after cluster creation has failed.
func (d *directory) discard() error {
	names := []string{
		secretsFile + atomicfile.TempSuffix, stateFile + atomicfile.TempSuffix, lockFile, process.LogsDir,
	}
	if d.createdSecrets {
		names = append(names, secretsFile)
	}
	for _, name := range names {
		if err := os.Remove(filepath.Join(d.path, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("clean up the cluster directory: %w", err)
		}
	}
	if !d.created {
		return nil
	}
	if err := os.Remove(d.path); err != nil {
		return fmt.Errorf("clean up the cluster directory: %w", err)
	}
	return nil
}

func (d *directory) close() { d.lock.Unlock() }

func (d *directory) statePath() string { return filepath.Join(d.path, stateFile) }

func (d *directory) credentials() string { return filepath.Join(d.path, secretsFile) }

func (d *directory) log(p *member) string { return d.group().Log(p.Name) }

func (s *state) server() process.Server {
	return process.Server{Path: s.Mysqld, Flavor: s.Flavor, Series: s.Series}
}

// active returns the members that are not retired.
func (s *state) active() []*member {
	return slices.DeleteFunc(slices.Clone(s.Processes), func(p *member) bool { return p.Retired })
}

// byRole returns the active members of a role in their order.
func (s *state) byRole(role string) []*member {
	var out []*member
	for _, p := range s.Processes {
		if p.Role == role && !p.Retired {
			out = append(out, p)
		}
	}
	return out
}

// byName finds a process by name, or an agent by its tablet alias. It returns nil if there is no
// match.
func (s *state) byName(name string) *member {
	i := slices.IndexFunc(s.Processes, func(p *member) bool {
		return p.Name == name || p.Role == RoleTablet && p.Tablet == name
	})
	if i < 0 {
		return nil
	}
	return s.Processes[i]
}

// endpoints returns the etcd endpoints that the roles connect to.
func (s *state) endpoints() []string {
	if len(s.Etcd) > 0 {
		return s.Etcd
	}
	out, scheme := []string(nil), "http://"
	if s.TLSMode == transport.Required {
		scheme = "https://"
	}
	for _, p := range s.byRole(RoleTopo) {
		out = append(out, scheme+addr(p))
	}
	return out
}

func (s *state) control() string {
	for _, p := range s.byRole(RoleControl) {
		return fmt.Sprintf("127.0.0.1:%d", p.Port)
	}
	return ""
}

// controlName returns the name of the control node that commands call.
func (s *state) controlName() string {
	for _, p := range s.byRole(RoleControl) {
		return p.Name
	}
	return RoleControl
}
