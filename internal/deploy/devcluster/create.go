package devcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster/ports"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/storage"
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
// ports. It returns the requested file.
func (d *directory) prepare(ctx context.Context, o Options, alloc *allocator, running pidMap) (file *File, err error) {
	if err := ports.CheckLockDir(); err != nil {
		return nil, err
	}
	if d.state == nil {
		if err := d.create(ctx, o, alloc); err != nil {
			return nil, err
		}
		if err := d.configure(ctx, o, alloc, running); err != nil {
			return nil, err
		}
		file = d.state.File
		err = d.save()
	} else {
		err = d.update(ctx, func(s *state) (err error) {
			if file, err = s.adapt(ctx, o, alloc, running); err != nil {
				return err
			}
			return d.configure(ctx, o, alloc, running)
		})
	}
	if err != nil {
		return nil, err
	}
	return file, d.createCredentials(ctx, len(running) == 0)
}

// configure applies the options that mean the same for a new cluster and an existing one.
func (d *directory) configure(ctx context.Context, o Options, alloc *allocator, running pidMap) error {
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
	if d.state.Creating && len(o.Binaries) > 0 {
		d.state.FirstBinaries = o.Binaries
	}
	if len(o.Offered) > 0 {
		d.state.Offered = o.Offered
	}
	if err := alloc.reserveAll(d.state, running); err != nil {
		return err
	}
	d.state.Stopped = false
	return d.secure(o, len(running) == 0)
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
	file, err := o.requestedFile(nil)
	if err != nil {
		return err
	}
	s := &state{Format: stateFormat, Creating: true, BackupURL: o.Backup.URL, BackupKeyFile: o.Backup.KeyFile}
	if o.Restore != nil {
		if s.Restore, err = planRestore(ctx, o, file.spec); err != nil {
			return err
		}
		file.Text = file.spec.Document()
		if err := file.parse(); err != nil {
			return err
		}
	}
	s.File = file
	isDeclared := func(binary string) bool { return releaseOf(ctx, binary) == file.spec.Release }
	if file.spec.Release != "" && !isDeclared("") && !slices.ContainsFunc(o.Offered, isDeclared) {
		return file.spec.Errorf("release", "this binary is release %s; name another with --offer-bin", version.Version)
	}
	server, err := chooseServer(ctx, cmp.Or(file.spec.Flavor, o.Flavor), file.spec.ServerVersion, o.Mysqld)
	if err != nil {
		return err
	}
	s.Flavor, s.Mysqld, s.Series = server.Flavor, server.Path, server.Series
	if err := s.bootstrap(o, alloc); err != nil {
		return err
	}
	if o.Restore != nil {
		// The restore creates the keyspaces, on tablets that the reconciler adopts afterwards.
		for _, k := range file.spec.Keyspaces {
			if err := s.addShards(file.spec, k, alloc); err != nil {
				return err
			}
		}
	}
	var fsys unix.Statfs_t
	if err := unix.Statfs(d.path, &fsys); err != nil {
		return fmt.Errorf("check free space in %s: %w", d.path, err)
	}
	if err := checkSpace(d.path, fsys.Bavail*uint64(fsys.Bsize), tabletCount(file.spec)); err != nil {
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
	for _, name := range []string{process.TabletsDir, topoDir, binlogDir, process.LogsDir, securityDir, locksDir} {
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
