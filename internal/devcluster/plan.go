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
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup/storage"
	"github.com/pelorusdb/pelorus/internal/devcluster/ports"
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
	// Spec defines the cluster. If it is nil, the directory's existing config or the default is
	// used. Flavor and Cells override it when they are set.
	Spec   *Config
	Flavor string
	Cells  []string
	// Mysqld is the path of the server binary. If it is empty, the installed one is used.
	Mysqld string
	// GatewayPort and ControlPort apply to the first gateway and control node. Nil keeps the
	// current or default port, and 0 picks a free one.
	GatewayPort, ControlPort *int
	// Etcd lists the endpoints of an external etcd. If it is empty, an embedded etcd is started.
	Etcd []string
	// Binaries maps roles to the pelorus binaries that run them.
	Binaries map[string]string
	// TLSMode and ServerTLS are the Mode and ServerTLS of transport.Config for all roles.
	TLSMode, ServerTLS string
	// Backup locates the backup storage. An existing cluster keeps the fields that are empty.
	Backup storage.Config
	// Restore, if set, creates the cluster from backups. Replicas then overrides the archived
	// number of replicas per shard.
	Restore  *backupv1.RestoreSpec
	Replicas *int
}

// chooseServer returns the flavor and path of the server binary.
func chooseServer(ctx context.Context, flavor, path string) (string, string, error) {
	if path == "" {
		for _, flavorKind := range []string{mysqld.FlavorMySQL, mysqld.FlavorMariaDB} {
			if flavor != FlavorAuto && flavor != flavorKind {
				continue
			}
			if p := mysqld.Locate(flavorKind); p != "" && isExecutable(p) {
				path = p
				break
			}
		}
	}
	if path == "" {
		what := "neither MySQL nor MariaDB is"
		if flavor != FlavorAuto {
			what = "no " + flavor + " server is"
		}
		return "", "",
			fmt.Errorf("%s installed; run `apt-get install mariadb-server`, or specify a server binary with --mysqld",
				what)
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return "", "", fmt.Errorf("resolve the server binary's path: %w", err)
	}
	b, err := mysqld.Inspect(ctx, path)
	if err != nil {
		return "", "", err
	}
	if flavor != FlavorAuto && flavor != b.FlavorName {
		return "", "", fmt.Errorf("%s is %s %s, but the cluster requires flavor %s: %w",
			path, b.FlavorName, b.Version, flavor, ErrWrongServer)
	}
	return b.FlavorName, path, nil
}

func isExecutable(path string) bool {
	st, err := os.Stat(path)
	return err == nil && !st.IsDir() && st.Mode()&0o111 != 0
}

// plan builds the state of a new cluster, assigning every process its name and ports.
func plan(ctx context.Context, o Options, spec Config, alloc *allocator, s *state) error {
	var err error
	s.Format, s.Spec, s.Etcd = stateFormat, spec, o.Etcd
	if s.Flavor, s.Mysqld, err = chooseServer(ctx, spec.Flavor, o.Mysqld); err != nil {
		return err
	}
	if len(o.Etcd) == 0 {
		if err := planTopo(alloc, s); err != nil {
			return err
		}
	} else {
		// An external etcd may host clusters from many machines with identical directory names.
		// Each cluster needs a unique prefix, because `down --purge` deletes everything under it.
		s.Prefix = "/pelorus-" + strings.ToLower(rand.Text())
	}
	if err := planEntryPoints(o, spec, alloc, s); err != nil {
		return err
	}
	for _, k := range spec.Keyspaces {
		for _, shard := range k.Shards {
			if err := planShard(s, alloc, k, shard); err != nil {
				return err
			}
		}
	}
	return nil
}

func planTopo(alloc *allocator, s *state) error {
	client, err := alloc.prefer(defaultTopoPort)
	if err != nil {
		return err
	}
	peer, err := alloc.prefer(defaultTopoPeerPort)
	if err != nil {
		return err
	}
	s.Processes = append(s.Processes, &process{Name: RoleTopo, Role: RoleTopo, Port: client, SidePort: peer})
	return nil
}

