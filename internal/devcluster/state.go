// Package devcluster runs a complete cluster on the local machine for development, demos and tests.
// It implements `pelorus up`, `down` and `local`. etcd, control nodes, gateways, agents and MySQL
// servers each run as a separate process and listen on 127.0.0.1 only. One directory holds all
// state.
//
// Only a foreground `up` restarts processes that exit (see Cluster.Supervise). With --detach they
// stay down until the next `up` or `local restart`. The package never signals a process or deletes
// a file that does not belong to the cluster.
package devcluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/pelorusdb/pelorus/internal/atomicfile"
	"github.com/pelorusdb/pelorus/internal/filelock"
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
	logsDir     = "logs"
	tabletsDir  = "tablets"
	topoDir     = "topo"
	stateFormat = 1
)

// ErrNoCluster indicates that the directory contains no cluster.
var ErrNoCluster = errors.New("no local cluster found")

// ErrBusy indicates that another command is changing the cluster.
var ErrBusy = errors.New("another pelorus command is modifying this cluster")

// process is the configuration of one cluster process. Its PID is not stored but looked up each
// time (see findProcesses), so it cannot become stale.
type process struct {
	Name     string `json:"name"`
	Role     string `json:"role"`
	Cell     string `json:"cell,omitempty"`
	Keyspace string `json:"keyspace,omitempty"`
	Shard    string `json:"shard,omitempty"`
	Tablet   string `json:"tablet,omitempty"`
	// Type is the tablet's initial type. The topology has the current one.
	Type string `json:"type,omitempty"`
	// Port is the main port: MySQL protocol for a gateway, HTTP for control nodes and agents, and
	// the client port for etcd.
	Port int `json:"port"`
	// SidePort is the HTTP port of a gateway, the MySQL port of a tablet, or the peer port of etcd.
	SidePort int `json:"side_port,omitempty"`
	// Binary, if set, is used instead of the binary that runs `up`.
	Binary string `json:"binary,omitempty"`
}

// state is the content of state.json. Only the holder of the directory lock writes it.
type state struct {
	Format int    `json:"format"`
	Spec   Config `json:"spec"`
	// Flavor and Mysqld are the resolved server flavor and binary.
	Flavor string `json:"flavor"`
	Mysqld string `json:"mysqld"`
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
	// BackupURL and BackupKeyFile are the flags of the same names. Restore is set until the cluster
	// has been restored.
	BackupURL     string          `json:"backup_url,omitempty"`
	BackupKeyFile string          `json:"backup_key_file,omitempty"`
	Restore       *pendingRestore `json:"restore,omitempty"`
	// Stopped is set by `down` so that the supervisor does not restart processes.
	Stopped   bool       `json:"stopped,omitempty"`
	Processes []*process `json:"processes"`
}

// schemaProgress tracks a schema file that is being applied. The first Done statements have run on
// every shard. The next one may have run on some.
type schemaProgress struct {
	Keyspace string `json:"keyspace"`
	Done     int    `json:"done"`
}

// directory is a cluster directory locked by this process.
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

	mu    sync.Mutex // guards state.json against concurrent saves
	state *state
}

// openDir takes the directory's lock. The state is nil if there is none yet.
func openDir(dir string, create bool) (*directory, error) {
	created := false
	if create {
		_, err := os.Stat(dir)
		created = errors.Is(err, fs.ErrNotExist)
		if err := os.MkdirAll(filepath.Join(dir, logsDir), 0o700); err != nil {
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
	return &s, nil
}

// save writes state.json atomically.
func (d *directory) save() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	b, err := json.MarshalIndent(d.state, "", "  ")
	if err != nil {
		return fmt.Errorf("encode the cluster's state: %w", err)
	}
	if err := atomicfile.Write(d.statePath(), append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("write the cluster's state: %w", err)
	}
	return nil
}

// discard removes the files created by openDir and create after cluster creation has failed.
func (d *directory) discard() error {
	names := []string{secretsFile + atomicfile.TempSuffix, stateFile + atomicfile.TempSuffix, lockFile, logsDir}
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

func (d *directory) log(p *process) string { return filepath.Join(d.path, logsDir, p.Name+".log") }

// tabletDir returns the --dir of a tablet's agent.
func (d *directory) tabletDir(alias string) string { return filepath.Join(d.path, tabletsDir, alias) }

// byRole returns the processes of a role in their order.
func (s *state) byRole(role string) []*process {
	var out []*process
	for _, p := range s.Processes {
		if p.Role == role {
			out = append(out, p)
		}
	}
	return out
}

// byName finds a process by name, or an agent by its tablet alias. It returns nil if there is no
// match.
func (s *state) byName(name string) *process {
	i := slices.IndexFunc(s.Processes, func(p *process) bool {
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
