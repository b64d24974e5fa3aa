package devcluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster/ports"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/storage"
)

// Default ports.
const (
	defaultGatewayPort  = 15306
	defaultGatewayHTTP  = 15001
	defaultControlPort  = 15000
	defaultTopoPort     = 15379
	defaultTopoPeerPort = 15380
)

// Options holds the options of `pelorus up`.
type Options struct {
	Dir string
	// File describes the cluster. If it is nil, an existing cluster keeps its spec, and a new one
	// gets the default. Flavor and Cells override it when they are set.
	File   *File
	Flavor string
	Cells  []string
	// EditKeyspace, if set, applies flags such as --shards to the default keyspace.
	EditKeyspace func(*spec.Keyspace)
	// Mysqld is the path of the server binary. If it is empty, the installed one is used.
	Mysqld string
	// GatewayPort and ControlPort apply to the first gateway and control node. Nil keeps the
	// current or default port, and 0 picks a free one.
	GatewayPort, ControlPort *int
	// Etcd lists the endpoints of an external etcd. If it is empty, an embedded etcd is started.
	Etcd []string
	// Binaries maps roles to the pelorus binaries that run them.
	Binaries map[string]string
	// Offered lists further pelorus binaries, which the key release of a spec can select.
	Offered []string
	// TLSMode and ServerTLS are the Mode and ServerTLS of transport.Config for all roles.
	TLSMode, ServerTLS string
	// Backup locates the backup storage. An existing cluster keeps the fields that are empty.
	Backup storage.Config
	// Restore, if set, creates the cluster from backups. Replicas then overrides the archived
	// number of replicas per shard.
	Restore  *backupv1.RestoreSpec
	Replicas *int
}

// chooseServer returns the server at path, or else an installed one. flavor and series restrict
// the choice unless they are empty.
func chooseServer(ctx context.Context, flavor, series, path string) (process.Server, error) {
	flavors := []string{spec.FlavorMySQL, spec.FlavorMariaDB}
	if slices.Contains(flavors, flavor) {
		flavors = []string{flavor}
	}
	for _, flavor := range flavors {
		switch {
		case path != "":
		case series != "":
			server, _ := findSeries(process.InstalledServers(ctx, flavor), series)
			path = server.Path
		case isExecutable(mysqld.Locate(flavor)):
			path = mysqld.Locate(flavor)
		}
	}
	if path == "" {
		return process.Server{}, fmt.Errorf("no %s server is installed; install one, for example with `apt-get "+
			"install mariadb-server`, or specify a server binary with --mysqld",
			strings.TrimSpace(strings.Join(flavors, " or ")+" "+series))
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return process.Server{}, fmt.Errorf("resolve the server binary's path: %w", err)
	}
	server, err := process.InspectServer(ctx, path)
	if err == nil && !slices.Contains(flavors, server.Flavor) {
		err = fmt.Errorf("%s is %s %s, but the cluster requires flavor %s: %w",
			path, server.Flavor, server.Series, flavor, ErrWrongServer)
	}
	if err == nil && series != "" && series != server.Series {
		return chooseServer(ctx, server.Flavor, series, "")
	}
	return server, err
}

func findSeries(servers []process.Server, series string) (_ process.Server, found bool) {
	for _, server := range servers {
		if server.Series == series {
			return server, true
		}
	}
	return process.Server{}, false
}

func isExecutable(path string) bool {
	st, err := os.Stat(path)
	return err == nil && !st.IsDir() && st.Mode()&0o111 != 0
}

// bootstrap adds the members that the reconciler cannot create: etcd, its own control node, and
// the gateway whose port the user has chosen.
func (s *state) bootstrap(o Options, alloc *allocator) (err error) {
	cell := cellsOf(s.File.spec)[0]
	control := &member{Name: RoleControl + "-1", Role: RoleControl, Cell: cell}
	control.BackupURL = s.File.spec.Backups.URL
	control.Port, err = alloc.require(*cmp.Or(o.ControlPort, new(defaultControlPort)), "--control-port")
	if err != nil {
		return err
	}
	gateway := &member{Name: RoleGateway + "-1", Role: RoleGateway, Cell: cell}
	gateway.Port, err = alloc.require(*cmp.Or(o.GatewayPort, new(defaultGatewayPort)), "--gateway-port")
	if err != nil {
		return err
	}
	if gateway.SidePort, err = alloc.prefer(defaultGatewayHTTP); err != nil {
		return err
	}
	s.Processes = []*member{control, gateway}
	if len(o.Etcd) > 0 {
		// An external etcd may host clusters from many machines with identical directory names.
		// Each cluster needs a unique prefix, because `down --purge` deletes everything under it.
		s.Etcd = o.Etcd
		s.Prefix = "/pelorus-" + strings.ToLower(rand.Text())
		return nil
	}
	topo := &member{Name: RoleTopo, Role: RoleTopo}
	if topo.Port, err = alloc.prefer(defaultTopoPort); err != nil {
		return err
	}
	topo.SidePort, err = alloc.prefer(defaultTopoPeerPort)
	s.Processes = slices.Insert(s.Processes, 0, topo)
	return err
}