// planEntryPoints plans the control nodes and gateways. The first of each gets the requested or
// default port.
func planEntryPoints(o Options, spec Config, alloc *allocator, s *state) error {
	for i := range spec.Controls {
		port, err := entryPointPort(alloc, i, o.ControlPort, defaultControlPort, "--control-port")
		if err != nil {
			return err
		}
		s.Processes = append(s.Processes, &process{
			Name: fmt.Sprintf("%s-%d", RoleControl, i+1), Role: RoleControl,
			Cell: spec.Cells[i%len(spec.Cells)], Port: port,
		})
	}
	for i := range spec.Gateways {
		port, err := entryPointPort(alloc, i, o.GatewayPort, defaultGatewayPort, "--gateway-port")
		if err != nil {
			return err
		}
		side := alloc.any
		if i == 0 {
			side = func() (int, error) { return alloc.prefer(defaultGatewayHTTP) }
		}
		http, err := side()
		if err != nil {
			return err
		}
		s.Processes = append(s.Processes, &process{
			Name: fmt.Sprintf("%s-%d", RoleGateway, i+1), Role: RoleGateway, Cell: spec.Cells[i%len(spec.Cells)],
			Port: port, SidePort: http,
		})
	}
	return nil
}

func entryPointPort(alloc *allocator, i int, requested *int, port int, flag string) (int, error) {
	if i > 0 {
		return alloc.any()
	}
	if requested != nil {
		port = *requested
	}
	return alloc.require(port, flag)
}

// unusedUIDs returns the start of a block of 100 UIDs for a new shard. zone1-203 is thus the third
// tablet of the second shard.
func (s *state) unusedUIDs() int {
	block := 0
	for _, p := range s.byRole(RoleTablet) {
		_, uid := splitAlias(p.Tablet)
		block = max(block, uid/100)
	}
	return (block + 1) * 100
}

// planShard plans the tablets of one shard.
func planShard(s *state, alloc *allocator, k KeyspaceConfig, shard string) error {
	base := s.unusedUIDs()
	n := 1 + k.ReplicaCount() + k.Rdonly
	for i := range n {
		typ := "replica"
		if i > k.ReplicaCount() {
			typ = "rdonly"
		}
		cell := s.Spec.Cells[i%len(s.Spec.Cells)]
		if err := planTablet(s, alloc, k.Name, shard, cell, base+i+1, typ); err != nil {
			return err
		}
	}
	return nil
}

func planTablet(s *state, alloc *allocator, keyspace, shard, cell string, uid int, typ string) error {
	agent, err := alloc.any()
	if err != nil {
		return err
	}
	server, err := alloc.any()
	if err != nil {
		return err
	}
	alias := fmt.Sprintf("%s-%d", cell, uid)
	s.Processes = append(s.Processes, &process{
		Name: RoleTablet + "-" + alias, Role: RoleTablet, Cell: cell, Keyspace: keyspace, Shard: shard, Tablet: alias,
		Type: typ, Port: agent, SidePort: server,
	})
	return nil
}

// splitAlias parses CELL-UID.
func splitAlias(alias string) (cell string, uid int) {
	i := len(alias) - 1
	for i >= 0 && alias[i] != '-' {
		i--
	}
	uid, err := strconv.Atoi(alias[i+1:])
	if err != nil || i < 0 {
		return alias, 0
	}
	return alias[:i], uid
}

