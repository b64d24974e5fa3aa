package cli

import (
	"context"
	"log/slog"
	"net"
	"os/signal"
	"strconv"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/agent"
)

func (a *app) tabletRoleFlags(cfg *agent.Config, bind *string, port *int) func(*pflag.FlagSet) {
	return func(f *pflag.FlagSet) {
		f.StringVar(&cfg.Alias, "alias", cfg.Alias, "tablet alias in the form CELL-NUMBER, such as zone1-101")
		f.StringVar(&cfg.Keyspace, "keyspace", cfg.Keyspace, "keyspace that the tablet belongs to")
		f.StringVar(&cfg.Shard, "shard", cfg.Shard, "shard that the tablet belongs to")
		f.StringVar(&cfg.Type, "type", cfg.Type, "initial type of a new tablet: replica, rdonly, spare or drained")
		f.StringVar(&cfg.Dir, "dir", cfg.Dir, "absolute path of the directory for MySQL data and agent state")
		f.StringVar(bind, "bind", *bind, "address that the agent listens on")
		f.IntVar(port, "port", *port, "port that the agent listens on")
		f.StringVar(&cfg.Host, "host", cfg.Host, "host name or IP address that other nodes use to reach this tablet")
		etcdFlags(f, &cfg.Etcd, &cfg.Prefix)
		securityFlags(f, &cfg.Security, &cfg.EtcdAuth)
		backupFlags(f, &cfg.Backup)
		f.StringVar(&cfg.AuditLog, "audit-log", "", auditLogHelp)
		f.StringVar(&cfg.Credentials, "credentials", cfg.Credentials,
			"file of credentials for the accounts on the MySQL servers")
		f.StringVar(&cfg.ServerBinary, "server-binary", cfg.ServerBinary,
			"absolute path of the mysqld or mariadbd binary")
		f.StringVar(&cfg.ServerSeries, "server-series", cfg.ServerSeries,
			"refuse a server binary of another release series than this one, such as 8.4")
		f.BoolVar(&cfg.StopServer, "stop-server", cfg.StopServer,
			"treat SIGTERM and SIGINT like SIGUSR1: hand over the primary role and stop the server before exiting")
		f.IntVar(&cfg.ServerPort, "server-port", cfg.ServerPort, "port that the MySQL server listens on")
		f.StringVar(&cfg.ServerBind, "server-bind", cfg.ServerBind, "address that the MySQL server listens on")
		f.Var(newSizeValue(&cfg.BufferPoolBytes), "buffer-pool-bytes",
			"size of the InnoDB buffer pool")
		f.Var(newSizeValue(&cfg.MaxBinlogBytes), "max-binlog-bytes",
			"upper limit of the server's max_binlog_size; larger files prolong a failover (0: no limit)")
		f.BoolVar(&cfg.PerformanceSchema, "performance-schema", cfg.PerformanceSchema,
			"enable the Performance Schema's instruments on the MySQL server")
		f.StringArrayVar(&cfg.ServerOptions, "server-option", cfg.ServerOptions,
			"line to add to the MySQL option file (repeatable)")
		f.StringVar(&cfg.Adopt, "adopt", cfg.Adopt,
			"manage an already running MySQL server, given as a socket path or HOST:PORT")
		f.StringVar(&cfg.DBName, "db-name", cfg.DBName,
			"database name of the keyspace (default: taken from the keyspace record)")
		f.DurationVar(&cfg.Lease, "lease", cfg.Lease,
			"primary lease duration; a primary that cannot renew its lease in this time fences itself")
		f.DurationVar(&cfg.MaxApplierWait, "max-applier-wait", cfg.MaxApplierWait,
			"time after which sessions that block replication are ended; a reparent ends them at once, and 0 "+
				"never ends them")
		f.BoolVar(&cfg.KeepHungServer, "keep-hung-server", cfg.KeepHungServer,
			"do not restart a hung server, for example to debug it; a failover still kills it")
		f.DurationVar(&cfg.HeartbeatInterval, "heartbeat-interval", cfg.HeartbeatInterval,
			"interval between heartbeat writes on a primary")
		f.DurationVar(&cfg.StatusInterval, "status-interval", cfg.StatusInterval,
			"interval between status polls of the MySQL server")
		f.DurationVar(&cfg.ReconcileInterval, "reconcile-interval", cfg.ReconcileInterval,
			"interval between reconciliations of the server with its desired state (changes also trigger one)")
		f.StringVar(&cfg.HideStatusFields, "hide-status-fields", cfg.HideStatusFields,
			"for testing: status field numbers to omit, such as 11,12.4, to simulate an older release")
		f.Var(newSizeValue(&cfg.MinFreeBytes), "min-free-bytes",
			"report the tablet as unhealthy when free disk space falls below this size")
	}
}

func (a *app) tabletRole() *cobra.Command {
	cfg := agent.DefaultConfig()
	bind, port := "127.0.0.1", 15100
	const example = "  pelorus run tablet --alias zone1-101 --keyspace commerce --shard=-80 \\\n" +
		"    --dir /var/lib/pelorus/zone1-101 --server-binary /usr/sbin/mysqld --buffer-pool-bytes 8GiB \\\n" +
		"    --etcd https://etcd1:15379 --certs-dir /etc/pelorus/certs --credentials /etc/pelorus/credentials.yaml"
	cmd := a.roleCommand("tablet", "Run a tablet agent, which manages one MySQL server", example,
		a.tabletRoleFlags(&cfg, &bind, &port),
		func() error {
			cfg.Listen = net.JoinHostPort(bind, strconv.Itoa(port))
			return cfg.Validate()
		},
		func(ctx context.Context, log *slog.Logger) error {
			stop, cancel := signal.NotifyContext(context.Background(), syscall.SIGUSR1)
			defer cancel()
			return agent.RunWith(ctx, cfg, log, agent.Deps{Stop: stop.Done()})
		})
	cmd.Long += "\n\nAn agent that exits leaves its server running. On SIGUSR1, it first hands over\n" +
		"the primary role and stops the server. The next agent starts the server again.\n\n" + sizeHelp
	return cmd
}
