package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/backup/storage"
	"github.com/pelorusdb/pelorus/internal/devcluster/ports"
	"github.com/pelorusdb/pelorus/internal/prose"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// A new tablet uses 145 MB, mostly for the redo log and undo tablespaces. etcd preallocates 64 MB
// for its WAL.
const (
	tabletBytes = 160 << 20
	topoBytes   = 80 << 20
)

// etcdDialTimeout limits the check that an external etcd accepts connections.
const etcdDialTimeout = 10 * time.Second

// prepare creates the state of a new cluster or updates that of an existing one, and reserves its
// ports.
func (d *directory) prepare(ctx context.Context, o Options, alloc *allocator, running pidMap) error {
	err := ports.CheckLockDir()
	if err != nil {
		return err
	}
	if d.state == nil {
		err = d.create(ctx, o, alloc)
	} else {
		err = adapt(ctx, o, d.state, alloc, running)
	}
	if err != nil {
		return err
	}
	if err := checkExternalEtcd(ctx, d.state.Etcd); err != nil {
		return err
	}
	if o.Backup.URL != "" { // an existing cluster also starts during an outage of its storage
		repo, err := storage.Open(storage.Config{URL: d.state.BackupURL, KeyFile: d.state.BackupKeyFile})
		if err == nil {
			err = repo.Init(ctx)
		}
		if err != nil {
			return err
		}
	}
	for role, bin := range o.Binaries {
		for _, p := range d.state.byRole(role) {
			p.Binary = bin
		}
	}
	if err := alloc.reserveAll(d.state, running); err != nil {
		return err
	}
	if err := d.secure(o, len(running) == 0); err != nil {
		return err
	}
	d.state.Stopped = false
	if err := d.save(); err != nil {
		return err
	}
	return d.createCredentials(len(running) == 0)
}

// checkExternalEtcd checks that at least one endpoint accepts connections. An empty list means
// embedded etcd and passes.
func checkExternalEtcd(ctx context.Context, endpoints []string) error {
	var errs []error
	for _, e := range endpoints {
		u, err := url.Parse(e)
		if err == nil {
			dialer := net.Dialer{Timeout: etcdDialTimeout}
			var conn net.Conn
			if conn, err = dialer.DialContext(ctx, "tcp", u.Host); err == nil {
				return conn.Close()
			}
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		return nil
	}
	return fmt.Errorf("cannot reach etcd at %s (--etcd): %w", strings.Join(endpoints, ","), errors.Join(errs...))
}

// create plans a new cluster. It reports all foreseeable problems before any process is started.
func (d *directory) create(ctx context.Context, o Options, alloc *allocator) error {
	if err := d.checkUnused(); err != nil {
		return err
	}
	spec := DefaultConfig()
	if o.Spec != nil {
		spec = *o.Spec
	}
	if o.Flavor != "" {
		spec.Flavor = o.Flavor
	}
	if len(o.Cells) > 0 {
		spec.Cells = o.Cells
	}
	s := &state{BackupURL: o.Backup.URL, BackupKeyFile: o.Backup.KeyFile}
	if o.Restore != nil {
		var err error
		if s.Restore, err = planRestore(ctx, o, &spec); err != nil {
			return err
		}
	}
	if err := errors.Join(spec.Validate(), spec.CheckFiles()); err != nil {
		return err
	}
	if err := plan(ctx, o, spec, alloc, s); err != nil {
		return err
	}
	var fsys unix.Statfs_t
	if err := unix.Statfs(d.path, &fsys); err != nil {
		return fmt.Errorf("check free space in %s: %w", d.path, err)
	}
	if err := checkSpace(d.path, fsys.Bavail*uint64(fsys.Bsize), len(s.byRole(RoleTablet))); err != nil {
		return err
	}
	if _, err := os.Stat(d.credentials()); errors.Is(err, fs.ErrNotExist) {
		if err := credentials.Generate().Save(d.credentials()); err != nil {
			return err
		}
		d.createdSecrets = true
	}
	d.state = s
	return nil
}

// checkUnused checks that the cluster's subdirectories contain no unrelated files, which a purge
// would delete. An empty logs directory is allowed, because a start that is killed before its first
// save leaves one.
func (d *directory) checkUnused() error {
	for _, name := range []string{tabletsDir, topoDir, logsDir, securityDir} {
		entries, err := os.ReadDir(filepath.Join(d.path, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("list %s: %w", d.path, err)
		}
		if len(entries) > 0 {
			return fmt.Errorf("%s contains a non-empty %s directory but no %s; choose another --dir: %w",
				d.path, name, stateFile, ErrConfigMismatch)
		}
	}
	return nil
}

// checkSpace returns an error if the cluster's initial files would not fit on the disk.
func checkSpace(dir string, free uint64, tablets int) error {
	if need := uint64(topoBytes + tablets*tabletBytes); free < need {
		return fmt.Errorf(
			"%s has %s free, but a cluster with %s needs at least %s; choose another --dir or fewer --replicas",
			dir, humanize.IBytes(free), prose.Count(tablets, "server"), humanize.IBytes(need))
	}
	return nil
}