// adapt updates the settings of an existing cluster that may change: binaries and the ports of
// stopped processes. It also adds keyspaces. All other options must match the cluster.
func adapt(ctx context.Context, o Options, s *state, alloc *allocator, running pidMap) error {
	if o.Restore != nil && s.Restore == nil {
		return fmt.Errorf("%s already contains a cluster, and a restore never overwrites data; "+
			"choose another --dir: %w",
			o.Dir, ErrConfigMismatch)
	}
	if o.Restore != nil {
		if err := s.Restore.checkSame(o.Restore); err != nil {
			return err
		}
		o.Spec = nil
	}
	if err := adaptBackup(o.Backup, s, running); err != nil {
		return err
	}
	otherLayout := o.Spec != nil && !extendsLayout(*o.Spec, s.Spec)
	otherCells := len(o.Cells) > 0 && !slices.Equal(o.Cells, s.Spec.Cells)
	if otherLayout || otherCells {
		return fmt.Errorf("%s contains a cluster with a different layout (see `pelorus local ps`); start it without "+
			"layout options, extend it with `pelorus local add-shards`, or delete it with `pelorus down --purge`: %w",
			o.Dir, ErrConfigMismatch)
	}
	flavor := o.Flavor
	if flavor == "" && o.Spec != nil {
		flavor = o.Spec.Flavor
	}
	if flavor != "" && flavor != FlavorAuto && flavor != s.Flavor {
		return fmt.Errorf("the cluster in %s uses %s, whose data %s cannot read; choose another --dir: %w",
			o.Dir, s.Flavor, flavor, ErrConfigMismatch)
	}
	for _, want := range []struct {
		port       *int
		role, flag string
	}{{o.GatewayPort, RoleGateway, "--gateway-port"}, {o.ControlPort, RoleControl, "--control-port"}} {
		if err := adaptPort(want.port, s.byRole(want.role), want.flag, alloc, running); err != nil {
			return err
		}
	}
	if o.Spec != nil {
		if err := addKeyspaces(*o.Spec, s, alloc); err != nil {
			return err
		}
		if err := adaptSettings(*o.Spec, s, running); err != nil {
			return err
		}
	}
	if len(o.Etcd) > 0 && !slices.Equal(o.Etcd, s.Etcd) {
		return fmt.Errorf("the cluster in %s uses a different etcd: %w", o.Dir, ErrConfigMismatch)
	}
	path := o.Mysqld
	if path == "" && !isExecutable(s.Mysqld) {
		return fmt.Errorf("server binary %s of the cluster in %s no longer exists; specify a %s binary with --mysqld",
			s.Mysqld, o.Dir, s.Flavor)
	}
	if path != "" {
		var err error
		if s.Flavor, s.Mysqld, err = chooseServer(ctx, s.Flavor, path); err != nil {
			return err
		}
	}
	return nil
}

// addKeyspaces plans the keyspaces of spec that the cluster's configuration lacks.
func addKeyspaces(spec Config, s *state, alloc *allocator) error {
	for _, k := range spec.Keyspaces {
		if s.Spec.keyspaceIndex(k.Name) >= 0 {
			continue
		}
		for _, shard := range k.Shards {
			if s.firstTablet(k.Name, shard) != "" { // `local add-shards` was first
				continue
			}
			if err := planShard(s, alloc, k, shard); err != nil {
				return err
			}
		}
		s.Spec.Keyspaces = append(s.Spec.Keyspaces, k)
	}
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

// adaptSettings applies the settings that are not part of the layout: the server options, which
// servers read at startup, and the durability (see createKeyspaces).
func adaptSettings(spec Config, s *state, running pidMap) error {
	for _, k := range spec.Keyspaces {
		i := s.Spec.keyspaceIndex(k.Name)
		s.Spec.Keyspaces[i].Durability = cmp.Or(k.Durability, s.Spec.Keyspaces[i].Durability)
	}
	if spec.ServerOptions == nil || slices.Equal(spec.ServerOptions, s.Spec.ServerOptions) {
		return nil
	}
	for name := range running {
		if role := roleOf(name); role == RoleTablet || role == RoleMysqld {
			return fmt.Errorf(
				"%s is running with different server_options; stop the cluster with `pelorus down` to change them: %w",
				name, ErrConfigMismatch)
		}
	}
	s.Spec.ServerOptions = spec.ServerOptions
	return nil
}

// adaptPort assigns the requested port to the first process of a role.
func adaptPort(port *int, have []*process, flag string, alloc *allocator, running pidMap) error {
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
