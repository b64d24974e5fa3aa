package cli

import (
	"context"
	"errors"
	"log/slog"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pelorusdb/pelorus/internal/gateway"
)

func (a *app) gatewayCommand() *cobra.Command {
	cfg := gateway.DefaultConfig()
	const short = "Run a gateway, the MySQL endpoint for applications"
	const example = "  pelorus run gateway --listen 0.0.0.0:15306 --cell zone1 --memory 4GiB \\\n" +
		"    --etcd https://etcd1:15379 --certs-dir /etc/pelorus/certs --credentials /etc/pelorus/credentials.yaml"
	cmd := a.roleCommand("gateway", short, example, func(f *pflag.FlagSet) {
		f.StringVar(&cfg.Listen, "listen", cfg.Listen, "HOST:PORT to accept MySQL connections on")
		f.StringVar(&cfg.HTTP, "http", cfg.HTTP,
			"HOST:PORT to serve /metrics, /healthz and query statistics on; control nodes should be able to reach it")
		f.StringVar(&cfg.Cell, "cell", cfg.Cell,
			"cell that this gateway runs in; reads from replicas prefer the tablets in it (default: no preference)")
		etcdFlags(f, &cfg.Etcd, &cfg.Prefix)
		securityFlags(f, &cfg.Security, &cfg.EtcdAuth)
		f.StringVar(&cfg.CredentialsFile, "credentials", cfg.CredentialsFile,
			"file of credentials for the accounts on the MySQL servers")
		f.StringVar(&cfg.Version, "server-version", cfg.Version,
			"server version reported to clients (default: the version of the MySQL servers)")
		f.IntVar(&cfg.MaxConnections, "max-connections", cfg.MaxConnections, "maximum number of client connections")
		f.IntVar(&cfg.PoolSize, "pool-size", cfg.PoolSize,
			"maximum connections to each MySQL server for clients' statements; gateways share its max_connections")
		f.BoolVar(&cfg.TCPOnly, "tcp-only", cfg.TCPOnly,
			"connect to MySQL servers on this host over TCP instead of their Unix sockets")
		f.DurationVar(&cfg.PoolWait, "pool-wait", cfg.PoolWait,
			"maximum time a statement waits for a connection when the pool or the server is full")
		f.DurationVar(&cfg.PoolIdle, "pool-idle", cfg.PoolIdle,
			"maximum time a pooled connection stays idle; all but a server's first few are closed within 3s")
		f.Var(newSizeValue(&cfg.MaxPacket), "max-packet", "maximum size of a command or row, like max_allowed_packet")
		f.IntVar(&cfg.MergeRows, "merge-rows", cfg.MergeRows,
			"maximum number of rows that a cross-shard statement may hold in memory")
		f.Var(newSizeValue(&cfg.TempBytes), "temp-bytes",
			"maximum size of all temporary files, of which one session may use half")
		f.Var(newSizeValue(&cfg.MergeBytes), "merge-bytes",
			"maximum size of the row data that a cross-shard statement may hold in memory")
		f.IntVar(&cfg.GatherRows, "gather-rows", cfg.GatherRows,
			"maximum number of rows that a cross-shard statement may copy into temporary tables "+
				"(0 for as much as the server's disk can spare)")
		f.Var(newSizeValue(&cfg.GatherBytes), "gather-bytes",
			"maximum size of the row data that a cross-shard statement may copy into temporary tables "+
				"(0 for as much as the server's disk can spare)")
		f.IntVar(&cfg.GatherConcurrency, "gather-concurrency", cfg.GatherConcurrency,
			"maximum number of statements outside transactions that use such temporary tables at once")
		f.Var(newSizeValue(&cfg.TopologyShare), "topology-share",
			"what one user's statements may write to etcd in ten minutes, and what the databases that a user "+
				"without the global CREATE privilege has created may keep there")
		f.Var(newSizeValue(&cfg.Memory), "memory",
			"soft memory limit, of which large statements may use half (default: half of system memory)")
		f.IntVar(&cfg.BufferStatements, "buffer-statements", cfg.BufferStatements,
			"maximum number of statements buffered while waiting for a primary")
		f.Var(newSizeValue(&cfg.BufferBytes), "buffer-bytes",
			"maximum total size of the statements buffered while waiting for a primary")
		f.DurationVar(&cfg.WaitPrimary, "buffer-timeout", cfg.WaitPrimary,
			"maximum time to buffer a statement while its shard has no primary")
		f.DurationVar(&cfg.StallTimeout, "stall-timeout", cfg.StallTimeout,
			"fail statements on a server that has been silent or has completed no commit for this long (0 disables)")
		f.DurationVar(&cfg.IdleTimeout, "idle-timeout", cfg.IdleTimeout,
			"disconnect clients that are idle for this long; sessions can override it with SET wait_timeout "+
				"(0 disables)")
		f.DurationVar(&cfg.QueryTimeout, "query-timeout", cfg.QueryTimeout,
			"abort read-only statements with error 3024 after this long (0 disables)")
		f.DurationVar(&cfg.WriteTimeout, "write-timeout", cfg.WriteTimeout,
			"disconnect a client that stops reading its results for this long; sessions can override it with SET "+
				"net_write_timeout (0 disables)")
		f.DurationVar(&cfg.DrainTime, "drain-time", cfg.DrainTime,
			"time allowed at shutdown for statements, transactions and named locks to end before clients are "+
				"disconnected")
		f.DurationVar(&cfg.DrainDelay, "drain-delay", cfg.DrainDelay,
			"time to keep serving at shutdown while /healthz fails, so that a load balancer can remove the gateway")
		f.DurationVar(&cfg.DrainLinger, "drain-linger", cfg.DrainLinger,
			"time before --drain-time in which busy connections keep working, so that their pools can replace "+
				"them without an error (at least 1m if a successor has the port)")
		f.BoolVar(&cfg.ReusePort, "reuse-port", cfg.ReusePort,
			"let a second gateway with this flag open the same ports and take over all new connections")
		f.StringVar(&cfg.TLSCert, "tls-cert", cfg.TLSCert,
			"PEM certificate file for TLS connections from clients (default: the one in --certs-dir)")
		gatewayLoginFlags(f, &cfg)
		gatewayInsightFlags(f, &cfg)
		f.StringVar(&cfg.TLSKey, "tls-key", cfg.TLSKey, "PEM private key file for --tls-cert")
		f.BoolVar(&cfg.Profiling, "profiling", cfg.Profiling,
			"serve /debug/pprof/ on the --http address; with --certs-dir it needs an admin certificate")
	}, func() error {
		if err := cfg.Validate(); err != nil || cfg.CredentialsFile != "" {
			return err
		}
		return errors.New(
			"a gateway needs --credentials to log in to the servers; see `pelorus security credentials init --help`")
	}, func(ctx context.Context, log *slog.Logger) error {
		return gateway.Run(ctx, cfg, log)
	})
	cmd.Long += "\n\n" + sizeHelp
	return cmd
}

