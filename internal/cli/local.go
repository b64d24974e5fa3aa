package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/process"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/storage"
)

const defaultDir = "./pelorus-data"

func (a *app) localCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "local", Short: "Manage a local cluster for development and testing", RunE: helpOnly,
		Long: "Manage a local cluster for development and testing.\n\nThe cluster uses real MySQL or MariaDB servers " +
			"and runs each Pelorus role as a\nseparate process. All data and logs are kept in one directory (--dir).",
	}
	cmd.AddCommand(a.upCommand("pelorus local up"), a.downCommand("pelorus local down"), a.psCommand(),
		a.addShardsCommand(), a.addTabletCommand(), a.removeShardsCommand(), a.removeKeyspaceCommand(),
		a.restartCommand(), a.envCommand(), a.localProviderCommand())
	return cmd
}

// upFlags are the flags of `up`.
type upFlags struct {
	tlsMode, serverTLS                                     string
	dir, flavor, mysqld, config, keyspace, schema, vschema string
	shards, cells, etcd, bins, offered                     []string
	replicas, gatewayPort, controlPort                     int
	detach                                                 bool
	backup                                                 storage.Config
	restore                                                restoreFlags
}

func (a *app) upCommand(path string) *cobra.Command {
	var f upFlags
	cmd := &cobra.Command{
		Use: "up", Short: "Start a local cluster",
		Example: "  " + path + "\n" +
			"  " + path + " --detach --flavor mariadb --replicas 1\n" +
			"  " + path + " --config examples/shop/cluster.yaml\n" +
			"  " + path + " --dir ./restored --restore-from file:///backups --to-time 2027-01-05T14:30:00Z",
		Args: noArgs,
		Long: "Start a complete cluster on this machine.\n\nThe default cluster has the keyspace commerce with " +
			"shards -80 and 80- (one primary\nand two replicas each), one control node, one gateway and an embedded " +
			"etcd. All\nprocesses listen on 127.0.0.1 only. Log in as root with no password. If --dir\nalready " +
			"contains a cluster, it is restarted with its existing data. To change it, use\n`pelorus apply` " +
			"or pass an edited --config.\n\nBy default the command stays in the " +
			"foreground, restarts processes that exit, and\nstops the cluster on Ctrl-C or when the terminal " +
			"closes.\n\nWith --detach the processes are not supervised. Use " +
			"`pelorus local ps` to find\nthose that have exited, and `pelorus up`" + " or " +
			"`pelorus local restart NAME`" +
			" to restart\nthem. In both modes, each agent restarts its own MySQL server.\n\nThe command " +
			"waits for as long as the processes make progress, or until --timeout.\n" +
			"It then leaves them running. It stops only a new " +
			"cluster whose startup fails or is\ninterrupted. The data is kept, and the next start resumes from there.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			o, err := f.options(cmd)
			if err != nil {
				return &codedError{Code: exitUsage, Err: err}
			}
			return a.up(cmd.Context(), o, a.waiting(a.Out), f.detach)
		},
	}
	fl := cmd.Flags()
	fl.StringVar(&f.dir, "dir", defaultDir, "directory of the local cluster")
	fl.StringVar(&f.flavor, "flavor", spec.FlavorAuto, "server flavor: auto, mysql or mariadb")
	fl.StringVar(&f.mysqld, "mysqld", "", "path to the mysqld or mariadbd binary (default: detect the installed one)")
	fl.StringVar(&f.config, "config", "",
		"cluster file, as for pelorus apply; it is applied if it has changed since the last start")
	fl.StringVar(&f.keyspace, "keyspace", "commerce", "name of the keyspace to create")
	fl.StringSliceVar(&f.shards, "shards", []string{"-80", "80-"},
		"number of shards, or their comma-separated key ranges")
	fl.IntVar(&f.replicas, "replicas", 2, "number of replicas per shard, in addition to the primary")
	fl.StringVar(&f.schema, "schema", "", "SQL file to apply when the keyspace is created")
	fl.StringVar(&f.vschema, "vschema", "", "vschema JSON file to apply when the keyspace is created")
	fl.StringSliceVar(&f.cells, "cells", []string{"zone1"},
		"comma-separated cells to spread the gateways and each shard's tablets across")
	fl.IntVar(&f.gatewayPort, "gateway-port", 15306, "MySQL port of the first gateway (0 picks a free port)")
	fl.IntVar(&f.controlPort, "control-port", 15000, "port of the first control node (0 picks a free port)")
	fl.StringSliceVar(&f.etcd, "etcd", nil, "endpoints of an external etcd to use instead of the embedded one")
	fl.StringArrayVar(&f.bins, "bin", nil,
		"run a role (topo, control, gateway or tablet) from another pelorus binary, given as ROLE=PATH (repeatable)")
	fl.StringArrayVar(&f.offered, "offer-bin", nil,
		"another pelorus binary that the cluster file can select with its key release (repeatable)")
	fl.StringVar(&f.tlsMode, "tls-mode", "",
		"required, or permissive to admit anonymous callers (default required)")
	fl.StringVar(&f.serverTLS, "server-tls", "",
		"required makes the servers and all roles insist on verified TLS even on loopback (default auto)")
	backupFlags(fl, &f.backup)
	fl.StringVar(&f.restore.from, "restore-from", "", "create the cluster from the backups at this URL")
	f.restore.register(fl)
	fl.BoolVar(&f.detach, "detach", false, "run the cluster in the background and return once it is ready")
	return cmd
}