// adapt applies the options that are not part of the spec to an existing cluster, and returns the
// requested file.
func (s *state) adapt(ctx context.Context, o Options, alloc *allocator, running pidMap) (*File, error) {
	if o.Restore != nil && s.Restore == nil {
		return nil, fmt.Errorf("%s already contains a cluster, and a restore never overwrites data; "+
			"choose another --dir: %w", o.Dir, ErrConfigMismatch)
	}
	if o.Restore != nil {
		if err := s.Restore.checkSame(o.Restore); err != nil {
			return nil, err
		}
		o.File = nil
	}
	file, err := o.requestedFile(s.File)
	if err != nil {
		return nil, err
	}
	// Flags describe only a part of a cluster. The rest would revert what was applied since.
	if o.File == nil && !file.sameAs(s.File) {
		return nil, fmt.Errorf("%s contains a cluster with a different layout (see `pelorus cluster spec show`); "+
			"start it without layout options, change it with --config or `pelorus apply`, or delete it with "+
			"`pelorus down --purge`: %w", o.Dir, ErrConfigMismatch)
	}
	if flavor := cmp.Or(o.Flavor, file.spec.Flavor, spec.FlavorAuto); flavor != spec.FlavorAuto && flavor != s.Flavor {
		return nil, fmt.Errorf("the cluster in %s uses %s, whose data %s cannot read; choose another --dir: %w",
			o.Dir, s.Flavor, flavor, ErrConfigMismatch)
	}
	if len(o.Etcd) > 0 && !slices.Equal(o.Etcd, s.Etcd) {
		return nil, fmt.Errorf("the cluster in %s uses a different etcd: %w", o.Dir, ErrConfigMismatch)
	}
	return file, cmp.Or(
		adaptBackup(o.Backup, s, running),
		adaptPort(o.GatewayPort, s.byRole(RoleGateway), "--gateway-port", alloc, running),
		adaptPort(o.ControlPort, s.byRole(RoleControl), "--control-port", alloc, running),
		s.adaptServer(ctx, o.Mysqld, running),
	)
}

// adaptServer inspects the default server again, because its package may have been upgraded, or
// replaces it with the one at path. Stopped tablets follow, unless the spec has given them another.
func (s *state) adaptServer(ctx context.Context, path string, running pidMap) error {
	if path == "" && !isExecutable(s.Mysqld) {
		return fmt.Errorf("the cluster's server binary %s no longer exists; specify a %s binary with --mysqld",
			s.Mysqld, s.Flavor)
	}
	// The command's timeout limits its waits, and must not keep it from starting the processes.
	// The inspection has a limit of its own.
	server, err := chooseServer(context.WithoutCancel(ctx), s.Flavor, "", cmp.Or(path, s.Mysqld))
	if err != nil {
		return err
	}
	for _, p := range s.byRole(RoleTablet) {
		follows := p.Server.Path == s.Mysqld || p.Server.Series == server.Series
		// An agent refuses to start with a binary of another series than the recorded one.
		isSameBinary := p.Server.Path == server.Path
		if isSameBinary || follows && running.lacksTablet(p) {
			p.Server = server
		}
	}
	s.Mysqld = server.Path
	s.Series = server.Series
	return nil
}

// adaptBackup changes the backup storage, which processes read at startup.
func adaptBackup(cfg storage.Config, s *state, running pidMap) error {
	url, key := cmp.Or(cfg.URL, s.BackupURL), cmp.Or(cfg.KeyFile, s.BackupKeyFile)
	if (url != s.BackupURL || key != s.BackupKeyFile) && len(running) > 0 {
		return fmt.Errorf("the cluster is running with other backup settings; stop it with `pelorus down` to change "+
			"them: %w", ErrConfigMismatch)
	}
	s.BackupURL, s.BackupKeyFile = url, key
	return nil
}

// adaptPort assigns the requested port to the first process of a role.
func adaptPort(port *int, have []*member, flag string, alloc *allocator, running pidMap) error {
	if port == nil || len(have) == 0 || have[0].Port == *port {
		return nil
	}
	p := have[0]
	if _, ok := running[p.Name]; ok {
		if *port == 0 {
			return nil
		}
		return fmt.Errorf("%s is running on port %d; stop the cluster with `pelorus down` to change the port: %w",
			p.Name, p.Port, ErrConfigMismatch)
	}
	if *port == 0 {
		if lock, ok := ports.Reserve(p.Port); ok { // any port will do, so keep the previous one
			alloc.keep(p.Port, lock)
			return nil
		}
	}
	var err error
	p.Port, err = alloc.require(*port, flag)
	return err
}

// ErrWrongServer indicates that a server binary is not of the requested flavor.
var ErrWrongServer = errors.New("wrong server binary")

// ErrConfigMismatch indicates that the request conflicts with the contents of the cluster
// directory.
var ErrConfigMismatch = errors.New("cluster configuration mismatch")