func gatewayLoginFlags(f *pflag.FlagSet, cfg *gateway.Config) {
	f.StringSliceVar(&cfg.ProxyProtocolNetworks, "proxy-protocol-networks", cfg.ProxyProtocolNetworks,
		"addresses or networks of load balancers, which must send each client's address in a PROXY protocol header")
	f.DurationVar(&cfg.MaxConnectionAge, "max-connection-age", cfg.MaxConnectionAge,
		"end a client's connection after 75% to 100% of this time, once it is idle or its pool checks it "+
			"(0 means never)")
	f.BoolVar(&cfg.RequireTLS, "require-tls", cfg.RequireTLS, "refuse clients that do not use TLS")
	f.StringVar(&cfg.TLSClientCA, "tls-client-ca", cfg.TLSClientCA,
		"PEM file with the CAs whose client certificates satisfy REQUIRE X509")
	f.IntVar(&cfg.MaxUserConnections, "max-user-connections", cfg.MaxUserConnections,
		"connection limit for each account that has no MAX_USER_CONNECTIONS (0 means none)")
	f.DurationVar(&cfg.IdleTransactionTimeout, "idle-transaction-timeout", cfg.IdleTransactionTimeout,
		"roll back and disconnect a client that is idle in a transaction for this long (0 means never)")
	f.StringVar(&cfg.AuditLog, "audit-log", cfg.AuditLog,
		"file for the audit log, in JSON lines (default: the process log)")
}

func gatewayInsightFlags(f *pflag.FlagSet, cfg *gateway.Config) {
	f.IntVar(&cfg.KeyLocations, "key-locations", cfg.KeyLocations,
		"number of values of unique global keys whose shard is remembered; a million take 8 MB")
	f.IntVar(&cfg.MaxDigests, "max-digests", cfg.MaxDigests,
		"maximum number of combinations of digest, user and keyspace to keep statistics for")
	f.DurationVar(&cfg.SlowQueryTime, "slow-query-time", cfg.SlowQueryTime,
		"log statements that take this long, without their literals (0 disables)")
	traceFlags(f, &cfg.Traces)
	f.Float64Var(&cfg.TraceSampleRate, "trace-sample-rate", cfg.TraceSampleRate,
		"fraction of the statements without a traceparent comment to trace, from 0 to 1")
}