// options converts the flags to devcluster options. Flags that define the cluster apply only if
// they were set explicitly, so that a plain `up` can restart any existing cluster.
func (f *upFlags) options(cmd *cobra.Command) (devcluster.Options, error) {
	changed := cmd.Flags().Changed
	o := devcluster.Options{Dir: f.dir, Mysqld: f.mysqld, Etcd: f.etcd, TLSMode: f.tlsMode, ServerTLS: f.serverTLS}
	if err := (transport.Config{CertsDir: defaultDir, Mode: f.tlsMode, ServerTLS: f.serverTLS}).Validate(); err != nil {
		return o, err
	}
	if f.dir == "" {
		return o, errors.New("--dir must not be empty")
	}
	if f.mysqld != "" {
		if _, err := executablePath(f.mysqld); err != nil {
			return o, fmt.Errorf("--mysqld: %w", err)
		}
	}
	for _, url := range f.etcd {
		if !strings.HasPrefix(url, "http://") && !strings.HasPrefix(url, "https://") {
			return o, fmt.Errorf("--etcd %s: endpoint must be a URL such as http://127.0.0.1:2379", url)
		}
	}
	if err := f.applyPorts(changed, &o); err != nil {
		return o, err
	}
	if err := f.applyBinaries(cmd.Context(), &o); err != nil {
		return o, err
	}
	if err := f.applyBackups(changed, &o); err != nil {
		return o, err
	}
	if err := f.applySpec(changed, &o); err != nil {
		return o, err
	}
	if changed("flavor") {
		o.Flavor = f.flavor
	}
	if changed("cells") {
		o.Cells = f.cells
	}
	if len(f.cells) == 0 {
		return o, errors.New("--cells: no cells specified")
	}
	// An invalid value is a usage error even if the directory already contains a cluster.
	return o, o.Validate()
}

func (f *upFlags) applyPorts(changed func(string) bool, o *devcluster.Options) error {
	for _, p := range []struct {
		flag string
		port *int
		out  **int
	}{{"gateway-port", &f.gatewayPort, &o.GatewayPort}, {"control-port", &f.controlPort, &o.ControlPort}} {
		if *p.port < 0 || *p.port > 65535 {
			return fmt.Errorf("--%s %d: port must be a number up to 65535, or 0 to pick a free port", p.flag, *p.port)
		}
		if changed(p.flag) {
			*p.out = p.port
		}
	}
	if f.gatewayPort == f.controlPort && f.gatewayPort != 0 {
		return fmt.Errorf("--gateway-port and --control-port are both %d: they must differ", f.gatewayPort)
	}
	return nil
}

func (f *upFlags) applyBinaries(ctx context.Context, o *devcluster.Options) error {
	o.Binaries = map[string]string{}
	roles := []string{devcluster.RoleTopo, devcluster.RoleControl, devcluster.RoleGateway, devcluster.RoleTablet}
	for _, b := range f.bins {
		role, path, ok := strings.Cut(b, "=")
		if !ok || !slices.Contains(roles, role) {
			return fmt.Errorf("--bin %s: want ROLE=PATH, where ROLE is one of %s", b, strings.Join(roles, ", "))
		}
		path, err := executablePath(path)
		if err != nil {
			return fmt.Errorf("--bin %s: %w", b, err)
		}
		o.Binaries[role] = path
	}
	for _, b := range f.offered {
		path, err := executablePath(b)
		if err == nil {
			_, err = process.ReleaseOf(ctx, path)
		}
		if err != nil {
			return fmt.Errorf("--offer-bin: %w", err)
		}
		o.Offered = append(o.Offered, path)
	}
	return nil
}

// applySpec handles --config and the flags that describe a keyspace.
func (f *upFlags) applySpec(changed func(string) bool, o *devcluster.Options) (err error) {
	short := []string{"keyspace", "shards", "replicas", "schema", "vschema"}
	anyShort := slices.ContainsFunc(short, changed) && o.Restore == nil
	switch {
	case changed("config") && anyShort:
		return fmt.Errorf("--config cannot be combined with --%s", strings.Join(short, ", --"))
	case changed("config"):
		o.File, err = devcluster.ReadFile(f.config)
		return err
	case !anyShort:
		return nil
	}
	for _, path := range []*string{&f.schema, &f.vschema} {
		if *path == "" {
			continue
		}
		if *path, err = readableFile(*path); err != nil {
			return err
		}
	}
	shards := spec.Shards{Ranges: f.shards}
	// -80 is a key range, and 0 is a name of the only shard.
	if n, err := strconv.Atoi(strings.Join(f.shards, ",")); err == nil && n > 0 {
		if n > spec.MaxShards {
			return fmt.Errorf("--shards %d: the limit is %d", n, spec.MaxShards)
		}
		shards = spec.ShardCount(n)
	}
	o.EditKeyspace = func(k *spec.Keyspace) {
		if changed("keyspace") {
			k.Name = f.keyspace
		}
		if changed("shards") {
			k.Shards = shards
		}
		if changed("replicas") {
			k.Replicas = &f.replicas
		}
		k.Schema = cmp.Or(f.schema, k.Schema)
		k.VSchema = cmp.Or(f.vschema, k.VSchema)
	}
	return nil
}

// localProviderCommand builds the background process that `up` starts.
func (a *app) localProviderCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use: "provider", Short: "Run the processes that the cluster file asks for", Args: noArgs, Hidden: true,
		Example: "  pelorus local provider --dir ./pelorus-data",
		RunE: func(cmd *cobra.Command, _ []string) error {
			log, err := obs.NewLogger(a.Err, obs.DefaultLogConfig(), slog.String("role", "provider"))
			if err != nil {
				return err
			}
			return localError(devcluster.RunProvider(cmd.Context(), dir, log))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	return cmd
}

func (a *app) up(ctx context.Context, o devcluster.Options, w devcluster.Waiting, detach bool) error {
	// The reader of stdout may exit first. Catch SIGPIPE so that this process survives to shut the
	// cluster down cleanly.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	c, err := devcluster.Up(ctx, o, w)
	if err != nil {
		return localError(err)
	}
	a.printCluster(c)
	c.Release()
	if detach {
		return nil
	}
	fmt.Fprintln(a.Out, "\nPress Ctrl-C to stop the cluster. Its data is kept.")
	c.Supervise(ctx, func(text string) { fmt.Fprintln(a.Out, text) })
	if ctx.Err() == nil {
		fmt.Fprintln(a.Out, "the cluster was stopped by another command")
		return nil
	}
	fmt.Fprintln(a.Out, "\nstopping the cluster ...")
	return localError(devcluster.Down(context.WithoutCancel(ctx), devcluster.DownOptions{Dir: c.Dir}, a.Out))
}

// printCluster prints how to connect to the cluster and manage it. Every command in the output can
// be pasted into a shell.
func (a *app) printCluster(c *devcluster.Cluster) {
	host, port, _ := strings.Cut(c.Gateway, ":")
	keyspace := ""
	if len(c.Shards) > 0 {
		keyspace, _, _ = strings.Cut(c.Shards[len(c.Shards)-1], "/")
	}
	control, dir := "", ""
	if c.Control != a.ControlAddr {
		control = " --control " + c.Control
	}
	if own, err := filepath.Abs(defaultDir); err != nil || own != c.Dir {
		dir = " --dir " + c.Dir
	}
	fmt.Fprintf(a.Out, "\nReady after %.1f s: %s (%s), %s (%s, %s)\n\n",
		c.Took.Seconds(), prose.Count(len(c.Shards), "shard"), strings.Join(c.Shards, ", "),
		prose.Count(c.Servers, "server"), c.Flavor, c.Mysqld)
	for _, line := range [][2]string{
		{"SQL", fmt.Sprintf("mysql -h %s -P %s -u root %s", host, port, keyspace)},
		{"", fmt.Sprintf("%s sql --gateway %s --database %s", a.Name, c.Gateway, keyspace)},
		{"status", a.Name + control + " status"},
		{"console", c.Console},
		{"processes", a.Name + " local ps" + dir},
		{"logs", c.Dir + "/logs"},
		{"etcd", strings.Join(c.Etcd, ",")},
		{"stop", a.Name + " down" + dir + "   (add --purge to delete its data)"},
	} {
		fmt.Fprintf(a.Out, "  %-10s %s\n", line[0], line[1])
	}
}

func (a *app) downCommand(path string) *cobra.Command {
	var o devcluster.DownOptions
	cmd := &cobra.Command{
		Use: "down", Short: "Stop the local cluster",
		Example: "  " + path + "\n" +
			"  " + path + " --purge",
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Timeout = a.Timeout
			err := devcluster.Down(cmd.Context(), o, a.Out)
			if errors.Is(err, devcluster.ErrNoCluster) {
				fmt.Fprintln(a.Out, "nothing to stop:", err)
				return nil
			}
			return localError(err)
		},
	}
	cmd.Flags().StringVar(&o.Dir, "dir", defaultDir, "directory of the local cluster")
	cmd.Flags().BoolVar(&o.Purge, "purge", false, "also delete the cluster directory (all data will be lost)")
	return cmd
}

func (a *app) psCommand() *cobra.Command {
	var dir string
	cmd := &cobra.Command{
		Use: "ps", Short: "List the processes of the local cluster", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			list, err := devcluster.List(cmd.Context(), dir)
			if err != nil {
				return localError(err)
			}
			if a.JSON {
				return a.printJSON(list)
			}
			var rows [][]string
			dead := 0
			for _, p := range list {
				pid := "not running"
				if p.Pid != nil {
					pid = strconv.Itoa(*p.Pid)
				} else {
					dead++
				}
				rows = append(rows, []string{
					p.Name, pid, p.Role, p.Cell, p.Keyspace, p.Shard, p.Tablet, p.TabletType, strconv.Itoa(p.Port),
				})
			}
			if err := a.printTable([]string{
				"NAME", "PID", "ROLE", "CELL", "KEYSPACE", "SHARD", "TABLET", "TYPE", "PORT",
			},
				rows); err != nil {
				return err
			}
			if dead > 0 {
				fmt.Fprintf(a.Err,
					"%d of %d processes %s not running: start all with `pelorus up --detach --dir %s`, or one with "+
						"`pelorus local restart NAME --dir %s`\n",
					dead, len(list), prose.Pick(dead, "is", "are"), dir, dir)
			}
			return nil
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	return cmd
}

func (a *app) addShardsCommand() *cobra.Command {
	var dir string
	var replicas int
	cmd := &cobra.Command{
		Use: "add-shards KEYSPACE RANGES", Short: "Add shards and their tablets, to a new keyspace or for a reshard",
		Args:    exactArgs("KEYSPACE", "RANGES"),
		Example: "  pelorus local add-shards commerce -40,40-80",
		RunE: func(cmd *cobra.Command, args []string) error {
			names := strings.Split(args[1], ",")
			for _, name := range names {
				if _, err := vindex.ParseShardName(name); err != nil {
					return &codedError{Code: exitUsage, Err: err}
				}
			}
			return localError(devcluster.AddShards(cmd.Context(), dir, args[0], names, replicas, a.waiting(a.Out)))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	cmd.Flags().IntVar(&replicas, "replicas", 2, "number of replicas per shard, in addition to the primary")
	return cmd
}

func (a *app) removeShardsCommand() *cobra.Command {
	var dir string
	var force bool
	cmd := &cobra.Command{
		Use: "remove-shards KEYSPACE RANGES", Short: "Delete shards that do not serve, with their tablets and data",
		Example: "  pelorus local remove-shards commerce 80-c0,c0- --force", Args: exactArgs("KEYSPACE", "RANGES"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !force {
				return usagef("this deletes the data of the shards %s, with their trash and the binlogs for undo; "+
					"confirm with --force", args[1])
			}
			shards := strings.Split(args[1], ",")
			return localError(devcluster.RemoveShards(cmd.Context(), dir, args[0], shards, a.waiting(a.Out)))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	cmd.Flags().BoolVar(&force, "force", false, "confirm the deletion (the shards' data is lost)")
	return cmd
}

func (a *app) removeKeyspaceCommand() *cobra.Command {
	var dir string
	var force bool
	cmd := &cobra.Command{
		Use: "remove-keyspace KEYSPACE", Short: "Delete an added or restored keyspace with its tablets and data",
		Example: "  pelorus local remove-keyspace commerce_old --force", Args: exactArgs("KEYSPACE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !force {
				return usagef("this deletes the data of keyspace %s; confirm with --force", args[0])
			}
			return localError(devcluster.RemoveKeyspace(cmd.Context(), dir, args[0], a.waiting(a.Out)))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	cmd.Flags().BoolVar(&force, "force", false, "confirm the deletion (the keyspace's data is lost)")
	return cmd
}

func (a *app) addTabletCommand() *cobra.Command {
	var dir, typ, cell string
	var fromBackup bool
	cmd := &cobra.Command{
		Use: "add-tablet KEYSPACE/SHARD", Short: "Add a tablet to a shard",
		Example: "  pelorus local add-tablet commerce/-80 --type rdonly",
		Args:    exactArgs("KEYSPACE/SHARD"),
		RunE: func(cmd *cobra.Command, args []string) error {
			keyspace, shard, err := splitShard(args[0])
			if err != nil {
				return err
			}
			if !slices.Contains([]string{"replica", "rdonly", "spare", "drained"}, typ) {
				return usagef("invalid tablet type %q: must be replica, rdonly, spare or drained", typ)
			}
			alias, err := devcluster.AddTablet(cmd.Context(), dir, keyspace, shard, typ, cell, a.waiting(a.Out))
			if err != nil {
				return localError(err)
			}
			fmt.Fprintln(a.Out, alias)
			if fromBackup {
				return a.fillFromBackup(cmd, dir, alias)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	cmd.Flags().StringVar(&typ, "type", "replica", "tablet type: replica, rdonly, spare or drained")
	cmd.Flags().StringVar(&cell, "cell", "", "cell of the new tablet (default: the cluster's first cell)")
	cmd.Flags().BoolVar(&fromBackup, "from-backup", false, "fill the tablet from the shard's newest backup")
	return cmd
}

func (a *app) restartCommand() *cobra.Command {
	var dir, bin string
	cmd := &cobra.Command{
		Use: "restart NAME", Short: "Restart one process of the local cluster",
		Long:    "Restart one process of the local cluster. `pelorus local ps` lists the names.",
		Example: "  pelorus local restart gateway-1",
		Args:    exactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return localError(devcluster.Restart(cmd.Context(), dir, args[0], bin, a.waiting(a.Out)))
		},
	}
	cmd.Flags().StringVar(&dir, "dir", defaultDir, "directory of the local cluster")
	cmd.Flags().StringVar(&bin, "bin", "", "pelorus binary to use for this process from now on")
	return cmd
}

// waiting returns how a command waits for local processes.
func (a *app) waiting(out io.Writer) devcluster.Waiting {
	return devcluster.Waiting{Progress: out, Timeout: a.Timeout}
}

// localError attaches an exit code to a devcluster error.
func localError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, devcluster.ErrBusy), errors.Is(err, devcluster.ErrConfigMismatch),
		errors.Is(err, devcluster.ErrNoCluster), errors.Is(err, devcluster.ErrPortTaken):
		return &codedError{Code: exitRefused, Err: err}
	case errors.Is(err, devcluster.ErrNotFound), errors.Is(err, devcluster.ErrWrongServer):
		return &codedError{Code: exitUsage, Err: err}
	}
	return err
}

// executablePath checks that path is an executable file and returns its absolute path.
func executablePath(path string) (string, error) {
	path, err := readableFile(path)
	if err != nil {
		return "", err
	}
	if st, err := os.Stat(path); err != nil || st.Mode()&0o111 == 0 {
		return "", fmt.Errorf("%s is not executable", path)
	}
	return path, nil
}

// readFile reads the file named by a flag. The path "-" means standard input.
func (a *app) readFile(path string) (string, error) {
	const limit = 64 << 20
	in := a.In
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", &codedError{Code: exitUsage, Err: err}
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, limit+1))
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	if len(b) > limit {
		return "", usagef("%s is larger than %d bytes", path, limit)
	}
	return string(b), nil
}
